//! The journal mode of a database during a job.
//!
//! A job needs WAL mode, so that the application's readers and dotfill's own do not block its
//! writer. The database returns to its rollback journal when the job ends. A connection that has read
//! it meanwhile prevents that for as long as it is open, so the job is refused beside one.
//!
//! An empty file beside the database, the *note*, exists from before the switch until the return. After a kill, or if a
//! connection was not seen, a later command finds it and restores the journal. A framework's own connection takes part in
//! its jobs, so its adapter does that when they have ended.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rusqlite::Connection;

use super::session::without_waiting;
use crate::db::locks::LockWatch;
use crate::db::{self, DbError, Doing, Sql};
use crate::job::monitor::Monitor;
use crate::migration::Migration;
use crate::migration::script::{Action, Upkeep};

/// What the name of the note adds to that of its database.
pub const NOTE_SUFFIX: &str = "-dotfill-journal";

/// The size up to which a job is brief.
pub const SMALL_BYTES_MAX: u64 = 8 << 20;

/// No larger database is taken to consist of empty tables.
const SCHEMA_BYTES_MAX: u64 = 128 << 20;

/// How long a job waits for other programs to close the database: before the switch, and before the return.
const CLOSING: Duration = Duration::from_secs(5);
/// For so long a small database must be unused, if another program has it open.
const QUIET: Duration = Duration::from_millis(200);
const POLL: Duration = Duration::from_millis(10);

static SERVES_FRAMEWORK: AtomicBool = AtomicBool::new(false);

/// Accepts the connection of the framework that has started this process.
pub fn serve_framework() {
    SERVES_FRAMEWORK.store(true, Ordering::Relaxed);
}

/// The path of the note that `db` must get its rollback journal back.
pub fn note_path(db: &Path) -> PathBuf {
    db::beside(db, NOTE_SUFFIX)
}

/// Deletes the note, so that the present journal mode stays.
pub fn remove_note(db: &Path) -> Result<(), DbError> {
    let note = note_path(db);
    match std::fs::remove_file(&note) {
        Err(error) if note.exists() => Err(DbError::io(&note, "delete it")(error)),
        _ => Ok(()),
    }
}

fn write_note(db: &Path) -> Result<(), DbError> {
    let note = note_path(db);
    match std::fs::File::create_new(&note) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => {
            Err(DbError::io(&note, "create it")(error))
        }
        _ => Ok(()),
    }
}

/// Says that `db` has not got its rollback journal back.
pub fn describe_wal_mode(db: &Path) -> String {
    format!(
        "the database stays in WAL mode until a later command finds it unused, and a copy of its \
         file alone is no backup; to keep WAL mode, delete {}",
        note_path(db).display()
    )
}

/// Restores the rollback journal that an earlier command has failed to, unless the database is open.
pub fn restore_if_noted(db: &Path) -> Result<(), DbError> {
    if note_path(db).exists() {
        restore(&db::open(db, db::Access::Write)?)?;
    }
    Ok(())
}

/// Tries once to restore the rollback journal, and returns whether the database has it.
fn restore(conn: &Connection) -> Result<bool, DbError> {
    db::set_syncs(conn, false)?;
    // The file does not record which rollback mode was in use: each connection chooses its own.
    match without_waiting(|| mode(conn, " = DELETE")) {
        Ok(now) if now != "wal" => {
            remove_note(Path::new(conn.path().unwrap_or_default())).map(|()| true)
        }
        Err(error) if !db::is_busy(&error) => Err(error).doing("restore the journal mode"),
        _ => Ok(false),
    }
}

/// Whether the database is small, apart from the page that each table and index takes even if it is empty. Otherwise a long
/// history would outgrow the limit by its schema alone. `conn` is a connection to it, if there is one yet.
pub fn is_small(db: &Path, conn: Option<&Connection>) -> bool {
    let Ok(size) = std::fs::metadata(db).map(|file| file.len()) else { return false };
    let is_schema = |conn: &Connection| {
        let empty_bytes = db::schema::count_objects(conn)? * conn.setting::<u64>("page_size")?;
        Ok::<_, DbError>(size <= SMALL_BYTES_MAX + empty_bytes)
    };
    let measure = || conn.map_or_else(|| is_schema(&db::crdt::reader(db)?), is_schema);
    size <= SMALL_BYTES_MAX || size <= SCHEMA_BYTES_MAX && measure().unwrap_or(false)
}

/// Whether the database [is small](is_small), and no other process has it open.
pub fn is_small_and_idle(conn: &Connection) -> bool {
    let db = Path::new(conn.path().unwrap_or_default());
    is_small(db, Some(conn)) && !LockWatch::new(db).is_in_use()
}

/// What to do with the journal mode when the job ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Journal {
    Keep,
    /// Restore it, and wait so long for other programs to close the database.
    Restore(Duration),
}

impl Journal {
    /// Puts the database in WAL mode; permanently if the `migration` asks for that.
    pub(crate) fn use_wal(
        conn: &Connection,
        db: &Path,
        migration: Option<&Migration>,
        cancel: &AtomicBool,
    ) -> Result<Self, DbError> {
        let is_wal = || mode(conn, "").map(|now| now == "wal").doing("read the journal mode");
        let is_asked = migration.is_some_and(sets_wal_mode);
        if is_asked {
            remove_note(db)?;
        } else if !is_wal()? {
            check_can_return(db, CLOSING, cancel)?;
        }
        // Another process may have switched meanwhile.
        if is_wal()? {
            db::set_syncs(conn, true)?;
            return Ok(if note_path(db).exists() { Self::Restore(QUIET) } else { Self::Keep });
        }
        if !is_asked {
            write_note(db)?;
        }
        let switched = switch_to_wal(conn, db, cancel);
        if switched.is_err() && !db::is_in_wal_mode(db) {
            remove_note(db)?;
        }
        switched.and_then(|()| db::set_syncs(conn, true))?;
        // A command that was ending may have deleted the note before the switch.
        if is_asked { Ok(Self::Keep) } else { write_note(db).map(|()| Self::Restore(CLOSING)) }
    }

    /// Restores the rollback journal if that is due. `conn` is this process's last connection.
    pub fn finish(self, conn: &Connection, monitor: &dyn Monitor) -> Result<(), DbError> {
        let Self::Restore(patience) = self else { return Ok(()) };
        let (began, db) = (Instant::now(), Path::new(conn.path().unwrap_or_default()));
        while !restore(conn)? {
            if SERVES_FRAMEWORK.load(Ordering::Relaxed) {
                break;
            }
            // A connection of this process waits for the job.
            let may_close = began.elapsed() < QUIET || LockWatch::new(db).is_in_use();
            if !may_close || began.elapsed() > patience {
                monitor.warn(&describe_wal_mode(db));
                break;
            }
            std::thread::sleep(POLL);
        }
        Ok(())
    }
}

fn sets_wal_mode(migration: &Migration) -> bool {
    let mut statements = migration.script().into_iter().flat_map(|script| &script.statements);
    statements.any(|statement| {
        matches!(&statement.action, Action::Afterwards(Upkeep::Keeps("journal_mode", mode)) if mode == "wal")
    })
}

/// Refuses the switch while another program keeps `db` open, unless that is small and unused.
/// It waits for that program with so much `patience`.
pub fn check_can_return(db: &Path, patience: Duration, cancel: &AtomicBool) -> Result<(), DbError> {
    let is_brief = db::file_bytes(db) <= SMALL_BYTES_MAX;
    let without_frameworks = |mut holders: Vec<u32>| {
        if !holders.is_empty() && SERVES_FRAMEWORK.load(Ordering::Relaxed) {
            let frameworks = db::holders::list_callers(db);
            holders.retain(|pid| !frameworks.contains(pid));
        }
        holders
    };
    let mut holders = without_frameworks(db::holders::list(db));
    if holders.is_empty() || is_brief && is_unused(db) {
        return Ok(());
    }
    let began = Instant::now();
    while let Some(pid) = holders.first() {
        if cancel.load(Ordering::Relaxed) {
            return Err(DbError::Interrupted {
                doing: "change the journal mode to WAL".to_owned(),
            });
        }
        if began.elapsed() > patience {
            let problem = format!(
                "dotfill needs WAL mode, and could not restore the rollback journal while process {pid} has the database open"
            );
            let remedy = format!(
                "stop that program, or switch permanently with `sqlite3 -cmd '.timeout 5000' '{}' 'PRAGMA journal_mode = WAL'`, \
                 after which a copy of that file alone is no backup",
                db.display().to_string().replace('\'', "'\\''")
            );
            return Err(DbError::unusable(db, problem, remedy));
        }
        std::thread::sleep(POLL);
        holders.retain(|pid| db::holders::is_holder(*pid, db) && !db::is_in_wal_mode(db));
        holders = without_frameworks(holders);
    }
    Ok(())
}

/// Whether nobody is seen to read or write `db` for a moment.
fn is_unused(db: &Path) -> bool {
    let modified = || std::fs::metadata(db).and_then(|file| file.modified()).ok();
    let (locks, began, before) = (LockWatch::new(db), Instant::now(), modified());
    while began.elapsed() < QUIET {
        if locks.is_in_use() {
            return false;
        }
        std::thread::sleep(POLL);
    }
    modified() == before
}

fn mode(conn: &Connection, assignment: &str) -> rusqlite::Result<String> {
    conn.query_row(&format!("PRAGMA journal_mode{assignment}"), [], |row| row.get(0))
}

fn switch_to_wal(conn: &Connection, db: &Path, cancel: &AtomicBool) -> Result<(), DbError> {
    /// The switch needs an exclusive lock, and keeps new readers out while it waits for one.
    const MOMENT: Duration = Duration::from_millis(10);
    /// For so long it looks for a moment without transactions: one that writes while the switch waits would fail.
    const SPARES_FOR: Duration = Duration::from_secs(2);
    conn.busy_timeout(MOMENT).doing("configure the connection")?;
    let refused = |problem: String| {
        let remedy = "dotfill needs WAL mode, so that readers and writers do not wait for it: run \
                      `PRAGMA journal_mode = WAL` while no other program has the database open, on a \
                      file system with shared memory";
        DbError::unusable(db, problem, remedy)
    };
    let (began, switch) = (Instant::now(), || mode(conn, " = WAL"));
    let attempt =
        || if began.elapsed() < SPARES_FOR { db::sparing_transactions(switch) } else { switch() };
    match db::until_free(conn, "change the journal mode to WAL", cancel, attempt) {
        Ok(now) if now == "wal" => Ok(()),
        Ok(now) => Err(refused(format!("its journal mode is {now} and cannot be changed to WAL"))),
        Err(error @ DbError::Interrupted { .. }) => Err(error),
        Err(error) => Err(refused(error.to_string())),
    }
}
