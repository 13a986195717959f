//! How a SQL file runs and how far its cut-over is, in words, for `status` and the page.

use super::units;
use crate::api::engine::CopyProof;
use crate::api::inspect::status::MigrationStatus;
use crate::db::quote::shown;
use crate::job::state::Phase;
use crate::job::throttle::{Signal, describe_pause};
use crate::script::WayStatus;

/// One sentence for each fact, apart from [`progress`] and [`seconds_left`].
pub(super) fn lines(status: &WayStatus) -> Vec<String> {
    let mut lines = vec![crate::script::describe_way(&status.way, &status.way_reason)];
    let method = super::output::fill_method(&status.fill);
    lines.extend(method.map(|method| format!("fills {}", without_advice(&method))));
    let began = status.last_run_at.as_deref().map(to_seconds);
    lines.extend(began.map(|at| format!("repeats; its last run began at {at} UTC")));
    let lock = status.switch_seconds.map(units::seconds);
    match (status.stage, &status.switched_at, lock) {
        (None, ..) => {}
        (_, Some(at), Some(lock)) => {
            let at = to_seconds(at);
            lines.push(format!("switched at {at} UTC, with a lock of {lock}"));
        }
        (Some(stage), _, lock) => {
            let behind = format!("{} behind", units::several(status.writes_behind, "write"));
            let disk = status
                .disk_bytes
                .map(|bytes| format!("needs about {} of disk", units::bytes(bytes)));
            let lock = lock
                .filter(|_| status.prepared)
                .map(|lock| format!("the switch takes about {lock}"));
            let stage = stage.to_owned();
            lines.push(
                [stage, behind].into_iter().chain(disk).chain(lock).collect::<Vec<_>>().join("; "),
            );
        }
    }
    let since = caught_up(&status.proof).map_or_default(|rows| format!("; {rows}"));
    lines.extend(proof(&status.proof, false).map(|line| format!("proof {line}{since}")));
    lines.extend(
        status.way_back.iter().map(|kept| format!("reversible: until `close` it keeps {kept}")),
    );
    if status.is_falling_behind {
        lines.push("the copy is not catching up".to_owned());
    }
    lines
}

/// A time of RFC 3339 without its fraction and its zone.
fn to_seconds(at: &str) -> String {
    at.get(..19).unwrap_or(at).replace('T', " ")
}

/// How far the present stage of a cut-over is, if that is known.
pub(super) fn stage_percent(status: &WayStatus) -> Option<f64> {
    status
        .stage_rows
        .map(|(done, total)| (100.0 * units::float(done) / units::float(total)).min(99.9))
}

/// The stages that an unfinished migration has not begun yet, so that nobody takes the end of
/// its rows for its own end.
pub(super) fn stages_to_come(status: &MigrationStatus, way: &WayStatus) -> Option<&'static str> {
    match way.stage {
        _ if status.phase != Phase::Filling => None,
        Some("copying") => Some("any indexes, the checks and the switch"),
        Some("loading") => Some("the checks and the switch"),
        None if has_passed_all_rows(status) => Some("any indexes, and the last checks"),
        _ => None,
    }
}

/// Whether the work that is left is not counted in rows: indexes, checks, or cleaning up.
pub(super) fn has_passed_all_rows(status: &MigrationStatus) -> bool {
    status.phase == Phase::Filling
        && status.rows_total > 0
        && status.rows_passed >= status.rows_total
}

/// The percentage, and the rows that are done and all rows, as `status` and the page show them.
/// A stage that does not count its work has no percentage.
/// Copying counts over all runs, and each later stage has rows of its own. A proof reads a row
/// several times, so its share is shown in rows of the tables.
pub(super) fn progress(
    status: &MigrationStatus,
    way: Option<&WayStatus>,
    table_rows: (u64, u64),
) -> (Option<f64>, (u64, u64)) {
    let is_later = |way: &&WayStatus| {
        status.phase == Phase::Filling && !matches!(way.stage, None | Some("copying" | "switched"))
    };
    let later = way.filter(is_later);
    let is_known = status.percent >= 100.0 || !has_passed_all_rows(status);
    let percent = later.and_then(stage_percent).or(is_known.then_some(status.percent));
    let rows = match later.and_then(|way| Some((way.stage?, way.stage_rows?))) {
        Some(("proving", (done, total))) => {
            let share =
                u128::from(table_rows.1) * u128::from(done) / u128::from(total.max(done).max(1));
            (u64::try_from(share).unwrap_or(table_rows.1), table_rows.1)
        }
        Some((_, rows)) => rows,
        None => table_rows,
    };
    (percent, rows)
}

/// The time that the stage which [`progress`] shows still needs.
pub(super) fn seconds_left(status: &MigrationStatus, way: Option<&WayStatus>) -> Option<f64> {
    way.and_then(|way| way.stage_seconds_left).or(status.seconds_left)
}

/// Why a job pauses. The WAL has a limit even without its flag, so the text names the WAL instead.
pub(super) fn pause(reason: &str) -> String {
    match reason.strip_prefix(Signal::WalBytesMax.as_str()) {
        Some(size) => format!("paused: the WAL holds{size}"),
        None => describe_pause(reason),
    }
}

/// A `reason` of the engine without the clauses that recommend flags. The run prints those itself.
pub(super) fn without_advice(reason: &str) -> String {
    let mut clauses = reason.split("; ");
    let cause = clauses.next();
    let facts = cause.into_iter().chain(clauses.filter(|clause| !clause.contains("--")));
    facts.collect::<Vec<_>>().join("; ")
}

fn caught_up(proof: &CopyProof) -> Option<String> {
    let rows = proof.rows_after.filter(|rows| *rows > 0)?;
    Some(format!("{} caught up since", units::several(rows, "row")))
}

/// What a proof has shown, unless none was needed or none has ended.
pub(super) fn proof(proof: &CopyProof, is_verbose: bool) -> Option<String> {
    let outcome = proof.outcome.filter(|outcome| *outcome != "not needed")?;
    if proof.rows_after.is_none() {
        return Some(format!("{outcome}, because {}", shown(proof.reason.as_deref()?)));
    }
    // A proof without a scratch database has not run the file.
    let claim = proof.reason.as_deref().filter(|_| proof.scratch_bytes.is_none());
    let claim = claim.unwrap_or(match proof.rows_repeated {
        Some(_) => "the copy has the rows that SQLite gives when it runs the file",
        None => "SQLite gives the same rows when it runs the file in one go",
    });
    let mut parts =
        vec![if is_verbose { format!("{outcome}: {}", shown(claim)) } else { outcome.to_owned() }];
    parts.extend(
        (!proof.left_out.is_empty())
            .then(|| format!("not compared: {}", shown(&proof.left_out.join(", ")))),
    );
    parts.extend(caught_up(proof).filter(|_| is_verbose));
    Some(parts.join("; "))
}
