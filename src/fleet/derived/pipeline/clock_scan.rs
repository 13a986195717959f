//! Reads from pages which key numbers of a slice lack the clock row of a column. A query would step through the
//! clock rows of all other columns.

use std::cmp::Ordering;

use rusqlite::Connection;
use rusqlite::types::ValueRef;

use crate::db::crdt::crsqlite::numbers::KeySlice;
use crate::db::crdt::crsqlite::{CrTable, MANAGED_COLUMNS};
use crate::db::schema::Object;
use crate::db::{DbError, KeyKind, Sql, Table, record};
use crate::pages::{self, Format};

/// The name of the clock row that counts the lives of a row.
const LIFE: &[u8] = b"-1";

/// The two tables of cr-sqlite, whose records begin as expected.
pub(super) struct ClockScan {
    clock: String,
    pks: String,
    format: Format,
}

/// Both lists ascend.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Scanned {
    /// The key numbers of rows that exist, and have no such clock row.
    pub missing: Vec<i64>,
    pub deleted: Vec<i64>,
}

impl ClockScan {
    /// The clock table of `table` must be one whose pages [can be edited](crate::pages::Tree).
    pub fn of(conn: &Connection, table: &str) -> Result<Option<Self>, DbError> {
        let (clock, pks) = (CrTable::clock_name(table), CrTable::keys_name(table));
        let sql = "SELECT name FROM pragma_index_xinfo(?1, 'main') ORDER BY seqno LIMIT 3";
        let fields: Vec<String> =
            conn.all("read the clock table", sql, [&clock], |row| row.get(0))?;
        let numbers = Table::read_to_index(conn, &pks)?;
        let is_usual = fields == MANAGED_COLUMNS[..3]
            && numbers.key_kind == KeyKind::Integer
            && numbers.key[0].name == "__crsql_key";
        let format = Format::of(conn)?;
        Ok(is_usual.then_some(Self { clock, pks, format }))
    }

    /// Reads a slice in the open snapshot of `conn`. Returns `None` if a clock row has a value of another type than
    /// cr-sqlite writes.
    pub fn read(
        &self,
        conn: &Connection,
        column: &str,
        (after, through): KeySlice,
    ) -> Result<Option<Scanned>, DbError> {
        if column.as_bytes() == LIFE {
            return Ok(None);
        }
        let (keys, source) = (after + 1..=through, &mut pages::pages_of(conn)?);
        let (mut excluded, mut deleted, mut is_usual) = (Vec::new(), Vec::new(), true);
        let locate = &mut |divider: &[u8]| match record::values(divider).next() {
            Some(ValueRef::Integer(key)) if key <= after => Ordering::Less,
            Some(ValueRef::Integer(key)) if key > through => Ordering::Greater,
            _ => Ordering::Equal,
        };
        let visit = &mut |_, row: &[u8]| {
            let mut fields = record::values(row);
            match (fields.next(), fields.next()) {
                (Some(ValueRef::Integer(key)), _) if !keys.contains(&key) => {}
                (Some(ValueRef::Integer(key)), Some(ValueRef::Text(LIFE))) => match fields.next() {
                    Some(ValueRef::Integer(lives)) if lives % 2 == 0 => deleted.push(key),
                    Some(ValueRef::Integer(_)) => {}
                    _ => is_usual = false,
                },
                (Some(ValueRef::Integer(key)), Some(ValueRef::Text(name))) => {
                    excluded.extend((name == column.as_bytes()).then_some(key));
                }
                _ => is_usual = false,
            }
            Ok(())
        };
        let root = Object::existing(conn, &self.clock)?.root();
        pages::walk_around(source, self.format, root, locate, visit)?;
        if !is_usual {
            return Ok(None);
        }

        let mut missing = Vec::with_capacity(keys.size_hint().0);
        let root = Object::existing(conn, &self.pks)?.root();
        pages::walk(source, self.format, root, keys, &mut |key, _| {
            if excluded.binary_search(&key).is_err() && deleted.binary_search(&key).is_err() {
                missing.push(key);
            }
            Ok(())
        })?;
        Ok(Some(Scanned { missing, deleted }))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn replica(clock_fields: &str) -> Connection {
        let conn = Connection::open_in_memory().expect("a database");
        conn.execute_batch(&format!(
            "PRAGMA page_size = 512;
             CREATE TABLE t__crsql_pks (__crsql_key INTEGER PRIMARY KEY, id);
             CREATE TABLE t__crsql_clock ({clock_fields}, PRIMARY KEY (key, col_name)) WITHOUT ROWID; BEGIN"
        ))
        .expect("tables");
        conn
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]
        #[test]
        fn pages_and_a_query_find_the_same_keys(
            gaps in proptest::array::uniform4(1..40),
            (after, width) in (0..1100_i64, 1..700_i64),
        ) {
            let [numbered, filled, deleted, long] = gaps;
            let conn = replica("key, col_name, col_version, rest");
            conn.execute_batch(&format!(
                "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 1000)
                 INSERT INTO t__crsql_pks SELECT i, 'id' || i FROM n WHERE i % ({numbered} + 1);
                 INSERT INTO t__crsql_clock
                 SELECT rowid, column1, iif(column1 = '-1', rowid / {deleted}, 1), zeroblob(iif(rowid % {long}, 1, 700))
                 FROM t__crsql_pks, (VALUES ('-1'), ('c'), ('C'), ('cc'), ('z'))
                 WHERE CASE column1 WHEN '-1' THEN rowid % {deleted} = 0 WHEN 'c' THEN rowid % {filled} = 0 ELSE 1 END"
            )).expect("rows");
            let slice = (after, after + width);
            let select = |condition: &str| {
                let sql = format!(
                    "WITH dead AS (SELECT key FROM t__crsql_clock WHERE col_name = '-1' AND col_version % 2 = 0)
                     SELECT rowid FROM t__crsql_pks WHERE rowid > ?1 AND rowid <= ?2 AND {condition} ORDER BY rowid"
                );
                conn.all("", &sql, slice, |row| row.get(0)).expect("keys")
            };
            let expected = Scanned {
                missing: select("rowid NOT IN dead AND rowid NOT IN (SELECT key FROM t__crsql_clock WHERE col_name = 'c')"),
                deleted: select("rowid IN dead"),
            };
            let scan = ClockScan::of(&conn, "t").expect("an answer").expect("usual tables");
            prop_assert_eq!(scan.read(&conn, "c", slice).expect("pages"), Some(expected));
        }
    }

    #[test]
    fn other_fields_and_other_types_are_left_to_sqlite() {
        let conn = replica("key, col_name, rest, col_version");
        assert!(ClockScan::of(&conn, "t").expect("an answer").is_none());
        for row in ["1.5, 'c', 1", "1, x'63', 1", "1, '-1', '2'"] {
            let conn = replica("key, col_name, col_version");
            conn.execute_batch(&format!("INSERT INTO t__crsql_clock VALUES ({row})")).expect(row);
            let scan = ClockScan::of(&conn, "t").expect("an answer").expect("usual tables");
            assert_eq!(scan.read(&conn, "c", (0, 9)).expect("pages"), None, "{row}");
        }
    }
}
