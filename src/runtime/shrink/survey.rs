//! Estimates what packing would return for each table, and decides which ones are packed.
//!
//! The tables that gain most for their size come first. Skipped are `sqlite_schema`, the tables
//! that dotfill keeps for a migration, those in which no part would shrink by a thirty-second, and
//! those that would rewrite far more than they return.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use rusqlite::Connection;
use serde::Serialize;

use super::measure;
use super::wal::WalGuard;
use crate::db::DbError;
use crate::db::schema::{Object, Objects};
use crate::job::error::Result;
use crate::job::throttle::Tuning;
use crate::pages::Fill;

/// The leaves that are read for a suggestion, and for a list of tables.
pub(super) const QUICK_LEAVES: usize = 2048;
pub(super) const THOROUGH_LEAVES: usize = 32_768;
/// The same, on a night without work, or if the WAL has no room for a longer read.
pub(super) const HURRIED_LEAVES: usize = 256;
/// A table is packed if one in so many of its merged leaves becomes free. Each is written twice.
const TABLE_MERGED_PER_FREED: f64 = 12.0;
/// The same for an index. One on random keys would gain about a tenth, and soon lose that again.
const INDEX_MERGED_PER_FREED: f64 = 8.0;
/// Merging so little is cheap, whatever it returns.
const CHEAP_BYTES: u64 = 1 << 20;
/// Less than this is not worth a suggestion after another command.
pub const SUGGESTED_BYTES_MIN: u64 = 4 << 20;

const GAINS_LITTLE: &str = "little to gain";
const WRITES_MUCH: &str = "would write far more than it returns";
/// A job may be writing the raw pages of its own b-trees, and relies on being the only one.
const IS_OURS: &str = "kept by dotfill for a migration";

/// Estimates for one table with its indexes, from before it was packed.
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct TableSpace {
    /// The table.
    pub name: String,
    /// The size of its pages.
    pub bytes: u64,
    /// The part of `bytes` that is unused. Large rows leave some that even `VACUUM` keeps.
    pub bytes_free: u64,
    /// What packing would return.
    pub bytes_packable: u64,
    /// Why it is not packed, if it is not.
    pub skipped: Option<&'static str>,
    /// The b-trees that are worth packing, each with the number of its leaves.
    #[serde(skip)]
    pub(super) trees: Vec<(String, u64)>,
}

impl TableSpace {
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "an estimate")]
    fn add(&mut self, tree: Object, fill: &Fill, page_bytes: u32) {
        let bytes = |pages: f64| (pages * f64::from(page_bytes)) as u64;
        self.bytes += bytes(fill.pages.round());
        self.bytes_free += bytes(fill.unused);
        if fill.freed < 1.0 {
            return;
        }
        let merged_per_freed =
            if tree.kind == "index" { INDEX_MERGED_PER_FREED } else { TABLE_MERGED_PER_FREED };
        if is_ours(&tree.name) || is_ours(&tree.table) {
            self.skipped = is_ours(&tree.table).then_some(IS_OURS);
        } else if fill.freed * merged_per_freed < fill.merged_leaves
            && bytes(fill.merged_leaves) > CHEAP_BYTES
        {
            self.skipped = self.trees.is_empty().then_some(WRITES_MUCH);
        } else {
            self.skipped = None;
            self.bytes_packable += bytes(fill.freed.floor());
            self.trees.push((tree.name.into(), fill.leaves as u64));
        }
    }
}

fn is_ours(name: &str) -> bool {
    name.starts_with("_dotfill")
}

/// Reads about `sample_leaves`. Whenever the WAL grows too much, it goes on with fewer, in a new snapshot.
fn sample_tables(conn: &Connection, mut sample_leaves: usize) -> Result<Vec<TableSpace>> {
    let db = Path::new(conn.path().unwrap_or_default());
    let mut guard = WalGuard::new(db, Tuning::default().wal_bytes_max);
    let (mut by_name, mut sampled) =
        (BTreeMap::<String, TableSpace>::new(), BTreeSet::<String>::new());
    loop {
        // The smallest sample ends only between two trees, so that each snapshot makes progress.
        let is_complete = guard.read(sample_leaves > 0, |pages| {
            for tree in Objects::of(pages.conn).trees()? {
                if sampled.contains(tree.name.as_str()) {
                    continue;
                }
                let fill = Fill::of(pages, tree.root(), sample_leaves)?;
                sampled.insert(tree.name.to_string());
                let table = by_name.entry(tree.table.to_ascii_lowercase()).or_insert_with(|| {
                    TableSpace { name: tree.table.to_string(), ..TableSpace::default() }
                });
                table.add(tree, &fill, pages.header.page_bytes);
                if guard.is_exceeded() {
                    return Ok(false);
                }
            }
            Ok(true)
        })?;
        if is_complete == Some(true) {
            return Ok(by_name.into_values().collect());
        }
        guard.relieve();
        sample_leaves = if sample_leaves > HURRIED_LEAVES { HURRIED_LEAVES } else { 0 };
    }
}

/// All tables, those that gain most for their size first. Reads about `sample_leaves`.
pub(super) fn tables(conn: &Connection, sample_leaves: usize) -> Result<Vec<TableSpace>> {
    // An empty file has no header.
    if !Objects::of(conn).stored().exists()? {
        return Ok(Vec::new());
    }
    let mut tables = sample_tables(conn, sample_leaves)?;
    tables.retain(|table| !is_ours(&table.name) || table.skipped.is_some());
    for table in tables.iter_mut().filter(|table| table.trees.is_empty()) {
        table.skipped.get_or_insert(GAINS_LITTLE);
    }
    tables.sort_by_key(|table| std::cmp::Reverse(table.bytes_packable * 1000 / table.bytes.max(1)));
    Ok(tables)
}

pub(super) fn packable_bytes(tables: &[TableSpace]) -> u64 {
    tables.iter().map(|table| table.bytes_packable).sum()
}

/// A quick estimate of what packing would return; `None` if this file cannot be packed.
pub(super) fn estimate(conn: &Connection) -> Option<u64> {
    tables(conn, QUICK_LEAVES).ok().map(|tables| packable_bytes(&tables))
}

/// Whether `packable` bytes are much for a database whose pages in use have `used` bytes.
pub fn is_much(packable: u64, used: u64) -> bool {
    packable > 0 && packable >= used / 5
}

/// What shrinking would return.
pub struct Gain {
    pub free_bytes: u64,
    /// `None` unless it is enough to suggest packing.
    pub packable_bytes: Option<u64>,
}

impl Gain {
    /// `None` unless it is enough to suggest shrinking the database.
    pub fn worthwhile(conn: &Connection) -> Result<Option<Self>, DbError> {
        let (all, free_bytes) = measure(conn)?;
        let used = all.saturating_sub(free_bytes);
        // Most files are far from worth packing, and a small sample shows that.
        let may_be_much = || {
            let sample = tables(conn, HURRIED_LEAVES);
            sample.is_ok_and(|tables| is_much(packable_bytes(&tables).saturating_mul(4), used))
        };
        let packable_bytes = (used > SUGGESTED_BYTES_MIN && may_be_much())
            .then(|| estimate(conn))
            .flatten()
            .filter(|bytes| *bytes >= SUGGESTED_BYTES_MIN && is_much(*bytes, used));
        let is_enough = packable_bytes.is_some() || free_bytes >= SUGGESTED_BYTES_MIN.max(all / 4);
        Ok(is_enough.then_some(Self { free_bytes, packable_bytes }))
    }
}
