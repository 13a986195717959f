//! Recognises recurring jobs: files whose second run does not build on the values of the first.

use rusqlite::Connection;

use crate::db::Table;
use crate::migration::Migration;
use crate::migration::script::{Action, ParsedSql};
use crate::script::statement::analyse::rehearse::statements;
use crate::text::clauses::{Body, Clauses};

/// Whether `file` only deletes rows, archives rows that it then deletes, and sets columns from others that it leaves alone.
pub(super) fn is_safe_to_repeat(conn: &Connection, file: &Migration) -> bool {
    let writes = statements(file).iter().filter(|one| one.action == Action::Rows);
    let writes: Vec<&ParsedSql> = writes.map(|one| &one.text).collect();
    let changed = writes.iter().map(|sql| list_changed_columns(conn, sql.clauses()));
    let Some(changed) = changed.collect::<Option<Vec<_>>>() else { return false };
    let reads =
        |sql: &ParsedSql, columns: &[String]| columns.iter().any(|name| sql.mentions(&[name]));

    writes.iter().enumerate().all(|(at, sql)| {
        let is_safe_alone = match &sql.clauses().body {
            Body::Delete(_) => true,
            Body::Insert { select, .. } => {
                writes[at..].iter().map(|later| later.clauses()).any(|later| {
                    matches!(later.body, Body::Delete(_))
                        && ParsedSql::new(select).mentions(&[&later.table])
                })
            }
            Body::Update { sets, from: None, .. } => sets.iter().all(|set| {
                let value = ParsedSql::new(&set.value);
                !value.has_subquery() && !value.is_random() && !reads(&value, &changed[at])
            }),
            Body::Update { .. } | Body::Values => false,
        };
        is_safe_alone && !changed[at + 1..].iter().any(|later| reads(sql, later))
    })
}

/// The columns that an `UPDATE` sets, and the generated ones of its table. `None` if the table cannot be read.
fn list_changed_columns(conn: &Connection, clauses: &Clauses) -> Option<Vec<String>> {
    let Body::Update { sets, .. } = &clauses.body else { return Some(Vec::new()) };
    let table = Table::read(conn, &clauses.table).ok()?;
    let generated =
        table.columns.iter().filter(|column| column.generated).map(|column| &column.name);
    Some(sets.iter().flat_map(|set| &set.columns).chain(generated).cloned().collect())
}
