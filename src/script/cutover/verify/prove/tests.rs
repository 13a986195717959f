//! The cut-over has no known fault, so these tests damage it. Whatever the damage, a run must end with the result of the file
//! in one go, or with the application's tables unchanged.

use std::collections::BTreeSet;
use std::path::Path;

use rusqlite::Connection;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::cutover::analyse::plan::Plan;
use crate::db::Sql;
use crate::job::claim::Claiming;
use crate::job::error::{Result, RunError, split_stop};
use crate::job::monitor::Quiet;
use crate::job::options::RunOptions;
use crate::job::{Start, Unclaimed, session};
use crate::lineage::{Anchor, Use};
use crate::migration::Migration;
use crate::way::Decision;

const SCHEMA: &str = "PRAGMA journal_mode = WAL;
    CREATE TABLE u (id INTEGER PRIMARY KEY, word TEXT);
    CREATE TABLE t (id INTEGER PRIMARY KEY, uid INT NOT NULL, g INT, s TEXT);
    CREATE INDEX t_g ON t (g); CREATE INDEX t_uid ON t (uid);
    WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c WHERE i < 2100)
    INSERT INTO u SELECT i, 'w' || i FROM c;
    INSERT INTO t SELECT id, 2101 - id, id / 3, 's' || id % 50 FROM u;";

const FILES: [&str; 4] = [
    "UPDATE t SET s = (SELECT word FROM u WHERE id = uid)",
    "UPDATE t SET g = g + 1; CREATE TABLE r AS SELECT id, s, g FROM t",
    "CREATE TABLE r (id INTEGER PRIMARY KEY, n INT, s TEXT);
     INSERT INTO r SELECT id, count(*) OVER (PARTITION BY g), s FROM t",
    "CREATE TABLE r (id INTEGER PRIMARY KEY, s TEXT, word TEXT);
     INSERT INTO r SELECT t.id, s, word FROM t LEFT JOIN u ON u.id = uid; DROP TABLE t",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Damage {
    Link,
    Statement,
    RowOfSlice,
    LogEntry,
    Cell,
}

impl Damage {
    const ALL: [Self; 5] =
        [Self::Link, Self::Statement, Self::RowOfSlice, Self::LogEntry, Self::Cell];

    fn harm_plan(self, plan: &mut Plan, row: u64) {
        let Some(copy) = plan.copies.last_mut() else { return };
        match self {
            Self::Link => copy.flow.nodes.retain(|node| node.anchor == Anchor::Root),
            Self::Statement => _ = plan.objects[copy.object].uses.remove(&Use::Operation(0)),
            Self::RowOfSlice => {
                copy.flow
                    .nodes
                    .iter_mut()
                    .for_each(|node| node.filter.push(format!("\"id\" <> {row}")));
            }
            Self::LogEntry | Self::Cell => {}
        }
    }

    fn harm_database(self, conn: &Connection, row: u64) {
        let sql = match self {
            Self::LogEntry => format!("DELETE FROM _dotfill_cut_1_log0 WHERE id = {row}"),
            Self::Cell => {
                format!("UPDATE _dotfill_cut_1_copy0 SET s = 'damaged' WHERE rowid = {}", row + 7)
            }
            _ => return,
        };
        conn.execute_batch(&sql).expect(&sql);
    }
}

fn run(
    db: &Path,
    migration: &Migration,
    options: &RunOptions,
    harm: &dyn Fn(&mut Plan),
) -> Result<()> {
    let mut checked = crate::check(db, migration, options, &Quiet)?;
    let Some(Decision::CutOver { survey, .. }) = &mut checked.decision else {
        panic!("no cut-over")
    };
    harm(&mut survey.plan);
    let unclaimed = Unclaimed::with_connection(session::open(db)?, db, migration, options)?;
    let mut job = unclaimed.claim(Claiming::Now(None), Start::default(), &Quiet)?;
    let result = split_stop(crate::run(&mut job, checked, &mut crate::run::Tally::default()));
    job.end(result).map(drop)
}

fn rows(conn: &Connection) -> BTreeSet<String> {
    let sql = "SELECT name FROM sqlite_schema WHERE type = 'table' AND name NOT GLOB '_dotfill*'";
    let tables: Vec<String> = conn.all("", sql, [], |row| row.get(0)).expect(sql);
    let read = |table: &String| {
        let shown = |row: &rusqlite::Row<'_>| Ok(format!("{table} {:?}", crate::db::cells(row)?));
        conn.all("", &format!("SELECT * FROM {table}"), [], shown).expect("rows")
    };
    tables.iter().flat_map(read).collect()
}

/// Whether the tables are right after a damaged cut-over, and how it has ended.
fn damaged_run(sql: &str, damage: Damage, row: u64, no_proof: bool) -> (bool, Result<()>) {
    let folder = tempfile::tempdir().expect("a folder");
    let (db, migration) =
        (folder.path().join("app.db"), Migration::parse(sql, Path::new("m.sql")).expect(sql));
    let (conn, mirror) = (
        Connection::open(&db).expect("a database"),
        Connection::open_in_memory().expect("a mirror"),
    );
    let both = |sql: &str| [&conn, &mirror].map(|conn| conn.execute_batch(sql).expect(sql));
    both(SCHEMA);
    let (mut options, harm) =
        (RunOptions::default(), |plan: &mut Plan| damage.harm_plan(plan, row));
    (options.sql.prepare, options.sql.no_proof) = (true, true);
    let ended = run(&db, &migration, &options, &harm).and_then(|()| {
        both(&format!(
            "UPDATE t SET s = 'new', uid = 1 WHERE id = {row}; UPDATE u SET word = 'new' WHERE id = {row}"
        ));
        damage.harm_database(&conn, row);
        (options.sql.prepare, options.sql.no_proof) = (false, no_proof);
        run(&db, &migration, &options, &harm)
    });
    if ended.is_ok() {
        mirror.execute_batch(sql).expect(sql);
    }
    (rows(&conn) == rows(&mirror), ended)
}

#[test]
fn the_proof_finds_every_damage_that_changes_the_result() {
    let (mut harmful, mut refused) = (BTreeSet::new(), BTreeSet::new());
    for (seed, sql) in (0..).zip(FILES) {
        for damage in Damage::ALL {
            let row = 2 + xxh3_64_with_seed(&[damage as u8], seed) % 2000;
            if let (true, _) = damaged_run(sql, damage, row, true) {
                continue;
            }
            harmful.insert(damage);
            let (is_right, ended) = damaged_run(sql, damage, row, false);
            assert!(is_right, "{damage:?} of row {row} in {sql}: {ended:?}");
            assert!(
                matches!(
                    ended,
                    Ok(()) | Err(RunError::Unproven { .. } | RunError::Unverified { .. })
                ),
                "{damage:?} in {sql}: {ended:?}"
            );
            refused.extend(ended.is_err().then_some(damage));
        }
    }
    assert_eq!(
        harmful,
        BTreeSet::from(Damage::ALL),
        "without the proof, each damage gives a wrong result"
    );
    assert!(
        refused.contains(&Damage::Link),
        "computing the rows again must not hide a fault of the analysis"
    );
}

#[test]
fn a_file_whose_slices_keep_failing_wrongly_runs_under_the_lock() {
    let folder = tempfile::tempdir().expect("a folder");
    let db = folder.path().join("app.db");
    let conn = Connection::open(&db).expect("a database");
    conn.execute_batch(SCHEMA).expect("the schema");
    // Without the rows of `u`, each slice violates NOT NULL.
    let sql = "UPDATE u SET word = 1; UPDATE t SET uid = (SELECT word FROM u WHERE id = uid)";
    let harm = |plan: &mut Plan| {
        for copy in &mut plan.copies {
            copy.flow.nodes.retain(|node| node.anchor == Anchor::Root);
        }
    };

    let mut options = RunOptions::default();
    (options.sql.prepare, options.sql.max_lock) = (true, Some(std::time::Duration::from_mins(1)));
    let migration = Migration::parse(sql, Path::new("m.sql")).expect(sql);
    let error = run(&db, &migration, &options, &harm).expect_err("it has no online way");
    assert!(error.to_string().contains("succeeds on all rows, but not on slices"), "{error}");

    (options.sql.prepare, options.sql.atomic) = (false, true);
    run(&db, &migration, &options, &harm).expect("a locked run");
    assert_eq!(conn.value::<u64>("", "SELECT sum(uid) FROM t", []).expect("a sum"), 2100);
}
