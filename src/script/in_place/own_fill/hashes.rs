//! The hashes by which an own fill recognises the rows that it has computed. They replace its undo log.
//!
//! A row's hash covers its key, the cells that the `UPDATE`s read, and its new cells. Each *pass* over the table reads those
//! cells in the snapshot in which it evaluates the row, and stores the hash that the row must have afterwards. The next pass
//! skips a row that lacks that hash, and stores none for it. So a row that has its hash after the last pass holds what the
//! statements compute from its present cells, whatever happened in between.
//!
//! # Format
//! A *series* is the hashes of one pass, as consecutive ranges in the ledger's table `staged`. A range has two rows there:
//! its encoded last position, and then [`HASH_BYTES`] for each of its rows. The numbers of the series after the statement at
//! position `p` begin at `2p + 1`, shifted by [`RANGE_BITS`]; those of a series before it, at `2p`. The latter ends with an
//! empty row under its highest number.

use std::collections::HashSet;

use rusqlite::{Connection, params_from_iter};

use crate::analyse::query::Query;
use crate::db::quote::list;
use crate::db::{self, Affinity, DbError, Doing, Position, Range, Splitter, Sql, Table};
use crate::in_place::proposal::{Piece, Proposal};
use crate::in_place::propose::encode_converted;
use crate::job::error::Result;
use crate::job::ordered::{Cut, HandOut, ordered};
use crate::job::pace::Batch;
use crate::pages::{CellScan, RowHash, hash_cell};
use crate::runner::Runner;
use crate::runner::reading::Reading;
use crate::statement::key::{Key, values};

const WHAT: &str = "keep the hashes of filled rows";
pub(super) const RANGE_BITS: u32 = 40;
/// The rows of a range that no pass has cut.
const RANGE_ROWS: u64 = 4096;
/// The bytes of a row's hash. A changed row matches one of 10,000 others with a chance of 1 in 100 million.
const HASH_BYTES: usize = 5;
/// The most bytes of hashes that a transaction writes without a batch.
const BATCH_BYTES_MAX: u64 = 1 << 20;

type Hash = [u8; HASH_BYTES];

fn shorten(hash: u64) -> Hash {
    let [short @ .., _, _, _] = hash.to_le_bytes();
    short
}

fn hash_key(key: &Key) -> u64 {
    key.values().enumerate().fold(0, |sum, (at, value)| hash_cell(at, value).wrapping_add(sum))
}

/// The hashes of one pass. It holds the lowest number of their rows in `staged`.
#[derive(Clone, Copy)]
pub(super) struct Series(i64);

impl Series {
    pub fn before(position: usize) -> Self {
        Self((2 * position as u64).cast_signed() << RANGE_BITS)
    }

    pub fn after(position: usize) -> Self {
        Self(Self::before(position).0 + (1 << RANGE_BITS))
    }

    /// The number of the row that says that a series before a statement is complete.
    fn end_mark(self) -> i64 {
        self.0 + (1 << RANGE_BITS) - 1
    }

    /// The condition that selects the rows of its ranges.
    fn sql(self) -> String {
        format!("first >= {} AND first < {}", self.0, self.end_mark())
    }
}

/// Reads and stores the hashes of one table.
pub(super) struct Hashes {
    staged: String,
    table: Table,
    cells: CellScan,
    /// The new columns, and the place of the first among the cells of a row.
    filled: Vec<String>,
    first_filled: usize,
}

impl Hashes {
    pub fn new(
        conn: &Connection,
        staged: &str,
        table: &Table,
        [inputs, filled]: [&[String]; 2],
    ) -> Result<Self, DbError> {
        Ok(Self {
            staged: staged.to_owned(),
            table: table.clone(),
            cells: CellScan::new(conn, table, &[inputs, filled].concat())?,
            filled: filled.to_vec(),
            first_filled: table.scan.terms.len() + inputs.len(),
        })
    }

    /// Stores the hashes of the present rows as `series`. It continues where an earlier run has stopped.
    pub fn record(&self, runner: &mut Runner<'_, '_>, series: Series) -> Result<()> {
        let (conn, reading) = (runner.job.conn(), Reading::new(runner));
        let (staged, end_mark) = (&self.staged, series.end_mark());
        if conn.has(WHAT, &format!("SELECT 1 FROM {staged} WHERE first = ?1"), [end_mark])? {
            return Ok(());
        }
        let last = self.list_numbers(conn, series)?.next_back();
        let start = last.map(|number| self.read_end(conn, number)).transpose()?;
        let cut: Cut<'_, Range> = &|hand_out| self.split(&reading, start.clone(), hand_out);
        let hash = |range: Range| {
            let rows = reading.snapshot(|conn| Ok(self.hash_rows(conn, &range)?))?;
            Ok((range.through, rows.iter().map(|row| shorten(row.whole)).collect::<Vec<_>>()))
        };
        let threads = runner.job.threads();
        std::thread::scope(|scope| {
            let mut ranges = ordered(scope, (threads, 8 * threads), cut, &hash)?.peekable();
            let mut is_complete = false;
            while !is_complete {
                let mut room = runner.job.pace.next_batch_bytes().clamp(1, BATCH_BYTES_MAX);
                let mut batch = Vec::new();
                while let Some(range) = ranges.next_if(|_| room > 0).transpose()? {
                    room = room.saturating_sub((range.1.len() * HASH_BYTES) as u64);
                    batch.push(range);
                }
                is_complete = ranges.peek().is_none();
                runner.job.commit(Batch::BOOKKEEPING, |conn| {
                    batch
                        .iter()
                        .try_for_each(|(end, hashes)| self.append(conn, series, end, hashes))?;
                    if is_complete {
                        conn.run(
                            WHAT,
                            &format!("INSERT INTO {staged} VALUES (?1, x'')"),
                            [end_mark],
                        )?;
                    }
                    Ok(())
                })?;
            }
            Ok(())
        })
    }

    /// Removes the hashes of a pass that begins again.
    pub fn discard(&self, runner: &mut Runner<'_, '_>, series: Series) -> Result<()> {
        if self.list_numbers(runner.job.conn(), series)?.next().is_none() {
            return Ok(());
        }
        runner.delete_in_batches(&self.staged, &series.sql())
    }

    /// Hands out ranges that cover the table: those of `series` with their numbers, and then the later rows.
    pub fn list_ranges(
        &self,
        reading: &Reading,
        series: Series,
        hand_out: HandOut<'_, (Range, Option<i64>)>,
    ) -> Result<()> {
        let mut after = None;
        for number in reading.snapshot(|conn| Ok(self.list_numbers(conn, series)?))? {
            let through = reading.snapshot(|conn| Ok(self.read_end(conn, number)?))?;
            let range = Range { after: after.replace(through.clone()), through, rows: RANGE_ROWS };
            if !hand_out((range, Some(number))) {
                return Ok(());
            }
        }
        self.split(reading, after, &mut |range| hand_out((range, None)))
    }

    /// Returns the number of rows in `range`, and the keys of those that lack the hashes stored under `number`.
    pub fn find_changed(
        &self,
        conn: &Connection,
        range: &Range,
        number: Option<i64>,
    ) -> Result<(u64, Vec<Key>), DbError> {
        let (rows, mut stored) = (self.hash_rows(conn, range)?, Vec::new());
        number.map_or(Ok(()), |number| self.read_hashes(conn, number, &mut stored))?;
        Ok((rows.len() as u64, self.read_keys(conn, range, &find_unknown(&rows, &stored))?))
    }

    fn hash_rows(&self, conn: &Connection, range: &Range) -> Result<Vec<RowHash>, DbError> {
        self.cells.hash_rows(conn, range, self.first_filled)
    }

    /// The keys of the rows that have these ascending `places` in `range`.
    fn read_keys(
        &self,
        conn: &Connection,
        range: &Range,
        places: &[usize],
    ) -> Result<Vec<Key>, DbError> {
        let (width, mut place, mut keys) = (self.table.scan.terms.len(), 0, Vec::new());
        if !places.is_empty() {
            self.cells.scan(conn, range, &mut |cells| {
                if places.get(keys.len()) == Some(&place) {
                    keys.push(Key::of(values(cells).take(width).collect::<Vec<_>>().into_iter()));
                }
                place += 1;
            })?;
        }
        Ok(keys)
    }

    fn split(
        &self,
        reading: &Reading,
        after: Option<Position>,
        hand_out: HandOut<'_, Range>,
    ) -> Result<()> {
        let mut splitter = Splitter::new(&self.table, RANGE_ROWS, after).estimating_rows();
        while let Some(range) = reading.snapshot(|conn| Ok(splitter.next_range(conn)?))?
            && hand_out(range)
        {}
        Ok(())
    }

    /// Adds a range that ends at the position `end` to `series`.
    fn append(
        &self,
        conn: &Connection,
        series: Series,
        end: &Position,
        hashes: &[Hash],
    ) -> Result<(), DbError> {
        let number = series.0 + 2 * self.count_ranges(conn, series)?;
        let sql = format!("INSERT INTO {} VALUES (?1, ?2)", self.staged);
        conn.run(WHAT, &sql, (number, db::encoded(&end.0)))?;
        conn.run(WHAT, &sql, (number + 1, hashes.as_flattened())).map(drop)
    }

    fn count_ranges(&self, conn: &Connection, series: Series) -> Result<i64, DbError> {
        let sql = format!("SELECT max(first) FROM {} WHERE {}", self.staged, series.sql());
        let last: Option<i64> = conn.value(WHAT, &sql, [])?;
        Ok(last.map_or(0, |last| (last - series.0) / 2 + 1))
    }

    /// The number of each range of `series`.
    fn list_numbers(
        &self,
        conn: &Connection,
        series: Series,
    ) -> Result<impl DoubleEndedIterator<Item = i64> + use<>, DbError> {
        Ok((0..self.count_ranges(conn, series)?).map(move |range| series.0 + 2 * range))
    }

    fn read_data(&self, conn: &Connection, number: i64) -> Result<Vec<u8>, DbError> {
        conn.value(WHAT, &format!("SELECT data FROM {} WHERE first = ?1", self.staged), [number])
    }

    fn read_end(&self, conn: &Connection, number: i64) -> Result<Position, DbError> {
        let end = Position::decode(&self.read_data(conn, number)?);
        end.filter(|end| !end.0.is_empty()).ok_or(rusqlite::Error::InvalidQuery).doing(WHAT)
    }

    fn read_hashes(
        &self,
        conn: &Connection,
        number: i64,
        to: &mut Vec<Hash>,
    ) -> Result<(), DbError> {
        self.read_data(conn, number + 1).map(|data| to.extend_from_slice(data.as_chunks().0))
    }

    /// The hashes of those ranges of `series` that overlap `range`.
    fn read_around(
        &self,
        conn: &Connection,
        series: Series,
        range: &Range,
    ) -> Result<Vec<Hash>, DbError> {
        let (count, mut hashes) = (self.count_ranges(conn, series)?, Vec::new());
        let read_end = |range: i64| self.read_end(conn, series.0 + 2 * range);
        let (mut low, mut high) = (0, count);
        while let Some(after) = range.after.as_ref().filter(|_| low < high) {
            let middle = low.midpoint(high);
            if self.is_through(conn, &read_end(middle)?, after)? {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        for own in low..count {
            self.read_hashes(conn, series.0 + 2 * own, &mut hashes)?;
            if self.is_through(conn, &range.through, &read_end(own)?)? {
                break;
            }
        }
        Ok(hashes)
    }

    /// Whether `position` is not after `bound` in the order of the table, which only `SQLite` knows.
    fn is_through(
        &self,
        conn: &Connection,
        position: &Position,
        bound: &Position,
    ) -> Result<bool, DbError> {
        let (scan, width) = (self.table.scan.over('k'), bound.0.len());
        let terms = scan.terms.iter().zip(width + 1..);
        let row = list(terms.map(|(term, number)| format!("?{number} AS {}", term.sql)));
        let sql = format!(
            "SELECT 1 FROM (SELECT {row}) WHERE {}",
            scan.within(&Range::between(None, bound))
        );
        conn.has(WHAT, &sql, params_from_iter(bound.0.iter().chain(&position.0)))
    }
}

/// The places of those `rows` whose hashes are not among the `stored` ones. Both are in the order of their keys.
fn find_unknown(rows: &[RowHash], mut stored: &[Hash]) -> Vec<usize> {
    let mut unknown = Vec::new();
    for (place, row) in rows.iter().enumerate() {
        let own = shorten(row.whole);
        match stored.iter().position(|hash| *hash == own) {
            Some(at) => stored = &stored[at + 1..],
            None => unknown.push(place),
        }
    }
    unknown
}

/// The hashes of the rows of a piece.
#[derive(Debug, Default)]
pub(crate) struct Expected {
    /// The rows as they were evaluated, until the proposals are complete.
    rows: Vec<RowHash>,
    /// Their hashes once the proposals are stored.
    hashes: Vec<Hash>,
    /// For each proposal, the number of hashes up to its own. It is empty if every hash has a proposal.
    counts: Vec<usize>,
}

impl Expected {
    /// About the memory that it takes.
    pub fn size(&self) -> usize {
        self.hashes.len() * HASH_BYTES
    }

    /// The number of hashes that belong to the first `proposals`, and to the rows before them.
    fn count_for(&self, proposals: usize) -> usize {
        let last = proposals.checked_sub(1);
        last.and_then(|last| self.counts.get(last).copied()).unwrap_or(proposals)
    }
}

/// Checks and stores the hashes for the batches of one pass.
pub(crate) struct PassHashes {
    hashes: Hashes,
    /// The series whose hashes the rows have before this pass. Without one, their new cells must be untouched.
    previous: Option<Series>,
    untouched: u64,
    own: Series,
    /// For each column that the pass sets, its place among the cells of a row, and its affinity.
    sets: Vec<(usize, Affinity)>,
}

impl PassHashes {
    pub(super) fn new(
        hashes: Hashes,
        (previous, own): (Option<Series>, Series),
        query: &Query,
    ) -> Self {
        let place = |name: &String| {
            let at = hashes.filled.iter().position(|filled| filled == name);
            hashes.first_filled + at.expect("an own fill sets only its new columns")
        };
        Self {
            sets: query.sets.iter().map(place).zip(query.affinities.iter().copied()).collect(),
            untouched: hashes.cells.hash_absent(hashes.first_filled, &hashes.filled),
            hashes,
            previous,
            own,
        }
    }

    /// Hashes the rows of `range` in the snapshot in which they are about to be evaluated, except for the `skipped` ones. It
    /// adds each row to those that is not as the earlier passes have left it.
    pub fn read(
        &self,
        conn: &Connection,
        range: &Range,
        skipped: &mut HashSet<Key>,
    ) -> Result<Expected, DbError> {
        let mut rows = self.hashes.hash_rows(conn, range)?;
        let mut unknown = match self.previous {
            Some(series) => find_unknown(&rows, &self.hashes.read_around(conn, series, range)?),
            None => (0..rows.len()).filter(|at| rows[*at].tail != self.untouched).collect(),
        };
        let mut keys: Vec<u64> = skipped.iter().map(hash_key).collect();
        keys.sort_unstable();
        unknown.retain(|at| keys.binary_search(&rows[*at].key).is_err());
        skipped.extend(self.hashes.read_keys(conn, range, &unknown)?);
        if !skipped.is_empty() {
            keys.extend(unknown.iter().map(|at| rows[*at].key));
            keys.sort_unstable();
            rows.retain(|row| keys.binary_search(&row.key).is_err());
        }
        Ok(Expected { rows, ..Expected::default() })
    }

    /// Turns the hashes that [`Self::read`] has given to `piece` into those that its rows have once it is stored.
    pub fn expect(&self, reading: &Reading, piece: &mut Piece) -> Result<()> {
        if piece.proposals.is_inexact {
            return reading.snapshot(|conn| {
                self.apply(piece, Some(conn));
                Ok(())
            });
        }
        self.apply(piece, None);
        Ok(())
    }

    /// With a connection, `SQLite` converts each new value by its column's affinity.
    fn apply(&self, piece: &mut Piece, converter: Option<&Connection>) {
        let (proposals, rows) = (&piece.proposals, std::mem::take(&mut piece.hashes.rows));
        let mut converted = Vec::new();
        let mut exchange = |mut hash: u64, proposal: &Proposal| {
            let mut new = proposals.new_values(proposal);
            if let Some(conn) = converter {
                converted.clear();
                for (value, (_, affinity)) in values(new).zip(&self.sets) {
                    encode_converted(conn, value, *affinity, &mut converted);
                }
                new = &converted;
            }
            for ((old, new), (at, _)) in
                values(proposals.old(proposal)).zip(values(new)).zip(&self.sets)
            {
                hash = hash.wrapping_sub(hash_cell(*at, old)).wrapping_add(hash_cell(*at, new));
            }
            shorten(hash)
        };

        let Expected { hashes, counts, .. } = &mut piece.hashes;
        hashes.reserve(rows.len());
        if rows.len() == proposals.rows.len() {
            let pairs = rows.iter().zip(&proposals.rows);
            return hashes.extend(pairs.map(|(row, proposal)| exchange(row.whole, proposal)));
        }
        let mut rest = &rows[..];
        for proposal in &proposals.rows {
            let key = hash_key(&proposal.key);
            // A row that has failed may be one that was skipped.
            if let Some(at) = rest.iter().position(|row| row.key == key) {
                hashes.extend(rest[..at].iter().map(|row| shorten(row.whole)));
                hashes.push(exchange(rest[at].whole, proposal));
                rest = &rest[at + 1..];
            }
            counts.push(hashes.len());
        }
        // The rows after the last proposal have not been evaluated if the piece was cut short.
        hashes.extend(rest.iter().filter(|_| piece.rest.is_none()).map(|row| shorten(row.whole)));
    }

    /// Stores the hashes of the rows that the checkpoint passes if the proposals of `piece` before `end` are stored.
    pub fn store(&self, conn: &Connection, piece: &Piece, end: usize) -> Result<(), DbError> {
        let (rows, expected) = (&piece.proposals.rows, &piece.hashes);
        let (through, count) = match &piece.range {
            Some(range) if end == rows.len() => (range.through.clone(), expected.hashes.len()),
            Some(_) if end > piece.next => (rows[end - 1].key.position(), expected.count_for(end)),
            _ => return Ok(()),
        };
        self.hashes.append(
            conn,
            self.own,
            &through,
            &expected.hashes[expected.count_for(piece.next)..count],
        )
    }
}
