//! Gives unusually large rows the same share of the sample as of their table.
//!
//! A few such rows can hold most of a table's bytes. Runs of neighbours miss them, or find too many.

use rusqlite::Connection;

use super::{BYTES_MAX, Sample, TimeLimit, WHAT};
use crate::db::quote::{chain, ident};
use crate::db::{DbError, Sql, Table};
use crate::locked::estimate::ratio;
use crate::plan::trial::scaled;
use crate::statement::key::Key;

/// A large row exceeds a page, and this multiple of the median.
const MULTIPLE: u64 = 8;

/// Corrects the sample of a table that has so many `rows`, unless the table cannot be read within `limit`.
pub(super) fn balance(
    (source, sample): (&Connection, &mut Sample),
    table: &Table,
    rows: u64,
    limit: &mut TimeLimit,
) -> Result<(), DbError> {
    let sampled = rows_from(&sample.conn, table, 0)?;
    let mut sizes: Vec<u64> = sampled.iter().map(|(bytes, _)| *bytes).collect();
    sizes.sort_unstable();
    let Some(median) = sizes.get(sizes.len() / 2) else { return Ok(()) };
    let least = (MULTIPLE * median).max(scaled(1, sample.page_bytes));
    let large = limit.run(source, |conn| rows_from(conn, table, least));
    let Some(mut large) = large.filter(|large| !large.is_empty()) else { return Ok(()) };

    // If the large rows would not fit, the sample keeps fewer of both kinds.
    let small = sizes.partition_point(|bytes| *bytes < least) as u64;
    let share = ratio(small, rows.saturating_sub(large.len() as u64)).min(1.0);
    let wanted_bytes = scaled(large.iter().map(|(bytes, _)| bytes).sum(), share);
    let kept = ratio(BYTES_MAX as u64, wanted_bytes).clamp(ratio(1, small), 1.0);
    let unwanted =
        sampled.iter().zip(0..).filter(|((bytes, _), at)| *bytes >= least || !is_among(*at, kept));
    sample.remove(table, unwanted.map(|((_, key), _)| key))?;

    large.sort_by_key(|(bytes, _)| *bytes);
    // Each sampled row stands for a group of rows. The largest ones, which make no whole group, are counted by themselves.
    let groups = (ratio(large.len() as u64, 1) * share * kept).floor();
    let grouped = usize::try_from(scaled(1, groups / (share * kept))).unwrap_or(usize::MAX);
    for (_, key) in large.split_off(grouped.min(large.len())) {
        sample.unseen.add(source, table, &key)?;
    }
    let wanted = large.iter().zip(0..).filter(|(_, at)| is_among(*at, share * kept));
    sample.add(source, table, wanted.map(|((_, key), _)| key)).map(drop)
}

/// Whether number `at` belongs to an evenly spaced `share` of all numbers.
fn is_among(at: u64, share: f64) -> bool {
    scaled(at + 1, share) > scaled(at, share)
}

/// The size and the key of each row that has at `least` so many bytes. `SQLite` reads only the headers of the rows.
fn rows_from(conn: &Connection, table: &Table, least: u64) -> Result<Vec<(u64, Key)>, DbError> {
    let lengths = table
        .stored_columns()
        .map(|column| format!("ifnull(octet_length({}), 0)", ident(&column.name)));
    let (bytes, key) = (chain(lengths, " + "), table.scan.columns());
    let sql = format!("SELECT {bytes}, {key} FROM {} WHERE {bytes} >= ?1", table.sql());
    let end = 1 + table.scan.terms.len();
    conn.all(WHAT, &sql, [least], |row| Ok((row.get(0)?, Key::in_row(row, 1..end))))
}
