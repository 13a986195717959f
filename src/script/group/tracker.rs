//! Finds the [`Usage`] of each statement of a deploy, on an empty copy of the schema.
//!
//! A statement uses every table that `SQLite`'s authorizer reports for it, or that its triggers, views
//! and search indexes name. One that does not compile uses all of every table that it names. Only
//! these statements are harmless, and use nothing:
//! - an empty ordinary table, a view, or a column without a check, each under an unused name;
//! - creating or dropping an index that is not unique;
//! - maintenance and statistics, such as `ANALYZE`;
//! - work on new ordinary tables that no row of the application has reached.

mod definitions;
mod rows;

use std::collections::BTreeMap;

use rusqlite::Connection;

use super::usage::{ColumnName, Columns, Tables, Usage};
use crate::db::schema::{Object, Objects};
use crate::db::{DbError, Sql};
use crate::migration::script::{Action, ParsedSql};
use crate::text::name::SqlName;

/// What the earlier statements of a deploy mean for the later ones.
#[derive(Clone, Debug, Default)]
pub struct Tracker {
    /// The names under which the application's rows are, or have been.
    live: Tables,
    /// Whether the application may write the new tables too.
    counts_new_tables: bool,
    /// Columns that the deploy has added, and that the old version therefore does not write.
    added: Columns,
    /// Columns that the deploy has dropped or renamed.
    freed: Columns,
    /// The former name of each column that was renamed or copied, alone or with its table.
    origins: BTreeMap<ColumnName, ColumnName>,
}

/// One statement that is being noted.
struct Noting<'n> {
    tracker: &'n mut Tracker,
    usage: &'n mut Usage,
    scratch: &'n mut Connection,
    sql: &'n ParsedSql,
}

impl Tracker {
    /// For a deploy that begins on the database `conn`, whose `ignored` tables only a tool writes.
    pub fn new(conn: &Connection, ignored: &[SqlName]) -> Result<Self, DbError> {
        let objects = Objects::of(conn).kinds(&["table", "view"]);
        let mut live =
            objects.not_prefixed("_dotfill").not_prefixed("sqlite_").lowercase_names()?;
        live.retain(|name| !ignored.iter().any(|table| table == name));
        Ok(Self { live: live.into_iter().collect(), ..Self::default() })
    }

    /// For a run that stops at a stage, after which the application knows the new tables.
    pub(crate) fn counting_new_tables(self) -> Self {
        Self { counts_new_tables: true, ..self }
    }

    /// Whether the database has no table that the application could be writing.
    pub(crate) fn is_empty(&self) -> bool {
        self.live.is_empty() && !self.counts_new_tables
    }

    pub(crate) fn is_live(&self, table: &str) -> bool {
        self.counts_new_tables || self.live.contains(table)
    }

    /// Notes a statement before it runs on `scratch`. The result of a query is not used.
    pub fn note(&mut self, usage: &mut Usage, scratch: &mut Connection, sql: &ParsedSql) {
        if self.is_empty() {
            return;
        }
        let mut noting = Noting { tracker: self, usage, scratch, sql };
        match Action::of(&sql.tokens()) {
            Some(Action::Rows) => noting.write(),
            Some(Action::Schema(ddl)) => noting.define(&ddl),
            _ => {}
        }
    }

    /// Notes a query whose result the migration's code gets.
    pub fn note_query(&mut self, usage: &mut Usage, scratch: &mut Connection, sql: &ParsedSql) {
        Noting { tracker: self, usage, scratch, sql }.query();
    }

    /// Notes code that reads and writes `tables` by statements that dotfill does not see.
    pub fn note_unseen(&mut self, usage: &mut Usage, scratch: &Connection, tables: &Tables) {
        if self.admit(usage, tables, tables) {
            let columns = all_columns(scratch, tables);
            usage.read.extend(columns.iter().cloned());
            usage.written.extend(columns);
            usage.leaves_gap = true;
        }
    }

    /// Notes a migration that cannot be rehearsed, and therefore depends on everything.
    pub(crate) fn note_unknown(&mut self, usage: &mut Usage, scratch: &Connection) {
        self.note_unseen(usage, scratch, &self.live.clone());
        usage.changes_schema = true;
    }

    /// Adds the `tables` of one statement, and the `altered` ones among them. Returns false if the
    /// statement is harmless, because none of them is live, and the migration's code has no rows
    /// that it could write there.
    fn admit(&mut self, usage: &mut Usage, tables: &Tables, altered: &Tables) -> bool {
        let is_used = tables.iter().any(|table| self.is_live(table)) || !usage.read.is_empty();
        if is_used {
            self.live.extend(tables.iter().cloned());
            usage.tables.extend(tables.iter().cloned());
            usage.altered.extend(altered.iter().cloned());
        }
        is_used
    }
}

impl Noting<'_> {
    fn admit(&mut self, tables: &Tables) -> bool {
        self.tracker.admit(self.usage, tables, tables)
    }

    /// The objects of the schema. The copy is in memory, so only a broken schema has none.
    fn objects(&self) -> Vec<Object> {
        let lists = [Objects::of(self.scratch).all(), Objects::temporary(self.scratch).all()];
        let mut objects: Vec<Object> = lists.into_iter().flatten().flatten().collect();
        for object in &mut objects {
            object.name = object.name.to_ascii_lowercase().into();
            object.table = object.table.to_ascii_lowercase().into();
        }
        objects.retain(|object| !object.name.starts_with("sqlite_"));
        objects
    }
}

/// Every token as a name in lower case.
pub(super) fn names(sql: &ParsedSql) -> Tables {
    sql.names().map(|name| name.to_ascii_lowercase()).collect()
}

/// The tables and views among `words`, and those that their views, search indexes and triggers name.
fn reach(objects: &[Object], mut words: Tables) -> Tables {
    let mut tables = Tables::new();
    while let Some(word) = words.pop_first() {
        let is_relation = |object: &Object| object.name == word && object.table == word;
        if !objects.iter().any(is_relation) || !tables.insert(word.clone()) {
            continue;
        }
        for object in objects.iter().filter(|object| object.root_page == 0) {
            if object.table == word {
                words.extend(names(&ParsedSql::new(object.definition())));
            } else if is_inner_table(&word, object) {
                words.insert(object.name.to_string());
            }
        }
    }
    tables
}

/// Whether `table` may be one in which the virtual table `owner` keeps its data.
fn is_inner_table(table: &str, owner: &Object) -> bool {
    owner.kind == "table"
        && table.strip_prefix(owner.name.as_str()).is_some_and(|suffix| suffix.starts_with('_'))
}

/// The rows and all columns of `tables`.
fn all_columns<'t>(scratch: &Connection, tables: impl IntoIterator<Item = &'t String>) -> Columns {
    let sql = "SELECT name FROM pragma_table_xinfo(?1)";
    let mut columns = Columns::new();
    for table in tables {
        // Only a view that does not compile fails, and it stores no values.
        let listed = scratch.all("list columns", sql, [table], |row| row.get::<_, String>(0));
        columns.extend(listed.iter().flatten().map(|column| ColumnName::new(table, column)));
        columns.insert(ColumnName::rows_of(table));
    }
    columns
}
