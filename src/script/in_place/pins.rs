//! Keeps a `DELETE` to the rows that an earlier `INSERT .. SELECT` has copied, when its condition reads other rows,
//! and the two statements do not form a [purge](super::purge).
//!
//! A write to one of those other rows can make a row match that did not match when it was to be copied, and leaves no mark
//! on that row. So the copy is evaluated in one snapshot, and the condition of the `DELETE` in the same one. A row that did
//! not match then is left alone.
//!
//! `_dotfill_pins_<n>(statement, copy, data)` has the keys that matched: the digest of the `DELETE`, the position of the
//! copy, and a zstd frame of keys ([`Key::write`]). Each pair has at least one frame.

use std::collections::{BTreeMap, HashSet};

use rusqlite::Connection;

use super::proposal::{Piece, Proposals, Verdict};
use super::propose::Evaluation;
use crate::analyse::query::{Query, Rows};
use crate::analyse::rehearse::Step;
use crate::analyse::{Batched, Verb};
use crate::db::{self, DbError, Doing, Sql};
use crate::job::error::Result;
use crate::migration::script::Ddl;
use crate::runner::Runner;
use crate::runner::conflicts::rules::RowStates;
use crate::runner::log::block::{compress, decompress};
use crate::statement::key::Key;
use crate::statement::ledger::Ledger;

pub(super) const NOT_COPIED: &str = "it did not match when an earlier statement copied rows";
const WHAT: &str = "record the rows that were copied";

/// The keys of one frame, and the frames of one transaction.
const FRAME_KEYS: usize = 8192;
const FRAMES: usize = 16;

/// What a statement has to do with pins.
#[derive(Clone, Debug, Default)]
pub(crate) struct Pins {
    /// Of a copy: the digests and the conditions of the `DELETE`s that follow it.
    later: Vec<(String, Query)>,
    /// Of a `DELETE`: for each copy, the sorted [`number`]s of the rows that matched.
    matched: Vec<Vec<u64>>,
}

/// The frames of one snapshot, each with the digest of its `DELETE`.
pub(crate) type Frames = Vec<(String, Vec<u8>)>;

pub(super) fn number(key: &Key) -> u64 {
    match key {
        Key::Integer(key) => key.cast_unsigned(),
        Key::Encoded(bytes) => xxhash_rust::xxh3::xxh3_64(bytes),
    }
}

/// Whether `step` can make a row match the condition of `delete`.
fn affects(step: &Step, delete: &Batched) -> bool {
    let reads = delete.reads();
    let named = match step.ddl() {
        Some(
            Ddl::Create { name, .. } | Ddl::Drop { name, .. } | Ddl::RenameTable { to: name, .. },
        ) => Some(name),
        _ => None,
    };
    let changed = step.ddl().and_then(Ddl::removes_from);
    let effects = step.effects().into_iter();
    let mut writes = effects
        .flat_map(|effects| effects.direct.iter().chain(effects.triggers.values().flatten()));
    named.into_iter().chain(changed).any(|name| reads.keys().any(|read| read == name))
        || step.batched().is_some_and(|batched| batched.reached(&delete.other_reads).is_some())
        || writes.any(|(table, writes)| {
            reads.get(table).is_some_and(|columns| {
                writes.inserts
                    || !writes.updates.is_disjoint(columns)
                    || writes.deletes && delete.other_reads.contains_key(table)
            })
        })
        || step.batched().is_some_and(|batched| {
            batched.moves_rows() && reads.contains_key(batched.clauses.table.as_str())
        })
}

impl Pins {
    /// The pins of the first of `steps`, which is `batched`.
    pub fn of(
        conn: &Connection,
        ledger: &Ledger,
        steps: &[Step],
        batched: &Batched,
    ) -> Result<Self, DbError> {
        Ok(match batched.verb {
            Verb::Insert => Self { later: Self::deletes_after(steps, batched), ..Self::default() },
            Verb::Delete => {
                Self { matched: Self::read(conn, ledger, &steps[0])?, ..Self::default() }
            }
            Verb::Update => Self::default(),
        })
    }

    fn deletes_after(steps: &[Step], copy: &Batched) -> Vec<(String, Query)> {
        let copied = copy.reads();
        let deletes =
            steps.iter().enumerate().filter_map(|(at, step)| Some((at, step, step.batched()?)));
        deletes
            .filter(|(at, _, delete)| {
                delete.verb == Verb::Delete
                    && !delete.other_reads.is_empty()
                    && delete.is_repeatable
                    && !delete.query.condition_has_calls()
                    && delete.writes().any(|(table, writes)| writes.deletes && copied.contains_key(table))
                    // A condition that reads the file's own writes, such as the copies, cannot be evaluated early.
                    && !steps[..*at].iter().any(|step| affects(step, delete))
            })
            .map(|(_, step, delete)| (step.statement.digest.clone(), delete.query.keys_only()))
            .collect()
    }

    fn read(conn: &Connection, ledger: &Ledger, step: &Step) -> Result<Vec<Vec<u64>>, DbError> {
        let (table, mut by_copy) = (ledger.table("pins"), BTreeMap::<i64, Vec<u64>>::new());
        if db::has_table(conn, &table)? {
            let sql = format!("SELECT copy, data FROM {table} WHERE statement = ?1");
            db::each_row(conn, (WHAT, &sql), [&step.statement.digest], &mut |row| {
                // The rows of a damaged frame are not deleted.
                let plain = row.get_ref(1)?.as_blob().ok().and_then(decompress).unwrap_or_default();
                let (mut rest, mut previous) = (plain.as_slice(), 0);
                let keys = std::iter::from_fn(|| Key::read(&mut previous, &mut rest));
                by_copy.entry(row.get(0)?).or_default().extend(keys.map(|key| number(&key)));
                Ok(true)
            })?;
        }
        for numbers in by_copy.values_mut() {
            numbers.sort_unstable();
        }
        Ok(by_copy.into_values().collect())
    }

    /// Whether this is a copy that must be evaluated in one snapshot, with its subqueries.
    pub fn needs_snapshot(&self) -> bool {
        !self.later.is_empty()
    }

    /// Evaluates the later conditions, in the snapshot of the copy.
    pub fn take(&self, conn: &Connection) -> Result<Frames, DbError> {
        let mut frames = Frames::new();
        for (digest, query) in &self.later {
            if conn.prepare_cached(&query.sql(Rows::All, false)).is_err() {
                // It names a column that a later statement adds.
                continue;
            }
            let mut flush = |found: &mut Proposals| {
                let (mut plain, mut previous) = (Vec::new(), 0);
                found.rows.iter().for_each(|row| row.key.write(&mut previous, &mut plain));
                found.truncate(0);
                compress(&plain).map(|frame| frames.push((digest.clone(), frame)))
            };
            let (mut found, evaluation) =
                (Proposals::default(), Evaluation { query, skipped: &HashSet::new() });
            let between = &mut |found: &mut Proposals| {
                if found.rows.len() >= FRAME_KEYS { flush(found).map(|()| true) } else { Ok(true) }
            };
            match evaluation.run(conn, Rows::All, &mut found, between) {
                Err(error) if !error.is_row_error() => return Err(error),
                // After a row that fails, no further row is known to match.
                _ => flush(&mut found)?,
            }
        }
        Ok(frames)
    }

    /// Stores the frames of the copy at `position`, in place of those of an attempt that was interrupted.
    pub fn store(runner: &mut Runner<'_, '_>, position: usize, frames: &Frames) -> Result<()> {
        let table = runner.ledger.table("pins");
        for (part, some) in frames.chunks(FRAMES).enumerate() {
            runner.commit(None, |conn, _| {
                if part == 0 {
                    let sql = format!(
                        "CREATE TABLE IF NOT EXISTS {table} (statement TEXT, copy INTEGER, data BLOB);
                         DELETE FROM {table} WHERE copy = {position}"
                    );
                    conn.execute_batch(&sql).doing(WHAT)?;
                }
                let sql = format!("INSERT INTO {table} VALUES (?1, {position}, ?2)");
                Ok(some.iter().try_for_each(|(digest, frame)| conn.run(WHAT, &sql, (digest, frame)).map(drop))?)
            })?;
        }
        Ok(())
    }

    /// Whether there are any, and the application has written since the file began.
    pub fn are_in_force(&self, conn: &Connection, marks: &[RowStates]) -> Result<bool, DbError> {
        let has_written = |any: bool, marks: &RowStates| {
            Ok::<_, DbError>(any || marks.write_log.last_notes(conn)?.0 > 0)
        };
        Ok(!self.matched.is_empty() && marks.iter().try_fold(false, has_written)?)
    }

    pub fn was_copied(&self, key: &Key) -> bool {
        self.matched.iter().all(|numbers| numbers.binary_search(&number(key)).is_ok())
    }

    /// Leaves the rows before `end` alone that did not match during a copy, if the application has written since.
    pub fn leave_uncopied(
        &self,
        conn: &Connection,
        marks: &[RowStates],
        piece: &mut Piece,
        end: usize,
    ) -> Result<(), DbError> {
        if !self.are_in_force(conn, marks)? {
            return Ok(());
        }
        for row in &piece.proposals.rows[piece.next..end] {
            if !self.was_copied(&row.key) {
                piece.verdicts.entry(row.key.clone()).or_insert(Verdict::Left(NOT_COPIED));
            }
        }
        Ok(())
    }
}
