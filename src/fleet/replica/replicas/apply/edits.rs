//! Stores the sorted cells of a column as [edits of pages](crate::pages::Edits), which workers draft.
//!
//! An edit confirms the whole key of its row, and that the cell is empty. Every row that is not
//! written that way is left to the look-up by its key.

use std::sync::Arc;

use rusqlite::Connection;

use super::rows::{Batch, Chunk};
use crate::db::{self, DbError, Range};
use crate::derived::kind::column::Target;
use crate::derived::kind::deltas::AppliedCount;
use crate::job::edits::Planner;
use crate::job::error::Result;
use crate::job::readers::Readers;
use crate::pages::{Splice, Tree};

/// A chunk goes by statements if more than one in so many of its values are empty.
const EMPTY_SHARE: usize = 8;

impl Chunk {
    /// Adds the drafts of its leaves, if it has the rows for that.
    pub(super) fn drafted(
        self,
        readers: &Readers,
        column: Option<(&Target, &Arc<Tree>)>,
    ) -> Result<Self> {
        let Some((column, tree)) = column else { return Ok(self) };
        let empty = self.packed.iter().filter(|row| column.is_empty_shipped(row.value)).count();
        if empty >= self.packed.len() / EMPTY_SHARE {
            return Ok(self);
        }
        let edits = readers.read(|conn| {
            let read_at = crate::db::WalMark::before_snapshot(conn);
            Ok(column.draft_cells((conn, read_at), tree, &self.packed, false)?)
        })?;
        Ok(Self { edits, ..self })
    }
}

impl Batch {
    /// Plans its rows in `range`, but for those at the positions `left`.
    pub(super) fn plan_edits<'k>(
        &self,
        conn: &Connection,
        (column, range): (&Target, &Range),
        left: impl Iterator<Item = &'k [u8]>,
        planner: Planner,
    ) -> Result<Option<Splice>, DbError> {
        let Some(cells) = &self.chunk.edits else { return Ok(None) };
        let _snapshot = db::ensure_snapshot(conn)?;
        let selection = column.select_edits(conn, (&cells.edits, self.ranged()), range, left)?;
        planner.plan(conn, vec![selection])
    }

    /// Writes what [`Self::plan_edits`] has planned, and marks those rows in `is_done`.
    pub(super) fn write_edits(
        &self,
        conn: &Connection,
        splice: &Splice,
        is_done: &mut [bool],
    ) -> Result<AppliedCount, DbError> {
        let (selection, first) = (&splice.selections()[0], self.part.start);
        is_done[selection.numbers.start - first..selection.numbers.end - first].fill(true);
        let unchanged = self.chunk.edits.iter().flat_map(|cells| &cells.unchanged);
        for at in unchanged.chain(&selection.omitted).chain(&splice.declined()[0]) {
            if self.part.contains(at) {
                is_done[at - first] = false;
            }
        }
        splice.apply(conn)?;
        let written = is_done.iter().filter(|is_done| **is_done).count() as u64;
        Ok(AppliedCount { written, values: written, ..AppliedCount::default() })
    }
}
