//! Reads the rows at a list of keys: by a scan where those are neighbours, and otherwise by one search for each.

use rusqlite::{Connection, params_from_iter};

use super::Shape;
use crate::db::quote::{ident, list};
use crate::db::{self, KeyKind, LongQuery, Table};
use crate::statement::key::Key;

/// A search costs as much as passing this many rows.
const ROWS_PER_SEARCH: usize = 4;
/// The most rows without a wanted key that a scan passes in a row.
const SPARE_ROWS_MAX: usize = 64;

/// Takes the number of a key, and the encoded values of its row.
type See<'s> = &'s mut dyn FnMut(usize, &[u8]);

/// Shows the encoded guards and columns of the row at each key that has one, with the key's number.
pub(crate) fn read_rows(
    conn: &Connection,
    table: &Table,
    shape: &Shape,
    keys: &[&Key],
    see: See<'_>,
) -> rusqlite::Result<()> {
    let names: Vec<&String> = shape.guards.iter().chain(&shape.columns).collect();
    if names.len() < db::COLUMNS_MAX {
        return Columns::new(conn, table, &names).read(keys, see);
    }
    // One query cannot have the key and all columns of the widest table.
    let mut rows = std::collections::BTreeMap::<usize, Vec<u8>>::new();
    for some in names.chunks(db::COLUMNS_MAX / 2) {
        Columns::new(conn, table, some)
            .read(keys, &mut |at, values| rows.entry(at).or_default().extend(values))?;
    }
    for (at, values) in &rows {
        see(*at, values);
    }
    Ok(())
}

/// As [`read_rows`], if one scan finds the rows at all `rowids`. Otherwise it shows none, and returns false.
pub(super) fn scan_rows(
    conn: &Connection,
    table: &Table,
    shape: &Shape,
    rowids: &[i64],
    see: impl FnMut(usize, &[u8]),
) -> rusqlite::Result<bool> {
    let names: Vec<&String> = shape.guards.iter().chain(&shape.columns).collect();
    Ok(names.len() < db::COLUMNS_MAX
        && table.key_kind != KeyKind::WithoutRowid
        && Columns::new(conn, table, &names).scan_rowids(rowids, see)?)
}

/// Some columns of a table.
struct Columns<'c> {
    conn: &'c Connection,
    table: &'c Table,
    list: String,
    count: usize,
}

impl<'c> Columns<'c> {
    fn new(conn: &'c Connection, table: &'c Table, names: &[&String]) -> Self {
        Self { conn, table, list: list(names.iter().map(|name| ident(name))), count: names.len() }
    }

    fn read(&self, keys: &[&Key], see: See<'_>) -> rusqlite::Result<()> {
        let scanned = if self.table.key_kind == KeyKind::WithoutRowid {
            self.scan_neighbours(keys, see)?
        } else {
            let rowids: Vec<i64> = keys.iter().map_while(|key| key.rowid()).collect();
            if self.scan_rowids(&rowids, &mut *see)? { rowids.len() } else { 0 }
        };
        if scanned == keys.len() {
            return Ok(());
        }

        let Self { conn, table, list, count } = self;
        let sql = format!("SELECT {list} FROM main.{} WHERE {}", table.sql(), table.scan.is_at());
        let (mut look_up, mut values) = (conn.prepare_cached(&sql)?, Vec::new());
        for (at, key) in keys.iter().enumerate().skip(scanned) {
            key.bind(&mut look_up)?;
            if let Some(row) = look_up.raw_query().next()? {
                values.clear();
                for column in 0..*count {
                    db::encode(row.get_ref(column)?, &mut values);
                }
                see(at, &values);
            }
        }
        Ok(())
    }

    /// The query for these columns and then the key.
    fn scan_sql(&self, condition: &str, order: &str) -> String {
        let (Self { table, list, .. }, key) = (self, self.table.scan.columns());
        format!("SELECT {list}, {key} FROM main.{} WHERE {condition} ORDER BY {order}", table.sql())
    }

    /// Shows the rows at all `rowids` if those are dense, and returns whether they are.
    fn scan_rowids(
        &self,
        rowids: &[i64],
        mut see: impl FnMut(usize, &[u8]),
    ) -> rusqlite::Result<bool> {
        let Some(bounds) = dense(rowids.iter().copied().map(Some), ROWS_PER_SEARCH as u64) else {
            return Ok(false);
        };
        let rowid = &self.table.scan.terms[0].sql;
        let sql = self.scan_sql(&format!("{rowid} BETWEEN ?1 AND ?2"), rowid);
        let mut query = LongQuery::prepare(self.conn, &sql)?;
        let (mut rows, mut at, mut values) = (query.scan(bounds)?, 0, Vec::new());
        while let Some(row) = rows.next_row()? {
            let rowid = row.get(self.count)?.as_i64()?;
            at += rowids[at..].iter().take_while(|wanted| **wanted < rowid).count();
            if rowids.get(at) == Some(&rowid) {
                values.clear();
                row.encode(0..self.count, &mut values)?;
                see(at, &values);
            }
        }
        Ok(true)
    }

    /// In a table without rowids, shows the rows at the first `keys`, for as long as each follows soon after the one
    /// before. Returns how many keys those are.
    fn scan_neighbours(&self, keys: &[&Key], see: See<'_>) -> rusqlite::Result<usize> {
        let key_columns = self.count..self.count + self.table.scan.terms.len();
        let applies = keys.len() > ROWS_PER_SEARCH
            && keys[0].values().count() == key_columns.len()
            && key_columns.end <= db::COLUMNS_MAX;
        let Some(start) = applies.then(|| self.table.scan.starts_at()).flatten() else {
            return Ok(0);
        };
        let sql = self.scan_sql(&start, &self.table.scan.order());
        let mut query = LongQuery::prepare(self.conn, &sql)?;
        let mut rows = query.scan(params_from_iter(keys[0].position().0))?;
        let (mut found, mut spare_rows, mut values) = (0, ROWS_PER_SEARCH, Vec::new());
        while found < keys.len()
            && spare_rows > 0
            && let Some(row) = rows.next_row()?
        {
            if keys[found].values().map(Some).eq(key_columns.clone().map(|at| row.get(at).ok())) {
                values.clear();
                row.encode(0..self.count, &mut values)?;
                see(found, &values);
                found += 1;
                spare_rows = (spare_rows + ROWS_PER_SEARCH).min(SPARE_ROWS_MAX);
            } else {
                spare_rows -= 1;
            }
        }
        Ok(found)
    }
}

/// The first and the last of `rowids` if they ascend, are on average at most `gap` apart, and none is missing.
pub(crate) fn dense(rowids: impl Iterator<Item = Option<i64>>, gap: u64) -> Option<(i64, i64)> {
    let (mut bounds, mut count) = (None, 0_u64);
    for rowid in rowids {
        bounds = match (bounds, rowid?) {
            (None, rowid) => Some((rowid, rowid)),
            (Some((first, last)), rowid) if rowid > last => Some((first, rowid)),
            _ => return None,
        };
        count += 1;
    }
    bounds.filter(|(first, last)| last.abs_diff(*first) <= count.saturating_mul(gap))
}
