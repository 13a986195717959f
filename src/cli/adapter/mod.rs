//! `adapter`: serves one framework's migrations over standard input and output, as JSON lines.
//!
//! An adapter offers each statement of a migration. [`rehearsal`] holds it or answers it, [`held`]
//! collects dependent migrations, and [`commit`] runs them as one cut-over with their history rows.
//! Whenever that cannot give the framework's own result, [`direct`] leaves the migration to the
//! framework. The page `protocol` of the manual specifies the protocol.

mod attempts;
mod begin;
mod cause;
mod channel;
mod commit;
mod connection;
mod direct;
mod each;
mod file;
mod footprint;
mod foresight;
mod group;
mod held;
mod member;
mod outside;
mod parameters;
mod protocol;
mod queries;
mod rehearsal;
mod scratch;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::os::unix::process::parent_id;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use self::attempts::{Attempt, Attempts};
use self::cause::{Cause, Remedy};
use self::channel::Line;
use self::connection::SETTINGS;
pub(super) use self::each::before_forget;
use self::member::Member;
pub(super) use self::outside::{group_members, why_only_framework};
use self::protocol::{Answer, Envelope, Hello, LINE_BYTES_MAX, LockLimit, Offer, Request};
use self::rehearsal::{Kind, Rehearsal, Verdict};
use super::outcome::Outcome;
use super::{Context, Failure};
use crate::cli::earlier::adapters::{self as earlier, FirstPart};
use crate::script::group::{Loss, Sources, Tracker};

/// Answers requests until standard input ends.
pub(super) fn run(context: &Context) -> Result<Outcome, Failure> {
    let flags = context.flags();
    // These arguments of `run` make no sense for a framework's migration.
    let foreign = [
        ("a file", !flags.migration.is_empty()),
        ("--dry-run", flags.dry_run),
        ("--follow", flags.follow),
        ("--baseline", flags.baseline.is_some()),
        ("--record", flags.record.is_some()),
        ("--deltas", flags.deltas.is_some()),
        ("--derive", flags.derive),
        ("--tool", flags.tool.is_some()),
        ("--shrink", flags.shrink),
        ("--pack", flags.pack),
    ];
    if let Some((what, _)) = foreign.into_iter().find(|(_, is_given)| *is_given) {
        return Err(Failure::refused(format!(
            "`dotfill adapter` does not take {what}; leave it out"
        )));
    }
    cancel_with_parent(context);

    let mut session = Session::new(context);
    let served = session.serve();
    if let Err(failure) = session.save_stop(None) {
        log::warn!(
            "the stop is not recorded, so the next command would not stop: {}",
            failure.message
        );
    }
    if context.is_cancelled() {
        log::warn!("interrupted; the work so far is kept: repeat the same command to continue");
        // The framework may have ended before its answer.
        return Ok(if served.is_ok() { Outcome::Done } else { Outcome::Stopped });
    }
    served.map(|()| Outcome::Done)
}

/// Stops the work if the framework is killed, so that no migration takes effect after its command has ended.
fn cancel_with_parent(context: &Context) {
    let (parent, cancel) = (parent_id(), Arc::clone(&context.cancel));
    // Without this thread the migration still takes effect as a whole or not at all.
    let _ = std::thread::Builder::new().spawn(move || {
        while parent_id() == parent {
            std::thread::sleep(Duration::from_millis(20));
        }
        cancel.store(true, Ordering::Relaxed);
    });
}

/// The migration since the last `begin`.
struct Current {
    rehearsal: Rehearsal,
    position: usize,
    /// Statements at its start that an earlier release has applied.
    first_part: Option<FirstPart>,
    /// Removes what that release has stored of it.
    forget_sql: Option<String>,
    state: State,
    reads: Reads,
    limit: Option<LockLimit>,
    /// The number that the next loop over each table has at least.
    next_loops: BTreeMap<String, usize>,
    /// Whether a step after one of its loops seems to change the table of that loop.
    has_step_after_loop: bool,
    /// Whether a later step of the command seems to change a table that its last loop reads.
    is_loop_followed: bool,
    /// The warning for the first change after a loop that has ended under the lock.
    after_loop: Option<Cause>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Rehearsing,
    /// The framework runs it.
    Direct,
    /// It is held or applied.
    Ended,
}

/// Whether a migration's code has queried rows, and still has the transaction of those queries.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reads {
    None,
    InTransaction,
    Released,
}

/// Why a request does not get its usual answer.
enum Interruption {
    /// The framework has to repeat the held migrations and the current one.
    Again,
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

type Flow<T> = Result<T, Interruption>;

/// One command of a framework.
struct Session<'c> {
    context: &'c Context,
    /// Its protocol is 0 before the first request.
    hello: Hello,
    current: Option<Current>,
    held: Vec<Member>,
    /// How many migrations an earlier command has begun as one group, which this one continues.
    resumed_members: usize,
    sources: Sources,
    /// As the migrations before the current one leave it.
    tracker: Tracker,
    /// The loop that still notes writes. Its migration is the first held one, or else the current one.
    open: Option<each::Loop>,
    /// The migrations whose loops end under the lock when the framework repeats them, each with the
    /// tables to empty if its loop may begin again.
    ending_locked: HashMap<String, Option<Vec<String>>>,
    /// A stop that the database does not have yet, because the framework holds the lock.
    unsaved_stop: Option<each::Stored>,
    /// The migrations that the framework has to run itself when it repeats them.
    forced: HashMap<String, Cause>,
    /// Those among them whose statements the adapter cannot report.
    bypassing: HashSet<String>,
    /// Those among them that hold the lock too briefly for a warning.
    brief: HashSet<String>,
    /// The loops and stops that earlier commands have recorded.
    stored_loops: Vec<each::Stored>,
    /// Whether the database is known to have no unfinished attempt.
    is_tidy: bool,
}

impl<'c> Session<'c> {
    fn new(context: &'c Context) -> Self {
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
            unsaved_stop: None,
            forced: HashMap::new(),
            bypassing: HashSet::new(),
            brief: HashSet::new(),
            stored_loops: Vec::new(),
            is_tidy: false,
        }
    }

    fn serve(&mut self) -> Result<(), Failure> {
        loop {
            let answer = match channel::receive()? {
                Line::End => return Ok(()),
                Line::Invalid(failure) => Ok(failure.into()),
                Line::TooLong => self.too_long(),
                Line::Request(request) => self.answer(request),
            };
            match answer {
                Ok(answer) => self.send(answer)?,
                Err(interruption) => {
                    let answer = match interruption {
                        Interruption::Again => self.again(),
                        Interruption::Failed(failure) => {
                            let message = self.keep_stop().unwrap_or(failure.message);
                            Failure { message, ..failure }.into()
                        }
                    };
                    self.send(answer)?;
                    self.open = None;
                    self.current = None;
                    self.held.clear();
                }
            }
        }
    }

    fn send(&self, answer: Answer) -> Result<(), Failure> {
        if self.hello.protocol < 2 {
            return channel::send(&answer);
        }
        let first_held = self.held.first().map(|member| member.position);
        channel::send(&Envelope { answer, first_held, keeps_lock: self.keeps_lock() })
    }

    fn answer(&mut self, request: Request) -> Flow<Answer> {
        let refused = |problem: &str| Ok(Failure::refused(problem).into());
        match request {
            Request::Hello(hello) => Ok(self.greet(hello)?),
            _ if self.hello.protocol == 0 => refused("the first request must be `hello`"),
            Request::Begin(request) => self.begin(request),
            Request::Offer(offer) => self.offer(offer),
            Request::Commit(request) => self.end(request, false),
            Request::Leave(request) => self.leave(request),
            Request::Abandon => self.abandon(),
            _ if self.hello.protocol == 1 => refused("this request needs protocol 2"),
            Request::Hold(request) => self.end(request, true),
            Request::Apply => {
                self.settle_held()?;
                self.apply_earlier()?;
                self.check_reads_are_current()?;
                Ok(Answer::Done { settings: Vec::new() })
            }
            Request::Watch { sql, in_transaction } => {
                let answer = self.watch(&sql, in_transaction)?;
                self.warn_of_changes_after_loop()?;
                Ok(answer)
            }
            Request::Each(request) => self.each(&request),
            Request::Released | Request::Next(_) => {
                refused("dotfill has not asked for this request")
            }
        }
    }

    fn attempts(&self) -> Attempts<'c> {
        Attempts(self.context)
    }

    fn current(&mut self) -> Result<&mut Current, Failure> {
        self.current.as_mut().ok_or_else(not_begun)
    }

    fn rehearsing(&mut self) -> Result<&mut Current, Failure> {
        self.current
            .as_mut()
            .filter(|current| current.state == State::Rehearsing)
            .ok_or_else(not_begun)
    }

    /// Has the framework end its transaction, so that dotfill can write. Protocol 1 does so unasked.
    fn release(&mut self) -> Result<(), Failure> {
        if let Some(current) = self.current.as_mut().filter(|current| current.reads != Reads::None)
        {
            current.reads = Reads::Released;
        }
        if self.hello.protocol < 2 {
            return Ok(());
        }
        self.send(Answer::Release)?;
        match channel::receive()? {
            Line::Request(Request::Released) => Ok(()),
            _ => Err(Failure::refused("the request after the answer `release` must be `released`")),
        }
    }

    /// Rolls back the unfinished attempts that `is_kept` does not name.
    fn tidy(&mut self, is_kept: impl Fn(&Attempt) -> bool) -> Result<(), Failure> {
        let attempts = if self.is_tidy { Vec::new() } else { self.attempts().list()? };
        if !attempts.iter().all(&is_kept) {
            self.release()?;
            self.attempts().abandon(&is_kept)?;
        }
        self.is_tidy = !attempts.iter().any(is_kept);
        Ok(())
    }

    /// Says where the framework starts again, and undoes the pragmas of the held migrations.
    fn again(&mut self) -> Answer {
        let current = self.current.as_ref().expect("only a migration that has begun is repeated");
        let Some(first) = self.held.first() else {
            return Answer::Again { position: current.position, settings: Vec::new() };
        };
        self.tracker = first.first_tracker.clone();
        let settings = SETTINGS.into_iter().filter_map(|name| {
            let was_on = first.first_settings.contains(name);
            (was_on != current.rehearsal.first_settings.contains(name))
                .then(|| format!("PRAGMA {name} = {}", u8::from(was_on)))
        });
        Answer::Again { position: first.position, settings: settings.collect() }
    }

    fn offer(&mut self, mut offer: Offer) -> Flow<Answer> {
        let current = self.rehearsing()?;
        if current.first_part.is_some() {
            offer.needs_result = false;
            return Ok(skip_applied(current, &offer)?);
        }
        let name = current.rehearsal.migration.clone();
        if let Some(cause) = self.forced.get(&name).cloned() {
            return self.direct(Some(cause));
        }

        let has_own_loop = self.open.is_some() && self.held.is_empty();
        match self.current()?.rehearsal.offer(&offer)? {
            // The code expects to find every row converted.
            Verdict::Answer(Answer::Run { reads_rows: true }) if has_own_loop => self.direct(None),
            Verdict::Answer(answer @ Answer::Run { reads_rows: true }) => {
                // Protocol 1 cannot be asked for the lock that it now takes.
                if self.hello.protocol == 1 {
                    self.tidy(|_| false)?;
                }
                self.current()?.reads = Reads::InTransaction;
                Ok(answer)
            }
            Verdict::Answer(answer) => Ok(answer),
            Verdict::Direct(cause) => {
                if self.hello.protocol == 1 {
                    self.current()?.rehearsal.follow(&offer.sql, offer.in_transaction);
                }
                self.direct(Some(cause))
            }
            Verdict::NeedsEarlier => {
                assert!(!self.held.is_empty(), "only held migrations can be missing");
                let rehearsal = &mut self.current()?.rehearsal;
                rehearsal.footprint.note(&mut rehearsal.scratch, &offer.sql);
                self.settle_held()?;
                self.check_reads_are_current()?;
                self.offer(offer)
            }
        }
    }

    fn too_long(&mut self) -> Flow<Answer> {
        if self.rehearsing().is_ok_and(|current| current.first_part.is_none()) {
            let why = format!("a statement exceeds {LINE_BYTES_MAX} bytes");
            return self.direct(Some(Remedy::Separate.because(why)));
        }
        Ok(Failure::refused(format!("a request has at most {LINE_BYTES_MAX} bytes")).into())
    }

    /// Ends a command. Migrations are only held here if the code of a later one has failed.
    fn abandon(&mut self) -> Flow<Answer> {
        self.end_direct()?;
        self.current = None;
        // A loop's migration is only recorded together with those that depend on it.
        let has_loop = self.open.take().is_some();
        if !self.held.is_empty() && !has_loop && self.keeps_earlier_after_failure() {
            self.apply_groups(0, false)?;
        }
        if let Some(first) = self.held.first() {
            log::warn!("{} and the migrations after it are not applied", first.name);
        }

        self.is_tidy = false;
        self.tidy(|_| false)?;
        self.release()?;
        for migration in earlier::tidy(&self.context.db)? {
            log::warn!(
                "an earlier release has applied the first part of {migration}; apply that migration to finish it"
            );
        }
        self.tidy_loops()?;
        self.warn_of_loops();
        Ok(Answer::Done { settings: Vec::new() })
    }
}

/// Answers a statement of the part that an earlier release has applied.
fn skip_applied(current: &mut Current, offer: &Offer) -> Result<Answer, Failure> {
    let count_before = current.rehearsal.held.len();
    let verdict = current.rehearsal.offer(offer)?;
    let part = current.first_part.as_mut().ok_or_else(not_begun)?;
    let kind = current.rehearsal.held.get(count_before).map(|held| (held.kind, held.sql.as_str()));
    match (verdict, kind) {
        (Verdict::Answer(Answer::Held), Some((Kind::Write, inlined))) => part.add(inlined),
        (Verdict::Answer(Answer::Held), _) => part.add(&offer.sql),
        (Verdict::Answer(answer), _) if !matches!(answer, Answer::Run { reads_rows: true }) => {
            return Ok(answer);
        }
        _ => return Err(edited(current)),
    }

    let is_setting = matches!(kind, Some((Kind::Setting(..), _)));
    match part.is_passed() {
        Some(true) => {
            current.first_part = None;
            current.rehearsal.discard_held()?;
        }
        Some(false) => return Err(edited(current)),
        None => {}
    }
    Ok(if is_setting { Answer::Held } else { Answer::Skipped })
}

fn not_begun() -> Failure {
    Failure::refused("no migration is being rehearsed; send `begin` first")
}

fn edited(current: &Current) -> Failure {
    Failure::new(Outcome::Blocked, earlier::edited(&current.rehearsal.migration))
}
