//! Decides whether a fill is worth its cost, and gives its proposals to the workspace, all in one snapshot.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use rusqlite::Connection;
use rusqlite::types::ValueRef;

use super::rows::{self, Digest};
use super::untracked_writes::EarlierRows;
use super::workspace::Workspace;
use super::{Fill, IS_WRITTEN, declined};
use crate::analyse::Batched;
use crate::analyse::query::Rows;
use crate::db::replace::Collisions;
use crate::db::schema::Objects;
use crate::db::{self, Datum, DbError, KeyKind, Pick, Position, Range, Sql, Table};
use crate::in_place::proposal::{Piece, Proposals};
use crate::in_place::propose::{Evaluation, PIECE_BYTES};
use crate::in_place::staged::{FRAME_ROWS, read_frame};
use crate::in_place::vanished::Replaceable;
use crate::in_place::write::{Source, Writer};
use crate::job::error::{Result, RunError};
use crate::job::monitor::Stage;
use crate::job::thresholds::thresholds;
use crate::runner::Runner;
use crate::runner::conflicts::rules::RowStates;
use crate::runner::reading::Reading;
use crate::statement::key::{Key, values};
use crate::statement::ledger::Ledger;

const WHAT: &str = "read the rows for a new table";

/// A fill writes the earlier rows of its table again. So many of those cost as much as one row of a batch.
const EARLIER_ROWS_PER_ROW: u64 = 16;
/// So many rows with the same first term of their key are scattered by its other terms.
const EQUAL_ROWS_MAX: u64 = 1000;
/// Instructions of `SQLite` between two looks at the flags that end the workspace's statements.
const INSTRUCTIONS: i32 = 10_000;

/// Takes some proposals, and returns whether more are wanted.
type Take<'t> = &'t mut dyn FnMut(&Proposals) -> Result<bool, DbError>;

/// What one snapshot has given.
pub(super) struct Loaded {
    pub workspace: Workspace,
    /// The [`Digest`] of the result.
    pub digest: u128,
    /// Whether the statement may change rows that the table had before.
    pub may_update: bool,
    /// The checkpoint after the fill, and the rows or the proposals before it.
    pub checkpoint: Option<Position>,
    pub rows_passed: u64,
    /// The last note of the source that the proposals take into account.
    pub source_note: i64,
    /// The digest of the table's [`EarlierRows`].
    pub earlier_digest: u128,
    /// Source rows that have yet to be judged.
    pub unjudged: Vec<(Key, Suspicion)>,
}

/// Why a source row has to be judged.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Suspicion {
    /// The application has written it.
    Written,
    /// It no longer exists, and its proposals were dropped.
    Vanished,
    /// One of its proposals has lost its parent, and was dropped.
    Orphaned,
}

/// Whether the application has written to the table that has these `marks`, or nobody can tell.
pub(super) fn is_written(conn: &Connection, marks: Option<&RowStates>) -> Result<bool, DbError> {
    let Some(marks) = marks else { return Ok(true) };
    Ok(marks.write_log.last_notes(conn)?.0 > 0 || marks.any(conn, "1")?)
}

/// The rows of the driver that the walk would pass over. An inserted one counts before it has its mark, so that it
/// cannot make the fill fail.
fn list_skipped(
    conn: &Connection,
    writer: &Writer<'_>,
    marks: &[RowStates],
) -> Result<HashSet<Key>, DbError> {
    let source = RowStates::of_driver(marks, writer.batched).zip(writer.pass.as_ref());
    let Some((source, pass)) = source else { return Ok(HashSet::new()) };
    let mut skipped = source.skipped(conn, pass, &Range::beyond(None))?;
    let (key, notes) = (source.table.scan.over('k'), source.write_log.notes());
    let inserted = format!("SELECT {} FROM {notes} WHERE verb = 'insert'", key.columns());
    skipped.extend(conn.all(WHAT, &inserted, [], |row| Ok(Key::in_row(row, 0..key.terms.len())))?);
    Ok(skipped)
}

/// Evaluates a statement that walks its driver. `marks` include those of that table.
fn evaluate(
    conn: &Connection,
    (writer, marks): (&Writer<'_>, &[RowStates]),
    take: Take<'_>,
) -> Result<(), DbError> {
    let (batched, skipped) = (writer.batched, &list_skipped(conn, writer, marks)?);
    let virtual_tables = Objects::virtual_tables(conn).names()?;
    // The plan of a range may search a virtual table again for each row.
    let query = if virtual_tables.iter().any(|name| batched.other_reads.contains_key(name)) {
        &batched.query.for_large_range(None)
    } else {
        &batched.query
    };
    let (all, mut proposals) = (Range::beyond(None), Proposals::default());
    let between = &mut |so_far: &mut Proposals| {
        if so_far.rows.len() < FRAME_ROWS && so_far.size() < PIECE_BYTES {
            return Ok(true);
        }
        let wants_more = take(so_far)?;
        so_far.truncate(0);
        Ok(wants_more)
    };
    let rows = Rows::Some(Pick::Range(&all));
    if (Evaluation { query, skipped }).run(conn, rows, &mut proposals, between)? {
        take(&proposals)?;
    }
    Ok(())
}

/// Shows the stored proposals of a statement that is evaluated whole, until `take` returns false.
fn read_staged(
    conn: &Connection,
    (writer, ledger): (&Writer<'_>, &Ledger),
    take: &mut dyn FnMut(Proposals) -> Result<bool>,
) -> Result<()> {
    let (table, mut next) = (ledger.table("staged"), 0);
    while next < writer.change.rows_total {
        let (_, proposals) = read_frame(conn, &writer.change.migration, &table, next)?;
        next += proposals.rows.len() as u64;
        if !take(proposals)? {
            break;
        }
    }
    Ok(())
}

/// Whether the statement has enough rows, and batches would not just append them to one b-tree.
pub(super) fn is_worthwhile(
    runner: &mut Runner<'_, '_>,
    writer: &Writer<'_>,
    reading: &Reading,
    table: &Table,
) -> Result<bool> {
    let (conn, batched) = (runner.job.conn(), writer.batched);
    let has_index =
        Objects::indexes(conn).on_table(&table.name).not_prefixed("_dotfill").exists()?;
    let key = batched.written_columns().iter().position(|name| *name == table.key[0].name);
    if !has_index
        && (table.key_kind == KeyKind::Rowid || key.is_none() && table.key_kind == KeyKind::Integer)
    {
        return Ok(false);
    }
    let (ledger, marks) = (runner.ledger.clone(), runner.marks.clone());
    let probe = |conn: &Connection| {
        let needed = thresholds().bulk_rows.max(table.count_rows(conn)? / EARLIER_ROWS_PER_ROW);
        let (mut count, mut is_scattered, mut last) = (0, has_index || key.is_none(), Datum::Null);
        let mut equal_rows = 0;
        let mut take = |proposals: &Proposals| {
            for row in proposals.rows.iter().filter(|_| !has_index) {
                let first = values(proposals.new_values(row)).nth(key.unwrap_or(0));
                let first = first.unwrap_or(ValueRef::Null);
                let order = db::order(first, last.as_ref());
                equal_rows = if order.is_eq() { equal_rows + 1 } else { 0 };
                is_scattered |= order.is_lt() || equal_rows > EQUAL_ROWS_MAX && table.key.len() > 1;
                last = Datum::from(first);
            }
            count += proposals.rows.len() as u64;
            count < needed
        };
        if writer.source == Source::Staged {
            read_staged(conn, (writer, &ledger), &mut |proposals| Ok(take(&proposals)))?;
        } else {
            evaluate(conn, (writer, &marks), &mut |proposals| Ok(take(proposals)))?;
        }
        Ok(count >= needed && is_scattered)
    };
    match reading.long_snapshot(runner, probe) {
        // The batches name the row.
        Err(RunError::Db(error)) if error.is_row_error() => Ok(false),
        probed => probed,
    }
}

/// Builds the whole result in a workspace, with its undo records.
pub(super) fn run(
    runner: &mut Runner<'_, '_>,
    writer: &Writer<'_>,
    reading: &Reading,
    fill: &Fill,
) -> Result<Loaded> {
    runner.job.pace.stage(Stage::Scanning, 0, 0);
    let (ledger, marks) = (runner.ledger.clone(), runner.marks.clone());
    let (equipment, batched) = (ledger.equipment(runner.job.options), writer.batched);
    let flags = [Arc::clone(&runner.job.options.cancel), Arc::clone(&reading.leave)];
    reading.long_snapshot(runner, |conn| {
        if is_written(conn, RowStates::of(&marks, &fill.table.name))? {
            return Err(declined(IS_WRITTEN));
        }
        let may_update = may_update_earlier_rows(conn, batched, &fill.table)?;
        let mut workspace = Workspace::create(conn, (fill, batched), &equipment)?;
        let must_end = move || flags.iter().any(|flag| flag.load(Ordering::Relaxed));
        db::interrupt::when(&mut workspace.conn, INSTRUCTIONS, must_end)?;
        let mut loaded = Loaded {
            workspace,
            digest: 0,
            may_update,
            checkpoint: None,
            rows_passed: writer.change.rows_total,
            source_note: ledger.current().and_then(|one| one.staged).unwrap_or_default().0,
            earlier_digest: EarlierRows::read(conn, &fill.table)?.digest,
            unjudged: Vec::new(),
        };
        let source = RowStates::of_driver(&marks, batched);
        match source.filter(|_| writer.source == Source::Ranges) {
            Some(source) => loaded.walk(conn, writer, source)?,
            None => loaded.take_staged(conn, (writer, &ledger), source)?,
        }
        loaded.workspace.finish(conn, fill)?;
        for removals in &fill.removals {
            let is_enforced = writer.step.statement.foreign_keys;
            removals.index_children(conn, (&loaded.workspace, &fill.table), is_enforced)?;
        }
        loaded.record(conn, &fill.table, ledger.settings.keeps_undo)?;
        db::interrupt::never(&mut loaded.workspace.conn)?;
        Ok(loaded)
    })
}

/// Whether the statement may update rows that `table` has. Declines one that may remove them, or change their keys.
fn may_update_earlier_rows(conn: &Connection, batched: &Batched, table: &Table) -> Result<bool> {
    if table.count_rows_up_to(conn, 1)? == 0 {
        return Ok(false);
    }
    let updated: Vec<&String> = batched.writes().flat_map(|(_, writes)| &writes.updates).collect();
    let unique = Collisions::all(conn, table)?;
    let is_key = |name: &&String| table.column(name).is_none() || unique.columns().contains(name);
    if batched.may_replace() || updated.iter().any(is_key) {
        return Err(declined("the statement may replace rows that the table has"));
    }
    Ok(!updated.is_empty())
}

impl Loaded {
    /// Evaluates the statement for all rows of its driver, whose marks are `source`.
    fn walk(&mut self, conn: &Connection, writer: &Writer<'_>, source: &RowStates) -> Result<()> {
        let table = &source.table;
        evaluate(conn, (writer, std::slice::from_ref(source)), &mut |proposals| {
            let rows = proposals.rows.iter().map(|row| (&row.key, proposals.new_values(row)));
            self.workspace.insert(rows).map(|()| true)
        })?;
        let (key, backwards) = (table.scan.columns(), table.scan.sorted("", true));
        let last = format!("SELECT {key} FROM main.{} ORDER BY {backwards} LIMIT 1", table.sql());
        self.checkpoint = conn.first(WHAT, &last, [], db::cells)?.map(Position);
        self.rows_passed = table.count_rows(conn)?;
        self.source_note = source.write_log.last_notes(conn)?.0;
        Ok(())
    }

    /// Takes the stored proposals, but for those whose source row or parent has gone since their own snapshot.
    fn take_staged(
        &mut self,
        conn: &Connection,
        (writer, ledger): (&Writer<'_>, &Ledger),
        source: Option<&RowStates>,
    ) -> Result<()> {
        let replaceable = Replaceable::of(conn, writer.batched)?;
        if let Some(source) = source {
            let marked = source.within(conn, &Range::beyond(None), usize::MAX)?;
            self.unjudged.extend(marked.into_iter().map(|(key, _)| (key, Suspicion::Written)));
            replaceable.iter().try_for_each(|table| table.examine(conn, &source.write_log))?;
        }
        read_staged(conn, (writer, ledger), &mut |proposals| {
            let (end, mut piece) = (proposals.rows.len(), Piece { proposals, ..Piece::default() });
            replaceable.iter().try_for_each(|table| table.skip_vanished(conn, &mut piece, end))?;
            let (proposals, mut kept) = (&piece.proposals, Vec::with_capacity(end));
            for row in &proposals.rows {
                if piece.verdicts.contains_key(&row.key) {
                    self.unjudged.push((row.key.clone(), Suspicion::Vanished));
                } else if proposals.had_parents && writer.parents.lacks_one(conn, proposals, row)? {
                    self.unjudged.push((row.key.clone(), Suspicion::Orphaned));
                } else {
                    kept.push((&row.key, proposals.new_values(row)));
                }
            }
            self.workspace.insert(kept.into_iter())?;
            Ok(true)
        })
    }

    /// Makes the digest and the undo records of the result. `conn` has the earlier rows of `table`.
    fn record(
        &mut self,
        conn: &Connection,
        table: &Table,
        keeps_undo: bool,
    ) -> Result<(), DbError> {
        let (workspace, may_update) = (&self.workspace, self.may_update);
        let has_earlier_rows = table.count_rows_up_to(conn, 1)? > 0;
        let (mut digest, mut block) = (Digest::default(), rows::new_block(table, may_update));
        let reader = rows::Reader::new(table);
        rows::scan(&workspace.conn, &workspace.result, &mut |key, values| {
            digest.add(&key, values);
            let old = if has_earlier_rows { reader.get(conn, &key)? } else { None };
            rows::record(&mut block, key, old.as_deref(), values);
            if block.is_full() {
                let full = std::mem::replace(&mut block, rows::new_block(table, may_update));
                workspace.add_block(&full.encode(keeps_undo)?)?;
            }
            Ok(())
        })?;
        if !block.entries.is_empty() {
            workspace.add_block(&block.encode(keeps_undo)?)?;
        }
        self.digest = digest.finish();
        Ok(())
    }
}
