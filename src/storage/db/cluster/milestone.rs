//! How far the other replicas are with a migration, as far as this database can tell.

use rusqlite::Connection;

use super::{Cluster, OUTSIDE, Report, TABLES};
use crate::db::crdt::corrosion::live_members;
use crate::db::{DbError, Sql, has_table};

const WHAT: &str = "read how far the other replicas are";

/// A state that every replica must have reached before one of them takes the next step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Milestone {
    /// It has derived and verified its rows.
    Verified,
    /// It has closed the migration, and keeps the triggers that protect users' writes.
    Closed,
    /// As [`Self::Closed`], with triggers that also beat a value that is published at version 2.
    Protected,
}

impl Milestone {
    /// Whether a node reports this state.
    pub fn is_reached_by(self, report: &Report) -> bool {
        let has_rule = report.answer.as_ref().is_some_and(|answer| answer.rule);
        match self {
            Self::Verified => ["following", "closed"].contains(&report.phase.as_str()),
            Self::Closed => report.phase == "closed" && has_rule,
            Self::Protected => {
                Self::Closed.is_reached_by(report)
                    && report.answer.as_ref().is_some_and(|answer| answer.version_3)
            }
        }
    }
}

/// Returns the other nodes of the migration's order that have not reported `milestone`. Without an
/// order there are none.
pub fn nodes_before(
    conn: &Connection,
    id: &str,
    milestone: Milestone,
) -> Result<Vec<String>, DbError> {
    if !is_ordered(conn, id)? {
        return Ok(Vec::new());
    }

    let own_site = "SELECT lower(hex(site_id)) FROM crsql_site_id WHERE ordinal = 0";
    let own_site: String = conn.value(WHAT, own_site, [])?;
    let mut reports = Cluster::reports(conn, id)?;
    reports.retain(|report| report.site != own_site && !milestone.is_reached_by(report));
    Ok(reports.into_iter().map(|report| report.node).collect())
}

/// Returns the addresses of the Corrosion agent's live members that take no part in the migration's
/// order, as during a canary. Without an order, that is all of them. There are none once the fleet
/// was told to close.
pub fn members_outside(conn: &Connection, id: &str) -> Result<Vec<String>, DbError> {
    if !is_ordered(conn, id)? {
        return Ok(live_members(conn)?.into_iter().map(|member| member.address).collect());
    }
    if !has_order(conn, id, "IS NULL")? {
        return Ok(Vec::new());
    }
    let mut reports = Report::all(conn, id)?;
    reports.retain(|report| report.phase != OUTSIDE);
    let mut members = live_members(conn)?;
    members.retain(|member| reports.iter().all(|report| report.site != member.site));
    Ok(members.into_iter().map(|member| member.address).collect())
}

/// Whether the migration has an order that was not removed.
pub fn is_ordered(conn: &Connection, id: &str) -> Result<bool, DbError> {
    has_order(conn, id, "IS NOT 'remove'")
}

/// Whether the migration has an order whose `end` meets the SQL `condition`.
fn has_order(conn: &Connection, id: &str, condition: &str) -> Result<bool, DbError> {
    let sql = format!(
        "SELECT 1 FROM dotfill_migrations WHERE id = ?1 \
         AND iif(json_valid(wanted), wanted ->> 'end', 'remove') {condition}"
    );
    Ok(has_table(conn, TABLES[0].0)?
        && has_table(conn, TABLES[1].0)?
        && conn.has(WHAT, &sql, [id])?)
}
