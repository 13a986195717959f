//! What `plan` prints of a SQL file, and how it exits.

use std::collections::BTreeSet;

use crate::api::engine::{self, SampleRow, ScriptPlan, StatementPlan};
use crate::cli::options::run_options;
use crate::cli::outcome::{Ending, Outcome};
use crate::cli::units::rows;
use crate::cli::{Context, Failure, output, units};
use crate::db::quote::shown;
use crate::db::{self, Datum};
use crate::job::application::litestream_warning;
use crate::job::options::RunOptions;
use crate::migration::Migration;
use crate::script::Concern;

/// The most characters that are shown of a value.
const VALUE_CHARS: usize = 40;

/// Plans each file on what the files before it leave. The list ends with the first file that is refused.
pub(in crate::cli) fn plan_in_order(
    context: &Context,
    migrations: &[&Migration],
    options: &RunOptions,
) -> Result<Vec<Result<ScriptPlan, Failure>>, Failure> {
    let is_exact = context.args.plan().is_some_and(|plan| plan.exact);
    let (functions, cancel) = (context.functions.clone(), context.cancel.clone());
    let options = &RunOptions { functions, cancel, ..options.clone() };
    let plans = crate::script::plan_in_order(&context.db, migrations, options, is_exact)?;
    if let Some(warning) = litestream_warning(&db::open(&context.db, db::Access::Read)?)? {
        log::warn!("{warning}");
    }
    let named = |mut plan: ScriptPlan| {
        if let Some(db) = &context.part.uncreated {
            plan.database = db.display().to_string();
        }
        plan
    };
    Ok(plans.into_iter().map(|plan| Ok(named(plan?))).collect())
}

/// Runs `plan`.
pub(in crate::cli) fn plan(
    context: &Context,
    migration: &Migration,
    options: &RunOptions,
) -> Result<Outcome, Failure> {
    let mut plans = plan_in_order(context, &[migration], options)?;
    plans.pop().map_or(Ok(Outcome::Done), |plan| tell_plan(context, &plan?))
}

/// Prints a plan. If it shows that the run will fail, the command fails as the run would.
pub(in crate::cli) fn tell_plan(context: &Context, plan: &ScriptPlan) -> Result<Outcome, Failure> {
    let failing = plan.statements.iter().find(|one| one.stops_run);
    let reason = failing.map(|one| {
        format!(
            "the statement in line {} will fail: {}",
            one.line,
            shown(one.failure.as_deref().unwrap_or_default())
        )
    });
    let (outcome, reason) = match (reason, denied(context, plan)) {
        (Some(reason), _) => (Outcome::Failed, Some(reason)),
        (None, Some(reason)) => (Outcome::Blocked, Some(reason)),
        (None, None) => (Outcome::Done, None),
    };
    context.tell(&Ending::new(&plan.migration, outcome, reason.as_deref()), plan, || {
        planned(plan, context)
    })
}

/// Why `--deny` fails the command, if it does.
fn denied(context: &Context, plan: &ScriptPlan) -> Option<String> {
    let denied = &context.args.plan()?.deny;
    // An upgrade must not fail a check that passed, so `all` leaves out the later warnings.
    let later = [
        Concern::ReplicatedWrite,
        Concern::ReplicatedUnique,
        Concern::AssumedForeignKeys,
        Concern::LetterCase,
        Concern::BlobHandle,
        Concern::CostlyWrite,
    ]
    .map(Concern::as_str);
    let is_denied =
        |name: &&str| denied.iter().any(|one| one == name || one == "all" && !later.contains(name));
    let certain = plan.warnings.iter().filter(|warning| !warning.is_rough);
    let names = certain.map(|warning| warning.name.as_str()).filter(is_denied);
    let names = Vec::from_iter(names.collect::<BTreeSet<_>>()).join(", ");
    (!names.is_empty()).then(|| {
        format!("--deny forbids these warnings; if they are intended, add the line `-- dotfill: allow {names}` to the file")
    })
}

/// The warnings, each with its name and its remedy.
fn review(plan: &ScriptPlan) -> String {
    let lines = plan.warnings.iter().flat_map(|one| {
        let warning = format!("line {}, {}: {}", one.line, one.name, shown(&one.message));
        [("warning", warning), ("remedy", shown(&one.remedy))]
    });
    let lines: Vec<_> = lines.collect();
    if lines.is_empty() { String::new() } else { format!("\nreview\n{}", output::aligned(&lines)) }
}

fn planned(plan: &ScriptPlan, context: &Context) -> String {
    let head = format!("{} on {}: a preview; nothing is written\n", plan.migration, plan.database);
    if plan.statements.is_empty() {
        let why = if plan.statements_done == 0 {
            "the file has no statement to run"
        } else {
            "no statement is left to run"
        };
        return format!("{head}  {why}\n");
    }
    let mut lines = way(plan);
    if plan.statements_done > 0 {
        lines.push(("done", format!("{} earlier statements", plan.statements_done)));
    }
    lines.push((
        "time",
        format!(
            "about {} alone on the database, longer beside other writers",
            units::estimate(plan.seconds)
        ),
    ));
    lines.push(("lock", lock(plan)));
    let [alone, beside] = [plan.bytes_written, plan.bytes_written_beside_writers].map(units::bytes);
    let more =
        if alone == beside { String::new() } else { format!(", {beside} beside other writers") };
    lines.push((
        "writes",
        format!("about {alone} to the database, its WAL and temporary files{more}"),
    ));
    let gains_way_back = would_gain_way_back(plan, context);
    lines.extend(undo(plan, context, gains_way_back));
    if plan.switches_to_wal {
        lines.push((
            "journal",
            "the run switches the database to WAL mode and back, unless a program keeps it open"
                .to_owned(),
        ));
    }
    lines.push((
        "writers",
        "need a busy timeout, and BEGIN IMMEDIATE in a slow transaction that reads and then writes"
            .to_owned(),
    ));
    match plan.statements.iter().find(|one| one.failure.is_some()) {
        Some(failing) if !failing.stops_run => {
            lines.push((
                "warning",
                format!("line {} fails on the sample; the run may get past it", failing.line),
            ));
            lines.extend(suggest_run(plan, context, gains_way_back));
        }
        Some(failing) => lines.push((
            "FAILS",
            format!("at line {}: correct the statement or the data before the run", failing.line),
        )),
        None if let Some(why) = denied(context, plan) => lines.push(("DENIED", why)),
        None => lines.extend(suggest_run(plan, context, gains_way_back)),
    }
    let statements: String = plan
        .statements
        .iter()
        .map(|one| {
            planned_statement(one, plan.switch_seconds.is_none() || plan.way == "in place", context)
        })
        .collect();
    format!("{head}{statements}{}\nin all\n{}", review(plan), output::aligned(&lines))
}

/// The lines that say what a rollback will be able to do.
fn undo(plan: &ScriptPlan, context: &Context, gains_way_back: bool) -> Vec<(&'static str, String)> {
    let file = context.migration();
    let closes = context.options().is_ok_and(|options| !options.keep_file_open())
        && context
            .read(|conn| will_close(conn, file.as_ref().ok(), &plan.migration))
            .unwrap_or(true)
        || context.flags().close;
    let undo = match plan.point_of_no_return {
        _ if closes => {
            ("undo", super::closed::describe_rollback(context, Some(plan)).unwrap_or_default())
        }
        _ if context.flags().ways.reversible => (
            "undo",
            "the former tables and a log of writes; `rollback` works until `close`".to_owned(),
        ),
        _ if context.flags().waivers.no_undo => {
            ("undo", "not possible, because of --no-undo".to_owned())
        }
        None if plan.undo_bytes == 0 => ("undo", "`rollback` works until `close`".to_owned()),
        Some(line) => (
            "undo",
            format!(
                "not possible once line {line} has run{}; until then, by a log of about {}",
                if gains_way_back { ", unless you pass --reversible" } else { "" },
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
    };
    let mut lines = if undo.1.is_empty() { Vec::new() } else { vec![undo] };
    let not_undone = |one: &StatementPlan| {
        Some(format!("except for line {}: {}", one.line, shown(one.not_undone.as_ref()?)))
    };
    lines.extend(
        plan.statements.iter().filter(|_| !closes).filter_map(not_undone).map(|what| ("", what)),
    );
    lines
}

/// Whether the `file` with this `id` closes when it finishes.
fn will_close(
    conn: &rusqlite::Connection,
    file: Option<&Migration>,
    id: &str,
) -> Result<bool, crate::db::DbError> {
    use crate::job::state::Phase;
    let is_new = matches!(Phase::of(conn, id)?, None | Some(Phase::RolledBack | Phase::Closed));
    if !is_new {
        return crate::script::closes(conn, id);
    }
    file.map_or(Ok(true), |file| crate::script::stays_open(conn, file).map(|is_open| !is_open))
}

/// Whether the file drops something that `--reversible` would keep.
fn would_gain_way_back(plan: &ScriptPlan, context: &Context) -> bool {
    if plan.point_of_no_return.is_none() || context.flags().ways.reversible {
        return false;
    }
    let options = run_options(context, &plan.migration).ok();
    context.migration().ok().zip(options).is_some_and(|(file, mut options)| {
        options.sql.reversible = true;
        options.check().is_ok() && engine::check_runnable(&context.db, &file, &options).is_ok()
    })
}

/// The command that runs the file. If the file drops something, it has `--reversible` wherever that is accepted.
fn suggest_run(
    plan: &ScriptPlan,
    context: &Context,
    gains_way_back: bool,
) -> [(&'static str, String); 2] {
    if plan.point_of_no_return.is_none() || context.flags().ways.reversible {
        return output::next(context.command("run"), "runs it");
    }
    if !gains_way_back || context.part.name.is_some() {
        return output::next(
            context.command("run"),
            "runs it; what it drops is then gone permanently",
        );
    }
    let command = context.advice().command("run").with("reversible", None).to_string();
    output::next(command, "runs it; without --reversible, what it drops is gone permanently")
}

/// The way in which the file runs, and what that means for the application and the disk.
fn way(plan: &ScriptPlan) -> Vec<(&'static str, String)> {
    let mut lines = vec![("way", crate::script::describe_way(&plan.way, &plan.way_reason))];
    let shows_batches = |one: &StatementPlan| one.verb.is_some() && one.rebuilds.is_none();
    match plan.switch_seconds {
        Some(seconds) => {
            let time = units::estimate(seconds);
            lines.push((
                "switch",
                format!("one transaction of about {time}; the application sees nothing before it"),
            ));
        }
        None if plan.statements.iter().any(shows_batches) => {
            let sees = "the application sees each statement and each batch: some rows changed, others not yet";
            lines.push(("visible", sees.to_owned()));
        }
        None => {}
    }
    lines.extend(output::fill_lines(plan.statements.iter().map(|one| (one.line, &one.fill))));
    if !plan.copies.is_empty() {
        lines.push(("copies", shown(&plan.copies.join(", "))));
    }
    if plan.copy_method.is_some() {
        lines.push(("method", output::copy_method(plan.copy_method_reason)));
    }
    if plan.index_method_reason.is_some() {
        lines.push(("indexes", output::copy_method(plan.index_method_reason)));
    }
    if !plan.kept_tables.is_empty() {
        let tables = shown(&plan.kept_tables.join(", "));
        lines.push((
            "no copy",
            format!(
                "the rows of {tables} are only checked, unless the file turns out to change one"
            ),
        ));
    }
    if !plan.tables_changed_in_switch.is_empty() {
        let tables = shown(&plan.tables_changed_in_switch.join(", "));
        lines.push((
            "no copy",
            format!("the switch changes a few rows of {tables}, unless they turn out to be many"),
        ));
    }
    if let Some((time, disk)) = plan.proof_seconds.zip(plan.proof_bytes) {
        let (time, disk) = (units::estimate(time), units::bytes(disk));
        lines.push(("proof", format!("SQLite runs the file on a snapshot first: about {time}, and up to {disk} of temporary disk")));
    }
    if plan.disk_bytes > 0 {
        lines.push(("disk", format!("about {} more while it runs", units::bytes(plan.disk_bytes))));
    }
    lines
}

fn lock(plan: &ScriptPlan) -> String {
    let fans_out = |one: &StatementPlan| !one.triggers.is_empty() || !one.cascades.is_empty();
    let exception = if plan.switch_seconds.is_none() && plan.statements.iter().any(fans_out) {
        "; longer if the cascades and triggers of one row take longer"
    } else {
        ""
    };
    format!("about {} at a time{exception}", units::estimate(plan.lock_seconds))
}

/// The first line about a statement. `None` for an index that is built online, which has its own.
fn summary(plan: &StatementPlan, is_in_place: bool) -> Option<(&'static str, String)> {
    let about = if plan.is_exact { "" } else { "about " };
    let how = if is_in_place { ", in batches" } else { "" };
    Some(match &plan.verb {
        _ if plan.is_untried => {
            ("rows", "not tried, because an earlier statement fails".to_owned())
        }
        Some(_) if plan.failure.is_some() && plan.rows_matching == 0 => {
            ("rows", "not counted".to_owned())
        }
        None if plan.is_upkeep && !is_in_place => (
            "runs",
            format!(
                "after the switch, with a lock of about {}",
                units::estimate(plan.lock_seconds)
            ),
        ),
        None if !is_in_place => ("visible", "from the switch on".to_owned()),
        Some(_) if plan.rebuilds.is_some() && is_in_place => (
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
            ("rows", format!("inserts {about}{}{how}", rows(plan.rows_matching)))
        }
        Some(verb) => (
            "rows",
            format!(
                "{verb}s {about}{} of {}{how}",
                units::count(plan.rows_matching),
                rows(plan.rows_total)
            ),
        ),
        None if plan.merges_search_index => {
            ("merge", "rewrites the search index in short steps".to_owned())
        }
        None if plan.index_ways.as_ref().is_some_and(|ways| ways.is_online) => return None,
        None => {
            ("lock", format!("one transaction of about {}", units::estimate(plan.lock_seconds)))
        }
    })
}

fn planned_statement(plan: &StatementPlan, is_in_place: bool, context: &Context) -> String {
    let replicas = context.args.replicas();
    let mut lines = Vec::from_iter(summary(plan, is_in_place));
    if plan.may_miss_rows && !plan.is_untried {
        let doubt = "perhaps far off: the sample lacks rows that this depends on; --exact has all";
        lines.push(("", doubt.to_owned()));
    }
    lines.extend(
        plan.sample
            .iter()
            .enumerate()
            .map(|(at, row)| (if at == 0 { "sample" } else { "" }, sample(row))),
    );
    let fails = if plan.stops_run { "FAILS" } else { "may fail" };
    lines.extend(plan.failure.iter().map(|failure| (fails, shown(failure))));
    lines.extend(
        plan.evaluated_whole
            .iter()
            .map(|why| ("method", format!("evaluated before the first write: {why}"))),
    );
    lines.extend(plan.triggers.iter().map(|trigger| ("trigger", shown(trigger))));
    lines.extend(plan.cascades.iter().map(|cascade| ("cascade", shown(cascade))));
    lines.extend(
        plan.indexes_advised.iter().map(|index| ("faster", format!("with {}", shown(index)))),
    );
    if plan.copy_bytes > 0 && is_in_place {
        lines.push((
            "disk",
            format!("about {} more while the old rows exist", units::bytes(plan.copy_bytes)),
        ));
    }
    let index = plan.index_ways.iter().filter(|_| is_in_place);
    lines.extend(index.flat_map(|ways| index_way(ways, context.flags().online_indexes)));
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
        let nodes = if plan.verb.is_some() {
            "run it on one node only"
        } else {
            "every node that runs it makes as many"
        };
        let cost = format!("up to {records} change records, about {each} to each other replica");
        lines.push(("fleet", format!("{cost}{all}; {nodes}")));
        lines.extend(fleet.could_be_derived.then(|| ("", "--derive fills a new or empty column with these values on each replica, without any change record".to_owned())));
    }
    format!("\nline {}: {}\n{}", plan.line, plan.sql, output::aligned(&lines))
}

/// How a run builds an index, and what that costs. `is_requested` stands for `--online-indexes`.
pub(in crate::cli) fn index_way(
    ways: &engine::IndexWays,
    is_requested: bool,
) -> [(&'static str, String); 2] {
    let (way, seconds, disk, wal) = if ways.is_online {
        let lock = units::estimate(ways.locking_seconds);
        let why = if is_requested {
            "of --online-indexes".to_owned()
        } else {
            format!("a lock of about {lock} would exceed --max-lock")
        };
        let way = format!("built online, in locks of milliseconds, because {why}");
        (way, ways.online_seconds, ways.online_bytes, ways.online_wal_bytes)
    } else {
        let way = "built under the write lock; --online-indexes avoids that".to_owned();
        (way, ways.locking_seconds, ways.index_bytes, ways.index_bytes)
    };
    let (time, disk, wal) = (units::estimate(seconds), units::bytes(disk), units::bytes(wal));
    [("index", way), ("cost", format!("about {time}; {disk} of disk, and up to {wal} of WAL"))]
}

fn sample(row: &SampleRow) -> String {
    let value = |value: &Datum| {
        let text = shown(&value.to_string());
        text.char_indices()
            .nth(VALUE_CHARS)
            .map_or_else(|| text.clone(), |(end, _)| format!("{}...", &text[..end]))
    };
    let key = row.key.as_ref().map_or_default(|key| format!("row ({})", shown(key)));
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
