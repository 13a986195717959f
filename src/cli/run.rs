//! `run`: the backfill itself, and what it did.

use std::fs::OpenOptions;
use std::io::ErrorKind;

use serde::Serialize;
use serde_json::json;

use super::args::Verb;
use super::outcome::{Ending, Outcome};
use super::output::{unit, written};
use super::script::{ran, ran_member};
use super::{Context, Failure, deltas, output, units, watch};
use crate::api::{engine, fleet};
use crate::db::DbError;
use crate::db::quote::ident;
use crate::db::written::WriteMeter;
use crate::job::pace::usage::Usage;
use crate::job::report::{ChangeReport, FullReport, RunReport};
use crate::job::state::Mode;
use crate::migration::Migration;
use crate::migration::tools::down::DownStatement;

/// Runs the command.
pub fn run(context: &Context) -> Result<Outcome, Failure> {
    let (db, mut options) = (&context.db, context.options()?);
    if let Some(node) = context.flags().node.clone() {
        watch::beside(None, context, |show| fleet::serve(db, &node, &options, show))?;
        let reason = "interrupted by a signal";
        let ending = Ending::none(Outcome::Stopped, Some(reason));
        return context.tell(&ending, &json!({ "node": node }), || format!("{node}: {reason}\n"));
    }
    let migration = context.migration()?;
    let id = Some(migration.id.as_str());
    options = context.narrowed(&migration, options);
    options.follow = context.follows();
    options.close = context.flags().close;
    options.retry = context.flags().retry;
    options.estimate = watch::estimate(&migration, context);
    let deltas = context.flags().deltas.clone();
    let meter = WriteMeter::start();
    let report = watch::beside(id, context, |show| match &deltas {
        None => engine::run_diagnosed(db, &migration, &options, show),
        Some(to) => {
            Ok(engine::run_exporting(db, &migration, deltas::destination(to), &options, show)?)
        }
    });
    if report.as_ref().is_err_and(|failure| failure.outcome == Outcome::Diverged) {
        super::left::list(context, migration.id.as_str())?;
    }
    let explain = |failure| match migration.script() {
        Some(_) => super::script::verdict::with_switch(failure, db, migration.id.as_str()),
        None => failure,
    };
    let full = report.map_err(|failure| match failure.outcome {
        // The refused file may not be the one that has switched.
        Outcome::Refused => failure,
        _ => explain(failure),
    })?;
    super::left::list(context, &full.report.migration).map_err(explain)?;
    tell(Some(&migration), &full, &meter, context)
        .inspect(|_| context.note_stop(full.stop.as_ref()))
}

/// The JSON of a run: its report, and what that has no room for.
#[derive(Serialize)]
struct Metered<'r> {
    #[serde(flatten)]
    report: &'r RunReport,
    /// The report of a SQL file has this key itself.
    #[serde(skip_serializing_if = "Option::is_none")]
    bytes_written: Option<u64>,
    /// `None` if another process has done the work.
    usage: Option<Usage>,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    down: &'r [DownStatement],
}

/// What a run of `file` leaves out.
fn down_of(file: &Migration) -> &[DownStatement] {
    file.script().map_or(&[], |script| &script.down)
}

/// Tells what a run of `file` did.
pub(super) fn tell(
    file: Option<&Migration>,
    &FullReport { ref report, usage, .. }: &FullReport,
    meter: &WriteMeter,
    context: &Context,
) -> Result<Outcome, Failure> {
    let ending = Ending::new(&report.migration, report.outcome, report.reason.as_deref());
    let bytes_written = report.script.is_none().then(|| meter.bytes());
    let without_job = || Usage::without_job(context.part.began.elapsed());
    let usage = usage.or_else(|| (!report.attached).then(without_job));
    let down = file.map_or_default(down_of);
    let metered = Metered { report, bytes_written, usage, down };
    super::agent::warn_beside_json(context, &report.migration);
    if let Some((group, script)) = context.part.group.as_ref().zip(report.script.as_ref()) {
        let (members, mut about) = (engine::member_reports(group, report), json!(metered));
        let downs = || group.members().iter().map(|member| down_of(&member.file));
        if context.part.in_folder.is_some() {
            about["members"] = json!(members);
            for (member, down) in about["members"].as_array_mut().into_iter().flatten().zip(downs())
            {
                member["usage"] = json!(usage);
                if !down.is_empty() {
                    member["down"] = json!(down);
                }
            }
        }
        let texts = members.iter().zip(downs()).map(|(one, down)| ran_member(one, down));
        let texts: String = texts.collect();
        return context
            .tell(&ending, &about, || texts + &ran((report, script), &[], usage, context));
    }
    if let Some(script) = &report.script {
        return context.tell(&ending, &metered, || ran((report, script), down, usage, context));
    }
    context.tell(&ending, &metered, || render(&metered, context))
}

fn render(
    &Metered { report, bytes_written, usage, .. }: &Metered<'_>,
    context: &Context,
) -> String {
    let deltas = context.flags().deltas.clone();
    let outcome = Outcome::from(report.outcome);
    let indexes: Vec<_> = report.changes.iter().filter_map(index).collect();
    let indexes_only = !indexes.is_empty() && indexes.len() == report.changes.len();
    let mut lines = Vec::new();
    if !indexes_only {
        lines.push((unit(report.changes.len() - indexes.len()), rows(report)));
    }
    if report.change_records_written > 0 {
        let (records, bytes) = (report.change_records_written, units::bytes(report.wire_bytes));
        lines.push(("records", format!("{}, {bytes}", units::several(records, "change record"))));
    }
    if report.rows_overwritable > 0 {
        let what = "`overwrite = true` in the file of a new migration recomputes those cells too";
        lines.push(("kept", what.to_owned()));
    }
    lines.extend(indexes);
    if deltas.is_some() {
        let whole =
            if report.delta_digest.is_some() { "a complete chain" } else { "not complete yet" };
        let (rows, bytes) = (units::rows(report.delta_rows), units::bytes(report.delta_bytes));
        lines.push(("deltas", format!("{rows}, {bytes}, {whole}")));
    }
    if indexes_only {
        lines.push(("time", units::seconds(report.seconds)));
    } else if !report.attached {
        let (rate, paused) = (report.rows_per_second, report.paused_seconds);
        lines.push((
            "time",
            units::throttled_work_time(report.seconds, rate, paused, report.throttled_seconds),
        ));
    }
    if !report.attached && (report.rows_written > 0 || indexes_only) {
        lines.extend(bytes_written.map(written));
    }
    lines.extend(super::usage::line(usage, context));
    if let Some(digest) = report.digest.as_ref().filter(|_| !indexes_only) {
        lines.push(("digest", digest.chars().take(16).collect()));
    }
    let (next, what) = match deltas.as_deref().filter(|_| report.delta_digest.is_none()) {
        None => what_next(report, indexes_only, context),
        Some("-") => {
            (context.command("run"), "continues the backfill, and starts a new stream of all rows")
        }
        Some(_) => (context.command("run"), "continues both"),
    };
    let is_closed = outcome == Outcome::Done && report.phase == "closed";
    let of_replicas = if is_closed {
        super::publish::after_close(context, &report.migration)
    } else if outcome == Outcome::Done && next == context.command("close") {
        super::other_nodes::before_close(context, &report.migration)
    } else {
        None
    };
    let of_agent =
        super::agent::next_lines(context, &report.migration).filter(|_| outcome == Outcome::Done);
    lines.extend(of_agent.or(of_replicas).unwrap_or_else(|| output::next(next, what).to_vec()));
    let state = match outcome {
        Outcome::Done if report.rows_skipped >= report.rows_total.max(1) => {
            "done, but every row has failed, and was skipped"
        }
        Outcome::Done if report.phase == "closed" => "done and verified, closed",
        Outcome::Done if indexes_only => "done and verified, following",
        Outcome::Done => "done and verified, following new writes until `close`",
        Outcome::Stopped if report.attached => "no longer waiting",
        Outcome::Stopped => "stopped",
        Outcome::OverBudget => "stopped, a budget was exceeded",
        _ => "failed",
    };
    let headline = match (&report.reason, outcome) {
        (Some(why), Outcome::Done) => format!("nothing written, {why}; {state}"),
        (Some(reason), _) => format!("{state}: {reason}"),
        (None, _) => state.to_owned(),
    };
    format!("{}: {headline}\n{}", report.migration, output::aligned(&lines))
}

/// What became of the rows, by this process or the one that it waited for.
fn rows(report: &RunReport) -> String {
    // The total was counted at the start, and the application may have inserted rows since.
    let total = units::count(report.rows_total.max(report.rows_written));
    let filled =
        |change: &&ChangeReport| report.rows_written > 0 && change.evaluated_by != "nobody";
    let empty = report.changes.iter().filter(filled).find_map(|change| change.empty.as_ref());
    let first = match (report.attached, Outcome::from(report.outcome)) {
        (true, Outcome::Done) => format!("{total} verified by another process"),
        (true, _) => "processed by another process".to_owned(),
        (false, _) => {
            let held = empty.map_or_default(|empty| format!(", which held {empty}"));
            format!("{} of {total} written{held}", units::count(report.rows_written))
        }
    };
    output::counted(
        first,
        &[
            (report.rows_unchanged, "already correct"),
            (report.rows_user_owned, "user-owned, kept"),
            (report.rows_skipped, "skipped: the value cannot be derived, or is malformed"),
            (report.rows_dirty, "changed since, waiting to be derived again"),
        ],
    )
}

/// What became of an index, where the change is one and it came to that.
fn index(change: &ChangeReport) -> Option<(&'static str, String)> {
    let index = change.index.as_ref()?;
    let built = match index.build_seconds {
        Some(seconds) => format!("built, the write lock held for {}", units::seconds(seconds)),
        None => "already exists with this definition".to_owned(),
    };
    let (name, table) = (ident(&change.column), ident(&change.table));
    let entries = format!("{} entries for as many rows of {table}", units::count(index.entries));
    Some(("index", format!("{name} {built}; {entries}")))
}

fn what_next(report: &RunReport, indexes_only: bool, context: &Context) -> (String, &'static str) {
    let command = |verb| context.command(verb);
    match report.outcome.into() {
        Outcome::Done if report.phase == "closed" => {
            (command("forget"), "removes dotfill's tables; the values stay")
        }
        Outcome::Done if report.mode != Mode::ReadOldWriteOld => match report.mode.next() {
            Some(to) => super::modes::next_step(&report.migration, to, context),
            None => (command("close"), "finishes the migration; old writes stay refused"),
        },
        Outcome::Done if report.changes.iter().any(|change| change.set.is_some()) => {
            super::modes::next_step(&report.migration, Mode::ReadNewWriteOld, context)
        }
        Outcome::Done if indexes_only => {
            (command("close"), "finishes the migration; SQLite maintains the index")
        }
        Outcome::Done => (
            command("close"),
            "run this once all writers set the column; you cannot roll back afterwards",
        ),
        Outcome::OverBudget if context.flags().job.bytes_written_max.is_none() => {
            (command("run"), "continues after you raise the budget in the migration file")
        }
        _ => (command("run"), "continues"),
    }
}

/// With `run --create`, creates a missing database as an empty file.
pub(super) fn create_database(context: &Context) -> Result<(), Failure> {
    if !context.flags().create || context.args.verb != Verb::Run {
        return Ok(());
    }
    match OpenOptions::new().write(true).create_new(true).open(&context.db) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => {
            Err(DbError::io(&context.db, "create it")(error).into())
        }
        _ => Ok(()),
    }
}
