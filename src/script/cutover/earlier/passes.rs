//! Reads the rows of a [`Pass`] from the former table and the fingerprints, and turns them into undo entries.
//!
//! # Format
//! The table of fingerprints is `(k1, .., whole, written)`: the position of each row that the switch has stored, the
//! fingerprint of all its stored columns, and that of the guards and columns of its `UPDATE`. Each is a little-endian
//! integer. If the file has changed hidden rowids, the declared key follows as `d1, ..`.
//!
//! The table of [`Pass::renumbering`] is `(first, now, count)`: so many rows had the rowids from `first` on at the switch,
//! and have those from `now` on.

use rusqlite::{Connection, params_from_iter};

use super::WHAT;
use super::cells::Updates;
use crate::analyse::Verb;
use crate::cutover::state::Pass;
use crate::cutover::tables::rows::{self, RowBuffer};
use crate::db::quote::{all, ident, list};
use crate::db::{self, DbError, Doing, Position, Range, Splitter, Sql, Table};
use crate::runner::log::block::{Block, Fingerprint, Shape, fingerprint, read_rows, vacant_key};
use crate::runner::log::emptied::Defaults;
use crate::statement::key::Key;

/// The rows that one record of the undo log covers at most.
const BLOCK_ROWS: u64 = 1000;

/// A row that the switch has deleted or inserted, or may have updated.
pub(super) struct SwitchedRow {
    pub key: Key,
    pub whole: Fingerprint,
    pub written: Fingerprint,
    /// Its former guards and columns, encoded. An added column has its default.
    pub old: Vec<u8>,
}

impl Pass {
    /// The next rows after `after`, and where they end; `None` after the last.
    pub(super) fn next_rows(
        &self,
        conn: &Connection,
        after: Option<Position>,
    ) -> Result<Option<(Vec<SwitchedRow>, Position)>, DbError> {
        let read = |name: &str| Table::read_to_index(conn, name);
        let (prints, table) = (read(&self.fingerprints)?, read(&self.shape.table)?);
        let former = self.former.as_deref().map(read).transpose()?;
        let walked = former.as_ref().filter(|_| self.shape.verb != Verb::Insert).unwrap_or(&prints);
        let Some(range) = Splitter::new(walked, BLOCK_ROWS, after).weighing(1).next_range(conn)?
        else {
            return Ok(None);
        };
        let mut found = RowBuffer::default();
        let sql = self.select_sql(&prints, former.as_ref(), &range);
        found.read(conn, &sql, params_from_iter(range.parameters()))?;

        let names = [&self.shape.guards[..], &self.shape.columns].concat();
        let defaults = db::encoded(Defaults::of(&table, &names).values());
        let mut switched = Vec::new();
        for row in found.iter() {
            let (key, rest) = rows::split(row, walked.scan.terms.len());
            let (numbers, values) = rows::split(rest, 2);
            let mut numbers = rows::cells(numbers).map(|(value, _)| value.as_i64().unwrap_or(0));
            let mut next_fingerprint = || {
                let [low @ .., _, _, _] = numbers.next().unwrap_or(0).to_le_bytes();
                low
            };
            let mut old = Vec::new();
            let cells = rows::cells(values).zip(rows::cells(&defaults));
            for (((_, own), (_, default)), origin) in cells.zip(&self.origins) {
                old.extend_from_slice(if origin.is_some() { own } else { default });
            }
            let key = self.present_key(conn, Key::at(&Position::of_encoded(key)))?;
            let (whole, written) = (next_fingerprint(), next_fingerprint());
            switched.push(SwitchedRow { key, whole, written, old });
        }
        Ok(Some((switched, range.through)))
    }

    /// Whether the file has changed `row`, and not only copied it.
    pub(super) fn has_changed(&self, row: &SwitchedRow) -> bool {
        self.shape.verb != Verb::Update || fingerprint(&row.old) != row.written
    }

    pub(super) fn to_block(
        &self,
        conn: &Connection,
        switched: Vec<SwitchedRow>,
        updates: &Updates,
    ) -> Result<Block, DbError> {
        let (shape, table) = (&self.shape, Table::read_to_index(conn, &self.shape.table)?);
        let mut block = Block { shapes: vec![shape.clone()], ..Block::default() };
        for row in switched.into_iter().filter(|row| self.has_changed(row)) {
            match shape.verb {
                Verb::Insert => block.push(0, (row.key, None), &[], row.whole),
                Verb::Delete => block.push(0, (row.key, None), &row.old, Fingerprint::default()),
                Verb::Update => {
                    let old = rows::split(&row.old, shape.guards.len()).1;
                    match updates.recompute(conn, &table, shape, &row) {
                        Some(cells) => {
                            updates.push_apart(&mut block, &table, &row.key, old, &cells);
                        }
                        None => block.push(0, (row.key, None), old, row.written),
                    }
                }
            }
        }
        Ok(block)
    }

    /// The key that a row has now, if an earlier rollback has followed the table through a `VACUUM`.
    fn present_key(&self, conn: &Connection, key: Key) -> Result<Key, DbError> {
        // A deleted row gets a new rowid if its own is taken.
        let runs = self.renumbering.as_ref().filter(|_| self.shape.verb != Verb::Delete);
        let (Some(runs), &Key::Integer(rowid)) = (runs, &key) else { return Ok(key) };
        let sql = format!(
            "SELECT now + (?1 - first) FROM {runs} \
             WHERE first = (SELECT max(first) FROM {runs} WHERE first <= ?1) AND ?1 - first < count"
        );
        let now = conn.first(WHAT, &sql, [rowid], |row| row.get(0))?;
        Ok(now.map_or_else(|| vacant_key(rowid), Key::Integer))
    }

    /// The query for the key, the two fingerprints and the former values of each row in `range`.
    fn select_sql(&self, prints: &Table, former: Option<&Table>, range: &Range) -> String {
        let is_pair = |former: &Table| {
            if !self.key.is_empty() && prints.column("d1").is_some() {
                let keys = self.key.iter().zip(1..);
                return all(keys.map(|(key, n)| format!("new.d{n} = old.{}", ident(key))));
            }
            let pairs = prints.scan.terms.iter().zip(&former.scan.terms);
            all(pairs.map(|(new, old)| format!("new.{} = old.{}{}", new.sql, old.sql, old.collate)))
        };
        let Some(former) = former.filter(|_| self.shape.verb != Verb::Insert) else {
            let key = prints.scan.qualified("new");
            let is_new = former.map_or("1".to_owned(), |former| {
                let (name, is_pair) = (former.sql(), is_pair(former));
                format!("NOT EXISTS (SELECT 1 FROM {name} AS old WHERE {is_pair})")
            });
            return format!(
                "SELECT {}, whole, written FROM {} AS new WHERE {} AND {is_new}",
                key.columns(),
                prints.sql(),
                key.within(range)
            );
        };
        let old = former.scan.qualified("old");
        let (key, exists) = match self.shape.verb {
            Verb::Delete => (old.columns(), "IS NULL"),
            _ => (prints.scan.qualified("new").columns(), "NOT NULL"),
        };
        let values = list(self.origins.iter().map(|name| {
            name.as_ref().map_or("NULL".to_owned(), |name| format!("old.{}", ident(name)))
        }));
        format!(
            "SELECT {key}, new.whole, new.written, {values} FROM {} AS old LEFT JOIN {} AS new ON {} \
             WHERE {} AND new.whole {exists}",
            former.sql(),
            prints.sql(),
            is_pair(former),
            old.within(range)
        )
    }
}

/// The encoded guards and columns that each of the `switched` rows has now; `None` for one that does not exist.
pub(super) fn read_present(
    conn: &Connection,
    table: &Table,
    shape: &Shape,
    switched: &[SwitchedRow],
) -> Result<Vec<Option<Vec<u8>>>, DbError> {
    let keys: Vec<&Key> = switched.iter().map(|row| &row.key).collect();
    let mut present = vec![None; keys.len()];
    read_rows(conn, table, shape, &keys, &mut |at, cells| present[at] = Some(cells.to_vec()))
        .doing(WHAT)?;
    Ok(present)
}
