//! The stage that has [`crate::proof`] confirm the copies: when it runs, how it obeys the job's limits, and what
//! follows from its verdict.

use std::sync::Arc;
use std::time::Instant;

use super::answers::Answers;
use super::supervisor::{Supervisor, WAL_IS_FULL};
use super::{repair, sample};
use crate::cutover::analyse::plan::{CopyPlan, Plan};
use crate::cutover::catch_up::CatchUp;
use crate::cutover::setback::Setback;
use crate::cutover::slice::SliceRunner;
use crate::cutover::slice::blame::find_failing_row;
use crate::cutover::slice::failure::RowFailure;
use crate::cutover::special::{assigned_ids, few_changes, search_index};
use crate::cutover::state::{self, Stage, State, Verification};
use crate::cutover::tables::CutoverTables;
use crate::cutover::tables::activity::ProgressOf;
use crate::cutover::tables::unlogged::Starts;
use crate::cutover::{pace, switch};
use crate::db;
use crate::job::cancellable::run_cancellable;
use crate::job::error::{Result, RunError, Stop};
use crate::job::thresholds::thresholds;
use crate::job::{Job, monitor};
use crate::lineage::index_types::{CopyId, StepId};
use crate::proof::{
    Candidate, CopiedTable, File, Halt, Ids, Measured, Memory, Method, Proof, Resources, Verdict,
    Watch,
};
use crate::runner::Runner;
use crate::runner::unlogged::Start;
use crate::runner::wal_limit::SNAPSHOTS_MAX;
use crate::statement::ledger::proof::{NO_PROOF, Outcome, Record};
use crate::statement::ledger::way::Cause;

const SKIPPED_ROWS: &str = "rows were skipped, for which the file in one go fails";
const OVER_BUDGET: &str = "the proof writes more than --bytes-written-max allows";
const OUTGROWN_WAL: &str = "the WAL outgrew --wal-bytes-max while the snapshot was copied";

/// How one attempt has ended.
enum Attempt {
    Ended(Result<Verdict, Halt>),
    Skipped(String),
    /// The copies never had every write.
    Overtaken,
}

/// What the proof is told of the plan. Without `tables`, that only serves an estimate.
pub(crate) fn candidate(plan: &Plan, tables: Option<&CutoverTables<'_>>) -> Candidate {
    let prefix = tables.map_or("", |tables| &tables.prefix);
    let copied = |(at, copy): (CopyId, &CopyPlan)| CopiedTable {
        table: copy.name.to_string(),
        stored_in: format!("{prefix}copy{at}"),
        kept: tables.and_then(|tables| tables.inherited.kept_columns(copy)),
    };
    let computed = plan.operations.iter().filter(|one| plan.is_computed(one));
    Candidate {
        copies: plan.copies.iter_enumerated().map(copied).collect(),
        left_out_steps: computed.map(|one| one.step.index()).collect(),
        measured: Measured::default(),
    }
}

/// Forgets a proof that no longer says anything, because the copies must be verified again. A failure stays.
pub(crate) fn forget_outdated(runner: &mut Runner<'_, '_>) -> Result<()> {
    state::update(runner, |state| {
        if state.verification != Verification::Done {
            state.proof.take_if(|record| record.outcome != Outcome::Failed);
        }
    })
}

/// Whether the verification of rows waits for the outcome of the proof, which makes it needless if it passes.
pub(crate) fn replaces_verification(runner: &Runner<'_, '_>) -> bool {
    !runner.job.options.sql.no_proof
        && state::of(runner).verification != Verification::MayLackWrites
}

/// Proves the copies, unless `--no-proof` forbids that. Returns false if they never had every write.
///
/// A write without triggers may have followed `--prepare`, so its copies are compared again. If they are right, the result
/// still describes the proof of `--prepare`.
///
/// # Errors
/// [`RunError::Unproven`] if they differ, also after the differing rows were computed again.
/// [`RunError::Blocked`] if a limit prevents the proof.
pub(crate) fn prove(
    runner: &mut Runner<'_, '_>,
    catch_up: &mut CatchUp<'_>,
    answers: &mut Answers<'_>,
    memory: &Memory,
) -> Result<bool> {
    let (options, began) = (&runner.job.options.sql, Instant::now());
    let earlier = state::of(runner).proof.clone().unwrap_or_default();
    if earlier.is_prepared && options.no_proof {
        return catch_up.watch_unlogged_writes(runner.job).map(|()| true);
    }
    let is_outdated =
        answers.is_continued() && state::of(runner).verification == Verification::Done;
    let only_confirms = earlier.is_prepared
        && earlier.outcome == Outcome::Passed
        && !options.prepare
        && !options.prove;
    let (mut record, mut has_caught_up, mut is_repaired) = (Record::default(), true, false);
    if let Some((outcome, reason)) = why_not_prove(runner, catch_up.tables, answers, &earlier)? {
        record =
            Record { exceeded_budget: earlier.exceeded_budget, ..Record::new(outcome, reason) };
    } else {
        state::announce(runner, ProgressOf::Proof)?;
        answers.restore(runner.job)?;
        // The proof remembers a budget that it exceeds.
        runner.job.pace.note_progress();
        let written = runner.job.pace.bytes_written();
        match prove_and_repair(runner, catch_up, memory, &mut record, &mut is_repaired) {
            Err(RunError::Stopped(stop @ Stop::Budget(_))) => {
                return Err(note_budget(runner, stop, written)?);
            }
            proven => has_caught_up = proven?,
        }
        if record.outcome == Outcome::Passed {
            record.seconds = began.elapsed().as_secs_f64();
            record.is_prepared = options.prepare;
            let record = if only_confirms && !is_repaired { earlier } else { record };
            let proven = State {
                verification: Verification::Done,
                proof: Some(record),
                ..state::of(runner).clone()
            };
            return state::store(runner, proven, Some(ProgressOf::Stage)).map(|()| true);
        }
        state::announce(runner, ProgressOf::Stage)?;
    }
    // `verify` would fail after such a switch, which nobody has asked for.
    if runner.ledger.cause() == Some(Cause::Writes) {
        return Ok(false);
    }
    if has_caught_up {
        // Copies that were found wrong stay so until a proof has passed.
        if earlier.outcome == Outcome::Failed {
            return Err(unproven(runner.job, earlier.reason));
        }
        search_index::refuse_unproven_refills(runner.job, catch_up.slices.plan, &record.reason)?;
        if options.prove && !options.prepare && record.outcome != Outcome::NotNeeded {
            return Err(refuse_unproven(catch_up.slices, &record));
        }
        if record.outcome == Outcome::Skipped && !options.no_proof && !options.prepare {
            return Err(refuse_skipped(catch_up.slices, &record.reason));
        }
    }
    record.seconds = began.elapsed().as_secs_f64();
    if has_caught_up || options.prepare {
        if is_outdated && !options.no_proof {
            super::forget_earlier(runner, catch_up, earlier.is_prepared)?;
        }
        catch_up.watch_unlogged_writes(runner.job)?;
        super::verify_rows(runner, catch_up)?;
        has_caught_up = has_caught_up && few_changes::verify(runner, catch_up)?;
    }
    record.is_prepared = options.prepare && has_caught_up && record.outcome != Outcome::Skipped;
    let is_unproven = matches!(record.outcome, Outcome::Undecided | Outcome::Skipped);
    if is_unproven && !options.no_proof && (has_caught_up || options.prepare) {
        let what = if catch_up.tables.copies.is_empty() { "rows to change" } else { "copies" };
        runner.job.monitor.warn(&format!(
            "the {what} are verified, but not proven against the file in one go, because {}; make a backup if the \
             file drops data",
            record.reason
        ));
    }
    if earlier.outcome != Outcome::Failed {
        state::update(runner, |state| state.proof = Some(record))?;
    }
    Ok(has_caught_up)
}

fn why_not_prove(
    runner: &Runner<'_, '_>,
    tables: &CutoverTables<'_>,
    answers: &Answers<'_>,
    earlier: &Record,
) -> Result<Option<(Outcome, String)>> {
    let options = &runner.job.options.sql;
    let is_over_budget = earlier
        .exceeded_budget
        .zip(options.bytes_written_max)
        .is_some_and(|(then, now)| now <= then);
    let (outcome, reason) = match () {
        () if tables.copies.is_empty()
            && tables.candidates.is_unused()
            && tables.row_counts.is_unused() =>
        {
            (Outcome::NotNeeded, "no table is computed from slices")
        }
        () if options.no_proof => (Outcome::Skipped, NO_PROOF),
        () if is_over_budget => (Outcome::Skipped, OVER_BUDGET),
        () if tables.skipped.has_any(runner.job.conn())? => (Outcome::Undecided, SKIPPED_ROWS),
        () if answers.are_lost(state::of(runner))
            && !options.prove
            && earlier.outcome != Outcome::Failed =>
        {
            (
                Outcome::Undecided,
                "the answers of your functions were lost with an interrupted run, and only --prove asks for them again",
            )
        }
        () => return Ok(None),
    };
    Ok(Some((outcome, reason.to_owned())))
}

/// Remembers a budget that the proof alone exceeds, so that repeating the command ends. Returns the error of the stop.
fn note_budget(runner: &mut Runner<'_, '_>, stop: Stop, written_before: u64) -> Result<RunError> {
    let budget =
        runner.job.options.sql.bytes_written_max.filter(|budget| written_before < budget / 2);
    if budget.is_some() {
        state::update(runner, |state| {
            state.proof.get_or_insert_default().exceeded_budget = budget;
        })?;
    }
    Ok(RunError::Stopped(stop))
}

/// Fills `record` with the outcome. A write that no trigger saw may cause a difference, so the first one is repaired.
fn prove_and_repair(
    runner: &mut Runner<'_, '_>,
    catch_up: &mut CatchUp<'_>,
    memory: &Memory,
    record: &mut Record,
    is_repaired: &mut bool,
) -> Result<bool> {
    let mut snapshots = 0;
    if runner.job.options.sql.prove {
        record.why_whole = Some("--prove asks for that".to_owned());
    } else if state::of(runner).proof.as_ref().is_some_and(|last| last.outcome == Outcome::Failed) {
        record.why_whole = Some("an earlier proof has failed".to_owned());
    } else if !sample::agrees(runner, catch_up, memory)? {
        record.why_whole = Some("slices differed from the parts".to_owned());
    }
    loop {
        // Ids that still differ after their copy was computed whole follow an order that the SQL leaves open.
        let ids = if *is_repaired { Ids::MayDiffer } else { Ids::Exact };
        let watch = Arc::<Watch>::default();
        if snapshots > 0 || !thresholds().shares_snapshot {
            watch.ask_to_release();
        }
        let attempt = match attempt(runner, catch_up, &watch, ids, memory, record) {
            Err(RunError::Stopped(stop)) if stop == WAL_IS_FULL => {
                snapshots += 1;
                if snapshots < SNAPSHOTS_MAX {
                    continue;
                }
                Attempt::Skipped(OUTGROWN_WAL.to_owned())
            }
            attempt => attempt?,
        };
        if let Attempt::Ended(Ok(Verdict::Differs { differences, .. })) = &attempt {
            search_index::check_refills(runner.job, catch_up.slices.plan, differences)?;
        }
        (record.outcome, record.reason) = match attempt {
            Attempt::Overtaken => {
                (record.outcome, record.reason) = (
                    Outcome::Undecided,
                    "the application keeps writing what the file reads".to_owned(),
                );
                return Ok(false);
            }
            Attempt::Ended(Err(Halt::NotInParts(why))) => {
                record.why_whole = Some(why);
                continue;
            }
            Attempt::Skipped(why) => (Outcome::Skipped, why),
            Attempt::Ended(Ok(Verdict::Equal { keeps_columns: false, .. })) => {
                return Err(Setback::NeedsIndexes.unwind());
            }
            Attempt::Ended(Ok(Verdict::Equal { has_other_ids: true, .. }))
                if !assigned_ids::may_differ(state::of(runner), catch_up.slices.plan) =>
            {
                (
                    Outcome::Undecided,
                    "new ids follow another order than in one go; ORDER BY decides it".to_owned(),
                )
            }
            Attempt::Ended(Ok(Verdict::Equal { left_out, .. })) => {
                record.left_out = left_out;
                repair::forget_differences(runner)?;
                (Outcome::Passed, claim(catch_up.tables, record).to_owned())
            }
            Attempt::Ended(Ok(Verdict::Differs { differences, .. })) if !*is_repaired => {
                repair::repair(runner, catch_up, &differences)?;
                *is_repaired = true;
                continue;
            }
            Attempt::Ended(
                Ok(Verdict::Differs { doubt: Some(why), .. }) | Err(Halt::Undecided(why)),
            ) => (Outcome::Undecided, why),
            Attempt::Ended(Ok(Verdict::Differs { differences, doubt: None })) => {
                let reason =
                    repair::list_differences(runner, catch_up.slices.file(), &differences)?;
                state::announce(runner, ProgressOf::Stage)?;
                let failed =
                    Record { outcome: Outcome::Failed, reason: reason.clone(), ..record.clone() };
                state::update(runner, |state| {
                    (state.proof, state.stage) = (Some(failed), Stage::Verifying);
                })?;
                return Err(unproven(runner.job, reason));
            }
            Attempt::Ended(Err(Halt::DiskFull)) => (
                Outcome::Skipped,
                "the disk is too small for a scratch copy of the tables".to_owned(),
            ),
            Attempt::Ended(Err(Halt::Fails { step, message })) => {
                return Err(name_row(runner.job, catch_up.slices, step.into(), message)?);
            }
            Attempt::Ended(Err(Halt::OtherRows)) => {
                return Err(few_changes::Candidates::reject());
            }
            Attempt::Ended(Err(Halt::Error(error))) => return Err(error),
        };
        return Ok(true);
    }
}

/// What a proof that has passed has shown.
fn claim(tables: &CutoverTables<'_>, record: &Record) -> &'static str {
    if tables.copies.is_empty() {
        "the switch writes the same rows and values as the file in one go on all rows"
    } else if record.rows_repeated.is_some() {
        "the copies have what the file gave in parts, which ran again where rows had changed"
    } else {
        "the copies equal the result of the file in one go on all rows"
    }
}

/// Catches up, and begins the snapshot of `proof`. Returns false if the copies never had every write.
fn begin(
    runner: &mut Runner<'_, '_>,
    catch_up: &mut CatchUp<'_>,
    proof: &mut Proof<'_>,
    record: &mut Record,
) -> Result<bool> {
    let (tables, equipment) = (catch_up.tables, catch_up.slices.equipment);
    if tables.candidates.is_unused() {
        let (plan, job, bytes) = (catch_up.slices.plan, &*runner.job, proof.cost.snapshot_bytes);
        let starts =
            Starts::new(plan, &|| Ok(Start::new(job, equipment, bytes)?.before_scan(job)))?;
        proof.rewritten = plan.counted.iter().map(|one| one.step.index()).collect();
        let rehearsed = switch::rehearse(runner, catch_up, &mut |switched| {
            record.rows_before = tables.activity.caught_up(switched)?;
            tables.unlogged.begin(switched, &starts, plan, &tables.logs)?;
            Ok(proof.begin(switched)?)
        })?;
        tables.unlogged.end_early(runner.job)?;
        return Ok(rehearsed.is_some());
    }
    let has_caught_up = few_changes::when_complete(runner, catch_up, &mut |conn| {
        record.rows_before = tables.activity.caught_up(conn)?;
        Ok(proof.begin_snapshot()?)
    })?;
    proof.narrowed = tables.candidates.narrow_all(runner.job.conn(), catch_up.slices.steps)?;
    Ok(has_caught_up)
}

/// Catches up, takes a snapshot, and compares. Adds its cost and its moment to `record`.
fn attempt(
    runner: &mut Runner<'_, '_>,
    catch_up: &mut CatchUp<'_>,
    watch: &Arc<Watch>,
    ids: Ids,
    memory: &Memory,
    record: &mut Record,
) -> Result<Attempt> {
    let (tables, slices) = (catch_up.tables, catch_up.slices);
    let steps = &slices.plan.seeded_steps(slices.steps);
    let file = File { steps, equipment: slices.equipment, functions: slices.functions };
    let measured = memory.measured.clone();
    let candidate = Candidate { measured, ..candidate(slices.plan, Some(tables)) };
    // Repeating a few parts needs no more memory than making them has freed.
    if memory.is_empty() || record.why_whole.is_some() {
        db::release_free_memory();
    }
    let prepared = run_cancellable(runner.job, &watch.leave, &mut |_| Ok(()), |_| {
        slices.readers.read_long(|live| Ok(Proof::prepare(live, &file, &candidate, watch)))
    })?;
    let mut proof = match prepared {
        Ok(proof) => proof,
        Err(halt) => return Ok(Attempt::Ended(Err(halt))),
    };
    proof.memory = Some(memory).filter(|memory| !memory.is_empty());
    let cost = proof.cost;
    record.scratch_bytes = cost.scratch_bytes;
    // The application's database and its WAL may be on the same disk.
    let free = db::scratch::free_bytes(&db::scratch::folder()).unwrap_or(u64::MAX);
    let room = free - (free / 8).min(1 << 30);
    let mut method = record.why_whole.clone().map_or(Method::Parts, Method::Whole);
    let lacks_disk = |method: &Method| {
        let bytes = cost.scratch_bytes;
        (matches!(method, Method::Whole(_)) && bytes > room).then(|| {
            let [bytes, free] = [bytes, free].map(db::free_space::in_mib);
            format!("the proof needs about {bytes} of disk, and {free} are free")
        })
    };
    if let Some(why) = lacks_disk(&method) {
        return Ok(Attempt::Skipped(why));
    }
    if !begin(runner, catch_up, &mut proof, record)? {
        return Ok(Attempt::Overtaken);
    }
    if tables.skipped.has_any(runner.job.conn())? {
        return Ok(Attempt::Ended(Err(Halt::Undecided(SKIPPED_ROWS.to_owned()))));
    }
    let ids = if assigned_ids::may_differ(state::of(runner), catch_up.slices.plan) {
        Ids::MayDiffer
    } else {
        ids
    };
    runner.job.pace.stage(monitor::Stage::Comparing, 0, cost.rows);
    let mut supervisor = Supervisor::new(runner.job, watch, cost);
    let threads = runner.job.threads_in_snapshot();
    let resources = Resources { readers: &slices.readers, threads, room_bytes: room };
    let decide =
        |_: &crate::job::progress::ReadProgress<'_>| Ok(proof.decide(resources, ids, &mut method));
    let verdict =
        run_cancellable(runner.job, &watch.leave, &mut |job| supervisor.look(job), decide)?;
    runner.job.pace.stage(monitor::Stage::Deriving, 0, 0);
    if let Method::Whole(why) = &method {
        record.why_whole = Some(why.clone());
    } else if verdict.is_ok() {
        record.is_in_parts = true;
        if let Method::ChangedParts(rows) = method {
            record.rows_repeated = Some(rows);
        }
        record.scratch_bytes = if watch.must_release() { cost.snapshot_bytes } else { 0 };
    }
    Ok(lacks_disk(&method).map_or(Attempt::Ended(verdict), Attempt::Skipped))
}

/// The error of a file that fails on the snapshot, with its row if slices can find that.
fn name_row(
    job: &mut Job<'_>,
    slices: &SliceRunner<'_>,
    step: StepId,
    message: String,
) -> Result<RunError> {
    let (copies, failure) = (
        Vec::from_iter(&slices.plan.copies),
        RowFailure::without_row(
            slices.file().place(step),
            slices.file().steps[step].explain_failure(message),
        ),
    );
    Ok(pace::read_long(job, |limit| find_failing_row(slices, &copies, failure, limit))?.into())
}

/// The error of a run with `--prove` whose proof has no verdict.
fn refuse_unproven(slices: &SliceRunner<'_>, Record { outcome, reason, .. }: &Record) -> RunError {
    let problem = format!(
        "--prove asks for a proof, which is {outcome} because {reason}; the application's tables \
         are unchanged, and the copies are kept: remove that cause, or leave out --prove"
    );
    RunError::Blocked { at: slices.file().place(StepId::FIRST), problem }
}

/// The error of a run whose proof a limit has prevented, for this `reason`.
fn refuse_skipped(slices: &SliceRunner<'_>, reason: &str) -> RunError {
    let remedy = match reason {
        OVER_BUDGET => "raise that limit",
        OUTGROWN_WAL => "raise that limit, or repeat the command while the application writes less",
        _ => "free some disk, or pass --temp-dir with a folder that has more",
    };
    let problem = format!(
        "the copies cannot be proven, because {reason}; the application's tables are unchanged, and the copies \
         are kept: {remedy}; --no-proof switches without a proof"
    );
    RunError::Blocked { at: slices.file().place(StepId::FIRST), problem }
}

fn unproven(job: &Job<'_>, problem: String) -> RunError {
    RunError::unproven(job.id(), problem)
}

#[cfg(test)]
mod tests;
