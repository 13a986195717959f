//! The stage that has [`crate::script::proof`] confirm the copies: when it runs, how it obeys the job's limits, and what
//! follows from its verdict.

use std::sync::Arc;
use std::time::Instant;

use crate::db::{self, beside};
use crate::job::Job;
use crate::job::cancellable::run_cancellable;
use crate::job::error::{Result, RunError, Stop};
use crate::job::monitor;
use crate::job::throttle::Tuning;
use crate::script::analyse::rehearse::place;
use crate::script::cutover::analyse::plan::{CopyPlan, Plan};
use crate::script::cutover::copy::RowFailure;
use crate::script::cutover::index_types::StepId;
use crate::script::cutover::run::Cutover;
use crate::script::cutover::slice::SliceLimit;
use crate::script::cutover::tables::CutoverTables;
use crate::script::ledger::proof::{Outcome, Record};
use crate::script::proof::{Candidate, CopiedTable, Cost, File, Halt, Ids, Proof, Verdict, Watch};

/// How often a snapshot is taken again because the WAL has outgrown its limit meanwhile.
const SNAPSHOTS_MAX: u32 = 3;

/// How one attempt has ended.
enum Attempt {
    Ended(Result<Verdict, Halt>),
    Skipped(String),
    /// The copies never had every write.
    Overtaken,
}

/// Why a snapshot was given up.
const WAL_IS_FULL: Stop = Stop::Window(String::new());

impl Plan {
    /// What the proof hears of the plan. Without a `tables`, that only serves an estimate.
    pub(crate) fn candidate(&self, tables: Option<&CutoverTables<'_>>) -> Candidate {
        let prefix = tables.map_or("", |tables| &tables.prefix);
        let copied = |(at, copy): (usize, &CopyPlan)| CopiedTable {
            table: copy.name.clone(),
            stored_in: format!("{prefix}copy{at}"),
            kept: copy
                .inheritance
                .kept
                .clone()
                .filter(|_| tables.is_some_and(|tables| tables.inherits)),
        };
        let computed = self.operations.iter().filter(|one| self.is_computed(one));
        Candidate {
            copies: self.copies.iter().enumerate().map(copied).collect(),
            left_out_steps: computed.map(|one| one.step.index()).collect(),
        }
    }
}

impl Cutover<'_, '_, '_> {
    /// Forgets a proof that no longer says anything, because the copies must be verified again. A failure stays.
    pub fn outdate_proof(&mut self) -> Result<()> {
        self.update(|state| {
            state.proof.take_if(|record| !state.is_verified && record.outcome != Outcome::Failed);
        })
    }

    /// Whether the verification of rows waits for the outcome of the proof, which makes it needless if it passes.
    pub fn leaves_verification_to_proof(&self) -> bool {
        !self.runner.job.options.sql.no_proof && !self.state().may_lack_writes
    }

    /// Proves the copies, unless this run need not. Returns false if they never had every write.
    ///
    /// # Errors
    /// [`RunError::Unproven`] if they differ, also after the differing rows were computed again.
    pub fn prove(&mut self) -> Result<bool> {
        let (options, began) = (&self.runner.job.options.sql, Instant::now());
        let earlier = self.state().proof.clone().unwrap_or_default();
        if earlier.is_prepared && (options.no_proof || !options.prepare && !options.prove) {
            return Ok(true);
        }
        let (mut record, mut is_settled) = (Record::default(), true);
        if let Some((outcome, reason)) = self.why_not_prove(&earlier)? {
            record =
                Record { exceeded_budget: earlier.exceeded_budget, ..Record::new(outcome, reason) };
        } else {
            self.announce_stage(true)?;
            self.restore_answers()?;
            let written = self.runner.job.pace.bytes_written();
            match self.prove_and_repair(&mut record) {
                Err(RunError::Stopped(stop @ Stop::Budget(_))) => {
                    return Err(self.note_budget(stop, written)?);
                }
                proven => is_settled = proven?,
            }
            self.announce_stage(false)?;
        }
        // Copies that were found wrong stay so until a proof has passed.
        if earlier.outcome == Outcome::Failed && record.outcome != Outcome::Passed && is_settled {
            return Err(self.unproven(earlier.reason));
        }
        record.seconds = began.elapsed().as_secs_f64();
        if record.outcome == Outcome::Passed {
            self.update(|state| state.is_verified = true)?;
        } else if is_settled || options.prepare {
            self.verify_rows()?;
        }
        record.is_prepared = options.prepare && is_settled && record.outcome != Outcome::Skipped;
        let is_unproven = matches!(record.outcome, Outcome::Undecided | Outcome::Skipped);
        if is_unproven && !options.no_proof && (is_settled || options.prepare) {
            self.runner.job.monitor.warn(&format!(
                "the copies are verified, but not proven against the file in one go, because {}; make a backup if the \
                 file drops data",
                record.reason
            ));
        }
        if earlier.outcome != Outcome::Failed || record.outcome == Outcome::Passed {
            self.update(|state| state.proof = Some(record))?;
        }
        Ok(is_settled)
    }

    fn why_not_prove(&self, earlier: &Record) -> Result<Option<(Outcome, String)>> {
        let (options, plan) = (&self.runner.job.options.sql, self.slices.plan);
        let is_over_budget = earlier
            .exceeded_budget
            .zip(options.bytes_written_max)
            .is_some_and(|(then, now)| now <= then);
        let (outcome, reason) = match () {
            () if plan.copies.is_empty() => {
                (Outcome::NotNeeded, "no table is computed from slices")
            }
            () if options.no_proof => (Outcome::Skipped, "--no-proof asks for that"),
            () if is_over_budget => {
                (Outcome::Skipped, "the proof writes more than --bytes-written-max allows")
            }
            () if self.tables.skipped.has_any(self.runner.job.conn())? => {
                (Outcome::Undecided, "rows were skipped, for which the file in one go fails")
            }
            () if self.lacks_answers() && !options.prove && earlier.outcome != Outcome::Failed => (
                Outcome::Undecided,
                "the answers of your functions were lost with an interrupted run, and only --prove asks for them again",
            ),
            () => return Ok(None),
        };
        Ok(Some((outcome, reason.to_owned())))
    }

    /// Remembers a budget that the proof alone exceeds, so that repeating the command ends. Returns the error of the stop.
    fn note_budget(&mut self, stop: Stop, written_before: u64) -> Result<RunError> {
        let budget = self
            .runner
            .job
            .options
            .sql
            .bytes_written_max
            .filter(|budget| written_before < budget / 2);
        if budget.is_some() {
            self.update(|state| state.proof.get_or_insert_default().exceeded_budget = budget)?;
        }
        Ok(RunError::Stopped(stop))
    }

    /// Fills `record` with the outcome. A write that no trigger saw may cause a difference, so the first one is repaired.
    fn prove_and_repair(&mut self, record: &mut Record) -> Result<bool> {
        let (mut is_repaired, mut snapshots) = (false, 0);
        loop {
            // Ids that still differ after their copy was computed whole follow an order that the SQL leaves open.
            let ids = if is_repaired { Ids::MayDiffer } else { Ids::Exact };
            let attempt = match self.attempt(ids, record) {
                Err(RunError::Stopped(stop)) if stop == WAL_IS_FULL => {
                    snapshots += 1;
                    if snapshots < SNAPSHOTS_MAX {
                        continue;
                    }
                    Attempt::Skipped(
                        "the WAL outgrew --wal-bytes-max while the snapshot was copied".to_owned(),
                    )
                }
                attempt => attempt?,
            };
            (record.outcome, record.reason) = match attempt {
                Attempt::Overtaken => {
                    (record.outcome, record.reason) = (
                        Outcome::Undecided,
                        "the application keeps writing what the file reads".to_owned(),
                    );
                    return Ok(false);
                }
                Attempt::Skipped(why) => (Outcome::Skipped, why),
                Attempt::Ended(Ok(Verdict::Equal { keeps_columns: false, .. })) => {
                    return Err(self.slices.disinherit());
                }
                Attempt::Ended(Ok(Verdict::Equal { has_other_ids: true, .. }))
                    if !self.has_open_ids() =>
                {
                    (
                        Outcome::Undecided,
                        "new ids follow another order than in one go; ORDER BY decides it"
                            .to_owned(),
                    )
                }
                Attempt::Ended(Ok(Verdict::Equal { left_out, .. })) => {
                    record.left_out = left_out;
                    self.forget_differences()?;
                    (
                        Outcome::Passed,
                        "the copies equal the result of the file in one go on all rows".to_owned(),
                    )
                }
                Attempt::Ended(Ok(Verdict::Differs { differences, .. })) if !is_repaired => {
                    self.repair(&differences)?;
                    is_repaired = true;
                    continue;
                }
                Attempt::Ended(
                    Ok(Verdict::Differs { doubt: Some(why), .. }) | Err(Halt::Undecided(why)),
                ) => (Outcome::Undecided, why),
                Attempt::Ended(Ok(Verdict::Differs { differences, doubt: None })) => {
                    let reason = self.list_differences(&differences)?;
                    self.announce_stage(false)?;
                    let failed = Record {
                        outcome: Outcome::Failed,
                        reason: reason.clone(),
                        ..record.clone()
                    };
                    self.update(|state| {
                        (state.proof, state.stage) =
                            (Some(failed), crate::script::cutover::Stage::Verifying);
                    })?;
                    return Err(self.unproven(reason));
                }
                Attempt::Ended(Err(Halt::DiskFull)) => (
                    Outcome::Skipped,
                    "the disk is too small for a scratch copy of the tables".to_owned(),
                ),
                Attempt::Ended(Err(Halt::Fails { step, message })) => {
                    return Err(self.name_row(step.into(), message)?);
                }
                Attempt::Ended(Err(Halt::Error(error))) => return Err(error),
            };
            return Ok(true);
        }
    }

    fn has_open_ids(&self) -> bool {
        let assigns = |copy: &CopyPlan| {
            copy.flow.ids != crate::script::cutover::analyse::flow::IdOrigin::Given
                || self.slices.plan.keeps_ids_of(copy)
        };
        self.slices
            .plan
            .copies
            .iter()
            .enumerate()
            .any(|(at, copy)| assigns(copy) && self.state().are_ids_open(at))
    }

    /// Catches up, takes a snapshot, and compares. Adds its cost and its moment to `record`.
    fn attempt(&mut self, ids: Ids, record: &mut Record) -> Result<Attempt> {
        let (tables, slices, watch) = (self.tables, self.slices, Arc::<Watch>::default());
        let file =
            File { steps: slices.steps, equipment: slices.equipment, functions: slices.functions };
        let candidate = slices.plan.candidate(Some(tables));
        db::release_free_memory();
        let prepared = run_cancellable(self.runner.job, &watch.leave, &mut |_| Ok(()), |_| {
            slices.readers.read_long(|live| Ok(Proof::prepare(live, &file, &candidate, &watch)))
        })?;
        let mut proof = match prepared {
            Ok(proof) => proof,
            Err(halt) => return Ok(Attempt::Ended(Err(halt))),
        };
        let cost = proof.cost;
        record.scratch_bytes = cost.scratch_bytes;
        // The application's database and its WAL may be on the same disk.
        let free = db::scratch::free_bytes(&db::scratch::folder()).unwrap_or(u64::MAX);
        let room = free - (free / 8).min(1 << 30);
        if cost.scratch_bytes > room {
            return Ok(Attempt::Skipped(format!(
                "the proof needs about {} bytes of disk, and {free} are free",
                cost.scratch_bytes
            )));
        }
        let is_settled = self.converge(&mut |this| {
            let begun = this.rehearse_switch(&mut |switched| {
                record.rows_before = tables.activity.caught_up(switched)?;
                Ok(proof.begin(switched)?)
            });
            Ok(begun?.is_some())
        })?;
        if !is_settled {
            return Ok(Attempt::Overtaken);
        }
        let ids = if self.has_open_ids() { Ids::MayDiffer } else { ids };
        self.runner.job.pace.stage(monitor::Stage::Comparing, 0, cost.rows);
        let mut supervisor = Supervisor::new(self.runner.job, &watch, cost);
        let decide = |_: &crate::job::progress::ReadProgress<'_>| {
            Ok(proof.decide(&slices.readers, ids, room))
        };
        let verdict = run_cancellable(
            self.runner.job,
            &watch.leave,
            &mut |job| supervisor.look(job),
            decide,
        )?;
        self.runner.job.pace.stage(monitor::Stage::Deriving, 0, 0);
        Ok(Attempt::Ended(verdict))
    }

    /// The error of a file that fails on the snapshot, with its row if slices can find that.
    fn name_row(&mut self, step: StepId, message: String) -> Result<RunError> {
        let (slices, limit) = (self.slices, SliceLimit::default());
        let at = place(slices.migration, &slices.steps[step].statement);
        let (copies, failure) = (
            Vec::from_iter(&slices.plan.copies),
            RowFailure { at, table: String::new(), key: None, message },
        );
        let blame =
            |_: &crate::job::progress::ReadProgress<'_>| slices.blame(&copies, failure, &limit);
        Ok(run_cancellable(self.runner.job, &limit.leave, &mut |_| Ok(()), blame)?.into())
    }

    fn unproven(&self, problem: String) -> RunError {
        RunError::Unproven { migration: self.runner.job.id().to_owned(), problem }
    }

    /// Tells `status` that a stage begins, unless it shows that already.
    pub fn announce_stage(&mut self, is_proving: bool) -> Result<()> {
        let activity = &self.tables.activity;
        let shown = activity.progress(self.runner.job.conn())?;
        if shown.is_proving != is_proving || shown.rows_total > 0 {
            let done = self
                .runner
                .job
                .session
                .transact(|conn| Ok(activity.begin_stage(conn, is_proving)?))?;
            self.runner.job.pace.after_transaction(done, 0);
        }
        Ok(())
    }
}

/// Applies the job's pauses and limits to a running proof, and shows its progress.
struct Supervisor<'w> {
    watch: &'w Watch,
    rows_shown: u64,
    bytes_counted: u64,
    wal_bytes_max: u64,
}

impl<'w> Supervisor<'w> {
    fn new(job: &Job<'_>, watch: &'w Watch, cost: Cost) -> Self {
        // Unless the user has set a limit, a large table may take a large WAL: copying it takes longer.
        let limit = job.pace.tuning().wal_bytes_max;
        let limit = if limit == Tuning::default().wal_bytes_max {
            limit.max(cost.snapshot_bytes / 4)
        } else {
            limit
        };
        let wal_bytes_max = limit.max(wal_bytes(job));
        Self { watch, rows_shown: 0, bytes_counted: job.pace.bytes_written(), wal_bytes_max }
    }

    fn look(&mut self, job: &mut Job<'_>) -> Result<()> {
        let rows = self.watch.rows_done().max(self.rows_shown);
        job.pace.passed(rows - std::mem::replace(&mut self.rows_shown, rows));
        let Some(_paused) = self.watch.hold() else {
            let is_full = wal_bytes(job) > self.wal_bytes_max;
            return if is_full { Err(RunError::Stopped(WAL_IS_FULL)) } else { Ok(()) };
        };
        let bytes = job.pace.bytes_written();
        job.pace.count_bytes(bytes - std::mem::replace(&mut self.bytes_counted, bytes));
        job.wait_while_paused()
    }
}

fn wal_bytes(job: &Job<'_>) -> u64 {
    std::fs::metadata(beside(&job.db, "-wal")).map_or(0, |meta| meta.len())
}

#[cfg(test)]
mod tests;
