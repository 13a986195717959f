//! The temporary *scratch databases* on which `plan` measures costs. Each has the page size and the encoding of the
//! original, and holds a *sample* of a table. The sample consists of a few *stretches*: runs of consecutive rows, taken
//! from different parts of the table. Those are the user's rows, so no other user may read the files.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::{Duration, Instant};

use rusqlite::config::DbConfig;
use rusqlite::types::{ToSqlOutput, ValueRef};
use rusqlite::{Connection, ToSql, params_from_iter};
use tempfile::TempDir;

use crate::db::crdt::crsqlite::{self, CrTable};
use crate::db::free_space::FreeSpace;
use crate::db::keys::same;
use crate::db::quote::{ident, list, text};
use crate::db::schema::Objects;
use crate::db::{
    DbError, Doing, Pick, Range, Splitter, Sql, Table, absent, beside, clock, scratch, used_bytes,
};
use crate::job::error::Result;

/// The number of stretches in a sample.
const STRETCHES: u64 = 8;
/// The highest and the lowest cap on how many bytes of column values are copied for one stretch. The free disk space
/// decides the cap between those two. A stretch always gets at least one row, however large.
const STRETCH_BYTES_MAX: u64 = 2 << 20;
const STRETCH_BYTES_MIN: u64 = 4 << 10;
/// The disk space that a sample, its copies and their WALs may take, as a multiple of the sample's own size.
const DISK_FACTOR: u64 = 16;

/// A database in a temporary folder. The folder is deleted when the last copy of the database is dropped.
pub(super) struct Scratch {
    pub conn: Connection,
    path: PathBuf,
    folder: Rc<TempDir>,
}

/// The cost of some work on a scratch database.
#[derive(Clone, Debug, Default)]
pub(super) struct Measured {
    /// Bytes by which the file grew.
    pub grown: u64,
    /// Bytes written to the WAL.
    pub wal: u64,
    pub seconds: f64,
}

impl Scratch {
    /// Creates an empty scratch database with the page size, the `auto_vacuum` setting and the encoding of `original`.
    pub fn like(original: &Connection) -> Result<Self, DbError> {
        let (what, folder) = ("make the plan's sample", create_folder()?);
        let encoding: String =
            original.query_row("PRAGMA encoding", [], |row| row.get(0)).doing(what)?;
        let path = folder.path().join("sample");
        let conn = connect(&path)?;
        conn.execute_batch(&format!(
            "PRAGMA page_size = {}; PRAGMA auto_vacuum = {}; PRAGMA encoding = {}; \
             PRAGMA journal_mode = OFF; PRAGMA cache_size = -65536;",
            original.setting::<u64>("page_size")?,
            original.setting::<u64>("auto_vacuum")?,
            text(&encoding)
        ))
        .doing(what)?;
        Ok(Self { conn, path, folder: Rc::new(folder) })
    }

    /// Copies the database to the file `name` in the same folder.
    pub fn copy(&self, name: &str) -> Result<Self, DbError> {
        let path = self.folder.path().join(name);
        let copied = std::fs::copy(&self.path, &path);
        copied.map_err(|source| DbError::Io {
            path: path.clone(),
            doing: "copy the plan's sample",
            source,
        })?;
        Ok(Self { conn: connect(&path)?, path, folder: Rc::clone(&self.folder) })
    }

    /// Runs `work` on the database, and measures its cost.
    pub fn measure<T>(
        &mut self,
        work: impl FnOnce(&mut Connection) -> Result<T>,
    ) -> Result<(T, Measured)> {
        let pragmas = "PRAGMA journal_mode = WAL; PRAGMA wal_autocheckpoint = 0; \
                       PRAGMA cache_size = -8192;";
        self.conn.execute_batch(pragmas).doing("measure the plan's sample")?;
        let used = used_bytes(&self.conn)?;
        let began = Instant::now();
        let done = work(&mut self.conn)?;
        let seconds = began.elapsed().as_secs_f64();
        let wal = crate::db::file_bytes(&beside(&self.path, "-wal"));
        let grown = used_bytes(&self.conn)?.saturating_sub(used);
        Ok((done, Measured { grown, wal, seconds }))
    }

    /// Creates these `tables` as they are defined in `original`, with their indexes.
    pub fn imitate(&self, original: &Connection, tables: &[String]) -> Result<(), DbError> {
        let what = "copy the table's schema into the plan's sample";
        for name in tables {
            let mut made = Objects::of(original).kinds(&["table", "index"]).on_table(name).all()?;
            made.sort_by_key(|object| object.kind != "table");
            for object in made {
                let Some(sql) = object.sql else { continue };
                if object.kind == "table" {
                    absent::imitate(&self.conn, &sql).doing(what)?;
                } else {
                    // An index may need a function that only the application has.
                    let _ = self.conn.execute_batch(&sql);
                }
            }
        }
        Ok(())
    }

    /// The most bytes that one stretch may have, so that the sample fits even on a nearly full disk.
    fn stretch_bytes(&self) -> u64 {
        let room = FreeSpace::at(self.folder.path()).map_or(u64::MAX, FreeSpace::room);
        (room / (STRETCHES * DISK_FACTOR)).clamp(STRETCH_BYTES_MIN, STRETCH_BYTES_MAX)
    }

    /// Copies about `most` rows from `table` in `original`, which has `rows` rows in all. For a replicated table, it
    /// also copies their rows in cr-sqlite's two bookkeeping tables, which hold primary keys and cell versions. Returns
    /// the number of rows copied.
    pub fn sample(
        &self,
        original: &Connection,
        (table, cr): (&Table, Option<&CrTable>),
        rows: u64,
        most: u64,
    ) -> Result<u64, DbError> {
        let name = table.sql();
        let what = format!("sample rows of {name}");
        let stored = table.stored_columns();
        let columns = list(stored.map(|column| ident(&column.name)));
        let copy = |select: &str, parameters: &[&dyn ToSql], into: &str, most| {
            copy_rows(original, select, parameters, &self.conn, into, most).doing(&what)
        };
        self.conn.execute_batch("BEGIN").doing(&what)?;
        let mut copied = 0;
        for stretch in stretches(original, table, rows, most)? {
            let parameters: Vec<_> = stretch.parameters().collect();
            let select = table.select(&columns, Pick::Range(&stretch));
            let into = format!("{name} ({columns})");
            copied += copy(&select, &parameters, &into, self.stretch_bytes())?;
            let Some(CrTable { clock, pks, .. }) = cr else { continue };
            let (keys, rows) = (list(table.keys()), table.rows(&stretch));
            // The unary plus keeps `SQLite` from applying the row's affinity to the columns of cr-sqlite's table of
            // primary keys (`pks`), which have none. Otherwise it could not use their index.
            let same = same(&table.keys_of("p"), &table.keys_of("+r"));
            let numbered =
                format!("FROM (SELECT {keys} FROM {rows}) AS r CROSS JOIN {pks} AS p ON {same}");
            copy(&format!("SELECT p.* {numbered}"), &parameters, pks, u64::MAX)?;
            let cells = format!("CROSS JOIN {clock} AS c ON c.key = p.__crsql_key ORDER BY 1, 2");
            copy(&format!("SELECT c.* {numbered} {cells}"), &parameters, clock, u64::MAX)?;
        }
        self.conn.execute_batch("COMMIT").doing(&what)?;
        Ok(copied)
    }
}

/// Creates a private folder for a sample. A database with a WAL cannot be an anonymous file, so a killed process leaves
/// its folder behind. This function therefore also removes old folders.
fn create_folder() -> Result<TempDir, DbError> {
    const PREFIX: &str = ".dotfill-plan-";
    /// The age at which a folder counts as abandoned. No sample is in use for nearly that long.
    const ABANDONED_AFTER: Duration = Duration::from_hours(1);
    let (parent, created) = scratch::create_with(|parent| {
        let private = Permissions::from_mode(0o700);
        tempfile::Builder::new().prefix(PREFIX).permissions(private).tempdir_in(parent)
    });
    for entry in std::fs::read_dir(&parent).into_iter().flatten().flatten() {
        let age = || entry.metadata().ok()?.modified().ok()?.elapsed().ok();
        let is_sample = entry.file_name().as_encoded_bytes().starts_with(PREFIX.as_bytes());
        if is_sample && age() > Some(ABANDONED_AFTER) {
            // An error is ignored, because the folder may be another user's.
            let _ = std::fs::remove_dir_all(entry.path());
        }
    }
    let doing = "create a folder there for the plan's sample (--temp-dir names another place)";
    created.map_err(DbError::io(&parent, doing))
}

fn connect(path: &Path) -> Result<Connection, DbError> {
    let what = "open the plan's sample";
    let conn = Connection::open(path).map(crate::db::without_raw_pages).doing(what)?;
    clock::register(&conn)?;
    absent::imitate_collations(&conn).doing(what)?;
    conn.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, false).doing(what)?;
    conn.execute_batch(
        "PRAGMA synchronous = OFF; PRAGMA temp_store = MEMORY; PRAGMA foreign_keys = OFF; \
         PRAGMA ignore_check_constraints = ON;",
    )
    .doing(what)?;
    // The statements that `plan` tries on the sample call SQL functions of cr-sqlite, so those must exist here too.
    crsqlite::register(&conn)?;
    Ok(conn)
}

/// Copies the rows that `select` finds, until they amount to `most` bytes. Returns how many it has copied.
pub(super) fn copy_rows(
    from: &Connection,
    select: &str,
    parameters: &[&dyn ToSql],
    to: &Connection,
    into: &str,
    most: u64,
) -> rusqlite::Result<u64> {
    let mut statement = from.prepare_cached(select)?;
    let columns = statement.column_count();
    let values = list((1..=columns).map(|number| format!("?{number}")));
    // Duplicates are ignored, because the application may have changed rows between two of these queries.
    let mut insert =
        to.prepare_cached(&format!("INSERT OR IGNORE INTO {into} VALUES ({values})"))?;
    let mut rows = statement.query(parameters)?;
    let (mut copied, mut bytes) = (0, 0);
    while bytes < most
        && let Some(row) = rows.next()?
    {
        let values: Vec<ToSqlOutput<'_>> = (0..columns)
            .map(|column| row.get_ref(column).map(ToSqlOutput::Borrowed))
            .collect::<Result<_, _>>()?;
        bytes += values.iter().map(weight).sum::<u64>();
        insert.execute(params_from_iter(values))?;
        copied += 1;
    }
    Ok(copied)
}

fn weight(value: &ToSqlOutput<'_>) -> u64 {
    match value {
        ToSqlOutput::Borrowed(ValueRef::Text(bytes) | ValueRef::Blob(bytes)) => bytes.len() as u64,
        _ => 8,
    }
}

/// Chooses a few disjoint ranges of a table that has `rows` rows, in key order. Together they have at most `most` rows.
pub(super) fn stretches(
    conn: &Connection,
    table: &Table,
    rows: u64,
    most: u64,
) -> Result<Vec<Range>, DbError> {
    if rows <= most {
        return Ok(Splitter::new(table, most.max(1), None).next_range(conn)?.into_iter().collect());
    }
    let size = (most / STRETCHES).max(1);
    let mut found: Vec<Range> = Vec::new();
    for place in Range::for_sample(conn, table, size, STRETCHES)? {
        let rest = Splitter::new(table, size, place.after);
        let mut rest = if place.through.0.is_empty() { rest } else { rest.through(place.through) };
        found.extend(rest.next_range(conn)?);
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(schema: &str, ids: &str, rows: u64) -> Vec<Range> {
        let conn = Connection::open_in_memory().expect("memory");
        conn.execute_batch(&format!(
            "{schema}; WITH RECURSIVE n(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n \
             WHERE i < {}) INSERT INTO t SELECT {ids}, 'x' FROM n;",
            rows - 1
        ))
        .expect("rows");
        let table = Table::read(&conn, "t").expect("a table");
        stretches(&conn, &table, rows, 80).expect("stretches")
    }

    #[test]
    fn a_sample_is_spread_over_the_table() {
        let integer = "CREATE TABLE t (id INTEGER PRIMARY KEY, a)";
        let far = "CASE i WHEN 999 THEN 9223372036854775807 ELSE i END";
        let text = "CREATE TABLE t (id TEXT PRIMARY KEY, a) WITHOUT ROWID";
        for (schema, ids) in [(integer, "i"), (integer, far), (text, "printf('k%05d', i)")] {
            let found = found(schema, ids, 1000);
            assert_eq!(found.len(), 8, "{ids}");
            assert!(found.iter().all(|range| range.rows == 10), "{ids}");
            for (range, eighth) in found.iter().zip(0..) {
                let last = range.through.to_string();
                let last: u64 = last.trim_matches(['\'', 'k']).parse().expect("a number");
                assert_eq!(last / 125, eighth, "{ids}: {last}");
            }
        }
        let small = found(integer, "-i", 50);
        assert_eq!((small.len(), small[0].through.to_string()), (1, "0".to_owned()));
    }

    #[test]
    fn nobody_else_can_read_a_sample_and_it_goes_away() {
        let scratch = Scratch::like(&Connection::open_in_memory().expect("memory")).expect("one");
        let folder = scratch.folder.path().to_owned();
        let mode = std::fs::metadata(&folder).expect("it exists").permissions().mode();
        assert_eq!(mode & 0o077, 0);
        drop(scratch);
        assert!(!folder.exists());
    }
}
