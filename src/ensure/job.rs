//! One change, from the first look to its verification: looks, then does what the state needs. Holds no SQL.

mod failure;

use std::time::{Duration, Instant};

use serde_json::json;

use super::report::{How, Item, State};
use super::seen::{Activity, Found, Seen};
use super::server::Server;
use super::step::Work;
use super::table::{Dialect, TableName};
use super::verdict::{Cause, Verdict};
use super::wanted::Wanted;
use super::{Call, Fault, Nature, random};
use dotfill_runtime::job::monitor::IndexProgress;

/// How long a missing table is waited for without a timeout.
const TABLE_MAX: Duration = Duration::from_mins(1);
/// The longest pause between two looks of a waiting caller.
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// The work on one index or constraint.
pub(super) struct Job<'a> {
    wanted: &'a Wanted,
    call: &'a Call<'a>,
    server: Server<'a>,
    /// The time that its looks, waits and builds have taken.
    spent: Duration,
    /// What the last look found.
    seen: Seen,
    /// The round of the verdict that existed at the first look; empty if there was none.
    old: Option<String>,
    /// What is waited for, and since when.
    waits: Option<(String, Instant)>,
    /// Why attempts have failed.
    faults: Vec<Fault>,
    /// How the server has rejected the last steps.
    rejections: Vec<String>,
    has_built: bool,
    /// A permanent failure whose rollback or verdict was cut short by a lost connection.
    unrecorded: Option<(Cause, Fault)>,
    /// How often the connection was lost while a verdict was recorded or removed.
    verdict_losses: u32,
}

impl<'a> Job<'a> {
    pub fn new(wanted: &'a Wanted, call: &'a Call<'a>, server: Server<'a>) -> Self {
        Self {
            wanted,
            call,
            server,
            spent: Duration::ZERO,
            seen: Seen::default(),
            old: None,
            waits: None,
            faults: Vec::new(),
            rejections: Vec::new(),
            has_built: false,
            unrecorded: None,
            verdict_losses: 0,
        }
    }

    /// Takes the object as verified, without a look.
    pub fn accept(&mut self, found: Found) {
        self.seen = Seen { found: Some(found), ..Seen::default() };
    }

    /// Looks once, for `status`.
    pub fn observe(&mut self) -> Result<(), Fault> {
        let began = Instant::now();
        // `status` shows every verdict, as if it had appeared during the call.
        self.old = Some(String::new());
        self.look(true).map_err(|fault| self.wanted.blame(fault))?;
        // A running retry outranks the verdict.
        self.seen.verdict.take_if(|_| self.seen.activity != Activity::Idle);
        if self.seen.state() != State::Verified {
            self.server.shared.deadlock.observe(self.seen.advisory_waiter.clone());
        }
        self.server.hand_over();
        self.spent = began.elapsed();
        Ok(())
    }

    /// Fails if the server rejects the definition now. Waits for nothing, and changes nothing. Returns
    /// whether that look has verified the object, and left nothing to do.
    pub fn try_definition(&mut self) -> Result<bool, Fault> {
        if self.call.is_ended() {
            return Ok(false);
        }
        let seen = match self.server.look(true) {
            Err(fault) if !fault.may_pass() => {
                return Err(self.wanted.blame(Fault::refused(fault.text)));
            }
            Err(_) => {
                self.server.rest();
                return Ok(false);
            }
            Ok(seen) => seen,
        };
        self.server.hand_over();
        let is_verified = seen.state() == State::Verified && !self.server.has_verdicts();
        if is_verified {
            self.seen = seen;
        }
        Ok(is_verified)
    }

    /// Which of the tables with these names are partitions of its table. Waits for that table as
    /// [`Self::run`] does.
    pub fn partitions_among(&mut self, names: &[&TableName]) -> Result<Vec<bool>, Fault> {
        let call = self.call;
        while !call.is_ended() && self.server.dialect == Dialect::Postgres {
            let answer = call.ask(call.limits.reconnect_max, || {
                let answer = self.look(true).and_then(|()| match self.seen.problem.clone() {
                    Some(problem) if self.seen.no_table => self.wait(problem, false).map(|()| None),
                    Some(problem) => Err(Fault::refused(problem)),
                    None => self.server.partitions_among(names).map(Some),
                });
                if answer.is_ok() {
                    self.server.hand_over();
                } else {
                    self.server.rest();
                }
                answer
            });
            match answer {
                Ok(Some(answer)) => return Ok(answer),
                Err(fault) if !fault.may_pass() || !call.is_ended() => {
                    return Err(self.wanted.blame(fault));
                }
                _ => {}
            }
        }
        Ok(Vec::new())
    }

    /// Works until the change is verified, or it is certain that it cannot be. Returns whether the first
    /// look has verified it.
    pub fn run(&mut self) -> Result<bool, Fault> {
        let began = Instant::now();
        let looks = self.verify().map_err(|fault| self.wanted.blame(fault))?;
        self.server.hand_over();
        self.server.shared.deadlock.observe(None);
        self.spent += began.elapsed();
        Ok(looks == 1)
    }

    /// SQL conditions that hold while the object stays as it was verified.
    pub fn witness(&self) -> Vec<String> {
        self.server.witness(self.seen.found.as_ref())
    }

    /// Returns the number of looks.
    fn verify(&mut self) -> Result<u64, Fault> {
        let (call, mut afresh, mut looks) = (self.call, true, 0);
        loop {
            let state = call.ask(call.limits.reconnect_max, || {
                looks += 1;
                let state = self.step(afresh);
                // The build lock is kept between two attempts.
                let keeps = |fault: &Fault| fault.nature == Nature::Passing && self.server.has_lock;
                if state.as_ref().is_err_and(|fault| !keeps(fault)) {
                    self.server.rest();
                }
                state
            });
            let is_verified = match state {
                Err(fault) if fault.may_pass() && call.is_ended() => {
                    let state = format!("{}; {fault}", self.seen);
                    return Err(self.stopped(&state, self.sees_build()));
                }
                state => state? == State::Verified,
            };
            // Nothing counts as verified before it was read with nothing remembered.
            if is_verified && afresh {
                return Ok(looks);
            }
            afresh = is_verified;
        }
    }

    fn sees_build(&self) -> bool {
        self.seen.activity == Activity::Building
    }

    /// `has_run`: the caller did not only look.
    pub fn report(self, has_run: bool) -> Item {
        let how = has_run.then_some(match self.waits {
            _ if self.has_built => How::Built,
            Some(_) => How::Attached,
            None => How::Found,
        });
        Item {
            name: self.wanted.reported_name(),
            table: self.wanted.table.shown.clone(),
            state: self.seen.state(),
            unfinished: self.seen.found.as_ref().is_some_and(|found| found.is_unfinished),
            how,
            attempts: self.faults.len() + usize::from(self.has_built),
            seconds: self.spent.as_secs_f64(),
            reason: self.seen.reason(),
            definition: self.seen.found.map(|index| index.statement),
            builder: self.seen.in_way,
            progress: self.seen.progress,
            examples: self.seen.verdict.map_or_default(|verdict| verdict.examples),
        }
    }

    /// Looks, and does what is to be done next; returns what was there. Nothing is built or removed
    /// without the build lock.
    fn step(&mut self, afresh: bool) -> Result<State, Fault> {
        if self.call.is_ended() {
            let is_blocked = self.seen.in_way.is_none() && !self.seen.no_table;
            let waits = self.waits.iter().filter(|_| is_blocked);
            let waits: String =
                waits.map(|(why, _)| format!("; last waited because {why}")).collect();
            return Err(self.stopped(&format!("{}{waits}", self.seen), self.sees_build()));
        }
        self.look(afresh)?;
        let (state, reason) = (self.seen.state(), self.seen.reason().unwrap_or_default());
        match state {
            State::Verified if afresh => self.forget_verdict(true)?,
            State::Verified => {}
            State::Different | State::Refused => {
                let details = json!(self.seen.found);
                return Err(Fault { details, ..Fault::refused(reason) });
            }
            State::Failed => {
                // What could not be rolled back earlier slows every write, and may reject some.
                let is_left = self.seen.found.is_some() && self.seen.in_way.is_none();
                let removes = |one: &Verdict| one.cause == Cause::Data && !one.keeps_partitions;
                let work = self.removal(self.seen.verdict.as_ref().is_some_and(removes));
                if is_left && self.server.count_left(work) > 0 {
                    if self.server.has_lock {
                        self.roll_back(work, true);
                    } else if matches!(self.server.lock(), Ok(true)) {
                        // The next look shows whether a retry has removed the verdict meanwhile.
                        return Ok(state);
                    }
                }
                return Err(self.failed());
            }
            State::Building | State::Locked => {
                self.server.shared.deadlock.observe(self.seen.advisory_waiter.clone());
                let is_builder = state == State::Building || self.seen.is_caller;
                self.wait(self.seen.in_way.clone().unwrap_or_default(), is_builder)?;
            }
            State::Missing if self.seen.no_table => self.wait(reason, false)?,
            _ if self.server.has_lock => self.build()?,
            // The next look shows whether another caller was faster.
            _ if self.server.lock()? => {}
            _ => self.wait("another caller has the build lock".to_owned(), true)?,
        }
        Ok(state)
    }

    /// Removes a verdict that no longer counts: the object is verified (`is_last`), or is built again.
    fn forget_verdict(&mut self, is_last: bool) -> Result<(), Fault> {
        match self.server.forget_verdict(is_last) {
            Err(fault) if self.should_reconnect(&fault) || fault.is("25006") && !is_last => {
                return Err(fault);
            }
            Err(fault) => {
                self.call.monitor.warn(&format!("an old verdict could not be removed: {fault}"));
            }
            Ok(()) => {}
        }
        Ok(())
    }

    fn look(&mut self, afresh: bool) -> Result<(), Fault> {
        let seen = match self.server.look(afresh) {
            Err(fault) if !fault.may_pass() => {
                Seen { problem: Some(fault.text), ..Seen::default() }
            }
            seen => seen?,
        };
        let partitions = |seen: &Seen| seen.found.as_ref()?.partitions.clone();
        // A build that gets further may fail as often again: partitions may take days.
        if partitions(&seen).is_some_and(|now| partitions(&self.seen) != Some(now)) {
            self.faults.clear();
        }
        self.seen = seen;
        let (definition, meaning) = (self.wanted.digest(), self.server.meaning());
        let verdict = &mut self.seen.verdict;
        let round = verdict.as_ref().map(|one| one.round.clone());
        let old = self.old.get_or_insert(round.unwrap_or_default());
        // No row is read for a constraint that stays `NOT VALID`, or for an index without its partitions.
        let is_partitioned = self.server.is_partitioned();
        let unfinished = self.wanted.accepted_unfinished().filter(|one| one.attached == 0);
        let ignores_rows = unfinished.is_some() && (is_partitioned || !self.wanted.is_index());
        verdict.take_if(|one| {
            !one.is_about(&definition, meaning.as_deref())
                || !one.counts(old, self.call.retry)
                || ignores_rows && one.cause == Cause::Data
        });
        Ok(())
    }

    /// Pauses, without a connection, because of `why`. Each pause is half as long as the wait so far: the end
    /// of a short build is noticed soon, and hundreds of callers can wait for a long one. `is_builder`: the
    /// wait is for another caller or build, and not just for a lock.
    fn wait(&mut self, why: String, is_builder: bool) -> Result<(), Fault> {
        let (call, monitor) = (self.call, self.call.monitor);
        let (noun, name) = (self.wanted.noun(), self.wanted.name.as_str());
        let known = self.waits.take_if(|(what, _)| *what == why);
        let waited = known.as_ref().map_or(Duration::ZERO, |(_, since)| since.elapsed());
        let is_late = call.timeout.is_none() && waited >= TABLE_MAX;
        if self.seen.no_table && (call.no_wait || is_late) {
            return Err(Fault::refused(why));
        } else if call.no_wait {
            let state = if self.seen.in_way.is_some() { self.seen.to_string() } else { why };
            let nature = if is_builder { Nature::Building } else { Nature::Stopped };
            let fault = Fault::new(nature, format!("it is not verified: {state}"));
            return Err(Fault { details: json!({ "state": state }), ..fault });
        }
        match known {
            Some(_) => {}
            None if self.seen.no_table => {
                monitor.warn(&format!("{noun} {name}: {why}; waiting until it is created"));
            }
            None => monitor.note(&format!("{noun} {name}: {why}; waiting for it")),
        }
        monitor.index(&self.seen.progress.clone().unwrap_or_else(|| IndexProgress {
            index: name.to_owned(),
            phase: "waiting".to_owned(),
            waits: Some(why.clone()),
            ..IndexProgress::default()
        }));
        self.waits = known.or_else(|| Some((why, Instant::now())));
        self.server.rest();
        // Jitter spreads out callers that started together.
        let chance = u32::try_from(random() % 500).unwrap_or_default();
        call.pause((waited / 2).min(PAUSE_MAX).max(call.limits.look_every) * (750 + chance) / 1000);
        Ok(())
    }

    fn build(&mut self) -> Result<(), Fault> {
        if let Some((cause, fault)) = self.unrecorded.take() {
            return Err(self.fail(cause, &fault));
        }
        let last = self.call.limits.attempts_max.saturating_sub(1) as usize;
        if let Some(fault) = self.faults.get(last).cloned() {
            return Err(self.fail(Cause::Effort, &fault));
        }
        self.forget_verdict(false)?;
        let call = self.call;
        call.monitor.note(&format!("{} {}: building", self.wanted.noun(), self.wanted.name));
        let mut state = "it is being built".to_owned();
        let built = self.server.build(&mut |progress| {
            if let Some(progress) = progress {
                call.monitor.index(progress);
                state = progress.to_string();
            }
            call.may_continue()
        });
        let Err(fault) = built else {
            self.has_built = true;
            self.rejections.clear();
            return Ok(());
        };
        match fault.nature {
            Nature::Building => {
                Err(self.stopped(&format!("{state}; {fault}"), self.server.was_building()))
            }
            // Ctrl-C may end the build in another way than by our cancellation.
            _ if matches!(call.may_continue(), Ok(false)) => {
                let state = self.roll_back(Work::Tidy, false);
                Err(self.stopped(state, false))
            }
            Nature::Queued => {
                // On `CockroachDB`, only a job is in the way of a statement.
                let is_job = self.server.dialect == Dialect::Cockroach;
                self.wait(fault.text, is_job || fault.details["is_builder"] == true)
            }
            Nature::Data => Err(self.fail(Cause::Data, &fault)),
            Nature::Definition => self.judge_rejection(fault),
            // A standby has tried nothing: it is asked until it is promoted, or the time is over.
            _ if fault.is("25006") => Err(fault),
            _ => {
                self.faults.push(fault.clone());
                Err(fault)
            }
        }
    }

    /// The fault for a timeout or a signal.
    fn stopped(&self, state: &str, building: bool) -> Fault {
        let seconds = self.call.began.elapsed().as_secs_f64();
        let (nature, why) = match (self.call.is_over(), building) {
            (false, _) => (Nature::Stopped, format!(": interrupted by a signal; {state}")),
            (true, true) => (
                Nature::Building,
                format!(" after {seconds:.0} s: {state}; the same command waits for it"),
            ),
            (true, false) => (
                Nature::Stopped,
                format!(" after {seconds:.0} s: {state}; the same command continues"),
            ),
        };
        let details = json!({ "state": state, "building": building });
        let fault = Fault { details, ..Fault::new(nature, format!("it is not verified{why}")) };
        self.server.shared.deadlock.advice().iter().fold(fault, |fault, advice| fault.and(advice))
    }
}
