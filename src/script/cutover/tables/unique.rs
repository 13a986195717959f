//! Checks unique indexes, which enforce nothing before the switch.
//!
//! A copy that is behind may have duplicates that the application's tables never had. So a duplicate only makes its values
//! a suspect, and is an error if it is still there at a moment when the copies have every write.

use rusqlite::{Connection, params_from_iter};

use crate::cutover::analyse::file::PlannedFile;
use crate::cutover::slice::failure::RowFailure;
use crate::cutover::special::utf16;
use crate::db::quote::{ident, list, shown};
use crate::db::{self, DbError, Position, Sql, Table};
use crate::job::btree::twin::Index;
use crate::job::error::Result;
use crate::lineage::index_types::{CopyId, StepId};

pub(super) const WHAT: &str = "look for duplicates";

/// A unique index, and the non-unique twin that has its entries until the switch.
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
    pub(super) fn terms(&self) -> impl Iterator<Item = &String> + Clone {
        self.index.terms.iter().map(|(sql, _)| sql)
    }

    pub(super) fn condition(&self) -> String {
        format!("({}\n)", self.index.condition.as_deref().unwrap_or("1"))
    }

    /// The values of the row at `key`, if another row has them too.
    pub fn probe(&self, conn: &Connection, key: &[u8]) -> Result<Option<Vec<u8>>, DbError> {
        let (terms, table) = (utf16::select_exactly(conn, self.terms())?, ident(&self.stored_in));
        let sql = format!(
            "SELECT {terms} FROM {table} WHERE {} AND {}",
            self.table.scan.is_at(),
            self.condition()
        );
        let Some(values) =
            conn.first(WHAT, &sql, params_from_iter(Position::of_encoded(key).0), db::cells)?
        else {
            return Ok(None);
        };
        let values = db::encoded(&values);
        Ok(self.duplicates(conn, &values)?.map(|_| values))
    }

    /// The positions of two rows that have these values.
    pub fn duplicates(
        &self,
        conn: &Connection,
        values: &[u8],
    ) -> Result<Option<[Position; 2]>, DbError> {
        let values = Position::of_encoded(values).0;
        let same = utf16::equal_exactly(self.terms(), &values);
        let (keys, table) = (self.table.scan.columns(), ident(&self.stored_in));
        let sql =
            format!("SELECT {keys} FROM {table} WHERE {same} AND {} LIMIT 2", self.condition());
        let found =
            conn.all(WHAT, &sql, params_from_iter(values), |row| db::cells(row).map(Position))?;
        Ok(found.try_into().ok())
    }

    /// The failure of the two rows at `positions`, which both have `values`. It names their source rows if the copy keeps
    /// the positions of those.
    fn describe_duplicate(
        &self,
        conn: &Connection,
        file: PlannedFile<'_>,
        positions: &[Position; 2],
        values: &[u8],
    ) -> Result<RowFailure, DbError> {
        let copy = file
            .plan
            .copies
            .iter()
            .find(|copy| std::ptr::eq(&raw const copy.shape.table, self.table));
        let source =
            copy.filter(|copy| copy.flow.keeps_keys).map(|copy| file.plan.root_table(copy));
        let stored = Table { name: self.stored_in.clone().into(), ..self.table.clone() };
        let key =
            |at: &Position| at.key(conn, source.unwrap_or(&stored)).map(|key| key.to_string());
        let (first, second) = (key(&positions[0])?, key(&positions[1])?);
        let (failed, values) = (self.message(), Position::of_encoded(values).to_string());
        let (at, values) = (file.place(self.step), shown(&values));
        if first == second {
            return Ok(RowFailure::without_row(
                at,
                format!("{failed}, as two rows get the value ({values})"),
            ));
        }
        Ok(RowFailure {
            at,
            table: source.unwrap_or(self.table).name.to_string(),
            key: Some(second),
            message: format!("{failed}, as row ({}) has the same value ({values})", shown(&first)),
        })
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
        copy: CopyId,
        partition_key: &[u8],
    ) -> Result<(), DbError> {
        conn.run(
            WHAT,
            &format!("INSERT OR IGNORE INTO {} VALUES (-1 - ?1, ?2)", self.0),
            (copy, partition_key),
        )
        .map(drop)
    }

    /// Removes and returns the suspected duplicates, each with the number of its unique index.
    pub fn take_duplicates(&self, conn: &Connection) -> Result<Vec<(usize, Vec<u8>)>, DbError> {
        let sql = format!("DELETE FROM {} WHERE number >= 0 RETURNING number, value", self.0);
        conn.all(WHAT, &sql, [], |row| row.try_into())
    }

    /// Removes and returns the partitions of which a row was not stored, because another row had its key.
    pub fn take_collisions(&self, conn: &Connection) -> Result<Vec<(CopyId, Vec<u8>)>, DbError> {
        let sql = format!("DELETE FROM {} WHERE number < 0 RETURNING -1 - number, value", self.0);
        conn.all(WHAT, &sql, [], |row| Ok((row.get::<_, usize>(0)?.into(), row.get(1)?)))
    }
}

/// All unique indexes that a cut-over must check, and the values that may violate them.
pub(crate) struct UniqueIndexes<'p> {
    pub indexes: Vec<UniqueIndex<'p>>,
    pub suspects: Suspects,
}

impl UniqueIndexes<'_> {
    pub fn are_on(&self, table: &str) -> bool {
        self.indexes.iter().any(|unique| unique.stored_in == table)
    }

    /// Makes the values of the row at `key` suspects, if another row of `table` has them too.
    pub fn probe(&self, conn: &Connection, table: &str, key: &[u8]) -> Result<()> {
        for (number, unique) in
            self.indexes.iter().enumerate().filter(|(_, unique)| unique.stored_in == table)
        {
            if let Some(values) = unique.probe(conn, key)? {
                self.suspects.add_duplicate(conn, number, &values)?;
            }
        }
        Ok(())
    }

    /// Fails if a suspect is a duplicate. The copies must have every write.
    pub fn check_suspects(&self, conn: &Connection, file: PlannedFile<'_>) -> Result<()> {
        for (number, values) in self.suspects.take_duplicates(conn)? {
            let unique = &self.indexes[number];
            if let Some(positions) = unique.duplicates(conn, &values)? {
                return Err(unique.describe_duplicate(conn, file, &positions, &values)?.into());
            }
        }
        Ok(())
    }
}
