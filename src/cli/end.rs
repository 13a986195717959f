//! The commands that end a migration: `close`, `rollback` and `forget`.

use std::sync::Arc;

use super::args::control::{Forget, Rollback};
use super::outcome::{Ending, Outcome};
use super::{Context, Failure, group, home, left, modes, objects, output, script, units};
use crate::api::engine::{self, CloseReport, ForgetReport, RollbackReport};
use crate::db::crdt::{environment, reader};
use crate::db::quote::ident;
use crate::db::{self, Access};
use crate::job::diagnosis::Remedy;
use crate::job::error::RunError;
use crate::job::options::RunOptions;
use crate::job::report::{Cleared, ListedStatement};
use crate::migration::Migration;
use crate::migration::tools::folder;
use crate::script::reversible;

/// Runs `close`: derives what has changed, verifies, and stops following.
pub fn close(context: &Context) -> Result<Outcome, Failure> {
    let (migration, options) = (context.migration()?, context.options()?);
    let report =
        context.with_progress(|show| engine::close(&context.db, &migration, &options, show))?;
    let ending = Ending::new(&report.migration, report.outcome, report.reason.as_deref());
    context.tell(&ending, &report, || closed(&report, &migration, context))
}

fn closed(report: &CloseReport, migration: &Migration, context: &Context) -> String {
    let id = &report.migration;
    if Outcome::from(report.outcome) != Outcome::Done {
        let reason = report.reason.as_deref().unwrap_or_default();
        let next = output::next(context.command("close"), "continues");
        return format!("{id}: not closed yet: {reason}\n{}", output::aligned(&next));
    }
    let is_sql = migration.script().is_some();
    let mut lines = if is_sql {
        vec![("undo data", "none is left".to_owned())]
    } else {
        let verified = format!("{} verified", units::count(report.rows_verified));
        vec![
            (output::unit(migration.changes.len()), verified),
            ("time", units::seconds(report.seconds)),
            ("final", "it can no longer be rolled back".to_owned()),
        ]
    };
    if !report.triggers_kept.is_empty() {
        let names = report.triggers_kept.join(", ");
        lines.push(("stays", format!("{names}: old writes are refused as before")));
    }
    if let Some(step) = super::agent::next_lines(context, id) {
        lines.extend(step);
    } else if let Some(publish) = super::publish::after_close(context, id) {
        lines.extend(publish);
    } else if !is_sql {
        // A SQL file must keep its record, or it would run again.
        let what = "removes dotfill's tables; the values stay";
        lines.extend(output::next(context.command("forget"), what));
    }
    format!("{id}: closed\n{}", output::aligned(&lines))
}

/// Runs `rollback`: empties the cells that were filled, or takes a set back to a mode.
pub fn rollback(args: &Rollback, context: &Context) -> Result<Outcome, Failure> {
    if let Some(to) = args.to {
        let go_back = if args.keep_guards { objects::keep_guards } else { modes::back };
        return go_back(to, context);
    }
    let (migration, mut options) = (context.migration()?, context.options()?);
    home::follow_tool(&migration, context, &mut options.sql)?;
    options.sql.down = down_file(&migration, context)?;
    let mut cleared = Cleared::default();
    if let Some(down) = &options.sql.down {
        options.sql.engine.down_rules.obstacle.clone().map_or(Ok(()), Err)?;
        cleared.note_down(down);
    }
    let last_run = context.advice().last_run(migration.id.as_str());
    let report = context.with_progress(|show| {
        let mut done =
            engine::rollback_diagnosed(&context.db, &migration, &options, show, &mut cleared);
        if let Err(failed) = &mut done {
            offer_down_file(&mut failed.error, &migration, context);
        }
        done
    });
    if migration.script().is_none() {
        let report = report?;
        let ending = Ending::new(&report.migration, report.outcome, report.reason.as_deref());
        return context
            .tell(&ending, &report, || rolled_back(&report, &cleared, &migration, context));
    }

    if report.is_err() {
        // The rows that have met an obstacle are on the list. The rollback's own error matters more than the list's.
        let _ = left::list(context, migration.id.as_str());
    }
    let explain = |failure: Failure| {
        if failure.outcome == Outcome::Refused {
            return failure;
        }
        script::verdict::with_rollback(failure, &context.db, migration.id.as_str())
    };
    let report = report.map_err(explain)?;
    let ending = Ending::new(&report.migration, report.outcome, report.reason.as_deref());
    left::list(context, &report.migration).map_err(explain)?;
    let text = || script::rolled_back(&report, &cleared, last_run.as_ref(), context);
    let stop = report.reason.clone().filter(|_| cleared.is_prepared).map(engine::Stop::Stage);
    let about = RolledBack { report: &report, down: &cleared.down };
    context.tell(&ending, &about, text).inspect(|_| context.note_stop(stop.as_ref()))
}

/// The JSON of a SQL file's rollback.
#[derive(serde::Serialize)]
pub(super) struct RolledBack<'r> {
    #[serde(flatten)]
    pub report: &'r RollbackReport,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    pub down: &'r [ListedStatement],
}

/// Names the down file that lies beside `migration`, if its rollback was blocked for want of one.
fn offer_down_file(error: &mut RunError, migration: &Migration, context: &Context) {
    let RunError::Diagnosed { 0: diagnosis, .. } = error else { return };
    let Remedy::DownFile { offer } = &mut diagnosis.remedy else { return };
    let is_given = context.args.has_down();
    let file = context.advice().file_of(migration.id.as_str());
    let down = file.and_then(|file| folder::way_down(&file)).filter(|_| !is_given);
    if let Some(down) = down.filter(|_| context.part.in_folder.is_none()) {
        let down = down.display().to_string();
        let command = context.advice().command("rollback").with("down", Some(&down));
        *offer = Some(format!("{down} has SQL that converts such writes back, so run `{command}`"));
    }
}

/// The down file that `--down` names. Without a name, and for a reversible file of a folder, it is the tool's own.
fn down_file(migration: &Migration, context: &Context) -> Result<Option<Migration>, Failure> {
    let is_given = context.args.has_down();
    let is_kept =
        || reversible::is_kept(&db::open(&context.db, Access::Read)?, migration.id.as_str());
    match context.args.down_file() {
        Some(path) => Ok(Some(context.part.sources.load_down(&path)?)),
        None if context.part.in_folder.is_some() && is_kept()? => {
            group::way_down(migration, context)
        }
        None if is_given => {
            // The undo data of a reversible group takes the place of a missing down migration.
            let lacks_one = |file: &&Migration| context.part.sources.way_down(&file.path).is_none();
            let lacking =
                if is_kept()? { None } else { migration.files().into_iter().find(lacks_one) };
            let name = lacking
                .filter(|_| migration.roster().is_some())
                .map(|file| file.path.display().to_string());
            let name = name.as_deref().unwrap_or(context.name());
            let problem =
                format!("{name} has no down migration; write one, and name it with --down FILE");
            let down = if lacking.is_none() { group::way_down(migration, context)? } else { None };
            down.map(Some).ok_or_else(|| Failure::refused(problem))
        }
        None => Ok(None),
    }
}

fn rolled_back(
    report: &RollbackReport,
    cleared: &Cleared,
    migration: &Migration,
    context: &Context,
) -> String {
    let is_set = migration.has_sets();
    let what = if is_set { "cells emptied or adds deleted" } else { "cells emptied" };
    let mut lines = vec![
        ("rows", format!("{} {what}", units::count(report.rows_cleared))),
        ("time", units::seconds(report.seconds)),
    ];
    if migration.changes.iter().all(|change| matches!(change, crate::migration::Change::Index(_))) {
        lines.remove(0);
    }
    // That list also says what has become of each index, even if it was dropped.
    lines.extend(report.kept.iter().enumerate().map(|(at, kept)| match cleared.indexes.get(&at) {
        Some(index) => ("index", index.clone()),
        None => ("kept", kept.clone()),
    }));
    let state = if Outcome::from(report.outcome) == Outcome::Done {
        for kept in &report.columns_kept {
            let (table, column) = (ident(&kept.table), ident(&kept.column));
            lines.push((
                "kept",
                format!("the new column {table}.{column}; to drop it: {}", kept.drop_sql),
            ));
        }
        let what = "removes dotfill's tables; `run` starts the migration again instead";
        lines.extend(output::next(context.command("forget"), what));
        "rolled back".to_owned()
    } else {
        lines.extend(output::next(context.command("rollback"), "continues"));
        format!("rolled back in part: {}", report.reason.as_deref().unwrap_or_default())
    };
    format!("{}: {state}\n{}", report.migration, output::aligned(&lines))
}

/// Runs `forget`: removes our traces.
pub fn forget(args: &Forget, context: &Context) -> Result<Outcome, Failure> {
    let id = context.id()?;
    let mut options = RunOptions {
        cancel: Arc::clone(&context.cancel),
        crsqlite: context.crsqlite(args.crsqlite.as_deref()),
        agent: args.agent.clone(),
        ..RunOptions::default()
    };
    options.sql.anyway = args.anyway;
    let mut warnings = super::agent::warnings(context, &id);
    warnings.extend(super::publish::warning_before_forget(context, &id));
    if args.anyway {
        let rows = db::open(&context.db, Access::Read)
            .and_then(|conn| crate::script::describe_unrestored(&conn, &id));
        // The command itself reports a database that cannot be read.
        let rows = rows.unwrap_or_default();
        warnings.extend(rows.map(|rows| format!("{rows}; their old values are discarded")));
    }
    crate::adapter::before_forget(&context.db, &id)?;
    let report = engine::group::forget(&context.db, &id, &options)?;
    for warning in warnings.iter().filter(|_| context.args.output.json) {
        log::warn!("{id}: {warning}");
    }
    let lines: Vec<_> = warnings.into_iter().map(|warning| ("warning", warning)).collect();
    context.tell(&Ending::done(&id), &report, || {
        forgotten(&report, context) + &output::aligned(&lines)
    })
}

/// What is gone, and what stays.
fn forgotten(report: &ForgetReport, context: &Context) -> String {
    let id = &report.migration;
    if let Some(why) = &report.unverified {
        return format!(
            "{id}: forgotten before it was closed: {why}\n  its triggers are removed; the values \
             it wrote stay, and were not verified again\n"
        );
    }
    if report.triggers_kept.is_empty() {
        return format!(
            "{id}: forgotten; dotfill has removed what it kept for this migration; your columns and their values stay\n"
        );
    }
    let drops: String =
        report.triggers_kept.iter().map(|name| format!(" DROP TRIGGER {};", ident(name))).collect();
    let found = reader(&context.db).and_then(|conn| environment(&conn));
    let next = if found.is_ok_and(|found| found.corrosion) {
        "leave the emptied old form in the schema files: Corrosion cannot drop it".to_owned()
    } else {
        format!(
            "drop the emptied old form with a SQL file; `dotfill run` drops those triggers at the \
             same moment\n             only before a drop by another tool, run by hand:{drops}"
        )
    };
    let tables = match report.tables_kept.as_slice() {
        [] => String::new(),
        tables => format!("  stays      table {}: those triggers need it\n", tables.join(", ")),
    };
    format!(
        "{id}: forgotten; its tables and its view stay\n  \
         stays      triggers {}: old writes are refused as before\n{tables}  \
         next       {next}\n",
        report.triggers_kept.join(", ")
    )
}
