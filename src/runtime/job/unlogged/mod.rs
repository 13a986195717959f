//! Finds the writes that no trigger has logged: those through a BLOB handle, and on a connection without triggers.
//!
//! A watch has a *baseline*, which is a snapshot of the watched tables. A *step* finds the rows that have changed since, and
//! takes a new baseline. A *sweep* is a step that reports what the steps have found, and a *check* does that under the
//! write lock. The work is proportional to the written pages, apart from one scan of each table. Nothing is read unless
//! another connection commits, or the [`baseline`] has to give up its snapshot.
//!
//! # Invariant
//! A row may get a value and lose it again between two steps. That does no harm, because the caller computes only from
//! states that the watch knows: it has the watch *observe* each snapshot that it reads, or notes the rows.
//!
//! | type | serves | module |
//! |---|---|---|
//! | [`ImageWatch`] | a cut-over, which never writes its sources, and catches up from a log of images | [`images`] |
//! | [`CellWatch`] | migrations in place, online indexes, the way back of a reversible file, and search indexes | [`cells`] |

mod baseline;
mod cells;
mod digests;
mod images;
mod mapper;
mod notes;
mod states;
mod unmatched;
mod values;
mod watch;

use std::cell::Cell;
use std::fs::File;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use rusqlite::Connection;

pub use self::cells::{CellWatch, Changed, Judge};
pub use self::digests::write_digests;
pub use self::images::{ImageWatch, MARK_COLUMN, UNREAD};
pub use self::notes::as_integer;
use crate::connection::Equipment;
use crate::db::quote::list;
use crate::db::raw_pages::RawPages;
use crate::db::{self, DbError, Sql, Table};
use crate::job::Job;
use crate::job::plain_leaves::LeafReaders;
use crate::job::session::OwnCommits;

const WHAT: &str = "look for writes without triggers";

/// A watched table. An *image* is a row's position in the table, followed by the `linking` columns.
pub struct LoggedTable {
    pub table: Table,
    /// The SQL for the other columns whose old values the caller needs.
    pub linking: Vec<String>,
    pub log: Log,
}

/// The evidence that a change to a row is already known to the caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Log {
    /// The row has an image in the log table `name`, whose columns are named like those of an image. Its
    /// [`MARK_COLUMN`] is 1 if the write has kept the image, and [`UNREAD`] if it has also kept the `read` columns. Those
    /// and the `unread` ones are the stored columns outside the image, as SQL. `id` is a name of the log's rowid.
    Images { name: String, id: &'static str, read: Vec<String>, unread: Vec<String> },
    /// The log table `name` has an entry with the values of each write, and keeps it. Its columns `images` are the image
    /// before the write and that after it: all NULL where there is no row, and NULL in both for a cell that stays.
    Values { name: String, images: String },
    /// There is no log, so the row must have been noted. Only the cells of its image are compared.
    None,
    /// As with `None`, the row must have been noted. The caller must also have removed the results of each former image
    /// of the row, as an index must remove its old entries.
    OldCells,
    /// There is no log, and the caller judges each change itself: see [`CellWatch::sweep_and_judge`]. If the table
    /// `is_copied`, the caller can read its rows in the baseline, even after that has given up its snapshot.
    Judged { is_copied: bool },
}

impl LoggedTable {
    /// The name of the table that logs this table's images, if there is one.
    pub fn log_name(&self) -> Option<&str> {
        if let Log::Images { name, .. } = &self.log { Some(name) } else { None }
    }

    /// The columns of an image, as SQL.
    pub fn image_sql(&self) -> String {
        list([self.table.scan.columns()].into_iter().chain(self.linking.iter().cloned()))
    }
}

/// What a watch needs from its job, so that it can begin inside one of the job's transactions.
pub struct Start {
    helpers: LeafReaders,
    equipment: Equipment,
    wal_bytes_max: u64,
    table_bytes: u64,
    /// For a job that only scans until its first sweep: the size that the WAL may reach during a long read.
    scan_wal_bytes: Option<u64>,
    /// Connections that are opened in advance, because reading a large schema would make that transaction long. The first
    /// is for the baseline, and the second only looks at the end of the WAL.
    reader: Cell<Option<Connection>>,
    marker: Cell<Option<Connection>>,
    own_commits: Arc<OwnCommits>,
    /// The number of [`OwnCommits::mark`] when this was made.
    other_commits: Option<u32>,
    cancel: Arc<AtomicBool>,
    /// The digests of [`Self::since`], and that number before them.
    earlier: Cell<Option<(File, Option<u32>)>>,
}

impl Start {
    /// Prepares a watch. `table_bytes` is the approximate size of the watched tables, or 0 if that is unknown.
    pub fn new(job: &Job<'_>, equipment: &Equipment, table_bytes: u64) -> Result<Self, DbError> {
        let (marker, own_commits) = (open_marker(&job.db)?, Arc::clone(&job.session.own_commits));
        Ok(Self {
            helpers: LeafReaders::of(job, mapper::THREADS_MAX),
            equipment: equipment.clone(),
            wal_bytes_max: job.pace.tuning().wal_bytes_max,
            table_bytes,
            scan_wal_bytes: None,
            reader: Cell::new(Some(baseline::open_reader(&job.db, equipment)?)),
            other_commits: is_possible(job.conn())?
                .then(|| own_commits.mark(&marker))
                .flatten()
                .map(|(_, others)| others),
            marker: Cell::new(Some(marker)),
            own_commits,
            cancel: Arc::clone(&job.options.cancel),
            earlier: Cell::new(None),
        })
    }

    /// Says that the job scans the tables until its first sweep, and writes little. Only the application fills the WAL then,
    /// so the baseline may keep its snapshot as any long read does. Digests would cost several times as much as that scan.
    #[must_use]
    pub fn before_scan(self, job: &Job<'_>) -> Self {
        Self { scan_wal_bytes: Some(job.pace.wal.limit_bytes()), ..self }
    }

    /// Makes the baseline an earlier moment, for which [`write_digests`] has written the `digests` of the same tables.
    /// They `are_new` if that moment has followed [`Self::new`].
    #[must_use]
    pub fn since(self, digests: File, are_new: bool) -> Self {
        let earlier = Cell::new(Some((digests, self.other_commits.filter(|_| are_new))));
        Self { earlier, ..self }
    }
}

/// Whether a watch is possible: the database has a WAL, and this build can read pages.
pub fn is_possible(conn: &Connection) -> Result<bool, DbError> {
    Ok(conn.setting::<String>("journal_mode")? == "wal" && RawPages::are_available())
}

/// A connection that has opened the WAL, but need not have read the schema.
fn open_marker(db: &std::path::Path) -> Result<Connection, DbError> {
    let conn = db::crdt::reader(db)?;
    conn.setting::<i64>("schema_version").map(|_| conn)
}
