//! The tuning flags of a job, their valid ranges, and the overrides that an operator can store while the job runs.
//!
//! A *change record* is a written cell that cr-sqlite sends to the other replicas, where a Corrosion agent may apply
//! it.

use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::Window;

/// How fast a job goes and when it waits. One field per flag.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Tuning {
    /// `--threads`: the number of threads that read and derive. The default, 0, means one per core. More threads mainly
    /// help with costly expressions, because there is only one writer. The job reads this setting only when it starts.
    pub threads: usize,
    /// `--hold-ms`: how long one transaction holds the write lock while others write, from 1 to 1000 ms. The default is
    /// 1, because a blocked writer tries again after 1 ms. With the default, holds grow up to 18 ms beside a busy
    /// application.
    pub hold_ms: u64,
    /// `--batch-rows-max`: the most rows in one transaction, even if nobody else writes, from 1 to 1 000 000. The
    /// default is 20 000, because larger batches are no faster, and need more memory and WAL. That default does not
    /// limit the finished pages of a copy or an index.
    pub batch_rows_max: u64,
    /// `--records-per-transaction`: the most change records in one transaction of a derived column with the `replicate`
    /// strategy, which sends its values to the other replicas. It may be from 1 to 1000: Corrosion applies that many in
    /// 30 ms, but needs 2.3 s for 10 000. The default is 200, which it applies without buffering.
    pub records_per_transaction: u64,
    /// `--rows-per-second`: the most rows written per second. The default, `None`, only limits change records, to 5000
    /// per second.
    pub rows_per_second: Option<u64>,
    /// `--bytes-per-second`: the most bytes written per second, to the database, its WAL and temporary files. The
    /// default, `None`, sets no limit.
    pub bytes_per_second: Option<u64>,
    /// `--wal-bytes-max`: the largest size of the write-ahead log, in bytes. It must be at least 4 MiB, the size at
    /// which `SQLite` checkpoints by itself. The default of 64 MiB fits any disk, and keeps checkpoints rare. With the
    /// default, the log may grow further during a long read.
    pub wal_bytes_max: u64,
    /// Who has paused the job with `dotfill pause`, and when. The default is `None`.
    pub paused: Option<String>,
    /// `--pause-when`: a query that returns one value. The job pauses while that value is true. The query runs at most
    /// every 250 ms, on a connection that cannot write. The default is `None`.
    pub pause_when: Option<String>,
    /// `--window`: the times of day at which the job may write. At other times it stops, and can be continued later.
    /// The default, `None`, allows any time.
    pub window: Option<Window>,
    /// `--stage`: the percentage of its rows after which the job stops, above 0 and at most 100. It can be continued
    /// later. With the default, `None`, the job runs to its end.
    #[serde(rename = "stage")]
    pub stage_percent: Option<f64>,
}

impl Default for Tuning {
    fn default() -> Self {
        Self {
            threads: 0,
            hold_ms: 1,
            batch_rows_max: 20_000,
            records_per_transaction: 200,
            rows_per_second: None,
            bytes_per_second: None,
            wal_bytes_max: 64 << 20,
            paused: None,
            pause_when: None,
            window: None,
            stage_percent: None,
        }
    }
}

impl Tuning {
    /// Checks that every setting is within its valid range.
    pub fn validate(&self) -> Result<(), TuningError> {
        let refuse = |flag, problem| Err(TuningError::Flag { flag, problem });
        let least = |value: Option<u64>| value.unwrap_or(1);
        let bounds = [
            ("threads", self.threads as u64, 0..=1024, "0 to 1024"),
            // Applications commonly wait a few seconds for the lock, not more.
            ("hold-ms", self.hold_ms, 1..=1000, "1 to 1000"),
            // The size of a batch bounds the memory and the write-ahead log.
            ("batch-rows-max", self.batch_rows_max, 1..=1_000_000, "1 to 1000000"),
            ("records-per-transaction", self.records_per_transaction, 1..=1000, "1 to 1000"),
            ("rows-per-second", least(self.rows_per_second), 1..=u64::MAX, PAUSE),
            ("bytes-per-second", least(self.bytes_per_second), 1..=u64::MAX, PAUSE),
            ("wal-bytes-max", self.wal_bytes_max, 4 << 20..=u64::MAX, "4MiB or more"),
        ];
        let out = bounds.into_iter().find(|(_, got, range, _)| !range.contains(got));
        if let Some((flag, got, _, want)) = out {
            return refuse(flag, format!("is {got}; write {want}"));
        }
        if self.pause_when.as_ref().is_some_and(|sql| sql.trim().is_empty()) {
            let problem = "is not a query; write one that gives one value, such as \"SELECT \
                           count(*) > 100 FROM jobs\"";
            return refuse("pause-when", problem.to_owned());
        }
        match self.stage_percent.filter(|percent| !(*percent > 0.0 && *percent <= 100.0)) {
            Some(got) => refuse("stage", format!("is {got}; write a number above 0, at most 100")),
            None => Ok(()),
        }
    }
}

const PAUSE: &str = "1 or more, or pause the job with `dotfill pause`";

/// Why a tuning was refused. A job that is starting then exits with code 2, and has written nothing. A running job
/// pauses.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the fields are what the message of their variant shows")]
pub enum TuningError {
    /// A flag whose value is out of bounds.
    #[error("--{flag} {problem}")]
    Flag { flag: &'static str, problem: String },
    /// Settings that this release does not know.
    #[error("the stored limits cannot be read: {0}; `dotfill tune ID --reset` removes them")]
    Unknown(#[from] serde_json::Error),
}

/// The settings of a [`Tuning`] that an operator has changed, by the names of their flags.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Limits(pub Map<String, Value>);

impl Limits {
    /// Returns the settings in which `tuning` differs from the default, except for `--stage`.
    pub fn of(tuning: &Tuning) -> Self {
        let [all, default] = [tuning, &Tuning::default()].map(|tuning| json!(tuning));
        let mut all = all.as_object().cloned().unwrap_or_default();
        all.retain(|name, value| name != "stage" && default.get(name) != Some(value));
        Self(all)
    }

    /// Returns `tuning` with these settings applied, after checking their bounds.
    pub fn over(&self, tuning: &Tuning) -> Result<Tuning, TuningError> {
        let mut all = json!(tuning);
        for (name, value) in &self.0 {
            all[name] = value.clone();
        }
        let tuning: Tuning = serde_json::from_value(all)?;
        tuning.validate().map(|()| tuning)
    }
}

impl fmt::Display for Limits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let describe = |(name, value): (&String, &Value)| match value {
            Value::Null => format!("no {name}"),
            // The caller shows who has paused the job.
            _ if name == "paused" => name.clone(),
            value => format!("{name} {value}"),
        };
        f.write_str(&self.0.iter().map(describe).collect::<Vec<_>>().join(", "))
    }
}
