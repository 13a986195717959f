//! Ends a piece of a batch: lists the rows that were not stored, and moves the checkpoint.

use std::collections::HashSet;
use std::ops::Range;

use rusqlite::Connection;

use super::{Batch, OVERWRITES};
use crate::db::{DbError, Sql};
use crate::in_place::proposal::{Piece, Verdict};
use crate::in_place::stale::followed::Unmatched;
use crate::in_place::write::Source;
use crate::job::state::ChangeRow;
use crate::runner::conflicts::left::{LeftRow, shown};
use crate::runner::conflicts::rules::{RowState, RowStates};
use crate::statement::ledger::reserved::with_file_names;

impl Batch<'_> {
    /// Records the verdicts before `end`, and moves the checkpoint there.
    pub(super) fn advance(
        &mut self,
        conn: &Connection,
        piece: &Piece,
        end: usize,
        change: &mut ChangeRow,
    ) -> Result<(), DbError> {
        let rows = &piece.proposals.rows;
        let is_picked = matches!(self.source, Source::Stragglers | Source::Followed);
        if is_picked || !piece.verdicts.is_empty() {
            self.settle_rows(conn, piece, piece.next..end, change)?;
        }
        if let Some(next) = rows.get(end).filter(|_| !self.skips_errors)
            && let Some(Verdict::Failed(error)) = piece.verdicts.get(&next.key)
            && end == piece.next
        {
            self.stored.failure = Some((next.key.clone(), error.clone()));
        }
        if let Some(hashes) = self.hashes {
            hashes.store(conn, piece, end)?;
        }
        self.stored.ends.push(end);
        let taken = (end - piece.next) as u64;
        match &piece.range {
            Some(range) if end == rows.len() => {
                change.checkpoint = Some(range.through.to_text());
                change.counters.rows_passed += range.rows;
            }
            Some(range) if taken > 0 => {
                change.checkpoint = Some(rows[end - 1].key.position().to_text());
                change.counters.rows_passed += taken.min(range.rows);
            }
            None if self.source == Source::Staged => {
                change.counters.rows_passed += taken;
                if end == rows.len() {
                    let sql =
                        format!("DELETE FROM {} WHERE first < ?1", self.ledger.table("staged"));
                    conn.run("remove stored proposals", &sql, [change.counters.rows_passed])?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Lists the rows that are left or have failed, and brings the marks of picked rows up to date.
    fn settle_rows(
        &self,
        conn: &Connection,
        piece: &Piece,
        rows: Range<usize>,
        change: &mut ChangeRow,
    ) -> Result<(), DbError> {
        let mut settled = HashSet::new();
        for key in
            piece.proposals.rows[rows].iter().map(|row| &row.key).filter(|key| settled.insert(*key))
        {
            let left = match piece.verdicts.get(key) {
                Some(Verdict::Left(why)) => Some(((*why).to_owned(), Some(true))),
                Some(Verdict::Overwrites(..)) => Some((OVERWRITES.to_owned(), Some(true))),
                Some(Verdict::Failed(error)) => Some((with_file_names(&error.message), None)),
                Some(Verdict::Skipped) | None => None,
            };
            let is_left = left.is_some();
            // For an exact purge, a new row comes after the file.
            let is_listed =
                |(_, matches): &(_, Option<bool>)| matches.is_none() || !self.ledger.is_exact_purge;
            if let Some((reason, matches)) = left.filter(is_listed) {
                let (driver, key) = match (self.batched.driver(), piece.verdicts.get(key)) {
                    // A row of the `SELECT` has only a number, which would pass for the key of another row.
                    (None, Some(Verdict::Overwrites(table, other))) => {
                        (RowStates::of(self.marks, table).map(|marks| &marks.table), other)
                    }
                    (driver, _) => (driver, key),
                };
                let table =
                    driver.map_or(&self.batched.clauses.table, |driver| &driver.name).clone();
                let row = LeftRow {
                    line: self.step.statement.line,
                    table: table.into(),
                    key: shown(conn, driver, key)?,
                    reason,
                    matches,
                };
                self.ledger.leave(conn, self.step.position, &row)?;
                change.counters.rows_skipped += u64::from(matches.is_none());
            }
            let is_picked = matches!(self.source, Source::Stragglers | Source::Followed);
            let Some(marks) = self.driver().filter(|_| is_left || is_picked) else { continue };
            let mut mark: RowState = marks.get(conn, key)?.unwrap_or_default();
            match self.pass {
                Some(pass) if is_left => {
                    // None of its cells has been read.
                    mark.is_held |= mark.changed.is_empty();
                    pass.leave(&mut mark);
                }
                _ if !is_left && mark.note > piece.last_write_id => continue,
                Some(pass) => (mark.done_by, mark.todo_by) = (Some(pass.position), None),
                None => {
                    mark.follow_from = self.step.position + 1;
                    if !piece.verdicts.contains_key(key) {
                        mark.note_followed(&self.batched.query.sets);
                    }
                    let is_stale = !is_left
                        && piece.verdicts.contains_key(key)
                        && Unmatched { marks, key, mark: &mark }.note_if_stale(
                            conn,
                            self.ledger,
                            (self.step, self.batched),
                        )?;
                    if !is_left && !is_stale {
                        let key = shown(conn, Some(&marks.table), key)?;
                        self.ledger.unlist(conn, self.step.position, &marks.table.name, &key)?;
                    }
                }
            }
            marks.put(conn, key, &mark)?;
        }
        Ok(())
    }
}
