//! The second part of `dotfill demo` (the first is in `shop`): a derived column, and two replicas of one
//! table. They use cr-sqlite if its extension is available, and are plain databases otherwise.
//!
//! Both replicas hold rows of a third site, as if they had merged them: bulk SQL writes the rows, and
//! their clock rows as the extension would have (for an insert one for each column outside of the key,
//! at version 1, one `db_version` per transaction). The second database is a copy of the first with a
//! site id of its own.

pub(crate) mod fleet;
pub(crate) mod shop;

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rusqlite::config::DbConfig;
use rusqlite::types::Value;
use rusqlite::{Connection, params_from_iter};

use crate::db::crdt::crsqlite;
use crate::db::{DbError, Doing, Sql};
use crate::job::error::{Result, RunError};

/// The migration.
pub const MIGRATION: &str = r#"id = "machines-owner"

[[change]]
kind = "column"
table = "machines"
column = "owner"
type = "TEXT"
value = "'o-' || app"
"#;

/// The name of its file.
pub const FILE: &str = "machines-owner.toml";

/// The files that [`make`] creates.
pub(crate) const FILES: [&str; 3] = ["a.db", "b.db", FILE];

const ROWS_PER_TRANSACTION: u64 = 10_000;

/// The fields of a change record.
const FIELDS: &str = "\"table\", pk, cid, val, col_version, db_version, site_id, cl, seq, ts";

/// The library of cr-sqlite: what the variable `DOTFILL_CRSQLITE` names, else what `tools/crsqlite`
/// has left below the present folder.
pub fn find_extension() -> Option<PathBuf> {
    let named = std::env::var_os("DOTFILL_CRSQLITE").filter(|name| !name.is_empty());
    let made = || Path::new("target/crsqlite/crsqlite.so").canonicalize().ok();
    named.map(PathBuf::from).or_else(made)
}

/// One replica.
#[derive(Clone, Debug)]
pub struct Replica {
    /// Its file.
    pub path: PathBuf,
    /// The library of cr-sqlite, if it is replicated.
    pub extension: Option<PathBuf>,
}

/// Makes the migration file and the replicas `a.db` and `b.db` in `folder`, with so many rows. Files
/// that are there are never written to.
///
/// # Errors
/// [`RunError`]; what was made so far stays.
pub fn make(
    folder: &Path,
    rows: u64,
    extension: Option<&Path>,
    cancel: &AtomicBool,
) -> Result<[Replica; 2]> {
    let a = Replica { path: folder.join("a.db"), extension: extension.map(Path::to_owned) };
    refuse_existing(folder, &FILES)?;
    write_new(&folder.join(FILE), MIGRATION)?;
    a.create(rows, cancel)?;
    let b = a.copy_as("b.db")?;
    Ok([a, b])
}

/// Refuses a folder that already contains one of the demo's files.
pub(crate) fn refuse_existing(folder: &Path, names: &[&str]) -> Result<(), DbError> {
    let mut paths = names.iter().map(|name| folder.join(name));
    paths.find(|path| path.symlink_metadata().is_ok()).map_or(Ok(()), |path| {
        Err(DbError::unusable(path, "already exists", "give --folder an empty or a new folder"))
    })
}

fn write_new(path: &Path, text: &str) -> Result<(), DbError> {
    let written = File::create_new(path).and_then(|mut file| file.write_all(text.as_bytes()));
    written.map_err(DbError::io(path, "write it"))
}

/// Calls a function of the extension for its effect.
fn call(conn: &Connection, function: &str) -> Result<(), DbError> {
    let sql = format!("SELECT {function}");
    conn.value::<Value>(&format!("call {function}"), &sql, []).map(drop)
}

impl Replica {
    /// Creates the table, with so many rows.
    fn create(&self, rows: u64, cancel: &AtomicBool) -> Result<()> {
        self.execute(
            "CREATE TABLE machines (id INTEGER NOT NULL PRIMARY KEY, app TEXT, region TEXT, note TEXT)",
        )?;
        if self.extension.is_some() {
            self.execute("SELECT crsql_as_crr('machines')")?;
        }
        self.fill(rows, cancel)
    }

    /// Makes another replica in the same folder, with a site id of its own.
    fn copy_as(&self, name: &str) -> Result<Self, DbError> {
        let copy = Self { path: self.path.with_file_name(name), ..self.clone() };
        std::fs::copy(&self.path, &copy.path).map_err(DbError::io(&copy.path, "write it"))?;
        if self.extension.is_some() {
            copy.bulk(
                "DELETE FROM crsql_db_versions WHERE site_id = \
                 (SELECT site_id FROM crsql_site_id WHERE ordinal = 0); \
                 UPDATE crsql_site_id SET site_id = randomblob(16) WHERE ordinal = 0;",
            )?;
        }
        Ok(copy)
    }

    /// Runs `body` on an application's connection: with the extension, recording.
    fn with<T>(&self, body: impl FnOnce(&Connection) -> Result<T, DbError>) -> Result<T, DbError> {
        let what = "open a replica of the demo";
        let conn = Connection::open(&self.path).doing(what)?;
        conn.busy_timeout(Duration::from_secs(5)).doing(what)?;
        conn.execute_batch("PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL").doing(what)?;
        let Some(library) = &self.extension else { return body(&conn) };
        crsqlite::load_extension(&conn, library)?;
        call(&conn, "crsql_internal_sync_bit(0)")?;
        let result = body(&conn);
        crsqlite::finalize(&conn)?;
        result
    }

    /// Runs SQL that no trigger records: nobody else has the file yet, and a demo that is cut short begins
    /// anew.
    fn bulk(&self, sql: &str) -> Result<(), DbError> {
        let what = "fill the tables of the demo";
        let conn = Connection::open(&self.path).doing(what)?;
        conn.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, false).doing(what)?;
        conn.execute_batch("PRAGMA synchronous = OFF; PRAGMA cache_size = -65536;").doing(what)?;
        conn.execute_batch(sql).doing(what)
    }

    /// Rows of about 115 bytes, and their clock rows.
    fn fill(&self, rows: u64, cancel: &AtomicBool) -> Result<()> {
        let mut version = 0;
        while version * ROWS_PER_TRANSACTION < rows {
            if cancel.load(Ordering::Relaxed) {
                return Err(RunError::Interrupted { doing: "making the demo's databases" });
            }
            let next = version * ROWS_PER_TRANSACTION + 1;
            let last = rows.min(next + ROWS_PER_TRANSACTION - 1);
            version += 1;
            let rows_sql = format!(
                "BEGIN; WITH RECURSIVE n(n) AS (VALUES ({next}) UNION ALL SELECT n + 1 FROM n \
                 WHERE n < {last}) INSERT INTO machines SELECT n, printf('app-%05d', n * 7919 % \
                 20000), substr('eu-westus-eastap-east', n % 3 * 7 + 1, 7), hex(randomblob(47)) \
                 FROM n;"
            );
            let clock_sql = format!(
                "INSERT INTO machines__crsql_pks SELECT id, id FROM machines \
                 WHERE id BETWEEN {next} AND {last}; \
                 INSERT INTO machines__crsql_clock \
                 (key, col_name, col_version, db_version, site_id, seq) \
                 SELECT id, c.column1, 1, {version}, 1, 3 * (id - {next}) + c.column2 \
                 FROM machines CROSS JOIN (VALUES ('app', 0), ('note', 2), ('region', 1)) AS c \
                 WHERE id BETWEEN {next} AND {last};"
            );
            let clock_sql = if self.extension.is_some() { &clock_sql } else { "" };
            self.bulk(&format!("{rows_sql}{clock_sql}COMMIT;"))?;
        }
        if self.extension.is_some() {
            self.bulk(&format!(
                "INSERT INTO crsql_site_id (site_id, ordinal) VALUES (randomblob(16), 1); \
                 INSERT INTO crsql_db_versions SELECT site_id, {version} FROM crsql_site_id \
                 WHERE ordinal = 1;"
            ))?;
        }
        Ok(())
    }

    /// Writes as a user, here and on `other`: the change records are merged there; plain databases
    /// replicate nothing, so there the application writes twice.
    pub(crate) fn write(&self, other: &Self, sql: &str) -> Result<(), DbError> {
        self.execute(sql)?;
        if self.extension.is_some() { self.send(other) } else { other.execute(sql) }
    }

    /// Merges the change records that this replica has made into `other`.
    pub(crate) fn send(&self, other: &Self) -> Result<(), DbError> {
        self.send_where(other, "1")
    }

    /// As [`Self::send`], for the records that meet a condition.
    pub(crate) fn send_where(&self, other: &Self, condition: &str) -> Result<(), DbError> {
        let what = "merge change records";
        let own = format!(
            "SELECT {FIELDS} FROM crsql_changes WHERE site_id = crsql_site_id() AND db_version > 0 \
             AND {condition}"
        );
        let records = self.with(|conn| conn.all(what, &own, [], crate::db::cells))?;

        let merge =
            format!("INSERT INTO crsql_changes ({FIELDS}) VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?)");
        other.with(|conn| {
            let transaction = conn.unchecked_transaction().doing(what)?;
            crsqlite::set_timestamp(conn)?;
            for record in records {
                conn.run(what, &merge, params_from_iter(record))?;
            }
            transaction.commit().doing(what)
        })
    }

    /// The cell `owner` of a row.
    pub(crate) fn owner(&self, id: u64) -> Result<Option<String>, DbError> {
        let sql = "SELECT owner FROM machines WHERE id = ?1";
        self.with(|conn| conn.value("read a row of the demo", sql, [id]))
    }

    /// How many cells of the table have a change record; 0 of a plain database.
    pub(crate) fn change_records(&self) -> Result<u64, DbError> {
        if self.extension.is_none() {
            return Ok(0);
        }
        let sql = "SELECT count(*) FROM machines__crsql_clock WHERE db_version > 0";
        self.with(|conn| conn.value("count the change records of the demo", sql, []))
    }
}
