//! Notices writes to a virtual table that a file copies in place and then drops or empties.
//!
//! Such a table cannot have triggers. So the ledger keeps a digest of its rows from before the copy,
//! and the transaction that would remove them compares it.

use rusqlite::Connection;
use xxhash_rust::xxh3::xxh3_128;

use crate::analyse::rehearse::{Step, place};
use crate::db::quote::ident;
use crate::db::schema::Objects;
use crate::db::{self, DbError};
use crate::job::error::{Result, RunError};
use crate::migration::Migration;
use crate::migration::script::{Action, Ddl};
use crate::statement::ledger::Ledger;
use crate::text::clauses::Body;

/// The digests that the ledger needs before the steps `next` run, which `later` follow.
pub(crate) fn missing_digests(
    conn: &Connection,
    ledger: &Ledger,
    (next, later): (&[Step], &[Step]),
) -> Result<Vec<(String, String)>, DbError> {
    let mut digests = Vec::new();
    for table in Objects::virtual_tables(conn).names()? {
        let copies = |step: &Step| step.reads().contains_key(&table) && !step.changes(&table);
        if !ledger.virtual_digests.contains_key(&table)
            && next.iter().any(copies)
            && later.iter().any(|step| removes_rows(step, &table))
        {
            digests.push((table.clone(), digest(conn, &table)?));
        }
    }
    Ok(digests)
}

/// Refuses a `step` that would remove rows which the file has not copied.
pub(crate) fn check_unwritten(
    conn: &Connection,
    migration: &Migration,
    ledger: &Ledger,
    step: &Step,
) -> Result<()> {
    for (table, copied) in &ledger.virtual_digests {
        if removes_rows(step, table) && digest(conn, table)? != *copied {
            let undo = ledger.advise_undo(migration.id.as_str());
            let table = ident(table);
            let problem = format!(
                "virtual table {table} was written after the file began to copy it, so this \
                 statement has not run; stop what writes it, then {undo} \
                 and run the file again; or add --drop-anyway to lose those writes"
            );
            return Err(RunError::Blocked { at: place(migration, &step.statement), problem });
        }
    }
    Ok(())
}

/// Forgets the digests of the tables whose rows `step` has removed.
pub(crate) fn forget_removed(ledger: &mut Ledger, step: &Step) {
    ledger.virtual_digests.retain(|table, _| !removes_rows(step, table));
}

fn removes_rows(step: &Step, table: &str) -> bool {
    let target = match step.ddl() {
        Some(Ddl::RenameTable { from, .. }) => Some(from),
        None if step.statement.action == Action::Rows => {
            let clauses = step.sql.clauses();
            matches!(clauses.body, Body::Delete(_)).then_some(&clauses.table)
        }
        _ => step.dropped_table(),
    };
    target.is_some_and(|name| name == table)
}

/// A digest of all rows that does not depend on their order.
fn digest(conn: &Connection, table: &str) -> Result<String, DbError> {
    let select = |columns| format!("SELECT {columns} FROM main.{}", ident(table));
    let has_rowid = conn.prepare(&select("rowid")).is_ok();
    let sql = select(if has_rowid { "rowid, *" } else { "*" });

    let (mut sum, mut bytes) = (0_u128, Vec::new());
    db::each_row(conn, ("read a virtual table", &sql), [], &mut |row| {
        bytes.clear();
        db::encode_row(row, row.as_ref().column_count(), &mut bytes)?;
        sum = sum.wrapping_add(xxh3_128(&bytes));
        Ok(true)
    })?;
    Ok(format!("{sum:032x}"))
}
