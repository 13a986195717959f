//! Joins the stages of a cut-over, from its plan to the removal of the former rows.
//!
//! Terms in this file:
//!
//! - A *copy* is a hidden table that receives a table's rows as they will be after the file, and then replaces that
//!   table.
//! - The *switch* is the one transaction in which the file takes effect.
//! - A *slice* is a private database with some source rows and the rows that they read. The file runs on it to compute
//!   those rows of the copy.
//! - The *proof* runs the file again independently, and compares that result with the copies.
//! - A *write without triggers* is one that dotfill's triggers miss, because the application has turned triggers off or
//!   has used a BLOB handle.

use std::time::{Duration, Instant};

use super::analyse::file::PlannedFile;
use super::analyse::plan::Obstacle;
use super::analyse::survey::Survey;
use super::begin::{self, Begun};
use super::catch_up::checking::Checker;
use super::catch_up::{CatchUp, duplicates, foresight, repeat};
use super::setback::Setback;
use super::shortcut::Shortcuts;
use super::slice::failure::advise_on_random_values;
use super::slice::{SliceRunner, blame};
use super::special::{
    assigned_ids, dangling, inherited_indexes, instant, kept_records, search_index,
};
use super::state::{self, Scope, Stage, Verification};
use super::switch::substitute::Substitute;
use super::switch::{self, Around};
use super::tables::CutoverTables;
use super::tables::activity::ProgressOf;
use super::tables::writer::CopyWriter;
use super::verify::answers::Answers;
use super::verify::{self, confirm, drift, integrity, prove};
use super::{clean_up, copy};
use crate::analyse::rehearse::{Step, place};
use crate::job::diagnosis::{Class, Effect};
use crate::job::error::{Result, RunError, Stop};
use crate::job::monitor;
use crate::lineage::index_types::StepId;
use crate::proof::Memory;
use crate::runner::Runner;
use crate::statement::ledger::proof::{self, Record};

/// How often the stages may begin again. It is counted separately for three reasons: the file needs a later `'now'`, a
/// slice has failed although the whole file succeeds on a snapshot, or the application has written without triggers.
const ATTEMPTS_MAX: usize = 3;

/// How a cut-over has ended.
#[must_use]
pub(crate) enum Outcome {
    Switched,
    /// The application kept writing the rows that the copies depend on, so the copies were discarded. The duration is
    /// the time that this run has spent filling them.
    Overtaken(Obstacle, Duration),
    /// The rows have shown that the file has no online way. The copies were discarded.
    Impossible(Obstacle),
}

/// How one pass through the stages has ended.
enum Attempt {
    Ended(Outcome),
    SetBack(Setback),
    /// A slice has failed with this error, but the whole file succeeds on a snapshot.
    Unconfirmed(RunError),
}

/// Runs `steps`, which are the file's next statements, as one cut-over.
///
/// # Errors
/// [`RunError::Stopped`] before the switch for `--prepare` and `--stage`.
pub(crate) fn run(
    runner: &mut Runner<'_, '_>,
    steps: &[Step],
    survey: &Survey,
    around: Option<Around<'_>>,
) -> Result<Outcome> {
    run_with(runner, steps, survey, around, None)
}

/// Like [`run`]. With a `substitute`, `steps` only compute the copies, and are not the statements that take effect at
/// the switch; the substitute does that work instead.
pub(crate) fn run_with(
    runner: &mut Runner<'_, '_>,
    steps: &[Step],
    survey: &Survey,
    around: Option<Around<'_>>,
    substitute: Option<&dyn Substitute>,
) -> Result<Outcome> {
    runner.job.pace.wal.checkpointer().beside(|| {
        let (mut with_copies, mut instants, mut failures) = (None, 1, Vec::new());
        let mut proofs = 1;
        loop {
            let survey = with_copies.as_ref().unwrap_or(survey);
            match attempt(runner, steps, survey, around, substitute)? {
                Attempt::Ended(outcome) => return end(runner, outcome),
                Attempt::SetBack(Setback::NeedsInstant(step)) if instants == ATTEMPTS_MAX => {
                    return end(runner, Outcome::Impossible((step, instant::OUTDATED.to_owned())));
                }
                Attempt::SetBack(Setback::NeedsInstant(step)) => {
                    instants += 1;
                    discard_outdated(runner, &steps[step])?;
                }
                // Try again, because the application may have corrected the row since the slice failed. If the same
                // error comes twice, that was not the cause, and the cut-over is given up.
                Attempt::Unconfirmed(error) if failures.contains(&error.to_string()) => {
                    let obstacle = confirm::describe_obstacle(runner.job.migration, steps, &error);
                    return end(runner, Outcome::Impossible(obstacle));
                }
                Attempt::Unconfirmed(error) if failures.len() == ATTEMPTS_MAX => return Err(error),
                Attempt::Unconfirmed(error) => failures.push(error.to_string()),
                Attempt::SetBack(Setback::NeedsCopies(why)) => {
                    let survey = plan_copies(runner, steps, why)?;
                    if let Some(obstacle) = survey.plan.obstacle {
                        return Ok(Outcome::Impossible(obstacle));
                    }
                    with_copies = Some(survey);
                }
                Attempt::SetBack(Setback::NeedsProof) if proofs < ATTEMPTS_MAX => {
                    proofs += 1;
                    state::update(runner, drift::distrust)?;
                }
                Attempt::SetBack(setback @ Setback::NeedsProof) => {
                    return end(runner, Outcome::Impossible((StepId::FIRST, setback.to_string())));
                }
                Attempt::SetBack(Setback::NeedsIndexes) => {
                    let file =
                        PlannedFile { plan: &survey.plan, steps, migration: runner.job.migration };
                    inherited_indexes::build_instead(runner, file)?;
                }
            }
        }
    })
}

fn end(runner: &mut Runner<'_, '_>, outcome: Outcome) -> Result<Outcome> {
    runner.job.pace.allowance = None;
    match outcome {
        Outcome::Switched => clean_up::tidy(runner)?,
        Outcome::Overtaken(..) | Outcome::Impossible(_) => clean_up::discard(runner)?,
    }
    Ok(outcome)
}

fn discard_outdated(runner: &mut Runner<'_, '_>, step: &Step) -> Result<()> {
    runner.job.monitor.warn(&format!(
        "{}: this statement compares with 'now', and the application has written rows since the \
         copy began: the copy begins again; compare with a fixed time to avoid that",
        place(runner.job.migration, &step.statement)
    ));
    clean_up::discard(runner)
}

/// Discards a cut-over that has tried to avoid copying a table (a *shortcut*), because the rows have shown that this
/// does not work. Then plans `steps` with copies.
fn plan_copies(runner: &mut Runner<'_, '_>, steps: &[Step], why: &str) -> Result<Survey> {
    let needed = format!("a table must be copied after all, because {why}");
    clean_up::discard(runner)?;
    let (conn, ledger, options) = (runner.job.conn(), &runner.ledger, runner.job.options);
    let survey = Survey::new(conn, None, ledger, steps, options, Shortcuts::Forbidden, None)?;
    if survey.plan.obstacle.is_some() {
        return Ok(survey);
    }
    runner.job.monitor.note(&needed);
    let Some(why) =
        survey.why_not_now(conn, (runner.job.id(), steps), ledger, &ledger.owed.carried)?
    else {
        return Ok(survey);
    };
    let at = place(runner.job.migration, &steps[0].statement);
    Err(Class::Blocked.diagnose(at, needed, why).with_effect(Effect::Unchanged).into())
}

fn attempt(
    runner: &mut Runner<'_, '_>,
    steps: &[Step],
    survey: &Survey,
    around: Option<Around<'_>>,
    substitute: Option<&dyn Substitute>,
) -> Result<Attempt> {
    let file = PlannedFile { plan: &survey.plan, steps, migration: runner.job.migration };
    let equipment = runner.ledger.equipment(runner.job.options);
    runner.route(false)?;
    let scope = if around.is_some() { Scope::Rebuild } else { Scope::File };
    let initial = begin::initial_state(runner, survey, steps, &equipment, scope);
    let tables = CutoverTables::new(file.plan, &runner.ledger, &initial);
    let outcome =
        begin::begin_or_continue(runner, file, survey, &tables, initial).and_then(|begun| {
            // Read the file's functions and settings (`equipment`) again: if the copies have begun again, `'now'` may
            // have a new value.
            let equipment = runner.ledger.equipment(runner.job.options);
            let slices =
                SliceRunner::new(runner.job, file, &equipment, &survey.functions, &tables)?;
            run_stages(runner, &slices, &tables, begun, around, substitute)
                .map_err(|error| blame::generalise(&slices, error))
        });
    runner.job.pace.store_progress_by(None);
    match outcome {
        Ok(outcome) => Ok(Attempt::Ended(outcome)),
        Err(error) if let Some(setback) = setback_of(file, &error) => Ok(Attempt::SetBack(setback)),
        Err(error) if around.is_none() && confirm::is_refuted(runner, file, survey, &error)? => {
            Ok(Attempt::Unconfirmed(error))
        }
        Err(error) => {
            let error = copy::name_failed_index(file, &tables, error);
            Err(if runner.ledger.accepts_rollback() {
                advise_on_random_values(file, error)
            } else {
                error
            })
        }
    }
}

/// How the cut-over's plan must change after `error`. Returns `None` if beginning the stages again would not help.
fn setback_of(file: PlannedFile<'_>, error: &RunError) -> Option<Setback> {
    match Setback::carried_by(error) {
        Some(Setback::NeedsIndexes) if file.plan.keeps_records() => {
            Some(Setback::NeedsCopies("an index does not fit its rows"))
        }
        None if error.is_of_statement() && !file.plan.shortened_steps().is_empty() => {
            Some(Setback::NeedsCopies("a statement fails, and only slices can name the row"))
        }
        setback => setback,
    }
}

fn run_stages<'c>(
    runner: &mut Runner<'_, '_>,
    slices: &'c SliceRunner<'c>,
    tables: &'c CutoverTables<'c>,
    begun: Begun<'c>,
    around: Option<Around<'_>>,
    substitute: Option<&'c dyn Substitute>,
) -> Result<Outcome> {
    substitute.map_or(Ok(()), |substitute| substitute.begin(runner))?;
    prove::forget_outdated(runner)?;
    state::announce(runner, ProgressOf::Stage)?;
    runner.job.pace.store_progress_by(Some(tables.activity.progress_sql()));

    let is_watched_early = !slices.plan.keeps_records()
        && tables.unlogged.begin_early(runner.job, slices, &tables.prefix, &tables.logs)?;
    let is_whole = !slices.plan.keeps_records()
        && state::of(runner).copies.iter().all(|copy| !copy.by_ranges && !copy.is_copied);
    let computed = assigned_ids::keep(runner.job, slices, is_whole)?;
    // While an application is writing, the time that it takes to check the copies against its writes decides whether
    // the cut-over could ever catch up, and so whether the copy is worth beginning.
    let checker = foresight::applies(runner, slices.plan).then(|| Checker::start(runner, slices));
    let checker = checker.transpose()?;
    if let Some(checker) = &checker
        && let Some(obstacle) = foresight::find_overtaken(runner, slices, tables, checker)?
    {
        return Ok(Outcome::Overtaken(obstacle, Duration::ZERO));
    }
    let mut writer = CopyWriter::new(tables, begun.counters);
    let (mut memory, began, paused) = (Memory::default(), Instant::now(), runner.job.pace.paused());
    if slices.plan.keeps_records() {
        tables.watch_unlogged_writes(runner.job, slices)?;
        kept_records::check_all(runner, slices, &mut writer)?;
    } else {
        memory = copy::fill(runner, slices, &mut writer, begun.measured, computed)?;
    }
    if is_watched_early {
        // The watch takes it that every logged row is computed again.
        writer.unreached.clear();
    }
    let filling_time = (began.elapsed() + paused).saturating_sub(runner.job.pace.paused());
    let checker = checker.map_or_else(|| Checker::start(runner, slices), Ok)?;
    copy::build_indexes(runner, slices.plan, tables)?;
    search_index::build_all(runner, slices, &tables.copies)?;
    dangling::build_indexes(runner.job, slices.plan, tables)?;
    tables.candidates.search(runner.job, slices)?;
    tables.row_counts.count_all(runner.job, slices)?;
    writer.counters.add_narrowed(runner.job.conn())?;

    let writer = writer.with_indexes(runner.job)?;
    let mut catch_up = CatchUp::new(state::of(runner), slices, writer, checker);
    (catch_up.substitute, catch_up.filling_time) = (substitute, filling_time);
    tables.inherited.verify(runner, slices)?;
    if slices.plan.keeps_records() {
        let proof = Record::new(proof::Outcome::NotNeeded, "no row is copied, and all are checked");
        state::update(runner, |state| {
            (state.verification, state.proof) = (Verification::Done, Some(proof));
        })?;
    } else if !prove::replaces_verification(runner) {
        verify::verify_rows(runner, &mut catch_up)?;
    }
    let answers = Answers::new(slices, &tables.prefix, begun.origin);
    finish(runner, catch_up, answers, memory, around)
}

/// Catches up, proves the copies, and switches. With `--prepare`, it stops just before the switch.
fn finish(
    runner: &mut Runner<'_, '_>,
    mut catch_up: CatchUp<'_>,
    mut answers: Answers<'_>,
    memory: Memory,
    around: Option<Around<'_>>,
) -> Result<Outcome> {
    let prepares = runner.job.options.sql.prepare && around.is_none();
    if runner.job.pace.is_staged() && !prepares && around.is_none() {
        return Err(stopped("--stage stops before the switch"));
    }
    if state::of(runner).stage != Stage::Prepared || !prepares {
        state::enter(runner, Stage::CatchingUp)?;
    }
    runner.job.pace.stage(monitor::Stage::Deriving, 0, 0);
    if prepares || !catch_up.slices.plan.indexed.indexes.is_empty() {
        catch_up.build_helper_indexes(runner.job)?;
    }
    if catch_up.tables.copies.is_empty() {
        catch_up.watch_unlogged_writes(runner.job)?;
    }
    let mut has_caught_up = duplicates::search(runner, &mut catch_up)?;
    if has_caught_up && !catch_up.slices.plan.keeps_records() {
        has_caught_up = prove::prove(runner, &mut catch_up, &mut answers, &memory)?;
    } else if prepares {
        verify::verify_rows(runner, &mut catch_up)?;
    }
    drop(memory);
    if has_caught_up && runner.job.options.sql.prove {
        integrity::check_all(runner.job, catch_up.slices, catch_up.tables)?;
    }
    if state::of(runner).stage == Stage::Verifying {
        state::enter(runner, Stage::CatchingUp)?;
    }
    if prepares {
        // The search of the WAL for writes without triggers can end, because the later run that switches compares all
        // rows again.
        catch_up.tables.unlogged.end();
        answers.save(runner)?;
        stay_prepared(runner, &mut catch_up)?;
        return Err(stopped("prepared: the same command without --prepare switches"));
    }
    let is_switched = has_caught_up && switch::switch(runner, &mut catch_up, around)?;
    if is_switched {
        return Ok(Outcome::Switched);
    }
    Ok(Outcome::Overtaken(catch_up.why_overtaken(), catch_up.filling_time))
}

/// Records that the copies are ready, and only the switch is left. With `--follow`, keeps applying the application's
/// writes to the copies afterwards.
fn stay_prepared(runner: &mut Runner<'_, '_>, catch_up: &mut CatchUp<'_>) -> Result<()> {
    // A file that cannot catch up still counts as prepared, because the operator may stop the application before the
    // switch.
    let seconds = switch::rehearse(runner, catch_up, &mut |_| Ok(()))?;
    let filled = drift::find_filled_columns(&catch_up.tables.logs, runner.job.conn())?;
    state::update(runner, |state| {
        (state.stage, state.switch_seconds, state.filled) = (Stage::Prepared, seconds, filled);
    })?;
    if runner.job.options.follow {
        runner.job.monitor.note("prepared: catching up until `dotfill run` switches");
        runner.job.pace.stage(monitor::Stage::Following, 0, 0);
        repeat::follow(runner, catch_up)?;
    }
    Ok(())
}

fn stopped(why: &str) -> RunError {
    RunError::Stopped(Stop::Stage(why.to_owned()))
}
