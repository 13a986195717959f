//! The SQL over ranges of rows of a column: filled, read back, noted and emptied. Pure text; the query plan of each is
//! tested: none scans.

use super::Target;
use super::owner::Filter;
use crate::db::crdt::crsqlite::CrTable;
use crate::db::keys::{has_row_key, row_keys, side_keys};
use crate::db::quote::{ident, list, text};
use crate::db::{Pick, Range};
use crate::derived::kind::rows::Evaluate;
use crate::job::state::Strategy;

/// Builds the statements of one target over one range, whose bounds are their first parameters.
#[derive(Clone, Copy, Debug)]
pub struct FillSql<'a> {
    target: &'a Target,
    range: &'a Range,
}

impl<'a> FillSql<'a> {
    /// The statements for `target`.
    pub fn new(target: &'a Target, range: &'a Range) -> Self {
        Self { target, range }
    }

    fn within(&self) -> String {
        self.target.table.scan.within(self.range)
    }

    /// The condition that a row's cell is managed and still to be filled.
    pub(super) fn open_cell(&self, filter: Filter) -> String {
        let target = self.target;
        let empty = target.is_empty(&target.column_sql());
        let open = match &target.filter {
            _ if target.overwrite => target.differs_from(&target.derived()),
            Some(condition) => format!("{empty} AND (\n{condition}\n)"),
            None => empty,
        };
        open + &target.unclaimed(filter)
    }

    /// The value for a cell that is open.
    pub(super) fn value(&self) -> String {
        let target = self.target;
        if target.overwrite { target.derived() } else { format!("(\n{}\n)", target.value) }
    }

    fn unfilled(&self, filter: Filter) -> String {
        format!("{} AND {}", self.within(), self.open_cell(filter))
    }

    /// Fills the range.
    pub fn update(&self, filter: Filter) -> String {
        self.target.set(&self.value(), &self.unfilled(filter))
    }

    /// Writes the values of the range that readers have derived, while [`crate::db::feed`] holds them.
    pub fn update_fed(&self, filter: Filter) -> String {
        let key = self.target.table.scan.columns();
        let rows = format!("{} AND dotfill_has({key})", self.within());
        self.store(&format!("dotfill_value({key})"), &rows, filter)
    }

    /// Writes one derived value: parameters are the scan key, then the value.
    pub fn update_one(&self, filter: Filter) -> String {
        let scan = &self.target.table.scan;
        self.store(&format!("?{}", scan.terms.len() + 1), &scan.is_at(), filter)
    }

    pub(super) fn store(&self, value: &str, rows: &str, filter: Filter) -> String {
        let target = self.target;
        let (empty, differs) = (target.is_empty(&target.column_sql()), target.differs_from(value));
        let open = match &target.default {
            _ if target.overwrite => differs,
            Some(_) => format!("{empty} AND {differs}"),
            None => empty,
        };
        target.set(value, &format!("{rows} AND {open}{}", target.unclaimed(filter)))
    }

    /// Scan keys, sources and derived values of the rows of a range, in order: of those that are empty, unless others
    /// may be overwritten.
    pub fn select_derived(&self) -> String {
        let target = self.target;
        let empty = if target.overwrite {
            String::new()
        } else {
            format!(" AND {}", target.is_empty(&target.column_sql()))
        };
        let (scan, rows) = (&target.table.scan, target.table.rows(self.range));
        let columns = [scan.columns()].into_iter().chain(self.sources()).chain([target.derived()]);
        format!("SELECT {} FROM {rows}{empty} ORDER BY {}", list(columns), scan.order())
    }

    /// For each row of a range, in order: key columns, source columns if they are asked for, cell, and what it holds: NULL if
    /// that is the derived value; else 1 if the cell is managed and nobody has noted it, 2 if it is a user's or noted, 3
    /// if the table has refused the value, which is asked only if such values are known (`refused`).
    pub fn select_proof(&self, evaluate: Evaluate, (sources, refused): (bool, bool)) -> String {
        let mut columns = self.cell_columns(sources);
        columns.push(self.held(evaluate, refused));
        self.select_with_keys(columns)
    }

    /// The source columns if they are asked for, and the cell.
    pub(super) fn cell_columns(&self, sources: bool) -> Vec<String> {
        self.sources().filter(|_| sources).chain([self.target.column_sql()]).collect()
    }

    /// The key and `columns` of each row of the range, in order.
    pub(super) fn select_with_keys(&self, columns: Vec<String>) -> String {
        let table = &self.target.table;
        table.select(&list(row_keys(table).chain(columns)), Pick::Range(self.range))
    }

    /// The condition that a cell holds what it should. It is never NULL.
    pub(super) fn holds(&self, evaluate: Evaluate) -> String {
        let target = self.target;
        let differs = target.differs_from(&target.derived());
        let empty = target.is_empty(&target.column_sql());
        match evaluate {
            Evaluate::Nothing => "1".to_owned(),
            Evaluate::Failing => "0".to_owned(),
            Evaluate::All => format!("NOT ({differs})"),
            Evaluate::Empty => format!("CASE WHEN {empty} THEN NOT ({differs}) ELSE 1 END"),
        }
    }

    /// The last column of [`Self::select_proof`].
    pub(super) fn held(&self, evaluate: Evaluate, refused: bool) -> String {
        if evaluate == Evaluate::Nothing {
            return "NULL".to_owned();
        }
        let (target, holds) = (self.target, self.holds(evaluate));
        let empty = target.is_empty(&target.column_sql());
        let refused =
            if refused { format!(" WHEN {} THEN 3", self.is_refused()) } else { String::new() };
        let noted = target.strategy.writes_cells();
        let unclaimed = target.unclaimed(Filter { dirty: noted, user: noted });
        // A published cell is final: its source may have changed since.
        let open = if target.strategy == Strategy::Replicate { &empty } else { "1" };
        format!("CASE WHEN {holds} THEN NULL{refused} WHEN {open}{unclaimed} THEN 1 ELSE 2 END")
    }

    /// The source columns in the order of their names.
    fn sources(&self) -> impl Iterator<Item = String> {
        let mut names: Vec<&String> = self.target.sources.iter().collect();
        names.sort_unstable();
        names.into_iter().map(|name| ident(name))
    }

    /// How many rows a range holds, and how many cells that are not empty.
    pub fn count(&self) -> String {
        let column = self.target.column_sql();
        let value = match &self.target.default {
            Some(_) => format!("CASE WHEN {} THEN NULL ELSE 1 END", self.target.is_empty(&column)),
            None => column,
        };
        format!("SELECT count(*), count({value}) FROM {}", self.target.table.rows(self.range))
    }

    /// The condition that the value of a row was refused by the table.
    fn is_refused(&self) -> String {
        let refused = self.target.refused_table();
        let is_row = has_row_key(&refused, &self.target.table);
        format!("EXISTS (SELECT 1 FROM {refused} WHERE {is_row})")
    }

    /// Remembers that the table has refused the value of a row, whose scan key is the parameters.
    pub fn refuse(&self) -> String {
        let which = format!("{} AND NOT {}", self.target.table.scan.is_at(), self.is_refused());
        self.insert_keys("", &self.target.refused_table(), "", &which)
    }

    /// Notes the unverified rows of a range, so that the drain derives them.
    pub fn note_unverified(&self) -> String {
        let differs = self.target.differs_from(&self.target.derived());
        format!("{} AND {differs}", self.note_unclaimed())
    }

    /// Notes the rows of a range that are neither users' nor noted; evaluates nothing.
    pub fn note_unclaimed(&self) -> String {
        let target = self.target;
        let which = self.within() + &target.unclaimed(Filter::ALL);
        self.insert_keys("kind, ", &target.dirty_table(), "0, ", &which)
    }

    fn insert_keys(&self, column: &str, side: &str, value: &str, which: &str) -> String {
        let table = &self.target.table;
        let (sides, keys) = (list(side_keys(table)), list(row_keys(table)));
        let rows = table.sql();
        format!(
            "INSERT INTO {side} ({column}{sides}) SELECT {value}{keys} FROM {rows} WHERE {which}"
        )
    }

    /// Empties our cells of a range.
    pub fn clear(&self) -> String {
        let target = self.target;
        let column = target.column_sql();
        let is_cleared = match target.default {
            // A NULL in a managed cell was derived, since no other NULL is filled.
            Some(_) if !target.fill_null => target.holds_default(&column),
            _ => target.is_empty(&column),
        };
        let which =
            format!("{} AND NOT ({is_cleared}){}", self.within(), target.unclaimed(Filter::ALL));
        target.set(&target.emptied().unwrap_or(column), &which)
    }

    /// Has the cells of a range that were filled stay managed. One that looks unwritten does anyhow.
    pub fn keep_managed(&self, cr: &CrTable, filter: Filter) -> String {
        let key = cr.key_of_row(&self.target.table);
        cr.keep_managed(&self.target.column, &key, &self.filled_rows(filter))
    }

    /// Lowers the clock rows of the range's managed cells whose derived value is empty.
    pub(super) fn lower_empty(&self, cr: &CrTable, filter: Filter) -> String {
        let key = cr.key_of_row(&self.target.table);
        cr.lower(&self.target.column, &key, &self.empty_rows(filter))
    }

    /// Deletes the clock rows that a sampled pass has given to those cells.
    pub(super) fn remove_spare(&self, cr: &CrTable, filter: Filter) -> String {
        let key = cr.key_of_row(&self.target.table);
        cr.remove_managed(&self.target.column, &key, &self.empty_rows(filter))
    }

    fn empty_rows(&self, filter: Filter) -> String {
        let is_empty = format!(" AND {}", self.target.is_unwritten(&self.target.column_sql()));
        self.managed_rows(filter, &is_empty)
    }

    fn filled_rows(&self, filter: Filter) -> String {
        let held = format!(" AND NOT ({})", self.target.is_unwritten(&self.target.column_sql()));
        self.managed_rows(filter, &held)
    }

    /// Gives the clock rows of a range's managed cells back, which are empty again.
    pub fn give_back(&self, cr: &CrTable) -> [String; 2] {
        let rows = self.managed_rows(Filter::ALL, "");
        cr.give_back(&self.target.column, &cr.key_of_row(&self.target.table), &rows)
    }

    fn managed_rows(&self, filter: Filter, condition: &str) -> String {
        format!(
            "{}{condition}{}",
            self.target.table.rows(self.range),
            self.target.unclaimed(filter)
        )
    }

    /// Publishes the cells of a range that the fill is about to write. The parameters after the bounds are the
    /// `db_version` and the publisher's ordinal. `dotfill_seq` counts the records of a version
    /// ([`crate::db::crdt::crsqlite::register`]); a window function costs twice as much.
    pub fn publish(&self, cr: &CrTable, filter: Filter) -> String {
        let key = cr.key_of_row(&self.target.table);
        self.add_records(cr, &key, &self.unpublished_rows(filter))
            + " ON CONFLICT (key, col_name) DO UPDATE SET db_version = excluded.db_version, \
               site_id = excluded.site_id, seq = excluded.seq, ts = excluded.ts"
    }

    /// The quickest form of [`Self::publish`]. It stops at a cell that has a clock row, and stops at or omits a row
    /// without a key number. What it has written until then stays, which spares it a statement journal.
    pub(super) fn publish_new(&self, cr: &CrTable, filter: Filter) -> String {
        let (table, rows) = (&self.target.table, self.unpublished_rows(filter));
        or_fail(&match cr.keys_beside(table, self.range) {
            Some((keys, joined)) => {
                self.add_records(cr, "__crsql_key", &format!("{keys} {rows} AND {joined}"))
            }
            None => self.add_records(cr, &cr.key_of_row(table), &rows),
        })
    }

    fn unpublished_rows(&self, filter: Filter) -> String {
        let (table, value) = (self.target.table.sql(), self.target.derived());
        format!("{table} WHERE {} AND {value} IS NOT NULL", self.unfilled(filter))
    }

    fn add_records(&self, cr: &CrTable, key: &str, rows: &str) -> String {
        let next = self.range.next_parameter();
        format!(
            "INSERT INTO {} (key, col_name, col_version, db_version, site_id, seq, ts) \
             SELECT {key}, {}, 0, ?{next}, ?{}, dotfill_seq(?{next}), '0' FROM {rows}",
            cr.clock,
            text(&self.target.column),
            next + 1,
        )
    }
}

/// Lets an `INSERT` or `UPDATE` keep what it has written when it fails. It then needs no statement journal.
pub(super) fn or_fail(sql: &str) -> String {
    match sql.split_once(' ') {
        Some((verb @ ("INSERT" | "UPDATE"), rest)) => format!("{verb} OR FAIL {rest}"),
        _ => sql.to_owned(),
    }
}

#[cfg(test)]
mod tests;
