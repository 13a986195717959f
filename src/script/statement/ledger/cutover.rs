//! What a database keeps of a cut-over.
//!
//! # Format (version 6)
//! [`State`] is the member `cutover` of the file's ledger. Everything else has a name that begins with
//! `_dotfill_cut_<n>_`, where `n` is the ledger's number:
//!
//! | name | what it is |
//! |---|---|
//! | `copy<i>`, `copy<i>_<j>` | a copy, and its indexes |
//! | `copy<i>new<inner>` | the pages of an FTS5 index while they are loaded; until then `copy<i>` is an ordinary table |
//! | `copy<i>_<j>new` | a new index of a table that keeps its records, while it is on that table; `copy<i>` is then empty |
//! | `log<s>`, `log<s>_<event>` | the application's writes to a source, and the triggers that record them |
//! | `index<k>` | an index that the file creates or drops on a table that is not copied |
//! | `helper_<hash>` | an index by which slices find their rows |
//! | `helper_former<r>` | after the switch, an index that a table which keeps its records no longer has |
//! | `copy<i>keys` | for an FTS5 copy whose rowids are assigned, the values by which its rows are found |
//! | `ids` | assigned ids that later statements read: see `cutover/special/assigned_ids/kept.rs` |
//! | `skipped` | for each skipped row its key, and its entry in the list of rows that were left alone |
//! | `activity` | one row: how many rows have caught up, and how far the present stage is |
//! | `answers` | what the user's functions have answered: see `cutover/verify/answers.rs` |
//! | `digests` | the sources before a copy whose values vary: see `cutover/tables/first_digests.rs` |
//! | `differences` | after a failed proof, the rows that differ |
//! | `exceptions<i>`, `aside<i>` | of an online alter: see `alter/assumption.rs` and `alter/switch.rs` |
//! | `suspects` | values that may be duplicates |
//! | `witness` | one row with rowid 2, which a `VACUUM` renumbers |
//! | `old<k>` | after the switch, the former rows of a table |
//! | `wrote<i>` | of earlier releases: fingerprints of the rows of a copy, see `cutover/earlier/passes.rs` |
//! | `wrote<i>_now` | the rowids that those rows have after a `VACUUM` |
//! | `anchor<k>` | an empty index of a table without a key: see [`super::anchors`] |
//!
//! [`crate::lineage::facts`] has the format of the member `sizes`. The hash in `runtime/connection/seeded.rs` is part of the
//! format: a later run must compute the random values that the copies have. `digest` covers the seed
//! and the driving tables, so copies that were made without a seed, as in versions 1 and 2, begin again.
//! It also covers the columns of the logs, so a roll-up begins again if its log lacks those of its `WHERE`.
//!
//! Version 1 has no `proof`, `open_ids` or `activity`. A run that continues such a cut-over adds the table, takes all ids
//! for open, and proves the copies. Versions 1 and 2 have no `takes_shortcut`, and continue with their copies.
//! Versions 1 to 3 have no trigger `log<s>_replace_rowid`; a run that continues adds it.
//! Versions 1 to 4 have no `has_pages`, `why_rows` or `rows_repeated`. Their copies have only rows, to which a run
//! that continues may add pages.
//! In versions 1 to 5, no trigger `log<s>_update` marks the writes of unread columns; a run that continues replaces it.
//! A cut-over that has no such trigger is still stored as version 5.

mod flags;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use typed_index_collections::TiVec;

pub use self::flags::{Scope, Work};
pub(crate) use self::flags::{UnchangedIndexes, Verification};
use super::forms::{Inverse, Shape};
use crate::lineage::Facts;
use crate::lineage::index_types::CopyId;

pub(crate) const VERSION: u32 = 6;
pub(crate) const VERSION_WITHOUT_MARKS: u32 = 5;

/// How far a cut-over is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Stage {
    #[default]
    Copying,
    Loading,
    Verifying,
    CatchingUp,
    Prepared,
    /// The file has taken effect.
    Switched,
    /// The cut-over was abandoned, and dotfill's tables are being removed.
    Discarding,
}

impl Stage {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Copying => "copying",
            Self::Loading => "loading",
            Self::Verifying => "verifying",
            Self::CatchingUp => "catching up",
            Self::Prepared => "prepared",
            Self::Switched => "switched",
            Self::Discarding => "discarding",
        }
    }
}

/// What a cut-over has done, and what it has still to do.
///
/// `checks`, `verification` and `duplicate_search` are not stages: each can become due again by itself, also while the
/// cut-over is prepared.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(crate) struct State {
    pub version: u32,
    pub stage: Stage,
    #[serde(rename = "is_part")]
    pub scope: Scope,
    /// The digest of the plan by which it copies.
    pub digest: String,
    #[serde(rename = "sizes")]
    pub facts: Facts,
    /// The most rows of a table that is changed in the switch, without a copy.
    pub small: u64,
    /// Whether `--prepare` has begun it, so that the switch may be long in coming.
    #[serde(default)]
    pub waits: bool,
    /// Whether it only reads its tables: see `cutover/shortcut.rs`. `copies` then says how far rebuilt ones are read.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub takes_shortcut: bool,
    /// The tables that no other migration may change meanwhile.
    pub tables: Vec<String>,
    pub copies: TiVec<CopyId, CopyProgress>,
    /// The copies whose assigned ids may differ from those of the file in one go: see `cutover/special/assigned_ids`. `None` stands
    /// for all of them, as earlier releases have not recorded it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub open_ids: Option<BTreeSet<usize>>,
    /// Done if the checks have passed with all rows, and with every write that has left the logs since.
    #[serde(rename = "has_asserted")]
    pub checks: Work,
    #[serde(flatten)]
    pub verification: Verification,
    /// The search of the unique indexes for duplicates.
    #[serde(rename = "is_distinct")]
    pub duplicate_search: Work,
    /// Only earlier releases set it: the copies have fingerprints, for a rollback after the switch.
    #[serde(rename = "is_undoable")]
    pub has_fingerprints: bool,
    #[serde(default, rename = "inherits")]
    pub indexes: UnchangedIndexes,
    /// Why its copies are written as rows, and not as pages: a clause that follows "because".
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why_rows: Option<String>,
    /// Whether the application has lately written faster than the copies catch up.
    pub is_falling_behind: bool,
    #[serde(default)]
    pub filled: Filled,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proof: Option<super::proof::Record>,
    /// Whether `--prepare` has stored the answers of the user's functions.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_answers: bool,
    /// The disk that the copies need, about.
    pub disk_bytes: Option<u64>,
    /// The fencing token of the last run, if that only prepares: another run may ask it to stop.
    pub preparing_token: Option<i64>,
    /// How long the switch has held the write lock, or its rehearsal.
    pub switch_seconds: Option<f64>,
    /// When it has switched, in UTC.
    pub switched_at: Option<String>,
    /// What an earlier release has kept for a rollback after the switch: see `cutover/earlier`.
    pub undo: Option<Undo>,
}

/// What shows that the application has dropped a column and added it again, which empties it without triggers.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Filled {
    /// The last version of the schema that a run has accepted. No column was emptied then.
    pub version: i64,
    /// For each tracked table, the last column in which a value other than its default was seen.
    pub columns: BTreeMap<String, String>,
}

/// How far one copy is.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct CopyProgress {
    /// Whether it is computed range by range, and not whole.
    pub by_ranges: bool,
    /// The position up to which it is copied, as text.
    pub checkpoint: Option<String>,
    pub is_copied: bool,
    /// Whether it has got finished pages. Its b-tree is then checked before it counts as copied.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_pages: bool,
    pub rows_done: u64,
    pub rows_total: u64,
    /// The highest id that `AUTOINCREMENT` has counted for a row which the copy does not have.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost_id: Option<i64>,
    /// The table's `AUTOINCREMENT` counter when it was last read. The ids of the file's new rows are higher.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spent_id: Option<i64>,
}

impl State {
    /// Whether its copies wait for the switch.
    pub fn is_open(&self) -> bool {
        !matches!(self.stage, Stage::Switched | Stage::Discarding)
    }

    /// Whether the ids that `SQLite` assigns in copy number `at` may differ from those of the file in one go.
    pub fn are_ids_open(&self, at: usize) -> bool {
        self.open_ids.as_ref().is_none_or(|all| all.contains(&at))
    }

    /// Has the copies build all of their indexes, which must then be searched for duplicates.
    pub fn disinherit(&mut self) {
        if self.indexes == UnchangedIndexes::Inherited {
            (self.indexes, self.duplicate_search) = (UnchangedIndexes::Built, Work::Due);
        }
    }

    /// The size of the former rows that it keeps for a rollback, about.
    pub fn kept_bytes(&self) -> u64 {
        self.undo.as_ref().map_or(0, |undo| undo.bytes)
    }

    /// How its copies are written; `None` before the first row, and for an earlier release's.
    pub fn copy_method(&self) -> Option<&'static str> {
        if self.copies.iter().any(|copy| copy.has_pages) {
            return Some("pages");
        }
        self.why_rows.as_ref().map(|_| "rows")
    }

    /// Whether it still has tables of its own.
    pub fn has_tables(&self) -> bool {
        self.stage != Stage::Switched || self.undo.is_some()
    }

    /// The rows that are copied, and all rows.
    pub fn rows(&self) -> (u64, u64) {
        self.copies.iter().fold((0, 0), |(done, total), one| {
            (done + one.rows_done.min(one.rows_total), total + one.rows_total)
        })
    }
}

/// The beginning of the names of the cut-over of the file with the number `n`.
pub(crate) fn prefix(n: i64) -> String {
    format!("_dotfill_cut_{n}_")
}

/// The table of the rows in which the proof of the file with the number `n` has found a difference.
pub(crate) fn differences_table(n: i64) -> String {
    format!("{}differences", prefix(n))
}

/// What is still to be turned into undo records. They are replayed from the last to the first.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Undo {
    /// The size of the former rows, as it was when the copy began.
    pub bytes: u64,
    pub passes: Vec<Pass>,
    /// The position up to which the first pass is done.
    pub checkpoint: Option<String>,
    /// The indexes and triggers that the file has created. They go first, or they would refuse or see the old rows.
    pub created: Vec<(usize, Inverse)>,
    /// For each foreign key of a small table to a table whose key the file has set, a fingerprint of its values.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub references: BTreeMap<String, i64>,
}

impl Undo {
    /// The tables of ours that it needs.
    pub fn tables(&self) -> Vec<&str> {
        let names = self.passes.iter().flat_map(|pass| {
            pass.former.iter().chain([&pass.fingerprints]).chain(&pass.renumbering)
        });
        names.map(String::as_str).collect()
    }
}

/// The rows of one table that were deleted, updated or inserted.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Pass {
    pub position: usize,
    pub shape: Shape,
    pub fingerprints: String,
    /// The table with the former rows, if there were any.
    pub former: Option<String>,
    /// For each guard and column of the shape, its name there; `None` for a column that the file has added.
    pub origins: Vec<Option<String>>,
    /// Whether these are the updated rows of a table whose key the file has set.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub sets_key: bool,
    /// Whether the file may have given rows of the table other keys, in any way.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub moves_rows: bool,
    /// The declared key by which rows with hidden rowids are found; empty if their positions identify them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub key: Vec<String>,
    /// The table that has the present rowids of the rows. It is valid only while their table has an anchor.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub renumbering: Option<String>,
}
