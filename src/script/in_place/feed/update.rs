//! Stores the proposals (each row's key, old values and new values) of a plain `UPDATE` with one statement over a range
//! of keys. That statement gets its values from a SQL function. This takes half the time of one statement for each row,
//! and the *undo block* (the undo log's record of these rows) is known before the write.

use std::cell::RefCell;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Instant;

use rusqlite::functions::{Context, FunctionFlags};
use rusqlite::types::ValueRef;
use rusqlite::{Connection, Error, params_from_iter};

use super::{COLUMNS_MAX, Written};
use crate::analyse::Verb;
use crate::analyse::query::Query;
use crate::connection::register_once;
use crate::db::feed::Fed;
use crate::db::quote::{ident, list};
use crate::db::{DbError, Doing, KeyKind, Sql, Table};
use crate::in_place::proposal::{Proposal, Proposals};
use crate::runner::log::block::{Block, DeclaredKey, Shape, Tables, UniformWriter, fingerprint};
use crate::runner::log::emptied::{Defaults, Sealer};
use crate::runner::log::likeness::Describer;
use crate::statement::key::{Key, take, values};
use crate::statement::ledger::AddedColumn;

const WHAT: &str = "store rows";

/// The proposals that this thread's statement is storing.
#[derive(Default)]
struct FedProposals {
    /// The encoded values of all proposals, taken from [`Proposals::bytes`].
    bytes: Arc<Vec<u8>>,
    rows: Vec<Proposal>,
    /// The indexes in `rows` of the proposals to store. If one statement stores them all, they are in the table's key
    /// order.
    wanted: Vec<usize>,
    key_width: usize,
    has_rowids: bool,
    /// The position in `wanted` of the row that was found last.
    at: usize,
    /// The position in `wanted` of each key. Rowids are found by binary search, but other keys need this map, because
    /// only `SQLite` knows their order.
    by_key: Option<HashMap<Key, usize>>,
}

thread_local! {
    static SOURCE: RefCell<FedProposals> = RefCell::default();
}

impl FedProposals {
    /// Finds the proposal whose key is in the first arguments of the SQL function's `call`. Returns the offsets of its
    /// values in `bytes` (its [bounds](Proposal::bounds)).
    #[inline]
    fn find(&mut self, call: &Context<'_>) -> Option<[usize; 4]> {
        if call.len() <= self.key_width {
            return None;
        }
        let arguments = || (0..self.key_width).map(|index| call.get_raw(index));
        let Self { rows, wanted, .. } = &*self;
        let is_at = |position: &usize| match wanted.get(*position).map(|row| &rows[*row].key) {
            Some(Key::Integer(key)) => call.get_raw(0) == ValueRef::Integer(*key),
            Some(Key::Encoded(key)) => values(key).eq(arguments()),
            None => false,
        };
        // The search may restart at the first row: with triggers, `SQLite` tests all rows before it updates any.
        self.at = match [self.at, self.at + 1, 0].into_iter().find(is_at) {
            Some(at) => at,
            None => self.search(&Key::of(arguments()))?,
        };
        Some(self.rows[self.wanted[self.at]].bounds)
    }

    fn search(&mut self, key: &Key) -> Option<usize> {
        let Self { rows, wanted, by_key, .. } = self;
        if self.has_rowids {
            return wanted.binary_search_by_key(&key.rowid(), |row| rows[*row].key.rowid()).ok();
        }
        let index = || wanted.iter().map(|row| rows[*row].key.clone()).zip(0..).collect();
        by_key.get_or_insert_with(index).get(key).copied()
    }

    /// Whether the row has a proposal, and that proposal's old values equal the arguments after the key.
    #[inline]
    fn is_proposed(&mut self, call: &Context<'_>) -> bool {
        let Some([start, end, ..]) = self.find(call) else { return false };
        let mut old = &self.bytes[start..end];
        (self.key_width..call.len()).all(|index| take(&mut old) == Some(call.get_raw(index)))
            && old.is_empty()
    }

    /// The new value of one column of a row. The argument after the key is that column's position among the columns
    /// that are set.
    #[inline]
    fn proposed(&mut self, call: &Context<'_>) -> Option<Fed> {
        let [_, _, start, end] = self.find(call)?;
        let ValueRef::Integer(column) = call.get_raw(self.key_width) else { return None };
        let mut new = &self.bytes[start..end];
        (0..column).try_for_each(|_| take(&mut new).map(drop))?;
        (!new.is_empty()).then(|| Fed(Arc::clone(&self.bytes), end - new.len()))
    }
}

fn register(conn: &Connection) -> rusqlite::Result<()> {
    let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_DIRECTONLY;
    conn.create_scalar_function("_dotfill_is_proposed", -1, flags, |call| {
        Ok(SOURCE.with_borrow_mut(|source| source.is_proposed(call)))
    })?;
    conn.create_scalar_function("_dotfill_proposed", -1, flags, |call| {
        SOURCE.with_borrow_mut(|source| source.proposed(call)).ok_or(Error::InvalidQuery)
    })
}

#[derive(Clone, Debug)]
pub(crate) struct Update {
    /// `range_sql` stores the rows between two keys, if one search can find those. `row_sql` stores the row with a
    /// single key.
    range_sql: Option<String>,
    row_sql: String,
    key_width: usize,
    has_rowids: bool,
    shape: Shape,
    declared_key: Option<DeclaredKey>,
    defaults: Defaults,
    describer: Option<Arc<Describer>>,
    sealer: Option<Arc<Sealer>>,
    /// Whether the statement has an undo log. Otherwise its blocks are empty.
    pub makes_blocks: bool,
}

impl Update {
    pub(super) fn of(table: &Table, query: &Query) -> Option<Self> {
        let (key, key_width) = (table.scan.columns(), table.scan.terms.len());
        let is_plain = query.widths.iter().all(|width| *width == 1)
            && query.sets.len() + key_width - 1 <= COLUMNS_MAX;
        let assign = |(number, name): (usize, &String)| {
            format!("{} = _dotfill_proposed({key}, {number})", ident(name))
        };
        let sql = |rows: String| {
            format!(
                "UPDATE main.{} NOT INDEXED SET {} WHERE {rows} AND _dotfill_is_proposed({key}, {})",
                table.sql(),
                list(query.sets.iter().enumerate().map(assign)),
                list(query.sets.iter().map(|name| ident(name))),
            )
        };
        let (columns, guards) = (query.sets.clone(), query.guards.clone());
        let shape = Shape { table: table.name.clone(), verb: Verb::Update, columns, guards };
        is_plain.then(|| Self {
            range_sql: table.scan.between().map(sql),
            row_sql: sql(table.scan.is_at()),
            key_width,
            has_rowids: table.key_kind != KeyKind::WithoutRowid,
            describer: None,
            sealer: None,
            makes_blocks: true,
            defaults: Defaults::of(table, &shape.columns),
            declared_key: DeclaredKey::of(table, &shape),
            shape,
        })
    }

    pub(super) fn has_rowids(&self) -> bool {
        self.has_rowids
    }

    /// Whether one statement over a range of keys can store a list of proposals. `is_range` says whether they come from
    /// a contiguous range of the table.
    pub(super) fn can_scan(&self, is_range: bool) -> bool {
        self.range_sql.is_some() && (is_range || self.has_rowids)
    }

    /// Makes the undo blocks include hashes of each row's other cells ([likenesses](crate::runner::log::likeness)), if
    /// they need any. A rollback uses those to tell an updated row from a new row that has got its key.
    pub fn add_likenesses(
        &mut self,
        conn: &Connection,
        added: &[AddedColumn],
    ) -> Result<(), DbError> {
        if let Some(table) = Tables::default().fitting(conn, &self.shape)? {
            self.describer =
                Describer::new(conn, &table, &self.new_block(), &self.shape, added)?.map(Arc::new);
        }
        Ok(())
    }

    pub fn has_likenesses(&self) -> bool {
        self.describer.is_some()
    }

    /// Prepares [`Self::seal`] to compute the hashes of whole rows that the undo log needs.
    pub fn add_sealer(&mut self, conn: &Connection, table: &Table) -> Result<(), DbError> {
        self.sealer = Sealer::new(conn, table, &self.shape)?.map(Arc::new);
        Ok(())
    }

    /// Computes [`Proposals::whole_rows`]: a hash of the whole row, for those of the proposals `numbers` that empty a
    /// cell. A rollback needs it, because an empty cell does not tell the row from a new one with the same key.
    /// `numbers` must be ascending. Returns whether any hash has changed.
    pub fn seal(
        &self,
        conn: &Connection,
        proposals: &mut Proposals,
        numbers: impl Iterator<Item = usize>,
    ) -> Result<bool, DbError> {
        let Some(sealer) = &self.sealer else { return Ok(false) };
        let numbers: Vec<usize> = numbers
            .filter(|number| self.empties_cell(proposals, &proposals.rows[*number]))
            .collect();
        if numbers.is_empty() {
            return Ok(false);
        }
        let rows = numbers.iter().map(|number| &proposals.rows[*number]);
        let rows: Vec<_> = rows.map(|row| (&row.key, proposals.new_values(row))).collect();
        let (found, mut has_changed) = (sealer.fingerprint_rows(conn, &rows)?, false);
        proposals.whole_rows.resize(proposals.rows.len(), None);
        for (at, found) in numbers.into_iter().zip(found) {
            has_changed |= proposals.whole_rows[at].replace(found) != Some(found);
        }
        Ok(has_changed)
    }

    fn new_block(&self) -> Block {
        Block { shapes: vec![self.shape.clone()], ..Block::default() }
    }

    /// Encodes the undo block (one record of the undo log) for the proposals with the indexes `rows`. `conn` is needed
    /// only to add hashes of the rows' other cells.
    pub fn block(
        &self,
        conn: Option<&Connection>,
        proposals: &Proposals,
        rows: impl Iterator<Item = usize>,
        keeps_undo: bool,
    ) -> Result<Vec<u8>, DbError> {
        if !self.makes_blocks {
            return Ok(Vec::new());
        }
        let sealer = self.sealer.as_ref().filter(|_| !proposals.whole_rows.is_empty());
        if sealer.is_none() && self.describer.is_none() {
            let mut block = UniformWriter::new(&self.shape, self.declared_key.as_ref(), keeps_undo);
            for row in rows.map(|number| &proposals.rows[number]) {
                block.push(&row.key, proposals.old(row), proposals.written(row));
            }
            return block.encode();
        }
        let mut block = self.new_block();
        block.entries.reserve(rows.size_hint().0);
        block.shapes.extend(sealer.map(|sealer| sealer.shape.clone()));
        for at in rows {
            let (row, whole) =
                (&proposals.rows[at], proposals.whole_rows.get(at).copied().flatten());
            let old = if keeps_undo { proposals.old(row) } else { &[] };
            let written = whole.unwrap_or_else(|| fingerprint(proposals.written(row)));
            block.push(usize::from(whole.is_some()), (row.key.clone(), None), old, written);
            if let Some(declared) = self.declared_key.as_ref().filter(|_| keeps_undo) {
                let last = block.entries.len() - 1;
                declared.record(&mut block, last, proposals.written(row));
            }
        }
        if let Some((describer, conn)) = self.describer.as_ref().zip(conn) {
            describer.describe(conn, &mut block, 0)?;
        }
        block.encode(keeps_undo)
    }

    /// Stores the proposals with the indexes `wanted`, which are in the table's key order. `block` is their undo block,
    /// if it is already encoded. Returns `None` if the statement cannot be used, or has not updated every row.
    pub(super) fn store(
        &self,
        conn: &Connection,
        proposals: &mut Proposals,
        wanted: &[usize],
        block: Option<Vec<u8>>,
        keeps_undo: bool,
    ) -> Result<Option<Written>, DbError> {
        let (Some(sql), Some(first), Some(last)) = (&self.range_sql, wanted.first(), wanted.last())
        else {
            return Ok(None);
        };
        let bounds = [first, last].map(|number| proposals.rows[*number].key.position().0).concat();
        let block = self.block_of(conn, proposals, wanted, block, keeps_undo)?;
        let run = &mut || conn.run(WHAT, sql, params_from_iter(&bounds));
        if self.feed(conn, proposals, wanted, run)? != wanted.len() as u64 {
            return Ok(None);
        }
        self.record(conn, proposals, wanted, block, keeps_undo).map(Some)
    }

    /// Like [`Self::store`], for keys in any order. Each key needs its own search, and perhaps its own page, so this
    /// function stops at the `deadline`.
    pub(super) fn store_by_keys(
        &self,
        conn: &Connection,
        proposals: &mut Proposals,
        wanted: &[usize],
        block: Option<Vec<u8>>,
        (keeps_undo, deadline): (bool, Instant),
    ) -> Result<Option<Written>, DbError> {
        let mut tried = 0;
        let stored = self.feed(conn, proposals, wanted, &mut || {
            let mut statement = conn.prepare_cached(&self.row_sql).doing(WHAT)?;
            let mut stored = 0;
            while tried < wanted.len() && (tried == 0 || Instant::now() <= deadline) {
                let bound = SOURCE.with_borrow_mut(|source| {
                    source.at = tried;
                    source.rows[wanted[tried]].key.bind(&mut statement)
                });
                stored += bound.and_then(|_| statement.raw_execute()).doing(WHAT)? as u64;
                tried += 1;
            }
            Ok(stored)
        })?;
        let (done, rest) = wanted.split_at(tried);
        // The keys must be distinct, because a block has only one hash of the written values for each row.
        let keys: HashSet<&Key> = done.iter().map(|number| &proposals.rows[*number].key).collect();
        if stored != tried as u64 || keys.len() != tried {
            return Ok(None);
        }
        let block = block.filter(|_| rest.is_empty());
        let block = self.block_of(conn, proposals, done, block, keeps_undo)?;
        let written = self.record(conn, proposals, done, block, keeps_undo)?;
        Ok(Some(Written { stopped_at: rest.first().copied(), ..written }))
    }

    /// Calls `run` while the SQL functions of this module return the values of the proposals `wanted`.
    fn feed(
        &self,
        conn: &Connection,
        proposals: &mut Proposals,
        wanted: &[usize],
        run: &mut dyn FnMut() -> Result<u64, DbError>,
    ) -> Result<u64, DbError> {
        register_once(conn, "SELECT _dotfill_is_proposed()", register)?;
        SOURCE.set(FedProposals {
            bytes: Arc::new(std::mem::take(&mut proposals.bytes)),
            rows: std::mem::take(&mut proposals.rows),
            wanted: wanted.to_vec(),
            key_width: self.key_width,
            has_rowids: self.has_rowids,
            ..FedProposals::default()
        });
        let stored = run();
        let FedProposals { bytes, rows, .. } = SOURCE.take();
        (proposals.bytes, proposals.rows) = (Arc::unwrap_or_clone(bytes), rows);
        stored
    }

    fn block_of(
        &self,
        conn: &Connection,
        proposals: &Proposals,
        wanted: &[usize],
        known: Option<Vec<u8>>,
        keeps_undo: bool,
    ) -> Result<Vec<u8>, DbError> {
        known.map_or_else(
            || self.block(Some(conn), proposals, wanted.iter().copied(), keeps_undo),
            Ok,
        )
    }

    /// Like [`Self::store`], but makes no undo block, because the caller writes the undo log itself. Returns whether
    /// all the proposals were stored.
    pub fn store_unrecorded(
        &self,
        conn: &Connection,
        proposals: &mut Proposals,
        wanted: &[usize],
    ) -> Result<bool, DbError> {
        match self.store(conn, proposals, wanted, Some(Vec::new()), false) {
            Err(error) if error.is_row_error() => Ok(false),
            stored => Ok(stored?.is_some()),
        }
    }

    #[inline]
    fn empties_cell(&self, proposals: &Proposals, row: &Proposal) -> bool {
        self.defaults.is_emptied(proposals.old(row), values(proposals.new_values(row)))
    }

    /// Completes the undo `block` of the proposals that were `stored`: if one of them has emptied a cell, the block
    /// gets hashes of whole rows.
    fn record(
        &self,
        conn: &Connection,
        proposals: &Proposals,
        stored: &[usize],
        block: Vec<u8>,
        keeps_undo: bool,
    ) -> Result<Written, DbError> {
        let is_emptied = |number: &usize| self.empties_cell(proposals, &proposals.rows[*number]);
        let has_emptied = keeps_undo && stored.iter().any(is_emptied);
        let block = match has_emptied.then(|| Block::decode(&block)).flatten() {
            Some(mut block) => {
                block.seal(conn, &mut Tables::default()).and_then(|()| block.encode(true))?
            }
            None => block,
        };
        let written = Written::in_one_block(stored.len(), block);
        Ok(Written { covers_whole_rows: has_emptied, ..written })
    }
}
