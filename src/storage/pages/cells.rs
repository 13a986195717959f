//! Reads some cells of each row in a range. It takes them from the pages where it can, because a query needs several times as long.

use rusqlite::{Connection, params_from_iter};

use super::{Format, obstacle, pages_of, walk};
use crate::db::quote::{ident, list};
use crate::db::record::RecordReader;
use crate::db::schema::Object;
use crate::db::{self, Datum, DbError, Doing, KeyKind, Pick, Position, Range, Sql, Table};

const WHAT: &str = "read the cells of rows";

/// Gets the key and the cells of a row, in the form of [`db::encode`].
type Visit<'v> = &'v mut dyn FnMut(&[u8]);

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
        let _snapshot = db::ensure_snapshot(conn)?;
        let rest = match &self.records {
            Some(records) => records.scan(conn, range, visit)?,
            None => Some(range.clone()),
        };
        let Some(rest) = rest else { return Ok(()) };
        let (sql, mut cells) = (self.table.select(&self.selected, Pick::Range(&rest)), Vec::new());
        db::scan_exact_values(conn, (WHAT, &sql), params_from_iter(rest.parameters()), &mut |row| {
            cells.clear();
            row.encode(0..row.width(), &mut cells)?;
            visit(&cells);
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
        let reader = RecordReader::new(conn, &table.name, &names)?.filter(|_| rowid.is_some());
        let Some(reader) = reader else { return Ok(None) };
        Ok(Some(Self {
            schema_version: conn.setting("schema_version")?,
            format: Format::of(conn)?,
            root: Object::existing(conn, &table.name)?.root(),
            reader,
        }))
    }

    /// Shows `visit` the first rows of `range`, and returns the rest that is left to a query. That begins with a row whose
    /// record lacks a column with a default, or is larger than a page: a query reads only the pages of the wanted cells.
    fn scan(
        &self,
        conn: &Connection,
        range: &Range,
        visit: Visit<'_>,
    ) -> Result<Option<Range>, DbError> {
        let is_current = conn.setting::<i64>("schema_version")? == self.schema_version;
        let Some(rowids) = range.rowids().filter(|_| is_current) else {
            return Ok(Some(range.clone()));
        };
        let (mut reader, mut cells) = (self.reader.clone(), Vec::new());
        let (mut last, mut has_stopped) = (None, false);
        let walked =
            walk(&mut pages_of(conn)?, self.format, self.root, rowids, &mut |rowid, record| {
                cells.clear();
                if record.len() > self.format.page_bytes
                    || reader.read(rowid, record, &mut cells).is_none()
                {
                    has_stopped = true;
                    return Err(rusqlite::Error::InvalidQuery).doing(WHAT);
                }
                last = Some(rowid);
                visit(&cells);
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
                }
            }
        }
    }
}
