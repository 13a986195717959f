//! Makes pages for a new table whose rowids `SQLite` assigns, such as one with several rows
//! for each source row.
//!
//! Parts (runs of the file on one range of rows) compute the table's records. The job gives the records consecutive
//! rowids in that order, as the plain file would. Such a copy of a cut-over cannot continue from a checkpoint:
//! [`super::whole`] completes it from all source rows at once if a part fails or the run is interrupted, and also if no
//! independent run of the file (the proof) confirms the copy.

use super::pack::{Batch, Batcher, Covered};
use crate::cutover::analyse::file::PlannedFile;
use crate::cutover::analyse::flow::IdOrigin;
use crate::cutover::analyse::plan::CopyPlan;
use crate::cutover::special::counters::Counts;
use crate::cutover::tables::copy_table::CopyTable;
use crate::cutover::tables::rows::RowBuffer;
use crate::db::{KeyKind, Position};
use crate::lineage::{Anchor, Node, Reach};
use crate::pages::Format;

/// Whether this module or [`super::sorted`] can make `copy`. The analysis of the SQL text (the lineage) must say that
/// each of its rows derives from one row of one source table, and from no other row of that table. The statements'
/// bytecode must confirm that later.
pub(super) fn applies_to(file: PlannedFile<'_>, copy: &CopyPlan) -> bool {
    let [root, links @ ..] = &copy.flow.nodes[..] else { return false };
    let is_lookup = |link: &Node| {
        link.anchor != Anchor::Root
            && link.reach != Reach::Veto
            && (link.source != root.source || link.reach == Reach::Existence)
    };
    let is_sorted = copy.shape.table.key_kind == KeyKind::WithoutRowid && !copy.flow.keeps_keys;
    (root.anchor, root.reach) == (Anchor::Root, Reach::Rows)
        && links.iter().all(is_lookup)
        && (copy.flow.ids == IdOrigin::Assigned || is_sorted)
        && !copy.flow.is_whole()
        && copy.former_name.is_none()
        && file.plan.numberings.is_empty()
        && file.is_repeatable(copy)
}

/// The new records that were computed from one range of the source table, in order.
pub(super) struct NewRecords {
    pub records: RowBuffer,
    pub through: Position,
    pub passed: u64,
    pub counts: Counts,
}

/// Assigns rowids to the records of consecutive ranges.
pub(super) struct Numberer<'n> {
    copy_table: &'n CopyTable<'n>,
    format: Format,
    last_rowid: i64,
}

impl<'n> Numberer<'n> {
    pub fn new(copy_table: &'n CopyTable<'n>, format: Format) -> Self {
        Self { copy_table, format, last_rowid: 0 }
    }

    pub fn pack(&mut self, range: &NewRecords) -> Vec<Batch> {
        let NewRecords { records, through, passed, counts } = range;
        let mut batcher = Batcher::new(self.copy_table, self.format);
        for record in records.iter() {
            self.last_rowid += 1;
            batcher.push(self.last_rowid, record);
        }
        let covered = Covered { through, passed: *passed, counts };
        batcher.finish(&RowBuffer::default(), &covered)
    }

    pub fn rows(&self) -> u64 {
        self.last_rowid.unsigned_abs()
    }
}
