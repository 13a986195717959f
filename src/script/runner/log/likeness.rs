//! Tells a row that a file has updated from a new one that has got its key and the same values in the updated cells.
//!
//! No trigger stays, so only the other cells can show that. [`Signs::may_be_new`] is the rule for all ways. For a copied
//! table, the former rows have those cells. In any other table, a [`Describer`] stores their hashes in the undo log.
//!
//! # Format
//! The description of a row is the byte 0 if it has none. Otherwise it is 1, or 2 if its written values are common, and
//! then the first two bytes of the fingerprint of each of the `others` in its shape's [`Likeness`].

mod describe;

use rusqlite::Connection;
use serde::{Deserialize, Serialize};

pub(crate) use self::describe::Describer;
use super::block::{Block, Entry, Fingerprint, Shape, fingerprint, read_rows};
use super::later::LaterUpdates;
use super::row_query::RowQuery;
use crate::analyse::Verb;
use crate::db::quote::{ident, list};
use crate::db::{self, DbError, Doing, KeyKind, Sql, Table};
use crate::migration::script::ParsedSql;
use crate::statement::key::{Key, take, values};
use crate::statement::ledger::Ledger;
use crate::statement::ledger::way::Way;
use crate::text::name::SqlName;

const WHAT: &str = "look for rows with a reused key";

/// How many rows at the end of a table count as places where `SQLite` may have used an id again.
pub(crate) const END_ROWS_MAX: u64 = 1000;
/// How many of them a statement reads, and the longest value that it reads there.
const LAST_ROWS: u64 = 100;
const VALUE_BYTES_MAX: u64 = 1024;

const UNDESCRIBED: u8 = 0;
const RARE: u8 = 1;
const COMMON: u8 = 2;

/// What is known of a row that still has the values of the file.
#[derive(Clone, Copy)]
pub(crate) struct Signs {
    /// How many of its other cells differ, and how many there are outside the key.
    pub changed: usize,
    pub cells: usize,
    /// Whether other rows have the file's values too, so that a new row may have them.
    pub is_common: bool,
    /// In the other ways, the releases promise to restore a row in which the application has updated one other cell. Only
    /// an id that `SQLite` may have reused overrides that.
    pub is_cut_over: bool,
}

/// The rowids of a table that `SQLite` may have used again.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reuse {
    pub above: i64,
    /// False if none of the last rows is unchanged. The application may then have refilled the whole table.
    pub is_certain: bool,
}

impl Reuse {
    pub const NONE: Self = Self { above: i64::MAX, is_certain: true };
}

impl Signs {
    /// Whether the row at `key` may be another one than the file has updated.
    pub fn may_be_new(
        self,
        table: &Table,
        key: &Key,
        reuse: impl FnOnce() -> Result<Reuse, DbError>,
    ) -> Result<bool, DbError> {
        let is_unlike = self.changed * 2 >= self.cells;
        if self.changed == 0 || !self.is_common && !is_unlike {
            return Ok(false);
        }
        let has_both_signs = self.is_common && is_unlike && (self.changed > 1 || self.is_cut_over);
        // A row that the application inserts again gets another hidden rowid, except at the end of the table.
        if has_both_signs && table.key_kind != KeyKind::Rowid {
            return Ok(true);
        }
        let Some(id) = rowid(table, key) else { return Ok(false) };
        let (reuse, is_keyless) = (reuse()?, table.column(&table.key[0].name).is_none());
        Ok(id > reuse.above || has_both_signs && is_keyless && !reuse.is_certain)
    }
}

fn rowid(table: &Table, key: &Key) -> Option<i64> {
    match key {
        Key::Integer(id) if table.key_kind != KeyKind::WithoutRowid => Some(*id),
        _ => None,
    }
}

/// Whether `SQLite` may give a new row of `table` the rowid of a deleted one.
pub(crate) fn reuses_ids(conn: &Connection, table: &Table) -> Result<bool, DbError> {
    let definition = db::definition(conn, "table", &table.name)?.unwrap_or_default();
    Ok(table.key_kind != KeyKind::WithoutRowid
        && !ParsedSql::new(definition).has_any("autoincrement"))
}

/// What the descriptions of the rows of one shape have in common.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Likeness {
    pub shape: usize,
    /// The columns outside the key that only the application changes.
    pub others: Vec<String>,
    /// Some of the last rowids of the table, highest first, each with a fingerprint of those columns.
    last: Vec<(i64, Fingerprint)>,
}

impl Block {
    fn likeness(&self, entry: &Entry) -> Option<&Likeness> {
        self.likenesses.iter().find(|one| one.shape == entry.shape)
    }

    /// The descriptions of all entries whose shape has a likeness, in their order.
    pub(super) fn encode_descriptions(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.descriptions.len());
        for entry in &self.entries {
            if let Some(likeness) = self.likeness(entry) {
                bytes
                    .extend_from_slice(likeness.description(self, entry).unwrap_or(&[UNDESCRIBED]));
            }
        }
        bytes
    }

    /// Gives the entries what [`Self::encode_descriptions`] wrote; `None` if it does not fit them.
    pub(super) fn decode_descriptions(&mut self, bytes: &[u8]) -> Option<()> {
        let mut start = 0;
        for at in 0..self.entries.len() {
            let Some(length) = self.likeness(&self.entries[at]).map(Likeness::length) else {
                continue;
            };
            let is_described = *bytes.get(start)? != UNDESCRIBED;
            self.entries[at].description = is_described.then_some(u32::try_from(start).ok()?);
            start += if is_described { length } else { 1 };
        }
        self.descriptions = bytes.to_vec();
        let has_shapes = self.likenesses.iter().all(|one| one.shape < self.shapes.len());
        (has_shapes && start == bytes.len()).then_some(())
    }
}

/// Applies the rule to described rows, during a rollback.
#[derive(Debug)]
pub(crate) struct Recogniser {
    later: LaterUpdates,
    is_cut_over: bool,
    /// What the end of each shape's table has shown.
    reuses: Vec<(usize, Reuse)>,
    compared: Option<Compared>,
}

/// The columns of a [`Likeness`] that can still be compared.
#[derive(Debug)]
struct Compared {
    table: String,
    described: Vec<String>,
    names: Vec<String>,
    /// Their positions in a description.
    positions: Vec<usize>,
    query: RowQuery,
}

impl Compared {
    fn new(table: &Table, likeness: &Likeness, later: &LaterUpdates) -> Self {
        // The application may have dropped or renamed a column.
        let others = likeness.others.iter().cloned().enumerate();
        let (positions, names): (Vec<usize>, Vec<String>) = others
            .filter(|(_, name)| table.column(name).is_some() && !later.has(&table.name, name))
            .unzip();
        Self {
            table: table.name.to_string(),
            described: likeness.others.clone(),
            query: RowQuery::new(table, &names),
            names,
            positions,
        }
    }
}

impl Recogniser {
    pub(crate) fn new(conn: &Connection, ledger: &Ledger) -> Result<Self, DbError> {
        Ok(Self {
            later: ledger.later_updates(conn)?,
            is_cut_over: ledger.way() == Some(Way::CutOver),
            reuses: Vec::new(),
            compared: None,
        })
    }

    /// Called before the rows of another block, or another transaction.
    pub fn forget_table_ends(&mut self) {
        self.reuses.clear();
        self.compared = None;
    }

    /// The signs of the row of an update, which is now at `key`. `None` if the entry has no description.
    pub fn read_signs(
        &mut self,
        conn: &Connection,
        table: &Table,
        (block, entry): (&Block, &Entry),
        key: &Key,
    ) -> Result<Option<Signs>, DbError> {
        let Some(likeness) = block.likeness(entry) else { return Ok(None) };
        let Some([kind, hashes @ ..]) = likeness.description(block, entry) else {
            return Ok(None);
        };
        self.compared
            .take_if(|last| last.table != table.name.as_str() || last.described != likeness.others);
        let Compared { names: others, positions, query, .. } =
            &*self.compared.get_or_insert_with(|| Compared::new(table, likeness, &self.later));
        let row = query.read(conn, key).doing(WHAT)?.unwrap_or_default();
        let then = positions.iter().filter_map(|at| hashes.as_chunks::<2>().0.get(*at));
        let changed = hash_cells(&row).zip(then).filter(|(now, then)| now != *then).count();
        let (is_common, is_cut_over) = (*kind == COMMON, self.is_cut_over);
        Ok(Some(Signs { changed, cells: others.len(), is_common, is_cut_over }))
    }

    /// Whether that row may be a new one.
    pub fn may_be_new(
        &mut self,
        conn: &Connection,
        table: &Table,
        (block, entry): (&Block, &Entry),
        key: &Key,
    ) -> Result<bool, DbError> {
        let signs = self.read_signs(conn, table, (block, entry), key)?;
        let (Some(signs), Some(likeness), Some(compared)) =
            (signs, block.likeness(entry), &self.compared)
        else {
            return Ok(false);
        };
        let reuses = &mut self.reuses;
        signs.may_be_new(table, key, || {
            if let Some((_, known)) = reuses.iter().find(|(shape, _)| *shape == entry.shape) {
                return Ok(*known);
            }
            let found = likeness.reuse(conn, table, &compared.names);
            found.inspect(|found| reuses.push((entry.shape, *found)))
        })
    }
}

impl Likeness {
    /// The bytes of a description.
    fn length(&self) -> usize {
        1 + 2 * self.others.len()
    }

    fn description<'b>(&self, block: &'b Block, entry: &Entry) -> Option<&'b [u8]> {
        block.descriptions.get(entry.description? as usize..)?.get(..self.length())
    }

    /// `SQLite` cannot have used an id again that is below a row which still has its `others`.
    fn reuse(&self, conn: &Connection, table: &Table, others: &[String]) -> Result<Reuse, DbError> {
        let Some((highest, _)) = self.last.first() else { return Ok(Reuse::NONE) };
        let id = &table.scan.terms[0].sql;
        let is_old = format!("{id} <= {highest}");
        let now = last_rows(conn, table, others, &is_old)?;
        if let Some((above, _)) = now.into_iter().find(|row| self.last.contains(row)) {
            return Ok(Reuse { above, is_certain: true });
        }
        let sql = format!(
            "SELECT {id} FROM main.{} WHERE {is_old} ORDER BY 1 DESC LIMIT 1 OFFSET {END_ROWS_MAX}",
            table.sql()
        );
        let above = conn.first(WHAT, &sql, [], |row| row.get(0))?.unwrap_or(i64::MIN);
        Ok(Reuse { above, is_certain: false })
    }
}

/// Shows the encoded `columns` of the row at each key that has one, with the key's number.
fn read_cells(
    conn: &Connection,
    table: &Table,
    columns: &[String],
    keys: &[&Key],
    see: &mut dyn FnMut(usize, &[u8]),
) -> Result<(), DbError> {
    let columns = columns.to_vec();
    let shape =
        Shape { table: SqlName::default(), verb: Verb::Update, columns, guards: Vec::new() };
    read_rows(conn, table, &shape, keys, see).doing(WHAT)
}

fn hash_cells(mut row: &[u8]) -> impl Iterator<Item = [u8; 2]> {
    std::iter::from_fn(move || {
        let before = row;
        take(&mut row)?;
        let [low, high, ..] = fingerprint(&before[..before.len() - row.len()]);
        Some([low, high])
    })
}

/// The rowid, or else 0, and a fingerprint of `columns` for the last rows that meet `condition`, from the end. A long
/// value counts by its length.
fn last_rows(
    conn: &Connection,
    table: &Table,
    columns: &[String],
    condition: &str,
) -> Result<Vec<(i64, Fingerprint)>, DbError> {
    let cells = columns.iter().take(db::COLUMNS_MAX - 1).map(|name| {
        format!("iif(octet_length({0}) > {VALUE_BYTES_MAX}, octet_length({0}), {0})", ident(name))
    });
    let sql = format!(
        "SELECT {}, {} FROM main.{} WHERE {condition} ORDER BY {} LIMIT {LAST_ROWS}",
        table.scan.terms[0].sql,
        list(cells),
        table.sql(),
        table.scan.sorted("", true)
    );
    let mut rows = Vec::new();
    db::scan(conn, (WHAT, &sql), [], &mut |row| {
        let rowid = values(row.get(0)).find_map(|value| value.as_i64().ok());
        rows.push((rowid.unwrap_or(0), fingerprint(row.span(&(1..row.len())))));
        Ok(true)
    })?;
    Ok(rows)
}
