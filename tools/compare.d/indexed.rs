//! The part about a table with indexes. Each job runs four times on a fresh copy: in one transaction by this program's
//! `SQLite`, which is the version that dotfill bundles; by dotfill alone, without and with the proof; and beside a writer.

pub mod application;
pub mod back;
pub mod beside;
mod cache;
pub mod jobs;
mod process;
mod report;
pub mod shrink;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use serde::Serialize;

use self::jobs::{Goal, JOBS, Job};
use self::process::{Cost, Running, measure};
use crate::failed::{Failed, Outcome};
use crate::interference::Other;
use crate::load::Moment;
use crate::options::{Options, Plain};
use crate::processor::Projection;
use crate::rounds::Fate;
use crate::writer::now_us;
use crate::{fixture, sqlite};

/// How long `--prepare --follow` runs before the final `run`.
const FOLLOW_TIME: Duration = Duration::from_secs(2);
/// How long a fast writer runs before dotfill does, which shows what its own checkpoints cost it.
const UNDISTURBED_TIME: Duration = Duration::from_secs(3);
/// The exit code of a run that has prepared a cut-over.
const PREPARED: i32 = 4;

/// All jobs that were asked for.
#[derive(Debug)]
pub struct Indexed {
    database_bytes: u64,
    /// Whether the databases were locked in memory.
    is_cached: bool,
    standings: Vec<Standing>,
    pub others: f64,
}

#[derive(Debug)]
struct Standing {
    job: Job,
    rounds: Vec<Round>,
    fate: Fate,
}

/// The five runs of one job.
#[derive(Debug, Serialize)]
struct Round {
    plain: Cost,
    alone: Cost,
    unproven: Cost,
    /// With a thread for each core of the projection.
    threaded: Cost,
    live: Cost,
    /// From the start of the run after `--prepare --follow` until the application sees the new schema.
    switch_seconds: Option<f64>,
    /// From the start of dotfill until the write with the longest wait was due.
    longest_wait_after_seconds: Option<f64>,
    /// Of the writes that were due while dotfill ran.
    #[serde(skip)]
    waits_us: Vec<u64>,
    /// Of those before.
    #[serde(skip)]
    undisturbed_us: Vec<u64>,
}

/// One job on its way through a round.
struct Trial<'t> {
    job: &'t Job,
    options: &'t Options,
    fixture: &'t Path,
    is_cached: bool,
    file: PathBuf,
    plain: PathBuf,
    ours: PathBuf,
}

/// The database with the table, which is created once.
fn events(options: &Options) -> Outcome<PathBuf> {
    let name = format!("events-{}-{}.db", options.rows, options.page_size);
    fixture::kept(options.work.join(name), |path| {
        let conn = sqlite::connect(path, None)?;
        conn.pragma_update(None, "page_size", options.page_size)?;
        Ok(jobs::create(&conn, options.rows)?)
    })
}

/// Measures it.
pub fn indexed(options: &Options) -> Outcome<Indexed> {
    let fixture = events(options)?;
    let refused = |error: &std::io::Error| {
        eprintln!(
            "the databases may leave the page cache: they cannot be locked in memory ({error})"
        );
    };
    let is_cached = !options.evictable && cache::check(&fixture).inspect_err(refused).is_ok();
    let began = Moment::now()?;
    let chosen = JOBS.into_iter().filter(|job| options.includes(job.id));
    let mut standings: Vec<_> =
        chosen.map(|job| Standing { job, rounds: Vec::new(), fate: Fate::Right }).collect();
    for round in 1..=options.repeat {
        for standing in standings.iter_mut().filter(|one| matches!(one.fate, Fate::Right)) {
            eprintln!("round {round}: {}", standing.job.id);
            let [file, plain, ours] =
                ["job.sql", "plain.db", "run.db"].map(|name| options.work.join(name));
            let (job, fixture) = (&standing.job, &fixture);
            let trial = Trial { job, options, fixture, is_cached, file, plain, ours };
            standing.fate =
                trial.play(&mut standing.rounds).unwrap_or_else(|Failed(why)| Fate::Failed(why));
            sqlite::remove(&trial.plain)?;
            sqlite::remove(&trial.ours)?;
        }
    }
    let database_bytes = std::fs::metadata(&fixture)?.len();
    Ok(Indexed { database_bytes, is_cached, standings, others: began.others_since()? })
}

/// Runs a file as a migration tool would: in one transaction, here with a cache of 64 MiB.
pub fn run_plainly(plain: &Plain) -> Outcome<()> {
    let (conn, sql) = (sqlite::connect(&plain.db, None)?, std::fs::read_to_string(&plain.file)?);
    conn.execute_batch(&format!("PRAGMA cache_size = -65536; BEGIN IMMEDIATE; {sql} COMMIT"))?;
    sqlite::close(conn, None)
}

impl Trial<'_> {
    /// Adds a round, unless a result is wrong.
    fn play(&self, rounds: &mut Vec<Round>) -> Outcome<Fate> {
        std::fs::write(&self.file, self.job.sql())?;
        let mut rival = Command::new(std::env::current_exe()?);
        rival.arg("plain").arg("--db").arg(&self.plain).arg("--file").arg(&self.file);
        let plain = self.on_copy(&self.plain, || self.measure(rival, 0))?;

        let unproven =
            self.on_copy(&self.ours, || self.measure(self.dotfill(&["--no-proof"]), 0))?;
        let threads = ["--threads", &Projection::CORES.to_string()];
        let threaded = self.on_copy(&self.ours, || self.measure(self.dotfill(&threads), 0))?;
        let alone = self.on_copy(&self.ours, || self.measure(self.dotfill(&[]), 0))?;
        if let Some(what) = application::difference(&self.ours, &self.plain)? {
            return Ok(Fate::Wrong(what));
        }

        let is_fast = matches!(self.job.goal, Goal::Switch);
        let ((live, switch_seconds), during, notes) = self.on_copy(&self.ours, || {
            let writer = Other::beside_job(self.job, &self.ours, self.options.rows)?;
            if is_fast {
                std::thread::sleep(UNDISTURBED_TIME);
            }
            let began = now_us()?;
            let costs = match self.job.goal {
                Goal::Cost { .. } => (self.measure(self.dotfill(&[]), 0)?, None),
                Goal::Switch => self.prepare_and_switch()?,
            };
            Ok((costs, began..now_us()?, writer.finish()?))
        })?;
        application::replay(&self.plain, self.job, self.options.rows, &notes)?;
        let damage = application::check_indexes(&self.ours).err().map(|Failed(why)| why);
        if let Some(what) = application::difference(&self.ours, &self.plain)?.or(damage) {
            return Ok(Fate::Wrong(format!("beside the writer, {what}")));
        }
        let due = notes.iter().filter(|note| during.contains(&note.due_us));
        let longest = due.clone().max_by_key(|note| note.latency_us);
        let longest_wait_after_seconds =
            longest.map(|note| Duration::from_micros(note.due_us - during.start).as_secs_f64());
        let waits_us = due.map(|note| note.latency_us).collect();
        let before = notes.iter().filter(|note| is_fast && note.due_us < during.start);
        let undisturbed_us = before.map(|note| note.latency_us).collect();
        rounds.push(Round {
            plain,
            alone,
            unproven,
            threaded,
            live,
            switch_seconds,
            longest_wait_after_seconds,
            waits_us,
            undisturbed_us,
        });
        Ok(Fate::Right)
    }

    /// Does `work` on a fresh copy of the fixture at `db`.
    fn on_copy<T>(&self, db: &Path, work: impl FnOnce() -> Outcome<T>) -> Outcome<T> {
        fixture::copy(self.fixture, db)?;
        if self.is_cached { cache::holding(db, work) } else { work() }
    }

    /// Deploys in steps. Returns the cost without the time of following, and the seconds of the last run up to the switch.
    fn prepare_and_switch(&self) -> Outcome<(Cost, Option<f64>)> {
        let conn = sqlite::connect(&self.ours, None)?;
        let before = application::schema(&conn, "main")?;
        let preparing = self.measure(self.dotfill(&["--prepare"]), PREPARED);
        let preparing = preparing.map_err(|Failed(why)| Failed(format!("--prepare: {why}")))?;
        // The proof of the first run stays valid.
        let _following = Running::start(self.dotfill(&["--prepare", "--follow", "--no-proof"]))?;
        std::thread::sleep(FOLLOW_TIME);
        let mut switched = None;
        let last = measure(self.dotfill(&[]), (0, self.limit()), &mut |seconds| {
            if switched.is_none() && application::schema(&conn, "main")? != before {
                switched = Some(seconds);
            }
            Ok(())
        })?;
        Ok((preparing.then(last), switched))
    }

    fn dotfill(&self, flags: &[&str]) -> Command {
        let mut command = Command::new(&self.options.dotfill);
        command.args(["run", "--quiet"]).arg(&self.file).arg("--db").arg(&self.ours);
        command.args(self.job.flag).args(flags);
        command
    }

    fn limit(&self) -> Duration {
        Duration::from_secs(self.options.seconds_max)
    }

    fn measure(&self, command: Command, code: i32) -> Outcome<Cost> {
        measure(command, (code, self.limit()), &mut |_| Ok(()))
    }
}
