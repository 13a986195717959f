//! Paced work on a database that belongs to no migration. It has no lease, and stores no state.

use std::path::Path;
use std::sync::LazyLock;

use rusqlite::Connection;

use super::checkpointer::count_pages;
use super::error::Result;
use super::journal::Journal;
use super::monitor::Monitor;
use super::options::RunOptions;
use super::pace::{Next, Pace};
use super::session::{self, Session};
use super::wal::schedule::CROWDED_PAGES;
use super::{application, state};
use crate::db::cluster::AgentStart;
use crate::db::crdt::reader;
use crate::db::locks::LockWatch;
use crate::db::{self, Sql};
use crate::migration::MigrationId;

/// What reports of progress have in place of a migration.
static ID: LazyLock<MigrationId> =
    LazyLock::new(|| MigrationId::new("dotfill-upkeep").expect("a valid id"));

pub(crate) struct Upkeep<'a> {
    pub pace: Pace<'a>,
    /// Dropped after the pace: the last connection removes the WAL.
    pub session: Session<'a>,
}

impl<'a> Upkeep<'a> {
    /// Does `work` on `conn` in WAL mode, beside the checkpointer, and makes it durable.
    pub fn run<T>(
        (db, conn): (&Path, Connection),
        options: &RunOptions,
        monitor: &'a dyn Monitor,
        work: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<T> {
        let mut conn = session::equip(conn, None)?;
        // Any write replaces the version in the header.
        let sqlite = application::sqlite_version(&conn, options)?;
        // The user's `--pause-when` must not run on `conn`, which may have privileges.
        let mut pace = Pace::new((db, &reader(db)?), options, monitor, &ID)?;
        let journal = Journal::use_wal(&conn, db, None, &options.cancel)?;
        session::give_up_soon(&mut conn)?;

        let agent_start = AgentStart::new(db, &conn)?;
        let mut session = Session::without_lease(conn, monitor, &options.cancel)?;
        session.yield_to(agent_start);
        session.set_fire_triggers(false, true)?;
        pace.locks = LockWatch::new(db);
        pace.begin(options.tuning.clone());
        if sqlite.is_some() && state::exists(session.conn())? {
            session.transact_again(|conn| Ok(db::application::record(conn, sqlite)?))?;
        }

        let mut upkeep = Self { pace, session };
        let result = upkeep.pace.wal.checkpointer().beside(|| work(&mut upkeep));
        let ended = upkeep.end(db, journal, monitor);
        result.and_then(|value| ended.map(|()| value))
    }

    /// Waits until the next short snapshot may begin. Snapshots that follow each other without a
    /// checkpoint would keep the WAL from restarting, as a long one does.
    pub fn before_snapshot(&mut self) -> Result<()> {
        self.pace.wait_while_paused(&mut self.session, Next::Reading)?;
        let conn = self.session.conn();
        let (pages, copied) = count_pages(conn);
        if pages >= CROWDED_PAGES && copied < pages && self.pace.has_company() {
            self.pace.wal.checkpointer().prepare_restart(conn, &self.pace.locks)?;
        }
        Ok(())
    }

    /// Copies the WAL into the database unless a reader prevents that. Only such a complete
    /// checkpoint shortens the file. Returns whether the file is as short as the database.
    pub fn shorten_file(&self, db: &Path) -> Result<bool> {
        let conn = self.session.conn();
        self.pace.wal.checkpointer().prepare_restart(conn, &self.pace.locks)?;
        let file_bytes = db::file_bytes(db);
        Ok(file_bytes <= self.pace.wal.bytes(conn.setting("page_count")?))
    }

    fn end(&mut self, db: &Path, journal: Journal, monitor: &dyn Monitor) -> Result<()> {
        let Self { pace, session } = self;
        let has_writers = session.has_seen_writer();
        pace.settle_wal(session)?;
        super::check_not_replaced(pace, session.conn(), db)?;
        pace.wal.end(session.conn(), &pace.locks, has_writers)?;
        pace.readers.close_idle();
        journal.finish(session.conn(), monitor)?;
        Ok(db::make_durable(db)?)
    }
}
