//! Adds the writes that no trigger saw to the logs, so that they catch up like any other.
//!
//! The watch begins with the last check that reads all rows, which finds the earlier ones, and ends with the switch.

use parking_lot::RwLock;
use rusqlite::{Connection, params_from_iter};

use super::write_log::{Images, SourceLog};
use crate::cutover::pace;
use crate::cutover::setback::Setback;
use crate::db::{Datum, DbError, Sql, keys};
use crate::job::Job;
use crate::job::error::Result;
use crate::runner::unlogged::{LoggedTable, Start, UnloggedWrites};

/// The images that one transaction adds.
const BATCH_IMAGES: usize = 1024;

/// Its methods do nothing while it does not watch.
#[derive(Default)]
pub(crate) struct Unlogged(RwLock<Option<UnloggedWrites>>);

/// What a check under the write lock has found.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Found {
    Nothing,
    /// It has added images, which only the caller's transaction sees yet.
    Writes,
    /// [`Unlogged::sweep`] must come first.
    Undecided,
}

impl Unlogged {
    /// Begins to watch the sources of `logs`, unless it does. `conn` is the job's connection.
    pub fn begin(&self, conn: &Connection, start: &Start, logs: &[SourceLog<'_>]) -> Result<()> {
        let mut watch = self.0.write();
        if watch.is_none() {
            *watch =
                UnloggedWrites::begin(conn, start, logs.iter().map(SourceLog::logged).collect())?;
        }
        Ok(())
    }

    pub fn end(&self) {
        self.0.write().take();
    }

    /// Announces that these `images` are dealt with next.
    pub fn note(&self, conn: &Connection, images: Images<'_>) -> Result<(), DbError> {
        let Some(watch) = &*self.0.read() else { return Ok(()) };
        let tables = watch.tables().iter().enumerate();
        let mut own = tables.filter(|(_, logged)| logged.log_name() == Some(&images.log.name));
        own.try_for_each(|(at, logged)| watch.note(conn, at, &images.select(&logged.image_sql())))
    }

    /// Adds what the logs lack, without a long lock.
    ///
    /// # Errors
    /// [`Setback::NeedsProof`] if the former values of such a row are needed, and unknown.
    pub fn sweep(&self, job: &mut Job<'_>) -> Result<()> {
        let Some(watch) = &*self.0.read() else { return Ok(()) };
        if watch.is_quiet(job.conn())? {
            return Ok(());
        }
        let data_version = job.session.data_version()?;
        let missing = pace::read_long(job, |limit| watch.sweep(data_version, &limit.leave))?;
        let missing = missing.ok_or_else(|| Setback::NeedsProof.unwind())?;
        for (logged, images) in watch.tables().iter().zip(missing) {
            for images in images.chunks(BATCH_IMAGES) {
                job.commit(None, |conn| Ok(add_images(conn, logged, images)?))?;
            }
        }
        Ok(())
    }

    /// Adds what the logs have lacked since the last sweep, if that is at most `images_max` for each. `conn` holds the
    /// write lock.
    pub fn check(&self, conn: &Connection, images_max: u64) -> Result<Found> {
        let Some(watch) = &*self.0.read() else { return Ok(Found::Nothing) };
        let missing = watch.check(conn)?;
        let Some(missing) =
            missing.filter(|all| all.iter().all(|one| one.len() as u64 <= images_max))
        else {
            return Ok(Found::Undecided);
        };
        for (logged, images) in watch.tables().iter().zip(&missing) {
            add_images(conn, logged, images)?;
        }
        Ok(if missing.iter().all(Vec::is_empty) { Found::Nothing } else { Found::Writes })
    }
}

fn add_images(
    conn: &Connection,
    logged: &LoggedTable,
    images: &[Vec<Datum>],
) -> Result<(), DbError> {
    let (Some(first), Some(log)) = (images.first(), logged.log_name()) else { return Ok(()) };
    let (columns, values) = (logged.image_sql(), keys::parameters(first.len()));
    let sql = format!("INSERT INTO main.{log} ({columns}, _dotfill_same) VALUES ({values}, 0)");
    let add = |image| conn.run("log a write without triggers", &sql, params_from_iter(image));
    images.iter().try_for_each(|image| add(image).map(drop))
}
