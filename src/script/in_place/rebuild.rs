//! In a file that runs in place, the steps that rebuild a table are a cut-over of their own.
//!
//! A rebuild is, without other writes in between: create a table, copy the old one into it, drop the old one, and give the
//! new one its name; or the same with the old table renamed first. Statements on indexes, views, triggers and
//! `sqlite_sequence` among and right after these belong to it.

use rusqlite::Connection;

use crate::db::Table;
use crate::job::error::{Result, RunError};
use crate::job::options::RunOptions;
use crate::migration::Migration;
use crate::migration::script::Ddl;
use crate::script::analyse::Refusal;
use crate::script::analyse::rehearse::{How, Step, place, refused};
use crate::script::conflicts::rules::drain_all;
use crate::script::conflicts::write_log;
use crate::script::cutover::{self, Outcome, Survey};
use crate::script::ledger::Ledger;
use crate::script::locked::statement::check_no_write_is_lost;
use crate::script::plan::sample::indexed_table;
use crate::script::run::Runner;

/// The most statements of a rebuild before its copy.
const LEAD_MAX: usize = 200;

/// The part that a statement has in a rebuild.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Part {
    /// The table that is rebuilt.
    pub table: String,
    /// The position of the rebuild's first statement.
    pub first: usize,
    /// Whether this is the statement whose rows are copied.
    pub copies: bool,
}

/// Whether a statement may stand among those of a rebuild. A trigger that is created before the copy would fire for it.
fn is_incidental(step: &Step, is_after_copy: bool) -> bool {
    match (step.ddl(), &step.how) {
        (Some(Ddl::Drop { kind, .. }), _) => kind != "table",
        (Some(Ddl::Create { kind, .. }), _) => {
            kind == "index" || kind == "view" || kind == "trigger" && is_after_copy
        }
        (None, How::Plain { effects, .. }) => {
            !effects.direct.is_empty()
                && effects.direct.keys().all(|table| table == "sqlite_sequence")
        }
        _ => false,
    }
}

/// The copy of a rebuild that begins with the first of `steps`: its table, the copy's number, and the number of its steps.
fn recognise(steps: &[Step]) -> Option<(String, usize, usize)> {
    let copy =
        steps.iter().take(LEAD_MAX).position(|step| !matches!(step.how, How::Plain { .. }))?;
    let batched = steps[copy].batched()?;
    let (source, target) = (&batched.driver()?.name, &batched.clauses.table);
    let same = |a: &str, b: &str| a.eq_ignore_ascii_case(b);
    let is_create = |step: &Step| matches!(step.ddl(), Some(Ddl::Create { kind, name }) if kind == "table" && same(name, target));
    let renames = |step: &Step, old: &str, new: &str| matches!(step.ddl(), Some(Ddl::RenameTable { from, to }) if same(from, old) && same(to, new));
    let drops = |step: &Step| step.dropped_table().is_some_and(|table| same(table, source));
    let before: Vec<&Step> =
        steps[..copy].iter().filter(|step| !is_incidental(step, false)).collect();
    let mut after =
        steps.iter().enumerate().skip(copy + 1).filter(|(_, step)| !is_incidental(step, true));
    let is_dropped = after.next().is_some_and(|(_, step)| drops(step));
    let table = match before[..] {
        [create]
            if is_create(create)
                && after.next().is_some_and(|(_, step)| renames(step, target, source)) =>
        {
            source
        }
        [rename, create] if renames(rename, target, source) && is_create(create) => target,
        _ => return None,
    };
    let is_fresh = steps[..copy].iter().all(|step| !is_create(step) || step.is_effective);
    // An index of another table would be built under the lock of the swap, and a DROP may prepare the next rebuild.
    let is_foreign = |step: &Step| {
        indexed_table(step).is_some_and(|other| !same(&other, table) && !same(&other, target))
    };
    let last = steps
        .iter()
        .enumerate()
        .skip(copy + 1)
        .find(
            |(_, step)| if before.len() == 1 { renames(step, target, source) } else { drops(step) },
        )?
        .0;
    let belongs = |step: &&Step| {
        is_incidental(step, true)
            && !is_foreign(step)
            && !matches!(step.ddl(), Some(Ddl::Drop { .. }))
    };
    let end = last + 1 + steps[last + 1..].iter().take_while(belongs).count();
    (is_dropped && is_fresh).then(|| (table.clone(), copy, end))
}

/// Gives the statements of each rebuild their part.
pub(crate) fn mark(steps: &mut [Step], has_begun: bool) {
    let mut at = usize::from(has_begun);
    while at < steps.len() {
        let found = if is_incidental(&steps[at], true)
            && !matches!(steps[at].ddl(), Some(Ddl::Drop { .. }))
        {
            None
        } else {
            recognise(&steps[at..])
        };
        let Some((table, copy, length)) = found else {
            at += 1;
            continue;
        };
        let first = steps[at].position;
        for (number, step) in steps[at..at + length].iter_mut().enumerate() {
            step.rebuild = Some(Part { table: table.clone(), first, copies: number == copy });
        }
        at += length;
    }
}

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
    let survey = Survey::new((conn, None), ledger, group, options, None)?;
    match survey
        .plan
        .obstacle
        .clone()
        .map(|(_, why)| format!("{why}; leave out --in-place"))
        .or(survey.why_not_now(conn, ledger)?)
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

/// Runs the rebuild that begins with the first of `steps`; returns how many statements it has.
pub(crate) fn run(runner: &mut Runner<'_, '_>, steps: &[Step], part: &Part) -> Result<usize> {
    let ((group, copy, later), table) = (group(steps, part), part.table.as_str());
    let (migration, options) = (runner.job.migration, runner.job.options);
    crate::compat::rebuilds::discard(runner.job)?;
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
            && copy.batched().is_some_and(|batched| !batched.own_reads.contains(&column.name))
    });
    let marks = runner.marks.clone();
    let around = |conn: &Connection,
                  ledger: &mut Ledger,
                  keeps_keys: bool,
                  switch: &mut dyn FnMut(&mut Ledger) -> Result<()>| {
        if !drain_all(conn, &marks, None)? {
            return Ok(false);
        }
        left_behind.iter().try_for_each(|column| {
            check_no_write_is_lost(conn, migration, ledger, copy, (table, Some(&column.name)))
        })?;
        ledger.watches.iter().try_for_each(|watch| watch.drop_triggers(conn))?;
        // The marks of the table stay valid if its rows keep their places.
        let kept = ledger
            .watches
            .iter()
            .position(|watch| watch.table.eq_ignore_ascii_case(table) && keeps_keys);
        let kept = kept.map(|at| ledger.watches.remove(at));
        switch(ledger)?;
        // The copy is in no undo log, even if the file has created the table that it replaces.
        let dropping =
            group.iter().find(|step| step.is_effective && step.dropped_table().is_some());
        ledger.dropped_at = ledger.dropped_at.or(dropping.map(|step| step.statement.line));
        ledger.watches.extend(kept);
        ledger.watch_all(conn, &write_log::wanted(later))?;
        Ok(true)
    };
    match cutover::run(runner, group, &survey, Some(&around))? {
        Outcome::Switched => Ok(group.len()),
        Outcome::Overtaken => Err(RunError::Blocked {
            at: place(migration, &copy.statement),
            problem: format!(
                "the copy cannot catch up with the application's writes: {}; repeat the command while the application writes less",
                survey.why_overtaken().1
            ),
        }),
    }
}
