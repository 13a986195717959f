//! Reads some cells of each row in a range. It takes them from the pages where it can, because a query needs several times as long.

use rusqlite::types::ValueRef;
use rusqlite::{Connection, params_from_iter};

use super::{Format, obstacle, pages_of, walk};
use crate::db::quote::{ident, list};
use crate::db::record::RecordReader;
use crate::db::schema::Object;
use crate::db::{self, Datum, DbError, Doing, KeyKind, Pick, Position, Range, Sql, Table};

const WHAT: &str = "read the cells of rows";
/// The most rows of a range for which memory is reserved in advance.
const ROWS_EXPECTED_MAX: usize = 1 << 14;

/// Gets the key and the cells of a row, in the form of [`db::encode`].
type Visit<'v> = &'v mut dyn FnMut(&[u8]);

/// The hashes of one row. Each is a wrapping sum of [`hash_cell`], so a caller can exchange single cells in it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RowHash {
    pub key: u64,
    /// Covers the key and all columns.
    pub whole: u64,
    /// Covers the last columns: see [`CellScan::hash_rows`].
    pub tail: u64,
}

/// The hash of `value` at place `at` of a row. The key has the first places, and the columns of the scan follow.
#[expect(clippy::inline_always, reason = "its caller has just found the type of the value")]
#[inline(always)]
pub fn hash_cell(at: usize, value: ValueRef<'_>) -> u64 {
    db::hash_value(value, at as u64)
}

/// Receives the rows of a scan. A row that is begun and not ended will be sent again.
trait Receiver {
    fn begin_row(&mut self);
    fn add(&mut self, at: usize, value: ValueRef<'_>);
    fn end_row(&mut self);
}

struct Encoder<'v> {
    cells: Vec<u8>,
    visit: Visit<'v>,
}

impl Receiver for Encoder<'_> {
    fn begin_row(&mut self) {
        self.cells.clear();
    }

    #[inline]
    fn add(&mut self, _: usize, value: ValueRef<'_>) {
        db::encode(value, &mut self.cells);
    }

    fn end_row(&mut self) {
        (self.visit)(&self.cells);
    }
}

struct Hasher {
    key_width: usize,
    tail_start: usize,
    row: RowHash,
    rows: Vec<RowHash>,
}

impl Receiver for Hasher {
    #[inline]
    fn begin_row(&mut self) {
        self.row = RowHash::default();
    }

    #[expect(clippy::inline_always, reason = "its caller has just found the type of the value")]
    #[inline(always)]
    fn add(&mut self, at: usize, value: ValueRef<'_>) {
        let (hash, row) = (hash_cell(at, value), &mut self.row);
        row.whole = row.whole.wrapping_add(hash);
        if at < self.key_width {
            row.key = row.whole;
        } else if at >= self.tail_start {
            row.tail = row.tail.wrapping_add(hash);
        }
    }

    #[inline]
    fn end_row(&mut self) {
        self.rows.push(self.row);
    }
}

/// The same cells of every row of one table.
pub struct CellScan {
    table: Table,
    /// The key and the columns, as SQL.
    selected: String,
    /// `None` if only a query can read the cells.
    records: Option<Records>,
}

/// Where the cells are, for as long as the schema has this version.
struct Records {
    schema_version: i64,
    format: Format,
    root: u32,
    reader: RecordReader,
}

impl CellScan {
    /// Describes the key of `table`, followed by `columns`.
    pub fn new(conn: &Connection, table: &Table, columns: &[String]) -> Result<Self, DbError> {
        let _snapshot = db::ensure_snapshot(conn)?;
        let names = columns.iter().map(|name| ident(name));
        Ok(Self {
            table: table.clone(),
            selected: list([table.scan.columns()].into_iter().chain(names)),
            records: Records::find(conn, table, columns)?,
        })
    }

    /// Shows `visit` the rows of `range` in their order.
    pub fn scan(&self, conn: &Connection, range: &Range, visit: Visit<'_>) -> Result<(), DbError> {
        self.send(conn, range, &mut Encoder { cells: Vec::new(), visit })
    }

    /// Hashes the rows of `range` in their order. [`RowHash::tail`] covers the places from `tail_start` on.
    pub fn hash_rows(
        &self,
        conn: &Connection,
        range: &Range,
        tail_start: usize,
    ) -> Result<Vec<RowHash>, DbError> {
        let rows =
            Vec::with_capacity(usize::try_from(range.rows).unwrap_or(0).min(ROWS_EXPECTED_MAX));
        let key_width = self.table.scan.terms.len();
        let mut hasher = Hasher { key_width, tail_start, row: RowHash::default(), rows };
        self.send(conn, range, &mut hasher).map(|()| hasher.rows)
    }

    /// The sum of the hashes of `columns`, from place `first` on, in a row that was written before they were added.
    pub fn hash_absent(&self, first: usize, columns: &[String]) -> u64 {
        let hashes = columns.iter().zip(first..).map(|(name, at)| {
            let default = self.table.column(name).and_then(|column| column.default.as_deref());
            let value = db::value_in_older_rows(self.table.affinity_of(name), default);
            hash_cell(at, value.unwrap_or(Datum::Null).as_ref())
        });
        hashes.fold(0, u64::wrapping_add)
    }

    fn send(
        &self,
        conn: &Connection,
        range: &Range,
        to: &mut impl Receiver,
    ) -> Result<(), DbError> {
        let _snapshot = db::ensure_snapshot(conn)?;
        let rest = match &self.records {
            Some(records) => records.send(conn, range, to)?,
            None => Some(range.clone()),
        };
        let Some(rest) = rest else { return Ok(()) };
        let sql = self.table.select(&self.selected, Pick::Range(&rest));
        db::scan_exact_values(conn, (WHAT, &sql), params_from_iter(rest.parameters()), &mut |row| {
            to.begin_row();
            for at in 0..row.width() {
                to.add(at, row.get(at)?);
            }
            to.end_row();
            Ok(true)
        })
    }
}

impl Records {
    fn find(conn: &Connection, table: &Table, columns: &[String]) -> Result<Option<Self>, DbError> {
        if table.key_kind == KeyKind::WithoutRowid
            || obstacle(conn)?.is_some()
            || db::is_utf16(conn)?
        {
            return Ok(None);
        }
        let rowid = db::ROWID.into_iter().find(|name| table.column(name).is_none());
        let names: Vec<&str> =
            rowid.into_iter().chain(columns.iter().map(String::as_str)).collect();
        let reader =
            RecordReader::with_defaults(conn, &table.name, &names, db::value_in_older_rows)?;
        let Some(reader) = reader.filter(|_| rowid.is_some()) else { return Ok(None) };
        Ok(Some(Self {
            schema_version: conn.setting("schema_version")?,
            format: Format::of(conn)?,
            root: Object::existing(conn, &table.name)?.root(),
            reader,
        }))
    }

    /// Sends the first rows of `range`, and returns the rest that is left to a query. That begins with a row whose record
    /// cannot be decoded, or is larger than a page: a query reads only the pages of the wanted cells.
    fn send(
        &self,
        conn: &Connection,
        range: &Range,
        to: &mut impl Receiver,
    ) -> Result<Option<Range>, DbError> {
        let is_current = conn.setting::<i64>("schema_version")? == self.schema_version;
        let Some(rowids) = range.rowids().filter(|_| is_current) else {
            return Ok(Some(range.clone()));
        };
        let mut reader = self.reader.clone();
        let (mut last, mut has_stopped) = (None, false);
        let walked =
            walk(&mut pages_of(conn)?, self.format, self.root, rowids, &mut |rowid, record| {
                to.begin_row();
                if record.len() > self.format.page_bytes
                    || reader.visit(rowid, record, |at, value| to.add(at, value)).is_none()
                {
                    has_stopped = true;
                    return Err(rusqlite::Error::InvalidQuery).doing(WHAT);
                }
                last = Some(rowid);
                to.end_row();
                Ok(())
            });
        if !has_stopped {
            return walked.map(|()| None);
        }
        let after = last.map(|rowid| Position(vec![Datum::Integer(rowid)]));
        Ok(Some(Range { after: after.or_else(|| range.after.clone()), ..range.clone() }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_and_queries_give_the_same_cells() {
        let rows = "WITH n(i) AS (SELECT -300 UNION ALL SELECT i + 1 FROM n WHERE i < 600)
            INSERT INTO t (k, r, x) SELECT i, i / 2.0, CASE i % 4 WHEN 0 THEN 'é' || i WHEN 1 THEN zeroblob(i) WHEN 2 THEN i END FROM n";
        for (key, options, later) in [
            ("INTEGER PRIMARY KEY", "", ""),
            ("INT", "", "UPDATE t SET x = zeroblob(9000) WHERE k = 77"),
            ("INTEGER PRIMARY KEY", "", "UPDATE t SET d = 1 WHERE k < 50"),
            ("INTEGER PRIMARY KEY", "", "UPDATE t SET d = 1"),
            ("INTEGER PRIMARY KEY", "WITHOUT ROWID", ""),
        ] {
            let conn = db::open_in_memory().expect("a database");
            conn.execute_batch(&format!(
                "CREATE TABLE t (k {key}, r REAL, x) {options}; {rows};
                 ALTER TABLE t ADD e; ALTER TABLE t ADD d DEFAULT 7; {later}"
            ))
            .expect("a table");
            let table = Table::read_to_index(&conn, "t").expect("a table");
            let at = |rowid| Position(vec![Datum::Integer(rowid)]);
            let ranges = [
                Range::beyond(None),
                Range::beyond(Some(at(i64::MAX))),
                Range { after: Some(at(20)), through: at(500), rows: 0 },
            ];
            for columns in [&["x", "k", "r", "e"][..], &["r", "d"]] {
                let columns: Vec<String> = columns.iter().map(ToString::to_string).collect();
                let scan = CellScan::new(&conn, &table, &columns).expect("a scan");
                assert_eq!(scan.records.is_some(), options.is_empty());
                for range in &ranges {
                    let sql = table.select(&scan.selected, Pick::Range(range));
                    let encode = |row: &rusqlite::Row<'_>| Ok(db::encoded(&db::cells(row)?));
                    let expected =
                        conn.all(WHAT, &sql, params_from_iter(range.parameters()), encode);
                    let mut found = Vec::new();
                    scan.scan(&conn, range, &mut |cells| found.push(cells.to_vec())).expect("rows");
                    assert_eq!(found, expected.expect("rows"), "{key} {later} {columns:?}");

                    let hash = |cells: &Vec<u8>| {
                        let values = db::decode_all(cells).enumerate();
                        let hashes: Vec<u64> =
                            values.map(|(at, value)| hash_cell(at, value)).collect();
                        let sum = |first: usize| {
                            hashes[first..].iter().copied().fold(0, u64::wrapping_add)
                        };
                        RowHash { key: hashes[0], whole: sum(0), tail: sum(2) }
                    };
                    let hashes = scan.hash_rows(&conn, range, 2).expect("hashes");
                    assert_eq!(hashes, found.iter().map(hash).collect::<Vec<_>>());
                }
            }
        }
    }
}
