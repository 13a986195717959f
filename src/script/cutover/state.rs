//! Reads and changes the stored state of the running cut-over. The ledger defines its format.

use super::tables::activity::{Activity, ProgressOf};
use crate::job::error::Result;
use crate::runner::Runner;
pub(crate) use crate::statement::ledger::cutover::*;

pub(crate) fn of<'r>(runner: &'r Runner<'_, '_>) -> &'r State {
    runner.ledger.cutover.as_ref().expect("a cut-over that has begun has a state")
}

/// Changes the stored state, unless that makes no difference.
pub(crate) fn update(runner: &mut Runner<'_, '_>, change: impl FnOnce(&mut State)) -> Result<()> {
    let mut state = of(runner).clone();
    change(&mut state);
    store(runner, state)
}

fn store(runner: &mut Runner<'_, '_>, mut state: State) -> Result<()> {
    // Since `begin`, only this run has changed the schema that its session accepts.
    state.filled.version = runner.job.session.schema_version();
    if state != *of(runner) {
        let done = runner.transact(|_, ledger| {
            ledger.cutover = Some(state);
            Ok(())
        })?;
        runner.job.pace.after_transaction(done, 0);
    }
    Ok(())
}

pub(crate) fn enter(runner: &mut Runner<'_, '_>, stage: Stage) -> Result<()> {
    update(runner, |state| state.stage = stage)?;
    let shown = Activity::of(runner.ledger.n).progress(runner.job.conn())?;
    announce(runner, shown.subject())
}

/// Resets the progress that `status` shows, because new work begins.
pub(crate) fn announce(runner: &mut Runner<'_, '_>, subject: ProgressOf) -> Result<()> {
    let activity = Activity::of(runner.ledger.n);
    let shown = activity.progress(runner.job.conn())?;
    if shown.subject() != subject || shown.rows_total > 0 {
        let done =
            runner.job.session.transact(|conn| Ok(activity.reset_progress(conn, subject)?))?;
        runner.job.pace.after_transaction(done, 0);
    }
    Ok(())
}
