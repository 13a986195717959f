//! What the records of the undo log are about, without their entries. Each record is read once.

use std::cmp::Ordering;
use std::collections::HashMap;
use std::sync::Arc;

use rusqlite::Connection;
use rusqlite::types::ValueRef;

use super::columns::Undo;
use crate::db::DbError;
use crate::db::schema::Object;
use crate::rollback::unique::is_last_guard;
use crate::runner::log::block::{Block, Shape};
use crate::runner::log::schema_undo::Inverse;
use crate::statement::key::Key;
use crate::statement::ledger::{Ledger, Record};
use crate::text::tokens::Tokens;

/// A record of rows. The rollback may have undone some of its entries since this was read.
#[derive(Debug)]
pub(super) struct Summary {
    pub id: i64,
    pub position: i64,
    /// The shapes that have entries.
    pub shapes: Arc<[Shape]>,
    pub entries: u64,
    /// Its lowest and its highest key, by [`compare_keys`].
    pub bounds: Option<(Key, Key)>,
    pub changes_keys: bool,
}

/// Valid until kept records are reinstated, because those get the ids of others.
#[derive(Debug, Default)]
pub(super) struct Outline {
    summaries: HashMap<i64, Arc<Summary>>,
    undos: Option<Vec<Undo>>,
}

impl Outline {
    /// Returns `None` unless record `id` is an intact record of rows.
    pub fn summarise(
        &mut self,
        conn: &Connection,
        ledger: &Ledger,
        id: i64,
    ) -> Result<Option<Arc<Summary>>, DbError> {
        if let Some(known) = self.summaries.get(&id) {
            return Ok(Some(Arc::clone(known)));
        }
        let Some((record, block)) = read_pending(conn, ledger, id)? else { return Ok(None) };
        let shapes: Arc<[Shape]> = block.used_shapes().cloned().collect();
        // A statement may have a million records, all with the same shapes.
        let same = self.summaries.get(&(id + 1)).filter(|next| next.shapes == shapes);
        let summary = Arc::new(Summary {
            id,
            position: record.position,
            shapes: same.map_or(shapes, |next| Arc::clone(&next.shapes)),
            entries: block.entries.len() as u64,
            bounds: find_bounds(block.entries.iter().map(|entry| &entry.key)),
            changes_keys: block.entries.iter().any(|entry| entry.former_key.is_some()),
        });
        self.summaries.insert(id, Arc::clone(&summary));
        Ok(Some(summary))
    }

    /// The changes of the schema that are yet to be undone, the latest first.
    pub fn list_undos(&mut self, conn: &Connection, ledger: &Ledger) -> Result<Vec<Undo>, DbError> {
        let pending = 1..=ledger.last_record(conn)?;
        let mut undos = self.undos.take().map_or_else(|| Inverse::all(conn, ledger), Ok)?;
        undos.retain(|(id, _)| pending.contains(id));
        Ok(self.undos.insert(undos).clone())
    }
}

/// Reads an intact record of rows, with those of its entries that are yet to be undone.
pub(super) fn read_pending(
    conn: &Connection,
    ledger: &Ledger,
    id: i64,
) -> Result<Option<(Record, Block)>, DbError> {
    let Some(record) = ledger.record(conn, id)?.filter(|record| record.is_rows) else {
        return Ok(None);
    };
    let Some(mut block) = record.data.as_deref().and_then(Block::decode) else { return Ok(None) };
    let is_pending =
        |shape: &Shape| !shape.is_witness() && !ledger.is_discarded(&shape.table, record.id);
    let are_pending: Vec<bool> = block.shapes.iter().map(is_pending).collect();
    block.entries.retain(|entry| are_pending[entry.shape]);
    block.entries.truncate(block.entries.len().saturating_sub(record.undone));
    Ok(Some((record, block)))
}

/// The indexes of `table` that the file has created, that `undos` will drop, and that may go before their turn.
pub(super) fn list_own_indexes(
    conn: &Connection,
    undos: &[Undo],
    table: &str,
) -> Result<Vec<Object>, DbError> {
    let mut own = Vec::new();
    for index in Object::of_table(conn, table)? {
        let drop = undos.iter().find(|(id, inverse)| {
            inverse.dropped_index().is_some_and(|name| name == index.name)
                && !is_named_after(undos, *id, &index.name)
        });
        if drop.is_some() && !is_last_guard(undos, &index) {
            own.push(index);
        }
    }
    Ok(own)
}

/// Whether the rollback executes a statement with this name before it reaches record `id`. The
/// name may belong to another object afterwards.
pub(super) fn is_named_after(undos: &[Undo], id: i64, name: &str) -> bool {
    undos.iter().any(|(later, inverse)| {
        *later > id
            && matches!(inverse, Inverse::Execute(all) if all.iter().any(|sql| has_name(sql, name)))
    })
}

/// Whether `sql` may use this name.
pub(super) fn has_name(sql: &str, name: &str) -> bool {
    let Ok(tokens) = Tokens::new(sql) else { return true };
    tokens.all().any(|at| tokens.name(at) == name)
}

/// The lowest and the highest of `keys`.
pub(super) fn find_bounds<'k>(keys: impl Iterator<Item = &'k Key> + Clone) -> Option<(Key, Key)> {
    let lowest = keys.clone().min_by(|one, other| compare_keys(one, other));
    lowest.cloned().zip(keys.max_by(|one, other| compare_keys(one, other)).cloned())
}

/// A total order of keys. It resembles that of most tables, which only saves time.
pub(super) fn compare_keys(one: &Key, other: &Key) -> Ordering {
    if let (Key::Integer(one), Key::Integer(other)) = (one, other) {
        return one.cmp(other);
    }
    one.values().map(rank).cmp(other.values().map(rank))
}

fn rank(value: ValueRef<'_>) -> (u8, i64, &[u8]) {
    match value {
        ValueRef::Null => (0, 0, &[]),
        ValueRef::Integer(number) => (1, number, &[]),
        ValueRef::Real(number) => (2, number.to_bits().cast_signed(), &[]),
        ValueRef::Text(bytes) => (3, 0, bytes),
        ValueRef::Blob(bytes) => (4, 0, bytes),
    }
}
