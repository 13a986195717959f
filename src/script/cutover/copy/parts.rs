//! Computes the ranges of a copy with the parts of its [proof](crate::proof), so that the copy and the proof compute
//! each row only once.
//!
//! A *part* is one run of the file on a range of rows. Using its result needs two independent analyses to agree: both
//! the lineage and the bytecode of the statements must say that each row of the copy has the key of its one source row.
//! If a part fails for any reason, slices compute its range. A [new table](super::numbered) may have other rowids than
//! its source.
//!
//! Terms in this file:
//!
//! - A *copy* is a hidden table that receives a table's rows as they will be after the file, and then replaces that
//!   table.
//! - A *slice* is a private database with some source rows and the rows that they read. The file runs on it to compute
//!   those rows of the copy.
//! - The *proof* runs the file again independently, and compares that result with the copies.
//! - The *lineage* is dotfill's own analysis of the SQL text, which says from which source rows each row of a copy
//!   comes.

use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

use rusqlite::Connection;

use super::numbered::NewRecords;
use super::pack::{Batch, Batcher, Covered};
use crate::cutover::analyse::plan::Plan;
use crate::cutover::slice::SliceRunner;
use crate::cutover::special::counters::{Counts, Passed};
use crate::cutover::special::utf16;
use crate::cutover::tables::copy_table::CopyTable;
use crate::cutover::tables::rows::RowBuffer;
use crate::db::record::RecordReader;
use crate::db::{DbError, KeyKind, Range};
use crate::job::Job;
use crate::job::btree::order::RowOrder;
use crate::job::cancellable::run_cancellable;
use crate::job::error::Result;
use crate::lineage::Role;
use crate::lineage::index_types::ObjectId;
use crate::pages::Format;
use crate::proof::{
    Candidate, CopyMaker, File, Measured, Memory, PartMaker, Proof, Rewrites, Watch,
};

/// After this many failed parts, slices compute all further ranges.
const FAILURES_MAX: u32 = 4;

/// Prepares the file to run in parts. Returns `None` if it cannot; the proof will then report why. Either way,
/// `measured` gets the sizes that were read, so that the proof need not read them again.
pub(super) fn prepare<'p>(
    job: &mut Job<'_>,
    slices: &SliceRunner<'_>,
    (file, candidate): (&'p File<'p>, &'p Candidate),
    watch: &Arc<Watch>,
    measured: &mut Measured,
) -> Result<Option<PartMaker<'p>>> {
    let prepared = run_cancellable(job, &watch.leave, &mut |_| Ok(()), |_| {
        slices.readers.read_long(|live| Ok(Proof::prepare(live, file, candidate, watch).ok()))
    })?;
    let Some(mut proof) = prepared else { return Ok(None) };
    measured.clone_from(&proof.measured);
    job.begin_snapshots(&mut |_| Ok(proof.begin_snapshot()?))?;
    let rewrites = keep_hidden_rowids(slices.plan);
    run_cancellable(job, &watch.leave, &mut |_| Ok(()), |_| Ok(proof.into_maker(&rewrites).ok()))
}

/// The rewritten statements that give a new table the hidden rowids of its source, as the slices do. The proof still
/// runs the author's own text on a sample.
fn keep_hidden_rowids(plan: &Plan) -> Rewrites {
    let has_hidden_rowids = |object: ObjectId| {
        let shape = plan.objects[object].shape.as_ref();
        shape.is_some_and(|shape| shape.table.key_kind == KeyKind::Rowid)
    };
    let fills = plan.operations.iter().filter(|operation| match &operation.role {
        Role::Rows(rows) => {
            plan.is_computed(operation)
                && !rows.is_refill
                && rows.inserted.iter().any(|table| has_hidden_rowids(table.object))
        }
        _ => false,
    });
    fills.map(|operation| (operation.step.index(), operation.sql.clone())).collect()
}

/// Computes the ranges of one copy in parts.
pub(super) struct CopyParts<'c> {
    maker: CopyMaker<'c>,
    copy_table: &'c CopyTable<'c>,
    format: Format,
    /// How many leading values of each row [`Batcher::finish`] needs to form checkpoints: the key's columns in a
    /// `WITHOUT ROWID` table, and otherwise none.
    needed_values: usize,
    /// Decodes the `needed_values` from a record. It is `None` if a query must read them instead.
    values: Option<RecordReader>,
    failures: AtomicU32,
}

impl<'c> CopyParts<'c> {
    /// Prepares to compute the copy in parts. Returns `None` unless the statements' bytecode confirms what the lineage
    /// says about the copy's rows.
    pub fn new(
        conn: &Connection,
        slices: &SliceRunner<'_>,
        maker: &'c PartMaker<'c>,
        copy_table: &'c CopyTable<'c>,
    ) -> Result<Option<Self>> {
        let copy = copy_table.copy;
        let source = &slices.plan.root_table(copy).name;
        let maker = if copy.flow.keeps_keys {
            maker.for_copy(conn, &copy.name, source)?
        } else {
            maker.for_new_rows(conn, &copy.name, source)?
        };
        let Some(maker) = maker else { return Ok(None) };
        let mut values = None;
        let needed_values = match copy.shape.table.key_kind {
            KeyKind::WithoutRowid => copy_table.key,
            KeyKind::Integer | KeyKind::Rowid => 0,
        };
        if needed_values > 0 && slices.encoding == "UTF-8" {
            let names = copy.columns[..needed_values]
                .iter()
                .map(|column| copy.shape.columns[*column].name.as_str());
            values = RecordReader::new(conn, &copy_table.name, &names.collect::<Vec<_>>())?;
        }
        let format = Format::of(conn)?;
        Ok(Some(Self {
            maker,
            copy_table,
            format,
            needed_values,
            values,
            failures: AtomicU32::new(0),
        }))
    }

    /// Returns the key order of the copy if its records come in another order and must be sorted; otherwise `None`.
    pub fn order_to_sort(&self) -> Option<&RowOrder> {
        let order = self.maker.order();
        (!self.copy_table.copy.flow.keeps_keys && !order.has_rowids()).then_some(order)
    }

    pub fn part_rows(&self) -> u64 {
        self.maker.part_rows()
    }

    /// The size of the source rows in `range`, if their pages tell it.
    pub fn weigh(&self, conn: &Connection, range: &Range) -> Result<Option<u64>, DbError> {
        self.maker.weigh(conn, range)
    }

    /// Computes the copy's rows for a range, as batches of leaf pages. Returns `None` if slices must compute that
    /// range.
    pub fn compute(&self, slices: &SliceRunner<'_>, range: &Range) -> Option<Vec<Batch>> {
        if self.failures.load(Relaxed) >= FAILURES_MAX {
            return None;
        }
        let batches = self.try_compute(slices, range);
        self.failures.fetch_add(batches.is_none().into(), Relaxed);
        batches
    }

    /// Computes the batches of a range in one part. Any error gives `None`: the slices will meet that error again, and
    /// name its row.
    fn try_compute(&self, slices: &SliceRunner<'_>, range: &Range) -> Option<Vec<Batch>> {
        let (copy_table, file) = (self.copy_table, slices.file());
        let mut batcher = Batcher::new(copy_table, self.format);
        let mut reader = self.values.clone();
        let mut rows = RowBuffer::default();
        let mut kept = 0;
        let mut values = Vec::new();
        let take = |rowid: i64, record: &[u8]| {
            batcher.push(rowid, record);
            kept += 1;
            values.clear();
            reader.take_if(|reader| reader.read(rowid, record, &mut values).is_none());
            if reader.is_some() {
                rows.push(&values);
            }
        };
        let part = self.maker.make(&slices.readers, range, take).ok()?;
        utf16::check_texts(file, &part.conn, copy_table.copy).ok()?;
        if self.needed_values > 0 && reader.is_none() {
            rows = copy_table.read_range(&part.conn, &copy_table.in_slice(), range).ok()?;
        }

        let mut counts = Counts::default();
        let passed = part.source_rows;
        counts
            .add_range(
                file,
                copy_table.copy,
                &part.conn,
                &part.written,
                Passed { source: passed, kept },
            )
            .ok()?;
        let covered = Covered { through: &range.through, passed, counts: &counts };
        let batches = batcher.finish(&rows, &covered);
        self.maker.remember(part);
        Some(batches)
    }

    /// Computes the records of a range, for a copy that does not keep its source's keys. Returns `None` if the part has
    /// failed.
    pub fn compute_records(&self, slices: &SliceRunner<'_>, range: &Range) -> Option<NewRecords> {
        let mut records = RowBuffer::default();
        let part =
            self.maker.make_new_rows(&slices.readers, range, |record| records.push(record)).ok()?;
        utf16::check_texts(slices.file(), &part.conn, self.copy_table.copy).ok()?;
        let (through, counts) = (range.through.clone(), Counts::exactly(part.written));
        Some(NewRecords { records, through, passed: part.source_rows, counts })
    }

    /// Stores hashes of what the parts have read and made in `memory`, so that the proof need not run unchanged parts
    /// again.
    pub fn finish(self, memory: &mut Memory) {
        memory.keep(&self.copy_table.copy.name, self.maker.into_memory());
    }
}
