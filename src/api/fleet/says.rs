//! The texts in [`Report::says`] that other nodes recognise. Nodes of different releases exchange only the text, with
//! no field for its kind, so the wording is a stored format. Only this file writes and parses it.
//!
//! A *node* is one replica in a cluster, and its *text* is the status line that it shares with the other nodes. A set
//! migration moves the elements of a list column or child table (the *old form*) into a replicated set. *Old writes*
//! are writes to that old form.

use crate::api::inspect::status::MigrationStatus;
use crate::db::cluster::Report;
use crate::job::agent_indexes::Pending;

const WAITING: &str = "waiting";
const FOR_WRITES: &str = "for writes that";
/// What a node says it is waiting for while the cluster stops accepting writes to a set's old form.
pub(super) const UNTIL_ARRIVED: &str =
    "until every node refuses old writes and the accepted ones have arrived";
const INDEX: &str = "its index needs: ";

/// The kind of a node's status text: a progress report, a wait for other nodes, or anything else.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Topic {
    Progress,
    Waiting,
    Other,
}

impl Topic {
    pub fn of(report: &Report) -> Self {
        match &report.says {
            says if says.starts_with(|first: char| first.is_ascii_digit()) => Self::Progress,
            says if says.starts_with(WAITING) => Self::Waiting,
            _ => Self::Other,
        }
    }
}

/// The text of a node that is writing a migration's values: the rows processed so far, their total, and the rows per
/// second.
pub(super) fn progress(status: &MigrationStatus) -> String {
    let rate = status.rows_per_second.map(|rate| format!(", {rate:.0} rows/s"));
    format!("{} of {} rows{}", status.rows_passed, status.rows_total, rate.unwrap_or_default())
}

/// The text of a node on which `share` percent of the rows that own a set already refuse writes to the old form.
pub(super) fn refusing(share: u8) -> String {
    format!("{share} % refuse old writes")
}

/// The text of a node that lacks `writes`, which its `peer` has.
pub(super) fn waiting_for_writes(peer: &str, writes: &str) -> String {
    waiting(&format!("{FOR_WRITES} {peer} has ({writes})"))
}

/// Whether a node says that it is waiting for other nodes' writes, or is paused because its Corrosion agent has not
/// applied them yet.
pub fn lacks_writes(report: &Report) -> bool {
    report.says.starts_with("paused: corrosion:")
        || [FOR_WRITES, UNTIL_ARRIVED].iter().any(|what| report.says.starts_with(&waiting(what)))
}

/// The text of a node whose Corrosion agent does not manage a new index yet. It names the action that the operator must
/// take.
pub(super) fn index_step(Pending { action, repair, .. }: &Pending) -> String {
    format!(
        "{INDEX}{}",
        if repair.is_some() { "the repair that `dotfill doctor` prints" } else { action }
    )
}

/// Returns the action from a text of [`index_step`], or `None` if the node says something else.
pub fn read_index_step(report: &Report) -> Option<&str> {
    report.says.strip_prefix(INDEX)
}

/// The text of a node that waits for others. The `condition` begins with "for" or "until".
pub(super) fn waiting(condition: &str) -> String {
    format!("{WAITING} {condition}")
}
