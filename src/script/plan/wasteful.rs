//! Warns, as a statement begins in place, if a copy would write far less. The estimate is that of `plan`.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::sample::{Extent, Sample};
use super::trial::{Counted, try_batched};
use super::written::indexes;
use crate::analyse::rehearse::{Step, place};
use crate::analyse::{Batched, Verb};
use crate::db::{self, Access, KeyKind, threads};
use crate::in_place::batches::Work;
use crate::job::error::Result;
use crate::job::panics::caught;
use crate::job::report::planned::StatementPlan;
use crate::job::state::ChangeRow;
use crate::runner::Runner;
use crate::runner::replicated::Route;

/// With fewer rows, the estimate costs about as much as the statement.
const ROWS_MIN: u64 = 10_000;
/// After this time the estimate is given up: it may read the database, and keep the WAL from restarting.
const TIME_MAX: Duration = Duration::from_secs(3);

/// Does `work` while another thread estimates the statement, unless an earlier run has begun it.
pub(crate) fn warning_if_wasteful(
    runner: &mut Runner<'_, '_>,
    (step, batched, change): (&Step, &Batched, &ChangeRow),
    work: Work<'_>,
) -> Result<()> {
    // A call of the user's functions may cost money, and a replicated table is never copied.
    let may_try = batched.query.calls.is_empty() && matches!(runner.route, Route::Local);
    let may_try = may_try && !runner.has_weighed_copy;
    let is_large = change.rows_total >= ROWS_MIN;
    if !may_try || !is_large || change.counters.rows_passed > 0 || !may_scatter(runner, batched)? {
        return work(runner);
    }
    let (db, options, monitor) = (runner.job.db.clone(), runner.job.options, runner.job.monitor);
    let (equipment, has_neighbour) =
        (runner.ledger.equipment(options), runner.job.pace.has_neighbour());
    let at = place(runner.job.migration, &step.statement);
    let end = if runner.ledger.can_roll_back() { "rollback" } else { "forget" };
    let estimate = || -> Result<()> {
        let (began, cancel) = (Instant::now(), Arc::clone(&options.cancel));
        let source = db::open(&db, Access::Read)?;
        let mut sample = Sample::take(&source, &db, &[step], &equipment, Extent::Quick)?;
        let gives_up = move || began.elapsed() > TIME_MAX || cancel.load(Ordering::Relaxed);
        db::interrupt::when(&mut sample.conn, 10_000, gives_up)?;
        let (written, _) = try_batched(
            &mut sample,
            (batched, None),
            Counted::default(),
            options,
            &mut StatementPlan::default(),
        )?;
        if let Some(advice) = written.advice(step.statement.line, has_neighbour) {
            monitor.warn(&format!(
                "{at}: {advice}. To change over, interrupt this run and use `dotfill {end}` first"
            ));
        }
        Ok(())
    };
    std::thread::scope(|scope| {
        // The run does not depend on the estimate, and reports by itself what fails for it too.
        let _estimating = threads::spawn(scope, || caught("estimating", estimate));
        work(runner)
    })
}

/// Whether the statement changes a b-tree that may be in another order than its rows.
fn may_scatter(runner: &Runner<'_, '_>, batched: &Batched) -> Result<bool> {
    let Some(table) = &batched.target else { return Ok(false) };
    let updated = (batched.verb == Verb::Update).then_some(batched.query.sets.as_slice());
    let changes_index = indexes(runner.job.conn(), table, updated)?.iter().any(|index| index.1);
    Ok(changes_index || batched.verb == Verb::Insert && table.key_kind == KeyKind::WithoutRowid)
}
