//! Finds the rows of a source by a key that is any deterministic expression, such as `date(at)` or `unhex(id)`.
//!
//! No index on the application's table may have such an expression: it can fail for a row, or
//! differ between versions of `SQLite`. So the run remembers in which blocks of rows each value occurs,
//! and between which of their rowids.
//!
//! # Invariant
//! A row with a value is in one of that value's blocks, is one of its written rows, or has an image
//! in the log. The rows that are found are only candidates, which the search compares with its values.

use std::collections::{BTreeSet, HashMap};
use std::hash::{DefaultHasher, Hash, Hasher};

use parking_lot::RwLock;
use rusqlite::types::ValueRef;
use rusqlite::{Connection, params_from_iter};

use super::rows::{self, RowBuffer};
use super::write_log::SourceLog;
use crate::cutover::analyse::matching::{KeySearch, is_indexed, matching, through_expressions};
use crate::cutover::analyse::plan::Plan;
use crate::cutover::pace;
use crate::cutover::slice::SliceRunner;
use crate::db::keys::parameters;
use crate::db::quote::list;
use crate::db::{self, DbError, Doing, KeyKind, Position, Range, Splitter, Sql, Table};
use crate::job::Job;
use crate::job::error::{Result, RunError};
use crate::lineage::index_types::SourceId;
use crate::lineage::{Key, Sources};

const WHAT: &str = "find the rows of a partition";

const BLOCK_ROWS: u64 = 256;
/// Rows of one value share an entry if at most so many others lie between them.
const GAP_ROWS_MAX: usize = 8;
const BLOCKS_IN_SNAPSHOT: usize = 32;
/// An index is given up if it would need more entries, of 12 bytes each, or more written rows. Searches then scan the table.
pub(crate) const ENTRIES_MAX: usize = 4_000_000;
const WRITTEN_MAX: usize = 1 << 19;

/// The indexes of a cut-over.
#[derive(Default)]
pub(crate) struct BlockIndexes(RwLock<Indexes>);

#[derive(Default)]
struct Indexes {
    built: Vec<BlockIndex>,
    /// Also those that are needless, or have been given up.
    tried: BTreeSet<(SourceId, Vec<String>)>,
}

struct BlockIndex {
    source: SourceId,
    table: Table,
    log: String,
    expressions: Vec<String>,
    blocks: Vec<Block>,
    /// The rows of all blocks.
    rows: u64,
    /// The [`hash`] of the values of `expressions`, the number of a block that has them, and where. They are sorted.
    entries: Vec<(u32, u32, Steps)>,
    /// The keys of rows that the application has written, by that hash; and their number.
    written: HashMap<u32, BTreeSet<Vec<u8>>>,
    written_rows: usize,
}

/// The first and the last step of a [`Block`] that have some rows.
type Steps = [u16; 2];

/// Some neighbouring rows. Their rowids are divided into equal steps; without rowids, there is only one.
struct Block {
    range: Range,
    least: i64,
    rowids_in_step: u64,
    last_step: u16,
}

impl Block {
    fn new(range: Range, [least, greatest]: [i64; 2]) -> Self {
        let rowids_in_step = greatest.abs_diff(least) / u64::from(u16::MAX) + 1;
        let block = Self { range, least, rowids_in_step, last_step: 0 };
        Self { last_step: block.step_of(greatest), ..block }
    }

    fn step_of(&self, rowid: i64) -> u16 {
        u16::try_from(rowid.abs_diff(self.least) / self.rowids_in_step).unwrap_or(u16::MAX)
    }

    /// The least and the greatest rowid of these steps.
    fn rowids(&self, [first, last]: Steps) -> [i64; 2] {
        let start = |step: u16| {
            self.least.saturating_add_unsigned(self.rowids_in_step.saturating_mul(step.into()))
        };
        [start(first), start(last).saturating_add_unsigned(self.rowids_in_step - 1)]
    }

    /// About how many rows these steps have.
    fn count_rows(&self, [first, last]: Steps) -> u64 {
        (self.range.rows * (u64::from(last - first) + 1)).div_ceil(u64::from(self.last_step) + 1)
    }
}

/// The keys of `search` that get no helper index.
fn unindexed_keys(search: KeySearch<'_>) -> impl Iterator<Item = &Key> {
    search.keys.iter().filter(|key| !key.is_safe)
}

/// Their expressions over the rows that are searched.
fn searched_expressions(search: KeySearch<'_>) -> Vec<String> {
    unindexed_keys(search).map(|key| search.direction.sides(key).0.clone()).collect()
}

/// Values that are equal under any affinity and built-in collation have the same hash.
#[expect(
    clippy::cast_precision_loss,
    clippy::cast_possible_truncation,
    reason = "different values may share a hash"
)]
fn hash(values: &[u8]) -> u32 {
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
    hasher.finish() as u32
}

/// The least interval that contains both.
fn hull<T: Ord + Copy>(one: [T; 2], other: [T; 2]) -> [T; 2] {
    [one[0].min(other[0]), one[1].max(other[1])]
}

impl BlockIndexes {
    /// Builds those that the images in the `logs` need, unless they exist. No image may be removed meanwhile.
    pub fn build(
        &self,
        job: &mut Job<'_>,
        slices: &SliceRunner<'_>,
        logs: &[SourceLog<'_>],
    ) -> Result<()> {
        let mut written = BTreeSet::new();
        for log in logs {
            written.extend((log.backlog(job.conn())? > 0).then_some(log.number));
        }
        for search in list_searches(slices.plan, &written) {
            let expressions = searched_expressions(search);
            let Some(log) = logs.iter().find(|log| log.number == search.source) else { continue };
            let is_new = !expressions.is_empty()
                && log.source.is_large()
                && self.0.write().tried.insert((search.source, expressions.clone()));
            let terms = unindexed_keys(search).zip(&expressions);
            let terms: Vec<String> =
                terms.map(|(key, sql)| format!("{sql} COLLATE {}", key.collation)).collect();
            if is_new && !is_indexed(job.conn(), &log.source.table.name, &terms)? {
                let index = BlockIndex::build(job, slices, log, expressions)?;
                self.0.write().built.extend(index);
            }
        }
        Ok(())
    }

    /// Discards them after a write that the log has missed.
    pub fn forget(&self) {
        *self.0.write() = Indexes::default();
    }

    /// Adds the rows of `source` with these `keys`, whose images are being removed.
    pub fn follow(&self, conn: &Connection, source: SourceId, keys: &RowBuffer) {
        self.0.write().built.retain_mut(|index| index.source != source || index.follow(conn, keys));
    }

    /// As [`matching`], for the `known` rows. `conn` must be reading one snapshot of the application's database, which is
    /// its `schema`. `None` unless an index finds the rows faster than `SQLite` would.
    pub fn find(
        &self,
        (conn, schema): (&Connection, &str),
        sources: &Sources,
        search @ KeySearch { keys, direction, .. }: KeySearch<'_>,
        known: &str,
    ) -> Result<Option<String>, DbError> {
        let (all, expressions) = (self.0.read(), searched_expressions(search));
        let serves =
            |index: &&BlockIndex| index.source == search.source && index.expressions == expressions;
        let Some(index) = all.built.iter().find(serves) else { return Ok(None) };
        let mut values = RowBuffer::default();
        let columns = list(unindexed_keys(search).map(|key| direction.sides(key).1.clone()));
        values.read(conn, &format!("SELECT DISTINCT {columns} FROM {known}"), [])?;
        let can_match = |row: &&[u8]| {
            let mut cells = rows::cells(row).zip(unindexed_keys(search));
            cells.all(|((value, _), key)| key.is_null_equal || value != ValueRef::Null)
        };
        let hashes: BTreeSet<u32> = values.iter().filter(can_match).map(hash).collect();
        let blocks = index.list_blocks(&hashes);
        let rows: u64 = blocks.iter().map(|(block, steps)| block.count_rows(*steps)).sum();

        let source = &sources[search.source];
        let table = format!("{schema}.{}", source.table.sql());
        let indexed: Vec<Key> = keys.iter().filter(|key| key.is_safe).cloned().collect();
        let by_index = matching(&table, source, &indexed, direction, known);
        let has_more =
            || conn.has(WHAT, &format!("SELECT 1 FROM {by_index} LIMIT 1 OFFSET {rows}"), []);
        if 2 * rows > index.rows || !indexed.is_empty() && rows > 0 && !has_more()? {
            return Ok(None);
        }
        let listed = index.list_candidates((conn, schema), &blocks, &hashes)?;
        let candidates = format!("{table} WHERE ({}) IN {listed}", source.table.scan.columns());
        Ok(Some(through_expressions((&table, &candidates), source, keys, direction, known)))
    }
}

/// The searches by which the copies and the checks catch up with writes to these sources.
fn list_searches<'p>(plan: &'p Plan, written: &BTreeSet<SourceId>) -> Vec<KeySearch<'p>> {
    let mut all = Vec::new();
    let checked = plan.checks().flat_map(|check| &check.flows);
    for flow in
        plan.copies.iter().map(|copy| &copy.flow).chain(checked).filter(|flow| !flow.is_whole())
    {
        let written = (0..flow.nodes.len()).filter(|at| written.contains(&flow.nodes[*at].source));
        let backward = written.flat_map(|at| flow.backward_searches(at));
        all.extend(flow.forward_searches().chain(backward).map(|(_, search)| search));
    }
    all
}

impl BlockIndex {
    /// Returns `None` if it would be too large, or an expression fails for a row.
    fn build(
        job: &mut Job<'_>,
        slices: &SliceRunner<'_>,
        log: &SourceLog<'_>,
        expressions: Vec<String>,
    ) -> Result<Option<Self>> {
        let table = &log.source.table;
        let mut index = Self {
            source: log.number,
            table: table.clone(),
            log: log.name.clone(),
            expressions,
            blocks: Vec::new(),
            rows: 0,
            entries: Vec::new(),
            written: HashMap::new(),
            written_rows: 0,
        };
        let mut splitter = Splitter::new(table, BLOCK_ROWS, None);
        let built = pace::read_long(job, |limit| {
            while !splitter.is_done() && index.entries.len() <= ENTRIES_MAX && !limit.is_over() {
                slices.read_within(limit, |conn| {
                    for _ in 0..BLOCKS_IN_SNAPSHOT {
                        let Some(block) = splitter.next_range(conn)? else { break };
                        index.add_block(conn, block)?;
                    }
                    Ok(())
                })?;
            }
            index.entries.sort_unstable();
            Ok(splitter.is_done())
        });
        match built {
            Err(RunError::Db(error)) if error.is_row_error() => Ok(None),
            built => Ok(built?.then_some(index)),
        }
    }

    fn has_rowids(&self) -> bool {
        self.table.key_kind != KeyKind::WithoutRowid
    }

    fn values_sql(&self) -> String {
        list(self.expressions.iter().map(|sql| format!("{sql} COLLATE BINARY")))
    }

    fn add_block(&mut self, conn: &Connection, range: Range) -> Result<(), DbError> {
        let (scan, table, width) = (&self.table.scan, self.table.sql(), self.expressions.len());
        let rowid = if self.has_rowids() { scan.columns() } else { "0".to_owned() };
        let (values, within) = (self.values_sql(), scan.within(&range));
        let sql = format!("SELECT {values}, {rowid} FROM main.{table} WHERE {within}");
        // Each row has its hash, its position in the block, and its rowid.
        let (mut found, mut values) = (Vec::<(u32, usize, i64)>::new(), Vec::new());
        db::each_row(conn, (WHAT, &sql), params_from_iter(range.parameters()), &mut |row| {
            values.clear();
            db::encode_row(row, width, &mut values)?;
            found.push((hash(&values), found.len(), row.get(width)?));
            Ok(true)
        })?;

        let rowids = |rows: &[(u32, usize, i64)]| rows.iter().map(|row| [row.2; 2]).reduce(hull);
        let Some(all) = rowids(&found) else { return Ok(()) };
        let number = u32::try_from(self.blocks.len()).expect("fewer blocks than entries");
        let block = Block::new(range, all);
        let gap_max = if self.has_rowids() { GAP_ROWS_MAX } else { usize::MAX };
        found.sort_unstable();
        for run in found.chunk_by(|row, next| row.0 == next.0 && next.1 - row.1 - 1 <= gap_max) {
            let steps = rowids(run).map(|ends| ends.map(|rowid| block.step_of(rowid)));
            self.entries.extend(steps.map(|steps| (run[0].0, number, steps)));
        }
        self.rows += block.range.rows;
        self.blocks.push(block);
        Ok(())
    }

    /// Returns false if the index must be given up.
    fn follow(&mut self, conn: &Connection, keys: &RowBuffer) -> bool {
        let (table, is_at) = (self.table.sql(), self.table.scan.is_at());
        let sql = format!("SELECT {} FROM main.{table} WHERE {is_at}", self.values_sql());
        for key in keys.iter() {
            let mut values = RowBuffer::default();
            if values.read(conn, &sql, params_from_iter(Position::of_encoded(key).0)).is_err() {
                return false;
            }
            for row in values.iter() {
                let written = self.written.entry(hash(row)).or_default();
                self.written_rows += usize::from(written.insert(key.to_vec()));
            }
        }
        self.written_rows <= WRITTEN_MAX
    }

    /// The blocks that have a value with one of these hashes, in their order, and where.
    fn list_blocks(&self, hashes: &BTreeSet<u32>) -> Vec<(&Block, Steps)> {
        let of_hash = |&hash: &u32| {
            let first = self.entries.partition_point(|(other, ..)| *other < hash);
            self.entries[first..].iter().take_while(move |(other, ..)| *other == hash)
        };
        let mut found: Vec<(u32, Steps)> =
            hashes.iter().flat_map(of_hash).map(|&(_, at, steps)| (at, steps)).collect();
        found.sort_unstable();
        found.dedup_by(|(at, steps), (earlier, known)| {
            let overlaps = at == earlier && steps[0] <= known[1];
            if overlaps {
                *known = hull(*known, *steps);
            }
            overlaps
        });
        found.into_iter().map(|(at, steps)| (&self.blocks[at as usize], steps)).collect()
    }

    /// Adds the keys of the candidates to a temporary table of `conn`, and returns its name.
    fn list_candidates(
        &self,
        (conn, schema): (&Connection, &str),
        blocks: &[(&Block, Steps)],
        hashes: &BTreeSet<u32>,
    ) -> Result<String, DbError> {
        let (name, scan) = (format!("temp._dotfill_candidates{}", self.source), &self.table.scan);
        let (key, table, log) = (scan.columns(), self.table.sql(), &self.log);
        let declared = self.table.scan_declarations('k');
        let create = format!(
            "CREATE TABLE IF NOT EXISTS {name} ({declared}); INSERT INTO {name} SELECT {key} FROM {schema}.{log}"
        );
        conn.execute_batch(&create).doing(WHAT)?;
        let add = format!("INSERT INTO {name} SELECT {key} FROM {schema}.{table} WHERE");
        if self.has_rowids() {
            let mut add = conn.prepare(&format!("{add} {key} BETWEEN ?1 AND ?2")).doing(WHAT)?;
            for (block, steps) in blocks {
                add.execute(block.rowids(*steps)).doing(WHAT)?;
            }
        } else {
            for (Block { range, .. }, _) in blocks {
                range.run(conn, WHAT, &format!("{add} {}", scan.within(range)))?;
            }
        }
        let insert = format!("INSERT INTO {name} VALUES ({})", parameters(scan.terms.len()));
        for written in hashes.iter().filter_map(|hash| self.written.get(hash)).flatten() {
            conn.run(WHAT, &insert, params_from_iter(Position::of_encoded(written).0))?;
        }
        Ok(name)
    }
}
