//! A copy that only saves writes must not delete a row that batches would leave to the application.
//!
//! Such a file also has the write logs of a run in place. If they name a row that the copy lacks,
//! the file runs in place after all, and those logs protect it.

use rusqlite::Connection;

use crate::analyse::Verb;
use crate::analyse::rehearse::Step;
use crate::cutover::setback::Setback;
use crate::cutover::tables::CutoverTables;
use crate::db::effects::TableWrites;
use crate::db::quote::{all, ident};
use crate::db::{DbError, Sql, Table};
use crate::job::error::Result;
use crate::runner::conflicts::write_log::{WriteLog, label};
use crate::statement::ledger::Ledger;

const WHAT: &str = "look for the application's rows in the copy";

/// Looks for such rows in each table.
pub(crate) struct SparedRows(Vec<Search>);

struct Search {
    /// The query for the first note of such a row, from a given note on.
    sql: String,
    notes: String,
    next_note: i64,
}

impl SparedRows {
    pub fn new(
        conn: &Connection,
        ledger: &Ledger,
        tables: &CutoverTables<'_>,
        steps: &[Step],
    ) -> Result<Self, DbError> {
        let mut searches = Vec::new();
        for log in ledger.write_logs.iter().filter(|_| ledger.way_for_fewer_writes().is_some()) {
            let table = Table::read_to_index(conn, &log.table)?;
            let Some(sql) = search_sql(log, &table, tables, steps) else { continue };
            searches.push(Search { sql, notes: log.notes(), next_note: 0 });
        }
        Ok(Self(searches))
    }

    /// Before the lock, passes over the notes whose rows the copies already have.
    pub fn search(&mut self, conn: &Connection) -> Result<(), DbError> {
        for Search { sql, notes, next_note } in &mut self.0 {
            let last =
                conn.value(WHAT, &format!("SELECT coalesce(max(rowid), 0) FROM {notes}"), [])?;
            let first = conn.first(WHAT, sql, [*next_note], |row| row.get::<_, i64>(0))?;
            *next_note = first.unwrap_or(last).min(last);
        }
        Ok(())
    }

    /// Under the lock, once the copies have every write.
    pub fn check(&self, conn: &Connection) -> Result<()> {
        for Search { sql, next_note, .. } in &self.0 {
            if conn.has(WHAT, sql, [next_note])? {
                return Err(Setback::NeedsBatches.unwind());
            }
        }
        Ok(())
    }
}

/// Returns `None` if no `DELETE` reaches `table`.
fn search_sql(
    log: &WriteLog,
    table: &Table,
    tables: &CutoverTables<'_>,
    steps: &[Step],
) -> Option<String> {
    let key = table.scan.over('k').columns();
    let former_key = table.scan.over('o').columns();
    let mut spares = vec![format!("verb = 'insert' OR ({key}) <> ({former_key})")];
    let mut reached = TableWrites::default();
    for step in steps {
        let Some(delete) = step.batched().filter(|one| one.verb == Verb::Delete) else { continue };
        for (name, writes) in delete.writes().filter(|(name, _)| **name == table.name) {
            reached.add(writes);
            if !name.eq_ignore_ascii_case(&delete.clauses.table) || delete.defers_foreign_keys {
                // Any write protects a row from a cascade.
                spares.push("verb = 'update'".to_owned());
            } else if step.compares_now {
                let read = table.with_bases(&delete.own_reads.iter().cloned().collect::<Vec<_>>());
                spares.extend(
                    read.iter().map(|name| format!("instr(',' || changed, ',{},')", label(name))),
                );
            }
        }
    }
    if !reached.deletes && reached.updates.is_empty() {
        return None;
    }

    let is_noted = |row: &str| {
        let noted = table.scan.over('k').qualified("note").terms;
        let pairs = table.scan.terms.iter().zip(noted);
        all(pairs.map(|(own, noted)| format!("{row}.{}{} = {}", own.sql, own.collate, noted.sql)))
    };
    // Without a copy, the switch itself deletes from the table, and may take any row.
    let copy = tables.copies.iter().find(|one| one.copy.name == table.name);
    let is_kept = copy.map_or("0".to_owned(), |copy| {
        let cells = reached.updates.iter().map(|name| format!("kept.{0} IS live.{0}", ident(name)));
        let is_same = all(cells.chain([is_noted("kept")]));
        format!("EXISTS (SELECT 1 FROM main.{} AS kept WHERE {is_same})", copy.name)
    });
    let notes = log.notes();
    Some(format!(
        "SELECT note.rowid FROM {notes} AS note WHERE note.rowid >= ?1 AND CASE \
         WHEN EXISTS (SELECT 1 FROM main.{} AS live WHERE {} AND NOT {is_kept}) \
         THEN CASE WHEN verb = 'insert' THEN 1 \
         ELSE ({key}) IN (SELECT {key} FROM {notes} WHERE {}) END END ORDER BY note.rowid",
        table.sql(),
        is_noted("live"),
        spares.join(" OR ")
    ))
}
