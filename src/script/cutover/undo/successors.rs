//! Notices that the application has deleted a row with which the file may have replaced another.
//!
//! The fingerprints pair rows by rowid, so a `REPLACE` on any other unique key looks like a deletion and an unrelated insert.
//! A former row has a known successor only while some row holds one of its unique values.

use std::path::Path;

use rusqlite::Connection;

use super::{WHAT, check_usable};
use crate::db::quote::{all, ident, list, shown};
use crate::db::{DbError, Sql, Table};
use crate::job::btree::twin::Index;
use crate::job::diagnosis::{Class, Effect};
use crate::job::error::Result;
use crate::job::state::MigrationRow;
use crate::migration::Migration;
use crate::migration::script::Action;
use crate::script::cutover::state::Pass;
use crate::script::statement::analyse::rehearse::statements;
use crate::script::statement::ledger::Ledger;
use crate::text::clauses::Body;

/// Stops a rollback that could restore one of the `deleted` rows although its successor among the `inserted` is gone.
pub(super) fn check(
    conn: &Connection,
    (id, ledger): (&str, &Ledger),
    deleted: &Pass,
    inserted: &Pass,
) -> Result<()> {
    check_usable(conn, id, ledger, deleted)?;
    let table = Table::read_to_index(conn, &deleted.shape.table)?;
    if !may_replace(conn, id, &table)? || !lacks_successor(conn, deleted, &table)? {
        return Ok(());
    }
    let Some(key) = inserted.find_row(conn, |_, now| now.is_none())? else { return Ok(()) };
    let cause = format!(
        "it is not rolled back: the application has deleted row ({}) of {}, which may have replaced \
         a row that would now return",
        shown(&key.to_string()),
        shown(&table.sql())
    );
    let remedy = format!(
        "insert a row under that rowid or key, repeat the command and delete the row again, or \
         `dotfill close {id} --db FILE` and undo it with a new file"
    );
    let blocked = Class::Blocked.diagnose(format!("migration {id}"), cause, remedy);
    Err(blocked.with_effect(Effect::Unchanged).into())
}

/// Whether an insert of the file can replace rows of `table`.
fn may_replace(conn: &Connection, id: &str, table: &Table) -> Result<bool> {
    let Some(row) = MigrationRow::read(conn, id)? else { return Ok(false) };
    let file = Migration::parse(&row.text, Path::new(id))?;
    let writes = statements(&file).iter().filter(|one| one.action == Action::Rows);
    Ok(writes.map(|one| one.text.clauses()).any(|clauses| {
        matches!(clauses.body, Body::Insert { .. } | Body::Values)
            && clauses.table.eq_ignore_ascii_case(&table.name)
            && (clauses.replaces() || clauses.conflict.is_none() && table.resolves_conflicts)
    }))
}

/// Whether one of the `deleted` rows has unique values, and no row of `table` is known to hold any of them.
fn lacks_successor(conn: &Connection, deleted: &Pass, table: &Table) -> Result<bool, DbError> {
    let mut indexes = Index::of_table(conn, &table.name)?;
    indexes.retain(|index| index.is_unique);
    let Some(former) = deleted.former.as_ref().filter(|_| !indexes.is_empty()) else {
        return Ok(false);
    };
    let former = Table::read_to_index(conn, former)?;
    let prints = Table::read_to_index(conn, &deleted.fingerprints)?;
    let cells = list(deleted.origins.iter().zip(&deleted.shape.columns).map(|(origin, name)| {
        let value =
            origin.as_ref().map_or("NULL".to_owned(), |name| format!("old.{}", ident(name)));
        format!("{value} AS {}", ident(name))
    }));
    let (mut values, mut are_free) = (Vec::new(), Vec::new());
    for Index { terms, condition, .. } in indexes {
        let mut is_holder = vec![format!("({})", condition.as_deref().unwrap_or("1"))];
        for (term, _) in terms {
            is_holder.push(format!("{term} = _dotfill_{}", values.len()));
            values.push(format!("{term} AS _dotfill_{}", values.len()));
        }
        are_free.push(format!(
            "NOT EXISTS (SELECT 1 FROM {} WHERE {})",
            table.sql(),
            all(is_holder)
        ));
    }
    let sql = format!(
        "SELECT 1 FROM (SELECT {} FROM (SELECT {cells} FROM {} AS old WHERE NOT EXISTS (SELECT 1 FROM {} AS new WHERE {}))) \
         WHERE {}",
        list(values),
        former.sql(),
        prints.sql(),
        deleted.is_pair(&prints, &former),
        all(are_free)
    );
    // An index may have a generated column or a function of the application, or fail for a former value.
    if conn.prepare(&sql).is_err() {
        return Ok(true);
    }
    match conn.has(WHAT, &sql, []) {
        Err(error) if error.is_row_error() => Ok(true),
        found => found,
    }
}
