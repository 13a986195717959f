//! What `run`, `verify`, `rollback` and `close` print of a SQL file.

mod closed;
mod plan;
pub(super) mod verdict;

use std::path::Path;

pub(super) use self::plan::{index_way, plan, plan_in_order, tell_plan};
use super::outcome::Outcome;
use super::output::copy_method;
use super::units::rows;
use super::{Context, output, units};
use crate::api::engine::CopyProof;
use crate::api::engine::{RollbackReport, RunReport, ScriptReport, StatementReport, VerifyReport};
use crate::db::quote::shown;
use crate::job::pace::usage::Usage;
use crate::job::report::Cleared;
use crate::job::request::Request;
use crate::migration::Migration;
use crate::migration::script::Script;
use crate::migration::script::directive::REPEAT;
use crate::migration::script::group::{Joining, Member};
use crate::migration::tools::down::DownStatement;
use crate::migration::tools::folder;

/// What a proof has shown, with its cost and its method.
fn detailed_proof(proof: &CopyProof) -> Option<String> {
    let method = match (proof.method, &proof.why_whole) {
        (Some("parts"), _) => proof.rows_repeated.map_or_else(
            || "; computed in parts".to_owned(),
            |count| format!("; computed in parts, and {} again", rows(count)),
        ),
        (_, Some(why)) => format!("; not in parts, because {}", shown(why)),
        _ => String::new(),
    };
    let cost = proof.seconds.zip(proof.scratch_bytes).map(|(time, disk)| {
        format!(" ({}, {} of disk{method})", units::seconds(time), units::bytes(disk))
    });
    super::way::proof(proof, true).map(|line| line + &cost.unwrap_or_default())
}

/// The outcome of the proof. With `-v`, also its cost, and how rows, copies and indexes were written.
fn method_lines(script: &ScriptReport, is_verbose: bool) -> Vec<(&'static str, String)> {
    if !is_verbose {
        return Vec::from_iter(super::way::proof(&script.proof, false).map(|line| ("proof", line)));
    }
    let mut lines = output::fill_lines(script.statements.iter().map(|one| (one.line, &one.fill)));
    if script.copy_method.is_some() {
        lines.push(("method", copy_method(script.copy_method_reason.as_deref())));
    }
    if script.index_method.is_some() {
        lines.push(("indexes", copy_method(script.index_method_reason)));
    }
    lines.extend(detailed_proof(&script.proof).map(|line| ("proof", line)));
    lines
}

/// The label and the result of each statement, and then of those in `down` sections.
fn statement_lines(script: &ScriptReport, down: &[DownStatement]) -> Vec<(String, String)> {
    let line = |one: &StatementReport| (format!("line {}", one.line), statement(one, script));
    script.statements.iter().map(line).chain(down.iter().map(down_line)).collect()
}

pub(super) fn down_line(DownStatement { line, statement }: &DownStatement) -> (String, String) {
    (format!("line {line}"), format!("down section, left out: {}", shown(statement)))
}

/// What a run has done for one member of a group.
pub(super) fn ran_member(report: &RunReport, down: &[DownStatement]) -> String {
    let Some(script) = &report.script else { return String::new() };
    let lines = statement_lines(script, down);
    let lines: Vec<_> = lines.iter().map(|(label, text)| (label.as_str(), text.clone())).collect();
    format!("{}: {}\n{}", report.migration, headline(report, script), output::aligned(&lines))
}

/// The time of a run. One that has only caught up and switched has no meaningful rate.
fn time(report: &RunReport, script: &ScriptReport) -> String {
    if script.switched_at.is_some() && report.rows_written < report.rows_total / 100 {
        return units::seconds(report.seconds);
    }
    let rate = report.rows_per_second;
    units::throttled_work_time(
        report.seconds,
        rate,
        report.paused_seconds,
        report.throttled_seconds,
    )
}

/// What a run has done. The statements of a group are listed by [`ran_member`].
pub(super) fn ran(
    (report, script): (&RunReport, &ScriptReport),
    down: &[DownStatement],
    usage: Option<Usage>,
    context: &Context,
) -> String {
    let outcome = Outcome::from(report.outcome);
    // The record of a purge that has not begun is that of its former run.
    let is_idle = script.repeats
        && outcome != Outcome::Done
        && report.rows_written == 0
        && !script.prepared
        && is_purge(context);
    let own = match context.part.group {
        Some(_) => Vec::new(),
        None if is_idle => vec![("rows".to_owned(), "no rows deleted".to_owned())],
        None => statement_lines(script, down),
    };
    let mut lines: Vec<(&str, String)> =
        own.iter().map(|(label, text)| (label.as_str(), text.clone())).collect();
    if let Some((way, reason)) =
        script.way.as_ref().zip(script.way_reason.as_ref()).filter(|_| !is_idle)
    {
        lines.push(("way", crate::script::describe_way(way, reason)));
    }
    lines.extend(
        method_lines(script, context.args.output.verbose > 0).into_iter().filter(|_| !is_idle),
    );
    if let Some(lock) = script.switch_seconds.filter(|_| !is_idle) {
        lines.push((
            "switch",
            if script.switched_at.is_none() {
                format!("will lock for about {}", units::estimate(lock))
            } else {
                format!("locked for {}", units::seconds(lock))
            },
        ));
    }
    // The switch of a small cut-over is not worth a line.
    let is_locked = |lock: &f64| *lock > 0.1 || script.way.as_deref() != Some("cut-over");
    if let Some(lock) = script.lock_seconds.filter(is_locked).map(units::seconds) {
        lines.push(("lock", format!("other writers were blocked for {lock}")));
    }
    if script.rows_left_matching > 0 || report.rows_skipped > 0 {
        let list = context.flags().left.as_ref().map_or_else(
            || format!("`{} --left FILE`", context.command("verify")),
            |path| path.display().to_string(),
        );
        lines.push(("left", format!("{list} lists those rows")));
    }
    if let Some(matching) = script.still_matching {
        let bound = if matching.is_lower_bound { "at least" } else { "about" };
        lines.push(("backlog", format!("{bound} {} still match", rows(matching.rows))));
    }
    if report.change_records_written > 0 {
        lines.push(("records", units::several(report.change_records_written, "change record")));
    }
    if report.rows_written > 0 {
        lines.push(("time", time(report, script)));
        lines.push(output::written(script.bytes_written));
    }
    let is_closed =
        report.phase == "closed" && !script.only_maintains && !script.statements.is_empty();
    let undo = if is_closed {
        closed::describe_rollback(context, None)
    } else {
        undo(script, outcome, context)
    };
    lines.extend(undo.map(|line| ("undo", line)));
    lines.extend(super::usage::line(usage, context));
    lines.extend(
        script
            .not_undone
            .iter()
            .map(|what| ("warning", format!("after a rollback, {}", shown(what)))),
    );
    lines.extend(super::log::take_hidden().iter().map(|text| ("warning", output::visible(text))));
    if script.ran_earlier && !script.is_reversible {
        lines.extend(how_to_repeat(script.repeats, context));
    }
    lines.extend(next_lines(report, script, is_idle, context));
    let headline = match &report.reason {
        Some(reason) if is_idle => format!("stopped: {reason}"),
        _ => headline(report, script),
    };
    format!("{}: {headline}\n{}", report.migration, output::aligned(&lines))
}

/// What to do after a run.
fn next_lines(
    report: &RunReport,
    script: &ScriptReport,
    is_idle: bool,
    context: &Context,
) -> Vec<(&'static str, String)> {
    let mut lines = Vec::new();
    let is_closed = report.phase == "closed";
    match Outcome::from(report.outcome) {
        Outcome::Done if let Some(step) = super::agent::next_lines(context, &report.migration) => {
            lines.extend(step);
        }
        Outcome::Done if is_closed || script.repeats || script.only_maintains => {}
        Outcome::Done if script.is_followed => lines.extend(output::next(
            context.command("close"),
            "when no client writes the old form any more",
        )),
        Outcome::Done if script.can_roll_back || script.no_rollback_reason.is_some() => {
            let frees = format!(
                "once you are satisfied: deletes the {} ({})",
                if script.is_reversible {
                    "former tables and the log of writes"
                } else {
                    "undo log"
                },
                units::bytes(script.undo_bytes)
            );
            lines.extend(output::next(context.command("close"), &frees));
        }
        Outcome::Done => {}
        _ if script.prepared => {
            let switch = context.advice().command("run").switching().to_string();
            lines.extend(output::next(
                switch,
                "catches up and switches; stop the old version first",
            ));
        }
        _ if !is_idle
            && script.switched_at.is_some()
            && script.statements.iter().all(|one| one.is_done) =>
        {
            let what = "continues to clean up; the file has already taken effect";
            lines.extend(output::next(context.command("run"), what));
        }
        _ => lines.extend(output::next(context.command("run"), "continues")),
    }
    lines
}

fn is_purge(context: &Context) -> bool {
    context.migration().is_ok_and(|file| file.script().is_some_and(Script::is_purge))
}

/// For a finished purge that was run again, the command that would have deleted more rows.
pub(super) fn how_to_repeat(has_repeated: bool, context: &Context) -> Vec<(&'static str, String)> {
    let runs_once = context.part.in_folder.is_some()
        || context.part.group.is_some()
        || context.flags().record.is_some();
    if runs_once || !(is_purge(context) || has_repeated) {
        return Vec::new();
    }
    let command = context.advice().command("run").with("repeat", None).to_string();
    vec![("repeat", command), ("", format!("runs it afresh; or begin the file with `{REPEAT}`"))]
}

/// The command that rolls the file back, or why none does.
fn undo(script: &ScriptReport, outcome: Outcome, context: &Context) -> Option<String> {
    match script.dropped_at_line {
        _ if script.only_maintains => None,
        _ if script.repeats && context.flags().forget && outcome != Outcome::Stopped => None,
        _ if script.can_roll_back => Some(rollback_command(script, context)),
        Some(line) => {
            let edits = |one: &StatementReport| {
                one.line == line
                    && ["sqlite_schema", "sqlite_master"].iter().any(|name| one.sql.contains(name))
            };
            let did = if script.statements.iter().any(edits) {
                "edited sqlite_schema"
            } else {
                "dropped a table or a column"
            };
            Some(format!("not possible: line {line} has {did}"))
        }
        None => {
            script.no_rollback_reason.as_deref().map(|why| format!("not possible: {}", shown(why)))
        }
    }
}

/// The command that rolls back the file or the group of this run. Outside of its folder, a
/// reversible file takes its own way down only if it is asked to.
fn rollback_command(script: &ScriptReport, context: &Context) -> String {
    let command = context.advice().command("rollback");
    let has_way_down = |file: &Migration| folder::way_down(&file.path).is_some();
    let command = match context.part.group.as_ref().map(|group| group.members()) {
        _ if !script.is_reversible => command,
        Some(members) if members.iter().any(|member| has_way_down(&member.file)) => {
            command.with_operands(paths(members))
        }
        None if folder::way_down(Path::new(context.name())).is_some() => command.with("down", None),
        _ => command,
    };
    command.to_string()
}

fn paths(members: &[Member]) -> Vec<String> {
    members.iter().map(|member| member.file.path.display().to_string()).collect()
}

/// How the run has ended.
fn headline(report: &RunReport, script: &ScriptReport) -> String {
    let closed = if report.phase == "closed" { ", closed" } else { "" };
    let done = verdict::of_run(script);
    let has_switched = script.way.as_deref() != Some("in place")
        && script.statements.iter().any(|statement| statement.is_done);
    match &report.reason {
        Some(_) if script.prepared => "prepared; the application's tables are unchanged".to_owned(),
        Some(reason) if has_switched => format!("stopped: {reason}; {}", verdict::SWITCHED),
        Some(reason) => format!("stopped: {reason}"),
        None if script.statements.is_empty() && !script.ran_earlier => {
            format!("nothing was run: the file has no statements{closed}")
        }
        None if script.ran_earlier => format!(
            "{done} earlier{closed}; this run changed nothing, and the counts are of the earlier run"
        ),
        None if report.attached => format!("{done} by another process{closed}"),
        None => format!("{done}{closed}"),
    }
}

fn statement(report: &StatementReport, script: &ScriptReport) -> String {
    let is_prepared = script.prepared;
    let Some(verb) = &report.verb else {
        return format!("{}{}", if report.is_done { "" } else { "not run yet: " }, report.sql);
    };
    let done = match verb.as_str() {
        "insert" => "inserted".to_owned(),
        "rebuild" if script.keeps_records => "checked".to_owned(),
        "rebuild" => "copied".to_owned(),
        _ => format!("{verb}d"),
    };
    let place =
        if is_prepared && verb != "rebuild" && !script.keeps_records { " in the copy" } else { "" };
    let mut parts = vec![format!("{} {done}{place}", rows(report.rows_written))];
    if verb == "rebuild"
        && !report.sql.get(..6).is_some_and(|word| word.eq_ignore_ascii_case("insert"))
    {
        let copied = rows(report.rows_written.max(report.rows_visited));
        parts[0] = format!("{copied} copied for {}", report.sql);
    }
    if !report.is_done && !is_prepared {
        parts.push(format!(
            "{} of {} visited",
            units::count(report.rows_visited),
            units::count(report.rows_total.max(report.rows_visited))
        ));
    }
    // A row that no longer matches the statement needs nothing.
    if report.rows_left_matching > 0 {
        let left = units::count(report.rows_left_matching);
        parts.push(format!("{left} left as the application wrote them"));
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
        (0, _) => "checked when it ran; the record of that is intact".to_owned(),
        (compared, 0) => {
            format!("{} compared with the undo log, all as they were written", rows(compared))
        }
        (compared, changed) => format!(
            "{} compared with the undo log; {} changed since, by the application or a later statement",
            rows(compared),
            units::count(changed)
        ),
    };
    let state = if report.rows_compared == 0 { "finished; not compared again" } else { "verified" };
    format!("{}: {state}\n{}", report.migration, output::aligned(&[("rows", found)]))
}

/// What `rollback` has done.
pub(super) fn rolled_back(
    report: &RollbackReport,
    cleared: &Cleared,
    last_run: Option<&Request>,
    context: &Context,
) -> String {
    let restored = || ("rows", format!("{} restored", units::count(report.rows_cleared)));
    let mut lines = vec![cleared.way.map_or_else(restored, |way| ("undone", way.to_owned()))];
    let conn = crate::db::open(&context.db, crate::db::Access::Read);
    let was_reversible = conn.as_ref().is_ok_and(|conn| {
        crate::script::reversible::was_reversible(conn, &report.migration).unwrap_or(false)
    });
    let is_unchanged = conn.as_ref().is_ok_and(|conn| {
        crate::script::reversible::is_in_effect(conn, &report.migration).unwrap_or(false)
    });
    // The rollback of a reversible file also lists the writes that it has lost.
    let label = if was_reversible { "note" } else { "not restored" };
    lines.extend(
        cleared.down.iter().map(|listed| ("down", format!("{}: {}", listed.at, listed.statement))),
    );
    lines.push(("time", units::seconds(report.seconds)));
    lines.extend(report.kept.iter().map(|kept| (label, kept.clone())));
    let Some(reason) = &report.reason else {
        if was_reversible && cleared.way.is_none() {
            // Whole tables return, and nothing counts the rows that differ from the new ones.
            lines.remove(0);
        }
        if conn
            .and_then(|conn| crate::script::has_kept_records(&conn, &report.migration))
            .unwrap_or(true)
        {
            let again = context.command("rollback");
            lines.push((
                "undo log",
                format!("keeps what was not restored, until `forget`; `{again}` tries it again"),
            ));
        }
        lines.extend(output::next(
            run_again(context, (&report.migration, last_run), was_reversible),
            "runs it again; you may edit the file first",
        ));
        return format!("{}: rolled back\n{}", report.migration, output::aligned(&lines));
    };
    let again = context.advice().command("rollback");
    if cleared.is_prepared {
        let switch = again.switching().to_string();
        let next = output::aligned(&output::next(
            switch,
            "catches up and switches back; stop the new version first",
        ));
        return format!(
            "{}: the rollback is prepared; the application's tables are unchanged\n{next}",
            report.migration
        );
    }
    let next = output::next(again.to_string(), "continues");
    if is_unchanged {
        let (id, next) = (&report.migration, output::aligned(&next));
        return format!(
            "{id}: not rolled back yet: {reason}; the application's tables are unchanged\n{next}"
        );
    }
    lines.extend(next);
    format!("{}: rolled back in part: {reason}\n{}", report.migration, output::aligned(&lines))
}

/// The command that starts the file or the group `id` again, after its rollback.
fn run_again(
    context: &Context,
    (id, last_run): (&str, Option<&Request>),
    was_reversible: bool,
) -> String {
    let mut command = context.advice().run_again(id, last_run);
    if let Some(group) = &context.part.group {
        if !command.names_several() {
            command = command.with_operands(paths(group.members()));
        }
        if group.is_joined(Joining::Requested) {
            command = command.with("together", None);
        }
    }
    if was_reversible { command.with("reversible", None) } else { command }.to_string()
}
