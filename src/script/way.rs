//! Decides how a file runs: in place, by a cut-over, or locked. A new way to run a file is chosen here.
//!
//! A file must give the same result as the plain SQL in one transaction. So it cuts over, unless it only adds to the
//! schema, fills its own columns ([`own_fill`]) or purges rows ([`purge`]). Any other file runs in batches only if an
//! option asks for that, and never as a fallback.
//!
//! Terms in this file:
//!
//! - A *step* is one statement of the file, with what its analysis has found out.
//! - The *ledger* is the state that the database stores for the file.
//! - A *survey* is the plan of a cut-over, together with the facts about the database on which that plan rests.
//! - A *purge* is a file that deletes rows, and perhaps archives them first.
//! - A file has an *online way* if it can run without blocking the application's writes for long. Otherwise it runs
//!   *locked*: in one transaction, which holds the write lock throughout.
//! - The *switch* is the one transaction in which the file takes effect.
//! - *Maintenance* statements only look after the database or check it, as `VACUUM` and `ANALYZE` do.

mod advice;
mod at_one_moment;
mod decision;
mod in_place;
mod optional;
mod own_fill;
mod purge;
mod rows;

use rusqlite::Connection;

pub(crate) use self::advice::adds_trigger_after_rows;
pub(crate) use self::at_one_moment::{cut_over_or_lock, run_locked};
pub(crate) use self::decision::Fallback;
pub(crate) use self::decision::{Decision, Reason};
pub(crate) use self::in_place::why_not_in_place;
pub(crate) use self::optional::{finish_cheaper_copy, inherited_way, try_cut_over};
use super::cutover::{Shortcuts, Survey};
use super::in_place::cascade::Cascade;
use super::in_place::virtual_rows;
use super::locked;
use super::locked::afterwards::blocking_name;
use super::locked::long::LongLock;
use crate::analyse::Refusal;
use crate::analyse::counts;
use crate::analyse::rehearse::{Step, place, refused};
use crate::db::DbError;
use crate::db::quote::ident;
use crate::job::deadline::is_cancelled;
use crate::job::diagnosis::{Class, Kind};
use crate::job::earlier::rebuilds;
use crate::job::error::{Result, RunError};
use crate::job::options::RunOptions;
use crate::migration::Migration;
use crate::migration::script::Action;
use crate::runner::log::sets::find_ended_sets;
use crate::runner::replicated;
use crate::statement::ledger::Ledger;
use crate::statement::ledger::Stage;
use crate::statement::ledger::way::Cause;
pub(crate) use crate::statement::ledger::way::Recorded;
pub(crate) use crate::statement::ledger::way::Way;

/// The reason that is given for a file that runs in place because nothing in it needs another way.
const ORDINARY_REASON: &str = "it only adds to the schema and writes rows";

/// Describes a way for the user. The reason is left out if it is [`ORDINARY_REASON`].
pub fn describe_way(way: &str, reason: &str) -> String {
    if reason == ORDINARY_REASON {
        return way.to_owned();
    }
    format!("{way}, because {}", crate::db::quote::shown(reason))
}

/// The statements of a file that are left to run, with everything that the choice of their way depends on.
pub(crate) struct Pending<'p> {
    pub conn: &'p Connection,
    /// An empty database with the schema that the statements will find, if that differs from the schema of `conn`.
    pub schema: Option<&'p Connection>,
    pub migration: &'p Migration,
    pub ledger: &'p Ledger,
    pub steps: &'p [Step],
    pub options: &'p RunOptions,
}

/// The point at which a way is decided. A command first checks the file without writing. Once it holds the lease it
/// decides again, because the schema and the ledger may have changed meanwhile, but it does not repeat the check's slow
/// work.
pub(crate) enum Occasion {
    /// `plan`, or the check before a run.
    Check,
    /// A run. It carries the decision that the check before the run has made, unless the schema has changed since the
    /// run began.
    Run(Option<Decision>),
}

impl Pending<'_> {
    /// Decides the way of the file. Refuses the file if that way cannot be taken now, for example for lack of disk
    /// space.
    pub fn decide(&self, occasion: Occasion) -> Result<Decision> {
        // Counting the rows that foreign keys' cascades would reach takes time. So a run counts them again only if its
        // check has chosen a cut-over, because the count may have been the reason for that choice.
        let (counts_cascades, checked) = match occasion {
            Occasion::Check => (self.schema.is_none(), None),
            Occasion::Run(checked) => (matches!(checked, Some(Decision::CutOver { .. })), checked),
        };
        match self.decide_by_statements(checked)? {
            Decision::InPlace { reason, .. } if counts_cascades => {
                let cascades = Cascade::all(self.conn, self.steps, self.options)?;
                Ok(self
                    .prefer_cut_over(&cascades)
                    .unwrap_or(Decision::InPlace { reason, cascades }))
            }
            decision => Ok(decision),
        }
    }

    /// Decides the way without counting the rows that foreign keys' cascades would reach. `checked` is the decision
    /// that the check before this run has made.
    fn decide_by_statements(&self, checked: Option<Decision>) -> Result<Decision> {
        let Self { ledger, steps, options, .. } = *self;
        if steps.is_empty() {
            return Ok(Decision::in_place(Reason::of_file("nothing is left to run")));
        }
        self.check_own_fill_continues()?;
        // A cut-over that an earlier run chose only because it writes fewer bytes to disk than batches would does not
        // count as begun, because this run makes that choice again.
        let has_begun = matches!(ledger.stage(), Stage::CuttingOver(_))
            && ledger.cause() != Some(Cause::Writes);
        if !has_begun {
            if let Some(reason) = self.only_maintains().filter(|_| !options.sql.prepare) {
                return Ok(Decision::Maintenance { reason });
            }
            if let Some(reason) = self.why_forced_in_place()? {
                self.check_in_place(&reason)?;
                return Ok(Decision::in_place(reason));
            }
        }

        let has_begun = has_begun || ledger.awaits_requested_cut_over();
        let request = self.request_for_cut_over();
        let request = request.or(has_begun.then_some("it has begun that way"));
        let reason =
            if let Some(reason) = self.first_not_in_place().or(request.map(Reason::of_file)) {
                reason
            } else if let Some(reason) = self.why_rows_need_switch(checked.as_ref()) {
                if let Some(step) = self.first_long_on_virtual_table()? {
                    let why = "it writes many rows of a virtual table";
                    return Ok(Decision::Locked { reason: self.allow_lock(step, why)? });
                }
                reason
            } else {
                return Ok(Decision::in_place(Reason::of_file(ORDINARY_REASON)));
            };
        self.cut_over_if_possible(reason, Fallback::Locked, checked.and_then(Decision::into_survey))
    }

    /// Why the rows that the file writes need a cut-over. Finding out may read whole tables, so a run trusts its check
    /// if that has found no reason; `checked` is the check's decision.
    fn why_rows_need_switch(&self, checked: Option<&Decision>) -> Option<Reason> {
        if checked.is_some_and(Decision::is_ordinary) {
            return None;
        }
        self.first_needing_switch().or_else(|| self.first_with_related_rows())
    }

    /// Whether a purge may choose a cut-over although the user has not asked for one. A flag or an earlier run can rule
    /// that out. So does `--stage`, because it is meant to change some of the rows, and a cut-over changes none before
    /// its switch.
    pub(crate) fn may_prefer_cut_over(&self) -> Result<bool> {
        Ok(self.options.tuning.stage_percent.is_none()
            && self.ledger.done.is_empty()
            && self.why_forced_in_place()?.is_none())
    }

    /// Why the file must cut over regardless of its statements. Returns `None` if no option requires that, and the file
    /// is not a group of migrations that must take effect together.
    fn request_for_cut_over(&self) -> Option<&'static str> {
        let sql = &self.options.sql;
        match () {
            () if self.ledger.needs_way_back() => Some("--reversible asks for that"),
            () if self.migration.roster().is_some() => Some("its migrations take effect together"),
            () if sql.prepare => Some("--prepare asks for that"),
            () if sql.is_atomic() => Some("--atomic asks for that"),
            () => None,
        }
    }

    /// Why the file must run in place even if its statements would cut over. Returns `None` if nothing requires that.
    fn why_forced_in_place(&self) -> Result<Option<Reason>> {
        let Self { conn, ledger, steps, options, .. } = *self;
        if let Some(reason) = why_replicated(conn, steps)? {
            return Ok(Some(reason));
        }
        // Up to release 2027-01.4, a purge that ran as a cut-over also had write logs: triggers that record which rows
        // the application writes, so that the purge can spare them. Today only batches spare those rows. So a purge
        // that has such logs continues in batches, unless an option asks for the cut-over.
        let keeps_copy = matches!(ledger.choice(), Some((Way::CutOver, Cause::Writes)))
            && self.request_for_cut_over().is_some();
        let has_begun = match ledger.stage() {
            Stage::Rebuilding(_, copies) | Stage::Altering(_, Some(copies)) if copies.is_open() => {
                true
            }
            _ => ledger.current().is_some() || !ledger.write_logs.is_empty() && !keeps_copy,
        };
        let has_begun = has_begun || rebuilds::is_open(conn, self.migration.id.as_str())?;
        let has_other_way = steps.iter().any(|step| step.not_in_place.is_some());
        let sql = &options.sql;
        Ok(Some(Reason::of_file(match () {
            () if has_begun => "it has begun that way",
            () if sql.in_place => "--in-place asks for that",
            () if options.follows_rows() || ledger.settings.follows => {
                "--follow applies its updates again"
            }
            () if sql.is_atomic() || ledger.needs_way_back() || has_other_way => return Ok(None),
            () if sql.drop_anyway => "--drop-anyway asks for that",
            () => return Ok(None),
        })))
    }

    /// Refuses a file that must run in place for `reason`, if an option or one of its statements does not allow that.
    fn check_in_place(&self, reason: &Reason) -> Result<()> {
        if self.options.sql.is_atomic() || self.ledger.needs_way_back() {
            let remedy = match reason.line {
                Some(_) => "",
                None if self.ledger.can_roll_back() => "roll it back first, or ",
                None => "end it with `dotfill forget` first, which keeps the rows as they are, or ",
            };
            let problem = format!(
                "the file cannot take effect at one moment, because {}; {remedy}leave out --atomic, --prepare and --reversible",
                reason.text
            );
            return Err(self.refusal(&self.steps[reason.position_in(self.steps)], problem));
        }
        match self.steps.iter().find_map(|step| Some((step, step.not_in_place.clone()?))) {
            Some((step, Refusal(problem))) => Err(self.refusal(step, problem)),
            None => Ok(()),
        }
    }

    /// Decides on a cut-over for `reason`, or on the locked way if the statements have no online way. If this run has
    /// already planned a cut-over of the file, `earlier` is that plan, with the facts that were read from the database
    /// for it.
    pub(crate) fn cut_over_if_possible(
        &self,
        reason: Reason,
        fallback: Fallback,
        earlier: Option<Survey>,
    ) -> Result<Decision> {
        let Self { conn, schema, ledger, steps, options, .. } = *self;
        let first = &steps[0];
        let lock = |step: &Step, why: &str| -> Result<Decision> {
            Ok(Decision::Locked { reason: self.allow_lock(step, why)? })
        };
        if let Some(step) = steps.iter().find(|step| step.is_locked_only()) {
            return lock(step, "it writes sqlite_schema");
        }
        if let Some(step) = steps.iter().find(|step| step.attaches()) {
            return lock(step, "it attaches another database file");
        }
        // A cut-over's plan keeps temporary and ordinary objects in one schema, so it cannot create a temporary object
        // with the name of an ordinary one.
        let hiding = |step| Some((step, crate::cutover::describe_hidden_name(step)?));
        if let Some((step, why)) = steps.iter().find_map(hiding) {
            return lock(step, &why);
        }

        let shortcuts = if crate::reversible::is_way_back(&self.migration.text) {
            Shortcuts::Forbidden
        } else {
            Shortcuts::of_file(ledger, options)
        };
        let survey = match Survey::new(conn, schema, ledger, steps, options, shortcuts, earlier) {
            Err(RunError::Db(error @ DbError::Sql { .. }))
                if !error.is_of_file() && !error.is_busy() && !is_cancelled(&options.cancel) =>
            {
                let why = format!("dotfill failed to plan the copies ({error})");
                return Ok(Decision::Unplanned { reason: self.allow_lock(first, &why)? });
            }
            survey => Box::new(survey?),
        };
        if let Some((step, why)) = self.obstacle(&survey)? {
            return lock(step, &why);
        }
        let carried = survey.carried_columns(conn, self.migration, steps)?;
        let file = (self.migration.id.as_str(), steps);
        if let Some(why) = survey.why_not_now(conn, file, ledger, &carried)? {
            let may_lock = has_run_locked(steps) && options.sql.max_lock.is_none()
                || ledger.settings.repeats
                    && !matches!(ledger.stage(), Stage::CuttingOver(_))
                    && steps.iter().all(|step| step.dropped_table().is_none());
            // A lack of disk space is no reason to lock, because the locked way needs as much for its WAL.
            if may_lock && survey.why_disk_is_too_small(conn, ledger)?.is_none() {
                return lock(first, &why);
            }
            let step = steps.iter().find(|step| step.batched().is_some()).unwrap_or(first);
            return Err(self.refusal(step, why));
        }

        let is_one_transaction = survey.plan.is_trivial()
            && !options.sql.prepare
            && !matches!(ledger.stage(), Stage::CuttingOver(_));
        let is_inside =
            |position: usize| is_one_transaction && is_in_switch(&survey, steps, position);
        Ok(match LongLock::find(conn, steps, options, &is_inside)? {
            Some(long) => {
                let why = "it goes through all rows of a virtual table";
                Decision::LongSwitch { reason: Reason::not_online(&steps[long.at], why), survey }
            }
            None => Decision::CutOver { reason, survey, fallback },
        })
    }

    /// If something prevents the cut-over that `survey` plans, returns the statement that causes it, and the reason.
    fn obstacle(&self, survey: &Survey) -> Result<Option<(&Step, String)>> {
        if let Some(table) = survey.plan.too_wide() {
            let why = format!(
                "table {} has as many columns as SQLite allows, and a hidden rowid",
                ident(table)
            );
            return Ok(Some((&self.steps[0], why)));
        }
        if let Some((at, why)) = &survey.plan.obstacle {
            return Ok(Some((&self.steps[*at], why.clone())));
        }
        let counting = self.steps.iter().find(|step| counts::are_read_by(step));
        if let Some(step) = counting.filter(|_| !survey.plan.copies.is_empty()) {
            return Ok(Some((step, "it depends on the order of all writes".to_owned())));
        }
        let replaced = survey.replaced_tables();
        for (at, step) in self.steps.iter().enumerate() {
            let is_copied =
                |table: &&str| survey.computes(at) || replaced.iter().any(|name| name == table);
            if let Some(table) =
                find_ended_sets(self.conn, step, self.steps)?.into_iter().find(is_copied)
            {
                let why = format!("a copy of {} cannot end the sets of deleted rows", ident(table));
                return Ok(Some((step, why)));
            }
        }
        Ok(None)
    }

    /// Checks that the file may run locked, and returns the reason to report: `step` needs the lock because of `why`.
    /// Refuses the file if the locked way cannot do what the options ask for.
    fn allow_lock(&self, step: &Step, why: &str) -> Result<Reason> {
        let reason = Reason::not_online(step, why);
        let text = &reason.text;
        let (cause, remedy) = if self.options.sql.prepare {
            (format!("the file cannot be prepared, because {text}"), "leave out --prepare")
        } else if self.ledger.needs_way_back() {
            (
                format!("the file cannot be reversible, because {text}"),
                "leave out --reversible, and make a backup",
            )
        } else if !locked::can_run(self.conn, self.ledger, self.steps)? {
            (
                format!("{text}, and your functions are never called under the lock"),
                if step.rebuild.is_some() || adds_trigger_after_rows(self.steps) {
                    "split the file"
                } else {
                    "split the file, or pass --in-place"
                },
            )
        } else {
            return Ok(reason);
        };
        let at = place(self.migration, &step.statement);
        Err(Class::Migration.diagnose(at, cause, remedy).of_kind(Kind::Lock).into())
    }

    /// If the file has nothing but maintenance, and some of it blocks writers, returns that as the reason for its way.
    fn only_maintains(&self) -> Option<Reason> {
        let (step, name) = self.steps.iter().find_map(|step| Some((step, blocking_name(step)?)))?;
        let changes_nothing = |step: &Step| {
            step.upkeep().is_some()
                || step.statement.action == Action::Other && step.not_in_place.is_none()
        };
        (self.ledger.done.is_empty() && self.steps.iter().all(changes_nothing))
            .then(|| Reason::not_online(step, &format!("{name} blocks other writers")))
    }

    fn refusal(&self, step: &Step, problem: String) -> RunError {
        refused(self.migration, &step.statement, Refusal(problem))
    }
}

/// Whether the statement `steps[at]` writes rows, and runs unchanged inside the switch instead of being computed in
/// advance in a copy of its table.
fn is_in_switch(survey: &Survey, steps: &[Step], at: usize) -> bool {
    steps[at].statement.action == Action::Rows && !survey.plan.computes_step(at.into())
}

/// Checks the statements that would hold the write lock for long. Refuses one that has no online way and would exceed
/// the user's `--max-lock`, and adds a warning to one that lengthens the switch. Other long statements are announced
/// just before they take the lock.
pub(super) fn check_long_locks(
    conn: &Connection,
    migration: &Migration,
    steps: &mut [Step],
    decision: &Decision,
    options: &RunOptions,
) -> Result<()> {
    let runs_as_written =
        decision.way() == Way::InPlace || decision.way() == Way::Locked && has_run_locked(steps);
    let has_own_lock = |position: usize| runs_as_written || steps[position].upkeep().is_some();
    if let Some(long) = LongLock::find(conn, steps, options, &has_own_lock)? {
        long.check(migration, steps, options)?;
    }
    locked::long::check_searches(conn, migration, steps, options)?;
    let Some(survey) = decision.survey() else { return Ok(()) };
    if let Some(long) = LongLock::find(conn, steps, options, &|at| is_in_switch(survey, steps, at))?
    {
        long.check(migration, steps, options)?;
        let warning = (decision.way() == Way::CutOver).then(|| long.warning(steps));
        steps[long.at].warnings.extend(warning);
    }
    Ok(())
}

/// Whether these statements run under the lock however long that takes, because not even `--in-place` could split any
/// of them into batches.
fn has_run_locked(steps: &[Step]) -> bool {
    let is_safe = |(position, step)| why_not_in_place(step, &steps[..position]).is_none();
    let may_be_divided =
        steps.iter().any(virtual_rows::has_simple_form) && steps.iter().enumerate().all(is_safe);
    !may_be_divided
        && steps
            .iter()
            .all(|step| step.batched().is_none() && step.trial.is_none() && !step.attaches())
}

/// Why cr-sqlite prevents a cut-over of `steps`. Returns `None` if it does not.
pub(crate) fn why_replicated(conn: &Connection, steps: &[Step]) -> Result<Option<Reason>> {
    for step in steps {
        if replicated::written(conn, step)?.is_some() {
            return Ok(Some(Reason::of_step(step, "writes a replicated table")));
        }
        if replicated::begins_unit(conn, step)? {
            return Ok(Some(Reason::of_step(step, "needs cr-sqlite")));
        }
    }
    Ok(None)
}
