//! The figures of the table with indexes: as Markdown tables, as JSON, and against their targets.

use serde_json::{Value, json};

use super::jobs::Goal;
use super::{Indexed, Round, Standing};
use crate::interference::percentile_ms;
use crate::report::trouble;
use crate::rounds::{Fate, median};
use crate::targets::{Target, target};

const MIB: f64 = 1024.0 * 1024.0;
const P99_MS_MAX: f64 = 5.0;
const WAIT_MS_MAX: f64 = 100.0;
const MEMORY_MIB_MAX: f64 = 128.0;

const HEADING: &str = "\
| job | plain SQL | speed alone | with `--no-proof` | speed beside a writer | its writes a second | its p99 | its longest wait \
| written | written by plain SQL | memory | last run to the switch | its p99 without dotfill |
|---|--:|--:|--:|--:|--:|--:|--:|--:|--:|--:|--:|--:|
";

const CORES_HEADING: &str = "\
| job | processor time | writer thread | busy cores of 8, at most | estimated speed on 8 cores, at most |
|---|--:|--:|--:|--:|
";

/// Medians of the rounds; waits and memory are of all rounds together.
#[derive(Debug, serde::Serialize)]
struct Figures {
    plain_seconds: f64,
    speed: f64,
    unproven_speed: f64,
    live_speed: f64,
    p99_ms: f64,
    wait_ms_max: f64,
    /// As multiples of the database.
    written: f64,
    live_written: f64,
    plain_written: f64,
    memory_mib: f64,
    processor_seconds: f64,
    writer_share: f64,
    busy_cores: f64,
    /// The processor time of the plain SQL over dotfill's projected time.
    speed_on_8_cores: f64,
    switch_seconds: Option<f64>,
    undisturbed_p99_ms: Option<f64>,
}

impl Standing {
    fn figures(&self, database_bytes: u64) -> Option<Figures> {
        let rounds = matches!(self.fate, Fate::Right).then_some(&self.rounds)?;
        let middle = |value: fn(&Round) -> f64| median(rounds.iter().map(value).collect());
        let multiple = |bytes| middle(bytes).map(|bytes| bytes / database_bytes as f64);
        let over_projection = |seconds: fn(&Round) -> f64| {
            let ratio = |it: &Round| Some(seconds(it) / it.threaded.projected_seconds?.max(0.001));
            median(rounds.iter().filter_map(ratio).collect())
        };
        let sorted = |of: fn(&Round) -> &Vec<u64>| {
            let mut all: Vec<u64> = rounds.iter().flat_map(of).copied().collect();
            all.sort_unstable();
            all
        };
        let waits = sorted(|it| &it.waits_us);
        let memory = rounds.iter().map(|it| it.alone.then(it.live).resident_bytes_max).max()?;
        Some(Figures {
            plain_seconds: middle(|it| it.plain.seconds)?,
            speed: middle(|it| it.plain.seconds / it.alone.seconds)?,
            unproven_speed: middle(|it| it.plain.seconds / it.unproven.seconds)?,
            live_speed: middle(|it| it.plain.seconds / it.live.seconds)?,
            p99_ms: percentile_ms(&waits, 0.99)?,
            wait_ms_max: percentile_ms(&waits, 1.0)?,
            written: multiple(|it| it.alone.bytes_written as f64)?,
            live_written: multiple(|it| it.live.bytes_written as f64)?,
            plain_written: multiple(|it| it.plain.bytes_written as f64)?,
            memory_mib: memory as f64 / MIB,
            writer_share: middle(|it| {
                it.alone.writer_processor_seconds / it.alone.processor_seconds.max(0.01)
            })?,
            processor_seconds: middle(|it| it.alone.processor_seconds)?,
            busy_cores: over_projection(|it| it.threaded.processor_seconds)?,
            speed_on_8_cores: over_projection(|it| it.plain.processor_seconds)?,
            switch_seconds: median(rounds.iter().filter_map(|it| it.switch_seconds).collect()),
            undisturbed_p99_ms: percentile_ms(&sorted(|it| &it.undisturbed_us), 0.99),
        })
    }

    fn problem(&self) -> String {
        trouble(&self.fate).unwrap_or_else(|| "too short for a write beside it".to_owned())
    }
}

impl Indexed {
    fn all(&self) -> impl Iterator<Item = (&Standing, Option<Figures>)> {
        self.standings.iter().map(|standing| (standing, standing.figures(self.database_bytes)))
    }

    pub fn anyone_wrong(&self) -> bool {
        self.standings.iter().any(|standing| matches!(standing.fate, Fate::Wrong(_)))
    }

    /// The tables, and what their columns mean.
    pub fn markdown(&self) -> String {
        let lines: String = self.all().map(|(standing, it)| line(standing, it.as_ref())).collect();
        let cores: String =
            self.all().filter_map(|(standing, it)| Some(cores_line(standing, &it?))).collect();
        format!(
            "{HEADING}{lines}\n{CORES_HEADING}{cores}\n\
             Speed is the time of the plain SQL, alone and in one transaction, over dotfill's. Written is all that the\n\
             process writes alone, as a multiple of the database's {:.0} MiB. The estimates come from the processor time of\n\
             each thread in a run with eight. The last run is the one after `--prepare --follow`.\n\
             The databases were {}locked in memory.\n",
            self.database_bytes as f64 / MIB,
            if self.is_cached { "" } else { "not " }
        )
    }

    pub fn record(&self) -> Value {
        let job = |(standing, figures): (&Standing, Option<Figures>)| {
            json!({
                "id": standing.job.id,
                "trouble": trouble(&standing.fate),
                "figures": figures,
                "rounds": standing.rounds,
            })
        };
        let jobs: Vec<Value> = self.all().map(job).collect();
        json!({
            "database_bytes": self.database_bytes,
            "locked_in_memory": self.is_cached,
            "others": self.others,
            "jobs": jobs,
        })
    }

    pub fn targets(&self) -> Vec<Target> {
        let of_job = |(standing, figures): (&Standing, Option<Figures>)| match figures {
            Some(figures) => judge(standing, &figures).into(),
            None => vec![target(standing.job.id, standing.problem(), false)],
        };
        self.all().flat_map(of_job).collect()
    }
}

fn line(standing: &Standing, figures: Option<&Figures>) -> String {
    let job = &standing.job;
    let name = job.flag.map_or(job.name.to_owned(), |flag| format!("{} (`{flag}`)", job.name));
    let Some(it) = figures else { return format!("| {name} | {} |\n", standing.problem()) };
    format!(
        "| {name} | {:.2} s | {:.1}x | {:.1}x | {:.2}x | {} | {:.1} ms | {:.0} ms | {:.1}x | {:.1}x | {:.0} MiB | {} | {} |\n",
        it.plain_seconds,
        it.speed,
        it.unproven_speed,
        it.live_speed,
        job.writes_per_second(),
        it.p99_ms,
        it.wait_ms_max,
        it.written,
        it.plain_written,
        it.memory_mib,
        it.switch_seconds.map(|seconds| format!("{seconds:.2} s")).unwrap_or_default(),
        it.undisturbed_p99_ms.map(|ms| format!("{ms:.1} ms")).unwrap_or_default(),
    )
}

fn cores_line(standing: &Standing, it: &Figures) -> String {
    format!(
        "| {} | {:.1} s | {:.0} % | {:.1} | {:.1}x |\n",
        standing.job.name,
        it.processor_seconds,
        100.0 * it.writer_share,
        it.busy_cores,
        it.speed_on_8_cores,
    )
}

fn judge(standing: &Standing, it: &Figures) -> [Target; 2] {
    let id = standing.job.id;
    let limits = target(
        format!("{id}: p99 {P99_MS_MAX} ms, longest wait {WAIT_MS_MAX} ms, {MEMORY_MIB_MAX} MiB"),
        format!("{:.1} ms, {:.0} ms, {:.0} MiB", it.p99_ms, it.wait_ms_max, it.memory_mib),
        it.p99_ms <= P99_MS_MAX && it.wait_ms_max <= WAIT_MS_MAX && it.memory_mib <= MEMORY_MIB_MAX,
    );
    let goal = match standing.job.goal {
        Goal::Cost { speed, live_speed, written } => target(
            format!(
                "{id}: speed {speed}x, live {live_speed}x; written {written}x, live {:.2}x",
                1.5 * written
            ),
            format!(
                "{:.2}x, {:.2}x; {:.1}x, {:.1}x",
                it.speed, it.live_speed, it.written, it.live_written
            ),
            it.speed >= speed
                && it.live_speed >= live_speed
                && it.written <= written
                && it.live_written <= 1.5 * written,
        ),
        Goal::Switch => target(
            format!("{id}: the last run switches within 1 s"),
            it.switch_seconds.map_or("no switch was seen".to_owned(), |s| format!("{s:.2} s")),
            it.switch_seconds.is_some_and(|seconds| seconds < 1.0),
        ),
    };
    [goal, limits]
}
