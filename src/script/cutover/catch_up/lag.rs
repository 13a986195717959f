//! Notices that the rounds of catching up gain nothing, and says why.

use std::collections::BTreeSet;
use std::time::Duration;

use super::Round;
use super::last_round::LAST_IMAGES;
use crate::db::quote::{ident, list};

/// For how long the rounds must gain nothing before that is reported.
const PATIENCE: Duration = Duration::from_secs(5);
/// For how long they may gain nothing before the cut-over gives up. One round counts for a third of that at most,
/// because it may build indexes, or wait for the application.
const VAIN_TIME_MAX: Duration = Duration::from_secs(30);
/// So many rounds show that it is no single burst of writes that keeps the job from switching.
const MISSES_MIN: u32 = 3;
/// From so many rows for each write on, the file is the cause, and not the application's speed.
const COSTLY_ROWS: u64 = 100;

/// The rounds since the last gain. Times are monotonic.
pub(super) struct Lag {
    least: u64,
    last_gain: Duration,
    last_round: Duration,
    vain_time: Duration,
    /// Whether any attempt to switch has failed. From then on, only the switch ends the vain time.
    has_missed: bool,
    /// The attempts to switch that have found too much to do.
    misses: u32,
    images: u64,
    loaded: u64,
    tables: BTreeSet<String>,
}

impl Lag {
    pub fn new(now: Duration) -> Self {
        let tables = BTreeSet::new();
        Self {
            least: u64::MAX,
            last_gain: now,
            last_round: now,
            vain_time: Duration::ZERO,
            has_missed: false,
            misses: 0,
            images: 0,
            loaded: 0,
            tables,
        }
    }

    /// The smallest backlog since the last gain.
    pub fn least(&self) -> u64 {
        self.least
    }

    /// A short backlog is a gain, unless the last round has failed for a short one and writes are costly.
    pub fn note_round(&mut self, round: &Round, now: Duration) {
        let took = now.saturating_sub(std::mem::replace(&mut self.last_round, now));
        self.vain_time += took.min(VAIN_TIME_MAX / 3);
        self.images += round.images;
        self.loaded += round.loaded;
        self.tables.extend(round.tables.iter().cloned());
        let is_short = round.backlog <= LAST_IMAGES;
        if is_short && self.misses > 0 && self.rows_per_write() >= COSTLY_ROWS {
            self.least = round.backlog;
        } else if is_short || round.backlog < self.least {
            let has_missed = self.has_missed;
            let vain_time = if has_missed { self.vain_time } else { Duration::ZERO };
            *self = Self { least: round.backlog, vain_time, has_missed, ..Self::new(now) };
        }
    }

    /// Begins again after a long pause: the backlog of its time is no sign that the rounds are too slow.
    pub fn note_pause(&mut self, paused: Duration, now: Duration) {
        if paused >= PATIENCE {
            *self = Self::new(now);
        }
    }

    pub fn is_hopeless(&self) -> bool {
        self.vain_time >= VAIN_TIME_MAX
    }

    pub fn note_miss(&mut self) {
        self.misses += 1;
        self.has_missed = true;
    }

    fn rows_per_write(&self) -> u64 {
        self.loaded / self.images.max(1)
    }

    /// Why the rounds have not led to the switch.
    pub fn cause(&self) -> String {
        match self.rows_per_write() {
            rows if rows >= COSTLY_ROWS => format!(
                "each write to {} has it compute about {rows} rows again",
                list(self.tables.iter().map(|name| format!("table {}", ident(name))))
            ),
            _ if self.has_missed && self.least <= LAST_IMAGES => {
                "even a few writes take too long for the switch".to_owned()
            }
            _ => "the application writes faster than the copy catches up".to_owned(),
        }
    }

    /// The warning, if the copies have gained nothing for a while.
    pub fn warning(&self, now: Duration) -> Option<String> {
        let is_brief = (1..MISSES_MIN).contains(&self.misses) && self.least <= LAST_IMAGES;
        if is_brief || now.saturating_sub(self.last_gain) <= PATIENCE {
            return None;
        }
        let cause = self.cause();
        Some(if self.rows_per_write() >= COSTLY_ROWS {
            format!(
                "the copy is not catching up, because {cause}; pause those writes for a while, or use --prepare and \
                 stop the application for the switch"
            )
        } else {
            format!("{cause}; raise --hold-ms, or let the application write less for a while")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The warning after a round in each of so many seconds. Each has `backlog` writes, and loads `rows` for each of them.
    fn warning(seconds: u64, backlog: u64, rows: u64, misses: bool) -> String {
        let mut lag = Lag::new(Duration::ZERO);
        for second in 1..=seconds {
            let round = Round {
                backlog,
                images: backlog,
                loaded: backlog * rows,
                tables: vec!["posts".to_owned()],
                ..Round::default()
            };
            lag.note_round(&round, Duration::from_secs(second));
            if misses {
                lag.note_miss();
            }
        }
        lag.warning(Duration::from_secs(seconds)).unwrap_or_default()
    }

    #[test]
    fn a_growing_backlog_is_given_up_but_not_for_one_pause() {
        let mut lag = Lag::new(Duration::ZERO);
        for (second, is_hopeless) in [(1, false), (3600, false), (3610, false), (3620, true)] {
            let round = Round { backlog: 1000 + second, ..Round::default() };
            lag.note_round(&round, Duration::from_secs(second));
            assert_eq!(lag.is_hopeless(), is_hopeless, "{second}");
        }
    }

    #[test]
    fn a_short_backlog_is_given_up_if_no_switch_succeeds_unless_the_job_has_paused() {
        for pause in [Duration::ZERO, PATIENCE] {
            let mut lag = Lag::new(Duration::ZERO);
            for now in (1..=31).map(Duration::from_secs) {
                lag.note_round(&Round { backlog: 2, ..Round::default() }, now);
                lag.note_miss();
                lag.note_pause(pause, now);
            }
            assert_eq!(lag.is_hopeless(), pause.is_zero());
        }
    }

    #[test]
    fn a_copy_that_gains_nothing_names_the_cause() {
        let costly = "each write to table \"posts\" has it compute about 9000 rows again";
        assert!(warning(7, 2, 9000, true).contains(costly));
        assert!(warning(7, 300, 9000, false).contains(costly));
        assert!(warning(7, 300, 1, false).contains("the application writes faster"));
        for quiet in [warning(5, 2, 9000, true), warning(7, 2, 9000, false), warning(7, 2, 1, true)]
        {
            assert_eq!(quiet, "");
        }
    }
}
