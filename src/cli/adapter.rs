//! `adapter`: starts the server for a framework's migrations.

use std::sync::Arc;

use super::outcome::Outcome;
use super::{Context, Failure, output, units, watch};
use crate::adapter::context::{self, Host, JobName, Work};
use crate::adapter::summary::{Row, Table};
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

    fn summarize(&self, table: &Table) -> Result<(), Failure> {
        if self.args.output.quiet { Ok(()) } else { output::explain(&describe(table)) }
    }
}

fn describe(Table { rows, unreached, took }: &Table) -> String {
    let locked = rows.iter().filter(|row| row.why_locked.is_some());
    let locks = match locked.clone().count() {
        0 => "none locked".to_owned(),
        count => {
            let time = locked.filter_map(|row| row.locked).sum();
            format!("{count} locked, for {} in all", units::duration(time))
        }
    };
    let count = units::several(rows.len() as u64, "migration");
    let more =
        if *unreached > 0 { format!("; {unreached} more not reached") } else { String::new() };
    let cells: Vec<_> = rows.iter().map(cells).collect();
    let table = output::table("  ", &cells, 0..0);
    format!("dotfill: {count} in {}; {locks}{more}\n{table}", units::duration(*took))
}

fn cells(Row { name, is_applied, why_locked, locked }: &Row) -> [String; 3] {
    let lock = why_locked.as_ref().map(|_| match locked {
        Some(time) => format!("locked for {}", units::duration(*time)),
        None => "locked with a later one".to_owned(),
    });
    let way = match (is_applied, lock) {
        (true, lock) => lock.unwrap_or_else(|| "online".to_owned()),
        (false, None) => "not applied".to_owned(),
        (false, Some(lock)) => format!("not applied, {lock}"),
    };
    [name.clone(), way, why_locked.as_ref().map_or_default(|why| format!("because {why}"))]
}
