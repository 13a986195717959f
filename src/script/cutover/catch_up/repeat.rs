//! Repeats the rounds of catching up: until so few writes are left that the last round can take them, or for `--follow`.

use std::time::{Duration, Instant};

use super::CatchUp;
use super::lag::Lag;
use super::last_round::{Bounds, LAST_IMAGES};
use crate::analyse::doubts::Doubt;
use crate::cutover::state;
use crate::job::awaited::Awaited;
use crate::job::error::Result;
use crate::job::state::lease::Fence;
use crate::runner::Runner;

/// How often all rows are computed again, and how often the switch is tried, before the cut-over gives up.
const WHOLE_ROUNDS_MAX: u32 = 3;
const SWITCHES_MAX: u32 = 100;
/// The rounds without a gain after which a file gives up if it can also run in place.
const VAIN_ROUNDS_MAX: u32 = 8;
/// The time in such rounds after which a file gives up if its rows refer to each other. One round
/// counts for a third of that at most, because it may include a pause.
const VAIN_TIME_MAX: Duration = Duration::from_secs(6);
/// The backlog below which the switch is tried.
const NEARLY_THERE: u64 = 32;
/// After so many rounds that have taken all writes and left as many, the last round may take more.
const STALLS_MAX: u32 = 3;
/// How often a prepared cut-over that follows catches up, and checks for duplicates.
const FOLLOW_EVERY: Duration = Duration::from_millis(20);
const SETTLE_EVERY: Duration = Duration::from_secs(5);

/// Catches up, and makes an `attempt` whenever little is left, until one succeeds. Returns false if it gives up.
pub(crate) fn converge(
    runner: &mut Runner<'_, '_>,
    catch_up: &mut CatchUp<'_>,
    mut attempt: impl FnMut(&mut Runner<'_, '_>, &mut CatchUp<'_>) -> Result<bool>,
) -> Result<bool> {
    let (mut whole_rounds, mut attempts, mut vain_rounds) = (0, 0, 0);
    let (mut lag, start) = (Lag::new(Duration::ZERO), Instant::now());
    let (mut stalls, mut paused) = (0, paused_time(runner));
    let mut vain_time = Duration::ZERO;
    // One write may affect a whole chain of such rows, which no last round has the time for.
    let has_related_rows = catch_up.slices.file().steps.iter().any(|step| {
        step.doubts.iter().any(|doubt| !matches!(doubt, Doubt::Refills(_))) && !step.calls_functions
    });
    while whole_rounds <= WHOLE_ROUNDS_MAX
        && attempts < SWITCHES_MAX
        && vain_rounds < VAIN_ROUNDS_MAX
        && vain_time < VAIN_TIME_MAX
        && !lag.is_hopeless()
    {
        let began = Instant::now();
        let (round, least) = (catch_up.round(runner)?, lag.least());
        whole_rounds += u32::from(round.was_whole);
        vain_rounds += u32::from(runner.has_fallback && round.backlog >= least);
        if has_related_rows && round.backlog >= least {
            vain_time += began.elapsed().min(VAIN_TIME_MAX / 3);
        }
        if round.backlog < least / 2 {
            stalls = 0;
        }
        lag.note_round(&round, start.elapsed());
        let paused_before = std::mem::replace(&mut paused, paused_time(runner));
        lag.note_pause(paused.saturating_sub(paused_before), start.elapsed());
        report_lag(runner, lag.warning(start.elapsed()).as_deref())?;
        // The switch is shortest once further rounds gain nothing.
        let mut left = catch_up.tables.backlog(runner.job.conn())?;
        if left <= NEARLY_THERE || left <= catch_up.last_bounds.images && left * 2 > round.backlog {
            catch_up.tables.unlogged.sweep_indexes(runner.job, catch_up.slices)?;
            catch_up.tables.unlogged.sweep(runner.job)?;
            runner.await_rows()?;
            if attempt(runner, catch_up)? {
                return Ok(true);
            }
            // The application's loop may need any time for its last rows.
            if catch_up.slices.awaited.is_none() {
                lag.note_miss();
            }
            runner.job.pace.gap.finish();
            // The job waits for an application that only writes too much at present.
            attempts += u32::from(left <= LAST_IMAGES);
            left = catch_up.tables.backlog(runner.job.conn())?;
            catch_up.last_bounds = Bounds::USUAL;
        }
        stalls += u32::from(round.took_all && left > LAST_IMAGES.max(round.backlog / 8 * 7));
        if stalls == STALLS_MAX {
            catch_up.last_bounds = Bounds::for_backlog(left, runner.job.pace.lock_max());
            stalls = 0;
        }
    }
    if attempts == SWITCHES_MAX && catch_up.slices.awaited.is_some() {
        return Err(Awaited::overtaken());
    }
    catch_up.lag_cause = lag.cause();
    Ok(false)
}

/// For how long the job has paused, apart from keeping to a rate.
fn paused_time(runner: &Runner<'_, '_>) -> Duration {
    runner.job.pace.paused().saturating_sub(runner.job.pace.throttled())
}

/// Keeps catching up until another run asks for the lease.
pub(crate) fn follow(runner: &mut Runner<'_, '_>, catch_up: &mut CatchUp<'_>) -> Result<()> {
    let mut settled = Instant::now();
    let (mut lag, start) = (Lag::new(Duration::ZERO), Instant::now());
    while runner.job.session.fence()? == Fence::Ours {
        let (began, round) = (Instant::now(), catch_up.round(runner)?);
        if round.was_whole {
            lag = Lag::new(start.elapsed());
        }
        lag.note_round(&round, start.elapsed());
        report_lag(runner, lag.warning(start.elapsed()).as_deref())?;
        if round.backlog > 0
            && settled.elapsed() > SETTLE_EVERY
            && runner.job.commit(None, |conn| catch_up.last_round(conn))?
        {
            settled = Instant::now();
        }
        let until =
            Instant::now() + if round.was_whole { began.elapsed() * 4 } else { Duration::ZERO };
        if round.backlog > LAST_IMAGES && !round.was_whole {
            continue;
        }
        loop {
            runner.job.idle(FOLLOW_EVERY)?;
            if Instant::now() >= until || runner.job.session.fence()? != Fence::Ours {
                break;
            }
        }
    }
    Ok(())
}

/// Gives the `warning` that the copies fall behind once, and keeps it for `status`.
fn report_lag(runner: &mut Runner<'_, '_>, warning: Option<&str>) -> Result<()> {
    if let Some(warning) = warning.filter(|_| !state::of(runner).is_falling_behind) {
        runner.job.monitor.warn(warning);
    }
    runner.job.pace.lag = warning.map(str::to_owned);
    state::update(runner, |state| state.is_falling_behind = warning.is_some())
}
