//! Controls the random numbers and the clock of a private database, so that two runs of a file show which columns depend
//! on them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use rusqlite::Connection;
use rusqlite::functions::FunctionFlags;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::db::{self, ShiftedClock};

/// How often a file runs at most to show its random columns.
pub(super) const DRAWS: u64 = 4;
/// The further runs, with unrelated values, in which a cell must keep its value before it counts as wrong in a copy.
pub(super) const CONFIRMING_DRAWS: [u64; 5] = [6, 9, 12, 15, 18];
/// By how much each further run finds the clock advanced: every field of a date changes.
pub(super) const CLOCK_STEP: Duration =
    Duration::from_millis(((400 * 24 + 13) * 3600 + 31 * 60 + 31) * 1000 + 501);
/// The default of `SQLITE_MAX_LENGTH`.
const BLOB_BYTES_MAX: usize = 1_000_000_000;

/// Whether a function of `SQLite` may read random numbers or the clock.
pub(super) fn may_draw(function: &str) -> bool {
    ["random", "randomblob"].contains(&function)
        || db::clock::CLOCKS.iter().any(|(name, ..)| *name == function)
}

/// The random numbers and the clock of one run, on the thread that has made it.
pub(super) struct Draw {
    calls: Arc<AtomicU64>,
    clock: ShiftedClock,
}

impl Draw {
    /// Gives `conn` the values of run number `draw`.
    pub fn new(conn: &Connection, draw: u64) -> rusqlite::Result<Self> {
        let (calls, flags) = (
            Arc::<AtomicU64>::default(),
            FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_INNOCUOUS,
        );
        let counter = Arc::clone(&calls);
        let next = move || number(draw, counter.fetch_add(1, Relaxed));
        let word = next.clone();
        conn.create_scalar_function("random", 0, flags, move |_| Ok(next()))?;
        conn.create_scalar_function("randomblob", 1, flags, move |call| {
            let bytes = length(call.get_raw(0)).ok_or(rusqlite::Error::InvalidQuery)?;
            let words = std::iter::repeat_with(|| word().to_le_bytes());
            Ok(words.flatten().take(bytes).collect::<Vec<u8>>())
        })?;
        let steps = u32::try_from(draw).unwrap_or(u32::MAX);
        let clock = ShiftedClock::by(CLOCK_STEP * steps);
        // The copies were computed before the first run, so a fixed cell must have its value in the past too.
        Ok(Self {
            calls,
            clock: if draw == CONFIRMING_DRAWS[0] { clock.backwards() } else { clock },
        })
    }

    /// Whether the run may have used any of them.
    pub fn was_used(&self) -> bool {
        self.calls.load(Relaxed) > 0 || self.clock.may_have_been_read()
    }
}

/// The value of call number `call` in run number `draw`. The second and third runs mirror the first, so that even a single
/// coin toss comes out differently: by remainder or sign in the second, and by magnitude in the third.
fn number(draw: u64, call: u64) -> i64 {
    let first = xxh3_64_with_seed(&call.to_le_bytes(), draw / 3).cast_signed();
    let value = match draw % 3 {
        0 => first,
        1 => 1_i64.wrapping_sub(first),
        _ => first ^ i64::MAX,
    };
    // SQLite never returns the one number whose `abs()` overflows.
    value.max(-i64::MAX)
}

/// The length that `randomblob` makes of its argument; `None` if it is too large.
#[expect(clippy::cast_possible_truncation, reason = "SQLite truncates too")]
fn length(argument: rusqlite::types::ValueRef<'_>) -> Option<usize> {
    let asked = match argument {
        rusqlite::types::ValueRef::Integer(bytes) => bytes,
        rusqlite::types::ValueRef::Real(bytes) => bytes as i64,
        other => other.as_str().ok().and_then(|text| text.trim().parse().ok()).unwrap_or(1),
    };
    usize::try_from(asked.max(1)).ok().filter(|bytes| *bytes <= BLOB_BYTES_MAX)
}
