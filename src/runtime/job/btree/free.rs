//! Moves the pages of former b-trees to the freelist, without deleting their rows.

use std::fs::File;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use rusqlite::Connection;

use super::Method;
use super::build::THREADS_MAX;
use super::schema::Object;
use crate::db::crdt::reader;
use crate::db::{self, DbError, Doing, Sql, WalMark};
use crate::job::Job;
use crate::job::cancellable::run_cancellable;
use crate::job::error::{Result, RunError};
use crate::job::pace::{Batch, BatchKind};
use crate::job::plain_leaves::LeafReaders;
use crate::pages::Pruning;
use crate::text::name::SqlName;

/// A planned step reads only interior pages under the lock. So it may free this many times the pages
/// that a `DROP` may: of a table, and of all its indexes, which then need no [holder](super::holder).
const TABLE_FACTOR: u64 = 8;
const INDEX_FACTOR: u64 = 64;
/// A step that is planned again under the lock reads all of its pages there, so it is this many times smaller.
const LOCKED_DIVISOR: usize = 8;

/// Keeps `dotfill shrink` from moving pages, which would outdate the plans. Returns `None`
/// if rows must be deleted instead.
fn pin_pages(job: &Job<'_>) -> Result<Option<File>, DbError> {
    if Method::choose(job.conn(), &job.options.sql)? != Method::Pages {
        return Ok(None);
    }
    let path = db::beside(&job.db, "-wal");
    let wal = File::open(&path).map_err(DbError::io(&path, "lock it"))?;
    Ok(wal.try_lock_shared().is_ok().then_some(wal))
}

/// The threads that read the leaves for a plan.
struct Helpers {
    readers: LeafReaders,
    leave: Arc<AtomicBool>,
}

impl Helpers {
    fn of(job: &Job<'_>) -> Self {
        Self { readers: LeafReaders::of(job, THREADS_MAX), leave: Arc::default() }
    }

    /// See [`Pruning::plan`].
    fn plan(&self, conn: &Connection, tree: &str, pages_max: usize) -> Result<Option<Pruning>> {
        Pruning::plan_with_helpers(conn, tree, pages_max, |leaves| {
            self.readers.find_plain(leaves, &self.leave)
        })
    }
}

/// Whether each freed page is written. The value 2, FAST, clears no free page.
fn clears_pages(job: &Job<'_>) -> Result<bool, DbError> {
    Ok(job.conn().setting::<i64>("secure_delete")? == 1)
}

/// Also true with `auto_vacuum = FULL`, where the commit moves a page into each one that is freed.
pub(super) fn writes_freed_pages(job: &Job<'_>) -> Result<bool, DbError> {
    Ok(clears_pages(job)? || job.conn().setting::<i64>("auto_vacuum")? == 1)
}

/// Frees nearly all pages of the b-tree of `owner`, if that is possible. A step frees as many as one hold can clear. If they
/// need no clearing, it frees `pages_max`, and up to [`TABLE_FACTOR`] times as many while the plans stay valid.
pub(super) fn free_in_steps(job: &mut Job<'_>, owner: &str, pages_max: usize) -> Result<()> {
    let Some(_pinned) = pin_pages(job)? else { return Ok(()) };
    let clears = clears_pages(job)?;
    let factor_max = if writes_freed_pages(job)? { 1 } else { TABLE_FACTOR };
    let mut factor = 1;
    loop {
        job.turn_without_gap()?;
        let pages_max = if clears {
            let pages = job.pace.placing_room().bytes / job.pace.wal.bytes(1);
            usize::try_from(pages).unwrap_or(usize::MAX).max(1)
        } else {
            pages_max
        };
        let mark = WalMark::take(job.conn());
        let snapshot = job.conn().unchecked_transaction().doing("begin a snapshot")?;
        if job.session.schema_changed()? {
            return Err(RunError::SchemaChanged);
        }
        let planned = pages_max.saturating_mul(factor.try_into().unwrap_or(1));
        let Some(mut pruning) = Helpers::of(job).plan(&snapshot, owner, planned)? else {
            return Ok(());
        };
        let bytes = pruning.prepare(&snapshot)?;
        drop(snapshot);
        let done = job.session.transact_interruptible(|conn| {
            if let Some(written) = mark.pages_written(conn)
                && pruning.apply(conn, &written)?
            {
                factor = factor_max.min(4 * factor);
                return Ok(true);
            }
            factor = 1;
            let current = Pruning::plan(conn, owner, pages_max.div_ceil(LOCKED_DIVISOR))?;
            Ok(current.map_or(Ok(false), |current| current.apply(conn, &[]))?)
        });
        let done = done.map_err(|error| job.explain_interruption(error))?;
        let kind = if clears { BatchKind::Placed { bytes } } else { BatchKind::Bookkeeping };
        if !job.pace.after_commit(done, Batch::new(kind, 0)) {
            return Ok(());
        }
    }
}

/// The b-trees of a table that are freed whole, in the transaction that drops it.
#[derive(Default)]
pub(super) struct WholeTrees {
    plans: Vec<(SqlName, Pruning)>,
    /// Precedes the snapshots of the plans; `None` if there are none.
    mark: Option<WalMark>,
    _pinned: Option<File>,
}

impl WholeTrees {
    /// Plans for as many `objects` as take no longer under the lock than a `DROP` of `drop_pages`.
    pub fn plan(job: &mut Job<'_>, objects: &[Object], drop_pages: u64) -> Result<Self> {
        let writes_pages = writes_freed_pages(job)?;
        let Some(pinned) = pin_pages(job)?.filter(|_| !writes_pages) else {
            return Ok(Self::default());
        };
        let indexes = objects.iter().filter(|object| object.kind == "index").count() as u64;
        let index_pages = drop_pages * INDEX_FACTOR / indexes.max(1);
        let page_bytes = job.pace.wal.bytes(1);
        let (helpers, mut conn) = (&Helpers::of(job), reader(&job.db)?);
        let mark = WalMark::take(job.conn());
        let mut plans = run_cancellable(job, &helpers.leave, &mut |_| Ok(()), move |progress| {
            progress.guard(&mut conn)?;
            let mut plans = Vec::new();
            for Object { name, kind, .. } in objects {
                let pages_max =
                    if kind == "index" { index_pages } else { drop_pages * TABLE_FACTOR };
                let _snapshot = db::ensure_snapshot(&conn)?;
                if db::size::guessed(&conn, name)? <= pages_max * page_bytes {
                    let plan =
                        helpers.plan(&conn, name, pages_max.try_into().unwrap_or(usize::MAX))?;
                    plans.extend(plan.filter(Pruning::is_last).map(|own| (name.clone(), own)));
                }
            }
            Ok(plans)
        })?;

        // A b-tree with long keys has many interior pages.
        let mut pages_read = 0;
        plans.sort_by_key(|(_, plan)| plan.pages_read());
        plans.retain(|(_, plan)| {
            pages_read += plan.pages_read() as u64;
            pages_read <= drop_pages
        });
        Ok(Self { mark: (!plans.is_empty()).then_some(mark), plans, _pinned: Some(pinned) })
    }

    pub fn has(&self, object: &Object) -> bool {
        self.plans.iter().any(|(name, _)| *name == object.name)
    }

    /// Returns false, and frees nothing, if a tree may have been written since its plan. Otherwise the
    /// caller must drop the table in the same transaction, since its indexes no longer fit it.
    pub fn free(&self, conn: &Connection) -> Result<bool> {
        let Some(mark) = self.mark else { return Ok(true) };
        let Some(written) = mark.pages_written(conn) else { return Ok(false) };
        if self.plans.iter().any(|(_, plan)| plan.is_outdated_by(&written)) {
            return Ok(false);
        }
        for (_, plan) in &self.plans {
            if !plan.apply(conn, &written)? {
                return Err(RunError::SchemaChanged);
            }
        }
        Ok(true)
    }
}
