//! What every command that writes has in common: the checked database, the lease, the session and
//! the pace.

pub(crate) mod alarm;
pub(crate) mod application;
pub(crate) mod ask;
pub(crate) mod btree;
pub(crate) mod cancellable;
pub(crate) mod claim;
pub(crate) mod error;
pub(crate) mod firing;
pub(crate) mod journal;
#[doc(hidden)]
pub mod monitor;
pub(crate) mod options;
pub(crate) mod ordered;
pub(crate) mod pace;
pub(crate) mod progress;
pub(crate) mod readers;
pub(crate) mod report;
pub(crate) mod restart;
pub(crate) mod session;
pub(crate) mod settings;
pub(crate) mod share;
pub(crate) mod space;
#[doc(hidden)]
pub mod state;
#[doc(hidden)]
pub mod throttle;
pub(crate) mod track;
pub(crate) mod triggers;
pub(crate) mod wal;

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::Instant;

use rusqlite::Connection;

use crate::db::cluster::{AgentStart, wake_agent};
use crate::db::crdt::crsqlite;
use crate::db::locks::LockWatch;
use crate::db::{self, DbError};
use crate::derived::kind::Subject;
use crate::derived::kind::resolve::ResolvedChange;
use crate::derived::pipeline::check::{Purpose, check, check_known};
use crate::derived::pipeline::marks;
use crate::derived::pipeline::order::Order;
use crate::derived::pipeline::verify::again::Touched;
use crate::migration::Migration;
use claim::Claiming;
use error::{Result, RunError};
use journal::Journal;
use monitor::{Monitor, Progress};
use options::RunOptions;
use pace::Pace;
use session::{Session, give_up_soon};
use state::Phase;
use state::lease::heartbeat::Pulse;
use throttle::SystemClock;
use wal::Wal;

/// The kind of the event that says what was estimated.
pub(crate) const ESTIMATE: &str = "estimate";

/// A job that holds its lease.
pub(crate) struct Job<'a> {
    pub db: PathBuf,
    pub migration: &'a Migration,
    pub options: &'a RunOptions,
    pub monitor: &'a dyn Monitor,
    journal: Journal,
    /// Whether the application's triggers are kept from firing.
    skips_triggers: bool,
    pulse: Pulse,
    pub pace: Pace<'a>,
    /// Dropped after the two above: the last connection removes the WAL, if it can write.
    pub session: Session<'a>,
    pub started: Instant,
    /// The changes, resolved before anything was written.
    pub resolved: Vec<ResolvedChange>,
    /// How they depend on one another.
    pub(crate) order: Order,
    /// Whether the job writes a chain of deltas, which has to have what it derives.
    pub(crate) ships: bool,
    /// By the number of a change: rows that were derived again since they were verified.
    pub(crate) touched: HashMap<i64, Touched>,
}

/// A job that was checked, and has written nothing yet.
pub(crate) struct Planned<'a> {
    pub conn: Connection,
    pub resolved: Vec<ResolvedChange>,
    pub db: &'a Path,
    pub migration: &'a Migration,
    pub options: &'a RunOptions,
    order: Order,
    /// The phase of a migration that it begins.
    begins: Phase,
    warnings: Vec<String>,
    started: Instant,
}

impl<'a> Planned<'a> {
    /// Checks everything that can be checked.
    pub fn new(
        purpose: Purpose<'_>,
        db: &'a Path,
        migration: &'a Migration,
        options: &'a RunOptions,
    ) -> Result<Self> {
        Self::on(session::open(db)?, purpose, db, migration, options)
    }

    /// The same on a connection of [`session::open`].
    pub fn on(
        conn: Connection,
        purpose: Purpose<'_>,
        db: &'a Path,
        migration: &'a Migration,
        options: &'a RunOptions,
    ) -> Result<Self> {
        let started = Instant::now();
        options.check()?;
        if matches!(purpose, Purpose::Tend | Purpose::TakeBack) {
            check_known(&conn, db, migration)?;
        }
        let mut conn = session::equip(conn, options.crsqlite.as_deref())?;
        let (resolved, order) = check(&mut conn, db, migration, purpose, options)?;
        let begins = if let Purpose::Apply(_) = purpose { Phase::Applying } else { Phase::Filling };
        let warnings = match purpose {
            Purpose::Derive | Purpose::Apply(_) => {
                crate::derived::pipeline::application::check(&conn, migration, &resolved, options)?
            }
            Purpose::Tend | Purpose::TakeBack => Vec::new(),
        };
        Ok(Self { conn, resolved, db, migration, options, order, begins, warnings, started })
    }

    /// Takes the lease, unless its holder is at work.
    pub fn begin(self, monitor: &'a dyn Monitor) -> Result<Job<'a>> {
        let claiming = if self.options.no_wait { Claiming::Now(None) } else { Claiming::Watch };
        self.claim(claiming, monitor)
    }

    /// Takes the lease in a certain way.
    pub fn claim(self, claiming: Claiming, monitor: &'a dyn Monitor) -> Result<Job<'a>> {
        let Self { mut conn, db, migration, options, resolved, order, begins, warnings, started } =
            self;
        // Changing the journal mode is a write, which replaces the version in the header.
        let sqlite = application::sqlite_version(&conn, options)?;
        let mut pace = Pace::new((db, &conn), options, monitor, &migration.id)?;
        let journal = Journal::use_wal(&conn, db, &options.cancel, monitor)?;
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
        let agent_start = AgentStart::watch(db, &conn)?;
        agent_start.wait();
        pace.wal.begin(&conn)?;
        let lease = claim::lease(
            &mut conn,
            migration,
            (begins, claiming, sqlite),
            options,
            &SystemClock::new(),
        )?;
        warnings.iter().for_each(|warning| monitor.warn(warning));
        // In WAL mode for sure by now: there are locks to be seen.
        pace.locks = LockWatch::new(db);
        pace.begin(settings::begin(&mut conn, db, migration, options, monitor)?);
        let for_pulse = agent_start.clone();
        let must_wait = Box::new(move || for_pulse.is_under_way());
        let pulse = Pulse::start(db, &lease, options.lease, must_wait);
        let mut session = Session::new(conn, lease, monitor, &options.cancel)?;
        session.yield_to(agent_start);
        let id = migration.id.as_str();
        let skips_triggers = triggers::are_skipped(session.conn(), id, options)?;
        if skips_triggers != triggers::was_skipped(session.conn(), id)? {
            session.transact_again(|conn| Ok(triggers::remember(conn, id, skips_triggers)?))?;
        }
        session.set_fire_triggers(order.fires_triggers, skips_triggers)?;
        triggers::announce(&resolved, monitor);
        if let Some(estimate) = &options.estimate {
            session.transact(|conn| Ok(state::event(conn, id, ESTIMATE, estimate)?))?;
        }
        let db = db.to_owned();
        let touched = HashMap::new();
        Ok(Job {
            db,
            migration,
            options,
            monitor,
            journal,
            skips_triggers,
            pulse,
            pace,
            session,
            started,
            resolved,
            order,
            ships: false,
            touched,
        })
    }
}

impl<'a> Job<'a> {
    /// The connection, for reading.
    pub fn conn(&self) -> &Connection {
        self.session.conn()
    }

    /// Where the migration stands.
    pub fn phase(&self) -> Result<Option<Phase>, DbError> {
        Phase::of(self.conn(), self.id())
    }

    /// Waits until the next batch may be written. Returns how many rows it may have.
    pub fn turn(&mut self) -> Result<u64> {
        let rows = self.pace.before_batch(&mut self.session);
        self.pace.finish_gap();
        rows
    }

    /// Does `work` again whenever somebody changes the schema meanwhile, as long as `subject` fits it.
    pub fn steadily<T>(
        &mut self,
        subject: &Subject,
        mut work: impl FnMut(&mut Self) -> Result<T>,
    ) -> Result<T> {
        restart::retry(self, |job, is_retry| {
            if is_retry {
                job.look_again(subject)?;
            }
            work(job)
        })
    }

    /// Ends the job, whatever came of it.
    pub fn end<T>(&mut self, result: Result<T>) -> Result<T> {
        // If somebody else has the lease now, nothing of it is ours to give back.
        let ended = if let Err(RunError::Replaced) = result { Ok(()) } else { self.leave() };
        result.map_err(|error| self.blame_triggers(error)).and_then(|value| ended.map(|()| value))
    }

    /// Adds to `error` the application's triggers that caused it, or may have.
    pub(crate) fn blame_triggers(&self, error: RunError) -> RunError {
        triggers::blame(self.conn(), &self.resolved, error)
    }

    /// The migration's id.
    pub(crate) fn id(&self) -> &'a str {
        self.migration.id.as_str()
    }

    /// Threads that may work beside the writer.
    pub(crate) fn threads(&self) -> usize {
        threads(self.pace.tuning().threads)
    }

    /// Leaves the WAL small, and gives the lease back.
    fn leave(&mut self) -> Result<()> {
        if let Err(error) = self.pulse.stop() {
            self.monitor.warn(&format!("the heartbeat could not be written: {error}"));
        }
        if let Err(replaced) = self.pace.file.check() {
            // Whoever opens the new file would take the log of the old one for its own. Who has done so by
            // now may have written to it.
            if !LockWatch::new(&self.db).is_in_use() {
                Wal::empty(self.session.conn())?;
            }
            return Err(replaced.into());
        }
        self.session.release()?;
        Wal::finish(self.session.conn())?;
        if self.options.crsqlite.is_some() {
            crsqlite::finalize(self.session.conn())?;
        }
        self.pace.readers.close_idle();
        self.journal.finish(self.session.conn(), self.monitor)?;
        // A reader can keep the WAL from being copied, and then nothing has synced it.
        Ok(db::make_durable(&self.db)?)
    }

    /// After a schema change by somebody else: checks that nothing that we rely on has changed.
    /// Whether the rows may have been renumbered.
    pub(crate) fn look_again(&mut self, subject: &Subject) -> Result<bool> {
        self.session.accept_schema()?;
        // Another migration may derive values from ours since.
        let order = Order::find(self.session.conn(), self.migration, &self.resolved);
        let needed = order.map_or(true, |order| order.fires_triggers);
        self.session.set_fire_triggers(needed, self.skips_triggers)?;
        let altered = match subject.altered(self.conn()) {
            Err(DbError::Unusable { .. }) => Some(subject.table().sql()),
            altered => altered?,
        };
        if let Some(table) = altered {
            return Err(RunError::altered(self.id(), &table));
        }
        marks::check(self, subject)?;
        Ok(!subject.table().scan.stable)
    }
}

/// Threads that may read `db` for a command that takes no lease.
///
/// Without a WAL a process gives up its lock when none of its connections reads: with several, a writer
/// that wants to commit would wait until they are done.
pub(crate) fn readers(db: &Path, asked: usize) -> usize {
    if db::is_in_wal_mode(db) { threads(asked) } else { 1 }
}

/// `asked` threads, or one per core for 0.
pub(crate) fn threads(asked: usize) -> usize {
    match asked {
        0 => std::thread::available_parallelism().map_or(2, std::num::NonZero::get),
        n => n,
    }
}
