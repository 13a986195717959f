//! Reads the entries of an FTS5 index from its inner tables. `fts5vocab` cannot do that for chosen pages or rows, and takes
//! several times as long for all of them.
//!
//! # Format
//! The head of `fts5_index.c` in `SQLite` specifies it. An index is a list of *segments*, and each of those a list of
//! *leaves* with entries in the order of their terms and rowids. The newest entry for a term and a rowid counts.

use std::collections::HashMap;
use std::rc::Rc;

use rusqlite::{Connection, ffi};
use xxhash_rust::xxh3::xxh3_64;

use crate::db::quote::ident;
use crate::db::{DbError, Sql};
use crate::text::table::CreateVirtualTable;

const WHAT: &str = "read the terms of a search index";
/// The rowid of a leaf in the table `_data` has its segment above this bit, and its number below that one.
const SEGMENT_SHIFT: u32 = 37;
const NUMBER_BITS: u32 = 31;
const STRUCTURE_ID: i64 = 10;
const HEADER_BYTES: usize = 4;
const CACHED_LEAVES_MAX: usize = 256;
/// The first byte of the terms that are no prefixes.
const MAIN_INDEX: u8 = b'0';
const SHOWN_ROWS_MAX: usize = 1024;

/// It begins with a byte that tells the main index from those of prefixes, so it is never empty.
pub type Term = Rc<[u8]>;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Entry {
    pub term: Term,
    pub rowid: i64,
    /// The hash of the term's positions in the row; `None` if the entry only deletes older ones.
    pub positions: Option<u64>,
}

/// A rowid, and the hash of a term's positions in that row.
pub type FoundRow = (i64, u64);

/// The entries that begin in one leaf.
struct Leaf {
    /// The first `continued` ones belong to the last term of an earlier leaf, and have an empty term here.
    entries: Vec<Entry>,
    continued: usize,
    last_term: Option<Term>,
}

/// The rowids of the first and the last leaf of a segment.
pub type Segment = std::ops::RangeInclusive<i64>;

/// An index in the snapshot of a connection.
pub struct Leaves<'c> {
    conn: &'c Connection,
    /// False with `detail = none`.
    has_positions: bool,
    select_block: String,
    /// The queries for the leaf in which a term would begin, and for the next one that has a term.
    select_first: String,
    select_last: String,
    cache: HashMap<i64, Rc<Leaf>>,
}

/// Reads the entries of some leaves of one segment, whose rowids `I` gives in ascending order.
pub struct Cursor<I = Segment> {
    leaves: I,
    entries: std::vec::IntoIter<Entry>,
    known: Option<(i64, Term)>,
}

impl<I: Iterator<Item = i64>> Cursor<I> {
    pub fn new(index: &Leaves<'_>, leaves: I) -> Result<Self, DbError> {
        let mut cursor = Self { leaves, entries: Vec::new().into_iter(), known: None };
        cursor.refill(index).map(|()| cursor)
    }

    fn peek(&self) -> Option<&Entry> {
        self.entries.as_slice().first()
    }

    /// Takes the next entry.
    #[inline]
    pub fn advance(&mut self, index: &Leaves<'_>) -> Result<Option<Entry>, DbError> {
        let entry = self.entries.next();
        self.refill(index).map(|()| entry)
    }

    /// Whether the next entry is the last one of its leaf.
    pub fn is_at_end_of_leaf(&self) -> bool {
        self.entries.len() == 1
    }

    /// Reads further leaves until it has an entry, or no leaf is left.
    #[inline]
    fn refill(&mut self, index: &Leaves<'_>) -> Result<(), DbError> {
        while self.peek().is_none()
            && let Some(id) = self.leaves.next()
        {
            self.entries = index.read(id, &mut self.known)?.into_iter();
        }
        Ok(())
    }
}

/// The number of the segment whose leaf has this `id`; `None` if that is another kind of record.
pub fn segment_of(id: i64) -> Option<i64> {
    let segment = id >> SEGMENT_SHIFT;
    (segment > 0 && id >> NUMBER_BITS == segment << (SEGMENT_SHIFT - NUMBER_BITS))
        .then_some(segment)
}

impl<'c> Leaves<'c> {
    pub fn new(conn: &'c Connection, index: &str, has_positions: bool) -> Self {
        let [data, terms] = ["data", "idx"].map(|ending| ident(&format!("{index}_{ending}")));
        let select = format!(
            "SELECT (segid << {SEGMENT_SHIFT}) + (pgno >> 1) FROM main.{terms} WHERE segid = ?1 >> {SEGMENT_SHIFT}"
        );
        Self {
            conn,
            has_positions,
            select_block: format!("SELECT block FROM main.{data} WHERE id = ?1"),
            select_first: format!("{select} AND term <= ?2 ORDER BY term DESC LIMIT 1"),
            select_last: format!("{select} AND term > ?2 ORDER BY term LIMIT 1"),
            cache: HashMap::new(),
        }
    }

    /// The FTS5 table `name`, if it has the default format: with all positions, and without secure deletes or tombstones.
    pub fn of_default_format(conn: &'c Connection, name: &str) -> Result<Option<Self>, DbError> {
        let definition = crate::db::definition(conn, "table", name)?.unwrap_or_default();
        // FTS5 accepts any beginning of an option's name.
        let has_all_positions = CreateVirtualTable::parse(&definition).is_some_and(|table| {
            let mut options = table.arguments.iter().filter(|argument| argument.value.is_some());
            table.module == "fts5"
                && !options.any(|option| "detail".starts_with(&option.name.to_ascii_lowercase()))
        });
        let (index, config) = (Self::new(conn, name, true), ident(&format!("{name}_config")));
        let other_format = format!(
            "SELECT 1 FROM main.{config} WHERE k = 'secure-delete' OR k = 'version' AND v <> 4"
        );
        let is_default = has_all_positions
            && !conn.has(WHAT, &other_format, [])?
            && index.find_block(STRUCTURE_ID)?.as_deref().and_then(parse_structure).is_some();
        Ok(is_default.then_some(index))
    }

    /// Shows `visit` what a search finds: each term with some of its rows at a time, in order. A row is its rowid and the
    /// hash of the term's positions. Equal indexes give equal calls. Entries that FTS5 has not flushed are missing.
    pub fn each_term(&self, visit: &mut dyn FnMut(&[u8], &[FoundRow])) -> Result<(), DbError> {
        let (mut cursors, mut rows) = (Vec::new(), Vec::new());
        for leaves in self.list_segments()? {
            cursors.push(Cursor::new(self, leaves)?);
        }
        while let Some(term) =
            cursors.iter().filter_map(|cursor| Some(&cursor.peek()?.term)).min().cloned()
            && term.first() == Some(&MAIN_INDEX)
        {
            let has_term = |cursor: &&mut Cursor| cursor.peek().is_some_and(|it| it.term == term);
            let mut active: Vec<_> = cursors.iter_mut().filter(has_term).collect();
            while !active.is_empty() {
                rows.extend(self.take_lowest_row(&mut active)?);
                if rows.len() == SHOWN_ROWS_MAX || active.is_empty() && !rows.is_empty() {
                    visit(&term[1..], &rows);
                    rows.clear();
                }
            }
        }
        Ok(())
    }

    /// Moves the `active` cursors, which are all at one term, past their lowest rowid, and removes those that leave that
    /// term. Returns the row unless its newest entry deletes it.
    fn take_lowest_row(&self, active: &mut Vec<&mut Cursor>) -> Result<Option<FoundRow>, DbError> {
        let lowest = active.iter().filter_map(|cursor| Some(cursor.peek()?.rowid)).min();
        let mut newest = None;
        for at in (0..active.len()).rev() {
            let cursor = &mut *active[at];
            if cursor.peek().map(|entry| entry.rowid) == lowest
                && let Some(Entry { term, rowid, positions }) = cursor.advance(self)?
            {
                newest = positions.map(|hash| (rowid, hash));
                let has_term = |next: &Entry| Rc::ptr_eq(&next.term, &term) || next.term == term;
                if !cursor.peek().is_some_and(has_term) {
                    active.remove(at);
                }
            }
        }
        Ok(newest)
    }

    /// Its segments, from the newest to the oldest.
    pub fn list_segments(&self) -> Result<Vec<Segment>, DbError> {
        parse_structure(&self.read_block(STRUCTURE_ID)?).ok_or_else(malformed)
    }

    /// The entries that begin in leaf `id`, if that exists. `known` is a leaf with the term that its successor continues;
    /// it becomes this leaf.
    pub fn read(&self, id: i64, known: &mut Option<(i64, Term)>) -> Result<Vec<Entry>, DbError> {
        let Some(block) = self.find_block(id)? else { return Ok(Vec::new()) };
        let Leaf { mut entries, continued, last_term } = self.parse(id, &block)?;
        let mut term = known.take().filter(|(leaf, _)| *leaf == id - 1).map(|(_, term)| term);
        let mut earlier = id;
        while continued > 0 && term.is_none() {
            earlier -= 1;
            let block = self.read_block(earlier)?;
            if split_leaf(&block).is_none_or(|(_, _, starts)| !starts.is_empty()) {
                term = self.parse(earlier, &block)?.last_term;
            }
        }
        if let Some(term) = &term {
            entries[..continued].iter_mut().for_each(|entry| entry.term = Rc::clone(term));
        }
        *known = last_term.or(term).map(|term| (id, term));
        Ok(entries)
    }

    /// The [`Entry::positions`] that a search finds for `term` in row `rowid`. `segments` are all of its segments.
    pub fn find(
        &mut self,
        segments: &[Segment],
        term: &[u8],
        rowid: i64,
    ) -> Result<Option<u64>, DbError> {
        for segment in segments {
            if let Some(entry) = self.find_in_segment(segment, term, rowid)? {
                return Ok(entry.positions);
            }
        }
        Ok(None)
    }

    fn find_in_segment(
        &mut self,
        segment: &Segment,
        term: &[u8],
        rowid: i64,
    ) -> Result<Option<Entry>, DbError> {
        let (conn, start) = (self.conn, *segment.start());
        let select = |sql: &str| conn.first(WHAT, sql, (start, term), |row| row.get::<_, i64>(0));
        // An unfinished merge has removed the first leaves of a segment, but not their terms from `_idx`.
        let first = select(&self.select_first)?.map_or(start, |id| id.max(start));
        let leaf = self.read_cached(first)?;
        let own = &leaf.entries[leaf.continued..];
        if let Ok(at) =
            own.binary_search_by(|entry| (&*entry.term, entry.rowid).cmp(&(term, rowid)))
        {
            return Ok(Some(own[at].clone()));
        }
        if leaf.last_term.as_deref() != Some(term) {
            return Ok(None);
        }
        let (mut low, mut high) = (first + 1, select(&self.select_last)?.unwrap_or(*segment.end()));
        while low <= high {
            let middle = low.midpoint(high);
            let (mut id, mut leaf) = (middle, self.read_cached(middle)?);
            while leaf.continued == 0 && id < high {
                id += 1;
                leaf = self.read_cached(id)?;
            }
            match leaf.entries[..leaf.continued].binary_search_by_key(&rowid, |entry| entry.rowid) {
                Ok(at) => return Ok(Some(leaf.entries[at].clone())),
                Err(0) => high = middle - 1,
                Err(_) => low = id + 1,
            }
        }
        Ok(None)
    }

    fn read_cached(&mut self, id: i64) -> Result<Rc<Leaf>, DbError> {
        if let Some(leaf) = self.cache.get(&id) {
            return Ok(Rc::clone(leaf));
        }
        if self.cache.len() == CACHED_LEAVES_MAX {
            self.cache.clear();
        }
        let leaf = Rc::new(self.parse(id, &self.read_block(id)?)?);
        self.cache.insert(id, Rc::clone(&leaf));
        Ok(leaf)
    }

    fn find_block(&self, id: i64) -> Result<Option<Vec<u8>>, DbError> {
        self.conn.first(WHAT, &self.select_block, [id], |row| row.get(0))
    }

    fn read_block(&self, id: i64) -> Result<Vec<u8>, DbError> {
        self.find_block(id)?.ok_or_else(malformed)
    }

    fn parse(&self, id: i64, block: &[u8]) -> Result<Leaf, DbError> {
        let (body, first_rowid, starts) = split_leaf(block).ok_or_else(malformed)?;
        let end_of = |at: usize| starts.get(at).copied().unwrap_or(body.len());
        // An entry with positions has at least three bytes.
        let entries = Vec::with_capacity(body.len() / 3);
        let mut leaf = Leaf { entries, continued: 0, last_term: None };
        if first_rowid > 0 {
            let list = body.get(first_rowid..end_of(0)).ok_or_else(malformed)?;
            self.parse_entries((id, list), &Term::default(), &mut leaf.entries)?;
            leaf.continued = leaf.entries.len();
        }
        for (at, start) in starts.iter().enumerate() {
            let mut rest = body.get(*start..end_of(at + 1)).ok_or_else(malformed)?;
            let term = parse_term(&mut rest, leaf.last_term.as_deref()).ok_or_else(malformed)?;
            self.parse_entries((id, rest), &term, &mut leaf.entries)?;
            leaf.last_term = Some(term);
        }
        Ok(leaf)
    }

    /// Appends the entries of `term` in leaf `id` to `entries`. They are all of `rest`.
    fn parse_entries(
        &self,
        (id, mut rest): (i64, &[u8]),
        term: &Term,
        entries: &mut Vec<Entry>,
    ) -> Result<(), DbError> {
        let mut rowid = 0_i64;
        while !rest.is_empty() {
            rowid = rowid.wrapping_add(varint(&mut rest).ok_or_else(malformed)?.cast_signed());
            let positions = if self.has_positions {
                // The lowest bit says that the entry also deletes older ones, as each entry does anyway.
                let bytes = length(&mut rest).ok_or_else(malformed)? / 2;
                (bytes > 0).then(|| self.hash_positions(id, &mut rest, bytes)).transpose()?
            } else {
                // One zero deletes the entry, and a second one adds it again.
                let zeros = rest.iter().take(2).take_while(|byte| **byte == 0).count();
                rest = &rest[zeros..];
                (zeros != 1).then_some(0)
            };
            entries.push(Entry { term: Rc::clone(term), rowid, positions });
        }
        Ok(())
    }

    /// Hashes so many `bytes` from `rest`, which is in leaf `id`, and from the next leaves.
    fn hash_positions(&self, mut id: i64, rest: &mut &[u8], bytes: usize) -> Result<u64, DbError> {
        if let Some(positions) = rest.split_off(..bytes) {
            return Ok(xxh3_64(positions));
        }
        let mut positions = std::mem::take(rest).to_vec();
        while positions.len() < bytes {
            id += 1;
            let block = self.read_block(id)?;
            let (body, ..) = split_leaf(&block).ok_or_else(malformed)?;
            positions.extend(body.iter().skip(HEADER_BYTES).take(bytes - positions.len()));
        }
        Ok(xxh3_64(&positions))
    }
}

/// A leaf without its footer, the offset of a rowid that precedes its first term or else 0, and the offset of each term.
fn split_leaf(block: &[u8]) -> Option<(&[u8], usize, Vec<usize>)> {
    let number =
        |at: usize| Some(usize::from(u16::from_be_bytes(*block.get(at..)?.first_chunk()?)));
    let (body, mut footer) = block.split_at_checked(number(2)?)?;
    let (mut starts, mut start) = (Vec::new(), 0_usize);
    while !footer.is_empty() {
        start = start.checked_add(length(&mut footer)?)?;
        starts.push(start);
    }
    Some((body, number(0)?, starts))
}

/// Reads a term. Unless it is the first of its leaf, it begins with some bytes of the `previous` one.
fn parse_term(rest: &mut &[u8], previous: Option<&[u8]>) -> Option<Term> {
    let prefix = previous.map_or(Some(&[][..]), |previous| previous.get(..length(rest)?))?;
    let bytes = length(rest)?;
    Some(prefix.iter().chain(rest.split_off(..bytes)?).copied().collect())
}

/// The segments in a structure record, from the newest to the oldest. `search_index/levels.rs` describes that record.
fn parse_structure(record: &[u8]) -> Option<Vec<Segment>> {
    let mut rest = record.get(4..)?;
    let mut number = || i64::try_from(varint(&mut rest)?).ok();
    let (levels, _segments, _written) = (number()?, number()?, number()?);
    let mut segments = Vec::new();
    for _ in 0..levels {
        let (_merging, count, newer) = (number()?, number()?, segments.len());
        for _ in 0..count {
            let (base, first, last) = (number()? << SEGMENT_SHIFT, number()?, number()?);
            // An unfinished merge may have consumed a whole segment, or have written none of its own.
            if first > 0 && first <= last {
                segments.insert(newer, base + first..=base + last);
            }
        }
    }
    rest.is_empty().then_some(segments)
}

/// Reads a varint of `SQLite`.
pub fn varint(rest: &mut &[u8]) -> Option<u64> {
    let mut value = 0;
    for _ in 0..8 {
        let byte = *rest.split_off_first()?;
        value = value << 7 | u64::from(byte & 0x7f);
        if byte < 0x80 {
            return Some(value);
        }
    }
    Some(value << 8 | u64::from(*rest.split_off_first()?))
}

fn length(rest: &mut &[u8]) -> Option<usize> {
    usize::try_from(varint(rest)?).ok()
}

fn malformed() -> DbError {
    let source = rusqlite::Error::SqliteFailure(ffi::Error::new(ffi::SQLITE_CORRUPT_VTAB), None);
    DbError::Sql { doing: WHAT.to_owned(), source }
}

#[cfg(test)]
mod tests;
