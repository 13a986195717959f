//! Keeps a row out whose parent the application has deleted since a file took effect at one moment.
//!
//! `SQLite` cannot enforce that: such a log does not always restore parents first, and may have rows
//! that were orphans before the file.

use std::collections::{HashMap, HashSet};

use rusqlite::Connection;

use super::Restorer;
use super::row::Row;
use crate::db::DbError;
use crate::db::foreign_keys::ForeignKey;
use crate::runner::log::block::{Block, Shape};
use crate::runner::log::orphans::{lacks_parent, parent_hash};
use crate::statement::key::Key;
use crate::statement::ledger::Ledger;

impl Restorer {
    /// Finds the parents that the log will restore, unless it has done so.
    pub fn find_returning_parents(
        &mut self,
        conn: &Connection,
        ledger: &Ledger,
    ) -> Result<(), DbError> {
        if self.returning_parents.is_some() || ledger.missing_parents.is_empty() {
            return Ok(());
        }
        let mut returning = HashSet::new();
        let mut dependents: HashMap<u64, Vec<u64>> = HashMap::new();
        for id in 1..=ledger.last_record(conn)? {
            let Some(record) = ledger.record(conn, id)?.filter(|one| one.is_rows) else { continue };
            let Some(block) = record.data.as_deref().and_then(Block::decode) else { continue };
            for entry in &block.entries[..block.entries.len().saturating_sub(record.undone)] {
                let shape = &block.shapes[entry.shape];
                let old = &block.old[entry.old.clone()];
                let keys = self.foreign_keys.iter();
                for key in keys.filter(|key| key.parent.eq_ignore_ascii_case(&shape.table)) {
                    let columns = key.columns.iter().map(|(_, parent)| parent);
                    let Some(values) = shape.old_values(old, columns) else { continue };
                    let own = parent_hash(key, &values);
                    returning.insert(own);
                    for (_, parent) in self.list_deleted_parents(conn, ledger, (shape, old))? {
                        dependents.entry(parent).or_default().push(own);
                    }
                }
            }
        }
        let mut gone: Vec<u64> =
            dependents.keys().copied().filter(|parent| !returning.contains(parent)).collect();
        while let Some(parent) = gone.pop() {
            returning.remove(&parent);
            gone.extend(dependents.remove(&parent).unwrap_or_default());
        }
        self.returning_parents = Some(returning);
        Ok(())
    }

    /// Whether undoing an entry would make the row at `key` refer to a parent that will not return.
    pub(super) fn would_be_orphan(
        &mut self,
        conn: &Connection,
        ledger: &Ledger,
        (shape, old): (&Shape, &[u8]),
        key: &Key,
    ) -> Result<bool, DbError> {
        let Some(returning) = &self.returning_parents else { return Ok(false) };
        let Some(statements) =
            self.statements.get(conn, &mut self.tables, &self.foreign_keys, shape)?
        else {
            return Ok(false);
        };
        let row = Row::new(conn, &statements, old, &self.foreign_keys);
        for (reference, parent) in self.list_deleted_parents(conn, ledger, (shape, old))? {
            let columns: Vec<_> =
                reference.columns.iter().map(|(child, _)| child.clone()).collect();
            if !returning.contains(&parent) && row.would_change(key, &columns)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The parents of the old values that existed before the file, and do not exist now.
    fn list_deleted_parents(
        &self,
        conn: &Connection,
        ledger: &Ledger,
        (shape, old): (&Shape, &[u8]),
    ) -> Result<Vec<(&ForeignKey, u64)>, DbError> {
        let mut deleted = Vec::new();
        let Some(missing) = ledger.missing_parents.get(&shape.table) else { return Ok(deleted) };
        for key in self.foreign_keys.iter().filter(|key| key.child == shape.table) {
            if let Some(values) = shape.old_values(old, key.columns.iter().map(|(child, _)| child))
                && lacks_parent(conn, key, &values)?
            {
                let parent = parent_hash(key, &values);
                deleted.extend((!missing.contains(&parent)).then_some((key, parent)));
            }
        }
        Ok(deleted)
    }
}
