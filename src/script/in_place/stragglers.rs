//! The end of a statement's walk: visits the rows that it has passed over because they changed or moved, and lists
//! those that it leaves alone.

use std::collections::HashSet;
use std::time::Instant;

use rusqlite::Connection;

use super::proposal::{Piece, Verdict};
use super::propose::Evaluation;
use super::recheck::{matching, others_seen};
use super::stale::conflicts::list_late;
use super::write::{Source, Writer};
use crate::analyse::Batched;
use crate::db::{DbError, Pick, Range};
use crate::job::budget::TransactionBudget;
use crate::job::error::Result;
use crate::runner::Runner;
use crate::runner::conflicts::left::{LeftRow, shown};
use crate::runner::conflicts::rules::RowStates;
use crate::runner::reading::Reading;
use crate::statement::key::Key;

/// The rows that are picked at once.
const KEYS: usize = 256;
/// The rows that a transaction lists regardless of its time.
const LISTED_ROWS_MIN: u64 = 64;
/// Rounds without progress after which rows are evaluated under the lock, if that is possible.
const ROUNDS_OUTSIDE: u32 = 3;
/// Rounds without progress after which rows that cannot be evaluated under the lock are left alone.
const ROUNDS_MAX: u32 = 10;

/// The proposals for `keys`. A row that does not match is there too, with a verdict.
fn evaluate(conn: &Connection, batched: &Batched, keys: &[Key]) -> Result<Piece, DbError> {
    let evaluation = Evaluation { query: &batched.query, skipped: &HashSet::new() };
    let (mut piece, done) = evaluation.keys(conn, keys)?;
    let proposed: HashSet<Key> = piece.proposals.rows.iter().map(|row| row.key.clone()).collect();
    for key in keys[..done].iter().filter(|key| !proposed.contains(key)) {
        piece.proposals.push_empty(key.clone());
        piece.verdicts.insert(key.clone(), Verdict::Skipped);
    }
    Ok(piece)
}

/// Replaces the next row of a piece by what the writer's own transaction makes of it, whose last note is `last_write_id`. The
/// other rows are picked again later. Returns the new end of the piece.
pub(crate) fn evaluate_again(
    conn: &Connection,
    batched: &Batched,
    piece: &mut Piece,
    last_write_id: i64,
) -> Result<usize, DbError> {
    let Some(key) = piece.proposals.rows.get(piece.next).map(|row| row.key.clone()) else {
        return Ok(piece.next);
    };
    let refused =
        piece.verdicts.remove_entry(&key).filter(|(_, verdict)| *verdict != Verdict::Skipped);
    *piece =
        Piece { last_write_id, others_seen: piece.others_seen, ..evaluate(conn, batched, &[key])? };
    piece.verdicts.extend(refused);
    Ok(piece.waiting())
}

/// Stores the rows whose marks meet `condition`, for at most `rounds_max` rounds. Returns whether any are left.
pub(crate) fn store_picked(
    runner: &mut Runner<'_, '_>,
    writer: &mut Writer<'_>,
    reading: &Reading,
    condition: &str,
    rounds_max: usize,
) -> Result<bool> {
    let (batched, all) = (writer.batched, runner.marks.clone());
    let Some(marks) = RowStates::of_driver(&all, batched) else {
        return Ok(false);
    };
    let (mut stuck, mut before) = (0, None);
    for _ in 0..rounds_max {
        let picked = reading.snapshot(|conn| Ok(marks.select(conn, condition, [], KEYS)?))?;
        let keys: Vec<Key> = picked.into_iter().map(|(key, _)| key).collect();
        let first @ Some(_) = keys.first().cloned() else { return Ok(false) };
        runner.job.options.functions.limit(runner.job.pace.tuning().rows_per_second);
        let (mut piece, answers) = reading.resolve(&batched.query.calls, |conn| {
            let (last_write_id, others_seen) =
                (marks.write_log.last_notes(conn)?.1, others_seen(conn, batched, &all)?);
            Ok(Piece { last_write_id, others_seen, ..evaluate(conn, batched, &keys)? })
        })?;
        writer.cold_pages.read(reading, &piece.proposals)?;
        piece.answers = answers.into();
        stuck = if first == before { stuck + 1 } else { 0 };
        before = first;
        writer.evaluates_in_lock =
            stuck >= ROUNDS_OUTSIDE && batched.is_repeatable && batched.query.calls.is_empty();
        writer.gives_up = stuck >= ROUNDS_MAX;
        let mut piece = Some(piece);
        writer.write_all(runner, &mut |_| Ok(piece.take()))?;
    }
    Ok(true)
}

/// Visits the rows that the walk has passed over.
pub(crate) fn visit(
    runner: &mut Runner<'_, '_>,
    writer: &mut Writer<'_>,
    reading: &Reading,
) -> Result<()> {
    if writer.source != Source::Ranges {
        return Ok(());
    }
    // A row may have moved beyond the last range.
    runner.transact_drained(writer.pass.as_ref(), |_, _| Ok(()))?;
    // Such rows would win or lose against those after them, so `list_left` takes them instead.
    if writer.batched.rows_compete {
        return Ok(());
    }
    list_late(runner, writer)?;
    writer.source = Source::Stragglers;
    store_picked(runner, writer, reading, &format!("todo = {}", writer.step.position), usize::MAX)
        .map(drop)
}

/// Lists the rows that the statement leaves alone, with whether they match it now, and has later statements leave them too.
pub(crate) fn list_left(
    runner: &mut Runner<'_, '_>,
    writer: &Writer<'_>,
    reading: &Reading,
) -> Result<()> {
    let (batched, step) = (writer.batched, writer.step);
    let marks = RowStates::of_driver(&runner.marks, batched).cloned();
    let (Some(marks), Some(pass)) = (marks, &writer.pass) else { return Ok(()) };
    let is_left = |mark: &crate::runner::conflicts::rules::RowState| {
        pass.why_left(mark).filter(|_| mark.done_by != Some(pass.position))
    };
    let Some(last) = marks.last_key(runner.job.conn())? else { return Ok(()) };
    let (query, is_whole) = (batched.query.keys_only(), writer.source == Source::Staged);
    let can_tell = batched.is_repeatable && !batched.query.condition_has_calls();
    let mut rest = Range { after: None, through: last.position(), rows: 0 };
    loop {
        let found =
            marks.within(runner.job.conn(), &rest, if is_whole { 64 * KEYS } else { 4 * KEYS })?;
        let Some((through, _)) = found.last() else { return Ok(()) };
        let part = Range {
            through: through.position(),
            after: rest.after.replace(through.position()),
            rows: 0,
        };
        let keys: Vec<Key> = found
            .iter()
            .filter(|(_, mark)| is_left(mark).is_some())
            .map(|(key, _)| key.clone())
            .collect();
        let matches = reading.snapshot(|conn| {
            // What cannot be told counts as matching.
            let at_once = if is_whole && can_tell && !keys.is_empty() {
                matching(conn, &query, Pick::Range(&part))?
            } else {
                None
            };
            let matches = |key: &Key| match &at_once {
                None if !is_whole && can_tell => Ok::<_, DbError>(
                    matching(conn, &query, Pick::One(&key.position().0))?
                        .is_none_or(|found| !found.is_empty()),
                ),
                found => Ok(found.as_ref().is_none_or(|found| found.contains(key))),
            };
            keys.iter().map(|key| Ok((key, matches(key)?))).collect::<Result<Vec<_>>>()
        })?;
        let mut unlisted = &matches[..];
        while !unlisted.is_empty() {
            runner.job.turn()?;
            let mut budget = runner.job.pace.budget();
            budget.time = budget.time.max(runner.drain.cost);
            unlisted = runner.transact_drained(Some(pass), |conn, ledger| {
                list_within(budget, unlisted, |(key, matches)| {
                    let Some(mut mark) = marks.get(conn, key)? else { return Ok(()) };
                    let Some(reason) = is_left(&mark) else { return Ok(()) };
                    let row = LeftRow {
                        line: step.statement.line,
                        table: marks.table.name.to_string(),
                        key: shown(conn, Some(&marks.table), key)?,
                        reason: reason.to_owned(),
                        matches: Some(*matches),
                    };
                    ledger.leave(conn, step.position, &row)?;
                    pass.leave(&mut mark);
                    marks.put(conn, key, &mark)
                })
            })?;
        }
    }
}

/// Calls `list` for as many of `rows` as fit into one transaction, and returns the others.
pub(super) fn list_within<T>(
    budget: TransactionBudget,
    mut rows: &[T],
    mut list: impl FnMut(&T) -> Result<(), DbError>,
) -> Result<&[T]> {
    // Each row may be on another page, so the commit takes the other half of the time.
    let deadline = Instant::now() + budget.time / 2;
    let mut count = 0;
    while (count < LISTED_ROWS_MIN || count < budget.pages && Instant::now() < deadline)
        && let Some(row) = rows.split_off_first()
    {
        list(row)?;
        count += 1;
    }
    Ok(rows)
}
