//! A database and a SQL file in a folder of their own.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use dotfill::internal::db::Datum;
use dotfill::internal::engine::{self, Outcome, RollbackReport, RunError, RunOptions, RunReport};
use dotfill::internal::monitor::{Monitor, Progress, Quiet};
use dotfill::migration::Migration;
use rusqlite::Connection;

use crate::common::{Scene, row_lines};

/// `t(id, n, note)` with the keys 10, 20, .. 1000, and `n` from 1 to 100.
pub const HUNDRED: &str = "CREATE TABLE t (id INTEGER PRIMARY KEY, n INTEGER, note TEXT);
    WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 100)
    INSERT INTO t SELECT x * 10, x, 'a' FROM c;";

/// The application's schema and rows.
pub type Contents = BTreeMap<String, Vec<String>>;

pub struct SqlFile {
    pub folder: Scene,
    pub db: PathBuf,
    pub file: PathBuf,
    pub options: RunOptions,
}

/// Whether this is the pass in which small tables take the code for large ones.
pub fn has_low_thresholds() -> bool {
    std::env::var_os("DOTFILL_TEST_THRESHOLDS").is_some_and(|value| value == "low")
}

pub fn is_emulated() -> bool {
    std::env::var_os("DOTFILL_TEST_EMULATOR").is_some()
}

/// The default limit on locks, or ten times that for emulated code.
pub fn max_lock() -> Option<std::time::Duration> {
    is_emulated().then_some(std::time::Duration::from_secs(1))
}

pub fn connect(db: &Path) -> Connection {
    let conn = Connection::open(db).expect("a database");
    conn.execute_batch("PRAGMA busy_timeout = 20000; PRAGMA synchronous = OFF").expect("pragmas");
    conn
}

pub fn contents(db: &Path) -> Contents {
    let conn = connect(db);
    let rows = |sql: &str| -> Vec<Vec<Datum>> {
        let mut statement = conn.prepare(sql).expect(sql);
        let columns = statement.column_count();
        let rows = statement.query_map([], |row| (0..columns).map(|at| row.get(at)).collect());
        rows.expect(sql).collect::<Result<_, _>>().expect(sql)
    };
    assert_eq!(rows("PRAGMA integrity_check"), [[Datum::Text(b"ok".to_vec())]]);
    let objects = "SELECT type, name, sql FROM sqlite_schema WHERE name NOT LIKE 'sqlite%' \
                   AND (name NOT GLOB '_dotfill*' OR type = 'trigger') \
                   AND name NOT IN (SELECT name FROM pragma_table_list WHERE type = 'shadow') \
                   ORDER BY type";
    let mut found = Contents::new();
    for object in rows(objects) {
        let mut lines = vec![object[2].to_string().replace([' ', '"'], "")];
        if object[0].to_string() == "'table'" {
            lines.extend(row_lines(&conn, &format!("SELECT * FROM {}", object[1])));
            lines[1..].sort();
        }
        // A trigger may have the name of a table.
        found.entry(object[1].to_string()).or_default().extend(lines);
    }
    found
}

/// As [`contents`], without the triggers of a reversible file that is open.
pub fn contents_without_way_back(db: &Path) -> Contents {
    let mut found = contents(db);
    found.retain(|name, _| !name.starts_with("'_dotfill_back_"));
    found
}

/// Fails with the first differences of each object, unless the contents are equal.
#[track_caller]
pub fn assert_same(got: &Contents, wanted: &Contents, about: &dyn std::fmt::Display) {
    let describe = |name: &String| {
        let (Some(got), Some(wanted)) = (got.get(name), wanted.get(name)) else {
            return format!(
                "{name} is {}",
                if got.contains_key(name) { "unexpected" } else { "missing" }
            );
        };
        format!("{name} has {:?}, and lacks {:?}", surplus(got, wanted), surplus(wanted, got))
    };

    let names = got.keys().chain(wanted.keys().filter(|name| !got.contains_key(*name)));
    let differences: Vec<String> =
        names.filter(|name| got.get(*name) != wanted.get(*name)).map(describe).collect();
    assert!(differences.is_empty(), "{}\n{about}", differences.join("\n"));
}

/// The first few lines that occur more often in `lines` than in `others`.
fn surplus<'l>(lines: &'l [String], others: &'l [String]) -> Vec<&'l String> {
    let mut counts = BTreeMap::new();
    for (side, step) in [(lines, 1), (others, -1)] {
        for line in side {
            *counts.entry(line).or_insert(0) += step;
        }
    }
    counts.into_iter().filter(|(_, count)| *count > 0).map(|(line, _)| line).take(3).collect()
}

/// The number of seeds of a random test: `usual`, ten times that in a long run, or what
/// `DOTFILL_TEST_FILES` says.
pub fn seed_count(usual: u64) -> u64 {
    let count = if crate::common::is_long_run() { 10 * usual } else { usual };
    std::env::var("DOTFILL_TEST_FILES").map_or(count, |count| count.parse().expect("a number"))
}

/// Calls a function after each commit.
pub struct AfterCommit<F>(pub parking_lot::Mutex<F>);

impl<F: FnMut() + Send> Monitor for AfterCommit<F> {
    fn progress(&self, _: &Progress) {}

    fn note(&self, _: &str) {}

    fn commit(&self, done: bool) {
        if done {
            self.0.lock()();
        }
    }
}

impl SqlFile {
    /// The file runs with the defaults, in small batches. It closes when it finishes.
    pub fn new(schema: &str, sql: &str) -> Self {
        let folder = Scene::in_memory();
        let (db, file) = (folder.path("a.db"), folder.path("m.sql"));
        connect(&db).execute_batch(&format!("PRAGMA journal_mode = WAL; {schema}")).expect(schema);
        let mut scene = Self { folder, db, file, options: RunOptions::default() };
        scene.options.tuning.batch_rows_max = 7;
        scene.edit(sql);
        scene
    }

    /// As with `--in-place`.
    pub fn in_place(schema: &str, sql: &str) -> Self {
        let mut scene = Self::new(schema, sql);
        scene.options.sql.in_place = true;
        scene
    }

    /// As with `--reversible`.
    pub fn reversible(schema: &str, sql: &str) -> Self {
        let mut scene = Self::new(schema, sql);
        scene.options.sql.reversible = true;
        scene
    }

    pub fn edit(&self, sql: &str) {
        std::fs::write(&self.file, sql).expect("a file");
    }

    pub fn migration(&self) -> Migration {
        Migration::load(&self.file).expect("a migration")
    }

    pub fn try_run(&self) -> Result<RunReport, RunError> {
        engine::run(&self.db, &Migration::load(&self.file)?, &self.options, &Quiet)
    }

    #[track_caller]
    pub fn run(&self) -> RunReport {
        let report =
            self.try_run().unwrap_or_else(|error| panic!("{error}\n{}", self.migration().text));
        assert_eq!(report.outcome, Outcome::Complete);
        report
    }

    /// Stops when a part of the rows is done.
    #[track_caller]
    pub fn run_part(&self, percent: f64) {
        let mut options = self.options.clone();
        options.tuning.stage_percent = Some(percent);
        let report = engine::run(&self.db, &self.migration(), &options, &Quiet).expect("a run");
        assert_eq!(report.outcome, Outcome::Interrupted);
    }

    /// Expects the run to fail with these words.
    #[track_caller]
    pub fn fails(&self, words: &[&str]) -> RunError {
        let error = self.try_run().expect_err("a failure");
        assert!(
            words.iter().all(|word| error.to_string().contains(word)),
            "{error}\nlacks one of {words:?}"
        );
        error
    }

    pub fn try_rollback(&self) -> Result<RollbackReport, RunError> {
        engine::rollback(&self.db, &self.migration(), &self.options, &Quiet)
    }

    /// Rolls back, and accepts the rows that are not restored. The caller compares the rows.
    #[track_caller]
    pub fn rollback(&self) -> RollbackReport {
        self.try_rollback_accepting()
            .unwrap_or_else(|error| panic!("{error}\n{}", self.migration().text))
    }

    /// Passes `--anyway`, unless the file is rolled back already: that would overwrite doubtful rows.
    pub fn try_rollback_accepting(&self) -> Result<RollbackReport, RunError> {
        let (migration, mut options) = (self.migration(), self.options.clone());
        let sql = "SELECT phase = 'rolled-back' FROM _dotfill_migrations WHERE id = ?1";
        let is_over = connect(&self.db).query_row(sql, [migration.id.as_str()], |row| row.get(0));
        options.sql.anyway |= is_over == Ok(false);
        engine::rollback(&self.db, &migration, &options, &Quiet)
    }

    /// The keys of the rows that `--left` would list.
    pub fn keys_left(&self) -> Vec<String> {
        let mut keys = Vec::new();
        let mut add = |row: engine::LeftRow| {
            keys.push(row.key);
            true
        };
        engine::rows_left(&self.db, "m", &mut add).expect("a list");
        keys
    }

    /// Writes as the application.
    #[track_caller]
    pub fn write(&self, sql: &str) {
        connect(&self.db).execute_batch(sql).expect(sql);
    }

    /// The first column of all rows, with commas between them.
    #[track_caller]
    pub fn read(&self, sql: &str) -> String {
        let conn = connect(&self.db);
        let mut statement = conn.prepare(sql).expect(sql);
        let rows = statement.query_map([], |row| row.get::<_, Datum>(0)).expect(sql);
        rows.map(|value| value.expect(sql).to_string().replace('\'', ""))
            .collect::<Vec<_>>()
            .join(",")
    }

    /// Prepares, makes `writes`, and switches. The result must be that of the file in one go after those writes.
    #[track_caller]
    pub fn switches_after(&mut self, writes: &str) {
        let (copy, sql) = (self.folder.path("plain.db"), self.migration().text);
        std::fs::copy(&self.db, &copy).expect("a copy");
        connect(&copy).execute_batch(&format!("{writes}; {sql}")).expect(&sql);
        crate::a_file_cuts_over::prepare(self);
        self.write(writes);
        self.run();
        assert_same(&contents(&self.db), &contents(&copy), &sql);
    }

    /// What `SQLite` makes of a copy with the file in one go; `None` if it fails.
    pub fn in_one_go(&self) -> Option<Contents> {
        let copy = self.folder.path("plain.db");
        std::fs::copy(&self.db, &copy).expect("a copy");
        let sql = std::fs::read_to_string(&self.file).expect("the file");
        connect(&copy).execute_batch(&sql).ok().map(|()| contents(&copy))
    }
}
