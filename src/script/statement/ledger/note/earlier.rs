//! The notes of ledgers up to version 11. They lie among the rows that were left alone, in `_dotfill_left_<n>` or
//! `_dotfill_packed_left`, under negative positions, and have their value in the column `reason`.
//!
//! A command that only reads finds them there. A job moves them before it works on any file, because a rollback also writes
//! the notes of other files.

use rusqlite::Connection;

use super::{Ledger, Note, READ, WRITE, create_table};
use crate::db::schema::Objects;
use crate::db::{self, DbError, Sql};
use crate::job::Job;
use crate::job::budget::TransactionBudget;
use crate::job::error::Result;

/// The kinds, from the position -1 downwards.
const KINDS: [Note; 8] = [
    Note::Stays,
    Note::LostParent,
    Note::DoubtfulKey,
    Note::NewRowid,
    Note::Inserted,
    Note::MissingParents,
    Note::FormerRowid,
    Note::Rebuilt,
];

/// The condition for the rows of such a list that are no notes.
pub(crate) const IS_OF_STATEMENT: &str = "position >= 0";

const OWN: &str = "_dotfill_left_";
const PACKED: &str = "_dotfill_packed_left";

/// The query for those of one kind that were not moved yet.
pub(super) fn select_sql(ledger: &Ledger, note: Note) -> String {
    let above = KINDS.iter().take_while(|kind| **kind != note).count();
    format!(
        "SELECT table_name, key, reason AS value, matches FROM {} WHERE position = -{}",
        ledger.table("left"),
        above + 1
    )
}

/// A list that has notes of the file `n`.
struct List {
    n: i64,
    table: String,
}

impl List {
    fn find(conn: &Connection) -> Result<Option<Self>, DbError> {
        let _snapshot = db::ensure_snapshot(conn)?;
        if !db::has_table(conn, "_dotfill_scripts")? {
            return Ok(None);
        }
        for table in Objects::tables(conn).prefixed(OWN).names()? {
            // A table of the user's may have such a name, but no ledger.
            let sql = "SELECT n FROM _dotfill_scripts WHERE n = ?1";
            if let Some(n) = conn.first(READ, sql, [&table[OWN.len()..]], |row| row.get(0))?
                && table == format!("{OWN}{n}")
                && conn.has(READ, &format!("SELECT 1 FROM {table} WHERE position < 0"), [])?
            {
                return Ok(Some(Self { n, table }));
            }
        }
        if !db::has_table(conn, PACKED)? {
            return Ok(None);
        }
        let sql = format!("SELECT n FROM {PACKED} WHERE position < 0");
        conn.first(READ, &sql, [], |row| Ok(Self { n: row.get(0)?, table: PACKED.to_owned() }))
    }

    /// Moves up to `rows` notes, and returns how many.
    fn move_some(&self, conn: &Connection, rows: u64) -> Result<u64, DbError> {
        let (Self { n, table }, notes) = (self, create_table(conn, self.n)?);
        let is_own = if table == PACKED { format!("n = {n}") } else { "1".to_owned() };
        let first = format!(
            "FROM {table} WHERE {is_own} AND position < 0 ORDER BY position, table_name, key LIMIT ?1"
        );
        let kinds: String =
            (1..).zip(KINDS).map(|(at, it)| format!("WHEN -{at} THEN {it} ")).collect();
        let copy = format!(
            "REPLACE INTO {notes} SELECT CASE position {kinds}END, table_name, key, reason, matches {first}"
        );
        let delete = format!(
            "DELETE FROM {table} WHERE {is_own} AND (position, table_name, key) IN \
             (SELECT position, table_name, key {first})"
        );
        conn.run(WRITE, &copy, [rows])?;
        conn.run(WRITE, &delete, [rows])
    }
}

/// Moves the notes of all files into their own tables, at the job's pace.
pub(crate) fn upgrade(job: &mut Job<'_>) -> Result<()> {
    while List::find(job.conn())?.is_some() {
        job.turn()?;
        let budget = job.pace.budget();
        let budget = TransactionBudget { rows: u64::MAX, time: budget.time / 4, ..budget };
        let done = job.session.transact_again(|conn| {
            // Another job may have moved them meanwhile.
            let Some(list) = List::find(conn)? else { return Ok(()) };
            Ok(budget.spend(|rows| list.move_some(conn, rows))?)
        })?;
        job.pace.after_commit(done, None);
    }
    Ok(())
}
