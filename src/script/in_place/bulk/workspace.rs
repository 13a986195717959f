//! The temporary database in which `SQLite` inserts the proposals of a fill. It also knows which rows each source row has
//! given, so that those can be *withdrawn*.
//!
//! - `_dotfill_origins(number, source, proposal)`: one row for each proposal, with the key of its source row. One that
//!   has waited is there only as its rowid in `_dotfill_waiting`.
//! - `_dotfill_hits(number, is_write, k..)`: with [`Method::Resolve`], the rows that it has written or collided with.
//! - `_dotfill_blocks(data)`: the records for the undo log.
//!
//! Its one transaction never commits, so it writes only what overflows its cache.

use std::collections::{BTreeSet, HashSet};

use rusqlite::types::{ToSqlOutput, ValueRef};
use rusqlite::{Connection, params_from_iter};

use super::conflicts::{self, Waiting};
use super::keyless::without_keys;
use super::rows::{self, Inserter, Reader};
use super::{Fill, declined};
use crate::analyse::Batched;
use crate::analyse::order::assigns_ids;
use crate::connection::Equipment;
use crate::db::replace::Collisions;
use crate::db::schema::Objects;
use crate::db::{self, Datum, DbError, Doing, KeyKind, Sql, Table};
use crate::job::error::Result;
use crate::statement::key::{Key, bind};
use crate::text::clauses::Body;
use crate::text::parsed::ParsedSql;
use crate::text::table::CreateTable;

pub(super) const WHAT: &str = "build a table in a temporary file";

/// The cache, in KiB. A sort takes as much again.
const CACHE_KIB: u32 = 8 << 10;
/// The same while unique indexes are searched for each row.
const RESOLVING_CACHE_KIB: u32 = 24 << 10;
/// The most proposals that one withdrawal stores again. It holds the write lock.
const REPEATS_MAX: usize = 2000;

/// How the proposals become rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Method {
    /// They are appended to a table without unique indexes. The number of a proposal is its rowid.
    Append,
    /// As `Append`, and then sorted by their keys into a second table.
    Sort,
    /// They are inserted into a table with unique indexes, because a conflict is no error. See [`conflicts`].
    Resolve,
}

pub(super) struct Workspace {
    pub conn: Connection,
    method: Method,
    /// The table that the statement writes, and the one that has the final rows.
    table: Table,
    pub result: Table,
    store_sql: String,
    /// Takes the proposals until [`Self::finish`], if they are not stored at once.
    waiting: Option<Waiting>,
    /// Whether the proposals for one row give the same result if they are stored again after all others.
    may_repeat: bool,
    /// The proposals that have written a row.
    pub rows_written: u64,
}

impl Method {
    fn choose(batched: &Batched, table: &Table, definition: &str) -> Self {
        let Body::Insert { columns, select, .. } = &batched.clauses.body else {
            return Self::Resolve;
        };
        let names_rowid = |form: CreateTable<'_>| {
            db::ROWID.iter().any(|name| table.column(name).is_some())
                || form.checks().any(|check| ParsedSql::new(check).mentions(&db::ROWID))
        };
        if batched.resolves_conflicts() {
            Self::Resolve
        } else if table.key_kind == KeyKind::Rowid || assigns_ids(table, columns, select) {
            Self::Append
        } else if !CreateTable::parse(definition).is_none_or(names_rowid) {
            Self::Sort
        } else {
            Self::Resolve
        }
    }
}

/// A key as one value.
pub(super) fn source_value(key: &Key) -> ToSqlOutput<'_> {
    ToSqlOutput::Borrowed(match key {
        Key::Integer(key) => ValueRef::Integer(*key),
        Key::Encoded(bytes) => ValueRef::Blob(bytes),
    })
}

pub(super) fn read_source(row: &rusqlite::Row<'_>) -> rusqlite::Result<Key> {
    match row.get_ref(0)? {
        ValueRef::Blob(bytes) => Ok(Key::of_encoded(bytes)),
        value => Ok(Key::Integer(value.as_i64()?)),
    }
}

impl Workspace {
    /// Creates it for the snapshot of `live`.
    pub fn create(
        live: &Connection,
        (fill, batched): (&Fill, &Batched),
        equipment: &Equipment,
    ) -> Result<Self> {
        let table = fill.table.clone();
        let definition = db::definition(live, "table", &table.name)?.unwrap_or_default();
        let method = Method::choose(batched, &table, &definition);
        let conn = db::open_private("").doing(WHAT)?;
        equipment.equip(&conn)?;
        let cache = if method == Method::Resolve { RESOLVING_CACHE_KIB } else { CACHE_KIB };
        conn.execute_batch(&format!(
            "PRAGMA journal_mode = OFF; PRAGMA foreign_keys = OFF; PRAGMA cache_size = -{cache}; BEGIN;
             CREATE TABLE _dotfill_origins (number INTEGER PRIMARY KEY, source, proposal);
             CREATE TABLE _dotfill_blocks (data)"
        ))
        .doing(WHAT)?;
        let waiting = match method {
            Method::Resolve => Waiting::create((&conn, live), (fill, batched), &definition)?,
            Method::Append | Method::Sort => None,
        };
        let result = if method == Method::Sort { fill.twin.clone() } else { table.clone() };
        let store_sql = batched.query.store_sql(&batched.clauses);
        let may_repeat = conflicts::has_separate_groups(live, (fill, batched))?;
        let workspace =
            Self { conn, method, table, result, store_sql, waiting, may_repeat, rows_written: 0 };
        if workspace.waiting.is_none() {
            workspace.create_tables(live, &workspace.list_definitions(live, fill)?)?;
        }
        Ok(workspace)
    }

    /// The statements that create the tables of its method.
    fn list_definitions(&self, live: &Connection, fill: &Fill) -> Result<Vec<String>> {
        let definition = db::definition(live, "table", &self.table.name)?.unwrap_or_default();
        if self.method == Method::Resolve {
            let unique = fill.storage.indexes.iter().filter(|index| index.is_unique);
            let created =
                unique.map(|index| Objects::indexes(live).named(&index.name).definitions());
            return Ok(
                [vec![definition], created.collect::<Result<Vec<_>, _>>()?.concat()].concat()
            );
        }
        let keyless = without_keys(&definition, &self.table, self.method == Method::Append);
        let keyless = keyless.ok_or_else(|| declined("its definition is not understood"))?;
        let sorted =
            (self.method == Method::Sort).then(|| fill.storage.definition(&self.result.name));
        Ok(std::iter::once(keyless).chain(sorted).collect())
    }

    /// Runs `definitions`, and gives the result the rows and the counter that the table has in `live`.
    fn create_tables(&self, live: &Connection, definitions: &[String]) -> Result<(), DbError> {
        definitions.iter().try_for_each(|sql| self.conn.execute_batch(sql)).doing(WHAT)?;
        self.copy_earlier_rows(live)?;
        if self.method == Method::Resolve { self.record_hits() } else { Ok(()) }
    }

    fn copy_earlier_rows(&self, live: &Connection) -> Result<(), DbError> {
        if db::has_table(&self.conn, "sqlite_sequence")? {
            let counter = read_counter(live, &self.table)?.unwrap_or(0);
            let sql = "INSERT INTO sqlite_sequence VALUES (?1, ?2)";
            self.conn.run(WHAT, sql, (&self.table.name, counter))?;
        }
        let inserter = Inserter::new(&self.result);
        rows::scan(live, &self.table, &mut |key, values| inserter.insert(&self.conn, &key, values))
    }

    fn record_hits(&self) -> Result<(), DbError> {
        let (table, name) = (&self.table, self.table.sql());
        let (insert, number) = (
            "INSERT INTO _dotfill_hits",
            "(SELECT coalesce(max(number), 0) FROM _dotfill_origins)",
        );
        let written = table.scan.qualified("NEW").columns();
        let written = format!(
            "{insert} VALUES ({number}, 1, {written}) ON CONFLICT DO UPDATE SET is_write = 1;"
        );
        let collided = format!("{number}, 0, {}", table.scan.columns());
        let collisions =
            Collisions::all(&self.conn, table)?.aliased_triggers(table, insert, &collided);
        let triggers = ["AFTER INSERT", "AFTER UPDATE"]
            .map(|event| (event.to_owned(), written.clone()))
            .into_iter()
            .chain(collisions.into_iter().map(|trigger| (trigger.event, trigger.body)));
        let (keys, key) = (table.scan_declarations('k'), table.scan.over('k').columns());
        let hits = format!(
            "CREATE TABLE _dotfill_hits (number INTEGER, is_write, {keys}, \
             PRIMARY KEY (number, {key}) ON CONFLICT IGNORE) WITHOUT ROWID;"
        );
        let sql = triggers.enumerate().fold(hits, |sql, (at, (event, body))| {
            format!("{sql} CREATE TEMP TRIGGER hit_{at} {event} ON main.{name} BEGIN {body} END;")
        });
        self.conn.execute_batch(&sql).doing(WHAT)
    }

    /// Stores proposals, each given by the key of its source row and its new values.
    pub fn insert<'p>(
        &mut self,
        mut proposals: impl Iterator<Item = (&'p Key, &'p [u8])>,
    ) -> Result<(), DbError> {
        if let Some(waiting) = &mut self.waiting {
            return proposals
                .try_for_each(|(source, values)| waiting.add(&self.conn, source, values));
        }
        self.rows_written += self.store(proposals, None)?;
        Ok(())
    }

    /// Returns how many of the proposals have written a row. A single one may have `waited` under a rowid.
    fn store<'p>(
        &self,
        proposals: impl Iterator<Item = (&'p Key, &'p [u8])>,
        waited: Option<i64>,
    ) -> Result<u64, DbError> {
        let mut written = 0;
        let mut store = self.conn.prepare_cached(&self.store_sql).doing(WHAT)?;
        let note = "INSERT INTO _dotfill_origins VALUES (?1, ?2, ?3)";
        let mut note = self.conn.prepare_cached(note).doing(WHAT)?;
        for (source, values) in proposals {
            if self.method == Method::Resolve {
                let proposal = waited.map_or(ValueRef::Blob(values), ValueRef::Integer);
                note.execute((None::<i64>, source_value(source), ToSqlOutput::Borrowed(proposal)))
                    .doing(WHAT)?;
            }
            let stored = bind(&mut store, 1, values).and_then(|_| store.raw_execute());
            written += stored.doing(WHAT)? as u64;
            if self.method != Method::Resolve {
                let rowid = self.conn.last_insert_rowid();
                note.execute((rowid, source_value(source), None::<i64>)).doing(WHAT)?;
            }
        }
        Ok(written)
    }

    /// Completes [`Self::result`] after the last proposal, and prepares for withdrawals.
    pub fn finish(&mut self, live: &Connection, fill: &Fill) -> Result<()> {
        if let Some(waiting) = self.waiting.take() {
            let (substitutes, order) = waiting.finish((&self.conn, live), &self.table)?;
            let definitions = if let Some(substitutes) = substitutes {
                self.store_sql = substitutes.store_sql;
                substitutes.definitions
            } else {
                self.list_definitions(live, fill)?
            };
            self.create_tables(live, &definitions)?;
            let mut written = 0;
            conflicts::replay(&self.conn, &order, &mut |rowid, source, values| {
                self.store(std::iter::once((source, values)), Some(rowid))
                    .map(|rows| written += rows)
            })?;
            self.rows_written = written;
        }
        let last = match self.method {
            Method::Append => String::new(),
            Method::Sort => format!(
                "INSERT INTO {0} ({1}) SELECT {1} FROM {2} ORDER BY {3}",
                self.result.sql(),
                rows::columns(&self.table),
                self.table.sql(),
                self.declared_key().1
            ),
            Method::Resolve => format!(
                "CREATE INDEX _dotfill_hits_by_key ON _dotfill_hits ({})",
                self.table.scan.over('k').columns()
            ),
        };
        let sql = format!(
            "PRAGMA cache_size = -{CACHE_KIB};
             CREATE INDEX _dotfill_origins_by_source ON _dotfill_origins (source); {last}"
        );
        Ok(self.conn.execute_batch(&sql).doing(WHAT)?)
    }

    /// The columns of the primary key, and their order, for a table in which they are ordinary columns.
    fn declared_key(&self) -> (String, String) {
        if self.table.key_kind == KeyKind::Integer {
            return (self.table.keys().concat(), self.table.keys().concat());
        }
        (self.table.scan.columns(), self.table.scan.order())
    }

    /// The source rows that have given the rows for which `condition` holds.
    pub fn find_sources(&self, condition: &str, values: &[Datum]) -> Result<Vec<Key>, DbError> {
        let (table, scan) = (self.table.sql(), &self.table.scan);
        let numbers = match self.method {
            Method::Append => format!("SELECT {} FROM {table} WHERE {condition}", scan.columns()),
            Method::Sort => format!("SELECT rowid FROM {table} WHERE {condition}"),
            Method::Resolve => format!(
                "SELECT number FROM _dotfill_hits WHERE is_write AND ({}) IN (SELECT {} FROM {table} WHERE {condition})",
                scan.over('k').columns(),
                scan.columns()
            ),
        };
        let sql =
            format!("SELECT DISTINCT +source FROM _dotfill_origins WHERE number IN ({numbers})");
        self.conn.all(WHAT, &sql, params_from_iter(values), read_source)
    }

    pub fn has_source(&self, source: &Key) -> Result<bool, DbError> {
        let sql = "SELECT 1 FROM _dotfill_origins WHERE source = ?1";
        self.conn.has(WHAT, sql, [source_value(source)])
    }

    /// Makes the result what it would be without the proposals of `sources`, apart from the rowids of other rows. Returns the
    /// keys of the rows that may have changed. `live` still has the earlier rows of the table.
    pub fn withdraw(&mut self, live: &Connection, sources: &[Key]) -> Result<Vec<Key>> {
        let mut numbers = Vec::new();
        for source in sources {
            let sql = "DELETE FROM _dotfill_origins WHERE source = ?1 RETURNING number";
            numbers.extend(
                self.conn.all(WHAT, sql, [source_value(source)], |row| row.get::<_, i64>(0))?,
            );
        }
        if self.method == Method::Resolve {
            return self.resolve_without(live, &numbers);
        }
        self.rows_written -= numbers.len() as u64;
        let mut keys = Vec::new();
        for number in numbers {
            let key = if self.method == Method::Sort {
                let (table, (key, _)) = (self.table.sql(), self.declared_key());
                let sql = format!("DELETE FROM {table} WHERE rowid = ?1 RETURNING {key}");
                self.read_keys(&sql, number)?
            } else {
                vec![Key::Integer(number)]
            };
            keys.extend(key);
        }
        keys.iter().try_for_each(|key| rows::delete(&self.conn, &self.result, key))?;
        Ok(keys)
    }

    fn read_keys(&self, sql: &str, number: i64) -> Result<Vec<Key>, DbError> {
        let width = self.table.scan.terms.len();
        self.conn.all(WHAT, sql, [number], |row| Ok(Key::in_row(row, 0..width)))
    }

    /// Deletes the rows that the `withdrawn` proposals have written, and stores the other proposals for those rows again.
    fn resolve_without(&mut self, live: &Connection, withdrawn: &[i64]) -> Result<Vec<Key>> {
        let side = self.table.scan.over('k');
        let of_key = format!("SELECT number FROM _dotfill_hits WHERE {}", side.is_at());
        let of_number =
            format!("DELETE FROM _dotfill_hits WHERE number = ?1 RETURNING {}", side.columns());
        let has_written = "SELECT 1 FROM _dotfill_hits WHERE number = ?1 AND is_write";
        let (mut keys, mut seen, mut others) = (Vec::new(), HashSet::new(), BTreeSet::new());
        let mut waiting = withdrawn.to_vec();
        while let Some(number) = waiting.pop() {
            let is_write = self.conn.has(WHAT, has_written, [number])?;
            self.rows_written -= u64::from(is_write);
            // A proposal that was ignored has not changed the row in its way.
            for key in self.read_keys(&of_number, number)?.into_iter().filter(|_| is_write) {
                if seen.insert(key.clone()) {
                    let values = params_from_iter(key.position().0);
                    let found = self.conn.all(WHAT, &of_key, values, |row| row.get::<_, i64>(0))?;
                    waiting.extend(found.into_iter().filter(|other| others.insert(*other)));
                    keys.push(key);
                }
            }
            if others.len() > REPEATS_MAX {
                return Err(declined("the application has changed a row of a large group"));
            }
        }
        let mut repeated = Vec::new();
        for number in others {
            let sql = "DELETE FROM _dotfill_origins WHERE number = ?1 RETURNING source, proposal";
            let read = |row: &rusqlite::Row<'_>| Ok((read_source(row)?, row.get(1)?));
            for (source, proposal) in self.conn.all(WHAT, sql, [number], read)? {
                repeated.push((source, conflicts::find_proposal(&self.conn, proposal)?));
            }
        }
        if !repeated.is_empty() && !self.may_repeat {
            return Err(declined("the application has changed a row that has met a conflict"));
        }
        keys.iter().try_for_each(|key| rows::delete(&self.conn, &self.result, key))?;
        for key in &keys {
            if let Some(earlier) = Reader::new(&self.table).get(live, key)? {
                Inserter::new(&self.table).insert(&self.conn, key, &earlier)?;
            }
            self.remove_hits(key)?;
        }
        let last = "SELECT coalesce(max(number), 0) FROM _dotfill_origins";
        let last: i64 = self.conn.value(WHAT, last, [])?;
        self.insert(repeated.iter().map(|(source, values)| (source, &values[..])))?;
        let sql = format!("SELECT {} FROM _dotfill_hits WHERE number > ?1", side.columns());
        keys.extend(self.read_keys(&sql, last)?.into_iter().filter(|key| seen.insert(key.clone())));
        Ok(keys)
    }

    fn remove_hits(&self, key: &Key) -> Result<(), DbError> {
        let sql = format!("DELETE FROM _dotfill_hits WHERE {}", self.table.scan.over('k').is_at());
        self.conn.run(WHAT, &sql, params_from_iter(key.position().0)).map(drop)
    }

    /// Raises the counter of an `AUTOINCREMENT` table in `live` as the proposals have.
    pub fn store_counter(&self, live: &Connection) -> Result<(), DbError> {
        if read_counter(live, &self.table)?.is_none() {
            return Ok(());
        }
        let last = format!("SELECT max({}) FROM {}", self.result.scan.columns(), self.result.sql());
        let last: Option<i64> = self.conn.value(WHAT, &last, [])?;
        let counter = read_counter(&self.conn, &self.table)?.max(last).unwrap_or(0);
        let sql = "UPDATE main.sqlite_sequence SET seq = max(seq, ?2) WHERE name = ?1";
        live.run(WHAT, sql, (&self.table.name, counter)).map(drop)
    }

    pub fn add_block(&self, block: &[u8]) -> Result<(), DbError> {
        self.conn.run(WHAT, "INSERT INTO _dotfill_blocks VALUES (?1)", [block]).map(drop)
    }

    /// The block with this `number`, from 1.
    pub fn block(&self, number: i64) -> Result<Option<Vec<u8>>, DbError> {
        let sql = "SELECT data FROM _dotfill_blocks WHERE rowid = ?1";
        self.conn.first(WHAT, sql, [number], |row| row.get(0))
    }
}

fn read_counter(conn: &Connection, table: &Table) -> Result<Option<i64>, DbError> {
    if !db::has_table(conn, "sqlite_sequence")? {
        return Ok(None);
    }
    let sql = "SELECT CAST(seq AS INTEGER) FROM main.sqlite_sequence WHERE name = ?1";
    conn.first(WHAT, sql, [&table.name], |row| row.get(0))
}
