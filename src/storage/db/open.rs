//! Opening a database file: what is checked before `SQLite` touches it, and the pragmas that each
//! of our connections has.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Instant;

use rusqlite::config::DbConfig;
use rusqlite::{Connection, ErrorCode, OpenFlags};

use super::application::settings::Choice;
use super::turso;
use super::{
    DbError, Doing, absent, application, begin, beside, clock, file, litestream, names, reserved,
    scratch, unlocked, vfs,
};

/// The first bytes of every database.
const MAGIC: &[u8] = b"SQLite format 3\0";

/// What a connection may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Reads only; `SQLite` itself refuses writes.
    Read,
    /// Reads and writes.
    Write,
}

/// Opens an existing database file. One that is only read may lie in a folder where nothing can be
/// written.
///
/// The connection waits for whoever has the file locked, at most 30 s, and less once the process is
/// told to end; undoes what a program that died has left half written, as any program does that
/// opens the file; keeps at most 8 MiB of pages; treats a name in double quotes that is not a
/// column as an error, except in a definition; and calls no function named by the schema that is not innocuous.
pub fn open(path: &Path, access: Access) -> Result<Connection, DbError> {
    open_unrestricted(path, access).map(super::without_raw_pages)
}

fn open_unrestricted(path: &Path, access: Access) -> Result<Connection, DbError> {
    check_file(path, access)?;
    scratch::note_database(path);
    let began = Instant::now();
    let is_guest =
        access == Access::Read && is_in_wal_mode(path) && !unlocked::may_create_wal(path);
    if is_guest && !unlocked::has_wal(path) {
        match unlocked::open(path) {
            // A program has opened the database just now.
            Err(_) if unlocked::has_wal(path) => {}
            opened => return configure(opened?, path, access),
        }
    }
    let error = match connect(path, access, is_guest) {
        Ok(conn) if is_guest && unlocked::has_stray_wal(path) => {
            drop(conn);
            unlocked::remove_stray_wal(path)?;
            return configure(unlocked::open(path)?, path, access);
        }
        Ok(conn) => return Ok(conn),
        Err(error) => error,
    };
    // `SQLite` may not create the files that it needs beside the database.
    let is_barred = matches!(&error, DbError::Sql { source, .. } if matches!(
        source.sqlite_error_code(),
        Some(ErrorCode::CannotOpen | ErrorCode::ReadOnly)
    ) && !super::error::lacks_descriptors(source));
    match error {
        _ if access == Access::Read && is_barred => {
            if is_cut_short(path) && writable(path) {
                drop(connect(path, Access::Write, false)?);
                return connect(path, access, is_guest);
            }
            configure(unlocked::open(path)?, path, access)
        }
        error if error.is_busy() => Err(begin::busy(Some(path), &opening(path), began)),
        DbError::Interrupted { .. } => Err(DbError::Interrupted { doing: opening(path) }),
        error => Err(error),
    }
}

/// `is_guest` says that this user must not leave a WAL of its own beside the database.
fn connect(path: &Path, access: Access, is_guest: bool) -> Result<Connection, DbError> {
    // A read-only connection creates the WAL file but cannot delete it, so open read-write with
    // `query_only`. Closing it may be a checkpoint, which would not maintain reserved bytes.
    let tidies = access == Access::Read
        && is_in_wal_mode(path)
        && (is_guest || !beside(path, "-wal").exists())
        && reserved::needs_no_extension(path)
        && writable(path);
    let flags = match access {
        Access::Read if !tidies => OpenFlags::SQLITE_OPEN_READ_ONLY,
        Access::Read | Access::Write => OpenFlags::SQLITE_OPEN_READ_WRITE,
    };
    let flags = flags | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let conn = open_with_our_vfs(path, flags).doing(opening(path))?;
    names::check_pinned(path)?;
    if tidies {
        conn.execute_batch("PRAGMA query_only = ON").doing("configure the connection")?;
    }
    configure(conn, path, access)
}

/// Opens or creates a database that only dotfill uses: a temporary one for an empty path, or `:memory:`. What it writes
/// is counted, see [`super::written`]. A temporary one is a file without a name in the [`scratch`] folder.
pub fn open_private(path: impl AsRef<Path>) -> rusqlite::Result<Connection> {
    open_with_our_vfs(path.as_ref(), OpenFlags::default()).map(super::without_raw_pages)
}

/// Commits in a private database without writing its cache. `SQLite` would write all changed pages once they fill a
/// quarter of it, although nobody else reads that file.
pub fn commit_private(conn: &Connection) -> rusqlite::Result<()> {
    let size: i64 = conn.pragma_query_value(None, "cache_size", |row| row.get(0))?;
    conn.pragma_update(None, "cache_size", 8 * size)?;
    conn.execute_batch("COMMIT").and(conn.pragma_update(None, "cache_size", size))
}

/// Attaches the database at `path` to a private one, so that its rows can be read there.
pub fn attach_to_read(conn: &mut Connection, path: &Path, schema: &str) -> Result<(), DbError> {
    conn.busy_handler(Some(begin::wait_for_lock)).doing(opening(path))?;
    conn.execute(&format!("ATTACH ?1 AS {schema}"), [file::file_uri(path, "mode=ro")])
        .doing(opening(path))?;
    names::check_pinned(path)
}

pub fn open_with_our_vfs(path: &Path, flags: OpenFlags) -> rusqlite::Result<Connection> {
    match vfs::name() {
        Some(ours) => Connection::open_with_flags_and_vfs(path, flags, ours),
        None => Connection::open_with_flags(path, flags).inspect(vfs::lock_restarts),
    }
}

/// Whether the journal of a transaction lies beside the file: of one that is under way, or of one
/// that must be undone before anything is read. One that is over can leave a journal that begins
/// with zeros.
pub(super) fn is_cut_short(path: &Path) -> bool {
    let mut first = [0];
    match crate::text::input::open(&beside(path, "-journal")) {
        Ok(mut journal) => journal.read(&mut first).is_err() || first != [0],
        Err(error) => error.kind() != ErrorKind::NotFound,
    }
}

/// Whether triggers fire. Those of the application may have text in double quotes, which no statement of ours has.
/// A [`Choice`] that was made for the connection takes precedence.
pub fn fire_triggers(conn: &Connection, fire: bool) -> Result<(), DbError> {
    for (config, is_on) in [
        (DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, fire && !Choice::SkipTriggers.is_made(conn)),
        (DbConfig::SQLITE_DBCONFIG_DQS_DML, fire || Choice::ReadQuotedText.is_made(conn)),
    ] {
        conn.set_db_config(config, is_on).doing("configure triggers")?;
    }
    Ok(())
}

fn opening(path: &Path) -> String {
    format!("open {}", path.display())
}

fn configure(mut conn: Connection, path: &Path, access: Access) -> Result<Connection, DbError> {
    let set_up = |conn: &mut Connection| {
        conn.busy_handler(Some(begin::wait_for_lock))?;
        // `ALTER TABLE` and copies of a table compile the application's definitions again.
        conn.set_db_config(DbConfig::SQLITE_DBCONFIG_DQS_DDL, true)?;
        conn.set_db_config(DbConfig::SQLITE_DBCONFIG_DQS_DML, false)?;
        // Or a statement whose plan may depend on a parameter is compiled again for each row.
        conn.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_QPSG, true)?;
        // On macOS a plain fsync leaves the data in the drive's cache. Other systems ignore this.
        conn.execute_batch("PRAGMA fullfsync = ON")?;
        conn.execute_batch(match access {
            // A reader passes each page once: a large cache would only push out the processor's.
            // 1 MiB keeps the inner pages of some million rows.
            Access::Read => "PRAGMA cache_size = -1024",
            Access::Write => "PRAGMA cache_size = -8192",
        })
    };
    set_up(&mut conn).doing("configure the connection")?;
    clock::register(&conn)?;
    if access == Access::Write {
        set_syncs(&conn, is_in_wal_mode(path))?;
        super::feed::register(&conn)?;
    }
    conn.set_prepared_statement_cache_capacity(64);
    absent::name_collations(&conn).doing(format!("read the schema of {}", path.display()))?;
    if access == Access::Write {
        reserved::check_connection(&conn, path)?;
        litestream::configure(&mut conn)?;
    }
    // With `auto_vacuum`, the root of a new table takes the place of a page that is in use. That page's rows would stay in
    // the root's free space, where no later `secure_delete` reaches them.
    if access == Access::Write && super::Sql::setting::<u8>(&conn, "auto_vacuum")? != 0 {
        conn.execute_batch("PRAGMA secure_delete = FAST").doing("configure the connection")?;
    }
    application::configure(&conn)?;
    if access == Access::Write {
        application::remember(&conn)?;
    }
    Ok(conn)
}

/// Has `conn` sync as much as its journal mode needs to survive a power cut. A rollback journal needs its pages on the disk
/// before their count.
pub fn set_syncs(conn: &Connection, has_wal: bool) -> Result<(), DbError> {
    let level = if has_wal { "NORMAL" } else { "FULL" };
    conn.pragma_update(None, "synchronous", level).doing("configure the connection")
}

/// Whether the file at `path` is an `SQLite` database, by its first bytes.
pub fn is_database(path: &Path) -> Result<bool, DbError> {
    let meta = std::fs::metadata(path).map_err(DbError::io(path, "look at it"))?;
    Ok(meta.is_file() && head(path).map_err(DbError::io(path, "read it"))?.starts_with(MAGIC))
}

/// As [`is_database`], of a file to which this process has no connection; false if it cannot be
/// read.
pub fn begins_as_database(path: &Path) -> bool {
    crate::text::input::open(path)
        .and_then(|file| read_head(&file))
        .is_ok_and(|h| h.starts_with(MAGIC))
}

/// Whether the header of the file at `path` says that it has a WAL.
pub fn is_in_wal_mode(path: &Path) -> bool {
    head(path).is_ok_and(|head| head.get(18) == Some(&2))
}

/// Refuses a file that [`open`] would refuse by its header, its names or its permissions.
pub fn check_file(path: &Path, access: Access) -> Result<(), DbError> {
    let unusable = |problem: &str, remedy| Err(DbError::unusable(path, problem, remedy));
    if let Some((problem, remedy)) = crate::compat::refusal_of_variable() {
        return unusable(problem, remedy);
    }
    let meta = match std::fs::metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            return unusable(
                "no such file",
                "give the path of the database with --db; `run --create` makes a new one",
            );
        }
        meta => meta.map_err(DbError::io(path, "look at it"))?,
    };
    if !meta.is_file() {
        return unusable("not a file", "give the path of the database file with --db");
    }
    let head = head(path).map_err(DbError::io(path, "read it"))?;
    if meta.len() == 0 && std::fs::metadata(beside(path, "-wal")).is_ok_and(|wal| wal.len() > 0) {
        // `SQLite` would delete the WAL.
        let problem = "truncated: the file is empty, and its WAL is not";
        return unusable(problem, "restore the file from a backup or from another replica");
    }
    // An empty file is a database without tables.
    if meta.len() > 0 && !head.starts_with(MAGIC) {
        return unusable(
            "not an SQLite database (or an encrypted one)",
            "dotfill works on unencrypted SQLite files only",
        );
    }
    turso::check_is_absent(path)?;
    if is_in_wal_mode(path) {
        names::check_log(path)?;
    }
    // While a WAL holds pages, a checkpoint may be under way or was cut short: the header can be
    // ahead of the file, and the WAL has what is missing; so has the journal of a transaction. The
    // order of the two looks matters.
    let has_wal = std::fs::metadata(beside(path, "-wal")).is_ok_and(|meta| meta.len() > 0);
    if !has_wal && !head.is_empty() && !is_cut_short(path) {
        let meta = std::fs::metadata(path).map_err(DbError::io(path, "look at it"))?;
        // A file that shrank after its header was read has another header now.
        if let Err(problem) = check_length(&head, meta.len())
            && self::head(path).is_ok_and(|now| now == head)
        {
            return unusable(&problem, "restore the file from a backup or from another replica");
        }
    }
    if access == Access::Write && !writable(path) {
        return unusable(
            "the file or its folder is not writable",
            "run dotfill as the user who owns the database, on a writable file system",
        );
    }
    if access == Access::Write { reserved::check_file(path) } else { Ok(()) }
}

pub(super) fn head(path: &Path) -> io::Result<Vec<u8>> {
    read_head(&*file::open(path)?)
}

/// The first hundred bytes; none of a shorter file.
fn read_head(file: &File) -> io::Result<Vec<u8>> {
    let mut head = vec![0; 100];
    match file.read_exact_at(&mut head, 0) {
        Ok(()) => Ok(head),
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

/// The page size in a complete header. The error describes the damage.
pub(super) fn page_bytes(head: &[u8]) -> Result<u64, String> {
    match u16::from_be_bytes([head[16], head[17]]) {
        1 => Ok(65_536),
        n if n >= 512 && n.is_power_of_two() => Ok(u64::from(n)),
        n => Err(format!("damaged header: page size {n}")),
    }
}

/// The header's own page count must fit the file; `SQLite` checks that only when it gets there.
fn check_length(head: &[u8], file_bytes: u64) -> Result<(), String> {
    let page = page_bytes(head)?;
    let bytes = page * u64::from(u32::from_be_bytes([head[28], head[29], head[30], head[31]]));
    // The count is valid only if the change counter equals the version-valid-for number.
    if head[24..28] == head[92..96] && bytes > file_bytes {
        return Err(format!("truncated: the header says {bytes} bytes, the file has {file_bytes}"));
    }
    Ok(())
}

pub(super) fn writable(path: &Path) -> bool {
    use rustix::fs::{Access as Mode, access};
    // Its folder is where the file is, not where a link to it is.
    let real = std::fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    let folder = real.parent().filter(|p| !p.as_os_str().is_empty()).unwrap_or(Path::new("."));
    access(path, Mode::WRITE_OK).is_ok() && access(folder, Mode::WRITE_OK).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_connection_asks_for_full_syncs() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        for access in [Access::Read, Access::Write] {
            let conn = open(file.path(), access).expect("a database");
            assert_eq!(conn.query_row("PRAGMA fullfsync", [], |row| row.get(0)), Ok(true));
        }
    }

    #[test]
    fn a_statement_is_compiled_once_whatever_is_bound() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("t.db");
        let schema =
            "CREATE TABLE adds (id NOT NULL, element, PRIMARY KEY (id, element)) WITHOUT ROWID";
        Connection::open(&path).and_then(|conn| conn.execute_batch(schema)).expect("a table");
        let compiled_again = |conn: Connection| {
            let sql = "SELECT element FROM adds WHERE id IS ?1 ORDER BY id, element";
            let mut select = conn.prepare(sql).expect("a statement");
            assert!((0..10).all(|id| select.exists([id]) == Ok(false)));
            select.get_status(rusqlite::StatementStatus::RePrepare)
        };
        assert!(compiled_again(Connection::open(&path).expect("plain")) > 0, "premise");
        assert_eq!(compiled_again(open(&path, Access::Write).expect("ours")), 0);
    }
}
