//! Reading the rows of a column: what they derive, what that costs, and what they hold.

use rusqlite::types::ValueRef;
use rusqlite::{Connection, params_from_iter};

use super::Target;
use super::sql::FillSql;
use crate::db::absent::has_compared;
use crate::db::crdt::Layout;
use crate::db::quote::all;
use crate::db::{
    Affinity, Datum, DbError, Doing, LongQuery, Position, Range, Sql, encode, has_table,
    is_row_error, scan_values,
};
use crate::derived::kind::contents::{Held, contents};
use crate::derived::kind::deltas::size;
use crate::derived::kind::rows::{Derived, Evaluate, Flaws, Holds, ScanOptions, Seen, Visit};
use crate::derived::kind::{Kind, Read, Subject};
use crate::exchange::digest::tree::shape;
use crate::job::error::Result;
use crate::job::state::{Phase, Strategy};

impl Target {
    /// The number of user-owned cells, given that `differing` rows differ from their derived value; and how many of
    /// them `overwrite = true` would recompute.
    pub fn user_owned(&self, conn: &Connection, differing: u64) -> Result<(u64, u64), DbError> {
        // If nothing is noted, what differs is what others wrote.
        // Deletes are not tracked, so the table of users' keys may name rows that are gone.
        let exists = super::notes::owned_row_exists(self);
        let (user, is_recreated) = (self.user_table(), self.is_recreated());
        let count = format!("SELECT count(*) FROM {user} WHERE {exists} AND NOT {is_recreated}");
        let users = if self.is_followed() {
            conn.value("count user-owned cells", &count, [])?
        } else {
            differing
        };
        Ok((users, if self.layout.is_plain() && !self.overwrite { users } else { 0 }))
    }

    /// Describes the values that count as empty besides NULL.
    pub fn empty_words(&self) -> Option<String> {
        let default =
            self.default.as_ref().filter(|_| self.fill_default && !self.recomputes_all())?;
        let column = self.table.column(&self.column)?;
        let null = if self.fill_null && !column.not_null { "NULL or " } else { "" };
        Some(format!("{null}the default {default}"))
    }
}

/// Reads a range once for several columns of one table, and shows each cell with the number of its column.
pub(crate) fn scan_columns(
    conn: &Connection,
    targets: &[&Target],
    range: &Range,
    ScanOptions { evaluate, with_sources }: ScanOptions,
    mut see: impl FnMut(usize, &Seen<'_>),
) -> Result<(), DbError> {
    let Some(first) = targets.first() else { return Ok(()) };
    let (what, keys) = (format!("verify rows up to {}", range.through), first.table.key.len());
    // For each target, the positions of its sources in a row. Its cell follows them, and the verdicts come last.
    let (mut columns, mut places, mut verdicts) = (Vec::new(), Vec::new(), Vec::new());
    for target in targets {
        let refused = target.skip_errors
            && evaluate != Evaluate::Nothing
            && has_table(conn, &target.refused_table())?;
        let (sql, start) = (FillSql::new(target, range), keys + columns.len());
        columns.extend(sql.cell_columns(with_sources));
        places.push((start..keys + columns.len() - 1, target.default.as_ref().map(Datum::as_ref)));
        verdicts.push((sql.holds(evaluate), sql.held(evaluate, refused)));
    }
    let last = keys + columns.len();
    columns.push(packed(&verdicts));
    let sql = FillSql::new(first, range).select_with_keys(columns);
    let (mut cell, mut sources) = (Vec::new(), Vec::new());
    scan_values(conn, (&what, &sql), params_from_iter(range.parameters()), &mut |row| {
        cell.clear();
        row.encode(0..keys, &mut cell)?;
        let key = cell.len();
        let verdicts = match row.get(last)? {
            ValueRef::Integer(verdicts) => verdicts,
            _ => 0,
        };
        for (number, (place, default)) in places.iter().enumerate() {
            sources.clear();
            row.encode(place.clone(), &mut sources)?;
            let value = row.get(place.end)?;
            cell.truncate(key);
            encode(value, &mut cell);
            let held = match verdicts >> (2 * number) & 3 {
                0 => Holds::Right,
                2 => Holds::Claimed,
                3 => Holds::Refused,
                _ => Holds::Wrong,
            };
            let cells = u64::from(value != ValueRef::Null && Some(value) != *default);
            see(number, &Seen { cell: &cell, key, sources: &sources, cells, held });
        }
        Ok(true)
    })
}

/// One result column for the verdicts of up to 31 cells, two bits each; NULL if all are right. Each is given as the
/// condition that the cell is right, and as its code.
fn packed(verdicts: &[(String, String)]) -> String {
    if let [(_, held)] = verdicts {
        return held.clone();
    }
    let are_right = all(verdicts.iter().map(|(holds, _)| format!("({holds})")));
    let shifted = |(i, (_, held)): (usize, &(_, _))| format!("(coalesce({held}, 0) << {})", 2 * i);
    let codes: Vec<String> = verdicts.iter().enumerate().map(shifted).collect();
    format!("CASE WHEN {are_right} THEN NULL ELSE {} END", codes.join(" | "))
}

impl Read for Target {
    fn derive(&self, conn: &Connection, range: &Range, bytes_max: u64) -> Result<Option<Derived>> {
        let mut derived = Derived::default();
        let what = format!("read rows up to {}", range.through);
        let sql = FillSql::new(self, range).select_derived();
        let (terms, sources) = (self.table.scan.terms.len(), self.sources.len());
        let mut query = LongQuery::prepare(conn, &sql).doing(&what)?;
        let mut rows = query.scan(params_from_iter(range.parameters())).doing(&what)?;
        let affinity = Affinity::of(&self.type_name, self.table.strict);
        let (mut key, mut cell) = (Vec::new(), Vec::new());
        loop {
            let row = match rows.next_row() {
                Ok(Some(row)) => row,
                Ok(None) => return Ok(Some(derived)),
                Err(error) if is_row_error(&error) || has_compared() => return Ok(None),
                Err(source) => return Err(DbError::Sql { doing: what, source }.into()),
            };
            let value = row.get(terms + sources).doing(&what)?;
            row.encode(terms..terms + sources, derived.check.sources.row()).doing(&what)?;
            // The verifier hashes what the column holds, so the value is hashed as the column will store it.
            let stored = affinity.convert(conn, value)?;
            cell.clear();
            encode(stored.as_ref().map_or(value, Datum::as_ref), &mut cell);
            derived.check.add_value(&cell);
            key.clear();
            row.encode(0..terms, &mut key).doing(&what)?;
            if value == ValueRef::Null {
                derived.nulls.add(derived.rows.len(), || {
                    let before = derived.rows.iter().next_back();
                    let after = before.map_or(range.after.clone(), |it| Position::decode(it.key));
                    Some(Range { after, through: Position::decode(&key)?, rows: 1 })
                });
            }
            if self.overwrite || value != ValueRef::Null {
                if derived.rows.bytes() + size(value) as u64 > bytes_max {
                    return Ok(None);
                }
                derived.rows.push(&key, value, 1);
            }
        }
    }

    fn scan_rows(
        &self,
        conn: &Connection,
        range: &Range,
        options: ScanOptions,
        see: &mut Visit<'_>,
    ) -> Result<Flaws, DbError> {
        scan_columns(conn, &[self], range, options, |_, cell| see(cell))?;
        Ok(Flaws::default())
    }

    fn count_sql(&self, range: &Range) -> String {
        FillSql::new(self, range).count()
    }

    fn contents(&self, conn: &Connection, key: &[Datum]) -> Result<Option<Held>, DbError> {
        contents(conn, &self.table, (&self.sources, Some(&self.column)), key)
    }

    fn shape(&self) -> String {
        shape(&self.table, &self.column, &self.type_name, Some(&self.sources))
    }

    fn for_verification(&self, phase: Phase, is_noted: bool) -> (Subject, bool) {
        let mut copy = self.clone();
        // A plain table that was fed goes on noting what others write.
        let is_noted = phase != Phase::Closed && (is_noted || phase != Phase::Applied);
        if !is_noted && self.strategy.writes_cells() {
            // The notes are gone: the clock rows tell whose a cell is, if there are any.
            if let Layout::CrSqlite(cr) = &mut copy.layout {
                cr.published = self.strategy == Strategy::Replicate;
            }
            (copy.strategy, copy.is_fed) = (Strategy::Default, phase == Phase::Applied);
        }
        let is_tracked = copy.strategy.writes_cells();
        (Box::new(copy), is_tracked)
    }
}
