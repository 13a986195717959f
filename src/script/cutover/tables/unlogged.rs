//! Finds writes that fired no trigger, and adds them to the cut-over's logs, so that the copies catch up with them as
//! with any other write. The logs hold *row images*: the logged columns of each written row.
//!
//! The watch for such writes begins with the last check that reads all rows, and ends with the switch. That check finds
//! any such writes from before the watch, unless a copy has values that a second computation would not repeat. The sources
//! of such a copy have a further, *early* watch, which lasts from before the copy until the other watch has begun.
//!
//! The watch compares the pages that the WAL names. It does that for each snapshot from which the cut-over computes, so it
//! also knows a value that a row has had only for a while. A *sweep* brings it up to date without the write lock, and a
//! *check* under the lock. The search indexes that the file fills again have an [`IndexWatch`] of their own.

use parking_lot::{Mutex, RwLock};
use rusqlite::{Connection, params_from_iter};

use super::first_digests;
use super::write_log::{Images, SourceLog};
use crate::cutover::analyse::plan::Plan;
use crate::cutover::pace;
use crate::cutover::setback::Setback;
use crate::cutover::slice::SliceRunner;
use crate::cutover::slice::input::SliceLimit;
use crate::cutover::special::search_index::IndexWatch;
use crate::db::{Datum, DbError, Sql, keys};
use crate::job::Job;
use crate::job::error::Result;
use crate::runner::unlogged::{self, ImageWatch, MARK_COLUMN, Start};

/// The number of row images that one transaction adds to the logs.
pub(crate) const BATCH_IMAGES: u64 = 1024;

/// A cut-over's watches for writes without triggers. Until one has begun, the other methods do nothing.
#[derive(Default)]
pub(crate) struct Unlogged {
    watches: RwLock<Watches>,
    /// The early watch from the beginning of the other one until [`Self::end_early`].
    replaced: Mutex<Option<ImageWatch>>,
}

#[derive(Default)]
struct Watches {
    /// The early watch, unless the other one `has_begun`.
    sources: Option<ImageWatch>,
    indexes: Option<IndexWatch>,
    has_begun: bool,
}

/// What [`Unlogged::begin`] needs from the job.
pub(crate) struct Starts {
    sources: Start,
    indexes: Option<Start>,
}

impl Starts {
    pub fn new(plan: &Plan, start: &dyn Fn() -> Result<Start, DbError>) -> Result<Self, DbError> {
        Ok(Self {
            sources: start()?,
            indexes: IndexWatch::is_needed(plan).then(start).transpose()?,
        })
    }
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
        if sources.is_empty() || !unlogged::is_possible(job.conn())? {
            return Ok(false);
        }
        let start =
            first_digests::load_or_store(job, slices, &format!("{prefix}digests"), &sources)?;
        self.watches.write().sources = ImageWatch::begin(job.conn(), &start, sources)?;
        self.sweep(job).map(|()| true)
    }

    pub fn has_begun(&self) -> bool {
        self.watches.read().has_begun
    }

    /// Begins to watch the source tables of `logs` and the refilled search indexes, unless that has begun. `conn` is the
    /// job's connection. [`Self::end_early`] should follow.
    pub fn begin(
        &self,
        conn: &Connection,
        starts: &Starts,
        plan: &Plan,
        logs: &[SourceLog<'_>],
    ) -> Result<()> {
        let mut watches = self.watches.write();
        if watches.has_begun {
            return Ok(());
        }
        let sources =
            ImageWatch::begin(conn, &starts.sources, logs.iter().map(SourceLog::logged).collect())?;
        let indexes = starts.indexes.as_ref().map(|start| IndexWatch::begin(conn, start, plan));
        let begun = Watches { sources, indexes: indexes.transpose()?.flatten(), has_begun: true };
        *self.replaced.lock() = std::mem::replace(&mut *watches, begun).sources;
        Ok(())
    }

    /// Ends the early watch with a last sweep, if the other one has replaced it.
    pub fn end_early(&self, job: &mut Job<'_>) -> Result<()> {
        let early = self.replaced.lock().take();
        early.map_or(Ok(()), |early| sweep_into_logs(job, &early))
    }

    pub fn end(&self) {
        *self.watches.write() = Watches::default();
        self.replaced.lock().take();
    }

    /// Tells the watch that the copies are about to catch up with these `images`, which therefore explain no later write.
    pub fn take(&self, Images { log, last }: Images<'_>) {
        self.watches.read().sources.iter().for_each(|watch| watch.take(&log.name, last));
    }

    /// Tells the watch that the job's transaction has emptied `log`, after a [check](Self::check).
    pub fn restart_log(&self, log: &SourceLog<'_>) {
        self.watches.read().sources.iter().for_each(|watch| watch.restart_log(&log.name));
    }

    /// Finds the writes that the logs lack, and adds them in short transactions.
    ///
    /// # Errors
    /// [`Setback::NeedsProof`] if the watch has lost its baseline.
    pub fn sweep(&self, job: &mut Job<'_>) -> Result<()> {
        self.end_early(job)?;
        self.watches.read().sources.iter().try_for_each(|watch| sweep_into_logs(job, watch))
    }

    /// Adds the writes that the watch has found so far to the logs. They must be there before a result is stored that may
    /// have been computed from them, because the next run could not find a value that is gone by then.
    pub fn store_found(&self, job: &mut Job<'_>) -> Result<()> {
        self.watches.read().sources.iter().try_for_each(|watch| store_missing(job, watch))
    }

    /// Confirms that only triggers have written the search indexes since the last call.
    ///
    /// # Errors
    /// [`Setback::NeedsProof`] otherwise, and if the watch cannot tell.
    pub fn sweep_indexes(&self, job: &mut Job<'_>, slices: &SliceRunner<'_>) -> Result<()> {
        let agree = self
            .watches
            .read()
            .indexes
            .as_ref()
            .map_or(Ok(true), |watch| watch.sweep(job, slices))?;
        if agree { Ok(()) } else { Err(Setback::NeedsProof.unwind()) }
    }

    /// Adds the writes that the logs have missed since the last sweep. If they lack more than `images_max` row images, it adds
    /// none and returns `Undecided`. `conn` holds the write lock.
    pub fn check(&self, conn: &Connection, images_max: u64) -> Result<Found> {
        let Some(watch) = &self.watches.read().sources else { return Ok(Found::Nothing) };
        let missing = watch.check()?.then(|| watch.list_missing(images_max + 1)).transpose()?;
        let Some(missing) = missing.filter(|images| images.len() as u64 <= images_max) else {
            return Ok(Found::Undecided);
        };
        // The watch keeps these images, because the caller may yet roll back.
        add_images(conn, watch, &missing)?;
        Ok(if missing.is_empty() { Found::Nothing } else { Found::Writes })
    }

    /// As [`Self::sweep_indexes`], while `conn` holds the write lock. Returns false if such a sweep must decide.
    pub fn check_indexes(
        &self,
        conn: &Connection,
        slices: &SliceRunner<'_>,
        limit: &SliceLimit,
    ) -> Result<bool> {
        self.watches
            .read()
            .indexes
            .as_ref()
            .map_or(Ok(true), |watch| watch.check(conn, slices, limit))
    }
}

fn sweep_into_logs(job: &mut Job<'_>, watch: &ImageWatch) -> Result<()> {
    if !watch.is_quiet() && !pace::read_long(job, |limit| watch.sweep(&limit.leave))? {
        return Err(Setback::NeedsProof.unwind());
    }
    store_missing(job, watch)
}

fn store_missing(job: &mut Job<'_>, watch: &ImageWatch) -> Result<()> {
    let mut has_more = true;
    while has_more {
        let missing = watch.list_missing(BATCH_IMAGES)?;
        if !missing.is_empty() {
            job.commit(None, |conn| Ok(add_images(conn, watch, &missing)?))?;
            watch.forget(&missing)?;
        }
        has_more = missing.len() as u64 == BATCH_IMAGES;
    }
    Ok(())
}

fn add_images(
    conn: &Connection,
    watch: &ImageWatch,
    images: &[(usize, Vec<Datum>)],
) -> Result<(), DbError> {
    for images in images.chunk_by(|one, next| one.0 == next.0) {
        let (logged, values) = (&watch.tables()[images[0].0], keys::parameters(images[0].1.len()));
        let (Some(log), columns) = (logged.log_name(), logged.image_sql()) else { continue };
        let sql = format!("INSERT INTO main.{log} ({columns}, {MARK_COLUMN}) VALUES ({values}, 0)");
        for (_, image) in images {
            conn.run("log a write without triggers", &sql, params_from_iter(image))?;
        }
    }
    Ok(())
}
