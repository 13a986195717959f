//! Restores deleted rows that refer to each other, so that none of them can return first.
//!
//! They are inserted together without enforced foreign keys, in a savepoint that is released only if each of them has
//! all its parents afterwards.

use std::collections::{BTreeSet, HashMap};

use rusqlite::Connection;

use super::{LOST_PARENT, Parent, Restored, Restorer, Stay, WHAT, lost_parent};
use crate::analyse::Verb;
use crate::connection::set_foreign_keys;
use crate::db::foreign_keys::ForeignKey;
use crate::db::schema::Objects;
use crate::db::{DbError, Doing};
use crate::runner::log::block::{Block, Entry};
use crate::runner::log::orphans::lacks_parent;
use crate::statement::ledger::Ledger;

/// How often the rows are inserted, each time without those that have failed and those that need them.
const ROUNDS_MAX: u32 = 8;

const UNDO: &str = "ROLLBACK TO mutual; RELEASE mutual";

/// The tables whose foreign keys `SQLite` may check only at the commit.
pub(super) fn list_deferring(conn: &Connection) -> Result<Vec<String>, DbError> {
    let mut tables = Objects::tables(conn).all()?;
    tables.retain(|table| table.definition().to_ascii_lowercase().contains("deferred"));
    Ok(tables.into_iter().map(|table| table.name.into()).collect())
}

impl Restorer {
    /// As [`Self::restore`], while foreign keys are enforced. A deleted row also waits for the parent of a deferred one.
    pub fn restore_child(
        &mut self,
        conn: &Connection,
        ledger: &Ledger,
        block: &Block,
        entry: &Entry,
    ) -> Result<Restored, DbError> {
        let shape = &block.shapes[entry.shape];
        let defers = shape.verb == Verb::Delete
            && self.deferring.iter().any(|name| name == shape.table.as_str());
        if !defers || self.list_missing_parents(conn, block, entry)?.is_empty() {
            return self.restore(conn, ledger, block, entry);
        }
        // If its key is taken, its children must learn that now.
        conn.execute_batch("SAVEPOINT mutual").doing(WHAT)?;
        let tried = self.restore(conn, ledger, block, entry)?;
        conn.execute_batch(UNDO).doing(WHAT)?;
        let waits = || Restored::NotYet(Stay::Overtaken(LOST_PARENT.to_owned()));
        Ok(if tried == Restored::Yes { waits() } else { tried })
    }

    /// Restores those of the deleted rows at `places` that lack no other parents than each other, and returns their
    /// places. Foreign keys are enforced before and afterwards.
    pub fn restore_together(
        &mut self,
        conn: &Connection,
        ledger: &Ledger,
        block: &Block,
        mut places: BTreeSet<usize>,
    ) -> Result<BTreeSet<usize>, DbError> {
        let mut children: HashMap<Parent, Vec<usize>> = HashMap::new();
        for at in &places {
            let entry = &block.entries[*at];
            for parent in self.list_missing_parents(conn, block, entry)? {
                children.entry(parent).or_default().push(*at);
            }
        }
        let mut lacking = children.clone();
        for parent in places.iter().flat_map(|at| self.list_keys(block, &block.entries[*at])) {
            lacking.remove(&parent);
        }
        let mut failed: Vec<usize> = lacking.into_values().flatten().collect();
        for _ in 0..ROUNDS_MAX {
            while let Some(at) = failed.pop() {
                if places.remove(&at) {
                    let keys = self.list_keys(block, &block.entries[at]);
                    failed.extend(keys.iter().filter_map(|key| children.remove(key)).flatten());
                }
            }
            if places.is_empty() {
                break;
            }
            failed = self.insert_all(conn, ledger, block, &places)?;
            if failed.is_empty() {
                return Ok(places);
            }
        }
        Ok(BTreeSet::new())
    }

    /// Inserts all rows at `places`, or none. Returns those that have failed.
    fn insert_all(
        &mut self,
        conn: &Connection,
        ledger: &Ledger,
        block: &Block,
        places: &BTreeSet<usize>,
    ) -> Result<Vec<usize>, DbError> {
        set_foreign_keys(conn, false)?;
        conn.execute_batch("SAVEPOINT mutual").doing(WHAT)?;
        let mut failed = Vec::new();
        for at in places.iter().rev() {
            if self.restore(conn, ledger, block, &block.entries[*at])? != Restored::Yes {
                failed.push(*at);
            }
        }
        for at in places {
            if !self.list_missing_parents(conn, block, &block.entries[*at])?.is_empty() {
                failed.push(*at);
            }
        }
        conn.execute_batch(if failed.is_empty() { "RELEASE mutual" } else { UNDO }).doing(WHAT)?;
        set_foreign_keys(conn, true)?;
        Ok(failed)
    }

    /// The parents of a deleted row that do not exist.
    fn list_missing_parents(
        &self,
        conn: &Connection,
        block: &Block,
        entry: &Entry,
    ) -> Result<Vec<Parent>, DbError> {
        let (shape, old) = (&block.shapes[entry.shape], &block.old[entry.old.clone()]);
        let mut missing = Vec::new();
        for key in self.foreign_keys.iter().filter(|key| key.child.as_str() == shape.table.as_str())
        {
            if let Some(values) = shape.old_values(old, key.columns.iter().map(|(child, _)| child))
                && lacks_parent(conn, key, &values)?
            {
                missing.push(lost_parent(key, &values));
            }
        }
        Ok(missing)
    }

    /// The names under which children refer to a deleted row.
    pub(super) fn list_keys(&self, block: &Block, entry: &Entry) -> Vec<Parent> {
        let (shape, old) = (&block.shapes[entry.shape], &block.old[entry.old.clone()]);
        let name = |key: &ForeignKey| {
            let values = shape.old_values(old, key.columns.iter().map(|(_, parent)| parent))?;
            Some(lost_parent(key, &values))
        };
        let keys = self.foreign_keys.iter();
        keys.filter(|key| key.parent == shape.table).filter_map(name).collect()
    }
}
