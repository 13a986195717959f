//! One replica, as its application sees it.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use rusqlite::{Connection, Row};

use crate::common::Replica;
use crate::form::{Elements, Key, decode};
use crate::history::Storage;
use crate::model::{Life, Object};
use crate::sync::Stamps;

const OLD_TABLES: &str = "
    CREATE TABLE projects (id INTEGER NOT NULL PRIMARY KEY, name TEXT, tags TEXT);
    CREATE TABLE tags (project INTEGER NOT NULL, tag TEXT NOT NULL, PRIMARY KEY (project, tag));";
const TWO_TABLES: &str = "
    CREATE TABLE adds (id INTEGER NOT NULL, element NOT NULL, dot BLOB NOT NULL,
      PRIMARY KEY (id, element, dot));
    CREATE TABLE removes (dot BLOB NOT NULL PRIMARY KEY);";

/// How far the operator has taken a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    NotRun,
    ReadOld,
    ReadNew,
    WriteBoth,
    WriteNew,
    Compact,
    Closed,
    Forgotten,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Runs dotfill, and takes part in the gates.
    Server,
    /// Has got its sets from deltas.
    Fed,
    Laptop,
}

pub enum Database {
    Plain(Connection),
    CrSqlite(Replica),
}

pub struct Node {
    pub name: &'static str,
    pub path: String,
    pub database: Database,
    pub role: Role,
    pub has_recursive_triggers: bool,
    pub stage: Stage,
    /// The inserts and deletes of each key that this replica has heard of.
    pub lives: BTreeMap<Key, Life>,
    /// The same at the time of a rollback, until the next `run`.
    pub lives_at_rollback: BTreeMap<Key, Life>,
    pub stamps: Stamps,
    /// The lists that its clients have read.
    pub lists_read: BTreeMap<Object, Vec<Elements>>,
    /// The version of its clients' latest transaction, and the object whose row that wrote.
    pub latest: Option<(i64, Object)>,
    /// Whether anything was written since `run` last ended here.
    pub needs_run: bool,
    schema_version: i64,
}

impl Node {
    pub fn create(folder: &Path, name: &'static str, role: Role, storage: Storage) -> Self {
        let path = folder.join(format!("{name}.db"));
        let has_recursive_triggers = match storage {
            Storage::CrSqlite => false,
            Storage::CrSqliteWithTwoTables => role == Role::Server,
            Storage::Plain => name == "b",
        };
        let database = if storage == Storage::Plain {
            let conn = Connection::open(&path).unwrap();
            conn.busy_timeout(Duration::from_mins(1)).unwrap();
            conn.pragma_update(None, "journal_mode", "WAL").unwrap();
            conn.pragma_update(None, "recursive_triggers", has_recursive_triggers).unwrap();
            conn.execute_batch(OLD_TABLES).unwrap();
            conn.execute_batch("CREATE TABLE _dotfill_merging (token INTEGER)").unwrap();
            Database::Plain(conn)
        } else {
            let (replica, mut tables) = (Replica::at(&path), vec!["projects", "tags"]);
            replica.execute_batch(OLD_TABLES).unwrap();
            if storage == Storage::CrSqliteWithTwoTables {
                replica.execute_batch(TWO_TABLES).unwrap();
                tables.extend(["adds", "removes"]);
            }
            for table in tables {
                replica.run("SELECT crsql_as_crr(?1)", [table]);
            }
            Database::CrSqlite(replica)
        };
        Self {
            name,
            path: path.display().to_string(),
            database,
            role,
            has_recursive_triggers,
            stage: Stage::NotRun,
            lives: BTreeMap::new(),
            lives_at_rollback: BTreeMap::new(),
            stamps: Stamps::default(),
            lists_read: BTreeMap::new(),
            latest: None,
            needs_run: true,
            schema_version: 0,
        }
    }

    pub fn conn(&self) -> &Connection {
        match &self.database {
            Database::Plain(conn) => conn,
            Database::CrSqlite(replica) => replica,
        }
    }

    pub fn execute(&self, sql: &str) {
        self.conn().execute_batch(sql).unwrap_or_else(|error| panic!("{sql}: {error}"));
    }

    /// Begins a transaction. Reconnects after a schema change, because cr-sqlite caches its list of tables.
    pub fn begin(&mut self) {
        loop {
            self.execute("BEGIN IMMEDIATE");
            let (version,) = self.query("PRAGMA schema_version")[0];
            if version == self.schema_version || matches!(self.database, Database::Plain(_)) {
                return;
            }
            self.execute("ROLLBACK");
            self.database = Database::CrSqlite(Replica::at(Path::new(&self.path)));
            self.execute(&format!("PRAGMA recursive_triggers = {}", self.has_recursive_triggers));
            self.schema_version = version;
        }
    }

    pub fn query<T>(&self, sql: &str) -> Vec<T>
    where
        T: for<'a> TryFrom<&'a Row<'a>, Error = rusqlite::Error>,
    {
        let read =
            || self.conn().prepare_cached(sql)?.query_map([], |row| row.try_into())?.collect();
        let rows: rusqlite::Result<_> = read();
        rows.unwrap_or_else(|error| panic!("{}: {sql}: {error}", self.name))
    }

    /// Returns the names of all tables and views.
    pub fn read_tables(&self) -> Vec<String> {
        let names = self.query("SELECT name FROM sqlite_schema WHERE type IN ('table', 'view')");
        names.into_iter().map(|(name,)| name).collect()
    }

    pub fn has_table(&self, name: &str) -> bool {
        self.read_tables().iter().any(|table| table == name)
    }

    pub fn object(&self, key: Key) -> Object {
        (key, self.lives.get(&key).copied().unwrap_or(0))
    }

    pub fn has_object(&self, key: Key) -> bool {
        self.object(key).1 % 2 == 1
    }

    pub fn read_cell(&self, key: Key) -> Option<String> {
        self.query::<(_,)>(&format!("SELECT max(tags) FROM projects WHERE id = {key}")).remove(0).0
    }

    /// Returns the old form of every object.
    pub fn read_lists(&self) -> BTreeMap<Key, Elements> {
        let rows: Vec<(Key, String)> = self.query(
            "SELECT id, coalesce(tags, (SELECT group_concat(tag) FROM tags WHERE project = id), '')
             FROM projects",
        );
        rows.into_iter().map(|(key, text)| (key, decode(&text))).collect()
    }

    pub fn read_list(&self, key: Key) -> Elements {
        self.read_lists().remove(&key).unwrap_or_default()
    }

    pub fn read_set(&self, key: Key) -> Elements {
        let rows = self.query(&format!("SELECT element FROM shown WHERE id = {key}"));
        rows.into_iter().map(|(element,)| element).collect()
    }

    /// Returns the name under which `fleet.toml` lists this replica.
    pub fn read_id(&self) -> String {
        match &self.database {
            Database::Plain(_) => self.name.to_owned(),
            Database::CrSqlite(replica) => replica.value("SELECT lower(hex(crsql_site_id()))", []),
        }
    }
}
