//! Evaluates the query of a statement, which gives a *proposal* for each row: its key, its old values and its new
//! values. This is the only place where the expressions of the file's author run.
//!
//! Terms in this file:
//!
//! - A *piece* is a list of proposals that were computed in one snapshot, usually for one range of keys.
//! - The *user's functions* are SQL functions that the user has supplied to dotfill. They may be slow or costly.

use std::cell::RefCell;
use std::collections::HashSet;
use std::io::Write;

use rusqlite::functions::FunctionFlags;
use rusqlite::types::ValueRef;
use rusqlite::{Connection, params_from_iter};

use super::proposal::{Piece, Proposal, Proposals, Verdict};
use crate::analyse::query::{Query, Rows};
use crate::connection::register_once;
use crate::db::violation::RowError;
use crate::db::{self, Affinity, Datum, DbError, Doing, Pick, Range, ScannedRow};
use crate::function;
use crate::statement::key::{Key, take};

/// The maximum number of rows in a range, unless the statement changes only a few of them.
pub(super) const GRAIN_MAX: u64 = 6000;

/// The size of a range's proposals, in bytes, at which the range is cut short. A single row may be larger.
pub(crate) const PIECE_BYTES: usize = 1 << 20;

/// Replaces [`PIECE_BYTES`] for a statement that calls the user's functions. It is larger because the rows after the
/// cut would have to be computed a second time.
const PIECE_BYTES_WITH_CALLS: usize = 8 << 20;

thread_local! {
    /// The keys of the rows that the query on this thread skips.
    static SKIPPED: RefCell<HashSet<Key>> = RefCell::default();
}

fn register(conn: &Connection) -> rusqlite::Result<()> {
    conn.create_scalar_function("_dotfill_skips", -1, FunctionFlags::SQLITE_UTF8, |call| {
        let key = Key::of((0..call.len()).map(|index| call.get_raw(index)));
        Ok(SKIPPED.with_borrow(|skipped| skipped.contains(&key)))
    })
}

/// A query, and the rows that it must not evaluate.
#[derive(Clone, Copy)]
pub(crate) struct Evaluation<'e> {
    pub query: &'e Query,
    pub skipped: &'e HashSet<Key>,
}

/// A callback that is called between two rows, with the proposals so far. Returning false ends the evaluation.
type Between<'b> = &'b mut dyn FnMut(&mut Proposals) -> Result<bool, DbError>;

impl Evaluation<'_> {
    /// Adds the proposals for `rows` to `into`. Returns false if `between` has ended the evaluation early.
    pub fn run(
        self,
        conn: &Connection,
        rows: Rows<'_>,
        into: &mut Proposals,
        between: Between<'_>,
    ) -> Result<bool, DbError> {
        let (what, query) = ("evaluate the statement", self.query);
        SKIPPED.with_borrow_mut(|skipped| skipped.clone_from(self.skipped));
        if !self.skipped.is_empty() {
            register_once(conn, "SELECT _dotfill_skips()", register)?;
        }
        let sql = query.sql(rows, !self.skipped.is_empty());
        function::begin_query(conn, &sql).doing(what)?;
        let (has_calls, key_width) = (!query.calls.is_empty(), query.key_width());
        let bounds = if let Rows::Some(pick) = rows { Some(pick.parameters()) } else { None };
        let bounds = params_from_iter(bounds.into_iter().flatten());
        let (mut number, mut continues, mut key_bytes) = (0, Ok(true), Vec::new());
        db::scan_exact_values(conn, (what, &sql), bounds, &mut |row| {
            if has_calls && function::discards_row() {
                return Ok(true);
            }
            number += 1;
            let key = match key_width {
                0 => Key::Integer(number),
                1 if let ValueRef::Integer(key) = row.get(row.width() - 1)? => Key::Integer(key),
                _ => {
                    key_bytes.clear();
                    row.encode(row.width() - key_width..row.width(), &mut key_bytes)?;
                    Key::of_encoded(&key_bytes)
                }
            };
            if number > 1 && into.rows.last().is_some_and(|last| last.key == key) {
                if query.keeps_last {
                    into.truncate(into.rows.len().saturating_sub(1));
                }
            } else if number > 1 {
                match between(into) {
                    Ok(true) => {}
                    ended => {
                        continues = ended;
                        return Ok(false);
                    }
                }
            }
            push((conn, query), row, key, into).map(|()| true)
        })?;
        if !continues? {
            return Ok(false);
        }
        if db::absent::has_compared() {
            return Err(rusqlite::Error::InvalidQuery).doing(db::absent::NEEDS_COLLATION);
        }
        Ok(true)
    }

    fn bytes_max(self) -> usize {
        if self.query.calls.is_empty() { PIECE_BYTES } else { PIECE_BYTES_WITH_CALLS }
    }

    /// Computes the proposals for a range, and returns them as one *piece*. A row that fails is recorded with its
    /// error, and the piece ends at that row unless `skips_errors` is set.
    pub fn range(
        self,
        conn: &Connection,
        range: Range,
        skips_errors: bool,
    ) -> Result<Piece, DbError> {
        let mut piece = Piece::default();
        let Some(table) = self.query.driver.as_ref().map(|driver| &driver.table) else {
            return Ok(piece);
        };
        piece.proposals.reserve(range.rows.min(GRAIN_MAX));
        let mut parts = vec![range.clone()];
        while let Some(part) = parts.pop() {
            let before = piece.proposals.rows.len();
            let has_room = &mut |so_far: &mut Proposals| Ok(so_far.size() < self.bytes_max());
            let error = match self.run(
                conn,
                Rows::Some(Pick::Range(&part)),
                &mut piece.proposals,
                has_room,
            ) {
                Ok(true) => continue,
                Ok(false) => return Ok(cut_short(piece, range)),
                Err(error) => error,
            };
            let error = RowError::of(error)?;
            piece.proposals.truncate(before);
            let half = part.rows / 2;
            let (first, rest) = part.cut(conn, table, half)?;
            // Discard an empty second half, which remains if `part` has only one row. It cannot contain the failing
            // row.
            let rest = rest.filter(|rest| rest.after.as_ref() != Some(&rest.through));
            if rest.is_some() || first.rows > 1 {
                function::discard_query();
                parts.extend(rest);
                parts.push(first);
                continue;
            }
            let only =
                first.one_by_one(conn, table)?.pop().map_or(first.through, |row| row.through);
            piece.fail(Key::at(&only), error);
            if !skips_errors && only != range.through {
                return Ok(cut_short(piece, range));
            }
        }
        Ok(Piece { range: Some(range), ..piece })
    }

    /// Computes the proposals for as many of `keys` as fit into one piece. Also returns the number of keys that it has
    /// processed.
    pub fn keys(self, conn: &Connection, keys: &[Key]) -> Result<(Piece, usize), DbError> {
        let (mut piece, mut done) = (Piece::default(), 0);
        for key in keys {
            let (before, position) = (piece.proposals.rows.len(), key.position());
            let rows = Rows::Some(Pick::One(&position.0));
            if let Err(error) = self.run(conn, rows, &mut piece.proposals, &mut |_| Ok(true)) {
                piece.proposals.truncate(before);
                piece.fail(key.clone(), RowError::of(error)?);
            }
            done += 1;
            if piece.proposals.size() >= self.bytes_max() {
                break;
            }
        }
        Ok((piece, done))
    }
}

impl Piece {
    fn fail(&mut self, key: Key, error: RowError) {
        self.proposals.push_empty(key.clone());
        self.verdicts.insert(key, Verdict::Failed(error));
    }

    /// Puts the results of a user's function into the proposals: the new value at index `column` of each proposal is a
    /// placeholder, and is replaced by the corresponding entry of `answers`. Returns `None` unless there is exactly one
    /// answer for each proposal, and `SQLite` would return each answer unchanged.
    pub fn with_answers(self, query: &Query, column: usize, answers: &[&Datum]) -> Option<Self> {
        let Proposals { mut rows, bytes: old, mut is_inexact, had_parents, .. } = self.proposals;
        let is_nan = |answer: &&Datum| matches!(answer, Datum::Real(real) if real.is_nan());
        if rows.len() != answers.len() || !self.verdicts.is_empty() || answers.iter().any(is_nan) {
            return None;
        }
        let (affinity, mut bytes) = (*query.affinities.get(column)?, Vec::with_capacity(old.len()));
        for (row, answer) in rows.iter_mut().zip(answers) {
            let [start, guards, new, end] = row.bounds;
            let (mut rest, moved) = (&old[new..end], bytes.len());
            (0..column).try_for_each(|_| take(&mut rest).map(drop))?;
            bytes.extend_from_slice(&old[start..end - rest.len()]);
            take(&mut rest)?;
            is_inexact |= !encode_as_stored(answer.as_ref(), affinity, &mut bytes);
            bytes.extend_from_slice(rest);
            row.bounds = [moved, moved + guards - start, moved + new - start, bytes.len()];
        }
        let proposals = Proposals { rows, bytes, is_inexact, had_parents, ..Proposals::default() };
        Some(Self { proposals, ..self })
    }
}

/// Shortens a piece so that it covers `range` only up to its last proposal.
fn cut_short(piece: Piece, range: Range) -> Piece {
    let rows = &piece.proposals.rows;
    let through = rows.last().map_or_else(|| range.through.clone(), |last| last.key.position());
    let (first, rest) = range.split_at(through, rows.len() as u64);
    Piece { range: Some(first), rest: Some(rest), ..piece }
}

#[inline]
fn push(
    (conn, query): (&Connection, &Query),
    row: &ScannedRow<'_>,
    key: Key,
    into: &mut Proposals,
) -> rusqlite::Result<()> {
    let mut bounds = [into.bytes.len(); 4];
    let mut column = 0;
    for (part, count) in [(1, query.sets.len()), (2, query.guards.len())] {
        row.encode(column..column + count, &mut into.bytes)?;
        column += count;
        bounds[part] = into.bytes.len();
    }
    let mut affinities = query.affinities.iter().copied();
    let mut add = |value: ValueRef<'_>| {
        let affinity = affinities.next().unwrap_or(Affinity::Blob);
        into.is_inexact |= !encode_converted(conn, value, affinity, &mut into.bytes);
    };
    for (width, column) in query.widths.iter().zip(column..) {
        match (*width, row.get(column)?) {
            (1, value) => add(value),
            (_, ValueRef::Blob(packed)) => {
                crate::statement::key::values(packed).for_each(&mut add);
            }
            (width, _) => (0..width).for_each(|_| add(ValueRef::Null)),
        }
    }
    bounds[3] = into.bytes.len();
    into.rows.push(Proposal { key, bounds });
    Ok(())
}

/// Like [`encode_as_stored`], but asks `SQLite` for the conversions that only `SQLite` can do exactly.
#[inline]
pub(super) fn encode_converted(
    conn: &Connection,
    value: ValueRef<'_>,
    affinity: Affinity,
    out: &mut Vec<u8>,
) -> bool {
    let start = out.len();
    if encode_as_stored(value, affinity, out) {
        return true;
    }
    // If the conversion fails here, keep the original value. The statement that stores it will convert it.
    let Ok(stored) = affinity.convert(conn, value) else { return false };
    if let Some(stored) = stored {
        out.truncate(start);
        db::encode(stored.as_ref(), out);
    }
    true
}

/// Encodes the value that a column of this affinity would store for `value`. If only `SQLite` can tell what that is,
/// encodes `value` itself and returns false.
#[expect(
    clippy::cast_precision_loss,
    clippy::cast_possible_truncation,
    reason = "within 2^47, both are exact"
)]
#[inline]
pub(super) fn encode_as_stored(value: ValueRef<'_>, affinity: Affinity, out: &mut Vec<u8>) -> bool {
    use Affinity::{Blob, Integer, Numeric, Real, Text};
    const EXACT: u64 = 1 << 47;
    let mut digits = [0; 20];
    let (stored, is_exact) = match (value, affinity) {
        (ValueRef::Null | ValueRef::Blob(_), _)
        | (_, Blob)
        | (ValueRef::Text(_), Text)
        | (ValueRef::Integer(_), Integer | Numeric) => (value, true),
        (ValueRef::Integer(n), Real) if n.unsigned_abs() < EXACT => {
            (ValueRef::Real(n as f64), true)
        }
        (ValueRef::Integer(n), Text) => {
            let mut rest = &mut digits[..];
            let length = write!(rest, "{n}").map_or(0, |()| 20 - rest.len());
            (ValueRef::Text(&digits[..length]), true)
        }
        (ValueRef::Real(r), Integer | Numeric) if r.fract() == 0.0 && r.abs() < EXACT as f64 => {
            (ValueRef::Integer(r as i64), true)
        }
        (ValueRef::Real(r), Integer | Numeric) => (value, r.fract().abs() > 0.0),
        (ValueRef::Real(r), Real) => (value, r != 0.0 || r.is_sign_positive()),
        (ValueRef::Text(text), _) => match short_integer(text) {
            Some(n) if affinity == Real => (ValueRef::Real(n as f64), true),
            Some(n) => (ValueRef::Integer(n), true),
            None => (value, !may_be_number(text)),
        },
        _ => (value, false),
    };
    db::encode(stored, out);
    is_exact
}

/// Parses `text` as an integer, if it has only a sign and digits, and is so short that a `REAL` holds the number
/// exactly.
fn short_integer(text: &[u8]) -> Option<i64> {
    str::from_utf8(Some(text).filter(|text| text.len() <= 14)?).ok()?.parse().ok()
}

/// Whether a numeric column might take this text for a number.
fn may_be_number(text: &[u8]) -> bool {
    let is_numeric =
        |byte: &u8| matches!(byte, b'0'..=b'9' | b'+' | b'-' | b'.' | b'e' | b'E' | b' ' | 9..=13);
    let is_date = text.len() == 10 && text[..4].iter().all(u8::is_ascii_digit) && text[4] == b'-';
    !is_date && text.iter().take_while(|byte| **byte != 0).all(is_numeric)
}
