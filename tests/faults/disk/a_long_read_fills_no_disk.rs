//! However often a job is restarted behind a long read, the application keeps its reserve, also once the
//! checkpoint has extended the database. The tests need user namespaces.

use super::random_file::Author;
use crate::common::scene::Scene;

/// Runs a job `$runs` times behind a read, each time until it pauses or fails, and prints the size of the WAL.
/// At last it prints what is free after the checkpoint.
const HISTORY: &str = r#"
    mkdir volume; mount -t tmpfs -o size=${disk}m none volume; cp m.sql volume; cd volume
    sqlite3 t.db "PRAGMA page_size = $page; PRAGMA journal_mode = WAL; CREATE TABLE t (id INTEGER PRIMARY KEY, a);
        INSERT INTO t (id) SELECT value FROM generate_series(1, 3000)" > /dev/null
    mkfifo input; sqlite3 t.db < input > seen & exec 3> input
    echo 'BEGIN; SELECT count(*) FROM t;' >&3; until [ -s seen ]; do sleep 0.02; done
    for run in $(seq $runs); do
        dotfill run m.sql --db t.db --in-place --no-undo --disk-reserve 8MiB $flags > /dev/null 2> said & job=$!
        until grep -q 'error\|paused: wal-bytes-max' said; do kill -0 $job || grep -q error said; sleep 0.05; done
        kill $job 2> /dev/null || true; wait $job || true; rm said
        stat -c %s t.db-wal
    done
    echo 'COMMIT; PRAGMA wal_checkpoint;' >&3; until [ $(wc -l < seen) = 2 ]; do sleep 0.02; done
    df -B1 --output=avail . | tail -1; exec 3>&-; wait"#;

#[test]
#[ignore = "slow"]
fn the_allowance_belongs_to_the_wal_and_new_pages_count() {
    let mut random = Author::new(1);
    for history in 0..3 {
        // Only a disk of over 256 MiB raises the default limit.
        let disk = if history == 0 { 300 + random.below(40) } else { 24 + random.below(40) };
        let flags = if history < 2 { "" } else { "--wal-bytes-max=8GiB" };
        let (page, runs) = (4096 << random.below(5), 2 + random.below(2));
        let folder = Scene::with_rows(1);
        folder.write(
            "m.sql",
            format!("UPDATE t SET a = zeroblob({})", 100_000 + random.below(200_000)),
        );
        let settings = format!("disk={disk} page={page} runs={runs} flags={flags}");
        folder.write("history.sh", format!("{settings}\n{HISTORY}"));

        let said = folder.shell("unshare -rm sh -e history.sh").expect(0);
        let sizes: Vec<usize> =
            said.stdout.lines().map(|line| line.trim().parse().unwrap()).collect();
        let [first, .., last, free] = sizes[..] else { panic!("{said:?}") };
        assert!(first > 4 << 20 && last < first + (4 << 20), "{settings}: {sizes:?}");
        assert!(free > 6 << 20, "{settings}: {sizes:?}");
        assert!(!flags.is_empty() || last <= (disk << 18).max(64 << 20), "{settings}: {sizes:?}");
    }
}
