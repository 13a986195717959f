//! An online alter leaves what cr-sqlite's own leaves under the lock. A twin of the replica gets the
//! same writes and merges, and the extension alters it at the moment of dotfill's switch.

use std::path::{Path, PathBuf};
use std::time::Duration;

use dotfill::internal::engine;
use dotfill::internal::monitor::{Monitor, Quiet};
use dotfill::migration::Migration;
use rusqlite::Connection;

use super::replicas::{Dice, alter};
use super::version::{Native, Version, WebAssembly, run_on};
use crate::common::job::Job;
use crate::common::watch::AfterCommit;
use crate::common::{is_long_run, kill};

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

const CASES: usize = 13;
const RECORDS_PER_TRANSACTION: u64 = 40;
const AS_CRR: &str = "SELECT crsql_as_crr('t')";

fn case(seed: usize) -> Case {
    let indexes = "DROP INDEX by_b; CREATE INDEX by_a ON t (a)";
    let replace = "ALTER TABLE t RENAME a TO z; ALTER TABLE t ADD a TEXT";
    let as_table = "SELECT crsql_as_table('t')";
    let as_written = |sql: &str| (alter(sql), alter(sql), false);
    let without_a = TABLES[seed % TABLES.len()].0.replace(" a TEXT,", "").replace(" a,", "");
    let rebuild = format!(
        "CREATE TABLE x {without_a};
         INSERT INTO x (id, k, b) SELECT id, k, b FROM t WHERE b IS NOT 3;
         DROP TABLE t; ALTER TABLE x RENAME TO t; CREATE INDEX by_b ON t (b)"
    );
    let (file, locked, rolls_back) = match seed % CASES {
        0 => ("ALTER TABLE t DROP A".into(), alter(&drop_sql("a")), false),
        1 => ("ALTER TABLE T RENAME a TO z".into(), alter(&rename_sql("a", "z")), false),
        2 => (AS_CRR.into(), AS_CRR.into(), false),
        3 => ("ALTER TABLE t RENAME a TO z".into(), alter(&rename_sql("z", "a")), true),
        4 => ("ALTER TABLE t ADD new INT DEFAULT 3".into(), alter(&drop_sql("new")), true),
        5 => as_written(indexes),
        6 => (as_table.into(), as_table.into(), false),
        7 => (
            alter(&format!("{indexes}; ALTER TABLE t DROP b; ALTER TABLE t RENAME a TO b")),
            alter(&format!("{indexes}; {}; {}", drop_sql("b"), rename_sql("a", "b"))),
            false,
        ),
        8 => as_written(&rebuild),
        9 => as_written("UPDATE t SET a = a || '!'; DELETE FROM t WHERE b % 4 = 0"),
        10 => as_written("SELECT 1"),
        11 => (alter(indexes), "DROP INDEX by_a; CREATE INDEX by_b ON t (b)".into(), true),
        _ => (alter(replace), alter(&format!("{}; {}", drop_sql("a"), rename_sql("z", "a"))), true),
    };
    Case { file, locked, rolls_back }
}

fn job(db: &Path, case: &Case) -> Job {
    let mut job = Job::new(db, Migration::parse(&case.file, Path::new("m.sql")).unwrap());
    job.options.crsqlite = Some(db.with_file_name("crsqlite.so"));
    job.options.tuning.batch_rows_max = 64;
    job.options.tuning.records_per_transaction = RECORDS_PER_TRANSACTION;
    // The locked step is refused with this limit.
    job.options.sql.max_lock = Some(Duration::from_micros(50));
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

const SCHEMA: &str = "SELECT name, replace(sql, '\"', '') FROM sqlite_schema \
                      WHERE tbl_name GLOB 't*' AND name NOT LIKE '%dotfill%' ORDER BY 1";

/// The replicas.
const OURS: usize = 0;
const TWIN: usize = 1;
const PEER: usize = 2;

struct History<'h> {
    version: &'h mut dyn Version,
    case: &'h Case,
    key: &'static str,
    dice: Dice,
    /// Whether merges may bring a part of a row.
    splits_rows: bool,
    paths: [PathBuf; 3],
    /// Connections without cr-sqlite.
    plain: [Connection; 3],
    has_switched: bool,
}

impl<'h> History<'h> {
    fn new(version: &'h mut dyn Version, folder: &Path, seed: usize, case: &'h Case) -> Self {
        let (definition, key) = TABLES[seed % TABLES.len()];
        version.expect_table(definition);
        std::os::unix::fs::symlink(version.library(), folder.join("crsqlite.so")).unwrap();
        let paths = ["ours.db", "twin.db", "peer.db"].map(|name| folder.join(name));
        for path in [&paths[OURS], &paths[PEER]] {
            let sql = format!(
                "CREATE TABLE t {definition}; CREATE INDEX by_b ON t (b);
                 WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c WHERE i < {ROWS})
                 INSERT INTO t (id, k, a, b) SELECT {}, 1, 'a' || i, nullif(i, 5) FROM c",
                key.replace('#', "i")
            );
            version.run(path, &sql);
            if case.file != AS_CRR {
                version.run(path, AS_CRR);
            }
            version.reconnect();
            if case.rolls_back {
                let mut locked = job(path, case);
                locked.options.sql.max_lock = None;
                locked.run();
            }
        }
        run_on(&Connection::open(&paths[OURS]).unwrap(), "PRAGMA wal_checkpoint(TRUNCATE)");
        std::fs::copy(&paths[OURS], &paths[TWIN]).unwrap();
        let plain = paths.each_ref().map(|path| Connection::open(path).unwrap());
        // The extension would stamp a row whose only record is of the column that a rebuild omits.
        let splits_rows = seed % 2 == 1 && !case.file.contains("DROP TABLE");
        Self {
            version,
            case,
            key,
            dice: Dice(seed),
            splits_rows,
            paths,
            plain,
            has_switched: false,
        }
    }

    fn run(&mut self, on: usize, sql: &str) -> Vec<String> {
        self.version.run(&self.paths[on], sql)
    }

    fn read(&self, on: usize, sql: &str) -> Vec<String> {
        run_on(&self.plain[on], sql)
    }

    fn has_table(&self, name: &str) -> bool {
        self.plain[OURS].table_exists(None, name).unwrap()
    }

    /// 0.16 counts versions without a record until another connection commits, as dotfill's does.
    fn commit_elsewhere(&self) {
        for on in [OURS, TWIN] {
            self.read(on, "PRAGMA synchronous = OFF; PRAGMA user_version = 1");
        }
    }

    fn follow_switch(&mut self) {
        // Some alters leave the schema as it is.
        let switched = "SELECT 1 FROM _dotfill_scripts WHERE state ->> '$.cutover.switched_at'";
        if !self.has_switched
            && (self.read(OURS, SCHEMA) != self.read(TWIN, SCHEMA)
                || self.has_table("_dotfill_scripts") && !self.read(OURS, switched).is_empty())
        {
            self.has_switched = true;
            let case = self.case;
            self.run(TWIN, &case.locked);
            self.run(PEER, &case.locked);
            self.version.reconnect();
        }
    }

    fn random_write(&mut self) -> String {
        let sql =
            "SELECT name FROM pragma_table_info('t') WHERE cid < 4 AND name NOT IN ('id', 'k')";
        let columns = self.read(OURS, sql);
        let column = columns[self.dice.below(columns.len())].trim_matches('\'');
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
        let is_local = self.dice.below(2) == 0 || !self.has_table("t__crsql_clock");
        let sql = if is_local { sql } else { self.write_on_peer(&sql) };
        self.run(OURS, &sql);
        self.run(TWIN, &sql);
    }

    /// Returns the statements that merge the write.
    fn write_on_peer(&mut self, write: &str) -> String {
        let before = self.run(PEER, &format!("SELECT crsql_db_version(); {write}")).remove(0);
        let sql = format!("SELECT * FROM crsql_changes WHERE db_version > {before}");
        let mut records = self.run(PEER, &sql);
        records.retain(|_| !self.splits_rows || self.dice.below(2) == 0);
        let merges = records.iter().map(|one| format!("INSERT INTO crsql_changes VALUES ({one})"));
        merges.collect::<Vec<_>>().join(";")
    }

    fn assert_same(&mut self, sql: &str) {
        let [own, other] = [OURS, TWIN].map(|on| self.run(on, sql));
        assert_eq!(own.iter().zip(&other).find(|(a, b)| a != b), None, "{sql}");
        assert_eq!(own.len(), other.len(), "{sql}");
    }

    fn assert_equal(&mut self) {
        self.commit_elsewhere();
        assert!(self.has_switched);
        self.assert_same(SCHEMA);
        self.assert_same("SELECT * FROM t NOT INDEXED");
        assert_eq!(self.read(OURS, "PRAGMA integrity_check"), ["'ok'"]);
        let left = "SELECT count(*) FROM sqlite_schema WHERE name GLOB '*dotfill_[ckb][uet][tyr]*'";
        assert_eq!(self.read(OURS, left), ["0"]);
        if !self.has_table("t__crsql_clock") {
            return;
        }
        let records = |columns: &str| {
            format!(
                "SELECT pk, cid, {columns} FROM crsql_changes WHERE db_version > 0 ORDER BY 1, 2"
            )
        };
        self.assert_same(&records("val, col_version, cl, site_id"));
        if self.case.file == AS_CRR {
            let largest =
                "SELECT count(*) FROM crsql_changes GROUP BY site_id, db_version ORDER BY 1 DESC";
            assert!(self.run(OURS, largest)[0].parse::<u64>().unwrap() <= RECORDS_PER_TRANSACTION);
        } else {
            self.assert_same(&records("db_version, seq"));
            self.assert_same("SELECT crsql_db_version()");
        }
    }
}

#[test]
#[ignore = "slow"]
fn beside_writes_merges_and_kills() {
    compare_histories(Native::default, if is_long_run() { 10 } else { 2 });
}

#[test]
#[ignore = "slow"]
fn the_same_on_0_16() {
    compare_histories(WebAssembly::start, if is_long_run() { 5 } else { 1 });
}

/// Each of the `rounds` has all cases.
fn compare_histories<V: Version>(start: fn() -> V, rounds: usize) {
    if let Some((_, point, folder)) = kill::orders() {
        let seed = std::fs::read_to_string(folder.join("seed")).unwrap().parse().unwrap();
        let monitor = AfterCommit::new(|commits| {
            if commits == point {
                std::process::abort();
            }
        });
        return command(&folder, &case(seed), &monitor);
    }

    let mut version = start();
    let mut kills = 0;
    for seed in 0..CASES * rounds {
        let case = case(seed);
        println!("seed {seed}: {}", case.file);
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();
        std::fs::write(folder.join("seed"), seed.to_string()).unwrap();
        let mut history = History::new(&mut version, folder, seed, &case);
        for _ in 0..history.dice.below(3) {
            (0..20).for_each(|_| history.act());
            let point = 1 + history.dice.below(45) as u64;
            kills +=
                usize::from(kill::killed_with(&crate::common::cores(seed as u64), point, folder));
        }
        let application = AfterCommit::new(|_| history.act());
        command(folder, &case, &application);
        drop(application);
        history.act();
        history.assert_equal();
        command(folder, &case, &Quiet);
        history.assert_equal();
        version.reconnect();
    }
    assert!(kills > 3, "premise: only {kills} commands were killed");
}
