//! Hands the sources of the applied migrations to the next command, in case this one ends early.
//!
//! They are stored whenever the application gets the lock for longer than it would without dotfill,
//! so a kill loses none. A database has one such record, which a finished command removes.

use std::path::Path;
use std::time::Duration;

use rusqlite::Connection;

use super::stored::{Stored, begin};
use crate::adapter::queries::observe;
use crate::adapter::session::Session;
use crate::db::{self, Access, Doing, Sql};
use crate::ending::Failure;
use crate::script::group::SavedSource;

const WHAT: &str = "record what the applied migrations have read";

/// A framework with one transaction for all migrations may keep the lock until this process has ended.
const LAST_WAIT: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(in crate::adapter) struct Handover {
    /// The first migration that has begun, and may not have taken effect.
    pub next: Option<Stored>,
    /// Whether dotfill or its options may have ended the command at that migration.
    pub is_due: bool,
    /// Whether the database may have the record.
    pub is_stored: bool,
    /// The record of an earlier command.
    received: Option<Stored>,
}

/// Replaces the record by one that has `sources`.
pub(in crate::adapter) fn store_sources(
    path: &Path,
    record: Stored,
    sources: Vec<SavedSource>,
) -> Result<(), Failure> {
    if sources.is_empty() {
        return Ok(());
    }
    let conn = db::open(path, Access::Write)?;
    let transaction = begin(&conn)?;
    delete_sources(&conn)?;
    Stored { sources, ..record }.add(&conn)?;
    Ok(transaction.commit().doing(WHAT)?)
}

/// The caller holds a write transaction.
pub(super) fn delete_sources(conn: &Connection) -> Result<(), Failure> {
    if let Some(record) = read_record(conn)? {
        conn.run(WHAT, "DELETE FROM _dotfill_migrations WHERE id = ?1", [record.id()])?;
    }
    Ok(())
}

fn read_record(conn: &Connection) -> Result<Option<Stored>, Failure> {
    Ok(Stored::all(conn)?.into_iter().find(Stored::has_only_sources))
}

impl Session<'_> {
    /// Stores the sources before the migration of `record` runs. The framework must not have the lock.
    pub(in crate::adapter) fn keep_sources(&mut self, record: Stored) -> Result<(), Failure> {
        self.sources.watch(&self.attempts().reader()?);
        let mut sources = self.sources.saved();
        // The next command runs that migration again, and finds its sources by itself.
        sources.retain(|source| source.migration != record.migration);
        self.handover.is_stored |= !sources.is_empty();
        self.handover.next = Some(record.clone());
        store_sources(&self.context.db, record, sources)
    }

    pub(in crate::adapter) fn restore_sources(&mut self, conn: &Connection) -> Result<(), Failure> {
        let Some(record) = read_record(conn)? else { return Ok(()) };
        if record.is_followed || !record.is_recorded(conn)? {
            self.sources.restore(conn, &record.sources, false);
        }
        (self.handover.is_stored, self.handover.received) = (true, Some(record));
        Ok(())
    }

    /// Keeps the sources if the command has ended early, and removes them otherwise.
    /// `is_abandoned` says that the unfinished work of earlier commands has been rolled back.
    pub(in crate::adapter) fn save_for_next_command(
        &mut self,
        is_abandoned: bool,
    ) -> Result<(), Failure> {
        self.save_stop(None)?;
        let Handover { next, is_due, is_stored, received } = std::mem::take(&mut self.handover);
        let has_sources = is_stored || is_due && !self.sources.is_empty();
        let reader =
            (has_sources && !self.context.is_cancelled()).then(|| observe(&self.context.db));
        let Some(reader) = reader.flatten() else { return Ok(()) };

        let is_pending = |record: &Stored| !record.is_recorded(&reader).unwrap_or(false);
        let next = next.filter(is_pending);
        if let Some(failed) = &next {
            for warning in self.sources.describe_written_rows(&reader, &failed.migration) {
                log::warn!("{warning}");
            }
        }
        let conn = db::open(&self.context.db, Access::Write)?;
        conn.busy_timeout(LAST_WAIT).doing(WHAT)?;
        if self.hello.one_transaction && begin(&conn).is_err() {
            return Ok(());
        }
        match (next.filter(|_| is_due || received.is_some()), received.filter(is_pending)) {
            // What has run under the lock is rolled back, so the stored sources are the right ones.
            (Some(_), _) if self.hello.one_transaction => {}
            (Some(next), _) => self.keep_sources(next)?,
            // Its migration is withdrawn, or this command had another target.
            (None, Some(received))
                if self.sources.with_values().any(|one| one.is_written()) || !is_abandoned =>
            {
                log::warn!("{}", received.describe(&self.context.db));
                self.keep_sources(received)?;
            }
            (None, _) => {
                read_record(&reader)?.map_or(Ok(()), |one| self.attempts().forget(&one.id()))?;
            }
        }
        self.handover = Handover::default();
        Ok(())
    }
}
