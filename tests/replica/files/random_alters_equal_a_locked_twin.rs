//! An online alter leaves what cr-sqlite's own leaves under the lock. A twin of the replica gets the
//! same writes and merges, and the extension alters it at the moment of dotfill's switch.
//!
//! It uses nothing that 0.16 lacks, so `DOTFILL_TEST_CRSQLITE` may name a build of that version.

use std::path::Path;
use std::time::Duration;

use dotfill::engine;
use dotfill::migration::Migration;
use dotfill::monitor::{Monitor, Quiet};
use rusqlite::params_from_iter;
use rusqlite::types::Value;

use super::scene::{Dice, alter};
use crate::common::job::Job;
use crate::common::watch::AfterCommit;
use crate::common::{Replica, extension, is_long_run, kill};

const ROWS: usize = 160;

/// The definition of `t`, and its key for the number `#`.
const TABLES: [(&str, &str); 5] = [
    ("(id TEXT NOT NULL PRIMARY KEY, k INT, a TEXT, b INT DEFAULT 7)", "'r' || (# * 37 % 1009)"),
    ("(id INTEGER NOT NULL PRIMARY KEY, a, k, b)", "#"),
    ("(id TEXT NOT NULL, k INT NOT NULL, a, b, PRIMARY KEY (k, id)) WITHOUT ROWID", "'r' || #"),
    ("(id INTEGER NOT NULL PRIMARY KEY, k INT, a TEXT, b INT) STRICT", "(# - 9) * 99999999977"),
    ("(id TEXT NOT NULL PRIMARY KEY COLLATE NOCASE, k, a, b) WITHOUT ROWID", "'R' || #"),
];

/// By the manual, a row whose last record is dropped keeps that as the record of its existence.
/// 0.16 must read its version before clock rows go, as it does in its own alter.
fn drop_sql(column: &str) -> String {
    format!(
        "SELECT crsql_db_version();
         UPDATE OR IGNORE t__crsql_clock SET col_name = '-1', col_version = 1 WHERE col_name = '{column}'
         AND key IN (SELECT key FROM t__crsql_clock GROUP BY key HAVING count(*) = 1);
         DELETE FROM t__crsql_clock WHERE col_name = '{column}'; ALTER TABLE t DROP {column}"
    )
}

/// By the manual, clock rows follow their column's name.
fn rename_sql(from: &str, to: &str) -> String {
    format!(
        "UPDATE t__crsql_clock SET col_name = '{to}' WHERE col_name = '{from}';
         ALTER TABLE t RENAME {from} TO {to}"
    )
}

struct Case {
    file: String,
    /// What the extension does in place of `run`, or of `rollback`.
    locked: String,
    rolls_back: bool,
}

const CASES: usize = 9;
const AS_CRR: &str = "SELECT crsql_as_crr('t')";

fn case(seed: usize) -> Case {
    let indexes = "DROP INDEX by_b; CREATE INDEX by_a ON t (a)";
    let replace = "ALTER TABLE t RENAME a TO z; ALTER TABLE t ADD a TEXT";
    let as_table = "SELECT crsql_as_table('t')";
    let (file, locked, rolls_back) = match seed % CASES {
        0 => ("ALTER TABLE t DROP A".into(), alter(&drop_sql("a")), false),
        1 => ("ALTER TABLE T RENAME a TO z".into(), alter(&rename_sql("a", "z")), false),
        2 => (AS_CRR.into(), AS_CRR.into(), false),
        3 => ("ALTER TABLE t RENAME a TO z".into(), alter(&rename_sql("z", "a")), true),
        4 => ("ALTER TABLE t ADD new INT DEFAULT 3".into(), alter(&drop_sql("new")), true),
        5 => (alter(indexes), alter(indexes), false),
        6 => (as_table.into(), as_table.into(), false),
        7 => (
            alter(&format!("{indexes}; ALTER TABLE t DROP b; ALTER TABLE t RENAME a TO b")),
            alter(&format!("{indexes}; {}; {}", drop_sql("b"), rename_sql("a", "b"))),
            false,
        ),
        _ => (alter(replace), alter(&format!("{}; {}", drop_sql("a"), rename_sql("z", "a"))), true),
    };
    Case { file, locked, rolls_back }
}

fn job(db: &Path, case: &Case) -> Job {
    let mut job = Job::new(db, Migration::parse(&case.file, Path::new("m.sql")).unwrap());
    job.options.crsqlite = Some(extension().to_owned());
    job.options.tuning.batch_rows_max = 64;
    job.options.tuning.records_per_transaction = 40;
    // The locked step is refused with this limit.
    job.options.sql.max_lock = Some(Duration::from_micros(100));
    job
}

fn command(folder: &Path, case: &Case, monitor: &dyn Monitor) {
    let Job { db, migration, options } = job(&folder.join("ours.db"), case);
    if case.rolls_back {
        engine::rollback(&db, &migration, &options, monitor).unwrap();
    } else {
        engine::run(&db, &migration, &options, monitor).unwrap();
    }
}

fn schema(replica: &Replica) -> Vec<Vec<Value>> {
    let sql = "SELECT name, replace(sql, '\"', '') FROM sqlite_schema \
               WHERE tbl_name GLOB 't*' AND name NOT LIKE '%dotfill%' ORDER BY 1";
    replica.rows(sql, [])
}

fn is_replicated(replica: &Replica) -> bool {
    replica.count("SELECT count(*) FROM sqlite_schema WHERE name = 't__crsql_clock'") == 1
}

struct History<'h> {
    case: &'h Case,
    key: &'static str,
    dice: Dice,
    /// Whether merges may bring a part of a row.
    splits_rows: bool,
    /// Ours, its twin, and a peer.
    replicas: [Replica; 3],
    has_switched: bool,
}

impl<'h> History<'h> {
    fn new(folder: &Path, seed: usize, case: &'h Case) -> Self {
        let (definition, key) = TABLES[seed % TABLES.len()];
        let paths = ["ours.db", "twin.db", "peer.db"].map(|name| folder.join(name));
        for path in [&paths[0], &paths[2]] {
            let sql = format!(
                "CREATE TABLE t {definition}; CREATE INDEX by_b ON t (b);
                 WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c WHERE i < {ROWS})
                 INSERT INTO t (id, k, a, b) SELECT {}, 1, 'a' || i, nullif(i, 5) FROM c",
                key.replace('#', "i")
            );
            run_all(&Replica::at(path), &sql);
            if case.file != AS_CRR {
                run_all(&Replica::at(path), AS_CRR);
            }
            if case.rolls_back {
                let mut locked = job(path, case);
                locked.options.sql.max_lock = None;
                locked.run();
            }
        }
        Replica::at(&paths[0]).run("PRAGMA wal_checkpoint(TRUNCATE)", []);
        std::fs::copy(&paths[0], &paths[1]).unwrap();
        let replicas = paths.map(|path| Replica::at(&path));
        let splits_rows = seed % 2 == 1;
        Self { case, key, dice: Dice(seed), splits_rows, replicas, has_switched: false }
    }

    /// 0.16 counts versions without a record until another connection commits, as dotfill's does.
    fn commit_elsewhere(&self) {
        for replica in &self.replicas[..2] {
            let conn = rusqlite::Connection::open(replica.path()).unwrap();
            conn.execute_batch("PRAGMA synchronous = OFF; PRAGMA user_version = 1").unwrap();
        }
    }

    fn follow_switch(&mut self) {
        if !self.has_switched && schema(&self.replicas[0]) != schema(&self.replicas[1]) {
            self.has_switched = true;
            self.replicas[1..].iter().for_each(|replica| run_all(replica, &self.case.locked));
            // After any alter, an open connection may keep the former list of columns.
            self.replicas = self.replicas.each_ref().map(|replica| Replica::at(replica.path()));
        }
    }

    fn random_write(&mut self) -> String {
        let sql =
            "SELECT name FROM pragma_table_info('t') WHERE cid < 4 AND name NOT IN ('id', 'k')";
        let columns = self.replicas[0].rows(sql, []);
        let Value::Text(column) = &columns[self.dice.below(columns.len())][0] else {
            unreachable!()
        };
        let mut key = || self.key.replace('#', &(1 + self.dice.below(ROWS * 2)).to_string());
        let [id, other] = [key(), key()];
        let value = self.dice.below(9);
        match self.dice.below(7) {
            0 => format!("DELETE FROM t WHERE id = {id}"),
            1 | 2 => format!("REPLACE INTO t (id, k, {column}) VALUES ({id}, 1, {value})"),
            3 => format!("UPDATE OR IGNORE t SET id = {other} WHERE id = {id}"),
            _ => format!("UPDATE t SET {column} = {value} WHERE id IN ({id}, {other})"),
        }
    }

    /// One write of the application, or one of the peer that is then merged.
    fn act(&mut self) {
        self.commit_elsewhere();
        self.follow_switch();
        let sql = self.random_write();
        let [ours, twin, peer] = &self.replicas;
        if self.dice.below(2) == 0 || !is_replicated(ours) {
            ours.run(&sql, []);
            twin.run(&sql, []);
            return;
        }
        let before = peer.count("SELECT crsql_db_version()");
        peer.run(&sql, []);
        let mut records = peer.rows("SELECT * FROM crsql_changes WHERE db_version > ?1", [before]);
        records.retain(|_| !self.splits_rows || self.dice.below(2) == 0);
        for record in &records {
            let sql = format!(
                "INSERT INTO crsql_changes VALUES ({})",
                ["?"; 10][..record.len()].join(",")
            );
            ours.run(&sql, params_from_iter(record));
            twin.run(&sql, params_from_iter(record));
        }
    }

    fn assert_equal(&self) {
        self.commit_elsewhere();
        let [ours, twin, _] = &self.replicas;
        let assert_same = |sql: &str| {
            let [own, other] = [ours, twin].map(|replica| replica.rows(sql, []));
            assert_eq!(own.iter().zip(&other).find(|(a, b)| a != b), None, "{sql}");
            assert_eq!(own.len(), other.len(), "{sql}");
        };
        assert!(self.has_switched);
        assert_eq!(schema(ours), schema(twin));
        assert_same("SELECT * FROM t NOT INDEXED");
        assert_same("PRAGMA integrity_check");
        let left = "SELECT count(*) FROM sqlite_schema WHERE name GLOB '*dotfill_[ckb][uet][tyr]*'";
        assert_eq!(ours.count(left), 0);
        if !is_replicated(ours) {
            return;
        }
        let records = |columns: &str| {
            format!(
                "SELECT pk, cid, {columns} FROM crsql_changes WHERE db_version > 0 ORDER BY 1, 2"
            )
        };
        assert_same(&records("val, col_version, cl, site_id"));
        if self.case.file == AS_CRR {
            let largest =
                "SELECT count(*) FROM crsql_changes GROUP BY site_id, db_version ORDER BY 1 DESC";
            let allowed = job(ours.path(), self.case).options.tuning.records_per_transaction;
            assert!(ours.value::<u64>(largest, []) <= allowed);
        } else {
            assert_same(&records("db_version, seq"));
            assert_same("SELECT crsql_db_version()");
        }
    }
}

fn run_all(replica: &Replica, sql: &str) {
    for statement in sql.split(';').filter(|one| !one.trim().is_empty()) {
        replica.run(statement, []);
    }
}

#[test]
fn beside_writes_merges_and_kills() {
    if let Some((_, point, folder)) = kill::orders() {
        let seed = std::fs::read_to_string(folder.join("seed")).unwrap().parse().unwrap();
        let monitor = AfterCommit::new(|commits| {
            if commits == point {
                std::process::abort();
            }
        });
        return command(&folder, &case(seed), &monitor);
    }

    let mut kills = 0;
    for seed in 0..CASES * if is_long_run() { 10 } else { 2 } {
        let case = case(seed);
        println!("seed {seed}: {}", case.file);
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();
        std::fs::write(folder.join("seed"), seed.to_string()).unwrap();
        let mut history = History::new(folder, seed, &case);
        for _ in 0..history.dice.below(3) {
            (0..20).for_each(|_| history.act());
            kills += usize::from(kill::killed(1 + history.dice.below(45) as u64, folder));
        }
        let application = AfterCommit::new(|_| history.act());
        command(folder, &case, &application);
        drop(application);
        history.act();
        history.assert_equal();
        command(folder, &case, &Quiet);
        history.assert_equal();
    }
    assert!(kills > 3, "premise: only {kills} commands were killed");
}
