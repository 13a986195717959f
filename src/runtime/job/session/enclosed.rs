//! Runs all transactions of a session inside one enclosing transaction. Its write lock takes the place of the lease. An
//! inner transaction cannot be rolled back alone, so after one has failed, all later ones and the commit fail too.
//!
//! A *session* is the connection through which a job writes.

use std::time::{Duration, Instant};

use super::{Body, Committed, Session};
use crate::db::{self, Doing, Sql};
use crate::job::error::{Result, RunError, Stop};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Enclosure {
    Intact,
    Broken,
}

/// The error after a failed inner transaction. It is a `Stopped` error, because callers never retry those.
const GIVEN_UP: RunError = RunError::Stopped(Stop::Interrupted);

impl Session<'_> {
    /// Begins the enclosing transaction, or fails at once if another process has the write lock. Dropping the session
    /// without a commit rolls everything back.
    pub(crate) fn begin_enclosure(&mut self) -> Result<()> {
        self.conn.busy_timeout(Duration::ZERO).doing("configure the connection")?;
        self.conn.execute_batch("BEGIN IMMEDIATE").doing("begin a transaction")?;
        self.enclosure = Some(Enclosure::Intact);
        if self.schema_changed()? { Err(RunError::SchemaChanged) } else { Ok(()) }
    }

    pub(crate) fn commit_enclosure(&mut self) -> Result<()> {
        self.check_enclosure()?;
        self.monitor.commit(false);
        self.conn.execute_batch("COMMIT").doing("commit a transaction")?;
        self.monitor.commit(true);
        Ok(())
    }

    fn check_enclosure(&self) -> Result<()> {
        let is_open = self.enclosure == Some(Enclosure::Intact) && !self.conn.is_autocommit();
        if is_open { Ok(()) } else { Err(GIVEN_UP) }
    }

    pub(super) fn transact_enclosed(&mut self, body: Body<'_>) -> Result<Committed<()>> {
        let checked = self.check_enclosure();
        (self.enclosure, self.within) = (Some(Enclosure::Broken), None);
        checked?;
        let (began, only) = (Instant::now(), self.writes_only.take());
        self.prepare_triggers()?;
        let conn = &self.conn;
        if let Some(matching) = &mut self.matching {
            matching.prepare(conn, self.schema_version)?;
        }
        self.firing.mark(conn, "", only)?;
        let _ = db::absent::has_compared();
        if body(conn).is_err() || db::absent::has_compared() || conn.is_autocommit() {
            return Err(GIVEN_UP);
        }
        db::foreign_keys::settle_deferred(conn).doing("check foreign keys")?;
        self.firing.unmark(conn)?;
        let schema_version = conn.setting("schema_version")?;
        if std::mem::replace(&mut self.schema_version, schema_version) != schema_version {
            self.firing.accept(conn)?;
        }
        self.enclosure = Some(Enclosure::Intact);
        let (hold, waited) = (began.elapsed(), Duration::ZERO);
        Ok(Committed { value: (), hold, waited, foreign_commits: 0, pages: 0, stop: false })
    }
}
