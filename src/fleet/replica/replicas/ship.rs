//! `run --deltas`: once every row is verified, the export writes them. What is derived again from then on
//! is remembered in the database, and exported again; so the chain is complete, and a run that was killed
//! or follows continues it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rusqlite::Connection;

use super::export::{
    AGAIN, Chain, Destination, EXPORTED, ExportedChange, SHIPPED, begin_stream, check_keys,
    holds_all, nothing_to_ship, sources,
};
use super::shapes;
use crate::db::crdt::reader;
use crate::db::threads;
use crate::db::{DbError, Doing, hex};
use crate::derived::kind::reship::{Reship, reship_schema};
use crate::derived::pipeline::DerivedJob;
use crate::derived::pipeline::Planned;
use crate::derived::pipeline::change::Ready;
use crate::derived::pipeline::check::check_may_run;
use crate::exchange::segment::{ChainHeader, ChainWriter, DeltaError, Scope};
use crate::job::Job;
use crate::job::Unclaimed;
use crate::job::cancellable::run_cancellable;
use crate::job::error::{Result, RunError, Stop, split_stop};
use crate::job::monitor::{Monitor, Quiet, Stage};
use crate::job::progress::ReadProgress;
use crate::job::report::RunReport;
use crate::job::state::{self, ChangeRow, Phase, ShippedRow, Strategy, side_drop};
use crate::replica::epoch::{chain, rows_waiting};

/// Keys that are exported again in one go.
const KEYS: usize = 4096;
/// Rounds of deriving what others note while rows are exported.
const ROUNDS: u32 = 5;
/// How long a run that follows, and is stopped, works on its chain.
const LAST_WAIT: Duration = Duration::from_secs(10);
/// What a stream is called in the database.
const STREAM: &str = "-";

/// The chain of a run.
pub struct Ship<'s> {
    chain: Chain<'s>,
    place: String,
    /// What the database remembers of it; `None` before its first segment.
    row: Option<ShippedRow>,
    sources: Vec<ExportedChange>,
    /// Set to leave a stream that takes nothing.
    leave: Arc<AtomicBool>,
    /// The run was stopped: only what is nearly done is completed.
    is_ending: bool,
    is_whole: bool,
}

/// Opens the chain for a run, and checks everything about it. Only reads the database.
pub fn open<'s>(
    planned: &Planned<'_>,
    destination: Destination,
    monitor: &'s dyn Monitor,
) -> Result<Ship<'s>> {
    let (Unclaimed { db, conn, migration, options, .. }, resolved) =
        (&planned.job, &planned.resolved);
    let (db, migration, options) = (*db, *migration, *options);
    let id = migration.id.as_str();

    let known = ChangeRow::of(conn, id)?;
    let row = ShippedRow::read(conn, id)?;
    let phase = Phase::of(conn, id)?;
    check_may_run(id, phase, row.is_some())?;
    let (mut strategies, mut shapes) = (Vec::new(), Vec::new());
    for (index, change) in resolved.iter().enumerate() {
        let Some(subject) = change.values() else { continue };
        let known = known.iter().find(|change| change.position == index);
        let strategy = known.map_or(subject.strategy(), |change| change.strategy);
        if strategy == Strategy::Derive {
            check_keys(conn, migration, subject.table())?;
        }
        strategies.push(strategy);
        shapes.push(shapes::shape_of(subject, strategy == Strategy::Derive));
    }
    if !shapes.iter().any(shapes::is_shipped) {
        return Err(nothing_to_ship(migration, strategies.into_iter()));
    }
    let shapes = shapes::with_indexes(migration, shapes);
    let header = ChainHeader::new(migration, rusqlite::version(), Scope::All, shapes);
    let leave = Arc::new(AtomicBool::new(false));
    let (writer, place) = match destination {
        Destination::Stream(stream) => (begin_stream(stream, &header, &leave)?, STREAM.to_owned()),
        Destination::Folder(dir) => {
            let writer = ChainWriter::resume(&dir, &header, Some(db))?;
            check_chain((conn, &known), &header, &writer, row.as_ref())?;
            let place = dir.canonicalize().unwrap_or(dir).display().to_string();
            (writer, place)
        }
    };
    let is_new = writer.last_ordinal() == 0;
    if phase == Some(Phase::Closed) && is_new {
        return Err(RunError::refused(
            id,
            "it is closed here, and only the folder that has a part of its deltas can be completed",
            "`dotfill export` writes all deltas of a closed migration",
        ));
    }
    let chain = Chain::new(db, writer, SHIPPED, options.segments, monitor);
    let (row, sources) = (row.filter(|_| !is_new), Vec::new());
    Ok(Ship { chain, place, row, sources, leave, is_ending: false, is_whole: false })
}

/// Refuses a folder whose chain this database does not feed.
fn check_chain(
    (conn, known): (&Connection, &[ChangeRow]),
    header: &ChainHeader,
    writer: &ChainWriter,
    row: Option<&ShippedRow>,
) -> Result<()> {
    let (id, dir) = (header.migration.as_str(), writer.place());
    let checkpoint = |change: usize| writer.checkpoint(change).unwrap_or_default();
    let is_ours = |row: &&ShippedRow| {
        writer.digest_of(row.ordinal).is_some_and(|digest| digest[..] == row.digest[..])
    };
    let (problem, remedy) = match row.filter(is_ours) {
        _ if writer.last_ordinal() == 0 => return Ok(()),
        // It has exported again what this database has never noted, and will note under the same numbers.
        Some(row) => {
            let mut newer = false;
            for (index, change) in known.iter().enumerate() {
                let text = checkpoint(index).strip_prefix(AGAIN);
                let again = text.and_then(|id| id.parse::<i64>().ok()).unwrap_or(0);
                newer |= again > row.last_id
                    && (!Reship::is_kept(conn, change.n)? || again > Reship::last(conn, change.n)?);
            }
            if !newer {
                return Ok(());
            }
            let older = "was restored from an older state";
            (
                format!("{dir} holds deltas that are newer than this database, which {older}"),
                "name a new folder, which gets all rows",
            )
        }
        None if writer.ends_in_manifest() => {
            (holds_all(&dir), "name another folder, or apply this one")
        }
        None if (0..header.shapes.len()).any(|change| checkpoint(change).starts_with(EXPORTED)) => {
            (
                format!("{dir} holds a part of an export"),
                "`dotfill export` with that folder continues it; or name another folder",
            )
        }
        None => (
            format!("{dir} holds a part of deltas that this database does not write"),
            "name the folder that was named before, or a new one, which gets all rows",
        ),
    };
    Err(RunError::refused(id, problem, remedy))
}

impl Ship<'_> {
    /// Exports every row that the chain lacks, then what is derived again meanwhile; drains what others note
    /// of the changes that are `followed`.
    pub(crate) fn all(&mut self, job: &mut DerivedJob<'_>, followed: &mut [Ready]) -> Result<()> {
        if !self.is_ending {
            let phase = job.phase()?;
            let phase = phase.unwrap_or(Phase::Following);
            self.sources = sources(&mut reader(&job.db)?, job.migration, phase)?;
            self.remember(job)?;
        }
        let total = self.sources.iter().filter(|s| s.ownership.is_some()).map(|s| s.rows_total);
        job.pace.stage(Stage::Exporting, 0, total.sum());
        let threads = job.threads();
        let work = |chain: &mut Chain<'_>,
                    sources: &[ExportedChange],
                    read_progress: &ReadProgress<'_>| {
            chain.all(sources, threads, read_progress)
        };
        if !self.beside(job, followed, work)? {
            return Err(stopped(job));
        }
        for _ in 0..ROUNDS {
            let mut left = 0;
            for ready in followed.iter_mut() {
                left += ready.drain_all(job)?;
            }
            self.again(job)?;
            if left == 0 {
                break;
            }
        }
        Ok(())
    }

    /// Has the database know of the chain from the beginning: one that is never completed is told of.
    pub(crate) fn begin(&self, job: &mut Job<'_>) -> Result<()> {
        if self.row.is_none() {
            let row = self.new_row(job);
            job.session.transact_again(|conn| Ok(row.save(conn)?))?;
        }
        Ok(())
    }

    fn new_row(&self, job: &Job<'_>) -> ShippedRow {
        let writer = &self.chain.writer;
        ShippedRow {
            migration: job.id().to_owned(),
            place: self.place.clone(),
            ordinal: writer.last_ordinal(),
            digest: writer.stats().digest.to_vec(),
            last_id: self.row.as_ref().map_or(0, |row| row.last_id),
        }
    }

    /// From now on every drain remembers what is to be exported again.
    fn remember(&mut self, job: &mut Job<'_>) -> Result<()> {
        let (is_new, row) = (self.row.is_none(), self.new_row(job));
        let shipped = self.sources.iter().filter(|source| source.ownership.is_some());
        let changes: Vec<_> = shipped.map(|s| (s.subject.n(), s.subject.table())).collect();
        job.session.transact_again(|conn| {
            for (n, table) in &changes {
                let older = if is_new { side_drop("reship", *n) } else { String::new() };
                conn.execute_batch(&(older + &reship_schema(*n, table)))
                    .doing("create the table of rows to export again")?;
            }
            Ok(row.save(conn)?)
        })?;
        self.row = Some(row);
        Ok(())
    }

    /// Exports the present values of what was derived again, and forgets it.
    pub(crate) fn again(&mut self, job: &mut DerivedJob<'_>) -> Result<()> {
        for change in 0..self.sources.len() {
            let source = &self.sources[change];
            if source.ownership.is_none() {
                continue;
            }
            let reship = Reship::new(source.subject.n(), source.subject.table());
            loop {
                let noted = reship.after(job.conn(), 0, KEYS)?;
                let (ids, keys): (Vec<i64>, Vec<_>) = noted.into_iter().unzip();
                let (Some(last), Some(row)) = (ids.last().copied(), self.row.clone()) else {
                    break;
                };
                self.beside(job, &mut [], |chain, sources, _| {
                    let source = &sources[change];
                    chain.keys(source.position, source, &keys, &|i| format!("{AGAIN}{}", ids[i]))
                })?;
                let writer = &self.chain.writer;
                let (ordinal, digest) = (writer.last_ordinal(), writer.stats().digest.to_vec());
                let row = ShippedRow { ordinal, digest, last_id: last.max(row.last_id), ..row };
                job.session.transact_again(|conn| {
                    reship.forget(conn, last)?;
                    Ok(row.save(conn)?)
                })?;
                self.row = Some(row);
            }
        }
        Ok(())
    }

    /// Ends the chain, which the database forgets then.
    pub(crate) fn finish(&mut self, job: &mut DerivedJob<'_>) -> Result<()> {
        self.write_manifest(job)?;
        let (id, place) = (job.id(), self.place.clone());

        job.session.transact_again(|conn| {
            drop_chain(conn, id)?;
            Ok(state::event(conn, id, "exported", &format!("all deltas into {place}"))?)
        })?;
        Ok(())
    }

    fn write_manifest(&mut self, job: &mut DerivedJob<'_>) -> Result<()> {
        let conn = job.conn();
        let mut facts = vec![("rows_dirty", rows_waiting(conn, job.id())?.to_string())];
        facts.extend(chain::set_facts(conn, job.migration)?);
        self.beside(job, &mut [], |chain, _, _| chain.finish(&facts))?;
        self.is_whole = true;
        Ok(())
    }

    /// A run that follows was stopped: its chain is made whole, if that takes a short while only. The
    /// database goes on remembering, so that the next run continues it.
    pub(crate) fn end_followed(&mut self, job: &mut DerivedJob<'_>) -> Result<()> {
        self.is_ending = true;
        self.leave.store(false, Ordering::Relaxed);
        let leave = Arc::clone(&self.leave);
        threads::detached(move || {
            std::thread::sleep(LAST_WAIT);
            leave.store(true, Ordering::Relaxed);
        })?;
        let whole = self.all(job, &mut []).and_then(|()| self.write_manifest(job));
        split_stop(whole).map(drop)
    }

    /// Has `work` done while the job looks after its lease and drains what others note of the changes that
    /// are `followed`.
    fn beside<T: Send>(
        &mut self,
        job: &mut DerivedJob<'_>,
        followed: &mut [Ready],
        work: impl FnOnce(&mut Chain<'_>, &[ExportedChange], &ReadProgress<'_>) -> Result<T> + Send,
    ) -> Result<T> {
        let Self { chain, sources, leave, .. } = self;
        if !self.is_ending {
            let mut drain = |job: &mut DerivedJob<'_>| {
                let mut followed = followed.iter_mut().filter(|ready| ready.is_followed());
                followed.try_for_each(|ready| ready.drain_batch(job).map(drop))
            };
            return run_cancellable(job, leave, &mut drain, |read_progress| {
                work(chain, sources, read_progress)
            });
        }
        match work(chain, sources, &ReadProgress::new(Stage::Exporting, "exporting", leave, &Quiet))
        {
            Err(RunError::Delta(DeltaError::Stuck { .. } | DeltaError::Latched { .. })) => {
                Err(stopped(job))
            }
            other => other,
        }
    }

    /// Adds what the chain holds to a report.
    pub(crate) fn report(&self, report: &mut RunReport) {
        let stats = self.chain.writer.stats();
        report.delta_rows = stats.rows.iter().sum();
        report.delta_bytes = stats.bytes;
        report.delta_digest = self.is_whole.then(|| hex(&stats.digest));
    }
}

fn stopped(job: &mut Job<'_>) -> RunError {
    RunError::Stopped(job.pace.asked_to_stop().unwrap_or(Stop::Interrupted))
}

/// Forgets a chain, inside the caller's transaction: nothing is remembered for it any longer.
pub(crate) fn drop_chain(conn: &Connection, migration: &str) -> Result<(), DbError> {
    for change in ChangeRow::of(conn, migration)? {
        conn.execute_batch(&side_drop("reship", change.n)).doing("drop dotfill's tables")?;
    }
    ShippedRow::remove(conn, migration)
}

/// Forgets the chain of a stream, which nobody can continue.
pub(crate) fn forget_stream(job: &mut Job<'_>) -> Result<()> {
    let (id, conn) = (job.id(), job.conn());
    if ShippedRow::read(conn, id)?.is_none_or(|row| row.place != STREAM) {
        return Ok(());
    }

    job.session.transact_again(|conn| Ok(drop_chain(conn, id)?))?;
    Ok(())
}
