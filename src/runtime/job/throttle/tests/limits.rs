//! What operators ask for, laid over the flags of a job.

use serde_json::{Value, json};

use super::*;

fn limits(value: Value) -> Limits {
    serde_json::from_value(value).expect("an object")
}

#[test]
fn every_flag_that_differs_from_the_default_is_kept_and_read_back() {
    let tuning = Tuning {
        threads: 3,
        hold_ms: 5,
        batch_rows_max: 1_000,
        records_per_transaction: 100,
        rows_per_second: Some(5_000),
        bytes_per_second: Some(1 << 20),
        wal_bytes_max: 8 << 20,
        paused: Some("ann@edge".to_owned()),
        pause_when: Some("SELECT 1".to_owned()),
        window: "01:00-05:00[UTC]".parse().ok(),
        stage_percent: None,
    };
    let kept = Limits::of(&tuning);
    assert_eq!(kept.0.len(), 10);
    assert_eq!(kept.over(&Tuning::default()).expect("a tuning"), tuning);
    assert!(Limits::of(&Tuning { stage_percent: Some(5.0), ..Tuning::default() }).0.is_empty());
}

#[test]
fn what_is_asked_for_goes_before_the_flags() {
    let flags = Tuning { hold_ms: 5, rows_per_second: Some(9), ..Tuning::default() };
    let asked = limits(json!({"rows-per-second": null, "batch-rows-max": 7}));
    let want = Tuning { rows_per_second: None, batch_rows_max: 7, ..flags.clone() };
    assert_eq!(asked.over(&flags).expect("a tuning"), want);
    assert_eq!(asked.to_string(), "batch-rows-max 7, no rows-per-second");
    assert_eq!(limits(json!({"paused": "ann@edge"})).to_string(), "paused");
}

#[test]
fn what_is_out_of_bounds_or_unknown_is_refused() {
    for (value, want) in [
        (json!({"hold-ms": 0}), "--hold-ms is 0; write 1 to 1000"),
        (json!({"hold-ms": "a"}), "--reset` removes them"),
    ] {
        let error = limits(value).over(&Tuning::default()).expect_err(want).to_string();
        assert!(error.contains(want), "{error}");
    }
}
