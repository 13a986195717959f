//! The steps that treat objects one by one: naming them, and the rollback that keeps guards.

use std::path::Path;

use super::{BackReport, Walk, prepare, walk_back};
use crate::job::error::{Result, RunError};
use crate::job::monitor::Monitor;
use crate::job::options::RunOptions;
use crate::job::state::{ClosedObjects, CohortRule, Mode, ModeRow, ObjectKey};
use crate::migration::Migration;
use crate::replica::epoch::cohort::{Cohort, add_names, fits};
use crate::replica::epoch::settle::enter;

/// Ends a partial rollout without undoing any write. Objects whose forms agree accept old writes
/// again. The others refuse them until their forms agree.
///
/// # Errors
/// [`RunError`], also if the mode is not `read-new-write-both`. The same call continues.
pub fn roll_back_keeping_guards(
    db: &Path,
    migration: &Migration,
    options: &RunOptions,
    monitor: &dyn Monitor,
) -> Result<BackReport> {
    walk_back(db, migration, Mode::ReadNewWriteBoth, options, monitor, keep_guards)
}

fn keep_guards(walk: &mut Walk<'_, '_>) -> Result<()> {
    let id = walk.job.id();
    check_may_keep_guards(id, walk.row.mode, Mode::ReadNewWriteBoth)?;
    walk.check_not_over()?;

    let row = ModeRow { cohort_percent: 0, ..walk.row };
    let why = "objects whose forms agree return to the old epoch; the others keep their guards";
    enter(walk.job, &mut walk.sets, row, true, why, |conn| {
        CohortRule { named: Vec::new(), keeps_guards: true }.save(conn, id)?;
        Ok(true)
    })?;
    walk.row = row;

    // An old write that is not derived yet would look like a difference.
    for mut ready in prepare(walk.job)? {
        ready.drain_all(walk.job)?;
    }
    walk.settle(false)
}

/// Refuses `--keep-guards` outside a partial rollout.
pub fn check_may_keep_guards(id: &str, from: Mode, to: Mode) -> Result<()> {
    if to != Mode::ReadNewWriteBoth {
        let problem = format!("guards cannot be kept in {to}");
        let remedy = "name read-new-write-both, in which old code may read and write the old form";
        return Err(RunError::refused(id, problem, remedy));
    }
    if from != Mode::ReadNewWriteBoth {
        let problem =
            format!("--keep-guards ends a rollout to some objects, but all are in {from}");
        return Err(RunError::refused(id, problem, "leave out --keep-guards"));
    }
    Ok(())
}

/// Refuses named objects for a step that all objects take.
pub fn check_may_name(
    id: &str,
    objects: &[ObjectKey],
    to: Mode,
    percent: Option<u8>,
) -> Result<()> {
    if objects.is_empty() || (to == Mode::ReadNewWriteNew && percent != Some(100)) {
        return Ok(());
    }
    let problem = "objects can be named only for a partial step to read-new-write-new";
    Err(RunError::refused(id, problem, "leave out --object"))
}

impl Walk<'_, '_> {
    /// Adds objects to the rule that the step will store. Returns how many will join the cohort.
    pub(super) fn name_objects(&mut self, objects: &[ObjectKey]) -> Result<u64> {
        let (conn, id) = (self.job.conn(), self.job.id());
        let known = CohortRule::read(conn, id)?.named;
        let named = add_names(id, &known, objects)?;

        let mut joining = 0;
        for object in &named[known.len()..] {
            let Some(set) = self.sets.iter().find(|set| fits(set, object)) else {
                let remedy = "name a table of the migration, and a value for each key column";
                return self.refused(format!("{object} has no set"), remedy.to_owned());
            };
            let has_joined = set.target.closed == ClosedObjects::Cohort
                && Cohort::of(&set.target).contains(conn, &object.values())?;
            joining += u64::from(!has_joined);
        }
        self.rule_after.named = named;
        Ok(joining)
    }
}
