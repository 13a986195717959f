//! Looking at the rows of an index before it is built: which one an expression fails for, and which
//! ones a unique index does not allow. Reads in short snapshots, but for the search for equal rows,
//! which is one.

use rusqlite::{Connection, Row, params_from_iter};

use crate::db::{DbError, Doing, Position, Range, Splitter, Sql, cells, is_row_error};
use crate::derived::kind::index::IndexTarget;
use crate::job::Job;
use crate::job::error::{Result, RunError, Stop};
use crate::job::monitor::Stage;
use crate::job::progress::interruptible;

/// Rows that are evaluated in one statement.
const RANGE_ROWS: u64 = 10_000;

/// Equal rows that are named.
const EXAMPLES: u32 = 3;

/// Counts the rows of the table. With `examine`, also searches for rows that the index does not allow.
///
/// # Errors
/// [`RunError::Index`] naming rows that stand in the way.
pub(crate) fn look(job: &mut Job<'_>, target: &IndexTarget, examine: bool) -> Result<u64> {
    let rows = walk(job, target, examine && target.evaluates)?;
    if examine && target.unique {
        let find = |conn: &Connection| Ok(equal_rows(conn, target)?);
        match job.pace.readers.read_long(|conn| interruptible(conn, &job.options.cancel, find)) {
            Err(RunError::Db(error)) if error.is_interrupted_statement() => {
                return Err(RunError::Stopped(Stop::Interrupted));
            }
            Err(error) => return Err(error),
            Ok(found) if found.is_empty() => {}
            Ok(found) => return Err(problem(target, &not_unique(target, &found))),
        }
    }
    Ok(rows)
}

/// What stands in the way of an index.
pub(crate) fn problem(target: &IndexTarget, problem: &str) -> RunError {
    RunError::Index {
        index: target.name.clone(),
        table: target.table.name.to_string(),
        problem: problem.to_owned(),
    }
}

/// Walks the table, and if asked evaluates the index's expressions; returns the table's rows.
fn walk(job: &mut Job<'_>, target: &IndexTarget, evaluate: bool) -> Result<u64> {
    job.pace.stage(Stage::Preparing, 0, 0);
    // The build itself looks at what is inserted behind it.
    let mut splitter = Splitter::new(&target.table, RANGE_ROWS, None);
    let mut seen = 0;
    loop {
        job.turn()?;
        let conn = job.conn();
        let Some(range) = splitter.next_range(conn)? else { break };
        if evaluate {
            match count(conn, target, &range) {
                Err(error) if is_row_error(&error) => {
                    return Err(failing_row(conn, target, &range, &error)?);
                }
                other => other.doing("evaluate what is to be indexed")?,
            }
        }
        seen += range.rows;
        job.pace.total(seen);
        job.pace.passed(range.rows);
    }
    Ok(seen)
}

fn count(conn: &Connection, target: &IndexTarget, range: &Range) -> rusqlite::Result<()> {
    let mut statement = conn.prepare_cached(&target.evaluate(range))?;
    statement.query_row(params_from_iter(range.parameters()), |_| Ok(()))
}

/// The row of `range` that fails, with what `SQLite` says.
fn failing_row(
    conn: &Connection,
    target: &IndexTarget,

    range: &Range,
    error: &rusqlite::Error,
) -> Result<RunError, DbError> {
    let (mut which, mut says) = (String::new(), crate::db::expr::plain(error));
    for one in range.one_by_one(conn, &target.table)? {
        if let Err(error) = count(conn, target, &one) {
            which = format!("row ({}): ", one.through.key(conn, &target.table)?);
            says = crate::db::expr::plain(&error);
            break;
        }
    }
    Ok(problem(
        target,
        &format!(
            "{which}{says}; correct the row or the expression, then repeat the command (`run` with \
             --retry)"
        ),
    ))
}

/// Terms that several rows have, with the keys of two of those rows.
fn equal_rows(
    conn: &Connection,
    target: &IndexTarget,
) -> Result<Vec<(Position, Vec<Position>)>, DbError> {
    let what = "look for rows that a unique index does not allow";
    let position = |row: &Row<'_>| cells(row).map(Position);
    let with_rows = |terms: Position| {
        let rows = conn.all(what, &target.rows_with(2), params_from_iter(&terms.0), position)?;
        Ok((terms, rows))
    };
    conn.all(what, &target.duplicates(EXAMPLES), [], position)?.into_iter().map(with_rows).collect()
}

fn not_unique(target: &IndexTarget, found: &[(Position, Vec<Position>)]) -> String {
    let examples: Vec<String> = found
        .iter()
        .map(|(terms, rows)| {
            let rows: Vec<String> = rows.iter().map(|row| format!("({row})")).collect();
            format!("({terms}) in rows {}", rows.join(" and "))
        })
        .collect();
    let what: Vec<String> = target.shape.terms.iter().map(|term| term.what.clone()).collect();
    format!(
        "it must be unique, but several rows have the same ({}), for example {}; nothing was \
         built: correct the rows or leave unique out, then repeat the command (`run` with \
         --retry)",
        what.join(", "),
        examples.join("; ")
    )
}
