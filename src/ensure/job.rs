//! One index, from the first look to its proof: looks, and does what its state asks for. Holds no SQL.

use std::time::{Duration, Instant};

use serde_json::json;

use super::seen::Seen;
use super::server::Server;
use super::tree::Work;
use super::verdict::{Cause, Example, Verdict, told_by};
use super::{Call, Fault, How, IndexReport, Nature, State};
use crate::migration::{IndexChange, OnFailure};
use crate::monitor::IndexProgress;

/// How often a caller tries what might go well another time: the first one, one that was cancelled or
/// found no space, and one more.
const ATTEMPTS_MAX: usize = 3;
/// How long a question may fail in a row without a timeout: a server that was restarted recovers
/// first, a standby is promoted.
const ANSWER_MAX: Duration = Duration::from_mins(2);
/// How long a missing table is waited for without a timeout.
const TABLE_MAX: Duration = Duration::from_mins(1);
/// Pauses between two looks of a caller who waits.
const REST: [Duration; 2] = [Duration::from_millis(200), Duration::from_secs(30)];
/// How long the removal of what a build leaves may take.
const TAKE_BACK_MAX: Duration = Duration::from_secs(5);
/// How long duplicate keys are looked for, and how many are told.
const EXAMPLES: (Duration, u32) = (Duration::from_mins(1), 5);

/// The work on one index.
pub(super) struct Job<'a> {
    pub wanted: &'a IndexChange,
    pub call: &'a Call<'a>,
    pub server: Server<'a>,
    pub began: Instant,
    /// What the last look found.
    pub seen: Seen,
    /// The round of the verdict that was there when we came; empty if there was none.
    pub old: Option<String>,
    /// What is waited for, and since when.
    pub waits: Option<(String, Instant)>,
    /// Why attempts have failed.
    pub faults: Vec<Fault>,
    pub has_built: bool,
}

impl Job<'_> {
    /// Looks once, and says what is there.
    pub fn status(mut self) -> Result<IndexReport, Fault> {
        // To one who was there before, every verdict counts.
        self.old = Some(String::new());
        self.look(true)?;
        // If somebody builds again what has failed, that comes first.
        self.seen.verdict.take_if(|_| self.seen.in_way.is_some());
        Ok(self.report(None))
    }

    /// Works until the index is verified, or it is certain that it cannot be.
    pub fn run(mut self) -> Result<IndexReport, Fault> {
        let (call, mut afresh) = (self.call, true);
        loop {
            let state = call.ask(ANSWER_MAX, || {
                let state = self.step(afresh);
                // Whoever has the build lock keeps it between two attempts.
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
                break;
            }
            afresh = is_verified;
        }
        let how = match self.waits {
            _ if self.has_built => How::Built,
            Some(_) => How::Attached,
            None => How::Found,
        };
        Ok(self.report(Some(how)))
    }

    fn report(self, how: Option<How>) -> IndexReport {
        IndexReport {
            index: self.wanted.name.clone(),
            table: self.wanted.table.clone(),
            state: self.seen.state(),
            how,
            attempts: self.faults.len() + usize::from(self.has_built),
            seconds: self.began.elapsed().as_secs_f64(),
            reason: self.seen.reason(),
            definition: self.seen.index.map(|index| index.statement),
            builder: self.seen.in_way,
            progress: self.seen.progress,
            examples: self.seen.verdict.map(|verdict| verdict.examples).unwrap_or_default(),
        }
    }

    /// Looks, and does what is to be done next; returns what was there. Nothing is built or removed
    /// without the build lock.
    fn step(&mut self, afresh: bool) -> Result<State, Fault> {
        if self.call.is_ended() {
            return Err(self.stopped(&self.seen.to_string(), self.seen.in_way.is_some()));
        }
        let has_verdict = self.look(afresh)?;
        let (state, reason) = (self.seen.state(), self.seen.reason().unwrap_or_default());
        match state {
            State::Verified if afresh && has_verdict => {
                if let Err(fault) = self.server.record(None) {
                    self.call.monitor.warn(&format!("an old verdict stays written down: {fault}"));
                }
            }
            State::Verified => {}
            State::Different | State::Refused => {
                let details = json!(self.seen.index);
                return Err(Fault { details, ..Fault::refused(reason) });
            }
            State::Failed => {
                // What could not be taken back at the time slows every write, and may refuse some.
                let is_left = self.seen.index.is_some() && self.seen.in_way.is_none();
                if is_left && matches!(self.server.lock(), Ok(true)) {
                    self.take_back(Work::Remove);
                }
                return Err(self.failed());
            }
            State::Building => self.wait(self.seen.in_way.clone().unwrap_or_default())?,
            State::Missing if self.seen.no_table => self.wait(reason)?,
            _ if self.server.has_lock => self.build()?,
            // Whoever was faster shows in the next look.
            _ if self.server.lock()? => {}
            _ => self.wait("somebody has the build lock".to_owned())?,
        }
        Ok(state)
    }

    /// Sees what is there now. Returns whether a verdict is written down, for whomever it counts.
    fn look(&mut self, afresh: bool) -> Result<bool, Fault> {
        let seen = match self.server.look(afresh) {
            Err(fault) if !fault.may_pass() => {
                Seen { problem: Some(fault.text), ..Seen::default() }
            }
            seen => seen?,
        };
        let partitions = |seen: &Seen| seen.index.as_ref()?.partitions.clone();
        // A build that gets further may fail as often again: partitions may take days.
        if partitions(&seen).is_some_and(|now| partitions(&self.seen) != Some(now)) {
            self.faults.clear();
        }
        self.seen = seen;
        let (verdict, definition) = (&mut self.seen.verdict, self.wanted.digest());
        let round = verdict.as_ref().map(|one| one.round.clone());
        let has_verdict = round.is_some();
        let old = self.old.get_or_insert(round.unwrap_or_default());
        verdict.take_if(|one| !one.counts(&definition, old, self.call.retry));
        Ok(has_verdict)
    }

    /// Waits for `why`: somebody else is at it, or has to create the table first. We have no connection
    /// meanwhile, and the pauses are half as long as we have waited: a build of a minute is seen to have
    /// ended within half a minute, and hundreds who wait for one of hours ask little.
    fn wait(&mut self, why: String) -> Result<(), Fault> {
        let (index, call, monitor) = (&self.wanted.name, self.call, self.call.monitor);
        let known = self.waits.take_if(|(what, _)| *what == why);
        let waited = known.as_ref().map_or(Duration::ZERO, |(_, since)| since.elapsed());
        let is_late = call.timeout.is_none() && waited >= TABLE_MAX;
        if self.seen.no_table && (call.no_wait || is_late) {
            return Err(Fault::refused(why));
        } else if call.no_wait {
            let state = self.seen.to_string();
            let fault = Fault::new(Nature::Building, format!("it is not verified: {state}"));
            return Err(Fault { details: json!({ "state": state }), ..fault });
        }
        match known {
            Some(_) => {}
            None if self.seen.no_table => {
                monitor.warn(&format!("index {index}: {why}; waiting until it is created"));
            }
            None => monitor.note(&format!("index {index}: {why}; waiting for it")),
        }
        monitor.index(&self.seen.progress.clone().unwrap_or_else(|| IndexProgress {
            index: index.clone(),
            phase: "waiting".to_owned(),
            waits: Some(why.clone()),
            ..IndexProgress::default()
        }));
        self.waits = known.or_else(|| Some((why, Instant::now())));
        self.server.rest();
        // Callers who came at once do not ask at once for ever.
        let chance = u32::try_from(random() % 500).unwrap_or_default();
        self.call.pause((waited / 2).clamp(REST[0], REST[1]) * (750 + chance) / 1000);
        Ok(())
    }

    fn build(&mut self) -> Result<(), Fault> {
        if let Some(fault) = self.faults.get(ATTEMPTS_MAX - 1).cloned() {
            return Err(self.fail(Cause::Effort, &fault));
        }
        let call = self.call;
        call.monitor.note(&format!("index {}: building", self.wanted.name));
        let mut state = "it is being built".to_owned();
        let built = self.server.work(Work::Build, &mut |progress| {
            if let Some(progress) = progress {
                call.monitor.index(progress);
                state = progress.to_string();
            }
            call.go_on()
        });
        let Err(fault) = built else {
            self.has_built = true;
            return Ok(());
        };
        match fault.nature {
            Nature::Building => Err(self.stopped(&format!("{state}; {fault}"), true)),
            // Ctrl-C may end the build in another way than by our cancellation.
            _ if matches!(call.go_on(), Ok(false)) => {
                let state = self.take_back(Work::Tidy);
                Err(self.stopped(state, false))
            }
            Nature::Queued => self.wait(fault.text),
            Nature::Data => Err(self.fail(Cause::Data, &fault)),
            // The server had taken the definition: what it refuses now, a row has brought about; unless
            // the table has gone, or something that the definition names.
            Nature::Definition => {
                self.look(true)?;
                let is_refused = self.seen.problem.is_some();
                if is_refused { Ok(()) } else { Err(self.fail(Cause::Data, &fault)) }
            }
            // A standby has tried nothing: it is asked until it is promoted, or the time is over.
            _ if fault.is("25006") => Err(fault),
            _ => {
                self.faults.push(fault.clone());
                Err(fault)
            }
        }
    }

    /// Takes back what was begun, writes down why, and says it. We have the build lock until the end, so
    /// that others who wait find the verdict before they can get it.
    fn fail(&mut self, cause: Cause, fault: &Fault) -> Fault {
        // First: an INVALID unique index refuses what others write.
        let left = self.take_back(if cause == Cause::Data { Work::Remove } else { Work::Tidy });
        let (call, late) = (self.call, Instant::now() + EXAMPLES.0);
        let mut go_on = || Ok(Instant::now() < late && !call.is_ended());
        let (tried, remedy, mut examples) = match cause {
            Cause::Effort => ("3 attempts failed, the last one: ", "mend the cause", vec![]),
            Cause::Data if fault.is("23505") => {
                let examples = self.server.duplicates(EXAMPLES.1, &mut go_on);
                ("", "leave one row of each", examples.unwrap_or_default())
            }
            Cause::Data => ("", "mend the rows", vec![]),
        };
        let rows = |one: &Example| format!("; {} rows have ({})", one.rows, one.key.join(", "));
        let rows: String = examples.iter().map(rows).collect();
        let retry = if cause == Cause::Data { " with --retry" } else { "" };
        if examples.is_empty() {
            examples = told_by(&fault.text);
        }
        let verdict = Verdict {
            round: format!("{:016x}", random()),
            definition: self.wanted.digest(),
            cause,
            sqlstate: fault.code.clone(),
            message: format!(
                "{tried}{fault}{rows}; {left}; {remedy}, then repeat the command{retry}"
            ),
            examples,
        };
        if let Err(fault) = self.server.record(Some(&verdict)) {
            self.call.monitor.warn(&format!("the verdict could not be written down: {fault}"));
        }
        self.seen.verdict = Some(verdict);
        self.failed()
    }

    /// Removes what a build has left, within a few seconds; says what is there then.
    fn take_back(&mut self, work: Work) -> &'static str {
        if self.wanted.on_failure == OnFailure::Keep {
            return "on_failure = \"keep\": what the build has left stays";
        }
        let late = Instant::now() + TAKE_BACK_MAX;
        let has_partitions = self.seen.index.as_ref().is_some_and(|one| one.partitions.is_some());
        loop {
            match self.server.work(work, &mut |_| Ok(Instant::now() < late)) {
                Ok(()) if work == Work::Tidy && has_partitions => {
                    return "partitions that have their index keep it, and the next build goes on";
                }
                Ok(()) => return "what it had begun was removed",
                // PostgreSQL signals a cancellation twice; the second one may meet our question.
                Err(fault) if fault.is_busy() && Instant::now() < late => {
                    std::thread::sleep(Duration::from_millis(100));
                }
                Err(_) => return "an INVALID index is left, which the next call removes",
            }
        }
    }

    /// Our time is over, or a signal has come.
    fn stopped(&self, state: &str, building: bool) -> Fault {
        let seconds = self.call.began.elapsed().as_secs_f64();
        let (nature, why) = match (self.call.is_over(), building) {
            (false, _) => (Nature::Stopped, format!(": interrupted by a signal; {state}")),
            (true, true) => (
                Nature::Building,
                format!(" after {seconds:.0} s: {state}; the same command attaches to it"),
            ),
            (true, false) => (
                Nature::Stopped,
                format!(" after {seconds:.0} s: {state}; the same command goes on"),
            ),
        };
        let details = json!({ "state": state, "building": building });
        Fault { details, ..Fault::new(nature, format!("it is not verified{why}")) }
    }

    /// Somebody has tried, and failed for good.
    fn failed(&self) -> Fault {
        let (mut details, old) = (json!(self.seen.verdict), self.old.clone().unwrap_or_default());
        let earlier = details["round"] == *old;
        let note = if earlier { " (found by an earlier call; nothing was tried now)" } else { "" };
        let text = format!("{}{note}", details["verdict"].as_str().unwrap_or_default());
        details["earlier"] = json!(earlier);
        Fault { details, ..Fault::new(Nature::Failed, text) }
    }
}

/// Another number each time.
fn random() -> u64 {
    std::hash::BuildHasher::hash_one(&std::hash::RandomState::new(), 0_u8)
}
