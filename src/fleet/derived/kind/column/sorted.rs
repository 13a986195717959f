//! Shipped cells in the order of the receiver's table, and their clock rows in the order of the clock table.
//!
//! # Invariants
//! A range writes no clock row. If the column [keeps any](Target::kept_clocks), the caller passes only rows for which
//! [`Target::steps_before_fill`] were taken since the application last wrote them.

use rusqlite::types::ValueRef;
use rusqlite::{Connection, params_from_iter};

use super::Target;
use super::owner::Filter;
use super::sql::FillSql;
use crate::db::crdt::crsqlite::CrTable;
use crate::db::feed::PackedRows;
use crate::db::quote::list;
use crate::db::{self, Datum, Pick, Range};
use crate::derived::kind::deltas::{AppliedCount, Overwrite, Receiving};
use crate::derived::kind::sorted::{Pack, ROWS_PER_SHIPPED_MAX, StoreSorted};
use crate::job::error::Result;
use crate::job::state::ChangeRow;

impl StoreSorted for Target {
    fn packer(&self) -> Pack<'_> {
        Box::new(|rows, i, key, packed| packed.push(key, rows.value(i), 1))
    }

    fn store_range(
        &self,
        Receiving { conn, overwrite, .. }: Receiving<'_>,
        change: &ChangeRow,
        range: &Range,
        rows: &PackedRows,
        _: bool,
    ) -> Result<(AppliedCount, Vec<bool>)> {
        let is_value = |i: &usize| !self.is_empty_shipped(rows.get(*i).value);
        let values = rows.pick((0..rows.len()).filter(is_value));
        let overwrites = overwrite == Overwrite::Differing && change.filled;
        let sql = self.store_sql(range, overwrites, change.null_clocks, Filter::now(conn, self)?);
        let written = match values.feed(|| range.run(conn, "write shipped values", &sql)) {
            // The caller finds the row that is to blame.
            Err(error) if error.is_row_error() && !conn.is_autocommit() => 0,
            written => written?,
        };

        let count = AppliedCount { written, values: written, ..AppliedCount::default() };
        if written == rows.len() as u64 {
            return Ok((count, vec![true; rows.len()]));
        }
        let mut done = self.find_in_range(conn, range, rows)?;
        if self.skip_errors {
            // An empty value has to be recorded as skipped.
            done.iter_mut().enumerate().for_each(|(i, done)| *done &= is_value(&i));
        }
        Ok((count, done))
    }

    fn find_in_range(
        &self,
        conn: &Connection,
        range: &Range,
        rows: &PackedRows,
    ) -> Result<Vec<bool>> {
        let (mut found, mut find) = (vec![false; rows.len()], rows.finder());
        let mut left = ROWS_PER_SHIPPED_MAX * rows.len() as u64;
        let query = ("look for shipped rows", &*self.cells_sql(range));
        db::scan(conn, query, params_from_iter(range.parameters()), &mut |cells| {
            let cell = cells.len() - 1;
            if let Some(i) = find(cells.span(&(0..cell))) {
                found[i] = cells.value(cell) == rows.get(i).value;
            }
            left = left.saturating_sub(1);
            Ok(left > 0)
        })?;
        Ok(found)
    }
}

impl Target {
    /// The tables of cr-sqlite, if a cell that is written needs a clock row at version 0 to stay managed.
    pub fn kept_clocks(&self, change: &ChangeRow) -> Option<&CrTable> {
        self.layout.crsqlite().filter(|cr| cr.alter_stamps || change.null_clocks)
    }

    /// As [`Self::is_empty_value`], without a copy.
    pub fn is_empty_shipped(&self, value: ValueRef<'_>) -> bool {
        value == ValueRef::Null || self.default.as_ref().map(Datum::as_ref) == Some(value)
    }

    /// The columns of a packed key.
    fn packed_key_sql(&self) -> String {
        let rowid = (!self.table.scan.stable).then(|| self.table.scan.columns());
        list(rowid.into_iter().chain(self.table.keys()))
    }

    /// Writes the fed values. It compares the whole key, because a rowid may belong to another row by now.
    fn store_sql(
        &self,
        range: &Range,
        overwrite: bool,
        has_clocks: bool,
        filter: Filter,
    ) -> String {
        let key = self.packed_key_sql();
        let mut rows = vec![self.table.scan.within(range), format!("dotfill_has({key})")];
        // The clock row of any other cell may not have been lowered.
        rows.extend(has_clocks.then(|| self.is_unwritten(&self.column_sql())));
        let target = Self { overwrite, ..self.clone() };
        let value = format!("dotfill_value({key})");
        FillSql::new(&target, range).store(&value, &rows.join(" AND "), filter)
    }

    fn cells_sql(&self, range: &Range) -> String {
        self.table.select(&list([self.packed_key_sql(), self.column_sql()]), Pick::Range(range))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::derived::kind::column::plans::places;

    #[test]
    fn statements_of_ranges_seek() {
        for place in places() {
            let target = &place.target;
            db::feed::register(&place.conn).expect("the functions");
            let range = &Range::example(&target.table.scan, true);
            for flag in [false, true] {
                place.assert_seeks(&target.store_sql(range, flag, flag, Filter::ALL));
            }
            place.assert_seeks(&target.cells_sql(range));
            place.assert_takes_the_first(&target.cells_sql(range));
        }
    }
}
