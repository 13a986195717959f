//! The rule by which objects belong to a cohort, besides the share in [`ModeRow`].
//!
//! It is JSON under the key `cohort MIGRATION` of `_dotfill_meta`, and exists only in
//! `read-new-write-both`, once objects were named or a rollback has kept guards.

use std::fmt;

use rusqlite::Connection;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{ClosedObjects, Mode, ModeRow, knows_quarantine};
use crate::db::quote::list;
use crate::db::{Datum, DbError, Sql, from_json, json_column, marker, to_json};

const VERSION: u32 = 1;

/// A row whose sets a migration changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ObjectKey {
    /// Its table.
    pub table: String,
    /// The values of its key columns: text, a number, or `{"blob": HEX}`.
    pub key: Vec<Value>,
}

impl ObjectKey {
    /// The row of `table` with this key.
    pub fn new(table: &str, key: &[Datum]) -> Self {
        Self { table: table.to_owned(), key: key.iter().map(to_json).collect() }
    }

    /// The key as SQL values. JSON that is no SQL value becomes NULL, which no object has.
    #[doc(hidden, alias = "internal")]
    pub fn values(&self) -> Vec<Datum> {
        self.key.iter().map(|value| from_json(value).unwrap_or(Datum::Null)).collect()
    }
}

impl fmt::Display for ObjectKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.table, list(self.values().iter().map(ToString::to_string)))
    }
}

/// The rule of one migration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CohortRule {
    /// The objects that an operator has named.
    pub named: Vec<ObjectKey>,
    /// Whether the cohort consists of the objects whose forms differ.
    pub keeps_guards: bool,
}

impl CohortRule {
    /// The rule of a migration; the default if it has none.
    pub fn read(conn: &Connection, migration: &str) -> Result<Self, DbError> {
        if !knows_quarantine(conn)? {
            return Ok(Self::default());
        }
        let (what, from) = ("read the cohort", "FROM _dotfill_meta WHERE key = 'cohort ' || ?1");

        let sql = format!("SELECT value ->> 'version' {from}");
        let version = conn.first(what, &sql, [migration], |row| row.get(0))?;
        marker::check_up_to(conn, "the rule of a cohort", version, VERSION)?;

        let sql = format!("SELECT value {from}");
        Ok(conn.first(what, &sql, [migration], |row| json_column(row, 0))?.unwrap_or_default())
    }

    /// Whether a migration has a rule. Does not parse it.
    pub fn exists(conn: &Connection, migration: &str) -> Result<bool, DbError> {
        let sql = "SELECT 1 FROM _dotfill_meta WHERE key = 'cohort ' || ?1";
        Ok(knows_quarantine(conn)? && conn.has("look for a cohort", sql, [migration])?)
    }

    /// Writes the rule; the default removes it.
    pub fn save(&self, conn: &Connection, migration: &str) -> Result<(), DbError> {
        let what = "write the rule of a cohort";
        if *self == Self::default() {
            let sql = "DELETE FROM _dotfill_meta WHERE key = 'cohort ' || ?1";
            return conn.run(what, sql, [migration]).map(drop);
        }

        let mut rule = json!(self);
        rule["version"] = json!(VERSION);
        let sql = "INSERT OR REPLACE INTO _dotfill_meta (key, value) VALUES ('cohort ' || ?1, ?2)";
        conn.run(what, sql, (migration, rule.to_string())).map(drop)
    }
}

impl ModeRow {
    /// As [`Self::closed`], but also knows a cohort that has no share.
    #[doc(hidden, alias = "internal")]
    pub fn closed_in(self, conn: &Connection, id: &str) -> Result<ClosedObjects, DbError> {
        let has_rule = self.mode == Mode::ReadNewWriteBoth && CohortRule::exists(conn, id)?;
        Ok(if has_rule { ClosedObjects::Cohort } else { self.closed() })
    }
}
