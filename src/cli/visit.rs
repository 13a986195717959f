//! The single connection that a command uses for a small database among many, until that database needs a job.
//!
//! A *visit* is the time for which the command keeps that connection open. The *files* are the command's migration
//! files.
//!
//! Opening a database parses its whole schema, and closing it deletes its WAL. For a small database, that costs as much
//! as the migration.

use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use rusqlite::Connection;

use super::files::File;
use crate::db::{self, Access, DbError, Sql};
use crate::script::at_once::Judgements;

pub(super) struct Visit {
    /// A cache that all databases of the command share. It holds the results of checking the migration files, so that
    /// databases with the same schema are checked only once.
    pub judgements: Arc<Judgements>,
    state: Mutex<State>,
}

/// The state of the connection. The number is its `data_version` when it was opened, which changes if another
/// connection commits.
enum State {
    NotOpened,
    Open(Connection, i64),
    /// The connection was set up to run the files in one transaction, and cannot serve that purpose a second time.
    Written(Connection, i64),
    Over,
}

impl Visit {
    pub fn new(judgements: &Arc<Judgements>) -> Self {
        Self { judgements: Arc::clone(judgements), state: Mutex::new(State::NotOpened) }
    }

    /// Takes the state out of the visit, and opens the database on the first call. An error is dropped here, because
    /// the caller then opens the database itself and reports it.
    fn take(&self, db: &Path) -> State {
        match std::mem::replace(&mut *self.state.lock(), State::Over) {
            State::NotOpened => {
                let open = |conn: Connection| Ok((conn.setting("data_version")?, conn));
                match db::open(db, Access::Write).and_then(open) {
                    Ok((version, conn)) => State::Open(conn, version),
                    Err(_) => State::Over,
                }
            }
            state => state,
        }
    }

    /// Lends the connection to `write`, which runs the files in one transaction. If that succeeds, `write` leaves the
    /// connection in its argument, and the visit keeps it.
    pub fn write<T>(&self, db: &Path, write: impl FnOnce(&mut Option<Connection>) -> T) -> T {
        let State::Open(conn, version) = self.take(db) else { return write(&mut None) };
        let mut lent = Some(conn);
        let done = write(&mut lent);
        *self.state.lock() = lent.map_or(State::Over, |conn| State::Written(conn, version));
        done
    }

    /// Closes the connection. A job's own connection must be the last one open, so that it can remove the WAL and
    /// restore the journal mode.
    pub fn end(&self) {
        *self.state.lock() = State::Over;
    }

    /// Closes the connection. Returns the description of the database's file, such as its size, if no other connection
    /// has written it since the visit began. Otherwise returns `None`.
    pub fn end_undisturbed(&self, db: &Path) -> Option<File> {
        let state = std::mem::replace(&mut *self.state.lock(), State::Over);
        let (State::Open(conn, version) | State::Written(conn, version)) = state else {
            return None;
        };
        File::at(db).filter(|_| conn.setting("data_version").is_ok_and(|now: i64| now == version))
    }

    /// Calls `read` with the visit's connection, or with a new one if the visit is over.
    pub fn read<T>(
        &self,
        db: &Path,
        read: impl FnOnce(&Connection) -> Result<T, DbError>,
    ) -> Result<T, DbError> {
        let state = self.take(db);
        let (State::Open(conn, _) | State::Written(conn, _)) = &state else {
            return read(&db::open(db, Access::Read)?);
        };
        let found = read(conn);
        *self.state.lock() = state;
        found
    }
}
