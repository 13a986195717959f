//! Finds the former parents that will not be restored, before any of their children is.
//!
//! The log of a cut-over is ordered by table, and cannot always have parents first: a renumbered parent must lose its
//! children before its former row can have its unique values again. A child that is restored without its parent would be an
//! orphan, or belong to whichever row has taken the parent's key.
//!
//! A former parent is lost if its row has changed since, or if a row holds its key or one of its unique values and will
//! stay. A holder goes only if an entry can update it, or if entries remove it and all references to it.

use std::collections::{HashMap, HashSet};

use rusqlite::{Connection, params_from_iter};

use super::row::Row;
use super::statements::Statements;
use super::{Restorer, WHAT};
use crate::analyse::Verb;
use crate::db::foreign_keys::ForeignKey;
use crate::db::quote::ident;
use crate::db::{self, DbError, KeyKind, Sql, Table};
use crate::runner::log::block::{Block, Entry, Shape, Tables};
use crate::statement::key::Key;
use crate::statement::ledger::Ledger;

/// A parent, as [`ForeignKey::lost`] names it.
pub(super) type Parent = (String, String);

/// A row that is in the way of former parents.
#[derive(Default)]
struct Obstacle {
    parents: Vec<Parent>,
    /// The updated rows among those, which may be obstacles themselves.
    rows: Vec<Key>,
    /// What the file has done to it, if the row is still as the file left it.
    verb: Option<Verb>,
    /// The references to it that no entry removes.
    children: i64,
}

/// By table and key.
type Obstacles = HashMap<String, HashMap<Key, Obstacle>>;

/// The records of rows at the end of the log.
#[derive(Clone, Copy)]
struct Pending<'p> {
    conn: &'p Connection,
    ledger: &'p Ledger,
    foreign_keys: &'p [ForeignKey],
}

type Visit<'v> = &'v mut dyn FnMut(&Row<'_>, &Entry) -> Result<(), DbError>;

impl Restorer {
    /// Looks at the records up to the next change of the schema, unless it has done so.
    pub fn find_lost_parents(&mut self, conn: &Connection, ledger: &Ledger) -> Result<(), DbError> {
        if self.lost_parents.is_some() || !ledger.has_had_cut_over() || self.foreign_keys.is_empty()
        {
            return Ok(());
        }
        let pending = Pending { conn, ledger, foreign_keys: &self.foreign_keys };
        let (mut lost, mut obstacles) = (HashSet::new(), Obstacles::new());
        let has_key = |shape: &Shape| {
            pending
                .referring(&shape.table)
                .any(|key| key.columns.iter().all(|(_, parent)| shape.has_column(parent)))
        };
        pending.visit(&has_key, &mut |row, entry| {
            let is_deleted = row.shape.verb == Verb::Delete;
            let is_free = if is_deleted {
                row.table.key_kind == KeyKind::Rowid
                    || row.cells(&entry.key, &row.shape.columns)?.is_none()
            } else {
                row.is_unchanged(entry)? || row.is_restored(entry)?
            };
            if !is_free {
                lost.extend(row.former_parents(&entry.key, true)?);
                return Ok(());
            }
            let parents = row.former_parents(&entry.key, false)?;
            if !parents.is_empty() {
                for holder in
                    self.holders.find(conn, (row.table, row.shape), (&entry.key, row.old))?
                {
                    let rows = obstacles.entry(row.table.name.clone()).or_default();
                    let obstacle = rows.entry(holder.key).or_default();
                    obstacle.parents.extend_from_slice(&parents);
                    obstacle.rows.extend((!is_deleted).then(|| entry.key.clone()));
                }
            }
            Ok(())
        })?;
        if !obstacles.is_empty() {
            pending.note_verbs(&mut obstacles)?;
            pending.count_children(&mut obstacles)?;
        }
        lost.extend(obstacles.into_values().flat_map(blocked_parents));
        self.lost_parents = Some(lost);
        Ok(())
    }

    /// Whether an entry would make its row refer to one of those parents.
    pub(super) fn awaits_parent(
        &mut self,
        conn: &Connection,
        (shape, old): (&Shape, &[u8]),
        key: &Key,
    ) -> Result<bool, DbError> {
        let Some(lost) = self.lost_parents.as_ref().filter(|lost| !lost.is_empty()) else {
            return Ok(false);
        };
        let Some(statements) =
            self.statements.get(conn, &mut self.tables, &self.foreign_keys, shape)?
        else {
            return Ok(false);
        };
        let row = Row::new(conn, &statements, old, &self.foreign_keys);
        for reference in self.foreign_keys.iter().filter(|one| one.child == shape.table) {
            let columns = reference.child_columns();
            if shape
                .old_values(old, columns.iter())
                .is_some_and(|values| lost.contains(&super::lost_parent(reference, &values)))
                && row.would_change(key, &columns)?
            {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// The parents behind those obstacles of one table that stay, or that wait for one that stays.
fn blocked_parents(mut obstacles: HashMap<Key, Obstacle>) -> Vec<Parent> {
    let stays =
        |one: &Obstacle| one.verb.is_none_or(|verb| verb == Verb::Insert && one.children > 0);
    let mut staying: Vec<Obstacle> =
        obstacles.extract_if(|_, one| stays(one)).map(|(_, one)| one).collect();
    let mut parents = Vec::new();
    while let Some(one) = staying.pop() {
        parents.extend(one.parents);
        staying.extend(one.rows.iter().filter_map(|key| obstacles.remove(key)));
    }
    parents
}

impl Pending<'_> {
    fn referring(&self, table: &str) -> impl Iterator<Item = &ForeignKey> {
        self.foreign_keys.iter().filter(move |key| key.parent.eq_ignore_ascii_case(table))
    }

    /// Shows the entries of the wanted shapes.
    fn visit(&self, is_wanted: &dyn Fn(&Shape) -> bool, see: Visit<'_>) -> Result<(), DbError> {
        let (Self { conn, ledger, foreign_keys }, mut tables) = (*self, Tables::default());
        for id in (1..=ledger.last_record(conn)?).rev() {
            let Some(record) = ledger.record(conn, id)?.filter(|record| record.is_rows) else {
                break;
            };
            let Some(block) = record.data.as_deref().and_then(Block::decode) else { break };
            let entries = &block.entries[..block.entries.len().saturating_sub(record.undone)];
            for (number, shape) in block.shapes.iter().enumerate() {
                if shape.is_witness() || !is_wanted(shape) {
                    continue;
                }
                let Some(table) = tables.fitting(conn, shape)? else { continue };
                let statements = Statements::new(shape, table, foreign_keys);
                for entry in entries.iter().filter(|entry| entry.shape == number) {
                    let old = &block.old[entry.old.clone()];
                    see(&Row::new(conn, &statements, old, foreign_keys), entry)?;
                }
            }
        }
        Ok(())
    }

    fn note_verbs(&self, obstacles: &mut Obstacles) -> Result<(), DbError> {
        let tables: Vec<String> = obstacles.keys().cloned().collect();
        self.visit(
            &|shape| shape.verb != Verb::Delete && tables.contains(&shape.table),
            &mut |row, entry| {
                if let Some(one) =
                    obstacles.get_mut(&row.table.name).and_then(|rows| rows.get_mut(&entry.key))
                    && row.is_unchanged(entry)?
                {
                    one.verb = Some(row.shape.verb);
                }
                Ok(())
            },
        )
    }

    /// Counts all references to the inserted obstacles, and subtracts those that entries remove.
    fn count_children(&self, obstacles: &mut Obstacles) -> Result<(), DbError> {
        let has_inserted =
            |rows: &HashMap<Key, Obstacle>| rows.values().any(|one| one.verb == Some(Verb::Insert));
        for (name, rows) in obstacles.iter_mut().filter(|(_, rows)| has_inserted(rows)) {
            let parent = Table::read_to_index(self.conn, name)?;
            let width = parent.scan.terms.len();
            for reference in self.referring(name) {
                let join = format!(
                    "SELECT {} FROM {} AS c CROSS JOIN {} AS p WHERE {}",
                    parent.scan.qualified("p").columns(),
                    ident(&reference.child),
                    parent.sql(),
                    reference.refers("c", "p")
                );
                let mut add = |key: Key, count: i64| {
                    if let Some(one) = rows.get_mut(&key) {
                        one.children += count;
                    }
                };
                db::each_row(self.conn, (WHAT, &join), [], &mut |row| {
                    add(Key::in_row(row, 0..width), 1);
                    Ok(true)
                })?;
                let columns = reference.child_columns();
                self.visit(
                    &|shape| shape.verb != Verb::Delete && shape.table == reference.child,
                    &mut |row, entry| {
                        let removes = row.shape.verb == Verb::Insert
                            || row.would_change(&entry.key, &columns)?;
                        if removes && row.is_unchanged(entry)? {
                            let sql =
                                format!("{join} AND {}", row.table.scan.qualified("c").is_at());
                            let key = params_from_iter(entry.key.position().0);
                            let found = self
                                .conn
                                .first(WHAT, &sql, key, |row| Ok(Key::in_row(row, 0..width)))?;
                            if let Some(key) = found {
                                add(key, -1);
                            }
                        }
                        Ok(())
                    },
                )?;
            }
        }
        Ok(())
    }
}

impl Row<'_> {
    /// The parents that exist again only if this entry, whose row is at `key`, is undone. With `doubts_ids`, an updated row
    /// whose entry includes its id counts too: the file may have given that id to another row.
    pub(super) fn former_parents(
        &self,
        key: &Key,
        doubts_ids: bool,
    ) -> Result<Vec<Parent>, DbError> {
        let mut parents = Vec::new();
        for reference in self
            .foreign_keys
            .iter()
            .filter(|one| one.parent.eq_ignore_ascii_case(&self.shape.table))
        {
            let columns: Vec<String> =
                reference.columns.iter().map(|(_, parent)| parent.clone()).collect();
            let is_id = self.table.key_kind == KeyKind::Integer
                && matches!(&columns[..], [column] if column.eq_ignore_ascii_case(&self.table.key[0].name));
            if let Some(values) = self.shape.old_values(self.old, columns.iter())
                && (doubts_ids && is_id || self.would_change(key, &columns)?)
            {
                parents.push(super::lost_parent(reference, &values));
            }
        }
        Ok(parents)
    }
}
