//! The signal `window`: the times of day at which the job may write.
//!
//! # Definitions
//! A window is `HH:MM-HH:MM[Zone]`. `Zone` is a name of the IANA time zone database; without one
//! the times are those of the machine. It opens on every day at the first time, which belongs to
//! it, and closes at the next occurrence of the second time, which does not; `24:00` is the
//! midnight that ends a day.
//!
//! Where clocks go back, a time that occurs twice means its first occurrence, so that a window
//! opens once a day and is never interrupted. Where they go forward, a time that is skipped is as
//! much later as the clocks go forward.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use jiff::civil::Time;
use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};
use serde::{Deserialize, Serialize};

use super::{Pause, Signal, Verdict};

/// The times of day at which a job may write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct Window {
    text: String,
    opens: Time,
    closes: Time,
    zone: TimeZone,
}

impl From<Window> for String {
    fn from(window: Window) -> Self {
        window.text
    }
}

impl TryFrom<String> for Window {
    type Error = <Self as FromStr>::Err;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl Window {
    /// Whether a job may write now; outside, the job ends.
    pub(super) fn check(&self, unix_seconds: i64) -> Verdict {
        match self.next_opening(unix_seconds) {
            Ok(None) => Verdict::Go,
            Ok(Some(at)) => Verdict::Stop(format!(
                "outside --window {self}; next opens at {}",
                at.strftime("%Y-%m-%d %H:%M %Z")
            )),
            Err(error) => Verdict::Pause(Pause {
                signal: Signal::Window,
                seen: format!("cannot tell the time of day: {error}"),
                wait: Duration::from_secs(1),
            }),
        }
    }

    /// When it opens next; `None` if it is open.
    fn next_opening(&self, unix_seconds: i64) -> Result<Option<ZonedDateTime>, jiff::Error> {
        let now = Timestamp::from_second(unix_seconds)?;
        let opens = self.next_period(now)?.start;
        Ok((opens.timestamp() > now).then_some(opens))
    }

    /// How long it stays open; zero if it is closed.
    pub(crate) fn time_left(&self, now: Timestamp) -> Duration {
        let open = self.next_period(now).ok().filter(|period| period.start.timestamp() <= now);
        open.map_or(Duration::ZERO, |period| {
            now.duration_until(period.end.timestamp()).unsigned_abs()
        })
    }

    /// The first period in which it is open that ends after `now`.
    fn next_period(&self, now: Timestamp) -> Result<std::ops::Range<ZonedDateTime>, jiff::Error> {
        let now = now.to_zoned_datetime(self.zone.clone());
        // One that crosses midnight may have opened yesterday.
        let mut day = now.date().yesterday()?;
        loop {
            let next_day = day.tomorrow()?;
            let closing_day = if self.closes <= self.opens { next_day } else { day };
            let opens = day.to_datetime(self.opens).to_zoned_datetime(self.zone.clone())?;
            let closes =
                closing_day.to_datetime(self.closes).to_zoned_datetime(self.zone.clone())?;
            // On a day whose clocks change it may close before it opens.
            if now < closes && opens < closes {
                return Ok(opens..closes);
            }
            day = next_day;
        }
    }
}

/// Shown as it was written.
impl fmt::Display for Window {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.text)
    }
}

impl FromStr for Window {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let form = || {
            format!(
                "{text:?} is not a time window; write HH:MM-HH:MM and an optional time zone, such as \
                 01:00-05:00[Europe/Berlin]"
            )
        };
        let (times, zone) = match text.split_once('[') {
            Some((times, rest)) => (times, Some(rest.strip_suffix(']').ok_or_else(form)?)),
            None => (text, None),
        };
        let (opens, closes) = times.split_once('-').ok_or_else(form)?;
        let opens = time(opens).ok_or_else(form)?;
        let closes = match closes.trim() {
            "24:00" => Time::midnight(),
            closes => time(closes).ok_or_else(form)?,
        };
        if opens == closes {
            return Err(format!(
                "{text:?} starts and ends at the same time; leave the window out to run at any \
                 time"
            ));
        }
        let zone = match zone {
            Some(name) => TimeZone::get(name.trim()).map_err(|_| {
                format!(
                    "there is no time zone {name:?}; write a name of the IANA database, such as \
                     Europe/Berlin or UTC"
                )
            })?,
            None => TimeZone::try_system().map_err(|error| {
                format!(
                    "the time zone of this machine is not known ({error}); name one, such as \
                     01:00-05:00[UTC]"
                )
            })?,
        };
        Ok(Self { text: text.to_owned(), opens, closes, zone })
    }
}

/// `H:MM` or `HH:MM`.
fn time(text: &str) -> Option<Time> {
    let (hour, minute) = text.trim().split_once(':')?;
    if hour.len() > 2 || minute.len() != 2 || text.contains('+') {
        return None;
    }
    Time::new(hour.parse().ok()?, minute.parse().ok()?, 0, 0).ok()
}
