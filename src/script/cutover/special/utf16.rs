//! Finds the texts of a UTF-16 database that cannot be carried: those with half of a surrogate pair.
//!
//! Rows in memory are UTF-8, and `SQLite`'s conversion changes such a text without an error. So only SQL can find one.
//!
//! Such a text can neither be copied, nor be the key of a tracked `WITHOUT ROWID` table.

use rusqlite::Connection;

use crate::cutover::analyse::file::PlannedFile;
use crate::cutover::analyse::plan::CopyPlan;
use crate::cutover::slice::failure::RowFailure;
use crate::cutover::tables::write_log::SourceLog;
use crate::db::quote::{all, ident, list};
use crate::db::{self, Datum, DbError, KeyKind, Position, Sql};
use crate::job::error::{Result, RunError};
use crate::lineage::index_types::StepId;

const WHAT: &str = "look for invalid UTF-16";

/// The condition that one of `values` is such a text. `concat` converts its argument to UTF-8.
fn is_invalid(values: impl IntoIterator<Item = String>) -> String {
    let differs = |value: String| {
        format!(
            "typeof({value}) = 'text' AND CAST({value} AS BLOB) <> CAST(concat({value}) AS BLOB)"
        )
    };
    format!("1 IN ({})", list(values.into_iter().map(differs)))
}

/// Whether the query `sql`, which has `columns` columns, returns such a text.
pub(crate) fn returns_invalid(
    conn: &Connection,
    sql: &str,
    columns: usize,
) -> Result<bool, DbError> {
    if !db::is_utf16(conn)? {
        return Ok(false);
    }
    let names = (1..=columns).map(|n| format!("v{n}"));
    let (names, is_invalid) = (list(names.clone()), is_invalid(names));
    let sql = format!(
        "WITH _dotfill_texts ({names}) AS ({sql}) SELECT 1 FROM _dotfill_texts WHERE {is_invalid}"
    );
    conn.has(WHAT, &sql, [])
}

/// The result columns that tell any two values of `terms` apart: the terms, and in a UTF-16 database the bytes of each
/// that UTF-8 cannot hold.
pub(crate) fn select_exactly<'t>(
    conn: &Connection,
    terms: impl Iterator<Item = &'t String> + Clone,
) -> Result<String, DbError> {
    let bytes = |term: &String| {
        format!("iif({}, hex(CAST({term} AS BLOB)), NULL)", is_invalid([term.clone()]))
    };
    let is_utf16 = db::is_utf16(conn)?;
    Ok(list(terms.clone().cloned().chain(terms.filter(|_| is_utf16).map(bytes))))
}

/// The condition that `terms` equal the parameters, which are `values`: a row that [`select_exactly`] has selected.
pub(crate) fn equal_exactly<'t>(
    terms: impl Iterator<Item = &'t String> + Clone,
    values: &[Datum],
) -> String {
    let count = terms.clone().count();
    all(terms.zip(1..).map(|(term, n)| {
        if values.len() > count {
            format!("{term} = coalesce(CAST(unhex(?{}) AS TEXT), ?{n})", count + n)
        } else {
            format!("{term} = ?{n}")
        }
    }))
}

/// The rows of a table whose keys are checked.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Keys {
    All,
    Logged,
}

/// Fails as a statement would if the result of `copy` in a slice has such a text.
pub(crate) fn check_texts(
    file: PlannedFile<'_>,
    slice: &Connection,
    copy: &CopyPlan,
) -> Result<()> {
    if !db::is_utf16(slice)? {
        return Ok(());
    }
    let is_invalid = is_invalid(copy.columns.iter().map(|at| copy.shape.column_sql(*at)));
    let sql = format!("SELECT 1 FROM main.{} WHERE {is_invalid}", ident(&copy.name));
    if !slice.has(WHAT, &sql, [])? {
        return Ok(());
    }
    let at = file.place(file.plan.last_step(copy));
    Err(RunError::Statement { at, problem: db::INVALID_UTF16.to_owned() })
}

/// Fails if a row of a tracked table has such a text in its key: nothing could find that row again.
pub(crate) fn check_keys(
    file: PlannedFile<'_>,
    conn: &Connection,
    log: &SourceLog<'_>,
    keys: Keys,
) -> Result<()> {
    let table = &log.source.table;
    if table.key_kind != KeyKind::WithoutRowid || !db::is_utf16(conn)? {
        return Ok(());
    }
    let key = table.scan.columns();
    let mut condition = is_invalid(table.scan.terms.iter().map(|term| term.sql.clone()));
    if keys == Keys::Logged {
        condition = format!("({key}) IN (SELECT {key} FROM {} WHERE {condition})", log.name);
    }
    let sql = format!("SELECT {key} FROM main.{} WHERE {condition}", table.sql());
    let Some(key) = conn.first(WHAT, &sql, [], db::cells)? else { return Ok(()) };
    Err(RowFailure {
        at: file.place(StepId::FIRST),
        table: table.name.to_string(),
        key: Some(Position(key).to_string()),
        message: db::INVALID_UTF16.to_owned(),
    }
    .into())
}
