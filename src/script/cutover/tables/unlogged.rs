//! Finds writes that fired no trigger, and adds them to the cut-over's logs, so that the copies catch up with them as
//! with any other write. The logs hold *row images*: the logged columns of each written row.
//!
//! The watch for such writes begins with the last check that reads all rows, and ends with the switch. That check finds
//! any such writes from before the watch, unless a copy has values that a second computation would not repeat. The sources
//! of such a copy have a further, *early* watch, which lasts from before the copy until the other watch has begun.
//!
//! Terms in this file:
//!
//! - The *watch* finds such writes by comparing the pages that the WAL names. A *sweep* does that without the write
//!   lock.
//! - A *search index* is a full-text table that the file fills again. Its *inner table* is an ordinary table in which
//!   FTS5 keeps one row for each entry.

use parking_lot::RwLock;
use rusqlite::{Connection, params_from_iter};

use super::first_digests;
use super::write_log::{Images, SourceLog};
use crate::cutover::analyse::plan::Plan;
use crate::cutover::pace;
use crate::cutover::setback::Setback;
use crate::cutover::slice::SliceRunner;
use crate::cutover::special::search_index::{Structures, WatchedIndex};
use crate::db::{Datum, DbError, Sql, keys};
use crate::job::Job;
use crate::job::error::Result;
use crate::runner::unlogged::{LoggedTable, MARK_COLUMN, Missing, Start, UnloggedWrites};

/// The number of row images that one transaction adds to a log.
const BATCH_IMAGES: usize = 1024;

/// A cut-over's watch for writes without triggers. Until [`Self::begin`] is called, the other methods do nothing.
pub(crate) struct Unlogged {
    watch: RwLock<Option<Watch>>,
    early: RwLock<Option<UnloggedWrites>>,
    indexes: Vec<WatchedIndex>,
    pub structures: Structures,
}

struct Watch {
    writes: UnloggedWrites,
    /// For each inner table of a search index: its position in the list of watched tables, and the position of its
    /// search index in `Unlogged::indexes`.
    inner_tables: Vec<(usize, usize)>,
}

/// What a check under the write lock has found.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Found {
    Nothing,
    /// The check has added images to the logs. So far, only the caller's transaction sees them.
    Writes,
    /// The check cannot decide until [`Unlogged::sweep`] has run.
    Undecided,
}

impl Unlogged {
    pub fn new(plan: &Plan, logs: &[SourceLog<'_>]) -> Self {
        let (indexes, structures) = (WatchedIndex::all(plan, logs), Structures::new(plan, logs));
        Self { watch: RwLock::default(), early: RwLock::default(), indexes, structures }
    }

    /// Begins the early watch if a copy needs it, and returns whether it has. `prefix` begins the names of the cut-over's
    /// tables.
    pub fn begin_early(
        &self,
        job: &mut Job<'_>,
        slices: &SliceRunner<'_>,
        prefix: &str,
        logs: &[SourceLog<'_>],
    ) -> Result<bool> {
        let varying = slices.plan.copies.iter().filter(|copy| !slices.file().is_repeatable(copy));
        let nodes = varying.flat_map(|copy| &copy.flow.nodes);
        let logs = logs.iter().filter(|log| nodes.clone().any(|node| node.source == log.number));
        let sources: Vec<_> = logs.map(SourceLog::logged).collect();
        if sources.is_empty() || !UnloggedWrites::is_possible(job.conn())? {
            return Ok(false);
        }
        let start =
            first_digests::load_or_store(job, slices, &format!("{prefix}digests"), &sources)?;
        *self.early.write() = UnloggedWrites::begin(job.conn(), &start, sources)?;
        Ok(true)
    }

    /// Begins to watch the source tables of `logs` and the refilled search indexes, unless the watch has already begun.
    /// `conn` is the job's connection.
    pub fn begin(&self, conn: &Connection, start: &Start, logs: &[SourceLog<'_>]) -> Result<()> {
        let mut watch = self.watch.write();
        if watch.is_some() {
            return Ok(());
        }
        let mut tables: Vec<_> = logs.iter().map(SourceLog::logged).collect();
        let mut inner_tables = Vec::new();
        for (number, index) in self.indexes.iter().enumerate() {
            if let Some(inner) = index.read_inner_table(conn)? {
                inner_tables.push((tables.len(), number));
                tables.push(inner);
            }
        }
        *watch = UnloggedWrites::begin(conn, start, tables)?
            .map(|writes| Watch { writes, inner_tables });
        Ok(())
    }

    pub fn end(&self) {
        self.watch.write().take();
        self.early.write().take();
    }

    /// Tells the watch that the logs have these row `images` and the copies are about to catch up with them, so that it
    /// does not report those rows as missing from the logs.
    pub fn note(&self, conn: &Connection, images: Images<'_>) -> Result<(), DbError> {
        self.early.read().iter().try_for_each(|early| note_images(early, conn, images))?;
        let Some(Watch { writes, inner_tables }) = &*self.watch.read() else { return Ok(()) };
        self.structures.remember(conn)?;
        for (at, index) in
            inner_tables.iter().map(|(watched, number)| (*watched, &self.indexes[*number]))
        {
            if index.log == images.log.name {
                writes.note(conn, at, &index.select_current(images))?;
            }
        }
        note_images(writes, conn, images)
    }

    /// Finds the writes that the logs lack, and adds them in short transactions.
    ///
    /// # Errors
    /// [`Setback::NeedsProof`] if the watch has lost its baseline, or if a search index was written directly.
    pub fn sweep(&self, job: &mut Job<'_>) -> Result<()> {
        let Some(watch) = &*self.watch.read() else { return Ok(()) };
        let early = self.early.write().take();
        if let Some(early) = early {
            sweep_into_logs(job, &early, &|_, missing| Ok(missing))?;
        }
        sweep_into_logs(job, &watch.writes, &|conn, missing| {
            self.without_indexes(conn, watch, missing)
        })
    }

    /// Adds the writes that the logs have missed since the last sweep. If any log lacks more than `images_max` row
    /// images, it adds none and returns `Undecided`. `conn` holds the write lock.
    pub fn check(&self, conn: &Connection, images_max: u64) -> Result<Found> {
        let Some(watch) = &*self.watch.read() else { return Ok(Found::Nothing) };
        let missing = self.without_indexes(conn, watch, watch.writes.check(conn)?)?;
        let Some(missing) =
            missing.filter(|logs| logs.iter().all(|images| images.len() as u64 <= images_max))
        else {
            return Ok(Found::Undecided);
        };
        for (logged, images) in watch.writes.tables().iter().zip(&missing) {
            add_images(conn, logged, images)?;
        }
        Ok(if missing.iter().all(Vec::is_empty) { Found::Nothing } else { Found::Writes })
    }

    /// Filters `missing`, the row images that the watch has found: keeps those that belong in a log, and removes those
    /// of search indexes. Returns `None` if `missing` is `None`, or if a search index was written directly.
    fn without_indexes(
        &self,
        conn: &Connection,
        watch: &Watch,
        missing: Option<Missing>,
    ) -> Result<Option<Missing>, DbError> {
        let Some(mut missing) = missing else { return Ok(None) };
        if self.structures.have_changed_alone(conn)? {
            return Ok(None);
        }
        for (at, number) in &watch.inner_tables {
            let changed = missing.get_mut(*at).map_or_default(std::mem::take);
            if !self.indexes[*number].is_explained(conn, &changed)? {
                return Ok(None);
            }
        }
        Ok(Some(missing))
    }
}

fn note_images(
    writes: &UnloggedWrites,
    conn: &Connection,
    images: Images<'_>,
) -> Result<(), DbError> {
    let tables = writes.tables().iter().enumerate();
    let mut own = tables.filter(|(_, logged)| logged.log_name() == Some(&images.log.name));
    own.try_for_each(|(at, logged)| {
        writes.note(conn, at, &images.select(&format!("{}, {MARK_COLUMN}", logged.image_sql())))
    })
}

/// Returns those images of a sweep that belong in a log, or `None` if the copies must be compared again.
type Select<'s> = &'s dyn Fn(&Connection, Option<Missing>) -> Result<Option<Missing>, DbError>;

fn sweep_into_logs(job: &mut Job<'_>, writes: &UnloggedWrites, select: Select<'_>) -> Result<()> {
    if writes.is_quiet(job.conn())? {
        return Ok(());
    }
    let data_version = job.session.data_version()?;
    let missing = pace::read_long(job, |limit| writes.sweep(data_version, &limit.leave))?;
    let missing = select(job.conn(), missing)?.ok_or_else(|| Setback::NeedsProof.unwind())?;
    for (logged, images) in writes.tables().iter().zip(missing) {
        for images in images.chunks(BATCH_IMAGES) {
            job.commit(None, |conn| Ok(add_images(conn, logged, images)?))?;
        }
    }
    Ok(())
}

fn add_images(
    conn: &Connection,
    logged: &LoggedTable,
    images: &[Vec<Datum>],
) -> Result<(), DbError> {
    let (Some(first), Some(log)) = (images.first(), logged.log_name()) else { return Ok(()) };
    let (columns, values) = (logged.image_sql(), keys::parameters(first.len()));
    let sql = format!("INSERT INTO main.{log} ({columns}, {MARK_COLUMN}) VALUES ({values}, 0)");
    let add = |image| conn.run("log a write without triggers", &sql, params_from_iter(image));
    images.iter().try_for_each(|image| add(image).map(drop))
}
