//! The search for duplicates, divided into parts.

use dotfill_script::units::UniqueIndex;
use rusqlite::Connection;

use crate::db::Table;
use crate::job::btree::twin::Index;
use crate::lineage::index_types::StepId;

/// Each value is in two rows, so a bound is always a duplicate too.
const ROWS: &str = "WITH n(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n WHERE i < 99),
    m(i, k) AS (SELECT i, i * 7 % 50 FROM n)
    INSERT INTO t SELECT i, CASE k % 5 WHEN 0 THEN NULL WHEN 1 THEN iif(i < 50, k, k + 0.0)
        WHEN 2 THEN iif(i < 50, 'a', 'A') || k WHEN 3 THEN 'B' || k ELSE zeroblob(k) END, k FROM m";

#[test]
fn the_parts_together_find_each_duplicate_once() {
    for (options, terms, duplicates) in [
        ("", "(v)", 30),
        ("", "(v COLLATE NOCASE DESC, k)", 40),
        ("", "(k % 2, k)", 50),
        ("", "(v) WHERE k >= 25", 15),
        ("", "(json(iif(k < 5, '{', k))) WHERE k >= 5", 45),
        ("WITHOUT ROWID", "(v)", 30),
    ] {
        let conn = Connection::open_in_memory().expect("a database");
        let create = format!("CREATE TABLE t (id INTEGER PRIMARY KEY, v, k) {options}");
        conn.execute_batch(&format!("{create}; {ROWS}; CREATE INDEX i ON t {terms}")).expect(terms);
        let index = Index::of_table(&conn, "t").expect("an index").remove(0);
        conn.execute_batch(&index.twin("ours", "t").sql).expect("its twin");
        let unique = UniqueIndex {
            index: &index,
            table: &Table::read(&conn, "t").expect("a table"),
            stored_in: "t".to_owned(),
            ours: "ours".to_owned(),
            step: StepId::FIRST,
        };

        for (rows_min, is_divided) in [(7, true), (1000, false)] {
            let parts = unique.divide(&conn, rows_min).expect("parts");
            let found = parts.iter().map(|part| unique.search(&conn, part).expect(terms).len());
            assert_eq!((parts.len() > 1, found.sum()), (is_divided, duplicates), "{terms}");
        }
    }
}
