//! What a SQL file will do and cost: runs it on a [`Sample`] of the rows, and scales the result. Writes nothing.

pub(crate) mod cheaper;
mod copies;
mod dependents;
mod disk;
mod fill;
mod matches;
mod repeated_scans;
pub(crate) mod sample;
mod stamps;
mod step;
mod timing;
mod trial;
mod way;
mod written;

use std::path::Path;

use rusqlite::Connection;

use self::cheaper::{Choice, Chooser};
use self::disk::Stages;
use self::matches::Live;
use self::stamps::Stamps;
use self::step::{try_step, write_cost};
use super::check::judge;
use super::locked::estimate;
use super::plan::sample::{Extent, Sample};
use super::review;
use super::way::{Decision, Pending, Way};
use crate::analyse::counts;
use crate::analyse::rehearse::{Step, copy_schema};
use crate::analyse::schema_edits::SchemaEdits;
use crate::analyse::{attached, settings};
use crate::db::crdt::reader;
use crate::db::effects::describe_writes;
use crate::db::expr::row_error;
use crate::db::quote::ident;
use crate::db::{self, DbError};
use crate::job::allowance::Remaining;
use crate::job::deadline::{is_cancelled, until_cancelled};
use crate::job::error::{Result, RunError};
use crate::job::options::RunOptions;
use crate::job::panics::caught;
use crate::job::progress::listen;
use crate::job::report::planned::{ScriptPlan, StatementPlan, Warning};
use crate::migration::Migration;
use crate::migration::script::{Action, Temporary};
use crate::statement::ledger::Ledger;
use crate::warning::Concern;

/// The assumed lock of a batch in which a full-text table merges a part of its index.
const MERGE_SECONDS: f64 = 0.025;

/// Shows what a SQL file will do. Refuses what `run` would refuse. With `is_exact`, works on a copy of all rows.
///
/// # Errors
/// [`crate::job::error::RunError`] if the file cannot run on this database.
pub fn plan(
    db: &Path,
    migration: &Migration,
    options: &RunOptions,
    is_exact: bool,
) -> Result<ScriptPlan> {
    plan_in_order(db, &[migration], options, is_exact)
        .and_then(|mut plans| plans.pop().unwrap_or_else(|| Ok(ScriptPlan::default())))
        .map_err(RunError::released)
}

/// Plans each file on what the files before it leave. The list ends with the first file that is refused.
pub fn plan_in_order(
    db: &Path,
    migrations: &[&Migration],
    options: &RunOptions,
    is_exact: bool,
) -> Result<Vec<Result<ScriptPlan>>> {
    caught("planning, which writes nothing", || {
        let conn = reader(db)?;
        db::reserved::check_file(db)?;
        until_cancelled(&conn, &options.cancel, "planning", || {
            plan_each(&conn, db, migrations, options, is_exact)
        })
    })
}

fn plan_each(
    conn: &Connection,
    db: &Path,
    migrations: &[&Migration],
    options: &RunOptions,
    is_exact: bool,
) -> Result<Vec<Result<ScriptPlan>>> {
    let (mut schema, mut files, mut refusal) = (None, Vec::new(), None);
    for migration in migrations {
        match judge(conn, &mut schema, migration, options) {
            Ok(file) => files.push(file),
            Err(error) => {
                refusal = Some(error);
                break;
            }
        }
    }
    let mut plans = Vec::new();
    if let Some((first, ..)) = files.first() {
        let steps: Vec<&Step> = files.iter().flat_map(|(_, steps, _)| steps).collect();
        let extent = if is_exact { Extent::Whole } else { Extent::Balanced };
        let mut sample = Sample::take(conn, db, &steps, &first.equipment(options), extent)?;
        let mut live = Live::new(conn);
        let mut stamps = Stamps::new(conn)?;
        let mut schema = copy_schema(conn, &first.equipment(options))?;
        listen(&mut sample.conn, Some(&options.cancel))?;
        listen(&mut schema, Some(&options.cancel))?;
        let remaining = Remaining::new(options.sql.bytes_written_max, 0, &options.tuning);
        let mut earlier = Vec::new();
        for ((ledger, steps, decision), migration) in files.iter().zip(migrations) {
            let found = (!earlier.is_empty()).then_some(&schema);
            let pending = &Pending { conn, schema: found, migration, ledger, steps, options };
            let chooser =
                Chooser { pending, db, earlier: &earlier, remaining, is_preview: !is_exact };
            let choice = chooser.choose(decision)?;
            let decision = if let Some(Choice::Copy(copy)) = &choice { copy } else { decision };
            let can_prepare = crate::way::why_replicated(conn, steps)?.is_none();
            let of_blobs = review::warn_of_blob_handles((conn, &schema), steps, decision)?;
            let equipment = &ledger.equipment(options);
            let is_own_fill = decision.way() == Way::InPlace && pending.runs_as_own_fill()?;
            let planned = plan_file(
                &mut live,
                &mut sample,
                &mut stamps,
                (ledger.clone(), steps, decision),
                &chooser,
            );
            earlier.extend(steps);
            // This applies the file to `schema`.
            let (reviewed, on_empty_tables) = review::review(&schema, steps, can_prepare)?;
            let tried = way::Tried {
                conn,
                migration,
                steps,
                options,
                equipment,
                on_empty_tables,
                is_own_fill,
            };
            plans.push(planned.and_then(|(mut plan, in_parts)| {
                tried.describe(decision, &in_parts, &mut plan)?;
                plan.warnings.extend(of_blobs.into_iter().chain(reviewed));
                plan.warnings.extend(crate::warning::unclosed_comment(migration));
                // One statement can give the same warning for each table that it writes.
                let mut seen = std::collections::BTreeSet::new();
                plan.warnings.retain(|warning| seen.insert((warning.line, warning.to_string())));
                plan.warnings.sort_by_key(|warning| warning.line);
                plan.warnings.retain(crate::warning::is_not_allowed(migration));
                Ok(literal!(ScriptPlan {
                    migration: migration.id.to_string(),
                    database: db.display().to_string(),
                    switches_to_wal: !db::is_in_wal_mode(db),
                    ..plan
                }))
            }));
        }
    }
    plans.extend(refusal.map(Err));
    Ok(plans)
}

/// Also returns the seconds of each statement if its copies are computed in parts, and placed as pages.
fn plan_file(
    live: &mut Live<'_>,
    sample: &mut Sample,
    stamps: &mut Stamps,
    (mut ledger, steps, decision): (Ledger, &[Step], &Decision),
    chooser: &Chooser<'_>,
) -> Result<(ScriptPlan, Vec<f64>)> {
    let options = chooser.pending.options;
    let mut plan =
        literal!(ScriptPlan { statements_done: ledger.done.len(), ..ScriptPlan::default() });
    let conn = live.conn;
    let mut stages = Stages::new(conn, &ledger, (steps, decision), options);
    let (way, locks) = (decision.way(), estimated_locks(conn, steps)?);
    let (mut edits, mut computing) = (SchemaEdits::default(), Vec::new());
    for (at, (step, lock)) in steps.iter().zip(locks).enumerate() {
        if is_cancelled(&options.cancel) {
            return Err(RunError::Interrupted { doing: "planning" });
        }
        let mut planned = describe(step);
        edits.before(&sample.conn, step)?;
        planned.not_undone = not_undone(&sample.conn, &mut ledger, step)?;
        let line = step.statement.line;
        let mut warnings = step.warnings.clone();
        warnings.extend(planned.not_undone.iter().map(|what| {
            let message = format!("`rollback` does not undo {what}");
            Concern::NotUndone.warning(
                line,
                message,
                "keep a backup if you may need the old contents",
            )
        }));
        warnings.extend(warning(&mut ledger, (steps, way), step));
        if let Some(upkeep) = step.upkeep() {
            let ignored = super::locked::afterwards::why_ignored(conn, upkeep)?;
            warnings.extend(ignored.map(|why| {
                Concern::IgnoredPragma.warning(line, why, "correct or remove the line")
            }));
        }
        if step.is_locked_only() {
            ledger.undo.dropped_at.get_or_insert(line);
        }
        if let Some(ddl) = &step.schema_change().filter(|_| step.is_effective)
            && ledger.note_schema_change(ddl, step.statement.line, 0)
            && step.rebuild.is_some()
        {
            ledger.undo.dropped_at.get_or_insert(step.statement.line);
        }
        let (seconds, footprint) =
            try_step(live, sample, (steps, at, way), options, (&mut planned, &mut warnings))?;
        computing.push(seconds);
        let of_writes = write_cost(step, &planned).filter(|_| stamps.records_writes(step));
        planned.fleet = stamps.pass(conn, sample, &steps[at..])?.or(of_writes);
        let unsampled = written::beyond_the_sample(conn, step)?;
        planned.bytes_written += unsampled;
        planned.bytes_written_beside_writers += unsampled;
        if way != Way::InPlace {
            warnings.retain(|warning| warning.name != Concern::WriteAmplification.as_str());
        }
        chooser.check_advice(&mut warnings);
        planned.warnings = warnings.iter().map(Warning::to_string).collect();
        plan.warnings.extend(warnings);
        lock.map_or(Ok(()), |seconds| describe_unsampled(conn, step, seconds, &mut planned))?;
        plan.lock_seconds = plan.lock_seconds.max(planned.lock_seconds);
        plan.copies.extend(step.online_alter.iter().flat_map(|cost| cost.copies.clone()));
        plan.undo_bytes += planned.undo_bytes;
        stages.push(sample, &planned, footprint)?;
        plan.statements.push(planned);
    }
    edits.finish(&sample.conn)?;
    let survey = decision.survey();
    let threads = crate::job::threads(options.tuning.threads);
    let in_parts =
        copies::charge_copies(sample, (steps, &computing, threads), &mut plan.statements, survey)?;
    plan.disk_bytes = stages.peak(sample, &plan.statements)?;
    for planned in &plan.statements {
        plan.seconds += planned.seconds;
        plan.bytes_written += planned.bytes_written;
        plan.bytes_written_beside_writers += planned.bytes_written_beside_writers;
    }
    settings::drop_temporary_objects(&sample.conn)?;
    attached::detach_all(&sample.conn)?;
    plan.point_of_no_return = ledger.undo.dropped_at.filter(|_| !ledger.settings.is_reversible);
    Ok((plan, in_parts))
}

/// For each of `steps` that goes through rows which no sample has, the seconds for which it holds the lock.
fn estimated_locks(conn: &Connection, steps: &[Step]) -> Result<Vec<Option<f64>>, DbError> {
    let is_estimated = |step: &Step| {
        step.upkeep().is_some()
            || step.trial.is_some()
            || step.reads_attached
            || step.sql.is_search_command()
            || writes_virtual_rows(conn, step)
    };
    if !steps.iter().any(is_estimated) {
        return Ok(vec![None; steps.len()]);
    }
    let each = steps.iter().zip(estimate::each(conn, steps)?);
    Ok(each.map(|(step, time)| is_estimated(step).then_some(time.as_secs_f64())).collect())
}

/// Describes a statement whose rows no sample has, and that takes about `seconds`.
fn describe_unsampled(
    conn: &Connection,
    step: &Step,
    seconds: f64,
    planned: &mut StatementPlan,
) -> Result<(), DbError> {
    (planned.seconds, planned.lock_seconds) = (seconds, seconds);
    if step.walks_virtual_table {
        planned.lock_seconds = seconds.min(MERGE_SECONDS);
        match super::in_place::virtual_rows::count(conn, step) {
            Ok((verb, rows)) => {
                (planned.verb, planned.rows_matching) = (Some(verb.to_string()), rows);
                planned.rows_total = rows;
            }
            Err(error) => planned.failure = Some(row_error(error)?),
        }
    }
    Ok(())
}

/// Whether `step` updates or deletes any number of rows of a virtual table.
fn writes_virtual_rows(conn: &Connection, step: &Step) -> bool {
    step.statement.action == Action::Rows
        && step.batched().is_none()
        && !step.sql.inserts_values()
        && matches!(db::relation(conn, &step.sql.clauses().table), Ok(Some([kind, ..])) if kind == "virtual")
}

/// The writes of `step` that no undo log records. `conn` has the schema as it is before the step.
fn not_undone(
    conn: &Connection,
    ledger: &mut Ledger,
    step: &Step,
) -> Result<Option<String>, DbError> {
    if step.statement.action != Action::Rows || step.statement.temporary == Temporary::Target {
        return Ok(None);
    }
    if counts::reads_own_rowids(step) {
        return Ok(Some("an INSERT of several rows that calls last_insert_rowid()".to_owned()));
    }
    let relation = db::relation(conn, &step.sql.clauses().table)?;
    let unrecorded =
        relation.filter(|[kind, name, _]| kind != "table" && ledger.created_mut(name).is_none());
    Ok(unrecorded
        .map(|[_, name, _]| format!("writes to {}, which is not an ordinary table", ident(&name))))
}

/// How a write of the application can stop `step`.
fn warning(ledger: &mut Ledger, (steps, way): (&[Step], Way), step: &Step) -> Option<Warning> {
    let warning =
        |message, remedy| Concern::ConcurrentWrite.warning(step.statement.line, message, remedy);
    if step.rebuild.is_some() {
        return None;
    }
    let table = step
        .dropped_table()
        .filter(|table| way == Way::InPlace && ledger.created_mut(table).is_none())?;
    let earlier = steps.iter().filter(|earlier| earlier.position < step.position);
    let mut read =
        earlier.filter_map(Step::batched).flat_map(|batched| batched.reads().into_keys());
    read.any(|name| name == table).then(|| {
        let message = format!(
            "this is not an online rebuild: the run stops here if the application writes rows of {} that were already read",
            ident(table)
        );
        warning(message, "see `dotfill guide rebuilds`")
    })
}

fn describe(step: &Step) -> StatementPlan {
    let mut planned = literal!(StatementPlan {
        line: step.statement.line,
        sql: step.statement.summary(),
        is_exact: true,
        is_upkeep: step.upkeep().is_some(),
        merges_search_index: step.merged_search_index().is_some(),
        ..StatementPlan::default()
    });
    let Some(effects) = step.effects() else { return planned };
    planned.triggers = effects
        .triggers
        .iter()
        .map(|(name, writes)| format!("{name} {}", describe_writes(writes)))
        .collect();
    if let Some(batched) = step.batched() {
        let mut cascades = effects.direct.clone();
        cascades.retain(|table, _| table != batched.clauses.table);
        planned.cascades.extend((!cascades.is_empty()).then(|| describe_writes(&cascades)));
    }
    planned
}
