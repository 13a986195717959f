//! Evaluates the slow subqueries of an `INSERT .. VALUES` before the write lock is taken.

use std::time::Instant;

use rusqlite::Connection;

use super::batches::with_constants;
use crate::analyse::constants::uncorrelated;
use crate::analyse::rehearse::Step;
use crate::db::Sql;
use crate::db::effects::is_application_trigger;
use crate::db::explain::query_plan;
use crate::db::quote::ident;
use crate::db::schema::Objects;
use crate::job::error::Result;
use crate::migration::script::{Action, Ddl};
use crate::runner::Runner;
use crate::text::clauses::Body;
use crate::text::tokens::Tokens;

/// A table with fewer rows is read under the lock.
const ROWS_MIN: u64 = 20_000;
const AGGREGATES: &str = "count sum total avg min max group_concat string_agg";

/// Whether number `at` of `steps` has a subquery that may go through a large table, and whose value may be computed beforehand.
pub(super) fn may_be_slow(conn: &Connection, steps: &[Step], at: usize) -> bool {
    let (step, reads) = (&steps[at], steps[at].reads());
    let is_large = |table: &String| {
        let sql = format!("SELECT 1 FROM main.{} LIMIT 1 OFFSET {ROWS_MIN}", ident(table));
        conn.has("count rows", &sql, []).unwrap_or(false)
    };
    if step.statement.action != Action::Rows || reads.is_empty() || !step.sql.has_subquery() {
        return false;
    }
    let (tokens, clauses) = (step.sql.tokens(), step.sql.clauses());
    // These clauses see the rows that the statement has already written.
    let reads_own_rows =
        step.sql.has_clause("on returning") && reads.keys().any(|table| step.changes(table));
    // A stored value is no longer marked as JSON.
    let has_json = tokens.all().any(|at| {
        tokens.is(at, "->") || tokens.call(at).is_some_and(|name| name.starts_with("json"))
    });
    // A trigger that keeps the value current, or a drop of its source, must not miss the writes in between.
    let only_adds = |other: &Step| match other.ddl() {
        Some(Ddl::Create { kind, .. }) => kind != "trigger",
        other => matches!(other, None | Some(Ddl::AddColumn { .. })),
    };
    let has_triggers = |table: &String| {
        let names = Objects::triggers(conn).on_table(table).names();
        names.map_or(true, |names| names.iter().any(|name| is_application_trigger(name)))
    };
    clauses.body == Body::Values
        && !reads_own_rows
        && !has_json
        && reads.keys().any(is_large)
        && !only_looks_up(conn, &tokens, &clauses.with)
        && !reads.keys().any(has_triggers)
        && steps.iter().all(only_adds)
}

/// Whether indexes find the rows of each subquery, and none combines rows.
fn only_looks_up(conn: &Connection, tokens: &Tokens<'_>, with: &str) -> bool {
    let is_search = |open: usize| {
        let sql = format!("{with} SELECT {}", tokens.text(open..tokens.close(open) + 1));
        let is_slow = |step: &String| {
            step.starts_with("SCAN") && !step.contains("CONSTANT ROW")
                || step.contains("TEMP B-TREE")
        };
        query_plan(conn, &sql, []).is_ok_and(|plan| !plan.iter().any(|step| is_slow(&step.text)))
    };
    // One that does not compile yet reads what an earlier neighbour creates.
    let subqueries = uncorrelated(conn, tokens, tokens.all(), with);
    !tokens.all().any(|at| tokens.calls_any(at, AGGREGATES))
        && !subqueries.is_empty()
        && subqueries.into_iter().all(is_search)
}

/// `step` with the values of its subqueries in their place. If they turn out to be quick, it stays as written, and so sees
/// the application's latest writes.
pub(super) fn evaluated(runner: &mut Runner<'_, '_>, step: &Step) -> Result<Step> {
    let began = Instant::now();
    let sql = with_constants(runner, step, &step.sql.clauses().with)?;
    let is_slow = began.elapsed() > runner.job.options.sql.effective_max_lock() / 4;
    Ok(if is_slow { Step { sql, ..step.clone() } } else { step.clone() })
}
