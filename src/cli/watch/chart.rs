//! The page's chart of rows per second over time, as inline SVG. During a pause the curve is at
//! zero, under a hatched band.
//!
//! Positions are percentages, so the chart takes any width while its labels keep their size.

use std::collections::BTreeMap;
use std::fmt::Write;

use jiff::{SignedDuration, Timestamp};
use maud::{Html, html};

use crate::cli::units;
use crate::job::state::Sample;
use crate::job::throttle::read_requested_pause;

/// The most steps on each axis.
const TICKS_MAX: f64 = 5.0;
/// The most steps of the curve; samples closer together are averaged.
const STEPS_MAX: f64 = 60.0;
/// A pause narrower than this percentage of the chart has no room for its label.
const LABEL_WIDTH_MIN: f64 = 12.0;

/// A stretch of time with one rate, in seconds since the first sample.
#[derive(Debug, PartialEq)]
struct Span<'s> {
    from: f64,
    to: f64,
    rows: f64,
    /// The reason, if the job was paused.
    pause: Option<&'s str>,
}

impl Span<'_> {
    fn rate(&self) -> f64 {
        self.rows / (self.to - self.from).max(0.001)
    }
}

/// Draws the chart; nothing if there is too little to show. `paused_until` extends a current pause.
pub fn draw(samples: &[Sample], paused_until: Option<f64>) -> Html {
    let spans = spans(samples, paused_until);
    let (Some(first), Some(last)) = (samples.first(), spans.last()) else { return html! {} };
    if spans.iter().all(|span| span.rows == 0.0 && span.pause.is_none()) {
        return html! {};
    }
    let (seconds, most) = (last.to.max(0.001), spans.iter().map(Span::rate).fold(1.0, f64::max));
    let rate_step = round_step(most / TICKS_MAX).max(1.0);
    let top = (most / rate_step).ceil() * rate_step;
    let (x, y) = (|at: f64| 100.0 * at / seconds, |rate: f64| 100.0 - 100.0 * rate / top);
    let mut curve = "M0 100".to_owned();
    for span in &spans {
        let _ = write!(curve, "V{:.2}H{:.2}", y(span.rate()), x(span.to));
    }
    let percent = |value: f64| format!("{value:.2}%");
    let (unit, unit_seconds) = time_unit(seconds);
    let began = SignedDuration::try_from_secs_f64(first.at)
        .ok()
        .and_then(|at| Timestamp::from_duration(at).ok());
    html! {
        h2 { "Rows per second" }
        figure {
            svg.chart role="img" aria-label="Rows per second over time" {
                pattern #hatch width="8" height="8" patternUnits="userSpaceOnUse" patternTransform="rotate(45)" {
                    rect width="3" height="8" {}
                }
                @for rate in ticks(rate_step, top) {
                    line x1="0" x2="100%" y1=(percent(y(rate))) y2=(percent(y(rate))) {}
                    text.left x="-8" y=(percent(y(rate))) { (short(rate)) }
                }
                svg viewBox="0 0 100 100" preserveAspectRatio="none" { path.rate d=(curve + "V100Z") {} }
                @for span in &spans {
                    @if let Some(why) = span.pause {
                        @let width = x(span.to - span.from);
                        rect.pause x=(percent(x(span.from))) width=(percent(width.max(0.3))) height="100%" { title { (why) } }
                        @if width >= LABEL_WIDTH_MIN {
                            text.label x=(percent(x(span.from) + width / 2.0)) y="-6" { "paused" }
                        }
                    }
                }
                @for at in ticks(round_step(seconds / unit_seconds / TICKS_MAX), seconds / unit_seconds) {
                    @let place = percent(x(at * unit_seconds));
                    line x1=(place) x2=(place) y1="100%" y2="103%" {}
                    text.below x=(place) y="100%" dy="22" { (short(at)) " " (unit) }
                }
            }
            figcaption {
                "Time since " (began.unwrap_or_default().strftime("%Y-%m-%d %H:%M:%S")) " UTC"
                @for (why, time) in pause_totals(&spans) {
                    br; "Paused for " (units::seconds(time)) ": " (without_word(why))
                }
            }
        }
    }
}

/// Turns samples into spans, and merges neighbours that are too short to see.
fn spans(samples: &[Sample], paused_until: Option<f64>) -> Vec<Span<'_>> {
    let (Some(first), Some(last)) = (samples.first(), samples.last()) else { return Vec::new() };
    let now = paused_until.filter(|now| *now > last.at && last.paused.is_some());
    let shortest = (now.unwrap_or(last.at) - first.at) / STEPS_MAX;
    let ends =
        samples.iter().skip(1).map(|next| (next.at, next.rows)).chain(now.map(|now| (now, 0)));
    let mut spans = Vec::<Span<'_>>::new();
    for (sample, (until, rows)) in samples.iter().zip(ends) {
        let pause = sample.paused.as_deref();
        let rows =
            if pause.is_some() { 0.0 } else { units::float(rows.saturating_sub(sample.rows)) };
        let span = Span { from: sample.at - first.at, to: until - first.at, rows, pause };
        let is_short = |span: &Span<'_>| span.to - span.from < shortest;
        match spans.last_mut() {
            Some(open)
                if open.pause == pause
                    && (pause.is_some() || is_short(open) && is_short(&span)) =>
            {
                (open.to, open.rows) = (span.to, open.rows + rows);
            }
            _ => spans.push(span),
        }
    }
    spans
}

fn pause_totals<'s>(spans: &[Span<'s>]) -> BTreeMap<&'s str, f64> {
    let mut totals = BTreeMap::new();
    for span in spans {
        if let Some(why) = span.pause {
            *totals.entry(why).or_default() += span.to - span.from;
        }
    }
    totals
}

/// The smallest of 1, 2, 5, 10, 20 and so on, scaled by powers of ten, that is at least `least`.
fn round_step(least: f64) -> f64 {
    let power = 10_f64.powf(least.log10().floor());
    [1.0, 2.0, 5.0]
        .map(|digit| digit * power)
        .into_iter()
        .find(|step| *step >= least)
        .unwrap_or(10.0 * power)
}

fn ticks(step: f64, end: f64) -> impl Iterator<Item = f64> {
    (0..=10).map(move |n| f64::from(n) * step).take_while(move |value| *value <= end * 1.0001)
}

/// The unit of the time axis, and its seconds.
fn time_unit(seconds: f64) -> (&'static str, f64) {
    let units = [("d", 86_400.0), ("h", 3600.0), ("min", 60.0), ("s", 1.0)];
    units.into_iter().find(|(_, unit)| seconds >= 3.0 * unit).unwrap_or(if seconds < 0.9 {
        ("ms", 0.001)
    } else {
        ("s", 1.0)
    })
}

/// `0.5`, `200`, `20k`, `1.5M`.
fn short(value: f64) -> String {
    let (scaled, suffix) = match value {
        1e6.. => (value / 1e6, "M"),
        1e3.. => (value / 1e3, "k"),
        _ => (value, ""),
    };
    format!("{}{suffix}", (scaled * 10.0).round() / 10.0)
}

/// The reason of a pause without its leading "paused".
pub(super) fn without_word(why: &str) -> &str {
    read_requested_pause(why).unwrap_or(why)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_has_no_rate_and_lasts_until_now() {
        let sample =
            |at, rows, paused: Option<&str>| Sample { at, rows, paused: paused.map(str::to_owned) };
        let samples = [sample(100.0, 0, None), sample(102.0, 500, Some("by ann"))];
        let wanted = [
            Span { from: 0.0, to: 2.0, rows: 500.0, pause: None },
            Span { from: 2.0, to: 10.0, rows: 0.0, pause: Some("by ann") },
        ];
        assert_eq!(spans(&samples, Some(110.0)), wanted);
        let chart = draw(&samples, Some(110.0)).into_string();
        for part in [">250<", ">10 s<", ">paused<", "Paused for 8.0 s: by ann", "V100.00H100.00"] {
            assert!(chart.contains(part), "{part}: {chart}");
        }
    }
}
