//! The foreign keys of a schema.

use rusqlite::Connection;

use super::{DbError, Sql};

/// A foreign key.
#[derive(Clone, Debug)]
pub(crate) struct ForeignKey {
    pub child: String,
    pub parent: String,
    /// Its columns in pairs: the child's and the parent's.
    pub columns: Vec<(String, String)>,
    /// Whether it has `ON UPDATE CASCADE`.
    pub cascades_updates: bool,
}

impl ForeignKey {
    /// The foreign keys of all tables, but for those whose parent key cannot be told.
    pub fn all(conn: &Connection) -> Result<Vec<Self>, DbError> {
        let sql = "SELECT t.name, k.\"table\", k.seq, k.\"from\", coalesce(k.\"to\", \
                   (SELECT c.name FROM pragma_table_info(k.\"table\") AS c WHERE c.pk = k.seq + 1)), k.on_update = 'CASCADE' \
                   FROM sqlite_schema AS t, pragma_foreign_key_list(t.name) AS k WHERE t.type = 'table' \
                   ORDER BY t.name, k.id, k.seq";
        let parts: Vec<(String, String, u32, String, Option<String>, bool)> =
            conn.all("list foreign keys", sql, [], |row| row.try_into())?;
        let mut keys: Vec<Self> = Vec::new();
        for (child, parent, seq, from, to, cascades_updates) in parts {
            if seq == 0 {
                keys.push(Self { child, parent, columns: Vec::new(), cascades_updates });
            }
            if let Some((key, to)) = keys.last_mut().zip(to) {
                key.columns.push((from, to));
            }
        }
        keys.retain(|key| !key.columns.is_empty());
        Ok(keys)
    }
}
