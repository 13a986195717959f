//! Gives a row in which a cut-over has emptied a cell the record that it would get in place: one whose fingerprint also
//! covers its other cells ([`crate::script::undo::emptied`]). Each rollback then judges the row as it finds it.
//!
//! The switch has kept only hashes of what it stored. The values are those of the table or of its former rows that match them.

use rusqlite::Connection;

use super::WHAT;
use super::fingerprints::number;
use crate::db::{self, Datum, DbError, Doing, Table};
use crate::script::cutover::rows;
use crate::script::key::{Key, values};
use crate::script::undo::block::{Block, Fingerprint, Shape, fingerprint, read_rows};
use crate::script::undo::emptied::Defaults;

/// The updated rows of one table.
pub(super) struct Emptied<'t> {
    table: &'t Table,
    plain: Shape,
    /// Reads the guards and columns of `plain`, then the `others`, then the whole row.
    reading: Shape,
    /// The other columns, each with its name among the former rows.
    others: Vec<(String, String)>,
    defaults: Defaults,
    /// The encoded values that count as empty, for each column of `plain`.
    empties: [Vec<u8>; 3],
}

impl<'t> Emptied<'t> {
    /// For the first shape of `block`; `None` if its rows have no other cells.
    pub fn new(
        conn: &Connection,
        block: &Block,
        table: &'t Table,
        former: &Table,
    ) -> Result<Option<Self>, DbError> {
        let plain = block.shapes[0].clone();
        // A renamed column keeps its place, and one that was added has none among the former rows.
        let origin = |name: String| {
            let at = table.columns.iter().position(|column| column.name == name)?;
            let renamed = former.columns.get(at).filter(|one| table.column(&one.name).is_none());
            let origin = former.column(&name).or(renamed)?.name.clone();
            Some((name, origin))
        };
        let others: Vec<_> =
            block.other_columns(conn, table, &plain)?.into_iter().filter_map(origin).collect();
        // The replay lists the rows of a table whose key was renamed.
        if others.is_empty() || plain.guards.iter().any(|name| table.column(name).is_none()) {
            return Ok(None);
        }
        let names = plain.guards.iter().chain(&plain.columns);
        let names = names.chain(others.iter().map(|(name, _)| name));
        let guards = names.chain(table.stored_columns().map(|column| &column.name)).cloned();
        let reading = Shape { guards: guards.collect(), columns: Vec::new(), ..plain.clone() };
        let defaults = Defaults::of(table, &plain.columns);
        let all = |value: Datum| db::encoded(&vec![value; plain.columns.len()]);
        let empties =
            [db::encoded(defaults.values()), all(Datum::Null), all(Datum::Text(Vec::new()))];
        Ok(Some(Self { table, plain, reading, others, defaults, empties }))
    }

    /// The shape of the rows in which a cell was emptied.
    pub fn shape(&self) -> Shape {
        let guards = self.plain.guards.iter().chain(self.others.iter().map(|(name, _)| name));
        Shape { guards: guards.cloned().collect(), ..self.plain.clone() }
    }

    /// The names of the other columns among the former rows.
    pub fn origins(&self) -> impl Iterator<Item = &String> {
        self.others.iter().map(|(_, origin)| origin)
    }

    /// The fingerprint for [`Self::shape`], if the file has emptied a cell of the row at `key`. `old` has its former guards
    /// and columns, and `old_others` its other former cells.
    pub fn fingerprint(
        &self,
        conn: &Connection,
        key: &Key,
        (old, old_others): (&[u8], &[u8]),
        (whole, written): (i64, i64),
    ) -> Result<Option<Fingerprint>, DbError> {
        let mut now = Vec::new();
        read_rows(conn, self.table, &self.reading, &[key], &mut |_, row| now = row.to_vec())
            .doing(WHAT)?;
        let count = self.plain.guards.len();
        let (own, rest) = rows::split(&now, count + self.plain.columns.len());
        let Some(stored) = self.stored(own, old, written) else { return Ok(None) };
        let (guards, new) = rows::split(&stored, count);
        if !self.defaults.is_emptied(rows::split(old, count).1, values(new)) {
            return Ok(None);
        }
        let (others, row) = rows::split(rest, self.others.len());
        // Columns that were added after the switch are at the end of the row.
        let mut ends = rows::cells(row).scan(0, |end, (_, bytes)| {
            *end += bytes.len();
            Some(*end)
        });
        let is_unchanged = ends.any(|end| number(&row[..end]) == whole);
        let others = if is_unchanged { others } else { old_others };
        Ok(Some(fingerprint(&[guards, others, new].concat())))
    }

    /// The guards and columns that the switch has stored. If the application has overwritten them, tries those that a
    /// new row could also have: all cells empty, or one of them.
    fn stored(&self, now: &[u8], old: &[u8], written: i64) -> Option<Vec<u8>> {
        if number(now) == written {
            return Some(now.to_vec());
        }
        let count = self.plain.guards.len();
        let guards = rows::split(old, count).0;
        for empty in &self.empties {
            let emptied_at = |row: &[u8], at: usize| {
                let (before, rest) = rows::split(rows::split(row, count).1, at);
                let cell = rows::split(rows::split(empty, at).1, 1).0;
                [guards, before, cell, rows::split(rest, 1).1].concat()
            };
            let singles = (0..self.plain.columns.len())
                .flat_map(|at| [emptied_at(now, at), emptied_at(old, at)]);
            let mut guesses = std::iter::once([guards, empty].concat()).chain(singles);
            if let Some(stored) = guesses.find(|guess| number(guess) == written) {
                return Some(stored);
            }
        }
        None
    }
}
