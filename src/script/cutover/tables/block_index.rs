//! Finds the source rows of a partition whose key is an expression such as `date(at)`.
//!
//! No index on the application's table may have such an expression: it can fail for a row, or
//! differ between versions of `SQLite`. So the run remembers in which blocks of rows each value occurs.
//!
//! # Invariant
//! A row with a value is in one of that value's blocks, is one of its written rows, or has an image
//! in the log. The rows that are found are only candidates, which the slice compares with its values.

use std::collections::{BTreeSet, HashMap};
use std::hash::{DefaultHasher, Hash, Hasher};

use parking_lot::RwLock;
use rusqlite::types::ValueRef;
use rusqlite::{Connection, params_from_iter};

use super::rows::{self, RowBuffer};
use super::write_log::SourceLog;
use crate::cutover::analyse::flow::VALUES;
use crate::cutover::analyse::matching::{Direction, is_indexed, matching, through_expressions};
use crate::cutover::analyse::plan::Plan;
use crate::cutover::pace;
use crate::cutover::slice::SliceRunner;
use crate::db::keys::parameters;
use crate::db::quote::list;
use crate::db::{DbError, Doing, Range, Splitter, Sql, Table};
use crate::job::Job;
use crate::job::error::{Result, RunError};
use crate::lineage::index_types::SourceId;
use crate::lineage::{Key, Node, Reach, Source};

const WHAT: &str = "find the rows of a partition";

const BLOCK_ROWS_MIN: u64 = 256;
const BLOCKS_MAX: u64 = 1 << 16;
/// An index that would need more entries is given up, and slices scan the table.
const ENTRIES_MAX: usize = 1 << 19;

/// The indexes of a cut-over; `None` until they are built.
#[derive(Default)]
pub(crate) struct BlockIndexes(RwLock<Option<Vec<BlockIndex>>>);

struct BlockIndex {
    source: SourceId,
    table: Table,
    log: String,
    /// The keys of a root that no real index has.
    keys: Vec<Key>,
    blocks: Vec<Range>,
    /// By the [`hash`] of the values of `keys`.
    places: HashMap<u64, Places>,
    entries: usize,
}

#[derive(Default)]
struct Places {
    blocks: Vec<usize>,
    /// The keys of rows that the application has written.
    written: BTreeSet<Vec<u8>>,
}

fn unindexed_keys(root: &Node) -> Vec<Key> {
    root.keys.iter().filter(|key| !key.is_safe && key.to.contains('(')).cloned().collect()
}

/// Values that are equal under any affinity and built-in collation have the same hash.
#[expect(clippy::cast_precision_loss, reason = "different values may share a hash")]
fn hash(values: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    for (value, _) in rows::cells(values) {
        let number = match value {
            ValueRef::Null => 0.0,
            ValueRef::Integer(number) => number as f64,
            ValueRef::Real(number) => number,
            ValueRef::Text(bytes) | ValueRef::Blob(bytes) => {
                let text = bytes.split(|byte| *byte == 0).next().unwrap_or_default().trim_ascii();
                String::from_utf8_lossy(text).parse().unwrap_or_else(|_| {
                    text.to_ascii_lowercase().hash(&mut hasher);
                    0.0
                })
            }
        };
        // The sum has no negative zero.
        (number + 0.0).to_bits().hash(&mut hasher);
    }
    hasher.finish()
}

impl BlockIndexes {
    /// Builds them unless they exist. No image may be removed from the `logs` meanwhile.
    pub fn build(
        &self,
        job: &mut Job<'_>,
        slices: &SliceRunner<'_>,
        logs: &[SourceLog<'_>],
    ) -> Result<()> {
        if self.0.read().is_some() {
            return Ok(());
        }
        let mut built: Vec<BlockIndex> = Vec::new();
        for root in large_roots(slices.plan) {
            let keys = unindexed_keys(root);
            let Some(log) = logs.iter().find(|log| log.number == root.source) else { continue };
            let terms: Vec<String> =
                keys.iter().map(|key| format!("{} COLLATE {}", key.to, key.collation)).collect();
            if !keys.is_empty()
                && !built.iter().any(|index| index.serves(root))
                && !is_indexed(job.conn(), &log.source.table.name, &terms)?
            {
                built.extend(BlockIndex::build(job, slices, log, keys)?);
            }
        }
        *self.0.write() = Some(built);
        Ok(())
    }

    /// Discards them after a write that the log has missed.
    pub fn forget(&self) {
        *self.0.write() = None;
    }

    /// Adds the rows of `source` with these `keys`, whose images are being removed.
    pub fn follow(&self, conn: &Connection, source: SourceId, keys: &RowBuffer) {
        if let Some(all) = self.0.write().as_mut() {
            all.retain_mut(|index| index.source != source || index.follow(conn, keys));
        }
    }

    /// What follows `FROM` for the rows of `root` that have the [`VALUES`] of a `slice`, which is
    /// reading its snapshot. `None` unless an index finds them faster than `SQLite` would.
    pub fn find(
        &self,
        slice: &Connection,
        root: &Node,
        source: &Source,
    ) -> Result<Option<String>, DbError> {
        let all = self.0.read();
        let Some(index) = all.iter().flatten().find(|index| index.serves(root)) else {
            return Ok(None);
        };
        let mut values = RowBuffer::default();
        let columns = list(unindexed_keys(root).into_iter().map(|key| key.from));
        values.read(slice, &format!("SELECT DISTINCT {columns} FROM {VALUES}"), [])?;
        let places: Vec<&Places> =
            values.iter().filter_map(|row| index.places.get(&hash(row))).collect();
        let blocks: BTreeSet<usize> = places.iter().flat_map(|one| &one.blocks).copied().collect();
        let rows: u64 = blocks.iter().map(|at| index.blocks[*at].rows).sum();

        let table = format!("live.{}", source.table.sql());
        let indexed: Vec<Key> = root.keys.iter().filter(|key| key.is_safe).cloned().collect();
        let by_index = matching(&table, source, &indexed, Direction::Forward, VALUES);
        let has_more =
            || slice.has(WHAT, &format!("SELECT 1 FROM {by_index} LIMIT 1 OFFSET {rows}"), []);
        if 2 * rows > source.rows || !indexed.is_empty() && rows > 0 && !has_more()? {
            return Ok(None);
        }
        let listed = index.list_candidates(slice, &blocks, &places)?;
        let candidates = format!("{table} WHERE ({}) IN {listed}", source.table.scan.columns());
        Ok(Some(through_expressions(
            (&table, &candidates),
            source,
            &root.keys,
            Direction::Forward,
            VALUES,
        )))
    }
}

fn large_roots(plan: &Plan) -> impl Iterator<Item = &Node> {
    let flows = plan.copies.iter().map(|copy| &copy.flow).filter(|flow| !flow.is_whole());
    let roots = flows.flat_map(|flow| flow.roots().map(|at| &flow.nodes[at]));
    roots.filter(|root| root.reach == Reach::Rows && plan.sources[root.source].is_large())
}

impl BlockIndex {
    /// Returns `None` if it would be too large, or an expression fails for a row.
    fn build(
        job: &mut Job<'_>,
        slices: &SliceRunner<'_>,
        log: &SourceLog<'_>,
        keys: Vec<Key>,
    ) -> Result<Option<Self>> {
        let table = &log.source.table;
        let mut index = Self {
            source: log.number,
            table: table.clone(),
            log: log.name.clone(),
            keys,
            blocks: Vec::new(),
            places: HashMap::new(),
            entries: 0,
        };
        let mut splitter =
            Splitter::new(table, BLOCK_ROWS_MIN.max(log.source.rows / BLOCKS_MAX), None);
        let built = pace::read_long(job, |limit| {
            while !splitter.is_done() && index.entries <= ENTRIES_MAX && !limit.is_over() {
                slices.read_within(limit, |conn| {
                    let block = splitter.next_range(conn)?;
                    Ok(block.map_or(Ok(()), |block| index.add_block(conn, block))?)
                })?;
            }
            Ok(splitter.is_done())
        });
        match built {
            Err(RunError::Db(error)) if error.is_row_error() => Ok(None),
            built => Ok(built?.then_some(index)),
        }
    }

    fn serves(&self, root: &Node) -> bool {
        let wanted = unindexed_keys(root);
        self.source == root.source
            && root.reach == Reach::Rows
            && self.keys.iter().map(|key| &key.to).eq(wanted.iter().map(|key| &key.to))
    }

    fn values_sql(&self, condition: &str) -> String {
        let values = list(self.keys.iter().map(|key| format!("{} COLLATE BINARY", key.to)));
        format!("SELECT DISTINCT {values} FROM main.{} WHERE {condition}", self.table.sql())
    }

    fn add_block(&mut self, conn: &Connection, block: Range) -> Result<(), DbError> {
        let (mut values, sql) =
            (RowBuffer::default(), self.values_sql(&self.table.scan.within(&block)));
        values.read(conn, &sql, params_from_iter(block.parameters()))?;
        for row in values.iter() {
            self.places.entry(hash(row)).or_default().blocks.push(self.blocks.len());
        }
        self.entries += values.len();
        self.blocks.push(block);
        Ok(())
    }

    /// Returns false if the index must be given up.
    fn follow(&mut self, conn: &Connection, keys: &RowBuffer) -> bool {
        let sql = self.values_sql(&self.table.scan.is_at());
        for key in keys.iter() {
            let mut values = RowBuffer::default();
            if values.read(conn, &sql, params_from_iter(rows::position(key).0)).is_err() {
                return false;
            }
            for row in values.iter() {
                let written = &mut self.places.entry(hash(row)).or_default().written;
                self.entries += usize::from(written.insert(key.to_vec()));
            }
        }
        self.entries <= ENTRIES_MAX
    }

    /// Stores the keys of the candidates in a temporary table of `slice`, and returns its name.
    fn list_candidates(
        &self,
        slice: &Connection,
        blocks: &BTreeSet<usize>,
        places: &[&Places],
    ) -> Result<String, DbError> {
        let (name, scan) = (format!("temp._dotfill_candidates{}", self.source), &self.table.scan);
        let (key, table) = (scan.columns(), self.table.sql());
        let declared = self.table.scan_declarations('k');
        let create = format!(
            "CREATE TABLE IF NOT EXISTS {name} ({declared}); INSERT INTO {name} SELECT {key} FROM live.{}",
            self.log
        );
        slice.execute_batch(&create).doing(WHAT)?;
        for block in blocks.iter().map(|at| &self.blocks[*at]) {
            let within = scan.within(block);
            block.run(
                slice,
                WHAT,
                &format!("INSERT INTO {name} SELECT {key} FROM live.{table} WHERE {within}"),
            )?;
        }
        let insert = format!("INSERT INTO {name} VALUES ({})", parameters(scan.terms.len()));
        for written in places.iter().flat_map(|one| &one.written) {
            slice.run(WHAT, &insert, params_from_iter(rows::position(written).0))?;
        }
        Ok(name)
    }
}
