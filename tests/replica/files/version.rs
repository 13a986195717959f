//! Runs an application's SQL with cr-sqlite 0.17 or 0.16, also while dotfill has the database open.

use std::collections::HashMap;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};

use rusqlite::Connection;
use rusqlite::types::Value;
use tempfile::TempDir;

use crate::common::{Client, extension};

pub trait Version: Send {
    /// What dotfill gets as `--crsqlite`.
    fn library(&self) -> PathBuf;

    /// Runs statements, and returns each of their rows as a list of SQL literals.
    fn run(&mut self, db: &Path, sql: &str) -> Vec<String>;

    /// After any alter, an open connection may keep the former list of columns.
    fn reconnect(&mut self) {}

    /// Announces the table `t` that dotfill will work on.
    fn expect_table(&mut self, _definition: &str) {}
}

/// As [`Version::run`], on any connection.
pub fn run_on(conn: &Connection, sql: &str) -> Vec<String> {
    let mut quote = conn.prepare_cached("SELECT quote(?1)").unwrap();
    let mut all = Vec::new();
    for one in sql.split(';').filter(|one| !one.trim().is_empty()) {
        let mut statement = conn.prepare(one).expect(one);
        let width = statement.column_count();
        let mut rows = statement.raw_query();
        while let Some(row) = rows.next().expect(one) {
            let literals = (0..width).map(|at| {
                quote.query_row([row.get_unwrap::<_, Value>(at)], |row| row.get(0)).unwrap()
            });
            all.push(literals.collect::<Vec<String>>().join(", "));
        }
    }
    all
}

/// The loadable extension, with a lasting connection to each database.
#[derive(Default)]
pub struct Native(HashMap<PathBuf, Client>);

impl Version for Native {
    fn library(&self) -> PathBuf {
        extension().to_owned()
    }

    fn run(&mut self, db: &Path, sql: &str) -> Vec<String> {
        let client = self.0.entry(db.to_owned()).or_insert_with(|| Client::open(db));
        run_on(client, sql)
    }

    fn reconnect(&mut self) {
        self.0.clear();
    }
}

/// cr-sqlite 0.16 as WebAssembly. It cannot share a WAL, so it works on an image of the database,
/// and one transaction then stores the pages that it has changed.
pub struct WebAssembly {
    engine: Child,
    answers: BufReader<ChildStdout>,
    folder: TempDir,
}

impl WebAssembly {
    pub fn start() -> Self {
        let root = Path::new(env!("CARGO_MANIFEST_DIR"));
        let folder = tempfile::tempdir().unwrap();
        let mut engine = Command::new(root.join("tools/crsqlite16"));
        engine.arg(folder.path().join("image")).arg("--lines");
        let mut engine = engine.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let answers = BufReader::new(engine.stdout.take().unwrap());
        let started = Self { engine, answers, folder };

        let is_emulated = std::env::var_os("DOTFILL_TEST_EMULATOR").is_some();
        let native = std::env::var("CC").unwrap_or_else(|_| "cc".to_owned());
        let mut compiler =
            Command::new(if is_emulated { "aarch64-linux-gnu-gcc" } else { &native });
        compiler.arg(format!("-DFOLDER=\"{}\"", started.folder.path().display()));
        compiler.args(["-shared", "-fPIC", "-o"]).arg(started.library());
        compiler.arg(root.join("tests/replica/files/calls_of_0_16.c"));
        assert!(compiler.status().expect("a C compiler").success(), "it needs libsqlite3-dev");
        started
    }

    fn run_on_image(&mut self, image: &[u8], sql: &str) -> Vec<String> {
        std::fs::write(self.image(), image).unwrap();
        let line = serde_json::to_string(sql).unwrap();
        writeln!(self.engine.stdin.as_mut().unwrap(), "{line}").unwrap();
        let mut answer = String::new();
        self.answers.read_line(&mut answer).unwrap();
        serde_json::from_str(&answer).expect(sql)
    }

    fn image(&self) -> PathBuf {
        self.folder.path().join("image")
    }
}

impl Version for WebAssembly {
    fn library(&self) -> PathBuf {
        self.folder.path().join("crsqlite.so")
    }

    fn run(&mut self, db: &Path, sql: &str) -> Vec<String> {
        let conn = Connection::open(db).unwrap();
        run_on(&conn, "PRAGMA synchronous = OFF; PRAGMA journal_mode = WAL; BEGIN IMMEDIATE");
        let mut read = conn.prepare("SELECT data FROM sqlite_dbpage ORDER BY pgno").unwrap();
        let pages = read.query_map([], |row| row.get(0)).unwrap();
        let before: Vec<Vec<u8>> = pages.map(Result::unwrap).collect();
        let rows = self.run_on_image(&before.concat(), sql);

        let mut after = std::fs::read(self.image()).unwrap();
        // These bytes of the header select the WAL.
        after[18..20].fill(2);
        let mut write = conn.prepare("INSERT INTO sqlite_dbpage VALUES (?1 + 1, ?2)").unwrap();
        // The first page has the version of the schema, so it goes last.
        for (at, page) in after.chunks(before[0].len()).enumerate().rev() {
            if before.get(at).is_none_or(|old| old != page) {
                write.execute((at, page)).unwrap();
            }
        }
        conn.execute_batch("COMMIT").unwrap();
        rows
    }

    fn expect_table(&mut self, definition: &str) {
        self.run_on_image(&[], &format!("CREATE TABLE t {definition}; SELECT crsql_as_crr('t')"));
        let conn = Connection::open(self.image()).unwrap();
        let drop = "printf('DROP %s IF EXISTS %s', type, name)";
        for (call, statement) in [("crsql_as_crr", "sql"), ("crsql_as_table", drop)] {
            let sql = format!(
                "SELECT group_concat({statement}, ';') FROM sqlite_schema \
                 WHERE name GLOB 't__crsql_*'"
            );
            let script: String = conn.query_row(&sql, [], |row| row.get(0)).unwrap();
            std::fs::write(self.folder.path().join(call), script).unwrap();
        }
    }
}

impl Drop for WebAssembly {
    fn drop(&mut self) {
        // This closes its input.
        let _ = self.engine.wait();
    }
}
