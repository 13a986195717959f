//! Splits a table cheaply into balanced ranges, in the order of its own b-tree. Each range costs one seek and a short
//! walk. No values are loaded, and no snapshot is held between ranges. That works for every key that the b-tree may
//! have, whatever its distribution.
//!
//! A *position* is a row's key in that b-tree. A range is found by a *walk*, a query that steps over its rows. If the
//! key is an integer and the rows are *dense*, so that nearly every number is taken, a range can be *cut by arithmetic*
//! instead: by adding to the previous bound. A range is *light* if its values have at most 1 MiB or it has only one
//! row, and *heavy* otherwise.

mod examples;

use std::ops::RangeInclusive;

use crate::db::cells;
use crate::db::datum::unhex;
use rusqlite::types::ToSql;
use rusqlite::{Connection, Row, params_from_iter};

use super::quote::{chain, ident, list};
use super::{Affinity, Column, Datum, DbError, KeyKind, Sql, Table, encoded, hex};

/// A position in a table: one row's values of the *scan key*, the key by which the table's b-tree is ordered.
#[derive(Clone, Debug, PartialEq)]
pub struct Position(pub Vec<Datum>);

impl Position {
    /// Reads a position from the first columns of a row.
    pub fn from_row(row: &Row<'_>, terms: usize) -> rusqlite::Result<Self> {
        let mut values = Vec::with_capacity(terms);
        for i in 0..terms {
            values.push(row.get_ref(i)?.into());
        }
        Ok(Self(values))
    }

    /// The primary key of the row at this position, for messages. Returns the position itself if that is the key, or if
    /// there is no such row.
    pub fn key(&self, conn: &Connection, table: &Table) -> Result<Self, DbError> {
        if table.key_kind != KeyKind::Rowid {
            return Ok(self.clone());
        }
        let (keys, is_at) = (list(table.keys()), table.scan.is_at());
        let sql = format!("SELECT {keys} FROM {} WHERE {is_at}", table.sql());
        let found =
            conn.first("look up the key of a row", &sql, params_from_iter(&self.0), |row| {
                Self::from_row(row, table.key.len())
            })?;
        Ok(found.unwrap_or_else(|| self.clone()))
    }

    /// Decodes a position from the concatenated binary encodings of its values. Returns `None` for any other bytes.
    pub fn decode(mut bytes: &[u8]) -> Option<Self> {
        let mut values = Vec::new();
        while !bytes.is_empty() {
            let (value, rest) = Datum::decode(bytes)?;
            values.push(value);
            bytes = rest;
        }
        Some(Self(values))
    }

    /// As [`Self::decode`], but returns a position without values for invalid bytes.
    pub fn of_encoded(bytes: &[u8]) -> Self {
        Self::decode(bytes).unwrap_or(Self(Vec::new()))
    }

    /// Formats the position for a checkpoint: the encoded values, as hexadecimal digits.
    pub fn to_text(&self) -> String {
        hex(&encoded(&self.0))
    }

    /// Parses the result of [`Self::to_text`]. Returns `None` for any other text.
    pub fn from_text(text: &str) -> Option<Self> {
        Self::decode(&unhex(text)?).filter(|position| !position.0.is_empty())
    }
}

impl std::fmt::Display for Position {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let values: Vec<String> = self.0.iter().map(ToString::to_string).collect();
        f.write_str(&values.join(", "))
    }
}

/// A half-open range of rows: after `after` (or from the beginning), up to and including
/// `through`.
#[derive(Clone, Debug, PartialEq)]
pub struct Range {
    /// The position before the first row; `None` at the table's beginning.
    pub after: Option<Position>,
    /// The position of the last row. If the range has no upper bound, this position has no values.
    pub through: Position,
    /// The number of rows when the range was cut. The application may have inserted or deleted some since.
    pub rows: u64,
}

impl Range {
    /// The range of all rows after the position `after`, or the whole table if that is `None`.
    pub fn beyond(after: Option<Position>) -> Self {
        Self { after, through: Position(Vec::new()), rows: 0 }
    }

    /// Whether the range has no upper bound.
    pub fn is_open(&self) -> bool {
        self.through.0.is_empty()
    }

    /// The bounds of the range, as parameters for its SQL condition.
    pub fn parameters(&self) -> impl Iterator<Item = &dyn ToSql> {
        let after = self.after.iter().flat_map(|position| position.0.iter());
        after.chain(self.through.0.iter()).map(|value| value as &dyn ToSql)
    }

    /// The number of the first SQL parameter that the bounds of the range do not use.
    #[doc(hidden, alias = "internal")]
    pub fn next_parameter(&self) -> usize {
        self.parameters().count() + 1
    }

    /// Returns the range of all rows of `table`, which has `rows` rows. Returns `None` if the table is empty.
    #[doc(hidden, alias = "internal")]
    pub fn all_of(conn: &Connection, table: &Table, rows: u64) -> Result<Option<Self>, DbError> {
        Self { rows, ..Self::beyond(None) }.closed(conn, table)
    }

    /// Gives a range without an upper bound its current last row as that bound. Returns `None` if the range has no
    /// rows.
    fn closed(self, conn: &Connection, table: &Table) -> Result<Option<Self>, DbError> {
        let (sql, after) = (last_sql(table, &self), params_from_iter(self.parameters()));
        let last = conn.first("look for the last row", &sql, after, cells)?;
        Ok(last.map(|last| Self { through: Position(last), ..self }))
    }

    /// The rows of this range of `table` as ranges of one row each, in order.
    pub fn one_by_one(&self, conn: &Connection, table: &Table) -> Result<Vec<Self>, DbError> {
        let sql = table.select(&table.scan.columns(), Pick::Range(self));
        let mut after = self.after.clone();
        let bounds = params_from_iter(self.parameters());
        conn.all("list the keys of a range", &sql, bounds, |row| {
            let through = Position(cells(row)?);
            Ok(Self { after: after.replace(through.clone()), through, rows: 1 })
        })
    }

    /// Divides the range after its first `rows` rows; the first part has at least one row. The second result is the
    /// rest, or `None` if the rest is known to be empty.
    pub fn cut(
        self,
        conn: &Connection,
        table: &Table,
        rows: u64,
    ) -> Result<(Self, Option<Self>), DbError> {
        let rows = rows.max(1);
        let sql = cut_sql(table, &self);
        let parameters = self.parameters().chain(std::iter::once(&rows as &dyn ToSql));
        let found = conn.first("cut a range of rows", &sql, params_from_iter(parameters), cells)?;
        let Some(through) = found else {
            // The range now has fewer than `rows` rows. Lower its count, because a caller that keeps dividing a range
            // until it is small would otherwise never finish.
            return Ok((Self { rows: rows.min(self.rows), ..self }, None));
        };
        let (first, rest) = self.split_at(Position(through), rows);
        Ok((first, Some(rest)))
    }

    /// Divides the range after the position `through`. The first part has this number of `rows`.
    #[doc(hidden, alias = "internal")]
    pub fn split_at(self, through: Position, rows: u64) -> (Self, Self) {
        let left = self.rows.saturating_sub(rows);
        let rest = Self { after: Some(through.clone()), through: self.through, rows: left };
        (Self { after: self.after, through, rows: rows.min(self.rows) }, rest)
    }

    /// The range of the rows between two positions. Their number is unknown, so `rows` is 0.
    #[doc(hidden, alias = "internal")]
    pub fn between(after: Option<&Position>, through: &Position) -> Self {
        Self { after: after.cloned(), through: through.clone(), rows: 0 }
    }

    /// The rowids in the range, if its bounds are integers.
    #[doc(hidden, alias = "internal")]
    pub fn rowids(&self) -> Option<RangeInclusive<i64>> {
        let first = match self.after.as_ref().map(|after| &after.0[..]) {
            None => i64::MIN,
            Some([Datum::Integer(after)]) => after.checked_add(1)?,
            Some(_) => return None,
        };
        match self.through.0[..] {
            [] => Some(first..=i64::MAX),
            [Datum::Integer(last)] => Some(first..=last),
            _ => None,
        }
    }

    /// The bounds of the range, if each is one integer.
    #[doc(hidden, alias = "internal")]
    pub fn integers(&self) -> Option<(i64, i64)> {
        match (&self.after.as_ref()?.0[..], &self.through.0[..]) {
            ([Datum::Integer(after)], [Datum::Integer(through)]) => Some((*after, *through)),
            _ => None,
        }
    }

    /// Counts the rows that the range has now.
    #[doc(hidden, alias = "internal")]
    pub fn count(&self, conn: &Connection, table: &Table) -> Result<u64, DbError> {
        conn.value("count rows", &count_sql(table, self), params_from_iter(self.parameters()))
    }

    /// Estimates the total size of the values in the range, in bytes. `SQLite` finds it without reading texts and
    /// BLOBs.
    #[doc(hidden, alias = "internal")]
    pub fn bytes(&self, conn: &Connection, table: &Table) -> Result<u64, DbError> {
        let weigh = |column: &Column| {
            let name = ident(&column.name);
            match Affinity::of(&column.type_name, table.strict) {
                // Count 8 bytes for a number, because `octet_length` would convert it to text. Numbers sort before all
                // texts, so `< ''` detects them.
                Affinity::Integer | Affinity::Real => format!(
                    "total(CASE WHEN +{name} < '' COLLATE BINARY THEN 8 ELSE octet_length({name}) END)"
                ),
                _ => format!("total(octet_length({name}))"),
            }
        };
        let sum = chain(table.stored_columns().map(weigh), " + ");
        let sql = format!("SELECT CAST({sum} AS INTEGER) FROM {}", table.rows(self));
        conn.value("weigh a range of rows", &sql, params_from_iter(self.parameters()))
    }

    /// Extends this range by `next`, which must directly follow it.
    pub fn join(&mut self, next: Self) {
        self.through = next.through;
        self.rows += next.rows;
    }

    /// Executes a statement whose parameters are the bounds of the range. Returns how many rows it has changed.
    #[doc(hidden, alias = "internal")]
    pub fn run(&self, conn: &Connection, what: &str, sql: &str) -> Result<u64, DbError> {
        conn.run(what, sql, params_from_iter(self.parameters()))
    }
}

/// Selects the rows that an SQL statement works on: a range, or a single row.
#[derive(Clone, Copy, Debug)]
pub enum Pick<'p> {
    /// The rows of a range.
    Range(&'p Range),
    /// The row with this key.
    One(&'p [Datum]),
}

impl<'p> Pick<'p> {
    /// The parameters for the SQL condition that selects these rows.
    pub fn parameters(self) -> impl Iterator<Item = &'p dyn ToSql> {
        let (range, key) = match self {
            Self::Range(range) => (Some(range), &[][..]),
            Self::One(key) => (None, key),
        };
        let key = key.iter().map(|value| value as &dyn ToSql);
        range.into_iter().flat_map(Range::parameters).chain(key)
    }
}

/// The query for the position of the n-th row of a range. Its parameters are the range's bounds, and then n.
pub fn cut_sql(table: &Table, range: &Range) -> String {
    let positions = table.select(&table.scan.columns(), Pick::Range(range));
    format!("{positions} LIMIT 1 OFFSET ?{} - 1", range.next_parameter())
}

/// The query for the position of the last row of a range.
pub fn last_sql(table: &Table, range: &Range) -> String {
    let (columns, backwards) = (table.scan.columns(), table.scan.sorted("", true));
    format!("SELECT {columns} FROM {} ORDER BY {backwards} LIMIT 1", table.rows(range))
}

/// The lowest and the highest rowid, if the table has any.
fn rowid_bounds(conn: &Connection, table: &Table) -> Result<Option<(i64, i64)>, DbError> {
    if table.key_kind != KeyKind::Integer && table.scan.stable {
        return Ok(None);
    }
    let (rowid, table) = (&table.scan.terms[0].sql, table.sql());
    let sql = format!(
        "SELECT (SELECT min({rowid}) FROM {table}), (SELECT max({rowid}) FROM {table}) FROM {table} LIMIT 1"
    );
    conn.first("look for the first and the last row", &sql, [], |row| row.try_into())
}

impl Table {
    /// Whether the table, which has this number of `rows`, has no gaps between its rowids.
    #[doc(hidden, alias = "internal")]
    pub fn has_every_rowid(&self, conn: &Connection, rows: u64) -> Result<bool, DbError> {
        let span = rowid_bounds(conn, self)?.map(|(lowest, highest)| highest.abs_diff(lowest));
        Ok(span.and_then(|span| span.checked_add(1)) == Some(rows))
    }
}

pub fn count_sql(table: &Table, range: &Range) -> String {
    format!("SELECT count(*) FROM {}", table.rows(range))
}

/// Once a query has found that a range of an integer key is dense, this many further ranges are cut by arithmetic
/// alone. The number doubles with each further dense range, up to `STRIDES_MAX`.
const STRIDES: u32 = 15;
const STRIDES_MAX: u32 = 240;

/// A range is *light* if its values have at most this many bytes, or if it has only one row.
const LIGHT_BYTES: u64 = 1 << 20;
/// If a range with this many rows is light, its rows are of ordinary size, and the next ranges can have as many.
const ORDINARY_ROWS: u64 = 1024;
/// If a range had to shrink below [`ORDINARY_ROWS`] rows to become light, the size of every following range is
/// measured. Each of them starts with at least this many rows, so that ranges soon regain their usual length after a
/// single large row.
const HEAVY_ROWS_MIN: u64 = 64;

/// A callback that gets the range of all rows not cut yet, and the wanted number of rows. It may return the next range;
/// if it returns `None`, the splitter finds that range itself.
type CutFirst<'c> = &'c mut dyn FnMut(&Range, u64) -> Result<Option<Range>, DbError>;

/// A callback that returns the size of the rows in a range, or `None` if a query must measure them.
pub type Weigh<'w> = &'w (dyn Fn(&Connection, &Range) -> Result<Option<u64>, DbError> + Sync);

/// Cuts one table into ranges, up to the row that was the last one when the first range was cut. So the splitting
/// always ends, however fast other connections append rows.
///
/// A range is found by walking the b-tree, which touches its pages. Where the key is an integer
/// and nearly every number is taken, most ranges are cut by arithmetic instead: a range of `n`
/// numbers has at most `n` rows.
pub struct Splitter<'a> {
    table: &'a Table,
    rows: u64,
    /// The part of the table that has not been cut yet. It has no upper bound before the first cut.
    rest: Option<Range>,
    /// How many ranges may still be cut without a walk, and how many will be allowed after the next dense range.
    strides: (u32, u32),
    /// Whether the positions are integers that may be cut by arithmetic.
    may_stride: bool,
    /// While ranges are light, only one in every `weighs` ranges has its size measured. With 0, no range is measured.
    weighs: u32,
    weigh: Weigh<'a>,
    /// The number of light ranges since the last heavy one.
    light: u32,
    /// The limit on a range's rows that keeps it light. It is `u64::MAX` until a range has been too heavy.
    light_rows: u64,
}

impl<'a> Splitter<'a> {
    /// Cuts `table` into ranges of `rows` rows, beginning after `after`.
    pub fn new(table: &'a Table, rows: u64, after: Option<Position>) -> Self {
        let rest = Some(Range { rows: u64::MAX, ..Range::beyond(after) });
        let may_stride = table.key_kind == KeyKind::Integer;
        let (strides, light_rows) = ((0, STRIDES), u64::MAX);
        Self {
            table,
            rows,
            rest,
            strides,
            may_stride,
            weighs: 0,
            weigh: &|_, _| Ok(None),
            light: 0,
            light_rows,
        }
    }

    /// Allows cutting by arithmetic for a table whose primary key is not its rowid too, if its number of `rows` shows
    /// that the rowids have no gaps.
    #[doc(hidden, alias = "internal")]
    pub fn knowing_rows(self, conn: &Connection, rows: u64) -> Result<Self, DbError> {
        if self.table.key_kind != KeyKind::Rowid {
            return Ok(self);
        }
        Ok(Self { may_stride: self.table.has_every_rowid(conn, rows)?, ..self })
    }

    /// Allows cutting by arithmetic for any table in which nearly every rowid is taken. [`Range::rows`] is then only an
    /// estimate.
    #[doc(hidden, alias = "internal")]
    pub fn estimating_rows(self) -> Self {
        Self { may_stride: self.table.key_kind != KeyKind::WithoutRowid, ..self }
    }

    /// Makes ranges short enough to fit into memory, however large their rows are. Measuring a range visits each row,
    /// so after a light range the next `every - 1` are not measured. With 0, none is measured.
    pub fn weighing(self, every: u32) -> Self {
        Self { weighs: every, ..self }
    }

    /// Lets `weigh` measure the ranges for [`Self::weighing`].
    #[doc(hidden, alias = "internal")]
    pub fn measuring_by(self, weigh: Weigh<'a>) -> Self {
        Self { weigh, ..self }
    }

    /// Makes the ranges end at `position`, instead of at the table's last row.
    #[doc(hidden, alias = "internal")]
    pub fn through(self, position: Position) -> Self {
        Self { rest: self.rest.map(|rest| Range { through: position, ..rest }), ..self }
    }

    /// Cuts ranges of `rows` rows from now on.
    #[doc(hidden, alias = "internal")]
    pub fn resize(&mut self, rows: u64) {
        self.rows = rows;
    }

    /// Whether it is known that no range follows.
    pub fn is_done(&self) -> bool {
        self.rest.is_none()
    }

    /// The next range; `None` after the last row.
    pub fn next_range(&mut self, conn: &Connection) -> Result<Option<Range>, DbError> {
        self.next_range_by(conn, &mut |_, _| Ok(None))
    }

    /// Like [`Self::next_range`], but first lets the callback `cut` supply the range.
    #[doc(hidden, alias = "internal")]
    pub fn next_range_by(
        &mut self,
        conn: &Connection,
        cut: CutFirst<'_>,
    ) -> Result<Option<Range>, DbError> {
        let Some(mut rest) = self.rest.take() else { return Ok(None) };
        if rest.is_open() {
            let Some(closed) = rest.closed(conn, self.table)? else { return Ok(None) };
            rest = closed;
        }
        let mut range = match cut(&rest, self.rows)? {
            Some(range) => range,
            None => self.first_of(conn, rest.clone())?,
        };
        let is_weighed = self.light.checked_rem(self.weighs) == Some(0);
        self.light = self.light.wrapping_add(1);
        if is_weighed {
            range = self.lighten(conn, range)?;
        }
        if range.through != rest.through {
            self.rest = Some(Range { after: Some(range.through.clone()), ..rest });
        }
        Ok(Some(range).filter(|range| range.rows > 0))
    }

    /// Halves `range` until it is light, and learns from that how large the next ones may be.
    fn lighten(&mut self, conn: &Connection, mut range: Range) -> Result<Range, DbError> {
        let rows = range.rows;
        while range.rows > 1 {
            let measured = (self.weigh)(conn, &range)?;
            let bytes = measured.map_or_else(|| range.bytes(conn, self.table), Ok)?;
            let half = range.rows / 2;
            if bytes <= LIGHT_BYTES / 2 {
                self.light_rows = self.light_rows.saturating_mul(2);
            }
            if bytes <= LIGHT_BYTES {
                break;
            }
            range = range.cut(conn, self.table, half)?.0;
        }
        match range.rows {
            all if all == rows => {}
            ORDINARY_ROWS.. => self.light_rows = range.rows,
            few => self.light_rows = few.max(HEAVY_ROWS_MIN),
        }
        if self.light_rows < ORDINARY_ROWS {
            self.light = 0;
        }
        Ok(range)
    }

    fn first_of(&mut self, conn: &Connection, rest: Range) -> Result<Range, DbError> {
        let ((left, next), rows) = (self.strides, self.rows.min(self.light_rows));
        if let Some((after, last)) = rest.integers().filter(|_| left > 0)
            && let Some(through) = after.checked_add_unsigned(rows).filter(|rowid| *rowid < last)
        {
            self.strides.0 -= 1;
            return Ok(rest.split_at(Position(vec![Datum::Integer(through)]), rows).0);
        }
        let (mut range, more) = rest.cut(conn, self.table, rows)?;
        if more.is_none() {
            // The last range may have fewer rows than were asked for. Count them, because `--rows-per-second` relies on
            // that number.
            range.rows = range.count(conn, self.table)?;
        }
        // If at least 9 of 10 integers in the range are used as keys, the next ranges are cut by arithmetic.
        let numbers = range.integers().map(|(after, through)| through.abs_diff(after));
        let is_dense = self.may_stride
            && numbers
                .is_some_and(|rowids| range.rows.saturating_mul(10) >= rowids.saturating_mul(9));
        self.strides = if is_dense { (next, (2 * next).min(STRIDES_MAX)) } else { (0, STRIDES) };
        Ok(range)
    }
}

#[cfg(test)]
mod tests;
