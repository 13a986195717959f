//! The records in which pages store the rows' fingerprints.

use dotfill_script::units::Fingerprints;
use rusqlite::Connection;
use rusqlite::types::ValueRef;

use crate::db::Sql;
use crate::db::encode;
use crate::pages::{self, Format, Keys, Packer};

#[test]
fn sqlite_reads_the_stored_form_as_its_values() {
    let folder = tempfile::tempdir().expect("a folder");
    let conn = Connection::open(folder.path().join("a.db")).expect("a database");
    conn.execute_batch(
        "PRAGMA journal_mode = WAL; CREATE TABLE _dotfill_changes (was_plain);
         CREATE TABLE _dotfill_prints (k1 INTEGER PRIMARY KEY, whole, written); BEGIN IMMEDIATE",
    )
    .expect("tables");
    let highest = (1 << 40) - 1;
    let expected = vec![
        (i64::MIN, 0, None),
        (-1, 1, Some(0)),
        (0, highest, Some(1 << 39)),
        (300, 1 << 31, None),
        (i64::MAX, 0x01_0203_0405, Some(highest)),
    ];

    let mut packer = Packer::new(Format::of(&conn).expect("a format"), Keys::Rowids);
    for (rowid, whole, written) in &expected {
        let mut record = Vec::new();
        for value in [Some(*rowid), Some(*whole), *written] {
            encode(value.map_or(ValueRef::Null, ValueRef::Integer), &mut record);
        }
        Fingerprints::with_stored_form(&record, |rowid, bytes| packer.push(rowid, bytes));
    }
    pages::place(&conn, &[("_dotfill_prints", &[&packer.finish()])]).expect("placed pages");

    let sql = "SELECT * FROM _dotfill_prints";
    let stored: Vec<(i64, i64, Option<i64>)> =
        conn.all("", sql, [], |row| row.try_into()).expect("rows");
    assert_eq!(stored, expected);
    assert_eq!(conn.setting::<String>("integrity_check").expect("a verdict"), "ok");
}
