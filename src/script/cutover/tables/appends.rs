//! Appends rows to a copy, or to the table of its fingerprints.
//!
//! `SQLite` searches the table for each rowid that it is given, but not for one that it assigns. So a rowid that follows the
//! highest one is left to `SQLite`, which assigns that number to a table without `AUTOINCREMENT`.

use rusqlite::Connection;
use rusqlite::types::ValueRef;

use super::rows;
use crate::db::{self, Inserts};

#[derive(Clone, Debug)]
pub(crate) struct Appends {
    inserts: Inserts,
    /// The query for the highest rowid.
    highest: Option<String>,
}

impl Appends {
    /// `insert` is the text before `VALUES`. `rowid` names the table and its first column, if that is its rowid.
    pub fn new(insert: &str, columns: usize, rowid: Option<(&str, &str)>) -> Self {
        let highest = rowid.map(|(table, rowid)| format!("SELECT max({rowid}) FROM {table}"));
        Self { inserts: rows::inserts(insert, columns), highest }
    }

    pub fn run<'r>(
        &self,
        conn: &Connection,
        mut rows: impl Iterator<Item = &'r [u8]> + Clone,
    ) -> rusqlite::Result<()> {
        let (count, mut rest) = (rows.clone().count(), &[][..]);
        let mut highest: Option<i64> = match self.highest.as_ref().filter(|_| count > 1) {
            Some(sql) => conn.prepare_cached(sql)?.query_row([], |row| row.get(0))?,
            None => None,
        };
        let values = std::iter::from_fn(|| {
            let is_first = rest.is_empty();
            let (value, after) = db::decode(if is_first { rows.next()? } else { rest })?;
            rest = after;
            if is_first && let (Some(before), ValueRef::Integer(id)) = (highest.take(), value) {
                highest = Some(before.max(id));
                if id > 1 && id - 1 == before {
                    return Some(ValueRef::Null);
                }
            }
            Some(value)
        });
        self.inserts.run(conn, count, values)
    }
}

#[cfg(test)]
mod tests {
    use super::rows::RowBuffer;
    use super::*;

    #[test]
    fn each_row_keeps_its_rowid_and_its_values() {
        let conn = Connection::open_in_memory().expect("a database");
        conn.execute_batch("CREATE TABLE t (a, b, c)").expect("a table");
        let appends = Appends::new("INSERT INTO t (rowid, a, b, c)", 4, Some(("t", "rowid")));
        let mut all = RowBuffer::default();
        let gaps = (4..300).filter(|id| id % 7 != 0 && !(50..53).contains(id));
        for ids in [
            vec![-9, -8],
            (-7..4).collect(),
            gaps.collect(),
            vec![50, 51, 300, 52, 301],
            vec![i64::MAX - 1, i64::MAX, 302, 303],
        ] {
            let mut rows = RowBuffer::default();
            let sql = "SELECT value, substr('é', value % 3), zeroblob(value % 2), nullif(value % 5, 0) / 2.0 FROM json_each(?1)";
            rows.read(&conn, sql, [format!("{ids:?}")]).expect("rows");
            appends.run(&conn, rows.iter()).expect("inserts");
            rows.iter().for_each(|row| all.push(row));
        }
        let mut stored = RowBuffer::default();
        stored.read(&conn, "SELECT rowid, * FROM t", []).expect("rows");
        assert_eq!(stored.sorted(), all.sorted());
    }
}
