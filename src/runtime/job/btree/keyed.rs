//! The external sort of [`super::runs`] for entries that are not those of an index. Each brings its own key.

use std::io;
use std::path::Path;

use super::entry::{Encoding, Form, KeyFacts};
use super::layout::{Collation, Field};
use super::runs::{Merge, Runs, SortedRuns, divide};
use crate::db::Table;

/// Makes keys whose bytes sort as the positions of a table do, in a UTF-8 database.
pub struct PositionOrder(Vec<Field>);

impl PositionOrder {
    pub fn of(table: &Table) -> Self {
        let fields = table.scan.terms.iter().zip(&table.key).map(|(term, key)| {
            let collation = Collation::known(&key.collation).filter(|_| table.scan.stable);
            Field { collation: collation.unwrap_or(Collation::Binary), descending: term.descending }
        });
        Self(fields.collect())
    }

    /// Appends the key of the position with which the `encoded` values begin.
    pub fn push_key(&self, encoded: &[u8], key: &mut Vec<u8>) {
        Encoding::Utf8.push_key(&self.0, 0, Form::Values, encoded, key);
    }
}

/// Entries that any thread has collected for a [`KeyedSorter`].
#[derive(Default)]
pub struct Entries {
    /// Each entry is the length of its key, the key, and the payload.
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

impl Entries {
    /// Adds an entry. No key may be the beginning of another.
    pub fn push(&mut self, key: &[u8], payload: &[u8]) {
        let length = u32::try_from(key.len()).expect("SQLite limits a record to 1 GB");
        self.bytes.extend_from_slice(&length.to_le_bytes());
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(payload);
        self.ends.push(self.bytes.len());
    }
}

fn split_entry(entry: &[u8]) -> (&[u8], &[u8]) {
    let (length, rest) = entry.split_first_chunk().expect("an entry begins with a length");
    rest.split_at(u32::from_le_bytes(*length) as usize)
}

fn copy_key(entry: &[u8], key: &mut Vec<u8>) -> KeyFacts {
    key.extend_from_slice(split_entry(entry).0);
    KeyFacts::default()
}

/// Sorts entries in memory, and in a temporary file once its caller spills them.
pub struct KeyedSorter<'f>(Runs<'f>);

impl<'f> KeyedSorter<'f> {
    pub fn new(folder: &'f Path) -> Self {
        Self(Runs::new(folder, &copy_key))
    }

    pub fn add(&mut self, entries: &Entries) {
        let mut start = 0;
        for end in &entries.ends {
            self.0.push(&entries.bytes[start..*end]);
            start = *end;
        }
    }

    /// The memory of the entries that are not spilled.
    pub fn memory(&self) -> usize {
        self.0.memory()
    }

    pub fn spill(&mut self) -> io::Result<()> {
        self.0.spill()
    }

    pub fn finish(self) -> io::Result<SortedEntries> {
        Ok(SortedEntries([self.0.finish()?]))
    }
}

pub struct SortedEntries([SortedRuns; 1]);

impl SortedEntries {
    /// Shows `more` the key and the payload of each entry, in order, until it returns false.
    pub fn visit(&self, more: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> io::Result<()> {
        for bucket in divide(&self.0, usize::MAX) {
            let mut merge = Merge::new(&self.0, &bucket, &copy_key)?;
            while let Some(merged) = merge.peek() {
                if !more(merged.key, split_entry(merged.entry).1) {
                    return Ok(());
                }
                merge.advance()?;
            }
        }
        Ok(())
    }
}
