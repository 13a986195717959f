//! A power cut during a SQL file. One run is recorded with its data. A cut keeps what was synced, and of each later
//! write any of its sectors. The database must then be sound, and the same command must end as the file does in one go.

use std::collections::{BTreeMap, HashSet};
use std::fs;
use std::path::Path;

use dotfill::internal::engine::{self, RunOptions};
use dotfill::internal::monitor::Quiet;
use dotfill::migration::Migration;
use rusqlite::Connection;

use crate::common::row_lines;
use crate::power_cut::{Kept, after_cut};
use crate::shim::record;
use crate::template::words;

const SCHEMA: &str = "PRAGMA page_size = 1024; PRAGMA journal_mode = WAL;
    CREATE TABLE t (id INTEGER PRIMARY KEY, a TEXT, b); CREATE UNIQUE INDEX t_a ON t (a); CREATE TABLE child (t REFERENCES t);
    WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 100) INSERT INTO t SELECT x, printf('%050d', x), x FROM c;
    INSERT INTO child VALUES (1), (70)";

/// Enough rows to be stored as edits of pages, in a file with pointer maps.
const LARGE: &str = "PRAGMA page_size = 1024; PRAGMA auto_vacuum = INCREMENTAL; PRAGMA journal_mode = WAL;
    CREATE TABLE t (id INTEGER PRIMARY KEY, b) WITHOUT ROWID;
    WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 4500) INSERT INTO t SELECT x, x FROM c";

/// The application's schema and rows, once the database has proved sound.
fn contents(db: &Path) -> BTreeMap<String, String> {
    let client = Connection::open(db).unwrap();
    let rows = |sql: &str| row_lines(&client, sql).join("\n");
    assert_eq!(rows("PRAGMA integrity_check"), rows("SELECT 'ok'"));
    assert_eq!(rows("PRAGMA foreign_key_check"), "");
    let own = "FROM sqlite_schema WHERE name NOT GLOB '*_dotfill*'";
    // The inner tables of a search index depend on how it was built.
    let tables = format!("SELECT name {own} AND type = 'table' AND name NOT GLOB 'search_*'");
    let mut tables = client.prepare(&tables).unwrap();
    let tables = tables.query_map([], |row| row.get::<_, String>(0)).unwrap().map(Result::unwrap);
    let mut found: BTreeMap<_, _> =
        tables.map(|name| (name.clone(), rows(&format!("SELECT * FROM {name}")))).collect();
    found.insert("schema".to_owned(), rows(&format!("SELECT name, tbl_name {own} ORDER BY 1")));
    found
}

/// How a file runs. Except in batches, the application must find everything as before the file or as after it.
#[derive(Clone, Copy, PartialEq)]
enum Way {
    /// With `--in-place`.
    InPlace,
    /// A fill of the file's own column, or a purge, without a flag.
    Batches,
    CutOver,
    /// With `--reversible`. A rollback after the switch must restore everything.
    Reversible,
}

#[track_caller]
fn check(sql: &str, way: Way) {
    check_on((SCHEMA, 30), sql, way);
}

#[track_caller]
fn check_on((schema, batch_rows): (&str, u32), sql: &str, way: Way) {
    let mut options = RunOptions::default();
    options.sql.in_place = way == Way::InPlace;
    options.sql.reversible = way == Way::Reversible;
    let flag = match way {
        Way::InPlace => "--in-place",
        Way::Reversible => "--reversible",
        Way::Batches | Way::CutOver => "",
    };
    let has_batches = matches!(way, Way::InPlace | Way::Batches);
    let folder = crate::common::folder_in_memory();
    let root = folder.path().canonicalize().unwrap();
    let (live, plain, cut) = (root.join("live"), root.join("plain.db"), root.join("cut.db"));
    fs::create_dir(&live).unwrap();
    fs::write(live.join("m.sql"), sql).unwrap();
    Connection::open(&plain).unwrap().execute_batch(schema).unwrap();
    let (start, before) = (fs::read(&plain).unwrap(), contents(&plain));
    fs::write(live.join("t.db"), &start).unwrap();
    Connection::open(&plain).unwrap().execute_batch(sql).unwrap();
    let (want, migration) = (contents(&plain), Migration::load(&live.join("m.sql")).unwrap());
    let done = record(
        &words(&live, &format!("run @m.sql --db @t.db --batch-rows-max {batch_rows} {flag}")),
        &live,
    );
    assert!(
        after_cut("t.db", start.clone(), &done, Kept::All) == fs::read(live.join("t.db")).unwrap(),
        "the record is complete"
    );
    assert_eq!(contents(&live.join("t.db")), want);

    // Every commit is a write to the WAL. Just before a sync, the most is at stake.
    let cuts = done.iter().zip(0..).flat_map(|(one, at)| match one.name.as_str() {
        "pwrite" if one.path.ends_with("t.db-wal") => {
            vec![(at + 1, Kept::All), (at + 1, Kept::AllBut(30, at as u64))]
        }
        "fsync" => vec![(at, Kept::None), (at, Kept::AllBut(2, at as u64))],
        _ => Vec::new(),
    });
    let mut seen = HashSet::new();
    for (count, kept) in cuts.chain([(done.len(), Kept::None)]) {
        let files = [("t.db", start.clone()), ("t.db-wal", Vec::new())]
            .map(|(name, bytes)| after_cut(name, bytes, &done[..count], kept));
        fs::write(&cut, &files[0]).unwrap();
        fs::write(cut.with_extension("db-wal"), &files[1]).unwrap();
        let (found, when) = (contents(&cut), format!("after {count} operations, keeping {kept:?}"));
        assert!(
            found == want || count < done.len() && (found == before || has_batches),
            "{when}: {found:?}"
        );
        // Recovery leaves the same file after many cuts.
        if seen.insert(fs::read(&cut).unwrap()) {
            engine::run(&cut, &migration, &options, &Quiet)
                .unwrap_or_else(|error| panic!("{when}: {error}"));
            assert_eq!(contents(&cut), want, "{when}");
            if way == Way::Reversible {
                engine::rollback(&cut, &migration, &options, &Quiet)
                    .unwrap_or_else(|error| panic!("{when}: {error}"));
                assert_eq!(contents(&cut), before, "{when}, rolled back");
            }
        }
    }
    assert!(seen.len() > 10, "premise: the cuts left {} states", seen.len());
}

#[test]
fn of_a_rebuild() {
    let sql = "PRAGMA foreign_keys = OFF; CREATE TABLE n (id INTEGER PRIMARY KEY, a TEXT NOT NULL, b INT);
               INSERT INTO n SELECT id, a, b * 2 FROM t; DROP TABLE t; ALTER TABLE n RENAME TO t; CREATE UNIQUE INDEX t_a ON t (a)";
    check(sql, Way::CutOver);
}

#[test]
#[ignore = "slow"]
fn of_a_file_that_can_be_rolled_back_after_its_switch() {
    check("UPDATE t SET b = b * 100, a = a || '!'; DELETE FROM t WHERE id > 80", Way::Reversible);
}

#[test]
fn of_a_file_that_closes() {
    check("UPDATE t SET b = b * 100, a = a || '!'; DELETE FROM t WHERE id > 80", Way::CutOver);
}

#[test]
fn of_a_fill_and_of_a_purge() {
    check("ALTER TABLE t ADD c; UPDATE t SET c = b * 100", Way::Batches);
    check("DELETE FROM t WHERE id % 3 <> 1", Way::Batches);
}

#[test]
fn of_a_search_index() {
    let sql = "CREATE VIRTUAL TABLE search USING fts5(a, content = t, content_rowid = id);
               INSERT INTO search (search) VALUES ('rebuild')";
    check(sql, Way::CutOver);
}

#[test]
fn of_edited_pages() {
    check_on((LARGE, 900), "UPDATE t SET b = b * 100000", Way::InPlace);
}

#[test]
fn of_statements_in_batches() {
    check(
        "UPDATE t SET b = b * 100; CREATE TABLE x AS SELECT id, b FROM t WHERE id % 3; DELETE FROM t WHERE id > 80",
        Way::InPlace,
    );
}
