//! The foreign keys of a schema.

use rusqlite::{Connection, ffi};

use super::quote::{all, ident};
use super::{DbError, Sql};
use crate::text::name::SqlName;

/// One column of a foreign key: child, parent, position, both columns and both actions.
type Listed = (SqlName, SqlName, u32, SqlName, Option<SqlName>, String, String);

/// Does to deferred foreign keys what a commit does, and leaves the transaction open: fails if one
/// is violated, and ends `defer_foreign_keys`.
#[expect(unsafe_code, reason = "SQLite tells it through its C interface only")]
pub fn settle_deferred(conn: &Connection) -> rusqlite::Result<()> {
    let (mut violated, mut most) = (0, 0);
    // SAFETY: the connection is open, and the call only writes the two numbers.
    unsafe {
        let counter = ffi::SQLITE_DBSTATUS_DEFERRED_FKS;
        ffi::sqlite3_db_status(conn.handle(), counter, &raw mut violated, &raw mut most, 0);
    }
    if violated == 0 {
        return conn.pragma_update(None, "defer_foreign_keys", false);
    }
    let error = ffi::Error::new(ffi::SQLITE_CONSTRAINT_FOREIGNKEY);
    Err(rusqlite::Error::SqliteFailure(error, Some("FOREIGN KEY constraint failed".to_owned())))
}

/// A foreign key.
#[derive(Clone, Debug)]
pub struct ForeignKey {
    pub child: SqlName,
    pub parent: SqlName,
    /// Its columns in pairs: the child's and the parent's.
    pub columns: Vec<(SqlName, SqlName)>,
    pub on_update: Action,
    pub on_delete: Action,
}

/// What happens to the children of a parent key that goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// `NO ACTION` or `RESTRICT`: the statement fails if there are any.
    Check,
    Cascade,
    /// `SET NULL` or `SET DEFAULT`.
    Set,
}

impl Action {
    fn named(name: &str) -> Self {
        match name {
            "CASCADE" => Self::Cascade,
            "SET NULL" | "SET DEFAULT" => Self::Set,
            _ => Self::Check,
        }
    }
}

/// The child's side of a foreign key, which exists even if the parent table does not.
pub struct Reference {
    pub child: SqlName,
    pub columns: Vec<String>,
    pub on_delete: Action,
}

/// The foreign keys that name the table `parent`.
pub fn references_to(conn: &Connection, parent: &str) -> Result<Vec<Reference>, DbError> {
    let sql = "SELECT t.name, json_group_array(k.\"from\"), k.on_delete \
               FROM sqlite_schema AS t, pragma_foreign_key_list(t.name) AS k \
               WHERE t.type = 'table' AND k.\"table\" = ?1 COLLATE NOCASE GROUP BY t.rowid, k.id";
    conn.all("list foreign keys", sql, [parent], |row| {
        let on_delete = Action::named(&row.get::<_, String>(2)?);
        Ok(Reference { child: row.get(0)?, columns: super::json_column(row, 1)?, on_delete })
    })
}

impl ForeignKey {
    /// The condition that the row with the alias `child` refers to the one with the alias `parent`.
    pub fn refers(&self, child: &str, parent: &str) -> String {
        all(self
            .columns
            .iter()
            .map(|(from, to)| format!("{parent}.{} = {child}.{}", ident(to), ident(from))))
    }

    /// The foreign keys of all tables, but for those whose parent key cannot be told.
    pub fn all(conn: &Connection) -> Result<Vec<Self>, DbError> {
        Self::of_child(conn, None)
    }

    /// The same for the table of exactly this name, if one is given.
    pub fn of_child(conn: &Connection, child: Option<&str>) -> Result<Vec<Self>, DbError> {
        let sql = "SELECT t.name, k.\"table\", k.seq, k.\"from\", coalesce(k.\"to\", \
                   (SELECT c.name FROM pragma_table_info(k.\"table\") AS c WHERE c.pk = k.seq + 1)), k.on_update, k.on_delete \
                   FROM sqlite_schema AS t, pragma_foreign_key_list(t.name) AS k WHERE t.type = 'table' \
                   AND (?1 IS NULL OR t.name = ?1) \
                   ORDER BY t.name, k.id, k.seq";
        let parts: Vec<Listed> =
            conn.all("list foreign keys", sql, [child], |row| row.try_into())?;
        let mut keys: Vec<Self> = Vec::new();
        for (child, parent, seq, from, to, on_update, on_delete) in parts {
            if seq == 0 {
                let (on_update, on_delete) = (Action::named(&on_update), Action::named(&on_delete));
                keys.push(Self { child, parent, columns: Vec::new(), on_update, on_delete });
            }
            if let Some((key, to)) = keys.last_mut().zip(to) {
                key.columns.push((from, to));
            }
        }
        keys.retain(|key| !key.columns.is_empty());
        Ok(keys)
    }

    pub fn child_columns(&self) -> Vec<String> {
        self.columns.iter().map(|(child, _)| child.to_string()).collect()
    }

    pub fn parent_columns(&self) -> Vec<String> {
        self.columns.iter().map(|(_, parent)| parent.to_string()).collect()
    }
}
