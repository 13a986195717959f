//! Runs the command on each database, on a pool of workers, until no new database appears.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde_json::{Value, json};

use super::at_once;
use super::gate::Gate;
use super::queue::{Queue, Ticket, Turn};
use super::rollback::Agreed;
use super::steer::Idle;
use super::tally::{State, Tally};
use crate::api::engine;
use crate::api::inspect::standing::{self, Standing};
use crate::cli::args::{Command, Verb};
use crate::cli::files::{self, File, Files, Identity, Journal, Listed};
use crate::cli::outcome::Outcome;
use crate::cli::part::Answer;
use crate::cli::progress::Show;
use crate::cli::survey::Survey;
use crate::cli::visit::Visit;
use crate::cli::{Context, Failure, cleanup, output, sequence};
use crate::db::locks::LockWatch;
use crate::db::written::WriteMeter;
use crate::db::{self, Doing, threads};
use crate::job::state::Phase;
use crate::job::throttle::{Limits, Tuning};
use crate::migration::Migration;
use crate::script::at_once::Judgements;

/// How often the databases are listed, to include those created meanwhile.
const ROUNDS: u32 = 3;
/// How often `wait` checks a database that a run has not finished yet.
const WAIT_POLL: Duration = Duration::from_millis(250);

pub(super) struct Work<'w> {
    pub context: &'w Context,
    /// The number of databases that are processed at once.
    pub workers: usize,
    pub idle: Idle,
    /// The step of a rollback that goes back by one.
    pub agreed: Option<Agreed>,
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
    judgements: Arc<Judgements>,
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
        let workers = if has_rate(&tuning) { 1 } else { files::workers(tuning.threads) };
        let is_by_file = is_run && !context.is_named_by_id() && context.flags().deltas.is_none();
        let migrations = if is_by_file { context.migrations()? } else { Vec::new() };
        check_may_forget(&migrations, context)?;
        // The journal is about these migrations, and a tool's folder may have others that dotfill cannot run.
        let has_journal = is_by_file
            && migrations.len() == ids.len()
            && !context.flags().recheck
            && context.flags().left.is_none()
            && !context.flags().shrink
            && !context.flags().forget
            && !migrations.iter().any(|file| context.repeats(file))
            && !context.follows();
        let journal = has_journal.then(|| open_journal(&migrations, context)).transpose()?;
        let mut tally = Tally::default();
        tally.ids = ids.to_vec();
        let stage = context.flags().job.stage.map(|_| "staged");
        tally.staged = context.flags().ways.prepare.then_some("prepared").or(stage);
        Ok(Self {
            context,
            workers,
            idle: Idle::Never,
            agreed: None,
            tuning,
            migrations,
            seen: Mutex::default(),
            tally: Mutex::new(tally),
            ids,
            gate,
            journal,
            judgements: Arc::default(),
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
            self.share_out(std::mem::replace(&mut found, rest))?;
            if self.tally.lock().failed() > 0 {
                return Ok(false);
            }
        }
        self.share_out(found)?;
        for _ in 1..ROUNDS {
            // After a signal, the listing still decides whether the run may report success.
            let may_succeed = self.tally.lock().outcome() == Outcome::Done;
            let Some(files) = files.filter(|_| may_succeed || !self.is_over()) else { break };
            let found = self.take_new(self.list(files)?);
            if found.is_empty() {
                break;
            }
            self.share_out(found)?;
        }
        Ok(!self.is_over())
    }

    /// Lists the databases again.
    pub fn list(&self, files: &Files) -> Result<Listed, Failure> {
        let listed = files.list(&|identity| self.seen.lock().contains_key(identity))?;
        check_has_no_backups(&listed, self.context).map(|()| listed)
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
            tally.expect(file);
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
            && self
                .own_standings(&file.path)
                .is_some_and(|all| all.iter().any(|(_, one)| is_unfinished(one)))
    }

    /// Processes some databases, largest first.
    fn share_out(&self, mut files: Vec<File>) -> Result<(), Failure> {
        files.sort_by_key(|file| Reverse(file.size));
        let queue = Queue::new(&files, self.workers);
        let queue =
            if self.context.args.verb == Verb::Run { queue.watching_locks() } else { queue };
        Ok(queue.work_off(&|file, ticket| self.process(file, ticket))?)
    }

    /// Whether no further database may be started.
    pub fn is_over(&self) -> bool {
        let tally = self.tally.lock();
        let most = self.context.flags().max_failures;
        self.context.is_cancelled()
            || most.is_some_and(|most| tally.failed() > most.of(tally.files()))
    }

    /// Processes one database; false if it was postponed.
    pub fn process(&self, file: &File, ticket: Ticket) -> bool {
        if self.is_over() {
            return true;
        }
        if self.journal.as_ref().is_some_and(|journal| journal.has(file)) {
            self.tally.lock().set(&file.path, State::Unchanged);
            return true;
        }
        if ticket.turn == Turn::Impatient && is_locked(file) {
            db::let_go(&file.path);
            return false;
        }
        let limits = Limits(self.gate.limits());
        let tuning = limits.over(&self.tuning).unwrap_or_else(|_| self.tuning.clone());
        let is_paced = has_rate(&tuning) && ticket.turn != Turn::Following;
        let _only_job = is_paced.then(|| self.rate_turn.lock());
        let (began, meter) = (Instant::now(), WriteMeter::start());
        let Some((outcome, rows)) = self.answer_and_record(file, ticket) else { return true };

        // A job ends without resting for its last writes.
        let due = |done: u64, rate: Option<u64>| {
            Duration::from_millis(rate.map_or(0, |rate| done.saturating_mul(1000) / rate.max(1)))
        };
        let due =
            due(rows, tuning.rows_per_second).max(due(meter.bytes(), tuning.bytes_per_second));
        if is_paced {
            threads::rest(due.saturating_sub(began.elapsed()), &self.context.cancel);
        }
        if outcome == Outcome::Stopped
            && tuning.window.is_some()
            && !self.tally.lock().is_staged(&file.path)
        {
            self.context.cancel.store(true, Ordering::Relaxed);
        }
        true
    }

    /// Runs the command on one database. Returns its outcome and the rows that it has written, if it has a result.
    fn answer_and_record(&self, file: &File, ticket: Ticket) -> Option<(Outcome, u64)> {
        let context = self.context_of(file, ticket);
        let is_counted =
            self.journal.is_some() && at_once::is_for_derived(&self.migrations, &context);
        let commits_before = is_counted.then(|| file.commit_count()).flatten();
        let answered =
            crate::cli::log::naming(&file.path, || self.answer_unless_idle(file, &context));
        let undisturbed = context.part.visit.and_then(|visit| visit.end_undisturbed(&file.path));
        let about = answered.as_ref().map_or_default(|(answer, _)| answer.value());
        if let Some((Answer { outcome: Outcome::Done, .. }, was_short)) = answered {
            // Counting commits spares most small databases a second connection.
            let has_only_our_commits = || {
                let commits = file.commit_count()?.wrapping_sub(commits_before?);
                Some(was_short && about["batches"] == commits)
            };
            self.note_finished(file, |now| {
                undisturbed.is_some_and(|left| left.look == now.look)
                    || has_only_our_commits() == Some(true)
            });
        }
        db::let_go(&file.path);
        let (answer, _) = answered?;
        if file
            .path
            .symlink_metadata()
            .is_err_and(|error| error.kind() == std::io::ErrorKind::NotFound)
        {
            self.record_missing(file);
            return None;
        }
        let rows = self.record(&file.path, &answer, &about);
        if self.context.args.verb == Verb::Status
            && matches!(answer.outcome, Outcome::Refused | Outcome::Stopped)
            && !self.ids.is_empty()
            && self.standings(&file.path).is_some_and(|all| all.iter().all(Option::is_none))
        {
            self.tally.lock().unstarted.insert(file.path.clone());
        }
        Some((answer.outcome, rows))
    }

    /// The context in which the command runs on one database as if that had been named alone.
    fn context_of(&self, file: &File, Ticket { turn, share }: Ticket) -> Context {
        let mut context = Context { db: file.path.clone(), ..self.context.clone() };
        context.part.is_one_of_many = true;
        context.part.rollback_step = self.agreed.as_ref().map(|agreed| agreed.step[..].into());
        // A chain of deltas needs one uninterrupted follower, and has only one database.
        if context.flags().deltas.is_none() {
            context.part.follow = Some(turn == Turn::Following);
        }
        if !engine::may_run_at_once(file.size) {
            context.part.threads = share.min(crate::job::threads(self.tuning.threads));
        } else if turn != Turn::Following && at_once::is_allowed(&context) {
            context.part.visit = Some(Arc::new(Visit::new(&self.judgements)));
        }
        context
    }

    /// The result of the command, and whether the short way for a single file has given it. `None` if
    /// the command was stopped, or had nothing to do.
    fn answer_unless_idle(&self, file: &File, context: &Context) -> Option<(Answer, bool)> {
        let all_are = |is_idle: fn(&Option<Standing>) -> bool| {
            let standings = context.read(|conn| {
                let snapshot = conn.unchecked_transaction().doing("begin a snapshot")?;
                standing::read_in(&snapshot, self.ids)
            });
            standings.is_ok_and(|all| all.iter().all(is_idle))
        };
        let is_behind = self.agreed.as_ref().is_some_and(|it| it.behind.contains(&file.path));
        // The application's own tool may have applied the step that all databases undo.
        let is_unknown = || self.agreed.is_none() && all_are(Option::is_none);
        let is_idle = match &self.idle {
            Idle::Blocked(failure) if is_behind || is_unknown() => {
                return Some((Answer::failed(failure.clone()), false));
            }
            Idle::Never | Idle::Blocked(_) => false,
            Idle::Unknown => is_behind || is_unknown(),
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
            let ((answer, was_short), was_paused) = self
                .gate
                .pass(&file.path, |cancel| self.answer(Context { cancel, ..context.clone() }))?;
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
                        return Some((
                            Answer::failed(Failure::new(Outcome::InProgress, why)),
                            false,
                        ));
                    }
                    threads::rest(WAIT_POLL, &self.context.cancel);
                }
                Some(Outcome::Stopped) => {
                    let stopped = |why| Answer::failed(Failure::new(Outcome::Stopped, why));
                    return Some((self.gate.stop_reason().map(stopped).or(answer)?, false));
                }
                _ => return Some((answer?, was_short)),
            }
        }
    }

    /// Runs the command, and says whether the short way for a single file has done so.
    fn answer(&self, mut context: Context) -> (Option<Answer>, bool) {
        context.part.limits = self.gate.limits();
        let short = context.capture(|context| {
            context.check_names(&context.db)?;
            at_once::attempt(&self.migrations, context)
        });
        match short {
            Some(answer) => (Some(answer), true),
            None => (context.capture(|context| cleanup::run_with(context, sequence::run)), false),
        }
    }

    /// Records a finished database, unless the application has written rows since it was verified.
    /// `is_known` may tell without opening it that a state of the file is the one that the command has left.
    fn note_finished(&self, file: &File, is_known: impl FnOnce(&File) -> bool) {
        let now = match &self.journal {
            Some(journal) => {
                journal.add(&file.path, |now| is_known(now) || self.is_current(&file.path))
            }
            None => File::at(&file.path).filter(is_known),
        };
        // The next listing need not open it to learn that the change was ours.
        if let Some(now) = now.filter(|now| now.identity == file.identity) {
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

    /// The same with their positions, without those that the application's own tool has dealt with.
    fn own_standings(&self, db: &Path) -> Option<Vec<(usize, Option<Standing>)>> {
        let Some(sequence) = &self.context.part.sequence else {
            return Some(self.standings(db)?.into_iter().enumerate().collect());
        };
        let survey = Survey::read(sequence, &Context { db: db.to_owned(), ..self.context.clone() });
        db::let_go(db);
        let survey = survey.ok()?;
        let own = (0..self.ids.len()).filter(|at| !survey.is_foreign(*at));
        // A file that the tool has reverted runs again.
        Some(
            own.map(|at| (at, survey.standings[at].clone().filter(|_| survey.continues(at))))
                .collect(),
        )
    }

    /// Whether another run would have nothing to write.
    fn is_current(&self, db: &Path) -> bool {
        let is_current = |(at, one): &(usize, Option<Standing>)| {
            one.as_ref().zip(self.migrations.get(*at)).is_some_and(|(one, migration)| {
                one.is_current
                    && one.digest == migration.digest
                    && (one.phase == Phase::Closed || !self.context.flags().close)
            })
        };
        self.own_standings(db).is_some_and(|all| all.iter().all(is_current))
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
        if self.context.args.verb == Verb::Rollback {
            tally.add_rollback(path, about);
        } else if self.context.args.verb == Verb::Plan {
            tally.add_warnings(about);
        }
        if self.context.args.output.json {
            let warnings =
                Some(crate::cli::log::take_warnings_of(path)).filter(|all| !all.is_empty());
            let (path, rest) = (json!(path.to_string_lossy()), answer.json.get(1..).unwrap_or("}"));
            let line = format!("{{\"db\":{path},{rest}\n");
            // If standard output fails, the summary fails too and reports it.
            let _ = output::print(&crate::cli::json::with_warnings(line, warnings));
        }
        // A follower's summary may be days away.
        if let Some(why) = answer.reason.as_ref().filter(|_| is_news && self.context.follows())
            && !self.context.is_cancelled()
        {
            log::error!("{} is not followed: {why}", path.display());
        }
        if !self.context.is_cancelled() && !self.context.is_quiet() {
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
    file.size > 0 && LockWatch::new(&file.path).blocker().is_some()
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
    let id = migrations.first().map_or_default(|first| first.id.as_str());
    let digests: Vec<String> = migrations.iter().map(|one| db::hex(&one.digest[..])).collect();
    let close = if context.flags().close { " closed" } else { "" };
    let tool = context.flags().tool.as_ref().map_or_default(|name| format!(" {name}"));
    let path = PathBuf::from(format!("{id}.files"));
    Journal::open(&path, &format!("1 {id} {}{close}{tool}", digests.join(" "))).map_err(|error| {
        Failure::refused(format!(
            "{}: cannot record the finished databases: {error}; run the command in another \
             folder, or with --recheck, which keeps no such record",
            path.display()
        ))
    })
}

/// Refuses to change the databases of a folder if some may be backups. `plan` predicts that.
pub(super) fn check_has_no_backups(listed: &Listed, context: &Context) -> Result<(), Failure> {
    let writes = matches!(
        context.args.verb,
        Verb::Run | Verb::Plan | Verb::Close | Verb::Rollback | Verb::Forget | Verb::Shrink
    );
    listed
        .backups
        .as_ref()
        .filter(|_| writes)
        .map_or(Ok(()), |why| Err(Failure::refused(why.clone())))
}
