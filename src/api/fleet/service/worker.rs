//! The thread that holds a migration's lease: it takes the action that is due, and otherwise follows.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::Node;
use super::closing::LateRows;
use super::job::{Job, Local, State, Trouble};
use super::plan::{Step, next_step};
use crate::api::engine::{self, AdvanceOptions, Condition, LookOptions, Outcome, RunOptions};
use crate::api::fleet::orders::{End, Wanted};
use crate::api::fleet::outside::has_only_owned_indexes;
use crate::api::inspect::doctor::shell::word;
use crate::db::threads;
use crate::db::{Datum, DbError};
use crate::derived::pipeline::rule;
use crate::job::error::{Result, RunError, Stop};
use crate::job::panics::caught;
use crate::job::state::{Mode, Phase};
use crate::migration::Migration;
use crate::text::message::with_database;

/// The time before something is tried again that may pass by itself, and that has failed.
const RETRY_SOON: Duration = Duration::from_secs(1);
const RETRY_LATER: Duration = Duration::from_secs(15);
/// An action that did not succeed rests at least this many times as long as it took.
const REST_FACTOR: u32 = 5;
/// The limit of that rest while the cause may be temporary.
const TEMPORARY_REST_MAX: Duration = Duration::from_secs(8);
/// How long an error may last that could be temporary, before it is reported as a failure.
const ERROR_PATIENCE: Duration = Duration::from_secs(10);
/// The same for a gate that fails on this node. Forms differ for a moment when versions arrive out of order.
const GATE_PATIENCE: Duration = Duration::from_secs(30);
const BACK_PATIENCE: Duration = Duration::from_secs(5);

/// Why an action was not completed, if a gate is the reason.
type Blocked = Option<Trouble>;

impl Node<'_> {
    pub(super) fn work(&self, job: &Job) {
        loop {
            let state = {
                let state = job.state.lock();
                if job.is_over.load(Ordering::Relaxed) {
                    return;
                }
                job.wake.store(false, Ordering::Relaxed);
                state.clone()
            };
            if state.attempt.is_due {
                self.act_and_record(job, &state);
            }
            let followed = caught("following a migration", || self.follow(job, &state));
            let trouble = followed.err().and_then(|error| self.trouble_of(&error));
            let mut rest = RETRY_LATER;
            job.update(&state, |attempt| {
                let has_recovered = attempt
                    .follows_since
                    .take()
                    .is_some_and(|since| since.elapsed() > ERROR_PATIENCE);
                attempt.follow_trouble.take_if(|_| has_recovered);
                rest = self.replace_trouble(&mut attempt.follow_trouble, trouble);
            });
            threads::rest(rest, &job.wake);
        }
    }

    fn act_and_record(&self, job: &Job, state: &State) {
        let began = Instant::now();
        let trouble = caught("carrying out an order", || self.act(job, state))
            .unwrap_or_else(|error| self.trouble_of(&error));
        job.update(state, |attempt| {
            let has_failed = trouble.is_some();
            let rest = self.replace_trouble(&mut attempt.action_trouble, trouble);
            let longest = if rest == RETRY_SOON { TEMPORARY_REST_MAX } else { Duration::MAX };
            let rest = rest.max((began.elapsed() * REST_FACTOR).min(longest));
            attempt.rests_until = has_failed.then(|| Instant::now() + rest);
            attempt.wants_ack |= has_failed;
            attempt.is_due = false;
        });
    }

    /// Records a trouble that continues, begins or ends. Returns the time until the next try.
    fn replace_trouble(&self, known: &mut Option<Trouble>, now: Option<Trouble>) -> Duration {
        let before = known.take();
        *known = now.map(|now| {
            if before.as_ref().is_none_or(|before| before.message != now.message) {
                self.monitor.warn(&now.message);
            }
            Trouble { since: before.map_or(now.since, |before| before.since), ..now }
        });
        let is_temporary =
            known.as_ref().is_some_and(|now| !now.is_failure() && now.patience != Duration::MAX);
        if is_temporary { RETRY_SOON } else { RETRY_LATER }
    }

    /// Classifies an error. An interruption by the service itself is no trouble.
    pub(super) fn trouble_of(&self, error: &RunError) -> Option<Trouble> {
        let patience = match error {
            RunError::Stopped(Stop::Interrupted)
            | RunError::Interrupted { .. }
            | RunError::Db(DbError::Interrupted { .. }) => return None,
            RunError::Stopped(_) | RunError::Held { .. } | RunError::Replaced => Duration::MAX,
            RunError::Db(DbError::Unusable { .. }) => Duration::ZERO,
            RunError::Db(_) | RunError::SchemaChanged | RunError::Altered { .. } => ERROR_PATIENCE,
            _ => Duration::ZERO,
        };
        Some(self.trouble(&error.to_string(), patience))
    }

    fn trouble(&self, message: &str, patience: Duration) -> Trouble {
        let now = Instant::now();
        let message = with_database(message, &word(&self.db.display().to_string()));
        Trouble { message, since: now, last: now, patience }
    }

    /// The options of a job that the service can interrupt, with the order's present limits.
    pub(super) fn run_options(&self, job: &Job) -> RunOptions {
        let asked = Some(job.state.lock().order.wanted.limits.clone());
        RunOptions { cancel: Arc::clone(&job.wake), asked, ..self.options.clone() }
    }

    /// The same for a step whose order the nodes have agreed on. Their positions say more than a
    /// job can check.
    pub(super) fn agreed_options(&self, job: &Job) -> RunOptions {
        let mut options = self.run_options(job);
        options.sql.anyway = true;
        options
    }

    /// Fills and follows the migration until the worker is woken. An action that fails never stops that.
    fn follow(&self, job: &Job, state: &State) -> Result<()> {
        if job.wake.load(Ordering::Relaxed) {
            return Ok(());
        }
        let (id, local) = (&job.id, state.local(&self.cluster.reader()?, &job.id)?);
        let has_failed = local.as_ref().is_some_and(|local| local.row.phase == Phase::Failed);
        let retry = has_failed && !state.attempt.has_retried;
        let migration = match local {
            Some(Local { row, .. }) if row.phase == Phase::Following => {
                Migration::parse(&row.text, Path::new(id))?
            }
            Some(Local { row, .. }) if row.phase == Phase::Closed => {
                let options = self.run_options(job);
                return rule::restore(&self.cluster.reader()?, self.db, &options).map(drop);
            }
            Some(_) if state.removes() => return Ok(()),
            Some(_) => state.order.wanted.migration(id)?,
            None if job.state.lock().stays_closed() => return Ok(()),
            None => {
                self.begin_run(job, state)?;
                let is_early = !state.order.wanted.rolling.is_empty() && !state.attempt.may_derive;
                let Wanted { end, retire, .. } = &state.order.wanted;
                let conn = self.cluster.reader()?;
                // A forgotten index is adopted, so that it can be rolled back.
                let is_over = *end == Some(End::Remove) && !state.has_orphaned_index(&conn)?;
                if is_early || retire.is_some() || is_over {
                    return Ok(());
                }
                let migration = state.order.wanted.migration(id)?;
                Self::check_may_start(&conn, id, &migration)?;
                migration
            }
        };
        state.order.check_sqlite(id)?;
        job.update(state, |attempt| {
            (attempt.has_retried, attempt.follows_since) = (true, Some(Instant::now()));
        });
        let options = RunOptions { follow: true, retry, ..self.run_options(job) };
        let report = engine::run(self.db, &migration, &options, self.monitor)?;
        match report.reason.filter(|_| !job.wake.load(Ordering::Relaxed)) {
            Some(reason) => Err(RunError::Stopped(Stop::Window(reason))),
            None => Ok(()),
        }
    }

    /// Forgets what belongs to an earlier run, of which the database holds nothing any more.
    fn begin_run(&self, job: &Job, state: &State) -> Result<()> {
        // During a removal the acknowledgement stays: it tells the others that this node accepts old writes again.
        let is_removal = state.order.wanted.end == Some(End::Remove);
        if !is_removal && !self.own_report(&self.cluster.reader()?, &job.id)?.ack.is_empty() {
            let empty = || Datum::Text(Vec::new());
            self.cluster.report(&job.id, self.name, &[("ack", empty()), ("mode", empty())])?;
        }
        let mut now = job.state.lock();
        if now.order.stamp.order == state.order.stamp.order {
            (now.held, now.was_closed, now.refusing) = (state.ordered(), false, None);
            now.attempt.may_reopen = false;
            now.attempt.has_derived = false;
        }
        Ok(())
    }

    fn act(&self, job: &Job, state: &State) -> Result<Blocked> {
        let Some(local) = state.local(&self.cluster.reader()?, &job.id)? else {
            let Some(retirement) = &state.order.wanted.retire else { return Ok(None) };
            let why = self.retire(job, state, retirement)?;
            return Ok(why.map(|why| self.trouble(&why, ERROR_PATIENCE)));
        };
        let migration = Migration::parse(&local.row.text, Path::new(&job.id))?;
        if state.removes() {
            return self.remove(job, &migration, &local);
        }
        if local.row.phase == Phase::Closed {
            let is_ready = !state.attempt.may_reopen && state.attempt.has_checked_all();
            let done = match state.order.wanted.publisher.as_deref().filter(|_| is_ready) {
                Some(publisher) if publisher == self.name => self.publish(job, state, &migration),
                Some(_) => self.end_publication(job, state),
                None => self.reopen(job, state, &migration),
            };
            return done.map(|()| None);
        }
        state.order.check_sqlite(&job.id)?;
        if let Some(step) = next_step(state, &local) {
            return self.step(job, state, &migration, step);
        }
        if state.order.wanted.end == Some(End::Close) && state.attempt.closing.is_some() {
            let options = self.agreed_options(job);
            if !state.attempt.has_derived {
                engine::derive_dirty_rows(self.db, &migration, &options, self.monitor)?;
                job.update(state, |attempt| attempt.has_derived = true);
                return Ok(None);
            }
            engine::close(self.db, &migration, &options, self.monitor)?;
            job.update(state, |attempt| attempt.may_reopen = false);
        }
        Ok(None)
    }

    fn step(&self, job: &Job, state: &State, migration: &Migration, step: Step) -> Result<Blocked> {
        let to = match step {
            Step::Forward(to) => to,
            Step::Back(to) => return self.go_back(job, migration, to),
            Step::KeepGuards => return self.keep_guards(job, state, migration).map(|()| None),
        };
        let (wanted, compacts) = (&state.order.wanted, to == Mode::CompactOld);
        let beside_database = || self.db.with_added_extension(format!("{}.old.jsonl", job.id));
        let asked = AdvanceOptions {
            to,
            fleet: Some(PathBuf::from(self.cluster.place())),
            alone: false,
            percent: wanted.share().filter(|_| to == Mode::ReadNewWriteNew),
            export: compacts.then(|| wanted.export.clone().unwrap_or_else(beside_database)),
            no_export: false,
        };
        let _stepping = job.stepping.lock();
        let objects = if to == Mode::ReadNewWriteNew { &wanted.objects[..] } else { &[] };
        let mut options = self.run_options(job);
        options.sql.engine.writes_acks = true;
        let report =
            engine::advance_objects(self.db, migration, &asked, objects, &options, self.monitor)?;
        if report.compaction.is_some_and(|compaction| compaction.done) {
            job.update(state, |attempt| attempt.has_compacted = true);
        }
        Ok(self.blocked(&format!("{to} waits"), report.conditions, GATE_PATIENCE))
    }

    fn keep_guards(&self, job: &Job, state: &State, migration: &Migration) -> Result<()> {
        let (_stepping, options) = (job.stepping.lock(), self.run_options(job));
        let report = engine::roll_back_keeping_guards(self.db, migration, &options, self.monitor)?;
        job.update(state, |attempt| attempt.has_released = report.outcome == Outcome::Complete);
        Ok(())
    }

    fn go_back(&self, job: &Job, migration: &Migration, to: Mode) -> Result<Blocked> {
        let _stepping = job.stepping.lock();
        let report =
            engine::roll_back_to(self.db, migration, to, &self.run_options(job), self.monitor)?;
        if report.outcome != Outcome::Complete {
            return Err(RunError::Stopped(Stop::Interrupted));
        }
        Ok(self.blocked(&format!("cannot go back to {to}"), report.conditions, BACK_PATIENCE))
    }

    fn blocked(&self, what: &str, conditions: Vec<Condition>, patience: Duration) -> Blocked {
        let Condition { evidence, remedy, .. } = conditions.into_iter().find(|one| !one.holds)?;
        let remedy = remedy.map_or_default(|remedy| format!("; {remedy}"));
        Some(self.trouble(&format!("{what}: {evidence}{remedy}"), patience))
    }

    /// Goes back to a mode in which the migration may end, rolls it back, and forgets it.
    fn remove(&self, job: &Job, migration: &Migration, local: &Local) -> Result<Blocked> {
        let id = &job.id;
        if local.row.phase == Phase::Closed && !has_only_owned_indexes(migration) {
            let remedy = format!(
                "`dotfill forget {id} --db FILE` on this node keeps them and removes dotfill's state"
            );
            return Err(RunError::refused(
                id,
                "it is closed here, and its values cannot be rolled back",
                remedy,
            ));
        }
        if local.mode.mode.is_after(Mode::ReadNewWriteOld)
            && let Some(blocked) = self.go_back(job, migration, Mode::ReadNewWriteOld)?
        {
            return Ok(Some(blocked));
        }
        let options = self.run_options(job);
        if engine::rollback(self.db, migration, &options, self.monitor)?.outcome
            == Outcome::Complete
        {
            engine::forget_with(self.db, id, &options)?;
        }
        Ok(None)
    }

    /// Forgets a closed migration that has late rows. It is then run and closed again.
    fn reopen(&self, job: &Job, state: &State, migration: &Migration) -> Result<()> {
        let look = LookOptions { cancel: Arc::clone(&job.wake), ..Self::look_options(job) };
        let late = LateRows::find(self.db, migration, &state.order.wanted, &look)?;
        if late.stale > 0 && !late.has_old_form && state.attempt.may_reopen {
            // The next service must not take the missing migration for one that an operator has forgotten.
            job.state.lock().was_closed = false;
            self.report(job, &self.cluster.reader()?)?;
            engine::forget_with(self.db, &job.id, &self.agreed_options(job))?;
        }
        job.update(state, |attempt| attempt.may_reopen = false);
        Ok(())
    }
}
