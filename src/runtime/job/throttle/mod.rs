//! How fast a job may go: limits, and signals to pause.
//!
//! Touches no database: a query is answered by the caller, and time is passed in.
//!
//! # Invariants
//! A pause always carries its reason, and a signal that cannot be read pauses. Nothing here ends a
//! job but `Verdict::Stop`, which leaves it resumable.

use std::fmt;
use std::time::Duration;

use crate::db::crdt::corrosion::Backlog;
use crate::text::edit::shorten_to_line;

mod clock;
mod corrosion;
#[cfg(test)]
mod tests;
mod tuning;
mod window;

pub(crate) use clock::Moment;
pub use clock::{Clock, SimulatedClock, SystemClock};
use corrosion::Corrosion;
pub use tuning::{Limits, Tuning, TuningError};
pub use window::Window;

/// The database is asked at most this often: an answer may cost more than a batch.
pub const ASK_EVERY: Duration = Duration::from_millis(250);
/// How much time's worth of unused rows or bytes is kept, so that a pause is followed by no burst.
const BURST: Duration = Duration::from_millis(50);
/// What a batch may write under any limit on bytes. Smaller ones would spend the limit on the pages that every transaction writes.
const BATCH_BYTES_MIN: u64 = 512 << 10;

/// The change records that a job sends in a second, unless `--rows-per-second` is given. Every
/// other replica must merge them before the writes that follow, which costs an unoptimised
/// Corrosion agent about 140 microseconds each: less than one core at this pace.
const RECORDS_PER_SECOND: u64 = 5000;

/// What the job has written, in one batch or in this process so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Work {
    pub rows: u64,
    pub bytes: u64,
}

/// What to do before the next batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Write the next batch.
    Go,
    /// Wait, show the reason and ask again; nothing is lost.
    Pause(Pause),
    /// End the job, resumable (exit code 4), and say why.
    Stop(String),
}

words! {
    /// What asks for a pause. The word of a flag is its name.
    pub enum Signal {
        /// `dotfill pause`.
        Requested = "paused",
        /// The limits that an operator has stored are invalid.
        Limits = "limits",
        Corrosion = "corrosion",
        Window = "window",
        PauseWhen = "pause-when",
        WalBytesMax = "wal-bytes-max",
        RowsPerSecond = "rows-per-second",
        BytesPerSecond = "bytes-per-second",
    }
}

impl Signal {
    /// A job that waits for one of these counts as running, not as paused.
    pub(crate) const RATES: [Self; 2] = [Self::RowsPerSecond, Self::BytesPerSecond];

    pub(crate) fn is_rate(self) -> bool {
        Self::RATES.contains(&self)
    }
}

/// Why a job pauses: `<signal> <seen>`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Pause {
    pub signal: Signal,
    pub seen: String,
    /// When to ask again at the latest; asking earlier is always right.
    pub wait: Duration,
}

impl fmt::Display for Pause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let colon = if self.signal == Signal::Corrosion { ":" } else { "" };
        write!(f, "{}{colon} {}", self.signal, self.seen)
    }
}

/// Reads a [`Pause`] as leases and samples store it. Returns `by ada` if somebody has asked for it.
pub fn read_requested_pause(stored: &str) -> Option<&str> {
    stored.strip_prefix(Signal::Requested.as_str())?.strip_prefix(' ')
}

/// `paused by ada`, or `paused: REASON` for the text of any other [`Pause`].
pub fn describe_pause(reason: &str) -> String {
    read_requested_pause(reason)
        .map_or_else(|| format!("paused: {reason}"), |by| format!("paused {by}"))
}

/// Answers what signals ask of the database, on a connection that cannot write. An error is what
/// `SQLite` says, and pauses.
pub(crate) trait Ask {
    /// The first value of a query, if `SQLite` takes it as true: a number that is not zero.
    fn truth(&mut self, sql: &str) -> Result<Option<String>, String>;

    /// What the Corrosion agent of the database is behind with.
    fn backlog(&mut self) -> Result<Backlog, String>;
}

/// The signals that a [`Tuning`] asks for. Kept by the writer's thread, and asked before each
/// batch.
#[derive(Clone, Debug)]
pub(crate) struct Throttles {
    tuning: Tuning,
    corrosion: Option<Corrosion>,
    /// When the database was last asked, and why that pauses the job.
    asked: Option<(Duration, Option<Pause>)>,
    /// Of rows and of bytes.
    rates: [Rate; 2],
    /// The change records that were sent, and their rate.
    records: (u64, Rate),
}

impl Throttles {
    /// The signals that `tuning` sets. Rates count from the first check.
    pub fn new(tuning: &Tuning) -> Self {
        let (rates, records) =
            (Default::default(), (0, Rate { total: Some(0), ..Rate::default() }));
        Self { tuning: tuning.clone(), corrosion: None, asked: None, rates, records }
    }

    /// Counts change records for [`RECORDS_PER_SECOND`], unless another limit is in force.
    pub fn count_records(&mut self, records: u64) {
        if self.tuning.rows_per_second.is_none() {
            self.records.0 += records;
        }
    }

    /// Also pauses while the Corrosion agent of the database is behind; for every job on one.
    pub fn watch_corrosion(&mut self) {
        self.corrosion.get_or_insert_default();
    }

    /// What signals want the operator to hear, once for each job; empty most of the time.
    pub fn take_warnings(&mut self) -> Vec<String> {
        self.corrosion.as_mut().map_or_default(|c| std::mem::take(&mut c.warnings))
    }

    /// Takes another tuning. A query that stays the same is not asked any sooner.
    pub fn retune(&mut self, tuning: &Tuning) {
        if self.tuning.pause_when != tuning.pause_when {
            self.asked = None;
        }
        let rates = |tuning: &Tuning| (tuning.rows_per_second, tuning.bytes_per_second);
        if rates(&self.tuning) != rates(tuning) {
            self.rates = Default::default();
        }
        self.tuning = tuning.clone();
    }

    /// Whether the job may go on.
    ///
    /// The window comes first, because what it says ends the job; rates come last, because they
    /// pass by themselves.
    pub fn check(&mut self, now: Moment, work: &Work, ask: &mut dyn Ask) -> Verdict {
        if let Some(window) = &self.tuning.window {
            let verdict = window.check(now.unix_seconds);
            if verdict != Verdict::Go {
                return verdict;
            }
        }
        let paused = self.tuning.paused.clone();
        paused
            .map(|by| Pause {
                signal: Signal::Requested,
                seen: format!("by {by}"),
                wait: ASK_EVERY,
            })
            .or_else(|| self.ask(now.monotonic, ask))
            .or_else(|| self.rate(now.monotonic, work))
            .or_else(|| self.rate_of_records(now.monotonic))
            .map_or(Verdict::Go, Verdict::Pause)
    }

    /// What the database says now, or said within [`ASK_EVERY`].
    fn ask(&mut self, now: Duration, ask: &mut dyn Ask) -> Option<Pause> {
        if let Some((at, pause)) = &self.asked {
            let wait = ASK_EVERY.saturating_sub(now.saturating_sub(*at));
            if !wait.is_zero() {
                return pause.clone().map(|pause| Pause { wait, ..pause });
            }
        }
        let query = self.tuning.pause_when.as_ref().and_then(|sql| {
            let truth = ask.truth(sql).transpose()?;
            let cut = |text: &str| shorten_to_line(text, 60);
            let seen = truth.map(|value| format!("{} from {}", cut(&value), cut(sql)));
            let seen = seen.unwrap_or_else(|error| error);
            Some(Pause { signal: Signal::PauseWhen, seen, wait: ASK_EVERY })
        });
        let pause = query.or_else(|| {
            let seen = self.corrosion.as_mut()?.judge(now, ask.backlog())?;
            Some(Pause { signal: Signal::Corrosion, seen, wait: ASK_EVERY })
        });
        self.asked = Some((now, pause.clone()));
        pause
    }

    fn rate(&mut self, now: Duration, work: &Work) -> Option<Pause> {
        let limits = [
            (Signal::RowsPerSecond, self.tuning.rows_per_second, work.rows),
            (Signal::BytesPerSecond, self.tuning.bytes_per_second, work.bytes),
        ];
        limits.into_iter().zip(&mut self.rates).find_map(|((signal, limit, total), rate)| {
            let wait = rate.wait(limit?, now, total);
            let seen = format!("has reached its limit of {}", limit?);
            (!wait.is_zero()).then_some(Pause { signal, seen, wait })
        })
    }

    fn rate_of_records(&mut self, now: Duration) -> Option<Pause> {
        let (total, rate) = &mut self.records;
        let wait = rate.wait(RECORDS_PER_SECOND, now, *total);
        (!wait.is_zero()).then(|| Pause {
            signal: Signal::RowsPerSecond,
            seen: format!("has reached its default of {RECORDS_PER_SECOND} change records"),
            wait,
        })
    }

    /// How many bytes may follow the `total` so far within [`BURST`]; `None` without a limit.
    pub fn bytes_allowed(&mut self, now: Duration, total: u64) -> Option<u64> {
        let (limit, [_, rate]) = (self.tuning.bytes_per_second?, &mut self.rates);
        rate.wait(limit, now, total);
        let time = (now + BURST).saturating_sub(rate.paid_at);
        u64::try_from((time.as_millis() * u128::from(limit)).div_ceil(1000)).ok()
    }

    /// The bytes that the next batch may write, so that their rate stays even.
    pub fn batch_bytes_max(&self) -> u64 {
        burst(self.tuning.bytes_per_second).max(BATCH_BYTES_MIN)
    }

    /// The rows that the next batch may have so that both rates stay even, if they weigh as much as those of
    /// `sample`; at least 1.
    pub fn batch_rows_max(&self, sample: &Work) -> u64 {
        let row_bytes = sample.bytes.checked_div(sample.rows).unwrap_or(0).max(1);
        burst(self.tuning.rows_per_second).min(self.batch_bytes_max() / row_bytes).max(1)
    }
}

/// What a limit allows within [`BURST`].
fn burst(per_second: Option<u64>) -> u64 {
    per_second.map_or(u64::MAX, |limit| limit / 20)
}

/// A limit on how fast a total grows. A batch larger than the limit allows is waited for in full:
/// over any time span, what was written is at most limit x (span + [`BURST`]) and one batch.
#[derive(Clone, Copy, Debug, Default)]
struct Rate {
    /// The total at the last check.
    total: Option<u64>,
    /// When all that was written is paid for.
    paid_at: Duration,
}

impl Rate {
    fn wait(&mut self, per_second: u64, now: Duration, total: u64) -> Duration {
        let written = total.saturating_sub(self.total.replace(total).unwrap_or(total));
        let nanos = u128::from(written) * 1_000_000_000 / u128::from(per_second.max(1));
        let time = Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX));
        self.paid_at = self.paid_at.saturating_add(time).max(now.saturating_sub(BURST));
        self.paid_at.saturating_sub(now)
    }
}
