//! Stores the proposals of a plain `UPDATE` with one statement over a range of rowids, whose values come from a
//! function. That takes half the time of one statement for each row, and the block is known before the write.

use std::cell::RefCell;
use std::sync::Arc;

use rusqlite::functions::{Context, FunctionFlags};
use rusqlite::types::ValueRef;
use rusqlite::{Connection, Error};

use super::{COLUMNS_MAX, Written};
use crate::analyse::Verb;
use crate::analyse::query::Query;
use crate::connection::register_once;
use crate::db::feed::Fed;
use crate::db::quote::{ident, list};
use crate::db::{DbError, KeyKind, Sql, Table};
use crate::in_place::proposal::Proposals;
use crate::runner::log::block::{Block, Shape, Tables, fingerprint};
use crate::runner::log::emptied::Defaults;
use crate::runner::log::likeness::Describer;
use crate::statement::key::{Key, take, values};
use crate::statement::ledger::AddedColumn;

/// The proposals that the statement of this thread stores.
#[derive(Default)]
struct FedProposals {
    /// See [`Proposals::bytes`].
    bytes: Arc<Vec<u8>>,
    /// The rowid of each proposal and its [`Proposal::bounds`](crate::in_place::proposal::Proposal::bounds), by rowid.
    rows: Vec<(i64, [usize; 4])>,
    /// The element of `rows` that was found last.
    at: usize,
}

thread_local! {
    static SOURCE: RefCell<FedProposals> = RefCell::default();
}

impl FedProposals {
    #[inline]
    fn find(&mut self, rowid: ValueRef<'_>) -> Option<[usize; 4]> {
        let ValueRef::Integer(rowid) = rowid else { return None };
        let is_at = |at: &usize| self.rows.get(*at).is_some_and(|row| row.0 == rowid);
        self.at = match [self.at, self.at + 1].into_iter().find(is_at) {
            Some(at) => at,
            None => self.rows.binary_search_by_key(&rowid, |row| row.0).ok()?,
        };
        Some(self.rows[self.at].1)
    }

    /// Whether the row with the first argument as its rowid has a proposal, whose old values are the other arguments.
    #[inline]
    fn is_proposed(&mut self, call: &Context<'_>) -> bool {
        let found = if call.is_empty() { None } else { self.find(call.get_raw(0)) };
        let Some([start, end, ..]) = found else { return false };
        let mut old = &self.bytes[start..end];
        (1..call.len()).all(|at| take(&mut old) == Some(call.get_raw(at))) && old.is_empty()
    }

    /// The new value of a row's column, by its number among those that are set.
    #[inline]
    fn proposed(&mut self, rowid: ValueRef<'_>, column: ValueRef<'_>) -> Option<Fed> {
        let ([_, _, start, end], ValueRef::Integer(column)) = (self.find(rowid)?, column) else {
            return None;
        };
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
    conn.create_scalar_function("_dotfill_proposed", 2, flags, |call| {
        let value = SOURCE.with_borrow_mut(|it| it.proposed(call.get_raw(0), call.get_raw(1)));
        value.ok_or(Error::InvalidQuery)
    })
}

#[derive(Clone, Debug)]
pub struct Update {
    sql: String,
    shape: Shape,
    defaults: Defaults,
    describer: Option<Arc<Describer>>,
}

impl Update {
    pub(super) fn of(table: &Table, query: &Query) -> Option<Self> {
        let is_plain = table.key_kind != KeyKind::WithoutRowid
            && query.widths.iter().all(|width| *width == 1)
            && query.sets.len() <= COLUMNS_MAX;
        let rowid = &table.scan.terms[0].sql;
        let assign = |(at, name): (usize, &String)| {
            format!("{} = _dotfill_proposed({rowid}, {at})", ident(name))
        };
        let sql = format!(
            "UPDATE main.{} NOT INDEXED SET {} WHERE {rowid} BETWEEN ?1 AND ?2 AND _dotfill_is_proposed({rowid}, {})",
            table.sql(),
            list(query.sets.iter().enumerate().map(assign)),
            list(query.sets.iter().map(|name| ident(name))),
        );
        let (columns, guards) = (query.sets.clone(), query.guards.clone());
        is_plain.then(|| Self {
            sql,
            describer: None,
            defaults: Defaults::of(table, &columns),
            shape: Shape { table: table.name.clone(), verb: Verb::Update, columns, guards },
        })
    }

    /// Has its blocks get [likenesses](crate::runner::log::likeness), if they need any.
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

    fn new_block(&self) -> Block {
        Block { shapes: vec![self.shape.clone()], ..Block::default() }
    }

    /// The block that records storing these proposals. Only likenesses need `conn`.
    pub fn block(
        &self,
        conn: Option<&Connection>,
        proposals: &Proposals,
        rows: impl Iterator<Item = usize>,
        keeps_undo: bool,
    ) -> Result<Vec<u8>, DbError> {
        let mut block = self.new_block();
        block.entries.reserve(rows.size_hint().0);
        for row in rows.map(|at| &proposals.rows[at]) {
            let old = if keeps_undo { proposals.old(row) } else { &[] };
            block.push(0, (row.key.clone(), None), old, fingerprint(proposals.written(row)));
        }
        if let Some((describer, conn)) = self.describer.as_ref().zip(conn) {
            describer.describe(conn, &mut block, 0)?;
        }
        block.encode(keeps_undo)
    }

    /// Stores the proposals `wanted`, whose rowids ascend and whose `block` may be known.
    pub(super) fn store(
        &self,
        conn: &Connection,
        proposals: &mut Proposals,
        wanted: &[usize],
        block: Option<Vec<u8>>,
        keeps_undo: bool,
    ) -> Result<Option<Written>, DbError> {
        register_once(conn, "SELECT _dotfill_is_proposed()", register)?;
        let block = match block {
            Some(block) => block,
            None => self.block(Some(conn), proposals, wanted.iter().copied(), keeps_undo)?,
        };
        let is_emptied = |at: &usize| {
            let row = &proposals.rows[*at];
            self.defaults.is_emptied(proposals.old(row), values(proposals.new_values(row)))
        };
        let has_emptied = keeps_undo && wanted.iter().any(is_emptied);
        let Proposals { rows, bytes, .. } = proposals;
        let rows = wanted.iter().filter_map(|at| match rows[*at].key {
            Key::Integer(rowid) => Some((rowid, rows[*at].bounds)),
            Key::Encoded(_) => None,
        });
        let rows: Vec<_> = rows.collect();
        let Some(bounds) = rows.first().zip(rows.last()).map(|(first, last)| (first.0, last.0))
        else {
            return Ok(None);
        };
        SOURCE.set(FedProposals { bytes: Arc::new(std::mem::take(bytes)), rows, at: 0 });
        let stored = conn.run("store rows", &self.sql, bounds);
        *bytes = Arc::unwrap_or_clone(SOURCE.take().bytes);
        if stored? != wanted.len() as u64 {
            return Ok(None);
        }
        let block = match has_emptied.then(|| Block::decode(&block)).flatten() {
            Some(mut block) => {
                block.seal(conn, &mut Tables::default()).and_then(|()| block.encode(true))?
            }
            None => block,
        };
        let written = Written::in_one_block(wanted.len(), block);
        Ok(Some(Written { covers_whole_rows: has_emptied, ..written }))
    }
}
