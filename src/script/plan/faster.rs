//! Finds out whether a file that runs in place would be faster as a cut-over.

use rusqlite::Connection;

use crate::check::judge;
use crate::job::options::RunOptions;
use crate::job::report::planned::{ScriptPlan, StatementPlan};
use crate::migration::Migration;
use crate::way::{Decision, Way};

/// With fewer written rows, either way takes a fraction of a second.
const ROWS_MIN: u64 = 50_000;

/// Whether `--atomic` would be faster beside a writer. In place, the writer's lock then limits the
/// speed. A copy needs far less of it, if it is made of pages and each row is computed once; but
/// it has every row, so a statement must write at least half of those that it goes through.
pub(super) fn is_faster_as_cut_over(
    conn: &Connection,
    migration: &Migration,
    options: &RunOptions,
    plan: &ScriptPlan,
) -> bool {
    let is_large = |one: &StatementPlan| {
        one.verb.is_some() && one.rows_matching >= ROWS_MIN.max(one.rows_total / 2)
    };
    if plan.way != Way::InPlace.as_str() || !plan.statements.iter().any(is_large) {
        return false;
    }
    let mut options = options.clone();
    options.sql.atomic = true;
    // A file that `--atomic` refuses gets no advice.
    let Ok((ledger, steps, Decision::CutOver { survey, .. })) =
        judge(conn, &mut None, migration, &options)
    else {
        return false;
    };
    let cost = || survey.proof_cost(conn, &steps, &ledger.equipment(&options), &options);
    matches!(survey.why_rows(conn, &steps, migration, &options), Ok(None))
        && cost().is_some_and(|cost| cost.is_in_parts)
}
