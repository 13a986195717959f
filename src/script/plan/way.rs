//! Adds to a plan what follows from the way in which the file runs: the locks, and what the application sees.

use std::time::Duration;

use rusqlite::Connection;

use super::repeated_scans;
use crate::analyse::rehearse::{Step, place};
use crate::check::intermediate_states;
use crate::connection::Equipment;
use crate::cutover::Survey;
use crate::in_place::rewrites;
use crate::job::btree::Method;
use crate::job::error::{Result, RunError};
use crate::job::options::RunOptions;
use crate::job::report::planned::ScriptPlan;
use crate::job::trial::with_margin;
use crate::locked;
use crate::locked::estimate::ratio;
use crate::locked::long::LongLock;
use crate::migration::Migration;
use crate::runner::replicated;
use crate::warning::Concern;
use crate::way::{Decision, Reason};

/// If copies are computed in parts, their proof has about this share of that work.
const PROOF_SHARE: f64 = 0.5;

/// A file whose statements have been tried on the sample.
pub(super) struct Tried<'t> {
    pub conn: &'t Connection,
    pub migration: &'t Migration,
    pub steps: &'t [Step],
    pub options: &'t RunOptions,
    pub equipment: &'t Equipment,
    /// How long its changes of the schema take on empty tables.
    pub on_empty_tables: Duration,
    pub is_own_fill: bool,
}

impl Tried<'_> {
    /// Corrects `plan`, which describes a run in place, for `decision`. Fails if `run` would refuse the lock. `in_parts`
    /// has the seconds of each statement if its copies are computed in parts, and placed as pages.
    pub fn describe(
        &self,
        decision: &Decision,
        in_parts: &[f64],
        plan: &mut ScriptPlan,
    ) -> Result<()> {
        plan.way = decision.way().to_string();
        plan.way_line = decision.reason().line;
        plan.way_reason.clone_from(&decision.reason().text);
        match decision {
            Decision::InPlace { .. } | Decision::Maintenance { .. } => self.in_place(plan)?,
            Decision::CutOver { survey, .. } => {
                self.cut_over(survey, in_parts, plan);
                // A reversible file keeps its former tables.
                if !self.options.sql.reversible {
                    let bytes = super::written::by_clearing(self.conn, self.steps, survey)?;
                    plan.bytes_written += bytes;
                    plan.bytes_written_beside_writers += bytes;
                }
            }
            Decision::LongSwitch { reason, .. }
            | Decision::Locked { reason }
            | Decision::Unplanned { reason } => self.locked(reason, plan)?,
        }
        repeated_scans::add(
            self.conn,
            (self.steps, decision.way()),
            (self.equipment, self.options),
            plan,
        )?;
        if plan.switch_seconds.is_none() || !plan.copies.is_empty() {
            self.throttle(plan);
        }
        if self.is_own_fill {
            let batch = Duration::from_millis(self.options.tuning.hold_ms);
            plan.switch_seconds = Some((self.on_empty_tables + batch).as_secs_f64());
        }
        let mut indexes = plan.statements.iter().filter_map(|one| one.index_ways.as_ref());
        if !plan.copies.is_empty() || indexes.any(|ways| ways.is_online) {
            let method = Method::choose(self.conn, &self.options.sql)?;
            plan.index_method = Some(method.name());
            plan.index_method_reason = method.reason();
        }
        Ok(())
    }

    /// Lengthens the statements that `--rows-per-second` or `--bytes-per-second` slows down.
    fn throttle(&self, plan: &mut ScriptPlan) {
        let tuning = &self.options.tuning;
        for one in &mut plan.statements {
            let of_rows = tuning.rows_per_second.map(|rate| ratio(one.rows_matching, rate));
            let of_bytes = tuning.bytes_per_second.map(|rate| ratio(one.bytes_written, rate));
            let seconds = of_rows.into_iter().chain(of_bytes).fold(one.seconds, f64::max);
            plan.seconds += seconds - one.seconds;
            one.seconds = seconds;
        }
    }

    fn in_place(&self, plan: &mut ScriptPlan) -> Result<()> {
        plan.warnings.extend(intermediate_states(self.steps));
        // The review warns of maintenance.
        let is_other = |at: usize| self.steps[at].upkeep().is_none();
        let long = LongLock::find(self.conn, self.steps, self.options, &is_other)?;
        plan.warnings.extend(long.map(|long| long.warning(self.steps)));
        for step in self.steps.iter().filter(|_| !self.options.follows_rows()) {
            if replicated::written(self.conn, step)?.is_none() {
                plan.warnings.extend(rewrites::warning(self.migration, step));
            }
        }
        Ok(())
    }

    fn cut_over(&self, survey: &Survey, in_parts: &[f64], plan: &mut ScriptPlan) {
        if survey.plan.is_trivial() {
            let inside =
                self.steps.iter().zip(&plan.statements).filter(|(step, _)| step.upkeep().is_none());
            let seconds = inside.map(|(_, one)| one.seconds).sum();
            self.at_one_moment(plan, seconds, false);
            return;
        }
        // In the switch the statements run on empty tables, after one last batch of catching up.
        let batch = Duration::from_millis(self.options.tuning.hold_ms);
        self.at_one_moment(plan, (self.on_empty_tables + batch).as_secs_f64(), true);
        let cost = (!self.options.sql.no_proof)
            .then(|| survey.proof_cost(self.conn, self.steps, self.equipment, self.options));
        if let Some(cost) = cost.flatten().map(|cost| cost.for_copies_of(plan.bytes_written)) {
            (plan.proof_seconds, plan.proof_bytes) =
                (Some(cost.seconds()), Some(cost.scratch_bytes));
            plan.seconds += cost.seconds();
            plan.bytes_written += cost.bytes_written();
            plan.bytes_written_beside_writers += cost.bytes_written();
        }
        // The tables may not exist before earlier files have run.
        if survey.plan.copies.iter().any(|copy| copy.kept.is_none())
            && let Ok(why) = survey.why_rows(self.conn, self.steps, self.migration, self.options)
        {
            plan.copy_method = Some(if why.is_some() { "rows" } else { "pages" });
            plan.copy_method_reason = why;
            if why.is_none() && cost.flatten().is_some_and(|cost| cost.is_in_parts) {
                let mut proof = 0.0;
                for (one, seconds) in plan.statements.iter_mut().zip(in_parts) {
                    let own = if one.is_upkeep { 0.0 } else { seconds * PROOF_SHARE };
                    (one.seconds, proof) = (seconds - own, proof + own);
                }
                plan.proof_seconds = Some(proof);
                plan.seconds = in_parts.iter().sum();
            }
        }
        plan.tables_changed_in_switch =
            survey.plan.narrowed_tables().into_iter().map(str::to_owned).collect();
        for copy in &survey.plan.copies {
            let names = if copy.kept.is_some() { &mut plan.kept_tables } else { &mut plan.copies };
            names.push(copy.name.to_string());
        }
        for fragility in survey.plan.list_fragilities(self.conn) {
            let Some(step) = self.steps.get(fragility.step.index()) else { continue };
            let remedy = "run it while those tables are not written, or allow the locked way with --max-lock";
            let line = step.statement.line;
            plan.warnings.push(fragility.concern.warning(line, fragility.message, remedy));
        }
    }

    fn locked(&self, reason: &Reason, plan: &mut ScriptPlan) -> Result<()> {
        let Some(step) = self.steps.get(reason.position_in(self.steps)) else { return Ok(()) };
        let needed = locked::estimate(self.conn, self.steps)?;
        let allow = format!(
            "allow a pause of the application's writes with --max-lock {}",
            with_margin(needed)
        );
        if self
            .options
            .sql
            .max_lock
            .is_some_and(|limit| !locked::is_worth_trying(self.steps, needed, limit))
        {
            let at = place(self.migration, &step.statement);
            return Err(RunError::Blocked { at, problem: format!("{}; {allow}", reason.text) });
        }
        self.at_one_moment(plan, needed.as_secs_f64(), false);
        let message = format!("the whole file runs under the write lock, because {}", reason.text);
        let remedy = format!("{allow}, or run it while the application is stopped");
        plan.warnings.push(Concern::BlocksWriters.warning(step.statement.line, message, remedy));
        Ok(())
    }

    /// Records that the file takes effect in one transaction of `seconds`, for which its rows may be `computed_before`.
    fn at_one_moment(&self, plan: &mut ScriptPlan, seconds: f64, computed_before: bool) {
        (plan.switch_seconds, plan.lock_seconds) = (Some(seconds), seconds);
        for (step, one) in self.steps.iter().zip(&mut plan.statements) {
            if step.upkeep().is_some() {
                plan.lock_seconds = plan.lock_seconds.max(one.lock_seconds);
                continue;
            }
            (one.lock_seconds, one.evaluated_whole) = (one.lock_seconds.min(seconds), None);
            one.index_ways.iter_mut().for_each(|ways| ways.is_online = computed_before);
        }
    }
}
