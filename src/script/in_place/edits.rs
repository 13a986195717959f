//! Stores a plain `UPDATE` as [edits of pages](crate::pages::Edits): readers draft the leaves of
//! their ranges, and the writer confirms them during its gap.
//!
//! The undo log, the marks and the verification are those of the [feed](super::feed), which also
//! stores the rows that an edit declines.

use std::collections::VecDeque;
use std::sync::Arc;

use rusqlite::Connection;
use rusqlite::types::ValueRef;

use super::feed::{Feed, Update};
use super::proposal::Piece;
use super::write::Writer;
use crate::db::effects::is_application_trigger;
use crate::db::schema::Objects;
use crate::db::{self, DbError, WalMark};
use crate::job::edits::PlannedEdits;
use crate::job::error::Result;
use crate::pages::{Edits, Selection, Tree};
use crate::runner::Runner;
use crate::statement::key::Key;

/// A transaction takes a whole piece that exceeds its rows by at most one part in so many, and it
/// cuts no piece once it is half full. A whole piece keeps the block that its reader has made.
const TOLERANCE_SHARE: usize = 4;

/// The statement's table, if storing a proposal does nothing but change its record.
pub(super) fn find_tree(
    runner: &mut Runner<'_, '_>,
    writer: &Writer<'_>,
) -> Result<Option<Arc<Tree>>> {
    let query = &writer.batched.query;
    let (Some(Feed::Update(_)), Some(table)) = (&writer.feed, &writer.batched.target) else {
        return Ok(None);
    };
    if !writer.batched.effects.triggers.is_empty() {
        return Ok(None);
    }
    // The statement fires none of the application's triggers, and those of this file ignore it.
    let own = format!("_dotfill_watch_{}_", runner.ledger.n);
    let others = Objects::triggers(runner.job.conn()).on_table(&table.name).not_prefixed(&own);
    if !query.calls.is_empty() || !others.names()?.iter().all(|name| is_application_trigger(name)) {
        return Ok(None);
    }
    // The writer has triggers fire again before each transaction that needs them.
    let tree = runner.job.find_editable_tree(table, &|conn| {
        db::fire_triggers(conn, false)?;
        Tree::for_update(conn, &table.name, &query.sets, &[])
    })?;
    Ok(tree.ok())
}

/// Drafts the leaves of a piece in the open snapshot of `conn`, if they need nothing else.
pub(super) fn draft(
    (conn, read_at): (&Connection, WalMark),
    (tree, update): (&Arc<Tree>, &Update),
    piece: &Piece,
) -> Result<Option<Arc<Edits>>, DbError> {
    let proposals = &piece.proposals;
    if proposals.is_inexact || !piece.verdicts.is_empty() {
        return Ok(None);
    }
    let (mut edits, mut key) = (Edits::with_capacity(tree, proposals.rows.len()), Vec::new());
    for row in &proposals.rows {
        // The undo log must then read the whole row back.
        if update.empties_cell(proposals, row) {
            return Ok(None);
        }
        edits.set(encoded(&row.key, &mut key), proposals.old(row), proposals.new_values(row));
    }
    Ok(edits.drafted(conn, read_at)?.ok())
}

fn encoded<'k>(key: &'k Key, buffer: &'k mut Vec<u8>) -> &'k [u8] {
    match key {
        Key::Encoded(bytes) => bytes,
        Key::Integer(rowid) => {
            buffer.clear();
            db::encode(ValueRef::Integer(*rowid), buffer);
            buffer
        }
    }
}

/// The pages of the next transaction, as far as they are known before it.
pub(crate) struct Planned {
    /// For each piece from the first on, the end of the proposals that it stores.
    pub ends: Vec<usize>,
    pub edits: PlannedEdits,
}

impl Planned {
    /// Plans about `rows` proposals, and ends the gap. Returns `None` if a statement must store them.
    pub fn in_gap(
        runner: &mut Runner<'_, '_>,
        feed: &Feed,
        queue: &mut VecDeque<Piece>,
        rows: u64,
    ) -> Result<Option<Self>> {
        let [rows, most] = [rows, runner.job.pace.budget().rows.max(rows)]
            .map(|rows| usize::try_from(rows).unwrap_or(usize::MAX));
        let ends = choose_ends(queue, rows, most);
        if ends.is_empty() {
            return Ok(None);
        }
        for (piece, end) in queue.iter_mut().zip(&ends) {
            feed.prepare(
                Some(runner.job.conn()),
                piece,
                end - piece.next,
                runner.ledger.keeps_undo,
            )?;
        }
        let edits =
            runner.job.plan_edits(&|conn, planner| planner.plan(conn, select(queue, &ends)))?;
        Ok(edits.map(|edits| Self { ends, edits }))
    }
}

/// The ends of about `rows` drafted proposals, and of at most `most`.
fn choose_ends(queue: &VecDeque<Piece>, rows: usize, most: usize) -> Vec<usize> {
    let (mut ends, mut taken, tolerance) = (Vec::new(), 0, rows / TOLERANCE_SHARE);
    for piece in queue {
        let Some(edits) = piece.edits.as_ref().filter(|_| !piece.proposals.is_inexact) else {
            break;
        };
        let excess = if taken == 0 { tolerance } else { tolerance / 2 };
        if taken + piece.waiting() <= most.min(rows + excess) {
            taken += piece.waiting();
            ends.push(edits.len());
            continue;
        }
        if 2 * taken < rows {
            ends.push(edits.end_between_drafts(piece.next, rows - taken, most - taken));
        }
        break;
    }
    ends
}

/// The edits before `ends` whose proposals have no verdict.
pub(super) fn select(queue: &VecDeque<Piece>, ends: &[usize]) -> Vec<Selection> {
    let select = |(piece, end): (&Piece, &usize)| {
        let (edits, numbers) = (Arc::clone(piece.edits.as_ref()?), piece.next..*end);
        let judged =
            piece.verdicts.keys().filter_map(|key| edits.find(encoded(key, &mut Vec::new())));
        let mut omitted: Vec<usize> = judged.filter(|at| numbers.contains(at)).collect();
        omitted.sort_unstable();
        Some(Selection { edits, numbers, omitted })
    };
    queue.iter().zip(ends).map_while(select).collect()
}
