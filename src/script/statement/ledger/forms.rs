//! The types that the ledger and the undo log store as JSON. Their methods are in the parts that use them.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::analyse::Verb;
use crate::job::monitor::Bottleneck;
use crate::text::name::SqlName;

/// A table whose writes are recorded.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct WriteLog {
    /// `<n>_<w>`, in the names of its tables and triggers.
    pub suffix: String,
    pub table: SqlName,
    /// Whether the file writes the table.
    pub is_written: bool,
    /// The columns that statements have read of all its rows, as their labels; `None` if none has read it.
    pub read: Option<BTreeSet<String>>,
    /// Whether its marks only serve to list rows that statements look up. Other migrations may write such a table.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_only_looked_up: bool,
    /// If the file only reads it, its highest `INTEGER PRIMARY KEY` when the log began.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_id: Option<i64>,
    /// Whether it has version 3, in which the note of a deleted row has its declared key.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub notes_deleted_keys: bool,
}

/// How far an [own fill](crate::in_place::own_fill) is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OwnFill {
    /// The position of its first statement.
    pub first: usize,
    /// Only release 2027-01.5 sets it: the fill has caught up, so that only its write logs are left to remove.
    pub has_switched: bool,
    /// The digest of the text that fills its [reserved](super::reserved) columns; empty once they are being dropped.
    /// `None` for a fill of release 2027-01.5, whose columns have their final names.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub digest: Option<String>,
    /// Whether an `UPDATE` reads the clock. Every row that the application writes then needs a later instant.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub reads_clock: bool,
}

/// One kind of entry: what was done to which columns of a table.
#[derive(Clone, Debug, Eq, Serialize, Deserialize)]
pub(crate) struct Shape {
    pub table: SqlName,
    pub verb: Verb,
    /// The columns whose old values are kept.
    pub columns: Vec<String>,
    /// Further columns that the fingerprint covers.
    pub guards: Vec<String>,
}

/// Compares the spelling of the table, because maps of rows are keyed by it.
impl PartialEq for Shape {
    fn eq(&self, other: &Self) -> bool {
        (self.table.as_str(), self.verb, &self.columns, &self.guards)
            == (other.table.as_str(), other.verb, &other.columns, &other.guards)
    }
}

/// What undoes one statement.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Inverse {
    /// Drops an index, a view or a trigger; a table only if it is empty.
    Drop {
        kind: String,
        name: SqlName,
    },
    /// Drops a column in which every row has the default.
    DropColumn {
        table: SqlName,
        column: String,
    },
    Execute(Vec<String>),
    /// Nothing can undo it; this is what the result says.
    Impossible(String),
}

/// The number of the last note of each tracked table.
pub(crate) type LastNotes = std::collections::BTreeMap<String, i64>;

/// The keys that a purge has picked.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Picks {
    /// The digests of its statements.
    pub digests: Vec<String>,
    /// For each of them, whether it would be evaluated whole. Its counters then have its own rows, not those of its table.
    pub are_whole: Vec<bool>,
    /// The number of the sweep that the keys belong to, and how many they are.
    pub sweep: usize,
    pub keys: u64,
    /// The notes that their snapshot has seen.
    pub seen: LastNotes,
}

/// For each child table that was searched before the file, the hashes of the parents that it lacked.
pub(crate) type MissingParents = std::collections::BTreeMap<String, BTreeSet<u64>>;

/// A derived column of an open migration, whose table a cut-over replaces.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Carried {
    /// The number of its change.
    pub change: i64,
    /// Whether the file may change one of its sources.
    pub is_stale: bool,
    /// The position up to which the rows are marked to be derived again.
    pub checkpoint: Option<String>,
}

/// A statement that has begun to run in batches.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Current {
    pub digest: String,
    /// Its text, with its constants in place.
    pub sql: String,
    pub verb: Verb,
    /// The table whose rows it goes through.
    pub driver: Option<String>,
    /// Whether it is evaluated whole before its first write.
    pub is_whole: bool,
    /// Once its proposals are stored: the last notes in their snapshot, of the driver and of the other tables.
    pub staged: Option<(i64, i64)>,
    /// The position of the row that has failed.
    pub failed_row: Option<String>,
    /// What last limited its pace, if it calls functions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bottleneck: Option<Bottleneck>,
    /// The first and the last rowid that are left, if it goes through a virtual table.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub virtual_rowids: Option<(i64, i64)>,
    /// Set if it is the first statement of a purge. `sql` and `is_whole` are then those of the last one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub picks: Option<Picks>,
}

impl Current {
    /// Whether it is a `DELETE`, or shares its batches with one.
    pub fn deletes(&self) -> bool {
        self.verb == Verb::Delete || self.picks.is_some()
    }
}
