//! Stores the proposals of a plain `INSERT .. SELECT` with statements of many rows each.
//!
//! Where the proposals give every column in the form in which it is stored, the block is known before the write.
//! Otherwise the rows are read back, which takes their keys: those that are proposed, or the rowids that `SQLite` assigns.

use std::ops::Range;

use rusqlite::Connection;
use rusqlite::types::ValueRef;

use super::{COLUMNS_MAX, Written};
use crate::analyse::{Batched, Verb};
use crate::db::quote::list;
use crate::db::{Affinity, DbError, Doing, KeyKind, Table};
use crate::in_place::proposal::Proposals;
use crate::in_place::propose::encode_as_stored;
use crate::runner::log::block::{Block, DeclaredKey, Fingerprint, Shape, fingerprint, read_rows};
use crate::statement::key::{Key, bind, values};
use crate::text::clauses::Body;

/// The rows of the statements. Larger ones take longer to compile, and gain nothing.
const STATEMENT_ROWS: [usize; 3] = [128, 8, 1];

const WHAT: &str = "insert rows";

/// The number of a proposed value, and the affinity of the column that gets it.
type Given = (usize, Affinity);

#[derive(Clone, Debug)]
pub(crate) struct Insert {
    table: Table,
    shape: Shape,
    declared_key: Option<DeclaredKey>,
    /// For each of [`STATEMENT_ROWS`].
    statements: [String; 3],
    /// The terms of a row's key; `None` if the statement leaves the rowid to `SQLite`.
    key: Option<Vec<Given>>,
    /// The stored columns; `None` if one gets its default.
    columns: Option<Vec<Given>>,
}

/// What the proposals say of the rows that they will become.
enum Forecast {
    /// Their keys and their fingerprints.
    Whole(Block),
    /// Their keys.
    Keys(Block),
    /// `SQLite` assigns all rowids.
    Assigned,
    Unknown,
}

impl Insert {
    pub(super) fn of(table: &Table, batched: &Batched) -> Option<Self> {
        let Body::Insert { columns, upsert, .. } = &batched.clauses.body else { return None };
        let stored: Vec<String> = table.stored_columns().map(|it| it.name.to_string()).collect();
        let names = batched.written_columns();
        let has_duplicate = names.iter().enumerate().any(|(at, name)| names[..at].contains(name));
        if !upsert.is_empty() || has_duplicate || names.len() > COLUMNS_MAX {
            return None;
        }
        let given = |name: &str| {
            let column = table.column(name);
            let affinity = column.map(|column| Affinity::of(&column.type_name, table.strict));
            Some((names.iter().position(|it| it == name)?, affinity.unwrap_or(Affinity::Integer)))
        };
        let key = match table.key_kind {
            KeyKind::WithoutRowid => {
                Some(table.key.iter().map(|key| given(&key.name)).collect::<Option<_>>()?)
            }
            KeyKind::Integer => given(&table.key[0].name).map(|rowid| vec![rowid]),
            KeyKind::Rowid => given(&table.scan.terms[0].sql).map(|rowid| vec![rowid]),
        };
        let row = format!("({})", list(names.iter().map(|_| "?".to_owned())));
        let statement = |rows| {
            let rows = list(std::iter::repeat_n(row.clone(), rows));
            format!("INSERT INTO main.{} {columns} VALUES {rows}", table.sql())
        };
        let (table_name, guards) = (table.name.clone(), stored.clone());
        let shape = Shape { table: table_name, verb: Verb::Insert, columns: Vec::new(), guards };
        Some(Self {
            statements: STATEMENT_ROWS.map(statement),
            columns: stored.iter().map(|name| given(name)).collect(),
            declared_key: DeclaredKey::of(table, &shape),
            shape,
            table: table.clone(),
            key,
        })
    }

    /// The block of the proposals `rows`, if it is known before the write. Marks proposals that this feed cannot store.
    pub(super) fn prepare(
        &self,
        proposals: &mut Proposals,
        rows: Range<usize>,
        keeps_undo: bool,
    ) -> Result<Option<Vec<u8>>, DbError> {
        match self.forecast(proposals, rows) {
            Forecast::Whole(block) => return block.encode(keeps_undo).map(Some),
            Forecast::Keys(_) | Forecast::Assigned => {}
            Forecast::Unknown => proposals.is_inexact = true,
        }
        Ok(None)
    }

    /// Inserts the proposals `wanted`, whose `block` may be known.
    pub(super) fn store(
        &self,
        conn: &Connection,
        proposals: &Proposals,
        wanted: &[usize],
        block: Option<Vec<u8>>,
        keeps_undo: bool,
    ) -> Result<Option<Written>, DbError> {
        let written = |block| Written::in_one_block(wanted.len(), block);
        let insert = |rows| self.insert(conn, proposals, rows);
        if let Some(block) = block {
            return Ok(insert(wanted)?.then(|| written(block)));
        }
        let block = match self.forecast(proposals, wanted.iter().copied()) {
            Forecast::Whole(block) if insert(wanted)? => Some(block),
            Forecast::Keys(block) if insert(wanted)? => self.read_back(conn, block)?,
            Forecast::Assigned => self.insert_at_end(conn, proposals, wanted)?,
            _ => None,
        };
        block.map(|block| block.encode(keeps_undo).map(written)).transpose()
    }

    fn new_block(&self, rows: usize) -> Block {
        let entries = Vec::with_capacity(rows);
        Block { shapes: vec![self.shape.clone()], entries, ..Block::default() }
    }

    fn forecast(&self, proposals: &Proposals, rows: impl Iterator<Item = usize>) -> Forecast {
        let Some(terms) = &self.key else { return Forecast::Assigned };
        let has_rowid = self.table.key_kind != KeyKind::WithoutRowid;
        let (mut block, mut columns) = (self.new_block(rows.size_hint().0), self.columns.as_ref());
        let (mut proposed, mut bytes, mut has_null) = (Vec::new(), Vec::new(), false);
        for row in rows.map(|at| &proposals.rows[at]) {
            proposed.clear();
            proposed.extend(values(proposals.new_values(row)));
            let key = match proposed.get(terms[0].0) {
                Some(ValueRef::Integer(rowid)) if has_rowid => Key::Integer(*rowid),
                Some(ValueRef::Null) if has_rowid => {
                    has_null = true;
                    continue;
                }
                _ if !has_rowid && encode_given(&proposed, terms, &mut bytes) => {
                    Key::of(values(&bytes).collect::<Vec<_>>().into_iter())
                }
                _ => return Forecast::Unknown,
            };
            columns = columns.filter(|columns| encode_given(&proposed, columns, &mut bytes));
            block.push(0, (key, None), &[], fingerprint(&bytes));
            if let Some(declared) = self.declared_key.as_ref().filter(|_| columns.is_some()) {
                let last = block.entries.len() - 1;
                declared.record(&mut block, last, &bytes);
            }
        }
        match (has_null, columns) {
            (true, _) if block.entries.is_empty() => Forecast::Assigned,
            (true, _) => Forecast::Unknown,
            (false, Some(_)) => Forecast::Whole(block),
            (false, None) => Forecast::Keys(block),
        }
    }

    /// Returns whether every row was inserted.
    fn insert(
        &self,
        conn: &Connection,
        proposals: &Proposals,
        mut rest: &[usize],
    ) -> Result<bool, DbError> {
        for (sql, count) in self.statements.iter().zip(STATEMENT_ROWS) {
            if rest.len() < count {
                continue;
            }
            let mut statement = conn.prepare_cached(sql).doing(WHAT)?;
            while let Some(rows) = rest.split_off(..count) {
                let end = rows.iter().try_fold(1, |first, at| {
                    bind(&mut statement, first, proposals.new_values(&proposals.rows[*at]))
                });
                if end.doing(WHAT)? != statement.parameter_count() + 1
                    || statement.raw_execute().doing(WHAT)? != count
                {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    /// Inserts rows whose rowids `SQLite` assigns. These are consecutive, unless the largest possible one is taken.
    fn insert_at_end(
        &self,
        conn: &Connection,
        proposals: &Proposals,
        wanted: &[usize],
    ) -> Result<Option<Block>, DbError> {
        let insert = |rows| {
            let is_inserted = self.insert(conn, proposals, rows);
            is_inserted.map(|is_inserted| is_inserted.then(|| conn.last_insert_rowid()))
        };
        let (head, tail) = wanted.split_at(1);
        let (Some(first), Some(last)) = (insert(head)?, insert(tail)?) else { return Ok(None) };
        if first.checked_add_unsigned(tail.len() as u64) != Some(last) {
            return Ok(None);
        }
        let mut block = self.new_block(wanted.len());
        for rowid in first..=last {
            block.push(0, (Key::Integer(rowid), None), &[], Fingerprint::default());
        }
        self.read_back(conn, block)
    }

    /// Gives each entry the fingerprint of its row; `None` if a row is not at its key.
    fn read_back(&self, conn: &Connection, mut block: Block) -> Result<Option<Block>, DbError> {
        let keys: Vec<Key> = block.entries.iter().map(|entry| entry.key.clone()).collect();
        let mut found = 0;
        let see = &mut |at: usize, stored: &[u8]| {
            block.entries[at].fingerprint = fingerprint(stored);
            if let Some(declared) = &self.declared_key {
                declared.record(&mut block, at, stored);
            }
            found += 1;
        };
        read_rows(conn, &self.table, &self.shape, &Vec::from_iter(&keys), see).doing(WHAT)?;
        Ok((found == keys.len()).then_some(block))
    }
}

/// Encodes some of the `proposed` values as their columns store them. Returns false where only `SQLite` can tell.
#[inline]
fn encode_given(proposed: &[ValueRef<'_>], given: &[Given], out: &mut Vec<u8>) -> bool {
    out.clear();
    for (at, affinity) in given {
        let Some(value) = proposed.get(*at) else { return false };
        if !encode_as_stored(*value, *affinity, out) {
            return false;
        }
    }
    true
}
