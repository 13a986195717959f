//! A statement in one call: prepared once for each connection, and named when it fails.

use rusqlite::types::{FromSql, FromSqlResult, ToSql, ToSqlOutput, Type, ValueRef};
use rusqlite::{Connection, Params, Row, Rows, Statement};
use serde::de::DeserializeOwned;

use super::{Datum, DbError, Doing};
use crate::text::name::SqlName;

impl ToSql for SqlName {
    fn to_sql(&self) -> rusqlite::Result<ToSqlOutput<'_>> {
        self.as_str().to_sql()
    }
}

impl FromSql for SqlName {
    fn column_result(value: ValueRef<'_>) -> FromSqlResult<Self> {
        value.as_str().map(Self::from)
    }
}

/// Runs statements; `what` is what an error says that we were doing.
pub trait Sql {
    /// Where they are run.
    fn connection(&self) -> &Connection;

    /// Changes rows; returns how many.
    fn run(&self, what: &str, sql: &str, values: impl Params) -> Result<u64, DbError> {
        let (mut values, mut changed) = (Some(values), 0);
        with_statement(self.connection(), what, sql, &mut |statement| {
            statement.execute(values.take().expect("it is called once")).map(|rows| changed = rows)
        })?;
        Ok(changed as u64)
    }

    /// Whether there is such a row.
    fn has(&self, what: &str, sql: &str, values: impl Params) -> Result<bool, DbError> {
        Ok(self.first(what, sql, values, |_| Ok(()))?.is_some())
    }

    /// The first column of the only row.
    fn value<T: FromSql>(&self, what: &str, sql: &str, values: impl Params) -> Result<T, DbError> {
        let value = self.first(what, sql, values, |row| row.get(0))?;
        value.ok_or(rusqlite::Error::QueryReturnedNoRows).doing(what)
    }

    /// What a pragma says.
    fn setting<T: FromSql>(&self, name: &str) -> Result<T, DbError> {
        self.value(&format!("read {name}"), &format!("PRAGMA {name}"), [])
    }

    /// The first row, if there is one.
    fn first<T>(
        &self,
        what: &str,
        sql: &str,
        values: impl Params,
        mut read: impl FnMut(&Row<'_>) -> rusqlite::Result<T>,
    ) -> Result<Option<T>, DbError> {
        let mut first = None;
        each_row(self.connection(), (what, sql), values, &mut |row| {
            first = Some(read(row)?);
            Ok(false)
        })?;
        Ok(first)
    }

    /// All rows.
    fn all<T>(
        &self,
        what: &str,
        sql: &str,
        values: impl Params,
        mut read: impl FnMut(&Row<'_>) -> rusqlite::Result<T>,
    ) -> Result<Vec<T>, DbError> {
        let mut all = Vec::new();
        each_row(self.connection(), (what, sql), values, &mut |row| {
            all.push(read(row)?);
            Ok(true)
        })?;
        Ok(all)
    }
}

impl Sql for Connection {
    fn connection(&self) -> &Connection {
        self
    }
}

/// What a column holds as JSON.
pub fn json_column<T: DeserializeOwned>(row: &Row<'_>, at: usize) -> rusqlite::Result<T> {
    serde_json::from_str(&row.get::<_, String>(at)?)
        .map_err(|error| rusqlite::Error::FromSqlConversionFailure(at, Type::Text, error.into()))
}

/// Hands rows to `more` while it wants more. Compiled once for each type of parameters, not for each caller.
#[inline(never)]
pub fn each_row(
    conn: &Connection,
    (what, sql): (&str, &str),
    values: impl Params,
    more: &mut dyn FnMut(&Row<'_>) -> rusqlite::Result<bool>,
) -> Result<(), DbError> {
    let mut values = Some(values);
    with_statement(conn, what, sql, &mut |statement| {
        read_rows(statement.query(values.take().expect("it is called once"))?, more)
    })
}

fn with_statement(
    conn: &Connection,
    what: &str,
    sql: &str,
    work: &mut dyn FnMut(&mut Statement<'_>) -> rusqlite::Result<()>,
) -> Result<(), DbError> {
    conn.prepare_cached(sql).and_then(|mut statement| work(&mut statement)).doing(what)
}

fn read_rows(
    mut rows: Rows<'_>,
    more: &mut dyn FnMut(&Row<'_>) -> rusqlite::Result<bool>,
) -> rusqlite::Result<()> {
    while let Some(row) = rows.next()?
        && more(row)?
    {}
    Ok(())
}

/// All columns of a row.
pub fn cells(row: &Row<'_>) -> rusqlite::Result<Vec<Datum>> {
    (0..row.as_ref().column_count()).map(|i| row.get(i)).collect()
}

/// Appends the first `columns` values of a result to `bytes`, as [`super::encode`] writes them.
pub fn encode_row(row: &Row<'_>, columns: usize, bytes: &mut Vec<u8>) -> rusqlite::Result<()> {
    (0..columns).try_for_each(|at| row.get_ref(at).map(|value| super::encode(value, bytes)))
}
