//! `--only DIFF`: the rows that a list names, one JSON object a line, instead of all.
//!
//! # Definitions
//! A line: `{"table": "t", "key": [..]}`, and optionally `"column": "c"`; further names are not
//! looked at. Key values are as [`crate::db::to_json`] writes them. Empty lines do not count.
//!
//! # Invariants
//! A line without a column names the row for every change of its table. However often lines name a
//! row, and in whatever spelling its key's collations and types take for the same, it is exported
//! once for each of its changes, in the place of its first line; a row that is not here counts as
//! missing once for each of them.

use std::collections::HashSet;
use std::io::{BufRead, BufReader, Read};
use std::path::Path;

use rusqlite::{Connection, params_from_iter};
use serde_json::Value;

use super::{Chain, EXPORTED, ExportedChange};
use crate::db::crdt::reader;
use crate::db::keys::row_keys;
use crate::db::quote::list;
use crate::db::{Datum, DbError, Position, Sql, Table, cells, from_json};
use crate::job::error::{Result, RunError};
use crate::text::input;
use crate::text::name::SqlName;

/// Rows that are read in one snapshot.
const CHUNK_ROWS: usize = 4096;
/// Bytes that one line may have.
const LINE_BYTES_MAX: u64 = 1 << 20;

/// A list of rows.
pub(crate) struct Only<'o> {
    path: &'o Path,
    migration: &'o str,
}

/// One line of it.
struct Named {
    table: String,
    column: Option<SqlName>,
    key: Vec<Datum>,
}

impl<'o> Only<'o> {
    /// The list at `path`, whose every line names a change and a key of `sources`; refuses it by the line
    /// that does not.
    pub fn open(path: &'o Path, migration: &'o str, sources: &[ExportedChange]) -> Result<Self> {
        let only = Self { path, migration };
        only.each(|line, Named { table, column, key }| {
            let named = |source: &&ExportedChange| source.is_named(&table, column.as_ref());
            let problem = match sources.iter().find(named) {
                None => {
                    let column = column.map_or(String::new(), |c| format!("column {c:?} of "));
                    format!("no values of {column}table {table:?} are exported")
                }
                Some(source) if source.subject.table().key.len() != key.len() => {
                    let columns = source.subject.table().key.len();
                    format!("the key has {} values, and the table {columns}", key.len())
                }
                Some(_) => return Ok(()),
            };
            Err(only.refused(line, &problem))
        })?;
        Ok(only)
    }

    fn refused(&self, line: usize, problem: &str) -> RunError {
        RunError::refused(
            self.migration,
            format!("{}:{line}: {problem}", self.path.display()),
            "write one {\"table\": \"t\", \"key\": [..]} a line, as `dotfill verify --diff` does",
        )
    }

    /// Calls `body` with each line's number, from 1, and what it names.
    fn each(&self, mut body: impl FnMut(usize, Named) -> Result<()>) -> Result<()> {
        let unreadable = |error: std::io::Error| {
            RunError::refused(
                self.migration,
                format!("cannot read {}: {error}", self.path.display()),
                "give the file that `dotfill verify --diff` wrote",
            )
        };
        let mut lines = BufReader::new(input::open(self.path).map_err(unreadable)?);
        for number in 1.. {
            let mut text = Vec::new();
            let mut limited = (&mut lines).take(LINE_BYTES_MAX + 1);
            if limited.read_until(b'\n', &mut text).map_err(unreadable)? == 0 {
                break;
            }
            if text.len() as u64 > LINE_BYTES_MAX {
                return Err(self.refused(number, "the line is longer than a key can be"));
            }
            let text =
                input::clean_line(&text).map_err(|problem| self.refused(number, &problem))?;
            if !text.trim_ascii().is_empty() {
                let named = Named::parse(text).map_err(|problem| self.refused(number, &problem))?;
                body(number, named)?;
            }
        }
        Ok(())
    }

    /// Exports the rows; always true, for all of them.
    pub fn export(&self, sources: &[ExportedChange], chain: &mut Chain<'_>) -> Result<bool> {
        for source in sources {
            let (conn, mut seen, mut keys) = (reader(&chain.db)?, HashSet::new(), Vec::new());
            let mut export = |keys: Vec<Vec<Datum>>| {
                let at = |i: usize| format!("{EXPORTED}{}", Position(keys[i].clone()).to_text());
                chain.keys(source.position, source, &keys, &at)
            };
            self.each(|_, named| {
                if !source.is_named(&named.table, named.column.as_ref()) {
                    return Ok(());
                }
                let key = stored(&conn, source.subject.table(), &named.key)?.unwrap_or(named.key);
                if seen.insert(blake3::hash(Position(key.clone()).to_text().as_bytes())) {
                    keys.push(key);
                }
                if keys.len() < CHUNK_ROWS { Ok(()) } else { export(std::mem::take(&mut keys)) }
            })?;
            export(keys)?;
        }
        Ok(true)
    }
}

impl Named {
    fn parse(text: &[u8]) -> Result<Self, String> {
        let value: Value =
            serde_json::from_slice(text).map_err(|error| format!("not JSON: {error}"))?;
        let text = |name: &str| value.get(name).and_then(Value::as_str).map(str::to_owned);
        let table = text("table").ok_or("it has no \"table\"")?;
        let key = value.get("key").and_then(Value::as_array).ok_or("it has no \"key\" in []")?;
        // A NULL names no row.
        let datum = |value: &Value| {
            let datum = from_json(value).filter(|datum| *datum != Datum::Null);
            datum.ok_or_else(|| format!("{value} is not a key value"))
        };
        Ok(Self {
            table,
            column: text("column").map(SqlName::from),
            key: key.iter().map(datum).collect::<Result<_, _>>()?,
        })
    }
}

impl ExportedChange {
    fn is_named(&self, table: &str, column: Option<&SqlName>) -> bool {
        self.ownership.is_some()
            && table == self.subject.table().name
            && column.is_none_or(|column| column == self.subject.name())
    }
}

/// The key as its row stores it; `None` if there is no such row.
fn stored(conn: &Connection, table: &Table, key: &[Datum]) -> Result<Option<Vec<Datum>>, DbError> {
    let (names, is_key) = (list(row_keys(table)), table.key_match_sql());
    let sql = format!("SELECT {names} FROM {} WHERE {is_key} LIMIT 1", table.sql());
    conn.first("look for a row that is to be exported", &sql, params_from_iter(key), cells)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_of_verify_names_its_row_whatever_the_key_holds() {
        let key = vec![
            Datum::Integer(i64::MIN),
            Datum::Real(1.0),
            Datum::Real(f64::INFINITY),
            Datum::Text(vec![b'a', 0xff]),
            Datum::Blob(vec![0, 1]),
        ];
        let json: Vec<Value> = key.iter().map(crate::db::to_json).collect();
        let line = serde_json::json!({
            "table": "t", "column": "c", "key": json, "verdict": "in_flight"
        });
        let named = Named::parse(line.to_string().as_bytes()).expect("a row");
        assert_eq!((named.table.as_str(), named.column.as_deref()), ("t", Some("c")));
        assert_eq!(named.key, key);
        let null = Named::parse(br#"{"table": "t", "key": [null]}"#).err();
        assert_eq!(null.as_deref(), Some("null is not a key value"));
    }
}
