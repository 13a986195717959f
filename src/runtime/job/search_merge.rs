//! Merges the segments of an FTS5 index into one, as `'optimize'` does, but in short steps.
//!
//! A `'merge'` with a negative number begins to merge all segments, and one with a positive number
//! continues. The index itself records how far that is, so an interrupted merge loses no work.
//! Its structure record tells when the merge has ended: beside an application that keeps adding
//! segments, FTS5 would never run out of work.
//!
//! FTS5 ends a step only between terms, and counts only the entries that stay. So a very common
//! term, or a long range of terms whose rows are all deleted, makes one step longer. A file stops
//! at a step that exceeds its limit.

use std::time::Instant;

use rusqlite::Connection;

use super::budget::TransactionBudget;
use crate::db::quote::ident;
use crate::db::{DbError, Sql};
use crate::pages::format::read_varint;

const WHAT: &str = "merge a search index";
/// The most pages that one transaction writes.
const STEP_PAGES_MAX: u64 = 64;
/// A merge rewrites the whole index, which is worthwhile if one in so many of its pages is newer.
const PAGES_PER_NEWER: u64 = 32;
/// Follows the cookie in the structure record of a table with `contentless_delete`.
const SECOND_FORMAT: [u8; 4] = [0xff, 0, 0, 1];

/// What the structure record of an index says of its segments.
#[derive(Default)]
pub struct Segments {
    pub(crate) pages: u64,
    /// The pages of the oldest segment.
    pub(crate) oldest_pages: u64,
    /// Whether an unfinished merge is writing the oldest segment.
    pub is_merging: bool,
    /// Only a table with `contentless_delete` counts its rows, and the deleted ones among them.
    rows: u64,
    deleted_rows: u64,
}

impl Segments {
    pub(crate) fn read(conn: &Connection, table: &str) -> Result<Self, DbError> {
        let sql =
            format!("SELECT block FROM main.{} WHERE id = 10", ident(&format!("{table}_data")));
        let record: Vec<u8> = conn.value(WHAT, &sql, [])?;
        Self::parse(&record).ok_or_else(|| {
            let problem = format!("the search index {} is damaged", ident(table));
            DbError::unusable(conn.path().unwrap_or_default(), problem, "run its 'rebuild' command")
        })
    }

    /// The levels are stored from the newest to the oldest, and the segments of a level in reverse.
    fn parse(record: &[u8]) -> Option<Self> {
        let counts_rows = record.get(4..8) == Some(&SECOND_FORMAT[..]);
        let mut at = if counts_rows { 8 } else { 4 };
        let mut next = || read_varint(record, &mut at);
        let [levels, _segments, _writes] = [next()?, next()?, next()?];

        let (mut all, mut is_output) = (Self::default(), false);
        for _ in 0..levels {
            let [inputs, segments] = [next()?, next()?];
            for position in 0..segments {
                let [_id, first, last] = [next()?, next()?, next()?];
                let pages = last.saturating_add(1).saturating_sub(first.max(1));
                all.pages = all.pages.checked_add(pages)?;
                if position == 0 {
                    (all.oldest_pages, all.is_merging) = (pages, is_output && segments == 1);
                }
                if counts_rows {
                    let [.., deleted, rows] = [next()?, next()?, next()?, next()?, next()?];
                    all.rows = all.rows.saturating_add(rows);
                    all.deleted_rows = all.deleted_rows.saturating_add(deleted);
                }
            }
            is_output = inputs > 0;
        }
        Some(all)
    }

    /// Whether so much was written or deleted since the last merge that another may return space.
    pub(crate) fn is_worth_merging(&self) -> bool {
        self.pages - self.oldest_pages > self.pages / PAGES_PER_NEWER
            || self.deleted_rows > self.rows / PAGES_PER_NEWER
    }
}

/// The merge of one index.
pub struct SearchMerge<'t> {
    table: &'t str,
    /// The pages of the next step.
    pages: u64,
}

impl<'t> SearchMerge<'t> {
    pub fn new(table: &'t str) -> Self {
        Self { table, pages: 1 }
    }

    /// Does one step in the caller's transaction: the first of a new merge if it `begins` one.
    /// The merge is finished once the result is not [`Segments::is_merging`].
    pub fn step(
        &mut self,
        conn: &Connection,
        begins: bool,
        budget: TransactionBudget,
    ) -> Result<Segments, DbError> {
        let before = Segments::read(conn, self.table)?;
        if !begins && !before.is_merging {
            return Ok(before);
        }

        let (began, pages) = (Instant::now(), self.pages.cast_signed());
        // FTS5 suspends a merge while a newer level has as many segments, but too few to merge.
        // A new merge includes those, so it has more inputs and is suspended less easily.
        if begins || !self.run_command(conn, pages)? {
            self.run_command(conn, -pages)?;
        }
        // The commit needs the other half of the time.
        let is_quick = began.elapsed() < budget.time / 2;
        let next = if is_quick { self.pages + self.pages / 4 + 1 } else { self.pages / 2 };
        self.pages = next.min(budget.rows).min(budget.pages).clamp(1, STEP_PAGES_MAX);
        Segments::read(conn, self.table)
    }

    /// Returns whether FTS5 has found any work.
    fn run_command(&self, conn: &Connection, pages: i64) -> Result<bool, DbError> {
        let (table, before) = (ident(self.table), conn.total_changes());
        let sql = format!("INSERT INTO main.{table} ({table}, rank) VALUES ('merge', ?1)");
        conn.run(WHAT, &sql, [pages])?;
        Ok(conn.total_changes() - before >= 2)
    }
}
