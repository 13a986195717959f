//! The oracle is `SQLite` with its own VFS: a reader beside the writer, and the recovery of the WAL without its index.

use std::path::Path;

use proptest::prelude::*;

use super::*;
use crate::db::raw_pages::RawPages;
use crate::db::{self, Access, Sql};

/// The pages before this one belong to the schema and to the table `t`.
const FIRST_SPARE: u32 = 3;

#[derive(Clone, Copy, Debug)]
enum Ending {
    Commit,
    /// `SQLite` replaces one of the appended frames in place, and sums the later ones again.
    RewriteAndCommit,
    Rollback,
}

fn create(path: &Path, page_bytes: usize) -> Connection {
    let conn = Connection::open(path).expect("a database");
    conn.execute_batch(&format!(
        "PRAGMA page_size = {page_bytes}; PRAGMA journal_mode = WAL; PRAGMA synchronous = OFF; PRAGMA wal_autocheckpoint = 0;
         CREATE TABLE t (x); INSERT INTO t VALUES (0)"
    ))
    .expect("a table");
    conn
}

/// Adds a table whose only row has about so many overflow `pages`. Nothing reads that row, so they may hold anything.
fn add_spare_pages(conn: &Connection, pages: usize, page_bytes: usize) {
    let sql = format!("CREATE TABLE spare AS SELECT zeroblob({})", pages * page_bytes);
    conn.execute_batch(&sql).expect("pages");
}

fn read_spare_pages(conn: &Connection) -> Vec<Vec<u8>> {
    let (sql, _snapshot) = (RawPages::grant(conn).expect("pages"), db::ensure_snapshot(conn));
    let pages = FIRST_SPARE..=conn.setting("page_count").expect("a count");
    pages.map(|page| conn.value("read", &sql.read, [page]).expect("a page")).collect()
}

/// What a process would find after a crash.
fn recover(path: &Path) -> Vec<Vec<u8>> {
    let folder = tempfile::tempdir().expect("a folder");
    let copy = folder.path().join("copy.db");
    for suffix in ["", "-wal"] {
        std::fs::copy(db::beside(path, suffix), db::beside(&copy, suffix)).expect("a copy");
    }
    read_spare_pages(&Connection::open(copy).expect("the copy"))
}

fn noise(seed: u64, bytes: usize) -> Vec<u8> {
    let mut page = vec![0; bytes];
    blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof().fill(&mut page);
    page
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    /// With small pages, the transactions cross regions of the WAL's index.
    #[test]
    fn appended_frames_commit_and_roll_back_with_their_transaction(
        (page_bytes, spare) in prop::sample::select(vec![(512, 5000), (512, 3000), (4096, 200), (65_536, 20)]),
        steps in prop::collection::vec((
            any::<u32>(),
            prop::sample::select(vec![Ending::Commit, Ending::RewriteAndCommit, Ending::Rollback]),
            prop::sample::select(vec!["UPDATE t SET x = x + 1", "PRAGMA wal_checkpoint(PASSIVE)", "PRAGMA wal_checkpoint(TRUNCATE)"]),
        ), 1..6),
    ) {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("t.db");
        let other = create(&path, page_bytes);
        add_spare_pages(&other, spare, page_bytes);
        let ours = db::open(&path, Access::Write).expect("ours");
        let mut committed = read_spare_pages(&other);
        for (seed, ending, before) in steps {
            other.execute_batch(before).expect(before);
            ours.execute_batch("BEGIN IMMEDIATE; UPDATE t SET x = x + 1").expect("a transaction");
            // This puts the former pages into the cache.
            let mut expected = read_spare_pages(&ours);
            let count = PAGES_MIN + seed as usize % (expected.len() - PAGES_MIN);
            let first = expected.len() - count;
            for (page, number) in expected[first..].iter_mut().zip(u64::from(seed) << 16..) {
                *page = noise(number, page_bytes);
            }
            let pages: Vec<_> = (FIRST_SPARE..).zip(expected.iter().map(Vec::as_slice)).skip(first).collect();
            let (rewritten, counted) = (pages[count / 2].0, count_appended_frames());

            prop_assert!(append_frames(&ours, &pages).expect("frames"), "compare `Wal` with this version of SQLite");
            prop_assert_eq!(count_appended_frames() - counted, count as u64 - 1);
            prop_assert!(read_spare_pages(&ours) == expected);
            prop_assert!(read_spare_pages(&other) == committed && recover(&path) == committed);

            if let Ending::RewriteAndCommit = ending {
                expected[first + count / 2].fill(7);
                db::rewrite_pages(&ours, &[(rewritten, &expected[first + count / 2])]).expect("a page");
                ours.cache_flush().expect("a spill");
            }
            if let Ending::Rollback = ending {
                ours.execute_batch("ROLLBACK").expect("a rollback");
            } else {
                ours.execute_batch("UPDATE t SET x = x + 1; COMMIT").expect("a commit");
                committed = expected;
            }
            prop_assert!(read_spare_pages(&ours) == committed && read_spare_pages(&other) == committed);
            prop_assert!(recover(&path) == committed);
        }
    }
}

#[test]
fn the_caller_writes_the_pages_if_the_cache_cannot_be_emptied_or_there_is_no_shared_wal() {
    let page = [1; 512];
    let pages: Vec<(u32, &[u8])> = (10..40).map(|number| (number, &page[..])).collect();
    for (setting, has_open_query, appends) in [
        ("cache_spill = ON", false, true),
        ("cache_spill = ON", true, false),
        ("cache_spill = OFF", false, false),
        ("locking_mode = EXCLUSIVE", false, false),
        ("journal_mode = DELETE", false, false),
    ] {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("t.db");
        add_spare_pages(&create(&path, 512), 50, 512);
        let ours = db::open(&path, Access::Write).expect("ours");
        ours.execute_batch(&format!("PRAGMA {setting}; BEGIN IMMEDIATE")).expect(setting);
        let mut query = ours.prepare("SELECT x FROM t").expect("a query");
        let mut rows = query.query([]).expect("rows");
        if has_open_query {
            rows.next().expect("a row");
        }
        assert_eq!(append_frames(&ours, &pages).expect("no error"), appends, "{setting}");
    }
}
