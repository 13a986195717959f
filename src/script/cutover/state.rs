//! Reads and changes the stored state of the running cut-over. The ledger defines its format.

use super::tables::activity::{Activity, ProgressOf};
use crate::job::error::Result;
use crate::job::pace::Batch;
use crate::runner::Runner;
pub(crate) use crate::statement::ledger::cutover::*;

pub(crate) fn of<'r>(runner: &'r Runner<'_, '_>) -> &'r State {
    runner.ledger.cutover().expect("a cut-over that has begun has a state")
}

/// Changes the stored state, unless that makes no difference.
pub(crate) fn update(runner: &mut Runner<'_, '_>, change: impl FnOnce(&mut State)) -> Result<()> {
    let mut state = of(runner).clone();
    change(&mut state);
    store(runner, state, None)
}

pub(crate) fn enter(runner: &mut Runner<'_, '_>, stage: Stage) -> Result<()> {
    let shown = Activity::of(runner.ledger.n).progress(runner.job.conn())?;
    store(runner, State { stage, ..of(runner).clone() }, Some(shown.subject()))
}

/// Resets the progress that `status` shows, because new work begins.
pub(crate) fn announce(runner: &mut Runner<'_, '_>, subject: ProgressOf) -> Result<()> {
    store(runner, of(runner).clone(), Some(subject))
}

/// Stores `state`, and announces the `next` work, in at most one transaction.
pub(crate) fn store(
    runner: &mut Runner<'_, '_>,
    mut state: State,
    next: Option<ProgressOf>,
) -> Result<()> {
    // Since `begin`, only this run has changed the schema that its session accepts.
    state.filled.version = runner.job.session.schema_version();
    let activity = Activity::of(runner.ledger.n);
    let shown = next.map(|_| activity.progress(runner.job.conn())).transpose()?.unwrap_or_default();
    let next = next.filter(|subject| shown.subject() != *subject || shown.rows_total > 0);
    if next.is_some() || state != *of(runner) {
        let done = runner.transact(|conn, ledger| {
            if let Some(stored) = ledger.cutover_mut() {
                *stored = state;
            }
            Ok(next.map_or(Ok(()), |subject| activity.reset_progress(conn, subject))?)
        })?;
        runner.job.pace.after_commit(done, Batch::BOOKKEEPING);
    }
    Ok(())
}
