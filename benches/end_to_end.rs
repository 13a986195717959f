//! A run, and a second run that verifies again, with a dear expression that parallel readers derive.

mod common;
#[path = "../tools/measuring/compare/indexed/jobs.rs"]
mod jobs;

use criterion::{BatchSize, Criterion, Throughput, criterion_group, criterion_main};
use dotfill::internal::engine::RunOptions;

fn end_to_end(c: &mut Criterion) {
    let fixture = common::plain();
    let value = format!("lower(hex(replace(hex(hex(hex({}))), '3', 'three')))", common::VALUE);
    let mut group = c.benchmark_group("end to end");
    group.sample_size(10);
    group.throughput(Throughput::Elements(common::ROWS));
    for threads in [1, 2] {
        let mut options = RunOptions::default();
        options.tuning.threads = threads;
        group.bench_function(format!("dear expression, {threads} threads"), |b| {
            b.iter_batched(
                || common::copy(&fixture),
                |db| common::complete(&db, &common::migration("derive", &value), &options),
                BatchSize::PerIteration,
            );
        });
    }
    let db = common::copy(&fixture);
    let migration = common::migration("derive", common::VALUE);
    common::complete(&db, &migration, &RunOptions::default());
    group.bench_function("a run that only proves", |b| {
        b.iter(|| common::complete(&db, &migration, &RunOptions::default()));
    });
    group.finish();
    let small = common::small();
    let mut group = c.benchmark_group("a small file");
    group.throughput(Throughput::Elements(common::SMALL_ROWS));
    for (name, rows) in [("at once", u64::MAX), ("in batches", common::SMALL_ROWS - 1)] {
        let mut options = RunOptions::default();
        options.tuning.batch_rows_max = options.tuning.batch_rows_max.min(rows);
        group.bench_function(name, |b| {
            b.iter_batched(
                || common::copy(&small),
                |db| common::complete(&db, &migration, &options),
                BatchSize::PerIteration,
            );
        });
    }
    group.finish();
}

/// SQL files, each beside `SQLite` running the same file in one go.
fn sql_files(c: &mut Criterion) {
    const IN_PLACE: &str = "UPDATE machines SET app = upper(app)";
    const LOOKUP: &str =
        "UPDATE machines SET region = (SELECT team FROM apps WHERE name = machines.app)";
    let fixture = common::plain();
    let apps = "CREATE TABLE apps (name TEXT PRIMARY KEY, team); INSERT INTO apps SELECT DISTINCT app, 't' || app FROM machines";
    let in_one_go = |db: &std::path::Path, sql| {
        rusqlite::Connection::open(db).and_then(|conn| conn.execute_batch(sql)).expect(sql);
    };
    in_one_go(&fixture.db, apps);
    for (name, sql, no_undo) in [
        ("update in place", IN_PLACE, false),
        ("without undo log", IN_PLACE, true),
        ("lookup", LOOKUP, false),
    ] {
        let migration = dotfill::Migration::parse(sql, "m.sql".as_ref()).expect("a file");
        let mut options = RunOptions::default();
        options.sql.no_undo = no_undo;
        let mut group = c.benchmark_group(format!("SQL file, {name}"));
        group.sample_size(10).throughput(Throughput::Elements(common::ROWS));
        group.bench_function("in one go", |b| {
            b.iter_batched(
                || common::copy(&fixture),
                |db| in_one_go(&db, sql),
                BatchSize::PerIteration,
            );
        });
        group.bench_function("dotfill", |b| {
            let online = |db: std::path::PathBuf| common::complete(&db, &migration, &options);
            b.iter_batched(|| common::copy(&fixture), online, BatchSize::PerIteration);
        });
        group.finish();
    }
}

/// Everyday migrations of a table with indexes, each beside `SQLite` running the same file in one transaction.
fn indexed_table(c: &mut Criterion) {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let fixture = common::Fixture { db: folder.path().join("events.db"), folder };
    let open = |db: &std::path::Path| rusqlite::Connection::open(db).expect("a database");
    jobs::create(&open(&fixture.db), common::ROWS).expect("rows");
    for job in jobs::JOBS {
        let sql = job.sql();
        let migration = dotfill::Migration::parse(&sql, "m.sql".as_ref()).expect("a file");
        let plain =
            format!("PRAGMA synchronous = NORMAL; PRAGMA cache_size = -65536; BEGIN; {sql} COMMIT");
        let mut options = RunOptions::default();
        options.sql.atomic = job.flag == Some("--atomic");
        options.sql.online_indexes = job.flag == Some("--online-indexes");
        let mut group = c.benchmark_group(format!("indexed table, {}", job.id));
        group.sample_size(10).throughput(Throughput::Elements(common::ROWS));
        group.bench_function("in one go", |b| {
            let in_one_go = |db: std::path::PathBuf| open(&db).execute_batch(&plain).expect(job.id);
            b.iter_batched(|| common::copy(&fixture), in_one_go, BatchSize::PerIteration);
        });
        group.bench_function("dotfill", |b| {
            let online = |db: std::path::PathBuf| common::complete(&db, &migration, &options);
            b.iter_batched(|| common::copy(&fixture), online, BatchSize::PerIteration);
        });
        group.finish();
    }
}

criterion_group!(benches, end_to_end, sql_files, indexed_table);
criterion_main!(benches);
