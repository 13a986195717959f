//! Hashes everything that the check of a new file reads from a database, apart from its rows. That digest is the
//! *basis* of the check's result, which is called a *judgement*: databases with the same basis can share one.

use rusqlite::Connection;

use crate::db::sabotage::Sabotage;
use crate::db::schema::Objects;
use crate::db::{self, DbError, Sql};
use crate::job::application::sqlite_version;
use crate::job::options::RunOptions;
use crate::job::state::Phase;

const WHAT: &str = "compare the schema with those of other databases";

/// A digest of the application's definitions, its statistics, its encoding and its version of `SQLite`.
///
/// Returns `None` unless the database is *plain*: nothing replicates it, and dotfill keeps nothing in it but the
/// records of SQL files that have ended. Such records do not affect a judgement.
pub(super) fn digest(conn: &Connection, options: &RunOptions) -> Result<Option<[u8; 32]>, DbError> {
    let mut text = Vec::new();
    let (mut is_plain, mut has_records, mut has_statistics) = (true, false, false);
    Objects::of(conn).each_raw(&mut |[name, table, sql]| {
        has_records |= name == b"_dotfill_migrations";
        has_statistics |= name == b"sqlite_stat1";
        let is_own = table.starts_with(b"_dotfill") && !sql.starts_with(b"CREATE VIEW");
        is_plain &= is_own || !is_of_a_tool(name);
        if !is_own && !Sabotage::BlindToSchema.is_enabled() {
            for part in [name, sql] {
                text.extend_from_slice(&part.len().to_le_bytes());
                text.extend_from_slice(part);
            }
        }
    })?;
    if !is_plain || has_records && has_open_migration(conn) {
        return Ok(None);
    }

    if has_statistics {
        let sql = "SELECT tbl, idx, stat FROM main.sqlite_stat1";
        db::each_row(conn, (WHAT, sql), [], &mut |row| {
            db::encode_row(row, 3, &mut text).map(|()| true)
        })?;
    }
    text.extend(conn.setting::<String>("encoding")?.bytes());
    let version = sqlite_version(conn, options)?.filter(|_| !Sabotage::BlindToVersion.is_enabled());
    text.extend(version.map_or(0, db::SqliteVersion::number).to_le_bytes());
    Ok(Some(blake3::hash(&text).into()))
}

pub(super) fn is_plain(conn: &Connection, options: &RunOptions) -> Result<bool, DbError> {
    Ok(digest(conn, options)?.is_some())
}

/// Whether an object belongs to dotfill, cr-sqlite, Corrosion or Litestream.
fn is_of_a_tool(name: &[u8]) -> bool {
    ["_dotfill", "crsql_", "__corro_", "_litestream_"]
        .iter()
        .any(|start| name.starts_with(start.as_bytes()))
        || name.ends_with(b"__crsql_clock")
}

/// Whether the database has an unfinished migration or a change that keeps a derived value up to date. Also returns
/// true if this release cannot query the records.
fn has_open_migration(conn: &Connection) -> bool {
    let sql = "SELECT 1 FROM _dotfill_changes WHERE kind <> 'statement' \
               UNION ALL SELECT 1 FROM _dotfill_migrations WHERE phase NOT IN (?1, ?2, ?3)";
    conn.has(WHAT, sql, [Phase::Following, Phase::Closed, Phase::RolledBack]).unwrap_or(true)
}
