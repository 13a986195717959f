//! Gives a row in which a cut-over has emptied a cell the record that it would get in place: one whose fingerprint also
//! covers its other cells ([`crate::runner::log::emptied`]). Each rollback then judges the row as it finds it.
//!
//! A row that looks like a new one under a reused key gets such a record too, so that it stays.
//!
//! The switch has kept only hashes of what it stored. The values are those of the table or of its former rows that match them.

use std::cell::OnceCell;

use rusqlite::Connection;

use super::WHAT;
use super::fingerprints::number;
use crate::cutover::state::Pass;
use crate::cutover::tables::rows;
use crate::db::quote::{ident, list};
use crate::db::{self, Datum, DbError, Doing, Table};
use crate::runner::log::block::{Block, Fingerprint, Shape, fingerprint, read_rows};
use crate::runner::log::emptied::Defaults;
use crate::runner::log::later::LaterUpdates;
use crate::runner::log::likeness::{END_ROWS_MAX, Reuse, Signs, reuses_ids};
use crate::statement::key::{Key, values};

/// What the switch has stored in a row.
#[derive(Clone, Copy)]
pub(super) struct Stored<'s> {
    /// The fingerprints of all cells, and of those that the file may have updated.
    pub whole: i64,
    pub written: i64,
    /// The latter cells, if they have changed since and were computed again.
    pub cells: Option<&'s [u8]>,
    /// Whether other rows have the same values in the latter cells, so that a new row may have them too.
    pub is_common: bool,
}

/// The updated rows of one table.
pub(super) struct Emptied<'t> {
    table: &'t Table,
    plain: Shape,
    /// Reads the guards and columns of `plain`, then the `others`, then the whole row.
    reading: Shape,
    /// The other columns, each with its name among the former rows.
    others: Vec<(String, String)>,
    /// For each of them, whether a change can be a sign of a new row.
    is_sign: Vec<bool>,
    defaults: Defaults,
    /// The encoded values that count as empty, for each column of `plain`.
    empties: [Vec<u8>; 3],
    fingerprints: &'t str,
    /// Read when it is first needed.
    reuse: OnceCell<Reuse>,
}

impl<'t> Emptied<'t> {
    /// For the first shape of `block`; `None` if its rows have no other cells.
    pub fn new(
        conn: &Connection,
        block: &Block,
        table: &'t Table,
        (former, pass): (&Table, &'t Pass),
        later: &LaterUpdates,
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
        let is_key = |name: &String| table.key.iter().any(|key| key.name == *name);
        // As in place, an added column has no former value that a new row must be spared.
        let has_former_values = !pass.sets_only_added_columns();
        let is_sign = |name| has_former_values && !is_key(name) && !later.has(&table.name, name);
        Ok(Some(Self {
            table,
            plain,
            reading,
            is_sign: others.iter().map(|(name, _)| is_sign(name)).collect(),
            others,
            defaults,
            empties,
            fingerprints: &pass.fingerprints,
            // The pairing after a `VACUUM` has told the new rows already, and the fingerprints have other rowids.
            reuse: pass.renumbering.as_ref().map_or_else(OnceCell::new, |_| Reuse::NONE.into()),
        }))
    }

    /// The shape of the rows in which a cell was emptied.
    pub fn shape(&self) -> Shape {
        let guards = self.plain.guards.iter().chain(self.names());
        Shape { guards: guards.cloned().collect(), ..self.plain.clone() }
    }

    /// The names of the other columns.
    pub fn names(&self) -> impl Iterator<Item = &String> {
        self.others.iter().map(|(name, _)| name)
    }

    /// The names of the other columns among the former rows.
    pub fn origins(&self) -> impl Iterator<Item = &String> {
        self.others.iter().map(|(_, origin)| origin)
    }

    /// The fingerprint for [`Self::shape`], if the row at `key` needs one. `old` has its former guards
    /// and columns, and `old_others` its other former cells.
    pub fn fingerprint(
        &self,
        conn: &Connection,
        key: &Key,
        (old, old_others): (&[u8], &[u8]),
        Stored { whole, written, cells: known, is_common }: Stored<'_>,
    ) -> Result<Option<Fingerprint>, DbError> {
        let mut now = Vec::new();
        read_rows(conn, self.table, &self.reading, &[key], &mut |_, row| now = row.to_vec())
            .doing(WHAT)?;
        let count = self.plain.guards.len();
        let (own, rest) = rows::split(&now, count + self.plain.columns.len());
        let stored = known.map(<[u8]>::to_vec).or_else(|| self.stored(own, old, written));
        let Some(stored) = stored else { return Ok(None) };
        let (guards, new) = rows::split(&stored, count);
        let (others, row) = rows::split(rest, self.others.len());
        let is_emptied = self.defaults.is_emptied(rows::split(old, count).1, values(new));
        let is_unchanged = (is_emptied || others != old_others) && has_fingerprint(row, whole);
        if !is_emptied {
            let cells = values(others).zip(values(old_others)).zip(&self.is_sign);
            let changed = cells.filter(|((now, old), is_sign)| **is_sign && now != old).count();
            if is_unchanged || !self.may_be_new(conn, key, changed, is_common, known.is_some())? {
                return Ok(None);
            }
        }
        let others = if is_unchanged { others } else { old_others };
        Ok(Some(fingerprint(&[guards, others, new].concat())))
    }

    /// Whether a row in which `changed` of the other cells differ may be another row than the one that the file has updated.
    fn may_be_new(
        &self,
        conn: &Connection,
        key: &Key,
        changed: usize,
        is_common: bool,
        is_partial: bool,
    ) -> Result<bool, DbError> {
        let cells = self.is_sign.iter().filter(|is_sign| **is_sign).count();
        // Where only some cells are restored, their values may be common although the whole is not.
        let signs =
            Signs { changed, cells, is_common: is_common || is_partial, is_cut_over: !is_partial };
        signs.may_be_new(self.table, key, || {
            let known = self.reuse.get().copied();
            let reuse = known.map_or_else(|| self.last_unchanged(conn), Ok)?;
            Ok(*self.reuse.get_or_init(|| reuse))
        })
    }

    /// `SQLite` cannot have used an id again that is below a row which is still as the switch has left it.
    fn last_unchanged(&self, conn: &Connection) -> Result<Reuse, DbError> {
        if !reuses_ids(conn, self.table)? {
            return Ok(Reuse::NONE);
        }
        let columns = self.table.stored_columns();
        let sql = format!(
            "SELECT {}, f.k1, f.whole FROM {} AS f CROSS JOIN {} AS t ON t.{} = f.k1 ORDER BY f.k1 DESC LIMIT {END_ROWS_MAX}",
            list(columns.clone().map(|column| format!("t.{}", ident(&column.name)))),
            self.fingerprints,
            self.table.sql(),
            self.table.scan.terms[0].sql
        );
        let (count, mut found) = (columns.count(), Reuse::NONE);
        db::each_row(conn, (WHAT, &sql), [], &mut |row| {
            let mut cells = Vec::new();
            db::encode_row(row, count, &mut cells)?;
            let is_changed = !has_fingerprint(&cells, row.get(count + 1)?);
            let above = row.get::<_, i64>(count)?.saturating_sub(i64::from(is_changed));
            found = Reuse { above, is_certain: !is_changed };
            Ok(is_changed)
        })?;
        Ok(found)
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

/// Whether an encoded row has the fingerprint `whole`. Columns that were added after the switch are at its end.
pub(super) fn has_fingerprint(row: &[u8], whole: i64) -> bool {
    let mut ends = rows::cells(row).scan(0, |end, (_, bytes)| {
        *end += bytes.len();
        Some(*end)
    });
    ends.any(|end| number(&row[..end]) == whole)
}
