//! Rows of a replicated table of which only a part has arrived.
//!
//! If a row's update is merged before its insert, its other cells hold their defaults and have no
//! clock rows. An expression may fail on those. Such a row stays dirty until the rest arrives.

use rusqlite::{Connection, params_from_iter};

use super::Target;
use crate::db::keys::{row_keys, side_keys};
use crate::db::quote::{list, text};
use crate::db::{DbError, Position, Sql};

/// How a row came to be derived.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Found {
    /// It was written or merged while the migration was open.
    Dirty,
    /// The fill has reached it. An old row also lacks the clock rows of columns that were added
    /// later, so it counts as whole if its first column has the record of its insert.
    InFill,
}

impl Target {
    /// Marks a row whose value has failed as dirty, if another replica has yet to send one of its
    /// sources. Returns whether it has.
    pub(super) fn postpone_if_incomplete(
        &self,
        conn: &Connection,
        at: &Position,
        found: Found,
    ) -> Result<bool, DbError> {
        // A failure that has ended the transaction leaves nothing to add a mark to.
        let Some(cr) = self.layout.crsqlite().filter(|_| !conn.is_autocommit()) else {
            return Ok(false);
        };
        let table = &self.table;
        let cells = || table.stored_columns().filter(|column| column.key_position == 0);
        let sources =
            || cells().filter(|column| self.sources.iter().any(|name| name == column.name));
        let first = cells().next().filter(|_| found == Found::InFill);

        let clocks = format!("FROM {} WHERE key = {}", cr.clock, cr.key_of_row(table));
        let is_incomplete = format!(
            "(SELECT total(col_name IN ({})) < {} AND total(site_id > 0) \
             AND NOT total(col_name IN ({}) AND col_version = 1) {clocks})",
            list(sources().map(|column| text(&column.name))),
            sources().count(),
            list(first.map(|column| text(&column.name))),
        );
        let sql = format!(
            "INSERT INTO {} (kind, {}) SELECT 0, {} FROM {} WHERE {} AND {is_incomplete}",
            self.dirty_table(),
            list(side_keys(table)),
            list(row_keys(table)),
            table.sql(),
            table.scan.is_at()
        );
        Ok(conn.run("mark an incomplete row", &sql, params_from_iter(&at.0))? > 0)
    }
}
