//! The tables that the applied migrations of a framework's command have used.
//!
//! A later migration that needs one of them runs while the framework still has the write lock. If
//! the application has had the lock in between, that migration may remove only what is unchanged.

use std::sync::OnceLock;

use rusqlite::Connection;
use serde::{Deserialize, Serialize};

use super::row_digests::RowDigests;
use super::usage::{ColumnName, Columns, Risk, Tables, Usage};
use crate::db::quote::{ident, list};
use crate::db::{DbError, Sql};
use crate::job::precondition::Precondition;

const KEYS_SHOWN: usize = 20;

/// What is known of the application's writes since a migration has taken effect.
enum Since {
    /// It has had no more chance to write than it has without dotfill. The digest is that of the
    /// last watch, which a migration may have made outdated.
    Locked(Option<Precondition>),
    /// It has written if this no longer holds.
    Watched(Precondition),
    /// It has written, or may have.
    Written,
}

/// How to find the keys of the rows that the application has written.
#[derive(Default)]
pub enum Keys {
    #[default]
    Unknown,
    /// A query of a loop's notes.
    Noted(String),
    Compared(RowDigests),
}

/// One table that one migration has used, and the columns that it has read there.
pub struct Source {
    pub migration: String,
    pub table: String,
    pub columns: Columns,
    /// See [`Usage::converted`].
    pub(crate) converted: Columns,
    /// See [`Usage::filled_from`].
    pub filled: Tables,
    pub keys: Keys,
    since: Since,
}

/// A [`Source`] for a later command. It has no digest if the application has written it.
#[derive(Clone, Deserialize, Serialize)]
pub struct SavedSource {
    pub migration: String,
    table: String,
    columns: Vec<String>,
    digest: Option<String>,
}

/// Why a migration must not run.
#[derive(Clone)]
pub struct Loss {
    pub migration: String,
    pub message: String,
}

#[derive(Default)]
pub struct Sources {
    /// The tables at the start of the command. The running application writes no others.
    pub tables: Tables,
    list: Vec<Source>,
    /// The first failure of [`Self::check`].
    loss: OnceLock<Loss>,
}

impl Sources {
    pub fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    pub fn has(&self, migration: &str) -> bool {
        self.list.iter().any(|source| source.migration == migration)
    }

    /// The tables of a migration that the application may write behind it.
    pub fn exposed_by<'u>(&'u self, usage: &'u Usage) -> impl Iterator<Item = &'u String> {
        usage.unsettled_tables().filter(|table| self.tables.contains(*table))
    }

    /// The sources that a migration leaves when it takes effect.
    pub fn left_by(&self, migration: &str, usage: &Usage) -> Vec<Source> {
        let source = |table: &String| Source {
            converted: usage.converted(table),
            filled: usage.filled_from(table),
            since: Since::Locked(None),
            ..Source::written(migration, table, usage.values_read(table))
        };
        self.exposed_by(usage).map(source).collect()
    }

    /// Adds a migration that has taken effect, before the application gets the lock.
    pub fn add(&mut self, migration: &str, usage: &Usage) {
        self.list.extend(self.left_by(migration, usage));
    }

    /// The warning for a migration that has used a table after a write which an earlier one has missed.
    pub fn warning(&self, migration: &str, usage: &Usage) -> Option<String> {
        let mut written = self.list.iter().filter(|source| source.is_written());
        let Source { migration: earlier, table, .. } = written.find(|source| {
            source.migration != migration
                && usage.unsettled_tables().any(|own| *own == source.table)
        })?;
        Some(format!(
            "the application may have written {table} between {earlier} and {migration}; such rows \
             got only the later migration, so check them"
        ))
    }

    /// Names the rows that have missed an applied migration, which may be why `next` has failed.
    pub fn describe_written_rows(&mut self, conn: &Connection, next: &str) -> Vec<String> {
        let describe = |source: &mut Source| {
            let Keys::Compared(rows) = std::mem::take(&mut source.keys) else { return None };
            let keys = rows.find_changed(conn, KEYS_SHOWN).ok().filter(|keys| !keys.is_empty())?;
            let (Source { migration, table, .. }, keys) = (source, keys.join("; "));
            Some(format!(
                "the application has written rows of {table} since {migration} (among their keys: \
                 {keys}); if {next} fails on them, do for them what {migration} does, and repeat the command"
            ))
        };
        self.list.iter_mut().filter(|source| !source.is_locked()).filter_map(describe).collect()
    }

    /// Adds `columns` of one table that the application has written behind a migration.
    pub fn add_written(&mut self, migration: &str, columns: Columns, keys: Keys) {
        let Some(table) = columns.first().map(|name| name.table.clone()) else { return };
        self.list.push(Source { keys, ..Source::written(migration, &table, columns) });
    }

    /// Those of which a migration has read values.
    pub fn with_values(&mut self) -> impl Iterator<Item = &mut Source> {
        self.list.iter_mut().filter(|source| !source.columns.is_empty())
    }

    /// Those that only the framework's lock protects.
    pub fn locked(&self) -> impl Iterator<Item = &Source> {
        self.list.iter().filter(|source| source.is_locked())
    }

    /// What a write risks that the application makes before `usage`, if it gets the lock.
    pub fn risk_of(&self, usage: &Usage) -> Risk {
        let removes = self.locked().any(|source| source.removed_by(usage).is_some());
        if removes { Risk::Dropped } else { Risk::Stale }
    }

    /// Removes a migration whose writes are undone.
    pub fn remove(&mut self, migration: &str) {
        self.list.retain(|source| source.migration != migration);
    }

    /// Takes the digests of the locked sources, because the application is about to get the lock.
    pub fn watch(&mut self, conn: &Connection) {
        // A write that precedes a digest is not noticed, so all of them read the same moment.
        let _snapshot = conn.unchecked_transaction();
        self.list.iter_mut().filter(|one| one.is_locked()).for_each(|one| one.watch(conn));
    }

    pub fn saved(&self) -> Vec<SavedSource> {
        let save = |source: &Source| SavedSource {
            migration: source.migration.clone(),
            table: source.table.clone(),
            columns: source.columns.iter().map(|name| name.column.clone()).collect(),
            digest: if let Since::Watched(digest) = &source.since {
                Some(digest.hex())
            } else {
                None
            },
        };
        self.list.iter().filter(|source| !source.columns.is_empty()).map(save).collect()
    }

    /// Adds the sources of an earlier command. They count as written unless their values are the same,
    /// or the user `has_converted` the written rows.
    pub fn restore(&mut self, conn: &Connection, saved: &[SavedSource], has_converted: bool) {
        let _snapshot = conn.unchecked_transaction();
        for SavedSource { migration, table, columns, digest } in saved {
            let columns: Columns = columns.iter().map(|one| ColumnName::new(table, one)).collect();
            let mut source = Source::written(migration, table, columns.clone());
            source.watch(conn);
            let is_same =
                matches!(&source.since, Since::Watched(now) if Some(now.hex()) == *digest);
            let is_right = is_same || has_converted;
            self.list.push(if is_right {
                source
            } else {
                Source::written(migration, table, columns)
            });
        }
    }

    /// Counts the locked sources as written if they have changed: the application has had the lock
    /// after all.
    pub fn note_written(&mut self, conn: &Connection) {
        for source in &mut self.list {
            if let Since::Locked(last) = &mut source.since {
                let unchanged = last.take().filter(|digest| digest.holds(conn));
                source.since = unchanged.map_or(Since::Written, Since::Watched);
            }
        }
    }

    /// Ends the watch on tables that a migration changes, since their digests are then useless.
    pub fn stop_watching(
        &mut self,
        is_changed: impl Fn(&String) -> bool,
        holds: impl Fn(&Precondition) -> bool,
    ) {
        for source in self.list.iter_mut().filter(|source| is_changed(&source.table)) {
            if let Since::Watched(digest) = &source.since {
                source.since = if holds(digest) {
                    Since::Locked(Some(digest.clone()))
                } else {
                    Since::Written
                };
            }
        }
    }

    /// What the switch of a migration has to compare.
    pub fn preconditions(&self, usage: &Usage) -> Vec<Precondition> {
        let precondition = |source: &Source| {
            let Since::Watched(digest) = &source.since else { return None };
            let mut digest = digest.clone();
            digest.is_binding = source.removed_by(usage).is_some();
            usage.tables.contains(&source.table).then_some(digest)
        };
        self.list.iter().filter_map(precondition).collect()
    }

    /// Stops a migration that would remove values which an earlier one has not converted.
    pub fn check(&self, migration: &str, usage: &Usage) -> Result<(), Loss> {
        for source in &self.list {
            if let Some(column) = source.removed_by(usage).filter(|_| source.is_written()) {
                let Source { migration: earlier, table, .. } = source;
                // The same migration would find the same rows again.
                let split = if earlier == migration {
                    ", and move the removal into a migration for a later command"
                } else {
                    ""
                };
                let message = format!(
                    "{migration} is not applied, because it would lose writes: it changes or removes \
                     {column}, and the application may have written {table} after {earlier} read it. \
                     Stop the version that writes there, convert those rows{split}"
                );
                let loss = Loss { migration: migration.to_owned(), message };
                return Err(self.loss.get_or_init(|| loss).clone());
            }
        }
        Ok(())
    }

    /// The failure of [`Self::check`] that has not been taken yet.
    pub fn take_loss(&mut self) -> Option<Loss> {
        self.loss.take()
    }
}

impl Source {
    fn written(migration: &str, table: &str, columns: Columns) -> Self {
        Self {
            migration: migration.to_owned(),
            table: table.to_owned(),
            columns,
            converted: Columns::new(),
            filled: Tables::new(),
            keys: Keys::Unknown,
            since: Since::Written,
        }
    }

    /// Whether the application should not write the table until a `later` migration has taken effect.
    /// It may if both leave its rows as they are, because every value then survives in its form, and
    /// if the later one does not expect each row to have its counterpart in a filled table.
    pub fn is_needed_by(&self, later: &Usage) -> bool {
        let uses_filled = !self.filled.is_disjoint(&later.tables);
        let reads_many = later.combines_rows || !later.scanned.is_empty();
        uses_filled && reads_many
            || later.tables.contains(&self.table)
                && (!self.converted.is_empty()
                    || uses_filled
                    || reads_many && !self.filled.is_empty()
                    || later.altered.contains(&self.table)
                    || later.updated_by_key.contains(&self.table))
    }

    pub fn is_locked(&self) -> bool {
        matches!(self.since, Since::Locked(_))
    }

    pub fn is_written(&self) -> bool {
        match &self.since {
            Since::Written => true,
            Since::Watched(digest) => digest.has_failed(),
            Since::Locked(_) => false,
        }
    }

    fn removed_by(&self, usage: &Usage) -> Option<&ColumnName> {
        self.columns.iter().find(|name| usage.removes(name))
    }

    fn watch(&mut self, conn: &Connection) {
        self.keys = Keys::Unknown;
        self.since = self.read_digests(conn).map_or(Since::Written, Since::Watched);
    }

    /// Returns the digest of all rows, and keeps that of each.
    fn read_digests(&mut self, conn: &Connection) -> Result<Precondition, DbError> {
        let sql = "SELECT name FROM pragma_table_xinfo(?1)";
        let mut names: Vec<String> =
            conn.all("list columns", sql, [&self.table], |row| row.get(0))?;
        names.retain(|name| self.columns.contains(&ColumnName::new(&self.table, name)));
        if names.is_empty() {
            return Precondition::read(conn, "SELECT 1".to_owned());
        }

        let columns = list(names.iter().map(|name| ident(name)));
        let sql = format!("SELECT {columns} FROM {} NOT INDEXED", ident(&self.table));
        // A view has no keys, and the temporary folder may have no room for them.
        let Ok((rows, digest)) = RowDigests::read(conn, &self.table, &columns) else {
            return Precondition::read(conn, sql);
        };
        self.keys = Keys::Compared(rows);
        Ok(Precondition::new(sql, digest))
    }
}
