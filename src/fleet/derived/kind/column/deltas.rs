//! The cells of a column as deltas. A replica that derives never has a cell overwritten: one that holds
//! another value is noted, and derived again.

use rusqlite::types::{ToSqlOutput, ValueRef};
use rusqlite::{Connection, Statement, params_from_iter};

use super::Target;
use super::apply::ApplySql;
use super::clock::ClockSql;
use super::notes::{add_key, note_indexes, note_schema, source_trigger};
use super::owner::Filter;
use crate::db::crdt::Layout;
use crate::db::keys::row_keys;
use crate::db::quote::list;
use crate::db::{DbError, Doing, Pick, Position, Sql, expr, is_row_error, scan_values};
use crate::derived::kind::deltas::{
    Applied, AppliedCount, Exported, ForRow, Overwrite, Ownership, Receiving, Verdict, key,
    refused_value, size,
};
use crate::derived::kind::{Ship, Subject};
use crate::exchange::segment::{CELL_BYTES, Rows};
use crate::job::error::Result;
use crate::job::standing::put_back;
use crate::job::state::{ChangeRow, Phase, is_noted};

impl Ship for Target {
    fn for_export(&self, phase: Phase, is_noted: bool, derives: bool) -> (Subject, Ownership) {
        let mut by_key = self.clone();
        by_key.table.walk_by_key();
        let ownership = match (&self.layout, is_noted) {
            (_, true) => Ownership::Marks { nulls: phase == Phase::Following },
            (Layout::CrSqlite(_), false) => {
                Ownership::Clock { derived: derives && phase == Phase::Closed }
            }
            (Layout::Plain, false) => Ownership::Value,
        };
        (Box::new(by_key), ownership)
    }

    fn export_sql(
        &self,
        conn: &Connection,
        ownership: Ownership,
        pick: Pick<'_>,
    ) -> Result<String, DbError> {
        let filter = match ownership {
            Ownership::Marks { .. } => Filter::now(conn, self)?,
            Ownership::Clock { .. } | Ownership::Value => Filter::default(),
        };
        Ok(select(self, ownership, filter, pick))
    }

    fn export(
        &self,
        conn: &Connection,
        sql: &str,
        pick: Pick<'_>,
        found: &mut Exported,
    ) -> Result<Option<Position>, DbError> {
        let keys = self.table.key.len();
        let mut full_at = None;
        scan_values(
            conn,
            ("read rows to export", sql),
            params_from_iter(pick.parameters()),
            &mut |row| {
                let verdict = Verdict::from_code(row.get(keys)?);
                let (first, value) = (row.get(0)?, row.get(keys + 1)?);
                // The key is gone through twice, and most have one column. The others are before one that there is.
                let key = |i| if i == 0 { first } else { row.get(i).unwrap_or(ValueRef::Null) };
                found.add((0..keys).map(key), verdict, value, CELL_BYTES + size(value));
                if found.is_full() {
                    full_at = Some(Position((0..keys).map(key).map(Into::into).collect()));
                }
                Ok(full_at.is_none())
            },
        )?;
        Ok(full_at)
    }

    fn applier<'c>(
        &'c self,
        to: Receiving<'c>,
        change: &ChangeRow,
    ) -> Result<ForRow<'c, Option<AppliedCount>>> {
        let Receiving { conn, overwrite, .. } = to;
        let what = "write a shipped value";
        let sql = ApplySql::new(self, overwrite);
        let filter = Filter::now(conn, self)?;
        let mut update = conn.prepare_cached(&sql.update(filter)).doing(what)?;
        let release = (filter.user && !self.layout.is_plain()).then(|| self.release_sql());
        let note = (overwrite == Overwrite::Missing).then(|| sql.note_differing());
        // A row without a value stays known as refused if it was derived.
        let refuse = self.skip_errors.then(|| add_key(self, &self.refused_table()));
        let clock = self.kept_clocks(change).map(|cr| ClockSql::new(cr, self));
        Ok(Box::new(move |rows, i| {
            if let Some(release) = &release {
                conn.run(what, release, params_from_iter(key(rows, i)))?;
            }
            bind(&mut update, rows, i)?;
            let written = match update.raw_execute() {
                Err(error) if is_row_error(&error) => {
                    return Err(refused_value(&self.table, rows, i, expr::plain(&error)));
                }
                other => other.doing(what)? as u64,
            };
            let mut count = AppliedCount { written, values: written, ..AppliedCount::default() };
            if written == 0 {
                if !to.has_row(&key(rows, i))? {
                    return Ok(None);
                }
                if let Some(note) = &note {
                    let row = key(rows, i).into_iter().chain([rows.value(i).into()]);
                    let what = "note a row that is to be derived again";
                    count.noted = conn.run(what, note, params_from_iter(row))?;
                }
            } else if let Some(clock) = &clock {
                clock.keep_managed(conn, &key(rows, i))?;
            }
            if let Some(refuse) = &refuse
                && self.is_empty_shipped(rows.value(i))
            {
                let what = "remember a row that was skipped";
                conn.run(what, refuse, params_from_iter(key(rows, i)))?;
            }
            Ok(Some(count))
        }))
    }

    fn finder<'c>(&'c self, to: Receiving<'c>) -> Result<ForRow<'c, Applied>> {
        let Receiving { conn, overwrite, .. } = to;

        let what = "look for shipped rows";
        let sql = ApplySql::new(self, overwrite).look();
        let mut look = conn.prepare_cached(&sql).doing(what)?;
        Ok(Box::new(move |rows, i| {
            bind(&mut look, rows, i)?;
            let mut found = look.raw_query();
            let Some(row) = found.next().doing(what)? else { return Ok(Applied::Absent) };
            Ok(match row.get_ref(0).doing(what)? {
                ValueRef::Null => Applied::Right,
                ValueRef::Integer(2) => Applied::User,
                _ => Applied::Wrong,
            })
        }))
    }

    fn start_deriving(&self, conn: &Connection, change: &mut ChangeRow) -> Result<()> {
        let schema = if is_noted(conn, self.n)? {
            source_trigger(self).sql()
        } else {
            change.seeded = false;
            note_schema(self) + &note_indexes(self)
        };
        put_back(conn, &schema)?;
        Ok(self.install_rule(conn)?)
    }
}

/// Binds the key of a row, then its value.
fn bind(statement: &mut Statement<'_>, rows: &Rows, i: usize) -> Result<(), DbError> {
    for (at, column) in rows.keys.iter().chain([&rows.values]).enumerate() {
        let bound = statement.raw_bind_parameter(at + 1, ToSqlOutput::Borrowed(column.get(i)));
        bound.doing("write a shipped value")?;
    }
    Ok(())
}

/// Selects the key columns, a [`Verdict`] and the cell.
fn select(target: &Target, ownership: Ownership, filter: Filter, pick: Pick<'_>) -> String {
    let rest = [target.verdict(ownership, filter), target.column_sql()];
    target.table.select(&list(row_keys(&target.table).chain(rest)), pick)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::derived::kind::column::plans::places;

    #[test]
    fn no_statement_of_a_range_scans() {
        for mut place in places() {
            place.target.table.walk_by_key();
            let mut ways = vec![
                (Ownership::Marks { nulls: true }, Filter::ALL),
                (Ownership::Marks { nulls: false }, Filter::default()),
                (Ownership::Value, Filter::ALL),
            ];
            if !place.target.layout.is_plain() {
                let clocks = [true, false].map(|derived| Ownership::Clock { derived });
                ways.extend(clocks.map(|ownership| (ownership, Filter::ALL)));
            }
            for (ownership, filter) in ways {
                let sql = |pick: Pick<'_>| select(&place.target, ownership, filter, pick);
                place.assert_seeks(&sql(Pick::One(&[])));
                for range in &place.target.table.example_ranges() {
                    place.assert_seeks(&sql(Pick::Range(range)));
                    place.assert_takes_the_first(&sql(Pick::Range(range)));
                }
            }
        }
    }
}
