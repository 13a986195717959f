//! Triggers that note if the application writes to a [`Removal`] between its trial and its drop.
//!
//! They are named like those of the file's cut-over. So other migrations fire them, and a switch
//! and `forget` drop them.

use rusqlite::Connection;

use super::removal::Removal;
use crate::db::quote::{chain, ident};
use crate::db::{self, Affinity, DbError, Doing, Sql};
use crate::job::track::{self, Triggers};
use crate::runner::log::emptied::Defaults;
use crate::statement::ledger::Ledger;
use crate::statement::ledger::cutover::prefix;

const WHAT: &str = "watch for the application's writes";

pub(super) struct Watch {
    log: String,
    triggers: Triggers,
}

impl Watch {
    /// A deletion needs no note, because it leaves nothing that the drop could lose.
    pub fn new(ledger: &Ledger, removal: &Removal) -> Self {
        let (log, table) = (log_name(ledger), &removal.table);
        let differs = |affinity: Affinity, new: &str, other: &str| {
            format!("NOT ({})", affinity.identical_sql(new, other))
        };
        let any = |conditions: Vec<String>| {
            if removal.is_of_table() {
                String::new()
            } else {
                format!("({})", chain(conditions, " OR "))
            }
        };
        let defaults = Defaults::of(table, &removal.columns);
        let values = removal.columns.iter().zip(defaults.values()).map(|(name, default)| {
            differs(table.affinity_of(name), &format!("NEW.{}", ident(name)), &default.to_string())
        });
        // A row that gets another key may move behind the trial.
        let keys = table.scan.terms.iter().map(|term| term.sql.clone());
        let changes =
            removal.columns.iter().map(|name| ident(name)).chain(keys).map(|name| {
                differs(Affinity::Blob, &format!("NEW.{name}"), &format!("OLD.{name}"))
            });
        let (has_value, is_changed) = (any(values.collect()), any(changes.collect()));

        let note = format!("DELETE FROM {log};\nINSERT INTO {log} VALUES (NULL);\n");
        let mut triggers = Triggers::new(format!("{log}_"));
        triggers.add("insert", "AFTER INSERT", &table.sql(), &[&has_value], &note);
        triggers.add("update", "AFTER UPDATE", &table.sql(), &[&is_changed, &has_value], &note);
        Self { log, triggers }
    }

    /// Begins an empty log. The caller holds a write transaction.
    pub fn begin(&self, conn: &Connection, ledger: &Ledger) -> Result<(), DbError> {
        Self::remove(conn, ledger)?;
        conn.execute_batch(&track::declare_log(&self.log, "unused")).doing(WHAT)?;
        self.triggers.create(conn)
    }

    /// Whether the application may have written since. The caller holds the write lock.
    pub fn has_seen_write(&self, conn: &Connection) -> Result<bool, DbError> {
        Ok(!self.triggers.lost(conn)?.is_empty()
            || !db::has_table(conn, &self.log)?
            || conn.has(WHAT, &format!("SELECT 1 FROM {}", self.log), [])?)
    }

    /// Whether the file has anything that [`Self::remove`] drops.
    pub fn exists(conn: &Connection, ledger: &Ledger) -> Result<bool, DbError> {
        db::schema::Objects::of(conn).prefixed(&log_name(ledger)).exists()
    }

    pub fn remove(conn: &Connection, ledger: &Ledger) -> Result<(), DbError> {
        let log = log_name(ledger);
        track::drop_all(conn, &log)?;
        conn.execute_batch(&format!("DROP TABLE IF EXISTS {log}")).doing(WHAT)
    }
}

fn log_name(ledger: &Ledger) -> String {
    format!("{}written", prefix(ledger.n))
}
