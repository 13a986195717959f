//! Tells a row that a cut-over has updated from a new one that has got its key and the same values in the updated cells.
//!
//! No trigger stays, so only the other cells can show that. [`Signs::may_be_new`] is the rule. For a copied table, the
//! former rows have those cells. For rows that the switch itself updates, their block has a [`Likeness`].

use std::collections::HashMap;

use rusqlite::Connection;
use serde::{Deserialize, Serialize};

use super::block::{Block, Fingerprint, Shape, Tables, fingerprint, read_rows};
use crate::db::quote::{ident, list};
use crate::db::{self, DbError, Doing, KeyKind, Sql, Table};
use crate::migration::script::ParsedSql;
use crate::script::analyse::Verb;
use crate::script::key::{Key, values};

const WHAT: &str = "look for rows with a reused key";

/// How many rows at the end of a table count as places where `SQLite` may have used an id again.
pub(crate) const END_ROWS_MAX: u64 = 1000;
/// How many of them the switch reads, and the longest value that it reads there.
const LAST_ROWS: u64 = 100;
const VALUE_BYTES_MAX: u64 = 1024;

/// What is known of a row that still has the values of the file.
#[derive(Clone, Copy)]
pub(crate) struct Signs {
    /// How many of its other cells differ, and how many there are outside the key.
    pub changed: usize,
    pub cells: usize,
    /// Whether other rows have the file's values too, so that a new row may have them.
    pub is_common: bool,
}

impl Signs {
    /// Whether the row at `key` may be another one than the file has updated. `reused_above` gives the highest rowid that
    /// `SQLite` cannot have used again.
    pub fn may_be_new(
        self,
        table: &Table,
        key: &Key,
        reused_above: impl FnOnce() -> Result<i64, DbError>,
    ) -> Result<bool, DbError> {
        let is_unlike = self.changed * 2 >= self.cells;
        if self.changed == 0 || !self.is_common && !is_unlike {
            return Ok(false);
        }
        // A row that the application inserts again gets another hidden rowid, except at the end of the table.
        if self.is_common && is_unlike && table.key_kind != KeyKind::Rowid {
            return Ok(true);
        }
        match key {
            Key::Integer(id) if table.key_kind != KeyKind::WithoutRowid => {
                Ok(*id > reused_above()?)
            }
            _ => Ok(false),
        }
    }
}

/// Whether `SQLite` may give a new row of `table` the rowid of a deleted one.
pub(crate) fn reuses_ids(conn: &Connection, table: &Table) -> Result<bool, DbError> {
    let definition = db::definition(conn, "table", &table.name)?.unwrap_or_default();
    Ok(table.key_kind != KeyKind::WithoutRowid
        && !ParsedSql::new(definition).has_any("autoincrement"))
}

/// Hashes of the other cells of the rows that the updates of one shape have written.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Likeness {
    shape: usize,
    /// The columns outside the key that only the application changes.
    others: Vec<String>,
    rows: Vec<RowLikeness>,
    /// The last rowids of the table, highest first, each with a fingerprint of those columns.
    last: Vec<(i64, Fingerprint)>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct RowLikeness {
    entry: usize,
    is_common: bool,
    /// Its fingerprint with the other columns as guards, and two bytes of the fingerprint of each of those.
    whole: Fingerprint,
    cells: Vec<u16>,
}

impl Block {
    /// Describes the rows of its updates. The caller has just written and sealed them.
    pub fn add_likenesses(
        &mut self,
        conn: &Connection,
        tables: &mut Tables,
    ) -> Result<(), DbError> {
        for (number, shape) in self.shapes.iter().enumerate() {
            let is_used = self.entries.iter().any(|entry| entry.shape == number);
            if shape.verb != Verb::Update || shape.is_witness() || !is_used {
                continue;
            }
            let Some(table) = tables.fitting(conn, shape)? else { continue };
            let mut others = self.other_columns(conn, &table, shape)?;
            others.retain(|name| table.key.iter().all(|key| key.name != *name));
            // One query reads them with the rowid and the columns of the shape.
            others.truncate(db::COLUMNS_MAX.saturating_sub(1 + width(shape)));
            if !others.is_empty() {
                let mut likeness =
                    Likeness { shape: number, others, rows: Vec::new(), last: Vec::new() };
                likeness.fill(conn, &table, self)?;
                self.likenesses.push(likeness);
            }
        }
        Ok(())
    }

    /// Has each entry whose row may be a new one require all of its former cells, so that the row stays.
    pub fn guard_doubtful_rows(
        &mut self,
        conn: &Connection,
        is_exempt: impl Fn(&Shape) -> bool,
    ) -> Result<(), DbError> {
        for likeness in std::mem::take(&mut self.likenesses) {
            let plain = &self.shapes[likeness.shape];
            let wide = likeness.widen(plain);
            let table = Tables::default().fitting(conn, &wide)?;
            let Some(table) = table.filter(|_| !is_exempt(plain)) else { continue };
            let reused_above = likeness.reused_above(conn, &table, plain)?;
            let entries: Vec<usize> = likeness.rows.iter().map(|row| row.entry).collect();
            for (at, _, cells) in likeness.read(conn, &table, self, &entries)? {
                let (then, entry) = (&likeness.rows[at], &mut self.entries[entries[at]]);
                let changed = cells.iter().zip(&then.cells).filter(|(a, b)| a != b).count();
                let signs = Signs { changed, cells: cells.len(), is_common: then.is_common };
                if signs.may_be_new(&table, &entry.key, || Ok(reused_above))? {
                    (entry.shape, entry.fingerprint) = (self.shapes.len(), then.whole);
                }
            }
            self.shapes.push(wide);
        }
        Ok(())
    }
}

fn width(shape: &Shape) -> usize {
    shape.guards.len() + shape.columns.len()
}

impl Likeness {
    /// Whether it names only a shape and entries that `block` has.
    pub fn fits(&self, block: &Block) -> bool {
        self.shape < block.shapes.len()
            && self.rows.iter().all(|row| row.entry < block.entries.len())
    }

    fn widen(&self, plain: &Shape) -> Shape {
        Shape { guards: [&plain.guards[..], &self.others].concat(), ..plain.clone() }
    }

    fn fill(&mut self, conn: &Connection, table: &Table, block: &Block) -> Result<(), DbError> {
        let is_own = |at: &usize| block.entries[*at].shape == self.shape;
        let entries: Vec<usize> = (0..block.entries.len()).filter(is_own).collect();
        // How many of the entries, and of the last rows, have each of the written values.
        let mut uses = HashMap::<Fingerprint, [u32; 2]>::new();
        for at in &entries {
            uses.entry(block.entries[*at].fingerprint).or_default()[0] += 1;
        }
        for row in self.last_rows(conn, table, &block.shapes[self.shape], "1")? {
            uses.entry(row.written).or_default()[1] += 1;
            self.last.extend(row.rowid.map(|rowid| (rowid, row.others)));
        }
        for (at, whole, cells) in self.read(conn, table, block, &entries)? {
            let is_common = uses[&block.entries[entries[at]].fingerprint].iter().any(|n| *n > 1);
            self.rows.push(RowLikeness { entry: entries[at], is_common, whole, cells });
        }
        Ok(())
    }

    /// For each of `entries` that has a row: its place among them, and the hashes of [`RowLikeness`].
    fn read(
        &self,
        conn: &Connection,
        table: &Table,
        block: &Block,
        entries: &[usize],
    ) -> Result<Vec<(usize, Fingerprint, Vec<u16>)>, DbError> {
        let keys: Vec<&Key> = entries.iter().map(|at| &block.entries[*at].key).collect();
        let (plain, mut found, mut cell) = (&block.shapes[self.shape], Vec::new(), Vec::new());
        read_rows(conn, table, &self.widen(plain), &keys, &mut |at, row| {
            let cells = values(row).skip(plain.guards.len()).take(self.others.len()).map(|value| {
                cell.clear();
                db::encode(value, &mut cell);
                let [low, high, ..] = fingerprint(&cell);
                u16::from_le_bytes([low, high])
            });
            found.push((at, fingerprint(row), cells.collect()));
        })
        .doing(WHAT)?;
        Ok(found)
    }

    /// The last rows that meet `condition`, from the end. A long value counts by its length.
    fn last_rows(
        &self,
        conn: &Connection,
        table: &Table,
        plain: &Shape,
        condition: &str,
    ) -> Result<Vec<LastRow>, DbError> {
        let cells = plain.guards.iter().chain(&plain.columns).chain(&self.others).map(|name| {
            format!(
                "iif(octet_length({0}) > {VALUE_BYTES_MAX}, octet_length({0}), {0})",
                ident(name)
            )
        });
        let sql = format!(
            "SELECT {}, {} FROM main.{} WHERE {condition} ORDER BY {} LIMIT {LAST_ROWS}",
            table.scan.terms[0].sql,
            list(cells),
            table.sql(),
            table.scan.sorted("", true)
        );
        let (mut rows, others) = (Vec::new(), 1 + width(plain));
        db::scan(conn, (WHAT, &sql), [], &mut |row| {
            rows.push(LastRow {
                rowid: values(row.get(0)).find_map(|value| value.as_i64().ok()),
                written: fingerprint(row.span(&(1..others))),
                others: fingerprint(row.span(&(others..row.len()))),
            });
            Ok(true)
        })?;
        Ok(rows)
    }

    /// The highest rowid that `SQLite` cannot have used again, because its row still has its other cells.
    fn reused_above(
        &self,
        conn: &Connection,
        table: &Table,
        plain: &Shape,
    ) -> Result<i64, DbError> {
        let (Some((highest, _)), true) = (self.last.first(), reuses_ids(conn, table)?) else {
            return Ok(i64::MAX);
        };
        let id = &table.scan.terms[0].sql;
        let is_old = format!("{id} <= {highest}");
        let now = self.last_rows(conn, table, plain, &is_old)?;
        let unchanged =
            |row: &LastRow| row.rowid.filter(|id| self.last.contains(&(*id, row.others)));
        if let Some(rowid) = now.iter().find_map(unchanged) {
            return Ok(rowid);
        }
        let sql = format!(
            "SELECT {id} FROM main.{} WHERE {is_old} ORDER BY 1 DESC LIMIT 1 OFFSET {END_ROWS_MAX}",
            table.sql()
        );
        Ok(conn.first(WHAT, &sql, [], |row| row.get(0))?.unwrap_or(i64::MIN))
    }
}

/// A row at the end of a table, with the fingerprints of the columns of a shape and of the others.
struct LastRow {
    rowid: Option<i64>,
    written: Fingerprint,
    others: Fingerprint,
}
