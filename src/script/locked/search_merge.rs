//! Runs a file's `'optimize'` of an FTS5 index in short transactions.

use std::time::Duration;

use super::{Locked, long, warn_of_overrun};
use crate::analyse::rehearse::Step;
use crate::job::deadline::{Limit, Timer};
use crate::job::diagnosis::Effect;
use crate::job::error::Result;
use crate::job::search_merge::SearchMerge;
use crate::runner::Runner;

/// Merges the segments of `table`, or continues the merge that an earlier run of `step` has begun.
pub(super) fn run(runner: &mut Runner<'_, '_>, step: &Step, table: &str) -> Result<()> {
    let options = &runner.job.options.sql;
    // FTS5 cannot divide the entries of one term, so even a step may be too long.
    let limit = if options.binds_every_lock() {
        Limit::Total(options.statement_lock())
    } else {
        long::limit_of_short(runner)
    };
    let (mut merge, mut is_merging, mut longest) = (SearchMerge::new(table), true, Duration::ZERO);
    while is_merging {
        let mut attempt = |runner: &mut Runner<'_, '_>, limit| -> Result<Locked> {
            runner.job.turn()?;
            let (timer, cancel) = (Timer::new(limit, &runner.job.db), &runner.job.options.cancel);
            let budget = runner.job.pace.budget();
            let done = runner.transact(|conn, ledger| {
                let begins = ledger.merging.replace(step.position) != Some(step.position);
                timer.run(conn, cancel, || Ok(merge.step(conn, begins, budget)?))
            });
            if done.is_err() && timer.has_run_out() {
                merge = SearchMerge::new(table);
                return Ok(Locked::TooLong);
            }
            let done = done?;
            longest = longest.max(done.hold);
            is_merging = runner.job.pace.after_commit(done, None).is_merging;
            Ok(Locked::Done)
        };
        if attempt(runner, limit)? == Locked::TooLong {
            runner.job.idle(crate::db::busy_handler::SLEEP_MAX)?;
            // The machine may only have been busy.
            if attempt(runner, limit)? == Locked::TooLong {
                let state = Effect::Other("the statements before it are done");
                let steps = std::slice::from_ref(step);
                return Err(long::refuse_overrun(runner, (steps, step), limit, state));
            }
        }
    }
    warn_of_overrun(runner, step, longest);
    Ok(())
}
