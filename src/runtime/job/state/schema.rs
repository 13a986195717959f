//! The `_dotfill_*` tables themselves: created when they are needed, recognised, removed.

use rusqlite::Connection;

use crate::db::marker;
use crate::db::quote::ident;
use crate::db::schema::Objects;
use crate::db::{DbError, Doing, Sql, has_table};
use crate::job::earlier;

/// What a database with a migration has in any case. Two pages: most files are small. The comment is
/// the version marker of all state tables.
const BASE: &str = "
CREATE TABLE _dotfill_migrations (/* version 7 */
  id TEXT PRIMARY KEY NOT NULL,
  digest BLOB NOT NULL,
  text TEXT NOT NULL,
  phase TEXT NOT NULL,
  sqlite_version TEXT NOT NULL,
  dotfill_version TEXT NOT NULL,
  proof TEXT
) WITHOUT ROWID;
CREATE TABLE _dotfill_changes (
  n INTEGER PRIMARY KEY,
  migration TEXT,
  position INTEGER,
  table_name TEXT,
  column_name TEXT,
  strategy TEXT,
  phase TEXT,
  column_added INTEGER,
  seeded INTEGER,
  filled INTEGER,
  null_clocks INTEGER DEFAULT 0,
  checkpoint TEXT,
  checkpoint_schema INTEGER,
  rows_total INTEGER DEFAULT 0,
  rows_passed INTEGER DEFAULT 0,
  rows_written INTEGER DEFAULT 0,
  rows_skipped INTEGER DEFAULT 0,
  change_records_written INTEGER DEFAULT 0,
  kind TEXT DEFAULT 'column',
  reads TEXT DEFAULT '[]',
  was_plain INTEGER DEFAULT 0
);
";

/// What is made for those who need it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// The lease and the events: for work that takes more than one transaction.
    Job,
    /// How far deltas were shipped and applied.
    Deltas,
    /// What changes of kind `index` have built.
    Indexes,
    /// Sets, their modes, replicated operations and quarantine.
    Sets,
}

impl Part {
    /// All of them.
    pub const ALL: [Self; 4] = [Self::Job, Self::Deltas, Self::Indexes, Self::Sets];

    /// The names of its tables.
    pub(super) fn tables(self) -> impl Iterator<Item = &'static str> {
        let tables = self.schema().split(';').filter(|sql| sql.contains("CREATE TABLE"));
        tables.filter_map(|sql| sql.split_whitespace().find(|word| word.starts_with("_dotfill_")))
    }

    const fn schema(self) -> &'static str {
        match self {
            Self::Job => JOB,
            Self::Deltas => DELTAS,
            Self::Indexes => INDEXES,
            Self::Sets => SETS,
        }
    }
}

const JOB: &str = "
CREATE TABLE IF NOT EXISTS _dotfill_lease (
  migration TEXT PRIMARY KEY NOT NULL,
  host TEXT,
  pid INTEGER,
  token INTEGER NOT NULL,
  heartbeat INTEGER NOT NULL DEFAULT 0,
  stop INTEGER NOT NULL DEFAULT 0,
  throttle TEXT
) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS _dotfill_runner (
  migration TEXT PRIMARY KEY NOT NULL,
  token INTEGER NOT NULL,
  place TEXT,
  started INTEGER,
  lease_ms INTEGER NOT NULL,
  rows_before INTEGER NOT NULL
) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS _dotfill_settings (
  migration TEXT PRIMARY KEY NOT NULL,
  asked TEXT NOT NULL DEFAULT '{}',
  by TEXT,
  at TEXT,
  flags TEXT NOT NULL DEFAULT '{}'
) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS _dotfill_samples (
  migration TEXT NOT NULL,
  at REAL NOT NULL,
  rows INTEGER NOT NULL,
  paused TEXT,
  PRIMARY KEY (migration, at)
) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS _dotfill_events (
  id INTEGER PRIMARY KEY,
  at TEXT NOT NULL,
  migration TEXT NOT NULL,
  kind TEXT NOT NULL,
  detail TEXT NOT NULL
);
CREATE INDEX IF NOT EXISTS _dotfill_events_migration ON _dotfill_events (migration, id);
";

const DELTAS: &str = "
CREATE TABLE IF NOT EXISTS _dotfill_applied (
  migration TEXT PRIMARY KEY NOT NULL,
  place TEXT NOT NULL,
  ordinal INTEGER NOT NULL,
  digest BLOB NOT NULL,
  rows_done INTEGER NOT NULL,
  whole INTEGER NOT NULL
) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS _dotfill_shipped (
  migration TEXT PRIMARY KEY NOT NULL,
  place TEXT NOT NULL,
  ordinal INTEGER NOT NULL,
  digest BLOB NOT NULL,
  last_id INTEGER NOT NULL
) WITHOUT ROWID;
";

const INDEXES: &str = "
CREATE TABLE IF NOT EXISTS _dotfill_indexes (
  n INTEGER PRIMARY KEY,
  name TEXT NOT NULL,
  made INTEGER NOT NULL
);
";

const SETS: &str = "
CREATE TABLE IF NOT EXISTS _dotfill_meta (key TEXT PRIMARY KEY, value) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS _dotfill_sets (
  n INTEGER PRIMARY KEY,
  adds TEXT NOT NULL,
  removes TEXT NOT NULL,
  view TEXT NOT NULL,
  adds_made INTEGER NOT NULL,
  removes_made INTEGER NOT NULL
);
CREATE TABLE IF NOT EXISTS _dotfill_modes (
  migration TEXT PRIMARY KEY NOT NULL,
  mode TEXT NOT NULL,
  cohort_percent INTEGER NOT NULL DEFAULT 0 CHECK (cohort_percent BETWEEN 0 AND 100),
  round INTEGER NOT NULL DEFAULT 0,
  closing INTEGER NOT NULL DEFAULT 0,
  late INTEGER NOT NULL DEFAULT 0
) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS _dotfill_fleet (
  migration TEXT PRIMARY KEY NOT NULL,
  place TEXT NOT NULL,
  replica TEXT NOT NULL
) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS _dotfill_quarantine (
  id INTEGER PRIMARY KEY,
  at TEXT NOT NULL,
  migration TEXT,
  change_n INTEGER,
  source TEXT NOT NULL,
  identity TEXT NOT NULL,
  object TEXT NOT NULL,
  reason TEXT NOT NULL,
  detail TEXT NOT NULL,
  status TEXT NOT NULL
);
CREATE UNIQUE INDEX IF NOT EXISTS _dotfill_quarantine_identity
  ON _dotfill_quarantine (source, identity);
CREATE INDEX IF NOT EXISTS _dotfill_quarantine_status
  ON _dotfill_quarantine (status, migration, id);
CREATE TABLE IF NOT EXISTS _dotfill_operations (
  seq INTEGER PRIMARY KEY,
  op_id TEXT UNIQUE NOT NULL,
  fingerprint BLOB NOT NULL,
  migration TEXT,
  state TEXT NOT NULL,
  decision TEXT NOT NULL,
  operation TEXT,
  bytes INTEGER NOT NULL,
  announced INTEGER NOT NULL
);
CREATE INDEX IF NOT EXISTS _dotfill_operations_buffered
  ON _dotfill_operations (bytes) WHERE state = 'buffered';
CREATE INDEX IF NOT EXISTS _dotfill_operations_unsaid
  ON _dotfill_operations (seq) WHERE announced = 0;
CREATE TABLE IF NOT EXISTS _dotfill_missing (
  seq INTEGER NOT NULL,
  what TEXT NOT NULL,
  PRIMARY KEY (seq, what)
) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS _dotfill_missing_what ON _dotfill_missing (what, seq);
CREATE TABLE IF NOT EXISTS _dotfill_outcomes (
  change_n INTEGER NOT NULL,
  outcome TEXT NOT NULL,
  reason TEXT NOT NULL,
  writes INTEGER NOT NULL,
  PRIMARY KEY (change_n, outcome, reason)
) WITHOUT ROWID;
";

/// Whether this database has tables of ours.
pub fn exists(conn: &Connection) -> Result<bool, DbError> {
    Ok(earlier::state::version(conn)?.is_some())
}

/// Whether the tables know of modes, admitted operations and quarantine.
pub fn knows_quarantine(conn: &Connection) -> Result<bool, DbError> {
    has_table(conn, "_dotfill_quarantine")
}

/// Whether the tables know how fast jobs were.
pub(super) fn has_samples(conn: &Connection) -> Result<bool, DbError> {
    has_table(conn, "_dotfill_samples")
}

pub(super) const EVENTS: &str = "_dotfill_events";

/// Creates only the table of events, which a file that takes one transaction needs too. The caller
/// holds a write transaction.
pub fn create_events(conn: &Connection) -> Result<(), DbError> {
    let mut tables = JOB.split(';').filter(|sql| sql.contains("TABLE") && sql.contains(EVENTS));
    tables.try_for_each(|sql| conn.execute_batch(sql).doing("create dotfill's tables"))
}

/// Whether the tables know of leases.
pub fn knows_jobs(conn: &Connection) -> Result<bool, DbError> {
    has_table(conn, "_dotfill_lease")
}

/// Creates all tables, if they are absent. The caller holds a write transaction.
pub fn create(conn: &Connection) -> Result<(), DbError> {
    create_parts(conn, &Part::ALL)
}

/// Creates the tables that every migration has, and those of `parts`, if they are absent, and
/// upgrades those of an earlier release. The caller holds a write transaction.
pub fn create_parts(conn: &Connection, parts: &[Part]) -> Result<(), DbError> {
    let what = "create dotfill's tables";
    match earlier::state::version(conn)? {
        None => conn.execute_batch(BASE).doing(what)?,
        Some(marker::VERSION) => {}
        Some(earlier) => {
            let schemas = [&[BASE][..], &Part::ALL.map(Part::schema)].concat();
            earlier::state::upgrade(conn, earlier, &schemas)?;
        }
    }
    crate::db::application::record(conn, None)?;
    if parts.is_empty() {
        return Ok(());
    }
    let names = Objects::of(conn).names()?;
    for statement in parts.iter().flat_map(|part| part.schema().split(';')) {
        let name = statement.split_whitespace().find(|word| word.starts_with("_dotfill_"));
        if name.is_some_and(|name| !names.iter().any(|known| known == name)) {
            conn.execute_batch(statement).doing(what)?;
        }
    }
    Ok(())
}

/// A number for a new change, which no other one in this database has.
pub fn next_change_number(conn: &Connection) -> Result<i64, DbError> {
    conn.value("number a change", "SELECT coalesce(max(n), 0) + 1 FROM _dotfill_changes", [])
}

/// Drops all tables of ours, but for those that a trigger looks at which has stayed. The caller holds
/// a write transaction and knows that no migration is left.
pub fn drop_all(conn: &Connection) -> Result<(), DbError> {
    let what = "drop dotfill's tables";
    let stay = tables_in_use(conn)?;
    for name in Objects::tables(conn).prefixed("_dotfill_").names()? {
        if crate::job::standing::is_own(&name) && !stay.contains(&name) {
            conn.execute_batch(&format!("DROP TABLE {}", ident(&name))).doing(what)?;
        }
    }
    earlier::self_view::detach(conn)
}

/// Tables of ours that triggers look at which stay when a migration is forgotten: without them every
/// write that fires such a trigger would fail.
pub fn tables_in_use(conn: &Connection) -> Result<Vec<String>, DbError> {
    let kept = Objects::triggers(conn).prefixed("_dotfill_kept_").definitions()?;
    let mut names = Objects::of(conn).kinds(&["table", "view"]).prefixed("_dotfill_").names()?;
    names.retain(|name| kept.iter().any(|sql| sql.contains(name)));
    names.sort();
    Ok(names)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_are_made_when_they_are_needed_and_go_together() {
        let conn = Connection::open_in_memory().expect("a database");
        let count = || Objects::of(&conn).names().expect("names").len();
        assert!(!exists(&conn).expect("none"));
        create_parts(&conn, &[]).expect("the first");
        let few = count();
        assert!(exists(&conn).expect("some") && !knows_jobs(&conn).expect("no lease"));
        create(&conn).expect("all");
        create(&conn).expect("all, again");
        assert!(knows_jobs(&conn).expect("a lease") && count() > few);
        drop_all(&conn).expect("none");
        assert_eq!(count(), 0);
    }

    #[test]
    fn a_later_version_is_refused() {
        let conn = Connection::open_in_memory().expect("a database");
        let sql = BASE.replace("version 7", "version 99");
        conn.execute_batch(&sql).expect("another version");
        let error = exists(&conn).expect_err("a refusal").to_string();
        assert!(error.contains("a later release"), "{error}");
    }
}
