//! `advance` and `rollback --to`: one step, once its gate holds.
//!
//! What belongs to a mode is in [`EpochSet::schema`]: a step makes that stand, and writes the mode
//! down, in one transaction.

mod by_object;

use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::Serialize;

use super::catch_up::{CatchUp, Caught};
use super::cohort::{delete_retired, grow};
use super::compact::{Keeper, check_export, compact};
use super::fleet::{Meeting, Reports, absolute};
use super::gate::{Facts, Gate, Others, back, called, forward};
use super::old_writes::old_values_of;
use super::removed_dots::Search;
use super::settle::{enter, event, note_translated, settle, tell};
use super::wording::{counted, object_count};
use super::{Ack, Compaction, Condition, TRIES, check_has_sets, sets_in};
use crate::db::crdt::crsqlite::CANNOT_PUBLISH;
use crate::db::crdt::environment;
use crate::derived::kind::Kind;
use crate::derived::kind::set::OldForm;
use crate::derived::kind::set::mode::EpochSet;
use crate::derived::pipeline::DerivedJob;
use crate::derived::pipeline::Planned;
use crate::derived::pipeline::change::Ready;
use crate::derived::pipeline::check::Purpose;
use crate::job::Job;
use crate::job::error::{Result, RunError, split_stop};
use crate::job::monitor::Monitor;
use crate::job::options::RunOptions;
use crate::job::panics::caught;
use crate::job::report::Outcome;
use crate::job::state::{
    ClosedObjects, CohortRule, FleetRow, MigrationRow, Mode, ModeRow, ObjectKey, Phase,
};
use crate::job::track;
use crate::migration::Migration;

pub use by_object::roll_back_keeping_guards;
pub use by_object::{check_may_keep_guards, check_may_name};

/// The time that other writers get between two transactions that catch up with them.
const BETWEEN_BATCHES: Duration = Duration::from_millis(20);

/// What `advance` is asked for.
#[derive(Clone, Debug)]
pub struct AdvanceOptions {
    /// The mode to go to: the next one, or the present one to go on with what it began.
    pub to: Mode,
    /// The folder of the fleet, or the cluster of the replica.
    pub fleet: Option<PathBuf>,
    /// The operator says that there is no other replica.
    pub alone: bool,
    /// Only this share of the objects, in percent; for `read-new-write-new`.
    pub percent: Option<u8>,
    /// Where what compaction removes is written first.
    pub export: Option<PathBuf>,
    /// What compaction removes is not to be kept.
    pub no_export: bool,
}

/// What `advance` did.
#[derive(Clone, Debug, Serialize)]
pub struct AdvanceReport {
    /// The migration.
    #[serde(skip)]
    pub migration: String,
    /// The mode before.
    pub from: Mode,
    /// The mode that was asked for.
    pub to: Mode,
    /// The mode now.
    pub mode: Mode,
    /// Whether every condition holds.
    pub gate: bool,
    /// Whether a step was taken.
    pub advanced: bool,
    /// Whether old writes that arrive still wait, because other replicas may accept some.
    pub is_closing: bool,
    /// How it ended.
    #[serde(skip)]
    pub outcome: Outcome,
    /// Why it ended early, if it did.
    #[serde(skip)]
    pub reason: Option<String>,
    /// The conditions, each with its evidence.
    pub conditions: Vec<Condition>,
    /// The share of the objects of which clients are refused old writes, in percent.
    pub cohort_percent: u8,
    /// Objects that joined that share now.
    pub objects_joined: u64,
    /// What compaction removed.
    pub compaction: Option<Compaction>,
}

/// What going back came to.
#[derive(Clone, Debug, Serialize)]
pub struct BackReport {
    /// The migration.
    #[serde(skip)]
    pub migration: String,
    /// The mode before.
    pub from: Mode,
    /// The mode that was asked for.
    pub to: Mode,
    /// The mode now.
    pub mode: Mode,
    /// Whether nothing blocks it.
    pub safe: bool,
    /// How it ended.
    #[serde(skip)]
    pub outcome: Outcome,
    /// Why it ended early, if it did.
    #[serde(skip)]
    pub reason: Option<String>,
    /// What it depends on, each with its evidence.
    pub conditions: Vec<Condition>,
    /// Our triggers that stay.
    pub triggers_kept: Vec<String>,
}

/// Moves a migration one mode forward, if its gate holds.
///
/// # Errors
/// [`RunError`]; the migration is in the mode that it was in, or the same call continues. A gate that does not hold is not
/// an error: see [`AdvanceReport::gate`].
pub fn advance(
    db: &Path,
    migration: &Migration,
    advance: &AdvanceOptions,
    options: &RunOptions,
    monitor: &dyn Monitor,
) -> Result<AdvanceReport> {
    advance_objects(db, migration, advance, &[], options, monitor)
}

/// As [`advance`]. If `objects` are named, only they and the share `percent` enter
/// `read-new-write-new`. An object need not have reached this replica yet.
///
/// # Errors
/// As [`advance`].
pub fn advance_objects(
    db: &Path,
    migration: &Migration,
    advance: &AdvanceOptions,
    objects: &[ObjectKey],
    options: &RunOptions,
    monitor: &dyn Monitor,
) -> Result<AdvanceReport> {
    caught("advancing a set", || {
        check_options(migration, advance)?;
        check_may_name(migration.id.as_str(), objects, advance.to, advance.percent)?;
        let (report, _) = walk(db, migration, advance.to, options, monitor, |walk| {
            if advance.to.is_after(Mode::ReadNewWriteBoth) {
                walk.check_may_close()?;
            }
            walk.forward(advance, objects)
        })?;
        Ok(report)
    })
}

/// Takes a migration back to an earlier mode, if nothing is lost by it.
///
/// # Errors
/// [`RunError`]; the migration is in the mode that it was in. What blocks it is not an error: see [`BackReport::safe`].
pub fn roll_back_to(
    db: &Path,
    migration: &Migration,
    to: Mode,
    options: &RunOptions,
    monitor: &dyn Monitor,
) -> Result<BackReport> {
    walk_back(db, migration, to, options, monitor, |walk| walk.back(to))
}

fn walk_back(
    db: &Path,
    migration: &Migration,
    to: Mode,
    options: &RunOptions,
    monitor: &dyn Monitor,
    go: impl FnOnce(&mut Walk<'_, '_>) -> Result<()>,
) -> Result<BackReport> {
    caught("returning a set to a mode", || {
        let (report, triggers_kept) = walk(db, migration, to, options, monitor, go)?;
        let AdvanceReport { migration, from, mode, gate, outcome, reason, conditions, .. } = report;
        let safe = gate;
        Ok(BackReport {
            migration,
            from,
            to,
            mode,
            safe,
            outcome,
            reason,
            conditions,
            triggers_kept,
        })
    })
}

/// Takes a step, in whichever direction; also returns our triggers that stand afterwards.
fn walk(
    db: &Path,
    migration: &Migration,
    to: Mode,
    options: &RunOptions,
    monitor: &dyn Monitor,
    go: impl FnOnce(&mut Walk<'_, '_>) -> Result<()>,
) -> Result<(AdvanceReport, Vec<String>)> {
    check_has_sets(migration)?;
    let mut job = Planned::new(Purpose::Tend, db, migration, options)?.begin(monitor)?;
    let result = Walk::new(&mut job).and_then(|mut walk| {
        let from = walk.row.mode;
        let done = go(&mut walk).and_then(|()| delete_retired(walk.job, &walk.sets));
        let stop = split_stop(done)?.err();
        let mut stand = Vec::new();
        for set in &walk.sets {
            let prefix = format!("_dotfill_{}_", set.target.n);
            stand.extend(track::names(walk.job.conn(), &prefix)?);
        }
        let report = AdvanceReport {
            migration: migration.id.to_string(),
            from,
            to,
            mode: walk.row.mode,
            gate: walk.gate.holds(),
            advanced: walk.advanced,
            is_closing: walk.row.is_closing,
            outcome: if stop.is_some() { Outcome::Interrupted } else { Outcome::Complete },
            reason: stop.map(|stop| stop.reason()),
            conditions: if options.sql.engine.writes_acks {
                walk.gate.without_ack_remedies()
            } else {
                walk.gate.0
            },
            cohort_percent: walk.row.cohort_percent,
            objects_joined: walk.joined,
            compaction: walk.compaction,
        };
        Ok((report, stand))
    });
    job.end(result)
}

fn check_options(migration: &Migration, advance: &AdvanceOptions) -> Result<()> {
    let (compacts, exports) = (advance.to == Mode::CompactOld, advance.export.is_some());
    let (problem, remedy) = if advance.percent.is_some() && advance.to != Mode::ReadNewWriteNew {
        (
            "only the step to read-new-write-new can be taken for a share of the objects",
            "use --percent with --to read-new-write-new",
        )
    } else if compacts && !exports && !advance.no_export {
        (
            "compaction removes the old form, and nothing says where to keep it",
            "name a file with --export FILE, or say --no-export",
        )
    } else if !compacts && (exports || advance.no_export) {
        (
            "only compaction removes something that can be exported",
            "use --export and --no-export with --to compact-old",
        )
    } else {
        return Ok(advance.export.as_deref().map_or(Ok(()), check_export)?);
    };
    Err(RunError::refused(migration.id.as_str(), problem, remedy))
}

/// Who else has to agree, as the operator names them.
fn others(job: &Job<'_>, asked: &AdvanceOptions) -> Result<Others> {
    Ok(match &asked.fleet {
        Some(fleet) => Others::Fleet(Meeting::at(&job.db, &absolute(fleet))?.reports(job.id())?),
        None if asked.alone => Others::Alone,
        None => Others::Unsaid,
    })
}

/// Makes the sets of a job ready, which puts back the triggers that they have lost.
fn prepare(job: &mut DerivedJob<'_>) -> Result<Vec<Ready>> {
    job.migration.sets().map(|(index, _)| Ready::prepare(job, index)).collect()
}

/// A migration on its way from one mode to another.
struct Walk<'r, 'a> {
    job: &'r mut DerivedJob<'a>,
    sets: Vec<EpochSet>,
    row: ModeRow,
    /// The rule of the cohort once the step is taken.
    rule_after: CohortRule,
    /// Whether the migration was closed here: its old form is no longer followed.
    is_over: bool,
    /// The conditions that were evaluated last.
    gate: Gate,
    advanced: bool,
    /// Whether objects were derived or compared after the gate was evaluated.
    caught_up: bool,
    joined: u64,
    compaction: Option<Compaction>,
}

impl<'r, 'a> Walk<'r, 'a> {
    fn new(job: &'r mut DerivedJob<'a>) -> Result<Self> {
        // The first call refuses sets that have no mode. Preparing restores lost triggers, and may upgrade the sets.
        sets_in(job.conn(), job.migration)?;
        prepare(job)?;
        let sets = sets_in(job.conn(), job.migration)?;
        let (conn, gate) = (job.conn(), Gate::default());
        let row = ModeRow::read(conn, job.id())?;
        let is_over = MigrationRow::read(conn, job.id())?.is_some_and(|m| m.phase == Phase::Closed);
        Ok(Self {
            job,
            sets,
            row,
            rule_after: CohortRule::default(),
            is_over,
            gate,
            advanced: false,
            caught_up: false,
            joined: 0,
            compaction: None,
        })
    }

    fn refused<T>(&self, problem: String, remedy: String) -> Result<T> {
        Err(RunError::refused(self.job.id(), problem, remedy))
    }

    /// Refuses an epoch that could not be kept closed, or never be ended.
    fn check_may_close(&self) -> Result<()> {
        for EpochSet { target, old_replicated, migration, .. } in &self.sets {
            let publishes = target.is_replicated() || *old_replicated;
            if publishes && !environment(self.job.conn())?.site_versions {
                let remedy = "upgrade cr-sqlite on every replica first".to_owned();
                return self.refused(format!("closing an epoch {CANNOT_PUBLISH}"), remedy);
            }
            if let OldForm::Column { column, .. } = &target.old
                && target.table.column(column).is_some_and(|column| column.generated)
            {
                return self.refused(
                    format!(
                        "the old form is the generated column {column}, which cannot be emptied"
                    ),
                    format!(
                        "stay in this mode; or, once its source columns no longer change, go \
                         back to read-new-write-old and `dotfill close {migration} --db FILE`"
                    ),
                );
            }
        }
        Ok(())
    }

    fn check_not_over(&self) -> Result<()> {
        if !self.is_over {
            return Ok(());
        }
        let id = self.job.id();
        self.refused(
            "it is closed: its old form is no longer followed".to_owned(),
            format!("`dotfill forget {id} --db FILE`, then run it again without --close"),
        )
    }

    fn forward(&mut self, asked: &AdvanceOptions, objects: &[ObjectKey]) -> Result<()> {
        let (id, mode, to) = (self.job.id().to_owned(), self.row.mode, asked.to);
        if to == mode {
            if to == Mode::CompactOld {
                if !self.is_over {
                    self.compact(asked)?;
                }
                // What the step itself could not tell.
                if let Some(fleet) = FleetRow::read(self.job.conn(), &id)? {
                    tell(self.job, &fleet, self.row, None)?;
                }
            }
            return self.settle(false);
        }
        let known = others(self.job, asked)?;
        let Some(next) = mode.next().filter(|_| to.is_after(mode)) else {
            return self.refused(
                format!("it is in mode {mode} already"),
                format!("`dotfill rollback {id} --to {to} --db FILE` goes back"),
            );
        };
        // A replica that is late goes at once to where the others are.
        if next != to && !(to == Mode::ReadNewWriteNew && known.is_ahead() && objects.is_empty()) {
            return self.refused(
                format!("it is in mode {mode}, and the next one is {next}"),
                format!("`dotfill advance {id} --to {next} --db FILE` first"),
            );
        }
        self.check_not_over()?;
        let names_only = !objects.is_empty() && asked.percent.is_none();
        let after = if names_only { self.row } else { self.row_after(asked, &known)? };
        let newly_named = self.name_objects(objects)?;
        // The fleet as the database is to remember it; nothing if nobody has said how this replica is called.
        let fleet = match &asked.fleet {
            Some(folder) => {
                let replica = called(self.job.conn(), &id)?.0;
                replica.map(|replica| FleetRow { place: absolute(folder), replica })
            }
            None => None,
        };
        let taken = self.step(after, false, fleet.as_ref(), |job, facts| {
            let others = others(job, asked)?;
            let mut facts = Facts { view_is_moving: others.is_view_moving(facts), ..facts.clone() };
            if let Some(fleet) =
                fleet.as_ref().filter(|_| after.is_closing && known.acks().any(Ack::has_closed))
            {
                let meeting = Meeting::at(&job.db, &fleet.place)?;
                facts.has_accepted_writes = meeting.has_writes_of_closed(&id, &others)?;
            }
            let gate = forward(to, &facts, &others.beside(&facts));
            if let Some(path) = asked.export.as_ref().filter(|_| gate.holds()) {
                // What cannot be kept is told before the mode changes.
                Keeper::open(path, &job.db)?;
            }
            Ok(gate)
        })?;
        let Some(facts) = taken else { return Ok(()) };
        if after.mode == mode {
            self.joined = newly_named;
            if names_only {
                let detail = counted(newly_named, "named object joined", "named objects joined");
                return event(self.job, "cohort", &detail);
            }
            self.joined += grow(self.job, &self.sets, after.cohort_percent)?;
            let detail = format!("{} joined {} %", object_count(self.joined), after.cohort_percent);
            return event(self.job, "cohort", &detail);
        }
        if let Some(fleet) = fleet.filter(|_| to.is_after(Mode::ReadNewWriteBoth)) {
            // The others must know at once: from now on the forms may differ. If objects were written after the
            // comparison, the digest of the old form is unknown until settling has compared again.
            let mut own = facts.own;
            if self.caught_up {
                own.sources_digest.clear();
            }
            tell(self.job, &fleet, after, Some(own))?;
            self.settle(false)?;
        }
        if to == Mode::CompactOld { self.compact(asked) } else { Ok(()) }
    }

    fn compact(&mut self, asked: &AdvanceOptions) -> Result<()> {
        let done = self.compaction.insert(Compaction::default());
        compact(self.job, &self.sets, asked.export.as_deref(), done)
    }

    /// Where the migration stands once it has taken the step.
    fn row_after(&self, asked: &AdvanceOptions, known: &Others) -> Result<ModeRow> {
        let (id, ModeRow { mode, cohort_percent, .. }) = (self.job.id(), self.row);
        if asked.to != Mode::ReadNewWriteNew {
            return Ok(ModeRow { mode: asked.to, is_closing: false, ..self.row });
        }
        let round = known.acks().map(|ack| ack.round).fold(self.row.round, u32::max);
        match asked.percent {
            Some(percent) if !(cohort_percent.max(1)..=100).contains(&percent) => self.refused(
                format!(
                    "the epoch is closed for {cohort_percent} % of the objects already, and \
                     {percent} % was requested"
                ),
                format!(
                    "a share only grows; `dotfill rollback {id} --to {mode} --db FILE` opens the \
                     epoch again"
                ),
            ),
            Some(percent @ 1..100) => Ok(ModeRow { cohort_percent: percent, ..self.row }),
            _ => Ok(ModeRow {
                mode: asked.to,
                cohort_percent: 100,
                round,
                is_closing: asked.fleet.is_some(),
                is_late: known.acks().any(|ack| ack.has_closed() && ack.round == round),
            }),
        }
    }

    fn back(&mut self, to: Mode) -> Result<()> {
        let (id, row) = (self.job.id(), self.row);
        let closed = row.closed_in(self.job.conn(), id)?;
        // Within one mode, the way back is to open the epoch of the cohort again.
        if row.mode == to && closed != ClosedObjects::Cohort {
            return Ok(());
        }
        if to.is_after(row.mode) {
            return self.refused(
                format!("it is in mode {}, and {to} comes after that", row.mode),
                format!("`dotfill advance {id} --to {to} --db FILE` goes there"),
            );
        }
        if row.mode == Mode::CompactOld {
            let (evidence, remedy) = (
                "the old form is being removed, or was removed",
                "write it again from the new form, or from what `--export` kept, as a user",
            );
            self.gate.check("old-form-kept", false, evidence, remedy);
            return Ok(());
        }
        self.check_not_over()?;
        // What is written from here on is noted, and compared before the step.
        self.note_touched(true)?;
        let fleet = FleetRow::read(self.job.conn(), id)?;
        let others = |job: &Job<'_>| match &fleet {
            Some(fleet) => Meeting::at(&job.db, &fleet.place)?.reports(id),
            None => Ok(Reports::new()),
        };
        let closes = row.mode == Mode::ReadNewWriteNew;
        let mut after = ModeRow { mode: to, round: row.round, ..ModeRow::default() };
        if closes {
            let rounds = others(self.job)?.into_iter().filter_map(|(_, ack)| Some(ack?.round));
            after.round = rounds.fold(row.round, u32::max) + 1;
        }
        let known = fleet.as_ref().filter(|_| closes);
        let taken =
            self.step(after, true, known, |job, facts| Ok(back(closed, facts, &others(job)?)));
        if matches!(taken, Ok(None) | Err(RunError::Stopped(_))) {
            self.note_touched(false)?;
        }
        taken.map(drop)
    }

    /// Has touched objects noted, or no longer, in a mode in which they are not.
    fn note_touched(&mut self, noted: bool) -> Result<()> {
        if self.row.mode != Mode::ReadNewWriteBoth {
            enter(self.job, &mut self.sets, self.row, noted, "", |_| Ok(true))?;
        }
        Ok(())
    }

    /// Decides old writes as far as that may be done.
    fn settle(&mut self, is_back: bool) -> Result<()> {
        settle(self.job, &mut self.sets, true, is_back)?;
        self.row = ModeRow::read(self.job.conn(), self.job.id())?;
        Ok(())
    }

    /// Takes a step if its conditions hold, and returns what they were about; nothing if one does not. The way
    /// back compares every object.
    fn step(
        &mut self,
        to: ModeRow,
        is_back: bool,
        fleet: Option<&FleetRow>,
        gate: impl Fn(&Job<'_>, &Facts) -> Result<Gate>,
    ) -> Result<Option<Facts>> {
        for _ in 0..TRIES {
            // What old clients wrote last is not derived yet, and would look like a difference.
            for mut ready in prepare(self.job)? {
                ready.drain_all(self.job)?;
            }
            self.settle(is_back)?;
            let Job { db, migration, options, session, .. } = &**self.job;
            let (conn, cancel) = (session.conn(), &options.cancel);
            let facts = Facts::read(conn, db, migration, &self.sets, is_back, cancel)?;
            self.gate = gate(self.job, &facts)?;
            let failed = self.gate.0.iter().filter(|condition| !condition.holds);
            let failed: Vec<_> = failed.map(|c| format!("; {}: {}", c.name, c.evidence)).collect();
            let found = if failed.is_empty() { "every condition holds" } else { "refused" };
            event(self.job, "gate", &format!("to {}: {found}{}", to.mode, failed.concat()))?;
            if !failed.is_empty() {
                return Ok(None);
            }
            if is_back && self.row.mode == Mode::ReadNewWriteNew {
                note_translated(self.job, &self.sets)?;
            }
            if self.enter(to, is_back, fleet)? {
                return Ok(Some(facts));
            }
        }
        self.refused(
            "the application writes objects faster than they can be compared".to_owned(),
            "repeat the command when the database is less busy".to_owned(),
        )
    }

    /// The transaction of a step. Returns false, without the step, if the gate has to be evaluated again.
    fn enter(&mut self, to: ModeRow, is_back: bool, fleet: Option<&FleetRow>) -> Result<bool> {
        let (id, from) = (self.job.id(), self.row);
        if let Some(fleet) = fleet.filter(|_| is_back) {
            // The others have to know before the first old write is accepted.
            tell(self.job, fleet, to, None)?;
        }
        let why = format!(
            "{} ({} %) to {} ({} %)",
            from.mode, from.cohort_percent, to.mode, to.cohort_percent
        );
        let is_compared = to.mode == Mode::ReadNewWriteBoth;
        // These steps rely on the forms being equal when they are taken.
        let relies_on_forms = is_back || to.mode == Mode::ReadNewWriteNew;
        let must_agree = is_back || self.gate.0.iter().any(|one| one.name == "no-disagreements");
        let sets = if relies_on_forms { self.sets.clone() } else { Vec::new() };
        let catch_up = CatchUp { sets: &sets, is_back, must_agree };
        catch_up.find_removed(self.job, Search::AllAdds)?;
        for _ in 0..catch_up.transactions_max(self.job.conn())? {
            catch_up.find_removed(self.job, Search::NotedObjects)?;
            let caught = Cell::new(Caught::Nothing);
            let entered = enter(self.job, &mut self.sets, to, is_compared, &why, |conn| {
                caught.set(catch_up.take_batch(conn)?);
                let may = matches!(caught.get(), Caught::Nothing | Caught::All);
                fleet.filter(|_| may).map_or(Ok(()), |fleet| fleet.save(conn, id))?;
                if may {
                    self.rule_after.save(conn, id)?;
                }
                Ok(may)
            })?;
            self.caught_up |= caught.get() != Caught::Nothing;
            if entered {
                (self.row, self.advanced) = (to, true);
                return Ok(true);
            }
            match caught.get() {
                Caught::Disagreement => break,
                Caught::Remove => catch_up.find_removed(self.job, Search::AllAdds)?,
                Caught::OldWrites if old_values_of(self.job.conn(), &sets)? > 0 => break,
                Caught::OldWrites => self.settle(is_back)?,
                Caught::Nothing | Caught::All | Caught::Some => {
                    self.job.idle(BETWEEN_BATCHES)?;
                }
            }
        }
        Ok(false)
    }
}
