//! Ends a repeated run at once if it matches no row. Counting the rows of a large table, and
//! preparing its batches, would take far longer than the plain SQL.
//!
//! If no statement matches a row in one snapshot, the whole file has no effect at that moment.

use std::sync::atomic::AtomicBool;
use std::time::Duration;

use rusqlite::Connection;

use crate::analyse::Verb;
use crate::analyse::query::Rows;
use crate::analyse::rehearse::Step;
use crate::db::Sql;
use crate::job::deadline;
use crate::job::error::Result;
use crate::job::state::{ChangeRow, Phase};
use crate::locked;
use crate::locked::statement::start_counter;
use crate::runner::Runner;
use crate::runner::reading::Reading;

/// How long the search may take. Without an index, the batches read the table instead.
const SEARCH_TIME_MAX: Duration = Duration::from_millis(100);

/// Records the statements of a file that repeats as done, if none has an effect. Returns the
/// `steps` that are left to run, which include the maintenance at its end.
pub(crate) fn skip_statements<'s>(
    runner: &mut Runner<'_, '_>,
    steps: &'s [Step],
) -> Result<&'s [Step]> {
    let count = count_statements(steps);
    let (statements, maintenance) = steps.split_at(count);
    let (ledger, cancel) = (&runner.ledger, &runner.job.options.cancel);
    if !ledger.settings.repeats
        || count == 0
        || !ledger.done.is_empty()
        || ledger.current().is_some()
    {
        return Ok(steps);
    }
    if !Reading::new(runner).snapshot(|conn| Ok(matches_nothing(conn, steps, cancel)))? {
        return Ok(steps);
    }

    let id = runner.job.id();
    runner.job.turn()?;
    runner.transact(|conn, ledger| {
        let mut changes = Vec::new();
        for step in statements {
            ledger.done.push(step.statement.digest.clone());
            let Some(batched) = step.batched() else { continue };
            let (table, verb) = (&batched.clauses.table, batched.verb.as_str());
            let change = ChangeRow::for_statement(id, step.position, table, verb);
            changes.push(ChangeRow { filled: true, phase: Phase::Following, ..change });
            if batched.verb == Verb::Insert {
                start_counter(conn, table)?;
            }
        }
        Ok(locked::record(conn, (id, statements), &mut changes, &vec![0; count])?)
    })?;
    Ok(maintenance)
}

/// The number of `steps` before the maintenance at their end.
fn count_statements(steps: &[Step]) -> usize {
    steps.iter().rposition(|step| step.upkeep().is_none()).map_or(0, |last| last + 1)
}

/// Whether a quick search shows that no statement has an effect.
pub(crate) fn matches_nothing(conn: &Connection, steps: &[Step], cancel: &AtomicBool) -> bool {
    let search = || steps[..count_statements(steps)].iter().all(|step| has_no_effect(conn, step));
    deadline::within(conn, Some(SEARCH_TIME_MAX), cancel, search).0
}

/// False in case of doubt. The batches then report any error, with its row.
fn has_no_effect(conn: &Connection, step: &Step) -> bool {
    match step.batched() {
        // It changes the schema, or a second evaluation could differ or cost money.
        _ if step.is_effective || step.calls_functions || step.sql.is_random() => false,
        Some(batched) => {
            // `EXISTS` drops the query's order, for which SQLite would scan the table.
            let sql = format!("SELECT NOT EXISTS ({}\n)", batched.query.sql(Rows::All, false));
            conn.value("look for a matching row", &sql, []).unwrap_or(false)
        }
        None => step.ddl().is_some(),
    }
}
