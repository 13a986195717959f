//! A write that comes after the snapshot of the way back's check is checked all the same.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use dotfill::internal::engine::{self, RollbackReport, RunError};
use dotfill::internal::monitor::{Monitor, Progress};

use crate::a_reversible_file_goes_back::{POINTS, POINTS_DOWN, Trip};
use crate::sql_file::connect;
use crate::the_way_back_is_checked::{
    BOTH_FORMS, BOTH_FORMS_DOWN, LIKES, MARK, MARK_DOWN, SEARCH, SPLIT, SPLIT_DOWN, UNLINK,
};

/// Makes a write whenever a full check has taken its snapshot. `$n` counts those.
struct LateWriter<'w> {
    trip: &'w Trip,
    /// The write of the new version, and its old form.
    forms: [&'w str; 2],
    snapshots: AtomicU32,
}

impl Monitor for LateWriter<'_> {
    fn progress(&self, _: &Progress) {}

    fn note(&self, text: &str) {
        if text.ends_with("writes on a snapshot") {
            let n = (self.snapshots.fetch_add(1, Relaxed) + 1).to_string();
            for (db, sql) in [&self.trip.scene.db, &self.trip.mirror].into_iter().zip(self.forms) {
                connect(db).execute_batch(&sql.replace("$n", &n)).expect(sql);
            }
        }
    }
}

/// Also returns the number of full checks.
fn roll_back(trip: &Trip, forms: [&str; 2]) -> (Result<RollbackReport, RunError>, u32) {
    // Without any write, no snapshot would be needed.
    trip.scene.write("UPDATE users SET email = email WHERE id = 100");
    let (scene, writer) = (&trip.scene, LateWriter { trip, forms, snapshots: AtomicU32::new(0) });
    let ended = engine::rollback(&scene.db, &scene.migration(), &scene.options, &writer);
    (ended, writer.snapshots.into_inner())
}

#[track_caller]
fn stops(trip: &Trip, write: &str, words: &str) {
    let error = roll_back(trip, [write, ""]).0.expect_err(words);
    assert!(
        matches!(error, RunError::Blocked { .. }) && error.to_string().contains(words),
        "{error}"
    );
    assert!(engine::has_switched(&trip.scene.db, &trip.scene.migration()).unwrap());
}

/// One full check must be enough, or a steady writer would keep the rollback from ending.
#[track_caller]
fn goes_back(trip: &Trip, new: &str, old: &str) -> Vec<String> {
    let (ended, snapshots) = roll_back(trip, [new, old]);
    assert_eq!(snapshots, 1, "{ended:?}");
    trip.has_gone_back(ended.unwrap())
}

#[test]
fn a_late_conversion_is_checked() {
    let trip = || Trip::new("", POINTS).down(&POINTS_DOWN.replace("10.0", "10"));
    stops(&trip(), "UPDATE users SET points = 75 WHERE id = 7", "row (7)");
    goes_back(
        &trip(),
        "UPDATE users SET points = 70 WHERE id = 7",
        "UPDATE users SET score = 7 WHERE id = 7",
    );
}

#[test]
#[ignore = "slow"]
fn many_late_writes_are_checked_before_the_lock() {
    let trip = || Trip::new("", POINTS).down(&POINTS_DOWN.replace("10.0", "10"));
    let many = "UPDATE users SET points = 900; UPDATE users SET points = 800";
    stops(&trip(), &format!("{many} + (id = 7)"), "row (7)");
    goes_back(&trip(), many, "UPDATE users SET score = 80");
}

#[test]
fn a_late_loss_is_listed_with_drop_anyway() {
    let mut trip = Trip::new("", BOTH_FORMS).down(BOTH_FORMS_DOWN);
    trip.scene.options.sql.drop_anyway = true;
    let listed = goes_back(&trip, "UPDATE users SET score = 9 WHERE id = 6", "");
    assert!(matches!(&listed[..], [row] if row.starts_with("users (6)")), "{listed:?}");
}

#[test]
#[ignore = "slow"]
fn a_late_write_is_checked_with_the_rows_that_it_is_combined_with() {
    let trip = || Trip::new("", SPLIT).down(SPLIT_DOWN);
    stops(&trip(), "INSERT INTO notes VALUES (7, 1 + $n, 'x')", "row (7, 2)");
    goes_back(
        &trip(),
        "UPDATE notes SET text = 'x' WHERE user = 7",
        "UPDATE users SET note = 'x' WHERE id = 7",
    );
}

#[test]
fn a_late_orphan_stops() {
    let trip = || Trip::new(LIKES, UNLINK);
    stops(&trip(), "INSERT INTO likes VALUES (500, 500)", "row (500): its parent");
    goes_back(&trip(), "INSERT INTO likes VALUES (500, 5)", "INSERT INTO likes VALUES (500, 5)");
}

#[test]
fn a_late_write_that_removes_a_parent_stops() {
    let trip =
        Trip::new("", &MARK.replace("posts", "users")).down(&MARK_DOWN.replace("posts", "users"));
    stops(&trip, "UPDATE users SET gone = 1 WHERE id = 7", "row (7): its parent");
}

#[test]
fn a_late_orphan_of_the_application_goes_back() {
    let orphan = "PRAGMA foreign_keys = OFF; INSERT INTO posts VALUES (500, 500, '')";
    goes_back(&Trip::new("", "DELETE FROM posts WHERE id < 9"), orphan, orphan);
}

#[test]
fn a_late_write_damages_no_search_index() {
    let trip = || Trip::new(SEARCH, MARK).down(MARK_DOWN);
    stops(&trip(), "UPDATE posts SET gone = 1 WHERE id = 7", "search index");
    let moved = "UPDATE posts SET user = 8 WHERE id = 7";
    goes_back(&trip(), moved, moved);
}

#[test]
#[ignore = "slow"]
fn a_write_that_needs_all_rows_is_checked_only_if_the_lock_allows_it() {
    let more = "WITH RECURSIVE n(i) AS (SELECT 121 UNION ALL SELECT i + 1 FROM n WHERE i < 20000)
                INSERT INTO users (id, score) SELECT i, 0 FROM n";
    let mut trip = Trip::new(more, "UPDATE users SET score = score + (SELECT count(*) FROM users)")
        .down("UPDATE users SET score = score - 20000");
    let forms = [
        "UPDATE users SET score = 20000 + $n WHERE id = 7",
        "UPDATE users SET score = $n WHERE id = 7",
    ];

    trip.scene.options.sql.max_lock = Some(Duration::from_millis(20));
    stops(&trip, forms[0], "row (7): it was written during the rollback");
    trip.scene.options.sql.max_lock = Some(Duration::from_mins(1));
    trip.has_gone_back(roll_back(&trip, forms).0.unwrap());
}

#[test]
fn the_snapshot_ends_when_the_wal_is_full() {
    let mut trip = Trip::new("", POINTS).down(POINTS_DOWN).both("UPDATE users SET name = 'x'");
    trip.scene.options.tuning.wal_bytes_max = 4 << 20;
    stops(&trip, "INSERT INTO audit VALUES (zeroblob(3000000 << $n))", "--wal-bytes-max");
}
