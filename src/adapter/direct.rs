//! Leaves a migration to the framework, and follows the statements that it runs there.
//!
//! Whatever its statements are, the framework runs a migration if the database is not `SQLite`, is
//! in memory or has no tables yet, if the caller has begun a transaction on the driver, under
//! `locking_mode = EXCLUSIVE`, and after a pragma that dotfill does not follow. Python's adapters
//! replace the connection's authorizer to notice code that uses the driver. Only they can interrupt
//! a statement for `max_lock`; Ruby and Node.js check between statements.

use std::path::Path;
use std::time::Duration;

use super::cause::{Cause, Remedy};
use super::each::visits::Loop;
use super::footprint::Footprint;
use super::member::Member;
use super::protocol::{Answer, Fallback, Leave, LockLimit};
use super::queries::observe;
use super::session::{Current, Flow, Interruption, Session, State, not_begun};
use crate::db::quote::ident;
use crate::db::{self, Sql};
use crate::ending::Failure;
use crate::ending::outcome::Outcome;
use crate::job::precondition::Precondition;
use crate::script::group::{Code, Obstacle, Risk, Situation, Source, Sources, Usage};

/// A statement that rewrites or indexes more rows than this per millisecond of `max_lock` is not
/// started, because some drivers cannot interrupt it. It is a bound, not an estimate.
const ROWS_PER_MS_MAX: u64 = 10_000;

/// Statements on tables of at most so many rows need the lock about as long as a switch does.
const BRIEF_ROWS: u64 = 4096;

impl Session<'_> {
    pub(super) fn direct(&mut self, cause: Option<Cause>) -> Flow<Answer> {
        self.fall_back(cause).map(Answer::Direct)
    }

    pub(super) fn leave(&mut self, request: Leave) -> Flow<Answer> {
        let rehearsal = &self.rehearsing()?.rehearsal;
        let cause = rehearsal.refine(request.remedy).because(request.reason);
        let name = rehearsal.migration.clone();
        if !request.bypasses {
            return self.direct(Some(cause));
        }
        self.bypassing.insert(name.clone());
        if request.is_waiting {
            return self.direct(Some(cause));
        }
        if self.find_unrepeatable().is_some() && self.open.is_none() {
            return Err(self.refuse_repeat(&cause).into());
        }
        self.forced.insert(name, cause);
        if self.open.is_some() && !self.held.is_empty() {
            return Err(self.repeat_loop());
        }
        self.settle_held()?;
        Err(Interruption::Again)
    }

    /// Ends the rehearsal. Without a `cause`, the user has asked for that, or nothing changes.
    pub(super) fn fall_back(&mut self, cause: Option<Cause>) -> Flow<Fallback> {
        self.check_no_prefix()?;
        let current = self.current.as_ref().ok_or_else(not_begun)?;
        let (name, footprint) = (current.rehearsal.migration.clone(), &current.rehearsal.footprint);
        if let Some(cause) = &cause {
            self.check_fallback(&name, cause, footprint)?;
            self.forced.insert(name.clone(), cause.clone());
        }
        if !self.held.is_empty() {
            self.settle_held()?;
            self.check_may_lock(&name, "because the framework runs it itself")?;
        }
        self.tidy(|_| false)?;
        self.check_reads_are_current()?;

        self.forced.remove(&name);
        self.current()?.state = State::Direct;
        self.current()?.has_fallen_back = cause.is_some();
        let position = self.current()?.position;
        self.summary.lock(position);
        if let Some(cause) = &cause {
            self.summary.explain(position, &cause.why);
        }
        let guards_rows = self.guards_replicated_rows();
        self.note_unreported()?;
        if let Some(open) = self.open.take() {
            self.end_loop_locked(open, Answer::Revisit)?;
            self.current()?.after_loop.take_if(|_| cause.is_some());
        }

        let limit = cause.as_ref().and_then(|cause| self.lock_limit(&name, cause));
        let limit = limit.or(self.limit_after_loop()?);
        self.current()?.limit.clone_from(&limit);
        self.handover.is_due |= limit.is_some();
        let warning =
            cause.filter(|_| !self.brief.contains(&name)).map(|cause| self.warning(&name, &cause));
        let may_stop = (limit.is_some() || guards_rows || !self.sources.is_empty())
            && !self.bypassing.contains(&name);
        Ok(Fallback { warning, limit, may_stop, replay: None })
    }

    /// Sets the limit for the statements after a loop that has ended under the lock.
    pub(super) fn limit_after_loop(&mut self) -> Flow<Option<LockLimit>> {
        let current = self.current.as_ref().ok_or_else(not_begun)?;
        let cause = current.after_loop.as_ref();
        let limit = cause.and_then(|cause| self.lock_limit(&current.rehearsal.migration, cause));
        let limit = limit.filter(|limit| limit.ms > 0);
        self.current()?.limit.clone_from(&limit);
        self.handover.is_due |= limit.is_some();
        Ok(limit)
    }

    /// Accounts for the statements of a direct migration that the adapter will not report.
    fn note_unreported(&mut self) -> Flow<()> {
        let rehearsal = &mut self.current.as_mut().ok_or_else(not_begun)?.rehearsal;
        if self.bypassing.contains(&rehearsal.migration) {
            rehearsal.footprint.note_unseen(&rehearsal.scratch, &self.sources.tables);
        }
        Ok(())
    }

    pub(super) fn warning(&self, name: &str, cause: &Cause) -> String {
        let cause = self.explain(cause);
        format!("{name} runs on the framework's own connection, under the write lock, {cause}")
    }

    /// Ends the wait of the held migrations, because the current one needs their result. They run
    /// online, unless that would let the application write a table that this or a later one needs.
    pub(super) fn settle_held(&mut self) -> Flow<()> {
        if self.held.is_empty() {
            return Ok(());
        }
        let current = self.current.as_ref().ok_or_else(not_begun)?;
        let name = &current.rehearsal.migration;
        self.check_may_settle(current)?;
        let keeps_code = self.find_unrepeatable().is_some();
        let has_own_loop = self.open.as_ref().is_some_and(|open| open.has_migration(name));
        if has_own_loop && self.find_hindrance_to_repeat().is_some() {
            let cause = Remedy::EachLast
                .because("it needs the result of several loops that are still open");
            return Err(self.start_again(self.held.len(), &cause));
        }
        if has_own_loop || self.open.is_some() && !keeps_code {
            return Err(self.repeat_loop());
        }

        let usage = &current.rehearsal.footprint.usage;
        let ahead = Code::steps(self.hello.migrations.iter().skip(current.position));
        let is_unknown = self.bypassing.contains(name);
        let needed_table = |source: &Source| {
            let is_foreseen = || ahead.iter().any(|code| code.may_need(source));
            (is_unknown || source.is_needed_by(usage) || is_foreseen())
                .then(|| source.table.clone())
        };
        let locked = self.sources.locked().find_map(needed_table).map(|table| (0, table));
        let loops = || self.open.iter().flat_map(|open| &open.loops);
        let looped = loops().find_map(|open| {
            let is_needed = self.held.iter().any(|member| open.is_at_risk_from(member.usage()));
            let sources = self.sources.left_by(open.migration(), open.usage());
            let awaited = sources.first().filter(|_| is_needed).map(|source| source.table.clone());
            Some((0, sources.iter().find_map(needed_table).or(awaited)?))
        });
        let held = self.held.iter().enumerate().find_map(|(at, member)| {
            let sources = self.sources.left_by(&member.name, member.usage());
            Some((at, sources.iter().find_map(needed_table)?))
        });
        let Some((first, table)) = locked.or(looped).or(held) else { return self.apply_earlier() };

        let cause = Remedy::SharedTable.because(format!(
            "several migrations of this command use {table}, and {name} cannot share a cut-over with \
             those before it"
        ));
        let earlier = self.held.iter().map(Member::usage).chain(loops().map(Loop::usage));
        let risks = earlier.map(|earlier| usage.risk_after(earlier));
        let risk = risks.fold(self.sources.risk_of(usage), Risk::max);
        if self.first_group_size() <= first {
            self.apply_all_but(self.held.len() - first)?;
        }
        // Where a loop cannot end under the current migration's lock, `Sources` stops before a loss.
        if self.runs_apart(Obstacle::LongLock, risk) && !self.can_lock_all(&self.held, &cause)
            || self.open.is_some() && !self.can_replay_after_loop()
        {
            return self.apply_earlier();
        }
        Err(self.start_again(self.held.len(), &cause))
    }

    /// Whether the options and the size of its tables let a migration run under the lock, although it
    /// has an online way. Otherwise it takes that way, and [`Sources`] stops before a loss.
    pub(super) fn can_lock(
        &self,
        name: &str,
        cause: &Cause,
        footprint: &Footprint,
        rows_per_ms: u64,
    ) -> bool {
        let limit = self.lock_limit(name, cause);
        !self.stops_early()
            && self.check_fallback(name, cause, footprint).is_ok()
            && limit.is_none_or(|limit| self.fits(footprint, limit.ms.saturating_mul(rows_per_ms)))
    }

    fn stops_early(&self) -> bool {
        self.context.host.options().is_ok_and(|options| options.stops_early())
    }

    /// Whether migrations with this `risk` between them run one by one. A framework's database is
    /// never known to be idle, because the framework has it open.
    pub(super) fn runs_apart(&self, obstacle: Obstacle, risk: Risk) -> bool {
        let is_staged = self.stops_early() && !self.context.sql.prepare;
        obstacle.allows(risk, Situation { is_idle: false, is_staged })
    }

    pub(super) fn is_brief(&self, footprint: &Footprint) -> bool {
        self.fits(footprint, BRIEF_ROWS)
    }

    /// Whether no table of the application that a migration uses has more than `rows` rows.
    fn fits(&self, footprint: &Footprint, rows: u64) -> bool {
        let mut tables = footprint.usage.tables.union(&footprint.rewritten);
        tables.all(|table| {
            !self.sources.tables.contains(table) || self.has_rows(table, rows) == Some(false)
        })
    }

    /// Refuses to apply the held migrations before the `current` one, if the options exclude that.
    fn check_may_settle(&self, current: &Current) -> Result<(), Failure> {
        let name = &current.rehearsal.migration;
        let because = "because it needs the result of the migrations before it";
        let lock = if current.rehearsal.runs_once {
            "runs under the write lock, as all code does that reads rows and is not declared repeatable"
        } else {
            "holds the write lock at least while its code runs"
        };
        self.check_may_run_apart(name, because).map_err(|refusal| {
            refusal.map_message(|text| {
                format!("{text}. {name} then {lock}, and so may earlier migrations of its tables")
            })
        })
    }

    /// As [`Self::check_may_run_apart`], for a migration that the framework has to run.
    pub(super) fn check_may_lock(&self, name: &str, because: &str) -> Result<(), Failure> {
        self.check_may_run_apart(name, because).map_err(|refusal| {
            refusal.map_message(|text| format!("{text}. {name} then runs under the write lock"))
        })
    }

    /// Refuses a migration that takes effect by itself and at once, if the options exclude that.
    pub(super) fn check_may_run_apart(&self, name: &str, because: &str) -> Result<(), Failure> {
        let (option, what) = match () {
            () if self.context.sql.together && self.hello.migrations.len() > 1 => {
                ("together", "take effect together with the other migrations")
            }
            // Applying the held migrations prepares them, and ends the command.
            () if self.context.sql.prepare && self.held.is_empty() => ("prepare", "be prepared"),
            () => return Ok(()),
        };
        Err(blocked(format!(
            "{name} cannot {what}, {because}. It is not applied; to apply it as it is, leave out \
             the option {option}"
        )))
    }

    /// Refuses a fallback that the options exclude, or that would itself lose rows.
    pub(super) fn check_fallback(
        &self,
        name: &str,
        cause: &Cause,
        footprint: &Footprint,
    ) -> Result<(), Failure> {
        self.check_may_lock(name, &self.explain(cause))?;
        if let Some(limit) = self.lock_limit(name, cause).filter(|limit| limit.ms == 0) {
            return Err(blocked(limit.reason));
        }

        // These migrations would keep the children if they ran alone, or at a quieter moment.
        let protects_writes =
            matches!(cause.remedy, Remedy::SharedTable | Remedy::OutdatedRead | Remedy::Restart);
        let mut children = footprint.cascades.intersection(&self.sources.tables);
        match children.find(|child| protects_writes && self.has_rows(child, 0) != Some(false)) {
            None => Ok(()),
            Some(child) => Err(blocked(format!(
                "{name} is not applied: the framework's DROP TABLE would cascade to the rows of \
                 {child}, and the framework has to run it {}",
                self.explain(cause)
            ))),
        }
    }

    pub(super) fn lock_limit(&self, name: &str, cause: &Cause) -> Option<LockLimit> {
        let sql = &self.context.sql;
        let given = sql.max_lock?;
        let limit = if given.is_zero() { Duration::ZERO } else { sql.statement_lock() };
        let reason = format!(
            "{name} is not applied: it needs the write lock for longer than max_lock ({}), {}. A \
             higher max_lock lets it run as it is",
            self.context.max_lock_text,
            self.explain(cause)
        );
        Some(LockLimit { ms: u64::try_from(limit.as_millis()).unwrap_or(u64::MAX), reason })
    }

    /// Whether a table has more than `count` rows. The framework's lock may keep that unknown.
    fn has_rows(&self, table: &str, count: u64) -> Option<bool> {
        let sql = format!("SELECT 1 FROM {} LIMIT 1 OFFSET {count}", ident(table));
        observe(&self.context.db)?.has("count rows", &sql, []).ok()
    }

    fn explain(&self, cause: &Cause) -> String {
        cause.explain(self.hello.each_example.as_deref())
    }

    /// Notes a statement that the framework is about to run, and stops one that would lose writes.
    /// The first is empty, and precedes the held statements.
    pub(super) fn watch(&mut self, sql: &str, in_transaction: bool) -> Flow<Answer> {
        self.check_may_replicate(sql)?;
        let current = self.current.as_mut().filter(|current| current.state == State::Direct);
        let current = current.ok_or_else(not_begun)?;
        current.rehearsal.follow(sql, in_transaction);
        let (name, footprint) = (&current.rehearsal.migration, &mut current.rehearsal.footprint);

        // Without a WAL, the framework's writes may lock readers out.
        if !db::is_in_wal_mode(&self.context.db) {
            let holds = |digest: &Precondition| holds_now(digest, &self.context.db);
            self.sources.stop_watching(|_| true, holds);
        }
        guard_sources(&mut self.sources, &self.context.db, name, &footprint.usage)?;

        for child in std::mem::take(&mut footprint.cascades) {
            log::warn!(
                "{name} drops a table on the framework's connection with foreign keys on, so SQLite \
                 deletes or changes the rows of {child} that refer to it, as it does without dotfill"
            );
        }
        let rewritten = std::mem::take(&mut footprint.rewritten);
        if let Some(LockLimit { ms, reason }) = current.limit.clone()
            && rewritten
                .iter()
                .any(|table| self.has_rows(table, ms.saturating_mul(ROWS_PER_MS_MAX)) == Some(true))
        {
            return Err(blocked(reason).into());
        }
        Ok(Answer::Run { reads_rows: false })
    }

    /// Records the sources of the current migration if the framework has run it.
    pub(super) fn end_direct(&mut self) {
        if let Some(current) = self.current.take_if(|current| current.state == State::Direct) {
            let rehearsal = current.rehearsal;
            if let Some(warning) =
                self.sources.warning(&rehearsal.migration, &rehearsal.footprint.usage)
            {
                log::warn!("{warning}");
            }
            self.sources.add(&rehearsal.migration, &rehearsal.footprint.usage);
            self.tracker = rehearsal.footprint.tracker;
        }
    }
}

/// Precedes a statement on the framework's connection, which `usage` includes.
pub(super) fn guard_sources(
    sources: &mut Sources,
    db: &Path,
    name: &str,
    usage: &Usage,
) -> Result<(), Failure> {
    sources.stop_watching(|table| usage.tables.contains(table), |digest| holds_now(digest, db));
    Ok(sources.check(name, usage)?)
}

fn holds_now(digest: &Precondition, db: &Path) -> bool {
    observe(db).is_some_and(|conn| digest.holds(&conn))
}

pub(super) fn blocked(message: String) -> Failure {
    Failure::new(Outcome::Blocked, message)
}
