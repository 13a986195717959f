//! Random rollouts, for each kind of storage and each way to steer.

use crate::common::is_long_run;
use crate::form::Form;
use crate::history::{Setup, Steering, Step, Storage, draw_steps};
use crate::world::{Checked, Failure, Tally, fail, play};

#[test]
#[ignore = "slow"]
fn on_crsqlite() {
    play_seeds(Storage::CrSqlite, Steering::Commands, if is_long_run() { 300 } else { 8 });
}

#[test]
#[ignore = "slow"]
fn on_two_tables() {
    let count = if is_long_run() { 60 } else { 4 };
    play_seeds(Storage::CrSqliteWithTwoTables, Steering::Commands, count);
}

#[test]
#[ignore = "slow"]
fn on_plain_tables() {
    play_seeds(Storage::Plain, Steering::Commands, if is_long_run() { 120 } else { 4 });
}

#[test]
#[ignore = "slow"]
fn beside_followers() {
    play_seeds(Storage::CrSqlite, Steering::Followers, if is_long_run() { 24 } else { 1 });
}

#[test]
#[ignore = "slow"]
fn under_fleet_orders() {
    play_seeds(Storage::CrSqlite, Steering::Orders, if is_long_run() { 12 } else { 1 });
}

fn read_number(variable: &str) -> Option<usize> {
    std::env::var(variable).ok().map(|text| text.parse().expect(variable))
}

fn play_seeds(storage: Storage, steering: Steering, count: usize) {
    let first = read_number("DOTFILL_TEST_SEED").unwrap_or(0);
    let count = read_number("DOTFILL_TEST_HISTORIES").unwrap_or(count);
    let (mut seen, mut failures) = (Tally::new(), Tally::new());
    for seed in first..first + count {
        let policy = ["translate", "quarantine", "reject"][seed % 3];
        let setup = Setup { storage, steering, form: Form::ALL[seed % 4], policy };
        let steps = draw_steps(seed);
        match try_play(setup, &steps) {
            Ok(tally) => {
                for (what, times) in tally {
                    *seen.entry(what).or_default() += times;
                }
            }
            Err(failure) => {
                let Failure { kind, details, .. } = shrink(setup, steps, failure);
                println!("seed {seed}, {setup:?}: {kind}: {details}");
                *failures.entry(kind).or_default() += 1;
            }
        }
    }
    println!("{storage:?}, {steering:?}: {seen:?}");
    let failed: usize = failures.values().sum();
    assert_eq!(failed, 0, "{failed} of {count} histories fail: {failures:?}");
    assert_eq!(seen["whole rollouts"], count);
    assert!(seen["shown"] > seen.get("only compared").copied().unwrap_or(0), "too few verdicts");
}

/// Turns a panic into a failure, so that its seed is reported and the later seeds still run.
fn try_play(setup: Setup, steps: &[Step]) -> Checked<Tally> {
    std::panic::catch_unwind(|| play(setup, steps))
        .unwrap_or_else(|_| fail("the history panics", 0, String::new()))
}

/// Leaves out the writes to other objects, and then ever shorter runs of steps, while the failure keeps its kind.
fn shrink(setup: Setup, mut steps: Vec<Step>, mut failure: Failure) -> Failure {
    let Some(tries) = read_number("DOTFILL_TEST_SHRINK") else { return failure };
    let mut fewer = steps.clone();
    fewer.retain(
        |step| !matches!(step, Step::Write(_, key, _) | Step::Admit(_, key) if *key != failure.key),
    );
    let (mut length, mut end) = (64, 0);
    for _ in 0..tries {
        if let Some(again) = try_play(setup, &fewer).err().filter(|it| it.kind == failure.kind) {
            (steps, failure) = (fewer, again);
        }
        if end == 0 {
            (length, end) = (length / 2, steps.len());
        }
        if length == 0 {
            break;
        }
        let start = end.saturating_sub(length);
        fewer = [&steps[..start], &steps[end..]].concat();
        end = start;
    }
    println!("the shortest failing history: {steps:?}");
    failure
}
