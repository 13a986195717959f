//! How a SQL file runs and how far its cut-over is, in words, for `status` and the page.

use super::units;
use crate::script::WayStatus;

/// One sentence for each fact.
pub(super) fn lines(status: &WayStatus) -> Vec<String> {
    let mut lines = vec![format!("{}, because {}", status.way, status.way_reason)];
    let lock = status.switch_seconds.map(units::seconds);
    match (status.stage, &status.switched_at, lock) {
        (None, ..) => {}
        (_, Some(at), Some(lock)) => {
            let at = at.get(..19).unwrap_or(at).replace('T', " ");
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
            lines.push(
                [stage.to_owned(), behind]
                    .into_iter()
                    .chain(disk)
                    .chain(lock)
                    .collect::<Vec<_>>()
                    .join("; "),
            );
        }
    }
    if status.is_falling_behind {
        lines.push("the application writes faster than the copy catches up".to_owned());
    }
    lines
}
