//! Runs a purge: a `DELETE`, with the statements before it that archive, count or delete what belongs to its rows.
//!
//! A snapshot only picks the keys. Each batch then makes sure under the write lock that its rows still match, and runs all
//! the statements for them. So for each row, the purge has the effect of the plain statements at one moment.
//! In an [exact] purge that also holds for the rows that the application writes. With `--in-place`, those are spared and listed.

mod batch;
mod bounds;
mod catalog;
mod cost;
mod exact;
mod groups;
mod guards;
mod latecomers;
mod lookups;
mod narrow;
mod newest;
mod order;
mod picks;
mod plan;
mod progress;
mod reordering;
mod selection;
mod siblings;
mod sweep;
mod ties;
mod unlogged;
mod verdicts;

pub(crate) use self::bounds::warn_of_untied;
pub(crate) use self::cost::advise_indexes;
pub(crate) use self::exact::Purges;
use self::order::Interleaving;
use self::plan::Purge;
use self::progress::Progress;
pub(crate) use self::selection::count_matches;
pub(crate) use self::siblings::find_alternating;
use self::sweep::{Ending, Sweeper};
use super::batches;
use super::stale::conflicts::{list_contested, list_deleted_totals};
use super::verify::verifying_all;
use super::write::{Source, Writer};
use super::{calls, staged, stragglers};
use crate::analyse::rehearse::{How, Step};
use crate::analyse::{Verb, settings};
use crate::db::{DbError, Sql};
use crate::job::error::{Result, RunError};
use crate::job::monitor::Stage;
use crate::job::state::{ChangeRow, Phase};
use crate::locked::statement::failure;
use crate::migration::script::ParsedSql;
use crate::runner::Runner;
use crate::runner::conflicts::write_log::Role;
use crate::runner::log::capture;
use crate::runner::reading::Reading;
use crate::runner::replicated;
use crate::statement::ledger::Current;
use crate::statement::ledger::forms::Picks;

/// Runs the purge with which `steps` begin, and returns the number of its statements. `None` if the first step is to
/// run by itself, as one does that has begun that way.
pub(crate) fn run(runner: &mut Runner<'_, '_>, steps: &[Step]) -> Result<Option<usize>> {
    let purge = find(runner, steps)?;
    let deletes = purge.is_some() || steps[0].batched().is_some_and(|one| one.verb == Verb::Delete);
    runner.job.pace.expect_deletions(deletes);
    let Some(mut purge) = purge else {
        runner.ledger.is_exact_purge &=
            runner.ledger.current().is_some() || steps[0].batched().is_none();
        return Ok(None);
    };
    if runner.ledger.is_exact_purge {
        purge.delete_costly_children_first(runner.job.conn());
        purge.keep_siblings_together(runner.job.conn(), runner.ledger.settings.repeats);
    }
    settings::set_up(runner.job.conn(), &steps[0].statement)?;
    let mut progress = Progress::read(runner, &purge)?;
    let mut are_replicated = Vec::new();
    for step in purge.steps {
        are_replicated.push(replicated::written(runner.job.conn(), step)?.is_some());
    }
    runner.route(are_replicated.contains(&true))?;
    if runner.ledger.current().is_none() {
        if allows_ranges(runner, &purge)
            && purge.is_better_in_ranges(runner.job.conn(), progress.rows_total())
        {
            return runner.route(are_replicated[0]).map(|()| None);
        }
        match begin(runner, (&purge, steps), &mut progress) {
            // The statement by itself names the row for which its condition fails, and can skip it.
            Err(RunError::Db(error)) if error.is_row_error() => {
                runner.ledger.is_exact_purge = false;
                return runner.route(are_replicated[0]).map(|()| None);
            }
            begun => begun?,
        }
    }
    runner.ignore_unused_columns(steps, purge.steps.len() == 1)?;
    let ((), had_parents) = runner.job.pace.wal.checkpointer().beside(|| {
        verifying_all(runner, &purge.statements, |runner, to_verify| {
            sweep_all(runner, &purge, &mut progress, &|record| _ = to_verify.send(record))
        })
    })?;
    finish(runner, &purge, progress, had_parents).map(|()| Some(purge.steps.len()))
}

/// Ranges spare the rows that the application writes. An exact purge takes them only if that spares none but new rows, or
/// to call the user's functions once. Ranges cannot check a random condition again, as a write without triggers requires.
fn allows_ranges(runner: &Runner<'_, '_>, purge: &Purge<'_>) -> bool {
    let write_log = runner.ledger.write_log(&purge.statements[0].clauses.table);
    let spares_no_row = || purge.is_plain() && write_log.is_none_or(|log| log.read.is_none());
    !runner.ledger.is_exact_purge
        || purge.statements[0].is_repeatable && (purge.steps[0].calls_functions || spares_no_row())
}

/// The purge that begins or continues.
fn find<'s>(runner: &mut Runner<'_, '_>, steps: &'s [Step]) -> Result<Option<Purge<'s>>> {
    let Some(picks) = runner.ledger.picks().cloned() else {
        let is_free = runner.ledger.current().is_none();
        return Ok(is_free.then(|| Purge::find_bounded(runner, steps)).flatten());
    };
    let begun = &steps[..picks.digests.len().min(steps.len())];
    if !begun.iter().map(|step| &step.statement.digest).eq(&picks.digests) {
        discard_picks(runner, begun)?;
        return Ok(Purge::find_bounded(runner, steps));
    }
    let is_same =
        |purge: &Purge<'_>| purge.steps.len() == begun.len() && picks.sweep < purge.sweeps.len();
    let id = runner.job.id();
    Purge::find(runner.job.conn(), begun).filter(is_same).map(Some).ok_or_else(|| {
        RunError::refused(
            id,
            "the schema has changed, so that the statements of its purge can no longer share their batches",
            format!("end it with `dotfill forget {id} --db FILE`, then run the file again for the remaining rows"),
        )
    })
}

/// Lets corrected statements start again, on the rows that are left.
fn discard_picks(runner: &mut Runner<'_, '_>, steps: &[Step]) -> Result<()> {
    let id = runner.job.id();
    runner.transact(|conn, ledger| {
        ledger.end_statement();
        for step in steps {
            let Some(mut change) = ChangeRow::at(conn, id, step.position)? else { continue };
            (change.checkpoint, change.counters.rows_passed) = (None, 0);
            change.save(conn)?;
        }
        Ok(())
    })?;
    runner.forget_counters();
    runner.empty_in_batches(&runner.ledger.table("staged"))
}

/// Picks the keys of the first sweep. `steps` are all statements that are left.
fn begin(
    runner: &mut Runner<'_, '_>,
    (purge, steps): (&Purge<'_>, &[Step]),
    progress: &mut Progress,
) -> Result<()> {
    let read = purge.sweeps.iter().flat_map(|sweep| sweep.reads.keys());
    let untracked: Vec<_> = read
        .filter(|table| runner.ledger.write_log(table).is_none_or(|log| log.is_only_looked_up))
        .map(|table| (table.clone(), Role::Read))
        .collect();
    if !untracked.is_empty() {
        runner.transact(|conn, ledger| Ok(ledger.track_writes(conn, &untracked)?))?;
    }
    let (conn, mut picks) = (runner.job.conn(), Picks::default());
    for ((step, one), change) in
        purge.steps.iter().zip(&purge.statements).zip(&mut progress.changes)
    {
        picks.digests.push(step.statement.digest.clone());
        // The statement may read a table that the first one has yet to create.
        picks.are_whole.push(one.why_whole(conn).map_or(true, |why| why.is_some()));
        change.rows_total =
            one.driver().map_or(Ok(0), |table| batches::count(conn, table, change.rows_total))?;
    }
    let (step, delete) = (&purge.steps[purge.last()], purge.statements[purge.last()]);
    let sql = batches::with_constants(runner, step, &delete.clauses.with)?;
    if sql != step.sql {
        let constant = batches::reanalyse(runner, step, delete, &sql, None)?;
        picks.are_whole[purge.last()] = constant.why_whole(runner.job.conn())?.is_some();
    }
    let current = Current {
        digest: steps[0].statement.digest.clone(),
        sql: sql.to_string(),
        verb: Verb::Delete,
        driver: None,
        is_whole: picks.are_whole[purge.last()],
        staged: None,
        failed_row: None,
        bottleneck: None,
        virtual_rowids: None,
        picks: None,
    };
    pick(runner, (purge, steps), (current, picks), progress, 0)
}

/// Picks and stores the keys of the sweep that `picks` names, and makes it the current one. They replace the
/// `earlier` keys of the same sweep, if it has any, and are numbered after those: so a kill leaves either list whole.
fn pick(
    runner: &mut Runner<'_, '_>,
    (purge, steps): (&Purge<'_>, &[Step]),
    (mut current, mut picks): (Current, Picks),
    progress: &mut Progress,
    earlier: u64,
) -> Result<()> {
    let (sweep, table) = (&purge.sweeps[picks.sweep], runner.ledger.table("staged"));
    if earlier == 0 {
        runner.empty_in_batches(&table)?;
    } else {
        let sql = format!("DELETE FROM {table} WHERE first >= ?1");
        runner.transact(|conn, _| Ok(conn.run("remove stored keys", &sql, [earlier])?))?;
    }
    let interleaves = earlier == 0 && Interleaving::of(runner, purge, sweep) != Interleaving::Never;
    runner.job.pace.stage(Stage::Scanning, 0, 0);
    progress.data_version = Some(runner.job.session.data_version()?);
    let (db, marks) = (runner.job.db.clone(), runner.marks.clone());
    let (selecting, reading) = (purge.statements[sweep.selecting], Reading::new(runner));
    let statement = (purge.steps[sweep.selecting].position, &selecting.query.calls);
    let (seen, spill) = calls::evaluate_whole(runner, &reading, statement, |conn| {
        let with = &selecting.clauses.with;
        Ok((
            verdicts::last_notes(conn, &marks)?,
            picks::pick(conn, sweep, with, (&db, interleaves))?,
        ))
    })?;
    calls::record(runner, None)?;
    (picks.seen, picks.keys) = (seen, staged::copy_in(runner, spill, &table, earlier)?);
    let mut next = progress.clone();
    for (change, is_whole) in next.changes.iter_mut().zip(&picks.are_whole) {
        if *is_whole && picks.sweep == progress.main_sweep && earlier == 0 {
            change.rows_total = picks.keys;
        }
    }
    (current.driver, current.picks) = (Some(sweep.selection.table.name.to_string()), Some(picks));
    let done = runner.transact(|conn, ledger| {
        let is_first = ledger.current().is_none();
        ledger.begin_statement(current)?;
        if is_first {
            for (at, step) in purge.steps.iter().enumerate() {
                let How::Batched { batched, create } = &step.how else { continue };
                batches::prepare_target(conn, ledger, &steps[at..], batched, create.as_deref())?;
            }
        }
        Ok(next.save(conn, ledger, earlier)?)
    })?;
    runner.job.pace.after_commit(done, None);
    progress.advance_to(runner, next);
    Ok(())
}

fn sweep_all(
    runner: &mut Runner<'_, '_>,
    purge: &Purge<'_>,
    progress: &mut Progress,
    verify: &dyn Fn(i64),
) -> Result<()> {
    let mut has_regrouped = false;
    while let Some((current, mut picks)) =
        runner.ledger.current().cloned().zip(runner.ledger.picks().cloned())
    {
        progress.report_deleted(runner);
        runner.job.pace.stage(Stage::Filling, progress.rows_passed(), progress.rows_total());
        // An exact sweep ends with the rows that have got other keys.
        let mut ending = Ending::Complete;
        if progress.keys_done() < picks.keys || runner.ledger.is_exact_purge && picks.keys > 0 {
            let sweeper = Sweeper::new(runner, purge, &picks, progress, !has_regrouped)?;
            ending = sweeper.run(runner, progress, verify)?;
        }
        runner.job.turn()?;
        has_regrouped = ending == Ending::NeedsWholeGroups;
        let earlier = if has_regrouped { picks.keys } else { 0 };
        picks.sweep += usize::from(!has_regrouped);
        let Some(sweep) = purge.sweeps.get(picks.sweep) else { break };
        pick(runner, (purge, purge.steps), (current, picks), progress, earlier)
            .map_err(|error| failure(runner.job.migration, &purge.steps[sweep.selecting], error))?;
    }
    Ok(())
}

/// Lists the rows that were spared, and records that the statements are done.
fn finish(
    runner: &mut Runner<'_, '_>,
    purge: &Purge<'_>,
    mut progress: Progress,
    had_parents: bool,
) -> Result<()> {
    capture::uninstall(runner.job.conn())?;
    selection::drop_batch(runner.job.conn())?;
    latecomers::drop_table(runner.job.conn())?;
    calls::discard_answers(runner)?;
    runner.transact_drained(None, |_, _| Ok(()))?;
    let Some(Current { sql, picks: Some(picks), .. }) = runner.ledger.current().cloned() else {
        return Err(RunError::SchemaChanged);
    };
    for (at, (step, one)) in purge.steps.iter().zip(&purge.statements).enumerate() {
        match one.verb {
            _ if runner.ledger.is_exact_purge => {}
            Verb::Delete => {
                let sql = if at == purge.last() { ParsedSql::new(&sql) } else { step.sql.clone() };
                let batched = batches::reanalyse(runner, step, one, &sql, None)?;
                let source = if picks.are_whole[at] { Source::Staged } else { Source::Ranges };
                let writer = Writer::new(runner, step, &batched, source)?;
                stragglers::list_left(runner, &writer, &Reading::new(runner))?;
            }
            Verb::Insert | Verb::Update => {
                list_contested(runner, step, one)?;
                if purge.divides_groups(at) {
                    list_deleted_totals(runner, step, one)?;
                }
            }
        }
        let change = &mut progress.changes[at];
        if picks.are_whole[at] {
            let picked = if at == purge.last() { change.rows_total } else { 0 };
            change.rows_total =
                picked.max(change.counters.rows_written + change.counters.rows_skipped);
        }
        change.counters.rows_passed = change.rows_total;
        (change.filled, change.phase, change.checkpoint) = (true, Phase::Following, None);
    }
    runner.transact_drained(None, |conn, ledger| {
        ledger.undo.joined.extend(purge.steps[..purge.last()].iter().map(|step| step.position));
        for (step, change) in purge.steps.iter().zip(&progress.changes) {
            batches::record_done(conn, ledger, step, change, had_parents)?;
            ledger.undo.purged.extend(ledger.settings.repeats.then_some(step.position));
        }
        Ok(())
    })?;
    if purge.steps.len() > 1 {
        runner.forget_counters();
    }
    Ok(())
}

/// Whether the file has copied or updated rows before `purge`.
fn follows_other_writes(runner: &Runner<'_, '_>, purge: &Purge<'_>) -> Result<bool, DbError> {
    let changes = ChangeRow::of(runner.job.conn(), runner.job.id())?;
    let mut earlier = changes.iter().filter(|change| change.position < purge.steps[0].position);
    Ok(earlier.any(|change| change.verb() != Some(Verb::Delete.as_str())))
}
