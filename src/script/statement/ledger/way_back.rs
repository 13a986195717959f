//! What a database keeps of a reversible file, from its switch until it is closed or rolled back.
//!
//! # Format (version 2)
//! [`Kept`] is the member `way_back` of the file's ledger. In the other names, `<cut>` is the prefix of the file's cut-over
//! ([`super::cutover`]), and `n` is the ledger's number:
//!
//! | name | what it is |
//! |---|---|
//! | `<cut>old<k>`, `<cut>back_old<i>` | the former rows of a table: its retired b-trees, or the copy of a small one |
//! | `<cut>back_log<i>`, `<cut>back_log<i>_maybe` | the writes to table number `i` of [`Kept::logged`]: see `way_back/log.rs` |
//! | `_dotfill_back_<n>_log<i>_<event>` | the triggers that record them |
//! | `<cut>back_sqlite_stat<k>`, `<cut>back_analysed` | the statistics before and after the file's `ANALYZE`: see `way_back/statistics.rs` |
//! | `<cut>back_witness` | one row with rowid 2, which a restored dump renumbers |
//! | `<cut>anchor<k>` | an empty index of each logged table without a key: see [`super::anchors`] |
//!
//! Version 2 adds the anchors, and is written only with them. Up to 2026-12.6 the witness has no index, so `VACUUM` renumbers it too.
//!
//! While a rollback is under way, there are also the following. Only `saved<i>` has values that exist nowhere else.
//!
//! | name | what it is |
//! |---|---|
//! | `__dotfill_back_<n>_cells<i>`, `__dotfill_back_<n>_rows<i>` | what the down file cannot restore: see `way_back/loss.rs` |
//! | `__dotfill_back_<n>_saved<i>`, `.._patched<i>`, `.._mismatches<i>` | the writes to the former rows: see `way_back/patch/apply.rs` |
//! | `__dotfill_back_<n>_stops` | the writes that have no old form: see `way_back/follow.rs` |
//! | `_dotfill_back_<n>_follow_<name>` | the triggers that keep these tables current |
//!
//! Those tables begin with two underscores because a migration reads them, and none may name a table of dotfill's own.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::db::application::Definition;
use crate::text::name::SqlName;

pub(crate) const VERSION: u32 = 2;

/// The version of a rollback's triggers. A rollback with another one is prepared again.
pub(crate) const RULES: u32 = 3;

/// What the way back from a file needs.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Kept {
    pub version: u32,
    /// The size of the former rows, about.
    pub bytes: u64,
    /// The objects that the file has changed or removed, as they were; and those that it has changed or created.
    pub before: Vec<Definition>,
    pub after: Vec<Definition>,
    /// The tables before the file that it has used, and their neighbours by foreign keys.
    pub tables: Vec<OldTable>,
    /// The tables after the file whose writes are recorded.
    pub logged: Vec<SqlName>,
    /// The columns from which the file has computed rows, by table, in lower case.
    pub read: BTreeMap<String, BTreeSet<String>>,
    /// Whether the file is known to have no `ADD COLUMN`.
    #[serde(default)]
    pub adds_no_column: bool,
    /// `sqlite_sequence` before and after the file.
    pub counters_before: BTreeMap<String, i64>,
    pub counters_after: BTreeMap<String, i64>,
    /// The rows of `sqlite_stat1` about [`Self::tables`] before the file.
    pub statistics: Vec<(String, Option<String>, String)>,
    /// The former value of each field of the database's header that the file has set.
    pub header: BTreeMap<String, i64>,
    /// What the switch has left in the tables that the file has changed; `None` if an earlier release has switched.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sums: Option<Sums>,
    /// The changed tables that [`Self::sums`] lacks, because the run has not yet read them or was killed meanwhile.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unsummed: Vec<String>,
    pub rollback: Option<Rollback>,
}

/// The sums of each table, by its name after the file: see `reversible/sums.rs`.
pub(crate) type Sums = BTreeMap<String, ColumnSums>;

/// For each stored column of a table, the sum of the hashes of its cells.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct ColumnSums {
    pub cells: Vec<u64>,
    /// The same with each hash tied to the key of its row; empty once the application has changed a key.
    pub keyed: Vec<u64>,
}

/// A table before the file.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct OldTable {
    pub name: SqlName,
    /// The table of ours that has its former rows; `None` if the file has left them in its successor.
    pub rows: Option<String>,
    /// What `ALTER TABLE` has made of it; `None` if the file has dropped it.
    pub successor: Option<Successor>,
    /// Whether the file may have given its rows other keys.
    pub may_move_rows: bool,
}

/// The names that a table and its columns have after some statements.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Successor {
    pub table: SqlName,
    /// The earlier and the later name of each column that is not dropped.
    pub columns: BTreeMap<String, String>,
}

/// A rollback whose tables are complete.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Rollback {
    /// The [`RULES`] by which it was prepared; 0 for release 2026-12.4.
    #[serde(default)]
    pub(crate) rules: u32,
    /// Whether the application has enforced foreign keys, if the user has said so.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) foreign_keys: Option<bool>,
    /// The digests of the down file, and of the schema for which it was prepared.
    pub(crate) down: Option<String>,
    pub(crate) schema: String,
    /// The migration that goes back, and the instant that `'now'` is there.
    pub sql: String,
    pub now: String,
    /// Whether it reads a word in double quotes as a text, as the file has.
    pub double_quoted_text: bool,
    /// The tables that it creates again or redefines, each with the table whose `AUTOINCREMENT` counter continues its own.
    pub(crate) rebuilt: BTreeMap<String, Option<String>>,
    /// The former definitions of the tables and indexes that keep their b-trees: see `way_back/redefine.rs`.
    #[serde(default)]
    pub(crate) redefined: Vec<Definition>,
    #[serde(default)]
    pub(crate) patched: Vec<Patched>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) returned: Vec<Returned>,
    /// The rows that get former values, or return.
    pub(crate) rows: u64,
    /// What the result says besides the rows that it lists.
    pub(crate) notes: Vec<String>,
    /// Whether writes that have no old form may be lost.
    pub(crate) accepts_loss: bool,
    pub has_switched: bool,
    /// The sums of the snapshot before it was prepared. Without them, it is prepared again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) sums: Option<Sums>,
}

/// A former table with hidden rowids, of which earlier files must be told: see `way_back/rowids.rs`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Returned {
    pub table: String,
    /// Whether any of its rows may get another rowid without a note.
    pub is_renumbered: bool,
    /// The table of ours that has the rows which return beside others, and the rowid above which their places are new.
    pub rows: Option<(String, i64)>,
}

/// A table that gets its former b-tree back: see `way_back/patch`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Patched {
    pub table: String,
    /// The table of ours that has its rows.
    pub rows: String,
    /// For each former index, the one whose b-tree it gets: of the present table, or of `rows`.
    pub present_indexes: BTreeMap<String, String>,
    pub kept_indexes: BTreeMap<String, String>,
}

impl Kept {
    /// Whether the way back needs a table whose name begins with the prefix of the cut-over.
    pub fn needs(&self, table: &str) -> bool {
        table.contains("_back_") || self.tables.iter().any(|one| one.rows.as_deref() == Some(table))
    }
}
