//! The SQL files that have changed the database after a file.

use std::cell::OnceCell;
use std::collections::BTreeSet;

use rusqlite::Connection;

use crate::db::{DbError, Sql};
use crate::job::claim::held_by;
use crate::job::state::lease::ROWS_EVENT;
use crate::job::state::{ChangeRow, MigrationRow, Phase};
use crate::migration::script::{Action, Statement, sealed};
use crate::runner::conflicts::write_log::label;
use crate::statement::ledger::Ledger;
use crate::text::name::SqlName;

pub(crate) struct LaterFile {
    pub id: String,
    pub ledger: Ledger,
    /// Those that have begun.
    pub statements: Vec<Statement>,
}

/// The columns that later files have updated, each after its table. A change there is no sign of a new row.
#[derive(Debug, Default)]
pub(crate) struct LaterUpdates(Vec<(SqlName, SqlName)>);

impl LaterUpdates {
    pub fn has(&self, table: &str, column: &str) -> bool {
        self.0.iter().any(|one| one.0 == table && one.1 == column)
    }
}

/// The columns that other migrations set beside a file that repeats, which are read on first use.
/// To those migrations the file is the application, so their values do not keep a row from it.
pub(crate) struct ConcurrentUpdates<'l> {
    ledger: &'l Ledger,
    columns: OnceCell<LaterUpdates>,
}

impl<'l> ConcurrentUpdates<'l> {
    /// Valid for one transaction.
    pub(crate) fn new(ledger: &'l Ledger) -> Self {
        Self { ledger, columns: OnceCell::new() }
    }

    /// Whether they include all columns of `table` that have these `labels`.
    pub(crate) fn include(
        &self,
        conn: &Connection,
        table: &str,
        labels: &BTreeSet<String>,
    ) -> Result<bool, DbError> {
        if labels.is_empty() || !self.ledger.settings.repeats {
            return Ok(labels.is_empty());
        }
        if self.columns.get().is_none() {
            let _ = self.columns.set(self.read(conn)?);
        }
        let all = self.columns.get().into_iter().flat_map(|updates| &updates.0);
        let own = all.filter(|(name, _)| name == table);
        Ok(labels.is_subset(&own.map(|(_, column)| label(column)).collect()))
    }

    fn read(&self, conn: &Connection) -> Result<LaterUpdates, DbError> {
        let mut updates = self.ledger.later_updates(conn)?;
        for ChangeRow { migration, table, column, .. } in ChangeRow::all_columns(conn)? {
            if held_by(conn, &migration)?.is_some()
                || self.ledger.began_before_writes_of(conn, &migration)?
            {
                updates.0.push((table.into(), column.into()));
            }
        }
        Ok(updates)
    }
}

impl Ledger {
    /// The latest comes first.
    pub fn later_files(&self, conn: &Connection) -> Result<Vec<LaterFile>, DbError> {
        let (mut later, mut files) = (Self::all(conn)?, Vec::new());
        // A group that is still recorded stands for its members.
        let ids: Vec<String> = later.iter().map(|(id, _)| id.clone()).collect();
        later.retain(|(_, other)| {
            other.settings.group.as_ref().is_none_or(|group| !ids.contains(group))
        });
        later.sort_by_key(|(_, other)| -other.n);
        for (id, other) in later {
            let is_later = other.n > self.n;
            if !is_later && !self.was_overtaken_by(conn, &id, &other)? {
                continue;
            }
            let row = MigrationRow::read(conn, &id)?;
            let row = row.filter(|row| !is_later || row.phase != Phase::RolledBack);
            let Some(row) = row else { continue };
            let mut statements = sealed::statements_or_outline(&row.text, &id);
            statements.truncate(other.done.len() + other.running().len());
            files.push(LaterFile { id, ledger: other, statements });
        }
        Ok(files)
    }

    /// Whether the `earlier` file has yet to end, or has written rows or was rolled back since this
    /// one began. Only a file that repeats shares its tables with such a file.
    fn was_overtaken_by(
        &self,
        conn: &Connection,
        id: &str,
        earlier: &Self,
    ) -> Result<bool, DbError> {
        if !self.settings.repeats || earlier.settings.repeats {
            return Ok(false);
        }
        let began = self.settings.now.replace(' ', "T");
        let switched_at = earlier.cutover().and_then(|state| state.switched_at.as_ref());
        Ok(matches!(
            Phase::of(conn, id)?,
            Some(Phase::Filling | Phase::Failed | Phase::RollingBack)
        ) || switched_at.is_some_and(|at| *at > began)
            || self.began_before_writes_of(conn, id)?)
    }

    /// Whether a rollback of migration `id`, or a run that wrote rows, has ended since this one
    /// began.
    fn began_before_writes_of(&self, conn: &Connection, id: &str) -> Result<bool, DbError> {
        let sql = "SELECT 1 FROM _dotfill_events \
                   WHERE migration = ?1 AND kind IN ('rolled-back', ?2) AND at > ?3 || 'Z'";
        conn.has("read the events", sql, (id, ROWS_EVENT, self.settings.now.replace(' ', "T")))
    }

    pub fn later_updates(&self, conn: &Connection) -> Result<LaterUpdates, DbError> {
        let all = self.later_files(conn)?.into_iter().flat_map(|file| file.statements);
        let writes = all.filter(|statement| statement.action == Action::Rows);
        let mut columns = Vec::new();
        for Statement { text, .. } in writes {
            let set = text.assignments().into_iter().flat_map(|set| set.columns);
            columns.extend(set.map(|column| (text.clauses().table.clone(), column.into())));
        }
        columns.sort_unstable();
        columns.dedup();
        Ok(LaterUpdates(columns))
    }
}
