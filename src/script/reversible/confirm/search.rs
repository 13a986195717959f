//! Finds the search indexes that would not fit their restored tables.
//!
//! The rollback fires no trigger, so an index stays as it is. It fits as well as it does now if no
//! indexed cell changes. Otherwise only the `integrity-check` of an FTS5 index with external
//! content can show that it fits; any other virtual table stops the rollback. A partial trial
//! can only show that no indexed cell of its rows changes.

use rusqlite::{Connection, ErrorCode};

use super::trial::Trial;
use super::{image, keeps_columns};
use crate::db::application::Definition;
use crate::db::full_text::fts5_tables;
use crate::db::quote::ident;
use crate::db::{self, DbError, Doing};
use crate::migration::script::ParsedSql;
use crate::reversible::down::{Down, Pairing};
use crate::reversible::follow::{Stop, key_text};

use crate::reversible::log::DELETE;
use crate::reversible::schema::is_virtual;

/// A virtual table, and a former table whose indexed cells the rollback may change.
pub(super) struct IndexCheck {
    index: String,
    /// The number of the former table, and the names of its key and its indexed columns.
    table: usize,
    columns: Vec<String>,
    /// Its inner tables, if `SQLite` can compare it with its content.
    inner: Vec<String>,
}

impl IndexCheck {
    pub fn all(live: &Connection, down: &Down<'_>) -> Result<Vec<Self>, DbError> {
        let mut found = Vec::new();
        for index in down.target.iter().filter(|object| is_virtual(object)) {
            let content = ParsedSql::new(index.sql.as_str()).content_table().unwrap_or_default();
            let inner = fts5_tables(live, &index.name)?.into_iter().map(|(_, name)| name);
            let inner: Vec<String> = inner.filter(|_| !content.is_empty()).collect();

            for (table, pairing) in down.old.iter().enumerate() {
                let Some(columns) = indexed_columns(down, pairing, index, &content) else {
                    continue;
                };
                if !keeps_columns(live, down, &pairing.table.name, &columns)? {
                    let (index, inner) = (index.name.to_string(), inner.clone());
                    found.push(Self { index, table, columns, inner });
                }
            }
        }
        Ok(found)
    }

    pub fn has_content(&self) -> bool {
        !self.inner.is_empty()
    }

    /// Copies the index. Returns false if it needs no check: nothing was written, and the
    /// application has not rebuilt it for the file's rows.
    pub fn prepare(&self, trial: &Trial<'_>) -> Result<bool, DbError> {
        for table in self.inner.iter().map(|name| ident(name)) {
            trial.scratch.execute(&format!(
                "DELETE FROM main.{table}; INSERT INTO main.{table} SELECT * FROM live.{table}"
            ))?;
        }
        Ok(trial.is_written() || self.fits(trial)?)
    }

    /// Whether `SQLite` confirms that the index has exactly the rows of its content.
    fn fits(&self, trial: &Trial<'_>) -> Result<bool, DbError> {
        if !self.has_content() || trial.is_partial() {
            return Ok(false);
        }

        // The reset makes FTS5 forget the empty index that it has read before.
        let sql = format!(
            "PRAGMA writable_schema = RESET; INSERT INTO main.{0} ({0}, rank) VALUES ('integrity-check', 1)",
            ident(&self.index)
        );
        let done = trial.scratch.conn.execute_batch(&sql);
        match done.as_ref().map_err(rusqlite::Error::sqlite_error_code) {
            Err(Some(ErrorCode::DatabaseCorrupt | ErrorCode::Unknown)) => Ok(false),
            _ => done.doing(super::WHAT).map(|()| true),
        }
    }

    /// The query for the key and the indexed cells of each row of `table`. `name` gives the SQL
    /// for a former column.
    fn select(&self, trial: &Trial<'_>, table: &str, name: &dyn Fn(&str) -> String) -> String {
        let key = key_text(trial.down.old[self.table].table.key.iter().map(|key| name(&key.name)));
        format!(
            "SELECT {key} AS key, {} FROM {table}",
            image(self.columns.iter().map(|column| name(column)))
        )
    }

    /// The same for the present table in `schema`, if there is one.
    fn select_present(&self, trial: &Trial<'_>, schema: &str) -> Option<String> {
        let pairing = &trial.down.old[self.table];
        let heir = &trial.down.new[pairing.heir?].log.table;
        Some(self.select(trial, &format!("{schema}.{}", heir.sql()), &|name| {
            pairing.old.heir_column(heir, name).map_or("NULL".to_owned(), |now| ident(&now))
        }))
    }

    fn saved_rows(&self) -> String {
        ident(&format!("_dotfill_indexed{}_{}", self.table, self.index))
    }

    /// Before a partial trial goes back, saves the indexed cells of its rows. It cannot decide
    /// about a deletion that may have reached the rows which the file has removed.
    pub fn save_loaded_rows(&self, trial: &Trial<'_>) -> Result<(), DbError> {
        if db::has_table(trial.live, &trial.down.names.work(&format!("rows{}", self.table)))? {
            let why =
                format!("it was deleted, so the search index {} may not fit", ident(&self.index));
            for log in trial.down.new.iter().map(|new| &new.log) {
                let key = key_text(log.key.iter().map(|at| format!("o{at}")));
                let rows =
                    format!("SELECT {key} AS key FROM {} WHERE op = {DELETE}", trial.entries(log));
                trial.note(&log.table.name, Stop::Row, &why, &rows)?;
            }
        }
        let Some(rows) = self.select_present(trial, "main") else { return Ok(()) };
        trial.scratch.execute(&format!("CREATE TEMP TABLE {} AS {rows}", self.saved_rows()))
    }

    pub fn run(&self, trial: &Trial<'_>) -> Result<(), DbError> {
        let pairing = &trial.down.old[self.table];
        let restored =
            self.select(trial, &trial.restored(&pairing.table.name), &|name| ident(name));
        let changed = match self.select_present(trial, "live") {
            None => restored,
            Some(mut present) => {
                if trial.is_partial() {
                    present = format!("SELECT * FROM {}", self.saved_rows());
                }
                format!(
                    "SELECT key FROM ({restored} EXCEPT {present}) \
                     UNION SELECT key FROM ({present} EXCEPT {restored})"
                )
            }
        };

        if !self.fits(trial)? {
            let index = ident(&self.index);
            let why =
                format!("the rollback changes it, so the search index {index} must be rebuilt");
            trial.note(&pairing.table.name, Stop::Row, &why, &changed)?;
        }
        Ok(())
    }
}

/// The columns of a former table that reach `index`: as its `content`, through a view that is its
/// content, or by triggers. `None` if the table has nothing to do with it.
fn indexed_columns(
    down: &Down<'_>,
    pairing: &Pairing<'_>,
    index: &Definition,
    content: &str,
) -> Option<Vec<String>> {
    let table = &pairing.table;
    let feeds = |object: &Definition| {
        let sql = ParsedSql::new(object.sql.as_str());
        let is_feed = match object.kind.as_str() {
            "trigger" => object.table == table.name && sql.mentions(&[&index.name]),
            "view" => object.name == content && sql.mentions(&[&table.name]),
            _ => object == index && content == table.name,
        };
        is_feed.then_some(sql)
    };
    let texts: Vec<ParsedSql> = down.target.iter().filter_map(feeds).collect();

    let indexed = table.columns.iter().filter(|column| {
        column.key_position > 0
            || texts.iter().any(|sql| sql.mentions(&[&column.name]) || sql.has_any("*"))
    });
    (!texts.is_empty()).then(|| indexed.map(|column| column.name.to_string()).collect())
}
