//! Appends rows to a copy.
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
    /// The same without the rowid, which is a sixth faster than a NULL in its place.
    consecutive: Option<Inserts>,
    /// The query for the highest rowid.
    highest: Option<String>,
}

impl Appends {
    /// `verb` is the text before `INTO`. If the table `has_rowid`, that is the first of `columns`.
    pub fn new(verb: &str, table: &str, columns: &[String], has_rowid: bool) -> Self {
        let inserts = |columns: &[String]| {
            rows::inserts(&format!("{verb} INTO {table} ({})", columns.join(", ")), columns.len())
        };
        Self {
            inserts: inserts(columns),
            consecutive: (has_rowid && columns.len() > 1).then(|| inserts(&columns[1..])),
            highest: has_rowid.then(|| format!("SELECT max({}) FROM {table}", columns[0])),
        }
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
        let continues_without_gap = |highest: i64| {
            let next = |before, row| rows::first_integer(row).filter(|id| follows(*id, before));
            rows.clone().try_fold(highest, next).is_some()
        };
        let consecutive =
            self.consecutive.as_ref().filter(|_| highest.is_some_and(continues_without_gap));

        let values = std::iter::from_fn(|| {
            let mut value;
            if rest.is_empty() {
                (value, rest) = db::decode(rows.next()?)?;
                if consecutive.is_none() {
                    return Some(omit_if_assigned(value, &mut highest));
                }
            }
            (value, rest) = db::decode(rest)?;
            Some(value)
        });
        consecutive.unwrap_or(&self.inserts).run(conn, count, values)
    }
}

/// Whether `SQLite` assigns `id` in a table with that `highest` rowid.
fn follows(id: i64, highest: i64) -> bool {
    id > 1 && id - 1 == highest
}

/// NULL in place of a `rowid` that `SQLite` would assign. Keeps `highest` current while it is known.
fn omit_if_assigned<'v>(rowid: ValueRef<'v>, highest: &mut Option<i64>) -> ValueRef<'v> {
    let (Some(before), ValueRef::Integer(id)) = (highest.take(), rowid) else { return rowid };
    *highest = Some(before.max(id));
    if follows(id, before) { ValueRef::Null } else { rowid }
}

#[cfg(test)]
mod tests {
    use super::rows::RowBuffer;
    use super::*;

    #[test]
    fn each_row_keeps_its_rowid_and_its_values() {
        let conn = Connection::open_in_memory().expect("a database");
        conn.execute_batch("CREATE TABLE t (id INTEGER PRIMARY KEY DEFAULT 7, a, b, c)")
            .expect("a table");
        let appends = Appends::new("INSERT", "t", &["id", "a", "b", "c"].map(String::from), true);
        let mut all = RowBuffer::default();
        let gaps = (4..300).filter(|id| id % 7 != 0 && !(50..53).contains(id));
        for ids in [
            vec![-9, -8],
            (-7..4).collect(),
            gaps.collect(),
            vec![50, 51, 300, 52, 301],
            (302..600).collect(),
            (601..700).collect(),
            vec![i64::MAX - 1, i64::MAX, 700, 701],
        ] {
            let mut rows = RowBuffer::default();
            let sql = "SELECT value, substr('é', value % 3), zeroblob(value % 2), nullif(value % 5, 0) / 2.0 FROM json_each(?1)";
            rows.read(&conn, sql, [format!("{ids:?}")]).expect("rows");
            appends.run(&conn, rows.iter()).expect("inserts");
            rows.iter().for_each(|row| all.push(row));
        }
        let mut stored = RowBuffer::default();
        stored.read(&conn, "SELECT * FROM t", []).expect("rows");
        assert_eq!(stored.sorted(), all.sorted());
    }
}
