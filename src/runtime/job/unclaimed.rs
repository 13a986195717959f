//! The start of a job: opens the database, and claims the lease. The lease is the stored right of one process to run a
//! migration.

use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::Instant;

use rusqlite::Connection;

use super::claim::{self, Claiming};
use super::error::Result;
use super::journal::Journal;
use super::known::check_known;
use super::monitor::{Monitor, Progress};
use super::options::RunOptions;
use super::pace::Pace;
use super::session::{self, Session, give_up_soon};
use super::state::lease::heartbeat::Pulse;
use super::state::{self, Phase};
use super::throttle::SystemClock;
use super::{ESTIMATE, Job, application, settings, track, triggers};
use crate::db::cluster::{AgentStart, wake_agent};
use crate::db::locks::LockWatch;
use crate::migration::Migration;

/// A job that has opened its database, and has no lease yet.
pub struct Unclaimed<'a> {
    pub conn: Connection,
    pub db: &'a Path,
    pub migration: &'a Migration,
    pub options: &'a RunOptions,
    started: Instant,
}

/// The settings with which an engine starts its job.
#[derive(Clone, Copy, Debug)]
pub struct Start {
    /// The migration's initial state, such as "filling". It is stored only if the migration is new to this database.
    pub phase: Phase,
    /// Whether dotfill's own triggers must fire for the job's writes.
    pub fires_own_triggers: bool,
}

impl Default for Start {
    fn default() -> Self {
        Self { phase: Phase::Filling, fires_own_triggers: false }
    }
}

impl<'a> Unclaimed<'a> {
    /// Opens the database for a migration that has run on it before, and refuses any other migration.
    pub fn open_known(
        db: &'a Path,
        migration: &'a Migration,
        options: &'a RunOptions,
    ) -> Result<Self> {
        let conn = session::open(db)?;
        options.check()?;
        check_known(&conn, db, migration)?;
        Self::with_connection(conn, db, migration, options)
    }

    /// Checks the options, and sets up `conn`, which comes from [`session::open`].
    pub fn with_connection(
        conn: Connection,
        db: &'a Path,
        migration: &'a Migration,
        options: &'a RunOptions,
    ) -> Result<Self> {
        let started = Instant::now();
        options.check()?;
        let conn = session::equip(conn, options.crsqlite.as_deref())?;
        options.functions.load_collations(&conn)?;
        track::drop_broken(&conn)?;
        crate::job::earlier::sets::upgrade(&conn)?;
        Ok(Self { conn, db, migration, options, started })
    }

    /// Runs `work` as a job without a lease, inside a single transaction, and closes the database. After an error,
    /// nothing is written. Other connections cannot see that transaction's writes, so the job has no reader threads.
    pub fn in_one_transaction<T>(
        self,
        monitor: &'a dyn Monitor,
        work: impl FnOnce(&mut Job<'a>) -> Result<T>,
    ) -> Result<T> {
        let Self { conn, db, migration, options, started } = self;
        let mut session = Session::without_lease(conn, monitor, &options.cancel)?;
        session.begin_enclosure()?;
        let pace = Pace::new((db, session.conn()), options, monitor, &migration.id)?;
        pace.wal.checkpointer().stay_idle();
        pace.readers.forbid();
        let skips_triggers = triggers::are_skipped(session.conn(), migration.id.as_str(), options)?;
        session.set_fire_triggers(false, skips_triggers)?;
        let mut job = Job {
            db: db.to_owned(),
            migration,
            options,
            monitor,
            journal: Journal::Keep,
            skips_triggers,
            pulse: Pulse::default(),
            pace,
            session,
            started,
            index_method: None,
        };
        let done = work(&mut job)?;
        job.pace.file.check()?;
        job.session.commit_enclosure().map(|()| done)
    }

    /// Takes the lease, and records the migration if it is new.
    pub fn claim(
        self,
        claiming: Claiming,
        start: Start,
        monitor: &'a dyn Monitor,
    ) -> Result<Job<'a>> {
        let Self { mut conn, db, migration, options, started } = self;
        // Read the application's `SQLite` version first. Changing the journal mode is a write, which replaces that
        // version in the file's header with dotfill's own.
        let sqlite = application::sqlite_version(&conn, options)?;
        let mut pace = Pace::new((db, &conn), options, monitor, &migration.id)?;
        let journal = Journal::use_wal(&conn, db, Some(migration), &options.cancel)?;
        let should_continue = || {
            let paused = Some("the Corrosion agent is busy".to_owned());
            let migration = migration.id.to_string();
            monitor.progress(&Progress { migration, paused, ..Progress::default() });
            !options.cancel.load(Ordering::Relaxed)
        };
        if let Some(why) = wake_agent(&conn, db, options.agent.as_deref(), &should_continue)? {
            monitor.warn(&why);
        }
        give_up_soon(&mut conn)?;
        let agent_start = AgentStart::new(db, &conn)?;
        agent_start.wait();
        pace.wal.begin(&conn, pace.has_neighbour())?;
        let lease = claim::lease(
            &mut conn,
            migration,
            (start.phase, claiming, sqlite),
            options,
            &SystemClock::new(),
        )?;
        // The database is in WAL mode by now, so its locks can be watched.
        pace.locks = LockWatch::new(db);
        pace.begin(settings::begin(&mut conn, db, migration, options, monitor)?);
        let for_pulse = agent_start.clone();
        let must_wait = Box::new(move || for_pulse.is_under_way());
        let pulse = Pulse::start(db, &lease, options.lease, must_wait);
        let mut session = Session::new(conn, lease, monitor, &options.cancel)?;
        session.yield_to(agent_start);
        session.paced_gap = Some(pace.gap.clone());
        let id = migration.id.as_str();
        let skips_triggers = triggers::are_skipped(session.conn(), id, options)?;
        if skips_triggers != triggers::was_skipped(session.conn(), id)? {
            session.transact_again(|conn| Ok(triggers::remember(conn, id, skips_triggers)?))?;
        }
        session.set_fire_triggers(start.fires_own_triggers, skips_triggers)?;
        if let Some(estimate) = &options.estimate {
            session.transact(|conn| Ok(state::event(conn, id, ESTIMATE, estimate)?))?;
        }
        let db = db.to_owned();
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
            index_method: None,
        })
    }
}
