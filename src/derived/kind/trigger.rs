//! The text of our triggers.

use crate::compat::marker::COMMENT;
use crate::db::quote::ident;

/// Returns the condition that the write does not come from dotfill's work on change `n`.
/// Such a transaction holds a row without an id, which lists the numbers of the changes it writes. The
/// condition reads no view, because applications may have views switched off.
pub fn not_ours(n: i64) -> String {
    format!("NOT EXISTS (SELECT 1 FROM _dotfill_migrations WHERE id = '' AND instr(text, ',{n},'))")
}

/// Triggers in the making.
pub struct Triggers {
    /// How their names begin.
    prefix: String,
    pub sql: String,
}

impl Triggers {
    pub fn new(prefix: String) -> Self {
        Self { prefix, sql: String::new() }
    }

    /// Adds one that runs `body` if every condition holds; an empty one does.
    pub fn add(&mut self, what: &str, event: &str, table: &str, when: &[&str], body: &str) {
        let when: Vec<&str> = when.iter().copied().filter(|part| !part.is_empty()).collect();
        let (name, when) = (ident(&format!("{}{what}", self.prefix)), when.join("\n  AND "));
        let head =
            format!("CREATE TRIGGER {name} {COMMENT} {event} ON {table} WHEN {when} BEGIN\n");
        self.sql.extend([&head, body, "END;\n"]);
    }
}

/// Quoted columns of `NEW`, `OLD` or another row.
pub fn of(row: &str, columns: &[String]) -> Vec<String> {
    columns.iter().map(|column| format!("{row}.{column}")).collect()
}
