//! What the server needs from the program that runs it.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::summary::Table;
use crate::api::engine::{RunError, RunOptions, SqlOptions};
use crate::ending::Failure;
use crate::function::Functions;
use crate::job::monitor::Monitor;

pub(crate) type Work<'w> = Box<dyn FnOnce(&dyn Monitor) -> Result<(), RunError> + 'w>;

/// A job that operators can watch: its id, and its name in the framework's terms.
pub(crate) type JobName<'n> = (&'n str, &'n str);

pub(crate) trait Host {
    fn options(&self) -> Result<RunOptions, RunError>;
    /// Shows the progress of `work`. Without a `job`, it only removes what another has left.
    fn show(&self, job: Option<JobName<'_>>, work: Work<'_>) -> Result<(), Failure>;
    /// Shows how the command's migrations have run.
    fn summarize(&self, table: &Table) -> Result<(), Failure>;
}

pub(crate) struct Context<'h> {
    pub db: PathBuf,
    pub sql: SqlOptions,
    /// `sql.max_lock` as messages show it.
    pub max_lock_text: String,
    pub functions: Functions,
    pub cancel: Arc<AtomicBool>,
    pub host: &'h (dyn Host + Sync),
}

impl Context<'_> {
    pub(super) fn is_cancelled(&self) -> bool {
        self.cancel.load(Ordering::Relaxed)
    }

    /// As [`Host::show`], with the result of `work`.
    pub(super) fn show<T>(
        &self,
        job: Option<JobName<'_>>,
        work: impl FnOnce(&dyn Monitor) -> Result<T, RunError>,
    ) -> Result<T, Failure> {
        let mut result = None;
        self.host.show(job, Box::new(|monitor| work(monitor).map(|done| result = Some(done))))?;
        Ok(result.expect("the host has run the work"))
    }
}
