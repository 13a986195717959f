//! The forms of [`Report::says`] that other nodes recognise. Nodes of different releases exchange
//! this text without a kind, so the forms are a stored format. Only this file writes and reads them.

use crate::api::inspect::status::MigrationStatus;
use crate::db::cluster::Report;

const WAITING: &str = "waiting";

/// What a node's text is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Topic {
    Progress,
    Waiting,
    /// An error that names the migration. A report of format 1 has no other sign of it.
    Error,
    Other,
}

impl Topic {
    pub fn of(report: &Report) -> Self {
        match &report.says {
            says if says.starts_with(|first: char| first.is_ascii_digit()) => Self::Progress,
            says if says.starts_with(WAITING) => Self::Waiting,
            says if says.starts_with("migration ") => Self::Error,
            _ => Self::Other,
        }
    }
}

/// The rows that a node has filled, and its rate.
pub(super) fn progress(status: &MigrationStatus) -> String {
    let rate = status.rows_per_second.map(|rate| format!(", {rate:.0} rows/s"));
    format!("{} of {} rows{}", status.rows_passed, status.rows_total, rate.unwrap_or_default())
}

/// A node has reached a share. Readers of format 1 compare the whole text.
pub(super) fn refusing(share: u8) -> String {
    format!("{share} % refuse old writes")
}

/// A node waits for others. The `condition` begins with "for" or "until".
pub(super) fn waiting(condition: &str) -> String {
    format!("{WAITING} {condition}")
}
