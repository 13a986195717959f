//! A holder keeps a b-tree in the schema while it is no index or table of the application, and records how far it is.
//!
//! It is a table of the same layout, which is sound for every version of `SQLite`. The key of a table may not hold NULL, so
//! from the first such entry on the b-tree belongs to a partial index (`WHERE 0`) of that table, which is then empty.
//! `PRAGMA integrity_check` of some versions, such as 3.40, counts the entries of that index and reports them.
//! No other owner would pass there: every page needs one, and a table with NULL in its key is reported too.
//!
//! Small indexes need no partial index as their holder, unless `--max-lock` is 1 to 99 ms. The
//! index of a copy is finished in one transaction if it has at most 65,536 entries in 4 MiB. Any
//! other gets the plain statement on at most 8,192 rows in fewer than 256 pages, except with
//! `--online-indexes`. Up to 4 MiB of such indexes are dropped in one transaction. So are those of
//! a former table that are freed as pages, up to about 1 GB in equal shares.

use rusqlite::Connection;

use super::layout::{Layout, close_imposters};
use super::schema::{self, Object};
use crate::db::schema::Objects;
use crate::db::{self, DbError, Doing, Sql};
use crate::job::track;
use crate::text::name::SqlName;

const WHAT: &str = "record the state of an index";
const STATE: &str = "_dotfill_btrees";

words! {
    /// What is done with a holder.
    pub(crate) enum Stage {
        /// Sorted entries are appended.
        Loading = "loading",
        /// It has the entry of every row that is not in the write log.
        Loaded = "loaded",
        /// It is emptied.
        Dropping = "dropping",
    }
}

/// One row of `_dotfill_btrees`.
#[derive(Clone, Debug)]
pub(super) struct Holder {
    pub n: i64,
    pub name: SqlName,
    pub digest: String,
    pub stage: Stage,
    pub has_nulls: bool,
}

impl Holder {
    /// Those of the migration `id`.
    pub fn all(conn: &Connection, id: &str) -> Result<Vec<Self>, DbError> {
        if !db::has_table(conn, STATE)? {
            return Ok(Vec::new());
        }
        let sql =
            "SELECT n, name, digest, stage, has_nulls FROM _dotfill_btrees WHERE migration = ?1";
        conn.all(WHAT, sql, [id], |row| {
            let (n, name, digest, stage, has_nulls) = row.try_into()?;
            Ok(Self { n, name, digest, stage, has_nulls })
        })
    }

    /// Records a new one, for which the caller provides the table.
    pub fn insert(
        conn: &Connection,
        id: &str,
        (name, digest): (&str, &str),
        stage: Stage,
    ) -> Result<Self, DbError> {
        remove_orphans(conn)?;
        let table = "CREATE TABLE IF NOT EXISTS _dotfill_btrees (/* version 1 */ n INTEGER PRIMARY KEY, migration TEXT, \
                     name TEXT, digest TEXT, stage TEXT, loaded BLOB, has_nulls INTEGER)";
        conn.execute_batch(table).doing(WHAT)?;
        let insert = "INSERT INTO _dotfill_btrees VALUES (NULL, ?1, ?2, ?3, ?4, x'', 0)";
        conn.run(WHAT, insert, (id, name, digest, stage))?;
        let (name, digest) = (name.to_owned(), digest.to_owned());
        Ok(Self { n: conn.last_insert_rowid(), name: name.into(), digest, stage, has_nulls: false })
    }

    pub fn save(&self, conn: &Connection) -> Result<(), DbError> {
        assert!(!conn.is_autocommit(), "the state changes together with the b-tree");
        let sql = "UPDATE _dotfill_btrees SET stage = ?2, has_nulls = ?3 WHERE n = ?1";
        conn.run(WHAT, sql, (self.n, self.stage, self.has_nulls)).map(drop)
    }

    pub fn table(&self) -> String {
        format!("_dotfill_btree_{}", self.n)
    }

    pub fn index(&self) -> String {
        self.table() + "_nulls"
    }

    pub fn write_log(&self) -> String {
        self.table() + "_writes"
    }

    /// The table or the index, whichever has the b-tree.
    pub fn owner(&self) -> String {
        if self.has_nulls { self.index() } else { self.table() }
    }

    /// The statement that creates its index.
    pub fn index_sql(&self, layout: &Layout) -> String {
        format!("CREATE INDEX {} ON {} ({}) WHERE 0", self.index(), self.table(), layout.order())
    }

    /// Returns the name by which the open transaction of `conn` reads and writes the b-tree.
    pub fn open(&self, conn: &Connection, layout: &Layout) -> Result<String, DbError> {
        if layout.key.is_empty() {
            return Ok(self.table());
        }
        layout.open(conn, Object::existing(conn, &self.owner())?.root_page)
    }

    /// Prepares for an entry with a NULL. The b-tree has to be opened again afterwards.
    pub fn admit_nulls(&mut self, conn: &Connection) -> Result<(), DbError> {
        assert!(!self.has_nulls, "the b-tree moves to the index once");
        schema::write(conn, &self.with_entries_in_index(conn)?)?;
        self.has_nulls = true;
        self.save(conn)
    }

    /// The rows of the table and of the index, with the b-tree of the entries given to the index.
    pub fn with_entries_in_index(&self, conn: &Connection) -> Result<[Object; 2], DbError> {
        let mut table = Object::existing(conn, &self.table())?;
        let mut index = Object::existing(conn, &self.index())?;
        if !self.has_nulls {
            std::mem::swap(&mut table.root_page, &mut index.root_page);
        }
        Ok([table, index])
    }

    /// Stops recording the application's writes, after which the holder can only be dropped.
    pub fn give_up(&mut self, conn: &Connection) -> Result<(), DbError> {
        track::drop_all(conn, &(self.table() + "_"))?;
        self.stage = Stage::Dropping;
        self.save(conn)
    }

    /// Drops all that it has, inside the caller's transaction.
    pub fn remove(&mut self, conn: &Connection) -> Result<(), DbError> {
        self.give_up(conn)?;
        close_imposters(conn)?;
        for table in [self.write_log(), self.table()] {
            conn.execute_batch(&format!("DROP TABLE IF EXISTS {table}")).doing(WHAT)?;
        }
        conn.run(WHAT, "DELETE FROM _dotfill_btrees WHERE n = ?1", [self.n])?;
        if !conn.has(WHAT, "SELECT 1 FROM _dotfill_btrees", [])? {
            conn.execute_batch("DROP TABLE _dotfill_btrees").doing(WHAT)?;
        }
        Ok(())
    }
}

/// Whether a schema tool has dropped the state, and left triggers or holders behind.
pub(super) fn has_orphans(conn: &Connection) -> Result<bool, DbError> {
    Ok(!db::has_table(conn, STATE)? && Objects::of(conn).prefixed("_dotfill_btree_").exists()?)
}

pub(super) fn remove_orphans(conn: &Connection) -> Result<(), DbError> {
    if has_orphans(conn)? {
        track::drop_all(conn, "_dotfill_btree_")?;
        for name in Objects::tables(conn).prefixed("_dotfill_btree_").names()? {
            conn.execute_batch(&format!("DROP TABLE {}", db::quote::ident(&name))).doing(WHAT)?;
        }
    }
    Ok(())
}

/// Drops the holders of the migration `id`, inside the caller's transaction.
pub fn forget(conn: &Connection, id: &str) -> Result<(), DbError> {
    remove_orphans(conn)?;
    Holder::all(conn, id)?.iter_mut().try_for_each(|holder| holder.remove(conn))
}

/// Whether the migration `id` has begun to build the index `name` in batches.
pub fn is_building(conn: &Connection, id: &str, name: &str) -> Result<bool, DbError> {
    let is_it = |one: &Holder| one.stage != Stage::Dropping && one.name == name;
    Ok(Holder::all(conn, id)?.iter().any(is_it))
}

/// Whether an index is being built that needs triggers to fire for every write to its table.
pub fn is_recording_writes(conn: &Connection) -> Result<bool, DbError> {
    Ok(!track::names(conn, "_dotfill_btree_")?.is_empty())
}
