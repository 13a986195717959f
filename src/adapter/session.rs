//! What the adapter knows during one command of a framework. Other files handle the requests.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use parking_lot::Mutex;

use super::attempts::{Attempt, Attempts};
use super::cause::Cause;
use super::channel::{self, Line};
use super::context::Context;
use super::each::chain::Chain;
use super::each::handover::Handover;
use super::each::stored::Stored;
use super::earlier::{self, FirstPart};
use super::member::Member;
use super::once::FinishedCode;
use super::protocol::{Answer, Envelope, Hello, LockLimit, Request};
use super::rehearsal::Rehearsal;
use super::summary::{Summary, Table};
use super::turn::Turn;
use crate::ending::Failure;
use crate::ending::outcome::Outcome;
use crate::job::journal::note_path;
use crate::script::group::{Loss, Sources, Tracker};

/// The migration since the last `begin`.
pub(super) struct Current {
    pub rehearsal: Rehearsal,
    pub position: usize,
    pub recorded_if: Option<String>,
    /// Statements at its start that an earlier release has applied.
    pub first_part: Option<FirstPart>,
    /// Removes what that release has stored of it.
    pub forget_sql: Option<String>,
    pub state: State,
    pub reads: Reads,
    pub limit: Option<LockLimit>,
    /// The number that the next loop over each table has at least.
    pub next_loops: BTreeMap<String, usize>,
    /// Whether a step after one of its loops seems to change the table of that loop.
    pub has_step_after_loop: bool,
    /// Whether the framework runs it although the user has not asked for that.
    pub has_fallen_back: bool,
    /// The warning for the first change after a loop that has ended under the lock.
    pub after_loop: Option<Cause>,
    /// Whether the framework would commit each of its statements by itself.
    pub autocommits: bool,
}

impl Current {
    /// Whether its code has read rows, and could not read them again.
    pub fn must_keep_lock(&self) -> bool {
        self.state == State::Rehearsing
            && self.rehearsal.runs_once
            && self.reads == Reads::InTransaction
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    Rehearsing,
    /// The framework runs it.
    Direct,
    /// It is held or applied.
    Ended,
}

/// Whether a migration's code has queried rows, and still has the transaction of those queries.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reads {
    None,
    InTransaction,
    Released,
}

/// Why a request does not get its usual answer.
pub(super) enum Interruption {
    /// The framework has to repeat the held migrations and the current one.
    Again,
    /// The framework has to run them, and their code must not run again: see [`super::once`].
    Replay(Cause),
    Failed(Failure),
}

impl<E: Into<Failure>> From<E> for Interruption {
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
}

impl From<Loss> for Failure {
    fn from(loss: Loss) -> Self {
        Self::new(Outcome::Blocked, loss.message)
    }
}

pub(super) type Flow<T> = Result<T, Interruption>;

/// One command of a framework.
pub(super) struct Session<'c> {
    pub context: &'c Context<'c>,
    /// Its protocol is 0 before the first request.
    pub hello: Hello,
    pub current: Option<Current>,
    pub held: Vec<Member>,
    /// How many migrations an earlier command has begun as one group, which this one continues.
    pub resumed_members: usize,
    pub sources: Sources,
    /// As the migrations before the current one leave it.
    pub tracker: Tracker,
    /// The loops that still note writes. Their migrations are the first held ones, or the current one.
    pub open: Option<Chain>,
    /// The migrations whose loops end under the lock when the framework repeats them, each with
    /// whether a later step needs every write.
    pub ending_locked: HashMap<String, bool>,
    /// The migrations whose loops this command has undone.
    pub undone: HashSet<String>,
    /// Those among them whose loops then hold the lock from their first row.
    pub locked_loops: HashMap<String, Cause>,
    /// A stop that the database does not have yet, because the framework holds the lock.
    pub unsaved_stop: Option<Stored>,
    pub handover: Handover,
    /// The migrations that the framework has to run itself when it repeats them.
    pub forced: HashMap<String, Cause>,
    /// Those among them whose statements the adapter cannot report.
    pub bypassing: HashSet<String>,
    /// Those among them that hold the lock too briefly for a warning.
    pub brief: HashSet<String>,
    /// The loops and stops that earlier commands have recorded.
    pub stored_loops: Vec<Stored>,
    /// Whether the database is known to have no unfinished attempt.
    pub is_tidy: bool,
    /// The migrations whose code has a loop.
    pub looping: HashSet<String>,
    /// The repeated migrations whose code must not run again.
    pub finished: HashMap<String, FinishedCode>,
    /// Another thread gives it up if the framework is killed.
    pub turn: Arc<Mutex<Option<Turn>>>,
    pub summary: Summary,
    /// What `finish` has made of the summary.
    pub table: Option<Table>,
}

impl<'c> Session<'c> {
    pub fn new(context: &'c Context<'c>) -> Self {
        Self {
            context,
            hello: Hello::default(),
            current: None,
            held: Vec::new(),
            resumed_members: 0,
            sources: Sources::default(),
            tracker: Tracker::default(),
            open: None,
            ending_locked: HashMap::new(),
            undone: HashSet::new(),
            locked_loops: HashMap::new(),
            unsaved_stop: None,
            handover: Handover::default(),
            forced: HashMap::new(),
            bypassing: HashSet::new(),
            brief: HashSet::new(),
            stored_loops: Vec::new(),
            is_tidy: false,
            looping: HashSet::new(),
            finished: HashMap::new(),
            turn: Arc::default(),
            summary: Summary::default(),
            table: None,
        }
    }

    /// Notes that the next command would continue at the current migration, unless an earlier one waits.
    pub fn note_next_migration(&mut self) {
        if let Some(Current { rehearsal, position, recorded_if: Some(query), .. }) = &self.current
            && self.held.is_empty()
        {
            let is_followed = position + 1 < self.hello.migrations.len();
            self.handover.next = Some(Stored::of(&rehearsal.migration, query, is_followed));
        }
    }

    pub fn attempts(&self) -> Attempts<'c> {
        Attempts(self.context)
    }

    pub fn current(&mut self) -> Result<&mut Current, Failure> {
        self.current.as_mut().ok_or_else(not_begun)
    }

    pub fn rehearsing(&mut self) -> Result<&mut Current, Failure> {
        self.current
            .as_mut()
            .filter(|current| current.state == State::Rehearsing)
            .ok_or_else(not_begun)
    }

    /// Has the framework end its transaction, so that dotfill can write.
    pub fn release(&mut self) -> Result<(), Failure> {
        if let Some(current) = self.current.as_mut().filter(|current| current.reads != Reads::None)
        {
            current.reads = Reads::Released;
        }
        self.send(Answer::Release)?;
        let line = channel::receive()?;
        self.summary.unlock();
        match line {
            Line::Request(Request::Released) => Ok(()),
            _ => Err(Failure::refused("the request after the answer `release` must be `released`")),
        }
    }

    /// Rolls back the unfinished attempts that `is_kept` does not name.
    pub fn tidy(&mut self, is_kept: impl Fn(&Attempt) -> bool) -> Result<(), Failure> {
        let attempts = if self.is_tidy { Vec::new() } else { self.attempts().list()? };
        if !attempts.iter().all(&is_kept) {
            self.release()?;
            self.attempts().abandon(&is_kept)?;
        }
        self.is_tidy = !attempts.iter().any(is_kept);
        Ok(())
    }

    pub fn send(&self, answer: Answer) -> Result<(), Failure> {
        let first_held = self.held.first().map(|member| member.position);
        channel::send(&Envelope {
            answer,
            first_held,
            keeps_lock: self.keeps_lock(),
            needs_abandon: self.handover.is_stored || note_path(&self.context.db).exists(),
        })
    }

    /// Whether the next migration begins under the framework's lock, as it would without dotfill.
    fn keeps_lock(&self) -> bool {
        let direct = self.current.iter().filter(|current| current.state == State::Direct);
        let mut exposed =
            direct.flat_map(|current| self.sources.exposed_by(&current.rehearsal.footprint.usage));
        !self.forced.is_empty()
            || self.sources.locked().next().is_some()
            || exposed.next().is_some()
    }
}

pub(super) fn not_begun() -> Failure {
    Failure::refused("no migration is being rehearsed; send `begin` first")
}

pub(super) fn edited(current: &Current) -> Failure {
    Failure::new(Outcome::Blocked, earlier::edited(&current.rehearsal.migration))
}
