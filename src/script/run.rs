//! Runs the statements of a file in order, verifies each before the next begins, and records the result.
//!
//! Terms in this file:
//!
//! - A *step* is one statement of the file, with what its analysis has found out.
//! - The *ledger* is the state that the database stores for the file.
//! - A *purge* is a file that deletes rows, and perhaps archives them first.
//! - In an *exact* purge, a row that the application writes is deleted if it matches the condition, as in plain SQL.
//!   Any other purge spares such a row.
//! - A row is *left alone* if a statement does not change it because the application has written it. Such rows are
//!   listed for the user.
//! - A *write log* is the triggers and tables that record the application's writes to one table. Such a table is
//!   *tracked*.
//! - The *switch* is the one transaction in which the file takes effect.
//! - A *group* is several migration files, its *members*, that run as one file.
//! - *Maintenance* statements only look after the database or check it, as `VACUUM` and `ANALYZE` do.
//! - A statement's *counters* are its row in `_dotfill_changes`: how many rows it has visited and written, and its
//!   checkpoint.

use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use rusqlite::Connection;

use super::application::{guard_late_values, watch_late_blobs};
use super::check::{Checked, check, continued, starts_afresh};
use super::in_place::{batches, follow, rebuild, stale};
use super::in_place::{own_fill, plain, postponed, purge, virtual_rows};
use super::plan::cheaper::{Choice, Chooser};
use super::rollback::relatives::Relatives;
use super::rollback::{reserved, rowids};
use super::runner::Runner;
use super::way::{self, Decision, Fallback, Occasion, Pending, Way};
use super::{cutover, end, repeating};
use crate::analyse::rehearse::{How, Step, copy_schema, rehearse, statements};
use crate::db::application::Definition;
use crate::db::{self, DbError, Sql};
use crate::job::error::{Result, RunError};
use crate::job::options::RunOptions;
use crate::job::report::RowsMatching;
use crate::job::report::RunReport;
use crate::job::report::{ScriptReport, StatementReport};
use crate::job::sharing::{self, Need};
use crate::job::state::lease::Holder;
use crate::job::state::proof::Proof;
use crate::job::state::{self, ChangeRow, MigrationRow, Phase};
use crate::job::{Job, btree};
use crate::migration::Migration;
use crate::migration::script::Action;
use crate::runner::conflicts::checks::check_intact;
use crate::runner::conflicts::needs::{self, check_is_free};
use crate::runner::conflicts::rules::RowStates;
use crate::runner::conflicts::virtual_tables;
use crate::runner::conflicts::write_log::{self, Role};
use crate::runner::derived::mark_stale_rows;
use crate::runner::log::orphans;
use crate::runner::log::schema_undo::Inverse;
use crate::runner::log::sets::describe_deleted_sets;
use crate::runner::replicated;
use crate::statement::history::members;
use crate::statement::ledger::Ledger;
use crate::statement::ledger::Stage;
use crate::statement::ledger::way::Cause;

impl Runner<'_, '_> {
    /// Runs the statements that are left, and records that the file is verified.
    fn run_statements(&mut self, checked: Option<Decision>) -> Result<()> {
        super::runner::aside::discard(self)?;
        if own_fill::is_outdated(&self.ledger, self.job.migration) {
            return self.start_again();
        }
        let (migration, ledger) = (self.job.migration, &self.ledger);
        let mut scratch = copy_schema(self.job.conn(), &ledger.equipment(self.job.options))?;
        postponed::rehearse(self, &scratch)?;
        let mut steps = rehearse(&mut scratch, migration, ledger.start(), self.job.options)?;
        let expected = Definition::all(&scratch)?;
        self.job.guard_matching(&expected);
        check_intact(self.job.conn(), migration, ledger)?;
        let is_way_back = crate::reversible::is_way_back(&migration.text);
        if !ledger.holds_tables() {
            check_is_free(self.job.conn(), self.job.id(), (ledger, &steps), &|_| is_way_back)?;
        }
        if cutover::earlier::keep_way_back(self, &steps)? {
            return self.run_statements(None);
        }
        let (conn, ledger, options) = (self.job.conn(), &self.ledger, self.job.options);
        let pending = Pending { conn, schema: None, migration, ledger, steps: &steps, options };
        // Start the own fill again if it cannot continue. That is so if the application has added a view or a trigger
        // that rules it out, or if the run has `--follow`, which needs plain batches.
        if ledger.has_reserved_columns() && (ledger.settings.follows || !pending.is_own_fill()) {
            return self.start_again();
        }
        let decision = pending.decide(Occasion::Run(checked))?;
        let is_exact_purge = pending.purges_exactly(&decision);
        let must_match_nothing = !is_exact_purge && pending.must_match_nothing(&decision);
        if matches!(decision, Decision::InPlace { .. }) {
            virtual_rows::mark(conn, ledger, &mut steps, options)?;
        } else if !ledger.owed.postponed.is_empty() {
            postponed::build_due(self, &[])?;
            return self.run_statements(None);
        }
        if ledger.settings.keeps_undo {
            for warning in describe_deleted_sets(conn, &steps)? {
                self.job.monitor.warn(&warning);
            }
        }
        // Once all batches of a purge are done, keep `is_exact_purge` as it is. Clearing it would make an exact purge
        // list the rows that the application has written as left alone.
        if steps.iter().any(|step| step.batched().is_some()) {
            self.ledger.is_exact_purge = is_exact_purge;
        }
        if must_match_nothing {
            // The file may stay in place only while it matches no row. So skip its statements, and then decide again:
            // if a row matches by now, that decision chooses another way for the file.
            self.note_way(&steps, &decision);
            super::in_place::no_match::skip_statements(self, &steps)?;
            return self.run_statements(None);
        }
        let decision = self.prefer_fewer_writes(&steps, decision)?;
        if self.make_way(&steps, &decision)? {
            return self.run_statements(Some(decision));
        }
        self.ledger.note_footprint(&steps);
        self.note_way(&steps, &decision);
        self.note_related_rows(&steps, &decision)?;
        if steps.is_empty() || self.ledger.cutover().is_some_and(cutover::State::is_open) {
            cutover::tidy(self)?;
        } else {
            // An earlier release's switch may have kept a table's former rows for a rollback. Preserve those first,
            // because the undo records of these statements must come after them.
            cutover::earlier::preserve_former_rows(self)?;
            cutover::discard(self)?;
        }
        btree::finish_drops(self.job)?;
        super::in_place::crsql::resume(self, &steps)?;
        replicated::record_index_builds(self, &steps)?;
        guard_late_values(self.job, (&steps, &expected), &decision)?;
        watch_late_blobs(self, &steps, decision, |runner, way| runner.carry_out(&steps, way))?;
        way::finish_cheaper_copy(self)?;
        crate::job::earlier::rebuilds::discard(self.job)?;
        btree::abandon(self.job)?;
        mark_stale_rows(self)?;
        self.record_proof()
    }

    /// Drops the new columns of an own fill that cannot continue, which still have their temporary names. Then runs the
    /// file's statements as if they had not begun.
    fn start_again(&mut self) -> Result<()> {
        let (conn, id) = (self.job.conn(), self.job.id());
        let needs = reserved::list_needs(conn, &self.ledger)?;
        sharing::refuse_first(conn, id, &needs::find_conflicts(conn, id, &needs)?)?;
        repeating::make_way(self.job, &needs)?;
        reserved::discard(self)?;
        self.run_statements(None)
    }

    /// Replaces a `decision` to run in place with a cut-over, if that writes far fewer bytes to disk and is allowed.
    fn prefer_fewer_writes(&mut self, steps: &[Step], decision: Decision) -> Result<Decision> {
        let pending = &Pending {
            conn: self.job.conn(),
            schema: None,
            migration: self.job.migration,
            ledger: &self.ledger,
            steps,
            options: self.job.options,
        };
        let chooser = Chooser {
            pending,
            db: &self.job.db,
            earlier: &[],
            remaining: self.remaining(),
            is_preview: false,
        };
        match chooser.choose(&decision)? {
            Some(Choice::Copy(copy)) => {
                self.ledger.way = Some(copy.recorded());
                return Ok(copy);
            }
            Some(Choice::Prevented(warning)) => {
                let (file, line) = self.job.migration.locate(warning.line);
                self.job.monitor.warn(&format!("{}:{line}: {warning}", file.path.display()));
            }
            None => {}
        }
        if matches!(self.ledger.choice(), Some((Way::CutOver, Cause::Writes)))
            && self.ledger.done.is_empty()
        {
            // `choose` also proposes no cut-over if a signal has interrupted its estimate. In that case this call ends
            // the run, before the copies of an earlier run are discarded below.
            self.job.wait_while_paused()?;
            if decision.way() != Way::CutOver {
                cutover::discard(self)?;
            }
            self.transact(|conn, ledger| {
                if decision.way() != Way::InPlace {
                    ledger.stop_tracking(conn)?;
                }
                ledger.way = Some(decision.recorded());
                Ok(())
            })?;
        }
        Ok(decision)
    }

    /// Ends or waits for the repeating purges of other files that conflict with the tables that `steps` use or replace
    /// ([`repeating::make_way`]). Returns whether the schema may have changed.
    fn make_way(&mut self, steps: &[Step], decision: &Decision) -> Result<bool> {
        let mut needs = needs::of_steps(steps);
        let replaced = decision.survey().into_iter().flat_map(cutover::Survey::replaced_tables);
        needs.extend(replaced.map(|table| (Need::Replace, table.into())));
        repeating::make_way(self.job, &needs)
    }

    /// Before `steps` take effect, the ledger records:
    ///
    /// - the derived columns of other migrations on the tables that the switch replaces;
    /// - the parent rows of foreign keys that are already missing.
    fn note_related_rows(&mut self, steps: &[Step], decision: &Decision) -> Result<()> {
        let is_in_place =
            matches!(decision, Decision::InPlace { .. } | Decision::Maintenance { .. });
        if !is_in_place {
            let conn = self.job.conn();
            let carried = decision
                .survey()
                .map(|survey| survey.carried_columns(conn, self.job.migration, steps));
            self.ledger.owed.carried = carried.transpose()?.unwrap_or_default();
        }
        let keeps_nothing = !is_in_place && self.ledger.closes_in_one_step();
        if !keeps_nothing && crate::locked::can_roll_back_after(&self.ledger, steps) {
            orphans::note_missing_parents(self, steps, is_in_place)?;
        }
        Ok(())
    }

    /// Stores the way of `steps` in the ledger. If the ledger already has that way, it keeps its earlier reason.
    fn note_way(&mut self, steps: &[Step], decision: &Decision) {
        // If only maintenance statements are left, their way says nothing about the way that the file has taken.
        let is_only_rest =
            !self.ledger.done.is_empty() && steps.iter().all(|step| step.upkeep().is_some());
        // The locked way may still be refused. So if the ledger records a requested cut-over, the locked way replaces
        // that record only when its transaction commits.
        let keeps_request = self.ledger.awaits_requested_cut_over()
            && matches!(decision, Decision::Locked { .. } | Decision::Unplanned { .. });
        if !steps.is_empty() && !is_only_rest && !keeps_request {
            let same = self.ledger.way.take().filter(|recorded| recorded.way == decision.way());
            self.ledger.way = same.or(Some(decision.recorded()));
        }
    }

    fn carry_out(&mut self, steps: &[Step], decision: Decision) -> Result<()> {
        match decision {
            Decision::InPlace { .. } | Decision::Maintenance { .. } => self.run_in_place(steps),
            Decision::CutOver { survey, fallback: Fallback::Batches { bytes }, .. } => {
                let has_switched = way::try_cut_over(self, steps, &survey, bytes)?;
                if has_switched { Ok(()) } else { self.run_in_place(steps) }
            }
            Decision::CutOver { survey, fallback: Fallback::Locked, .. }
            | Decision::LongSwitch { survey, .. } => way::cut_over_or_lock(self, steps, *survey),
            Decision::Locked { reason } => way::run_locked(self, steps, &reason, None),
            Decision::Unplanned { reason } => {
                let warning = format!(
                    "{}, so the file needs the write lock. If the schema needs an extension, pass \
                     --load-extension PATH; otherwise please report this with the file and the schema",
                    reason.text
                );
                way::run_locked(self, steps, &reason, Some(&warning))
            }
        }
    }

    fn run_in_place(&mut self, steps: &[Step]) -> Result<()> {
        replicated::claim(self.job, steps)?;
        let steps = super::in_place::no_match::skip_statements(self, steps)?;
        let (conn, migration, options) = (self.job.conn(), self.job.migration, self.job.options);
        let pending =
            Pending { conn, schema: None, migration, ledger: &self.ledger, steps, options };
        if pending.runs_as_own_fill()? {
            return own_fill::run(self, steps);
        }
        purge::warn_of_untied(self, steps);
        self.track_and_count(steps)?;
        let mut rest = steps;
        while let Some(step) = rest.first() {
            postponed::build_due(self, rest)?;
            own_fill::earlier::switch_before(self, rest)?;
            self.record_members()?;
            self.route(replicated::written(self.job.conn(), step)?.is_some())?;
            self.guard_virtual_tables(rest)?;
            self.ignore_unused_columns(rest, false)?;
            let mut next = rest[..plain::neighbours(rest)].iter().filter_map(Step::ddl);
            if next.any(|ddl| ddl.removes_from().is_some()) {
                stale::list(self)?;
            }
            let taken = match &step.how {
                _ if replicated::begins_unit(self.job.conn(), step)? => {
                    super::in_place::crsql::run(self, rest)
                }
                _ if let Some(part) = &step.rebuild => rebuild::run(self, rest, part),
                _ if postponed::postpone(self, rest)? => Ok(1),
                _ if let Some(count) = own_fill::one_pass::run(self, rest, None)? => Ok(count),
                _ if let Some(count) = purge::run(self, rest)? => Ok(count),
                How::Batched { batched, create } => {
                    batches::run(self, rest, batched, create.as_deref(), None).map(|()| 1)
                }
                _ if step.walks_virtual_table => virtual_rows::run(self, step).map(|()| 1),
                How::Plain { .. } => plain::run_neighbours(self, rest),
                How::Afterwards => super::locked::afterwards::run(self, &rest[..1]).map(|()| 1),
            }?;
            self.job.monitor.deleting(None);
            rest = &rest[taken..];
        }
        postponed::build_due(self, &[])?;
        own_fill::earlier::switch_before(self, &[])?;
        stale::list(self)?;
        stale::warn(self)
    }

    /// In a group that runs in place, records the members whose statements are done.
    fn record_members(&mut self) -> Result<()> {
        let (group, done) = (self.job.migration, self.ledger.done.len());
        if done > 0 && !group.recorded_members().is_empty() {
            self.transact(|conn, _| Ok(members::record_done(conn, group, done)?))?;
        }
        Ok(())
    }

    /// Stores a hash of the rows of each virtual table that the next statements of `steps` copy and later ones remove.
    /// Such a table cannot have triggers, so only the hash can show that the application has written it in between.
    fn guard_virtual_tables(&mut self, steps: &[Step]) -> Result<()> {
        let next = &steps[..plain::neighbours(steps).max(1)];
        let digests = virtual_tables::missing_digests(
            self.job.conn(),
            &self.ledger,
            (next, &steps[next.len()..]),
        )?;
        if !digests.is_empty() {
            self.transact(|_, ledger| {
                ledger.virtual_digests.extend(digests);
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Creates the write logs that `steps` need, and a row of counters for each statement that runs in batches.
    fn track_and_count(&mut self, steps: &[Step]) -> Result<()> {
        let (id, conn) = (self.job.id(), self.job.conn());
        let begun = self.ledger.done.len() + self.ledger.running().len();
        // If a table is already being rebuilt (copied into a new table that replaces it), those statements keep their
        // counters.
        let copying = self
            .ledger
            .cutover()
            .into_iter()
            .filter(|state| state.is_open())
            .filter_map(|_| steps.first()?.rebuild.as_ref());
        let copying = copying.map(|part| {
            steps
                .iter()
                .take_while(|step| {
                    step.rebuild.as_ref().is_some_and(|other_part| other_part.first == part.first)
                })
                .count()
        });
        let altering = self.ledger.is_altering().then(|| replicated::Unit::first(conn, steps));
        let begun = begun + altering.map_or_else(|| copying.sum(), |unit| unit.steps.len());
        let mut changes = Vec::new();
        for step in steps.iter().filter(|step| step.position >= begun) {
            changes.extend(step.counters(conn, id)?);
        }
        let mut wanted = write_log::wanted(steps);
        // Track the tables that deleted rows refer to by foreign keys, because a rollback must know whether those
        // parent rows have changed. A file that each command runs anew drops its triggers after each run, so it tracks
        // those tables only if it is an exact purge, which keeps what the triggers have recorded.
        if self.ledger.can_roll_back()
            && (!self.ledger.settings.repeats || self.ledger.is_exact_purge)
        {
            let parents = write_log::list_parents(conn, steps)?.into_iter();
            wanted.extend(parents.map(|table| (table, Role::LookedUp)));
        }
        if self.ledger.settings.follows {
            let followed = follow::tables(self.job.migration).into_iter();
            wanted.extend(followed.map(|table| (table.into(), Role::Written)));
        }
        self.job.turn()?;
        let broken = self.transact(|conn, ledger| {
            // Check again under the lock: two conflicting files may both have passed the check before their runs.
            // Whichever has no triggers yet is refused here.
            if ledger.write_logs.is_empty() {
                check_is_free(conn, id, (ledger, steps), &|_| false)?;
            }
            let broken = ledger.forget_broken_lookups(conn)?;
            rowids::renew_witness(conn, ledger)?;
            ledger.renew_date(conn)?;
            ledger.track_writes(conn, &wanted)?;
            ledger.anchor_written(conn, steps)?;
            for unbegun in ChangeRow::of(conn, id)?.iter().filter(|change| change.position >= begun)
            {
                unbegun.remove(conn)?;
            }
            for change in changes {
                ChangeRow { n: state::next_change_number(conn)?, ..change }.insert(conn)?;
            }
            Ok(broken)
        })?;
        for table in broken.value {
            self.job.monitor.warn(&format!(
                "table {} was dropped, renamed or rebuilt, so dotfill cannot tell whether the application has changed \
                 the rows that {} looks up there; check the values that come from them",
                db::quote::ident(&table),
                self.job.migration.path.display()
            ));
        }
        self.forget_counters();
        self.marks = RowStates::all(self.job.conn(), &self.ledger)?;
        Ok(())
    }

    /// Records that every statement is done and verified, and drops the triggers that are no longer needed.
    fn record_proof(&mut self) -> Result<()> {
        let (id, token) = (self.job.id(), self.job.session.token());
        let (digest, _) = self.ledger.summarise_log(self.job.conn())?;
        let report = summarise(self.job.conn(), self.job.migration, &self.ledger)?;
        let sum = |count: fn(&StatementReport) -> u64| report.statements.iter().map(count).sum();
        let mut proof = Proof {
            rows: sum(|statement| statement.rows_visited),
            rows_skipped: sum(|statement| statement.rows_skipped),
            rows_user_owned: report.rows_left,
            digest,
            token,
            ..Proof::default()
        };
        let followed = if self.ledger.settings.follows {
            follow::tables(self.job.migration)
        } else {
            Vec::new()
        };
        let (migration, options) = (self.job.migration, self.job.options);
        let keyless = rowids::list_named_by_rowid(self.job.conn(), &self.ledger)?;
        // If a request to stop has come during the last batch, the undo log must stay, since a rollback may follow.
        let is_stopping = end::request_to_stop(self).is_some();
        let stays_open = is_stopping || !self.ledger.will_close(options);
        let relatives = (stays_open && Relatives::are_due(&self.ledger))
            .then(|| Relatives::read_at_end(self.job.conn(), &self.ledger));
        self.transact(|conn, ledger| {
            ledger.settings.keeps_undo &= !ledger.settings.closes || is_stopping;
            crate::statement::history::complete(conn, migration, options)?;
            relatives.iter().try_for_each(|relatives| relatives.store(conn, ledger))?;

            let (kept, ended): (Vec<_>, Vec<_>) = ledger
                .write_logs
                .drain(..)
                .partition(|write_log| followed.contains(&write_log.table));
            ended.iter().try_for_each(|write_log| write_log.remove(conn))?;
            ledger.write_logs = kept;
            ledger.drop_pins(conn)?;
            rowids::leave(conn, ledger, &keyless)?;
            state::event(
                conn,
                id,
                "verified",
                &format!("{} statements done and verified", ledger.done.len()),
            )?;
            Ok(proof.save(conn, id, Phase::Following)?)
        })?;
        if self.ledger.settings.keeps_undo { Ok(()) } else { crate::rollback::purge_log(self) }
    }
}

/// What one call of [`run`] has done, even if it ends early.
#[derive(Default)]
pub struct Tally {
    pub rows_written: u64,
    pub still_matching: Option<RowsMatching>,
}

/// Runs a SQL file while the job holds its lease. If the options ask for that, it then keeps applying the file to rows
/// that the application writes (`--follow`), or closes the file, which drops its undo log.
pub fn run(job: &mut Job<'_>, mut checked: Checked, tally: &mut Tally) -> Result<()> {
    if statements(job.migration).is_empty() {
        job.monitor.warn(&format!("{} has no statement to run", job.migration.path.display()));
    }
    if job.options.sql.repeats(job.migration) {
        if !starts_afresh(job.conn(), job.migration, job.options)? {
            run_once(job, checked, tally)?;
            job.monitor.warn(&format!(
                "the interrupted run is finished, after {} more rows; the file now \
                 runs afresh, and only that run can be rolled back",
                tally.rows_written
            ));
            checked = check(&job.db, job.migration, job.options, job.monitor)?;
        }
        if repeating::end_own_run(job)?
            || matches!(job.phase()?, Some(Phase::Following | Phase::Closed))
        {
            // Wait first: outside its `--window`, or while it is paused, this run must not close the previous run.
            job.wait_while_paused()
                .inspect_err(|_| tally.still_matching = repeating::count_before_run(job))?;
            end::close_last_run(job)?;
            // The new run needs a new connection, because a connection keeps the `'now'` and the settings of the first
            // run that has used it.
            job.reconnect()?;
        }
    }
    run_once(job, checked, tally)
}

/// Begins or continues one run of the file, and adds its rows to `tally`.
fn run_once(job: &mut Job<'_>, mut checked: Checked, tally: &mut Tally) -> Result<()> {
    // If the file is already closed, only clean up: the command that closed it may have been killed before it did so.
    let Some(ledger) = start(job)? else { return end::close(job).map(drop) };
    let mut runner = Runner::new(job, ledger)?;
    runner.cascade_lock = checked.decision.as_ref().map_or_default(Decision::cascade_lock);
    let done = runner.retry_on_schema_change(|runner| {
        runner.run_statements(checked.decision.take())?;
        follow::catch_up(runner, runner.job.options.follow && runner.ledger.settings.follows)?;
        match runner.job.options {
            options if runner.ledger.will_close(options) => end::close_verified(runner),
            options if options.sql.is_part_of_history() => end::pack(runner),
            _ => Ok(()),
        }
    });
    if let Err(error) = &done {
        tally.still_matching = repeating::end_after(&mut runner, error);
    }
    tally.rows_written += runner.rows_written;
    if let Err(error) = &done
        && (error.is_of_statement()
            || error.is_blocked()
            || matches!(error, RunError::Unproven { .. } | RunError::Unverified { .. }))
    {
        let (id, message) = (job.id(), job.migration.with_member_lines(&error.to_string()));
        job.session.transact_again(|conn| {
            state::event(conn, id, "failed", &message)?;
            Ok(MigrationRow::set_phase(conn, id, Phase::Failed, None)?)
        })?;
    }
    done
}

/// If another process is running this file with `--prepare`, asks it to stop, and waits until it has released its
/// lease.
pub fn take_over(db: &Path, migration: &Migration, options: &RunOptions) -> Result<()> {
    let (id, conn, began) =
        (migration.id.as_str(), db::open(db, db::Access::Read)?, Instant::now());
    let preparing = Ledger::read(&conn, id)?
        .and_then(|ledger| ledger.cutover()?.preparing_token)
        .filter(|_| !options.sql.prepare);
    let is_held = || {
        Ok::<_, DbError>(
            Holder::read(&conn, id)?
                .is_some_and(|holder| Some(holder.token) == preparing && !holder.is_free()),
        )
    };
    if preparing.is_some() && is_held()? {
        let sql = "UPDATE _dotfill_lease SET stop = 1 WHERE migration = ?1 AND token = ?2";
        db::open(db, db::Access::Write)?.run("take over from --prepare", sql, (id, preparing))?;
        // If the preparing run does not react, stop waiting after one lease period, by which time a dead holder's lease
        // has expired.
        while is_held()?
            && began.elapsed() < options.lease
            && !options.cancel.load(Ordering::Relaxed)
        {
            std::thread::sleep(Duration::from_millis(5));
        }
    }
    Ok(())
}

fn summarise(
    conn: &Connection,
    migration: &Migration,
    ledger: &Ledger,
) -> Result<ScriptReport, DbError> {
    let changes = ChangeRow::of(conn, migration.id.as_str())?;
    let mut report = literal!(ScriptReport {
        can_roll_back: ledger.can_roll_back() || ledger.undo.way_back.is_some(),
        is_reversible: ledger.undo.way_back.is_some(),
        dropped_at_line: ledger.undo.dropped_at,
        is_followed: ledger.settings.follows,
        repeats: ledger.settings.repeats,
        only_maintains: statements(migration)
            .iter()
            .any(|statement| matches!(statement.action, Action::Afterwards(_)))
            && statements(migration)
                .iter()
                .all(|statement| matches!(statement.action, Action::Afterwards(_) | Action::Other)),
        way: ledger.way.as_ref().map(|recorded| recorded.way.to_string()),
        way_reason: ledger.way.as_ref().map(|recorded| recorded.reason.clone()),
        prepared: ledger.cutover().is_some_and(|state| state.stage == cutover::Stage::Prepared),
        switch_seconds: ledger.cutover().and_then(|state| state.switch_seconds),
        switched_at: ledger.cutover().and_then(|state| state.switched_at.clone()),
        copy_method: ledger.cutover().and_then(cutover::State::copy_method),
        copy_method_reason: ledger.cutover().and_then(|state| state.why_rows.clone()),
        keeps_records: ledger.cutover().is_some_and(|state| {
            state.takes_shortcut && !state.copies.is_empty() && !state.facts.has_refills
        }),
        proof: super::status::copy_proof(conn, ledger)?,
        ..ScriptReport::default()
    });
    for (position, statement) in statements(migration).iter().enumerate() {
        let change = changes.iter().find(|change| change.position == position);
        let counters = change.map_or_default(|change| change.counters);
        let (rows_left, rows_left_matching) =
            if change.is_some() { ledger.count_left(conn, position)? } else { (0, 0) };
        report.rows_left += rows_left;
        report.rows_left_matching += rows_left_matching;
        report.statements.push(literal!(StatementReport {
            line: statement.line,
            sql: statement.summary(),
            verb: change.and_then(ChangeRow::verb).map(str::to_owned),
            fill: ledger.fill_method(position),
            is_done: position < ledger.done.len() && !ledger.owed.postponed.contains(&position),
            rows_total: change.map_or(0, |change| change.rows_total),
            rows_visited: counters.rows_passed,
            rows_written: counters.rows_written,
            rows_skipped: counters.rows_skipped,
            rows_left,
            rows_left_matching,
        }));
    }
    Ok(report)
}

/// Adds to `report` what the database has recorded of a SQL file, over all runs.
pub fn report(
    conn: &Connection,
    migration: &Migration,
    report: &mut RunReport,
) -> Result<(), DbError> {
    let id = migration.id.as_str();
    let Some(ledger) = Ledger::read(conn, id)? else { return Ok(()) };
    let mut script = summarise(conn, migration, &ledger)?;
    script.undo_bytes = ledger.summarise_log(conn)?.1
        + ledger.cutover().map_or(0, cutover::State::kept_bytes)
        + ledger.undo.way_back.as_ref().map_or(0, |kept| kept.bytes);
    report.phase = Phase::of(conn, id)?.map_or_default(|phase| phase.to_string());
    script.can_roll_back &= report.phase != Phase::Closed.as_str();
    if script.can_roll_back && !script.is_reversible {
        script.not_undone = Inverse::impossible(conn, &ledger)?;
    }
    let is_open = report.phase == Phase::Following.as_str() && !ledger.settings.closes;
    if is_open && !ledger.settings.keeps_undo && ledger.has_had_cut_over() {
        let why = "its switch has kept no old values, so it needs a down migration";
        script.no_rollback_reason = Some(why.to_owned());
    }
    report.rows_total = script.statements.iter().map(|statement| statement.rows_total).sum();
    report.rows_skipped = script.statements.iter().map(|statement| statement.rows_skipped).sum();
    report.rows_user_owned = script.rows_left;
    report.change_records_written =
        ChangeRow::of(conn, id)?.iter().map(|change| change.counters.change_records_written).sum();
    report.digest = Some(Proof::read(conn, id)?.digest).filter(|digest| !digest.is_empty());
    report.script = Some(script);
    Ok(())
}

/// Records that the file begins or continues, and stores its present text. Returns `None` if the file is closed.
fn start(job: &mut Job<'_>) -> Result<Option<Ledger>> {
    let (migration, options, id) = (job.migration, job.options, job.id());
    let repeats = options.sql.repeats(migration);
    if job.phase()? == Some(Phase::Closed) && !repeats {
        return Ok(None);
    }
    let started = job.session.transact_again(|conn| {
        let mut ledger = if let Some(ledger) = continued(conn, migration, options)? {
            ledger
        } else {
            members::check_runs_once(conn, migration)?;
            let way = way::inherited_way(conn, id)?.filter(|_| repeats);
            let follows_lost_copy =
                repeats && Ledger::read(conn, id)?.is_some_and(|last| last.has_only_copies());
            if repeats {
                end::remove_last_run(conn, id)?;
            }
            let rolled_back = Ledger::read(conn, id)?;
            ChangeRow::of(conn, id)?.iter().try_for_each(|change| change.remove(conn))?;
            let mut ledger = Ledger::new(conn)?;
            ledger.adopt(conn, id, options)?;
            ledger.settings.closes &= !replicated::stays_open(conn, migration)?;
            ledger.settings.repeats = repeats;
            ledger.way = way;
            ledger.settings.follows_lost_copy = follows_lost_copy;
            ledger.create(conn, id)?;
            if let Some(rolled_back) = rolled_back {
                crate::rollback::unrestored::inherit(
                    conn,
                    id,
                    (&mut ledger, &rolled_back),
                    options,
                )?;
                rowids::vacate_inherited(conn, &ledger, &rolled_back)?;
                end::remove_all(conn, &rolled_back)?;
            }
            state::event(
                conn,
                id,
                "started",
                &format!("{} statements", statements(migration).len()),
            )?;
            ledger
        };
        let is_finished = ledger.has_done_all(statements(migration).len());
        // `--no-undo` does not remove the undo log of a file that is already finished, or of a reversible file.
        ledger.settings.keeps_undo &=
            !options.sql.no_undo || is_finished || ledger.settings.is_reversible;
        ledger.adopt(conn, id, options)?;
        ledger.settings.follows |=
            options.follows_rows() && !matches!(ledger.stage(), Stage::CuttingOver(_));
        ledger.save(conn)?;
        crate::statement::history::begin(conn, id, options)?;
        let sql = "UPDATE _dotfill_migrations SET digest = ?2, text = ?3 WHERE id = ?1";
        conn.run("record the file", sql, (id, migration.digest, &migration.text))?;
        if !is_finished {
            let sql = "UPDATE _dotfill_migrations SET phase = ?2, proof = NULL WHERE id = ?1";
            conn.run("record the file", sql, (id, Phase::Filling))?;
        }
        Ok(ledger)
    })?;
    Ok(Some(started.value))
}
