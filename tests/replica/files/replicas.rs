//! Replicas of one table `t`, and one SQL file. Each access opens a new connection, as an application
//! does after a deploy.

use std::path::PathBuf;

use rusqlite::types::Value;

use crate::common::{Output, Replica, Running, Scene, dotfill, extension, merge, start};

/// A file that adds and fills one column.
pub const OWNER: &str = "ALTER TABLE t ADD COLUMN owner TEXT; UPDATE t SET owner = 'o' || n;";

pub struct Replicas {
    pub folder: Scene,
    replicas: usize,
}

impl Replicas {
    pub fn new(replicas: usize, rows: u32, file: &str) -> Self {
        let scene = Self { folder: Scene::new(), replicas };
        scene.write_file(file);
        scene.on_all(
            "CREATE TABLE t (id INTEGER NOT NULL PRIMARY KEY, config TEXT NOT NULL DEFAULT '', n INT);
             SELECT crsql_as_crr('t')",
        );
        scene.replica(0).run(
            "WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c WHERE i < ?1)
             INSERT INTO t SELECT i, json_object('app', 'Web' || i), nullif(i, 5) FROM c",
            [rows],
        );
        scene.replicate();
        scene
    }

    pub fn db(&self, on: usize) -> String {
        self.folder.arg(&format!("{on}.db"))
    }

    pub fn write_file(&self, sql: &str) {
        self.folder.write("m.sql", sql);
    }

    pub fn replica(&self, on: usize) -> Replica {
        Replica::at(&PathBuf::from(self.db(on)))
    }

    /// Runs statements with the extension alone.
    pub fn on(&self, on: usize, sql: &str) {
        let replica = self.replica(on);
        for statement in sql.split(';').filter(|one| !one.trim().is_empty()) {
            replica.run(statement, []);
        }
    }

    pub fn on_all(&self, sql: &str) {
        (0..self.replicas).for_each(|on| self.on(on, sql));
    }

    /// Gives every replica the table by which dotfill recognises a Corrosion node and its columns.
    pub fn imitate_corrosion(&self) {
        self.on_all(
            "CREATE TABLE __corro_schema AS SELECT tbl_name, type, name, sql, 'api' AS source \
             FROM sqlite_schema WHERE name = 't'",
        );
    }

    /// Replaces the table by a copy, as a schema tool does.
    pub fn rebuild(&self, on: usize) {
        let sql: String =
            self.replica(on).value("SELECT sql FROM sqlite_schema WHERE name = 't'", []);
        let columns = &sql[sql.find('(').unwrap()..];
        let copy = format!("CREATE TABLE copy {columns}; INSERT INTO copy SELECT * FROM t");
        self.on(on, &alter(&format!("{copy}; DROP TABLE t; ALTER TABLE copy RENAME TO t")));
    }

    pub fn start(&self, verb: &str, on: usize, flags: &[&str]) -> Running {
        start(&[&[verb, &self.folder.arg("m.sql"), "--db", &self.db(on), "--json"], flags].concat())
    }

    pub fn command(&self, verb: &str, on: usize, flags: &[&str]) -> Output {
        self.start(verb, on, flags).end()
    }

    /// Runs a command with the extension. A `run` writes as the file says, unless it is derived.
    pub fn with_extension(&self, verb: &str, on: usize, flags: &[&str]) -> Output {
        self.command(verb, on, &as_written(verb, flags))
    }

    /// Writes `sql` to another file, and runs a command on that with the extension.
    pub fn other_file(&self, verb: &str, name: &str, sql: &str, flags: &[&str]) -> Output {
        self.folder.write(name, sql);
        let own = [verb, &self.folder.arg(name), "--db", &self.db(0), "--json"];
        dotfill(&[&own[..], &as_written(verb, flags)].concat())
    }

    pub fn doctor(&self, on: usize) -> Output {
        dotfill(&["doctor", "--db", &self.db(on), "--json"])
    }

    #[track_caller]
    pub fn derive_everywhere(&self) {
        for on in 0..self.replicas {
            self.command("run", on, &["--derive"]).expect_complete();
        }
    }

    #[track_caller]
    pub fn close_everywhere(&self) {
        for on in 0..self.replicas {
            self.command("run", on, &["--derive", "--close"]).expect_complete();
        }
    }

    /// Merges each replica into each other one; returns how many records were sent.
    pub fn replicate(&self) -> u64 {
        let all: Vec<Replica> = (0..self.replicas).map(|on| self.replica(on)).collect();
        let pairs = all.iter().flat_map(|from| all.iter().map(move |to| (from, to)));
        pairs.filter(|(from, to)| from.path() != to.path()).map(|(from, to)| merge(from, to)).sum()
    }

    pub fn rows(&self, on: usize) -> Vec<Vec<Value>> {
        self.replica(on).rows("SELECT * FROM t ORDER BY 1", [])
    }

    /// The schema, without dotfill's own objects.
    pub fn schema(&self, on: usize) -> Vec<Vec<Value>> {
        let sql = "SELECT name, replace(sql, '\"', '') FROM sqlite_schema \
                   WHERE name NOT LIKE '%dotfill%' AND name NOT LIKE 'sqlite%' \
                   AND name <> 't_id__crsql_utrig' ORDER BY 1";
        self.replica(on).rows(sql, [])
    }

    #[track_caller]
    pub fn assert_everywhere(&self, sql: &str, wanted: &str) {
        for on in 0..self.replicas {
            assert_eq!(self.replica(on).value::<String>(sql, []), wanted, "replica {on}: {sql}");
        }
    }
}

fn as_written<'f>(verb: &str, flags: &[&'f str]) -> Vec<&'f str> {
    let mut all = [&["--crsqlite", extension().to_str().unwrap()], flags].concat();
    if matches!(verb, "run" | "plan") && !flags.contains(&"--derive") {
        all.push("--replicate");
    }
    all
}

/// `sql` between cr-sqlite's two calls.
pub fn alter(sql: &str) -> String {
    format!("SELECT crsql_begin_alter('t'); {sql}; SELECT crsql_commit_alter('t');")
}

/// Numbers that depend only on a seed.
pub struct Dice(pub usize);

impl Dice {
    pub fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.0 >> 33) % bound
    }

    pub fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.below(all.len())]
    }
}
