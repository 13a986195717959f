//! Keeps a value that the application writes during a job out of an index that its `SQLite` would compute differently.
//!
//! A command searches all rows when it starts ([`super::application`]). This module repeats that same search on the rows that an index
//! gets later: [`ValueCheck`] for those that a build names, and [`WriteGuard`] for those that the job's statements write.

use std::sync::Arc;

use parking_lot::Mutex;
use rusqlite::Connection;
use rusqlite::hooks::Action;

use super::application::Mismatch;
use super::error::{Result, RunError};
use super::letter_case::LetterCase;
use crate::db::application::entries::{Written, differing, is_computed};
use crate::db::application::letters::Folding;
use crate::db::application::values::Values;
use crate::db::application::{Definition, VersionRange};
use crate::db::quote::list;
use crate::db::schema::{Object, Objects};
use crate::db::sql_tokens::tokens;
use crate::db::{self, DbError, Doing, SqliteVersion, Table};

/// The condition for all rows of a table.
pub(super) const ALL_ROWS: &str = "1";
/// How the names of dotfill's own objects begin.
const OWN: &str = "_dotfill_";
/// Of a transaction that writes more rows of one table, all rows between the first and the last are searched.
const ROWIDS_MAX: usize = 50_000;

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
            name: name.to_owned(),
            table: table.to_owned(),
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
        Err(RunError::Index { index: name, table, problem })
    }
}

/// The rows of one table that a transaction has inserted or updated.
struct WrittenRows {
    table: String,
    /// At most [`ROWIDS_MAX`] of them.
    rowids: Vec<i64>,
    bounds: Option<(i64, i64)>,
}

impl WrittenRows {
    fn add(&mut self, rowid: i64) {
        let (first, last) = self.bounds.unwrap_or((rowid, rowid));
        self.bounds = Some((first.min(rowid), last.max(rowid)));
        if self.rowids.len() < ROWIDS_MAX {
            self.rowids.push(rowid);
        }
    }

    /// What follows the rowid in a condition for these rows; `None` if there are none.
    fn test_sql(&self) -> Option<String> {
        let (first, last) = self.bounds?;
        Some(if self.rowids.len() < ROWIDS_MAX {
            format!("IN ({})", list(self.rowids.iter().map(i64::to_string)))
        } else {
            format!("BETWEEN {first} AND {last}")
        })
    }
}

/// Checks each transaction of the job's connection before its commit. `SQLite` reports no write of a table `WITHOUT ROWID`, so
/// there it only sees the indexes that a statement builds.
pub(super) struct WriteGuard {
    pub check: ValueCheck,
    written: Vec<Written>,
    way: Writing,
    rows: Arc<Mutex<Vec<WrittenRows>>>,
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
        let is_guarded = |index: &Definition| {
            let mut tables = expected.iter().filter(|table| table.is("table", &index.table));
            index.kind == "index" && tables.any(|table| is_computed(table, index))
        };
        if !expected.iter().any(is_guarded) {
            return Ok(None);
        }
        // The evidence costs a pass over each table with such an index, which only a build is worth.
        let builds_folded = |name: &String| {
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
        }
        let empty = |(index, _): &(Object, _)| WrittenRows {
            table: index.table.clone(),
            rowids: Vec::new(),
            bounds: None,
        };
        *self.rows.lock() = self.indexes.iter().map(empty).collect();
        let rows = Arc::clone(&self.rows);
        let note = move |action: Action, database: &str, table: &str, rowid: i64| {
            if action != Action::SQLITE_DELETE && database == "main" {
                let mut rows = rows.lock();
                let found = rows.iter_mut().find(|rows| rows.table.eq_ignore_ascii_case(table));
                if let Some(rows) = found {
                    rows.add(rowid);
                }
            }
        };
        conn.update_hook((!self.indexes.is_empty()).then_some(note)).doing("watch the written rows")
    }

    fn read_schema(&mut self, conn: &Connection, schema_version: i64) -> Result<(), DbError> {
        self.trees = Objects::of(conn).kinds(&["table", "index"]).all()?;
        self.indexes.clear();
        for index in self.trees.iter().filter(|tree| tree.kind == "index" && tree.sql.is_some()) {
            if self.written.iter().any(|write| write.table.eq_ignore_ascii_case(&index.table)) {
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
        let rows = std::mem::take(&mut *self.rows.lock());
        for (object, index) in &self.indexes {
            // An index under a reserved name reads columns that have such names too.
            let is_reserved = object.name.starts_with(OWN);
            let is_named = |name: &String| name.eq_ignore_ascii_case(&object.name);
            let is_built =
                self.written.iter().any(|write| write.index.as_ref().is_some_and(is_named));
            if is_built && before.as_ref().is_some_and(|before| self.is_new(object, before)) {
                self.check.check(conn, index, ALL_ROWS)?;
                continue;
            }
            let found = rows.iter().find(|rows| rows.table.eq_ignore_ascii_case(&object.table));
            let Some(test) = found.and_then(WrittenRows::test_sql) else { continue };
            let condition =
                format!("{} {test}", Table::read_to_index(conn, &object.table)?.scan.columns());
            let mut write =
                if is_reserved { index.built() } else { Written { index: None, ..index.built() } };
            let writes =
                self.written.iter().filter(|write| write.table.eq_ignore_ascii_case(&object.table));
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
