//! Proposed changes in memory: old and new values, by key.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;

use super::own_fill::hashes::Expected;
use crate::db::Range;
use crate::db::violation::RowError;
use crate::function::Resolver;
use crate::pages::{Edits, Obstacle};
use crate::runner::log::block::Fingerprint;
use crate::statement::key::Key;

/// The values of a row that gets one short text from a number.
const ROW_BYTES_USUAL: usize = 32;

/// One proposed change. Its values are in [`Proposals::bytes`].
#[derive(Clone, Debug)]
pub(crate) struct Proposal {
    /// The row that it comes from; a running number if the statement has no driver.
    pub key: Key,
    /// Where the old values, the guards and the new values begin, and where they end.
    pub bounds: [usize; 4],
}

/// Proposals in the order in which they are stored.
#[derive(Clone, Debug, Default)]
pub(crate) struct Proposals {
    pub rows: Vec<Proposal>,
    pub bytes: Vec<u8>,
    /// Whether they must be stored one by one: `SQLite` may store another value than the one proposed, because of the
    /// column's affinity, or storing them together has failed.
    pub is_inexact: bool,
    /// Whether each had its parents when it was made; see [`super::parents`].
    pub had_parents: bool,
    /// If they are drafted: for each one that [empties a cell](crate::runner::log::emptied), the fingerprint of its whole
    /// row once it is stored. Empty if none needs that.
    pub whole_rows: Vec<Option<Fingerprint>>,
}

impl Proposals {
    pub fn old(&self, row: &Proposal) -> &[u8] {
        &self.bytes[row.bounds[0]..row.bounds[1]]
    }

    pub fn new_values(&self, row: &Proposal) -> &[u8] {
        &self.bytes[row.bounds[2]..row.bounds[3]]
    }

    /// The guards and the new values: what the row holds once it is written.
    pub fn written(&self, row: &Proposal) -> &[u8] {
        &self.bytes[row.bounds[1]..row.bounds[3]]
    }

    /// Makes room for the proposals of a range with so many `rows`.
    pub fn reserve(&mut self, rows: u64) {
        let rows = usize::try_from(rows).unwrap_or(0);
        self.rows.reserve(rows);
        self.bytes.reserve(rows * ROW_BYTES_USUAL);
    }

    /// Adds a row without values, which stands for a row that has failed.
    pub fn push_empty(&mut self, key: Key) {
        self.rows.push(Proposal { key, bounds: [self.bytes.len(); 4] });
    }

    /// Removes the rows from number `rows` on.
    pub fn truncate(&mut self, rows: usize) {
        self.rows.truncate(rows);
        self.bytes.truncate(self.rows.last().map_or(0, |last| last.bounds[3]));
    }

    /// About the memory that they take.
    pub fn size(&self) -> usize {
        self.bytes.len() + self.rows.len() * size_of::<Proposal>()
    }
}

/// Why a proposal is not stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Another pass deals with the row, or nothing is to be done for it.
    Skipped,
    /// The row is left as it is, for this reason.
    Left(&'static str),
    /// Storing it would overwrite the application's row with this table and key.
    Overwrites(String, Key),
    /// Its expression failed, or the table refused it.
    Failed(RowError),
}

/// Proposals that were made in one snapshot.
#[derive(Debug, Default)]
pub(crate) struct Piece {
    pub proposals: Proposals,
    /// The first proposal that has not been stored.
    pub next: usize,
    /// The rows that were read and are not behind the checkpoint; `None` if rows were picked otherwise.
    pub range: Option<Range>,
    /// The rest of the range that was asked for, if the proposals grew too large or a row failed.
    pub rest: Option<Range>,
    /// The newest recorded write to the driver that the proposals take into account.
    pub last_write_id: i64,
    /// The same for the other tables that they depend on, as a sum.
    pub others_seen: i64,
    pub verdicts: HashMap<Key, Verdict>,
    /// In an own fill, the hashes that its rows must have once the proposals are stored.
    pub hashes: Expected,
    /// Some of the proposals, and the block that records storing those as they are.
    pub block: Option<(std::ops::Range<usize>, Vec<u8>)>,
    /// One edit for each proposal, if their leaves are drafted.
    pub edits: Option<Arc<Edits>>,
    /// Why they are not drafted, although the statement may edit pages.
    pub obstacle: Option<Obstacle>,
    /// What the user's functions have answered, if the condition may have to be checked again.
    pub answers: Mutex<Resolver>,
}

impl Piece {
    /// Whether it is about no rows: it then says that none are ready yet.
    pub fn is_blank(&self) -> bool {
        self.range.is_none() && self.proposals.rows.is_empty()
    }

    /// How many proposals are still to be stored.
    pub fn waiting(&self) -> usize {
        self.proposals.rows.len() - self.next
    }

    /// The end of the proposals that come from the same row as number `at`.
    pub fn end_of_row(&self, at: usize) -> usize {
        let rows = &self.proposals.rows;
        at + rows[at..].iter().take_while(|row| row.key == rows[at].key).count()
    }
}
