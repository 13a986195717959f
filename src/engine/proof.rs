//! Proving a whole table with several threads, and deriving again what a proof finds missing.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crossbeam::channel::{Receiver, RecvTimeoutError, bounded};
use parking_lot::{Mutex, RwLock};

use super::drain::drain_all;
use super::job::Job;
use super::ordered::hand_out_ranges;
use super::rest::prove_rest;
use super::watch::Watch;
use crate::db::{self, Access, DbError, Doing, Sql};
use crate::error::{Result, RunError};
use crate::layout::keys::side_keys;
use crate::layout::or_set::SetSql;
use crate::layout::{FillSql, Subject, Target, crsqlite};
use crate::monitor::{Quiet, Stage};
use crate::split::{Pick, Position, Range, Splitter};
use crate::threads;
use crate::verify::{Checked, LeafSet, Prover, RangeProof, RowFacts};
use crate::write::Prepared;

/// Rows of one range to prove.
pub(super) const RANGE_ROWS: u64 = 8192;
/// Objects of one, which have several adds each.
const RANGE_OBJECTS: u64 = 4096;
/// Ranges on their way to the provers.
const QUEUE: usize = 64;
/// How often the job hears the operator while a table is proven, and for how long.
const LOOK_EVERY: Duration = Duration::from_millis(50);
const LOOK: Duration = Duration::from_millis(1);
/// Rounds of deriving what a proof found missing.
pub(super) const ROUNDS: u32 = 5;

/// What is known of a range that is to be proven.
#[derive(Debug)]
pub(super) enum Expected {
    Nothing,
    /// What readers derived for it.
    Derived(Checked),
    /// It was proven, and rows that were noted have been derived again since.
    Touched,
    /// An earlier proof, which holds if there are as many rows and values as then.
    Proven(RangeProof),
}

/// A range to prove.
pub(super) type Task = (Range, Expected);

/// What the provers have found together.
#[derive(Debug, Default)]
pub(super) struct Findings {
    /// The sum over all ranges.
    pub proof: RangeProof,
    /// Each range with what was found in it, in any order.
    pub ranges: Vec<(Range, RangeProof)>,
    /// The [`data_version`](crate::write::Session::data_version) before the first of them was looked at, and the schema's version.
    pub seen: i64,
    pub schema: i64,
}

/// The facts of rows that a proof collects, for a digest tree.
pub(super) struct Detail<'d> {
    /// Leaves of the tree.
    pub leaves: usize,
    /// Leaves whose rows' keys are kept.
    pub wanted: Option<&'d LeafSet>,
    /// Takes the facts of a range; called by any of the provers.
    pub sink: &'d (dyn Fn(&Range, &[RowFacts]) + Sync),
}

/// A connection for reading, on which the schema's functions are known.
pub(crate) fn reader(db: &Path) -> Result<rusqlite::Connection, DbError> {
    let conn = db::open(db, Access::Read)?;
    crsqlite::register(&conn)?;
    Ok(conn)
}

/// Takes the ranges that are to be proven, in order; false if nobody wants more.
pub(super) type Send<'s> = &'s mut dyn FnMut(Range) -> bool;
/// The same, with what is known of them.
pub(super) type SendTask<'s> = &'s mut dyn FnMut(Task) -> bool;

/// What is proven, and how its readers stand back.
#[derive(Clone, Copy)]
pub(super) struct Look<'p> {
    pub db: &'p Path,
    pub subject: &'p Subject,
    /// Held by each reader while it holds a snapshot.
    pub gate: &'p RwLock<()>,
    /// Gets the rows' facts.
    pub detail: Option<&'p Detail<'p>>,
    /// Hears of it.
    pub watch: Option<&'p Watch<'p>>,
}

impl Look<'_> {
    /// Proves the ranges that `cut` sends with `threads` readers.
    pub(super) fn prove(
        self,
        threads: usize,
        cut: &(dyn Fn(SendTask<'_>) -> Result<(), DbError> + Sync),
    ) -> Result<Findings> {
        let findings = Mutex::new(Findings::default());
        let (send, tasks) = bounded::<Task>(QUEUE);
        std::thread::scope(|scope| {
            let splitter = threads::spawn(scope, move || cut(&mut |task| send.send(task).is_ok()))?;
            let proving = threads::pool(scope, threads, || {
                let (tasks, findings) = (tasks.clone(), &findings);
                move || self.work(&tasks, findings)
            })?;
            drop(tasks);
            let panicked = |_| RunError::Panicked { doing: "verifying" };
            for prover in proving {
                prover.join().map_err(panicked)??;
            }
            splitter.join().map_err(panicked)??;
            Ok::<_, RunError>(())
        })?;
        Ok(findings.into_inner())
    }

    /// Proves ranges until the channel ends. Any number of threads may do this at once.
    pub(super) fn work(self, tasks: &Receiver<Task>, findings: &Mutex<Findings>) -> Result<()> {
        let mut conn = reader(self.db)?;
        if let Some(watch) = self.watch {
            watch.guard(&mut conn)?;
        }
        let mut prover = Prover::new(&conn, self.subject);
        if let Some(detail) = self.detail {
            prover = prover.with_facts(detail.leaves, detail.wanted);
        }
        for (range, expected) in tasks {
            let proof = {
                let _reading = self.gate.read();
                match expected {
                    Expected::Proven(proof) if prover.holds_as_many(&range, &proof)? => proof,
                    Expected::Nothing | Expected::Proven(_) => prover.prove(&range, None)?,
                    Expected::Touched => prover.prove_derived(&range)?,
                    Expected::Derived(checked) => prover.prove(&range, Some(checked))?,
                }
            };
            if let Some(detail) = self.detail {
                (detail.sink)(&range, prover.facts());
            }
            if let Some(watch) = self.watch {
                watch.passed(proof.digest.rows);
            }
            let mut findings = findings.lock();
            findings.proof.add(proof.clone());
            findings.ranges.push((range, proof));
        }
        Ok(())
    }
}

/// Sends the ranges of a table after a position, up to the row that is the last one now; ends early when the provers are
/// gone. The last one of a set has no end: adds may lie behind the last object.
pub(super) fn split_all(
    db: &Path,
    subject: &Subject,
    mut after: Option<Position>,
    gate: &RwLock<()>,
    send: Send<'_>,
) -> Result<(), DbError> {
    let (conn, table) = (reader(db)?, subject.table());
    if let Subject::Column(_) = subject {
        let mut splitter = Splitter::new(&conn, table, RANGE_ROWS, after).until_now()?;
        return hand_out_ranges(&mut splitter, gate, send);
    }
    let splitter = Splitter::new(&conn, table, RANGE_OBJECTS, after.clone()).light(table);
    let mut is_wanted = true;
    hand_out_ranges(&mut splitter.until_now()?, gate, &mut |range| {
        after = Some(range.through.clone());
        is_wanted = send(range);
        is_wanted
    })?;
    if is_wanted {
        send(Range::beyond(after));
    }
    Ok(())
}

/// Proves every row of a table, with as many threads as the job may use; again if its rows may have been renumbered
/// meanwhile. Ends early if the operator says so.
pub(super) fn prove_table(job: &mut Job<'_>, ready: &Prepared) -> Result<Findings> {
    let subject = &ready.subject;
    for _ in 0..ROUNDS {
        // Whoever is touched from now on is looked at again.
        job.touched.remove(&subject.n());
        let (seen, schema) = (job.session.data_version()?, job.session.schema_version());
        job.pace.stage(Stage::Verifying, 0, ready.change.rows_total);
        let found = prove_heard(job, subject, |look, send| {
            let send = &mut |range| send((range, Expected::Nothing));
            split_all(look.db, subject, None, look.gate, send)
        })?;
        if subject.table().scan.stable || !job.session.schema_changed()? {
            return Ok(Findings { seen, schema, ..found });
        }
        job.look_again(subject)?;
    }
    Err(RunError::SchemaChanged)
}

/// Proves the ranges that `cut` sends on other threads, which end early if the job is to end.
pub(super) fn prove_heard(
    job: &mut Job<'_>,
    subject: &Subject,
    cut: impl Fn(&Look<'_>, SendTask<'_>) -> Result<(), DbError> + Sync + std::marker::Send,
) -> Result<Findings> {
    let (db, threads, gate) = (job.db.clone(), job.threads(), Arc::clone(&job.pace.gate));
    heard(job, &Arc::default(), &mut |_| Ok(()), |watch| {
        let look = Look { db: &db, subject, gate: &gate, detail: None, watch: Some(watch) };
        look.prove(threads, &|send| cut(&look, send))
    })
}

/// What a job does now and then while it waits.
type Meanwhile<'m> = &'m mut dyn FnMut(&mut Job<'_>) -> Result<()>;

/// Has `work` done on another thread, which ends early if the job is to end: `leave` is set then. Meanwhile the job
/// looks after its lease.
pub(super) fn heard<T: std::marker::Send>(
    job: &mut Job<'_>,
    leave: &Arc<AtomicBool>,
    meanwhile: Meanwhile<'_>,
    work: impl FnOnce(&Watch<'_>) -> Result<T> + std::marker::Send,
) -> Result<T> {
    if let Some(stop) = job.pace.asked_to_stop() {
        return Err(RunError::Stopped(stop));
    }
    let watch = Watch::new(Stage::Verifying, "verifying", leave, &Quiet);
    let (end, ended) = bounded::<()>(0);
    std::thread::scope(|scope| {
        let watch = &watch;
        let proving = threads::spawn(scope, move || {
            let _end = end;
            work(watch)
        })?;
        let heard = hear(job, watch, &ended, meanwhile);
        leave.store(heard.is_err(), Ordering::Relaxed);
        let proven = proving.join().map_err(|_| RunError::Panicked { doing: "verifying" })?;
        heard.and(proven)
    })
}

/// Waits until the other end is gone.
fn hear(
    job: &mut Job<'_>,
    watch: &Watch<'_>,
    ended: &Receiver<()>,
    meanwhile: Meanwhile<'_>,
) -> Result<()> {
    let mut shown = 0;
    loop {
        let is_over = ended.recv_timeout(LOOK_EVERY) == Err(RecvTimeoutError::Disconnected);
        let rows = watch.rows();
        job.pace.passed(rows - std::mem::replace(&mut shown, rows));
        if is_over {
            return Ok(());
        }
        meanwhile(job)?;
        job.pace.idle(&mut job.session, LOOK)?;
    }
}

/// Derives what others have noted and what a proof found missing, and proves what that leaves open, until every row that is
/// there holds what it must. Returns the proof as it is then.
pub(super) fn complete(
    job: &mut Job<'_>,
    ready: &mut Prepared,
    mut findings: Findings,
) -> Result<Findings> {
    let derives = ready.subject.is_followed();
    for _ in 0..ROUNDS {
        if derives {
            for (range, _) in findings.ranges.iter().filter(|(_, proof)| proof.unproven > 0) {
                match note(job, &ready.subject, range) {
                    // The ranges may hold other rows now: the next round finds what is missing.
                    Err(RunError::SchemaChanged) => {
                        job.look_again(&ready.subject)?;
                        break;
                    }
                    other => other?,
                }
            }
            drain_all(job, ready)?;
        }
        findings = prove_rest(job, ready, findings)?;
        if findings.proof.unproven == 0 {
            return Ok(findings);
        }
        if !derives {
            break;
        }
    }
    Err(RunError::StillDiffers {
        table: ready.subject.table().name.clone(),
        rows: findings.proof.unproven,
        example: findings.proof.examples.first().map(ToString::to_string).unwrap_or_default(),
        rounds: ROUNDS,
    })
}

/// Notes what is wrong in a range, so that the drain derives it.
fn note(job: &mut Job<'_>, subject: &Subject, range: &Range) -> Result<()> {
    let done = job.session.transact(|conn| {
        let insert = |sql: &str| {
            let what = "note rows that verification found missing";
            conn.run(what, sql, rusqlite::params_from_iter(range.parameters()))
        };
        Ok(match subject {
            Subject::Column(target) => {
                let sql = FillSql::new(target);
                match insert(&sql.note_unproven(range.bounded())) {
                    // Some row's expression fails: the drain tells which.
                    Err(error) if error.is_row_error() => {
                        insert(&sql.note_unclaimed(range.bounded()))
                    }
                    other => other,
                }
            }
            Subject::OrSet(target) => insert(SetSql::new(target).note_all(Pick::Range(range))),
        }?)
    })?;
    job.pace.after_batch(done, 0, 0);
    Ok(())
}

/// Notes the rows whose value the table has refused: it may take it now.
pub(super) fn try_refused(job: &mut Job<'_>, target: &Target) -> Result<()> {
    if !target.skip_errors || !target.strategy.writes_cells() {
        return Ok(());
    }
    let keys = side_keys(&target.table).join(", ");
    let (dirty, refused) = (target.dirty_table(), target.refused_table());
    let sql = format!(
        "INSERT INTO {dirty} (kind, {keys}) SELECT 0, {keys} FROM {refused}; DELETE FROM {refused};"
    );
    job.session.transact_again(|conn| {
        Ok(conn.execute_batch(&sql).doing("note rows whose value was refused")?)
    })?;
    Ok(())
}
