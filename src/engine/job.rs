//! What every command that writes has in common: the checked database, the lease, the session and
//! the pace. Holds no SQL of its own beyond the journal mode.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rusqlite::Connection;

use super::claim::{self, Claiming};
use super::order::Order;
use super::pace::Pace;
use super::pulse::Pulse;
use super::rest::Touched;
use super::wal::Wal;
use super::{RunOptions, gone, marks, settings};
use crate::cluster::wake_agent;
use crate::db::locks::LockWatch;
use crate::db::{self, DbError, Doing};
use crate::error::{Result, RunError};
use crate::layout::{Subject, Target, crsqlite};
use crate::migration::Migration;
use crate::monitor::{Monitor, Progress};
use crate::plan::{Resolved, ResolvedChange, resolve, resolve_change, resolve_shipped_change};
use crate::state::{self, AppliedRow, ChangeRow, MigrationRow, Phase, SetRow};
use crate::throttle::{Clock, TuningError};
use crate::write::{Session, connect, give_up_soon};

/// The shortest and the longest lease period.
const LEASE: (Duration, Duration) = (Duration::from_secs(1), Duration::from_hours(1));

/// The kind of the event that says what was estimated.
pub(crate) const ESTIMATE: &str = "estimate";

/// What a job is for, which decides what has to fit before it begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose<'p> {
    /// Deriving: every expression is judged.
    Derive,
    /// Looking after a migration that this database knows: where it was fed by deltas, expressions
    /// need not fit.
    Tend,
    /// Taking a migration back, whatever became of its tables.
    TakeBack,
    /// Writing shipped values of the changes that are true here.
    Apply(Applying<'p>),
}

/// What a job applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Applying<'p> {
    /// By change: true where its values are shipped.
    pub shipped: &'p [bool],
    /// Whether only some rows are.
    pub partial: bool,
}

/// A job that holds its lease.
pub(crate) struct Job<'a> {
    pub db: PathBuf,
    pub migration: &'a Migration,
    pub options: &'a RunOptions,
    pub monitor: &'a dyn Monitor,
    /// Before the session: what is dropped first ends first.
    pulse: Pulse,
    pub session: Session<'a>,
    pub pace: Pace<'a>,
    pub started: Instant,
    /// The changes, resolved before anything was written.
    pub resolved: Vec<ResolvedChange>,
    /// How they depend on one another.
    pub(super) order: Order,
    /// Whether the job writes a chain of deltas, which has to have what it derives.
    pub(super) ships: bool,
    /// By the number of a change: rows that were derived again since they were proven.
    pub(super) touched: HashMap<i64, Touched>,
}

impl<'a> Job<'a> {
    /// Checks everything that can be checked, then takes the lease.
    pub(crate) fn begin_for(
        purpose: Purpose<'_>,
        db: &Path,
        migration: &'a Migration,
        options: &'a RunOptions,
        clock: &'a dyn Clock,
        monitor: &'a dyn Monitor,
    ) -> Result<Self> {
        let claiming = if options.no_wait { Claiming::Now(None) } else { Claiming::Watch };
        Self::begin_as((purpose, claiming), db, migration, options, clock, monitor)
    }

    /// As [`Self::begin_for`], claiming the lease in a certain way.
    pub(super) fn begin_as(
        (purpose, claiming): (Purpose<'_>, Claiming),
        db: &Path,
        migration: &'a Migration,
        options: &'a RunOptions,
        clock: &'a dyn Clock,
        monitor: &'a dyn Monitor,
    ) -> Result<Self> {
        let outputs = None::<fn(&Connection, &[ResolvedChange]) -> Result<()>>;
        let claim = (purpose, claiming);
        Ok(Self::begin_with(claim, db, migration, options, clock, monitor, outputs)?.0)
    }

    /// As [`Self::begin_for`]; `outputs` makes what the job writes elsewhere, before anything is
    /// written to the database.
    pub(super) fn begin_with<T>(
        (purpose, claiming): (Purpose<'_>, Claiming),
        db: &Path,
        migration: &'a Migration,
        options: &'a RunOptions,
        clock: &'a dyn Clock,
        monitor: &'a dyn Monitor,
        outputs: Option<impl FnOnce(&Connection, &[ResolvedChange]) -> Result<T>>,
    ) -> Result<(Self, Option<T>)> {
        let started = Instant::now();
        options.check()?;
        let mut conn = connect(db, options.crsqlite.as_deref())?;
        let (resolved, order) = check(&mut conn, db, migration, purpose, options)?;
        let begins = match purpose {
            Purpose::Derive | Purpose::Tend | Purpose::TakeBack => Phase::Filling,
            Purpose::Apply(applying) => {
                check_may_apply(&conn, migration, applying.partial)?;
                // Without its expression nothing tells whose the cells are.
                gone::must_be_noted(&mut conn, migration)?;
                Phase::Applying
            }
        };
        let outputs = outputs.map(|open| open(&conn, &resolved)).transpose()?;
        let mut pace = Pace::new((db, &conn), options, clock, monitor, &migration.id)?;
        use_wal(&conn, db, &options.cancel)?;
        let goes_on = || {
            let paused = Some("the Corrosion agent is busy".to_owned());
            let migration = migration.id.to_string();
            monitor.progress(&Progress { migration, paused, ..Progress::default() });
            !options.cancel.load(Ordering::Relaxed)
        };
        if let Some(why) = wake_agent(&conn, db, options.agent.as_deref(), &goes_on)? {
            monitor.warn(&why);
        }
        give_up_soon(&mut conn)?;
        pace.wal.begin(&conn)?;
        let lease = claim::lease(&mut conn, migration, (begins, claiming), options, clock)?;
        // In WAL mode for sure by now: there are locks to be seen.
        pace.locks = LockWatch::new(db);
        pace.begin(settings::begin(&mut conn, db, migration, options, monitor)?);
        let pulse = Pulse::start(&pace.file, db, &lease, options.lease);
        let mut session = Session::new(conn, lease, monitor)?;
        session.set_cancel(&options.cancel);
        session.set_fire_triggers(order.is_read || has_triggers(&resolved))?;
        if let Some(estimate) = &options.estimate {
            let id = migration.id.as_str();
            session.transact(|conn| Ok(state::event(conn, id, ESTIMATE, estimate)?))?;
        }
        let db = db.to_owned();
        let touched = HashMap::new();
        let job = Self {
            db,
            migration,
            options,
            monitor,
            pulse,
            session,
            pace,
            started,
            resolved,
            order,
            ships: false,
            touched,
        };
        Ok((job, outputs))
    }

    /// The migration's id.
    pub(crate) fn id(&self) -> &str {
        self.migration.id.as_str()
    }

    /// Threads that may work beside the writer.
    pub(super) fn threads(&self) -> usize {
        threads(self.pace.tuning().threads)
    }

    /// Ends the job: the WAL is left small, and the lease is given back.
    pub(crate) fn end(&mut self) -> Result<()> {
        if let Err(error) = self.pulse.stop() {
            self.monitor.warn(&format!("the heartbeat could not be written: {error}"));
        }
        if let Err(replaced) = self.pace.file.check() {
            // Whoever opens the new file would take the log of the old one for its own. Who has done so by
            // now may have written to it.
            if !LockWatch::new(&self.db).is_in_use() {
                Wal::finish(self.session.conn())?;
            }
            return Err(replaced.into());
        }
        self.session.release()?;
        Wal::finish(self.session.conn())?;
        // A reader can keep the WAL from being copied, and then nothing has synced it.
        db::make_durable(&self.db)?;
        if self.options.crsqlite.is_some() {
            crsqlite::finalize(self.session.conn())?;
        }
        Ok(())
    }

    /// After a schema change by somebody else: checks that nothing that we rely on has changed.
    /// Whether the rows may have been renumbered.
    pub(super) fn look_again(&mut self, subject: &Subject) -> Result<bool> {
        self.session.accept_schema()?;
        // Another migration may derive values from ours since.
        let order = Order::find(self.session.conn(), self.migration, &self.resolved);
        let is_read = order.map_or(true, |order| order.is_read);
        self.session.set_fire_triggers(is_read || has_triggers(&self.resolved))?;
        if let Some(table) = subject.altered(self.session.conn())? {
            return Err(RunError::altered(self.id(), &table));
        }
        marks::check(self, subject)?;
        Ok(!subject.table().scan.stable)
    }
}

/// Refuses what can be known not to fit before anything is written; the changes as they fit, and how they
/// depend on one another.
pub(super) fn check(
    conn: &mut Connection,
    db: &Path,
    migration: &Migration,
    purpose: Purpose<'_>,
    options: &RunOptions,
) -> Result<(Vec<ResolvedChange>, Order)> {
    gone::drop_broken(conn)?;
    let resolved = resolve_all(conn, migration, purpose)
        .map_err(|error| gone::or_forget(conn, migration, error))?;
    check_triggers(migration, &resolved, options)?;
    check_known(conn, migration)?;
    if purpose != Purpose::TakeBack {
        gone::check(conn, migration).map_err(|error| gone::or_forget(conn, migration, error))?;
    }
    super::or_set::check(conn, migration, &resolved, options.crsqlite.is_some())?;
    if !matches!(purpose, Purpose::Tend | Purpose::TakeBack) {
        super::index::check(conn, migration, &resolved)?;
        check_columns_are_free(conn, migration, &resolved)?;
    }
    let order = match Order::find(conn, migration, &resolved) {
        Err(RunError::Unfit { .. }) if purpose != Purpose::Derive => Order::of_file(resolved.len()),
        other => other?,
    };
    if purpose == Purpose::Derive {
        super::space::check(db, migration, &resolved, &options.tuning)?;
    }
    Ok((resolved, order))
}

/// Threads that may read `db` for a command that takes no lease.
///
/// Without a WAL a process gives up its lock when none of its connections reads: with several, a writer
/// that wants to commit would wait until they are done.
pub(super) fn readers(db: &Path, asked: usize) -> usize {
    if db::is_in_wal_mode(db) { threads(asked) } else { 1 }
}

/// `asked` threads, or one per core for 0.
fn threads(asked: usize) -> usize {
    match asked {
        0 => std::thread::available_parallelism().map_or(2, std::num::NonZero::get),
        n => n,
    }
}

impl RunOptions {
    pub(super) fn check(&self) -> Result<()> {
        self.tuning.validate()?;
        if !(LEASE.0..=LEASE.1).contains(&self.lease) {
            let problem = format!("is {} s; write 1 to 3600", self.lease.as_secs_f64());
            return Err(TuningError::Flag { flag: "lease-seconds", problem }.into());
        }
        Ok(())
    }
}

/// Whether triggers of the application fire on what is filled.
pub(super) fn has_triggers(resolved: &[ResolvedChange]) -> bool {
    resolved.iter().filter_map(ResolvedChange::column).any(|change| !change.triggers.is_empty())
}

fn check_triggers(
    migration: &Migration,
    resolved: &[ResolvedChange],
    options: &RunOptions,
) -> Result<()> {
    if options.user_triggers_allowed {
        return Ok(());
    }
    for (index, change) in resolved.iter().enumerate() {
        let Some(change) = change.column() else { continue };
        if let Some(trigger) = change.triggers.iter().find(|t| !t.replicated.is_empty()) {
            return Err(RunError::unfit(
                migration.at(index, "column"),
                format!(
                    "trigger {} fires on the column and writes {}, which is replicated: every row \
                     would write change records there",
                    db::quote::ident(&trigger.name),
                    trigger.replicated.join(", ")
                ),
                "drop the trigger for the time of the backfill, or allow it with --user-triggers \
                 allow",
            ));
        }
    }
    Ok(())
}

/// Refuses another file under an id that this database knows.
pub(super) fn check_known(conn: &Connection, migration: &Migration) -> Result<()> {
    if !state::exists(conn)? {
        return Ok(());
    }
    match MigrationRow::read(conn, migration.id.as_str())? {
        Some(known) => check_same(&known, migration),
        None => Ok(()),
    }
}

/// Refuses a file that is not the one that `known` was begun with, naming what differs.
pub(super) fn check_same(known: &MigrationRow, migration: &Migration) -> Result<()> {
    if known.digest == migration.digest {
        return Ok(());
    }
    // A text that does not parse was written by another release.
    let before = Migration::parse(&known.text, Path::new("the file that was run")).ok();
    let differs = before.and_then(|before| before.difference(migration));
    Err(RunError::refused(
        &known.id,
        match differs {
            Some(differs) => format!("this database has run another file under that id: {differs}"),
            None => "this database has run another file under that id".to_owned(),
        },
        if known.phase == Phase::Failed {
            format!(
                "that one has failed: `dotfill forget {} --db FILE`, then run this one",
                known.id
            )
        } else {
            "give the changed migration a new id, or use the file that was run; `dotfill status \
             --db FILE` lists the migrations"
                .to_owned()
        },
    ))
}

/// Refuses a column that another migration fills here, and the tables and the view that another
/// one's set has: each would take the other's values for its own, and overwrite them.
fn check_columns_are_free(
    conn: &Connection,
    migration: &Migration,
    resolved: &[ResolvedChange],
) -> Result<()> {
    if !state::exists(conn)? {
        return Ok(());
    }
    let id = migration.id.as_str();
    for other in MigrationRow::all(conn)? {
        if other.id == id || other.phase == Phase::RolledBack {
            continue;
        }
        for change in ChangeRow::of(conn, &other.id)? {
            let is_shared = |target: &Target| {
                change.table.eq_ignore_ascii_case(&target.table.name)
                    && change.column.eq_ignore_ascii_case(&target.column)
            };
            let set = SetRow::read(conn, change.n)?;
            let shared = resolved.iter().find_map(|resolved| match (resolved, &set) {
                (ResolvedChange::Column(resolved), None) => {
                    is_shared(&resolved.target).then(|| {
                        format!("column {} of table {} is filled", change.column, change.table)
                    })
                }
                (ResolvedChange::OrSet(resolved), Some(set)) => {
                    let name = super::or_set::shared_name(&resolved.target, set)?;
                    Some(format!("{} is made", db::quote::ident(name)))
                }
                // What indexes share is looked for elsewhere.
                (ResolvedChange::Column(_), Some(_))
                | (ResolvedChange::OrSet(_), None)
                | (ResolvedChange::Index(_) | ResolvedChange::Gone, _) => None,
            });
            if let Some(shared) = shared {
                let other_id = &other.id;
                return Err(RunError::refused(
                    id,
                    format!(
                        "{shared} by migration {other_id} already (it is {}): each would \
                         overwrite the other's values",
                        other.phase
                    ),
                    format!(
                        "`dotfill rollback {other_id} --db FILE` takes its values back; `dotfill \
                         close {other_id} --db FILE`, then `dotfill forget {other_id} --db FILE` \
                         keep them"
                    ),
                ));
            }
        }
    }
    Ok(())
}

/// Refuses deltas for a replica whose own work on the migration they could spoil, and some rows for
/// one that would take them for all.
fn check_may_apply(conn: &Connection, migration: &Migration, partial: bool) -> Result<()> {
    let id = migration.id.as_str();
    let known = if state::exists(conn)? { MigrationRow::read(conn, id)? } else { None };
    let (problem, remedy) = match known.map(|row| row.phase) {
        None | Some(Phase::Applying) if partial => (
            "these deltas hold only some of its rows, and this replica lacks the others",
            "apply a complete export first".to_owned(),
        ),
        None | Some(Phase::Applying | Phase::Applied | Phase::Following | Phase::Closed) => {
            return Ok(());
        }
        Some(Phase::Filling) => (
            "this replica has begun to derive the values itself",
            format!(
                "`dotfill run {id} --db FILE` continues that; or `dotfill rollback {id} --db \
                 FILE`, `dotfill forget {id} --db FILE`, then apply again"
            ),
        ),
        Some(Phase::Failed) => (
            "this replica has tried to derive the values itself, and failed",
            format!(
                "`dotfill rollback {id} --db FILE`, `dotfill forget {id} --db FILE`, then \
                     apply again"
            ),
        ),
        Some(Phase::RollingBack | Phase::RolledBack) => (
            "it was rolled back here",
            format!(
                "`dotfill rollback {id} --db FILE` completes that, `dotfill forget {id} --db \
                 FILE` removes its traces; then apply again"
            ),
        ),
    };
    Err(RunError::refused(id, problem, remedy))
}

fn resolve_all(
    conn: &mut Connection,
    migration: &Migration,
    purpose: Purpose<'_>,
) -> Result<Vec<ResolvedChange>> {
    let fed = purpose == Purpose::Tend && was_fed(conn, migration)?;
    let mut resolved = Vec::new();
    for index in 0..migration.changes.len() {
        let column = |resolved: Resolved| ResolvedChange::Column(Box::new(resolved));
        resolved.push(match purpose {
            Purpose::Apply(apply) if apply.shipped.get(index) == Some(&true) => {
                resolve_shipped_change(conn, migration, index)?
            }
            Purpose::Apply(_) => column(resolve(conn, migration, index)?),
            Purpose::TakeBack => gone::resolve_rest(conn, migration, index)?,
            Purpose::Tend if fed => match resolve_change(conn, migration, index) {
                Err(RunError::Unfit { .. }) => resolve_shipped_change(conn, migration, index)?,
                other => other?,
            },
            Purpose::Derive | Purpose::Tend => resolve_change(conn, migration, index)?,
        });
    }
    Ok(resolved)
}

/// Whether deltas of the migration have been applied here.
pub(super) fn was_fed(conn: &Connection, migration: &Migration) -> Result<bool, DbError> {
    Ok(AppliedRow::read(conn, migration.id.as_str())?.is_some())
}

/// Sees to it that the database is in WAL mode.
fn use_wal(conn: &Connection, db: &Path, cancel: &AtomicBool) -> Result<(), DbError> {
    /// The change needs the file for itself, and lets nobody begin to read while it waits for others to
    /// end.
    const MOMENT: Duration = Duration::from_millis(10);
    let mode = |sql: &str| conn.query_row(sql, [], |row| row.get::<_, String>(0));
    if mode("PRAGMA journal_mode").doing("read the journal mode")? == "wal" {
        return Ok(());
    }
    conn.busy_timeout(MOMENT).doing("configure the connection")?;
    let refused = |problem: String| DbError::Unusable {
        path: db.to_owned(),
        problem,
        remedy: "dotfill needs WAL mode, so that readers and writers do not wait for it: run \
                 `PRAGMA journal_mode = WAL` while nobody else has the database open, on a file \
                 system with shared memory"
            .to_owned(),
    };
    let what = "change the journal mode to WAL";
    match db::until_free(conn, what, cancel, || mode("PRAGMA journal_mode = WAL")) {
        Ok(now) if now == "wal" => Ok(()),
        Ok(now) => Err(refused(format!("its journal mode is {now} and cannot be changed to WAL"))),
        Err(error @ DbError::Interrupted { .. }) => Err(error),
        Err(error) => Err(refused(error.to_string())),
    }
}

/// How far the fill of some changes is, from 0 to 100.
#[expect(clippy::cast_precision_loss, reason = "a percentage for people")]
pub fn percent(changes: &[ChangeRow]) -> f64 {
    let (mut done, mut total) = (0_u64, 0_u64);
    for change in changes {
        let rows = change.rows_total.max(1);
        total += rows;
        done += if change.filled { rows } else { change.counters.rows_passed.min(rows - 1) };
    }
    if total == 0 { 0.0 } else { 100.0 * done as f64 / total as f64 }
}
