//! An application with an older `SQLite`: the `sqlite3` shell on the `PATH`, with one connection that stays open.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};

pub struct Older {
    shell: Child,
    output: BufReader<ChildStdout>,
}

impl Older {
    pub fn open(db: &Path) -> Self {
        let mut command = Command::new("sqlite3");
        command.args(["-bail", "-cmd", ".timeout 20000"]).arg(db);
        let mut shell =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("sqlite3");
        let output = BufReader::new(shell.stdout.take().expect("a pipe"));
        let mut older = Self { shell, output };
        older.ask("PRAGMA synchronous = OFF; PRAGMA foreign_keys = ON; SELECT 1");
        older
    }

    /// Runs statements that print one line in all, and returns it. None of them may fail.
    #[track_caller]
    pub fn ask(&mut self, sql: &str) -> String {
        writeln!(self.shell.stdin.as_mut().expect("a pipe"), "{sql};").expect("a line");
        (&mut self.output)
            .lines()
            .next()
            .and_then(Result::ok)
            .unwrap_or_else(|| panic!("sqlite3 has failed: {sql}"))
    }

    #[track_caller]
    pub fn assert_sound(&mut self) {
        let checks = "SELECT (SELECT * FROM pragma_integrity_check), (SELECT count(*) FROM pragma_foreign_key_check)";
        assert_eq!(self.ask(checks), "ok|0");
    }
}

impl Drop for Older {
    fn drop(&mut self) {
        // This closes its input first, which ends it.
        let _ = self.shell.wait();
    }
}
