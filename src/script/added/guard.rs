//! Counts the application's writes to new tables and columns between the search for its values and their drop.
//!
//! The triggers and their counter are ordinary objects, so that the migration which drops the additions can drop them at the
//! same moment. Its switch requires that the counter has not moved. If the command is killed, they stay until the next one.
//! Their names have a version, so that those of an earlier release cannot take their place.

use rusqlite::Connection;

use super::Additions;
use crate::db::quote::ident;
use crate::db::schema::Objects;
use crate::db::{DbError, Doing, has_table};
use crate::job::precondition::Precondition;

/// How the names of these objects begin.
pub(super) const PREFIX: &str = "dotfill_rollback_";

const WHAT: &str = "watch what the file has added";

/// The objects that watch the additions of one file.
pub struct Guard {
    counter: String,
}

impl Guard {
    pub fn of(id: &str) -> Self {
        Self { counter: format!("{PREFIX}{}", &blake3::hash(id.as_bytes()).to_hex()[..8]) }
    }

    pub fn exists(&self, conn: &Connection) -> Result<bool, DbError> {
        has_table(conn, &self.counter)
    }

    /// Creates the objects that are missing, in the caller's write transaction. Returns what must still hold at the drop.
    pub fn install(
        &self,
        conn: &Connection,
        additions: &Additions<'_>,
    ) -> Result<Vec<Precondition>, DbError> {
        let (counter, mut events, mut conditions) = (&self.counter, Vec::new(), Vec::new());
        for column in additions.stored_columns(conn)? {
            let (table, name, has_value) =
                (ident(&column.table.name), ident(&column.name), column.has_value("new"));
            // Where the file computes values, the default may be the application's choice too.
            let is_chosen = if additions.may_write(&column.name) { "true" } else { &has_value };
            events.push(format!("INSERT ON {table} WHEN {is_chosen}"));
            events.push(format!(
                "UPDATE OF {name} ON {table} WHEN new.{name} IS NOT old.{name} COLLATE BINARY"
            ));
        }
        for table in additions.stored_tables(conn)? {
            if Objects::virtual_tables(conn).named(table).exists()? {
                // It can have no trigger.
                conditions
                    .push(Precondition::read(conn, format!("SELECT * FROM {}", ident(table)))?);
            } else {
                events.extend(
                    ["INSERT", "UPDATE", "DELETE"]
                        .map(|event| format!("{event} ON {}", ident(table))),
                );
            }
        }
        if events.is_empty() {
            return Ok(conditions);
        }
        conn.execute_batch(&format!("CREATE TABLE IF NOT EXISTS {counter} AS SELECT 0 AS writes"))
            .doing(WHAT)?;
        for (at, event) in events.iter().enumerate() {
            conn.execute_batch(&format!(
                "CREATE TRIGGER IF NOT EXISTS {counter}_v2_{at} AFTER {event} \
                 BEGIN UPDATE {counter} SET writes = writes + 1; END"
            ))
            .doing(WHAT)?;
        }
        conditions.push(Precondition::read(conn, format!("SELECT writes FROM {counter}"))?);
        Ok(conditions)
    }

    /// The statements that remove the objects which exist.
    pub fn drop_statements(&self, conn: &Connection) -> Result<Vec<String>, DbError> {
        let triggers = Objects::triggers(conn).prefixed(&self.counter).names()?;
        let mut drops: Vec<_> =
            triggers.iter().map(|name| format!("DROP TRIGGER {}", ident(name))).collect();
        drops.extend(self.exists(conn)?.then(|| format!("DROP TABLE {}", self.counter)));
        Ok(drops)
    }

    /// The caller holds a write transaction.
    pub fn remove(&self, conn: &Connection) -> Result<(), DbError> {
        conn.execute_batch(&self.drop_statements(conn)?.join(";")).doing(WHAT)
    }
}
