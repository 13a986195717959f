//! Recognises the statements that rebuild a table, and runs them online by [`crate::script::copy`].
//!
//! A rebuild is, without other writes in between: create a table, copy each row of the old one into it, drop the old one,
//! and give the new one its name; or the same with the old table renamed first. Statements on indexes, views, triggers and
//! `sqlite_sequence` among and right after these belong to it. All of them run in the transaction of the swap.

use std::path::Path;

use rusqlite::Connection;

use super::analyse::Refusal;
use super::analyse::connection::enforce_foreign_keys;
use super::analyse::rehearse::{How, Step, place, refused, run_to_end, scratch};
use super::conflicts::rules::{RowStates, drain_all};
use super::conflicts::write_log;
use super::in_place::plain::{check_no_write_is_lost, run_one};
use super::ledger::Ledger;
use super::plan::sample::indexed_table;
use super::run::Runner;
use crate::db::quote::ident;
use crate::db::{self, Doing, Table};
use crate::job::error::{Result, RunError};
use crate::job::state::{ChangeRow, Phase};
use crate::migration::Migration;
use crate::migration::script::Ddl;
use crate::script::copy::{self as rebuild, Rebuild, Selection};

/// The most statements of a rebuild before its copy.
const LEAD_MAX: usize = 200;

/// The part that a statement has in a rebuild.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Part {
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
    (is_dropped && is_fresh && batched.selection.is_some()).then(|| (table.clone(), copy, end))
}

/// Gives the statements of each rebuild their part.
pub(super) fn mark(steps: &mut [Step], has_begun: bool) {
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

/// Refuses a rebuild that cannot run on this database now.
pub(super) fn check(
    conn: &Connection,
    migration: &Migration,
    ledger: &Ledger,
    step: &Step,
) -> Result<()> {
    let Some(part) = step.rebuild.as_ref().filter(|part| part.copies) else { return Ok(()) };
    let (db, own) =
        (Path::new(conn.path().unwrap_or_default()), format!("_dotfill_watch_{}_*", ledger.n));
    let problem = rebuild::check(conn, db, (migration.id.as_str(), &own), &part.table)?;
    problem.map_or(Ok(()), |problem| Err(refused(migration, &step.statement, Refusal(problem))))
}

/// What the statements of a rebuild will have made.
fn describe(runner: &Runner<'_, '_>, group: &[Step], copy: &Step, table: &str) -> Result<Rebuild> {
    let source = Table::read_to_index(runner.job.conn(), table)?;
    let finished = scratch(runner.job.conn(), &runner.ledger.equipment(runner.job.options))?;
    enforce_foreign_keys(&finished, false)?;
    for step in group.iter().filter(|step| step.ddl().is_some()) {
        finished
            .pragma_update(None, "legacy_alter_table", step.statement.legacy_alter_table)
            .doing("copy the schema")?;
        run_to_end(&finished, &step.sql).doing("copy the schema")?;
    }
    let selected = copy.batched().and_then(|batched| batched.selection.clone());
    let checks_foreign_keys = selected.is_some() && copy.statement.foreign_keys;
    let selection = selected.unwrap_or_else(|| Selection::unchanged(&source));
    Ok(Rebuild::new(source, &finished, selection, checks_foreign_keys)?)
}

/// Runs the rebuild that begins with the first of `steps`; returns how many statements it has.
pub(super) fn run(runner: &mut Runner<'_, '_>, steps: &[Step], part: &Part) -> Result<usize> {
    let (group, later) = steps.split_at(
        steps
            .iter()
            .take_while(|step| step.rebuild.as_ref().is_some_and(|other| other.first == part.first))
            .count(),
    );
    let copy = group
        .iter()
        .find(|step| step.rebuild.as_ref().is_some_and(|part| part.copies))
        .unwrap_or(&group[0]);
    let at = place(runner.job.migration, &copy.statement);
    match copy_and_swap(runner, (group, later), copy, &part.table) {
        Err(RunError::Row { table, key, message }) => Err(RunError::Statement {
            at,
            problem: format!(
                "table {}, row ({}): {}; the table is unchanged and the copy so far is kept: correct the row and repeat the command",
                ident(&table),
                db::quote::shown(&key),
                super::analyse::rehearse::with_foreign_key_hint(&message)
            ),
        }),
        done => done.map(|()| group.len()),
    }
}

fn copy_and_swap(
    runner: &mut Runner<'_, '_>,
    (group, later): (&[Step], &[Step]),
    copy: &Step,
    table: &str,
) -> Result<()> {
    let (migration, options) = (runner.job.migration, runner.job.options);
    check(runner.job.conn(), migration, &runner.ledger, copy)?;
    let described = describe(runner, group, copy, table)?;
    enforce_foreign_keys(runner.job.conn(), false)?;
    db::fire_triggers(runner.job.conn(), true)?;
    if let Some(batched) = copy.batched().filter(|batched| !batched.other_reads.is_empty()) {
        // A later statement may drop a table in which the copy looks values up.
        runner.transact_drained(None, |_, ledger| {
            ledger.note_reads(&batched.other_reads);
            Ok(())
        })?;
    }
    let (own, others): (Vec<_>, Vec<_>) = ChangeRow::of(runner.job.conn(), runner.job.id())?
        .into_iter()
        .partition(|change| change.position == copy.position);
    let mut change = own.into_iter().next().ok_or(RunError::SchemaChanged)?;
    change.rows_total = described.source.count_rows(runner.job.conn())?;
    let source = described.source.clone();
    let equipment = runner.ledger.equipment(runner.job.options);
    let shadow = rebuild::copy(
        runner.job,
        &described,
        (&mut change, super::in_place::write::rows_of(&others)),
        &|conn| equipment.equip(conn),
    )?;
    runner.rows_written += change.counters.rows_written;
    let change = ChangeRow { filled: true, phase: Phase::Following, ..change };
    // Only columns that the copy leaves behind can take writes with them.
    let is_left_behind =
        |name: &&String| copy.batched().is_some_and(|batched| !batched.own_reads.contains(*name));
    let left_behind: Vec<&String> =
        source.columns.iter().map(|column| &column.name).filter(is_left_behind).collect();
    loop {
        runner.job.turn()?;
        shadow.catch_up(runner.job)?;
        let marks: Vec<RowStates> = runner.marks.clone();
        let done = runner.transact(|conn, ledger| {
            Ok(drain_all(conn, &marks, None)?
                && shadow.swap(conn, &mut |conn| {
                    for column in left_behind.iter().filter(|_| !options.sql.drop_anyway) {
                        check_no_write_is_lost(
                            conn,
                            migration,
                            ledger,
                            copy,
                            (table, Some(column)),
                        )?;
                    }
                    ledger.watches.iter().try_for_each(|watch| watch.drop_triggers(conn))?;
                    // The marks of the table stay valid if its rows keep their places.
                    let kept = ledger.watches.iter().position(|watch| {
                        watch.table.eq_ignore_ascii_case(table) && shadow.keeps_keys()
                    });
                    let kept = kept.map(|at| ledger.watches.remove(at));
                    for step in group {
                        match step.batched() {
                            Some(batched) => {
                                shadow.seed(conn, &batched.clauses.table)?;
                                shadow.keep_sequence(conn, &batched.clauses.table)?;
                            }
                            None => run_one(conn, ledger, step)?,
                        }
                        ledger.done.push(step.statement.digest.clone());
                    }
                    // The copy is in no undo log, even if the file has created the table that it replaces.
                    let dropping = group
                        .iter()
                        .find(|step| step.is_effective && step.dropped_table().is_some());
                    ledger.dropped_at =
                        ledger.dropped_at.or(dropping.map(|step| step.statement.line));
                    ledger.watches.extend(kept);
                    ledger.verified = ledger.last_record(conn)?;
                    ledger.watch_all(conn, &write_log::wanted(later))?;
                    Ok(change.save(conn)?)
                })?)
        });
        runner
            .job
            .conn()
            .pragma_update(None, "legacy_alter_table", false)
            .doing("configure the connection")?;
        if runner.job.pace.after_share(done?, 0) {
            return rebuild::clean_up(runner.job, false);
        }
    }
}
