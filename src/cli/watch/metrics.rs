//! `/metrics`: the job in numbers, as Prometheus reads them.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::AtomicU64;

use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Registry, Unit};

use super::page::{self, Story};
use super::rollout::{GAUGES, Values};
use crate::api::inspect::status::{MigrationStatus, WayStatus};
use crate::cli::Failure;
use crate::cli::units::float;
use crate::db::beside;
use crate::job::monitor::Progress;

/// The format that [`read`] gives.
pub const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// The numbers of one migration, or of all that a database knows; `jobs` are those at work here.
pub fn read(
    db: &Path,
    id: Option<&str>,
    jobs: &BTreeMap<String, Progress>,
    bytes_written: u64,
) -> Result<String, Failure> {
    let stories = page::read(db, id)?;
    let of = |id: &str| vec![("migration", id.to_owned())];
    let each = |value: fn(&MigrationStatus) -> u64| -> Values {
        let statuses = stories.iter().map(|story| &story.status);
        statuses.map(|status| (of(&status.id), float(value(status)))).collect()
    };
    let job = |value: fn(&Progress) -> f64| -> Values {
        jobs.values().map(|job| (of(&job.migration), value(job))).collect()
    };
    let wal = crate::db::file_bytes(&beside(db, "-wal"));
    let (mut refused, mut replicas, mut pauses) = (Values::new(), Values::new(), Values::new());
    for story in &stories {
        let (status, nodes) = (&story.status, story.nodes());
        let with = |more: &[(&'static str, &str)]| {
            let more = more.iter().map(|(name, value)| (*name, (*value).to_owned()));
            of(&status.id).into_iter().chain(more).collect()
        };
        refused.extend(status.old_writes.iter().map(|old| {
            (with(&[("outcome", &old.outcome), ("reason", &old.reason)]), float(old.writes))
        }));
        let mut phases = BTreeMap::<&str, f64>::new();
        for node in nodes {
            let phase = if node.phase.is_empty() { "unheard" } else { &node.phase };
            *phases.entry(phase).or_default() += 1.0;
        }
        replicas.extend(phases.into_iter().map(|(phase, n)| (with(&[("phase", phase)]), n)));
    }
    for job in jobs.values() {
        pauses.extend(job.pauses.iter().map(|(reason, time)| {
            let reason = ("reason", (*reason).to_owned());
            (of(&job.migration).into_iter().chain([reason]).collect(), time.as_secs_f64())
        }));
    }
    let gauges = [
        ("rows", "Rows of the tables", each(|status| status.rows_total)),
        ("rows_passed", "Rows that the fill has passed", each(|status| status.rows_passed)),
        (
            "rows_written",
            "Rows that were written, over all runs",
            each(|status| status.rows_written),
        ),
        (
            "rows_dirty",
            "Rows that the application has changed, waiting to be derived again",
            each(|status| status.rows_dirty),
        ),
        ("rows_per_second", "Rows that the job passes per second", job(|job| job.rows_per_second)),
        (
            "paused",
            "1 while the job pauses",
            job(|job| if job.paused.is_some() { 1.0 } else { 0.0 }),
        ),
        (
            "writes_quarantined",
            "Old writes and operations that wait for a decision",
            each(|status| status.quarantined),
        ),
        ("wal_bytes", "Size of the write-ahead log", vec![(Vec::new(), float(wal))]),
        ("old_writes", "Writes of the old form that were decided", refused),
        ("replicas", "Nodes of the fleet, by phase", replicas),
    ];
    let seconds = [
        (
            "pauses",
            "Time for which the job has paused, by the limit or signal that caused it",
            pauses,
        ),
        (
            "write_lock",
            "Time for which the job has held the write lock",
            job(|job| job.locked.as_secs_f64()),
        ),
    ];
    let mut registry = Registry::with_prefix("dotfill");
    let more = of_cut_overs(&stories).into_iter().chain(of_sets(&stories));
    for (name, help, values) in gauges.into_iter().chain(more) {
        let family = Family::<_, Gauge<f64, AtomicU64>>::default();
        for (labels, value) in values {
            family.get_or_create(&labels).set(value);
        }
        registry.register(name, help, family);
    }
    for (name, help, values) in seconds {
        let family = Family::<_, Counter<f64, AtomicU64>>::default();
        for (labels, value) in values {
            family.get_or_create(&labels).inc_by(value);
        }
        registry.register_with_unit(name, help, Unit::Seconds, family);
    }
    let written = Family::<_, Counter>::default();
    written.get_or_create(&id.map_or_default(of)).inc_by(bytes_written);
    let help = "What this process has written to the database, its WAL and temporary files";
    registry.register_with_unit("written", help, Unit::Bytes, written);
    let mut text = String::new();
    encode(&mut text, &registry).map_err(|error| Failure::failed(error.to_string()))?;
    Ok(text)
}

/// The gauges of the stage and the proof of each cut-over.
fn of_cut_overs(stories: &[Story]) -> [(&'static str, &'static str, Values); 7] {
    /// A value, and its label besides the migration.
    type Reading = Option<(f64, Option<(&'static str, &'static str)>)>;
    let each = |read: fn(&WayStatus) -> Reading| -> Values {
        let of = |story: &Story| {
            let (value, label) = read(story.way.as_ref()?)?;
            let label = label.map(|(name, text)| (name, text.to_owned()));
            Some((
                std::iter::once(("migration", story.status.id.clone())).chain(label).collect(),
                value,
            ))
        };
        stories.iter().filter_map(of).collect()
    };
    [
        (
            "stage",
            "1 for the present stage of a cut-over",
            each(|way| Some((1.0, Some(("stage", way.stage?))))),
        ),
        (
            "stage_percent",
            "How far that stage is",
            each(|way| Some((crate::cli::way::stage_percent(way)?, None))),
        ),
        (
            "stage_left_seconds",
            "Time that this stage still needs",
            each(|way| Some((way.stage_seconds_left?, None))),
        ),
        (
            "proof",
            "1 for the outcome of the proof",
            each(|way| Some((1.0, Some(("outcome", way.proof.outcome?))))),
        ),
        (
            "proof_seconds",
            "Time that the proof has taken",
            each(|way| Some((way.proof.seconds?, None))),
        ),
        (
            "proof_bytes",
            "Temporary disk that the proof has needed",
            each(|way| Some((float(way.proof.scratch_bytes?), None))),
        ),
        (
            "rows_after_proof",
            "Rows that have caught up since the proof",
            each(|way| Some((float(way.proof.rows_after?), None))),
        ),
    ]
}

/// The gauges of all set migrations.
fn of_sets(stories: &[Story]) -> [(&'static str, &'static str, Values); 8] {
    GAUGES.map(|(name, help, read)| {
        let mut values = Values::new();
        for story in stories {
            for (mut labels, value) in story.rollout.iter().flat_map(read) {
                labels.insert(0, ("migration", story.status.id.clone()));
                values.push((labels, value));
            }
        }
        (name, help, values)
    })
}
