//! Adding a column to a table of cr-sqlite without its alter: `ALTER TABLE`, then the three triggers
//! with the new column list. No row is read.

use rusqlite::Connection;

use super::empty;
use crate::db::quote::{ident, text};
use crate::db::{Affinity, Column, DbError, Doing, Table, default_value, definition};

/// How the names of a table's triggers end.
pub(super) const TRIGGERS: [&str; 3] = ["itrig", "utrig", "dtrig"];

pub(super) fn trigger_name(table: &str, suffix: &str) -> String {
    format!("{table}__crsql_{suffix}")
}

/// The names and texts of cr-sqlite's triggers for a table, as 0.16 and 0.17 write them.
fn triggers(table: &Table) -> [(String, String); 3] {
    let name = table.name.replace('"', "\"\"");
    let literal = text(&table.name);
    let mut keys: Vec<_> = table.columns.iter().filter(|c| c.key_position > 0).collect();
    keys.sort_by_key(|c| c.key_position);
    let rest: Vec<_> =
        table.columns.iter().filter(|c| c.key_position == 0 && !c.generated).collect();
    let of = |row: &str, columns: &[&Column]| {
        columns.iter().map(|c| format!("{row}.{}", ident(&c.name))).collect::<Vec<_>>().join(",")
    };
    let mut changed = vec![of("NEW", &keys), of("OLD", &keys)];
    if !rest.is_empty() {
        changed.extend([of("NEW", &rest), of("OLD", &rest)]);
    }
    let insert = format!(
        "CREATE TRIGGER \"{name}__crsql_itrig\"\n      AFTER INSERT ON \"{name}\" \
         WHEN crsql_internal_sync_bit() = 0\n      BEGIN\n        \
         VALUES (crsql_after_insert({literal}, {}));\n      END",
        of("NEW", &keys)
    );
    let update = format!(
        "CREATE TRIGGER \"{name}__crsql_utrig\"\n      AFTER UPDATE ON \"{name}\" \
         WHEN crsql_internal_sync_bit() = 0\n      BEGIN\n        \
         VALUES (crsql_after_update({literal}, {}));\n      END",
        changed.join(", ")
    );
    let delete = format!(
        "CREATE TRIGGER \"{name}__crsql_dtrig\"\n    AFTER DELETE ON \"{name}\" \
         WHEN crsql_internal_sync_bit() = 0\n    BEGIN\n      \
         VALUES (crsql_after_delete({literal}, {}));\n    END",
        of("OLD", &keys)
    );
    [("itrig", insert), ("utrig", update), ("dtrig", delete)]
        .map(|(suffix, sql)| (trigger_name(&table.name, suffix), sql))
}

/// Checks that the table's triggers are those of cr-sqlite, so that we may re-create them.
pub fn check_triggers(conn: &Connection, table: &Table) -> Result<(), DbError> {
    for (name, want) in triggers(table) {
        let found = definition(conn, "trigger", &name)?;
        if found.as_deref().map(squeeze) != Some(squeeze(&want)) {
            return Err(DbError::Unusable {
                path: conn.path().unwrap_or_default().into(),
                problem: format!(
                    "trigger {} is not what cr-sqlite makes for table {}",
                    ident(&name),
                    table.sql()
                ),
                remedy: "add the column with crsql_begin_alter and crsql_commit_alter, then repeat"
                    .to_owned(),
            });
        }
    }
    Ok(())
}

/// The condition, for a trigger, that cr-sqlite still records a column. It cannot read a clock row
/// of one that the application has dropped or renamed.
pub fn is_recorded_sql(table: &Table, column: &str) -> String {
    format!(
        "EXISTS (SELECT 1 FROM sqlite_master WHERE name = {} COLLATE NOCASE AND instr(sql, {}))",
        text(&format!("{}__crsql_utrig", table.name)),
        text(&format!("NEW.{}", ident(column)))
    )
}

fn squeeze(sql: &str) -> String {
    sql.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Adds a column and re-creates the triggers. The caller holds a write transaction and has called
/// `check_triggers`.
pub fn add_column(conn: &Connection, table: &Table, definition: &str) -> Result<(), DbError> {
    let what = format!("add a column to {}", table.sql());
    conn.execute_batch(&format!("ALTER TABLE {} ADD COLUMN {definition}", table.sql()))
        .doing(&what)?;
    drop_triggers(conn, &table.name)?;
    create_triggers(conn, &table.name)
}

/// Drops cr-sqlite's triggers. The caller creates them again in the same transaction.
pub fn drop_triggers(conn: &Connection, table: &str) -> Result<(), DbError> {
    TRIGGERS.iter().try_for_each(|suffix| {
        let sql = format!("DROP TRIGGER IF EXISTS {}", ident(&trigger_name(table, suffix)));
        conn.execute_batch(&sql).doing("drop cr-sqlite's triggers")
    })?;
    empty::refresh(conn)
}

/// Creates cr-sqlite's triggers for the columns that the table has now.
pub fn create_triggers(conn: &Connection, table: &str) -> Result<(), DbError> {
    for (_, sql) in triggers(&Table::read(conn, table)?) {
        conn.execute_batch(&sql).doing("create cr-sqlite's triggers")?;
    }
    empty::refresh(conn)
}

/// The column that `ADD COLUMN definition` adds; `None` if it cannot stand by itself.
pub fn declared_column(definition: &str) -> Option<Column> {
    let scratch = crate::db::open_in_memory().ok()?;
    scratch.execute("CREATE TABLE t (_dotfill_key INTEGER PRIMARY KEY)", []).ok()?;
    scratch.execute(&format!("ALTER TABLE t ADD COLUMN {definition}"), []).ok()?;
    Table::read(&scratch, "t").ok()?.columns.pop()
}

impl Table {
    /// Whether it has a column with the name, the affinity, the default and the `NOT NULL` of `wanted`.
    #[doc(hidden, alias = "internal")]
    pub fn has_column_like(&self, wanted: &Column) -> bool {
        let facts = |column: &Column| {
            let affinity = Affinity::of(&column.type_name, self.strict);
            let default = default_value(affinity, column.default.as_deref());
            (affinity, default, column.not_null, column.key_position, column.generated)
        };
        self.column(&wanted.name).is_some_and(|column| facts(column) == facts(wanted))
    }
}
