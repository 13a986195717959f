//! Undoes one entry of a block, unless the application has written its row since.

use rusqlite::{Connection, params_from_iter};

use super::block::{Block, Entry, Shape, Tables, fingerprint, read_rows};
use crate::db::foreign_keys::ForeignKey;
use crate::db::keys::parameters;
use crate::db::quote::{all, ident, list};
use crate::db::{self, Datum, DbError, Doing, KeyKind, Position, Sql, Table};
use crate::script::analyse::Verb;
use crate::script::conflicts::left::LeftRow;
use crate::script::in_place::proposal::{Key, bind, values};
use crate::script::ledger::Ledger;

/// The position under which the list of left rows has those of a rollback, and the parents that were not restored.
pub(crate) const ROLLBACK: i64 = -1;
const LOST_PARENTS: i64 = -2;

const WHAT: &str = "restore a row";

/// What became of an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Restored {
    Yes,
    /// It stays as it is, for this reason.
    No(String),
    /// A constraint or a child is in its way, which undoing another entry may remove.
    NotYet(String),
}

/// Undoes entries.
#[derive(Debug)]
pub(crate) struct Restorer {
    pub tables: Tables,
    foreign_keys: Vec<ForeignKey>,
}

impl Restorer {
    pub fn new(conn: &Connection) -> Result<Self, DbError> {
        Ok(Self { tables: Tables::default(), foreign_keys: ForeignKey::all(conn)? })
    }

    /// Undoes an entry, inside the caller's transaction.
    pub fn restore(
        &mut self,
        conn: &Connection,
        ledger: &Ledger,
        block: &Block,
        entry: &Entry,
    ) -> Result<Restored, DbError> {
        let (shape, old) = (&block.shapes[entry.shape], &block.old[entry.old.clone()]);
        let Some(table) = self.tables.fitting(conn, shape)? else {
            return Ok(Restored::No("its table, or a column of it, no longer exists".to_owned()));
        };
        let row = Row { conn, table, shape, old, foreign_keys: &self.foreign_keys };
        if shape.verb != Verb::Insert && row.has_lost_parent(ledger)? {
            return Ok(Restored::No("the row that it refers to was not restored".to_owned()));
        }
        let done = match shape.verb {
            Verb::Delete => row.insert_again(&entry.key),
            Verb::Insert | Verb::Update => row.undo_write(entry),
        };
        match done {
            Err(error) if error.is_row_error() && !conn.is_autocommit() => {
                Ok(Restored::NotYet(crate::script::in_place::propose::row_error(error)?))
            }
            done => done,
        }
    }

    /// Lists an entry that stays. The children of a deleted row that is not restored are not restored either: they would
    /// belong to whichever row has taken its key.
    pub fn leave(
        &mut self,
        conn: &Connection,
        ledger: &Ledger,
        block: &Block,
        entry: &Entry,
        reason: String,
    ) -> Result<(), DbError> {
        let (shape, old) = (&block.shapes[entry.shape], &block.old[entry.old.clone()]);
        let table = self.tables.fitting(conn, shape)?;
        let mut row = LeftRow {
            line: 0,
            table: shape.table.clone(),
            key: String::new(),
            reason,
            matches: Some(true),
        };
        row.key = match table
            .filter(|_| shape.verb == Verb::Delete)
            .and_then(|table| old_values(shape, old, table.key.iter().map(|key| &key.name)))
        {
            Some(key) => key.to_string(),
            None => crate::script::conflicts::left::shown(conn, table, &entry.key)?,
        };
        ledger.leave(conn, ROLLBACK, &row)?;
        for key in self.foreign_keys.iter().filter(|key| {
            shape.verb == Verb::Delete && key.parent.eq_ignore_ascii_case(&shape.table)
        }) {
            if let Some(values) =
                old_values(shape, old, key.columns.iter().map(|(_, parent)| parent))
            {
                let (table, key) = key.lost(&values);
                ledger.leave(conn, LOST_PARENTS, &LeftRow { table, key, ..row.clone() })?;
            }
        }
        Ok(())
    }
}

impl ForeignKey {
    /// How the list names the parent that has these values.
    fn lost(&self, values: &Position) -> (String, String) {
        let columns = list(self.columns.iter().map(|(_, parent)| ident(parent)));
        // A child may hold a number as a text.
        (
            format!("{}({columns})", ident(&self.parent)).to_ascii_lowercase(),
            values.to_string().replace('\'', ""),
        )
    }
}

/// The old values of some columns, if the shape has them all.
fn old_values<'n>(
    shape: &Shape,
    old: &[u8],
    names: impl Iterator<Item = &'n String>,
) -> Option<Position> {
    let value = |name: &String| {
        values(old).nth(shape.columns.iter().position(|column| column.eq_ignore_ascii_case(name))?)
    };
    names.map(|name| value(name).map(Datum::from)).collect::<Option<_>>().map(Position)
}

/// One entry, with its table.
struct Row<'r> {
    conn: &'r Connection,
    table: &'r Table,
    shape: &'r Shape,
    old: &'r [u8],
    foreign_keys: &'r [ForeignKey],
}

impl Row<'_> {
    /// The encoded guards and columns of the row at `key`.
    fn read(&self, key: &Key) -> Result<Option<Vec<u8>>, DbError> {
        let mut found = None;
        read_rows(self.conn, self.table, self.shape, &[key], &mut |_, values| {
            found = Some(values.to_vec());
        })
        .doing(WHAT)?;
        Ok(found)
    }

    fn has_lost_parent(&self, ledger: &Ledger) -> Result<bool, DbError> {
        for key in self.foreign_keys.iter().filter(|key| key.child == self.shape.table) {
            let Some(values) =
                old_values(self.shape, self.old, key.columns.iter().map(|(child, _)| child))
            else {
                continue;
            };
            let sql = format!(
                "SELECT 1 FROM {} WHERE position = {LOST_PARENTS} AND table_name = ?1 AND key = ?2",
                ledger.table("left")
            );
            if self.conn.has(WHAT, &sql, key.lost(&values))? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn execute(&self, sql: &str, key: Option<&Key>, values: &[u8]) -> Result<Restored, DbError> {
        let mut statement = self.conn.prepare_cached(sql).doing(WHAT)?;
        let first = key.map_or(Ok(1), |key| key.bind(&mut statement));
        let rows = first
            .and_then(|first| bind(&mut statement, first, values))
            .and_then(|_| statement.raw_execute())
            .doing(WHAT)?;
        Ok(if rows > 0 {
            Restored::Yes
        } else {
            Restored::No("a trigger ignores the write".to_owned())
        })
    }

    /// Inserts a deleted row, under its old rowid if that is free.
    fn insert_again(&self, key: &Key) -> Result<Restored, DbError> {
        let is_taken = self.read(key)?.is_some();
        if is_taken && self.table.key_kind != KeyKind::Rowid {
            return Ok(Restored::No("its key has been taken by another row".to_owned()));
        }
        let key = Some(key).filter(|_| !is_taken && self.table.key_kind == KeyKind::Rowid);
        let names = key
            .map(|_| self.table.scan.terms[0].sql.clone())
            .into_iter()
            .chain(self.shape.columns.iter().map(|name| ident(name)));
        let names: Vec<String> = names.collect();
        let clause = if self.table.resolves_conflicts { "OR ABORT " } else { "" };
        let sql = format!(
            "INSERT {clause}INTO main.{} ({}) VALUES ({})",
            self.table.sql(),
            names.join(", "),
            parameters(names.len())
        );
        self.execute(&sql, key, self.old)
    }

    /// Deletes an inserted row, or gives an updated one its old values.
    fn undo_write(&self, entry: &Entry) -> Result<Restored, DbError> {
        let (now, at) = (self.read(&entry.key)?, self.table.scan.is_at());
        if now.as_deref().map(fingerprint) != Some(entry.fingerprint) {
            // A foreign key action of the rollback may have restored it, and a deleted row needs no deleting.
            let before = entry.former_key.as_ref().map_or(Ok(now.clone()), |key| self.read(key))?;
            let is_undone = if self.shape.verb == Verb::Insert {
                now.is_none()
            } else {
                before.is_some_and(|row| row.ends_with(self.old))
            };
            let why = if now.is_some() {
                "it has changed since"
            } else {
                "it has been deleted since, or has another key"
            };
            return Ok(if is_undone { Restored::Yes } else { Restored::No(why.to_owned()) });
        }
        if self.shape.verb == Verb::Update {
            let numbered = self.shape.columns.iter().zip(self.table.scan.terms.len() + 1..);
            let sets = list(numbered.map(|(name, i)| format!("{} = ?{i}", ident(name))));
            return self.execute(
                &format!("{} SET {sets} WHERE {at}", self.table.update()),
                Some(&entry.key),
                self.old,
            );
        }
        if let Some(child) = self.child(&entry.key)? {
            return Ok(Restored::NotYet(format!("rows of {} refer to it", ident(child))));
        }
        self.execute(
            &format!("DELETE FROM main.{} WHERE {at}", self.table.sql()),
            Some(&entry.key),
            &[],
        )
    }

    /// A table that has another row which refers to the row at `key`.
    fn child(&self, key: &Key) -> Result<Option<&str>, DbError> {
        let terms = &self.table.scan.terms;
        for foreign_key in
            self.foreign_keys.iter().filter(|key| key.parent.eq_ignore_ascii_case(&self.table.name))
        {
            let refers = all(foreign_key
                .columns
                .iter()
                .map(|(child, parent)| format!("p.{} = c.{}", ident(parent), ident(child))));
            let is_at = |row: &str| {
                db::keys::given(
                    terms.iter().map(|term| format!("{row}.{}{}", term.sql, term.collate)),
                )
            };
            let other = if foreign_key.child == self.table.name {
                format!(" AND NOT ({})", is_at("c"))
            } else {
                String::new()
            };
            let (parent, child) = (self.table.sql(), ident(&foreign_key.child));
            let sql = format!(
                "SELECT 1 FROM {parent} AS p CROSS JOIN {child} AS c WHERE {} AND {refers}{other}",
                is_at("p")
            );
            if self.conn.has(WHAT, &sql, params_from_iter(key.position().0))? {
                return Ok(Some(&foreign_key.child));
            }
        }
        Ok(None)
    }
}
