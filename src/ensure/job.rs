//! One change, from the first look to its verification: looks, then does what the state needs. Holds no SQL.

use std::time::{Duration, Instant};

use serde_json::json;

use super::report::{How, Item, State};
use super::seen::Seen;
use super::server::Server;
use super::step::Work;
use super::table::Dialect;
use super::verdict::{Cause, Verdict, told_by};
use super::wanted::Wanted;
use super::{Call, Fault, Nature, random};
use crate::job::monitor::IndexProgress;
use crate::migration::OnFailure;

/// How long a missing table is waited for without a timeout.
const TABLE_MAX: Duration = Duration::from_mins(1);
/// The longest pause between two looks of a waiting caller.
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// How long the removal of a failed build may take.
const ROLL_BACK_MAX: Duration = Duration::from_secs(5);
/// How much longer it may take for each further partition, until the call has to end.
const ROLL_BACK_PARTITION: Duration = Duration::from_millis(250);
/// The limit for a constraint that rows violate. Its removal waits for open transactions, and until then it
/// rejects the application's updates of those rows.
const REMOVE_CONSTRAINT_MAX: Duration = Duration::from_mins(1);
/// How long offending rows are searched for, and how many are reported.
const EXAMPLES: (Duration, u32) = (Duration::from_mins(1), 5);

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
    is_verified: bool,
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
            is_verified: false,
            unrecorded: None,
            verdict_losses: 0,
        }
    }

    /// Looks once, for `status`.
    pub fn observe(&mut self) -> Result<(), Fault> {
        let began = Instant::now();
        // `status` shows every verdict, as if it had appeared during the call.
        self.old = Some(String::new());
        self.look(true).map_err(|fault| self.wanted.blame(fault))?;
        // A running retry outranks the verdict.
        self.seen.verdict.take_if(|_| self.seen.in_way.is_some());
        self.rest();
        self.spent = began.elapsed();
        Ok(())
    }

    /// Fails if the server rejects the definition now. Waits for nothing, and changes nothing.
    pub fn try_definition(&mut self) -> Result<(), Fault> {
        if self.call.is_ended() {
            return Ok(());
        }
        let looked = self.server.look(true);
        self.rest();
        match looked {
            Err(fault) if !fault.may_pass() => Err(self.wanted.blame(Fault::refused(fault.text))),
            _ => Ok(()),
        }
    }

    /// Works until the change is verified, or it is certain that it cannot be. Returns whether the first
    /// look has verified it. The connection stays open.
    pub fn run(&mut self) -> Result<bool, Fault> {
        let began = Instant::now();
        let looks = self.verify().map_err(|fault| self.wanted.blame(fault))?;
        self.spent += began.elapsed();
        self.is_verified = true;
        Ok(looks == 1)
    }

    /// SQL conditions that hold while the object stays as it was verified.
    pub fn witness(&self) -> Vec<String> {
        self.server.witness(self.seen.found.as_ref())
    }

    /// Whether the server confirms the witnesses of all jobs.
    pub fn confirm(&self, witnesses: &[String]) -> bool {
        self.server.holds(witnesses).unwrap_or(false)
    }

    /// Closes the connection and releases the build lock.
    pub fn rest(&mut self) {
        self.server.rest();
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
                    return Err(self.stopped(&state, self.seen.in_way.is_some()));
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

    pub fn report(self) -> Item {
        let how = self.is_verified.then_some(match self.waits {
            _ if self.has_built => How::Built,
            Some(_) => How::Attached,
            None => How::Found,
        });
        Item {
            name: self.wanted.reported_name(),
            table: self.wanted.table.shown.clone(),
            state: self.seen.state(),
            how,
            attempts: self.faults.len() + usize::from(self.has_built),
            seconds: self.spent.as_secs_f64(),
            reason: self.seen.reason(),
            definition: self.seen.found.map(|index| index.statement),
            builder: self.seen.in_way,
            progress: self.seen.progress,
            examples: self.seen.verdict.map(|verdict| verdict.examples).unwrap_or_default(),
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
            return Err(self.stopped(&format!("{}{waits}", self.seen), self.seen.in_way.is_some()));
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
            State::Building => self.wait(self.seen.in_way.clone().unwrap_or_default())?,
            State::Missing if self.seen.no_table => self.wait(reason)?,
            _ if self.server.has_lock => self.build()?,
            // The next look shows whether another caller was faster.
            _ if self.server.lock()? => {}
            _ => self.wait("another caller has the build lock".to_owned())?,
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
        verdict.take_if(|one| {
            !one.is_about(&definition, meaning.as_deref()) || !one.counts(old, self.call.retry)
        });
        Ok(())
    }

    /// Pauses, without a connection, because of `why`. Each pause is half as long as the wait so far: the end
    /// of a short build is noticed soon, and hundreds of callers can wait for a long one.
    fn wait(&mut self, why: String) -> Result<(), Fault> {
        let (call, monitor) = (self.call, self.call.monitor);
        let (noun, name) = (self.wanted.noun(), self.wanted.name.as_str());
        let known = self.waits.take_if(|(what, _)| *what == why);
        let waited = known.as_ref().map_or(Duration::ZERO, |(_, since)| since.elapsed());
        let is_late = call.timeout.is_none() && waited >= TABLE_MAX;
        if self.seen.no_table && (call.no_wait || is_late) {
            return Err(Fault::refused(why));
        } else if call.no_wait {
            let state = if self.seen.in_way.is_some() { self.seen.to_string() } else { why };
            let fault = Fault::new(Nature::Building, format!("it is not verified: {state}"));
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
            Nature::Building => Err(self.stopped(&format!("{state}; {fault}"), true)),
            // Ctrl-C may end the build in another way than by our cancellation.
            _ if matches!(call.may_continue(), Ok(false)) => {
                let state = self.roll_back(Work::Tidy, false);
                Err(self.stopped(state, false))
            }
            Nature::Queued => self.wait(fault.text),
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

    /// Finds out why a step has failed with a code that usually means a wrong definition. A function of the
    /// definition may raise such a code for a row, and so does a race with another tool.
    fn judge_rejection(&mut self, fault: Fault) -> Result<(), Fault> {
        self.look(true)?;
        let (is_forbidden, is_name_taken) =
            (fault.is("42501"), fault.is("42P07") || fault.is("42710"));
        if self.seen.problem.is_some() {
            return Ok(());
        } else if !is_forbidden && !is_name_taken && self.server.has_read_rows() {
            return Err(self.fail(Cause::Data, &fault));
        } else if !is_forbidden && !self.rejections.contains(&fault.text) {
            self.rejections.push(fault.text);
            return Ok(());
        }
        let work = self.removal(self.wanted.is_enforced());
        let left = (self.server.count_left(work) > 0).then(|| self.roll_back(work, true));
        let refusal = Fault { nature: Nature::Refused, ..fault };
        Err(left.into_iter().fold(refusal, |refusal, left| refusal.and(&left)))
    }

    /// Rolls the build back, records why it failed, and returns that. The build lock is held throughout, so
    /// that waiting callers find the verdict before they can take the lock.
    fn fail(&mut self, cause: Cause, fault: &Fault) -> Fault {
        // This comes first: an INVALID unique index or a NOT VALID constraint rejects the application's writes.
        let left = self.roll_back(self.removal(cause == Cause::Data), cause == Cause::Data);
        let (call, late) = (self.call, Instant::now() + EXAMPLES.0);
        let mut may_continue = || Ok(Instant::now() < late && !call.is_ended());
        let violation: &[&str] =
            if self.wanted.is_index() { &["23505"] } else { &["23503", "23514"] };
        let examples = violation.iter().any(|code| fault.is(code));
        let examples = examples.then(|| self.server.examples(EXAMPLES, &mut may_continue));
        let examples = examples.and_then(Result::ok).unwrap_or_default();
        let rows: String = examples.iter().map(|(_, text)| format!("; {text}")).collect();
        let mut examples: Vec<_> = examples.into_iter().map(|(example, _)| example).collect();
        if examples.is_empty() {
            examples = told_by(&fault.text);
        }
        let message = match cause {
            Cause::Effort => format!(
                "{} attempts failed, the last one: {fault}; {left}; fix the cause, then repeat the \
                 command",
                self.faults.len()
            ),
            Cause::Data => {
                let remedy =
                    if fault.is("23505") { "leave one row of each" } else { "fix the rows" };
                format!("{fault}{rows}; {left}; {remedy}, then repeat the command with --retry")
            }
        };
        let (round, definition) = (format!("{:016x}", random()), self.wanted.digest());
        let (meaning, sqlstate) = (self.server.meaning(), fault.code.clone());
        let verdict = Verdict {
            round,
            definition,
            meaning,
            cause,
            sqlstate,
            message,
            examples,
            keeps_partitions: call.keep_partitions,
        };
        if let Err(error) = self.server.record(&verdict) {
            if self.should_reconnect(&error) {
                self.unrecorded = Some((cause, fault.clone()));
                return error;
            }
            self.call.monitor.warn(&format!("the verdict could not be recorded: {error}"));
        }
        self.seen.verdict = Some(verdict);
        self.failed()
    }

    /// Whether to connect again after `fault`, in order to record or remove a verdict. A standby can do neither.
    fn should_reconnect(&mut self, fault: &Fault) -> bool {
        self.verdict_losses += 1;
        fault.nature == Nature::Lost
            && !fault.is("25006")
            && !self.call.is_ended()
            && self.verdict_losses < self.call.limits.attempts_max
    }

    /// What a failure removes. Finished partitions stay, unless they would reject writes of the application
    /// indefinitely. After a failure of the rows, even an index that is not unique would: its expression
    /// fails on such a row, or the row is too large for it.
    fn removal(&self, rejects_writes: bool) -> Work {
        if rejects_writes && !self.call.keep_partitions { Work::Remove } else { Work::Tidy }
    }

    /// Removes what a build has left, within a few seconds, and describes the result. `is_permanent`
    /// says that another build would fail too.
    fn roll_back(&mut self, work: Work, is_permanent: bool) -> &'static str {
        if self.server.dialect == Dialect::Cockroach {
            return "the server rolls its job back";
        } else if self.wanted.on_failure == OnFailure::Keep {
            return "on_failure = \"keep\": nothing was removed";
        }
        let is_index = self.wanted.is_index();
        let further = self.server.count_left(work).saturating_sub(1).try_into().unwrap_or(u32::MAX);
        let (call, began) = (self.call, Instant::now());
        let is_patient = !is_index && is_permanent && !call.no_wait;
        let most = if is_patient { REMOVE_CONSTRAINT_MAX } else { ROLL_BACK_MAX };
        let most = most + ROLL_BACK_PARTITION * further;
        let has_time = || began.elapsed() < if call.is_ended() { ROLL_BACK_MAX } else { most };
        // PostgreSQL signals a cancellation twice, and the second signal may hit this statement.
        let is_passing = |fault: &Fault| fault.is_busy() || fault.nature == Nature::Queued;
        loop {
            return match self.server.remove(work, &mut |_| Ok(has_time())) {
                Ok(Some(found)) if work == Work::Tidy && found.partitions.is_some() => {
                    "finished partitions are kept, and the next build continues from there"
                }
                Ok(_) if is_index => "the unfinished index was removed",
                Ok(Some(_)) => "the constraint was not added by dotfill, and is kept",
                Ok(None) => "the unfinished constraint was removed",
                Err(fault) if is_passing(&fault) && has_time() => {
                    std::thread::sleep(Duration::from_millis(100));
                    continue;
                }
                Err(_) if is_index => "an INVALID index is left, which the next call removes",
                Err(_) => {
                    "a NOT VALID constraint is left, which the next call validates or removes"
                }
            };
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
        Fault { details, ..Fault::new(nature, format!("it is not verified{why}")) }
    }

    /// The fault for a permanent failure, ours or another caller's.
    fn failed(&self) -> Fault {
        let (mut details, old) = (json!(self.seen.verdict), self.old.clone().unwrap_or_default());
        let earlier = details["round"] == *old;
        let note = if earlier { " (found by an earlier call; nothing was tried now)" } else { "" };
        let text = format!("{}{note}", details["verdict"].as_str().unwrap_or_default());
        details["earlier"] = json!(earlier);
        if let Some(details) = details.as_object_mut() {
            details.retain(|key, _| key != "meaning" && key != "keeps_partitions");
        }
        Fault { details, ..Fault::new(Nature::Failed, text) }
    }
}
