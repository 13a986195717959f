//! How far the new epoch of a set migration has spread, and what it has refused.

use rusqlite::Connection;
use serde::Serialize;

use super::{MigrationStatus, StatusReader};
use crate::db::quote::ident;
use crate::db::{DbError, Doing, Sql, has_table, rows_of};
use crate::job::state::{
    ChangeKind, ChangeRow, CohortRule, Mode, buffered_operations, knows_quarantine, side_table,
};
use crate::replica::admit::HELD;

/// The objects that are in the new epoch for a reason other than a share.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct Chosen {
    pub objects_named: u64,
    pub objects_guarded: u64,
}

/// The rollout on this replica. An object counts once for each of its sets.
#[derive(Debug)]
pub(crate) struct Rollout {
    pub mode: Mode,
    /// The objects in the new epoch and all objects, while only some are in it.
    pub cohort: Option<(u64, u64)>,
    pub chosen: Chosen,
    /// Objects whose forms should agree and do not, including the guarded ones.
    pub disagreeing: u64,
    pub buffered: u64,
    pub refusals: Vec<Refusals>,
}

/// The rows of the quarantine with one source and one reason.
#[derive(Debug)]
pub(crate) struct Refusals {
    pub source: String,
    pub reason: String,
    pub waiting: u64,
    /// Rejections, whatever an operator has decided since.
    pub rejected: u64,
}

impl Rollout {
    /// The share of the objects that are in the new epoch, from 0 to 1.
    #[expect(clippy::cast_precision_loss, reason = "a share for people")]
    pub fn share(&self) -> f64 {
        match self.cohort {
            Some((ahead, all)) => ahead as f64 / all.max(ahead).max(1) as f64,
            None => f64::from(self.mode.is_after(Mode::ReadNewWriteBoth)),
        }
    }
}

impl StatusReader {
    /// `None` for a migration without sets.
    pub(crate) fn chosen(&self, status: &MigrationStatus) -> Result<Option<Chosen>, DbError> {
        let conn = self.conn.unchecked_transaction().doing("begin a snapshot")?;
        status.mode.map(|_| count_chosen(&conn, &status.id)).transpose()
    }

    /// `None` for a migration without sets. During a partial rollout, this counts its tables' rows.
    pub(crate) fn rollout(&self, status: &MigrationStatus) -> Result<Option<Rollout>, DbError> {
        let Some(mode) = status.mode else { return Ok(None) };
        let conn = &self.conn.unchecked_transaction().doing("begin a snapshot")?;
        let id = status.id.as_str();

        let (chosen, ahead) = (count_chosen(conn, id)?, count_cohort(conn, id)?);
        let all = (ahead > 0).then(|| count_objects(conn, id)).transpose()?;
        Ok(Some(Rollout {
            mode,
            cohort: all.map(|all| (ahead, all)),
            chosen,
            disagreeing: status.disagreements + chosen.objects_guarded,
            buffered: buffered_operations(conn, Some(id))?,
            refusals: count_refusals(conn, id)?,
        }))
    }
}

fn count_chosen(conn: &Connection, id: &str) -> Result<Chosen, DbError> {
    let rule = CohortRule::read(conn, id)?;
    let objects_guarded = if rule.keeps_guards { count_cohort(conn, id)? } else { 0 };
    Ok(Chosen { objects_named: rule.named.len() as u64, objects_guarded })
}

fn count_cohort(conn: &Connection, id: &str) -> Result<u64, DbError> {
    let changes = ChangeRow::of(conn, id)?;
    changes.iter().map(|change| rows_of(conn, &side_table("cohort", change.n))).sum()
}

fn count_objects(conn: &Connection, id: &str) -> Result<u64, DbError> {
    let mut objects = 0;
    for change in ChangeRow::of(conn, id)? {
        if change.kind == ChangeKind::Set && has_table(conn, &change.table)? {
            let sql = format!("SELECT count(*) FROM {}", ident(&change.table));
            objects += conn.value::<u64>("count the objects", &sql, [])?;
        }
    }
    Ok(objects)
}

fn count_refusals(conn: &Connection, id: &str) -> Result<Vec<Refusals>, DbError> {
    if !knows_quarantine(conn)? {
        return Ok(Vec::new());
    }
    let sql = "SELECT source, reason, sum(status = 'waiting'), \
               sum(iif(source = 'write', detail ->> 'policy' IS 'reject', \
                       detail ->> 'message' IS NOT ?2)) \
               FROM _dotfill_quarantine WHERE migration = ?1 GROUP BY 1, 2 ORDER BY 1, 2";
    conn.all("count the quarantine", sql, [id, HELD], |row| {
        let (source, reason, waiting, rejected) = row.try_into()?;
        Ok(Refusals { source, reason, waiting, rejected })
    })
}
