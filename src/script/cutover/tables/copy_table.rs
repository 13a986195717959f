//! The table that holds one copy: creating, reading and changing it.

use rusqlite::{Connection, params_from_iter};
use typed_index_collections::TiVec;

use super::appends::Appends;
use super::rows::{self, RowBuffer, RowChange};
use super::storage::Twin;
use crate::cutover::analyse::plan::{CopyLayout, CopyPlan};
use crate::cutover::special::autoincrement;
use crate::cutover::special::search_index::Finder;
use crate::db::keys::parameters;
use crate::db::quote::{all, ident, list};
use crate::db::{self, DbError, Doing, Position, Range, Sql};
use crate::job::btree::{NewIndex, schema};
use crate::job::error::RunError;
use crate::job::thresholds::thresholds;
use crate::lineage::index_types::CopyId;
use crate::statement::key::bind;

pub(crate) const WHAT: &str = "write the copy of a table";

pub(crate) type CopyTables<'p> = TiVec<CopyId, CopyTable<'p>>;

#[derive(Clone, Debug)]
pub(crate) struct CopyTable<'p> {
    pub copy: &'p CopyPlan,
    pub name: String,
    /// How many values its key has.
    pub key: usize,
    /// The stored columns, as SQL.
    columns: Vec<String>,
    appends: Appends,
    finder: Option<Finder>,
}

impl<'p> CopyTable<'p> {
    pub fn new(copy: &'p CopyPlan, name: String) -> Self {
        let columns: Vec<String> =
            copy.columns.iter().map(|at| copy.shape.column_sql(*at)).collect();
        let finder = Finder::of(copy, &name);
        let has_rowid = copy.storage().is_some() && copy.shape.rowid() == Some(copy.columns[0]);
        // The transaction is rolled back after a failure, so the statement needs no journal of its own.
        let appends = Appends::new("INSERT OR FAIL", &name, &columns, has_rowid);
        Self { copy, name, key: copy.shape.key().len(), columns, appends, finder }
    }

    /// The statement that inserts one of its rows into `table`.
    pub fn insert_into(&self, table: &str) -> String {
        let (names, values) = (self.columns.join(", "), parameters(self.columns.len()));
        format!("INSERT INTO {table} ({names}) VALUES ({values})")
    }

    /// Creates all `copies` with one edit of the schema, since `SQLite` parses it again after each.
    pub fn create_all(conn: &Connection, copies: &CopyTables<'_>) -> Result<(), DbError> {
        copies.iter().try_for_each(|one| one.create_trees(conn))?;
        let mut rows = Vec::new();
        for one in copies {
            if let Some(storage) = one.copy.storage() {
                rows.extend(storage.described(conn, &one.name)?);
            }
        }
        if rows.is_empty() { Ok(()) } else { schema::write(conn, &rows) }
    }

    fn create_trees(&self, conn: &Connection) -> Result<(), DbError> {
        match &self.copy.layout {
            CopyLayout::Table(storage) => {
                conn.execute_batch(&storage.placeholder(&self.name, Twin::TableOnly))
                    .doing(WHAT)?;
            }
            CopyLayout::Search(search) => {
                conn.execute_batch(&search.content(&self.name)).doing(WHAT)?;
            }
        }
        self.finder.iter().try_for_each(|finder| finder.create(conn, self.copy))
    }

    /// Its indexes, in the order of those that the table has after the file.
    pub fn indexes(&self) -> Vec<NewIndex> {
        self.copy.storage().map_or_default(|storage| storage.twins(&self.name))
    }

    /// The table in which an index on the partition key finds its rows.
    pub fn searched_table(&self) -> &str {
        self.finder.as_ref().map_or(&self.name, |finder| &finder.name)
    }

    /// The columns of the partition key, each with its collation.
    pub fn partition_key(&self) -> Vec<String> {
        let shape = &self.copy.shape;
        let term = |at: &usize| {
            let collation = (shape.rowid() != Some(*at)).then_some(shape.key_collation(*at));
            shape.column_sql(*at)
                + &collation.map_or(String::new(), |name| format!(" COLLATE {name}"))
        };
        self.copy.flow.partition_key.iter().map(term).collect()
    }

    /// The name of the result in a slice.
    pub fn in_slice(&self) -> String {
        ident(&self.copy.name)
    }

    /// The rows of a range of `table`, which is this one or the result in a slice.
    pub fn read_range(
        &self,
        conn: &Connection,
        table: &str,
        range: &Range,
    ) -> Result<RowBuffer, DbError> {
        let mut rows = RowBuffer::default();
        let sql = self.range_sql(table, range);
        rows.read(conn, &sql, params_from_iter(range.parameters())).map(|()| rows)
    }

    /// As [`Self::read_range`], for as many rows as fit into one piece. Returns the position of the last if more follow.
    pub fn read_piece(
        &self,
        conn: &Connection,
        table: &str,
        range: &Range,
    ) -> Result<(RowBuffer, Option<Position>), DbError> {
        let (mut rows, mut has_more) = (RowBuffer::default(), false);
        let (sql, bytes_max) = (self.range_sql(table, range), thresholds().piece_bytes);
        db::scan(conn, ("read rows", &sql), params_from_iter(range.parameters()), &mut |row| {
            has_more = rows.bytes() >= bytes_max;
            if !has_more {
                rows.push(row.bytes());
            }
            Ok(!has_more)
        })?;
        let last = has_more.then(|| self.position_of(rows.get(rows.len() - 1)));
        Ok((rows, last))
    }

    pub fn position_of(&self, row: &[u8]) -> Position {
        Position::of_encoded(rows::split(row, self.key).0)
    }

    fn range_sql(&self, table: &str, range: &Range) -> String {
        let (scan, columns) = (&self.copy.shape.table.scan, self.columns.join(", "));
        let (within, order) = (scan.within(range), scan.order());
        format!("SELECT {columns} FROM {table} WHERE {within} ORDER BY {order}")
    }

    /// The rows of `table` whose partition key has one of `values`, by their rowids if they have any.
    pub fn read_matching(
        &self,
        conn: &Connection,
        table: &str,
        values: &RowBuffer,
    ) -> Result<RowBuffer, DbError> {
        Ok(self.read_first_matching(conn, table, values.iter(), usize::MAX)?.0)
    }

    /// As [`Self::read_matching`], until the rows have `bytes_max`. Also returns how many of the `values` it has read.
    pub fn read_first_matching<'v>(
        &self,
        conn: &Connection,
        table: &str,
        mut values: impl Iterator<Item = &'v [u8]>,
        bytes_max: usize,
    ) -> Result<(RowBuffer, usize), DbError> {
        let is_required =
            self.copy.flow.partition_key.iter().map(|at| self.copy.shape.columns[*at].is_not_null);
        let terms = self.partition_key().into_iter().zip(is_required).zip(1..);
        let condition = all(terms.map(|((term, is_required), n)| {
            format!("{term} {} ?{n}", if is_required { "=" } else { "IS" })
        }));
        let condition = match self.finder.as_ref().filter(|_| table == self.name) {
            Some(finder) => finder.condition(&condition),
            None => condition,
        };
        let sql = format!("SELECT {} FROM {table} WHERE {condition}", self.columns.join(", "));
        let (mut rows, mut read) = (RowBuffer::default(), 0);
        while rows.bytes() < bytes_max
            && let Some(value) = values.next()
        {
            rows.read(conn, &sql, params_from_iter(Position::of_encoded(value).0))?;
            read += 1;
        }
        let mut sorted = rows.sorted();
        sorted.dedup();
        Ok((sorted.into_iter().collect(), read))
    }

    /// The values of the partition key in a row.
    pub fn partition_of(&self, row: &[u8]) -> Vec<u8> {
        let cells: Vec<&[u8]> = rows::cells(row).map(|(_, bytes)| bytes).collect();
        let place = |at: &usize| self.copy.columns.iter().position(|column| column == at);
        self.copy
            .flow
            .partition_key
            .iter()
            .filter_map(place)
            .flat_map(|at| cells[at])
            .copied()
            .collect()
    }

    /// Tells the finder, if there is one, about a row that was stored.
    fn note_partition(&self, conn: &Connection, row: &[u8]) -> Result<(), DbError> {
        let Some(finder) = &self.finder else { return Ok(()) };
        finder.record(conn, rows::split(row, self.key).0, &self.partition_of(row))
    }

    /// Appends rows whose keys it does not have.
    pub fn append<'r>(
        &self,
        conn: &Connection,
        mut rows: impl Iterator<Item = &'r [u8]> + Clone,
    ) -> Result<(), DbError> {
        self.append_alone(conn, rows.clone())?;
        rows.try_for_each(|row| self.note_partition(conn, row))
    }

    /// Appends rows to its own table, and to no other.
    pub fn append_alone<'r>(
        &self,
        conn: &Connection,
        rows: impl Iterator<Item = &'r [u8]> + Clone,
    ) -> Result<(), DbError> {
        self.appends.run(conn, rows).doing(WHAT)
    }

    /// Applies one change.
    pub fn apply<'c>(
        &self,
        conn: &Connection,
        change: &'c RowChange,
    ) -> Result<Applied<'c>, DbError> {
        match change {
            RowChange::Delete(key) => {
                let sql = format!("DELETE FROM {} WHERE {}", self.name, self.is_at(1));
                conn.run(WHAT, &sql, params_from_iter(Position::of_encoded(key).0))?;
                self.finder.iter().try_for_each(|finder| finder.forget(conn, key))?;
                Ok(Applied::Deleted)
            }
            RowChange::Update { old, new } => self.update(conn, old, new),
            RowChange::Insert(row) => self.insert(conn, row),
        }
    }

    /// Names the row in the `error` of applying `change`. A copy has no constraints, so an index has failed for that row.
    pub fn blame(&self, change: &RowChange, error: DbError) -> RunError {
        match &error {
            DbError::Sql { source, .. } if error.is_row_error() => RunError::Index {
                index: self.name.clone(),
                table: self.copy.name.to_string(),
                problem: format!(
                    "row ({}): {}; correct the row or the expression, then repeat the command",
                    db::quote::shown(&Position::of_encoded(change.key(self.key)).to_string()),
                    db::expr::plain(source)
                ),
            },
            _ => error.into(),
        }
    }

    /// The condition that a row has the key in the parameters from number `first` on.
    fn is_at(&self, first: usize) -> String {
        let terms = self.copy.shape.table.scan.terms.iter().zip(first..);
        all(terms.map(|(term, n)| format!("{}{} = ?{n}", term.sql, term.collate)))
    }

    /// Sets only the columns that differ, which spares the indexes on the others.
    fn update<'c>(
        &self,
        conn: &Connection,
        old: &[u8],
        new: &[u8],
    ) -> Result<Applied<'c>, DbError> {
        let cells = rows::cells(old).zip(rows::cells(new)).zip(&self.columns);
        let (names, values): (Vec<_>, Vec<_>) = cells
            .filter(|((old, new), _)| old.1 != new.1)
            .map(|((_, new), name)| (name, new.1))
            .unzip();
        let key = rows::split(new, self.key).0;
        if !names.is_empty() {
            let sets = list(names.iter().zip(1..).map(|(name, n)| format!("{name} = ?{n}")));
            let sql =
                format!("UPDATE {} SET {sets} WHERE {}", self.name, self.is_at(names.len() + 1));
            let mut update = conn.prepare_cached(&sql).doing(WHAT)?;
            bind(&mut update, 1, &[&values.concat(), key].concat())
                .and_then(|_| update.raw_execute())
                .doing(WHAT)?;
        }
        self.note_partition(conn, new)?;
        Ok(Applied::Stored(key.to_vec()))
    }

    fn insert<'c>(&self, conn: &Connection, row: &'c [u8]) -> Result<Applied<'c>, DbError> {
        let (key, rest) = rows::split(row, self.key);
        let mut other = RowBuffer::default();
        let select = format!(
            "SELECT {} FROM {} WHERE {}",
            self.columns.join(", "),
            self.name,
            self.is_at(1)
        );
        other.read(conn, &select, params_from_iter(Position::of_encoded(key).0))?;
        if !other.is_empty() {
            return Ok(Applied::Collides(row));
        }
        let counted = autoincrement::next_id(self, conn, key)?.map(|id| [&id, rest].concat());
        let mut insert = conn.prepare_cached(&self.insert_into(&self.name)).doing(WHAT)?;
        bind(&mut insert, 1, counted.as_deref().unwrap_or(row))
            .and_then(|_| insert.raw_execute())
            .doing(WHAT)?;
        let has_rowid = self.copy.shape.rowid().is_some();
        let key = if has_rowid {
            db::encoded(&[db::Datum::Integer(conn.last_insert_rowid())])
        } else {
            key.to_vec()
        };
        let row = [&key, rest].concat();
        self.note_partition(conn, &row)?;
        Ok(Applied::Stored(key))
    }
}

/// What has become of a change.
pub(crate) enum Applied<'c> {
    Deleted,
    /// The row with this key is new, or has new values.
    Stored(Vec<u8>),
    /// This row was not stored, because another one has its key.
    Collides(&'c [u8]),
}
