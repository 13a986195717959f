//! Tells the rows that had no parent before a statement from those whose parent the application has deleted since.
//!
//! A rollback restores the first kind, and leaves the second. It enforces foreign keys only for the statements of which
//! verification has found that all old values had their parents. A file that takes effect at one moment looks for the
//! missing parents before it does.

use std::collections::BTreeSet;

use rusqlite::{Connection, params_from_iter};

use super::block::Block;
use crate::db::foreign_keys::ForeignKey;
use crate::db::quote::{all, ident, list};
use crate::db::{self, Datum, DbError, Position, Sql};
use crate::migration::script::Ddl;
use crate::statement::analyse::Verb;
use crate::statement::analyse::rehearse::Step;
use crate::statement::ledger::Ledger;
use crate::statement::ledger::forms::MissingParents;

/// The most missing parents of one foreign key that a ledger stores. With more, a rollback only warns of orphans.
const MISSING_MAX: usize = 1000;

/// Whether a child with these `values` has no parent, or `SQLite` cannot look for one.
pub(crate) fn lacks_parent(
    conn: &Connection,
    key: &ForeignKey,
    values: &Position,
) -> Result<bool, DbError> {
    if values.0.contains(&Datum::Null) {
        return Ok(false);
    }
    let equal = key.columns.iter().map(|(_, parent)| format!("{} = ?", ident(parent)));
    let sql = format!("SELECT 1 FROM {} WHERE {}", ident(&key.parent), all(equal));
    match conn.has("look for a parent", &sql, params_from_iter(&values.0)) {
        Err(error) if error.is_statement_error() => Ok(true),
        found => Ok(!found?),
    }
}

/// Identifies the parent with these `values`. Ledgers store the result.
pub(crate) fn parent_hash(key: &ForeignKey, values: &Position) -> u64 {
    // A child may hold a number as a text.
    let name = format!("{} {values}", key.parent.to_ascii_lowercase()).replace('\'', "");
    xxhash_rust::xxh3::xxh3_64(name.as_bytes())
}

/// The foreign keys of the tables whose references the rollback of `steps` restores, unless they
/// were searched. It omits a table if the undo log may have references that the table has not now.
pub(crate) fn list_keys_to_search(
    conn: &Connection,
    ledger: &Ledger,
    steps: &[Step],
) -> Result<Vec<ForeignKey>, DbError> {
    let renames = steps.iter().any(|step| matches!(step.ddl(), Some(Ddl::RenameTable { .. })));
    if renames || !ledger.done.is_empty() || steps.iter().all(|step| step.ddl().is_some()) {
        return Ok(Vec::new());
    }
    let keys = ForeignKey::all(conn)?;
    let needs_search = |table: &String| {
        let columns = || keys.iter().filter(|key| key.child == *table).flat_map(|key| &key.columns);
        let mut is_restored = false;
        let mut may_dangle = false;
        for step in steps {
            for (_, writes) in step.writes().filter(|(name, _)| *name == table) {
                let sets = columns().any(|(child, _)| writes.updates.contains(child));
                let removes =
                    sets || writes.deletes || writes.inserts && step.sql.has_any("replace");
                if removes && may_dangle {
                    return false;
                }
                let enforces = step.statement.foreign_keys && !step.prefers_one_transaction;
                may_dangle |= (sets || writes.inserts) && !enforces;
                is_restored |= removes;
            }
        }
        is_restored && !ledger.missing_parents.contains_key(table)
    };
    Ok(keys.iter().filter(|key| needs_search(&key.child)).cloned().collect())
}

/// Reads the child tables of `keys`, which are ordered by table.
pub(crate) fn find_missing_parents(
    conn: &Connection,
    keys: &[ForeignKey],
) -> Result<MissingParents, DbError> {
    let mut found = MissingParents::new();
    'tables: for keys in keys.chunk_by(|one, next| one.child == next.child) {
        let mut missing = BTreeSet::new();
        for key in keys {
            let cells = || key.columns.iter().map(|(child, _)| format!("c.{}", ident(child)));
            let sql = format!(
                "SELECT DISTINCT {} FROM {} AS c WHERE {} \
                 AND NOT EXISTS (SELECT 1 FROM {} AS p WHERE {}) LIMIT {MISSING_MAX} + 1",
                list(cells().map(|cell| cell + " COLLATE BINARY")),
                ident(&key.child),
                all(cells().map(|cell| cell + " NOT NULL")),
                ident(&key.parent),
                key.refers("+c", "p"),
            );
            match conn.all("look for orphans", &sql, [], db::cells) {
                Ok(rows) if rows.len() <= MISSING_MAX => {
                    missing.extend(rows.into_iter().map(|row| parent_hash(key, &Position(row))));
                }
                Err(error) if !error.is_statement_error() => return Err(error),
                _ => continue 'tables,
            }
        }
        found.insert(keys[0].child.clone(), missing);
    }
    Ok(found)
}

impl Block {
    /// Whether an old value may refer to a row that does not exist, and that the same statement cannot have removed.
    pub fn may_have_orphan(&self, conn: &Connection, keys: &[ForeignKey]) -> Result<bool, DbError> {
        for (number, shape) in self.shapes.iter().enumerate() {
            for key in keys.iter().filter(|key| key.child == shape.table) {
                let children = || key.columns.iter().map(|(child, _)| child);
                let is_cause = |other: &super::block::Shape| {
                    other.verb == Verb::Delete && other.table.eq_ignore_ascii_case(&key.parent)
                };
                if !children().any(|name| shape.has_column(name)) {
                    continue;
                }
                if key.parent.eq_ignore_ascii_case(&key.child) {
                    return Ok(true);
                }
                if self.shapes.iter().any(is_cause) {
                    continue;
                }
                let mut last = None;
                for entry in self.entries.iter().filter(|entry| entry.shape == number) {
                    let Some(old) = shape.old_values(&self.old[entry.old.clone()], children())
                    else {
                        return Ok(true);
                    };
                    if last.as_ref() != Some(&old) && lacks_parent(conn, key, &old)? {
                        return Ok(true);
                    }
                    last = Some(old);
                }
            }
        }
        Ok(false)
    }
}
