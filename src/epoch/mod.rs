//! Modes, epochs and gates of sets: which step a migration may take, what every replica has to say
//! first, the triggers of a closed epoch, and what becomes of the old writes that they note. The
//! modes themselves are in [`crate::state`].

mod compact;
mod end;
mod fleet;
mod forms;
mod gate;
mod held;
mod old_writes;
mod settle;
mod steps;
#[cfg(test)]
mod tests;
mod triggers;

use rusqlite::{Connection, Row};

use crate::db::quote::ident;
use crate::db::{Datum, DbError, Table};
use crate::error::{Result, RunError};
use crate::layout::crsqlite::CrTable;
use crate::layout::or_set::{OldForm, SetTarget};
use crate::migration::{Change, Migration, OldWrites};
use crate::plan::resolve_set;
use crate::state::{ChangeRow, FleetRow, MigrationRow, ModeRow, Phase};

pub use compact::Compaction;
pub(crate) use compact::is_left;
pub(crate) use end::{
    Ending, accept_again, check_may_end, end_epoch, end_epochs, refuse_again, refuse_fed,
    refuse_pending,
};
pub use fleet::{Ack, AckOptions, AckReport, Readiness, acknowledge};
pub(crate) use forms::disagreements;
pub use gate::Condition;
pub(crate) use gate::{site, undecided, waiting};
pub use held::{HeldSettled, HeldVerdict, settle_held};
pub use old_writes::OutcomeCount;
pub(crate) use old_writes::{outcomes, pending_count, pending_of};
pub(crate) use settle::Follower;
pub use steps::{AdvanceOptions, AdvanceReport, BackReport, advance, roll_back_to};
pub(crate) use triggers::{MERGING_TABLE, forget, note_unknown, standing};

/// How often something begins again because others wrote while it was read.
const TRIES: u32 = 20;

/// A set that was begun here.
#[derive(Clone, Debug)]
pub(crate) struct EpochSet {
    /// What is translated, with its number and the objects whose epoch is closed.
    pub target: SetTarget,
    pub old_writes: OldWrites,
    /// What a refused write is told.
    pub reason: String,
    /// Whether the old form is in a table of cr-sqlite.
    pub old_replicated: bool,
    pub migration: String,
    /// Its position in the migration file.
    pub position: usize,
    pub mode: ModeRow,
    /// Whether other replicas are known, which report where they stand.
    pub is_in_fleet: bool,
}

impl EpochSet {
    /// The change at `position` of a migration, if it is one of a set; `target` has its number.
    pub fn new(
        conn: &Connection,
        migration: &Migration,
        position: usize,
        target: SetTarget,
    ) -> Result<Option<Self>, DbError> {
        let Some(Change::OrSet(change)) = migration.changes.get(position) else {
            return Ok(None);
        };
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
    fn old_table(&self) -> &str {
        match &self.target.old {
            OldForm::Column { .. } => &self.target.table.name,
            OldForm::Rows { table, .. } => table,
        }
    }

    /// A side table.
    fn side(&self, what: &str) -> String {
        side_table(what, self.target.n)
    }
}

/// The name of a side table of change `n`.
fn side_table(what: &str, n: i64) -> String {
    format!("_dotfill_{what}_{n}")
}

/// What a write of the old form is told in a closed epoch. `RAISE` takes it as a literal.
pub(crate) fn rejection(source: &str, table: &str, epoch: &str, client: Option<&str>) -> String {
    format!("old {source} write rejected: {table} is in epoch {epoch}; {}", upgrade(client))
}

/// What the client that wrote it has to do.
pub(crate) fn upgrade(minimum_client: Option<&str>) -> String {
    let to = minimum_client.map(|version| format!(" to {version}")).unwrap_or_default();
    format!("upgrade{to} and resync")
}

/// Refuses a migration without sets: modes are about them.
pub(crate) fn check_has_sets(migration: &Migration) -> Result<()> {
    if migration.changes.iter().any(|change| matches!(change, Change::OrSet(_))) {
        return Ok(());
    }
    Err(RunError::refused(
        migration.id.as_str(),
        "it has no modes: only changes of kind \"or_set\" have them",
        "use `dotfill run MIGRATION --db FILE` and `dotfill close MIGRATION --db FILE`",
    ))
}

/// The sets of a migration that was begun here. A replica that was fed by deltas follows no old form,
/// so it has no mode.
pub(crate) fn sets_in(conn: &Connection, migration: &Migration) -> Result<Vec<EpochSet>> {
    let id = migration.id.as_str();
    let phase = MigrationRow::read(conn, id)?.map(|row| row.phase);
    if matches!(phase, Some(Phase::Applying | Phase::Applied)) {
        let remedy = if standing(conn, id)?.is_empty() {
            format!(
                "`dotfill run {id} --db FILE` makes this replica derive for itself from now on; then \
                 it has modes too"
            )
        } else {
            format!(
                "it refuses old writes already; `dotfill apply` takes newer deltas, and `dotfill \
                 close {id} --db FILE` ends it"
            )
        };
        let problem = "its values came from deltas and no old form is followed here, so it has no \
                       mode of its own";
        return Err(RunError::refused(id, problem, remedy));
    }
    let changes = ChangeRow::of(conn, id)?;
    let mut sets = Vec::new();
    for (position, change) in migration.changes.iter().enumerate() {
        let Change::OrSet(change) = change else { continue };
        let target = resolve_set(conn, migration, position, change)?.target;
        let row = changes.iter().find(|row| usize::try_from(row.position) == Ok(position));
        let n = row.map(|row| row.n).ok_or_else(|| {
            RunError::refused(
                id,
                format!("the set of table {} is not filled here yet", target.table.sql()),
                format!("`dotfill run {id} --db FILE` fills and verifies it first"),
            )
        })?;
        sets.extend(EpochSet::new(conn, migration, position, SetTarget { n, ..target })?);
    }
    Ok(sets)
}

/// The condition that columns are pairwise equal.
fn same(left: &[String], right: &[String]) -> String {
    let pairs: Vec<String> = left.iter().zip(right).map(|(a, b)| format!("{a} = {b}")).collect();
    pairs.join(" AND ")
}

/// `?1, ?2, ..`: as many parameters.
fn parameters(count: usize) -> Vec<String> {
    (1..=count).map(|i| format!("?{i}")).collect()
}

/// All columns of a row.
fn cells(row: &Row<'_>) -> rusqlite::Result<Vec<Datum>> {
    (0..row.as_ref().column_count()).map(|i| row.get(i)).collect()
}

/// The columns of the adds.
fn add_columns(target: &SetTarget) -> Vec<String> {
    target.keys().into_iter().chain(["element".to_owned(), "dot".to_owned()]).collect()
}

/// The adds `a` of the object with these key columns that were not removed: what follows SELECT.
fn visible_adds(target: &SetTarget, keys: &[String]) -> String {
    format!(
        "FROM {} AS a WHERE {} AND {}",
        ident(&target.adds),
        same(&target.keys_of("a"), keys),
        is_visible(target)
    )
}

/// The condition that the add `a` was not removed.
fn is_visible(target: &SetTarget) -> String {
    format!("NOT EXISTS (SELECT 1 FROM {} AS r WHERE r.dot = a.dot)", ident(&target.removes))
}
