//! The SQL files that have changed the database after a file.

use std::path::Path;

use rusqlite::Connection;

use super::emptied::assignments;
use crate::db::{DbError, Sql};
use crate::job::state::lease::ROWS_EVENT;
use crate::job::state::{MigrationRow, Phase};
use crate::migration::Migration;
use crate::migration::script::{Action, Statement};
use crate::statement::analyse::rehearse::statements;
use crate::statement::ledger::Ledger;

pub(crate) struct LaterFile {
    pub id: String,
    pub repeats: bool,
    /// Those that have begun.
    pub statements: Vec<Statement>,
}

/// The columns that later files have updated, each after its table. A change there is no sign of a new row.
#[derive(Debug, Default)]
pub(crate) struct LaterUpdates(Vec<(String, String)>);

impl LaterUpdates {
    pub fn has(&self, table: &str, column: &str) -> bool {
        self.0
            .iter()
            .any(|one| one.0.eq_ignore_ascii_case(table) && one.1.eq_ignore_ascii_case(column))
    }
}

impl Ledger {
    /// The latest comes first.
    pub fn later_files(&self, conn: &Connection) -> Result<Vec<LaterFile>, DbError> {
        let (mut later, mut files) = (Self::all(conn)?, Vec::new());
        // A group that is still recorded stands for its members.
        let ids: Vec<String> = later.iter().map(|(id, _)| id.clone()).collect();
        later.retain(|(_, other)| other.group.as_ref().is_none_or(|group| !ids.contains(group)));
        later.sort_by_key(|(_, other)| -other.n);
        for (id, other) in later {
            let is_later = other.n > self.n;
            if !is_later && !self.was_overtaken_by(conn, &id, &other)? {
                continue;
            }
            let row = MigrationRow::read(conn, &id)?;
            let row = row.filter(|row| !is_later || row.phase != Phase::RolledBack);
            let Some(row) = row else { continue };
            let Ok(file) = Migration::parse(&row.text, Path::new(&id)) else { continue };
            let begun = other.done.len() + other.running().len();
            let statements = statements(&file).iter().take(begun).cloned().collect();
            files.push(LaterFile { id, repeats: other.repeats, statements });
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
        if !self.repeats || earlier.repeats {
            return Ok(false);
        }
        let began = self.now.replace(' ', "T");
        let switched_at = earlier.cutover.as_ref().and_then(|state| state.switched_at.as_ref());
        let sql = "SELECT 1 FROM _dotfill_events \
                   WHERE migration = ?1 AND kind IN ('rolled-back', ?2) AND at > ?3 || 'Z'";
        Ok(matches!(
            Phase::of(conn, id)?,
            Some(Phase::Filling | Phase::Failed | Phase::RollingBack)
        ) || switched_at.is_some_and(|at| *at > began)
            || conn.has("read the events", sql, (id, ROWS_EVENT, &began))?)
    }

    pub fn later_updates(&self, conn: &Connection) -> Result<LaterUpdates, DbError> {
        let all = self.later_files(conn)?.into_iter().flat_map(|file| file.statements);
        let writes = all.filter(|statement| statement.action == Action::Rows);
        let mut columns: Vec<_> =
            writes.flat_map(|statement| assignments(&statement.text)).collect();
        columns.sort_unstable();
        columns.dedup();
        Ok(LaterUpdates(columns))
    }
}
