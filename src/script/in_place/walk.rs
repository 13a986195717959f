//! The *walk* of a statement through its table, range by range. One thread splits the table into ranges of keys,
//! *reader* threads compute each range's new values, and the single *writer* stores them. This file starts those
//! threads, and connects them.
//!
//! Terms in this file:
//!
//! - A *proposal* is one row's key, with its old values and the new values that the statement has computed.
//! - A *piece* is a list of proposals that were computed in one snapshot, usually for one range of keys.
//! - An *edit* changes a row directly in its leaf page, without SQL. To *draft* a leaf is to compute its new bytes in
//!   advance, without the write lock.
//! - The *user's functions* are SQL functions that the user has supplied to dotfill. They may be slow or costly.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use rusqlite::Connection;

use super::calls::Supply;
use super::feed::Feed;
use super::own_fill::hashes::PassHashes;
use super::parents::Parents;
use super::proposal::Piece;
use super::propose::{Evaluation, GRAIN_MAX, PIECE_BYTES};
use super::range_cost::RangeCost;
use super::write::{Source, Writer};
use super::{edits, recheck};
use crate::analyse::Batched;
use crate::db::{KeyKind, Range, Splitter, Sql, Table, WalMark};
use crate::job::error::Result;
use crate::job::ordered::{Cut, ordered};
use crate::pages::{LeafSplitter, Tree};
use crate::runner::Runner;
use crate::runner::conflicts::rules::{Pass, RowStates};
use crate::runner::reading::Reading;

/// The number of rows in the first ranges. An own fill that edits pages begins with more, because it looks no rows up, and
/// a statement must store a range of few leaves.
const GRAIN_FIRST: u64 = 16;
const GRAIN_FIRST_OF_EDITED_FILL: u64 = 512;
/// The maximum number of rows in a range, instead of [`GRAIN_MAX`], if the statement calls the user's functions. It is
/// smaller because a killed process loses the functions' results for all ranges in progress.
const GRAIN_MAX_WITH_CALLS: u64 = 2000;
/// How long a reader should take for one range.
const RANGE_TIME: Duration = Duration::from_millis(20);
/// The most ranges that may wait for the writer, whatever the number of threads. This bounds the memory.
const AHEAD_MAX: usize = 48;
/// How long the writer waits for the user's functions before it stores what it has, and checks for pauses and stops.
const PATIENCE: Duration = Duration::from_millis(50);

/// The state that the reader threads of a walk share.
struct Walk<'w> {
    batched: &'w Batched,
    pass: Pass,
    cost: &'w RangeCost,
    /// Checks that the rows which the new values refer to still exist. It is set if the statement looks those rows up,
    /// and foreign keys are off, so that `SQLite` will not check that.
    parents: Option<Parents>,
    marks: Vec<RowStates>,
    /// In an own fill, checks and hashes the rows of each range.
    hashes: Option<Arc<PassHashes>>,
    feed: Option<Feed>,
    /// The table's b-tree, if the readers draft its new leaves.
    tree: Option<Arc<Tree>>,
    /// Whether every row of the table gets one edit. The ranges then consist of whole leaves.
    edits_every_row: bool,
    /// The table, if the row counts of its ranges are only estimates. A reader then counts the rows while it has their
    /// pages, which saves a further pass over the table.
    recounted: Option<&'w Table>,
    skips_errors: bool,
    keeps_undo: bool,
    /// How many reader threads to use, and how large their ranges must be, to keep the user's functions busy. It is
    /// `None` if the statement calls none.
    supply: Option<Supply>,
    /// The index of the new value that is simply the result of one call to a user's function
    /// ([`Query::called_value`](crate::analyse::query::Query::called_value)). It is `None` unless the database is in
    /// UTF-8.
    called_value: Option<usize>,
    /// The number of rows in the next range, and the limit for that number.
    grain: AtomicU64,
    grain_max: u64,
    /// The number of rows in one transaction of the writer.
    batch_rows: AtomicU64,
    /// The limit on the rows of a range that need not fit into one batch. That is a range after one without proposals,
    /// which probably has little to write, and any range of an own fill that edits pages, which has no undo block.
    grain_max_unfitted: u64,
    was_empty: AtomicBool,
}

impl Walk<'_> {
    /// Computes the proposed changes of a range, and adjusts the size of the next range to what this one has cost.
    fn propose(&self, reading: &Reading, range: &Range) -> Result<Piece> {
        let (mut took, rows) = (Duration::ZERO, range.rows.max(1));
        let query = &self.batched.query;
        let mut evaluate = |conn: &Connection| {
            let began = Instant::now();
            let read_at = WalMark::before_snapshot(conn);
            let driver = RowStates::of_driver(&self.marks, self.batched);
            let last_write_id =
                driver.map_or(Ok((0, 0)), |marks| marks.write_log.last_notes(conn))?.1;
            let skipped = driver.map(|marks| marks.skipped(conn, &self.pass, range));
            let mut skipped = skipped.transpose()?.unwrap_or_default();
            let found = self.hashes.as_ref().map(|hashes| hashes.read(conn, range, &mut skipped));
            let found = found.transpose()?.unwrap_or_default();
            let others_seen = recheck::others_seen(conn, self.batched, &self.marks)?;
            let evaluation = Evaluation { query, skipped: &skipped };
            let mut piece =
                self.cost.measure(|| evaluation.range(conn, range.clone(), self.skips_errors))?;
            if let Some((table, range)) = self.recounted.zip(piece.range.as_mut()) {
                let proposed = piece.proposals.rows.len() as u64;
                let has_every_row =
                    if self.edits_every_row { skipped.is_empty() } else { range.rows == proposed };
                range.rows = if has_every_row { proposed } else { range.count(conn, table)? };
            }
            if let Some(parents) = &self.parents {
                piece.proposals.had_parents = parents.exist_for_all(conn, &piece.proposals)?;
            }
            if let (Some(tree), Some(feed)) = (&self.tree, &self.feed) {
                edits::draft((conn, read_at), (tree, feed, Source::Ranges), &mut piece)?;
            }
            took = began.elapsed();
            Ok(Piece { last_write_id, others_seen, hashes: found, ..piece })
        };
        let mut answers = query.calls.resolver(reading.ask_options());
        let pass = || reading.snapshot(&mut evaluate);
        let mut piece = match self.called_value {
            Some(column) => answers.resolve_in_one_pass(
                usize::try_from(rows).unwrap_or(0),
                pass,
                |piece, values| piece.with_answers(query, column, values),
            ),
            None => answers.resolve(pass),
        }?;
        if let Some(hashes) = &self.hashes {
            hashes.expect(reading, &mut piece)?;
        }
        let read = piece.range.as_ref().map_or(rows, |range| range.rows.max(1));
        let by_time = u128::from(read) * RANGE_TIME.as_nanos() / took.as_nanos().max(1);
        let size =
            piece.proposals.size().max(piece.edits.as_ref().map_or(0, |edits| edits.size() / 2));
        let by_size = read * (PIECE_BYTES / 2) as u64 / (size as u64).max(1);
        let by_calls = self.supply.map_or(u64::MAX, |supply| supply.rows(rows, answers.work()));
        if recheck::needs_answers(self.batched, &self.marks) {
            piece.answers = answers.into();
        }
        self.was_empty.store(piece.waiting() == 0, Ordering::Relaxed);
        self.grain.store(
            u64::try_from(by_time)
                .unwrap_or(u64::MAX)
                .min(by_size)
                .min(by_calls)
                .clamp(1, 8 * rows),
            Ordering::Relaxed,
        );
        if let Some(feed) = &self.feed {
            let mut prepare = |conn: Option<&Connection>| {
                feed.prepare(conn, &mut piece, usize::MAX, self.keeps_undo)
            };
            if feed.reads_rows() {
                reading.snapshot(|conn| Ok(prepare(Some(conn))?))?;
            } else {
                prepare(None)?;
            }
        }
        Ok(piece)
    }

    fn grain(&self) -> u64 {
        let was_empty = self.was_empty.load(Ordering::Relaxed);
        let max = self.batch_rows.load(Ordering::Relaxed);
        let is_unfitted = was_empty || self.tree.is_some() && self.hashes.is_some();
        let max = if is_unfitted { max.max(self.grain_max_unfitted) } else { max };
        let grain = self.grain.load(Ordering::Relaxed).min(self.grain_max);
        // For edits, choose a size that divides the transaction evenly, so that the writer need not split a range.
        let grain = if self.tree.is_some() { max / max.div_ceil(grain) } else { grain.min(max) };
        let batch_rows = self.batched.query.calls.batch_rows();
        (grain - grain % batch_rows).max(batch_rows)
    }
}

/// Runs the statement on its table range by range, from the checkpoint to the table's current last row.
pub(super) fn walk(
    runner: &mut Runner<'_, '_>,
    writer: &mut Writer<'_>,
    reading: &Reading,
    cost: &RangeCost,
) -> Result<()> {
    let (batched, Some(pass)) = (writer.batched, writer.pass.clone()) else { return Ok(()) };
    let Some(table) = batched.driver() else { return Ok(()) };
    let (start, rows_total) = (writer.change.checkpoint_position(), writer.change.rows_total);
    let has_calls = !batched.query.calls.is_empty();
    let supply = has_calls.then(|| Supply::new(&runner.job.options.functions));
    runner.job.options.functions.limit(runner.job.pace.tuning().rows_per_second);
    let grain_max = if has_calls { GRAIN_MAX_WITH_CALLS } else { GRAIN_MAX };
    // SQLite converts the text that a function returns to the database's encoding.
    let is_utf8 = runner.job.conn().setting::<String>("encoding")? == "UTF-8";
    let tree = edits::find_tree(runner, writer)?;
    let edits_every_row = tree.is_some() && batched.query.takes_every_row();
    let lacks_rowids = table.key_kind == KeyKind::Rowid
        && !table.has_every_rowid(runner.job.conn(), rows_total)?;
    let is_recounted = edits_every_row || tree.is_some() && lacks_rowids;
    let is_edited_fill = tree.is_some() && writer.hashes.is_some();
    let grain_first = if is_edited_fill { GRAIN_FIRST_OF_EDITED_FILL } else { GRAIN_FIRST };
    let walk = &Walk {
        batched,
        pass,
        cost,
        parents: (!writer.step.statement.foreign_keys
            && !has_calls
            && writer.parents.are_looked_up_by(batched))
        .then(|| writer.parents.clone()),
        marks: runner.marks.clone(),
        hashes: writer.hashes.clone(),
        feed: writer.feed.clone(),
        tree,
        edits_every_row,
        recounted: is_recounted.then_some(table),
        skips_errors: runner.job.options.sql.skip_errors,
        keeps_undo: runner.ledger.keeps_old_values(),
        supply,
        called_value: batched.query.called_value().filter(|_| is_utf8),
        grain: supply.map_or(grain_first, |supply| supply.batches).into(),
        grain_max,
        batch_rows: writer.range_rows_max(runner, grain_max).into(),
        grain_max_unfitted: if has_calls { 0 } else { writer.range_rows_max(runner, grain_max) },
        was_empty: AtomicBool::new(false),
    };
    let cut: Cut<'_, Range> = &|hand_out| {
        let splitter = Splitter::new(table, GRAIN_FIRST, start.clone());
        let mut splitter =
            if is_recounted || !lacks_rowids { splitter.estimating_rows() } else { splitter };
        let mut leaves = walk.tree.clone().filter(|_| edits_every_row).map(LeafSplitter::new);
        while !splitter.is_done()
            && !cost.ends_walk()
            && let Some(range) = reading.snapshot(|conn| {
                splitter.resize(walk.grain());
                Ok(splitter.next_range_by(conn, &mut |rest, rows| {
                    leaves.as_mut().map_or(Ok(None), |leaves| leaves.first_of(conn, rest, rows))
                })?)
            })?
            && hand_out(range)
        {}
        Ok(())
    };
    let cold_pages = writer.cold_pages.clone();
    let propose = |range: Range| {
        let piece = walk.propose(reading, &range)?;
        cold_pages.read(reading, &piece.proposals).map(|()| piece)
    };
    let threads = runner.job.threads();
    // Fewer pieces may wait if they carry drafted leaves, because those take several times the memory.
    let ahead = if walk.tree.is_some() { 2 * threads + 4 } else { 8 * threads };
    let (threads, ahead) =
        supply.map_or((threads, ahead), |supply| (supply.readers, 2 * supply.readers));
    std::thread::scope(|scope| {
        let mut pieces =
            ordered(scope, (threads.min(AHEAD_MAX), ahead.min(AHEAD_MAX)), cut, &propose)?;
        let (mut rest, mut must_write) = (None, false);
        let done = writer.write_all(runner, &mut |rows| {
            // Ranges are sized to fit into one transaction, so that the writer can use the undo log's record that the
            // reader has prepared for the whole range.
            walk.batch_rows.store(rows.max(1), Ordering::Relaxed);
            // The results of the user's functions are costly to compute. So the writer stores those that it has before
            // it waits, and before anything is computed again. A blank piece makes it do that.
            if std::mem::take(&mut must_write)
                || has_calls && rest.is_none() && !pieces.is_ready_within(PATIENCE)
            {
                return Ok(Some(Piece::default()));
            }
            let Some(piece) =
                rest.take().map_or_else(|| pieces.next(), |range| Some(propose(range)))
            else {
                return Ok(None);
            };
            let mut piece = piece?;
            rest = piece.rest.take();
            must_write = has_calls && rest.is_some();
            Ok(Some(piece))
        });
        reading.leave.store(done.is_err(), Ordering::Relaxed);
        done
    })
}
