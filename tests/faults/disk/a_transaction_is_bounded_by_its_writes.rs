//! Few rows can write much: large ones after small ones, and those with cascades or triggers.

use crate::common::tool::Folder;

#[test]
fn large_rows_after_small_ones_keep_the_wal_small() {
    for sql in
        ["ALTER TABLE t DROP n", "UPDATE t SET n = 'longer'", "CREATE TABLE u AS SELECT * FROM t"]
    {
        let folder = Folder::with_rows(5000);
        let fill = "ALTER TABLE t ADD n; UPDATE t SET a = hex(zeroblob(200000)) WHERE id > 4900";
        folder.conn().execute_batch(fill).unwrap();
        folder.write("m.sql", sql);

        let result = folder
            .shell("dotfill run m.sql --db t.db --wal-bytes-max 8MiB --json")
            .expect(0)
            .json();
        assert!(result["wal_bytes_max"].as_u64().unwrap() < 20 << 20, "{sql}: {result}");
    }
}

fn with_children() -> Folder {
    let folder = Folder::with_rows(150);
    let children = "CREATE TABLE child (parent INTEGER REFERENCES t ON DELETE CASCADE);
        CREATE INDEX child_parent ON child (parent); INSERT INTO child SELECT 7 FROM t, t AS other";
    folder.conn().execute_batch(children).unwrap();
    folder
}

#[test]
fn a_large_cascade_is_planned_and_keeps_to_an_explicit_limit() {
    let folder = with_children();
    folder.write("m.sql", "DELETE FROM t WHERE id = 7");
    let plan =
        folder.shell("dotfill plan m.sql --db t.db --json").expect(0).prints("22500 others").json();
    assert!(plan["lock_seconds"].as_f64() > Some(0.05), "{plan}");
    folder.shell("dotfill run m.sql --db t.db --max-lock 25ms").expect(6).says(&["cascades"]);
    assert_eq!(folder.number("SELECT count(*) FROM child"), 22500);

    for sql in ["DELETE FROM t WHERE id = 8", "DELETE FROM child; DELETE FROM t WHERE id = 7"] {
        folder.write("n.sql", sql);
        folder
            .shell("dotfill plan n.sql --db t.db --max-lock 25ms --deny blocks-writers")
            .expect(0);
    }
    folder.shell("dotfill run m.sql --db t.db").expect(0).says(&["22500 others"]);
    assert_eq!(folder.number("SELECT count(*) FROM child"), 0);
}

#[test]
fn a_slow_trigger_is_interrupted_at_an_explicit_limit() {
    let folder = with_children();
    let trigger = "CREATE TRIGGER slow AFTER UPDATE ON t WHEN new.id = 7
        BEGIN SELECT sum(a.rowid + b.rowid) FROM child AS a, child AS b; END";
    folder.conn().execute_batch(trigger).unwrap();
    folder.write("m.sql", "UPDATE t SET a = a || '!'");
    folder.shell("dotfill run m.sql --db t.db --max-lock 50ms").expect(6).says(&["--max-lock"]);

    folder.conn().execute_batch("DELETE FROM child").unwrap();
    folder.shell("dotfill run m.sql --db t.db").expect(0);
    assert_eq!(folder.number("SELECT count(*) FROM t WHERE a GLOB '*[^!]!'"), 150);
}

#[test]
fn a_statement_on_a_virtual_table_is_planned_by_its_rows() {
    let folder = Folder::with_rows(20000);
    let search = "CREATE VIRTUAL TABLE search USING fts5(a); INSERT INTO search SELECT a FROM t";
    folder.conn().execute_batch(search).unwrap();
    folder.write("m.sql", "DELETE FROM search WHERE rowid % 2");
    let plan = folder.shell("dotfill plan m.sql --db t.db --json").expect(0).json();
    assert!(plan["lock_seconds"].as_f64() > Some(0.05), "{plan}");
}
