//! Compaction: the old form is removed, batch by batch, after what it holds was written to a file.
//! Resumes by looking for what is left.
//!
//! # On cr-sqlite
//! No change record is made: every replica empties its own rows, and each does the same. A cell
//! keeps its site and database version, and its column version grows by one: an old value that is
//! sent again loses, a later write by an old client still wins, arrives, and is noted like any
//! other. The emptied value is NULL, or the empty text if NULL is not allowed: both lose against
//! any text of the same version, so that no such write goes by unseen. A row of a child table
//! leaves a tombstone, as a deletion would, under the site and version of the row's own first clock
//! row.

use std::fs::File;
use std::io::{self, BufWriter, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use rusqlite::{Connection, params_from_iter};
use serde::Serialize;
use serde_json::{Map, Value, json};

use super::old_writes::has_elements;
use super::parameters;
use super::settle::event;
use crate::db::crdt::crsqlite::CrTable;
use crate::db::keys::same;
use crate::db::output::{append, check_output};
use crate::db::quote::{ident, list, text};
use crate::db::{DbError, Splitter, Sql, Table, cells, to_json};
use crate::derived::kind::set::OldForm;
use crate::derived::kind::set::mode::EpochSet;
use crate::derived::pipeline::paced::write_each;
use crate::job::Job;
use crate::job::error::{Result, RunError};

/// Rows that are read, and exported, at once.
const RANGE_ROWS: u64 = 1000;
/// Passes over a table while others still write the old form.
const PASSES: u32 = 5;

/// What compaction did, in this process.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Compaction {
    /// Rows whose old form was removed.
    pub rows_removed: u64,
    /// Rows that were written to the file first.
    pub rows_exported: u64,
    /// The file.
    pub export: Option<PathBuf>,
    /// True once nothing is left of the old form.
    pub done: bool,
}

/// Removes the old form of the sets.
pub(super) fn compact(
    job: &mut Job<'_>,
    sets: &[EpochSet],
    export: Option<&Path>,
    done: &mut Compaction,
) -> Result<()> {
    let mut keeper = export.map(|path| Keeper::open(path, &job.db)).transpose()?;
    done.export = export.map(Path::to_owned);
    for set in sets {
        let mut passes = 1..PASSES;
        while remove(job, set, &mut keeper, done)? > 0 && is_left(job.conn(), set)? {
            if passes.next().is_none() {
                return Err(RunError::refused(
                    job.id(),
                    "others still write the old form",
                    "stop them, then repeat the command",
                ));
            }
        }
    }
    done.done = true;
    let kept = match export {
        Some(path) => format!("kept in {}", path.display()),
        None => "not kept".to_owned(),
    };
    event(job, "compacted", &format!("{} rows removed, {kept}", done.rows_removed))
}

/// The condition that a row of the table of the old form holds something of it.
fn holds_something(old: &OldForm) -> String {
    match old {
        OldForm::Column { column, .. } => {
            let column = ident(column);
            format!("{column} IS NOT NULL AND {column} COLLATE BINARY IS NOT ''")
        }
        OldForm::Rows { .. } => "true".to_owned(),
    }
}

/// Whether something is left of the old form of a set. An empty set is nothing: clients may still insert one, and
/// it may be the column's default.
pub fn is_left(conn: &Connection, set: &EpochSet) -> Result<bool, DbError> {
    let (table, something) = (ident(set.old_table()), holds_something(&set.target.old));
    let has_elements = match &set.target.old {
        OldForm::Column { column, .. } => has_elements(set, &ident(column)),
        OldForm::Rows { .. } => "true".to_owned(),
    };
    let sql = format!("SELECT 1 FROM {table} WHERE {something} AND {has_elements} LIMIT 1");
    conn.has("look for what is left of the old form", &sql, [])
}

/// Refuses to keep what is removed in something else than a file that this was done with before.
pub(super) fn check_export(path: &Path) -> Result<(), DbError> {
    const BEGINS: &str = "{\"migration\":";
    // The first line may have been torn by a kill.
    check_output(path, "--export", |head| head.starts_with(BEGINS) || BEGINS.starts_with(head))
}

/// Writes what is about to be removed.
pub(super) struct Keeper {
    path: PathBuf,
    file: BufWriter<File>,
}

impl Keeper {
    pub fn open(path: &Path, db: &Path) -> Result<Self, DbError> {
        let open = || -> io::Result<File> {
            let mut file = append(path, db)?;
            let mut last = *b"\n";
            if file.metadata()?.len() > 0 {
                file.seek(SeekFrom::End(-1))?;
                file.read_exact(&mut last)?;
            }
            if last != *b"\n" {
                // A crash has torn that line; its row is kept again.
                file.write_all(b"\n")?;
            }
            Ok(file)
        };
        let file = open().map_err(|source| failed(path, source))?;
        Ok(Self { path: path.to_owned(), file: BufWriter::new(file) })
    }

    /// Writes rows; they are durable on return.
    pub fn keep(&mut self, mut rows: impl Iterator<Item = Value>) -> Result<(), DbError> {
        let mut write = || -> io::Result<()> {
            rows.try_for_each(|row| writeln!(self.file, "{row}"))?;
            self.file.flush()?;
            self.file.get_ref().sync_data()
        };
        write().map_err(|source| failed(&self.path, source))
    }
}

fn failed(path: &Path, source: io::Error) -> DbError {
    let doing = "keep what would be removed, so nothing more was (--export can name another file)";
    DbError::Io { path: path.to_owned(), doing, source }
}

/// The columns that are kept of a row of the old form, those of its key first; with their values as parameters
/// what removes it, if it is still that; and with the key what has its clock rows say so.
fn statements(
    conn: &Connection,
    set: &EpochSet,
    table: &Table,
) -> Result<(Vec<String>, String, Vec<String>), DbError> {
    let keys = table.key.len();
    let mut columns: Vec<String> = table.key.iter().map(|key| key.name.to_string()).collect();
    match &set.target.old {
        OldForm::Column { column, .. } => columns.push(column.clone()),
        OldForm::Rows { .. } => {
            let rest = table.stored_columns();
            let rest = rest.map(|column| column.name.to_string());
            columns.extend(rest.filter(|name| !table.key.iter().any(|key| key.name == *name)));
        }
    }
    let names: Vec<String> = columns.iter().map(|name| ident(name)).collect();
    let is_key = same(&names[..keys], &parameters(keys));
    let rest = names.iter().zip(parameters(names.len())).skip(keys);
    let rest = rest.map(|(name, value)| format!(" AND {name} COLLATE BINARY IS {value}"));
    let unchanged = table.key_match_sql() + &rest.collect::<String>();
    let replicated = CrTable::find(conn, table)?;
    let CrTable { clock, pks, .. } = CrTable::named(&table.name);
    let is_row = format!("key = (SELECT __crsql_key FROM {pks} WHERE {is_key})");
    let (remove, clock) = match &set.target.old {
        OldForm::Column { column, .. } => {
            let not_null = table.column(column).is_some_and(|column| column.not_null);
            let (empty, name) = (if not_null { "''" } else { "NULL" }, text(column));
            let remove =
                format!("{} SET {} = {empty} WHERE {unchanged}", table.update(), ident(column));
            let newer = format!(
                "UPDATE {clock} SET col_version = col_version + 1 WHERE {is_row} AND col_name = {name}"
            );
            (remove, vec![newer])
        }
        OldForm::Rows { .. } => {
            let tombstone = format!(
                "INSERT INTO {clock} (key, col_name, col_version, db_version, site_id, seq, ts) \
                 SELECT key, '-1', 2, db_version, site_id, seq, ts FROM {clock} WHERE {is_row} \
                 ORDER BY col_name LIMIT 1 \
                 ON CONFLICT (key, col_name) DO UPDATE SET col_version = col_version + 1"
            );
            let rest = format!("DELETE FROM {clock} WHERE {is_row} AND col_name <> '-1'");
            (format!("DELETE FROM {} WHERE {unchanged}", table.sql()), vec![tombstone, rest])
        }
    };
    Ok((columns, remove, if replicated.is_some() { clock } else { Vec::new() }))
}

/// Walks the old form of a set once; returns how many rows were removed.
fn remove(
    job: &mut Job<'_>,
    set: &EpochSet,
    keeper: &mut Option<Keeper>,
    done: &mut Compaction,
) -> Result<u64> {
    let (what, before) = ("remove the old form", done.rows_removed);
    // In the order in which it is stored: no range of keys holds a NULL.
    let table = Table::read(job.conn(), set.old_table())?;
    let (columns, remove, clock) = statements(job.conn(), set, &table)?;
    let mut splitter = Splitter::new(&table, RANGE_ROWS, None).weighing(1);
    job.pace.forget_speed();
    while let Some(range) = splitter.next_range(job.conn())? {
        job.turn()?;
        let select = format!(
            "SELECT {} FROM {} AND {} ORDER BY {}",
            list(columns.iter().map(|column| ident(column))),
            table.rows(&range),
            holds_something(&set.target.old),
            table.scan.order()
        );
        let bounds = params_from_iter(range.parameters());
        let rows = job.conn().all("read the old form", &select, bounds, cells)?;
        if rows.is_empty() {
            continue;
        }
        if let Some(keeper) = keeper {
            keeper.keep(rows.iter().map(|row| {
                let cells = columns.iter().cloned().zip(row.iter().map(to_json));
                let row: Map<String, Value> = cells.collect();
                json!({ "migration": set.migration, "table": table.name, "row": row })
            }))?;
            done.rows_exported += rows.len() as u64;
        }
        write_each(job, &rows, &mut done.rows_removed, |conn, row| {
            if conn.run(what, &remove, params_from_iter(row))? == 0 {
                return Ok(0);
            }
            for sql in &clock {
                conn.run(what, sql, params_from_iter(&row[..table.key.len()]))?;
            }
            Ok(1)
        })?;
    }
    Ok(done.rows_removed - before)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_that_was_torn_spoils_no_other() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("old.jsonl");
        let row = serde_json::json!({"id": 1});
        for (before, want) in [
            ("", "{\"id\":1}\n"),
            ("{\"id\":0}\n", "{\"id\":0}\n{\"id\":1}\n"),
            ("{\"id\":0}\n{\"i", "{\"id\":0}\n{\"i\n{\"id\":1}\n"),
        ] {
            std::fs::write(&path, before).expect("written");
            let mut keeper = Keeper::open(&path, &path).expect("open");
            keeper.keep(std::iter::once(row.clone())).expect("kept");
            assert_eq!(std::fs::read_to_string(&path).expect("read"), want);
        }
    }
}
