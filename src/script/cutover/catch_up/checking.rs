//! Runs the [checks](crate::script::cutover::analyse::checks): with all rows at first, and then on slices of the rows that the application writes.
//!
//! If slices cannot decide, or one fails, the checks run with all rows again. A steady writer can make that endless. That
//! check is then given up with a warning, and the next run begins it again.

use std::collections::BTreeSet;
use std::time::Duration;

use parking_lot::Mutex;
use rusqlite::Connection;

use super::last_round::LAST_IMAGES;
use crate::job::cancellable::run_cancellable;
use crate::job::error::{Result, RunError};
use crate::job::progress::ReadProgress;
use crate::job::thresholds::thresholds;
use crate::script::analyse::rehearse::place;
use crate::script::cutover::analyse::checks::Check;
use crate::script::cutover::analyse::flow::{Flow, Selection};
use crate::script::cutover::copy::RowFailure;
use crate::script::cutover::run::Cutover;
use crate::script::cutover::slice::{SliceInput, SliceLimit, SliceRunner};
use crate::script::cutover::tables::CutoverTables;
use crate::script::cutover::tables::rows::RowBuffer;
use crate::script::cutover::tables::write_log::{self, Dirty, SourceLog};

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

/// How far the checks of this run have followed the application. Checks are known by their numbers.
#[derive(Default)]
pub(crate) struct Following(Mutex<State>);

#[derive(Default)]
struct State {
    /// Those that must run with all rows before the switch.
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

impl SliceRunner<'_> {
    /// Runs `check` for the rows that the images of `logs` affect.
    fn judge(
        &self,
        check: &Check,
        logs: &[(&SourceLog<'_>, i64)],
        limit: &SliceLimit,
    ) -> Result<Verdict> {
        let judge_flow = |flow: &Flow| {
            let dirty = self.read_within(limit, |conn| {
                Ok(write_log::dirty(conn, &self.plan.sources, flow, logs)?)
            })?;
            let Dirty::Values(values) = dirty else { return Ok(Verdict::Undecided) };
            for first in (0..values.len()).step_by(thresholds().slice_values) {
                if limit.is_over() {
                    return Ok(Verdict::Undecided);
                }
                let values: RowBuffer =
                    values.iter().skip(first).take(thresholds().slice_values).collect();
                self.compute(
                    SliceInput::Check(check, flow, Selection::Values, &values),
                    false,
                    limit,
                )?;
            }
            Ok(Verdict::Passed)
        };
        for flow in &check.flows {
            match judge_flow(flow) {
                Ok(Verdict::Passed) => {}
                Err(RunError::Statement { .. }) => return Ok(Verdict::Failed),
                Err(error) if limit.has_caused(&error) => return Ok(Verdict::Undecided),
                other => return other,
            }
        }
        Ok(Verdict::Passed)
    }

    /// Runs all checks with all rows.
    fn check_whole(&self, limit: &SliceLimit) -> Result<()> {
        let (at, message) = match self.compute(SliceInput::AllChecks, false, limit) {
            Err(RunError::Statement { at, problem }) => (at, problem),
            slice => return slice.map(drop),
        };
        let (mut failure, none) =
            (RowFailure { at, table: String::new(), key: None, message }, RowBuffer::default());
        for (check, flow) in
            self.plan.checks().flat_map(|check| check.flows.iter().map(move |flow| (check, flow)))
        {
            let compute = |flow: &Flow, selection: Selection<'_>| {
                self.compute(SliceInput::Check(check, flow, selection, &none), false, limit)
            };
            if self.name_row(flow, &compute, &mut failure)? {
                break;
            }
        }
        Err(failure.into())
    }
}

impl CutoverTables<'_> {
    /// The checks that are neither due nor given up.
    fn followed_checks<'s>(&self, slices: &SliceRunner<'s>) -> Vec<(usize, &'s Check)> {
        let state = self.checks.0.lock();
        let is_followed =
            |(n, _): &(usize, &Check)| !state.due.contains(n) && !state.given_up.contains(n);
        slices.plan.checks().enumerate().filter(is_followed).collect()
    }

    /// Whether the checks pass with the last writes. Only under the write lock.
    pub fn passes_checks(&self, conn: &Connection, slices: &SliceRunner<'_>) -> Result<bool> {
        let checks = self.followed_checks(slices);
        if !self.checks.0.lock().due.is_empty() {
            return Ok(false);
        }
        let mut logs = Vec::new();
        for log in self.logs.iter().filter(|_| !checks.is_empty()) {
            logs.extend(log.last_of_first(conn, LAST_IMAGES)?.map(|last| (log, last)));
        }
        let limit = SliceLimit::within(LAST_TIME);
        for (n, check) in checks.into_iter().filter(|_| !logs.is_empty()) {
            if slices.judge(check, &logs, &limit)? != Verdict::Passed {
                let mut state = self.checks.0.lock();
                (state.delays, state.delaying) = (state.delays + 1, n);
                return Ok(false);
            }
        }
        Ok(true)
    }
}

impl Cutover<'_, '_, '_> {
    /// Runs the checks with all rows, unless an earlier run has and they have followed every write since.
    pub fn check_first(&mut self) -> Result<()> {
        let count = self.slices.plan.checks().count();
        if count == 0 || self.state().has_asserted {
            Ok(())
        } else if self.state().is_verified {
            // The writes that are in the logs would make them due again.
            self.tables.checks.0.lock().due.extend(0..count);
            Ok(())
        } else {
            self.check_whole()
        }
    }

    fn check_whole(&mut self) -> Result<()> {
        let (slices, limit) = (self.slices, SliceLimit::default());
        let check = |_: &ReadProgress<'_>| slices.check_whole(&limit);
        run_cancellable(self.runner.job, &limit.leave, &mut |_| Ok(()), check)?;
        let follows_all = self.tables.checks.0.lock().given_up.is_empty();
        self.update(|state| state.has_asserted = follows_all)
    }

    /// Runs the checks for the images of a round, before those are removed.
    pub fn check_writes(&mut self, logs: &[(&SourceLog<'_>, i64)]) -> Result<()> {
        for (n, check) in self.tables.followed_checks(self.slices) {
            let verdict = self.slices.judge(check, logs, &SliceLimit::within(ROUND_TIME))?;
            if verdict != Verdict::Passed {
                self.update(|state| state.has_asserted = false)?;
                let mut state = self.tables.checks.0.lock();
                state.due.insert(n);
                state.has_failed |= verdict == Verdict::Failed;
            }
        }
        Ok(())
    }

    /// Repeats the checks that are due, or gives them up. Only after a round that has taken all earlier writes.
    pub fn check_again(&mut self) -> Result<()> {
        let mut state = self.tables.checks.0.lock();
        let mut due = std::mem::take(&mut state.due);
        let is_hopeful = std::mem::take(&mut state.has_failed) || !state.has_just_repeated;
        let repeats = !due.is_empty() && is_hopeful && state.repeats < REPEATS_MAX;
        state.has_just_repeated = repeats;
        if repeats {
            state.repeats += 1;
            drop(state);
            return self.check_whole();
        }
        if state.delays > DELAYS_MAX {
            state.delays = 0;
            due.insert(state.delaying);
        }
        let is_first = state.given_up.is_empty();
        state.given_up.extend(&due);
        drop(state);
        let Some(check) = due.first().and_then(|n| self.slices.plan.checks().nth(*n)) else {
            return Ok(());
        };
        if is_first && !self.runner.job.options.sql.prepare {
            let step = &self.slices.steps[self.slices.plan.operations[check.operation].step];
            self.runner.job.monitor.warn(&format!(
                "{}: the copies cannot show whether this statement fails, so it has run with all rows shortly before the \
                 switch; if it is a check, it does not see the application's last writes",
                place(self.slices.migration, &step.statement)
            ));
        }
        self.update(|state| state.has_asserted = false)
    }
}
