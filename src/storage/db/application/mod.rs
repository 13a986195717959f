//! The application's `SQLite`, which is usually not the one that is built into dotfill.
//!
//! This module finds its version, makes our connections behave like it where `SQLite` allows, and
//! lists what a migration would store that it cannot read ([`syntax`]) or computes differently
//! ([`entries`], [`values`], [`letters`], [`readings`], [`later`]). `job::application` decides what is refused.
//!
//! # The version
//! `SQLite` writes its version into bytes 96 to 99 of the header whenever it writes the first page, so
//! our own first write replaces the application's. It is therefore recorded in that transaction, in
//! the only row of `_dotfill_application`. A header with another version than ours is newer than the
//! record. Without either, an [`attribute`] of the file may have it; otherwise it is unknown. An application that has upgraded to our very version
//! looks like our own write, so messages say when the version [is only remembered](is_remembered).
//! While all migrations are closed SQL files, that table is dropped, and the key `application` in the newest
//! row of `_dotfill_scripts` has its two values.
//!
//! # Derived values
//! A derived value must be the same each time that it is computed, and on every replica. The record
//! therefore also has the digits of a REAL as text. They do not change while a derived change
//! exists, and are those of our own `SQLite` on cr-sqlite and for the changes of earlier releases.
//!
//! # Builds
//! These options matter in the builds of Debian, Alpine, Python, better-sqlite3, mattn/go-sqlite3
//! and the Ruby gem:
//! - `LIKE_DOESNT_MATCH_BLOBS` (Debian, better-sqlite3) refuses an index over such a BLOB.
//! - `ENABLE_ICU` (mattn, by a build tag) refuses an index if an existing one shows that build, and
//!   otherwise gives the warning `letter-case`.
//! - Without `ENABLE_FTS3_PARENTHESIS` (Python on Windows, the gem), a `MATCH` with operators on
//!   FTS3 or FTS4 differs, and gets a warning.
//! - For `DEFAULT_FOREIGN_KEYS` and `SECURE_DELETE`, dotfill follows a framework's connection, and
//!   otherwise the migration's pragmas.
//! - With `DQS=0`, the application gets an error for text in double quotes, never another result.
//!
//! On ARM, C compilers fuse a multiplication and an addition, so
//! `strftime('%f', 1700000002.0024843, 'unixepoch')` is `22.002` there and `22.003` on x86-64.

mod attribute;
pub mod characters;
mod dates;
mod definition;
pub mod entries;
mod later;
pub mod letters;
pub mod matching;
mod origins;
pub mod quoted_text;
pub(crate) mod readings;
mod results;
mod rows;
pub mod settings;
pub mod syntax;
pub mod values;
mod version;

use std::path::Path;

use rusqlite::Connection;

pub use self::definition::Definition;
pub use self::version::{SqliteVersion, VersionRange};
use super::{DbError, Doing, Sql, has_table};
use crate::db::marker;

const WHAT: &str = "look up the application's version of SQLite";
const TABLE: &str = "_dotfill_application";
const FORMAT: u32 = 1;

/// The version of the application's `SQLite`; `None` if only our own version is known to have written.
pub fn version(conn: &Connection) -> Result<Option<SqliteVersion>, DbError> {
    match in_header(conn) {
        Some(version) => Ok(Some(version)),
        None => Ok(recorded(conn)?.map(|(version, _)| version).or_else(|| attribute::read(conn))),
    }
}

/// Saves the version before a new connection can replace it in the header, or drop its record.
pub(super) fn remember(conn: &Connection) -> Result<(), DbError> {
    version(conn)?.into_iter().for_each(|version| attribute::write(conn, version));
    Ok(())
}

/// The version like which a run computes: the application's if that is known, else dotfill's own.
pub fn imitated(version: Option<SqliteVersion>) -> SqliteVersion {
    version.unwrap_or_else(SqliteVersion::own)
}

/// Whether [`version`] comes from the record, and may be outdated.
pub fn is_remembered(conn: &Connection) -> bool {
    in_header(conn).is_none()
}

/// Records `known`, or else the version in the header. The caller holds a write transaction in which
/// dotfill's tables exist.
pub fn record(conn: &Connection, known: Option<SqliteVersion>) -> Result<(), DbError> {
    let before = recorded(conn)?;
    let version = known.or_else(|| in_header(conn)).or(before.map(|(version, _)| version));
    let Some(version) = version.or_else(|| attribute::read(conn)) else { return Ok(()) };
    let derived = "SELECT 1 FROM _dotfill_changes WHERE kind <> 'statement'";
    let digits = if conn.has(WHAT, derived, [])? || has_table(conn, "crsql_master")? {
        before.map_or_else(|| SqliteVersion::own().real_digits(), |(_, digits)| digits)
    } else {
        version.real_digits()
    };
    if before != Some((version, digits)) || !has_table(conn, TABLE)? {
        let what = "record the application's version of SQLite";
        conn.execute_batch(&format!(
            "CREATE TABLE IF NOT EXISTS {TABLE} (/* version {FORMAT} */ id INTEGER PRIMARY KEY, \
             sqlite_version INTEGER NOT NULL, real_digits INTEGER NOT NULL);
             REPLACE INTO {TABLE} VALUES (1, {}, {digits})",
            version.number()
        ))
        .doing(what)?;
    }
    settings::set_real_digits(conn, digits)
}

/// Moves the record into the newest row of `_dotfill_scripts`, which must exist, and drops its table. The caller holds a
/// write transaction.
pub fn move_record(conn: &Connection) -> Result<(), DbError> {
    let Some((version, digits)) = recorded(conn)? else { return Ok(()) };
    conn.execute_batch(&format!(
        "UPDATE _dotfill_scripts SET state = json_set(state, '$.application', json_array({}, {digits})) \
         WHERE n = (SELECT max(n) FROM _dotfill_scripts); DROP TABLE IF EXISTS {TABLE}",
        version.number()
    ))
    .doing("record the application's version of SQLite")
}

/// Makes a new connection write a REAL as text in the way that the derived values of its database do.
pub(super) fn configure(conn: &Connection) -> Result<(), DbError> {
    let sql = "SELECT 1 FROM sqlite_schema WHERE name IN ('_dotfill_migrations', 'crsql_master')";
    let digits = if conn.has(WHAT, sql, [])? {
        recorded(conn)?.map(|(_, digits)| digits)
    } else {
        Some(imitated(in_header(conn).or_else(|| attribute::read(conn))).real_digits())
    };
    digits.map_or(Ok(()), |digits| settings::set_real_digits(conn, digits))
}

fn in_header(conn: &Connection) -> Option<SqliteVersion> {
    let header = super::open::head(Path::new(conn.path()?)).ok()?;
    let number = u32::from_be_bytes(header.get(96..100)?.try_into().ok()?);
    SqliteVersion::from_number(number).filter(|version| *version != SqliteVersion::own())
}

/// The recorded version, and the digits of derived values.
fn recorded(conn: &Connection) -> Result<Option<(SqliteVersion, u8)>, DbError> {
    let _snapshot = super::ensure_snapshot(conn)?;
    let select = if let Some(sql) = super::definition(conn, "table", TABLE)? {
        marker::check_up_to(conn, TABLE, marker::of_table(&sql), FORMAT)?;
        format!("SELECT sqlite_version, real_digits FROM {TABLE}")
    } else if has_table(conn, "_dotfill_scripts")? {
        "SELECT state ->> '$.application[0]', state ->> '$.application[1]' FROM _dotfill_scripts \
         WHERE instr(state, '\"application\":[') AND json_valid(state) \
         AND state ->> '$.application[0]' IS NOT NULL ORDER BY n DESC"
            .to_owned()
    } else {
        return Ok(None);
    };
    let row = conn.first(WHAT, &select, [], |row| <(u32, u8)>::try_from(row))?;
    Ok(row.and_then(|(number, digits)| Some((SqliteVersion::from_number(number)?, digits))))
}
