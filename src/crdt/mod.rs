//! What replicates a database: nothing, cr-sqlite, or a Corrosion agent on top of it.

pub(crate) mod corrosion;
pub(crate) mod crsqlite;

use std::path::Path;

use rusqlite::Connection;

use self::crsqlite::CrTable;
use crate::db::{self, Access, DbError, Sql, Table, has_table};

/// What the database belongs to, read from its schema.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Environment {
    /// `crsqlite_version` of `crsql_master`, if that table exists.
    pub crsqlite_version: Option<i64>,
    /// Whether tables of Corrosion (`__corro_*`) exist.
    pub corrosion: bool,
}

/// Reads what kind of database this is.
pub fn environment(conn: &Connection) -> Result<Environment, DbError> {
    let corrosion = "SELECT 1 FROM sqlite_schema WHERE type = 'table' \
                     AND name LIKE '\\_\\_corro\\_%' ESCAPE '\\'";
    let corrosion = conn.has("look for the tables of Corrosion", corrosion, [])?;
    let version = "SELECT coalesce(max(CAST(value AS INTEGER)), 0) FROM crsql_master \
                   WHERE key = 'crsqlite_version'";
    let version = || conn.value("read the version of cr-sqlite", version, []);
    let crsqlite_version = has_table(conn, "crsql_master")?.then(version).transpose()?;
    Ok(Environment { crsqlite_version, corrosion })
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
pub(crate) fn reader(db: &Path) -> Result<rusqlite::Connection, DbError> {
    let conn = db::open(db, Access::Read)?;
    crsqlite::register(&conn)?;
    Ok(conn)
}
