//! Inserting many rows into a copy with one statement.

use dotfill_script::units::{Appends, RowBuffer};
use rusqlite::Connection;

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
