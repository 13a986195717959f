//! The flags that say how fast a job goes, and when it waits.

use clap::{Arg, arg, value_parser};

use super::shared::{agent, disk_reserve, linked, temp_dir, threads, user_triggers};

/// What may change while a job runs; each has the name of its field in [`crate::job::throttle::Tuning`].
pub(super) fn limits() -> [Arg; 8] {
    [
        arg!(--"hold-ms" <MS> "How long one transaction should block other writers (1)"),
        arg!(--"batch-rows-max" <N> "Maximum rows per transaction (20000)").value_parser(count),
        arg!(--"records-per-transaction" <N> "Maximum change records per transaction, 1 to 1000 \
         (200)"),
        arg!(--"rows-per-second" <N> "Maximum rows written per second, such as 20k")
            .value_parser(count),
        arg!(--"bytes-per-second" <SIZE> "Maximum bytes written per second, such as 8MiB"),
        wal_bytes_max(),
        arg!(--"pause-when" <SQL> "Pause while this query returns true"),
        arg!(--window <WINDOW> "Write only at these times, such as 01:00-05:00[Europe/Berlin]"),
    ]
}

pub(super) fn wal_bytes_max() -> Arg {
    arg!(--"wal-bytes-max" <SIZE> "Maximum size of the write-ahead log (64MiB)")
}

/// How fast a job goes and when it waits.
pub(super) fn tuning() -> impl Iterator<Item = Arg> {
    let more = [
        arg!(--stage <PERCENT> "Stop after this percentage of the rows")
            .value_parser(value_parser!(f64)),
        arg!(--"bytes-written-max" <SIZE>
            "Exit with 7 after writing this much to the database, its WAL and temporary files"),
        arg!(--"nodes-percent" <N> "Do nothing unless this replica is in the first N percent")
            .value_parser(percent),
        arg!(--"lease-seconds" <SECONDS> "Take over after this long without a heartbeat")
            .value_parser(value_parser!(u64).range(1..=3600))
            .default_value("10"),
        arg!(--"no-wait" "Exit with 5 instead of waiting for another process"),
        arg!(--crsqlite <PATH> "The cr-sqlite extension; SQL files and sets on replicated tables need it"),
        agent(),
        user_triggers(),
        linked(),
        temp_dir(),
        disk_reserve(),
    ];
    let all = [threads()].into_iter().chain(limits()).chain(more);
    all.map(|arg| arg.help_heading("Tuning"))
}

/// A number of rows: `20000`, `20k`, `1.5M`.
fn count(text: &str) -> Result<u64, String> {
    // As an exponent it is exact: 4.1 * 1e6 is not a whole number.
    match text.replace(['k', 'K'], "e3").replace('M', "e6").parse::<f64>() {
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "a whole number"
        )]
        Ok(n) if n >= 0.0 && n.fract() == 0.0 => Ok(n as u64),
        _ => Err(format!("{text:?} is not a number of rows; write one such as 20000 or 20k")),
    }
}

fn percent(text: &str) -> Result<f64, String> {
    match text.trim_end_matches('%').trim().parse::<f64>() {
        Ok(n) if (0.0..=100.0).contains(&n) => Ok(n),
        _ => Err(format!("{text:?} is not a percentage; write a number from 0 to 100")),
    }
}
