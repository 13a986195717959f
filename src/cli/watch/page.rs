//! The page about a migration and its fleet: one self-contained HTML file without scripts.

use std::path::Path;

use jiff::Timestamp;
use maud::{DOCTYPE, Html, html};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{chart, rollout};
use crate::api::fleet;
use crate::api::inspect::status::{MigrationStatus, Rollout, StatusReader};
use crate::cli::units;
use crate::db::cluster::Report;
use crate::db::{self, Access, DbError};
use crate::derived::plan::{ChangePlan, Plan};
use crate::job::ESTIMATE;
use crate::job::state::lease::ROWS_EVENT;
use crate::job::state::{self, ChangeRow, MigrationRow, Phase, Sample};
use crate::job::throttle::Tuning;
use crate::migration::script;
use crate::script::WayStatus;

/// Seconds between reloads of the live page.
const REFRESH: &str = "2";

/// The estimate of `plan`, stored with the migration.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Estimate {
    seconds: f64,
    rows: u64,
    change_records: u64,
}

impl Estimate {
    /// Sums the costs of the chosen strategies.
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

/// The data that the page shows for one migration.
pub struct Story {
    pub status: MigrationStatus,
    fleet: Option<fleet::Fleet>,
    /// The migration file, as it was run.
    text: String,
    samples: Vec<Sample>,
    /// The rows that are done and all rows, with each table counted once.
    table_rows: (u64, u64),
    estimate: Option<Estimate>,
    change_records: u64,
    pub way: Option<WayStatus>,
    pub(super) rollout: Option<Rollout>,
}

/// Reads one migration, or all that the database knows.
pub fn read(db: &Path, id: Option<&str>) -> Result<Vec<Story>, DbError> {
    let reader = StatusReader::open(db)?;
    let all = reader.read(id)?;
    let conn = db::open(db, Access::Read)?;
    let story = |status: MigrationStatus| {
        let estimate = state::last_event(&conn, &status.id, ESTIMATE)?;
        let changes = ChangeRow::of(&conn, &status.id)?;
        Ok(Story {
            fleet: fleet::look(db, &status.id).ok(),
            text: MigrationRow::read(&conn, &status.id)?
                .map(|row| row.text)
                .filter(|text| !crate::migration::script::sealed::is_sealed(text))
                .unwrap_or_default(),
            rollout: reader.rollout(&status)?,
            samples: reader.samples(&status.id)?,
            table_rows: reader.table_rows(&status.id)?,
            way: reader.way(&status.id)?,
            estimate: estimate.and_then(|(_, text)| serde_json::from_str(&text).ok()),
            change_records: changes.iter().map(|c| c.counters.change_records_written).sum(),
            status,
        })
    };
    all.into_iter().map(story).collect()
}

/// Renders the page. A `live` page reloads itself.
pub fn draw(db: &Path, stories: &[Story], live: bool) -> String {
    let db = std::path::absolute(db).unwrap_or_else(|_| db.to_owned());
    let file = db.file_name().unwrap_or_default().display();
    let title = match stories {
        [one] => format!("{} on {file}: {}", one.status.id, one.state().0),
        _ => format!("dotfill on {file}"),
    };
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                @if live { meta http-equiv="refresh" content=(REFRESH); }
                title { (title) }
                style { (Html::from_already_escaped_const(include_str!("page.css"))) }
            }
            body {
                p.database { "Database " code { (db.display()) } }
                @if stories.is_empty() { p.why { "No migration has started yet." } }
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
    /// What the nodes of its fleet have reported; empty without one.
    pub fn nodes(&self) -> &[Report] {
        self.fleet.as_ref().map_or(&[], |fleet| &fleet.reports)
    }

    /// The state in a word, and its CSS class.
    fn state(&self) -> (&'static str, &'static str) {
        let status = &self.status;
        match status.phase {
            Phase::Failed => ("failed", "bad"),
            Phase::Filling if self.way.as_ref().is_some_and(|way| way.prepared) => {
                ("prepared", "good")
            }
            _ if status.is_resumable() => ("stopped", "wait"),
            _ if status.running && status.pause_reason.is_some() => ("paused", "wait"),
            Phase::Filling if let Some(stage) = self.way.as_ref().and_then(|way| way.stage) => {
                (stage, "busy")
            }
            Phase::Filling if crate::cli::way::has_passed_all_rows(status) => ("verifying", "busy"),
            Phase::Filling if self.way.as_ref().is_some_and(|way| way.is_deleting) => {
                ("deleting", "busy")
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

    /// Why the migration is waiting or unfinished, or else the time left.
    fn why(&self) -> Option<String> {
        let status = &self.status;
        let said = [&status.failure, &status.problem, &status.pause_reason];
        if let Some(why) = said.into_iter().flatten().next() {
            return Some(chart::without_word(why).to_owned());
        }
        if status.is_resumable() {
            return Some(
                "not running; `dotfill status` prints the command that continues it".to_owned(),
            );
        }
        if status.phase == Phase::Filling {
            let left = crate::cli::way::seconds_left(status, self.way.as_ref())?;
            return Some(format!("{} left", units::seconds(left)));
        }
        let open: Vec<&str> = self
            .nodes()
            .iter()
            .filter(|node| node.phase != status.phase.to_string())
            .map(|node| node.node.as_str())
            .collect();
        (!open.is_empty()).then(|| format!("not on every node yet: {}", fleet::name_some(&open)))
    }

    fn draw(&self) -> Html {
        let status = &self.status;
        let (word, look) = self.state();
        let (percent, (_, rows_total)) =
            crate::cli::way::progress(status, self.way.as_ref(), self.table_rows);
        let percent = percent.map(f64::floor);
        // A migration that was rolled back has no progress left.
        let has_progress = status.rows_total > 0 && status.phase != Phase::RolledBack;
        html! {
            h1 { (status.id) }
            p.word.(look) { (word) }
            @if let Some(percent) = percent.filter(|_| has_progress) {
                p.percent {
                    (percent) " % "
                    small { "of " (units::count(rows_total)) " rows" }
                }
                progress.(look) max="100" value=(percent) { (percent) " %" }
            }
            @if let Some(why) = self.why() { p.why { (why) } }
            @for line in self.way.iter().flat_map(crate::cli::way::lines) { p { (line) } }
            @if let Some(rollout) = &self.rollout { (rollout::draw(rollout)) }
            h2 { "Migration" }
            pre { (self.text.trim_start_matches(script::MARKER).trim_start_matches('\u{feff}').trim()) }
            (chart::draw(&self.samples, status.pause_reason.as_ref().map(|_| now())))
            (self.limits())
            @if status.rows_total > 0 { (self.numbers()) }
            (self.fleet())
            @if !status.events.is_empty() {
                h2 { "Events" }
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

    /// The limits of the running process; otherwise those that `tune` has left for the next one.
    fn limits(&self) -> Html {
        let (settings, running) = (&self.status.settings, self.status.running);
        let set = if running { settings.in_force() } else { settings.asked.clone() };
        let Ok(tuning) = set.over(&Tuning::default()) else { return html! {} };
        let or_none = |limit: Option<String>| Some(limit.unwrap_or_else(|| "no limit".to_owned()));
        let is_auto = !set.0.contains_key("hold-ms") && !settings.asked.0.contains_key("hold-ms");
        let hold = if is_auto { "auto".to_owned() } else { format!("{} ms", tuning.hold_ms) };
        let limits = [
            (
                "rows per second",
                "rows-per-second",
                or_none(tuning.rows_per_second.map(units::count)),
            ),
            (
                "bytes per second",
                "bytes-per-second",
                or_none(tuning.bytes_per_second.map(units::bytes)),
            ),
            ("write lock per transaction", "hold-ms", Some(hold)),
            ("rows per transaction", "batch-rows-max", Some(units::count(tuning.batch_rows_max))),
            (
                "change records per transaction",
                "records-per-transaction",
                (self.change_records > 0).then(|| units::count(tuning.records_per_transaction)),
            ),
            ("WAL size", "wal-bytes-max", Some(units::bytes(tuning.wal_bytes_max))),
            (
                "time window",
                "window",
                set.0.get("window").and_then(Value::as_str).map(str::to_owned),
            ),
            ("pause while", "pause-when", tuning.pause_when),
        ];
        let source =
            |flag: &str| match (settings.asked.0.contains_key(flag), set.0.contains_key(flag)) {
                (true, _) => Some(format!("dotfill tune --{flag}")),
                (_, true) => Some(format!("--{flag}")),
                _ => running.then(|| "default".to_owned()),
            };
        let shown = limits
            .into_iter()
            .filter_map(|(what, flag, value)| Some((what, value?, source(flag)?)));
        let shown: Vec<_> = shown.collect();
        html! {
            @if !shown.is_empty() {
                h2 { @if running { "Limits in force" } @else { "Limits for the next run" } }
                div.scroll { table {
                    @for (what, value, source) in shown { tr { td { (what) } td { (value) } td.note { (source) } } }
                } }
            }
        }
    }

    /// Estimated and measured figures, and the fate of old writes.
    fn numbers(&self) -> Html {
        let status = &self.status;
        let took = match &self.samples[..] {
            [first, .., last] => {
                let done = self.samples.iter().find(|one| one.rows >= last.rows).unwrap_or(last);
                units::seconds(done.at - first.at)
            }
            _ => "-".to_owned(),
        };
        // The estimate of a TOML file counts a row once for each change.
        let rows_passed = if status.is_sql { self.table_rows.0 } else { status.rows_passed };
        let expected = |value: fn(&Estimate) -> String| self.estimate.as_ref().map(value);
        let rows = [
            ("time", expected(|plan| units::seconds(plan.seconds)), took),
            ("rows", expected(|plan| units::count(plan.rows)), units::count(rows_passed)),
            ("rows written", None, units::count(status.rows_written)),
            (
                "change records",
                expected(|plan| units::count(plan.change_records)),
                units::count(self.change_records),
            ),
        ];
        // Plain tables have no change records.
        let records = self.estimate.map_or(0, |plan| plan.change_records) + self.change_records;
        let shown = rows.len() - usize::from(records == 0);
        let refused = status
            .old_writes
            .iter()
            .map(|count| (format!("old writes {}: {}", count.outcome, count.reason), count.writes));
        let counts = [
            ("rows changed since, waiting to be derived again", status.rows_dirty),
            ("old writes undecided", status.old_writes_undecided),
        ];
        let counts = counts.into_iter().map(|(what, count)| (what.to_owned(), count));
        let counts: Vec<_> = refused.chain(counts).filter(|(_, count)| *count > 0).collect();
        let has_estimate = self.estimate.is_some();
        html! {
            h2 { "Numbers" }
            div.scroll { table {
                tr {
                    th {}
                    @if has_estimate { th.number { "estimated, without limits" } }
                    th.number { "measured" }
                }
                @for (what, expected, measured) in rows.into_iter().take(shown) {
                    tr {
                        td { (what) }
                        @if has_estimate { td.number { (expected.unwrap_or_default()) } }
                        td.number { (measured) }
                    }
                }
                @for (what, count) in counts {
                    tr { td { (what) } @if has_estimate { td {} } td.number { (units::count(count)) } }
                }
            } }
        }
    }

    fn fleet(&self) -> Html {
        let Some(summary) = self.fleet.as_ref().map(fleet::Fleet::summary) else { return html! {} };
        html! {
            h2 { "Nodes" }
            @if !summary.counts.is_empty() { ul { @for line in &summary.counts { li { (line) } } } }
            @if !summary.listed.is_empty() {
                div.scroll { table {
                    tr { th { "node" } th { "phase" } th.number { "done" } th { "mode" } th { "heard" } th {} }
                    @for node in &summary.listed { tr {
                        td { (node.node) }
                        td { (node.phase) }
                        td.number { (node.percent) " %" }
                        td { (node.mode) }
                        td { (units::heard(node.updated_at)) }
                        td { (node.says) }
                    } }
                } }
            }
            @if let Some(omitted) = &summary.omitted { p.note { (omitted) } }
        }
    }
}

/// Seconds since 1970.
fn now() -> f64 {
    Timestamp::now().as_duration().as_secs_f64()
}

/// An event's detail as text; a JSON object becomes a list of its non-zero members.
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
