//! Keeps dotfill's checkpoints from damaging a replica of Litestream.
//!
//! While Litestream runs, its read transaction keeps the WAL from restarting. When it starts again, it looks for the last frame
//! that it has replicated. If the WAL has restarted meanwhile and that frame is still in the file, it skips all that followed the
//! frame. If the frame is gone, it takes a new snapshot.
//!
//! Its locks look like those of any reader, and a restored copy has its tables without it. So one rule holds for every database
//! with those tables: dotfill restarts the WAL only by truncating it.

use std::ffi::c_int;

use rusqlite::Connection;
use rusqlite::hooks::Wal;
use rusqlite::wal::CheckpointMode;

use super::{DbError, Doing, begin, has_table, vfs};

const WHAT: &str = "configure the connection";
/// The size of the WAL at which `SQLite` checkpoints after a commit.
const AUTOMATIC_PAGES: c_int = 1000;

/// Whether Litestream replicates this database, or once did.
pub fn has_litestream(conn: &Connection) -> Result<bool, DbError> {
    has_table(conn, "_litestream_seq")
}

/// Applies the rule to a new connection that writes.
pub(super) fn configure(conn: &mut Connection) -> Result<(), DbError> {
    if !has_litestream(conn)? {
        return Ok(());
    }
    vfs::guard_restarts(conn);
    checkpoint_automatically(conn)
}

/// Has the commits of `conn` checkpoint a large WAL, as they do by default.
pub fn checkpoint_automatically(conn: &mut Connection) -> Result<(), DbError> {
    if vfs::are_restarts_guarded(conn) {
        conn.wal_hook(Some(truncate_if_large)).doing(WHAT)
    } else {
        conn.execute_batch(&format!("PRAGMA wal_autocheckpoint = {AUTOMATIC_PAGES}")).doing(WHAT)
    }
}

/// As in `SQLite`'s own hook, the commit has succeeded even if the checkpoint fails.
#[expect(clippy::unnecessary_wraps, reason = "the hook's signature")]
fn truncate_if_large(wal: &mut Wal, pages: c_int) -> rusqlite::Result<()> {
    let is_copied = |(pages, copied): (c_int, c_int)| copied + 1 == pages;
    if pages >= AUTOMATIC_PAGES && wal.checkpoint_v2(CheckpointMode::PASSIVE).is_ok_and(is_copied) {
        let _ = begin::without_waiting(|| wal.checkpoint_v2(CheckpointMode::TRUNCATE));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::path::{Path, PathBuf};

    use proptest::prelude::*;

    use super::*;
    use crate::db::{Access, WalMark, beside, file_bytes, open};

    const FRAME_BYTES: u64 = 24 + 512;

    fn connect_application(path: &Path) -> Connection {
        let conn = Connection::open(path).expect("a database");
        let settings = "PRAGMA page_size = 512; PRAGMA synchronous = OFF; PRAGMA busy_timeout = 0;
            PRAGMA journal_mode = WAL; PRAGMA wal_autocheckpoint = 0; PRAGMA cache_size = 1";
        conn.execute_batch(settings).expect("settings");
        conn
    }

    /// Returns the application's connection, dotfill's, and the path of the WAL.
    fn create(path: &Path, table: &str) -> (Connection, Connection, PathBuf) {
        let app = connect_application(path);
        app.execute_batch(&format!("CREATE TABLE {table} (x); CREATE TABLE t (x)"))
            .expect("tables");
        let ours = open(path, Access::Write).expect("ours");
        ours.execute_batch("PRAGMA synchronous = OFF").expect("a setting");
        (app, ours, beside(path, "-wal"))
    }

    fn has_old_frames(conn: &Connection, wal: &Path) -> bool {
        file_bytes(wal) > 32 + WalMark::take(conn).pages().expect("a header") * FRAME_BYTES
    }

    fn count(conn: &Connection) -> u32 {
        conn.query_row("SELECT count(*) FROM t", [], |row| row.get(0)).expect("a count")
    }

    #[test]
    fn a_commit_that_fills_the_wal_restarts_it_by_truncation_only_with_litestream() {
        for (table, is_truncated) in [("_litestream_seq", true), ("other", false)] {
            let folder = tempfile::tempdir().expect("a folder");
            let (app, ours, wal) = create(&folder.path().join("a.db"), table);
            ours.execute_batch("INSERT INTO t VALUES (zeroblob(600000))").expect("a write");
            app.execute_batch("INSERT INTO t VALUES (1)").expect("a write");
            assert!(WalMark::take(&app).pages() < Some(10), "{table}");
            assert_eq!(has_old_frames(&app, &wal), !is_truncated, "{table}");
        }
    }

    #[test]
    fn a_transaction_that_begins_during_a_failed_truncation_does_not_restart_the_wal() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("a.db");
        let (reader, mut ours, wal) = create(&path, "_litestream_seq");
        reader.execute_batch("INSERT INTO t VALUES (zeroblob(9000)); BEGIN").expect("a write");
        count(&reader);

        let late = std::sync::Arc::new(parking_lot::Mutex::new(connect_application(&path)));
        let waiting = std::sync::Arc::clone(&late);
        let begin_and_give_up = move |_| {
            waiting.lock().execute_batch("BEGIN").expect("a transaction");
            count(&waiting.lock()) == 0
        };
        ours.busy_handler(Some(begin_and_give_up)).expect("a handler");
        ours.execute_batch("PRAGMA wal_checkpoint(TRUNCATE)").expect("a checkpoint");
        reader.execute_batch("COMMIT").expect("the end of the read");
        late.lock().execute_batch("INSERT INTO t VALUES (1); COMMIT").expect("a write");
        assert!(!has_old_frames(&reader, &wal));
    }

    proptest! {
        #[test]
        fn no_checkpoint_of_ours_leaves_old_frames_or_changes_a_snapshot(
            steps in prop::collection::vec((0..9_usize, 0..3000_u32), 1..40),
        ) {
            let folder = tempfile::tempdir().expect("a folder");
            let path = folder.path().join("a.db");
            let (app, ours, wal) = create(&path, "_litestream_seq");
            let mut readers = [(); 2].map(|()| (connect_application(&path), None));
            let mut rows = 0;
            for (step, bytes) in steps {
                if let Some(mode) = ["PASSIVE", "FULL", "RESTART", "TRUNCATE"].get(step) {
                    let sql = format!("PRAGMA wal_checkpoint({mode})");
                    begin::without_waiting(|| ours.execute_batch(&sql)).expect("a checkpoint");
                    let is_free = readers.iter().all(|(_, seen)| seen.is_none());
                    prop_assert!(*mode != "TRUNCATE" || !is_free || file_bytes(&wal) == 0);
                } else if let Some((reader, seen)) = readers.get_mut(step - 4) {
                    prop_assert_eq!(count(reader), seen.unwrap_or(rows));
                    *seen = seen.xor(Some(rows));
                    let sql = if seen.is_some() { "BEGIN; SELECT 1 FROM t LIMIT 0" } else { "END" };
                    reader.execute_batch(sql).expect(sql);
                } else {
                    app.execute("INSERT INTO t VALUES (zeroblob(?1))", [bytes]).expect("a write");
                    rows += 1;
                }
                prop_assert!(!has_old_frames(&app, &wal));
            }
            drop((readers, app, ours));
            prop_assert_eq!(count(&connect_application(&path)), rows);
        }
    }
}
