//! Watches some columns for a job that writes the tables itself, or whose triggers ignore the other columns.
//!
//! # Invariant
//! The caller's results reflect the watched cells of each row as they were in the baseline, or when the row was last
//! noted. If those cells may differ now, the row counts as *changed*, whoever has written it, until it is noted again.
//!
//! # How a route uses it
//! 1. It calls [`CellWatch::begin`] before it reads the rows from which it computes its results. What an earlier process
//!    has computed was not watched, so the route computes or compares that again.
//!    It passes the snapshot of those rows to [`CellWatch::observe`], or begins the watch under the same write lock.
//! 2. It calls [`CellWatch::note`] in each transaction that brings the results of some rows up to date, and for the rows
//!    whose watched cells it writes itself. Its writes to other columns need no note.
//! 3. Before a transaction that is to show results, it calls [`CellWatch::sweep`], and catches up with those rows.
//! 4. That transaction calls [`CellWatch::check`] before it writes a watched table. It shows the results only once it has
//!    also caught up with those rows. If the check cannot tell, the route returns to step 3.
//!
//! If a sweep cannot tell, the route returns to step 1, or stops.
//!
//! With [`Log::Values`], a route notes nothing. A row then counts as changed only if its log does not explain its
//! cells, and only until the next sweep.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use rusqlite::{Connection, Row, params_from_iter};
use xxhash_rust::xxh3::xxh3_64;

use super::notes::{Notes, Numbered, decode, encode_key, push_key_value, select_row};
use super::watch::Watch;
use super::{Log, LoggedTable, Start, WHAT};
use crate::connection::Equipment;
use crate::db::quote::ident;
use crate::db::{self, DbError, Doing, Position, Sql, Table};
use crate::job::Job;
use crate::job::cancellable::run_cancellable;
use crate::job::error::Result;
use crate::job::readers::Observer;

/// The most rows that a check reads under the write lock.
const LOCKED_ROWS_MAX: u64 = 1 << 14;
/// Most keys and images fit into a buffer of this size.
const ROW_BYTES_USUAL: usize = 64;
/// The hash of a row that does not exist.
pub(super) const ABSENT: i64 = 0;

/// The keys of the changed rows, for each table in the order of [`CellWatch::begin`].
pub type Changed = Vec<Vec<Position>>;

/// Finds the rows whose watched cells have changed. The documentation of its module says how to use it.
pub struct CellWatch(Watch);

/// Decides whether the changes of a step are harmless. It also gets a connection that sees the former baseline, as far as
/// [`Log::Judged`] promises that, and one that sees the present rows.
pub type Judge<'j> = &'j (dyn Fn(&Changed, [&Connection; 2]) -> Result<bool> + Sync);

impl LoggedTable {
    /// Describes a watch of the key of `table`, and of these `columns`. For a virtual column, it watches the stored
    /// columns that it is computed from.
    #[must_use]
    pub fn of_cells(table: &Table, columns: &[String]) -> Self {
        let wanted = table.with_bases(columns);
        let stored =
            table.stored_columns().filter(|column| wanted.iter().any(|name| name == column.name));
        let linking = stored.map(|column| ident(&column.name)).collect();
        Self { table: table.clone(), linking, log: Log::None }
    }
}

impl CellWatch {
    /// Takes the baseline of `tables`, which come from [`LoggedTable::of_cells`]. Returns `None` if there is no table,
    /// or this build cannot read pages.
    pub fn begin(
        job: &Job<'_>,
        equipment: &Equipment,
        tables: Vec<LoggedTable>,
    ) -> Result<Option<Self>> {
        Self::begin_at(job.conn(), &Start::new(job, equipment, 0)?, tables)
    }

    /// As [`Self::begin`], for a route that now scans the tables, and writes little. See [`Start::before_scan`].
    pub fn begin_before_scan(
        job: &Job<'_>,
        equipment: &Equipment,
        tables: Vec<LoggedTable>,
    ) -> Result<Option<Self>> {
        Self::begin_at(job.conn(), &Start::new(job, equipment, 0)?.before_scan(job), tables)
    }

    /// As [`Self::begin`], also inside a transaction of the job's connection `conn`.
    pub fn begin_at(
        conn: &Connection,
        start: &Start,
        tables: Vec<LoggedTable>,
    ) -> Result<Option<Self>> {
        Ok(Watch::begin(conn, start, tables)?.map(Self))
    }

    /// Counts the rows as changed that differ in the snapshot of `conn`, even if they get their former cells back. `conn` must
    /// be in a transaction that has done nothing yet, and must not hold the write lock.
    pub fn observe(&self, conn: &Connection) -> Result<()> {
        self.0.shared.observe(conn, "main")
    }

    pub fn tables(&self) -> &[LoggedTable] {
        &self.0.shared.tables
    }

    /// Records that the caller's results are up to date for the rows at `keys` of table number `at`, as `conn` sees
    /// them now. That includes rows which no longer exist.
    pub fn note(
        &self,
        conn: &Connection,
        at: usize,
        keys: impl IntoIterator<Item = Position>,
    ) -> Result<(), DbError> {
        note(&self.0.shared.notes.lock(), conn, (at, &self.tables()[at]), keys)
    }

    /// For [`Log::OldCells`]: records that the caller has removed the results of the images that the query
    /// `images` returns.
    pub(crate) fn note_removed(
        &self,
        conn: &Connection,
        at: usize,
        images: &str,
    ) -> Result<(), DbError> {
        let notes = self.0.shared.notes.lock();
        let notes = notes.begin()?;
        for hash in conn.all(WHAT, images, [], hash_image)? {
            notes.run(WHAT, "INSERT OR IGNORE INTO removed VALUES (?1, ?2)", (at, hash))?;
        }
        notes.commit().doing(WHAT)
    }

    /// Returns the changed rows, and takes a new baseline. It holds no lock, and obeys requests to stop. Returns `None`
    /// if it cannot tell, as when the folder for temporary files was full.
    pub fn sweep(&self, job: &mut Job<'_>) -> Result<Option<Changed>> {
        self.sweep_and_judge(job, &Arc::default(), &|_, _| Ok(true))
    }

    /// As [`Self::sweep`], but it also returns `None` if `judge` objects to the changes. It sets `leave` if the job
    /// must stop.
    pub fn sweep_and_judge(
        &self,
        job: &mut Job<'_>,
        leave: &Arc<AtomicBool>,
        judge: Judge<'_>,
    ) -> Result<Option<Changed>> {
        if self.is_untouched() {
            return Ok(Some(vec![Vec::new(); self.tables().len()]));
        }
        let (shared, mut changed) = (&self.0.shared, None);
        let is_kept = run_cancellable(job, leave, &mut |_| Ok(()), |_| {
            shared.sweep(leave, &mut |notes, sides| {
                self.report(notes, sides, judge).map(|rows| changed = rows)
            })
        })?;
        let changed = changed.filter(|_| is_kept);
        let is_empty = changed.as_ref().is_some_and(|tables| tables.iter().all(Vec::is_empty));
        shared.has_findings.store(!is_empty, Relaxed);
        Ok(changed)
    }

    /// Returns the changed rows, or `None` if a sweep must come first. `conn` is the job's connection, which holds the
    /// write lock and has not written the tables in this transaction.
    pub fn check(&self, conn: &Connection) -> Result<Option<Changed>> {
        self.check_and_judge(conn, &|_, _| Ok(true))
    }

    /// As [`Self::check`], but it also returns `None` if `judge` objects to the changes.
    pub fn check_and_judge(&self, conn: &Connection, judge: Judge<'_>) -> Result<Option<Changed>> {
        if self.is_untouched() {
            return Ok(Some(vec![Vec::new(); self.tables().len()]));
        }
        let noted = format!("SELECT 1 FROM rows LIMIT 1 OFFSET {LOCKED_ROWS_MAX}");
        let (shared, mut changed) = (&self.0.shared, None);
        if !shared.notes.lock().conn.has(WHAT, &noted, [])? {
            shared.compare_under_lock(conn, &mut |notes, sides| {
                self.report(notes, sides, judge).map(|rows| changed = rows)
            })?;
        }
        Ok(changed)
    }

    /// Whether no other connection has committed since the baseline, and no row was changed then.
    fn is_untouched(&self) -> bool {
        self.0.shared.is_quiet() && !self.0.shared.has_findings.load(Relaxed)
    }

    /// Takes the changed rows from `notes` at the end of a step. Returns `None` if `judge` objects to them.
    fn report(
        &self,
        notes: &Connection,
        sides @ [_, present]: [&Connection; 2],
        judge: Judge<'_>,
    ) -> Result<Option<Changed>> {
        let take = "DELETE FROM found WHERE tbl = ?1 RETURNING image";
        let list = |(at, logged): Numbered<'_>| match logged.log {
            Log::None | Log::OldCells => settle(notes, present, (at, logged)),
            _ => {
                notes.all(WHAT, take, [at], |row| Ok(Position(decode(row.get_ref(0)?.as_blob()?))))
            }
        };
        let changed = self.tables().iter().enumerate().map(list).collect::<Result<_, _>>()?;
        Ok(judge(&changed, sides)?.then_some(changed))
    }
}

/// Records the present hashes of the rows at `keys` in `notes`; see [`CellWatch::note`].
fn note(
    notes: &Notes,
    conn: &Connection,
    (at, logged): Numbered<'_>,
    keys: impl IntoIterator<Item = Position>,
) -> Result<(), DbError> {
    let notes = notes.begin()?;
    for key in keys {
        let key = encode_key(&key.0);
        let (own_key, hash) = read_row(conn, logged, &key)?;
        // A collation may have found the row under another spelling of its key.
        for key in
            [Some(&key), own_key.as_ref().filter(|other_key| **other_key != key)].iter().flatten()
        {
            if logged.log == Log::OldCells {
                let sql = "INSERT OR IGNORE INTO former SELECT tbl, hash, key FROM rows \
                               WHERE tbl = ?1 AND key = ?2 AND hash <> 0 AND hash <> ?3";
                notes.run(WHAT, sql, (at, key, hash))?;
            }
            notes.run(WHAT, "REPLACE INTO rows VALUES (?1, ?2, ?3)", (at, key, hash))?;
        }
    }
    notes.commit().doing(WHAT)
}

/// Records in `notes` that the row at `key` no longer has the cells of the baseline, whose hash is `former`.
pub(super) fn add_changed(
    notes: &Connection,
    (at, logged): Numbered<'_>,
    key: &[u8],
    former: i64,
) -> Result<(), DbError> {
    if logged.log == Log::OldCells && former != ABSENT {
        notes.run(WHAT, "INSERT OR IGNORE INTO former VALUES (?1, ?2, ?3)", (at, former, key))?;
    }
    notes.run(WHAT, "INSERT OR IGNORE INTO rows VALUES (?1, ?2, NULL)", (at, key)).map(drop)
}

/// Returns the keys of the changed rows, and removes all other rows from `notes`. `conn` sees the present rows.
fn settle(
    notes: &Connection,
    conn: &Connection,
    (at, logged): Numbered<'_>,
) -> Result<Vec<Position>, DbError> {
    let removed = "DELETE FROM former WHERE tbl = ?1 \
                   AND hash IN (SELECT hash FROM removed WHERE tbl = ?1)";
    notes.run(WHAT, removed, [at])?;
    notes.run(WHAT, "DELETE FROM removed WHERE tbl = ?1", [at])?;
    let (mut changed, mut last) = (Vec::new(), Vec::new());
    let next = "SELECT key, hash FROM rows WHERE tbl = ?1 AND key > ?2 ORDER BY key";
    while let Some((key, noted)) =
        notes.first(WHAT, next, (at, &last), |row| <(Vec<u8>, Option<i64>)>::try_from(row))?
    {
        let hash = read_row(conn, logged, &key)?.1;
        let is_current = noted == Some(hash) && {
            let present = "DELETE FROM former WHERE tbl = ?1 AND key = ?2 AND hash = ?3";
            let any = "SELECT 1 FROM former WHERE tbl = ?1 AND key = ?2";
            notes.run(WHAT, present, (at, &key, hash))?;
            !notes.has(WHAT, any, (at, &key))?
        };
        if is_current {
            notes.run(WHAT, "DELETE FROM rows WHERE tbl = ?1 AND key = ?2", (at, &key))?;
        } else {
            changed.push(Position(decode(&key)));
        }
        last = key;
    }
    Ok(changed)
}

/// The key of the row at `key` as the table spells it, and the hash of its image.
pub(super) fn read_row(
    conn: &Connection,
    logged: &LoggedTable,
    key: &[u8],
) -> Result<(Option<Vec<u8>>, i64), DbError> {
    let sql = select_row(&logged.table, &logged.image_sql());
    let found = conn.first(WHAT, &sql, params_from_iter(decode(key)), |row| {
        Ok((Some(key_in_image(logged, row, 0)?), hash_image(row)?))
    })?;
    Ok(found.unwrap_or((None, ABSENT)))
}

/// The encoded key of the image that begins at column `first` of `row`.
pub(super) fn key_in_image(
    logged: &LoggedTable,
    row: &Row<'_>,
    first: usize,
) -> rusqlite::Result<Vec<u8>> {
    let mut key = Vec::with_capacity(ROW_BYTES_USUAL);
    for column in first..first + logged.table.scan.terms.len() {
        push_key_value(row.get_ref(column)?, &mut key);
    }
    Ok(key)
}

/// The hash of all values in `row`.
pub(super) fn hash_image(row: &Row<'_>) -> rusqlite::Result<i64> {
    let mut bytes = Vec::with_capacity(ROW_BYTES_USUAL);
    for at in 0..row.as_ref().column_count() {
        db::encode(row.get_ref(at)?, &mut bytes);
    }
    Ok(xxh3_64(&bytes).cast_signed())
}
