//! A database that no CRDT layer knows.

use std::ops::Deref;
use std::path::{Path, PathBuf};

use rusqlite::Connection;

use super::Scene;

/// A plain `SQLite` database in a folder of its own, with one application connection.
pub struct PlainDb {
    connection: Connection,
    path: PathBuf,
    pub scene: Scene,
}

/// A plain database made by `schema`.
pub fn plain_db(schema: &str) -> PlainDb {
    let scene = Scene::new();
    let (connection, path) = (scene.connect("plain.db"), scene.path("plain.db"));
    connection.pragma_update(None, "journal_mode", "WAL").unwrap();
    connection.execute_batch(schema).unwrap();
    PlainDb { connection, path, scene }
}

impl PlainDb {
    /// The path as an argument of a command line.
    pub fn db(&self) -> &str {
        self.path.to_str().expect("temporary folders have UTF-8 names")
    }

    /// The folder of the database, which goes with it.
    pub fn folder(&self) -> &Path {
        self.scene.root()
    }

    /// The first column of every row, as text or NULL.
    pub fn texts(&self, sql: &str) -> Vec<Option<String>> {
        let mut statement = self.prepare(sql).unwrap();
        statement.query_map([], |row| row.get(0)).unwrap().map(Result::unwrap).collect()
    }
}

impl Deref for PlainDb {
    type Target = Connection;

    fn deref(&self) -> &Connection {
        &self.connection
    }
}
