//! What `status` shows of a SQL file besides its rows: its way, and how far its cut-over is.

use rusqlite::Connection;
use serde::Serialize;

use super::cutover;
use super::ledger::Ledger;
use crate::db::DbError;

/// How a SQL file runs.
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct WayStatus {
    /// `in place`, `cut-over` or `locked`.
    pub way: String,
    /// Why: a clause that follows "because".
    pub way_reason: String,
    /// Of a cut-over: `copying`, `loading`, `verifying`, `catching up`, `prepared`, `switched` or `discarding`.
    pub stage: Option<&'static str>,
    /// Whether only the switch is left.
    pub prepared: bool,
    /// The recorded writes of the application that the copies do not have yet.
    pub writes_behind: u64,
    /// Whether the application has lately written faster than the copies catch up.
    pub is_falling_behind: bool,
    /// The disk that the copies need, about.
    pub disk_bytes: Option<u64>,
    /// For how long the switch has held the write lock; while it is prepared, its rehearsal.
    pub switch_seconds: Option<f64>,
    /// When it has switched, in UTC.
    pub switched_at: Option<String>,
}

impl WayStatus {
    /// `None` for a TOML migration, and for a file that an earlier release has run.
    pub(crate) fn read(conn: &Connection, id: &str) -> Result<Option<Self>, DbError> {
        let Some(ledger) = Ledger::read(conn, id)? else { return Ok(None) };
        let Some(recorded) = ledger.way else { return Ok(None) };
        let status = Self { way: recorded.way, way_reason: recorded.reason, ..Self::default() };
        let Some(state) = ledger.cutover else { return Ok(Some(status)) };
        Ok(Some(Self {
            stage: Some(state.stage.as_str()),
            prepared: state.stage == cutover::Stage::Prepared,
            writes_behind: if state.is_open() { cutover::backlog(conn, ledger.n)? } else { 0 },
            is_falling_behind: state.is_falling_behind,
            disk_bytes: state.disk_bytes,
            switch_seconds: state.switch_seconds,
            switched_at: state.switched_at,
            ..status
        }))
    }
}
