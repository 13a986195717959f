//! Keeps the large segments of an FTS5 index out of the merges that small writes cause.
//!
//! FTS5 writes a segment on level 0 for each transaction, and merges four segments of a level into one on the next. So a
//! level normally tells a size. Our transactions are much larger than the application's, and its next few writes would
//! merge their segments under its own write lock. Empty levels below those segments postpone that.

use rusqlite::Connection;

use crate::db::full_text::leaves::varint;
use crate::db::{DbError, Sql};

const WHAT: &str = "arrange the segments of a search index";

/// The lowest level of the built index, which only millions of transactions reach.
pub(crate) const BUILT_LEVEL: usize = 10;
/// The lowest level of the large segments that catching up has added. Small ones get there after 65,536 transactions.
pub(crate) const CAUGHT_UP_LEVEL: usize = 8;
/// A segment is large if it has more pages than FTS5's unit of work.
const SMALL_PAGES: u64 = 64;
const LEVELS_MAX: usize = 64;

/// Raises the large segments of the FTS5 table `name` to `level` at least. The connection must have flushed that table, and
/// must not write it again before its schema is reloaded: FTS5 caches the record.
pub(crate) fn raise(conn: &Connection, name: &str, level: usize) -> Result<(), DbError> {
    let record: Vec<u8> =
        conn.value(WHAT, &format!("SELECT block FROM {name}_data WHERE id = 10"), [])?;
    if let Some(record) = raised(&record, level) {
        conn.run(WHAT, &format!("UPDATE {name}_data SET block = ?1 WHERE id = 10"), [record])?;
    }
    Ok(())
}

/// One level of a structure record.
#[derive(Clone, Copy)]
struct Level<'r> {
    bytes: &'r [u8],
    is_large: bool,
}

const EMPTY: Level<'_> = Level { bytes: &[0, 0], is_large: false };

/// The structure record with empty levels before its first large one. Empty levels after that make room, so no segment
/// moves down or changes its order. `None` if nothing is to be done, a merge is unfinished, or the format is unknown.
///
/// The record has a cookie of four bytes, and then varints: the levels, the segments and the pages that were written. Each
/// level has the number of segments that are being merged, the number of all, and the id, first and last page of each.
fn raised(record: &[u8], level: usize) -> Option<Vec<u8>> {
    let (cookie, mut rest) = record.split_at_checked(4)?;
    // The marker of the second format reads as a larger count.
    let count = varint(&mut rest).filter(|count| *count < LEVELS_MAX as u64)?;
    let totals = taken(&mut rest, |rest| varint(rest).and(varint(rest)))?.0;
    let mut levels = Vec::new();
    for _ in 0..count {
        let (bytes, is_large) = taken(&mut rest, read_level)?;
        levels.push(Level { bytes, is_large });
    }
    let first = levels.iter().position(|one| one.is_large).filter(|first| *first < level)?;
    let (mut high, mut surplus) = (levels.split_off(first), level - first);
    high.retain(|one| {
        let goes = one.bytes == EMPTY.bytes && surplus > 0;
        surplus -= usize::from(goes);
        !goes
    });
    levels.resize(level, EMPTY);
    levels.extend(high);
    // The count is one byte as a varint.
    let count = [u8::try_from(levels.len()).ok()?];
    let parts = [cookie, &count, totals].into_iter().chain(levels.iter().map(|one| one.bytes));
    (rest.is_empty() && levels.len() < LEVELS_MAX).then(|| parts.flatten().copied().collect())
}

/// Reads a level that is not being merged. Returns whether it has a large segment.
fn read_level(rest: &mut &[u8]) -> Option<bool> {
    varint(rest).filter(|merging| *merging == 0)?;
    let mut is_large = false;
    for _ in 0..varint(rest)? {
        let (_id, first, last) = (varint(rest)?, varint(rest)?, varint(rest)?);
        is_large |= last.saturating_sub(first) >= SMALL_PAGES;
    }
    Some(is_large)
}

/// The bytes that `read` consumes, and its result.
fn taken<'r, T>(
    rest: &mut &'r [u8],
    read: impl FnOnce(&mut &'r [u8]) -> Option<T>,
) -> Option<(&'r [u8], T)> {
    let before = *rest;
    let value = read(rest)?;
    Some((&before[..before.len() - rest.len()], value))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A record with one segment of so many pages on each level, or none for 0. The pages are also its id.
    fn record(pages: &[u8]) -> Vec<u8> {
        let level = |pages: &u8| match *pages {
            0 => vec![0, 0],
            pages => vec![0, 1, pages, 1, pages],
        };
        let count = u8::try_from(pages.len()).expect("few levels");
        let levels: Vec<u8> = pages.iter().flat_map(level).collect();
        [&[0, 0, 0, 9, count, 3, 0x81, 0x05], &levels[..]].concat()
    }

    #[test]
    fn large_segments_rise_in_their_order_and_none_falls() {
        let raise = |pages: &[u8]| raised(&record(pages), 4);
        let becomes = |pages: &[u8]| Some(record(pages));
        assert_eq!(raise(&[100]), becomes(&[0, 0, 0, 0, 100]));
        assert_eq!(raise(&[64, 65, 2, 100]), becomes(&[64, 0, 0, 0, 65, 2, 100]));
        assert_eq!(raise(&[1, 0, 70, 0, 0, 0, 100]), becomes(&[1, 0, 0, 0, 70, 0, 100]));
        assert_eq!(raise(&[1, 64]), None);
        assert_eq!(raise(&[1, 0, 0, 0, 100]), None);
    }

    #[test]
    fn an_unfinished_merge_and_an_unknown_record_stay() {
        let whole = record(&[1, 100]);
        assert!((0..whole.len()).all(|length| raised(&whole[..length], 4).is_none()));
        assert_eq!(raised(&[&whole[..], &[0]].concat(), 4), None);
        let mut merging = whole;
        merging[8] = 1;
        assert_eq!(raised(&merging, 4), None);
    }
}
