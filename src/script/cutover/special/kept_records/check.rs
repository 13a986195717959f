//! Checks the rows of the tables that keep their records: all of them by ranges, and later those that the application writes.
//!
//! Checked rows count like copied ones for `--stage` and `--rows-per-second`. All are checked again
//! after a change of the schema, and after `--prepare`. Nothing watches for writes without triggers between two commands,
//! so a run that continues also reads the rows of the earlier ones again, before it may switch.

use std::sync::atomic::Ordering::Relaxed;

use rusqlite::{Connection, ToSql, params_from_iter};

use super::KeptRecords;
use crate::cutover::analyse::plan::CopyPlan;
use crate::cutover::setback::Setback;
use crate::cutover::slice::SliceRunner;
use crate::cutover::slice::input::SliceLimit;
use crate::cutover::slice::range::compute_range;
use crate::cutover::state::{self, Stage, Verification, Work};
use crate::cutover::tables::copy_table::CopyTable;
use crate::cutover::tables::rows::RowBuffer;
use crate::cutover::tables::writer::CopyWriter;
use crate::cutover::{copy, pace};
use crate::db::crdt::reader;
use crate::db::{Position, Range, Splitter, Sql, Table};
use crate::job::btree::schema::Object;
use crate::job::error::Result;
use crate::job::monitor;
use crate::job::ordered::{HandOut, Ordered, ordered};
use crate::job::pace::{Batch, BatchKind};
use crate::lineage::index_types::CopyId;
use crate::runner::Runner;

const WHAT: &str = "check the rows of a rebuilt table";
const NO_SLICES: &str = "its rows cannot be checked in slices";

/// The rows that a query reads.
enum Pick<'p> {
    Range(&'p Range),
    At(Position),
}

/// Checks every table from its checkpoint on. It starts again wherever copies would be proven again.
pub(crate) fn check_all(
    runner: &mut Runner<'_, '_>,
    slices: &SliceRunner<'_>,
    writer: &mut CopyWriter<'_>,
) -> Result<()> {
    let (state, options) = (state::of(runner), &runner.job.options.sql);
    if state.verification == Verification::MayLackWrites
        || state.stage == Stage::Prepared && !options.no_proof
    {
        for at in slices.plan.copies.keys() {
            writer.counters.start_again(runner, at)?;
        }
        state::update(runner, |state| {
            (state.stage, state.verification) = (Stage::Copying, Verification::Due);
            state.duplicate_search = Work::Due;
        })?;
    }
    let (done, total) = state::of(runner).rows();
    runner.job.pace.stage(monitor::Stage::Filling, done, total);
    let (options, copies) = (&runner.job.options.sql, state::of(runner).copies.iter_enumerated());
    let switches = !options.prepare && !options.no_proof && !runner.job.pace.is_staged();
    let unwatched: Vec<CopyId> = copies
        .filter(|(_, progress)| switches && progress.rows_done > 0)
        .map(|(at, _)| at)
        .collect();
    slices.plan.copies.keys().try_for_each(|at| check_table(runner, slices, writer, at))?;
    for at in unwatched {
        state::update(runner, |state| state.duplicate_search = Work::Due)?;
        runner.job.pace.stage(
            monitor::Stage::Verifying,
            0,
            state::of(runner).copies[at].rows_total,
        );
        check_ranges(runner, slices, (&writer.tables.copies[at], None), &mut |runner, range| {
            runner.job.pace.passed(range.rows);
            Ok(())
        })?;
    }
    Ok(())
}

fn check_table(
    runner: &mut Runner<'_, '_>,
    slices: &SliceRunner<'_>,
    writer: &mut CopyWriter<'_>,
    at: CopyId,
) -> Result<()> {
    let (tables, progress) = (writer.tables, &state::of(runner).copies[at]);
    if progress.is_copied {
        return Ok(());
    }
    if !progress.by_ranges {
        return Err(Setback::NeedsCopies(NO_SLICES).unwind());
    }
    let after = progress.checkpoint.as_deref().and_then(Position::from_text);
    check_ranges(runner, slices, (&tables.copies[at], after), &mut |runner, range| {
        runner.job.turn()?;
        let batch = Batch::new(BatchKind::Unsized, range.rows);
        writer.counters.commit(runner, (at, Some(batch)), |_, _, tally| {
            tally.pass_unchanged(range, slices.steps.len());
            Ok(())
        })?;
        copy::count_passed(runner, range.rows);
        Ok(())
    })?;
    writer.counters.update_progress(runner, at, |progress| {
        (progress.is_copied, progress.rows_total) = (true, progress.rows_done);
    })
}

/// Checks the rows of a table `after` a position on other threads, and gives each range to `pass` in turn.
fn check_ranges(
    runner: &mut Runner<'_, '_>,
    slices: &SliceRunner<'_>,
    (copy_table, after): (&CopyTable<'_>, Option<Position>),
    pass: &mut dyn FnMut(&mut Runner<'_, '_>, &Range) -> Result<()>,
) -> Result<()> {
    let (copy, table) = (copy_table.copy, slices.plan.root_table(copy_table.copy));
    let kept = copy.kept.as_ref().ok_or_else(|| Setback::NeedsCopies(NO_SLICES).unwind())?;
    let (rows, limit) = (range_rows(runner, slices, copy)?, SliceLimit::default());
    let cut = |hand_out: HandOut<'_, Range>| {
        let splitter = Splitter::new(table, rows, after.clone()).weighing(8);
        slices.readers.split(splitter, hand_out).map(drop)
    };
    let slices = &slices.for_first_copy(copy);
    let work = |range: Range| {
        // The splitter may only have estimated the rows.
        check_range(slices, copy_table, kept, &range, &limit).map(|rows| Range { rows, ..range })
    };
    let threads = runner.job.threads_beside_writers();
    std::thread::scope(|scope| {
        let mut checked = ordered(scope, (threads, threads + 2), &cut, &work)?;
        let passed = pass_all(runner, &mut checked, pass);
        limit.leave.store(true, Relaxed);
        passed
    })
}

/// The rows of a range. They count against `--stage` and `--rows-per-second` all at once.
fn range_rows(runner: &Runner<'_, '_>, slices: &SliceRunner<'_>, copy: &CopyPlan) -> Result<u64> {
    let (tuning, most) = (runner.job.pace.tuning(), copy::root_rows(runner.job, slices, copy)?);
    let percent = tuning.stage_percent.map(|_| state::of(runner).rows().1 / 100);
    let bounds = [percent, tuning.rows_per_second.map(|rows| rows / 10)];
    Ok(bounds.into_iter().flatten().fold(most, u64::min).max(1))
}

fn pass_all(
    runner: &mut Runner<'_, '_>,
    checked: &mut Ordered<Range>,
    pass: &mut dyn FnMut(&mut Runner<'_, '_>, &Range) -> Result<()>,
) -> Result<()> {
    loop {
        pace::await_next(runner.job, checked)?;
        let Some(range) = checked.next().transpose()? else { return Ok(()) };
        pass(runner, &range)?;
    }
}

/// Returns the number of its rows.
fn check_range(
    slices: &SliceRunner<'_>,
    copy_table: &CopyTable<'_>,
    kept: &KeptRecords,
    range: &Range,
    limit: &SliceLimit,
) -> Result<u64> {
    let (copy, picks) = (copy_table.copy, [Pick::Range(range)]);
    let table = slices.plan.root_table(copy);
    let (rows, is_clean) = slices.read_briefly(|conn| {
        // A slice reports an error of the query, with its row.
        match kept.suspect.as_deref().map(|sql| count_rows(conn, table, range, sql)) {
            Some(Ok(Some((rows, suspects)))) => Ok((rows, suspects == 0)),
            _ => Ok((range.count(conn, table)?, false)),
        }
    })?;
    confirm(slices, copy, &picks, (!is_clean).then_some(&kept.changes))?;
    if is_clean {
        return Ok(rows);
    }
    match compute_range(slices, copy_table, range, limit)?.1 {
        None => Ok(rows),
        Some(_) if slices.plan.may_fail_falsely(copy) => {
            Err(Setback::NeedsCopies("only all rows together show whether one fails").unwind())
        }
        Some(failure) => Err(failure.into()),
    }
}

/// Counts the rows of `range`, and those that meet `condition`, in one scan.
fn count_rows(
    conn: &Connection,
    table: &Table,
    range: &Range,
    condition: &str,
) -> Result<Option<(u64, u64)>> {
    let (name, within) = (table.sql(), table.scan.within(range));
    let sql = format!(
        "SELECT count(*), count(*) FILTER (WHERE {condition}) FROM main.{name} NOT INDEXED WHERE {within}"
    );
    Ok(conn.first(WHAT, &sql, params_from_iter(range.parameters()), |row| row.try_into())?)
}

/// Abandons the shortcut if the file would change a row that has one of `keys`. Their slice has shown that none fails.
pub(crate) fn confirm_keys(
    slices: &SliceRunner<'_>,
    copy: &CopyPlan,
    keys: &RowBuffer,
) -> Result<()> {
    let Some(kept) = copy.kept.as_ref().filter(|_| !keys.is_empty()) else { return Ok(()) };
    let picks: Vec<_> = keys.iter().map(Position::of_encoded).map(Pick::At).collect();
    confirm(slices, copy, &picks, Some(&kept.changes))
}

/// Abandons the shortcut if one of the rows meets `changes`, or its record has the wrong length.
fn confirm(
    slices: &SliceRunner<'_>,
    copy: &CopyPlan,
    picks: &[Pick<'_>],
    changes: Option<&str>,
) -> Result<()> {
    let table = slices.plan.root_table(copy);
    let lengths = copy.kept.iter().flat_map(|kept| &kept.lengths).next();
    if changes.is_none() && lengths.is_none() {
        return Ok(());
    }
    slices.read_briefly(|conn| {
        if changes.map_or(Ok(false), |sql| has_row(conn, table, &table.sql(), picks, sql))? {
            return Err(Setback::NeedsCopies("the file changes a stored value").unwind());
        }
        let Some((storage, differs)) = lengths else { return Ok(()) };
        // An imposter must not outlive the snapshot in which its root page was read.
        let (own, name) = (reader(&slices.db)?, "_dotfill_records");
        slices.equipment.functions.load_collations(&own)?;
        let _snapshot = slices.begin_snapshot(&own)?;
        let root_page = Object::existing(&own, &table.name)?.root_page;
        crate::db::imposter::create_imposter(&own, name, &storage.definition(name), root_page)?;
        if has_row(&own, table, name, picks, differs)? {
            return Err(
                Setback::NeedsCopies("a row is older than a column whose default changes").unwind()
            );
        }
        Ok(())
    })
}

/// Whether one of the rows meets `condition` in `from`, which has the key of `table`.
fn has_row(
    conn: &Connection,
    table: &Table,
    from: &str,
    picks: &[Pick<'_>],
    condition: &str,
) -> Result<bool> {
    for pick in picks {
        let (picked, values): (_, Vec<&dyn ToSql>) = match pick {
            Pick::Range(range) => (table.scan.within(range), range.parameters().collect()),
            Pick::At(key) => (table.scan.is_at(), key.0.iter().map(|one| one as _).collect()),
        };
        let sql = format!("SELECT 1 FROM main.{from} NOT INDEXED WHERE {picked} AND {condition}");
        if conn.has(WHAT, &sql, &values[..])? {
            return Ok(true);
        }
    }
    Ok(false)
}
