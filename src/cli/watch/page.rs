//! The page about a job and its fleet: one file of HTML that needs nothing else.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::Path;

use jiff::{SignedDuration, Timestamp};
use maud::{DOCTYPE, Markup, PreEscaped, html};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::cli::fleet::heard;
use crate::cli::units;
use crate::cluster::Report;
use crate::db::{self, Access, DbError};
use crate::fleet;
use crate::pipeline::job::ESTIMATE;
use crate::plan::{ChangePlan, Plan};
use crate::state::lease::ROWS_EVENT;
use crate::state::{self, ChangeRow, Phase, Sample};
use crate::watch::status::{MigrationStatus, StatusReader};

/// Seconds between two pictures of a job at work.
const REFRESH: &str = "2";
/// The size of the chart, in units of its own.
const WIDTH: f64 = 1000.0;
const HEIGHT: f64 = 200.0;

/// What `plan` expects of a migration; kept with it.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Estimate {
    seconds: f64,
    rows: u64,
    change_records: u64,
}

impl Estimate {
    /// The sum of its changes, each done the way that was chosen.
    pub fn of(plan: &Plan) -> Self {
        let costs = || plan.changes.iter().filter_map(ChangePlan::chosen);
        let indexes = plan.indexes.iter().map(|index| index.cost.lock_seconds);
        Self {
            seconds: costs().map(|cost| cost.seconds).chain(indexes).sum(),
            rows: plan.changes.iter().map(|change| change.rows).sum(),
            change_records: costs().map(|cost| cost.change_records).sum(),
        }
    }
}

/// Everything that is known of one migration.
pub struct Story {
    pub status: MigrationStatus,
    /// What the nodes of its fleet have reported; empty without one.
    pub nodes: Vec<Report>,
    samples: Vec<Sample>,
    estimate: Option<Estimate>,
    change_records: u64,
}

/// The story of one migration, or of each that the database knows.
pub fn read(db: &Path, id: Option<&str>) -> Result<Vec<Story>, DbError> {
    let all = StatusReader::open(db)?.read(id)?;
    let conn = db::open(db, Access::Read)?;
    let story = |status: MigrationStatus| {
        let estimate = state::last_event(&conn, &status.id, ESTIMATE)?;
        let changes = ChangeRow::of(&conn, &status.id)?;
        Ok(Story {
            nodes: fleet::look(db, &status.id).map(|fleet| fleet.reports).unwrap_or_default(),
            samples: Sample::all(&conn, &status.id)?,
            estimate: estimate.and_then(|(_, text)| serde_json::from_str(&text).ok()),
            change_records: changes.iter().map(|c| c.counters.change_records_written).sum(),
            status,
        })
    };
    all.into_iter().map(story).collect()
}

/// The page; one that is `live` shows itself again.
pub fn draw(_db: &Path, stories: &[Story], live: bool) -> String {
    let title = match stories {
        [one] => format!("{}: {}", one.status.id, one.state().0),
        _ => "dotfill".to_owned(),
    };
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                @if live { meta http-equiv="refresh" content=(REFRESH); }
                title { (title) }
                style { (PreEscaped(include_str!("page.css"))) }
            }
            body {
                @if stories.is_empty() { p.why { "Nothing has been started yet." } }
                @for story in stories { section { (story.draw()) } }
                p.note {
                    "As of " (Timestamp::now().strftime("%Y-%m-%d %H:%M:%S")) " UTC, by dotfill "
                    (env!("CARGO_PKG_VERSION"))
                }
            }
        }
    };
    page.into_string()
}

impl Story {
    /// The state in a word, and how it looks.
    fn state(&self) -> (&'static str, &'static str) {
        let status = &self.status;
        match status.phase {
            Phase::Failed => ("failed", "bad"),
            _ if status.is_resumable() => ("stopped", "wait"),
            _ if status.running && status.pause_reason.is_some() => ("paused", "wait"),
            Phase::Filling if status.rows_total > 0 && status.rows_passed >= status.rows_total => {
                ("verifying", "busy")
            }
            Phase::Filling => ("filling", "busy"),
            Phase::Applying => ("applying", "busy"),
            Phase::RollingBack => ("rolling back", "busy"),
            _ if status.problem.is_some() => ("not followed", "bad"),
            Phase::Following | Phase::Applied => ("verified", "good"),
            Phase::Closed => ("closed", "good"),
            Phase::RolledBack => ("rolled back", "good"),
        }
    }

    /// What it waits for, or why it is not done; else how long the rest takes.
    fn why(&self) -> Option<String> {
        let status = &self.status;
        let said = [&status.failure, &status.problem, &status.pause_reason];
        if let Some(why) = said.into_iter().flatten().next() {
            return Some(without_word(why).to_owned());
        }
        if status.is_resumable() {
            return Some("nobody works on it: `dotfill run` continues".to_owned());
        }
        if status.phase == Phase::Filling {
            let rest = status.rows_total.saturating_sub(status.rows_passed);
            let rate = Sample::rate(&self.samples).filter(|_| rest > 0)?;
            return Some(format!("{} left", units::seconds(units::float(rest) / rate)));
        }
        let open: Vec<&str> = self
            .nodes
            .iter()
            .filter(|node| node.phase != status.phase.to_string())
            .map(|node| node.node.as_str())
            .collect();
        (!open.is_empty()).then(|| format!("not on every node yet: {}", open.join(", ")))
    }

    fn draw(&self) -> Markup {
        let status = &self.status;
        let (word, look) = self.state();
        let percent = status.percent.floor();
        html! {
            h1 { (status.id) }
            p.word.(look) { (word) }
            p.percent {
                (percent) " % "
                small { "of " (units::count(status.rows_total)) " rows" }
            }
            @if let Some(why) = self.why() { p.why { (why) } }
            progress max="100" value=(percent) { (percent) " %" }
            (self.chart())
            (self.numbers())
            (self.fleet())
            @if !status.events.is_empty() {
                h2 { "What has happened" }
                ol.events {
                    @for event in status.events.iter().rev() {
                        @if ![ESTIMATE, ROWS_EVENT].contains(&event.kind.as_str()) {
                            li {
                                time { (event.at.get(..19).unwrap_or(&event.at).replace('T', " ")) }
                                " " strong { (event.kind) } " " (plain(&event.detail))
                            }
                        }
                    }
                }
            }
        }
    }

    /// Rows per second over time, and the pauses.
    fn chart(&self) -> Markup {
        let ([first, .., last], samples) = (&self.samples[..], &self.samples) else {
            return html! {};
        };
        let now = units::float(u64::try_from(Timestamp::now().as_second()).unwrap_or(0));
        let end = if self.status.pause_reason.is_some() { last.at.max(now) } else { last.at };
        let x = |at: f64| WIDTH * (at - first.at) / (end - first.at).max(0.001);
        let pairs = || samples.windows(2).map(|pair| (&pair[0], &pair[1]));
        let most = pairs().map(|(a, b)| a.rate_until(b)).fold(1.0, f64::max);
        let mut path = format!("M0 {HEIGHT}");
        for (a, b) in pairs() {
            let y = HEIGHT * (1.0 - a.rate_until(b) / most);
            let _ = write!(path, "L{:.1} {y:.1}L{:.1} {y:.1}", x(a.at), x(b.at));
        }
        let _ = write!(path, "L{:.1} {HEIGHT}Z", x(last.at));
        let mut pauses = BTreeMap::<&str, f64>::new();
        let ends = samples.iter().skip(1).map(|next| next.at).chain([end]);
        let bands: Vec<_> = samples
            .iter()
            .zip(ends)
            .filter_map(|(one, until)| {
                let why = one.paused.as_deref()?;
                *pauses.entry(why).or_default() += until - one.at;
                Some((why, x(one.at), x(until)))
            })
            .collect();
        let began =
            Timestamp::from_duration(SignedDuration::from_secs_f64(first.at)).unwrap_or_default();
        html! {
            figure {
                svg viewBox=(format!("0 0 {WIDTH} {HEIGHT}"))
                    preserveAspectRatio="none" role="img" aria-label="Rows per second over time" {
                    path.rate d=(path) {}
                    @for (why, from, to) in &bands {
                        rect.pause x=(format!("{from:.1}")) y="0" height=(HEIGHT)
                            width=(format!("{:.1}", (to - from).max(2.0))) { title { (why) } }
                    }
                }
                figcaption {
                    "Rows per second, up to " (units::rate(most, "rows")) ", over " (units::seconds(end - first.at))
                    " from " (began.strftime("%H:%M:%S")) " UTC"
                    @for (why, time) in pauses { br; "Paused for " (units::seconds(time)) ": " (without_word(why)) }
                }
            }
        }
    }

    /// What was expected and what came to pass, and what became of old writes.
    fn numbers(&self) -> Markup {
        let status = &self.status;
        let took = match &self.samples[..] {
            [first, .., last] => {
                let done = self.samples.iter().find(|one| one.rows >= last.rows).unwrap_or(last);
                units::seconds(done.at - first.at)
            }
            _ => "-".to_owned(),
        };
        let expected = |value: fn(&Estimate) -> String| self.estimate.as_ref().map(value);
        let rows = [
            ("time to fill", expected(|plan| units::seconds(plan.seconds)), took),
            ("rows", expected(|plan| units::count(plan.rows)), units::count(status.rows_passed)),
            ("rows written", None, units::count(status.rows_written)),
            (
                "change records",
                expected(|plan| units::count(plan.change_records)),
                units::count(self.change_records),
            ),
        ];
        let refused = status
            .old_writes
            .iter()
            .map(|count| (format!("old writes {}: {}", count.outcome, count.reason), count.writes));
        let counts = [
            ("changed by others, to be derived again", status.rows_dirty),
            ("old writes undecided", status.old_writes_undecided),
            ("in quarantine", status.quarantined),
            ("objects whose old and new form differ", status.disagreements),
        ];
        let counts = counts.into_iter().map(|(what, count)| (what.to_owned(), count));
        let counts: Vec<_> = refused.chain(counts).filter(|(_, count)| *count > 0).collect();
        html! {
            h2 { "In numbers" }
            div.scroll { table {
                tr { th {} th.number { "estimated" } th.number { "measured" } }
                @for (what, expected, measured) in rows {
                    tr { td { (what) } td.number { (expected.unwrap_or_default()) } td.number { (measured) } }
                }
                @for (what, count) in counts { tr { td { (what) } td {} td.number { (units::count(count)) } } }
            } }
        }
    }

    fn fleet(&self) -> Markup {
        html! {
            @if !self.nodes.is_empty() {
                h2 { "Nodes" }
                div.scroll { table {
                    tr { th { "node" } th { "phase" } th.number { "done" } th { "mode" } th { "heard" } th {} }
                    @for node in &self.nodes { tr {
                        td { (node.node) }
                        td { (node.phase) }
                        td.number { (node.percent) " %" }
                        td { (node.mode) }
                        td { (heard(node)) }
                            td { (node.says) }
                    } }
                } }
            }
        }
    }
}

/// The reason of a pause, whose word is said.
fn without_word(why: &str) -> &str {
    why.strip_prefix("paused ").unwrap_or(why)
}

/// What an event says; of an object, its first numbers and words.
fn plain(detail: &str) -> String {
    let Ok(object) = serde_json::from_str::<serde_json::Map<String, Value>>(detail) else {
        return detail.to_owned();
    };
    let told =
        object.iter().filter(|(_, value)| !matches!(value, Value::Null) && **value != json!(0));
    let told = told.map(|(name, value)| match value {
        Value::Number(n) => format!(
            "{} {}",
            n.as_u64().map_or_else(|| n.to_string(), units::count),
            name.replace('_', " ")
        ),
        Value::String(text) => {
            format!("{} {}", name.replace('_', " "), text.get(..16).unwrap_or(text))
        }
        other => format!("{}: {other}", name.replace('_', " ")),
    });
    told.collect::<Vec<_>>().join(", ")
}
