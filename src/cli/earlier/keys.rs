//! `digest --keys` and `export --keys-of`. A receiver described its keys, and the exporter left them
//! out of the deltas. Exports now always contain the keys, so the description is only checked.
//!
//! # Definitions
//! A key digest lists, for each table, ranges `[[last key], rows, "sum"]` in key order. The sum is that
//! of the first 8 bytes (u64 LE) of a keyed BLAKE3 hash of each encoded key, modulo 2^64.

use std::io::Read;
use std::path::Path;

use rusqlite::Connection;
use serde_json::{Value, json};

use crate::cli::outcome::Outcome;
use crate::cli::{Context, Failure, output};
use crate::db::crdt::reader;
use crate::db::quote::{ident, list};
use crate::db::{Datum, DbError, Table, cells, each_row, encoded, hex, to_json};
use crate::job::error::RunError;
use crate::migration::Change;
use crate::text::input;

/// Bytes that the ranges of all tables take at most, so that a digest stays below 16 KiB.
const RANGES_BYTES: usize = 12 << 10;
const RANGES_MAX: u64 = 128;
/// Bytes of a key digest that are read.
const READ_MAX: u64 = 1 << 20;

/// The last key of a range, its rows and its sum.
type KeyRange = (Vec<Datum>, u64, u64);

/// Prints the key digest of the migration's tables.
pub fn print(context: &Context) -> Result<Outcome, Failure> {
    let (migration, conn) = (context.migration()?, reader(&context.db)?);
    let mut tables: Vec<Table> = Vec::new();
    for change in &migration.changes {
        let name = match change {
            Change::Column(column) => &column.table,
            Change::OrSet(set) => &set.table,
            _ => continue,
        };
        let mut table = Table::read(&conn, name)?;
        table.walk_by_key();
        if !tables.iter().any(|known| known.name == table.name) {
            tables.push(table);
        }
    }
    let one = |table| describe(&conn, table, RANGES_BYTES / tables.len(), context);
    let tables: Vec<Value> = tables.iter().map(one).collect::<Result<_, _>>()?;
    let digest = json!({
        "kind": "keys", "format": 1, "migration": migration.id.as_str(),
        "migration_digest": hex(&migration.digest), "dotfill_version": env!("CARGO_PKG_VERSION"),
        "tables": tables,
    });
    output::print(&format!("{digest}\n")).map(|()| Outcome::Done)
}

fn describe(
    conn: &Connection,
    table: &Table,
    bytes_max: usize,
    context: &Context,
) -> Result<Value, Failure> {
    let ranges = sum_ranges(conn, table, context)?;
    if context.is_cancelled() {
        return Err(RunError::Interrupted { doing: "reading keys" }.into());
    }
    let rows: u64 = ranges.iter().map(|(_, rows, _)| rows).sum();
    // Rows after the last range are not described, so ranges that do not fit are left out.
    let mut bytes = 0;
    let ranges = ranges.iter().map(|(last, rows, sum)| {
        json!([last.iter().map(to_json).collect::<Vec<_>>(), rows, format!("{sum:016x}")])
    });
    let ranges = ranges.take_while(|range| {
        bytes += range.to_string().len() + 1;
        bytes <= bytes_max
    });
    let key = table.key.iter().zip(&table.scan.terms).map(|(key, term)| {
        let collate = format!("COLLATE {}", key.collation);
        let collate =
            if matches!(key.collation.as_str(), "NOCASE" | "RTRIM") { &collate } else { "" };
        let name = ident(&key.name.to_ascii_lowercase());
        let parts = [
            name.as_str(),
            key.affinity.declaration(),
            collate,
            if term.descending { "DESC" } else { "" },
        ];
        parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(" ")
    });
    let ranges: Vec<Value> = ranges.collect();
    Ok(json!({ "table": table.name, "key": list(key), "rows": rows, "ranges": ranges }))
}

fn sum_ranges(
    conn: &Connection,
    table: &Table,
    context: &Context,
) -> Result<Vec<KeyRange>, DbError> {
    let secret = blake3::derive_key("dotfill 2026-11 key ranges v1", &[]);
    let size = table.count_rows(conn)?.div_ceil(RANGES_MAX).max(64);
    let (keys, order) = (list(table.keys()), table.scan.order());
    let sql = format!("SELECT {keys} FROM {} ORDER BY {order}", table.sql());
    let mut ranges: Vec<KeyRange> = Vec::new();
    each_row(conn, ("read the keys", &sql), [], &mut |row| {
        let key = cells(row)?;
        let hash = blake3::keyed_hash(&secret, &encoded(&key));
        let hash = u64::from_le_bytes(std::array::from_fn(|i| hash.as_bytes()[i]));
        match ranges.last_mut().filter(|(_, rows, _)| *rows < size) {
            Some(last) => *last = (key, last.1 + 1, last.2.wrapping_add(hash)),
            None => ranges.push((key, 1, hash)),
        }
        Ok(!context.is_cancelled())
    })?;
    Ok(ranges)
}

/// Refuses a file that is not a key digest of this migration.
pub fn check(path: &Path, context: &Context) -> Result<(), Failure> {
    let refuse = |problem: &str| {
        Failure::refused(format!(
            "--keys-of {}: {problem}; remove the flag, which no longer makes deltas smaller",
            path.display()
        ))
    };
    let mut text = String::new();
    let read = if path == Path::new("-") {
        std::io::stdin().take(READ_MAX).read_to_string(&mut text)
    } else {
        input::open_stream(path).and_then(|file| file.take(READ_MAX).read_to_string(&mut text))
    };
    read.map_err(|error| refuse(&error.to_string()))?;
    let digest: Value =
        serde_json::from_str(text.trim_start_matches('\u{feff}')).unwrap_or_default();
    if digest["kind"] != "keys" {
        return Err(refuse("it is not what `dotfill digest --keys` prints"));
    }
    if digest["migration_digest"] != hex(&context.migration()?.digest) {
        return Err(refuse("it was made for another migration"));
    }
    Ok(())
}
