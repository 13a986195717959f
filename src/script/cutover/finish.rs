//! The last stage: catches up until the switch succeeds, or keeps a prepared cut-over current.

use std::time::{Duration, Instant};

use super::catch_up::last_round::LAST_IMAGES;
use super::run::{Around, Cutover, Outcome};
use super::state::Stage;
use crate::job::error::{Result, RunError, Stop};
use crate::job::monitor;
use crate::job::state::lease::Fence;

/// How often all rows are computed again, and how often the switch is tried, before the cut-over gives up.
const WHOLE_ROUNDS_MAX: u32 = 3;
const SWITCHES_MAX: u32 = 100;
/// The backlog below which the switch is tried.
const NEARLY_THERE: u64 = 32;
/// For how long the backlog must grow before that is reported.
const FALLING: Duration = Duration::from_secs(5);
/// How often a prepared cut-over that follows catches up, and checks for duplicates.
const FOLLOW_EVERY: Duration = Duration::from_millis(20);
const SETTLE_EVERY: Duration = Duration::from_secs(5);

impl Cutover<'_, '_, '_> {
    /// Catches up until the switch succeeds; or, for `--prepare`, until it would.
    pub fn finish(&mut self, around: Option<Around<'_>>) -> Result<Outcome> {
        let prepares = self.runner.job.options.sql.prepare && around.is_none();
        if self.is_staged() && !prepares && around.is_none() {
            return Err(RunError::Stopped(Stop::Stage(
                "--stage stops before the switch".to_owned(),
            )));
        }
        if self.state().stage != Stage::Prepared || !prepares {
            self.enter(Stage::CatchingUp)?;
        }
        self.runner.job.pace.stage(monitor::Stage::Deriving, 0, 0);
        if prepares {
            self.build_helpers()?;
        }
        let mut is_settled = true;
        while !self.state().is_distinct && is_settled {
            let has_all = self.search_duplicates()?;
            self.update(|state| state.is_distinct = has_all)?;
            is_settled = has_all || self.converge(&mut Self::settle)?;
        }
        if is_settled {
            is_settled = self.prove()?;
        } else if prepares {
            self.verify_rows()?;
        }
        if self.state().stage == Stage::Verifying {
            self.enter(Stage::CatchingUp)?;
        }
        if prepares {
            return Err(self.stay_prepared()?);
        }
        let is_switched = is_settled && self.converge(&mut |this| this.switch(around))?;
        Ok(if is_switched { Outcome::Switched } else { Outcome::Overtaken })
    }

    /// Catches up, and makes an `attempt` whenever little is left, until one succeeds. Returns false if it gives up.
    pub fn converge(&mut self, attempt: &mut dyn FnMut(&mut Self) -> Result<bool>) -> Result<bool> {
        let (mut whole_rounds, mut attempts) = (0, 0);
        let mut least = (u64::MAX, Instant::now());
        while whole_rounds <= WHOLE_ROUNDS_MAX && attempts < SWITCHES_MAX {
            let round = self.round()?;
            whole_rounds += u32::from(round.was_whole);
            if round.backlog < least.0 || round.backlog <= LAST_IMAGES {
                least = (round.backlog, Instant::now());
            }
            self.report_falling(least.1.elapsed() > FALLING)?;
            // The switch is shortest once further rounds gain nothing.
            let left = self.tables.backlog(self.runner.job.conn())?;
            if left <= NEARLY_THERE || left <= LAST_IMAGES && left * 2 > round.backlog {
                if attempt(self)? {
                    return Ok(true);
                }
                attempts += 1;
            }
        }
        Ok(false)
    }

    fn report_falling(&mut self, is_falling: bool) -> Result<()> {
        if is_falling && !self.state().is_falling_behind {
            self.runner.job.monitor.warn(
                "the application writes faster than the copy catches up; raise --hold-ms, or let the application write less for a while",
            );
        }
        self.update(|state| state.is_falling_behind = is_falling)
    }

    /// Takes every write into the copies, and fails for a row that the file would refuse now.
    fn settle(&mut self) -> Result<bool> {
        let (tables, slices, skips) =
            (self.tables, self.slices, self.runner.job.options.sql.skip_errors);
        self.paced(|conn| tables.settle(conn, slices, skips))
    }

    /// Records that only the switch is left, and follows if that is asked for. Returns why the job stops.
    fn stay_prepared(&mut self) -> Result<RunError> {
        let mut seconds = None;
        self.save_answers()?;
        // A file that cannot catch up is prepared all the same: the operator may stop the application first.
        self.converge(&mut |this| {
            seconds = this.rehearse_switch(&mut |_| Ok(()))?;
            Ok(seconds.is_some())
        })?;
        let filled = self.tables.filled(self.runner.job.conn())?;
        self.update(|state| {
            (state.stage, state.switch_seconds, state.filled) = (Stage::Prepared, seconds, filled);
        })?;
        if self.runner.job.options.follow {
            self.runner.job.monitor.note("prepared: catching up until `dotfill run` switches");
            self.runner.job.pace.stage(monitor::Stage::Following, 0, 0);
            self.follow()?;
        }
        Ok(RunError::Stopped(Stop::Stage(
            "prepared: the same command without --prepare switches".to_owned(),
        )))
    }

    /// Keeps catching up until another run asks for the lease.
    fn follow(&mut self) -> Result<()> {
        let (mut settled, mut least) = (Instant::now(), (u64::MAX, Instant::now()));
        while self.runner.job.session.fence()? == Fence::Ours {
            let (began, round) = (Instant::now(), self.round()?);
            if round.backlog < least.0 || round.backlog <= LAST_IMAGES || round.was_whole {
                least = (round.backlog, Instant::now());
            }
            self.report_falling(least.1.elapsed() > FALLING)?;
            if round.backlog > 0 && settled.elapsed() > SETTLE_EVERY && self.settle()? {
                settled = Instant::now();
            }
            let until =
                Instant::now() + if round.was_whole { began.elapsed() * 4 } else { Duration::ZERO };
            if round.backlog > LAST_IMAGES && !round.was_whole {
                continue;
            }
            loop {
                self.runner.job.idle(FOLLOW_EVERY)?;
                if Instant::now() >= until || self.runner.job.session.fence()? != Fence::Ours {
                    break;
                }
            }
        }
        Ok(())
    }
}
