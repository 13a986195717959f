//! cr-sqlite 0.17, written directly. This folder is the one place that knows its tables.
//!
//! # Definitions
//! For a table `t`, `t__crsql_pks` gives each primary key a number, and `t__crsql_clock` holds a
//! row per cell that somebody has written: `(key, col_name, col_version, db_version, site_id, seq,
//! ts)`, where `site_id` is an ordinal of `crsql_site_id` (0 is this replica) and `col_name = '-1'`
//! is the row's causal length. `crsql_db_versions` holds the last version of each site. These
//! tables were read off databases that the extension of version 0.17 (`crsqlite_version` 170000)
//! made; any other version is refused by name.
//!
//! # Invariants of a direct writer
//! - A key's number comes from `t__crsql_pks`; a missing one is created first.
//! - What we publish belongs to a publisher site, never to the local site; one `db_version` of that
//!   site per transaction, advanced in `crsql_db_versions` in the same transaction, `seq` from 0.
//! - Adding a column re-creates cr-sqlite's three triggers as its own alter would.
//! - Our connection never runs cr-sqlite's triggers for writes of ours: the sync bit that they test
//!   is 2 there, and the functions that they would call fail loudly.

pub(crate) mod column;
pub(crate) mod functions;
pub(crate) mod publisher;
pub(crate) mod record;

use rusqlite::Connection;

use super::environment;
use crate::db::keys::{given, row_keys};
use crate::db::quote::{all, ident, list};
use crate::db::{DbError, Doing, Table};

pub use column::{add_column, check_triggers};
pub use functions::{finalize, load_extension, register};
pub use publisher::Publisher;

/// The version of cr-sqlite's tables that is known here.
pub const VERSION: i64 = 170_000;

/// The tables of cr-sqlite that belong to one table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CrTable {
    /// The quoted name of the clock table.
    pub clock: String,
    /// The quoted name of the table of key numbers.
    pub pks: String,
    /// True where a later alter of the table may stamp cells without a clock row: Corrosion's own does
    /// not.
    pub alter_stamps: bool,
    /// True where the target's values were published, and nothing is noted any more: they are final.
    pub published: bool,
}

impl CrTable {
    /// The tables of `table`, where it is a CRR.
    pub fn find(conn: &Connection, table: &Table) -> Result<Option<Self>, DbError> {
        let clock = format!("{}__crsql_clock", table.name);
        let pks = format!("{}__crsql_pks", table.name);
        let found: i64 = conn
            .query_row(
                "SELECT count(*) FROM sqlite_schema WHERE type = 'table' AND name IN (?1, ?2)",
                [&clock, &pks],
                |row| row.get(0),
            )
            .doing("look for cr-sqlite's tables")?;
        if found != 2 {
            return Ok(None);
        }
        Ok(Some(Self { alter_stamps: !environment(conn)?.corrosion, ..Self::named(&table.name) }))
    }

    /// The tables that cr-sqlite makes for a table of that name.
    pub fn named(table: &str) -> Self {
        Self {
            clock: ident(&format!("{table}__crsql_clock")),
            pks: ident(&format!("{table}__crsql_pks")),
            alter_stamps: false,
            published: false,
        }
    }

    /// The number of the key of the table's current row, as a scalar subquery.
    pub fn key_of_row(&self, table: &Table) -> String {
        // The key columns of the pks table have no type: without the plus, the row's affinity would
        // apply to them, and their index could not be used.
        let same = self.pairs(table, |key, row| format!("{key} = +{row}"));
        format!("(SELECT __crsql_key FROM {} WHERE {same})", self.pks)
    }

    /// The number of the key given as parameters from `?1`, as a scalar subquery.
    pub fn key_of_parameters(&self, table: &Table) -> String {
        let same = given(table.key.iter().map(|key| ident(&key.name)));
        format!("(SELECT __crsql_key FROM {} WHERE {same})", self.pks)
    }

    /// Key columns of the pks table and of the table's row, pair by pair.
    pub fn pairs(&self, table: &Table, pair: impl Fn(String, String) -> String) -> String {
        let key = table.key.iter().map(|key| format!("{}.{}", self.pks, ident(&key.name)));
        all(key.zip(row_keys(table)).map(|(key, row)| pair(key, row)))
    }

    /// Gives every row of a range whose cell is NULL a key number, if it has none.
    pub fn create_keys(&self, table: &Table, within: &str) -> String {
        let keys = list(table.key.iter().map(|key| ident(&key.name)));
        format!(
            "INSERT INTO {} ({keys}) SELECT {} FROM {} WHERE {within} AND {} IS NULL",
            self.pks,
            list(row_keys(table)),
            table.sql(),
            self.key_of_row(table)
        )
    }
}
