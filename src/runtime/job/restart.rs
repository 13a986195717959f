//! Starts a piece of work again after the application has changed the schema.
//!
//! Every transaction of a [`Session`](super::session::Session) fails if the schema is not the one that the job has
//! accepted. A reader can meet the new schema first, and then fails in any way. So the schema's version decides
//! whether the work is repeated, and not the kind of the error. A part of the work may have accepted the change for itself,
//! as the removal of a table does. The rest has then continued with its former plan, so its failure counts too.

use super::Job;
use super::error::{Result, RunError};
use crate::db::DbError;

/// How often one piece of work is started.
const ATTEMPTS_MAX: u32 = 1000;

/// Runs `work` on `engine`, which holds a job, and again after each change of the schema. The new schema is accepted by
/// then. The second argument of `work` is true for every attempt but the first.
pub fn retry<'a, E: AsMut<Job<'a>>, T>(
    engine: &mut E,
    mut work: impl FnMut(&mut E, bool) -> Result<T>,
) -> Result<T> {
    for attempt in 0..ATTEMPTS_MAX {
        let restarts = engine.as_mut().session.restarts;
        let error = match work(engine, attempt > 0) {
            Ok(value) => return Ok(value),
            Err(error) => error,
        };
        let job = engine.as_mut();
        let is_final = matches!(error, RunError::Stopped(_) | RunError::Replaced);
        if is_final || job.session.restarts == restarts && !job.session.schema_changed()? {
            return Err(error);
        }
        job.monitor.note("the schema changed: reading it again");
        job.session.accept_schema()?;
        job.session.restarts += 1;
    }
    Err(RunError::SchemaChanged)
}

impl<'a> AsMut<Job<'a>> for Job<'a> {
    fn as_mut(&mut self) -> &mut Self {
        self
    }
}

impl Job<'_> {
    /// Runs `work`, and again after the application has changed the schema. `work` must read what it needs of the
    /// schema each time. An interrupted statement is returned as the stop that caused it.
    pub fn retry_after_schema_change<T>(
        &mut self,
        mut work: impl FnMut(&mut Self) -> Result<T>,
    ) -> Result<T> {
        retry(self, |job, _| work(job)).map_err(|error| self.explain_interruption(error))
    }

    /// Replaces the error of an interrupted statement by the reason for which the job stops.
    pub fn explain_interruption(&mut self, error: RunError) -> RunError {
        let is_interruption = match &error {
            RunError::Interrupted { .. } | RunError::Db(DbError::Interrupted { .. }) => true,
            RunError::Db(error) => error.is_interrupted_statement(),
            _ => false,
        };
        self.pace.asked_to_stop().filter(|_| is_interruption).map_or(error, RunError::Stopped)
    }
}
