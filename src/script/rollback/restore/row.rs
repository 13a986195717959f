//! The reads and writes that undo one entry.

use rusqlite::{Connection, params_from_iter};

use super::locate::{Found, How};
use super::statements::Statements;
use super::{Parent, Restored, Stay, WHAT, lost_parent};
use crate::analyse::Verb;
use crate::db::foreign_keys::ForeignKey;
use crate::db::quote::ident;
use crate::db::{self, DbError, Doing, KeyKind, Sql, Table};
use crate::rollback::copies::Copies;
use crate::rollback::unrestored::{CHANGED, DELETED};
use crate::runner::log::block::{Entry, Shape, fingerprint, is_vacant};
use crate::runner::log::emptied::Defaults;
use crate::runner::log::row_query::RowQuery;
use crate::statement::key::{Key, bind, values};

const UNKNOWN: &str = "its table was rebuilt since, and the undo log has only its former rowid";

/// One entry, with its table.
pub(super) struct Row<'r> {
    pub conn: &'r Connection,
    pub table: &'r Table,
    pub shape: &'r Shape,
    pub old: &'r [u8],
    pub foreign_keys: &'r [ForeignKey],
    statements: &'r Statements,
}

fn overtaken(why: &str) -> Restored {
    Restored::No(Stay::Overtaken(why.to_owned()))
}

impl<'r> Row<'r> {
    pub fn new(
        conn: &'r Connection,
        statements: &'r Statements,
        old: &'r [u8],
        foreign_keys: &'r [ForeignKey],
    ) -> Self {
        Self {
            conn,
            table: &statements.table,
            shape: &statements.shape,
            old,
            foreign_keys,
            statements,
        }
    }

    /// The encoded guards and columns of the row at `key`.
    pub fn read(&self, key: &Key) -> Result<Option<Vec<u8>>, DbError> {
        self.statements.query.read(self.conn, key).doing(WHAT)
    }

    fn execute(&self, sql: &str, key: Option<&Key>, values: &[u8]) -> Result<Restored, DbError> {
        // A function that only the application has fails for the rows whose triggers call it.
        let mut statement =
            db::absent::naming_functions(self.conn, || self.conn.prepare_cached(sql))
                .doing(WHAT)?;
        let first = key.map_or(Ok(1), |key| key.bind(&mut statement));
        let rows = first
            .and_then(|first| bind(&mut statement, first, values))
            .and_then(|_| statement.raw_execute())
            .doing(WHAT)?;
        Ok(if rows > 0 {
            Restored::Yes
        } else {
            Restored::No(Stay::Obstacle("a trigger ignores the write".to_owned()))
        })
    }

    /// Inserts a deleted row, under its old rowid if that is free. Also returns whether it has got another.
    pub fn insert_again(&self, found: &Found) -> Result<(Restored, bool), DbError> {
        let key = &found.key;
        let is_taken = is_vacant(self.table, key) || found.cells.is_some();
        if is_taken && self.table.key_kind != KeyKind::Rowid {
            return Ok((overtaken("its key has been taken by another row"), false));
        }
        let key = (!is_taken && self.table.key_kind == KeyKind::Rowid).then_some(key);
        let Statements { insert_sql, insert_with_rowid_sql, .. } = self.statements;
        let sql = if key.is_some() { insert_with_rowid_sql } else { insert_sql };
        Ok((self.execute(sql, key, self.old)?, is_taken))
    }

    /// The values that some columns have in the row at `key`.
    pub fn cells(&self, key: &Key, columns: &[String]) -> Result<Option<Vec<u8>>, DbError> {
        RowQuery::new(self.table, columns).read(self.conn, key).doing(WHAT)
    }

    /// Whether the row of an entry is as the file has left it.
    pub fn is_unchanged(&self, entry: &Entry) -> Result<bool, DbError> {
        Ok(self.read(&entry.key)?.as_deref().map(fingerprint) == Some(entry.fingerprint))
    }

    /// Whether undoing the entry gives one of these columns another value in the row at `key`.
    pub fn would_change(&self, key: &Key, columns: &[String]) -> Result<bool, DbError> {
        let own: Vec<String> =
            columns.iter().filter(|name| self.shape.has_column(name)).cloned().collect();
        let Some(old) = self.shape.old_values(self.old, own.iter()).filter(|_| !own.is_empty())
        else {
            return Ok(false);
        };
        Ok(self.shape.verb == Verb::Delete || self.cells(key, &own)? != Some(db::encoded(&old.0)))
    }

    /// The parents that exist again only if this entry, whose row is at `key`, is undone.
    pub fn former_parents(&self, key: &Key) -> Result<Vec<Parent>, DbError> {
        let mut parents = Vec::new();
        let is_own = |key: &&ForeignKey| key.parent == self.shape.table;
        for reference in self.foreign_keys.iter().filter(is_own) {
            let columns = reference.parent_columns();
            if let Some(values) = self.shape.old_values(self.old, columns.iter())
                && self.would_change(key, &columns)?
            {
                parents.push(lost_parent(reference, &values));
            }
        }
        Ok(parents)
    }

    /// Gives the row at `key` its old values, whatever it holds.
    pub fn write_old(&self, key: &Key) -> Result<Restored, DbError> {
        self.execute(&self.statements.update_sql, Some(key), self.old)
    }

    /// Gives an updated row its old values. `defaults` are those of the shape's columns.
    pub fn undo_update(
        &self,
        entry: &Entry,
        found: Found,
        defaults: &Defaults,
    ) -> Result<Restored, DbError> {
        if found.how == How::Unknown {
            return Ok(overtaken(UNKNOWN));
        }
        if found.is_unchanged(entry) {
            return self.write_old(&found.key);
        }
        let now = found.cells;
        // A foreign key action of the rollback may have restored it.
        let before = entry.former_key.as_ref().map_or(Ok(now.clone()), |key| self.read(key))?;
        let guards = self.shape.guards.len();
        // Without other cells in its fingerprint, it is the application that has emptied the cell.
        let covers_others = self
            .shape
            .guards
            .iter()
            .any(|name| self.table.key.iter().all(|key| key.name.as_str() != *name));
        Ok(match now {
            _ if before.is_some_and(|row| values(&row).skip(guards).eq(values(self.old))) => {
                Restored::Yes
            }
            Some(now)
                if covers_others && defaults.is_emptied(self.old, values(&now).skip(guards)) =>
            {
                Restored::No(Stay::Unsure)
            }
            Some(_) => overtaken(CHANGED),
            None => overtaken(DELETED),
        })
    }

    /// Deletes an inserted row. `defaults` are those of the added columns.
    pub fn undo_insert(
        &self,
        entry: &Entry,
        found: Found,
        defaults: &Defaults,
        copies: &mut Copies,
    ) -> Result<Restored, DbError> {
        if found.how == How::Unknown {
            return Ok(overtaken(UNKNOWN));
        }
        let key = &found.key;
        let Some(now) = found.cells else {
            return Ok(if entry.replaced.is_empty() {
                Restored::Yes
            } else {
                Restored::No(Stay::Held)
            });
        };
        let Statements { added, added_query, .. } = self.statements;
        if fingerprint(&now) != entry.fingerprint
            || !added.is_empty()
                && added_query
                    .read(self.conn, key)
                    .doing(WHAT)?
                    .is_some_and(|row| !defaults.are_in(&row))
        {
            return Ok(overtaken(CHANGED));
        }
        if let Some(source) = copies.source_of(self.shape, &now) {
            return Ok(overtaken(&format!(
                "it may be the only copy of a row of {} that was not restored",
                ident(source)
            )));
        }
        if let Some(reference) = self.list_references(key)?.first() {
            return Ok(Restored::NotYet(Stay::Overtaken(format!(
                "rows of {} refer to it",
                ident(&reference.child)
            ))));
        }
        self.delete(key)
    }

    pub fn delete(&self, key: &Key) -> Result<Restored, DbError> {
        self.execute(&self.statements.delete_sql, Some(key), &[])
    }

    /// The foreign keys by which other rows refer to the row at `key`.
    pub fn list_references(&self, key: &Key) -> Result<Vec<&'r ForeignKey>, DbError> {
        let mut references = Vec::new();
        for (reference, sql) in &self.statements.children {
            if self.conn.has(WHAT, sql, params_from_iter(key.position().0))? {
                references.push(reference);
            }
        }
        Ok(references)
    }
}
