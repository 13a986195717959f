//! A temporary folder with the migration files of the fixtures, and the program run in it.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use rusqlite::Connection;
use rusqlite::types::Value as Cell;
use serde_json::Value;

use crate::common::{Output, Scene};

pub fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/releases/fixtures").join(name)
}

pub fn text(name: &str) -> String {
    fs::read_to_string(fixture(name)).unwrap()
}

pub struct Fixture {
    pub folder: Scene,
    /// The fixture, for messages.
    about: String,
}

impl Fixture {
    /// `app.db` has what the SQL file creates.
    pub fn with(sql: &str) -> Self {
        let scene = Self { folder: Scene::new(), about: sql.to_owned() };
        for name in ["upper", "nulls", "indexed", "labels", "rows", "wide"] {
            let name = format!("{name}.toml");
            scene.folder.write(&name, text(&name));
        }
        for name in [
            "mark.sql",
            "archive.sql",
            "rebuild.sql",
            "require.sql",
            "prune.sql",
            "rate.sql",
            "retire.sql",
            "demote.sql",
            "drain.sql",
            "rehome.sql",
            "replace.sql",
            "index.sql",
            "shout.sql",
            "shout.down.sql",
            "spans.sql",
            "notes.sql",
            "pairs.sql",
            "negate.sql",
            "thin.sql",
            "tokens.sql",
            "trim.sql",
            "visitors.sql",
            "zone.sql",
        ] {
            scene.folder.write(name, text(&format!("files/{name}")));
        }
        scene.folder.write("fleet/fleet.toml", "[[replica]]\nid = \"a\"\n");
        scene.sql(&text(sql));
        scene
    }

    pub fn stored(release: &str, name: &str) -> Self {
        Self::with(&format!("{release}/{name}.sql"))
    }

    pub fn conn(&self) -> Connection {
        self.folder.connect("app.db")
    }

    pub fn sql(&self, sql: &str) {
        self.conn().execute_batch(sql).unwrap();
    }

    /// The rows of a query: cells joined by colons, rows by spaces.
    pub fn rows(&self, sql: &str) -> String {
        let conn = self.conn();
        let mut statement = conn.prepare(sql).unwrap();
        let columns = statement.column_count();
        let cell = |cell: Cell| match cell {
            Cell::Null => "-".to_owned(),
            Cell::Integer(integer) => integer.to_string(),
            Cell::Text(text) => text,
            other => format!("{other:?}"),
        };
        let rows = statement.query_map([], |row| {
            Ok((0..columns).map(|i| cell(row.get_unwrap(i))).collect::<Vec<_>>().join(":"))
        });
        rows.unwrap().map(Result::unwrap).collect::<Vec<_>>().join(" ")
    }

    pub fn command(&self, line: &str) -> Command {
        self.folder.command(&line.split(' ').collect::<Vec<_>>())
    }

    pub fn call(&self, line: &str) -> Output {
        self.folder.call(&line.split(' ').collect::<Vec<_>>())
    }

    /// Runs a command on `app.db` that has to end with `code`.
    #[track_caller]
    pub fn ends(&self, code: i32, line: &str) -> Output {
        let done = self.call(&format!("{line} --db app.db --json"));
        assert_eq!(done.code, code, "{}: {line}\n{}{}", self.about, done.stdout, done.stderr);
        done
    }

    /// The same for success, without a warning about lost triggers; returns its JSON.
    #[track_caller]
    pub fn done(&self, line: &str) -> Value {
        let done = self.ends(0, line);
        assert!(!done.stderr.contains("triggers of"), "{}: {line}\n{}", self.about, done.stderr);
        done.json
    }
}
