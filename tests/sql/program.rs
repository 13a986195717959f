//! The `dotfill` program on a database that the `sqlite3` shell on the `PATH` has written. That shell is
//! the application, and its `SQLite` is older than dotfill's.

use std::path::PathBuf;
use std::process::{Command, Stdio};

use serde_json::Value;

use crate::common::Scene;

pub struct Program {
    folder: Scene,
}

/// How a command has ended.
#[derive(Debug)]
pub struct Ended {
    pub code: i32,
    /// Standard output, then standard error.
    pub text: String,
}

impl Ended {
    pub fn json(&self) -> Value {
        serde_json::from_str(self.text.lines().next().unwrap()).unwrap()
    }

    #[track_caller]
    pub fn says(&self, words: &[&str]) {
        assert!(words.iter().all(|word| self.text.contains(word)), "{words:?}: {self:#?}");
    }
}

impl Program {
    pub fn new(schema: &str) -> Self {
        let program = Self { folder: Scene::in_memory() };
        program.ask(schema);
        program
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.path(name)
    }

    pub fn write(&self, name: &str, text: &str) {
        self.folder.write(name, text);
    }

    /// What the application's statements print.
    #[track_caller]
    pub fn ask(&self, sql: &str) -> String {
        let mut shell = Command::new("sqlite3");
        shell.args(["-bail", "-cmd", ".timeout 20000"]).arg(self.path("a.db")).arg(sql);
        let done = shell.output().expect("sqlite3");
        assert!(done.status.success(), "{sql}: {done:?}");
        String::from_utf8(done.stdout).unwrap().trim_end().to_owned()
    }

    /// A command on the database. In `line`, a tilde is a space within an argument.
    pub fn command(&self, line: &str) -> Command {
        let mut command = self.folder.command(&[]);
        command.args(line.split_whitespace().map(|word| word.replace('~', " ")));
        command.args(["--db", "a.db"]);
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    pub fn call(&self, line: &str) -> Ended {
        let done = self.command(line).output().unwrap();
        let text = String::from_utf8([done.stdout, done.stderr].concat()).unwrap();
        Ended { code: done.status.code().unwrap(), text }
    }

    #[track_caller]
    pub fn ends(&self, code: i32, line: &str) -> Ended {
        let ended = self.call(line);
        assert_eq!(ended.code, code, "{line}\n{}", ended.text);
        ended
    }

    /// Expects `run` and its preview to refuse these arguments with `words`, and to write nothing.
    #[track_caller]
    pub fn refuses(&self, preview: &str, arguments: &str, words: &[&str]) {
        let before = std::fs::read(self.path("a.db")).unwrap();
        for command in [preview, "run"] {
            self.ends(2, &format!("{command} {arguments}")).says(words);
        }
        assert!(before == std::fs::read(self.path("a.db")).unwrap(), "{arguments} has written");
    }
}
