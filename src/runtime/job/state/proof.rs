//! What is recorded of a verification, and whether that still holds.

use rusqlite::Connection;
use serde::{Deserialize, Serialize};

use super::{ChangeRow, MigrationRow, Phase, SetRow};
use crate::db::DbError;
use crate::db::schema::Objects;

/// What a proof over a whole table found.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Proof {
    /// Rows that were looked at.
    pub rows: u64,
    /// Rows whose expression fails, which the file says to skip.
    pub rows_skipped: u64,
    /// Cells that users own.
    pub rows_user_owned: u64,
    /// Rows that others changed and that are noted to be derived again.
    pub rows_dirty: u64,
    /// The digest of the rows, as hexadecimal digits.
    pub digest: String,
    /// The `SQLite` that evaluated the expressions.
    pub sqlite_version: String,
    /// The dotfill that made it.
    pub dotfill_version: String,
    /// The fencing token of the runner that made it.
    pub token: i64,
    /// A digest of the tables' definitions, indexes and triggers, ours included: while they are the
    /// same, whatever others write is noted.
    pub schema: String,
}

/// Whether the tables are defined as when the proof was made, by the same programs.
pub fn is_unchanged(conn: &Connection, id: &str, proof: &Proof) -> Result<bool, DbError> {
    Ok(proof.sqlite_version == rusqlite::version()
        && proof.dotfill_version == env!("CARGO_PKG_VERSION")
        && proof.schema == schema(conn, id)?)
}

/// A digest of the definitions of the tables of a migration, with their indexes and triggers. Of a set
/// these are also its adds, its removes, its view and the table of the old form.
pub fn schema(conn: &Connection, id: &str) -> Result<String, DbError> {
    let mut hasher = blake3::Hasher::new();
    for change in ChangeRow::of(conn, id)? {
        for name in names(conn, change)? {
            let mut objects = Objects::of(conn).on_table(&name).all()?;
            objects.sort_by(|a, b| (&a.kind, a.name.as_str()).cmp(&(&b.kind, b.name.as_str())));
            for object in &objects {
                for text in [object.kind.as_str(), object.name.as_str(), object.definition()] {
                    hasher.update(&(text.len() as u64).to_le_bytes());
                    hasher.update(text.as_bytes());
                }
            }
        }
    }
    Ok(hasher.finalize().to_hex()[..16].to_owned())
}

/// The tables and views that the proof of a change is about.
fn names(conn: &Connection, change: ChangeRow) -> Result<Vec<String>, DbError> {
    let mut names = vec![change.table];
    if let Some(set) = SetRow::read(conn, change.n)? {
        // The old form is a column of the table, or a table of its own: one that only has the
        // column's name is looked at in vain.
        names.extend([change.column, set.adds, set.removes, set.view]);
    }
    Ok(names)
}

impl Proof {
    /// Records it, with the schema and the programs that made it, and moves the migration to `phase`. The
    /// caller holds a write transaction.
    pub fn save(&mut self, conn: &Connection, id: &str, phase: Phase) -> Result<(), DbError> {
        rusqlite::version().clone_into(&mut self.sqlite_version);
        env!("CARGO_PKG_VERSION").clone_into(&mut self.dotfill_version);
        self.schema = schema(conn, id)?;
        MigrationRow::set_phase(conn, id, phase, Some(&self.to_json()))
    }

    pub fn to_json(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }

    /// The one that is recorded; an empty one if there is none.
    pub fn read(conn: &Connection, id: &str) -> Result<Self, DbError> {
        Ok(MigrationRow::read(conn, id)?.as_ref().and_then(recorded).unwrap_or_default())
    }
}

/// The proof of a migration, if it has one.
pub fn recorded(row: &MigrationRow) -> Option<Proof> {
    row.proof.as_deref().and_then(|text| serde_json::from_str(text).ok())
}
