//! A set in one of its modes: what its triggers and whoever decides old writes have to know of it.

use rusqlite::Connection;

use super::{OldForm, SetTarget};
use crate::db::crdt::crsqlite::CrTable;
use crate::db::keys::same;
use crate::db::quote::ident;
use crate::db::{DbError, Table};
use crate::derived::kind::Kind;
use crate::job::state::{FleetRow, ModeRow, side_table};
use crate::migration::{Migration, OldWrites};

/// A set that was begun here.
#[derive(Clone, Debug)]
pub struct EpochSet {
    /// What is translated, with its number and the objects whose epoch is closed.
    pub target: SetTarget,
    pub(crate) old_writes: OldWrites,
    /// What a refused write is told.
    pub(crate) reason: String,
    /// Whether the old form is in a table of cr-sqlite.
    pub(crate) old_replicated: bool,
    pub(crate) migration: String,
    /// Its position in the migration file.
    pub(crate) position: usize,
    pub mode: ModeRow,
    /// Whether other replicas are known, which report where they stand.
    pub(crate) is_in_fleet: bool,
}

impl EpochSet {
    /// The change at `position` of a migration, if it is one of a set; `target` has its number.
    pub fn new(
        conn: &Connection,
        migration: &Migration,
        position: usize,
        target: SetTarget,
    ) -> Result<Option<Self>, DbError> {
        let Some(change) = migration.set(position) else { return Ok(None) };
        let old_replicated = match &target.old {
            OldForm::Column { .. } => target.is_replicated(),
            OldForm::Rows { table, .. } => {
                CrTable::find(conn, &Table::read(conn, table)?)?.is_some()
            }
        };
        let id = migration.id.as_str();
        Ok(Some(Self {
            target,
            old_writes: change.old_writes,
            reason: rejection(
                change.source.name(),
                &change.table,
                migration.epoch.as_deref().unwrap_or(id),
                migration.minimum_client.as_deref(),
            ),
            old_replicated,
            migration: id.to_owned(),
            position,
            mode: ModeRow::read(conn, id)?,
            is_in_fleet: FleetRow::read(conn, id)?.is_some(),
        }))
    }

    /// The unquoted name of the table that holds the old form.
    pub(crate) fn old_table(&self) -> &str {
        match &self.target.old {
            OldForm::Column { .. } => &self.target.table.name,
            OldForm::Rows { table, .. } => table,
        }
    }

    /// A side table.
    pub(crate) fn side(&self, what: &str) -> String {
        side_table(what, self.target.n)
    }
}

/// What a write of the old form is told in a closed epoch. `RAISE` takes it as a literal.
pub(crate) fn rejection(source: &str, table: &str, epoch: &str, client: Option<&str>) -> String {
    format!("old {source} write rejected: {table} is in epoch {epoch}; {}", upgrade(client))
}

/// What the client that wrote it has to do.
pub(crate) fn upgrade(minimum_client: Option<&str>) -> String {
    let to = minimum_client.map_or_default(|version| format!(" to {version}"));
    format!("upgrade{to} and resync")
}

/// The columns of the adds.
pub(crate) fn add_columns(target: &SetTarget) -> Vec<String> {
    target.keys().into_iter().chain(["element".to_owned(), "dot".to_owned()]).collect()
}

/// The adds `a` of the object with these key columns that are visible: what follows SELECT.
pub(crate) fn visible_adds(target: &SetTarget, keys: &[String]) -> String {
    format!(
        "FROM {} AS a WHERE {} AND {}",
        ident(&target.adds),
        same(&target.keys_of("a"), keys),
        target.lives().is_visible()
    )
}
