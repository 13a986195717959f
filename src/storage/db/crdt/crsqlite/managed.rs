//! Statements on the clock rows of cells that dotfill manages, which have version 0.

use super::CrTable;
use crate::db::quote::text;

/// The columns that [`CrTable::add_managed`] names. All but the first two get 0.
pub const MANAGED_COLUMNS: [&str; 6] =
    ["key", "col_name", "col_version", "db_version", "site_id", "seq"];

impl CrTable {
    /// The statement that has the filled cells of some rows stay managed, whatever alters the table. `rows` is what
    /// follows `FROM`, up to a condition.
    pub fn keep_managed(&self, column: &str, key: &str, rows: &str) -> String {
        if self.alter_stamps {
            let insert = self.add_managed(column, key, rows);
            return format!("{insert} ON CONFLICT (key, col_name) DO UPDATE {}", self.lowering());
        }
        self.lower(column, key, rows)
    }

    /// The statement that sets the clock rows of some managed cells to version 0, if they have any.
    ///
    /// It also withdraws their records, by `db_version` 0. A record carries the cell's present
    /// value, so it could bring a stale derived value to a replica that has closed. The row's last
    /// record stays, because a replica that was offline learns from it that the row exists.
    pub fn lower(&self, column: &str, key: &str, rows: &str) -> String {
        format!(
            "UPDATE {} {} AND col_name = {} AND key IN (SELECT {key} FROM {rows})",
            self.clock,
            self.lowering(),
            text(column)
        )
    }

    fn lowering(&self) -> String {
        let clock = &self.clock;
        // 0.16 takes its next version from the highest one in the clock tables, which must not
        // fall.
        let least = if self.has_site_versions { "1" } else { &format!("{clock}.db_version") };
        format!(
            "SET col_version = 0, db_version = iif(EXISTS (SELECT 1 FROM {clock} AS other \
             WHERE other.key = {clock}.key AND other.col_name <> {clock}.col_name \
             AND other.db_version >= {least}), 0, db_version) \
             WHERE (col_version <> 0 OR db_version <> 0)"
        )
    }

    /// As [`Self::keep_managed`] where an alter stamps cells, but fails if one of them has a clock row.
    pub fn add_managed(&self, column: &str, key: &str, rows: &str) -> String {
        format!(
            "INSERT INTO {} ({}) SELECT {key}, {}, 0, 0, 0, 0 FROM {rows}",
            self.clock,
            MANAGED_COLUMNS.join(", "),
            text(column)
        )
    }

    /// The statements that give back what [`Self::keep_managed`] took, once the cells of some rows are empty again:
    /// clock rows without a record go, others are as their insert left them.
    pub fn give_back(&self, column: &str, key: &str, rows: &str) -> [String; 2] {
        let which = managed_rows_of(column, key, rows);
        let restore = format!("UPDATE {} SET col_version = 1 WHERE {which}", self.clock);
        [self.remove_managed(column, key, rows), restore]
    }

    /// The statement that deletes those clock rows of some cells that have neither a version nor a record.
    pub fn remove_managed(&self, column: &str, key: &str, rows: &str) -> String {
        let which = managed_rows_of(column, key, rows);
        format!("DELETE FROM {} WHERE db_version = 0 AND {which}", self.clock)
    }
}

/// The condition that a clock row has version 0, and belongs to `column` of one of the `rows`.
fn managed_rows_of(column: &str, key: &str, rows: &str) -> String {
    format!("col_name = {} AND col_version = 0 AND key IN (SELECT {key} FROM {rows})", text(column))
}
