//! The short way for a single migration on a small database among many: one transaction instead of a job.

use crate::api::engine;
use crate::cli::args::Verb;
use crate::cli::end::RolledBack;
use crate::cli::outcome::Ending;
use crate::cli::progress::Show;
use crate::cli::visit::Visit;
use crate::cli::{Context, Failure, home, ramp, run};
use crate::db::written::WriteMeter;
use crate::job::error::RunError;
use crate::job::monitor::Quiet;
use crate::job::options::RunOptions;
use crate::job::report::Cleared;
use crate::job::state::MigrationRow;
use crate::migration::Migration;
use crate::script::at_once::{self, Among};

/// Whether the command may finish a small database without a job.
pub(super) fn is_allowed(context: &Context) -> bool {
    let is_single = context.part.sequence.is_none();
    let verb = context.args.verb;
    (verb == Verb::Run || verb == Verb::Rollback && is_single)
        && !context.flags().shrink
        && !context.flags().forget
}

/// Whether [`attempt`] gives the database to the engine for derived values.
pub(super) fn is_for_derived(migrations: &[Migration], context: &Context) -> bool {
    context.part.visit.is_some()
        && context.part.sequence.is_none()
        && migrations.first().is_some_and(|file| file.script().is_none())
}

/// Tries the short way. Reports no result if that is not possible; nothing is written then.
/// `migrations` are those of a run, if they were named by their files.
pub(super) fn attempt(migrations: &[Migration], context: &Context) -> Result<(), Failure> {
    let visit = context.part.visit.as_ref().filter(|_| context.part.sequence.is_none());
    let Some(visit) = visit else { return Ok(()) };
    if ramp::skip(context)?.is_some() {
        return Ok(());
    }
    let options = RunOptions { close: context.flags().close, ..context.options()? };
    match migrations.first() {
        Some(file) if file.script().is_none() => derive(file, &options, context),
        _ if context.flags().left.is_some() || options.check().is_err() => Ok(()),
        Some(file) => run_file(file, options, visit, context),
        None if context.args.verb == Verb::Rollback => roll_back(&options, visit, context),
        None => Ok(()),
    }
}

fn derive(file: &Migration, options: &RunOptions, context: &Context) -> Result<(), Failure> {
    context.end_visit();
    let meter = WriteMeter::start();
    match engine::run_at_once(&context.db, file, options, &Quiet) {
        Ok(Some(report)) => run::tell(Some(file), &report.into(), &meter, context).map(drop),
        Ok(None) => Ok(()),
        Err(RunError::Db(error)) if error.is_busy() => Ok(()),
        Err(error) => Err(error.into()),
    }
}

fn run_file(
    file: &Migration,
    options: RunOptions,
    visit: &Visit,
    context: &Context,
) -> Result<(), Failure> {
    if context.flags().derive || file.is_marked_derived() {
        return Ok(());
    }
    let (db, show, rechecks) = (&context.db, Show::new(context), context.flags().recheck);
    let report = visit.write(db, |conn| {
        let among = Among { judgements: &visit.judgements, conn, joins_all: false };
        at_once::run_single(db, (file, options), among, !rechecks, &show)
    })?;
    match report {
        Some(report) => {
            run::tell(Some(file), &report.into(), &WriteMeter::start(), context).map(drop)
        }
        None => Ok(()),
    }
}

fn roll_back(options: &RunOptions, visit: &Visit, context: &Context) -> Result<(), Failure> {
    if context.args.has_down() || context.args.rollback().is_some_and(|args| args.to.is_some()) {
        return Ok(());
    }
    let name = context.name();
    let file = if context.is_named_by_id() {
        let row = context.read(|conn| MigrationRow::read(conn, name)).unwrap_or_default();
        row.and_then(|row| Migration::parse(&row.text, name.as_ref()).ok())
    } else {
        context.part.sources.load(name.as_ref()).ok()
    };
    let (Some(file), db, show) = (file, &context.db, Show::new(context)) else { return Ok(()) };
    let (mut options, mut cleared) = (options.clone(), Cleared::default());
    if home::follow_tool(&file, context, &mut options.sql).is_err() {
        // The ordinary way reports the refusal.
        return Ok(());
    }
    let report = visit.write(db, |conn| {
        let among = Among { judgements: &visit.judgements, conn, joins_all: false };
        engine::roll_back_at_once(db, &file, &options, among, &show, &mut cleared)
    })?;
    match report {
        Some(report) => {
            let about = RolledBack { report: &report, down: &cleared.down };
            context.tell(&Ending::done(&report.migration), &about, String::new).map(drop)
        }
        None => Ok(()),
    }
}
