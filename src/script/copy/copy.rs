//! Fills the shadow and keeps it up to date: the writer's loop, and the thread that compares behind it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crossbeam::channel::{Receiver, Sender, unbounded};
use rusqlite::Connection;

use super::plan::Rebuild;
use super::shadow::Shadow;
use super::state::{Progress, Stage, clean_up};
use crate::db::expr::plain;
use crate::db::threads;
use crate::db::{self, DbError, Doing, Pick, Position, Range, Splitter, Sql};
use crate::job::Job;
use crate::job::cancellable::run_cancellable;
use crate::job::error::{Result, RunError};
use crate::job::monitor;
use crate::job::readers::Readers;
use crate::job::state::ChangeRow;
use crate::job::wal::checkpointing;

/// Rows that are compared in one snapshot.
const COMPARED_ROWS: u64 = 8000;
/// Notes that are dealt with between two looks at the clock.
const NOTES_AT_ONCE: u64 = 16;

/// Sets a reader's connection up for the expressions of the copy.
pub(crate) type Equip<'e> = &'e (dyn Fn(&Connection) -> Result<(), DbError> + Sync);

/// Copies and compares all rows, continuing where an earlier run has stopped. Counts them in `change`; `others` are the
/// rows that the rest of the migration has passed, and has in all.
///
/// # Errors
/// [`RunError::Row`] for a row that the new definition refuses; the rows before it stay copied.
pub(crate) fn copy(
    job: &mut Job<'_>,
    rebuild: &Rebuild,
    (change, others): (&mut ChangeRow, (u64, u64)),
    equip: Equip<'_>,
) -> Result<Shadow> {
    let mut shadow = begin(job, rebuild)?;
    let conn = job.conn();
    conn.pragma_update(None, "ignore_check_constraints", shadow.rebuild.selection.is_unchanged)
        .doing("configure the connection")?;
    let (readers, leave) = (Arc::clone(&job.pace.readers), Arc::<AtomicBool>::default());
    let (db, kicked) = (job.db.clone(), job.pace.wal.kicked());
    let ((passed, to_compare), (suspect, suspects)) = (unbounded(), unbounded());
    let comparer = Comparer {
        shadow: shadow.clone(),
        readers: &readers,
        equip,
        leave: &leave,
        to_compare,
        suspect,
    };
    checkpointing(&db, &kicked, || {
        std::thread::scope(|scope| {
            let thread = threads::spawn(scope, || comparer.run());
            let copied = copy_rows(job, &mut shadow, (&mut *change, others), &passed, &suspects);
            drop(passed);
            leave.store(copied.is_err(), Ordering::Relaxed);
            copied?;
            let join = move |_: &crate::job::progress::Watch<'_>| match thread {
                Ok(thread) => {
                    thread.join().unwrap_or(Err(RunError::Panicked { doing: "verifying" }))
                }
                Err(error) => Err(error.into()),
            };
            run_cancellable(
                job,
                &leave,
                &mut |job| shadow.catch_up_once(job, &suspects).map(drop),
                join,
            )?;
            while !suspects.is_empty() {
                shadow.catch_up_once(job, &suspects)?;
            }
            Ok(())
        })
    })?;
    if shadow.rebuild.selection.condition.is_some() || shadow.ignores_rows() {
        let count = format!("SELECT count(*) FROM {}", shadow.progress.table("shadow"));
        change.counters.rows_written = job.conn().value("count the copied rows", &count, [])?;
    }
    Ok(shadow)
}

/// Finds the shadow of an earlier run, or makes a new one.
fn begin(job: &mut Job<'_>, rebuild: &Rebuild) -> Result<Shadow> {
    let (source, digest) = (&rebuild.source, rebuild.digest(job.conn())?);
    if let Some(progress) = Progress::read(job.conn(), job.id())? {
        let shadow = Shadow::new(rebuild.clone(), progress);
        if shadow.progress.digest == digest
            && shadow.is_intact(job.conn())?
            && !shadow.was_renumbered(job.conn())?
        {
            return Ok(shadow);
        }
        job.monitor.note("the table or its new definition has changed: its copy begins again");
        clean_up(job, true)?;
    }
    let id = job.id();
    job.turn()?;
    let made = job.session.transact(|conn| {
        let shadow =
            Shadow::new(rebuild.clone(), Progress::create(conn, id, &source.name, &digest)?);
        shadow.create(conn)?;
        Ok(shadow)
    })?;
    Ok(made.value)
}

fn copy_rows(
    job: &mut Job<'_>,
    shadow: &mut Shadow,
    (change, others): (&mut ChangeRow, (u64, u64)),
    passed: &Sender<Position>,
    suspects: &Receiver<Position>,
) -> Result<()> {
    let total = others.1 + change.rows_total;
    job.pace.stage(monitor::Stage::Filling, others.0 + shadow.progress.rows_passed, total);
    loop {
        let _ = shadow.progress.checkpoint.clone().map(|checkpoint| passed.send(checkpoint));
        (change.counters.rows_passed, change.counters.rows_written) =
            (shadow.progress.rows_passed, shadow.progress.rows_passed);
        job.pace.end_after_stage(others.0 + shadow.progress.rows_passed, total);
        while shadow.catch_up_once(job, suspects)? {}
        let of_stage = job.pace.tuning().stage_percent.map_or(u64::MAX, |_| (total / 100).max(1));
        let rows = job.turn()?.min(of_stage);
        if shadow.progress.stage == Stage::Copied {
            let _ = passed.send(Position(Vec::new()));
            return Ok(());
        }
        let mut progress = shadow.progress.clone();
        let done = job.session.transact_change(change, |conn, change| {
            let failure = shadow.copy_next(conn, rows, &mut progress)?;
            (change.counters.rows_passed, change.counters.rows_written) =
                (progress.rows_passed, progress.rows_passed);
            progress.save(conn)?;
            Ok(failure)
        })?;
        let rows = progress.rows_passed - shadow.progress.rows_passed;
        shadow.progress = progress;
        job.pace.passed(rows);
        if let Some(failure) = job.pace.after_batch(done, rows, 0) {
            return Err(failure);
        }
    }
}

impl Shadow {
    /// Whether a `VACUUM` may have given the rows of either table other rowids.
    fn was_renumbered(&self, conn: &Connection) -> Result<bool, DbError> {
        let is_hidden = |table: &db::Table| table.key_kind == db::KeyKind::Rowid;
        let sql = format!("SELECT 1 FROM {} WHERE rowid = 2", self.progress.table("witness"));
        Ok((is_hidden(&self.rebuild.source) || is_hidden(&self.rebuild.result))
            && !conn.has("look for a VACUUM", &sql, [])?)
    }

    /// Copies the next `rows` rows, or those before one that is refused, which is then returned.
    fn copy_next(
        &self,
        conn: &Connection,
        rows: u64,
        progress: &mut Progress,
    ) -> Result<Option<RunError>> {
        let source = &self.rebuild.source;
        let Some(range) =
            Splitter::new(source, rows, progress.checkpoint.clone()).next_range(conn)?
        else {
            progress.stage = Stage::Copied;
            return Ok(None);
        };
        if self.keeps_rowids {
            match self.insert(conn, Pick::Range(&range)) {
                Err(error) if error.is_row_error() => {}
                copied => {
                    (progress.checkpoint, progress.rows_passed) =
                        (Some(range.through), progress.rows_passed + range.rows);
                    return Ok(copied.map(|_| None)?);
                }
            }
        }
        for row in range.one_by_one(conn, source)? {
            if let Some(message) = self.copy_row(conn, &row.through, 0)? {
                return self.refusal(conn, &row.through, &message).map(Some);
            }
            (progress.checkpoint, progress.rows_passed) =
                (Some(row.through), progress.rows_passed + 1);
        }
        Ok(None)
    }

    /// Copies one row; returns why it is refused. The notes after `last` are still to be dealt with.
    fn copy_row(
        &self,
        conn: &Connection,
        key: &Position,
        last: i64,
    ) -> Result<Option<String>, DbError> {
        let attempt = || match self.insert(conn, Pick::One(&key.0)) {
            Err(DbError::Sql { source, .. }) if db::is_row_error(&source) => {
                Ok(Some(plain(&source)))
            }
            copied => copied.map(|_| None),
        };
        match attempt()? {
            // It may collide with the stale copy of a row that is noted.
            Some(message) if message.starts_with("UNIQUE") => {
                self.delete_noted(conn, last + 1, i64::MAX)?;
                attempt()
            }
            refusal => Ok(refusal),
        }
    }

    /// Copies and compares the rows of the first `limit` notes, inside the caller's transaction. Returns whether there were any.
    pub(super) fn copy_noted(&self, conn: &Connection, limit: u64) -> Result<bool> {
        let Some((last, keys)) = self.first_notes(conn, limit)? else { return Ok(false) };
        self.delete_noted(conn, 0, last)?;
        for key in &keys {
            let refusal = match self.copy_row(conn, key, last)? {
                None => self.compare(conn, Pick::One(&key.0))?.pop().map(|(_, is_orphan)| {
                    if is_orphan {
                        "FOREIGN KEY constraint failed"
                    } else {
                        "its copy does not hold the values that were selected"
                    }
                    .to_owned()
                }),
                refusal => refusal,
            };
            if let Some(message) = refusal {
                return Err(self.refusal(conn, key, &message)?);
            }
        }
        conn.run(
            "copy rows",
            &format!("DELETE FROM {} WHERE id <= ?1", self.progress.table("changed")),
            [last],
        )?;
        Ok(true)
    }

    /// Whether more than `notes` notes are waiting.
    pub(super) fn is_behind(&self, conn: &Connection, notes: u64) -> Result<bool, DbError> {
        let sql = format!("SELECT 1 FROM {} LIMIT 1 OFFSET ?1", self.progress.table("changed"));
        conn.has("read the application's writes", &sql, [notes])
    }

    /// Copies noted rows for one transaction, if enough are waiting. Returns whether that is still so afterwards.
    fn catch_up_once(&self, job: &mut Job<'_>, suspects: &Receiver<Position>) -> Result<bool> {
        if suspects.is_empty() && !self.is_behind(job.conn(), NOTES_AT_ONCE)? {
            return Ok(false);
        }
        job.turn()?;
        let time = job.pace.share().time;
        let done = job.session.transact(|conn| {
            let began = std::time::Instant::now();
            suspects.try_iter().take(1000).try_for_each(|key| self.note(conn, &key))?;
            while self.copy_noted(conn, NOTES_AT_ONCE)? && began.elapsed() < time {}
            Ok(())
        })?;
        job.pace.after_share(done, 0);
        Ok(self.is_behind(job.conn(), NOTES_AT_ONCE)?)
    }

    /// Copies noted rows until few are left.
    pub(crate) fn catch_up(&self, job: &mut Job<'_>) -> Result<()> {
        loop {
            let has_more = self.note_orphans(job)?;
            while self.catch_up_once(job, &crossbeam::channel::never())? {}
            if !has_more {
                return Ok(());
            }
        }
    }
}

/// Compares every row with its copy, behind the writer.
struct Comparer<'c> {
    shadow: Shadow,
    readers: &'c Readers,
    equip: Equip<'c>,
    leave: &'c AtomicBool,
    /// The checkpoints, and at the end a position without values.
    to_compare: Receiver<Position>,
    /// Takes the keys of rows that differ. The application has written most of them a moment ago; the others were written
    /// without a trigger, as through a BLOB handle.
    suspect: Sender<Position>,
}

impl Comparer<'_> {
    fn run(&self) -> Result<()> {
        let mut after = None;
        while let Ok(through) = self.to_compare.recv() {
            let through = self.to_compare.try_iter().last().unwrap_or(through);
            let mut rest =
                Some(Range { after: after.replace(through.clone()), through, rows: u64::MAX });
            while let Some(range) = rest.take().filter(|_| !self.leave.load(Ordering::Relaxed)) {
                self.readers.read(|conn| {
                    (self.equip)(conn)?;
                    let conn = conn.unchecked_transaction().doing("begin a snapshot")?;
                    let first;
                    (first, rest) = range.cut(&conn, &self.shadow.rebuild.source, COMPARED_ROWS)?;
                    let differing = match self.shadow.compare(&conn, Pick::Range(&first)) {
                        // The application has written a row for which an expression fails. The writer will name it.
                        Err(error) if error.is_row_error() => first
                            .one_by_one(&conn, &self.shadow.rebuild.source)?
                            .into_iter()
                            .map(|row| (row.through, false))
                            .collect(),
                        differing => differing?,
                    };
                    for (key, _) in differing {
                        let _ = self.suspect.send(key);
                    }
                    Ok(())
                })?;
            }
        }
        Ok(())
    }
}
