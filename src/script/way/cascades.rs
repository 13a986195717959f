//! A cut-over for a file that could run in place, chosen because it divides a large cascade.

use rusqlite::Connection;

use super::{Choice, Way, cut_over_if_possible, forced_in_place, why_not_in_place};
use crate::compat::Release;
use crate::job::disk::space_for_rows;
use crate::job::error::Result;
use crate::job::options::RunOptions;
use crate::migration::Migration;
use crate::script::analyse::Verb;
use crate::script::analyse::rehearse::Step;
use crate::script::cutover::{self, Outcome, Survey};
use crate::script::in_place::cascade::Cascade;
use crate::script::ledger::Ledger;
use crate::script::locked;
use crate::script::runner::Runner;

/// A cut-over for a file that would run in place, if deleting one of its rows would exceed an
/// explicit `--max-lock`. `None` unless the copies can catch up, and clearly fit on the disk.
pub(crate) fn avoiding_cascades(
    conn: &Connection,
    migration: &Migration,
    ledger: &Ledger,
    (steps, cascades): (&[Step], &[Cascade]),
    options: &RunOptions,
) -> Result<Option<Choice>> {
    let is_too_long =
        |one: &&Cascade| one.verb == Verb::Delete && one.lock > options.sql.statement_lock();
    let Some(longest) = cascades.iter().filter(is_too_long).max_by_key(|one| one.lock) else {
        return Ok(None);
    };
    if options.sql.max_lock.is_none()
        || Release::Fifth.is_selected()
        || !ledger.done.is_empty()
        || options.tuning.stage_percent.is_some()
        || forced_in_place(conn, migration.id.as_str(), ledger, steps, options)?.is_some()
    {
        return Ok(None);
    }

    let choice = Choice::new(Way::CutOver, Some(&steps[longest.at]), longest.to_string());
    // Whatever prevents a cut-over, the file can still run in place.
    let Ok(choice) =
        cut_over_if_possible((conn, None), migration, ledger, steps, options, None, choice)
    else {
        return Ok(None);
    };
    let Some(survey) = choice.survey.as_ref().filter(|_| choice.way == Way::CutOver) else {
        return Ok(None);
    };
    // The proof and the undo log may need as much again.
    let (copies, needed) = (&survey.plan.copies, 2 * survey.disk_bytes(conn)?);
    let is_better = !copies.is_empty()
        && copies.iter().all(|copy| copy.why_whole.is_none())
        && space_for_rows(conn)?.is_none_or(|space| !space.lacks(needed));
    Ok(is_better.then_some(choice))
}

/// The survey of a cut-over that [`avoiding_cascades`] has chosen, in this run or an earlier one:
/// a statement has decided it, although each could run in place.
pub(crate) fn optional_cut_over<'c>(
    runner: &Runner<'_, '_>,
    steps: &[Step],
    choice: &'c Choice,
) -> Option<&'c Survey> {
    choice.survey.as_ref().filter(|_| {
        choice.way == Way::CutOver
            && runner.ledger.done.is_empty()
            && runner.ledger.way.as_ref().is_some_and(|recorded| recorded.line.is_some())
            && !runner.job.options.sql.is_atomic()
            && !runner.ledger.needs_way_back()
            && runner.job.migration.roster().is_none()
            && (0..steps.len()).all(|at| why_not_in_place(&steps[at], &steps[..at]).is_none())
    })
}

/// Runs such a cut-over. Returns false if the file must run in place after all, as when the
/// application keeps writing parents, whose children are each time computed again.
pub(crate) fn try_cut_over(
    runner: &mut Runner<'_, '_>,
    steps: &[Step],
    survey: &Survey,
) -> Result<bool> {
    let rows_written = runner.rows_written;
    runner.has_fallback = true;
    if matches!(cutover::run(runner, steps, survey, None)?, Outcome::Switched) {
        return locked::afterwards::run(runner, steps).map(|()| true);
    }

    let choice = Choice::new(Way::InPlace, None, "its cut-over could not catch up");
    runner.job.monitor.warn(&format!(
        "the file runs in place, because {}; a row then shares its transaction with its cascades",
        choice.reason
    ));
    (runner.rows_written, runner.ledger.way) = (rows_written, Some(choice.recorded()));
    Ok(false)
}
