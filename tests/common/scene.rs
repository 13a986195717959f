//! The temporary folder of a test: its files, its databases, and the program run on them.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use rusqlite::Connection;
use serde_json::Value;
use tempfile::TempDir;

pub use super::{Output, Running, eventually};

/// A column that is computed from another.
pub const MIGRATION: &str = "id = \"labels\"\n\n[[change]]\nkind = \"column\"\ntable = \"t\"\n\
    column = \"label\"\ntype = \"TEXT\"\nvalue = \"'l-' || a\"\n";

/// A temporary folder, which is removed when this is dropped.
pub struct Scene {
    folder: TempDir,
}

/// Flags with which [`Scene::hold`] holds a job.
pub const HELD: [&str; 2] = ["--pause-when", "SELECT user_version FROM pragma_user_version"];

impl Scene {
    /// An empty folder.
    pub fn new() -> Self {
        Self { folder: TempDir::new().unwrap() }
    }

    /// An empty folder for a test that syncs often.
    pub fn in_memory() -> Self {
        Self { folder: super::folder_in_memory() }
    }

    /// The folder itself.
    pub fn root(&self) -> &Path {
        self.folder.path()
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.root().join(name)
    }

    /// The path of a file, with the symbolic links above the folder resolved.
    pub fn canonical_path(&self, name: &str) -> PathBuf {
        self.root().canonicalize().unwrap().join(name)
    }

    /// The path of a file, as an argument.
    pub fn arg(&self, name: &str) -> String {
        self.path(name).to_str().unwrap().to_owned()
    }

    /// Writes a file, and creates the folders that lead to it.
    pub fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        let path = self.path(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }

    pub fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    /// Writes `migration.toml`, and returns its path as an argument.
    pub fn migration_file(&self, toml: &str) -> String {
        super::migration_file(self.root(), toml)
    }

    /// Opens or creates a database, with a busy timeout.
    pub fn connect(&self, name: &str) -> Connection {
        let conn = Connection::open(self.path(name)).unwrap();
        conn.busy_timeout(Duration::from_secs(30)).unwrap();
        conn
    }

    /// `dotfill ARGS..` with the folder as its working directory, not yet started.
    pub fn command(&self, args: &[&str]) -> Command {
        let mut command = super::command::command(args);
        command.current_dir(self.root());
        command
    }

    /// The same, to its end.
    pub fn call(&self, args: &[&str]) -> Output {
        super::dotfill_in(self.root(), args)
    }
}

/// The usual scene: a database `t.db` and a migration file `m.toml`.
impl Scene {
    /// With `rows` rows in table `t`.
    pub fn with_rows(rows: u32) -> Self {
        let scene = Self::new();
        let conn = scene.conn();
        conn.pragma_update(None, "journal_mode", "WAL").unwrap();
        conn.execute_batch(&format!(
            "CREATE TABLE t (id INTEGER PRIMARY KEY, a TEXT);
             WITH r(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM r WHERE n < {rows})
             INSERT INTO t SELECT n, n FROM r;"
        ))
        .unwrap();
        drop(conn);
        scene.write("m.toml", MIGRATION);
        scene
    }

    /// Has a job that was started with [`HELD`] write nothing, or go on.
    pub fn hold(&self, is_held: bool) {
        self.conn().pragma_update(None, "user_version", i64::from(is_held)).unwrap();
    }

    pub fn conn(&self) -> Connection {
        self.connect("t.db")
    }

    /// One number.
    pub fn number(&self, sql: &str) -> i64 {
        self.conn().query_row(sql, [], |row| row.get(0)).unwrap()
    }

    /// `dotfill COMMAND m.toml --db t.db FLAGS..`, to its end.
    pub fn run(&self, command: &str, flags: &[&str]) -> Output {
        call(&self.args(command, flags))
    }

    /// The same, in the background.
    pub fn start(&self, command: &str, flags: &[&str]) -> Running {
        self.start_with_clock(1, command, flags)
    }

    /// The same, with a clock for its lease and its pace that runs `speed` times as fast.
    pub fn start_with_clock(&self, speed: u32, command: &str, flags: &[&str]) -> Running {
        let mut tool = tool(&self.args(command, flags));
        tool.env("DOTFILL_TEST_CLOCK_SPEED", speed.to_string());
        Running::spawn(tool)
    }

    /// The commands in a shell, in the folder, with dotfill in the path.
    pub fn shell(&self, commands: &str) -> Output {
        let binary = Path::new(env!("CARGO_BIN_EXE_dotfill"));
        let path = format!("{}:/usr/bin:/bin", binary.parent().unwrap().display());
        let mut shell = Command::new("sh");
        shell.args(["-e", "-c", commands]).current_dir(self.path("")).env("PATH", path);
        Output::new(&shell.stdin(Stdio::null()).output().unwrap())
    }

    fn args(&self, command: &str, flags: &[&str]) -> Vec<String> {
        let fixed = [command.to_owned(), self.arg("m.toml"), "--db".to_owned(), self.arg("t.db")];
        fixed.into_iter().chain(flags.iter().map(ToString::to_string)).collect()
    }

    /// The one migration, as `status --json` shows it.
    pub fn status(&self) -> Value {
        let output = call(&["status", "--db", &self.arg("t.db"), "--json"]);
        output.json()["migrations"][0].clone()
    }
}

/// `dotfill ARGS..`, to its end.
pub fn call<S: AsRef<str>>(args: &[S]) -> Output {
    Output::new(&tool(args).output().unwrap())
}

fn tool<S: AsRef<str>>(args: &[S]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_dotfill"));
    command
        .args(args.iter().map(AsRef::as_ref))
        .env("COLUMNS", "100")
        .env_remove("RUST_LOG")
        .stdin(Stdio::null());
    command
}
