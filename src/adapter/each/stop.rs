//! What a command leaves for the next one if it ends between a migration and a removal of its sources.
//!
//! That is either the sources, or a stop, if the application has written them. A stop has a loop's
//! table of missed rows, whose triggers keep noting writes. It lasts until that table is empty.

use std::time::Duration;

use rusqlite::{Connection, Transaction, TransactionBehavior};

use super::notes::{Miss, Notes};
use super::stored::Stored;
use crate::adapter::session::Session;
use crate::db::quote::text;
use crate::db::schema::Objects;
use crate::db::{self, Access, DbError, Doing, Sql, Table};
use crate::ending::Failure;
use crate::job::state::{self, ChangeRow};
use crate::job::track;
use crate::script::group::{Keys, Loss, Source};

const WHAT: &str = "record a stop";
const STOP_WAIT: Duration = Duration::from_millis(200);

/// The keys of one table are stored in one transaction. Beyond so many, NULL stands for the rest.
const KEYS_MAX: usize = 100_000;

impl Session<'_> {
    /// Lets the command that continues the migration of `record` see what was written since the
    /// earlier ones. The framework must not have the lock.
    pub(in crate::adapter) fn keep_sources(&mut self, record: Stored) -> Result<(), Failure> {
        self.sources.watch(&self.attempts().reader()?);
        let record = Stored { sources: self.sources.saved(), ..record };
        if !record.sources.is_empty() {
            let conn = db::open(&self.context.db, Access::Write)?;
            record.insert(&conn)?;
            record.update(&conn)?;
        }
        Ok(())
    }

    pub(in crate::adapter) fn restore_sources(&mut self, conn: &Connection) {
        for record in self.stored_loops.iter().filter(|one| one.has_only_sources()) {
            self.sources.restore(conn, &record.sources, false);
            self.parted = Some(record.clone());
        }
    }

    /// Stores what is due at the end of a command.
    pub(in crate::adapter) fn save_for_next_command(&mut self) -> Result<(), Failure> {
        self.save_stop(None)?;
        let Some(record) = self.parted.take() else { return Ok(()) };
        if self.attempts().reader()?.has("read the framework's history", &record.recorded_if, [])? {
            return if record.has_only_sources() {
                self.attempts().forget(&record.id())
            } else {
                Ok(())
            };
        }
        self.sources.remove(&record.migration);
        self.keep_sources(record)
    }

    /// Makes a stop before a loss last until the user ends it. Returns the message, which says how.
    pub(in crate::adapter) fn keep_stop(&mut self) -> Option<String> {
        let Loss { migration, message } = self.sources.take_loss()?;
        let (sources, stop) = (self.sources.saved(), Some(message));
        let stop = Stored { stop, sources, ..Stored::of(&migration, "SELECT 1 WHERE 0") };
        (self.unsaved_stop, self.parted) = (Some(stop.clone()), None);
        // The framework may have the lock until its command ends.
        let _ = self.save_stop(Some(STOP_WAIT));
        Some(stop.describe(&self.context.db))
    }

    pub(in crate::adapter) fn save_stop(&mut self, wait: Option<Duration>) -> Result<(), Failure> {
        let Some(stop) = &self.unsaved_stop else { return Ok(()) };
        let conn = db::open(&self.context.db, Access::Write)?;
        wait.map_or(Ok(()), |wait| conn.busy_timeout(wait)).doing(WHAT)?;
        let transaction = begin(&conn)?;
        stop.add(&conn)?;
        let mut change = ChangeRow::for_statement(&stop.id(), 0, "", "stop");
        change.n = state::next_change_number(&conn)?;
        change.insert(&conn)?;
        let notes = Notes::of(change.n);
        let tables = [notes.create_sql(), track::declare_log(&notes.batch, "unused")];
        conn.execute_batch(&tables.join(";")).doing(WHAT)?;

        let mut unknown = Vec::new();
        for source in self.sources.with_values() {
            unknown.push(start_noting(&conn, &notes, source)?);
        }
        // The stop takes their place.
        for kept in self.stored_loops.iter().filter(|one| one.has_only_sources()) {
            conn.run(WHAT, "DELETE FROM _dotfill_migrations WHERE id = ?1", [kept.id()])?;
        }
        transaction.commit().doing(WHAT)?;
        self.unsaved_stop = None;

        let conn = db::open(&self.context.db, Access::Write)?;
        for (source, unknown) in self.sources.with_values().zip(unknown) {
            if !source.is_locked() {
                note_earlier_writes(&conn, &notes, source, unknown)?;
            }
        }
        Ok(())
    }

    /// Removes the stops whose table the user has emptied, and watches their sources from now on.
    pub(in crate::adapter) fn end_stops(&mut self) -> Result<(), Failure> {
        let conn = self.attempts().reader()?;
        for stop in Stored::all(&conn)?.into_iter().filter(|one| one.stop.is_some()) {
            let Some(change) = ChangeRow::at(&conn, &stop.id(), 0)? else { continue };
            let rows = format!("SELECT 1 FROM {}", Notes::of(change.n).missed);
            if !conn.has(WHAT, &rows, [])? {
                self.sources.restore(&conn, &stop.sources, true);
                // The triggers have noted a write before those digests.
                if !conn.has(WHAT, &rows, [])? {
                    self.attempts().forget(&stop.id())?;
                }
            }
        }
        Ok(())
    }
}

fn begin(conn: &Connection) -> Result<Transaction<'_>, DbError> {
    Transaction::new_unchecked(conn, TransactionBehavior::Immediate).doing(WHAT)
}

/// Creates the triggers for `source`. If it is written, notes the key NULL, and returns that rowid.
fn start_noting(conn: &Connection, notes: &Notes, source: &Source) -> Result<Option<i64>, DbError> {
    if Objects::tables(conn).named(&source.table).stored().exists()? {
        let columns: Vec<_> = source.columns.iter().map(|name| name.column.clone()).collect();
        for (_, sql) in notes.watch_lookup(&Table::read_to_index(conn, &source.table)?, &columns) {
            conn.execute_batch(&sql).doing(WHAT)?;
        }
    }
    if !source.is_written() {
        return Ok(None);
    }
    conn.run(WHAT, &notes.miss(&text(&source.table), "NULL", Miss::LookedUp), [])?;
    Ok(Some(conn.last_insert_rowid()))
}

/// Replaces the note `unknown` by the keys of the rows that were written before the triggers existed.
fn note_earlier_writes(
    conn: &Connection,
    notes: &Notes,
    source: &mut Source,
    unknown: Option<i64>,
) -> Result<(), DbError> {
    let found = match std::mem::take(&mut source.keys) {
        Keys::Unknown => return Ok(()),
        Keys::Noted(query) => {
            conn.all(WHAT, &format!("{query} LIMIT {KEYS_MAX}"), [], |row| row.get(0))
        }
        Keys::Compared(digests) => digests.find_changed(conn, KEYS_MAX),
    };
    // A later migration may have renamed what the query reads.
    let Ok(keys) = found else { return Ok(()) };

    let transaction = begin(conn)?;
    let insert = notes.miss(&text(&source.table), "?1", Miss::LookedUp);
    keys.iter().try_for_each(|key| conn.run(WHAT, &insert, [key]).map(drop))?;
    if (1..KEYS_MAX).contains(&keys.len()) {
        conn.run(WHAT, &format!("DELETE FROM {} WHERE rowid = ?1", notes.missed), [unknown])?;
    }
    transaction.commit().doing(WHAT)
}
