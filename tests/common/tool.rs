//! The binary, a folder with a plain database and a migration file, and waiting with a bound.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use rusqlite::Connection;
use serde_json::Value;
use tempfile::TempDir;

pub use super::{Output, Running, eventually};

/// A column that is computed from another.
pub const MIGRATION: &str = "id = \"labels\"\n\n[[change]]\nkind = \"column\"\ntable = \"t\"\n\
    column = \"label\"\ntype = \"TEXT\"\nvalue = \"'l-' || a\"\n";

/// A folder with a database `t.db` and a migration file `m.toml`.
pub struct Folder {
    folder: TempDir,
}

/// Flags with which [`Folder::hold`] holds a job.
pub const HELD: [&str; 2] = ["--pause-when", "SELECT user_version FROM pragma_user_version"];

impl Folder {
    /// With `rows` rows in table `t`.
    pub fn with_rows(rows: u32) -> Self {
        let folder = Self { folder: TempDir::new().unwrap() };
        let conn = folder.conn();
        conn.pragma_update(None, "journal_mode", "WAL").unwrap();
        conn.execute_batch(&format!(
            "CREATE TABLE t (id INTEGER PRIMARY KEY, a TEXT);
             WITH r(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM r WHERE n < {rows})
             INSERT INTO t SELECT n, n FROM r;"
        ))
        .unwrap();
        drop(conn);
        folder.write("m.toml", MIGRATION);
        folder
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Has a job that was started with [`HELD`] write nothing, or go on.
    pub fn hold(&self, is_held: bool) {
        self.conn().pragma_update(None, "user_version", i64::from(is_held)).unwrap();
    }

    /// The path of a file, as an argument.
    pub fn arg(&self, name: &str) -> String {
        self.path(name).to_str().unwrap().to_owned()
    }

    pub fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        fs::write(self.path(name), content).unwrap();
    }

    pub fn conn(&self) -> Connection {
        let conn = Connection::open(self.path("t.db")).unwrap();
        conn.busy_timeout(Duration::from_secs(30)).unwrap();
        conn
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
        let binary = std::path::Path::new(env!("CARGO_BIN_EXE_dotfill"));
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
