//! The names under which an [own fill](crate::in_place::own_fill) keeps its columns and indexes until its switch.
//!
//! A column is `dotfill_new_<n>_<position>_<name>`, where `n` is the number of the file's ledger, and `position` that of the
//! statement which adds it. So no two tables share such a name, and a `NATURAL JOIN` ignores it. The name of an index has the
//! same form after an underscore, which makes it one of dotfill's objects.

use rusqlite::Connection;

use super::Ledger;
use crate::db::schema::Objects;
use crate::db::{DbError, Sql};

pub(crate) const PREFIX: &str = "dotfill_new_";

pub(crate) fn column_name(n: i64, position: usize, name: &str) -> String {
    format!("{PREFIX}{n}_{position}_{name}")
}

pub(crate) fn index_name(n: i64, position: usize, name: &str) -> String {
    format!("_{}", column_name(n, position, name))
}

pub(crate) fn is_reserved(column: &str) -> bool {
    column.starts_with(PREFIX)
}

/// A `message` of `SQLite`, with the names that the file uses in place of the reserved ones.
pub(crate) fn with_file_names(message: &str) -> String {
    let mut parts = message.split(PREFIX);
    let mut shown = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        shown.push_str(part.splitn(3, '_').nth(2).unwrap_or(part));
    }
    shown
}

impl Ledger {
    /// Whether it is an own fill that has reserved columns, and so has not switched.
    pub fn has_reserved_columns(&self) -> bool {
        self.own_fill().is_some_and(|fill| fill.digest.is_some())
    }

    /// Whether those columns are all that the file has done. Its rollback needs no undo log.
    pub fn has_only_reserved_columns(&self) -> bool {
        self.has_reserved_columns() && self.done.is_empty()
    }

    /// Whether the batches that run now record the values that they replace. Reserved columns are dropped instead.
    pub fn keeps_old_values(&self) -> bool {
        self.settings.keeps_undo && !self.has_reserved_columns()
    }

    /// Each table that has reserved columns of this file, with their names.
    pub fn list_reserved_columns(
        &self,
        conn: &Connection,
    ) -> Result<Vec<(String, Vec<String>)>, DbError> {
        let prefix = format!("{PREFIX}{}_", self.n);
        let sql = "SELECT name FROM pragma_table_info(?1) WHERE instr(name, ?2) = 1";
        let mut found = Vec::new();
        for table in Objects::tables(conn).of_application().mentioning(&prefix).names()? {
            let columns: Vec<String> =
                conn.all("list the new columns", sql, (&table, &prefix), |row| row.get(0))?;
            found.extend((!columns.is_empty()).then_some((table, columns)));
        }
        Ok(found)
    }

    pub fn list_reserved_indexes(&self, conn: &Connection) -> Result<Vec<String>, DbError> {
        Objects::indexes(conn).prefixed(&format!("_{PREFIX}{}_", self.n)).names()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_gets_the_names_of_the_file() {
        let message = format!("NOT NULL constraint failed: t.{}", column_name(12, 3, "full_name"));
        assert_eq!(with_file_names(&message), "NOT NULL constraint failed: t.full_name");
    }
}
