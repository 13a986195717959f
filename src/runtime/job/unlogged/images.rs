//! Finds the images that a cut-over's logs lack; see [`super::Log::Images`].
//!
//! # Invariant
//! Each change of a row between two steps needs the images of both states, with a mark that covers the change. Only images
//! that the caller has not yet taken count. So an ordinary write does not hide another write to the same row.
//!
//! # How a route uses it
//! 1. It calls [`ImageWatch::begin`], and then confirms its results by other means.
//! 2. It passes each snapshot from which it computes to [`Readers::observe`](crate::job::readers::Readers::observe). In a
//!    transaction of the job, it calls [`ImageWatch::check`] first.
//! 3. It calls [`ImageWatch::take`] before it processes some images, and [`ImageWatch::restart_log`] if it empties a log.
//! 4. It adds what [`ImageWatch::list_missing`] returns to the logs.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use rusqlite::Connection;

use super::cells::key_in_image;
use super::notes::{ChangedRows, decode};
use super::states::State;
use super::watch::{Shared, Watch};
use super::{LoggedTable, Start, WHAT};
use crate::db::{self, Datum, DbError, Doing, Sql};
use crate::job::error::Result;

/// The column of a log that has the mark of each image.
pub const MARK_COLUMN: &str = "_dotfill_same";
/// The mark of a write that may have changed anything, of one that has kept the row's image, and of one that has changed
/// only unread columns.
const ANY: u8 = 0;
const SAME_IMAGE: u8 = 1;
pub const UNREAD: u8 = 2;

/// Watches tables that have logs of images. The documentation of its module says how to use it.
pub struct ImageWatch(Watch);

impl ImageWatch {
    /// Takes the baseline of `tables`, and becomes the observer of the job's readers; `conn` is the job's connection.
    /// Returns `None` if there is no table, or unless a watch [is possible](super::is_possible).
    pub fn begin(
        conn: &Connection,
        start: &Start,
        tables: Vec<LoggedTable>,
    ) -> Result<Option<Self>> {
        let Some(watch) = Watch::begin(conn, start, tables)? else { return Ok(None) };
        start.helpers.readers.set_observer(Arc::<Shared>::downgrade(&watch.shared));
        Ok(Some(Self(watch)))
    }

    pub fn tables(&self) -> &[LoggedTable] {
        &self.0.shared.tables
    }

    /// Whether no other connection has committed since the last step.
    pub fn is_quiet(&self) -> bool {
        self.0.shared.is_quiet()
    }

    /// Takes a step, without the lock. Returns false if the baseline is lost; the caller must then confirm its results again.
    /// It fails soon after `leave` is set.
    pub fn sweep(&self, leave: &AtomicBool) -> Result<bool> {
        self.0.shared.sweep(leave, &mut |_, _| Ok(()))
    }

    /// Takes a step while the caller holds the write lock. Returns false if a sweep must come first.
    pub fn check(&self) -> Result<bool> {
        Ok(self.is_quiet() || self.0.shared.step_under_lock()?)
    }

    /// Records that the caller is about to process the images in `log` up to number `last`.
    pub fn take(&self, log: &str, last: i64) {
        self.update_end(log, &|end| end.max(last));
    }

    /// Records that the caller's transaction has emptied `log`, whose numbers then begin again. That transaction must have
    /// passed [`Self::check`].
    pub fn restart_log(&self, log: &str) {
        self.update_end(log, &|_| 0);
    }

    fn update_end(&self, log: &str, update: &dyn Fn(i64) -> i64) {
        let at = self.tables().iter().position(|logged| logged.log_name() == Some(log));
        at.inspect(|at| self.0.shared.notes.lock().log_ends[*at].update(update));
    }

    /// At most `limit` of the images that the logs lack, each with the number of its table.
    pub fn list_missing(&self, limit: u64) -> Result<Vec<(usize, Vec<Datum>)>, DbError> {
        let shared = &self.0.shared;
        if !shared.has_findings.load(Relaxed) {
            return Ok(Vec::new());
        }
        let (notes, sql) = (shared.notes.lock(), "SELECT tbl, image FROM found LIMIT ?1");
        let missing = notes
            .conn
            .all(WHAT, sql, [limit], |row| Ok((row.get(0)?, decode(row.get_ref(1)?.as_blob()?))))?;
        shared.has_findings.store(!missing.is_empty(), Relaxed);
        Ok(missing)
    }

    /// Forgets images of [`Self::list_missing`] after the caller has committed them to the logs.
    pub fn forget(&self, images: &[(usize, Vec<Datum>)]) -> Result<(), DbError> {
        let notes = self.0.shared.notes.lock();
        let (notes, sql) = (notes.begin()?, "DELETE FROM found WHERE tbl = ?1 AND image = ?2");
        for (at, image) in images {
            notes.run(WHAT, sql, (at, db::encoded(image)))?;
        }
        notes.commit().doing(WHAT)
    }
}

/// The highest mark that covers the change between two states of a row; `None` if they are equal.
fn covering_mark(before: Option<&State>, after: Option<&State>) -> Option<u8> {
    match before.zip(after) {
        _ if before == after => None,
        Some((before, after)) if before.linking == after.linking => {
            Some(if before.read_hash == after.read_hash { UNREAD } else { SAME_IMAGE })
        }
        _ => Some(ANY),
    }
}

/// Finds the images that the `changed` rows need, and that are not among the new ones of `log`, whose rowid is `id`.
pub(super) fn find_missing(changed: &ChangedRows<'_>, log: &str, id: &str) -> Result<(), DbError> {
    let (notes, logged, mut added) = (&changed.notes.conn, changed.table.1, Ok(0));
    let select =
        format!("SELECT {}, {MARK_COLUMN} FROM main.{log} WHERE {id} > ?1", logged.image_sql());
    let add =
        "INSERT INTO images VALUES (?1, ?2, ?3) ON CONFLICT DO UPDATE SET mark = min(mark, ?3)";
    db::each_row(changed.conn, (WHAT, &select), [changed.log_end()], &mut |row| {
        let (key, linking) = (key_in_image(logged, row, 0)?, logged.linking_in_image(row)?);
        added = notes.run(WHAT, add, (key, linking, row.get::<_, u8>(logged.image_width())?));
        Ok(added.is_ok())
    })?;
    added?;
    let covers = "SELECT 1 FROM images WHERE key = ?1 AND linking = ?2 AND mark <= ?3";
    changed.visit(&mut |key, [before, after]| {
        let Some(needed) = covering_mark(before.as_ref(), after.as_ref()) else { return Ok(()) };
        for State { linking, .. } in before.iter().chain(&after) {
            if !notes.has(WHAT, covers, (key, linking, needed))? {
                changed.add_found(&[key, linking].concat())?;
            }
        }
        Ok(())
    })?;
    notes.run(WHAT, "DELETE FROM images", []).map(drop)
}
