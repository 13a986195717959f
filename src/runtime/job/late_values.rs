//! Keeps a value that the application writes during a job out of an index that its `SQLite` would compute differently.
//!
//! A command searches all rows when it starts ([`super::application`]). This module repeats that same search on the rows that an index
//! gets later: [`ValueCheck`] for those that a build names, and [`WriteGuard`] for those that the job's statements write.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use parking_lot::Mutex;
use rusqlite::Connection;
use rusqlite::functions::{Context, FunctionFlags};
use rusqlite::hooks::Action;

use super::application::Mismatch;
use super::error::{Result, RunError};
use super::letter_case::LetterCase;
use crate::db::application::entries::{Written, differing, is_computed};
use crate::db::application::letters::Folding;
use crate::db::application::values::Values;
use crate::db::application::{Definition, VersionRange};
use crate::db::quote::{ident, list, text};
use crate::db::schema::{Object, Objects};
use crate::db::sql_tokens::tokens;
use crate::db::{self, DbError, Doing, KeyKind, SqliteVersion, Table};
use crate::text::name::SqlName;

const WHAT: &str = "watch the written rows";
/// The condition for all rows of a table.
pub(super) const ALL_ROWS: &str = "1";
/// How the names of dotfill's own objects begin.
const OWN: &str = "_dotfill_";
/// The function that the temporary triggers call for a written row, and how the names of those triggers begin.
const WROTE: &str = "_dotfill_wrote";
/// Of a transaction that writes more rows of one table, all rows between the first and the last rowid are searched. A table
/// without rowids is then searched whole.
const KEYS_MAX: usize = 50_000;

/// How a job writes its rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Writing {
    /// A SQL file writes the application's tables.
    Statements,
    /// A SQL file writes copies, and its switch passes indexes from one table to another.
    Copies,
    /// A TOML file computes like dotfill's own `SQLite`.
    Derived,
}

/// What the search at the start knew of the application.
#[derive(Clone, Debug)]
pub(super) struct ValueCheck {
    pub versions: VersionRange,
    pub imitated: SqliteVersion,
    /// The built-in functions that the user's extensions replace.
    pub replaced: Vec<String>,
    pub folds_letters: bool,
}

/// An index whose entries are computed, after the definition of its table.
#[derive(Debug)]
pub(super) struct ComputedIndex([Definition; 2]);

impl ComputedIndex {
    /// Returns `None` if the index only holds stored columns.
    pub fn read(
        conn: &Connection,
        name: &str,
        table: &str,
        sql: &str,
    ) -> Result<Option<Self>, DbError> {
        let define = |kind: &str, name: &str, sql: &str| Definition {
            kind: kind.to_owned(),
            name: name.into(),
            table: table.into(),
            sql: sql.to_owned(),
        };
        let create = db::definition(conn, "table", table)?.unwrap_or_default();
        let [table, index] = [define("table", table, &create), define("index", name, sql)];
        Ok(is_computed(&table, &index).then_some(Self([table, index])))
    }

    fn built(&self) -> Written {
        let Definition { name, table, .. } = &self.0[1];
        Written { table: table.clone(), index: Some(name.clone()), ..Written::default() }
    }
}

impl ValueCheck {
    /// Checks the entries of the rows that meet `condition`.
    ///
    /// # Errors
    /// [`RunError::Index`] naming what the application may compute differently.
    pub fn check(&self, conn: &Connection, index: &ComputedIndex, condition: &str) -> Result<()> {
        self.check_write(conn, index, &index.built(), condition)
    }

    /// The same, unless `written` leaves the entries of that index alone.
    fn check_write(
        &self,
        conn: &Connection,
        ComputedIndex(schema): &ComputedIndex,
        written: &Written,
        condition: &str,
    ) -> Result<()> {
        let values = Values::new(conn, self.versions, Vec::new(), schema.iter().collect())
            .for_sql_file(self.imitated, &self.replaced)
            .of_late_rows(condition, self.folds_letters);
        let Some((_, cause)) = differing(&values, schema, written)?.into_iter().next() else {
            return Ok(());
        };
        let Mismatch { problem, remedy, .. } =
            Mismatch::warn_of("the entry of a row that was written during the run", &cause);
        let Definition { name, table, .. } = schema[1].clone();
        let problem = format!(
            "{problem}. The application could find the index malformed, so dotfill has not stored that entry; correct the row and \
             repeat the command, or {remedy}; --ignore-sqlite-version proceeds anyway"
        );
        Err(RunError::Index { index: name.into(), table: table.into(), problem })
    }
}

/// The rows of one table that a transaction has inserted or updated.
#[derive(Default)]
struct WrittenRows {
    /// At most [`KEYS_MAX`] of them.
    rowids: Vec<i64>,
    bounds: Option<(i64, i64)>,
    /// The same for a table without rowids. Each key is a row value in SQL.
    keys: Vec<String>,
}

impl WrittenRows {
    fn add_rowid(&mut self, rowid: i64) {
        let (first, last) = self.bounds.unwrap_or((rowid, rowid));
        self.bounds = Some((first.min(rowid), last.max(rowid)));
        if self.rowids.len() < KEYS_MAX {
            self.rowids.push(rowid);
        }
    }

    fn add_key(&mut self, key: String) {
        if self.keys.len() < KEYS_MAX {
            self.keys.push(key);
        }
    }

    fn is_empty(&self) -> bool {
        self.bounds.is_none() && self.keys.is_empty()
    }

    /// A condition that at least these rows of `table` meet.
    fn condition(&self, table: &Table) -> String {
        let key = table.scan.columns();
        match self.bounds {
            Some((first, last)) if self.rowids.len() == KEYS_MAX => {
                format!("{key} BETWEEN {first} AND {last}")
            }
            Some(_) => format!("{key} IN ({})", list(self.rowids.iter().map(i64::to_string))),
            None if self.keys.len() == KEYS_MAX => ALL_ROWS.to_owned(),
            None => format!("({key}) IN (VALUES {})", self.keys.join(", ")),
        }
    }
}

/// The written rows of each guarded table, with its name.
#[derive(Clone, Default)]
struct Writes(Arc<Mutex<Vec<(SqlName, WrittenRows)>>>);

impl Writes {
    fn note(&self, table: &str, add: impl FnOnce(&mut WrittenRows)) {
        let mut all = self.0.lock();
        if let Some((_, rows)) = all.iter_mut().find(|(name, _)| name == table) {
            add(rows);
        }
    }

    /// Has temporary triggers report the writes of those `tables` that have no rowids, which the update hook leaves out.
    fn replace_triggers(&self, conn: &Connection, tables: &[&str]) -> Result<(), DbError> {
        for name in Objects::temporary(conn).prefixed(WROTE).names()? {
            conn.execute_batch(&format!("DROP TRIGGER IF EXISTS temp.{}", ident(&name)))
                .doing(WHAT)?;
        }
        for name in tables {
            let table = Table::read_to_index(conn, name)?;
            if table.key_kind != KeyKind::WithoutRowid {
                continue;
            }
            let writes = self.clone();
            let note = move |call: &mut Context<'_>| {
                let key = format!("({})", call.get::<String>(1)?);
                writes.note(&call.get::<String>(0)?, |rows| rows.add_key(key));
                Ok(0)
            };
            conn.create_scalar_function(WROTE, 2, FunctionFlags::SQLITE_UTF8, note).doing(WHAT)?;
            let cells =
                table.scan.terms.iter().map(|term| literal_sql(&format!("NEW.{}", term.sql)));
            let key = cells.collect::<Vec<_>>().join(" || ', ' || ");
            for event in ["INSERT", "UPDATE"] {
                let sql = format!(
                    "CREATE TEMP TRIGGER {} AFTER {event} ON main.{} BEGIN SELECT {WROTE}({}, {key}); END",
                    ident(&format!("{WROTE}_{event}_{name}")),
                    table.sql(),
                    text(name)
                );
                conn.execute_batch(&sql).doing(WHAT)?;
            }
        }
        Ok(())
    }
}

/// SQL that spells `value` as an expression without affinity. `quote()` would end a text at a zero byte.
fn literal_sql(value: &str) -> String {
    format!(
        "iif(typeof({value}) = 'text', '+CAST(' || quote(CAST({value} AS BLOB)) || ' AS TEXT)', quote({value}))"
    )
}

/// Checks each transaction of the job's connection before its commit.
pub(super) struct WriteGuard {
    pub check: ValueCheck,
    written: Vec<Written>,
    way: Writing,
    rows: Writes,
    /// The tables and indexes of the schema with this version, and the computed indexes of the written tables.
    schema_version: Option<i64>,
    trees: Vec<Object>,
    indexes: Vec<(Object, ComputedIndex)>,
}

impl WriteGuard {
    /// Returns `None` if the `expected` definitions have no computed index, which spares the job any cost.
    pub fn new(
        conn: &Connection,
        mut check: ValueCheck,
        (expected, mut written): (&[Definition], Vec<Written>),
        way: Writing,
    ) -> Result<Option<Self>, DbError> {
        let of_kind =
            |kind: &'static str| expected.iter().filter(move |object| object.kind == kind);
        let mut tables = HashMap::<&SqlName, Vec<&Definition>>::new();
        for table in of_kind("table") {
            tables.entry(&table.name).or_default().push(table);
        }
        let is_guarded = |index: &Definition| {
            let namesakes = tables.get(&index.table);
            namesakes.into_iter().flatten().any(|table| is_computed(table, index))
        };
        if !of_kind("index").any(is_guarded) {
            return Ok(None);
        }
        // The evidence costs a pass over each table with such an index, which only a build is worth.
        let builds_folded = |name: &SqlName| {
            let mut built = expected.iter().filter(|index| index.is("index", name));
            built.any(|index| !Folding::list(&tokens(&index.sql)).is_empty())
        };
        check.folds_letters =
            written.iter().filter_map(|write| write.index.as_ref()).any(builds_folded)
                && matches!(LetterCase::read(conn)?, LetterCase::Converted(_));
        // A row that is deleted leaves no entry.
        for write in &mut written {
            write.rows.deletes = false;
        }
        let (rows, trees, indexes) = Default::default();
        Ok(Some(Self { check, written, way, rows, schema_version: None, trees, indexes }))
    }

    /// Is called before each transaction.
    pub fn prepare(&mut self, conn: &mut Connection, schema_version: i64) -> Result<(), DbError> {
        if self.schema_version != Some(schema_version) {
            self.read_schema(conn, schema_version)?;
            self.rows.replace_triggers(conn, &self.list_tables())?;
        }
        let empty = |table: &str| (table.into(), WrittenRows::default());
        *self.rows.0.lock() = self.list_tables().into_iter().map(empty).collect();
        let writes = self.rows.clone();
        let note = move |action: Action, database: &str, table: &str, rowid: i64| {
            if action != Action::SQLITE_DELETE && database == "main" {
                writes.note(table, |rows| rows.add_rowid(rowid));
            }
        };
        conn.update_hook((!self.indexes.is_empty()).then_some(note)).doing(WHAT)
    }

    /// The same guard for another connection, which lacks its triggers.
    pub fn for_new_connection(self) -> Self {
        Self { schema_version: None, ..self }
    }

    /// The tables of the guarded indexes.
    fn list_tables(&self) -> Vec<&str> {
        let tables: BTreeSet<&str> = self.indexes.iter().map(|(index, _)| &*index.table).collect();
        tables.into_iter().collect()
    }

    fn read_schema(&mut self, conn: &Connection, schema_version: i64) -> Result<(), DbError> {
        self.trees = Objects::of(conn).kinds(&["table", "index"]).all()?;
        self.indexes.clear();
        for index in self.trees.iter().filter(|tree| tree.kind == "index" && tree.sql.is_some()) {
            if self.written.iter().any(|write| write.table == index.table) {
                let found =
                    ComputedIndex::read(conn, &index.name, &index.table, index.definition())?;
                self.indexes.extend(found.map(|found| (index.clone(), found)));
            }
        }
        self.schema_version = Some(schema_version);
        Ok(())
    }

    /// Is called before the commit, with the version that the schema has by then.
    ///
    /// # Errors
    /// As [`ValueCheck::check`].
    pub fn check(&mut self, conn: &Connection, schema_version: i64) -> Result<()> {
        let mut before = None;
        if self.schema_version != Some(schema_version) {
            before = Some(std::mem::take(&mut self.trees));
            let read = self.read_schema(conn, schema_version);
            // The transaction may still be rolled back.
            self.schema_version = None;
            read?;
        }
        let rows = std::mem::take(&mut *self.rows.0.lock());
        for (object, index) in &self.indexes {
            // An index under a reserved name reads columns that have such names too.
            let is_reserved = object.name.starts_with(OWN);
            let is_built = self
                .written
                .iter()
                .any(|write| write.index.as_ref().is_some_and(|name| name == object.name));
            if is_built && before.as_ref().is_some_and(|before| self.is_new(object, before)) {
                self.check.check(conn, index, ALL_ROWS)?;
                continue;
            }
            let found = rows.iter().find(|(table, _)| table == object.table);
            let Some((_, found)) = found.filter(|(_, rows)| !rows.is_empty()) else { continue };
            let condition = found.condition(&Table::read_to_index(conn, &object.table)?);
            let mut write =
                if is_reserved { index.built() } else { Written { index: None, ..index.built() } };
            let writes = self.written.iter().filter(|write| write.table == object.table);
            writes.for_each(|other| write.rows.add(&other.rows));
            self.check.check_write(conn, index, &write, &condition)?;
        }
        Ok(())
    }

    /// Whether a statement has built `index` since the schema had the trees `before`. Any other way has checked its rows.
    fn is_new(&self, index: &Object, before: &[Object]) -> bool {
        !before.iter().any(|tree| {
            tree.root_page == index.root_page
                && (self.way == Writing::Copies
                    || tree.name.starts_with(OWN)
                    || tree.sql == index.sql)
        })
    }
}
