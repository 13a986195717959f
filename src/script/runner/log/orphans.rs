//! Tells the rows that had no parent before a statement from those whose parent the application has deleted since.
//!
//! A rollback restores the first kind, and leaves the second. It enforces foreign keys only for the statements of which
//! verification has found that all old values had their parents. A file also looks for the missing
//! parents before it takes effect, unless it runs in place on a large table.

use std::collections::{BTreeSet, HashSet};

use rusqlite::{Connection, params_from_iter};

use super::block::Block;
use crate::analyse::Verb;
use crate::analyse::rehearse::Step;
use crate::db::foreign_keys::ForeignKey;
use crate::db::quote::{all, ident, list};
use crate::db::{self, Datum, DbError, Position, Sql};
use crate::job::error::Result;
use crate::migration::script::{Ddl, Rename};
use crate::runner::Runner;
use crate::runner::reading::Reading;
use crate::statement::ledger::Ledger;
use crate::statement::ledger::forms::MissingParents;
use crate::statement::ledger::note::Note;
use crate::text::name::SqlName;

/// The most missing parents of one foreign key that are stored. With more, a rollback only warns of
/// orphans.
const MISSING_MAX: usize = 1_000_000;
/// Of one table, the ledger itself stores at most so many, because many transactions save it. The others are in notes.
pub(crate) const MISSING_IN_LEDGER_MAX: usize = 1000;
/// A file that runs in place searches no larger table: it may need only a few of its rows.
const IN_PLACE_ROWS_MAX: u64 = 250_000;

const WHAT: &str = "look for orphans";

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

/// The key of a parent as text. A child may hold a number as a text, so it has no quotes.
pub(crate) fn parent_key_text(values: &Position) -> String {
    values.to_string().replace('\'', "")
}

/// Identifies the row of `table` with these `values`. Ledgers store the result.
pub(crate) fn parent_hash(table: &str, values: &Position) -> u64 {
    let table = table.to_ascii_lowercase().replace('\'', "");
    xxhash_rust::xxh3::xxh3_64(format!("{table} {}", parent_key_text(values)).as_bytes())
}

/// Before `steps` take effect: records the parents that are missing already.
pub(crate) fn note_missing_parents(
    runner: &mut Runner<'_, '_>,
    steps: &[Step],
    is_in_place: bool,
) -> Result<()> {
    if is_in_place && !steps.iter().all(|step| step.statement.foreign_keys) {
        return Ok(());
    }
    let mut keys = Vec::new();
    for key in list_keys_to_search(runner.job.conn(), &runner.ledger, steps)? {
        let sql = format!("SELECT 1 FROM {} LIMIT 1 OFFSET {IN_PLACE_ROWS_MAX}", ident(&key.child));
        if !is_in_place || !runner.job.conn().has(WHAT, &sql, [])? {
            keys.push(key);
        }
    }
    if keys.is_empty() {
        return Ok(());
    }
    let search = |conn: &Connection| Ok(find_missing_parents(conn, &keys)?);
    let mut found = Reading::new(runner).long_snapshot(runner, search)?;
    for (table, missing) in found.iter_mut().filter(|(_, all)| all.len() > MISSING_IN_LEDGER_MAX) {
        let hashes = Vec::from_iter(std::mem::take(missing));
        for (number, part) in hashes.chunks(10 * MISSING_IN_LEDGER_MAX).enumerate() {
            let key = format!("{table} {number}");
            let hashes = serde_json::to_string(part).unwrap_or_default();
            runner.commit(None, |conn, ledger| {
                Ok(ledger.write_note(conn, Note::MissingParents, ("", &key), &hashes)?)
            })?;
        }
    }
    runner.ledger.undo.missing_parents.extend(found);
    Ok(())
}

/// The hashes of all parents that were missing before the file.
pub(crate) fn read_missing_parents(
    conn: &Connection,
    ledger: &Ledger,
) -> Result<HashSet<u64>, DbError> {
    let parts: Vec<Vec<u64>> =
        ledger.list_notes(conn, (Note::MissingParents, ""), -1, |row| db::json_column(row, 1))?;
    Ok(parts
        .iter()
        .flatten()
        .chain(ledger.undo.missing_parents.values().flatten())
        .copied()
        .collect())
}

/// Deletes those hashes, once no rollback needs them.
pub(crate) fn forget_missing_parents(
    conn: &Connection,
    ledger: &mut Ledger,
) -> Result<(), DbError> {
    if !std::mem::take(&mut ledger.undo.missing_parents).is_empty() {
        ledger.forget_notes(conn, &[Note::MissingParents], None)?;
    }
    Ok(())
}

/// The foreign keys of the tables whose references the rollback of `steps` restores, unless they
/// were searched. It omits a table if the undo log may have references that the table has not now.
pub(crate) fn list_keys_to_search(
    conn: &Connection,
    ledger: &Ledger,
    steps: &[Step],
) -> Result<Vec<ForeignKey>, DbError> {
    // References need not follow such a table.
    let renames_as_legacy = steps.iter().any(|step| {
        step.statement.legacy_alter_table && matches!(step.ddl(), Some(Ddl::RenameTable { .. }))
    });
    let has_begun = !ledger.done.is_empty() || ledger.current().is_some();
    if renames_as_legacy || has_begun || steps.iter().all(|step| step.ddl().is_some()) {
        return Ok(Vec::new());
    }
    let keys = if steps.iter().any(|step| step.ddl().and_then(Ddl::reverse_rename).is_some()) {
        ForeignKey::all(conn)?
    } else {
        let written: std::collections::BTreeSet<_> =
            steps.iter().flat_map(Step::written_tables).collect();
        let keys = written.into_iter().map(|table| ForeignKey::of_child(conn, Some(table)));
        keys.collect::<Result<Vec<_>, _>>()?.concat()
    };
    let needs_search = |table: &SqlName| {
        let own = keys.iter().filter(|key| key.child == *table);
        let mut columns: Vec<String> = own.flat_map(ForeignKey::child_columns).collect();
        let mut name = table.clone();
        let mut is_restored = false;
        let mut may_dangle = false;
        for step in steps {
            if let Some(Rename { table, from, to }) = step.ddl().and_then(Ddl::reverse_rename) {
                let rename = Rename { table, from: to, to: from };
                for column in &mut columns {
                    rename.apply_to_column(&name, column);
                }
                rename.apply_to_table(&mut name);
            }
            for (_, writes) in step.writes().filter(|(written, _)| **written == name.as_str()) {
                let sets = columns.iter().any(|column| writes.updates.contains(column));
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
        is_restored && !ledger.undo.missing_parents.contains_key(table.as_str())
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
            let hash =
                |row: &rusqlite::Row<'_>| Ok(parent_hash(&key.parent, &Position(db::cells(row)?)));
            match conn.all(WHAT, &sql, [], hash) {
                Ok(hashes) if hashes.len() <= MISSING_MAX => missing.extend(hashes),
                Err(error) if !error.is_statement_error() => return Err(error),
                _ => continue 'tables,
            }
        }
        found.insert(keys[0].child.to_string(), missing);
    }
    Ok(found)
}

impl Block {
    /// Whether an old value may refer to a row that does not exist, and that the same statement cannot have removed.
    pub fn may_have_orphan(&self, conn: &Connection, keys: &[ForeignKey]) -> Result<bool, DbError> {
        for (number, shape) in self.shapes.iter().enumerate() {
            for key in keys.iter().filter(|key| key.child.as_str() == shape.table.as_str()) {
                let children = || key.columns.iter().map(|(child, _)| child);
                let is_cause = |other: &super::block::Shape| {
                    other.verb == Verb::Delete && other.table == key.parent
                };
                if !children().any(|name| shape.has_column(name)) {
                    continue;
                }
                if key.parent == key.child {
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
