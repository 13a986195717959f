//! What a chain says of the epoch of its sets, and what follows for a replica that was fed by it.
//!
//! # Definitions
//! The manifest's fact `epoch`, of a migration with sets: the word of a [`ChainEpoch`]. It is kept with
//! the phase of a replica that was fed. The fact `lives` says that the elements of recreated objects carry their life.

use rusqlite::Connection;

use crate::db::crdt::crsqlite::CrTable;
use crate::derived::kind::set::earlier::is_earlier_view;
use crate::job::error::Result;
use crate::job::state::{ClosedObjects, MigrationRow, Mode, ModeRow};
use crate::migration::Migration;

/// The names of the facts.
pub(crate) const FACT: &str = "epoch";
pub(crate) const LIVES: &str = "lives";

words! {
    /// Where the sets of a chain stood.
    pub(crate) enum ChainEpoch {
        /// The old form decides.
        Open = "open",
        /// The new one does.
        Closed = "closed",
        /// The old form is being removed, or was.
        Compacted = "compacted",
    }
}

impl ChainEpoch {
    /// What the facts of a manifest say.
    pub(crate) fn of_facts(facts: &[(String, String)]) -> Option<Self> {
        facts.iter().find(|(name, _)| name == FACT).and_then(|(_, value)| Self::named(value))
    }

    /// What the last chain said that this replica was fed by.
    pub(crate) fn of_fed(row: &MigrationRow) -> Option<Self> {
        let proof: serde_json::Value = serde_json::from_str(row.proof.as_ref()?).ok()?;
        Self::named(proof.get(FACT)?.as_str()?)
    }

    /// Why nothing here says what the sets should hold, though the old form is here.
    pub(crate) fn why_not_derived(self) -> Option<&'static str> {
        match self {
            Self::Open => None,
            Self::Closed => Some(
                "the deltas come from a replica where the epoch is closed: the old form is stale",
            ),
            Self::Compacted => Some("the old form was removed on the replica that made the deltas"),
        }
    }
}

/// The facts about a migration with sets, as its manifest has them.
pub(crate) fn set_facts(
    conn: &Connection,
    migration: &Migration,
) -> Result<Vec<(&'static str, String)>> {
    if !migration.has_sets() {
        return Ok(Vec::new());
    }
    let row = ModeRow::read(conn, migration.id.as_str())?;
    // A replica that was fed passes on what it was told.
    let told = MigrationRow::read(conn, migration.id.as_str())?;
    let told = told.as_ref().and_then(ChainEpoch::of_fed);
    let epoch = match row.closed() {
        ClosedObjects::All if row.mode == Mode::CompactOld => ChainEpoch::Compacted,
        ClosedObjects::All => ChainEpoch::Closed,
        ClosedObjects::Cohort | ClosedObjects::None => told.unwrap_or(ChainEpoch::Open),
    };
    let mut facts = vec![(FACT, epoch.as_str().to_owned())];
    for (_, set) in migration.sets() {
        if CrTable::exists(conn, &set.table)? && !is_earlier_view(conn, &set.view)? {
            facts.push((LIVES, "counted".to_owned()));
            break;
        }
    }
    Ok(facts)
}
