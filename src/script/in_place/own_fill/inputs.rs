//! Finds the rows whose *inputs*, the key and the cells that the `UPDATE`s read, were written without triggers.
//!
//! 1. Before the batches, [`Inputs::record`] stores a hash of each row's inputs. The hashes outlast the process.
//! 2. After the batches, [`Inputs::confirm`] begins a [`CellWatch`], and then marks each row whose hash is not among those of
//!    its range, and each that has [lost its new cells](super::resets). It reads nothing if no other connection has committed
//!    since step 1.
//! 3. The watch finds the later writes to the inputs and to the new cells, until the switch.
//!
//! Neither the hashes nor the undo blocks describe a row that has caught up. So its key is stored, and if step 2 is
//! repeated, it catches up again.
//!
//! # Format
//! Each row of the ledger's table `staged` is one range. Its number is that of the write log, shifted by [`RANGE_BITS`], plus a
//! count. Its data is the length of the range's last position in 4 bytes, that encoded position, and [`HASH_BYTES`] of the XXH3
//! hash of each row. The last range of a table has no end, and no hashes. A row with a negative number, which falls
//! from the complement of the table's first, has the encoded keys of some rows that have caught up.

use std::collections::HashMap;

use rusqlite::Connection;
use xxhash_rust::xxh3::xxh3_64;

use super::resets::Resets;
use crate::analyse::Verb;
use crate::analyse::rehearse::Step;
use crate::db::{self, DbError, Doing, Position, Range, Splitter, Sql};
use crate::job::error::{Result, RunError};
use crate::job::monitor::Stage;
use crate::job::ordered::{Cut, ordered};
use crate::job::pace::Batch;
use crate::job::unlogged::{CellWatch, Changed, LoggedTable};
use crate::pages::CellScan;
use crate::runner::Runner;
use crate::runner::conflicts::rules::RowStates;
use crate::runner::log::block::{Shape, read_rows};
use crate::runner::reading::Reading;
use crate::statement::key::{Key, take, values};
use crate::statement::ledger::reserved::is_reserved;

const WHAT: &str = "look for writes without triggers";
const RANGE_BITS: u32 = 40;
const RANGE_ROWS: u64 = 4096;
/// The bytes of a row's hash. A changed row matches some hash of its range with a chance of 4 in a billion.
const HASH_BYTES: usize = 5;
/// The most bytes of hashes, and the most marks, that one transaction writes.
const BATCH_BYTES_MAX: u64 = 1 << 20;
const BATCH_MARKS: usize = 512;
/// How often the tables are compared with their hashes. Each failure of the watch needs a further comparison, and then
/// the run ends.
const CONFIRMATIONS_MAX: u32 = 3;

type Hash = [u8; HASH_BYTES];

/// The inputs of one table.
struct Source {
    marks: RowStates,
    /// The stored columns that the `UPDATE`s read, apart from the new ones.
    columns: Vec<String>,
    filled: Vec<String>,
    /// The ledger's table with the hashes.
    staged: String,
    /// The number under which the table's first range is stored.
    first: i64,
}

/// A stored range of hashes. It begins where the previous one ends.
struct Stored {
    number: i64,
    through: Position,
    hashes: Vec<u8>,
}

/// The inputs of all filled tables. The default value watches nothing.
#[derive(Default)]
pub(super) struct Inputs {
    sources: Vec<Source>,
    /// The `data_version` of the job's connection before the first hash. It is `None` if an earlier run has stored some
    /// hashes.
    data_version: Option<i64>,
    watch: Option<CellWatch>,
    confirmations: u32,
}

impl Inputs {
    /// Hashes the inputs of the tables that `updates` write, and stores the hashes. It continues where an earlier run
    /// has stopped.
    pub fn record(runner: &mut Runner<'_, '_>, updates: &[Step]) -> Result<Self> {
        let staged = runner.ledger.table("staged");
        let is_resumed = runner.job.conn().has(WHAT, &format!("SELECT 1 FROM {staged}"), [])?;
        let data_version = (!is_resumed).then(|| runner.job.session.data_version()).transpose()?;
        let mut sources = Vec::new();
        for (marks, number) in runner.marks.iter().zip(0_i64..) {
            let own = updates.iter().filter(|step| step.changes(&marks.table.name));
            let statements: Vec<_> = own.filter_map(Step::batched).collect();
            let read = statements.iter().flat_map(|batched| &batched.own_reads);
            if !statements.is_empty() {
                let read: Vec<_> = read.cloned().collect();
                sources.push(Source::new(marks, &read, (&staged, number)));
            }
        }
        sources.iter().try_for_each(|source| source.record(runner))?;
        Ok(Self { sources, data_version, watch: None, confirmations: 0 })
    }

    /// Begins to watch the tables, and marks the rows that have changed until now.
    pub fn confirm(&mut self, runner: &mut Runner<'_, '_>) -> Result<()> {
        self.confirmations += 1;
        if self.confirmations > CONFIRMATIONS_MAX {
            let problem = "dotfill cannot tell whether the application has written rows without triggers; make room in \
                           the folder for temporary files, then repeat the command, which continues";
            let at = format!("migration {}", runner.job.id());
            return Err(RunError::Blocked { at, problem: problem.to_owned() });
        }
        let tables = self.sources.iter().map(Source::watched).collect();
        let equipment = runner.ledger.equipment(runner.job.options);
        self.watch = CellWatch::begin_before_scan(runner.job, &equipment, tables)?;
        if self.data_version == Some(runner.job.session.data_version()?) {
            return Ok(());
        }
        let staged = runner.ledger.table("staged");
        let hashes = format!(
            "SELECT coalesce(sum(length(data) / {HASH_BYTES}), 0) FROM {staged} WHERE first >= 0"
        );
        let rows = runner.job.conn().value(WHAT, &hashes, [])?;
        runner.job.pace.stage(Stage::Verifying, 0, rows);
        self.sources.iter().try_for_each(|source| source.confirm(runner))
    }

    /// Reads the latest writes without the lock, so that the next check under the lock is short. If too many rows have
    /// changed for one check, this marks them, and returns true.
    pub fn sweep(&mut self, runner: &mut Runner<'_, '_>) -> Result<bool> {
        let Some(watch) = &self.watch else { return Ok(false) };
        let Some(changed) = watch.sweep(runner.job)? else {
            return self.confirm(runner).map(|()| true);
        };
        if !is_too_much(&changed) {
            return Ok(false);
        }
        for (source, positions) in self.sources.iter().zip(changed) {
            source.mark_in_batches(runner, &positions.iter().map(Key::at).collect::<Vec<_>>())?;
        }
        Ok(true)
    }

    /// Marks the rows that have changed since they were noted, and calls `see` with the table and the key of each.
    /// Returns false if a sweep must come first. The caller holds the write lock, has drained all notes, and has
    /// written no row yet.
    pub fn check(&self, conn: &Connection, see: &mut dyn FnMut(&str, Key)) -> Result<bool> {
        let Some(watch) = &self.watch else { return Ok(true) };
        let Some(changed) = watch.check(conn)?.filter(|changed| !is_too_much(changed)) else {
            return Ok(false);
        };
        for (source, positions) in self.sources.iter().zip(changed) {
            for key in positions.iter().map(Key::at) {
                source.marks.make_due(conn, &key)?;
                see(&source.marks.table.name, key);
            }
        }
        Ok(true)
    }

    /// The watched cells of the row of `table` at `key`; none if it does not exist, or if nothing is watched.
    pub fn read_cells(
        &self,
        conn: &Connection,
        table: &str,
        key: &Key,
    ) -> Result<Vec<u8>, DbError> {
        let mut cells = Vec::new();
        if let Some(source) = self.sources.iter().find(|source| source.marks.table.name == table) {
            let (columns, guards) = (source.list_watched(), Vec::new());
            let shape = Shape { table: table.into(), verb: Verb::Update, columns, guards };
            let keep = &mut |_, found: &[u8]| cells = found.to_vec();
            read_rows(conn, &source.marks.table, &shape, &[key], keep).doing(WHAT)?;
        }
        Ok(cells)
    }

    /// Records that the rows of `table` at `keys` have just caught up. It stores their keys for a later run, and tells
    /// the watch that their present cells need no further catching up.
    pub fn note(&self, conn: &Connection, table: &str, keys: Vec<Position>) -> Result<(), DbError> {
        let at = self.sources.iter().position(|source| source.marks.table.name == table);
        let Some(at) = at.filter(|_| !keys.is_empty()) else { return Ok(()) };
        let source @ Source { staged, .. } = &self.sources[at];
        let [lowest, highest] = source.key_numbers();
        let sql = format!(
            "INSERT INTO {staged} SELECT coalesce(min(first) - 1, ?2), ?3 FROM {staged} WHERE first BETWEEN ?1 AND ?2"
        );
        let data: Vec<u8> = keys.iter().flat_map(|key| db::encoded(&key.0)).collect();
        conn.run(WHAT, &sql, (lowest, highest, data))?;
        self.watch.as_ref().map_or(Ok(()), |watch| watch.note(conn, at, keys))
    }
}

fn hash_inputs(cells: &[u8]) -> Hash {
    let bytes = xxh3_64(cells).to_le_bytes();
    std::array::from_fn(|offset| bytes[offset])
}

fn is_too_much(changed: &Changed) -> bool {
    changed.iter().map(Vec::len).sum::<usize>() > BATCH_MARKS
}

impl Source {
    /// Describes the table of `marks`, whose `UPDATE`s `read` these columns. `number` is that of its write log.
    fn new(marks: &RowStates, read: &[String], (staged, number): (&str, i64)) -> Self {
        let (table, bases) = (&marks.table, marks.table.with_bases(read));
        let stored = table.stored_columns().map(|column| column.name.to_string());
        let (filled, mut columns): (Vec<_>, Vec<_>) = stored.partition(|name| is_reserved(name));
        columns.retain(|name| bases.contains(name));
        Self {
            marks: marks.clone(),
            columns,
            filled,
            staged: staged.to_owned(),
            first: number << RANGE_BITS,
        }
    }

    /// The lowest and the highest number under which a range may be stored.
    fn range_numbers(&self) -> [i64; 2] {
        [self.first, self.first + (1 << RANGE_BITS) - 1]
    }

    /// The same for the keys of rows that have caught up.
    fn key_numbers(&self) -> [i64; 2] {
        let [lowest, highest] = self.range_numbers();
        [!highest, !lowest]
    }

    fn list_watched(&self) -> Vec<String> {
        [&self.columns[..], &self.filled].concat()
    }

    fn watched(&self) -> LoggedTable {
        LoggedTable::of_cells(&self.marks.table, &self.list_watched())
    }

    fn record(&self, runner: &mut Runner<'_, '_>) -> Result<()> {
        let (staged, reading) = (&self.staged, Reading::new(runner));
        let (mut number, start) = match read_last(runner.job.conn(), staged, self.range_numbers())?
        {
            Some(last) if last.through.0.is_empty() => return Ok(()),
            Some(last) => (last.number + 1, Some(last.through)),
            None => (self.first, None),
        };
        let cut: Cut<'_, Range> = &|hand_out| {
            let mut splitter =
                Splitter::new(&self.marks.table, RANGE_ROWS, start.clone()).estimating_rows();
            while let Some(range) = reading.snapshot(|conn| Ok(splitter.next_range(conn)?))?
                && hand_out(range)
            {}
            Ok(())
        };
        let inputs = CellScan::new(runner.job.conn(), &self.marks.table, &self.columns)?;
        let hash = |range: Range| {
            let mut data = encode_end(&range.through);
            let add = &mut |cells: &[u8]| data.extend(hash_inputs(cells));
            reading.snapshot(|conn| Ok(inputs.scan(conn, &range, add)?))?;
            Ok(data)
        };
        let (threads, sql) =
            (runner.job.threads(), format!("INSERT INTO {staged} VALUES (?1, ?2)"));
        std::thread::scope(|scope| {
            let end = Ok(encode_end(&Position(Vec::new())));
            let mut ranges =
                ordered(scope, (threads, 8 * threads), cut, &hash)?.chain([end]).peekable();
            while ranges.peek().is_some() {
                let mut room = runner.job.pace.next_batch_bytes().clamp(1, BATCH_BYTES_MAX);
                let mut batch = Vec::new();
                while let Some(data) = ranges.next_if(|_| room > 0).transpose()? {
                    room = room.saturating_sub(data.len() as u64);
                    batch.push((number, data));
                    number += 1;
                }
                runner.job.commit(Batch::BOOKKEEPING, |conn| {
                    let insert =
                        |(number, data): &(i64, Vec<u8>)| conn.run(WHAT, &sql, (number, data));
                    Ok(batch.iter().try_for_each(|range| insert(range).map(drop))?)
                })?;
            }
            Ok(())
        })
    }

    /// Marks the rows whose inputs differ from their hashes, and those that have lost their new cells.
    fn confirm(&self, runner: &mut Runner<'_, '_>) -> Result<()> {
        self.mark_caught_up(runner)?;
        let (staged, reading) = (&self.staged, Reading::new(runner));
        let cut: Cut<'_, (Range, Vec<u8>)> = &|hand_out| {
            let mut after = None;
            for number in self.first.. {
                // If a range is missing, all rows from there on count as changed.
                let stored = reading.snapshot(|conn| Ok(read_last(conn, staged, [number; 2])?))?;
                let (through, hashes) = stored
                    .map_or((Position(Vec::new()), Vec::new()), |stored| {
                        (stored.through, stored.hashes)
                    });
                let range = Range { after: after.replace(through.clone()), through, rows: 0 };
                let is_last = range.is_open();
                if !hand_out((range, hashes)) || is_last {
                    break;
                }
            }
            Ok(())
        };
        let watched = CellScan::new(runner.job.conn(), &self.marks.table, &self.list_watched())?;
        let resets = Resets::new(runner, (&self.marks.table, self.filled.clone()), usize::MAX)?;
        let compare = |(range, hashes): (Range, Vec<u8>)| {
            let hashes = hashes.as_chunks().0;
            let keys =
                reading.snapshot(|conn| self.compare(conn, (&watched, &resets), &range, hashes));
            keys.map(|keys| (hashes.len() as u64, keys))
        };
        let threads = runner.job.threads();
        std::thread::scope(|scope| {
            let mut changed = Vec::new();
            for compared in ordered(scope, (threads, 4 * threads), cut, &compare)? {
                let (rows, keys) = compared?;
                changed.extend(keys);
                runner.job.pace.passed(rows);
                runner.job.wait_while_paused()?;
                if changed.len() >= BATCH_MARKS {
                    self.mark_in_batches(runner, &std::mem::take(&mut changed))?;
                }
            }
            self.mark_in_batches(runner, &changed)
        })
    }

    /// Marks the rows that have caught up so far, and removes their stored keys.
    fn mark_caught_up(&self, runner: &mut Runner<'_, '_>) -> Result<()> {
        let (staged, numbers) = (&self.staged, self.key_numbers());
        let lists = format!("FROM {staged} WHERE first BETWEEN ?1 AND ?2");
        let take = format!(
            "DELETE FROM {staged} WHERE first = (SELECT min(first) {lists}) RETURNING data"
        );
        while runner.job.conn().has(WHAT, &format!("SELECT 1 {lists}"), numbers)? {
            runner.job.turn()?;
            runner.transact_drained(None, |conn, _| {
                let mut marked = 0;
                while marked < BATCH_MARKS
                    && let Some(data) =
                        conn.first(WHAT, &take, numbers, |row| row.get::<_, Vec<u8>>(0))?
                {
                    for key in
                        Position::of_encoded(&data).0.chunks(self.marks.table.scan.terms.len())
                    {
                        self.marks.make_due(conn, &Key::at(&Position(key.to_vec())))?;
                        marked += 1;
                    }
                }
                Ok(())
            })?;
        }
        Ok(())
    }

    /// The rows in `range` whose `watched` inputs have none of its `hashes`, or that have lost new cells. It leaves out
    /// those whose marks make them catch up anyway.
    fn compare(
        &self,
        conn: &Connection,
        (watched, resets): (&CellScan, &Resets),
        range: &Range,
        hashes: &[Hash],
    ) -> Result<Vec<Key>> {
        let width = self.marks.table.scan.terms.len();
        let (mut next, mut keys, mut has_suspect) = (0, Vec::new(), false);
        // A deleted row shifts the later ones by one place, so the search continues where it has found a row.
        let mut places = None::<HashMap<&Hash, usize>>;
        watched.scan(conn, range, &mut |cells| {
            let mut filled = cells;
            (0..width + self.columns.len()).for_each(|_| _ = take(&mut filled));
            let hash = hash_inputs(&cells[..cells.len() - filled.len()]);
            let place = if hashes.get(next) == Some(&hash) {
                Some(next)
            } else {
                places.get_or_insert_with(|| hashes.iter().zip(0..).collect()).get(&hash).copied()
            };
            if let Some(place) = place {
                next = place + 1;
                has_suspect = has_suspect || resets.is_suspect(filled);
            } else {
                keys.push(Key::of(values(cells).take(width).collect::<Vec<_>>().into_iter()));
            }
        })?;
        if has_suspect {
            keys.extend(resets.find(conn, range)?);
        }
        let mut changed = Vec::new();
        for key in keys {
            let mark = self.marks.get(conn, &key)?;
            if !mark.is_some_and(|mark| self.marks.is_due(&mark) && mark.note > 0) {
                changed.push(key);
            }
        }
        Ok(changed)
    }

    fn mark_in_batches(&self, runner: &mut Runner<'_, '_>, keys: &[Key]) -> Result<()> {
        for batch in keys.chunks(BATCH_MARKS) {
            runner.job.turn()?;
            runner.transact_drained(None, |conn, _| {
                Ok(batch.iter().try_for_each(|key| self.marks.make_due(conn, key))?)
            })?;
        }
        Ok(())
    }
}

/// The last range in the table `staged` whose number is between these two `numbers`.
fn read_last(
    conn: &Connection,
    staged: &str,
    numbers: [i64; 2],
) -> Result<Option<Stored>, DbError> {
    let sql = format!(
        "SELECT first, data FROM {staged} WHERE first BETWEEN ?1 AND ?2 ORDER BY first DESC LIMIT 1"
    );
    conn.first(WHAT, &sql, numbers, |row| {
        let number = row.get(0)?;
        let stored = row.get_ref(1)?.as_blob()?.split_first_chunk().and_then(|(length, rest)| {
            let (through, hashes) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
            Some(Stored { number, through: Position::decode(through)?, hashes: hashes.to_vec() })
        });
        stored.ok_or(rusqlite::Error::InvalidQuery)
    })
}

/// Encodes the end of a range, `through`, with its length. The data of a stored range begins with that.
fn encode_end(through: &Position) -> Vec<u8> {
    let position = db::encoded(&through.0);
    [&u32::try_from(position.len()).unwrap_or(u32::MAX).to_le_bytes()[..], &position].concat()
}
