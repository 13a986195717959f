//! A row is deleted only if it matches at that moment. A `DELETE` whose condition reads other rows therefore evaluates it
//! again if the application has written those since. This serves the statements that do not run as a [purge](super::purge):
//! those that call the user's functions range by range, those whose condition fails for a row, and those that an earlier
//! release has begun.
//!
//! The condition must also hold without the rows that earlier statements have left alone: the children of a row that was
//! not copied have not been copied either.
//!
//! A write without triggers leaves no note. So an exact purge that runs in ranges checks all of its rows again once
//! another connection has committed.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use rusqlite::Connection;

use super::proposal::{Piece, Proposal, Proposals, Verdict};
use super::propose::Evaluation;
use crate::analyse::query::{Query, Rows};
use crate::analyse::{Batched, Verb};
use crate::db::quote::all;
use crate::db::{DbError, KeyKind, Pick, Range};
use crate::runner::conflicts::rules::RowStates;
use crate::statement::key::Key;

/// One query checks neighbouring rowids if they are at most so far apart.
const GAP_MAX: i64 = 16;

pub(super) const NO_LONGER: &str =
    "the application has written rows that decide whether it is deleted";

/// The tracked tables on whose other rows the condition of a `DELETE` depends.
fn deciding<'m>(
    batched: &'m Batched,
    marks: &'m [RowStates],
) -> impl Iterator<Item = &'m RowStates> {
    marks.iter().filter(|marks| {
        batched.verb == Verb::Delete && batched.other_reads.contains_key(marks.table.name.as_str())
    })
}

/// Whether the writer may evaluate the condition again, with the answers that its functions have given.
pub(crate) fn needs_answers(batched: &Batched, marks: &[RowStates]) -> bool {
    batched.verb == Verb::Delete && !batched.query.calls.is_empty()
        || deciding(batched, marks).next().is_some()
}

/// A number that grows with each write of the application to those tables.
pub(crate) fn others_seen(
    conn: &Connection,
    batched: &Batched,
    marks: &[RowStates],
) -> Result<i64, DbError> {
    deciding(batched, marks).map(|marks| Ok(marks.write_log.last_notes(conn)?.0)).sum()
}

/// The queries that must all find a row for it to be deleted; none if nothing has happened since `seen`.
fn queries(
    conn: &Connection,
    batched: &Batched,
    marks: &[RowStates],
    seen: i64,
) -> Result<Vec<Query>, DbError> {
    if batched.verb != Verb::Delete || !batched.is_repeatable || batched.query.is_ordered() {
        return Ok(Vec::new());
    }
    let mut queries = Vec::from_iter(
        (others_seen(conn, batched, marks)? > seen).then(|| batched.query.keys_only()),
    );
    let without =
        stand_ins(conn, batched, marks)?.map(|tables| batched.query.keys_only().defining(&tables));
    // A statement that names the rowid of such a table does not compile over its stand-in.
    queries
        .extend(without.filter(|query| conn.prepare_cached(&query.sql(Rows::All, false)).is_ok()));
    Ok(queries)
}

/// Common table expressions that hide the rows which earlier statements have left alone, if there are any.
pub(super) fn stand_ins(
    conn: &Connection,
    batched: &Batched,
    marks: &[RowStates],
) -> Result<Option<String>, DbError> {
    let mut hidden = Vec::new();
    for marks @ RowStates { write_log, table, .. } in deciding(batched, marks) {
        let is_driver = batched.driver().is_some_and(|driver| driver.name == table.name);
        if write_log.read.is_some() && !is_driver && marks.any(conn, "is_behind")? {
            let same = all(table
                .scan
                .terms
                .iter()
                .zip(1..)
                .map(|(term, i)| format!("m.k{i} = t.{}", term.sql)));
            hidden.push(format!(
                "{0} AS NOT MATERIALIZED (SELECT * FROM main.{0} AS t WHERE NOT EXISTS (SELECT 1 FROM {1} AS m WHERE {same} AND m.is_behind))",
                table.sql(),
                write_log.marks()
            ));
        }
    }
    Ok((!hidden.is_empty()).then(|| hidden.join(", ")))
}

/// The keys among `rows` that a query finds; none if it fails for a row.
pub(crate) fn matching(
    conn: &Connection,
    query: &Query,
    rows: Pick<'_>,
) -> Result<Option<HashSet<Key>>, DbError> {
    let mut found = Proposals::default();
    match (Evaluation { query, skipped: &HashSet::new() }).run(
        conn,
        Rows::Some(rows),
        &mut found,
        &mut |_| Ok(true),
    ) {
        Err(error) if error.is_row_error() => Ok(None),
        done => done.map(|_| Some(found.rows.into_iter().map(|row| row.key).collect())),
    }
}

/// Checks the proposals before `end` one by one, in the writer's transaction and for about `time`. Returns how far it came.
pub(crate) fn under_lock(
    conn: &Connection,
    batched: &Batched,
    marks: &[RowStates],
    piece: &mut Piece,
    end: usize,
    time: Duration,
) -> Result<usize, DbError> {
    let (queries, began) = (queries(conn, batched, marks, piece.others_seen)?, Instant::now());
    if queries.is_empty() {
        return Ok(end);
    }
    for at in piece.next..end {
        if at > piece.next && began.elapsed() > time / 2 {
            return Ok(at);
        }
        let key = &piece.proposals.rows[at].key;
        for query in &queries {
            let is_found = || matching(conn, query, Pick::One(&key.position().0));
            if piece.answers.get_mut().recall(is_found)?.is_none_or(|found| found.is_empty()) {
                piece.verdicts.entry(key.clone()).or_insert(Verdict::Left(NO_LONGER));
            }
        }
    }
    Ok(end)
}

/// For an exact purge: passes over the proposals before `end` whose rows no longer match. The caller holds the write lock.
pub(super) fn skip_unmatched(
    conn: &Connection,
    batched: &Batched,
    piece: &mut Piece,
    end: usize,
) -> Result<(), DbError> {
    if batched.verb != Verb::Delete || !batched.is_repeatable || batched.query.is_ordered() {
        return Ok(());
    }
    // A call has no answer if its arguments have changed, and would fail the query for its neighbours.
    let gap_max = if batched.query.calls.is_empty() { GAP_MAX } else { 0 };
    let are_near = |first: &Proposal, next: &Proposal| {
        let gap = first.key.rowid().zip(next.key.rowid()).and_then(|(a, b)| b.checked_sub(a));
        gap.is_some_and(|gap| (1..=gap_max).contains(&gap)) && first.key != Key::Integer(i64::MIN)
    };
    let has_rowids = batched.driver().is_some_and(|table| table.key_kind != KeyKind::WithoutRowid);
    let query = batched.query.keys_only();
    let rows = &piece.proposals.rows[piece.next..end];
    for near in rows.chunk_by(|first, next| has_rowids && are_near(first, next)) {
        let mut found = None;
        if let [first, .., last] = near {
            let after = first.key.rowid().map(|rowid| Key::Integer(rowid - 1).position());
            let range = Range { after, through: last.key.position(), rows: 0 };
            found = matching(conn, &query, Pick::Range(&range))?;
        }
        for Proposal { key, .. } in near {
            let alone = || matching(conn, &query, Pick::One(&key.position().0));
            let matches = match &found {
                Some(found) => found.contains(key),
                None => piece.answers.get_mut().recall(alone)?.is_some_and(|own| !own.is_empty()),
            };
            if !matches {
                piece.verdicts.entry(key.clone()).or_insert(Verdict::Skipped);
            }
        }
    }
    Ok(())
}

/// Checks stored proposals, which are in the table's order, just before they are written. Their condition is too costly
/// to be evaluated under the lock.
pub(crate) fn before_lock(
    conn: &Connection,
    batched: &Batched,
    marks: &[RowStates],
    piece: &mut Piece,
) -> Result<(), DbError> {
    let rows = &piece.proposals.rows[piece.next..];
    let (Some(first), Some(last)) = (rows.first(), rows.last()) else { return Ok(()) };
    let after = if let Key::Integer(key) = first.key {
        key.checked_sub(1).map(|key| Key::Integer(key).position())
    } else {
        None
    };
    let range = Range { after, through: last.key.position(), rows: 0 };
    for query in queries(conn, batched, marks, piece.others_seen)? {
        let found = matching(conn, &query, Pick::Range(&range))?.unwrap_or_default();
        for row in rows.iter().filter(|row| !found.contains(&row.key)) {
            piece.verdicts.insert(row.key.clone(), Verdict::Left(NO_LONGER));
        }
    }
    Ok(())
}
