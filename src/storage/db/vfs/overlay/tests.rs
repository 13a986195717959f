use rusqlite::config::DbConfig;

use super::*;
use crate::db::{self, Access, Datum};

const SCHEMA: &str = "CREATE TABLE t (k TEXT UNIQUE, n, body); CREATE INDEX i ON t (n DESC);";
const FILL: &str = "WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c WHERE i < 5000)
    INSERT INTO t SELECT 'é' || (i * 7919 % 5003), i, printf('%.*c', iif(i % 500, 500, 70000), 'x') FROM c";
const CHANGE: &str =
    "UPDATE t SET body = body || k, n = -n WHERE n > 300; DELETE FROM t WHERE n < -4000";

/// Where the last commits are when the snapshot begins.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Wal {
    Uncopied,
    PartlyCopied,
    Copied,
}

struct Fixture {
    live: Connection,
    overlay: Overlay,
    conn: Connection,
    /// The rows of the snapshot, and those after [`CHANGE`].
    before: Vec<Vec<Datum>>,
    after: Vec<Vec<Datum>>,
    _folder: tempfile::TempDir,
}

fn run(conn: &Connection, sql: &str) {
    conn.execute_batch(sql).expect(sql);
}

fn rows(conn: &Connection) -> Vec<Vec<Datum>> {
    assert_eq!(conn.value::<String>("", "PRAGMA integrity_check(t)", []).expect("a check"), "ok");
    conn.all("", "SELECT rowid, * FROM t ORDER BY n", [], db::cells).expect("rows")
}

/// Whether no snapshot has kept a checkpoint from completing.
fn checkpoint(conn: &Connection) -> bool {
    let pages = |row: &rusqlite::Row<'_>| Ok(row.get::<_, i64>(1)? == row.get::<_, i64>(2)?);
    conn.query_row("PRAGMA wal_checkpoint", [], pages).expect("a checkpoint")
}

fn fixture(settings: &str, wal: Wal) -> Fixture {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("t.db");
    let live = Connection::open(&path).expect("a database");
    let is_legacy = settings.contains("legacy");
    live.set_db_config(DbConfig::SQLITE_DBCONFIG_LEGACY_FILE_FORMAT, is_legacy).expect("a format");
    run(&live, settings);
    run(
        &live,
        "PRAGMA synchronous = OFF; PRAGMA journal_mode = WAL; PRAGMA wal_autocheckpoint = 0",
    );
    run(&live, SCHEMA);
    let (overlay, conn) = Overlay::open(&live).expect(settings);
    run(&conn, SCHEMA);
    run(&live, FILL);
    let reader = db::open(&path, Access::Read).expect("a reader");
    run(&reader, if wal == Wal::Copied { "BEGIN" } else { "BEGIN; SELECT 1 FROM t LIMIT 0" });
    run(&live, "UPDATE t SET body = n WHERE n % 70 = 0");
    assert!(wal == Wal::Uncopied || checkpoint(&live) == (wal == Wal::Copied));
    run(&reader, "COMMIT");
    let before = rows(&live);
    run(&live, "BEGIN IMMEDIATE");
    let snapshot = Snapshot::begin(reader).expect("a snapshot");
    run(&live, CHANGE);
    let after = rows(&live);
    run(&live, "UPDATE t SET body = 'later'; COMMIT");
    assert!(!checkpoint(&live));
    overlay
        .attach(&conn, snapshot, db::size::trees_of(&conn, "t").expect("trees"))
        .expect(settings);
    run(&conn, "PRAGMA cache_size = 10; PRAGMA journal_mode = DELETE");
    Fixture { live, overlay, conn, before, after, _folder: folder }
}

#[test]
#[ignore = "slow"]
fn it_has_the_rows_of_the_snapshot_and_only_its_own_changes() {
    for settings in [
        "PRAGMA page_size = 512; PRAGMA auto_vacuum = FULL",
        "PRAGMA page_size = 65536; PRAGMA encoding = 'UTF-16be'",
        "-- legacy",
    ] {
        for wal in [Wal::Uncopied, Wal::PartlyCopied, Wal::Copied] {
            let Fixture { live, overlay, conn, before, after, .. } = &fixture(settings, wal);
            let of_live = rows(live);
            assert!(rows(conn) == *before, "{settings}: {wal:?}");
            run(conn, &format!("BEGIN; {CHANGE}"));
            assert!(rows(conn) == *after, "{settings}: {wal:?}");
            overlay.detach().expect("a copy");
            assert!(checkpoint(live) && rows(live) == of_live);
            assert!(rows(conn) == *after, "{settings}: {wal:?}");
            run(conn, "ROLLBACK");
            assert!(rows(conn) == *before, "{settings}: {wal:?}");
        }
    }
}

#[test]
fn reading_writes_nothing_and_a_failed_copy_gives_no_rows() {
    let Fixture { live, overlay, conn, before, .. } = &fixture("", Wal::Copied);
    overlay.limit(0);
    assert!(rows(conn) == *before);
    let full = overlay.detach().expect_err("no room").to_string();
    assert!(full.contains("full"), "{full}");
    assert!(checkpoint(live));
    assert!(conn.all("", "SELECT * FROM t", [], db::cells).is_err());
}

#[test]
fn the_pieces_of_a_table_are_valid_and_have_each_row_once() {
    let read = |conn: &Connection| {
        let sql = "SELECT rowid, k, length(body) FROM t NOT INDEXED";
        conn.all("", sql, [], db::cells).expect("rows")
    };
    for settings in ["PRAGMA page_size = 512", "PRAGMA page_size = 65536"] {
        let Fixture { overlay, conn, .. } = &fixture(settings, Wal::PartlyCopied);
        let sql = "SELECT rootpage FROM sqlite_schema WHERE name = 't'";
        let root = conn.value("", sql, []).expect("a root");
        let rows_of = |piece: &Piece| {
            let fork = overlay.fork(1 << 20);
            fork.restrict(root, piece).expect("a piece");
            let conn = fork.connect().expect("a connection");
            let problems = "SELECT 1 FROM pragma_quick_check('t') WHERE quick_check LIKE '%page%'";
            assert!(!conn.has("", problems, []).expect("a check"), "{settings}: {piece:?}");
            read(&conn)
        };

        assert!(rows_of(&Piece::Empty).is_empty());
        for wanted in [2, 7, 150] {
            let pieces = overlay.divide(root, wanted).expect("pieces");
            let rows: Vec<_> = pieces.iter().flat_map(rows_of).collect();
            assert!(pieces.len() > 1 && rows == read(conn), "{settings}: {wanted}");
        }
    }
}
