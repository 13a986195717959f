//! A copy that only saves writes must not delete or overwrite a row that batches would leave to the application.
//!
//! Such a file also has the write logs of a run in place. If they name a row that the copy lacks or
//! has changed, the file runs in place after all, and those logs protect it. So it does for a row
//! with a blob, which a BLOB handle could fill without a trigger.

use rusqlite::Connection;

use crate::analyse::Verb;
use crate::analyse::rehearse::Step;
use crate::cutover::blob_handles;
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
            let is_copied = tables.copies.iter().any(|one| one.copy.name == table.name);
            let has_blob = blob_handles::has_blob_sql(conn, &table)?.filter(|_| is_copied);
            let with_blobs = has_blob.map(|has_blob| {
                format!("EXISTS (SELECT 1 {} AND ({has_blob}))", noted_row_sql(&table))
            });
            for condition in is_spared_sql(log, &table, tables, steps).into_iter().chain(with_blobs)
            {
                let notes = log.notes();
                let sql = format!(
                    "SELECT note.rowid FROM {notes} AS note WHERE note.rowid >= ?1 AND {condition} ORDER BY note.rowid"
                );
                searches.push(Search { sql, notes, next_note: 0 });
            }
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

/// What the statements of a purge do to one table.
#[derive(Default)]
struct Reached {
    writes: TableWrites,
    /// Conditions for the notes that protect their row, apart from those of an insert or a move.
    spares: Vec<String>,
    /// Whether an `INSERT` may overwrite a row with the values that it has. No comparison shows that.
    is_overwritten: bool,
}

impl Reached {
    fn by(steps: &[Step], table: &Table) -> Self {
        let mut reached = Self::default();
        for (step, one) in steps.iter().filter_map(|step| Some((step, step.batched()?))) {
            for (name, writes) in one.writes().filter(|(name, _)| **name == table.name) {
                let is_target = name.eq_ignore_ascii_case(&one.clauses.table);
                // The authorizer does not report the rows that `REPLACE` deletes.
                let replaces = writes.inserts && (!is_target || one.may_replace());
                reached.writes.add(writes);
                if replaces {
                    reached.writes.updates.extend(table.stored_columns().map(|it| it.name.clone()));
                }
                if one.verb == Verb::Insert && is_target {
                    reached.is_overwritten |=
                        replaces || !writes.updates.is_empty() && one.driver().is_some();
                }
                if one.verb == Verb::Insert || !is_target || one.defers_foreign_keys {
                    // Any write protects a row from a conflict clause, a cascade or a trigger.
                    reached.spares.push("verb = 'update'".to_owned());
                } else if step.compares_now {
                    let read = table.with_bases(&one.own_reads.iter().cloned().collect::<Vec<_>>());
                    let is_changed =
                        |name: &String| format!("instr(',' || changed, ',{},')", label(name));
                    reached.spares.extend(read.iter().map(is_changed));
                }
            }
        }
        reached
    }
}

/// The condition that `row` of `table` has the key of the current note.
fn is_noted_sql(table: &Table, row: &str) -> String {
    let noted = table.scan.over('k').qualified("note").terms;
    let pairs = table.scan.terms.iter().zip(noted);
    all(pairs.map(|(own, noted)| format!("{row}.{}{} = {}", own.sql, own.collate, noted.sql)))
}

/// The clauses that find the row of the current note in the application's table.
fn noted_row_sql(table: &Table) -> String {
    format!("FROM main.{} AS live WHERE {}", table.sql(), is_noted_sql(table, "live"))
}

/// The condition that batches would spare the row of the current note, and the copy does not.
/// Returns `None` if the file only adds rows to `table`.
fn is_spared_sql(
    log: &WriteLog,
    table: &Table,
    tables: &CutoverTables<'_>,
    steps: &[Step],
) -> Option<String> {
    let Reached { writes, mut spares, is_overwritten } = Reached::by(steps, table);
    if !writes.deletes && writes.updates.is_empty() {
        return None;
    }
    let key = table.scan.over('k').columns();
    spares.push(format!("verb = 'insert' OR ({key}) <> ({})", table.scan.over('o').columns()));

    // Without a copy, the switch itself writes the table, and may take any row.
    let copy = tables.copies.iter().find(|one| one.copy.name == table.name && !is_overwritten);
    let is_kept = copy.map_or("0".to_owned(), |copy| {
        let cells = writes
            .updates
            .iter()
            .map(|name| format!("kept.{0} IS live.{0} COLLATE BINARY", ident(name)));
        let is_same = all(cells.chain([is_noted_sql(table, "kept")]));
        format!("EXISTS (SELECT 1 FROM main.{} AS kept WHERE {is_same})", copy.name)
    });
    Some(format!(
        "CASE WHEN EXISTS (SELECT 1 {} AND NOT {is_kept}) THEN CASE WHEN verb = 'insert' THEN 1 \
         ELSE ({key}) IN (SELECT {key} FROM {} WHERE {}) END END",
        noted_row_sql(table),
        log.notes(),
        spares.join(" OR ")
    ))
}
