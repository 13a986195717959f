//! `adapter`: starts the server for a framework's migrations.

use std::sync::Arc;

use super::outcome::Outcome;
use super::{Context, Failure, units, watch};
use crate::adapter::context::{self, Host, JobName, Work};
use crate::api::engine::{RunError, RunOptions};

pub(super) fn run(context: &Context) -> Result<Outcome, Failure> {
    let flags = context.flags();
    // These arguments of `run` make no sense for a framework's migration.
    let foreign = [
        ("a file", !flags.migration.is_empty()),
        ("--follow", flags.follow),
        ("--baseline", flags.baseline.is_some()),
        ("--record", flags.record.is_some()),
        ("--deltas", flags.deltas.is_some()),
        ("--derive", flags.derive),
        ("--tool", flags.tool.is_some()),
        ("--shrink", flags.shrink),
        ("--pack", flags.pack),
    ];
    if let Some((what, _)) = foreign.into_iter().find(|(_, is_given)| *is_given) {
        return Err(Failure::refused(format!(
            "`dotfill adapter` does not take {what}; leave it out"
        )));
    }
    crate::job::journal::serve_framework();
    crate::adapter::run(&context::Context {
        db: context.db.clone(),
        sql: context.sql_options(),
        max_lock_text: flags.ways.max_lock.map_or_default(units::duration),
        functions: context.functions.clone(),
        cancel: Arc::clone(&context.cancel),
        host: context,
    })
}

impl Host for Context {
    fn options(&self) -> Result<RunOptions, RunError> {
        Self::options(self)
    }

    fn show(&self, job: Option<JobName<'_>>, work: Work<'_>) -> Result<(), Failure> {
        let Some((id, name)) = job else { return self.with_progress(|show| work(show)) };
        let mut context = self.clone();
        context.part.name = Some(name.to_owned());
        watch::beside(Some(id), &context, work)
    }
}
