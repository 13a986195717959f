//! What replicates a database: nothing, cr-sqlite, or a Corrosion agent on top of it.

pub mod corrosion;
pub mod crsqlite;
pub mod positions;

use std::path::Path;

use rusqlite::Connection;

use self::crsqlite::CrTable;
use crate::db::{self, Access, DbError, Sql, Table};

/// What the database belongs to, read from its schema.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Environment {
    /// Whether tables of cr-sqlite exist.
    pub crsqlite: bool,
    /// Whether it keeps a version for each site, as it does since 0.17. Only then can change records be
    /// written beside it.
    pub site_versions: bool,
    /// Whether tables of Corrosion (`__corro_*`) exist.
    pub corrosion: bool,
}

/// Reads what kind of database this is.
pub fn environment(conn: &Connection) -> Result<Environment, DbError> {
    let sql = "SELECT total(name = 'crsql_master' OR name GLOB '*__crsql_clock') > 0, \
               total(name = 'crsql_db_versions') > 0, total(name GLOB '__corro_*') > 0 \
               FROM sqlite_schema WHERE type = 'table'";
    let found = conn.first("look for the tables of cr-sqlite and Corrosion", sql, [], |row| {
        Ok(Environment {
            crsqlite: row.get(0)?,
            site_versions: row.get(1)?,
            corrosion: row.get(2)?,
        })
    })?;
    Ok(found.unwrap_or_default())
}

/// Where the cells of a table and their change records live.
#[derive(Clone, Debug)]
pub enum Layout {
    /// A plain table: no change records.
    Plain,
    /// A table of cr-sqlite.
    CrSqlite(CrTable),
}

impl Layout {
    /// True for a table without change records.
    pub const fn is_plain(&self) -> bool {
        matches!(self, Self::Plain)
    }

    /// The tables of cr-sqlite, if it is one of its tables.
    pub const fn crsqlite(&self) -> Option<&CrTable> {
        match self {
            Self::Plain => None,
            Self::CrSqlite(cr) => Some(cr),
        }
    }

    /// That of a table.
    pub fn of(conn: &Connection, table: &Table) -> Result<Self, DbError> {
        Ok(CrTable::find(conn, table)?.map_or(Self::Plain, Self::CrSqlite))
    }
}

/// A connection for reading, on which the schema's functions are known.
pub fn reader(db: &Path) -> Result<rusqlite::Connection, DbError> {
    let conn = db::open(db, Access::Read)?;
    crsqlite::register(&conn)?;
    Ok(conn)
}
