//! Lists the rows whose result may be that of no plain run, because the application has written at a moment that a plain
//! file does not have. The reason of such a row begins with `stale`.

pub(super) mod conflicts;
pub(crate) mod followed;
mod lookups;
mod sources;

use std::ops::Range;

use rusqlite::Connection;

use super::follow::{analyse_again, is_any_pending};
use super::stragglers::list_within;
use crate::analyse::rehearse::{Step, copy_schema, statements};
use crate::db::quote::{self, ident};
use crate::db::{self, DbError, Sql};
use crate::job::error::{Result, RunError};
use crate::migration::script::Action;
use crate::runner::Runner;
use crate::runner::conflicts::left::{LeftRow, shown_marked};
use crate::runner::conflicts::rules::{RowState, RowStates};
use crate::runner::reading::Reading;
use crate::statement::key::Key;
use crate::statement::ledger::Ledger;
use crate::warning::OF_RESULT;

const WHAT: &str = "look for stale rows";
/// The marks that one snapshot judges.
const KEYS: usize = 512;

pub(super) const SAVED: &str =
    "stale: the application saved it when rows that belong with it may have been deleted";

pub(super) const DELETED_EARLY: &str =
    "stale: the application deleted it when rows that belong with it may have been copied";

/// The reasons that no count in the summary shows. Each has what the application has done, and what follows from that.
const WARNINGS: [(&str, &str, &str); 3] = [
    (
        lookups::LOOKED_UP,
        "that the statement looks up",
        "values that come from them may be out of date; compute those again",
    ),
    (
        conflicts::CONTESTED,
        "for which the conflict clause was still choosing or adding up rows",
        "they may have come back with a part of their result; check them",
    ),
    (
        SAVED,
        "out of the purge after it had begun",
        "rows that belong with them may be gone; check them",
    ),
];

/// Why a row is stale, and whether the statement would write it now.
type Finding = (&'static str, bool);
type Judgement<'j> =
    &'j mut dyn FnMut(&Connection, &Key, &RowState) -> Result<Option<Finding>, DbError>;

/// Lists such rows for all finished statements. Call it at the end of the file, and before a name
/// that they use disappears.
pub(crate) fn list(runner: &mut Runner<'_, '_>) -> Result<()> {
    let is_exact = runner.ledger.is_exact_purge || runner.ledger.done.is_empty();
    if is_exact || !is_any_pending(runner.job.conn(), &runner.marks)? {
        return Ok(());
    }
    runner.transact_drained(None, |_, _| Ok(()))?;

    let mut scratch = copy_schema(runner.job.conn(), &runner.ledger.equipment(runner.job.options))?;
    let done = statements(runner.job.migration).iter().take(runner.ledger.done.len());
    let mut steps = Vec::new();
    for (position, _) in done.enumerate().filter(|(_, statement)| statement.action == Action::Rows)
    {
        match analyse_again(runner, &mut scratch, position) {
            Ok(step) => steps.extend(step),
            // A statement that no longer compiles had its rows listed before the schema changed.
            Err(RunError::Migration(_)) => {}
            Err(error) => return Err(error),
        }
    }
    steps.iter().try_for_each(|step| sources::list(runner, step))?;
    lookups::list(runner, &steps)
}

/// Warns once of each kind of row in [`WARNINGS`].
pub(crate) fn warn(runner: &Runner<'_, '_>) -> Result<()> {
    let sql = format!(
        "SELECT reason, count(*), line, table_name, key FROM (SELECT reason, min(line) AS line, table_name, key \
         FROM {} WHERE matches = 0 AND reason LIKE 'stale%' GROUP BY reason, table_name, key) \
         GROUP BY reason",
        runner.ledger.table("left")
    );
    let found: Vec<(String, u64, usize, String, String)> =
        runner.job.conn().all(WHAT, &sql, [], |row| row.try_into())?;
    for (reason, count, line, table, key) in found {
        let Some((_, which, remedy)) = WARNINGS.iter().find(|(own, ..)| *own == reason) else {
            continue;
        };
        let (file, line) = runner.job.migration.locate(line);
        runner.job.monitor.warn_about(OF_RESULT, &format!(
            "{}:{line}: the application has {} {count} row{} {which}, for example row ({}) of table {}, so {remedy}; \
             `dotfill verify --left FILE` lists the rows as stale, and --atomic avoids this",
            file.path.display(),
            if reason == SAVED { "taken" } else { "changed" },
            if count == 1 { "" } else { "s" },
            quote::shown(&key),
            ident(&table)
        ));
    }
    Ok(())
}

/// Lists the marked rows of a table of which `judge` finds something, unless a statement at one of the positions
/// `named_by` has listed them as needing attention.
fn list_marked(
    runner: &mut Runner<'_, '_>,
    (step, named_by): (&Step, Range<usize>),
    marks: &RowStates,
    judge: Judgement<'_>,
) -> Result<()> {
    let Some(last) = marks.last_key(runner.job.conn())? else { return Ok(()) };
    let reading = Reading::new(runner);
    let mut rest = db::Range { after: None, through: last.position(), rows: 0 };
    loop {
        let found = marks.within(runner.job.conn(), &rest, KEYS)?;
        let Some((through, _)) = found.last() else { return Ok(()) };
        rest.after = Some(through.position());

        let rows: Vec<LeftRow> = reading.snapshot(|conn| {
            let mut rows = Vec::new();
            for (key, mark) in &found {
                let Some((reason, matches)) = judge(conn, key, mark)? else { continue };
                let row = LeftRow {
                    line: step.statement.line,
                    table: marks.table.name.to_string(),
                    key: shown_marked(conn, &marks.table, key, mark)?,
                    reason: reason.to_owned(),
                    matches: Some(matches),
                };
                if !is_named(conn, &runner.ledger, named_by.clone(), &row)? {
                    rows.push(row);
                }
            }
            Ok(rows)
        })?;
        let mut unlisted = &rows[..];
        while !unlisted.is_empty() {
            runner.job.turn()?;
            let budget = runner.job.pace.budget();
            let done = runner.transact(|conn, ledger| {
                list_within(budget, unlisted, |row| ledger.leave(conn, step.position, row))
            })?;
            unlisted = runner.job.pace.after_commit(done, None);
        }
    }
}

/// Whether a statement at one of `positions` has an entry for `row` that says at least as much.
fn is_named(
    conn: &Connection,
    ledger: &Ledger,
    positions: Range<usize>,
    row: &LeftRow,
) -> Result<bool, DbError> {
    let sql = format!(
        "SELECT 1 FROM {} WHERE position = ?1 AND table_name = ?2 AND key = ?3 \
         AND (matches IS NOT 0 OR NOT ?4 AND reason LIKE 'stale%')",
        ledger.table("left")
    );
    for position in positions {
        if conn.has(WHAT, &sql, (position, &row.table, &row.key, row.matches))? {
            return Ok(true);
        }
    }
    Ok(false)
}
