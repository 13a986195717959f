//! Stores a plain `UPDATE` as [edits of pages](crate::pages::Edits). A *proposal* is one row's key with its old and new
//! values, and a *piece* is a list of proposals that a reader thread has prepared. The readers draft the new leaves for
//! their ranges, or for stored proposals. The writer confirms those drafts in the gap between two transactions. The
//! pieces wait in the writer's *queue* until they are stored. To *draft* a leaf is to compute its new bytes in advance,
//! without the write lock.
//!
//! Edits replace only the SQL statement that would store many proposals at once (the [feed](super::feed)). The undo
//! log, the records of the application's writes and the verification work in the same way for both. The feed also
//! stores the rows that cannot be edited.

use std::collections::VecDeque;
use std::sync::Arc;

use rusqlite::Connection;
use rusqlite::types::ValueRef;

use super::feed::Feed;
use super::method::Method;
use super::proposal::{Piece, Proposals};
use super::write::{Source, Writer};
use crate::analyse::Batched;
use crate::db::effects::is_application_trigger;
use crate::db::schema::Objects;
use crate::db::{self, DbError, Range, WalMark};
use crate::job::edits::PlannedEdits;
use crate::job::error::Result;
use crate::pages::{Editable, Edits, Obstacle, Selection, Tree};
use crate::runner::Runner;
use crate::runner::conflicts::rules::{RowState, RowStates};
use crate::statement::key::Key;

/// To store a piece whole, a transaction may exceed its number of rows by the fraction `1 / TOLERANCE_SHARE`. It also
/// splits no piece once it is half full. That saves work, because a whole piece can use the undo log's record that its
/// reader has prepared.
const TOLERANCE_SHARE: usize = 4;

/// Returns the reason why this `UPDATE` cannot edit pages, as far as the statement shows. Obstacles in the table's
/// schema or rows are found later.
pub(super) fn find_obstacle(batched: &Batched, is_replicated: bool) -> Option<Obstacle> {
    let clause = if !batched.effects.triggers.is_empty() {
        return Some(Obstacle::Trigger);
    } else if is_replicated {
        "each write to a replicated table needs its change record"
    } else if !batched.query.calls.is_empty() {
        "it calls your own function"
    } else if matches!(Feed::of(batched), Some(Feed::Update(_))) {
        return None;
    } else if batched.moves_rows() {
        "it sets the table's key"
    } else if batched.has_actions() {
        return Some(Obstacle::ForeignKey);
    } else if batched.clauses.conflict.is_some() || batched.may_replace() {
        "it has a conflict clause"
    } else {
        "it sets several columns from one subquery, or very many columns"
    };
    Some(Obstacle::Other(clause))
}

/// Returns the b-tree of the statement's table, if storing a proposal does nothing but change the row's record.
/// Prepares the writer for edits, or records why the statement cannot use them.
pub(super) fn find_tree(
    runner: &mut Runner<'_, '_>,
    writer: &mut Writer<'_>,
) -> Result<Option<Arc<Tree>>> {
    let batched = writer.batched;
    let (Some(table), Method::Edits(obstacle)) = (&batched.target, writer.method.decided.clone())
    else {
        return Ok(None);
    };
    let own = format!("_dotfill_watch_{}_", runner.ledger.n);
    let tree = runner.job.find_editable_tree(table, &|conn| {
        if let Some(obstacle) = &obstacle {
            return Ok(Err(obstacle.clone()));
        }
        // The statement fires none of the application's triggers, and this file's own triggers ignore its writes. So
        // only the triggers of other migrations can prevent edits.
        let others = Objects::triggers(conn).on_table(&table.name).not_prefixed(&own);
        if !others.names()?.iter().all(|name| is_application_trigger(name)) {
            return Ok(Err(Obstacle::Other("another migration tracks the writes to its table")));
        }
        // The writer turns triggers on again before each transaction that needs them.
        db::fire_triggers(conn, false)?;
        Tree::try_for_update(conn, &table.name, &batched.query.sets, &[])
    })?;
    writer.method.expect(tree.as_ref().err());
    if tree.is_ok() {
        runner.job.start_yielding_readers();
        if let Some(Feed::Update(update)) =
            writer.feed.as_mut().filter(|_| runner.ledger.keeps_old_values())
        {
            update.add_sealer(runner.job.conn(), table)?;
        }
    }
    Ok(tree.ok())
}

/// Drafts the leaves of a piece in the open snapshot of `conn`. If that is not possible, records why SQL must store the
/// piece.
pub(super) fn draft(
    (conn, read_at): (&Connection, WalMark),
    (tree, feed, source): (&Arc<Tree>, &Feed, Source),
    piece: &mut Piece,
) -> Result<(), DbError> {
    let Feed::Update(update) = feed else { return Ok(()) };
    let proposals = &piece.proposals;
    let drafted: Editable<Arc<Edits>> = if proposals.is_inexact || !piece.verdicts.is_empty() {
        Err(Obstacle::Other("some of its rows fail"))
    } else if piece.next > 0 {
        Err(Obstacle::Other("an earlier run has stored a part of these rows"))
    } else if feed.accepts(source, piece) {
        collect_edits(tree, proposals).try_drafted(conn, read_at)?
    } else {
        Err(Obstacle::Sparse)
    };
    match drafted {
        Ok(edits) => {
            update.seal(conn, &mut piece.proposals, 0..edits.len())?;
            piece.edits = Some(edits);
        }
        Err(obstacle) => piece.obstacle = Some(obstacle),
    }
    Ok(())
}

pub(crate) fn collect_edits(tree: &Arc<Tree>, proposals: &Proposals) -> Edits {
    let (mut edits, mut key) = (Edits::with_capacity(tree, proposals.rows.len()), Vec::new());
    for row in &proposals.rows {
        edits.set(encoded(&row.key, &mut key), proposals.old(row), proposals.new_values(row));
    }
    edits
}

/// Finds the unstored proposals before index `end` whose rows the application has written. Returns the index of each,
/// and its *mark*, which records what the application did. Drafted proposals are in key order, so one range search
/// finds their marks.
pub(super) fn find_marked(
    conn: &Connection,
    marks: &RowStates,
    piece: &Piece,
    end: usize,
) -> Result<Vec<(usize, RowState)>, DbError> {
    let (rows, mut marked, mut end_of_searches) = (&piece.proposals.rows, Vec::new(), end);
    if let (Some(edits), [first, .., last]) = (&piece.edits, &rows[piece.next..end]) {
        let range =
            Range { after: Some(first.key.position()), through: last.key.position(), rows: 0 };
        for (key, mark) in marks.within(conn, &range, usize::MAX)? {
            marked.extend(edits.find(encoded(&key, &mut Vec::new())).map(|number| (number, mark)));
        }
        end_of_searches = piece.next + 1;
    }
    for (at, row) in rows.iter().enumerate().take(end_of_searches).skip(piece.next) {
        marked.extend(marks.get(conn, &row.key)?.map(|mark| (at, mark)));
    }
    Ok(marked)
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

/// The pages of the next transaction, as far as they can be known before it begins.
pub(crate) struct Planned {
    /// How far the transaction goes in each of the first pieces that wait to be stored: the index after the last
    /// proposal that it stores from that piece.
    pub ends: Vec<usize>,
    pub edits: PlannedEdits,
}

impl Planned {
    /// Plans the edits for about `rows` proposals, and waits until the pace allows the next transaction. Returns `None`
    /// if SQL must store them instead.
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
                runner.ledger.keeps_old_values(),
            )?;
        }
        let edits =
            runner.job.plan_edits(&|conn, planner| planner.plan(conn, select(queue, &ends)))?;
        Ok(edits.map(|edits| Self { ends, edits }))
    }
}

/// Chooses about `rows` drafted proposals, and at most `most`. Returns, for each piece that they come from, the index
/// after the last chosen proposal.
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

/// Selects the edits of each piece up to its index in `ends`. Omits rows that must not be stored, such as a failed row.
pub(super) fn select(queue: &VecDeque<Piece>, ends: &[usize]) -> Vec<Selection> {
    let select = |(piece, end): (&Piece, &usize)| {
        let (edits, numbers) = (Arc::clone(piece.edits.as_ref()?), piece.next..*end);
        let judged =
            piece.verdicts.keys().filter_map(|key| edits.find(encoded(key, &mut Vec::new())));
        let mut omitted: Vec<usize> = judged.filter(|number| numbers.contains(number)).collect();
        omitted.sort_unstable();
        Some(Selection { edits, numbers, omitted })
    };
    queue.iter().zip(ends).map_while(select).collect()
}
