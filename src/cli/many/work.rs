//! Runs the command on each database, on a pool of workers, until no new database appears.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde_json::{Value, json};

use super::gate::Gate;
use super::steer::Idle;
use super::tally::{State, Tally};
use crate::api::engine;
use crate::api::inspect::standing::{self, Standing};
use crate::cli::args::{Command, Verb};
use crate::cli::files::{self, File, Files, Identity, Journal, Listed};
use crate::cli::outcome::Outcome;
use crate::cli::part::Answer;
use crate::cli::progress::Show;
use crate::cli::{Context, Failure, output, ramp, run, sequence};
use crate::db::locks::LockWatch;
use crate::db::{self, threads};
use crate::job::error::RunError;
use crate::job::monitor::Quiet;
use crate::job::options::RunOptions;
use crate::job::state::Phase;
use crate::job::throttle::{Limits, Tuning};
use crate::migration::Migration;

/// How often the databases are listed, to include those created meanwhile.
const ROUNDS: u32 = 3;
/// How often `wait` checks a database that a run has not finished yet.
const WAIT_POLL: Duration = Duration::from_millis(250);
/// How long a run watches locked databases for one that is free, before its workers wait for one each.
const LOCKED_PATIENCE: Duration = Duration::from_secs(10);
const LOCKED_POLL: Duration = Duration::from_millis(20);

/// How a database is processed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Turn {
    /// A database is postponed if it is locked, or if it is small and one transaction cannot migrate it.
    First,
    /// Only a database that another program has locked is postponed.
    Second,
    /// Locks are waited for.
    Patient,
    /// The job keeps following the database until the run ends.
    Following,
}

pub(super) struct Work<'w> {
    pub context: &'w Context,
    /// The number of databases that are processed at once.
    pub workers: usize,
    pub idle: Idle,
    /// Its rates and its window apply to all databases together.
    pub tuning: Tuning,
    /// For `run`, the migrations if they were named by their files.
    pub migrations: Vec<Migration>,
    /// The files that were listed so far, each with its look then or when it was finished.
    pub seen: Mutex<HashMap<Identity, String>>,
    pub tally: Mutex<Tally>,
    ids: &'w [String],
    gate: &'w Gate<'w>,
    journal: Option<Journal>,
    /// Held by the only job that may run while a rate limit is in force.
    rate_turn: Mutex<()>,
    show: Show,
}

impl<'w> Work<'w> {
    pub fn new(
        context: &'w Context,
        ids: &'w [String],
        gate: &'w Gate<'w>,
    ) -> Result<Self, Failure> {
        let is_run = context.args.verb == Verb::Run;
        let is_paced = is_run || context.args.verb == Verb::Shrink;
        let tuning = if is_paced { context.options()?.tuning } else { Tuning::default() };
        let workers = match tuning.threads {
            _ if has_rate(&tuning) => 1,
            0 => files::workers(),
            threads => threads.min(files::workers_max()),
        };
        let is_by_file = is_run && !context.is_named_by_id() && context.flags().deltas.is_none();
        let migrations = if is_by_file { context.migrations()? } else { Vec::new() };
        check_may_forget(&migrations, context)?;
        // The journal is about these migrations, and a tool's folder may have others that dotfill cannot run.
        let has_journal = is_by_file
            && migrations.len() == ids.len()
            && !context.flags().recheck
            && !context.flags().shrink
            && !context.flags().forget
            && !migrations.iter().any(|file| context.repeats(file))
            && !context.follows();
        let journal = has_journal.then(|| open_journal(&migrations, context)).transpose()?;
        Ok(Self {
            context,
            workers,
            idle: Idle::Never,
            tuning,
            migrations,
            seen: Mutex::default(),
            tally: Mutex::default(),
            ids,
            gate,
            journal,
            rate_turn: Mutex::new(()),
            show: Show::new(context),
        })
    }

    /// Processes the `listed` databases, then those that new listings of `files` add. Returns
    /// false if the run ended early.
    pub fn process_all(&self, listed: Listed, files: Option<&Files>) -> Result<bool, Failure> {
        let mut found = self.take_new(listed);
        if let Some(first) = self.context.flags().first {
            found.sort_by_cached_key(File::place);
            let rest = found.split_off(first.of(found.len()).min(found.len()));
            self.share_out(&std::mem::replace(&mut found, rest))?;
            found.sort_by_key(|file| Reverse(file.size));
            if self.tally.lock().failed() > 0 {
                return Ok(false);
            }
        }
        self.share_out(&found)?;
        for _ in 1..ROUNDS {
            // After a signal, the listing still decides whether the run may report success.
            let may_succeed = self.tally.lock().outcome() == Outcome::Done;
            let Some(files) = files.filter(|_| may_succeed || !self.is_over()) else { break };
            let found = self.take_new(self.list(files)?);
            if found.is_empty() {
                break;
            }
            self.share_out(&found)?;
        }
        Ok(!self.is_over())
    }

    /// Lists the databases again.
    pub fn list(&self, files: &Files) -> Result<Listed, Failure> {
        Ok(files.list(&|identity| self.seen.lock().contains_key(identity))?)
    }

    /// Counts a listing, and returns the databases in it that were not seen before.
    pub fn take_new(&self, listed: Listed) -> Vec<File> {
        let Listed { mut files, empty, unlisted, skipped, .. } = listed;
        files.retain(|file| {
            let before = self.seen.lock().insert(file.identity.clone(), file.look.clone());
            before.is_none_or(|look| look != file.look && self.was_overwritten(file))
        });
        let mut tally = self.tally.lock();
        (tally.empty, tally.skipped) = (empty, skipped);
        for file in &files {
            tally.set(&file.path, State::NotBegun);
        }
        drop(tally);
        for (folder, why) in unlisted {
            if !self.tally.lock().has(&folder) {
                let message = format!("cannot list the folder: {why}; check its permissions");
                self.record_failure(&folder, Failure::failed(message));
            }
        }
        files
    }

    /// Whether a database that this run has finished now holds another one, as after `cp`.
    fn was_overwritten(&self, file: &File) -> bool {
        let is_done_or_renamed = || {
            let tally = self.tally.lock();
            tally.is_done(&file.path) || !tally.has(&file.path)
        };
        let is_unfinished = |one: &Option<Standing>| {
            one.as_ref().is_none_or(|one| {
                !matches!(one.phase, Phase::Following | Phase::Closed | Phase::Applied)
            })
        };
        self.context.args.verb == Verb::Run
            && !self.context.follows()
            && !self.context.flags().forget
            && is_done_or_renamed()
            && self.standings(&file.path).is_some_and(|all| all.iter().any(is_unfinished))
    }

    /// Processes some databases. Those in use by other programs come last.
    fn share_out(&self, files: &[File]) -> Result<(), Failure> {
        let take_turn = |left: &[File], turn| match left {
            [] => Ok(Vec::new()),
            _ => files::share_out(left, self.workers, &|file| !self.process(file, turn)),
        };
        let mut left = take_turn(&take_turn(files, Turn::First)?, Turn::Second)?;
        // Databases that stay locked could occupy all workers, in front of one that is soon free.
        let mut waited = Duration::ZERO;
        while left.len() > self.workers
            && self.context.args.verb == Verb::Run
            && waited < LOCKED_PATIENCE
        {
            threads::rest(LOCKED_POLL, &self.context.cancel);
            waited += LOCKED_POLL;
            left = take_turn(&left, Turn::Second)?;
        }
        take_turn(&left, Turn::Patient)?;
        Ok(())
    }

    /// Whether no further database may be started.
    pub fn is_over(&self) -> bool {
        let tally = self.tally.lock();
        let most = self.context.flags().max_failures;
        self.context.is_cancelled()
            || most.is_some_and(|most| tally.failed() > most.of(tally.files()))
    }

    /// Processes one database; false if it was postponed.
    pub fn process(&self, file: &File, turn: Turn) -> bool {
        if self.is_over() {
            return true;
        }
        if self.journal.as_ref().is_some_and(|journal| journal.has(file)) {
            self.tally.lock().set(&file.path, State::Unchanged);
            return true;
        }
        let is_single_step = self.single_step(file, turn).is_some();
        if matches!(turn, Turn::First | Turn::Second) && !is_single_step && is_locked(file) {
            return false;
        }
        let limits = Limits(self.gate.limits());
        let tuning = limits.over(&self.tuning).unwrap_or_else(|_| self.tuning.clone());
        let _only_job =
            (has_rate(&tuning) && turn != Turn::Following).then(|| self.rate_turn.lock());
        let began = Instant::now();
        let is_counted = self.journal.is_some() && is_single_step;
        let commits_before = is_counted.then(|| file.commit_count()).flatten();
        let answer = self.answer_unless_idle(file, turn);
        let about = answer.as_ref().map(Answer::value).unwrap_or_default();
        if answer.as_ref().is_some_and(|answer| answer.outcome == Outcome::Done) {
            self.add_to_journal(file, &about, commits_before);
        }
        db::let_go(&file.path);
        let Some(answer) = answer else {
            return turn != Turn::First || self.tally.lock().is_done(&file.path);
        };
        if file
            .path
            .symlink_metadata()
            .is_err_and(|error| error.kind() == std::io::ErrorKind::NotFound)
        {
            self.record_missing(file);
            return true;
        }
        let rows = self.record(&file.path, &answer, &about);
        if self.context.args.verb == Verb::Status
            && matches!(answer.outcome, Outcome::Refused | Outcome::Stopped)
            && !self.ids.is_empty()
            && self.standings(&file.path).is_some_and(|all| all.iter().all(Option::is_none))
        {
            self.tally.lock().unstarted.insert(file.path.clone());
        }
        if let Some(rate) = tuning.rows_per_second {
            let due = Duration::from_millis(rows.saturating_mul(1000) / rate.max(1));
            threads::rest(due.saturating_sub(began.elapsed()), &self.context.cancel);
        }
        if answer.outcome == Outcome::Stopped && tuning.window.is_some() {
            self.context.cancel.store(true, Ordering::Relaxed);
        }
        true
    }

    /// The result of the command; `None` if it was postponed, stopped, or had nothing to do.
    fn answer_unless_idle(&self, file: &File, turn: Turn) -> Option<Answer> {
        let all_are = |is_idle: fn(&Option<Standing>) -> bool| {
            self.standings(&file.path).is_some_and(|all| all.iter().all(is_idle))
        };
        let is_idle = match &self.idle {
            Idle::Blocked(failure) if all_are(Option::is_none) => {
                return Some(Answer::failed(failure.clone()));
            }
            Idle::Never | Idle::Blocked(_) => false,
            Idle::Unknown => all_are(Option::is_none),
            Idle::NotRunning => all_are(|one| one.as_ref().is_none_or(|one| !one.is_running)),
        };
        if is_idle {
            // The request of a steering command reaches this database through the run.
            let is_steering = !matches!(self.context.args.verb, Verb::Rollback | Verb::Forget);
            let state = if is_steering { State::Ended(Outcome::Done.code()) } else { State::Idle };
            self.tally.lock().set(&file.path, state);
            return None;
        }
        loop {
            let awaits_run = self.context.args.verb == Verb::Wait && self.gate.control.has_run();
            let (answer, was_paused) = self.gate.pass(&file.path, |cancel| {
                self.answer(
                    Context { db: file.path.clone(), cancel, ..self.context.clone() },
                    file,
                    turn,
                )
            })?;
            match answer.as_ref().map(|answer| answer.outcome) {
                Some(Outcome::Stopped) if was_paused => {}
                Some(Outcome::Stopped | Outcome::Refused)
                    if awaits_run
                        && !self.context.is_cancelled()
                        && self.standings(&file.path).is_some() =>
                {
                    if let Command::Wait(wait) = &self.context.args.command
                        && wait
                            .timeout
                            .is_some_and(|most| self.context.part.began.elapsed() >= most)
                    {
                        let why = "the run has not finished it within the timeout";
                        return Some(Answer::failed(Failure::new(Outcome::InProgress, why)));
                    }
                    threads::rest(WAIT_POLL, &self.context.cancel);
                }
                Some(Outcome::Stopped) => {
                    let stopped = |why| Answer::failed(Failure::new(Outcome::Stopped, why));
                    return self.gate.stop_reason().map(stopped).or(answer);
                }
                _ => return answer,
            }
        }
    }

    /// Runs the command on one database as if it had been named alone.
    fn answer(&self, mut context: Context, file: &File, turn: Turn) -> Option<Answer> {
        context.part.is_one_of_many = true;
        // A chain of deltas needs one uninterrupted follower, and has only one database.
        if context.flags().deltas.is_none() {
            context.part.follow = Some(turn == Turn::Following);
        }
        context.part.limits = self.gate.limits();
        context.capture(|context| {
            context.check_names(&file.path)?;
            match self.single_step(file, turn) {
                Some(migration) => run_at_once(migration, context),
                None => crate::cli::cleanup::run_with(context, sequence::run).map(drop),
            }
        })
    }

    /// The migration, if this turn tries to run it in one transaction.
    fn single_step(&self, file: &File, turn: Turn) -> Option<&Migration> {
        let is_tried = turn == Turn::First
            && !self.context.flags().shrink
            && self.context.part.sequence.is_none()
            && engine::may_run_at_once(file.size);
        self.migrations.first().filter(|_| is_tried)
    }

    /// Records a finished database, unless the application has written rows since it was verified.
    fn add_to_journal(&self, file: &File, about: &Value, commits_before: Option<u32>) {
        let Some(journal) = &self.journal else { return };
        // Counting commits spares most small databases a second connection.
        let has_only_our_commits = || {
            let commits = file.commit_count()?.wrapping_sub(commits_before?);
            Some(about["batches"] == commits)
        };
        let is_finished = || has_only_our_commits() == Some(true) || self.is_current(&file.path);
        // The next listing need not open it to learn that the change was ours.
        if let Some(now) =
            journal.add(&file.path, is_finished).filter(|now| now.identity == file.identity)
        {
            self.seen.lock().insert(now.identity, now.look);
        }
    }

    /// The standing of the migrations in a database that no job has open; `None` if it cannot be
    /// read, which the command itself then reports.
    pub fn standings(&self, db: &Path) -> Option<Vec<Option<Standing>>> {
        let standings = standing::read(db, self.ids).ok();
        db::let_go(db);
        standings
    }

    /// Whether another run would have nothing to write.
    fn is_current(&self, db: &Path) -> bool {
        let is_current = |(one, migration): (&Option<Standing>, &Migration)| {
            one.as_ref().is_some_and(|one| {
                one.is_current
                    && one.digest == migration.digest
                    && (one.phase == Phase::Closed || !self.context.flags().close)
            })
        };
        self.standings(db).is_some_and(|all| all.iter().zip(&self.migrations).all(is_current))
    }

    fn record_missing(&self, file: &File) {
        if matches!(file.identity, Identity::Inode { .. }) {
            // If it was renamed, the next listing finds it under its new name.
            self.seen.lock().remove(&file.identity);
        }
        let failure = Failure::refused("not found; check the path, or remove it from the list");
        self.record_failure(&file.path, failure);
        self.tally.lock().missing.insert(file.path.clone());
    }

    fn record_failure(&self, path: &Path, failure: Failure) {
        let answer = Answer::failed(failure);
        self.record(path, &answer, &answer.value());
    }

    /// Counts and shows a result, whose parsed JSON is `about`. Returns the rows that were written.
    fn record(&self, path: &Path, answer: &Answer, about: &Value) -> u64 {
        let mut tally = self.tally.lock();
        let is_news = tally.add(path, answer, about);
        if self.context.args.output.json {
            let (path, rest) = (json!(path.to_string_lossy()), answer.json.get(1..).unwrap_or("}"));
            // If standard output fails, the summary fails too and reports it.
            let _ = output::print(&format!("{{\"db\":{path},{rest}\n"));
        }
        // A follower's summary may be days away.
        if let Some(why) = answer.reason.as_ref().filter(|_| is_news && self.context.follows())
            && !self.context.is_cancelled()
        {
            log::error!("{} is not followed: {why}", path.display());
        }
        if !self.context.is_cancelled() {
            self.show.show(tally.progress(self.context.part.began.elapsed().as_secs_f64()));
        }
        about["rows_written"].as_u64().unwrap_or(0)
    }

    /// Returns the results, and the path of the journal.
    pub fn finish(self) -> (Tally, Option<String>) {
        self.show.finish();
        let path = self.journal.map(|journal| {
            let path = journal.path.display().to_string();
            if let Err(error) = journal.finish() {
                log::warn!("{path}: {error}; the next run will reopen finished databases");
            }
            path
        });
        (self.tally.into_inner(), path)
    }
}

/// Whether a write would have to wait for another process. No job may have the database open.
fn is_locked(file: &File) -> bool {
    let is_locked = file.size > 0 && LockWatch::new(&file.path).blocker().is_some();
    db::let_go(&file.path);
    is_locked
}

pub(super) fn has_rate(tuning: &Tuning) -> bool {
    tuning.rows_per_second.or(tuning.bytes_per_second).is_some()
}

/// Refuses `--forget` if nothing else would tell the next command which databases are finished.
fn check_may_forget(migrations: &[Migration], context: &Context) -> Result<(), Failure> {
    let has_history = context.part.sequence.as_ref().is_some_and(|folder| folder.tool.is_some());
    let all_repeat = !migrations.is_empty() && migrations.iter().all(|file| context.repeats(file));
    if !context.flags().forget || has_history || all_repeat {
        return Ok(());
    }
    Err(Failure::refused(
        "with --forget, a command that is repeated after a failure would migrate the finished \
         databases again; pass --close and run `dotfill forget` afterwards, or add --repeat if the \
         file may run twice",
    ))
}

/// Opens the journal of these migrations in the working directory.
fn open_journal(migrations: &[Migration], context: &Context) -> Result<Journal, Failure> {
    let id = migrations.first().map(|first| first.id.as_str()).unwrap_or_default();
    let digests: Vec<String> = migrations.iter().map(|one| db::hex(&one.digest[..])).collect();
    let close = if context.flags().close { " closed" } else { "" };
    let path = PathBuf::from(format!("{id}.files"));
    Journal::open(&path, &format!("1 {id} {}{close}", digests.join(" "))).map_err(|error| {
        Failure::refused(format!(
            "{}: cannot record the finished databases: {error}; run the command in another \
             folder, or with --recheck, which keeps no such record",
            path.display()
        ))
    })
}

/// Tries to migrate a small database in one transaction; reports no result if that is not possible.
fn run_at_once(migration: &Migration, context: &Context) -> Result<(), Failure> {
    if ramp::skip(context)?.is_some() {
        return Ok(());
    }
    let options = RunOptions { close: context.flags().close, ..context.options()? };
    let meter = crate::db::written::WriteMeter::start();
    match engine::run_at_once(&context.db, migration, &options, &Quiet) {
        Ok(Some(report)) => run::tell(&report.into(), &meter, context).map(drop),
        Ok(None) => Ok(()),
        Err(RunError::Db(error)) if error.is_busy() => Ok(()),
        Err(error) => Err(error.into()),
    }
}
