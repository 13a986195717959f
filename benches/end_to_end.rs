//! A run, and a second run that verifies again, with a dear expression that parallel readers derive.

mod common;

use criterion::{BatchSize, Criterion, Throughput, criterion_group, criterion_main};
use dotfill::engine::{RunOptions, run};
use dotfill::monitor::Quiet;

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
                |db| run(&db, &common::migration("derive", &value), &options, &Quiet),
                BatchSize::PerIteration,
            );
        });
    }
    let db = common::copy(&fixture);
    let migration = common::migration("derive", common::VALUE);
    run(&db, &migration, &RunOptions::default(), &Quiet).expect("the first run");
    group.bench_function("a run that only proves", |b| {
        b.iter(|| run(&db, &migration, &RunOptions::default(), &Quiet).expect("a run"));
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
                |db| run(&db, &migration, &options, &Quiet).expect("a run"),
                BatchSize::PerIteration,
            );
        });
    }
    group.finish();
}

criterion_group!(benches, end_to_end);
criterion_main!(benches);
