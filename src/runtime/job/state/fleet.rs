//! The rows of `_dotfill_fleet`: to whom a replica reports where it stands, and under which name.

use rusqlite::Connection;

use crate::db::{DbError, Sql, has_table};

/// The fleet of one migration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FleetRow {
    /// The folder of the fleet's reports, or what tells its cluster.
    pub place: String,
    /// How this replica is called there.
    pub replica: String,
}

impl FleetRow {
    /// The row of a migration, if it was told of a fleet.
    pub fn read(conn: &Connection, migration: &str) -> Result<Option<Self>, DbError> {
        if !has_table(conn, "_dotfill_fleet")? {
            return Ok(None);
        }
        let sql = "SELECT place, replica FROM _dotfill_fleet WHERE migration = ?1";
        conn.first("read the fleet", sql, [migration], |row| {
            Ok(Self { place: row.get(0)?, replica: row.get(1)? })
        })
    }

    /// Writes the row.
    pub fn save(&self, conn: &Connection, migration: &str) -> Result<(), DbError> {
        let sql = "INSERT OR REPLACE INTO _dotfill_fleet (migration, place, replica) \
                   VALUES (?1, ?2, ?3)";
        conn.run("remember the fleet", sql, (migration, &self.place, &self.replica)).map(drop)
    }
}
