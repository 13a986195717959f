//! Single objects of a set migration: `object`, and `rollback --keep-guards`.

use serde_json::json;

use super::args::sets::Object;
use super::outcome::{Ending, Outcome};
use super::{Context, Failure, output, units};
use crate::api::engine;
use crate::db::Datum;
use crate::db::quote::{list, shown};
use crate::job::state::{Mode, QuarantineRow};
use crate::replica::epoch::{Cause, ObjectState, Objects, check_may_keep_guards};

/// The guarded objects that a rollback lists.
const LISTED_MAX: usize = 100;

/// Runs `object`.
pub fn show(args: &Object, context: &Context) -> Result<Outcome, Failure> {
    let migration = context.migration()?;
    let (id, objects) = (migration.id.as_str(), Objects::open(&context.db, &migration)?);
    let limit = args.limit as usize;
    let Some(key) = args.key.as_ref() else {
        let ((listed, total), all) = (objects.cohort(limit)?, objects.are_all_closed());
        let about = json!({ "all_in_new_epoch": all, "objects": listed, "objects_total": total });
        return context.tell(&Ending::done(id), &about, || {
            let count = if all { "all".to_owned() } else { units::count(total) };
            format!("{id}: objects in the new epoch: {count}\n{}", table(&listed, total, context))
        });
    };

    let object = objects.find(key)?;
    let (sets, numbers) = (objects.describe(&object)?, objects.quarantined(&object)?);
    let held = objects.quarantine_rows(&numbers[..limit.min(numbers.len())])?;
    let about = json!({ "sets": sets, "quarantined": held, "quarantined_total": numbers.len() });

    context.tell(&Ending::done(id), &about, || {
        let mut lines: Vec<_> = sets.iter().flat_map(describe).collect();
        lines.push(("in quarantine", units::count(numbers.len() as u64)));
        lines.extend(held.iter().map(|row| ("", describe_held(row))));
        format!("{id}: {}\n{}", shown(&object.to_string()), output::aligned(&lines))
    })
}

/// Runs `rollback --to MODE --keep-guards`.
pub fn keep_guards(to: Mode, context: &Context) -> Result<Outcome, Failure> {
    let (migration, options) = (context.migration()?, context.options()?);
    let (db, id) = (&context.db, migration.id.as_str());
    check_may_keep_guards(id, Mode::ReadNewWriteBoth, to)?;
    let report = context
        .with_progress(|show| engine::roll_back_keeping_guards(db, &migration, &options, show))?;

    let (listed, total) = Objects::open(db, &migration)?.cohort(LISTED_MAX)?;
    let mut about = json!(report);
    about["guarded"] = json!(listed);
    about["guarded_total"] = json!(total);

    let ending = Ending::new(id, report.outcome, report.reason.as_deref());
    context.tell(&ending, &about, || match &report.reason {
        Some(reason) => format!("{id}: not done: {reason}; the same command continues\n"),
        None => format!(
            "{id}: objects whose forms agree accept old writes again; still guarded: {}\n{}",
            units::count(total),
            table(&listed, total, context)
        ),
    })
}

fn elements(form: Option<&[Datum]>) -> String {
    match form {
        None => "(no row)".to_owned(),
        Some([]) => "(empty)".to_owned(),
        Some(elements) => shown(&list(elements.iter().map(ToString::to_string))),
    }
}

fn describe(state: &ObjectState) -> [(&'static str, String); 5] {
    let why = match state.cause {
        None => "old writes are accepted",
        Some(Cause::Mode) => "old writes are refused, as for all objects",
        Some(Cause::Named) => "old writes are refused, because the object was named",
        Some(Cause::Share) => "old writes are refused, as for a share of the objects",
        Some(Cause::Guarded) => "old writes are refused until both forms agree",
    };
    let pending = if state.is_dirty { " (not derived yet)" } else { "" };

    [
        ("set", shown(&state.set)),
        ("epoch", format!("{}: {why}", state.epoch.as_deref().unwrap_or("old"))),
        ("minimum client", state.minimum_client.as_deref().unwrap_or("none").to_owned()),
        ("old form", elements(state.old_form.as_deref()) + pending),
        ("new form", elements(Some(&state.new_form))),
    ]
}

fn describe_held(row: &QuarantineRow) -> String {
    let written = row.detail.get("source").unwrap_or(&row.detail["operation"]["effect"]);
    format!("{} {}, {}: {written}", row.source, row.id, row.reason)
}

fn table(listed: &[ObjectState], total: u64, context: &Context) -> String {
    let mut rows = vec![["object", "set", "cause", "old form", "new form"].map(str::to_owned)];
    rows.extend(listed.iter().map(|state| {
        [
            shown(&state.object.to_string()),
            shown(&state.set),
            state.cause.map_or("", Cause::as_str).to_owned(),
            elements(state.old_form.as_deref()),
            elements(Some(&state.new_form)),
        ]
    }));

    let mut text = if listed.is_empty() { String::new() } else { output::table("  ", &rows, 0..0) };
    if listed.iter().any(|state| state.cause == Some(Cause::Guarded)) {
        let what = "releases a guarded object once its new form is changed to match the old one; \
                    `dotfill guide set-rollout` has the statements";
        text += &output::aligned(&output::next(context.command("run"), what));
    }
    if total > listed.len() as u64 {
        let command = context.advice().command("object").with("limit", Some(&total.to_string()));
        text += &output::aligned(&output::next(command.ending_in(" --json"), "lists all of them"));
    }
    text
}
