//! The records of what a rollback has not restored. They may hold the only copy of a value, so they stay in the undo log.
//!
//! A kept record has a negative id and the position -1; as in the rest of the log, a lower id is an earlier write. Every
//! rollback begins by moving the kept records back to the end of the log, and so tries them again. They always use the
//! names that tables and columns have now.

use rusqlite::Connection;

use super::block::{Block, Entry};
use super::schema_undo::Inverse;
use crate::analyse::Verb;
use crate::db::{self, DbError, Sql};
use crate::migration::script::Rename;
use crate::statement::key::values;
use crate::statement::ledger::Ledger;

/// The position of a record that an earlier rollback has kept.
pub(crate) const KEPT: i64 = -1;

const WHAT: &str = "keep a record of the undo log";

/// Whether a rollback of the file `id` has kept records, which its next run must inherit.
pub fn has_kept_records(conn: &Connection, id: &str) -> Result<bool, DbError> {
    Ledger::read(conn, id)?
        .map_or(Ok(false), |ledger| Ok(ledger.undo.inherited_rows > 0 || ledger.has_kept(conn)?))
}

impl Ledger {
    /// Whether a rollback has kept any record.
    pub fn has_kept(&self, conn: &Connection) -> Result<bool, DbError> {
        let log = self.table("undo");
        Ok(db::has_table(conn, &log)?
            && conn.has(WHAT, &format!("SELECT 1 FROM {log} WHERE id < 0"), [])?)
    }

    /// Keeps a record that is earlier than all that are kept.
    pub fn keep(
        &self,
        conn: &Connection,
        (kind, foreign_keys): (&str, bool),
        data: &[u8],
    ) -> Result<(), DbError> {
        let sql = format!(
            "INSERT INTO {0} VALUES ((SELECT min(coalesce(min(id), 0), 0) - 1 FROM {0}), {KEPT}, ?1, ?2, 0, ?3, ?4)",
            self.table("undo")
        );
        conn.run(WHAT, &sql, (kind, foreign_keys, blake3::hash(data).as_bytes(), data)).map(drop)
    }

    /// Moves the earliest kept record to the end of the log. Returns false if there is none.
    pub fn reinstate_one(&mut self, conn: &Connection) -> Result<bool, DbError> {
        let last = self.last_record(conn)?.max(0);
        // The ids after `last` are used again.
        self.undo.created.retain(|table| table.since < last);
        let sql = format!(
            "UPDATE {0} SET id = ?1 WHERE id = (SELECT min(id) FROM {0}) AND id < 0",
            self.table("undo")
        );
        Ok(conn.run(WHAT, &sql, [last + 1])? > 0)
    }

    /// Begins the log of a new run with the old values that the `earlier` run has kept or inherited.
    pub fn inherit_kept(&mut self, conn: &Connection, earlier: &Self) -> Result<(), DbError> {
        if earlier.undo.inherited_rows > 0 || earlier.has_kept(conn)? {
            let sql = format!(
                "INSERT INTO {} SELECT NULL, position, kind, foreign_keys, 0, hash, data FROM {} \
                 WHERE position = {KEPT} AND kind = 'rows' ORDER BY id",
                self.table("undo"),
                earlier.table("undo")
            );
            conn.run(WHAT, &sql, [])?;
            self.verified = self.last_record(conn)?;
        }
        Ok(())
    }

    /// Keeps the inherited records again, which are all that the log has left.
    pub fn keep_inherited(&mut self, conn: &Connection) -> Result<(), DbError> {
        let sql = format!("UPDATE {} SET id = id - ?1 - 1 WHERE id > 0", self.table("undo"));
        self.verified = 0;
        conn.run(WHAT, &sql, [self.last_record(conn)?]).map(drop)
    }

    /// Has the kept records follow a change of the schema that the rollback has just made.
    pub fn adapt_kept(&self, conn: &Connection, done: &Inverse) -> Result<(), DbError> {
        let rename = done.rename();
        if rename.is_none() && !matches!(done, Inverse::DropColumn { .. }) {
            return Ok(());
        }
        let log = self.table("undo");
        let ids = format!("SELECT id FROM {log} WHERE id < 0");
        for id in conn.all(WHAT, &ids, [], |row| row.get::<_, i64>(0))? {
            let Some(record) = self.record(conn, id)? else { continue };
            let Some(data) = &record.data else { continue };
            let adapted = if record.is_rows {
                let Some(mut block) = Block::decode(data) else { continue };
                match (&rename, done) {
                    (Some(rename), _) => block.rename(rename),
                    (_, Inverse::DropColumn { table, column }) => block.drop_column(table, column),
                    _ => {}
                }
                block.encode(true)?
            } else {
                let inverse = serde_json::from_slice::<Inverse>(data);
                let (Ok(inverse), Some(rename)) = (inverse, &rename) else { continue };
                serde_json::to_vec(&inverse.renamed(rename)).unwrap_or_default()
            };
            self.replace_record(conn, id, &adapted)?;
        }
        Ok(())
    }

    pub fn replace_record(&self, conn: &Connection, id: i64, data: &[u8]) -> Result<(), DbError> {
        let sql = format!("UPDATE {} SET hash = ?2, data = ?3 WHERE id = ?1", self.table("undo"));
        conn.run(WHAT, &sql, (id, blake3::hash(data).as_bytes(), data)).map(drop)
    }
}

impl Block {
    /// A block of some of its entries.
    pub fn part<'e>(&self, entries: impl Iterator<Item = &'e Entry>) -> Self {
        let mut part = Self {
            shapes: self.shapes.clone(),
            likenesses: self.likenesses.clone(),
            descriptions: self.descriptions.clone(),
            key_columns: self.key_columns.clone(),
            declared_keys: self.declared_keys.clone(),
            ..Self::default()
        };
        for entry in entries {
            let start = part.old.len();
            part.old.extend_from_slice(&self.old[entry.old.clone()]);
            part.entries.push(Entry { old: start..part.old.len(), ..entry.clone() });
        }
        part
    }

    pub fn rename(&mut self, rename: &Rename) {
        for likeness in &mut self.likenesses {
            for column in &mut likeness.others {
                rename.apply_to_column(&self.shapes[likeness.shape].table, column);
            }
        }
        for (shape, columns) in &mut self.key_columns {
            for column in columns {
                rename.apply_to_column(&self.shapes[*shape].table, column);
            }
        }
        self.shapes.iter_mut().for_each(|shape| shape.rename(rename));
    }

    /// Removes from deleted rows a column that the file had added, so that they can still return.
    fn drop_column(&mut self, table: &str, column: &str) {
        let mut dropped = vec![None; self.shapes.len()];
        for (shape, dropped) in self.shapes.iter_mut().zip(&mut dropped) {
            if shape.verb == Verb::Delete && shape.table == table {
                *dropped = shape.columns.iter().position(|name| name.eq_ignore_ascii_case(column));
                shape.columns.retain(|name| !name.eq_ignore_ascii_case(column));
            }
        }
        let before = std::mem::take(&mut self.old);
        for entry in &mut self.entries {
            let start = self.old.len();
            for (at, value) in values(&before[entry.old.clone()]).enumerate() {
                if dropped[entry.shape] != Some(at) {
                    db::encode(value, &mut self.old);
                }
            }
            entry.old = start..self.old.len();
        }
    }
}
