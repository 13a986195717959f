//! Finds out whether the failure of a row is one that every row has, by trying rows throughout the table.

use std::collections::HashSet;

use rusqlite::Connection;

use super::proposal::Proposals;
use super::propose::Evaluation;
use crate::analyse::explain::{ROWS_TRIED_MIN, diagnose_all_rows, remedy_for_missing, spread_over};
use crate::analyse::query::Rows;
use crate::analyse::rehearse::{Step, place};
use crate::analyse::{Batched, Verb};
use crate::db::expr::row_error;
use crate::db::{self, Doing, Pick, Range};
use crate::job::diagnosis::{Diagnosis, Effect};
use crate::job::error::{Result, RunError};
use crate::runner::Runner;
use crate::runner::log::capture::take_events;
use crate::runner::reading::Reading;
use crate::runner::replicated::Route;
use crate::statement::key::bind;
use crate::statement::ledger::reserved::with_file_names;

/// What has become of the first row that a statement takes from a range.
enum Tried {
    NoRow,
    Passed,
    Failed(String),
}

/// The error of `step` if it has written nothing, and all rows that are tried fail with `message` too.
pub(super) fn diagnose(
    runner: &mut Runner<'_, '_>,
    step: &Step,
    message: &str,
) -> Option<Diagnosis> {
    let batched = step.batched()?;
    let query = &batched.query;
    let may_try = query.calls.is_empty()
        && !query.is_ordered()
        && remedy_for_missing(message).is_none()
        && runner.counters(step.position).ok()?.0.counters.rows_written == 0;
    let (table, reading) = (batched.driver().filter(|_| may_try)?, Reading::new(runner));
    let mut rows = 0;
    // The failure at hand matters more than an error in explaining it.
    for range in reading.snapshot(|conn| Ok(spread_over(conn, table)?)).ok()? {
        match try_first_row(runner, batched, &reading, &range).ok()? {
            Tried::NoRow => {}
            Tried::Failed(other) if other == message => rows += 1,
            Tried::Passed | Tried::Failed(_) => return None,
        }
    }
    let at = place(runner.job.migration, &step.statement);
    let effect = Effect::Other("the statement has written nothing");
    let message = with_file_names(message);
    (rows >= ROWS_TRIED_MIN).then(|| diagnose_all_rows(at, rows, &message).with_effect(effect))
}

fn try_first_row(
    runner: &mut Runner<'_, '_>,
    batched: &Batched,
    reading: &Reading,
    range: &Range,
) -> Result<Tried> {
    let mut proposals = Proposals::default();
    let evaluated = reading.long_snapshot(runner, |conn| {
        let evaluation = Evaluation { query: &batched.query, skipped: &HashSet::new() };
        Ok(evaluation.run(conn, Rows::Some(Pick::Range(range)), &mut proposals, &mut |_| Ok(false)))
    })?;
    match evaluated {
        Err(error) if proposals.rows.is_empty() => return Ok(Tried::Failed(row_error(error)?)),
        _ if proposals.rows.is_empty() => return Ok(Tried::NoRow),
        _ => {}
    }
    // An agent commits the rows of its tables, and a cascade could exceed `--max-lock`.
    let may_be_long = runner.job.options.sql.max_lock.is_some() && batched.writes().count() > 1;
    if may_be_long || matches!(runner.route, Route::Agent(_)) {
        return Ok(Tried::Passed);
    }
    runner.job.turn()?;
    let stored = runner.job.session.transact_interruptible(|conn| {
        store_first(conn, batched, &proposals)?;
        // This error rolls the transaction back.
        Err::<(), _>(RunError::TooMuch)
    });
    take_events();
    Ok(match stored {
        Err(RunError::Db(error)) => Tried::Failed(row_error(error)?),
        Err(RunError::TakenBack { message }) => Tried::Failed(message),
        _ => Tried::Passed,
    })
}

fn store_first(conn: &Connection, batched: &Batched, proposals: &Proposals) -> Result<()> {
    let (sql, row) = (batched.query.store_sql(&batched.clauses), &proposals.rows[0]);
    let stored =
        db::absent::naming_functions(conn, || conn.prepare_cached(&sql)).and_then(|mut store| {
            let first = if batched.verb == Verb::Insert { 1 } else { row.key.bind(&mut store)? };
            bind(&mut store, first, proposals.new_values(row))?;
            store.raw_execute()
        });
    Ok(stored.map(drop).doing("try a row")?)
}
