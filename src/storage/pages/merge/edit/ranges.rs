//! Cuts a table into ranges of whole leaves. That reads only one leaf of each range, and a worker can draft all of them.

use std::cmp::Ordering;
use std::sync::Arc;

use rusqlite::Connection;

use super::cursor::Cursor;
use super::record::{StoredKey, compare};
use super::tree::Tree;
use crate::db::{self, Datum, DbError, Position, Range, encoded, record};

/// A range of fewer leaves could not have about the wanted rows.
const LEAVES_MIN: u64 = 8;
/// The rows of a leaf are an average over about so many ranges.
const SAMPLES: u64 = 8;

/// For [`Splitter::next_range_by`](db::Splitter::next_range_by). The rows of its ranges are estimates.
pub struct LeafSplitter {
    tree: Arc<Tree>,
    /// The rows of [`SAMPLES`] leaves; 0 before the first one.
    sampled_rows: u64,
}

impl LeafSplitter {
    pub fn new(tree: Arc<Tree>) -> Self {
        Self { tree, sampled_rows: 0 }
    }

    /// The first part of `rest`, with about so many `rows`. Returns `None` if a query must cut it: at both ends of the
    /// table, for few rows, and where the order of keys is not known.
    pub fn first_of(
        &mut self,
        conn: &Connection,
        rest: &Range,
        rows: u64,
    ) -> Result<Option<Range>, DbError> {
        let tree = &*self.tree;
        // A record has a whole number of such a column as an integer, and a position must not.
        let has_real_key = tree.fields.iter().take(tree.key_fields).any(|field| field.is_real);
        let Some(after) = rest.after.as_ref().filter(|_| !has_real_key) else {
            return Ok(None);
        };
        let _snapshot = db::ensure_snapshot(conn)?;
        let Some(pages) = tree.open(conn)? else { return Ok(None) };
        let Some(mut cursor) = Cursor::new(&pages, tree)? else { return Ok(None) };
        let [start, end] = [after, &rest.through].map(|position| encoded(&position.0));
        if !cursor.seek(&start)? {
            return Ok(None);
        }

        let sample = cursor.count_rows()?.max(1) as u64;
        self.sampled_rows = match self.sampled_rows {
            0 => SAMPLES * sample,
            earlier => earlier - earlier / SAMPLES + sample,
        };
        let leaves = rows.saturating_mul(SAMPLES) / self.sampled_rows;
        if leaves < LEAVES_MIN {
            return Ok(None);
        }
        for _ in 0..leaves {
            if !cursor.advance()? {
                return Ok(None);
            }
        }

        let leaf = cursor.open_leaf()?;
        let (last, usable) = (leaf.cell(leaf.count() - 1), pages.header.usable_bytes as usize);
        let key =
            leaf.shape.cell(last, 0, usable).map(|cell| StoredKey::of_cell(tree, &cell, last));
        let is_inside = |key: &StoredKey<'_>| {
            [&start, &end].map(|bound| compare(bound, *key))
                == [Some(Ordering::Less), Some(Ordering::Greater)]
        };
        let through = key.filter(is_inside).and_then(|key| position(tree, key));
        Ok(through.map(|through| Range { after: Some(after.clone()), through, rows }))
    }
}

/// Returns `None` if the key continues in overflow pages.
fn position(tree: &Tree, key: StoredKey<'_>) -> Option<Position> {
    match key {
        StoredKey::Rowid(rowid) => Some(Position(vec![Datum::Integer(rowid)])),
        StoredKey::Record(stored) => {
            let values: Vec<Datum> =
                record::values(stored).take(tree.key_fields).map(Datum::from).collect();
            (values.len() == tree.key_fields).then_some(Position(values))
        }
    }
}
