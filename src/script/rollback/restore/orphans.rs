//! Keeps a row out whose parent the application has deleted since a file began.
//!
//! `SQLite` cannot always enforce that: the log of a cut-over may restore children first, and any
//! log may have rows that were orphans before the file.

use std::collections::{HashMap, HashSet};

use rusqlite::Connection;

use super::Restorer;
use super::row::Row;
use crate::db::DbError;
use crate::db::foreign_keys::ForeignKey;
use crate::migration::script::Rename;
use crate::runner::log::block::{Block, Shape};
use crate::runner::log::orphans::{lacks_parent, parent_hash, read_missing_parents};
use crate::runner::log::schema_undo::Inverse;
use crate::statement::key::Key;
use crate::statement::ledger::Ledger;
use crate::text::name::SqlName;

/// The parents whose absence does not keep a child out, as their hashes.
#[derive(Debug)]
pub(super) struct AbsentParents {
    /// The foreign keys that were searched, each with the name that its parent had before the file.
    keys: Vec<(ForeignKey, String)>,
    missing_before: HashSet<u64>,
    /// Those that the log has yet to restore.
    returning: HashSet<u64>,
}

impl AbsentParents {
    fn read(conn: &Connection, ledger: &Ledger, keys: &[ForeignKey]) -> Result<Self, DbError> {
        let inverses = Inverse::all(conn, ledger)?;
        let renames: Vec<Rename> = inverses.iter().filter_map(|(_, one)| one.rename()).collect();
        let former_name = |table: &str| {
            let mut name = SqlName::from(table);
            for rename in &renames {
                rename.apply_to_table(&mut name);
            }
            name
        };
        let searched = keys.iter().filter(|key| {
            let child = former_name(&key.child);
            ledger.undo.missing_parents.keys().any(|table| table == child)
        });
        let mut parents = Self {
            keys: searched.map(|key| (key.clone(), former_name(&key.parent).into())).collect(),
            missing_before: read_missing_parents(conn, ledger)?,
            returning: HashSet::new(),
        };
        parents.find_returning(conn, ledger)?;
        Ok(parents)
    }

    fn find_returning(&mut self, conn: &Connection, ledger: &Ledger) -> Result<(), DbError> {
        let renames = ledger.list_renames(conn)?;
        let mut dependents: HashMap<u64, Vec<u64>> = HashMap::new();
        for id in 1..=ledger.last_record(conn)? {
            let Some(record) = ledger.record(conn, id)?.filter(|one| one.is_rows) else { continue };
            let Some(mut block) = record.data.as_deref().and_then(Block::decode) else { continue };
            for (_, rename) in renames.iter().filter(|(at, _)| *at > id) {
                block.rename(rename);
            }
            for entry in &block.entries[..block.entries.len().saturating_sub(record.undone)] {
                let shape = &block.shapes[entry.shape];
                let old = &block.old[entry.old.clone()];
                for own in self.hashes_as_parent(shape, old) {
                    self.returning.insert(own);
                    for (_, parent) in self.list_deleted(conn, shape, old)? {
                        dependents.entry(parent).or_default().push(own);
                    }
                }
            }
        }
        let mut gone: Vec<u64> =
            dependents.keys().copied().filter(|parent| !self.returning.contains(parent)).collect();
        while let Some(parent) = gone.pop() {
            self.returning.remove(&parent);
            gone.extend(dependents.remove(&parent).unwrap_or_default());
        }
        Ok(())
    }

    /// Notes that a row has its `old` values again. If it is missing later, the application has
    /// deleted it.
    pub fn note_restored(&mut self, shape: &Shape, old: &[u8]) {
        for own in self.hashes_as_parent(shape, old) {
            self.returning.remove(&own);
        }
    }

    fn hashes_as_parent(&self, shape: &Shape, old: &[u8]) -> Vec<u64> {
        let keys = self.keys.iter().filter(|(key, _)| key.parent == shape.table);
        let hashes = keys.filter_map(|(key, table)| {
            let values = shape.old_values(old, key.columns.iter().map(|(_, parent)| parent))?;
            Some(parent_hash(table, &values))
        });
        hashes.collect()
    }

    /// The parents of the old values that existed before the file, and do not exist now.
    fn list_deleted(
        &self,
        conn: &Connection,
        shape: &Shape,
        old: &[u8],
    ) -> Result<Vec<(&ForeignKey, u64)>, DbError> {
        let mut deleted = Vec::new();
        for (key, table) in
            self.keys.iter().filter(|(key, _)| key.child.as_str() == shape.table.as_str())
        {
            if let Some(values) = shape.old_values(old, key.columns.iter().map(|(child, _)| child))
                && lacks_parent(conn, key, &values)?
            {
                let parent = parent_hash(table, &values);
                deleted.extend((!self.missing_before.contains(&parent)).then_some((key, parent)));
            }
        }
        Ok(deleted)
    }
}

impl Restorer {
    /// Begins to keep orphans out, unless it has done so.
    pub fn find_absent_parents(
        &mut self,
        conn: &Connection,
        ledger: &Ledger,
    ) -> Result<(), DbError> {
        if self.absent_parents.is_none() && !ledger.undo.missing_parents.is_empty() {
            self.absent_parents = Some(AbsentParents::read(conn, ledger, &self.foreign_keys)?);
        }
        Ok(())
    }

    /// Whether undoing an entry would make the row at `key` refer to a parent that will not return.
    pub(super) fn would_be_orphan(
        &mut self,
        conn: &Connection,
        (shape, old): (&Shape, &[u8]),
        key: &Key,
    ) -> Result<bool, DbError> {
        let Some(parents) = &self.absent_parents else { return Ok(false) };
        let Some(statements) =
            self.statements.get(conn, &mut self.tables, &self.foreign_keys, shape)?
        else {
            return Ok(false);
        };
        let row = Row::new(conn, &statements, old, &self.foreign_keys);
        for (reference, parent) in parents.list_deleted(conn, shape, old)? {
            if !parents.returning.contains(&parent)
                && row.would_change(key, &reference.child_columns())?
            {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
