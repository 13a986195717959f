//! Which triggers fire on the write connection, and how dotfill's own triggers recognise its writes.

use rusqlite::Connection;
use rusqlite::config::DbConfig;

use crate::db::crdt::crsqlite::CrTable;
use crate::db::effects::{Trigger, application_triggers};
use crate::db::quote::ident;
use crate::db::schema::{Object, Objects};
use crate::db::{self, DbError, Doing, Sql};
use crate::job::error::{Result, RunError};

/// The triggers that fire for a job's writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Fire {
    /// None, except those of an online alter.
    #[default]
    None,
    /// dotfill's own, so that other changes notice the writes, and not the application's.
    Own,
    /// Those of derived changes, and of SQL files other than the one with this number.
    OtherMigrations(i64),
    /// All.
    All,
}

/// Whether a cut-over or a reversible file records the writes to `table`, so that triggers must fire for each.
pub fn is_logged(conn: &Connection, table: &str) -> Result<bool, DbError> {
    let names = Objects::triggers(conn).on_table(table).names()?;
    Ok(names
        .iter()
        .any(|name| name.starts_with("_dotfill_cut_") || name.starts_with("_dotfill_back_")))
}

/// Whether one of dotfill's triggers tracks writes for another migration than SQL file `file`.
fn is_of_other_migration(trigger: &str, file: i64) -> bool {
    let name = trigger.trim_start_matches("_dotfill_");
    match name.split_once('_') {
        Some(("watch" | "cut" | "back" | "keys" | "fill", rest)) => {
            !rest.starts_with(&format!("{file}_"))
        }
        Some(("kept", _)) => true,
        _ => name.starts_with(|first: char| first.is_ascii_digit()),
    }
}

/// Whether `trigger` logs the writes to a replicated table or to cr-sqlite's own for a cut-over.
fn is_of_online_alter(conn: &Connection, trigger: &Object) -> Result<bool, DbError> {
    let table = CrTable::owner_of(&trigger.table).unwrap_or(&trigger.table);
    Ok(trigger.name.starts_with("_dotfill_cut_") && CrTable::exists(conn, table)?)
}

/// The trigger state of one write connection.
#[derive(Debug)]
pub(crate) struct Firing {
    fire: Fire,
    /// The application's triggers that the job was checked against; `None` if they are skipped.
    known: Option<Vec<Trigger>>,
    /// The schema version for which `known` and the temporary copies are up to date.
    schema_version: Option<i64>,
}

impl Firing {
    pub fn new(conn: &Connection) -> Result<Self, DbError> {
        Ok(Self {
            fire: Fire::None,
            known: Some(application_triggers(conn)?),
            schema_version: None,
        })
    }

    /// Has triggers fire if they are `needed`; those of the application unless they are `skipped`.
    pub fn set(&mut self, conn: &Connection, needed: bool, skipped: bool) -> Result<(), DbError> {
        self.fire = match (needed, skipped) {
            (false, _) => Fire::None,
            (true, true) => Fire::Own,
            (true, false) => Fire::All,
        };
        if skipped {
            self.known = None;
        }
        self.schema_version = None;
        db::fire_triggers(conn, self.fire == Fire::All)
    }

    pub fn fire_only_other_migrations(&mut self, file: i64) {
        *self = Self { fire: Fire::OtherMigrations(file), known: None, schema_version: None };
    }

    /// Prepares for a transaction on this version of the schema. Called outside the transaction.
    ///
    /// # Errors
    /// [`RunError::Altered`] if the application has a new trigger: the job must be checked again.
    pub fn prepare(&mut self, conn: &Connection, version: i64, migration: &str) -> Result<()> {
        if self.schema_version == Some(version) {
            return Ok(());
        }
        if let Some(known) = &self.known
            && let Some(new) = application_triggers(conn)?.iter().find(|t| !known.contains(t))
        {
            return Err(RunError::altered(migration, &ident(&new.table)));
        }
        self.copy_own_triggers(conn)?;
        self.schema_version = Some(version);
        Ok(())
    }

    /// Accepts the application's triggers as they are, after our own transaction changed the schema.
    pub fn accept(&mut self, conn: &Connection) -> Result<(), DbError> {
        if self.known.is_some() {
            self.known = Some(application_triggers(conn)?);
        }
        Ok(())
    }

    /// Temporary triggers fire even while triggers are disabled, so copies of ours run alone.
    fn copy_own_triggers(&self, conn: &Connection) -> Result<(), DbError> {
        let what = "copy dotfill's triggers";
        for name in Objects::temporary(conn).prefixed("_dotfill_copy_").names()? {
            conn.execute_batch(&format!("DROP TRIGGER IF EXISTS temp.{}", ident(&name)))
                .doing(what)?;
        }
        let all_fire = conn.db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER).doing(what)?;
        for trigger in Objects::triggers(conn).prefixed("_dotfill_").all()? {
            let is_copied = match self.fire {
                Fire::None => !all_fire && is_of_online_alter(conn, &trigger)?,
                Fire::All => false,
                Fire::Own => true,
                Fire::OtherMigrations(file) => is_of_other_migration(&trigger.name, file),
            };
            let Some(sql) = trigger.sql.filter(|_| is_copied) else { continue };
            let copy = sql.replacen("CREATE ", "CREATE TEMP ", 1);
            conn.execute_batch(&copy.replacen("_dotfill_", "_dotfill_copy_", 1)).doing(what)?;
        }
        Ok(())
    }

    /// Inserts the row that `derived::kind::trigger::not_ours` looks for. It lists the numbers of
    /// the migration's changes, or `only` the one that is written, and never outlives the transaction.
    pub fn mark(
        &self,
        conn: &Connection,
        migration: &str,
        only: Option<i64>,
    ) -> Result<(), DbError> {
        let sql = "INSERT INTO _dotfill_migrations (id, digest, text, phase, sqlite_version, dotfill_version) \
                   SELECT '', x'', ',' || coalesce(group_concat(n), '') || ',', '', '', '' \
                   FROM _dotfill_changes WHERE migration = ?1 AND n = coalesce(?2, n)";
        if matches!(self.fire, Fire::Own | Fire::All) {
            conn.run("mark our transaction", sql, (migration, only))?;
        }
        Ok(())
    }

    /// Deletes the row of [`Self::mark`].
    pub(crate) fn unmark(&self, conn: &Connection) -> Result<(), DbError> {
        if matches!(self.fire, Fire::Own | Fire::All) {
            conn.run(
                "unmark our transaction",
                "DELETE FROM _dotfill_migrations WHERE id = ''",
                [],
            )?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::is_of_other_migration;

    #[test]
    fn the_bulk_fill_of_another_file_learns_of_deleted_parents() {
        assert!(is_of_other_migration("_dotfill_fill_12_gone_0_delete", 1));
        assert!(!is_of_other_migration("_dotfill_fill_1_gone_0_delete", 1));
    }
}
