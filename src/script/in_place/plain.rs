//! Runs the statements of a file that need no batches: neighbours in one transaction, with the checkpoint.

use std::time::Instant;

use super::subqueries;
use crate::analyse::rehearse::{How, Step};
use crate::analyse::settings;
use crate::db;
use crate::job::btree::{self, LargeIndexes};
use crate::job::deadline::{Limit, Timer};
use crate::job::diagnosis::Effect;
use crate::job::error::Result;
use crate::job::monitor::Stage;
use crate::locked::statement::{check_drop, failure, run_one};
use crate::locked::{self, Locked, long};
use crate::migration::script::Ddl;
use crate::runner::Runner;
use crate::runner::conflicts::rules::RowStates;
use crate::runner::conflicts::write_log::{self, Role};
use crate::runner::log::capture;
use crate::runner::replicated::{self, Route};

/// How many of the first `steps` share a transaction. An index takes long, so it gets its own, unless it belongs to a
/// table that has just been replaced: the application must not see that table without its constraints.
pub(crate) fn neighbours(steps: &[Step]) -> usize {
    let is_index =
        |step: &Step| matches!(step.ddl(), Some(Ddl::Create { kind, .. }) if kind == "index");
    let mut has_dropped = false;
    for (count, step) in steps.iter().enumerate() {
        let needs_its_own = count > 0 && (is_index(step) || is_index(&steps[count - 1]));
        if !matches!(step.how, How::Plain { .. })
            || step.walks_virtual_table
            || needs_its_own && !has_dropped
        {
            return count;
        }
        has_dropped |= step.dropped_table().is_some();
    }
    steps.len()
}

/// Runs the first of `steps` with its neighbours; returns how many these are.
pub(crate) fn run_neighbours(runner: &mut Runner<'_, '_>, steps: &[Step]) -> Result<usize> {
    if !matches!(runner.route, Route::Local) {
        let state = Effect::Other("earlier statements are kept");
        let attempt =
            &mut |runner: &mut Runner<'_, '_>, limit| run_replicated(runner, &steps[0], limit);
        return long::run_short(runner, &steps[..1], state, attempt).map(|()| 1);
    }
    if super::index::build_online(runner, steps)? {
        return Ok(1);
    }
    let is_local = |step: &&Step| {
        step.rebuild.is_none()
            && replicated::begins_unit(runner.job.conn(), step).is_ok_and(|begins| !begins)
            && replicated::written(runner.job.conn(), step).is_ok_and(|table| table.is_none())
    };
    let local = 1 + steps[1..neighbours(steps).max(1)].iter().take_while(is_local).count();
    // A slow subquery is evaluated once the statements before it are committed.
    let is_slow = |at: &usize| subqueries::may_be_slow(runner.job.conn(), steps, *at);
    let count = neighbours(&steps[..local]);
    let first_slow = (0..count).find(is_slow);
    let (mut group, later) = steps.split_at(first_slow.map_or(count, |at| at.max(1)));
    let evaluated;
    if first_slow == Some(0) {
        evaluated = [subqueries::evaluated(runner, &group[0])?];
        group = &evaluated;
    }
    let wanted = write_log::wanted(later);
    if super::crsql::plain_drops::run(runner, group, &wanted)? {
        return Ok(group.len());
    }
    runner.job.turn()?;
    runner.job.pace.stage(Stage::Preparing, 0, 0);
    db::fire_triggers(runner.job.conn(), true)?;
    let dropped = group.iter().filter_map(super::index::dropped_index);
    let large = LargeIndexes::find(runner.job, dropped)?;
    let state = Effect::Other("earlier statements are kept");
    long::run(runner, group, state, &mut |runner, limit| {
        transact(runner, group, (&large, &wanted), limit)
    })?;
    btree::finish_drops(runner.job).map(|()| group.len())
}

/// Runs `group` in one transaction, after which the tables `wanted` are tracked.
fn transact(
    runner: &mut Runner<'_, '_>,
    group: &[Step],
    (large, wanted): (&LargeIndexes, &[(String, Role)]),
    limit: Limit,
) -> Result<Locked> {
    let (migration, options) = (runner.job.migration, runner.job.options);
    let timer = Timer::new(limit, &runner.job.db);
    let (mut running, mut began) = (&group[0], Instant::now());
    let done = runner.transact_drained(None, |conn, ledger| {
        began = Instant::now();
        timer.run(conn, &options.cancel, || {
            locked::apply(conn, ledger, group, &mut |step, ledger| {
                running = step;
                check_drop(conn, (migration, options), ledger, step)?;
                let dropped = super::index::dropped_index(step);
                Ok(dropped
                    .map_or(Ok(()), |name| large.take_entries(conn, migration.id.as_str(), name))?)
            })
        })?;
        ledger.track_writes(conn, wanted)?;
        Ok(ledger.anchor_written(conn, group)?)
    });
    if done.is_err() && timer.has_run_out() {
        capture::take_events();
        settings::restore(runner.job.conn(), &running.statement)?;
        return Ok(Locked::TooLong);
    }
    done.map_err(|error| failure(migration, running, error))?;
    if limit.is_lenient() {
        locked::warn_of_overrun(runner, &group[0], began.elapsed());
    }
    Ok(Locked::Done)
}

/// Runs one statement that writes a replicated table.
fn run_replicated(runner: &mut Runner<'_, '_>, step: &Step, limit: Limit) -> Result<Locked> {
    db::fire_triggers(runner.job.conn(), true)?;
    let (timer, cancel) = (Timer::new(limit, &runner.job.db), &runner.job.options.cancel);
    loop {
        runner.job.turn()?;
        let mut ledger = runner.ledger.clone();
        let done = runner.route.transact(runner.job, &runner.ledger, |conn| {
            timer.run(conn, cancel, || Ok(run_one(conn, &mut ledger, step)?))?;
            ledger.done.push(step.statement.digest.clone());
            ledger.verified = ledger.last_record(conn)?;
            Ok(ledger.save(conn)?)
        });
        if done.is_err() && timer.has_run_out() {
            capture::take_events();
            settings::restore(runner.job.conn(), &step.statement)?;
            return Ok(Locked::TooLong);
        }
        if let Some(done) = done.map_err(|error| failure(runner.job.migration, step, error))? {
            runner.job.pace.after_commit(done, None);
            runner.marks = RowStates::all(runner.job.conn(), &ledger)?;
            runner.ledger = ledger;
            return Ok(Locked::Done);
        }
    }
}
