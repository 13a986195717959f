//! `adapter`: serves one framework's migrations over standard input and output, as JSON lines.
//!
//! An adapter offers each statement of a migration. [`examine`] holds it or answers it, [`held`]
//! collects dependent migrations, and [`commit`] runs them as one cut-over with their history rows.
//! Whenever that cannot give the framework's own result, [`direct`] leaves the migration to the
//! framework. The page `protocol` of the manual specifies the protocol.

mod attempts;
mod begin;
mod cause;
mod channel;
mod commit;
mod connection;
pub(crate) mod context;
mod direct;
mod each;
mod earlier;
mod examine;
mod file;
mod footprint;
mod group;
mod held;
mod member;
mod once;
mod outside;
mod parameters;
mod protocol;
mod queries;
mod rehearsal;
mod removal;
mod replicated;
mod scratch;
mod session;
pub(crate) mod summary;
mod turn;

use std::os::unix::process::parent_id;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;

use self::cause::Remedy;
use self::channel::Line;
use self::connection::SETTINGS;
use self::context::Context;
pub(crate) use self::each::stored::before_forget;
pub(crate) use self::outside::{group_members, next_step, why_only_framework};
use self::protocol::{Answer, LINE_BYTES_MAX, Offer, Request};
use self::rehearsal::{Kind, Verdict};
use self::session::{Current, Flow, Interruption, Reads, Session, edited, not_begun};
pub(crate) use self::turn::TURN_SUFFIX;
use self::turn::Turn;
use crate::ending::Failure;
use crate::ending::outcome::Outcome;

/// How long the turn of a killed framework may outlast it. After that, the job's lease keeps the next command waiting.
const TURN_AFTER_KILL: Duration = Duration::from_secs(5);

/// Answers requests until `finish`, or until standard input ends.
pub(crate) fn run(context: &Context<'_>) -> Result<Outcome, Failure> {
    let mut session = Session::new(context);
    cancel_with_parent(context, Arc::clone(&session.turn));

    let served = session.serve();
    if let Err(failure) = session.save_for_next_command(false) {
        log::warn!(
            "the next command would not stop before a loss, because this one is not recorded: {}",
            failure.message
        );
    }
    session.turn.lock().take();
    if let Some(table) = &session.table {
        context.host.summarize(table)?;
    }
    if context.is_cancelled() && session.hello.protocol != 0 {
        log::warn!("interrupted; the work so far is kept: repeat the same command to continue");
        // The framework may have ended before its answer.
        return Ok(if served.is_ok() { Outcome::Done } else { Outcome::Stopped });
    }
    served.map(|()| Outcome::Done)
}

/// Stops the work if the framework is killed, so that no migration takes effect after its command has ended.
fn cancel_with_parent(context: &Context<'_>, turn: Arc<Mutex<Option<Turn>>>) {
    let (parent, cancel) = (parent_id(), Arc::clone(&context.cancel));
    // Without this thread the migration still takes effect as a whole or not at all.
    let _ = std::thread::Builder::new().spawn(move || {
        while parent_id() == parent {
            std::thread::sleep(Duration::from_millis(20));
        }
        cancel.store(true, Ordering::Relaxed);
        // A process that the framework has forked may keep standard input open.
        std::thread::sleep(TURN_AFTER_KILL);
        turn.lock().take();
    });
}

impl Session<'_> {
    fn serve(&mut self) -> Result<(), Failure> {
        loop {
            let answer = match channel::receive()? {
                Line::End => return Ok(()),
                Line::Invalid(failure) => Ok(failure.into()),
                Line::TooLong => self.too_long().or_else(|why| self.continue_directly(why)),
                Line::Request(Request::Finish { has_failed }) => {
                    let summary = std::mem::take(&mut self.summary);
                    self.table = summary.finish(self.hello.migrations.len(), has_failed);
                    return Ok(());
                }
                Line::Request(request) => self.answer_without_repeat(request),
            };
            let answer = answer.map_err(|interruption| self.keep_code_from_repeat(interruption));
            match answer {
                Ok(answer) => self.send(answer)?,
                Err(interruption) => {
                    let answer = match interruption {
                        Interruption::Again | Interruption::Replay(_) => self.again(),
                        Interruption::Failed(failure) => {
                            self.handover.is_due |= matches!(
                                failure.outcome,
                                Outcome::Stopped | Outcome::Blocked | Outcome::OverBudget
                            );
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

    fn answer_without_repeat(&mut self, request: Request) -> Flow<Answer> {
        let is_loop = matches!(request, Request::Each(_));
        let answer = self.answer(request);
        if matches!(answer, Err(Interruption::Replay(_))) {
            self.take_back_prefix();
        }
        match answer {
            Err(why) if !is_loop || self.may_loop_plainly() => self.continue_directly(why),
            answer => answer,
        }
    }

    fn continue_directly(&mut self, interruption: Interruption) -> Flow<Answer> {
        let Interruption::Replay(cause) = interruption else { return Err(interruption) };
        self.replay_held(&cause).map(Answer::Direct)
    }

    fn answer(&mut self, request: Request) -> Flow<Answer> {
        let refused = |problem: &str| Ok(Failure::refused(problem).into());
        if let Request::Offer(Offer { sql, .. }) | Request::Watch { sql, .. } = &request
            && sets_wal_mode(sql)
        {
            crate::job::journal::remove_note(&self.context.db)?;
        }
        match request {
            Request::Hello(hello) => Ok(self.greet(hello)?),
            Request::Turn { waits } => Ok(self.take_turn(waits)?),
            _ if self.hello.protocol == 0 => refused("the first request must be `hello`"),
            Request::Remove(removal) => {
                self.current()?.rehearsal.removals.push(removal);
                Ok(Answer::Done { settings: Vec::new() })
            }
            Request::Begin(request) => self.begin(request),
            Request::Offer(offer) => self.offer(offer),
            Request::Commit(request) => self.end(request, false),
            Request::Leave(request) => self.leave(request),
            Request::Abandon => self.abandon(),
            Request::Hold(request) => self.end(request, true),
            Request::Apply if self.current.as_ref().is_some_and(Current::must_keep_lock) => {
                let has_work = self.current()?.rehearsal.has_work();
                self.direct(has_work.then(once::has_read_rows))
            }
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
            Request::Each(request) => {
                self.check_may_write(&request.table)?;
                self.each(request)
            }
            Request::Released | Request::Next(_) | Request::Finish { .. } => {
                refused("dotfill has not asked for this request")
            }
        }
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
        self.check_may_replicate(&offer.sql)?;
        if let Some(cause) = self.forced.get(&name).cloned() {
            return self.direct(Some(cause));
        }

        let has_own_loop = self.open.as_ref().is_some_and(|open| open.has_migration(&name));
        match self.current()?.rehearsal.offer(&offer)? {
            // The code expects to find every row converted.
            Verdict::Answer(Answer::Run { reads_rows: true }) if has_own_loop => self.direct(None),
            Verdict::Answer(answer @ Answer::Run { reads_rows: true }) => {
                // The framework cannot be asked for the lock that it now takes.
                if self.current()?.rehearsal.runs_once {
                    self.tidy(|_| false)?;
                }
                self.current()?.reads = Reads::InTransaction;
                let position = self.current()?.position;
                self.summary.lock(position);
                self.summary.explain_by_default(position, "its code reads rows");
                Ok(answer)
            }
            Verdict::Answer(answer) => Ok(answer),
            Verdict::Direct(cause) => self.direct(Some(cause)),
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
        self.summary.unlock();
        self.end_direct();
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
        self.save_for_next_command(true)?;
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

/// Whether a migration asks for WAL mode with this statement, so that the database keeps it.
fn sets_wal_mode(sql: &str) -> bool {
    let is_pragma =
        sql.trim_start().get(..6).is_some_and(|word| word.eq_ignore_ascii_case("pragma"));
    is_pragma && ["journal_mode", "wal"].iter().all(|word| sql.to_ascii_lowercase().contains(word))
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
