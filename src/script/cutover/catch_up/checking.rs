//! Runs the [checks](crate::cutover::analyse::checks): with all rows at first, and then on slices of the rows that the application writes.
//!
//! If slices cannot decide, or one fails, the checks run with all rows again. A steady writer can make that endless. That
//! check is then left to the switch, which runs it with all rows within `--max-lock`, or is refused.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rusqlite::Connection;

use crate::cutover::analyse::checks::Check;
use crate::cutover::analyse::flow::{Flow, Selection};
use crate::cutover::pace;
use crate::cutover::slice::SliceRunner;
use crate::cutover::slice::blame::name_row;
use crate::cutover::slice::failure::RowFailure;
use crate::cutover::slice::input::{SliceInput, SliceLimit};
use crate::cutover::state::{self, Verification, Work};
use crate::cutover::tables::rows::RowBuffer;
use crate::cutover::tables::write_log::{Dirty, Images, NoVeto, SourceLog};
use crate::job::diagnosis::{Class, Effect, Kind};
use crate::job::error::{Result, RunError};
use crate::job::thresholds::thresholds;
use crate::job::throttle::SystemClock;
use crate::job::trial::with_margin;
use crate::runner::Runner;

/// How long the slices of one check may take in a round, and those of all checks under the lock.
const ROUND_TIME: Duration = Duration::from_secs(2);
const LAST_TIME: Duration = Duration::from_millis(20);
/// How often one run repeats the checks with all rows, and how often they may keep it from switching.
const REPEATS_MAX: u32 = 3;
const DELAYS_MAX: u32 = 20;
/// How often the checks may return from the switch to the rounds, where a quiet moment lets them pass.
const RETURNS_MAX: u32 = 2;

/// What the slices say of some writes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Passed,
    Failed,
    Undecided,
}

/// Runs the checks, and knows how far they have followed the application. A check is known by its place in the plan.
pub(crate) struct Checker<'c> {
    slices: &'c SliceRunner<'c>,
    /// The checks that must run with all rows before the switch.
    due: BTreeSet<usize>,
    has_failed: bool,
    /// The checks that the switch must run with all rows.
    left_to_switch: BTreeSet<usize>,
    /// The operations of the checks for which a probe has had a row. Slices cannot decide those.
    with_probed_rows: BTreeSet<usize>,
    /// One for each flow of each check.
    no_vetoes: Vec<Vec<NoVeto>>,
    returns: u32,
    whole_time: Duration,
    repeats: u32,
    /// Whether the last round has ended with a repeat.
    has_just_repeated: bool,
    /// How often a check has not passed under the lock, and which one last.
    delays: u32,
    delaying: usize,
}

impl<'c> Checker<'c> {
    /// Runs the checks with all rows, unless an earlier run has and they have followed every write since.
    pub fn start(runner: &mut Runner<'_, '_>, slices: &'c SliceRunner<'c>) -> Result<Self> {
        let mut checker = Self {
            slices,
            due: BTreeSet::new(),
            has_failed: false,
            left_to_switch: BTreeSet::new(),
            with_probed_rows: BTreeSet::new(),
            no_vetoes: unknown_vetoes(slices),
            returns: 0,
            whole_time: Duration::ZERO,
            repeats: 0,
            has_just_repeated: false,
            delays: 0,
            delaying: 0,
        };
        let (count, state) = (slices.plan.checks().count(), state::of(runner));
        if count > 0 && state.checks == Work::Due {
            if state.verification == Verification::Done {
                // They wait for the first round, because the writes that are in the logs would make them due again.
                checker.due.extend(0..count);
            } else {
                checker.run_with_all_rows(runner)?;
            }
        }
        Ok(checker)
    }

    fn run_with_all_rows(&mut self, runner: &mut Runner<'_, '_>) -> Result<()> {
        let slices = self.slices;
        // A check that was due has missed some images.
        self.no_vetoes = unknown_vetoes(slices);
        (self.with_probed_rows, self.whole_time) = pace::read_long(runner.job, |limit| {
            let began = Instant::now();
            check_whole(slices, limit).map(|probed| (probed, began.elapsed()))
        })?;
        let is_followed = self.left_to_switch.is_empty() && self.with_probed_rows.is_empty();
        let checks = if is_followed { Work::Done } else { Work::Due };
        state::update(runner, |state| state.checks = checks)
    }

    /// How long all checks have last taken with all rows.
    pub(super) fn whole_time(&self) -> Duration {
        self.whole_time
    }

    pub(super) fn fits_into_switch(&self, max_lock: Duration) -> bool {
        self.whole_time <= max_lock.max(LAST_TIME)
    }

    /// Whether a probe of `check` has had a row, so that slices cannot decide it.
    pub(super) fn has_probed_rows(&self, check: &Check) -> bool {
        self.with_probed_rows.contains(&check.operation)
    }

    /// The checks that are neither due nor left to the switch.
    fn followed(&self) -> Vec<(usize, &'c Check)> {
        let all = self.slices.plan.checks().enumerate();
        all.filter(|(n, _)| !self.due.contains(n) && !self.left_to_switch.contains(n)).collect()
    }

    /// As [`judge`], unless the images concern a check that slices cannot decide.
    fn judge(
        &self,
        n: usize,
        check: &Check,
        logs: &[Images<'_>],
        limit: &SliceLimit,
    ) -> Result<Verdict> {
        let is_read = |images: &Images<'_>| check.sources.contains(&images.log.number);
        if self.has_probed_rows(check) && logs.iter().any(is_read) {
            return Ok(Verdict::Undecided);
        }
        judge(self.slices, check, &self.no_vetoes[n], logs, limit)
    }

    /// Runs the checks for the images of a round, before those are removed.
    pub(super) fn check_writes(
        &mut self,
        runner: &mut Runner<'_, '_>,
        images: &[Images<'_>],
    ) -> Result<()> {
        for (n, check) in self.followed() {
            let limit = SliceLimit::within(ROUND_TIME, Arc::new(SystemClock::new()));
            let verdict = self.judge(n, check, images, &limit)?;
            if verdict != Verdict::Passed {
                state::update(runner, |state| state.checks = Work::Due)?;
                self.due.insert(n);
                self.has_failed |= verdict == Verdict::Failed;
            }
        }
        Ok(())
    }

    /// Whether the checks pass with the last writes. The caller must hold the write lock.
    pub(super) fn passes_last_writes(
        &mut self,
        conn: &Connection,
        logs: &[SourceLog<'_>],
        images_max: u64,
    ) -> Result<bool> {
        if !self.due.is_empty() {
            return Ok(false);
        }
        let (checks, mut images) = (self.followed(), Vec::new());
        for log in logs.iter().filter(|_| !checks.is_empty()) {
            images.extend(log.first_images(conn, images_max)?);
        }
        let limit = SliceLimit::within(LAST_TIME, Arc::new(SystemClock::new()));
        for (n, check) in checks.into_iter().filter(|_| !images.is_empty()) {
            if self.judge(n, check, &images, &limit)? != Verdict::Passed {
                (self.delays, self.delaying) = (self.delays + 1, n);
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Whether the checks that are left to the switch pass. The caller must hold the write lock.
    ///
    /// # Errors
    /// If they have not passed several times.
    pub(super) fn passes_whole_under_lock(&mut self, max_lock: Duration) -> Result<bool> {
        let Some(check) =
            self.left_to_switch.first().and_then(|n| self.slices.plan.checks().nth(*n))
        else {
            return Ok(true);
        };
        let time = max_lock.max(LAST_TIME);
        if self.fits_into_switch(max_lock) {
            let limit = SliceLimit::within(time, Arc::new(SystemClock::new()));
            match self.slices.compute(SliceInput::AllChecks, &limit) {
                Ok(_) => return Ok(true),
                // The next round names the row.
                Err(error) if error.is_of_statement() || limit.has_caused(&error) => {}
                Err(error) => return Err(error),
            }
        }
        if self.returns == RETURNS_MAX {
            let at = self.slices.file().place(self.slices.plan.operations[check.operation].step);
            let cause = "only all rows together show whether this statement fails, and the application keeps writing them";
            let remedy = format!(
                "allow a pause of the application's writes with --max-lock {}, or repeat the command while the \
                 application writes nothing",
                with_margin(self.whole_time.max(time))
            );
            let blocked = Class::Blocked.diagnose(at, cause, remedy);
            return Err(blocked.of_kind(Kind::Lock).with_effect(Effect::Unchanged).into());
        }
        self.due.append(&mut self.left_to_switch);
        (self.returns, self.repeats, self.has_failed) = (self.returns + 1, 0, true);
        Ok(false)
    }

    /// Repeats the checks that are due, or leaves them to the switch. Call it only after a round that has taken all earlier writes.
    pub(super) fn repeat_due(&mut self, runner: &mut Runner<'_, '_>) -> Result<()> {
        let mut due = std::mem::take(&mut self.due);
        let is_hopeful = std::mem::take(&mut self.has_failed) || !self.has_just_repeated;
        let repeats = !due.is_empty() && is_hopeful && self.repeats < REPEATS_MAX;
        self.has_just_repeated = repeats;
        if repeats {
            self.repeats += 1;
            return self.run_with_all_rows(runner);
        }
        if self.delays > DELAYS_MAX {
            self.delays = 0;
            due.insert(self.delaying);
        }
        if due.is_empty() {
            return Ok(());
        }
        self.left_to_switch.extend(due);
        state::update(runner, |state| state.checks = Work::Due)
    }
}

fn unknown_vetoes(slices: &SliceRunner<'_>) -> Vec<Vec<NoVeto>> {
    let of_check = |check: &Check| check.flows.iter().map(|_| NoVeto::default()).collect();
    slices.plan.checks().map(of_check).collect()
}

/// Runs `check` for the rows that the images of `logs` affect.
fn judge(
    slices: &SliceRunner<'_>,
    check: &Check,
    no_vetoes: &[NoVeto],
    logs: &[Images<'_>],
    limit: &SliceLimit,
) -> Result<Verdict> {
    let judge_flow = |flow: &Flow, no_veto: &NoVeto| -> Result<Verdict> {
        let dirty = slices.find_dirty(flow, no_veto, logs, limit)?;
        let Dirty::Values(values) = dirty else { return Ok(Verdict::Undecided) };
        for values in values.chunks(thresholds().slice_values) {
            if limit.is_over() {
                return Ok(Verdict::Undecided);
            }

            let input = SliceInput::Check(check, flow, Selection::Values, &values);
            if !slices.compute(input, limit)?.with_probed_rows.is_empty() {
                return Ok(Verdict::Failed);
            }
        }
        Ok(Verdict::Passed)
    };
    for (flow, no_veto) in check.flows.iter().zip(no_vetoes) {
        match judge_flow(flow, no_veto) {
            Ok(Verdict::Passed) => {}
            Err(error) if error.is_of_statement() => return Ok(Verdict::Failed),
            Err(error) if limit.has_caused(&error) => return Ok(Verdict::Undecided),
            other => return other,
        }
    }
    Ok(Verdict::Passed)
}

/// Runs all checks with all rows. Returns the operations of those for which a probe has a row.
fn check_whole(slices: &SliceRunner<'_>, limit: &SliceLimit) -> Result<BTreeSet<usize>> {
    let (at, message) = match slices.compute(SliceInput::AllChecks, limit) {
        Err(RunError::Statement { at, problem }) => (at, problem),
        slice => return slice.map(|slice| slice.with_probed_rows),
    };
    let (mut failure, none) = (RowFailure::without_row(at, message), RowBuffer::default());
    for (check, flow) in
        slices.plan.checks().flat_map(|check| check.flows.iter().map(move |flow| (check, flow)))
    {
        let compute = |flow: &Flow, selection: Selection<'_>| {
            slices.compute(SliceInput::Check(check, flow, selection, &none), limit)
        };
        if name_row(slices, flow, &compute, &mut failure)? {
            break;
        }
    }
    Err(failure.into())
}
