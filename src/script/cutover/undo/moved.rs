//! Finds the parents to which a cut-over may have given each other's keys, and checks their children.
//!
//! The undo records match rows by key. After `SET id = id - 1`, a rollback therefore gives each id the values of the row that
//! had it before, and no foreign key action carries the children along. That is right only if all of those rows and their
//! children are restored, and if the application has added no reference since.

use std::collections::BTreeMap;

use rusqlite::Connection;

use super::cells::Updates;
use super::fingerprints::number;
use super::{WHAT, check_usable};
use crate::analyse::Verb;
use crate::cutover::analyse::plan::SMALL_ROWS_MAX;
use crate::cutover::state::{Pass, Undo};
use crate::cutover::tables::rows::RowBuffer;
use crate::db::foreign_keys::ForeignKey;
use crate::db::quote::{all, ident, list};
use crate::db::{self, DbError, Sql, Table};
use crate::job::error::Result;
use crate::runner::log::later::LaterUpdates;
use crate::statement::ledger::Ledger;

/// A table in which a row may have the key that another had before, and to which rows refer.
pub(crate) struct Moved {
    pub table: String,
    former: String,
    fingerprints: String,
    references: Vec<ForeignKey>,
}

impl Moved {
    /// Finds none once the undo log is complete.
    pub fn all(conn: &Connection, id: &str, ledger: &Ledger) -> Result<Vec<Self>> {
        let mut found = Vec::new();
        for pass in undo_of(ledger).iter().flat_map(|undo| &undo.passes) {
            let Some(former) = pass.former.clone().filter(|_| pass.sets_key) else { continue };
            check_usable(conn, id, ledger, pass)?;
            let references = references_to(conn, pass)?;
            if !references.is_empty() && pass.has_entries(conn)? {
                let (table, fingerprints) = (pass.shape.table.clone(), pass.fingerprints.clone());
                found.push(Self { table, former, fingerprints, references });
            }
        }
        Ok(found)
    }

    /// A table whose rollback would be refused even if the application has written nothing: it refers to itself, and
    /// another unique key keeps its rows from returning one by one.
    pub fn never_restored(conn: &Connection, ledger: &Ledger) -> Result<Option<String>, DbError> {
        let passes = undo_of(ledger).into_iter().flat_map(|undo| &undo.passes);
        for pass in passes.filter(|pass| pass.sets_key) {
            let name = &pass.shape.table;
            let unique = "SELECT 1 FROM pragma_index_list(?1) WHERE \"unique\" AND origin <> 'pk'";
            if conn.has(WHAT, unique, [name])?
                && references_to(conn, pass)?.iter().any(|key| key.child == *name)
                && super::why_lost(conn, ledger, pass)?.is_none()
                && pass.has_entries(conn)?
            {
                return Ok(Some(name.clone()));
            }
        }
        Ok(None)
    }

    /// Whether a table is this one, or refers to it.
    pub fn concerns(&self, table: &str) -> bool {
        let mut names = self.references.iter().map(|key| &key.child).chain([&self.table]);
        names.any(|name| name.eq_ignore_ascii_case(table))
    }

    /// A table whose references to this one are not those that the switch has left.
    pub fn changed_child(
        &self,
        conn: &Connection,
        ledger: &Ledger,
    ) -> Result<Option<&str>, DbError> {
        let Some(undo) = undo_of(ledger) else { return Ok(None) };
        for key in &self.references {
            let has_changed = match (covering(&undo.passes, key), undo.references.get(&name(key))) {
                (Some(pass), _) => self.has_changed_rows(conn, key, pass)?,
                (None, Some(stored)) => small_fingerprint(conn, key)? != Some(*stored),
                // The file has left these references alone, and so would a rollback in place.
                (None, None) => false,
            };
            if has_changed {
                return Ok(Some(&key.child));
            }
        }
        Ok(None)
    }

    /// Whether a row of `pass` that refers to a key in use both before and after the switch is new or changed.
    fn has_changed_rows(
        &self,
        conn: &Connection,
        key: &ForeignKey,
        pass: &Pass,
    ) -> Result<bool, DbError> {
        let read = |name: &String| Table::read_to_index(conn, name);
        let (parent, child) = (read(&self.table)?, read(&key.child)?);
        let (former, stored) = (read(&self.former)?, read(&self.fingerprints)?);
        let prints = read(&pass.fingerprints)?;
        let same = |(one, a): (&Table, &str), (other, b): (&Table, &str)| {
            let pairs = one.scan.terms.iter().zip(&other.scan.terms);
            all(pairs.map(|(x, y)| format!("{a}.{} = {b}.{}{}", x.sql, y.sql, y.collate)))
        };
        let names: Vec<&String> = pass.shape.guards.iter().chain(&pass.shape.columns).collect();
        let sql = format!(
            "SELECT f.{}, {} FROM {} AS c CROSS JOIN {} AS p ON {} CROSS JOIN {} AS old ON {} CROSS JOIN {} AS new ON {} \
             LEFT JOIN {} AS f ON {}",
            if pass.shape.verb == Verb::Update { "written" } else { "whole" },
            list(names.iter().map(|name| format!("c.{}", ident(name)))),
            child.sql(),
            parent.sql(),
            key.refers("c", "p"),
            former.sql(),
            same((&former, "old"), (&parent, "p")),
            stored.sql(),
            same((&stored, "new"), (&parent, "p")),
            prints.sql(),
            same((&prints, "f"), (&child, "c")),
        );
        let (mut is_same, mut values) = (true, Vec::new());
        db::each_row(conn, (WHAT, &sql), [], &mut |row| {
            values.clear();
            for at in 1..=names.len() {
                db::encode(row.get_ref(at)?, &mut values);
            }
            is_same = row.get::<_, Option<i64>>(0)? == Some(number(&values));
            Ok(is_same)
        })?;
        Ok(!is_same)
    }
}

impl Pass {
    pub(super) fn has_entries(&self, conn: &Connection) -> Result<bool, DbError> {
        let mut after = None;
        while let Some((block, through)) =
            self.next_block(conn, after, &LaterUpdates::default(), &Updates::default(), None)?
        {
            if !block.entries.is_empty() {
                return Ok(true);
            }
            after = Some(through);
        }
        Ok(false)
    }
}

/// The value of [`Undo::references`] at the switch.
pub(super) fn small_references(
    conn: &Connection,
    passes: &[Pass],
) -> Result<BTreeMap<String, i64>, DbError> {
    let mut found = BTreeMap::new();
    for pass in passes.iter().filter(|pass| pass.sets_key) {
        for key in references_to(conn, pass)?.iter().filter(|key| covering(passes, key).is_none()) {
            found.extend(small_fingerprint(conn, key)?.map(|print| (name(key), print)));
        }
    }
    Ok(found)
}

pub(super) fn undo_of(ledger: &Ledger) -> Option<&Undo> {
    ledger.cutover()?.undo.as_ref()
}

fn references_to(conn: &Connection, pass: &Pass) -> Result<Vec<ForeignKey>, DbError> {
    let (mut keys, table) =
        (ForeignKey::all(conn)?, Table::read_to_index(conn, &pass.shape.table)?);
    keys.retain(|key| {
        key.parent.eq_ignore_ascii_case(&table.name)
            && !key.child.starts_with("_dotfill")
            && key.columns.iter().all(|(_, parent)| table.column(parent).is_some())
    });
    Ok(keys)
}

/// A pass whose fingerprints include the columns of a reference.
fn covering<'p>(passes: &'p [Pass], key: &ForeignKey) -> Option<&'p Pass> {
    passes.iter().find(|Pass { shape, .. }| {
        let has = |column: &String| {
            shape.has_column(column)
                || shape.guards.iter().any(|guard| guard.eq_ignore_ascii_case(column))
        };
        shape.verb != Verb::Delete
            && shape.table.eq_ignore_ascii_case(&key.child)
            && key.columns.iter().all(|(child, _)| has(child))
    })
}

fn columns(key: &ForeignKey) -> String {
    list(key.columns.iter().map(|(child, _)| ident(child)))
}

fn name(key: &ForeignKey) -> String {
    format!("{}({})", ident(&key.child), columns(key))
}

/// The fingerprint of all values of a reference, if its table is small enough to be written in the switch.
fn small_fingerprint(conn: &Connection, key: &ForeignKey) -> Result<Option<i64>, DbError> {
    let (columns, child, mut rows) = (columns(key), ident(&key.child), RowBuffer::default());
    let sql = format!(
        "SELECT * FROM (SELECT {columns} FROM main.{child} LIMIT {SMALL_ROWS_MAX} + 1) ORDER BY {columns}"
    );
    rows.read(conn, &sql, [])?;
    let bytes: Vec<u8> = rows.iter().flatten().copied().collect();
    Ok((rows.len() as u64 <= SMALL_ROWS_MAX).then(|| number(&bytes)))
}
