//! Estimates what packing would return for each table, and decides which ones are packed.

use std::collections::BTreeMap;

use rusqlite::Connection;
use serde::Serialize;

use super::{in_snapshot, measure};
use crate::db::DbError;
use crate::db::schema::{Object, Objects};
use crate::job::error::Result;
use crate::pages::Fill;

/// The leaves that are read for a suggestion, and for a list of tables.
pub(super) const QUICK_LEAVES: usize = 2048;
pub(super) const THOROUGH_LEAVES: usize = 32_768;
/// Less than this is not worth a suggestion after another command.
pub(crate) const SUGGESTED_BYTES_MIN: u64 = 4 << 20;

const GAINS_LITTLE: &str = "little to gain";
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
        if is_ours(&tree.name) || is_ours(&tree.table) {
            self.skipped = Some(IS_OURS).filter(|_| is_ours(&tree.table));
        } else {
            self.bytes_packable += bytes(fill.freed.floor());
            self.trees.push((tree.name, fill.leaves as u64));
        }
    }
}

fn is_ours(name: &str) -> bool {
    name.starts_with("_dotfill")
}

/// All tables, those that gain most for their size first. Reads about `sample_leaves`.
pub(super) fn tables(conn: &Connection, sample_leaves: usize) -> Result<Vec<TableSpace>> {
    let mut by_name = BTreeMap::<String, TableSpace>::new();
    // An empty file has no header.
    if Objects::of(conn).stored().exists()? {
        in_snapshot(conn, |pages| {
            for tree in Objects::of(conn).stored().all()? {
                let fill = Fill::of(pages, tree.root(), sample_leaves)?;
                let table = by_name.entry(tree.table.to_ascii_lowercase()).or_insert_with(|| {
                    TableSpace { name: tree.table.clone(), ..TableSpace::default() }
                });
                table.add(tree, &fill, pages.header.page_bytes);
            }
            Ok(())
        })?;
    }

    let mut tables: Vec<TableSpace> = by_name.into_values().collect();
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

/// Whether `packable` bytes are much for a database whose pages in use have `used` bytes. An index
/// on random keys would gain about a tenth, and soon lose that again.
pub(crate) fn is_much(packable: u64, used: u64) -> bool {
    packable > 0 && packable >= used / 5
}

/// What shrinking would return.
pub(crate) struct Gain {
    pub free_bytes: u64,
    /// `None` unless it is enough to suggest packing.
    pub packable_bytes: Option<u64>,
}

impl Gain {
    /// `None` unless it is enough to suggest shrinking the database.
    pub fn worthwhile(conn: &Connection) -> Result<Option<Self>, DbError> {
        let (all, free_bytes) = measure(conn)?;
        let used = all.saturating_sub(free_bytes);
        let packable_bytes = (used > SUGGESTED_BYTES_MIN)
            .then(|| estimate(conn))
            .flatten()
            .filter(|bytes| *bytes >= SUGGESTED_BYTES_MIN && is_much(*bytes, used));
        let is_enough = packable_bytes.is_some() || free_bytes >= SUGGESTED_BYTES_MIN.max(all / 4);
        Ok(is_enough.then_some(Self { free_bytes, packable_bytes }))
    }
}
