//! A stop before a migration that would remove sources which the application has written.
//!
//! It has a loop's table of missed rows, whose triggers keep noting writes, and lasts until that is empty.

use std::time::Duration;

use rusqlite::Connection;

use super::handover::{Handover, delete_sources};
use super::notes::{Miss, Notes};
use super::stored::{Stored, begin};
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
    /// Makes a stop before a loss last until the user ends it. Returns the message, which says how.
    pub(in crate::adapter) fn keep_stop(&mut self) -> Option<String> {
        let Loss { migration, message } = self.sources.take_loss()?;
        let (sources, stop) = (self.sources.saved(), Some(message));
        let stop = Stored { stop, sources, ..Stored::of(&migration, "SELECT 1 WHERE 0", false) };
        (self.unsaved_stop, self.handover) = (Some(stop.clone()), Handover::default());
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
        // The stop has them now.
        delete_sources(&conn)?;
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
