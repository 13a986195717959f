//! A transaction that stores its proposals as [edits of pages](crate::in_place::edits).

use std::collections::VecDeque;

use rusqlite::Connection;

use super::Batch;
use crate::in_place::edits::{Planned, select};
use crate::in_place::feed::Feed;
use crate::in_place::proposal::Piece;
use crate::job::error::{Result, RunError};
use crate::job::state::ChangeRow;
use crate::pages::Selection;

impl Batch<'_> {
    /// Returns false, and writes no row, if a statement must store the proposals after all.
    pub(super) fn store_pages(
        &mut self,
        conn: &Connection,
        queue: &mut VecDeque<Piece>,
        Planned { ends, edits }: Planned,
        change: &mut ChangeRow,
    ) -> Result<bool> {
        let Some(Feed::Update(update)) = self.feed else { return Ok(false) };
        for (piece, end) in queue.iter_mut().zip(&ends) {
            if self.screen(conn, piece, *end)? < *end {
                return Ok(false);
            }
        }
        let splice = edits.into_planner(conn).plan(conn, select(queue, &ends))?;
        let Some(splice) = splice else { return Ok(false) };

        // A block may read its rows, so it is made before their pages are replaced.
        let mut blocks = Vec::new();
        for (number, piece) in queue.iter_mut().enumerate().take(splice.selections().len()) {
            let Selection { numbers, omitted, .. } = &splice.selections()[number];
            if !piece.proposals.whole_rows.is_empty() {
                self.drain.mark_all_columns();
                // Only a row in a confirmed draft is known to have the other cells that its reader has seen.
                for unconfirmed in [splice.redrafted(), splice.declined()] {
                    let unconfirmed = unconfirmed[number].iter().copied();
                    if update.seal(conn, &mut piece.proposals, unconfirmed)? {
                        piece.block = None;
                    }
                }
            }
            let made = piece.block.take().filter(|(made, _)| made == numbers && omitted.is_empty());
            let wanted = numbers.clone().filter(|at| omitted.binary_search(at).is_err());
            let make = || {
                update.block(Some(conn), &piece.proposals, wanted, self.ledger.keeps_old_values())
            };
            blocks.push(made.map_or_else(make, |(_, block)| Ok(block))?);
        }
        splice.apply(conn)?;
        self.stored.edited = splice.edited();

        let parts = splice.selections().iter().zip(splice.declined()).zip(blocks);
        for ((number, piece), ((selection, declined), block)) in
            queue.iter_mut().enumerate().zip(parts)
        {
            self.stored.last = Some((number, piece.proposals.rows[piece.next].key.clone()));
            if !declined.is_empty()
                && !update.store_unrecorded(conn, &mut piece.proposals, declined)?
            {
                return Err(RunError::TooMuch);
            }
            let rows = (selection.numbers.len() - selection.omitted.len()) as u64;
            if rows > 0 {
                self.record(conn, &block)?;
            }
            self.stored.attempted += rows;
            change.counters.rows_written += rows;
            self.advance(conn, piece, selection.numbers.end, change)?;
        }
        Ok(true)
    }
}
