//! Checks unique indexes, which enforce nothing before the switch.
//!
//! A copy that is behind may have duplicates that the application's tables never had. So a duplicate only makes its values
//! a suspect, and is an error if it is still there at a moment when the copies have every write.

use rusqlite::{Connection, params_from_iter};

use super::rows::{self, RowBuffer};
use super::storage::Index;
use crate::db::quote::{all, ident, list};
use crate::db::{self, DbError, Position, Sql, Table};
use crate::script::cutover::index_types::StepId;
use crate::script::cutover::special::utf16;

const WHAT: &str = "look for duplicates";

/// The most duplicates that one search returns.
pub(crate) const FOUND_MAX: usize = 64;

/// A unique index, and the index of ours that has its entries.
#[derive(Clone, Debug)]
pub(crate) struct UniqueIndex<'p> {
    pub index: &'p Index,
    /// The definition of its table, and the table that has the rows now.
    pub table: &'p Table,
    pub stored_in: String,
    pub ours: String,
    /// The step that an error names.
    pub step: StepId,
}

impl UniqueIndex<'_> {
    fn terms(&self) -> impl Iterator<Item = &String> {
        self.index.terms.iter().map(|(sql, _)| sql)
    }

    /// What identifies an entry: the terms, and in a UTF-16 database the bytes of each that UTF-8 cannot hold.
    fn values(&self, conn: &Connection) -> Result<String, DbError> {
        let bytes = |term: &String| {
            format!("iif({}, hex(CAST({term} AS BLOB)), NULL)", utf16::is_invalid([term.clone()]))
        };
        let is_utf16 = utf16::is_used(conn)?;
        Ok(list(self.terms().cloned().chain(self.terms().filter(|_| is_utf16).map(bytes))))
    }

    fn condition(&self) -> String {
        format!("({}\n)", self.index.condition.as_deref().unwrap_or("1"))
    }

    /// Some values that several rows have.
    pub fn search(&self, conn: &Connection) -> Result<RowBuffer, DbError> {
        let (terms, known) =
            (self.values(conn)?, all(self.terms().map(|term| format!("{term} IS NOT NULL"))));
        let (table, ours, condition) = (ident(&self.stored_in), &self.ours, self.condition());
        // A term that is an integer would be read as the number of a column.
        let numbers = list((1..=self.index.terms.len()).map(|n| n.to_string()));
        let sql = format!(
            "SELECT {terms} FROM {table} INDEXED BY {ours} WHERE {condition} GROUP BY {numbers} HAVING count(*) > 1 AND {known} LIMIT {FOUND_MAX}"
        );
        let mut found = RowBuffer::default();
        found.read(conn, &sql, []).map(|()| found)
    }

    /// The values of the row at `key`, if another row has them too.
    pub fn probe(&self, conn: &Connection, key: &[u8]) -> Result<Option<Vec<u8>>, DbError> {
        let (terms, table) = (self.values(conn)?, ident(&self.stored_in));
        let sql = format!(
            "SELECT {terms} FROM {table} WHERE {} AND {}",
            self.table.scan.is_at(),
            self.condition()
        );
        let Some(values) =
            conn.first(WHAT, &sql, params_from_iter(rows::position(key).0), db::cells)?
        else {
            return Ok(None);
        };
        let values = db::encoded(&values);
        Ok(self.duplicates(conn, &values)?.map(|_| values))
    }

    /// The keys by which people know two rows that have these values.
    pub fn duplicates(
        &self,
        conn: &Connection,
        values: &[u8],
    ) -> Result<Option<[Position; 2]>, DbError> {
        let (values, count) = (rows::position(values).0, self.index.terms.len());
        let same = all(self.terms().zip(1..).map(|(term, n)| {
            if values.len() > count {
                format!("{term} = coalesce(CAST(unhex(?{}) AS TEXT), ?{n})", count + n)
            } else {
                format!("{term} = ?{n}")
            }
        }));
        let key = |column: &db::KeyColumn| {
            if self.table.column(&column.name).is_some() {
                ident(&column.name)
            } else {
                column.name.clone()
            }
        };
        let (keys, table) = (list(self.table.key.iter().map(key)), ident(&self.stored_in));
        let sql =
            format!("SELECT {keys} FROM {table} WHERE {same} AND {} LIMIT 2", self.condition());
        let found =
            conn.all(WHAT, &sql, params_from_iter(values), |row| db::cells(row).map(Position))?;
        Ok(found.try_into().ok())
    }

    /// What `SQLite` would say of a duplicate.
    pub fn message(&self) -> String {
        let column = |term: &String| {
            let name = term.strip_prefix('"')?.rsplit_once("\" COLLATE ")?.0;
            Some(format!("{}.{}", self.table.name, name.replace("\"\"", "\"")))
        };
        let columns: Option<Vec<String>> = self.terms().map(column).collect();
        format!(
            "UNIQUE constraint failed: {}",
            columns.map_or_else(|| format!("index '{}'", self.index.name), list)
        )
    }
}

/// Values that may be duplicates: of the unique index with a number from 0 on, or of the partition key of the copy with a number
/// from -1 down, one of whose rows has the key of another.
pub(crate) struct Suspects(pub String);

impl Suspects {
    pub fn create(&self) -> String {
        format!(
            "CREATE TABLE {} (number INTEGER, value BLOB, PRIMARY KEY (number, value)) WITHOUT ROWID",
            self.0
        )
    }

    pub fn add_duplicate(
        &self,
        conn: &Connection,
        unique: usize,
        values: &[u8],
    ) -> Result<(), DbError> {
        conn.run(
            WHAT,
            &format!("INSERT OR IGNORE INTO {} VALUES (?1, ?2)", self.0),
            (unique, values),
        )
        .map(drop)
    }

    pub fn add_collision(
        &self,
        conn: &Connection,
        copy: usize,
        partition_key: &[u8],
    ) -> Result<(), DbError> {
        conn.run(
            WHAT,
            &format!("INSERT OR IGNORE INTO {} VALUES (-1 - ?1, ?2)", self.0),
            (copy, partition_key),
        )
        .map(drop)
    }

    /// Removes and returns the duplicates, or else the collisions, each with its number.
    pub fn take(
        &self,
        conn: &Connection,
        are_duplicates: bool,
    ) -> Result<Vec<(usize, Vec<u8>)>, DbError> {
        let sql = format!(
            "DELETE FROM {} WHERE (number >= 0) = ?1 RETURNING max(number, -1 - number), value",
            self.0
        );
        conn.all(WHAT, &sql, [are_duplicates], |row| row.try_into())
    }
}
