//! The rows of `_dotfill_quarantine`: what was refused, from either source. What replaying or
//! dropping one does to the data is decided elsewhere; here only its status changes.

use rusqlite::{Connection, Row};
use serde::Serialize;
use serde_json::Value;

use super::{CohortRule, knows_quarantine};
use crate::db::{DbError, Sql, json_column};

words! {
    /// Where a refusal came from.
    pub enum QuarantineSource {
        /// An operation that admission refused or holds.
        Operation = "operation",
        /// An old-format write that arrived by replication.
        Write = "write",
    }
}

words! {
    /// What has become of a refusal.
    pub enum QuarantineStatus {
        /// Nothing yet.
        Waiting = "waiting",
        /// An operator had it decided again, and it was no longer refused.
        Replayed = "replayed",
        /// An operator gave it up.
        Dropped = "dropped",
    }
}

/// What is to be put into quarantine.
#[derive(Clone, Copy, Debug)]
pub struct Refusal<'a> {
    /// The migration by whose rules it was refused, if there is one.
    pub migration: Option<&'a str>,
    /// The change of that migration, if there is one.
    pub change_n: Option<i64>,
    /// Where it came from.
    pub source: QuarantineSource,
    /// What makes it the same refusal when it comes again; unique per source.
    pub identity: &'a str,
    /// `{"table": .., "key": [..]}`.
    pub object: &'a Value,
    /// A word.
    pub reason: &'a str,
    /// A JSON object.
    pub detail: &'a Value,
}

impl Refusal<'_> {
    /// Adds it, timed by the wall clock, for people to read. Where it is listed already, nothing
    /// changes. Returns its id. The caller holds a write transaction.
    pub fn insert(&self, conn: &Connection) -> Result<i64, DbError> {
        let what = "put a refusal into quarantine";
        let known = "SELECT id FROM _dotfill_quarantine WHERE source = ?1 AND identity = ?2";
        if let Some(id) = conn.first(what, known, (self.source, self.identity), |row| row.get(0))? {
            return Ok(id);
        }
        // A number that this database never gave before: dots may be derived from it.
        let number = "INSERT INTO _dotfill_meta (key, value) VALUES ('next_quarantine', 2) \
                      ON CONFLICT (key) DO UPDATE SET value = value + 1 RETURNING value - 1";
        let id = conn.value(what, number, [])?;
        let insert = "INSERT INTO _dotfill_quarantine (id, at, migration, change_n, source, \
                      identity, object, reason, detail, status) VALUES (?1, \
                      strftime('%Y-%m-%dT%H:%M:%fZ', 'now'), ?2, ?3, ?4, ?5, ?6, ?7, ?8, 'waiting')";
        let Self { migration, change_n, source, identity, reason, .. } = self;
        let (object, detail) = (self.object.to_string(), self.detail.to_string());
        let row = (id, migration, change_n, source, identity, object, reason, detail);
        conn.run(what, insert, row)?;
        Ok(id)
    }
}

/// Which rows are wanted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QuarantineFilter {
    /// Only those of this migration.
    pub migration: Option<String>,
    /// Only those that still wait.
    pub waiting_only: bool,
}

/// One row.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct QuarantineRow {
    /// Its number in this database.
    pub id: i64,
    /// When it was refused first, by the wall clock; for people.
    pub at: String,
    /// The migration by whose rules it was refused.
    pub migration: Option<String>,
    /// The change of that migration.
    pub change_n: Option<i64>,
    /// Where it came from.
    pub source: QuarantineSource,
    /// What makes it the same refusal when it comes again.
    pub identity: String,
    /// `{"table": .., "key": [..]}`.
    pub object: Value,
    /// A word.
    pub reason: String,
    /// A JSON object.
    pub detail: Value,
    /// What has become of it.
    pub status: QuarantineStatus,
}

const SELECT: &str = "SELECT id, at, migration, change_n, source, identity, object, reason, detail, \
                      status FROM _dotfill_quarantine";
const WANTED: &str = "(?1 IS NULL OR migration = ?1) AND (NOT ?2 OR status = 'waiting')";

impl QuarantineRow {
    /// The row with that id.
    pub fn read(conn: &Connection, id: i64) -> Result<Option<Self>, DbError> {
        if !knows_quarantine(conn)? {
            return Ok(None);
        }
        conn.first("read the quarantine", &format!("{SELECT} WHERE id = ?1"), [id], Self::from_row)
    }

    /// At most `limit` rows with an id above `after`, by id.
    pub fn page(
        conn: &Connection,
        filter: &QuarantineFilter,
        after: i64,
        limit: u32,
    ) -> Result<Vec<Self>, DbError> {
        if !knows_quarantine(conn)? {
            return Ok(Vec::new());
        }
        let sql = format!("{SELECT} WHERE {WANTED} AND id > ?3 ORDER BY id LIMIT ?4");
        let values = (&filter.migration, filter.waiting_only, after, limit);
        conn.all("read the quarantine", &sql, values, Self::from_row)
    }

    /// How many rows there are.
    pub fn count(conn: &Connection, filter: &QuarantineFilter) -> Result<u64, DbError> {
        if !knows_quarantine(conn)? {
            return Ok(0);
        }
        let sql = format!("SELECT count(*) FROM _dotfill_quarantine WHERE {WANTED}");
        conn.value("count the quarantine", &sql, (&filter.migration, filter.waiting_only))
    }

    fn from_row(row: &Row<'_>) -> rusqlite::Result<Self> {
        Ok(Self {
            id: row.get(0)?,
            at: row.get(1)?,
            migration: row.get(2)?,
            change_n: row.get(3)?,
            source: row.get(4)?,
            identity: row.get(5)?,
            object: json_column(row, 6)?,
            reason: row.get(7)?,
            detail: json_column(row, 8)?,
            status: row.get(9)?,
        })
    }

    /// Gives a row that waits another status. The caller holds a write transaction.
    pub fn settle(conn: &Connection, id: i64, status: QuarantineStatus) -> Result<(), DbError> {
        let sql = "UPDATE _dotfill_quarantine SET status = ?2 WHERE id = ?1";
        conn.run("decide a row of the quarantine", sql, (id, status)).map(drop)
    }
}

/// How many operations admission has buffered: those of one migration, or all.
pub fn buffered_operations(conn: &Connection, migration: Option<&str>) -> Result<u64, DbError> {
    if !knows_quarantine(conn)? {
        return Ok(0);
    }
    let sql = "SELECT count(*) FROM _dotfill_operations WHERE state = 'buffered' \
               AND (?1 IS NULL OR migration = ?1)";
    conn.value("count the buffered operations", sql, [migration])
}

/// Removes the refusals, modes and fleet of a migration. The caller holds a write
/// transaction, and knows that nothing waits.
pub fn forget_refusals(conn: &Connection, migration: &str) -> Result<(), DbError> {
    if !knows_quarantine(conn)? {
        return Ok(());
    }
    for table in ["_dotfill_quarantine", "_dotfill_operations", "_dotfill_modes", "_dotfill_fleet"]
    {
        let sql = format!("DELETE FROM {table} WHERE migration = ?1");
        conn.run("forget what was refused", &sql, [migration])?;
    }
    CohortRule::default().save(conn, migration)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn refuse(conn: &Connection, migration: &str, identity: &str) -> i64 {
        let refusal = Refusal {
            migration: Some(migration),
            change_n: None,
            source: QuarantineSource::Operation,
            identity,
            object: &json!({"table": "t", "key": [1]}),
            reason: "old-write",
            detail: &json!({}),
        };
        refusal.insert(conn).expect("inserted")
    }

    #[test]
    fn a_refusal_is_listed_once_and_its_number_is_never_used_again() {
        let conn = Connection::open_in_memory().expect("a database");
        crate::job::state::create(&conn).expect("tables");
        let (a, b) = (refuse(&conn, "m", "a"), refuse(&conn, "m", "b"));
        assert_eq!((refuse(&conn, "m", "a"), a, b), (1, 1, 2));
        conn.execute("DELETE FROM _dotfill_quarantine", []).expect("deleted");
        assert_eq!(refuse(&conn, "n", "a"), 3);
    }

    #[test]
    fn rows_are_found_by_migration_and_status() {
        let conn = Connection::open_in_memory().expect("a database");
        let all = QuarantineFilter::default();
        assert_eq!(QuarantineRow::count(&conn, &all).expect("no tables"), 0);
        crate::job::state::create(&conn).expect("tables");
        for (migration, identity) in [("m", "a"), ("n", "b"), ("m", "c")] {
            refuse(&conn, migration, identity);
        }
        QuarantineRow::settle(&conn, 1, QuarantineStatus::Dropped).expect("settled");
        let ids = |filter: &QuarantineFilter, after| {
            let rows = QuarantineRow::page(&conn, filter, after, 2).expect("rows");
            rows.into_iter().map(|row| row.id).collect::<Vec<_>>()
        };
        assert_eq!(ids(&all, 0), [1, 2]);
        assert_eq!(ids(&all, 2), [3]);
        let waiting = QuarantineFilter { migration: Some("m".to_owned()), waiting_only: true };
        assert_eq!(ids(&waiting, 0), [3]);
        assert_eq!(QuarantineRow::count(&conn, &waiting).expect("a count"), 1);
        let row = QuarantineRow::read(&conn, 1).expect("read").expect("there");
        assert_eq!(
            (row.status, row.object),
            (QuarantineStatus::Dropped, json!({"table":"t","key":[1]}))
        );
    }
}
