//! In a file that runs in place, the steps that rebuild a table are a cut-over of their own.

use rusqlite::Connection;

use crate::analyse::Refusal;
use crate::analyse::rebuild::Part;
use crate::analyse::rehearse::{Step, place, refused};
use crate::cutover::{self, Outcome, Survey};
use crate::db::Table;
use crate::job::error::{Result, RunError};
use crate::job::options::RunOptions;
use crate::locked::statement::check_no_write_is_lost;
use crate::migration::Migration;
use crate::runner::Runner;
use crate::runner::conflicts::drain::Drain;
use crate::runner::conflicts::write_log;
use crate::statement::ledger::Ledger;

/// The steps of the rebuild that begins with the first of `steps`, its copy, and the later steps.
fn group<'s>(steps: &'s [Step], part: &Part) -> (&'s [Step], &'s Step, &'s [Step]) {
    let belongs =
        |step: &&Step| step.rebuild.as_ref().is_some_and(|other| other.first == part.first);
    let (group, later) = steps.split_at(steps.iter().take_while(belongs).count());
    let copy = group.iter().find(|step| step.rebuild.as_ref().is_some_and(|part| part.copies));
    (group, copy.unwrap_or(&group[0]), later)
}

/// Plans a rebuild, and refuses it if it cannot run on this database now.
fn survey(
    conn: &Connection,
    migration: &Migration,
    ledger: &Ledger,
    (group, copy): (&[Step], &Step),
    options: &RunOptions,
) -> Result<Survey> {
    let survey = plan(conn, ledger, group, options)?;
    match survey
        .plan
        .obstacle
        .clone()
        .map(|(_, why)| format!("{why}; leave out --in-place"))
        .or(survey.why_not_now(conn, (migration.id.as_str(), group), ledger, &[])?)
    {
        Some(problem) => Err(refused(migration, &copy.statement, Refusal(problem))),
        None => Ok(survey),
    }
}

/// Refuses a file that begins with a rebuild that cannot run now. Later ones are judged when their turn comes.
pub(crate) fn check(
    conn: &Connection,
    migration: &Migration,
    ledger: &Ledger,
    steps: &[Step],
    options: &RunOptions,
) -> Result<()> {
    let Some(part) = steps.first().and_then(|step| step.rebuild.as_ref()) else { return Ok(()) };
    let (group, copy, _) = group(steps, part);
    survey(conn, migration, ledger, (group, copy), options).map(drop)
}

/// Plans the rebuild that consists of `group`.
pub(crate) fn plan(
    conn: &Connection,
    ledger: &Ledger,
    group: &[Step],
    options: &RunOptions,
) -> Result<Survey> {
    Survey::new(conn, None, ledger, group, options, cutover::Shortcuts::Forbidden, None)
}

/// Runs the rebuild that begins with the first of `steps`; returns how many statements it has.
pub(crate) fn run(runner: &mut Runner<'_, '_>, steps: &[Step], part: &Part) -> Result<usize> {
    let ((group, copy, later), table) = (group(steps, part), part.table.as_str());
    let (migration, options) = (runner.job.migration, runner.job.options);
    crate::job::earlier::rebuilds::discard(runner.job)?;
    let survey = survey(runner.job.conn(), migration, &runner.ledger, (group, copy), options)?;
    if let Some(batched) = copy.batched().filter(|batched| !batched.other_reads.is_empty()) {
        // A later statement may drop a table in which the copy looks values up.
        runner.transact_drained(None, |_, ledger| {
            ledger.note_reads(&batched.other_reads);
            Ok(())
        })?;
    }
    // Only columns that the copy leaves behind can take writes with them.
    let mut left_behind = Table::read_to_index(runner.job.conn(), table)?.columns;
    left_behind.retain(|column| {
        !options.sql.drop_anyway
            && copy
                .batched()
                .is_some_and(|batched| !batched.own_reads.contains(column.name.as_str()))
    });
    let marks = runner.marks.clone();
    let budget = runner.drain_budget_of_switch();
    let around = |conn: &Connection,
                  ledger: &mut Ledger,
                  keeps_keys: bool,
                  switch: &mut dyn FnMut(&mut Ledger) -> Result<()>| {
        if Drain::default().run(conn, &marks, None, budget)?.is_none() {
            return Ok(false);
        }
        left_behind.iter().try_for_each(|column| {
            check_no_write_is_lost(conn, migration, ledger, copy, (table, Some(&column.name)))
        })?;
        ledger.write_logs.iter().try_for_each(|write_log| write_log.drop_triggers(conn))?;
        // The marks of the table stay valid if its rows keep their places.
        let kept =
            ledger.write_logs.iter().position(|write_log| write_log.table == table && keeps_keys);
        let kept = kept.map(|at| ledger.write_logs.remove(at));
        switch(ledger)?;
        // The copy is in no undo log, even if the file has created the table that it replaces.
        let dropping =
            group.iter().find(|step| step.is_effective && step.dropped_table().is_some());
        ledger.undo.dropped_at =
            ledger.undo.dropped_at.or(dropping.map(|step| step.statement.line));
        ledger.write_logs.extend(kept);
        ledger.track_writes(conn, &write_log::wanted(later))?;
        Ok(true)
    };
    match cutover::run(runner, group, &survey, Some(&around))? {
        Outcome::Switched => Ok(group.len()),
        Outcome::Impossible((step, why)) => Err(RunError::Blocked {
            at: place(migration, &group[step].statement),
            problem: format!(
                "the table cannot be rebuilt online: {why}; repeat the command while the application writes less"
            ),
        }),
        Outcome::Overtaken((_, why), _) => Err(RunError::Blocked {
            at: place(migration, &copy.statement),
            problem: format!(
                "the copy cannot catch up with the application's writes: {why}; repeat the command while the application writes less"
            ),
        }),
    }
}
