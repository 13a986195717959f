//! The rollout of a set migration, on the page and in the metrics.

use maud::{Html, html};

use crate::api::inspect::status::{Refusals, Rollout};
use crate::cli::units::{count, float};
use crate::job::state::Mode;

/// The section of the page.
pub(super) fn draw(rollout: &Rollout) -> Html {
    let percent = format!("{:.1} %", 100.0 * rollout.share());
    let ahead = match rollout.cohort {
        Some((ahead, all)) => format!("{percent} ({} of {})", count(ahead), count(all)),
        None => percent,
    };
    let rows = [
        ("objects in the new epoch", ahead),
        ("named objects", count(rollout.chosen.objects_named)),
        ("objects whose forms disagree", count(rollout.disagreeing)),
        ("objects guarded after a rollback", count(rollout.chosen.objects_guarded)),
        ("buffered operations", count(rollout.buffered)),
    ];

    html! {
        h2 { "Rollout" }
        ol.modes { @for mode in Mode::ALL {
            li aria-current=[(mode == rollout.mode).then_some("step")] { (mode.as_str()) }
        } }
        div.scroll { table {
            @for (what, value) in rows { tr { td { (what) } td.number { (value) } } }
        } }
        @if !rollout.refusals.is_empty() {
            h2 { "Refused writes and operations" }
            div.scroll { table {
                tr { th {} th { "reason" } th.number { "rejected" } th.number { "in quarantine" } }
                @for row in &rollout.refusals { tr {
                    td { (row.source) }
                    td { (row.reason) }
                    td.number { (count(row.rejected)) }
                    td.number { (count(row.waiting)) }
                } }
            } }
        }
    }
}

/// Numbers, each with what it is of.
pub(super) type Values = Vec<(Vec<(&'static str, String)>, f64)>;

/// The name, the help and the values of a gauge.
type Gauge = (&'static str, &'static str, fn(&Rollout) -> Values);

pub(super) const GAUGES: [Gauge; 8] = [
    ("mode", "1 for the present mode of a set migration", |rollout| {
        let of = |mode: Mode| (vec![("mode", mode.to_string())], f64::from(mode == rollout.mode));
        Mode::ALL.map(of).into()
    }),
    ("new_epoch_ratio", "Share of the objects that are in the new epoch", |rollout| {
        vec![(Vec::new(), rollout.share())]
    }),
    ("objects_named", "Objects that were named for the new epoch", |rollout| {
        single(rollout.chosen.objects_named)
    }),
    ("objects_guarded", "Objects that keep their guards after a rollback", |rollout| {
        single(rollout.chosen.objects_guarded)
    }),
    ("objects_disagreeing", "Objects whose forms should agree and do not", |rollout| {
        single(rollout.disagreeing)
    }),
    ("operations_buffered", "Operations that wait for a prerequisite", |rollout| {
        single(rollout.buffered)
    }),
    ("quarantined", "Writes and operations that wait for a decision", |rollout| {
        by_reason(rollout, |row| row.waiting)
    }),
    ("rejected", "Replicated writes and operations that were rejected", |rollout| {
        by_reason(rollout, |row| row.rejected)
    }),
];

fn single(value: u64) -> Values {
    vec![(Vec::new(), float(value))]
}

fn by_reason(rollout: &Rollout, value: fn(&Refusals) -> u64) -> Values {
    let labels =
        |row: &Refusals| vec![("source", row.source.clone()), ("reason", row.reason.clone())];
    rollout.refusals.iter().map(|row| (labels(row), float(value(row)))).collect()
}
