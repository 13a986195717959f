//! The site under which a migration publishes change records.

use rusqlite::Connection;

use crate::db::{DbError, Sql};

/// The site under which one migration publishes from one replica, inside one transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Publisher {
    /// Its ordinal in `crsql_site_id`.
    pub ordinal: i64,
    /// The version that this transaction writes.
    pub db_version: i64,
}

impl Publisher {
    /// The publisher site of a migration on the replica with site id `local`:
    /// `derive_key("dotfill 2026-11 publisher site v1", field(migration id), field(site id))[0..16]`,
    /// where `field` is the u64 LE length and the bytes.
    pub fn site(migration: &str, local: &[u8]) -> [u8; 16] {
        let mut hasher = blake3::Hasher::new_derive_key("dotfill 2026-11 publisher site v1");
        for field in [migration.as_bytes(), local] {
            hasher.update(&(field.len() as u64).to_le_bytes());
            hasher.update(field);
        }
        let mut site = [0; 16];
        site.copy_from_slice(&hasher.finalize().as_bytes()[..16]);
        site
    }

    /// The ordinals, in this database, of the publisher sites of a migration on any replica.
    pub fn ordinals(conn: &Connection, migration: &str) -> Result<Vec<i64>, DbError> {
        let sites: Vec<(Vec<u8>, i64)> = conn.all(
            "read the sites of cr-sqlite",
            "SELECT site_id, ordinal FROM crsql_site_id",
            [],
            |row| row.try_into(),
        )?;
        let publishers: std::collections::HashSet<[u8; 16]> =
            sites.iter().map(|(site, _)| Self::site(migration, site)).collect();
        let is_publisher =
            |site: &[u8]| <[u8; 16]>::try_from(site).is_ok_and(|site| publishers.contains(&site));
        Ok(sites.iter().filter(|(site, _)| is_publisher(site)).map(|(_, n)| *n).collect())
    }

    /// The local publisher, with the version that the current write transaction may use. Advances
    /// `crsql_db_versions`; the caller publishes at least one record in the same transaction.
    pub fn advance(conn: &Connection, migration: &str) -> Result<Self, DbError> {
        let what = "advance the publisher's version";
        let own = "SELECT site_id FROM crsql_site_id WHERE ordinal = 0";
        let local: Vec<u8> = conn.value("read this replica's site id", own, [])?;
        let site = Self::site(migration, &local);
        conn.run(what, "INSERT OR IGNORE INTO crsql_site_id (site_id) VALUES (?1)", [&site])?;
        let ordinal =
            conn.value(what, "SELECT ordinal FROM crsql_site_id WHERE site_id = ?1", [&site])?;
        let db_version = conn.value(
            what,
            "INSERT INTO crsql_db_versions (site_id, db_version) VALUES (?1, 1) \
                 ON CONFLICT (site_id) DO UPDATE SET db_version = db_version + 1 \
                 RETURNING db_version",
            [&site],
        )?;
        Ok(Self { ordinal, db_version })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_publisher_site_depends_on_migration_and_replica() {
        let site = Publisher::site("m", b"0123456789abcdef");
        assert_eq!(site, Publisher::site("m", b"0123456789abcdef"));
        assert_ne!(site, Publisher::site("n", b"0123456789abcdef"));
        assert_ne!(site, Publisher::site("m", b"0123456789abcdeg"));
    }
}
