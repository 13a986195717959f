//! The calls of one evaluation and their answers: in memory up to a budget that all evaluations
//! share, and beyond it in a temporary database.

use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, Hasher, RandomState};
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};

use rusqlite::{Connection, OptionalExtension, Row, params};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::protocol::Answer;
use crate::db::{Datum, DbError, Doing};

/// The memory of all evaluations of this process, and as much again for remembered answers.
const MEMORY_BYTES_MAX: usize = 16 << 20;
/// An evaluation takes its memory from the budget in steps of this size.
const STEP_BYTES: usize = 64 << 10;
/// What an entry needs besides its key and its answer.
const ENTRY_BYTES: usize = 2 * (size_of::<Slot>() + size_of::<(u64, usize)>());

/// The bytes taken by evaluations, and by remembered answers, which would otherwise leave them none.
static MEMORY_BYTES: [AtomicUsize; 2] = [const { AtomicUsize::new(0) }; 2];

/// One call. The entry of the first call with some arguments also counts the calls with them.
#[derive(Clone, Debug, Default)]
pub(super) struct Entry {
    pub answer: Option<Answer>,
    /// The pass in which the call was last put on the list of calls to make.
    pub listed_in: u32,
    /// The query that `made` and `sites` belong to.
    pub counted_in: u32,
    /// Calls with these arguments in earlier queries of that pass.
    pub used: u32,
    /// Calls with these arguments in that query.
    pub made: u32,
    /// The sites that have had the answer of the latest of those calls, as bits.
    pub sites: u32,
}

/// An entry in memory.
struct Slot {
    /// Where its key is in [`Answers::keys`].
    key: Range<usize>,
    /// `None` once it has moved to the disk.
    entry: Option<Entry>,
}

/// For keys that are hashes already.
#[derive(Default)]
struct Prehashed(u64);

impl Hasher for Prehashed {
    fn write(&mut self, bytes: &[u8]) {
        self.0 = bytes.first_chunk().map_or(0, |hash| u64::from_ne_bytes(*hash));
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

/// Random, so that no arguments can be chosen to have the same hash.
struct Seed(u64);

impl Default for Seed {
    fn default() -> Self {
        Self(RandomState::new().hash_one(()))
    }
}

#[derive(Default)]
pub(super) struct Answers {
    /// In the order of their first use. Answers and later passes come in that order too, so the
    /// slot after the last one is tried before the index.
    slots: Vec<Slot>,
    next_slot: usize,
    keys: Vec<u8>,
    /// Slots by the hash of their key. A second key with the same hash is kept on the disk.
    index: HashMap<u64, usize, BuildHasherDefault<Prehashed>>,
    seed: Seed,
    /// Bytes that are in use, and bytes that were taken from the budget.
    bytes: usize,
    reserved_bytes: usize,
    /// An index into [`MEMORY_BYTES`].
    budget: usize,
    disk: Option<Connection>,
}

impl Answers {
    /// For answers that outlast an evaluation.
    pub fn lasting() -> Self {
        let mut answers = Self::default();
        answers.budget = 1;
        answers
    }

    /// The answer of `key`. Unlike [`Self::update`], this writes nothing.
    pub fn get(&mut self, key: &[u8]) -> Result<Option<Answer>, DbError> {
        if let Some(entry) = self.find(key).ok().and_then(|slot| self.slots[slot].entry.as_ref()) {
            return Ok(entry.answer.clone());
        }
        let stored = self.disk.as_ref().map(|disk| read(disk, key)).transpose()?.flatten();
        Ok(stored.and_then(|entry| entry.answer))
    }

    /// Reads or changes the entry of `key`, which is created if it does not exist.
    pub fn update<T>(
        &mut self,
        key: &[u8],
        change: impl FnOnce(&mut Entry) -> T,
    ) -> Result<T, DbError> {
        let found = self.find(key);
        if let Some(entry) = found.ok().and_then(|slot| self.slots[slot].entry.as_mut()) {
            return Ok(change(entry));
        }
        let stored = self.disk.as_ref().map(|disk| read(disk, key)).transpose()?.flatten();
        let free_hash = found.err().flatten().filter(|_| stored.is_none());
        let mut entry = stored.unwrap_or_default();
        let result = change(&mut entry);
        match free_hash.filter(|_| self.reserve(key.len() + ENTRY_BYTES)) {
            Some(hash) => {
                self.index.insert(hash, self.slots.len());
                let place = self.keys.len()..self.keys.len() + key.len();
                self.keys.extend_from_slice(key);
                self.slots.push(Slot { key: place, entry: Some(entry) });
                self.next_slot = self.slots.len();
            }
            None => self.write(key, &entry)?,
        }
        Ok(result)
    }

    pub fn store(&mut self, key: &[u8], answer: Answer) -> Result<(), DbError> {
        if self.reserve(answer.bytes()) {
            return self.update(key, |entry| entry.answer = Some(answer));
        }
        let in_memory = self.find(key).ok().and_then(|slot| self.slots[slot].entry.take());
        let entry = match (in_memory, &self.disk) {
            (None, Some(disk)) => read(disk, key)?,
            (entry, _) => entry,
        };
        self.write(key, &Entry { answer: Some(answer), ..entry.unwrap_or_default() })
    }

    /// Makes room for about that many calls at once.
    pub fn reserve_calls(&mut self, calls: usize) {
        self.slots.reserve(calls);
        self.index.reserve(calls);
    }

    /// The values of all calls, in the order in which they were first met. `None` unless each has
    /// one, in memory.
    pub fn values(&self) -> Option<Vec<&Datum>> {
        let entries = self.slots.iter().map(|slot| slot.entry.as_ref());
        let values = entries.map(|entry| entry?.answer.as_ref()?.0.as_ref().ok());
        if self.disk.is_some() { None } else { values.collect() }
    }

    /// The slot of `key`; or else its hash, unless another key has that.
    fn find(&mut self, key: &[u8]) -> Result<usize, Option<u64>> {
        let has_key = |slot: &Slot| self.keys[slot.key.clone()] == *key;
        let mut slot = self.next_slot;
        if !self.slots.get(slot).is_some_and(has_key) {
            let hash = xxh3_64_with_seed(key, self.seed.0);
            slot = *self.index.get(&hash).ok_or(Some(hash))?;
            if !has_key(&self.slots[slot]) {
                return Err(None);
            }
        }
        self.next_slot = slot + 1;
        Ok(slot)
    }

    fn reserve(&mut self, bytes: usize) -> bool {
        let missing = (self.bytes + bytes).saturating_sub(self.reserved_bytes);
        if missing > 0 {
            let step = missing.max(STEP_BYTES);
            let taken = &MEMORY_BYTES[self.budget];
            if taken.fetch_add(step, Ordering::Relaxed) + step > MEMORY_BYTES_MAX {
                taken.fetch_sub(step, Ordering::Relaxed);
                return false;
            }
            self.reserved_bytes += step;
        }
        self.bytes += bytes;
        true
    }

    fn write(&mut self, key: &[u8], entry: &Entry) -> Result<(), DbError> {
        let doing = "keep the answers of functions in a temporary file";
        let disk = match &mut self.disk {
            Some(disk) => disk,
            none => none.insert(open().doing(doing)?),
        };
        let (failed, value) = match &entry.answer {
            None => (None, &Datum::Null),
            Some(Answer(Ok(value))) => (Some(false), value),
            Some(Answer(Err(message))) => (Some(true), &Datum::Text(message.clone().into())),
        };
        let Entry { listed_in, counted_in, used, made, sites, .. } = entry;
        let row = params![digest(key), failed, value, listed_in, counted_in, used, made, sites];
        let replace = disk.prepare_cached("REPLACE INTO calls VALUES (?, ?, ?, ?, ?, ?, ?, ?)");
        replace.and_then(|mut replace| replace.execute(row)).map(drop).doing(doing)
    }
}

impl Drop for Answers {
    fn drop(&mut self) {
        MEMORY_BYTES[self.budget].fetch_sub(self.reserved_bytes, Ordering::Relaxed);
    }
}

/// A database without a name is a temporary file, which is deleted as soon as it is opened.
fn open() -> rusqlite::Result<Connection> {
    let disk = crate::db::open_private("")?;
    disk.execute_batch(
        "PRAGMA journal_mode = OFF; PRAGMA cache_size = -1024; BEGIN;
         CREATE TABLE calls (key UNIQUE, failed, value, listed_in, counted_in, used, made, sites)",
    )?;
    Ok(disk)
}

/// Arguments can be large, and an index of them would hold them a second time.
fn digest(key: &[u8]) -> [u8; 32] {
    blake3::hash(key).into()
}

fn read(disk: &Connection, key: &[u8]) -> Result<Option<Entry>, DbError> {
    let entry = |row: &Row<'_>| {
        let answer = match row.get(1)? {
            None => None,
            Some(false) => Some(Answer(Ok(row.get(2)?))),
            Some(true) => Some(Answer(Err(row.get(2)?))),
        };
        let (listed_in, counted_in) = (row.get(3)?, row.get(4)?);
        let (used, made, sites) = (row.get(5)?, row.get(6)?, row.get(7)?);
        Ok(Entry { answer, listed_in, counted_in, used, made, sites })
    };
    disk.prepare_cached("SELECT * FROM calls WHERE key = ?")
        .and_then(|mut select| select.query_row([digest(key)], entry).optional())
        .doing("read the answers of functions from a temporary file")
}
