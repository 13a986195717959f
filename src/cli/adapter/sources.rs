//! The columns that applied migrations of this command were computed from.
//!
//! What the application writes there afterwards is not converted. So a later migration may remove
//! such a column only if the framework has kept the write lock since, or if the column is unchanged.

use std::collections::BTreeSet;

use rusqlite::Connection;

use super::footprint::{Columns, Footprint};
use super::scratch::ColumnName;
use crate::cli::Failure;
use crate::cli::outcome::Outcome;
use crate::db::quote::{ident, list};
use crate::db::{DbError, Sql};
use crate::job::precondition::Precondition;

/// What is known of the application's writes since a migration has taken effect.
#[derive(Clone)]
pub(super) enum Since {
    /// It has had no more chance to write than it has without dotfill.
    Locked,
    /// It has written if this no longer holds.
    Watched(Precondition),
    /// It has written, or may have. The text says how to find the rows, if that is known.
    Written(String),
}

/// The columns of one table that one migration has read.
#[derive(Clone)]
struct Source {
    migration: String,
    table: String,
    columns: Columns,
    since: Since,
}

#[derive(Clone, Default)]
pub(super) struct Sources {
    /// The tables at the start of the command. The running application writes no others.
    pub tables: BTreeSet<String>,
    list: Vec<Source>,
}

impl Sources {
    pub fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// The columns of a migration that the application may write behind it.
    pub fn exposed_by(&self, footprint: &Footprint) -> Columns {
        let mut columns = footprint.sources();
        columns.retain(|name| footprint.writes_rows() && self.tables.contains(&name.table));
        columns
    }

    pub fn add(&mut self, migration: &str, footprint: &Footprint, since: impl Fn(&str) -> Since) {
        let all = Vec::from_iter(self.exposed_by(footprint));
        for columns in all.chunk_by(|left, right| left.table == right.table) {
            let table = columns[0].table.clone();
            let (migration, columns) = (migration.to_owned(), columns.iter().cloned().collect());
            self.list.push(Source { migration, since: since(&table), table, columns });
        }
    }

    /// Each column that only the framework's lock protects, after the migration that has read it.
    pub fn locked(&self) -> impl Iterator<Item = (&str, &ColumnName)> {
        let locked = self.list.iter().filter(|source| matches!(source.since, Since::Locked));
        locked
            .flat_map(|source| source.columns.iter().map(|name| (source.migration.as_str(), name)))
    }

    /// Takes the digests of the locked sources, because the application is about to get the lock.
    pub fn watch(&mut self, conn: &Connection) {
        for source in self.list.iter_mut().filter(|source| matches!(source.since, Since::Locked)) {
            source.since =
                source.digest(conn).map_or(Since::Written(String::new()), Since::Watched);
        }
    }

    /// Counts columns of the locked sources as written: the application has had the lock after all.
    pub fn note_written(&mut self, is_written: impl Fn(&ColumnName) -> bool) {
        let mut written = Vec::new();
        for source in self.list.iter_mut().filter(|source| matches!(source.since, Since::Locked)) {
            let (columns, others) = source.columns.iter().cloned().partition(&is_written);
            source.columns = others;
            written.push(Source {
                columns,
                since: Since::Written(String::new()),
                ..source.clone()
            });
        }
        self.list.extend(written);
        self.list.retain(|source| !source.columns.is_empty());
    }

    /// Ends the watch on tables that a migration changes, since their digests are then useless.
    pub fn stop_watching(
        &mut self,
        is_changed: impl Fn(&String) -> bool,
        holds: impl Fn(&Precondition) -> bool,
    ) {
        for source in self.list.iter_mut().filter(|source| is_changed(&source.table)) {
            if let Since::Watched(digest) = &source.since {
                source.since =
                    if holds(digest) { Since::Locked } else { Since::Written(String::new()) };
            }
        }
    }

    /// What the switch of a migration has to compare.
    pub fn preconditions(&self, footprint: &Footprint) -> Vec<Precondition> {
        let changed = self.list.iter().filter(|source| footprint.changed.contains(&source.table));
        let precondition = |source: &Source| {
            let Since::Watched(mut digest) = source.since.clone() else { return None };
            digest.is_binding = !source.columns.is_disjoint(&footprint.removed);
            Some(digest)
        };
        changed.filter_map(precondition).collect()
    }

    /// Stops a migration that would remove values which an earlier one has not converted.
    pub fn check(&self, migration: &str, footprint: &Footprint) -> Result<(), Failure> {
        for source in &self.list {
            let hint = match &source.since {
                Since::Written(hint) => hint,
                Since::Watched(digest) if digest.has_failed() => "",
                Since::Watched(_) | Since::Locked => continue,
            };
            if let Some(column) = source.columns.intersection(&footprint.removed).next() {
                let Source { migration: earlier, table, .. } = source;
                // The same migration would find the same rows again.
                let split = if earlier == migration {
                    ", move the removal into a migration for a later command"
                } else {
                    ""
                };
                let message = format!(
                    "{migration} is not applied, because it would lose writes: it removes values of \
                     {column}, and the application may have written {table} after {earlier} read it. \
                     Stop the version that writes the column, convert those rows{hint}{split}, and then repeat \
                     the command"
                );
                return Err(Failure::new(Outcome::Blocked, message));
            }
        }
        Ok(())
    }
}

impl Source {
    fn digest(&self, conn: &Connection) -> Result<Precondition, DbError> {
        let sql = "SELECT lower(name) FROM pragma_table_xinfo(?1)";
        let mut names: Vec<String> =
            conn.all("list columns", sql, [&self.table], |row| row.get(0))?;
        names.retain(|name| self.columns.iter().any(|source| source.column == *name));
        if names.is_empty() {
            return Precondition::read(conn, "SELECT 1".to_owned());
        }

        let columns = list(names.iter().map(|name| ident(name)));
        Precondition::read(
            conn,
            format!("SELECT {columns} FROM {} NOT INDEXED", ident(&self.table)),
        )
    }
}
