//! Runs the [checks](crate::cutover::analyse::checks): with all rows at first, and then on slices of the rows that the application writes.
//!
//! If slices cannot decide, or one fails, the checks run with all rows again. A steady writer can make that endless. That
//! check is then given up with a warning, and the next run begins it again.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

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
use crate::cutover::tables::write_log::{self, Dirty, Images, NoVeto, SourceLog};
use crate::job::error::{Result, RunError};
use crate::job::thresholds::thresholds;
use crate::job::throttle::SystemClock;
use crate::runner::Runner;

/// How long the slices of one check may take in a round, and those of all checks under the lock.
const ROUND_TIME: Duration = Duration::from_secs(2);
const LAST_TIME: Duration = Duration::from_millis(20);
/// How often one run repeats the checks with all rows, and how often they may keep it from switching.
const REPEATS_MAX: u32 = 3;
const DELAYS_MAX: u32 = 20;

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
    given_up: BTreeSet<usize>,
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
            given_up: BTreeSet::new(),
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

    fn run_with_all_rows(&self, runner: &mut Runner<'_, '_>) -> Result<()> {
        pace::read_long(runner.job, |limit| check_whole(self.slices, limit))?;
        let checks = if self.given_up.is_empty() { Work::Done } else { Work::Due };
        state::update(runner, |state| state.checks = checks)
    }

    /// The checks that are neither due nor given up.
    fn followed(&self) -> Vec<(usize, &'c Check)> {
        let all = self.slices.plan.checks().enumerate();
        all.filter(|(n, _)| !self.due.contains(n) && !self.given_up.contains(n)).collect()
    }

    /// Runs the checks for the images of a round, before those are removed.
    pub(super) fn check_writes(
        &mut self,
        runner: &mut Runner<'_, '_>,
        images: &[Images<'_>],
    ) -> Result<()> {
        for (n, check) in self.followed() {
            let limit = SliceLimit::within(ROUND_TIME, Arc::new(SystemClock::new()));
            let verdict = judge(self.slices, check, images, &limit)?;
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
            if judge(self.slices, check, &images, &limit)? != Verdict::Passed {
                (self.delays, self.delaying) = (self.delays + 1, n);
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Repeats the checks that are due, or gives them up. Call it only after a round that has taken all earlier writes.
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
        let is_first = self.given_up.is_empty();
        self.given_up.extend(&due);
        let Some(check) = due.first().and_then(|n| self.slices.plan.checks().nth(*n)) else {
            return Ok(());
        };
        if is_first && !runner.job.options.sql.prepare {
            let step = self.slices.plan.operations[check.operation].step;
            runner.job.monitor.warn(&format!(
                "{}: the copies cannot show whether this statement fails, so it has run with all rows shortly before the \
                 switch; if it is a check, it does not see the application's last writes",
                self.slices.file().place(step)
            ));
        }
        state::update(runner, |state| state.checks = Work::Due)
    }
}

/// Runs `check` for the rows that the images of `logs` affect.
fn judge(
    slices: &SliceRunner<'_>,
    check: &Check,
    logs: &[Images<'_>],
    limit: &SliceLimit,
) -> Result<Verdict> {
    let judge_flow = |flow: &Flow| -> Result<Verdict> {
        let dirty = slices.read_within(limit, |conn| {
            Ok(write_log::dirty(conn, &slices.plan.sources, flow, logs, &NoVeto::default())?)
        })?;
        let Dirty::Values(values) = dirty else { return Ok(Verdict::Undecided) };
        for values in values.chunks(thresholds().slice_values) {
            if limit.is_over() {
                return Ok(Verdict::Undecided);
            }

            slices.compute(SliceInput::Check(check, flow, Selection::Values, &values), limit)?;
        }
        Ok(Verdict::Passed)
    };
    for flow in &check.flows {
        match judge_flow(flow) {
            Ok(Verdict::Passed) => {}
            Err(error) if error.is_of_statement() => return Ok(Verdict::Failed),
            Err(error) if limit.has_caused(&error) => return Ok(Verdict::Undecided),
            other => return other,
        }
    }
    Ok(Verdict::Passed)
}

/// Runs all checks with all rows.
fn check_whole(slices: &SliceRunner<'_>, limit: &SliceLimit) -> Result<()> {
    let (at, message) = match slices.compute(SliceInput::AllChecks, limit) {
        Err(RunError::Statement { at, problem }) => (at, problem),
        slice => return slice.map(drop),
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
