//! Between its proof and its switch, a cut-over tells a direct write to a search index with external content from the
//! writes of its triggers, even if both come in one transaction.

use std::time::Duration;

use dotfill::internal::engine::{self, RunError, RunReport};
use parking_lot::Mutex;
use rusqlite::Connection;

use crate::sql_file::{AfterCommit, SqlFile, connect};

/// The options of an index, and a setting for it. Small leaves make the entries of a term, and their positions, span several.
const INDEXES: [(&str, &str); 6] = [
    ("", "'automerge', 4"),
    (", columnsize = 0", "'automerge', 2"),
    (", detail = none", "'automerge', 4"),
    (", detail = column, prefix = '1 2'", "'automerge', 4"),
    ("", "'secure-delete', 1"),
    (", detail = none, columnsize = 0", "'secure-delete', 1"),
];

/// It waits until the watch has replaced its snapshot by digests.
const RESTART_WAL: &str = "INSERT INTO other VALUES (zeroblob(2500000)); DELETE FROM other; PRAGMA wal_checkpoint(TRUNCATE)";

fn scene((options, setting): (&str, &str)) -> SqlFile {
    let remove = "INSERT INTO f (f, rowid, note) VALUES ('delete', old.id, old.note)";
    let insert = "INSERT INTO f (rowid, note) VALUES (new.id, new.note)";
    let schema = format!(
        "CREATE TABLE t (id INTEGER PRIMARY KEY, note TEXT, seen); CREATE TABLE other (data);
         WITH RECURSIVE c(x) AS (SELECT -20 UNION ALL SELECT x + 1 FROM c WHERE x < 4200)
         INSERT INTO t SELECT x, iif(x < 600, 'all w', 'w') || abs(x), 0 FROM c;
         CREATE VIRTUAL TABLE f USING fts5(note, content = t, content_rowid = id{options});
         INSERT INTO f (f, rank) VALUES ('pgsz', 64), ({setting});
         INSERT INTO f (rowid, note) SELECT id, note FROM t;
         CREATE TRIGGER changed AFTER UPDATE OF id, note ON t BEGIN {remove}; {insert}; END;
         CREATE TRIGGER added AFTER INSERT ON t BEGIN {insert}; END;
         CREATE TRIGGER gone AFTER DELETE ON t BEGIN {remove}; END"
    );
    let mut scene = SqlFile::new(&schema, "UPDATE t SET note = 'new ' || note WHERE id > 1");
    (scene.options.tuning.batch_rows_max, scene.options.tuning.wal_bytes_max) = (2000, 4 << 20);
    scene.options.sql.max_lock = Some(Duration::ZERO);
    scene
}

/// Runs the file, and calls `write` after each commit from the proof to the switch. Also returns the number of proofs.
fn run_beside(
    scene: &SqlFile,
    mut write: impl FnMut(&Connection) + Send,
) -> (Result<RunReport, RunError>, u32) {
    let proven =
        "SELECT 1 FROM _dotfill_scripts WHERE state ->> '$.cutover.proof.outcome' = 'passed'
                  AND state ->> '$.cutover.switched_at' IS NULL
                  AND EXISTS (SELECT 1 FROM sqlite_schema WHERE sql LIKE 'CREATE VIRTUAL TABLE%_dotfill_cut_%')";
    let (conn, mut proofs, mut was_proven) = (connect(&scene.db), 0, false);
    let counted = &mut proofs;
    let monitor = AfterCommit(Mutex::new(move || {
        let is_proven = conn.prepare(proven).and_then(|mut query| query.exists([])) == Ok(true);
        *counted += u32::from(is_proven && !was_proven);
        was_proven = is_proven;
        if is_proven {
            write(&conn);
        }
    }));
    let ended = engine::run(&scene.db, &scene.migration(), &scene.options, &monitor);
    drop(monitor);
    (ended, proofs)
}

#[test]
#[ignore = "slow"]
fn an_ordinary_write_hides_no_direct_one() {
    let replace = |old: &str, new: &str| {
        format!(
            "INSERT INTO f (f, rowid, note) VALUES ('delete', 1, '{old}'); INSERT INTO f (rowid, note) VALUES (1, '{new}')"
        )
    };
    let other_row = "UPDATE t SET note = 'other' WHERE id = 5";
    // Each has a search that must find row 1 afterwards.
    let writes = [
        (format!("{other_row}; {}", replace("all w1", "all direct")), "direct", ""),
        (format!("{other_row}; {}", replace("all w1", "all direct")), "direct", RESTART_WAL),
        (
            format!("UPDATE t SET seen = 1 WHERE id = 1; {}", replace("all w1", "all all")),
            "all NOT w1",
            "",
        ),
        (
            format!("UPDATE t SET note = 'all x' WHERE id = 1; {}", replace("all x", "all w1")),
            "w1",
            "",
        ),
    ];
    for (number, index) in INDEXES.into_iter().enumerate() {
        for (write, search, pause) in
            writes.iter().filter(|(.., pause)| pause.is_empty() || number == 0)
        {
            let (scene, mut writes) = (scene(index), Some(write));
            let (ended, _) = run_beside(&scene, |conn| {
                if let Some(write) = writes.take() {
                    conn.execute_batch(&format!("BEGIN; {write}; COMMIT; {pause}")).unwrap();
                }
            });
            let error = ended.expect_err(write).to_string();
            assert!(error.contains("no online way"), "{index:?}: {write}: {error}");
            let found = format!("SELECT rowid FROM f ('{search}') WHERE rowid = 1");
            assert_eq!(scene.read(&found), "1", "{index:?}: {write}");
        }
    }
}

#[test]
fn the_writes_of_triggers_and_merges_need_no_second_proof() {
    let writes = [
        "UPDATE t SET note = 'all v' || ?1 WHERE id = ?1 % 7 - 3",
        "INSERT INTO t VALUES (5000 + ?1, replace(hex(zeroblob(?1 % 150)), '00', 'all '), 0)",
        "DELETE FROM t WHERE id IN (?1 + 20, ?1 + 4991)",
        "UPDATE t SET note = iif(note = 'a b', 'b a', 'a b') WHERE id = 9",
        "UPDATE t SET id = -9000000000 - ?1, seen = 1 WHERE id = ?1 + 20",
    ];
    for (number, index) in INDEXES.into_iter().enumerate() {
        let (scene, mut count) = (scene(index), 0);
        let (ended, proofs) = run_beside(&scene, |conn| {
            for _ in 0..if count == 0 { 300 } else { 10 } {
                count += 1;
                let mut write = conn.prepare(writes[count % writes.len()]).unwrap();
                let values = std::iter::repeat_n(count, write.parameter_count());
                write.execute(rusqlite::params_from_iter(values)).unwrap();
            }
            // This leaves a merge unfinished.
            conn.execute_batch("INSERT INTO f (f, rank) VALUES ('merge', -3)").unwrap();
            if number == 0 && count == 300 {
                conn.execute_batch(RESTART_WAL).unwrap();
            }
        });
        assert!(
            ended.is_ok() && proofs == 1 && count > 300,
            "{index:?}: {proofs} proofs, {ended:?}"
        );
        scene.write("INSERT INTO f (f, rank) VALUES ('integrity-check', 1)");
    }
}
