//! Cheap balanced ranges of a table, in the order of its own b-tree: one seek and a short walk per
//! range, no values loaded, no snapshot held between ranges. Works for every key that the table's
//! b-tree may have, whatever its distribution.

use rusqlite::types::ToSql;
use rusqlite::{Connection, Row, params_from_iter};

use super::keys::RangeSql;
use super::quote::{ident, list};
use super::{Datum, DbError, KeyKind, ScanKey, Sql, Table, encoded, hex};

/// A place in the order of a table: the values of its scan key.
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

    /// The key of the row that stands here, which people know it by; the position itself where that
    /// is the key, or no row stands here.
    pub fn key(&self, conn: &Connection, table: &Table) -> Result<Self, DbError> {
        if table.key_kind != KeyKind::Rowid {
            return Ok(self.clone());
        }
        let keys = list(table.key.iter().map(|key| ident(&key.name)));
        let [term] = table.scan.terms.as_slice() else { return Ok(self.clone()) };
        let sql = format!("SELECT {keys} FROM {} WHERE {} = ?1", table.sql(), term.sql);
        let found =
            conn.first("look up the key of a row", &sql, params_from_iter(&self.0), |row| {
                Self::from_row(row, table.key.len())
            })?;
        Ok(found.unwrap_or_else(|| self.clone()))
    }

    /// Reads what `encoded` made of the values; `None` if it is something else.
    pub fn decode(mut bytes: &[u8]) -> Option<Self> {
        let mut values = Vec::new();
        while !bytes.is_empty() {
            let (value, rest) = Datum::decode(bytes)?;
            values.push(value);
            bytes = rest;
        }
        Some(Self(values))
    }

    /// The form kept in a checkpoint: the encoded values, as hexadecimal digits.
    pub fn to_text(&self) -> String {
        hex(&encoded(&self.0))
    }

    /// Reads what [`Self::to_text`] wrote; `None` if it is something else.
    pub fn from_text(text: &str) -> Option<Self> {
        let digits = (0..text.len()).step_by(2);
        let byte = |i: usize| u8::from_str_radix(text.get(i..i + 2)?, 16).ok();
        let bytes: Vec<u8> = digits.map(byte).collect::<Option<_>>()?;
        Self::decode(&bytes).filter(|position| !position.0.is_empty())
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
    /// The position of the last row; one without values if the range has no end.
    pub through: Position,
    /// Rows when the range was cut; others may come and go.
    pub rows: u64,
}

impl Range {
    /// Everything after a position.
    pub fn beyond(after: Option<Position>) -> Self {
        Self { after, through: Position(Vec::new()), rows: 0 }
    }

    /// Whether it has no end.
    pub fn is_open(&self) -> bool {
        self.through.0.is_empty()
    }

    /// The values for the parameters of `RangeSql::within`.
    pub fn parameters(&self) -> impl Iterator<Item = &dyn ToSql> {
        let after = self.after.iter().flat_map(|position| position.0.iter());
        after.chain(self.through.0.iter()).map(|value| value as &dyn ToSql)
    }

    /// Whether there is a lower bound.
    pub fn bounded(&self) -> bool {
        self.after.is_some()
    }

    /// The rows of this range of `table` as ranges of one row each, in order.
    pub fn one_by_one(&self, conn: &Connection, table: &Table) -> Result<Vec<Self>, DbError> {
        let range = RangeSql::new(&table.scan);
        let sql = range.select(&range.terms.join(", "), table, self.bounded());
        let mut after = self.after.clone();
        let bounds = params_from_iter(self.parameters());
        conn.all("list the keys of a range", &sql, bounds, |row| {
            let through = Position::from_row(row, range.terms.len())?;
            Ok(Self { after: after.replace(through.clone()), through, rows: 1 })
        })
    }

    /// Cuts off the first `rows` rows as they are now, at least one; the second range is the rest,
    /// where there may be one.
    pub fn cut(
        self,
        conn: &Connection,
        table: &Table,
        rows: u64,
    ) -> Result<(Self, Option<Self>), DbError> {
        let rows = rows.max(1);
        let sql = cut_sql(table, self.bounded());
        let parameters = self.parameters().chain(std::iter::once(&rows as &dyn ToSql));
        let found =
            conn.first("cut a range of rows", &sql, params_from_iter(parameters), |row| {
                Position::from_row(row, table.scan.terms.len())
            })?;
        let Some(through) = found else { return Ok((self, None)) };
        let left = self.rows.saturating_sub(rows);
        let rest = Self { after: Some(through.clone()), through: self.through, rows: left };
        Ok((Self { after: self.after, through, rows: rows.min(self.rows) }, Some(rest)))
    }

    /// What the rows weigh; their text and BLOBs are not read for that.
    fn bytes(&self, conn: &Connection, table: &Table) -> Result<u64, DbError> {
        let stored = table.columns.iter().filter(|column| !column.generated);
        let sums: Vec<String> =
            stored.map(|c| format!("total(octet_length({}))", ident(&c.name))).collect();
        let sql = format!(
            "SELECT CAST({} AS INTEGER) FROM {} WHERE {}",
            sums.join(" + "),
            table.sql(),
            RangeSql::new(&table.scan).within(self.bounded())
        );
        conn.value("weigh a range of rows", &sql, params_from_iter(self.parameters()))
    }

    /// Extends this range by the one that follows it.
    pub fn join(&mut self, next: Self) {
        self.through = next.through;
        self.rows += next.rows;
    }

    /// Executes a statement whose parameters are its bounds; returns how many rows were changed.
    pub(crate) fn run(&self, conn: &Connection, what: &str, sql: &str) -> Result<u64, DbError> {
        conn.run(what, sql, params_from_iter(self.parameters()))
    }
}

/// The rows that a statement is about.
#[derive(Clone, Copy, Debug)]
pub enum Pick<'p> {
    /// Those of a range.
    Range(&'p Range),
    /// The one with this key.
    One(&'p [Datum]),
}

impl<'p> Pick<'p> {
    /// The number of its kind, of five: all rows, those after a position, through one, between two, one row.
    pub(crate) fn place(self) -> usize {
        match self {
            Self::Range(range) => usize::from(range.bounded()) + 2 * usize::from(!range.is_open()),
            Self::One(_) => 4,
        }
    }

    /// The values for the parameters of its condition.
    pub fn parameters(self) -> impl Iterator<Item = &'p dyn ToSql> {
        let (range, key) = match self {
            Self::Range(range) => (Some(range), &[][..]),
            Self::One(key) => (None, key),
        };
        let key = key.iter().map(|value| value as &dyn ToSql);
        range.into_iter().flat_map(Range::parameters).chain(key)
    }
}

/// The position of the n-th row of a range, where more rows follow: parameters are its bounds, then
/// n.
fn cut_sql(table: &Table, bounded: bool) -> String {
    let range = RangeSql::new(&table.scan);
    format!(
        "SELECT {} FROM {} WHERE {} ORDER BY {} LIMIT 1 OFFSET ?{} - 1",
        range.terms.join(", "),
        table.sql(),
        range.within(bounded),
        range.order,
        range.next_parameter(bounded)
    )
}

/// Ranges of an integer key that are cut by arithmetic after one that was walked and found dense;
/// twice as many after each further one in a row, up to the most.
const STRIDES: u32 = 15;
const STRIDES_MAX: u32 = 240;

/// What the rows of a light range weigh at most, unless it has one.
const LIGHT_BYTES: u64 = 1 << 20;

/// Cuts one table into ranges.
///
/// A range is found by walking the b-tree, which touches its pages. Where the key is an integer
/// and nearly every number is taken, most ranges are cut by arithmetic instead: a range of `n`
/// numbers has at most `n` rows.
#[derive(Debug)]
pub struct Splitter<'a> {
    conn: &'a Connection,
    range: RangeSql,
    scan: ScanKey,
    table: String,
    rows: u64,
    after: Option<Position>,
    /// The last row that is cut, if there is one.
    end: Option<Position>,
    step: [String; 2],
    rest: [String; 2],
    left: [String; 2],
    /// Whether the key is one integer, ascending.
    integer: bool,
    /// The largest integer key when it was last looked at, and how many ranges may still be cut
    /// below it without a walk.
    strides: (i64, u32),
    /// How many there are after the next dense walk.
    strides_next: u32,
    /// The table, where its rows are weighed.
    weighed: Option<Table>,
}

impl<'a> Splitter<'a> {
    /// Cuts `table` into ranges of `rows` rows, beginning after `after`.
    pub fn new(conn: &'a Connection, table: &Table, rows: u64, after: Option<Position>) -> Self {
        let statements = [String::new(), String::new()];
        let mut splitter = Self {
            conn,
            range: RangeSql::new(&table.scan),
            scan: table.scan.clone(),
            table: table.sql(),
            rows,
            after,
            end: None,
            step: statements.clone(),
            rest: statements.clone(),
            left: statements,
            integer: table.key_kind == KeyKind::Integer,
            strides: (i64::MIN, 0),
            strides_next: STRIDES,
            weighed: None,
        };
        splitter.prepare();
        splitter
    }

    /// Cuts ranges that fit into memory, whatever their rows weigh. Looks at each row for that.
    pub fn light(self, table: &Table) -> Self {
        Self { weighed: Some(table.clone()), ..self }
    }

    /// Ends at the row that is the last one now: rows that are appended meanwhile are left out, so that
    /// there is an end however fast others insert.
    pub fn until_now(mut self) -> Result<Self, DbError> {
        let end = self.seek(&self.rest[0], &[])?;
        // Of an empty table nothing is left in any case.
        self.end = Some(end.unwrap_or_else(|| Position(vec![Datum::Null; self.scan.terms.len()])));
        self.prepare();
        Ok(self)
    }

    fn prepare(&mut self) {
        let Self { range, table, rows, .. } = self;
        let (terms, ends) = (range.terms.join(", "), self.end.is_some());
        let within = |bounded: bool| {
            if ends { range.within(bounded) } else { range.after(bounded).to_owned() }
        };
        let walk = |bounded: bool| {
            format!(
                "SELECT {terms} FROM {table} WHERE {} ORDER BY {} LIMIT 1 OFFSET {}",
                within(bounded),
                range.order,
                rows.saturating_sub(1)
            )
        };
        let backwards: Vec<String> = self
            .scan
            .terms
            .iter()
            .map(|t| format!("{}{}", t.sql, if t.descending { "" } else { " DESC" }))
            .collect();
        let backwards = backwards.join(", ");
        let last = |bounded: bool| {
            let within = within(bounded);
            format!("SELECT {terms} FROM {table} WHERE {within} ORDER BY {backwards} LIMIT 1")
        };
        let left = |bounded: bool| {
            let within = within(bounded);
            let some = format!("SELECT 1 FROM {table} WHERE {within} ORDER BY {}", range.order);
            format!("SELECT count(*) FROM ({some} LIMIT {rows})")
        };
        self.step = [walk(false), walk(true)];
        self.rest = [last(false), last(true)];
        self.left = [left(false), left(true)];
    }

    /// The next range; `None` after the last row.
    pub fn next_range(&mut self) -> Result<Option<Range>, DbError> {
        let Some(mut range) = self.cut_next()? else { return Ok(None) };
        if let Some(table) = &self.weighed {
            while range.rows > 1 && range.bytes(self.conn, table)? > LIGHT_BYTES {
                let half = range.rows / 2;
                (range, _) = range.cut(self.conn, table, half)?;
            }
            self.after = Some(range.through.clone());
        }
        Ok(Some(range))
    }

    fn cut_next(&mut self) -> Result<Option<Range>, DbError> {
        if let Some(range) = self.stride() {
            return Ok(Some(range));
        }
        let bounded = usize::from(self.after.is_some());
        let bounds = self.bounds(true);
        let found = match self.seek(&self.step[bounded], &bounds)? {
            Some(through) => Some((through, self.rows)),
            // Fewer rows are left. A rate limit is charged for what is said here, so they are counted.
            None => match self.seek(&self.rest[bounded], &bounds)? {
                Some(through) => Some((through, self.count_rest(bounded, &bounds)?)),
                None => None,
            },
        };
        let Some((through, rows)) = found else {
            return Ok(None);
        };
        let range = Range { after: self.after.replace(through.clone()), through, rows };
        self.look_for_strides(&range)?;
        Ok(Some(range))
    }

    /// The next range by arithmetic, if that is allowed.
    fn stride(&mut self) -> Option<Range> {
        let (last, left) = self.strides;
        let [Datum::Integer(at)] = self.after.as_ref()?.0.as_slice() else { return None };
        let through = at.checked_add_unsigned(self.rows)?;
        if left == 0 || through >= last {
            return None;
        }
        self.strides.1 -= 1;
        let through = Position(vec![Datum::Integer(through)]);
        Some(Range { after: self.after.replace(through.clone()), through, rows: self.rows })
    }

    /// After a walk: if at least 9 of 10 numbers were taken, the next ranges need none.
    fn look_for_strides(&mut self, walked: &Range) -> Result<(), DbError> {
        let Some(after) = walked.after.as_ref().filter(|_| self.integer) else { return Ok(()) };
        let ([Datum::Integer(from)], [Datum::Integer(to)]) =
            (after.0.as_slice(), walked.through.0.as_slice())
        else {
            return Ok(());
        };
        let dense = walked.rows.saturating_mul(10) >= to.abs_diff(*from).saturating_mul(9);
        if dense
            && *to >= self.strides.0
            && let Some(Position(last)) = self.seek(&self.rest[0], &self.bounds(false))?
            && let [Datum::Integer(last)] = last.as_slice()
        {
            self.strides.0 = *last;
        }
        (self.strides.1, self.strides_next) = if dense {
            (self.strides_next, (2 * self.strides_next).min(STRIDES_MAX))
        } else {
            (0, STRIDES)
        };
        Ok(())
    }

    /// The values for the parameters of a statement: the place that was reached, if it is `bounded`
    /// by that, and the end.
    fn bounds(&self, bounded: bool) -> Vec<Datum> {
        let after = self.after.iter().filter(|_| bounded);
        after.chain(&self.end).flat_map(|position| position.0.iter().cloned()).collect()
    }

    /// The rows that are left, of which there are fewer than a range has.
    fn count_rest(&self, bounded: usize, bounds: &[Datum]) -> Result<u64, DbError> {
        self.conn.value("count the last rows", &self.left[bounded], params_from_iter(bounds))
    }

    fn seek(&self, sql: &str, bounds: &[Datum]) -> Result<Option<Position>, DbError> {
        self.conn.first(
            "look for the end of a range of rows",
            sql,
            params_from_iter(bounds),
            |row| Position::from_row(row, self.scan.terms.len()),
        )
    }
}

#[cfg(test)]
mod tests;
