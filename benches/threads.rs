//! The stages of a SQL file that users wait for, by the number of threads.

mod common;
#[path = "../tools/measuring/compare/indexed/jobs.rs"]
#[allow(dead_code, reason = "only its table is used")]
mod jobs;

use std::path::Path;

use criterion::{BatchSize, Criterion, Throughput, criterion_group, criterion_main};
use dotfill::Migration;
use dotfill::internal::engine::{Outcome, RunOptions, rollback, run};
use dotfill::internal::monitor::Quiet;
use rusqlite::Connection;

const FILL: &str =
    "ALTER TABLE events ADD COLUMN day TEXT; UPDATE events SET day = date(created, 'unixepoch');";
const CONVERT: &str = "ALTER TABLE events ADD COLUMN euros REAL;
    UPDATE events SET euros = cents / 100.0; ALTER TABLE events DROP COLUMN cents;";
/// The application writes one of so many rows.
const WRITTEN_EVERY: u64 = 10;

/// Something that is done to a database, with the options of the bench.
type Action = fn(&Path, RunOptions);

fn file(sql: &str) -> Migration {
    Migration::parse(sql, "m.sql".as_ref()).expect("a file")
}

fn write_as_application(db: &Path) {
    let sql = format!("UPDATE events SET body = 'later' WHERE rowid % {WRITTEN_EVERY} = 0");
    Connection::open(db).and_then(|conn| conn.execute_batch(&sql)).expect("writes");
}

/// Runs `--prepare`. Its proof must pass by `method`, or be skipped if there is none.
fn prepare(db: &Path, mut options: RunOptions, method: Option<&str>) {
    options.sql.prepare = true;
    (options.sql.no_proof, options.sql.prove) = (method.is_none(), method == Some("whole"));
    let report = run(db, &file(CONVERT), &options, &Quiet).expect("a run");

    assert!(report.reason.as_ref().is_some_and(|why| why.contains("prepared")), "{report:?}");
    let proof = report.script.expect("a SQL file").proof;
    assert_eq!(
        (proof.outcome, proof.method),
        (Some(method.map_or("skipped", |_| "passed")), method)
    );
}

fn copy(db: &Path, options: RunOptions) {
    prepare(db, options, None);
}

/// Measures `timed`, each time on a fresh copy of the database that `before` has left.
fn measure(c: &mut Criterion, name: &str, rows: u64, before: Action, timed: Action) {
    let fixture = std::cell::LazyCell::new(|| {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let db = folder.path().join("events.db");
        Connection::open(&db).and_then(|conn| jobs::create(&conn, common::ROWS)).expect("rows");
        before(&db, RunOptions::default());
        let checkpoint = |conn: Connection| conn.execute_batch("PRAGMA wal_checkpoint(TRUNCATE)");
        Connection::open(&db).and_then(checkpoint).expect("a checkpoint");
        common::Fixture { folder, db }
    });

    let mut group = c.benchmark_group(name);
    group.sample_size(10).throughput(Throughput::Elements(rows));
    for threads in common::THREADS {
        let mut options = RunOptions::default();
        options.tuning.threads = threads;
        group.bench_function(format!("{threads} threads"), |b| {
            let fresh = || (common::copy(&fixture), options.clone());
            b.iter_batched(fresh, |(db, options)| timed(&db, options), BatchSize::PerIteration);
        });
    }
    group.finish();
}

fn fill_and_copy(c: &mut Criterion) {
    let fill: Action = |db, mut options| {
        options.sql.in_place = true;
        common::complete(db, &file(FILL), &options);
    };
    measure(c, "fill in place", common::ROWS, |_, _| (), fill);
    measure(c, "copy and verify", common::ROWS, |_, _| (), copy);
}

fn catching_up(c: &mut Criterion) {
    let fall_behind: Action = |db, options| {
        copy(db, options);
        write_as_application(db);
    };
    measure(c, "catching up", common::ROWS / WRITTEN_EVERY, fall_behind, copy);
}

fn proof(c: &mut Criterion) {
    measure(c, "proof in parts", common::ROWS, copy, |db, options| {
        prepare(db, options, Some("parts"));
    });
    measure(c, "whole proof", common::ROWS, copy, |db, options| {
        prepare(db, options, Some("whole"));
    });
}

fn way_back(c: &mut Criterion) {
    let switch: Action = |db, mut options| {
        options.sql.reversible = true;
        common::complete(db, &file(CONVERT), &options);
        write_as_application(db);
    };
    measure(c, "way back", common::ROWS, switch, |db, options| {
        let report = rollback(db, &file(CONVERT), &options, &Quiet).expect("a rollback");
        assert_eq!(report.outcome, Outcome::Complete, "{:?}", report.reason);
    });
}

criterion_group!(benches, fill_and_copy, catching_up, proof, way_back);
criterion_main!(benches);
