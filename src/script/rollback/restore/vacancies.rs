//! Undoes an insert that rows refer to, if the row that had its key before returns.
//!
//! `REPLACE` leaves the children of a parent in place unless a foreign key action removes them. The inserted parent is
//! deleted without such actions, and its key is vacant until the former row is back. The caller must not commit before.

use rusqlite::Connection;

use super::row::Row;
use super::{Restored, Restorer, lost_parent};
use crate::analyse::Verb;
use crate::connection::set_foreign_keys;
use crate::db::foreign_keys::ForeignKey;
use crate::db::{Datum, DbError, Position};
use crate::runner::log::block::{Block, Entry, Shape};
use crate::runner::log::orphans::lacks_parent;
use crate::statement::key::values;
use crate::statement::ledger::Ledger;
use crate::text::name::SqlName;

/// A key that rows refer to, and whose row a rollback has deleted.
pub(in crate::rollback) struct Vacancy {
    /// The place of the insert in its block.
    pub at: usize,
    key: ForeignKey,
    values: Position,
}

impl Vacancy {
    pub fn is_filled(&self, conn: &Connection) -> Result<bool, DbError> {
        Ok(!lacks_parent(conn, &self.key, &self.values)?)
    }

    /// Whether a deleted row of `block` has this key, and either the insert has replaced that row, or a row that was
    /// restored before refers to it. Otherwise the children belong to a new row that only reuses the key.
    fn is_awaited(&self, block: &Block) -> bool {
        let name = lost_parent(&self.key, &self.values).1;
        let has_values = |entry: &Entry, table: &str, columns: &[SqlName]| {
            let (shape, old) = (&block.shapes[entry.shape], &block.old[entry.old.clone()]);
            shape.table == table
                && shape
                    .old_values(old, columns.iter())
                    .is_some_and(|old| lost_parent(&self.key, &old).1.eq_ignore_ascii_case(&name))
        };
        let (children, parents): (Vec<_>, Vec<_>) = self.key.columns.iter().cloned().unzip();
        let (earlier, later) = block.entries.split_at(self.at);
        let former = earlier.iter().rfind(|entry| {
            block.shapes[entry.shape].verb == Verb::Delete
                && has_values(entry, &self.key.parent, &parents)
        });
        former.is_some_and(|former| {
            later[0].replaced.contains(&former.key)
                || later.iter().any(|entry| has_values(entry, &self.key.child, &children))
        })
    }
}

impl Restorer {
    /// Whether `shape` inserts parents, and its statement can also delete rows of that table.
    pub fn may_replace_parents(&self, block: &Block, shape: &Shape) -> bool {
        shape.verb == Verb::Insert
            && block.shapes.iter().any(|other| other.is_replaced_by(shape))
            && self.foreign_keys.iter().any(|key| key.parent == shape.table)
    }

    /// Undoes the insert `at`, which waits for its children, if earlier entries restore all keys that those refer to.
    /// Returns these keys, or none if the row stays. Afterwards foreign keys are on if the caller `enforces` them.
    pub fn vacate(
        &mut self,
        (conn, ledger): (&Connection, &Ledger),
        (block, at): (&Block, usize),
        enforces: bool,
    ) -> Result<Vec<Vacancy>, DbError> {
        let entry = &block.entries[at];
        let Some(statements) = self.statements_for(conn, &block.shapes[entry.shape])? else {
            return Ok(Vec::new());
        };
        let row = Row::new(conn, &statements, &[], &[]);
        let found = self.locate(ledger, &row, (block, entry))?;
        let mut vacancies = Vec::new();
        for key in row.list_references(&found.key)? {
            let columns = key.parent_columns();
            let cells = row.cells(&found.key, &columns)?.unwrap_or_default();
            let values = Position(values(&cells).map(Datum::from).collect());
            vacancies.push(Vacancy { at, key: key.clone(), values });
        }
        if vacancies.is_empty() || !vacancies.iter().all(|one| one.is_awaited(block)) {
            return Ok(Vec::new());
        }

        set_foreign_keys(conn, false)?;
        let deleted = super::cycles::refused_as_none(conn, row.delete(&found.key));
        set_foreign_keys(conn, enforces)?;
        Ok(if deleted? == Some(Restored::Yes) { vacancies } else { Vec::new() })
    }
}
