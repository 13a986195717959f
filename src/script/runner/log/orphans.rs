//! Tells the rows that had no parent before a statement from those whose parent the application has deleted since.
//!
//! A rollback restores the first kind, and leaves the second. It enforces foreign keys only for the statements of which
//! verification has found that all old values had their parents.

use rusqlite::{Connection, params_from_iter};

use super::block::Block;
use crate::db::foreign_keys::ForeignKey;
use crate::db::quote::{all, ident};
use crate::db::{Datum, DbError, Sql};
use crate::statement::analyse::Verb;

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
                let equal = key.columns.iter().map(|(_, parent)| format!("{} = ?", ident(parent)));
                let sql = format!("SELECT 1 FROM {} WHERE {}", ident(&key.parent), all(equal));
                let mut last = None;
                for entry in self.entries.iter().filter(|entry| entry.shape == number) {
                    let Some(old) = shape.old_values(&self.old[entry.old.clone()], children())
                    else {
                        return Ok(true);
                    };
                    if old.0.contains(&Datum::Null) || last.as_ref() == Some(&old) {
                        continue;
                    }
                    match conn.has("look for a parent", &sql, params_from_iter(&old.0)) {
                        Ok(true) => last = Some(old),
                        Err(error) if !error.is_statement_error() => return Err(error),
                        _ => return Ok(true),
                    }
                }
            }
        }
        Ok(false)
    }
}
