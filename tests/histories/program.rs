//! Calls of the dotfill program, in the folder of a history.

use std::fs::File;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::common::extension;
use crate::history::Storage;
use crate::world::{Checked, World, fail};

/// The kind of failure for exit code 6.
pub const BLOCKED: &str = "a gate stays shut";
/// The kind of failure for exit code 5, and for anything else that only needs more time.
pub const UNFINISHED: &str = "dotfill does not finish";
/// How long followers and services may take for one step. Only a failing test waits that long.
const PATIENCE: Duration = Duration::from_secs(90);

/// A process that is killed when it is dropped.
pub struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }
}

impl World {
    /// In `words`, `EXTENSION` stands for `--crsqlite PATH` where dotfill may create replicated tables.
    fn build_command(&self, at: usize, words: &str) -> Command {
        let program = std::env::var_os("DOTFILL_TEST_PROGRAM");
        let mut command = Command::new(program.unwrap_or(env!("CARGO_BIN_EXE_dotfill").into()));
        for word in words.split_whitespace() {
            if word != "EXTENSION" {
                command.arg(word);
            } else if self.setup.storage == Storage::CrSqlite {
                command.arg("--crsqlite").arg(extension());
            }
        }
        command.args(["--db", &self.nodes[at].path]).current_dir(&self.folder).stdin(Stdio::null());
        command
    }

    /// Runs a command that must succeed. Returns its last line as JSON, or null.
    pub fn call(&self, at: usize, words: &str) -> Checked<Value> {
        let output = self.build_command(at, words).output().unwrap();
        let [stdout, stderr] =
            [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
        let kind = match output.status.code() {
            Some(0) => {
                let last = stdout.lines().last().unwrap_or_default();
                return Ok(serde_json::from_str(last).unwrap_or_default());
            }
            Some(5) => UNFINISHED,
            Some(6) => BLOCKED,
            _ => "a command fails",
        };
        fail(
            kind,
            0,
            format!("{}: {words}: {}\n{stdout}{stderr}", self.nodes[at].name, output.status),
        )
    }

    /// Returns the migration's entry in `status`, whose exit code only says whether a process is running it.
    pub fn read_status(&self, at: usize) -> Value {
        let output = self.build_command(at, "status --json").output().unwrap();
        serde_json::from_slice::<Value>(&output.stdout).unwrap()["migrations"][0].take()
    }

    pub fn spawn(&mut self, at: usize, words: &str) {
        let log = File::options().create(true).append(true).open(self.folder.path().join("log"));
        let mut command = self.build_command(at, words);
        command.arg("--quiet").stdout(Stdio::null()).stderr(log.unwrap());
        self.processes.insert(at, Process(command.spawn().unwrap()));
    }

    /// Repeats `attempt` while it reports work that a background process has yet to do.
    pub fn wait_until(&mut self, mut attempt: impl FnMut(&mut Self) -> Checked) -> Checked {
        let began = Instant::now();
        loop {
            let Err(mut failure) = attempt(self) else { return Ok(()) };
            if self.processes.is_empty() || ![BLOCKED, UNFINISHED].contains(&failure.kind) {
                return Err(failure);
            }
            if began.elapsed() > PATIENCE {
                failure.details +=
                    &std::fs::read_to_string(self.folder.path().join("log")).unwrap();
                return Err(failure);
            }
            std::thread::sleep(Duration::from_millis(100) + began.elapsed() / 4);
        }
    }
}
