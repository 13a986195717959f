//! What `plan`, `run`, `verify`, `rollback` and `close` print of a SQL file, and the list of `--left`.

use std::io::{BufWriter, Write};
use std::path::PathBuf;

use super::outcome::{Ending, Outcome};
use super::{Context, Failure, output, units};
use crate::db::output::{NewFile, check_output};
use crate::db::quote::shown;
use crate::db::{Datum, DbError};
use crate::engine::{
    self, RollbackReport, RunReport, SampleRow, ScriptPlan, ScriptReport, SqlOptions,
    StatementPlan, StatementReport, VerifyReport,
};
use crate::migration::Migration;
use crate::pipeline::options::RunOptions;

/// The most characters that are shown of a value.
const VALUE_CHARS: usize = 40;

/// The choices for SQL files that the flags make.
pub(super) fn options(context: &Context) -> SqlOptions {
    let is_set = |name| context.get::<bool>(name).unwrap_or(false);
    SqlOptions {
        no_undo: is_set("no-undo"),
        skip_errors: is_set("skip-errors"),
        run_again: is_set("run-again"),
        drop_anyway: is_set("drop-anyway"),
        online_indexes: is_set("online-indexes"),
        // Over many databases `--follow` is a series of short runs.
        tracks_writes: is_set("follow"),
    }
}

/// `1 row`, `2 rows`.
fn rows(count: u64) -> String {
    format!("{} {}", units::count(count), if count == 1 { "row" } else { "rows" })
}

/// Runs `plan`.
pub(super) fn plan(
    context: &Context,
    migration: &Migration,
    options: &RunOptions,
) -> Result<Outcome, Failure> {
    let is_exact = context.get::<bool>("exact").unwrap_or(false);
    let options = &RunOptions { functions: context.functions.clone(), ..options.clone() };
    let plan = engine::plan_script(&context.db, migration, options, is_exact)?;
    context.tell(&Ending::done(&plan.migration), &plan, || planned(&plan, context))
}

fn planned(plan: &ScriptPlan, context: &Context) -> String {
    let head = format!("{} on {}: a preview; nothing is written\n", plan.migration, plan.database);
    if plan.statements.is_empty() {
        return head + "  no statement is left to run\n";
    }
    let mut lines = Vec::new();
    if plan.statements_done > 0 {
        lines.push(("done", format!("{} earlier statements", plan.statements_done)));
    }
    lines.push((
        "time",
        format!(
            "about {} alone on the database, longer beside other writers",
            units::seconds(plan.seconds)
        ),
    ));
    lines.push(("lock", format!("about {} at a time", units::seconds(plan.lock_seconds))));
    lines.push(match plan.point_of_no_return {
        Some(line) => (
            "undo",
            format!(
                "point of no return at line {line}; until then a log of about {}",
                units::bytes(plan.undo_bytes)
            ),
        ),
        None => (
            "undo",
            format!(
                "a log of about {}; `rollback` works until `close`",
                units::bytes(plan.undo_bytes)
            ),
        ),
    });
    if plan.switches_to_wal {
        lines.push(("journal", "the run switches the database to WAL mode".to_owned()));
    }
    lines.push((
        "writers",
        "need a busy timeout, and BEGIN IMMEDIATE if they read before they write".to_owned(),
    ));
    match plan.statements.iter().find(|one| one.failure.is_some()) {
        Some(failing) => lines.push((
            "FAILS",
            format!("at line {}: correct the statement or the data before the run", failing.line),
        )),
        None => lines.extend(output::next(with_functions(context, "run"), "runs it")),
    }
    let statements: String = plan
        .statements
        .iter()
        .map(|one| planned_statement(one, context.get("replicas").unwrap_or(1)))
        .collect();
    format!("{head}{statements}\nin all\n{}", output::aligned(&lines))
}

fn planned_statement(plan: &StatementPlan, replicas: u64) -> String {
    let about = if plan.is_exact { "" } else { "about " };
    let mut lines = vec![match &plan.verb {
        Some(_) if plan.rebuilds.is_some() => (
            "rebuild",
            format!(
                "copies {about}{} in batches, and carries the application's writes over",
                rows(plan.rows_matching)
            ),
        ),
        None if plan.rebuilds.is_some() => (
            "rebuild",
            "runs in the short transaction that swaps the table with its copy".to_owned(),
        ),
        Some(verb) if verb == "insert" => {
            ("rows", format!("inserts {about}{}, in batches", rows(plan.rows_matching)))
        }
        Some(verb) => (
            "rows",
            format!(
                "{verb}s {about}{} of {}, in batches",
                units::count(plan.rows_matching),
                rows(plan.rows_total)
            ),
        ),
        None => ("lock", format!("one transaction of about {}", units::seconds(plan.lock_seconds))),
    }];
    lines.extend(
        plan.sample
            .iter()
            .enumerate()
            .map(|(at, row)| (if at == 0 { "sample" } else { "" }, sample(row))),
    );
    lines.extend(plan.failure.iter().map(|failure| ("FAILS", shown(failure))));
    lines.extend(
        plan.evaluated_whole
            .iter()
            .map(|why| ("method", format!("evaluated before the first write: {why}"))),
    );
    lines.extend(plan.warnings.iter().map(|warning| ("warning", shown(warning))));
    lines.extend(plan.triggers.iter().map(|trigger| ("trigger", shown(trigger))));
    lines.extend(plan.cascades.iter().map(|cascade| ("cascade", shown(cascade))));
    lines.extend(
        plan.indexes_advised.iter().map(|index| ("faster", format!("with {}", shown(index)))),
    );
    if plan.copy_bytes > 0 {
        lines.push((
            "disk",
            format!("about {} more while the old rows exist", units::bytes(plan.copy_bytes)),
        ));
    }
    lines.extend(plan.index_ways.iter().flat_map(index_ways));
    if let Some(fleet) = &plan.fleet {
        let (records, others) =
            (units::count(fleet.change_records), replicas.saturating_sub(1).max(1));
        let (each, all) = (
            units::bytes(fleet.wire_bytes_per_replica),
            units::bytes(fleet.wire_bytes_per_replica.saturating_mul(others)),
        );
        let all = if replicas > 1 {
            format!(", {all} for all {replicas} replicas")
        } else {
            String::new()
        };
        lines.push(("fleet", format!("up to {records} change records, about {each} to each other replica{all}; run it on one node only")));
        lines.extend(fleet.could_be_derived.then(|| ("", "a `column` change would derive these values on each replica, without any change record".to_owned())));
    }
    format!("\nline {}: {}\n{}", plan.line, plan.sql, output::aligned(&lines))
}

/// The longest lock, in seconds, that most applications will not notice.
const LOCK_SECONDS_SHORT: f64 = 0.1;

/// Both ways to build an index, and which is advisable.
pub(super) fn index_ways(ways: &engine::IndexWays) -> [(&'static str, String); 3] {
    let (locking, index) = (units::seconds(ways.locking_seconds), units::bytes(ways.index_bytes));
    let (online, disk, wal) = (
        units::seconds(ways.online_seconds),
        units::bytes(ways.online_bytes),
        units::bytes(ways.online_wal_bytes),
    );
    let advice = if ways.locking_seconds > LOCK_SECONDS_SHORT {
        "use --online-indexes unless writers can wait that long"
    } else {
        "the lock is short: --online-indexes is not needed"
    };
    [
        (
            "locking",
            format!(
                "about {locking}, all of it under the write lock; {index} of disk, {index} of WAL"
            ),
        ),
        (
            "online",
            format!(
                "at least {online}, locks of milliseconds; {disk} of disk meanwhile, up to {wal} of WAL"
            ),
        ),
        ("advice", advice.to_owned()),
    ]
}

fn sample(row: &SampleRow) -> String {
    let value = |value: &Datum| {
        let text = shown(&value.to_string());
        text.char_indices()
            .nth(VALUE_CHARS)
            .map_or_else(|| text.clone(), |(end, _)| format!("{}...", &text[..end]))
    };
    let key = row.key.as_ref().map(|key| format!("row ({})", shown(key))).unwrap_or_default();
    let cells = row.columns.iter().zip(&row.before).enumerate().map(|(at, (column, before))| {
        match row.after.get(at) {
            Some(after) => format!("{} {} -> {}", shown(column), value(before), value(after)),
            None => format!("{} {}", shown(column), value(before)),
        }
    });
    if row.before.is_empty() {
        return format!("({})", row.after.iter().map(value).collect::<Vec<_>>().join(", "));
    }
    format!("{key}: {}", cells.take(8).collect::<Vec<_>>().join(", "))
}

/// What a run has done.
pub(super) fn ran(report: &RunReport, script: &ScriptReport, context: &Context) -> String {
    let outcome = Outcome::from(report.outcome);
    let labels: Vec<String> =
        script.statements.iter().map(|statement| format!("line {}", statement.line)).collect();
    let mut lines: Vec<(&str, String)> =
        labels.iter().map(String::as_str).zip(script.statements.iter().map(statement)).collect();
    if script.rows_left > 0 || report.rows_skipped > 0 {
        lines.push((
            "left",
            format!("`{} --left FILE` lists those rows", context.command("verify")),
        ));
    }
    if report.change_records_written > 0 {
        lines.push((
            "records",
            format!("{} change records", units::count(report.change_records_written)),
        ));
    }
    if report.rows_written > 0 {
        lines.push((
            "time",
            units::work_time(report.seconds, report.rows_per_second, report.paused_seconds),
        ));
    }
    match script.dropped_at_line {
        _ if script.can_roll_back => lines.push(("undo", context.command("rollback"))),
        Some(line) => lines
            .push(("undo", format!("not possible: line {line} has dropped a table or a column"))),
        None => {}
    }
    let is_closed = report.phase == "closed";
    match outcome {
        Outcome::Done if is_closed => {}
        Outcome::Done if script.is_followed => lines.extend(output::next(
            with_functions(context, "close"),
            "when no client writes the old form any more",
        )),
        Outcome::Done if script.can_roll_back => {
            let frees = format!(
                "once you are satisfied: deletes the undo log ({})",
                units::bytes(script.undo_bytes)
            );
            lines.extend(output::next(context.command("close"), &frees));
        }
        Outcome::Done => {}
        _ => lines.extend(output::next(with_functions(context, "run"), "continues")),
    }
    let closed = if is_closed { ", closed" } else { "" };
    let state = match &report.reason {
        Some(reason) => format!("stopped: {reason}"),
        None if report.attached => format!("done and verified by another process{closed}"),
        None => format!("done and verified{closed}"),
    };
    format!("{}: {state}\n{}", report.migration, output::aligned(&lines))
}

fn statement(report: &StatementReport) -> String {
    let Some(verb) = &report.verb else {
        return format!("{}{}", if report.is_done { "" } else { "not run yet: " }, report.sql);
    };
    let done = match verb.as_str() {
        "insert" => "inserted".to_owned(),
        "rebuild" => "copied".to_owned(),
        _ => format!("{verb}d"),
    };
    let mut parts = vec![format!("{} {done}", rows(report.rows_written))];
    if verb == "rebuild"
        && report.sql.get(..6).is_some_and(|word| word.eq_ignore_ascii_case("create"))
    {
        parts[0] = format!("{} for {}", parts[0], report.sql);
    }
    if !report.is_done {
        parts.push(format!(
            "{} of {} visited",
            units::count(report.rows_visited),
            units::count(report.rows_total)
        ));
    }
    if report.rows_left > 0 {
        let (left, matching) =
            (units::count(report.rows_left), units::count(report.rows_left_matching));
        parts.push(format!("{left} left as the application wrote them ({matching} still match)"));
    }
    if report.rows_skipped > 0 {
        parts.push(format!("{} skipped after an error", units::count(report.rows_skipped)));
    }
    parts.join(", ")
}

/// What `verify` has found.
pub(super) fn verified(report: &VerifyReport) -> String {
    if let Some(reason) = &report.reason {
        return format!("{}: not verified: {reason}\n", report.migration);
    }
    let found = match (report.rows_compared, report.rows_dirty) {
        (0, _) => "as recorded when it ran; it has no undo log to compare with".to_owned(),
        (compared, 0) => {
            format!("{} compared with the undo log, all as they were written", rows(compared))
        }
        (compared, changed) => format!(
            "{} compared with the undo log; {} changed since, by the application or a later statement",
            rows(compared),
            units::count(changed)
        ),
    };
    format!("{}: verified\n{}", report.migration, output::aligned(&[("rows", found)]))
}

/// What `rollback` has done.
pub(super) fn rolled_back(report: &RollbackReport, context: &Context) -> String {
    let mut lines = vec![
        ("rows", format!("{} restored", units::count(report.rows_cleared))),
        ("time", units::seconds(report.seconds)),
    ];
    lines.extend(report.kept.iter().map(|kept| ("kept", kept.clone())));
    let Some(reason) = &report.reason else {
        lines.extend(output::next(
            context.command("run"),
            "runs it again, also after an edit; `forget` removes dotfill's tables",
        ));
        return format!("{}: rolled back\n{}", report.migration, output::aligned(&lines));
    };
    lines.extend(output::next(context.command("rollback"), "continues"));
    format!("{}: rolled back in part: {reason}\n{}", report.migration, output::aligned(&lines))
}

/// Writes the rows that were left alone where `--left` says, as JSON lines.
pub(super) fn list_left(context: &Context, id: &str) -> Result<(), Failure> {
    let Some(path) = context.get::<PathBuf>("left") else { return Ok(()) };
    check_output(&path, "--left", |head| head.starts_with("{\"line\":"))?;
    let failed = DbError::io(&path, "write it");
    let mut output = BufWriter::new(NewFile::create(&path, Some(&context.db)).map_err(&failed)?);
    let mut written = Ok(());
    engine::rows_left(&context.db, id, &mut |row| {
        written = serde_json::to_writer(&mut output, &row)
            .map_err(std::io::Error::from)
            .and_then(|()| writeln!(output));
        written.is_ok()
    })?;
    Ok(written.and_then(|()| output.into_inner()?.finish()).map_err(failed)?)
}

/// A suggested command that evaluates statements, with the code that this command was given.
fn with_functions(context: &Context, verb: &str) -> String {
    context.command(verb) + &super::functions::repeated(&context.cli)
}
