//! The table that holds one copy: creating, reading and changing it.

use rusqlite::{Connection, params_from_iter};

use super::rows::{self, RowBuffer, RowChange};
use crate::db::keys::parameters;
use crate::db::quote::{all, ident, list};
use crate::db::{self, DbError, Doing, Inserts, Range, Sql};
use crate::job::btree::NewIndex;
use crate::job::error::RunError;
use crate::script::cutover::analyse::plan::{CopyLayout, CopyPlan};
use crate::script::cutover::special::assigned_ids::kept::counter;
use crate::script::cutover::special::autoincrement::highest_id;
use crate::script::cutover::undo::Fingerprints;

const WHAT: &str = "write the copy of a table";

#[derive(Clone, Debug)]
pub(crate) struct CopyTable<'p> {
    pub copy: &'p CopyPlan,
    pub name: String,
    /// How many values its key has.
    pub key: usize,
    /// The stored columns, as SQL.
    columns: Vec<String>,
    appends: Inserts,
    pub fingerprints: Option<Fingerprints>,
    /// The table with the rowid and the partition key of each row, for a search index: that only finds rows by their rowids.
    pub finder: Option<String>,
    /// See [`crate::script::cutover::analyse::plan::Plan::counted_table`].
    pub counted: Option<&'p String>,
}

impl<'p> CopyTable<'p> {
    pub fn new(copy: &'p CopyPlan, name: String, fingerprints: Option<Fingerprints>) -> Self {
        let columns: Vec<String> =
            copy.columns.iter().map(|at| copy.shape.column_sql(*at)).collect();
        let is_found = copy.flow.is_whole() || copy.flow.partition_key == copy.shape.key();
        let finder = (matches!(copy.layout, CopyLayout::Search(_)) && !is_found)
            .then(|| format!("{name}keys"));
        // The transaction is rolled back after a failure, so the statement needs no journal of its own.
        let append = format!("INSERT OR FAIL INTO {name} ({})", columns.join(", "));
        let appends = rows::inserts(&append, columns.len());
        Self {
            copy,
            name,
            key: copy.shape.key().len(),
            columns,
            appends,
            fingerprints,
            finder,
            counted: None,
        }
    }

    /// The statement that inserts one of its rows into `table`.
    pub fn insert_into(&self, table: &str) -> String {
        let (names, values) = (self.columns.join(", "), parameters(self.columns.len()));
        format!("INSERT INTO {table} ({names}) VALUES ({values})")
    }

    pub fn create(&self, conn: &Connection) -> Result<(), DbError> {
        match &self.copy.layout {
            CopyLayout::Table(storage) => storage.create(conn, &self.name, false)?,
            CopyLayout::Search(search) => {
                conn.execute_batch(&search.content(&self.name)).doing(WHAT)?;
            }
        }
        if let Some(finder) = &self.finder {
            let partition_key =
                list(self.copy.flow.partition_key.iter().map(|at| self.copy.shape.column_sql(*at)));
            conn.execute_batch(&format!(
                "CREATE TABLE {finder} (_dotfill_id INTEGER PRIMARY KEY, {partition_key})"
            ))
            .doing(WHAT)?;
        }
        self.fingerprints.iter().try_for_each(|one| one.create(conn, &self.copy.shape.table))
    }

    /// Its indexes with their numbers, without those that it `inherits`.
    pub fn indexes(&self, inherits: bool) -> Vec<(usize, NewIndex)> {
        let CopyLayout::Table(storage) = &self.copy.layout else { return Vec::new() };
        let all = storage.twins(&self.name).into_iter().enumerate();
        all.filter(|(at, _)| !inherits || !self.copy.inheritance.has(*at)).collect()
    }

    /// The columns of the partition key, each with its collation.
    pub fn partition_key(&self) -> Vec<String> {
        let shape = &self.copy.shape;
        let term = |at: &usize| {
            let collation = Some(shape.key_collation(*at)).filter(|_| shape.rowid() != Some(*at));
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
        let scan = &self.copy.shape.table.scan;
        let sql = format!(
            "SELECT {} FROM {table} WHERE {} ORDER BY {}",
            self.columns.join(", "),
            scan.within(range),
            scan.order()
        );
        let mut rows = RowBuffer::default();
        rows.read(conn, &sql, params_from_iter(range.parameters())).map(|()| rows)
    }

    /// The rows of `table` whose partition key has one of `values`, by their rowids if they have any.
    pub fn read_matching(
        &self,
        conn: &Connection,
        table: &str,
        values: &RowBuffer,
    ) -> Result<RowBuffer, DbError> {
        let is_required =
            self.copy.flow.partition_key.iter().map(|at| self.copy.shape.columns[*at].is_not_null);
        let terms = self.partition_key().into_iter().zip(is_required).zip(1..);
        let condition = all(terms.map(|((term, is_required), n)| {
            format!("{term} {} ?{n}", if is_required { "=" } else { "IS" })
        }));
        let condition = match self.finder.as_ref().filter(|_| table == self.name) {
            Some(finder) => {
                format!("rowid IN (SELECT _dotfill_id FROM {finder} WHERE {condition})")
            }
            None => condition,
        };
        let sql = format!("SELECT {} FROM {table} WHERE {condition}", self.columns.join(", "));
        let mut rows = RowBuffer::default();
        values.iter().try_for_each(|value| {
            rows.read(conn, &sql, params_from_iter(rows::position(value).0))
        })?;
        let mut sorted: Vec<&[u8]> = rows.iter().collect();
        sorted
            .sort_by_key(|row| (db::decode(row).and_then(|(first, _)| first.as_i64().ok()), *row));
        sorted.dedup();
        Ok(sorted.into_iter().collect())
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

    /// Lets the finder know a row that was stored.
    fn note_partition(&self, conn: &Connection, row: &[u8]) -> Result<(), DbError> {
        let Some(finder) = &self.finder else { return Ok(()) };
        let sql = format!(
            "REPLACE INTO {finder} VALUES ({})",
            parameters(1 + self.copy.flow.partition_key.len())
        );
        let values = [rows::split(row, self.key).0, &self.partition_of(row)].concat();
        conn.run(WHAT, &sql, params_from_iter(rows::position(&values).0)).map(drop)
    }

    /// Appends rows whose keys it does not have.
    pub fn append<'r>(
        &self,
        conn: &Connection,
        rows: impl Iterator<Item = &'r [u8]> + Clone,
    ) -> Result<(), DbError> {
        let values = rows.clone().flat_map(rows::cells).map(|(value, _)| value);
        self.appends.run(conn, rows.clone().count(), values).doing(WHAT)?;
        rows.clone().try_for_each(|row| self.note_partition(conn, row))?;
        self.fingerprints.as_ref().map_or(Ok(()), |one| one.record(conn, rows))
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
                conn.run(WHAT, &sql, params_from_iter(rows::position(key).0))?;
                if let Some(finder) = &self.finder {
                    let sql = format!("DELETE FROM {finder} WHERE _dotfill_id = ?1");
                    conn.run(WHAT, &sql, params_from_iter(rows::position(key).0))?;
                }
                self.fingerprints.iter().try_for_each(|one| one.forget(conn, key))?;
                Ok(Applied::Deleted)
            }
            RowChange::Update { old, new } => self.update(conn, old, new),
            RowChange::Insert(row) => self.insert(conn, row),
        }
    }

    /// Names the row in the `error` of applying `change`. A copy has no constraints, so an index has failed for that row.
    pub fn blame(&self, change: &RowChange, error: DbError) -> RunError {
        let (RowChange::Delete(row) | RowChange::Insert(row) | RowChange::Update { new: row, .. }) =
            change;
        match &error {
            DbError::Sql { source, .. } if error.is_row_error() => RunError::Index {
                index: self.name.clone(),
                table: self.copy.name.clone(),
                problem: format!(
                    "row ({}): {}; correct the row or the expression, then repeat the command",
                    db::quote::shown(&rows::position(rows::split(row, self.key).0).to_string()),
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
            rows::bind(&mut update, &[&values.concat(), key].concat())
                .and_then(|()| update.raw_execute())
                .doing(WHAT)?;
        }
        self.note_partition(conn, new)?;
        self.fingerprints.iter().try_for_each(|one| one.record(conn, std::iter::once(new)))?;
        Ok(Applied::Stored(key.to_vec()))
    }

    /// The id for a row without a `key`, if the table's `AUTOINCREMENT` counter has passed all ids of the copy.
    fn counted_id(&self, conn: &Connection, key: &[u8]) -> Result<Option<Vec<u8>>, DbError> {
        let is_missing = key == db::encoded(&[db::Datum::Null]);
        let Some(table) = self.copy.former_name.as_ref().filter(|_| is_missing) else {
            return Ok(None);
        };
        let counted = counter(conn, table)?;
        let is_ahead =
            counted > 0 && counted > highest_id(conn, &self.name, &self.copy.shape.table)?;
        Ok(counted
            .checked_add(1)
            .filter(|_| is_ahead)
            .map(|id| db::encoded(&[db::Datum::Integer(id)])))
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
        other.read(conn, &select, params_from_iter(rows::position(key).0))?;
        if !other.is_empty() {
            return Ok(Applied::Collides(row));
        }
        let counted = self.counted_id(conn, key)?.map(|id| [&id, rest].concat());
        let mut insert = conn.prepare_cached(&self.insert_into(&self.name)).doing(WHAT)?;
        rows::bind(&mut insert, counted.as_deref().unwrap_or(row))
            .and_then(|()| insert.raw_execute())
            .doing(WHAT)?;
        let has_rowid = self.copy.shape.rowid().is_some();
        let key = if has_rowid {
            db::encoded(&[db::Datum::Integer(conn.last_insert_rowid())])
        } else {
            key.to_vec()
        };
        let row = [&key, rest].concat();
        self.note_partition(conn, &row)?;
        self.fingerprints.iter().try_for_each(|one| one.record(conn, std::iter::once(&row[..])))?;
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
