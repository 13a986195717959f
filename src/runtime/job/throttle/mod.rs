//! Decides how fast a job may go, from its rate limits and the signals that ask it to pause.
//!
//! A *signal* is a cause for a pause, such as `--pause-when` or a Corrosion agent that is behind; it is not a Unix
//! signal. A *tuning* is the set of flags that control a job's speed. A *change record* is a written cell that
//! cr-sqlite sends to the other replicas.
//!
//! This module reads no database and no clock. The caller answers its queries, and passes in the time.
//!
//! # Invariants
//! Every pause has a reason. If a signal cannot be read, the job pauses. Only `Verdict::Stop` ends a job, and that job
//! can be continued later.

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

/// The shortest interval between two queries for a signal, since such a query may cost more than a batch.
pub const ASK_EVERY: Duration = Duration::from_millis(250);
/// A rate limit saves up its unused allowance for at most this time, so that no burst follows a pause.
const BURST: Duration = Duration::from_millis(50);
/// The bytes that a batch may always write, whatever the limit on bytes. Smaller batches would spend most of the limit
/// on the pages that every transaction writes.
const BATCH_BYTES_MIN: u64 = 512 << 10;

/// The most change records that a job sends per second, unless `--rows-per-second` is given. Every other replica must
/// merge these records before any later writes. An unoptimised Corrosion agent needs about 140 microseconds for each,
/// so this rate costs it less than one core.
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
    /// Wait, show the reason, and ask again. Nothing is lost.
    Pause(Pause),
    /// End the job with this reason and exit code 4. It can be continued later.
    Stop(String),
}

words! {
    /// The cause of a pause (not a Unix signal). A signal that comes from a flag has that flag's name.
    pub enum Signal {
        /// An operator has run `dotfill pause`.
        Requested = "paused",
        /// The limits that an operator has stored in the database, to change the running job's flags, are invalid.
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
    /// The rate limits. A job that waits for one of them counts as running, not as paused.
    pub(crate) const RATES: [Self; 2] = [Self::RowsPerSecond, Self::BytesPerSecond];

    pub(crate) fn is_rate(self) -> bool {
        Self::RATES.contains(&self)
    }
}

/// Why a job pauses. It is shown as the name of the `signal`, followed by `seen`, which describes what was observed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Pause {
    pub signal: Signal,
    pub seen: String,
    /// The longest time to wait before checking again. Checking earlier is harmless.
    pub wait: Duration,
}

impl fmt::Display for Pause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let colon = if self.signal == Signal::Corrosion { ":" } else { "" };
        write!(f, "{}{colon} {}", self.signal, self.seen)
    }
}

/// Parses the stored text of a [`Pause`]. If an operator requested the pause, returns the part that names them, such as
/// `by ada`. Returns `None` for any other pause.
pub fn read_requested_pause(stored: &str) -> Option<&str> {
    stored.strip_prefix(Signal::Requested.as_str())?.strip_prefix(' ')
}

/// Formats the stored text of a [`Pause`] for display: `paused by ada` if an operator requested it, and otherwise
/// `paused: REASON`.
pub fn describe_pause(reason: &str) -> String {
    read_requested_pause(reason)
        .map_or_else(|| format!("paused: {reason}"), |by| format!("paused {by}"))
}

/// Runs the queries of the signals, on a read-only connection. An error holds `SQLite`'s message, and makes the job
/// pause.
pub(crate) trait Ask {
    /// Runs `sql`, and returns its first value as text if `SQLite` treats that value as true (a number other than
    /// zero). Returns `None` if the value is false.
    fn truth(&mut self, sql: &str) -> Result<Option<String>, String>;

    /// Reads how many received changes the database's Corrosion agent has yet to apply.
    fn backlog(&mut self) -> Result<Backlog, String>;
}

/// The state of the limits and signals of a [`Tuning`]. The writer's thread checks it before each batch.
#[derive(Clone, Debug)]
pub(crate) struct Throttles {
    tuning: Tuning,
    corrosion: Option<Corrosion>,
    /// When the signals' queries were last run, and the pause that they asked for.
    asked: Option<(Duration, Option<Pause>)>,
    /// The state of the limit on rows, and of the limit on bytes.
    rates: [Rate; 2],
    /// The number of change records sent so far, and the state of the default limit on their rate.
    records: (u64, Rate),
}

impl Throttles {
    /// Sets up the limits and signals of `tuning`. Rates are counted from the first check.
    pub fn new(tuning: &Tuning) -> Self {
        let (rates, records) =
            (Default::default(), (0, Rate { total: Some(0), ..Rate::default() }));
        Self { tuning: tuning.clone(), corrosion: None, asked: None, rates, records }
    }

    /// Counts `records` towards [`RECORDS_PER_SECOND`], unless `--rows-per-second` replaces that limit.
    pub fn count_records(&mut self, records: u64) {
        if self.tuning.rows_per_second.is_none() {
            self.records.0 += records;
        }
    }

    /// Makes the job also pause while the database's Corrosion agent is behind. Every job on a Corrosion node calls
    /// this.
    pub fn watch_corrosion(&mut self) {
        self.corrosion.get_or_insert_default();
    }

    /// Removes and returns the pending warnings for the operator. A job gives each warning only once.
    pub fn take_warnings(&mut self) -> Vec<String> {
        self.corrosion.as_mut().map_or_default(|corrosion| std::mem::take(&mut corrosion.warnings))
    }

    /// Switches to another tuning. If the query of `--pause-when` is unchanged, its last answer stays valid.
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

    /// Decides whether the job may write its next batch, must pause, or must stop.
    ///
    /// The permitted time of day (`--window`) is checked first, because the job ends outside it. The rates are checked
    /// last, because their pauses end by themselves.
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

    /// Returns the pause that `--pause-when` or Corrosion's backlog asks for. An answer is reused for [`ASK_EVERY`].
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

    /// How many more bytes the limit allows within [`BURST`], after the `total` that was written so far. Returns `None`
    /// without a limit.
    pub fn bytes_allowed(&mut self, now: Duration, total: u64) -> Option<u64> {
        let (limit, [_, rate]) = (self.tuning.bytes_per_second?, &mut self.rates);
        rate.wait(limit, now, total);
        let time = (now + BURST).saturating_sub(rate.paid_at);
        u64::try_from((time.as_millis() * u128::from(limit)).div_ceil(1000)).ok()
    }

    /// The most bytes that the next batch may write, so that the job approaches `--bytes-per-second` without bursts.
    pub fn batch_bytes_max(&self) -> u64 {
        burst(self.tuning.bytes_per_second).max(BATCH_BYTES_MIN)
    }

    /// The most rows that the next batch may have without a burst above the limits on rows and bytes per second. It
    /// assumes rows as large as those of `sample`, and is at least 1.
    pub fn batch_rows_max(&self, sample: &Work) -> u64 {
        let row_bytes = sample.bytes.checked_div(sample.rows).unwrap_or(0).max(1);
        burst(self.tuning.rows_per_second).min(self.batch_bytes_max() / row_bytes).max(1)
    }
}

/// Returns how many rows or bytes a limit of `per_second` allows within [`BURST`].
fn burst(per_second: Option<u64>) -> u64 {
    let within = |limit: u64| u128::from(limit) * BURST.as_millis() / 1000;
    per_second.and_then(|limit| within(limit).try_into().ok()).unwrap_or(u64::MAX)
}

/// A limit on how fast a total grows. After an oversized batch, the job waits correspondingly longer. So within any
/// time span, it writes at most limit x (span + [`BURST`]), plus one batch.
#[derive(Clone, Copy, Debug, Default)]
struct Rate {
    /// The total at the last check.
    total: Option<u64>,
    /// The moment at which everything written so far would have been written at exactly the limit's rate. The job waits
    /// until then.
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
