//! Brings shipped rows into the receiver's order. Workers look each row up, and a sort with bounded memory orders the rows
//! by their position, and their key numbers for the clock table. Nothing here writes the database.
//!
//! Positions and key numbers are those of some snapshot. Whoever stores a row checks that they still hold.
//!
//! The sort's temporary file takes at most a quarter of the free space, and with
//! `--bytes-written-max` there is none. Rows that do not fit are sorted and stored in parts.

use std::io;
use std::path::Path;
use std::sync::Arc;

use rusqlite::Statement;
use rusqlite::types::{ToSqlOutput, ValueRef};

use super::chain::Block;
use super::rows::Chunk;
use crate::db::crdt::crsqlite::numbers::{SLICE_KEYS, is_clock_order};
use crate::db::free_space::FreeSpace;
use crate::db::{self, DbError, Doing, Sql, decode, encode};
use crate::derived::kind::Subject;
use crate::derived::kind::column::Target;
use crate::derived::kind::deltas::size;
use crate::derived::pipeline::prepare::Prepared;
use crate::exchange::segment::Rows;
use crate::job::Job;
use crate::job::btree::keyed::{Entries, KeyedSorter, PositionOrder, SortedEntries};
use crate::job::error::Result;
use crate::job::ordered::HandOut;
use crate::job::readers::Readers;
use crate::job::state::Strategy;
use crate::job::thresholds::thresholds;
use crate::pages::Tree;

const LOOK_UP: &str = "look for shipped rows";
/// The rows that one snapshot looks up. The writer may wait for it.
const SNAPSHOT_ROWS: usize = 2048;
/// A larger row is not sorted: it writes pages of its own in any order, and would strain the memory of a merge.
const ROW_BYTES_MAX: usize = 4 << 10;
/// The most rows and bytes of a chunk. No transaction has rows of two.
const CHUNK_ROWS: usize = 16_384;
const CHUNK_BYTES: usize = 1 << 20;
/// The most that one sort spills, which bounds the memory of its merge.
const SPILLED_BYTES_MAX: u64 = 4 << 30;
/// The rows of each block by which it is judged whether the table and its clock table have the same order.
const SAMPLE_ROWS: usize = 64;

/// Prepares the rows of one change for their sort, on any thread.
pub(super) struct Locator {
    subject: Subject,
    order: PositionOrder,
    /// Selects the rowid or NULL, and the key number or NULL, by key. `None` if neither is needed.
    look_up: Option<String>,
    has_clocks: bool,
    /// In UTF-16, texts have another order than their sort keys, so no range can be formed.
    is_utf8: bool,
    /// A column's table, if its leaves are drafted.
    tree: Option<Arc<Tree>>,
}

/// A block whose rows were looked up.
pub(super) struct Located {
    pub change: usize,
    /// The rows of the chain that it stands for, apart from those in `chunks`.
    pub rows: u64,
    pub is_again: bool,
    /// Rows that can be stored at once.
    pub chunks: Vec<Chunk>,
    /// Rows that have to be sorted with those of other blocks.
    pub unsorted: Option<Unsorted>,
}

#[derive(Default)]
pub(super) struct Unsorted {
    /// The payload of a row is its packed key and its encoded value.
    rows: Entries,
    /// The key numbers of the rows that get a value.
    numbers: Entries,
    /// The schema version of each snapshot.
    schemas: Vec<i64>,
    /// The sort keys and the key numbers of some rows.
    sample: Vec<(Vec<u8>, i64)>,
}

impl Locator {
    pub fn new(job: &mut Job<'_>, Prepared { subject, change }: &Prepared) -> Result<Self> {
        let table = subject.table();
        let column = subject.as_column().filter(|column| column.strategy == Strategy::Derive);
        let number = column.and_then(|it| it.kept_clocks(change)).map(|cr| cr.key_of_row(table));
        let rowid = (!table.scan.stable).then(|| table.scan.columns());
        let has_clocks = number.is_some();
        let look_up = (has_clocks || rowid.is_some()).then(|| {
            let [rowid, number] = [rowid, number].map(|sql| sql.unwrap_or("NULL".to_owned()));
            format!("SELECT {rowid}, {number} FROM {} WHERE {}", table.sql(), table.key_match_sql())
        });
        Ok(Self {
            subject: subject.clone(),
            order: PositionOrder::of(table),
            look_up,
            has_clocks,
            is_utf8: job.conn().setting::<String>("encoding")? == "UTF-8",
            tree: column.map(|it| it.find_tree(job, !table.scan.stable)).transpose()?.flatten(),
        })
    }

    /// The column and its table, if its cells are stored as edits of pages.
    pub fn edited_column(&self) -> Option<(&Target, &Arc<Tree>)> {
        self.subject.as_column().zip(self.tree.as_ref())
    }

    /// Whether the clock rows are written in a pass of their own.
    pub fn has_clocks(&self) -> bool {
        self.has_clocks
    }

    /// Looks up the rows of a block of change number `change`.
    pub fn locate(&self, readers: &Readers, change: usize, block: &Block) -> Result<Located> {
        let (mut unsorted, mut loose) = (Unsorted::default(), Rows::new(block.rows.keys.len()));
        for start in (0..block.rows.len()).step_by(SNAPSHOT_ROWS) {
            let part = (block, start..block.rows.len().min(start + SNAPSHOT_ROWS));
            let Some(sql) = &self.look_up else {
                self.add_rows(None, part, &mut unsorted, &mut loose)?;
                continue;
            };
            readers.read(|conn| {
                let snapshot = conn.unchecked_transaction().doing("begin a snapshot")?;
                unsorted.schemas.push(snapshot.setting("schema_version")?);
                let mut look_up = snapshot.prepare_cached(sql).doing(LOOK_UP)?;
                Ok(self.add_rows(Some(&mut look_up), part, &mut unsorted, &mut loose)?)
            })?;
        }

        let mut chunks = Vec::from_iter((!loose.is_empty()).then(|| Chunk::by_key(change, loose)));
        // A chain has the order of the key. If that is also the order of the table, blocks do not overlap.
        let unsorted = if self.look_up.is_none() {
            let mut group = Group::new(change, readers.db(), 0);
            group.add(unsorted);
            self.cut_into_chunks(&group.finish()?, &mut |chunk| {
                chunks.push(chunk);
                true
            })?;
            let drafted =
                chunks.into_iter().map(|chunk| chunk.drafted(readers, self.edited_column()));
            chunks = drafted.collect::<Result<_>>()?;
            None
        } else {
            Some(unsorted)
        };
        let in_chunks = chunks.iter().map(|chunk| chunk.rows.len() as u64).sum::<u64>();
        let rows = block.rows.len() as u64 + block.passed - in_chunks;
        Ok(Located { change, rows, is_again: block.is_again, chunks, unsorted })
    }

    /// Adds each row to `unsorted`, or to `loose` if it is large, not here, or lacks its key number.
    fn add_rows(
        &self,
        mut look_up: Option<&mut Statement<'_>>,
        (block, part): (&Block, std::ops::Range<usize>),
        unsorted: &mut Unsorted,
        loose: &mut Rows,
    ) -> Result<(), DbError> {
        let (rows, column) = (&block.rows, self.subject.as_column());
        let (mut key, mut payload) = (Vec::new(), Vec::new());
        for i in part {
            let value = rows.value(i);
            let found = match &mut look_up {
                _ if rows.key(i).chain([value]).map(size).sum::<usize>() > ROW_BYTES_MAX => None,
                Some(look_up) => find_row(look_up, rows, i).doing(LOOK_UP)?,
                None => Some((None, None)),
            };
            let is_complete = |(_, number): &(_, Option<_>)| number.is_some() == self.has_clocks;
            let Some((rowid, number)) = found.filter(is_complete) else {
                loose.push(rows.key(i), value);
                continue;
            };

            payload.clear();
            let rowid = rowid.map(ValueRef::Integer);
            rowid.into_iter().chain(rows.key(i)).for_each(|part| encode(part, &mut payload));
            encode(value, &mut payload);
            key.clear();
            self.order.push_key(&payload, &mut key);
            // Of two rows with the same key, the later one in the chain comes later.
            key.extend_from_slice(&(block.serial + i as u64).to_be_bytes());
            unsorted.rows.push(&key, &payload);

            let gets_value = column.is_some_and(|column| !column.is_empty_shipped(value));
            if let Some(number) = number.filter(|_| gets_value) {
                unsorted.numbers.push(&number.to_be_bytes(), &[]);
                if unsorted.sample.len() < SAMPLE_ROWS {
                    unsorted.sample.push((key.clone(), number));
                }
            }
        }
        Ok(())
    }

    /// Hands out the sorted rows. Of those with the same key it keeps the last.
    pub fn cut_into_chunks(&self, sorted: &Sorted<'_>, hand_out: HandOut<'_, Chunk>) -> Result<()> {
        let table = self.subject.table();
        let (rowids, keys) = (usize::from(!table.scan.stable), table.key.len());
        let Some(mut pack) = self.subject.ship().map(|ship| ship.packer()) else { return Ok(()) };
        let new_chunk = || Chunk::by_key(sorted.change, Rows::new(keys));
        let (mut chunk, mut values) = (new_chunk(), 0);
        let mut add = |payload: Option<&[u8]>| {
            if let Some(payload) = payload {
                let (packed_key, value) = split_values(payload, rowids + keys);
                let value = decode(value).expect("a payload ends with a value").0;
                chunk.rows.push(db::decode_all(packed_key).skip(rowids), value);
                if self.is_utf8 {
                    pack(&chunk.rows, chunk.rows.len() - 1, packed_key, &mut chunk.packed);
                }
                values += payload.len();
            }
            let is_full = chunk.rows.len() >= CHUNK_ROWS || values >= CHUNK_BYTES;
            if chunk.rows.is_empty() || payload.is_some() && !is_full {
                return true;
            }
            values = 0;
            hand_out(std::mem::replace(&mut chunk, new_chunk()))
        };

        let (mut held, mut held_key_bytes, mut is_wanted) = (Vec::new(), 0, true);
        let visited = sorted.rows.visit(&mut |_, payload| {
            if !held.is_empty() && !payload.starts_with(&held[..held_key_bytes]) {
                is_wanted = add(Some(&held));
            }
            payload.clone_into(&mut held);
            held_key_bytes = split_values(payload, rowids + keys).0.len();
            is_wanted
        });
        visited.map_err(failed(sorted.folder))?;
        let _is_wanted = is_wanted && !held.is_empty() && add(Some(&held)) && add(None);
        Ok(())
    }
}

/// The rowid and the key number of row `i`, as far as the statement selects them; `None` if the row is not here.
fn find_row(
    look_up: &mut Statement<'_>,
    rows: &Rows,
    i: usize,
) -> rusqlite::Result<Option<(Option<i64>, Option<i64>)>> {
    for (at, value) in rows.key(i).enumerate() {
        look_up.raw_bind_parameter(at + 1, ToSqlOutput::Borrowed(value))?;
    }
    look_up.raw_query().next()?.map(|row| Ok((row.get(0)?, row.get(1)?))).transpose()
}

/// Splits encoded values after the first `count`.
fn split_values(encoded: &[u8], count: usize) -> (&[u8], &[u8]) {
    let rest = (0..count).fold(encoded, |rest, _| decode(rest).map_or(rest, |(_, rest)| rest));
    encoded.split_at(encoded.len() - rest.len())
}

fn failed(folder: &Path) -> impl Fn(io::Error) -> DbError {
    DbError::io(folder, "sort shipped rows in a temporary file")
}

/// Rows of one change that are sorted together.
pub(super) struct Group<'f> {
    pub change: usize,
    /// The rows of the chain that it stands for.
    pub rows_read: u64,
    folder: &'f Path,
    rows: KeyedSorter<'f>,
    numbers: KeyedSorter<'f>,
    /// How much more it may spill.
    room_bytes: u64,
    schemas: Vec<i64>,
    is_clock_order: bool,
}

/// A [`Group`] after its sort.
pub(super) struct Sorted<'f> {
    pub change: usize,
    folder: &'f Path,
    rows: SortedEntries,
    numbers: SortedEntries,
    /// The schema version for which all key numbers hold, if there is one.
    pub schema: Option<i64>,
    /// Whether the clock table has about the same order as the table.
    pub is_clock_order: bool,
}

/// What a group may spill into `folder`. The rest of the space is left for the database and the WAL.
pub(super) fn spill_bytes_max(folder: &Path) -> u64 {
    FreeSpace::at(folder).map_or(u64::MAX, |space| space.room() / 4).min(SPILLED_BYTES_MAX)
}

impl<'f> Group<'f> {
    /// An empty group, which may spill `room_bytes` into `folder`.
    pub fn new(change: usize, folder: &'f Path, room_bytes: u64) -> Self {
        Self {
            change,
            rows_read: 0,
            folder,
            rows: KeyedSorter::new(folder),
            numbers: KeyedSorter::new(folder),
            room_bytes,
            schemas: Vec::new(),
            is_clock_order: true,
        }
    }

    pub fn add(&mut self, mut block: Unsorted) {
        self.rows.add(&block.rows);
        self.numbers.add(&block.numbers);
        self.schemas.append(&mut block.schemas);
        self.schemas.dedup();
        block.sample.sort_unstable();
        let numbers: Vec<i64> = block.sample.iter().map(|(_, number)| *number).collect();
        self.is_clock_order &= is_clock_order(&numbers);
    }

    /// Spills the rows if the memory is full. Returns false if that is not allowed, so that the group has to end.
    pub fn make_room(&mut self) -> Result<bool, DbError> {
        let memory = self.rows.memory() + self.numbers.memory();
        if memory < 3 * thresholds().run_bytes {
            return Ok(true);
        }
        let Some(room_bytes) = self.room_bytes.checked_sub(memory as u64) else { return Ok(false) };
        self.room_bytes = room_bytes;
        for sorter in [&mut self.rows, &mut self.numbers] {
            if sorter.memory() > 0 {
                sorter.spill().map_err(failed(self.folder))?;
            }
        }
        Ok(true)
    }

    pub fn finish(self) -> Result<Sorted<'f>, DbError> {
        Ok(Sorted {
            change: self.change,
            folder: self.folder,
            rows: self.rows.finish().map_err(failed(self.folder))?,
            numbers: self.numbers.finish().map_err(failed(self.folder))?,
            schema: self.schemas.first().copied().filter(|_| self.schemas.len() == 1),
            is_clock_order: self.is_clock_order,
        })
    }
}

impl Sorted<'_> {
    /// Hands out the key numbers of the rows that get a value, in order. A worker drafts the leaves of each slice.
    pub fn cut_numbers(&self, hand_out: HandOut<'_, Vec<i64>>) -> Result<()> {
        let mut numbers = Vec::new();
        let visited = self.numbers.visit(&mut |key, _| {
            numbers.extend(key.first_chunk().map(|bytes| i64::from_be_bytes(*bytes)));
            (numbers.len() as u64) < SLICE_KEYS.unsigned_abs()
                || hand_out(std::mem::take(&mut numbers))
        });
        visited.map_err(failed(self.folder))?;
        hand_out(numbers);
        Ok(())
    }
}
