//! Drops columns by an online alter, where `DROP COLUMN` would hold the write lock for long. Limits that lock otherwise.

use std::time::Duration;

use rusqlite::Connection;

use crate::alter::{self, Altered, Change, ChangeKind, LockedStep};
use crate::analyse::rehearse::statements;
use crate::cutover::blob_handles;
use crate::db::{self, DbError, Table};
use crate::job::deadline::{Timer, is_cancelled, limit_lock};
use crate::job::error::Result;
use crate::locked::trial;
use crate::migration::script::Ddl;
use crate::runner::Runner;

/// What `DROP COLUMN` takes for each byte of its table, about.
const NANOSECONDS_PER_BYTE: u64 = 7;
/// The longest such drop beside an application, unless `--max-lock` is given.
const BRIEF_LOCK: Duration = Duration::from_millis(10);

/// How long dropping so many `columns` of `table` holds the lock, roughly.
pub(super) fn estimate_drop(
    conn: &Connection,
    table: &str,
    columns: usize,
) -> Result<Duration, DbError> {
    let bytes = db::size::guessed(conn, table)? * columns as u64;
    Ok(Duration::from_nanos(bytes * NANOSECONDS_PER_BYTE))
}

/// How long dropping `columns` of `table` would hold the lock, if that is too long. Without others
/// an online alter still pays for several columns, because it writes the table once.
pub(super) fn find_long_lock(
    runner: &Runner<'_, '_>,
    table: &str,
    columns: usize,
) -> Result<Option<Duration>, DbError> {
    let (has_company, options) = (runner.job.pace.has_company(), runner.job.options);
    if columns < 2 && !has_company {
        return Ok(None);
    }
    let needed = estimate_drop(runner.job.conn(), table, columns)?;
    let disturbs = has_company && options.sql.max_lock.is_none() && needed > BRIEF_LOCK;
    Ok((disturbs || alter::is_long(needed, options)).then_some(needed))
}

/// Copies `table` without its `columns`, and has the switch run `locked`, which makes the same `drops`. Returns why it has
/// not, as a clause that follows "because".
pub(super) fn drop_online(
    runner: &mut Runner<'_, '_>,
    table: &Table,
    columns: &[String],
    drops: Vec<(Ddl, String)>,
    locked: &dyn LockedStep,
) -> Result<Option<String>> {
    let cancel = &runner.job.options.cancel;
    let must_end = || is_cancelled(cancel);
    if blob_handles::may_write(runner.job.conn(), (table, columns), &must_end)? {
        return Ok(Some("a copy of the table could miss a write through a BLOB handle".to_owned()));
    }
    let position = statements(runner.job.migration).len();
    let change = |(ddl, sql)| Change { kind: ChangeKind::Schema { ddl, sql }, position, line: 1 };
    let changes: Vec<Change> = drops.into_iter().map(change).collect();
    match alter::run(runner, &changes, &[], locked) {
        Ok(Altered::Done) => Ok(None),
        Ok(Altered::NeedsLock(why)) => Ok(Some(why)),
        Ok(Altered::NeedsNoCopy) => Ok(Some("the table is too small for a copy".to_owned())),
        Ok(Altered::Contradicted) => Ok(Some("a row does not fit a copy of the table".to_owned())),
        Err(error) if error.class().is_some() => {
            Ok(Some(format!("a copy of the table has failed ({error})")))
        }
        Err(error) => Err(error),
    }
}

/// Announces a drop under the lock for the time `needed`, if an application may notice it.
pub(super) fn warn_of_lock(runner: &Runner<'_, '_>, table: &Table, needed: Duration, why: &str) {
    if alter::is_long(needed, runner.job.options) && runner.job.pace.has_company() {
        runner.job.monitor.warn(&format!(
            "the rollback drops a column of {} while other writers wait, because {why}; that takes about {} ms",
            db::quote::shown(&table.sql()),
            needed.as_millis()
        ));
    }
}

/// Has `transact` make the `drops` under the lock, with the timer that it gets. They are estimated to take `needed`.
pub(super) fn drop_within_limit<'r, 'a>(
    runner: &mut Runner<'r, 'a>,
    drops: Vec<(Ddl, String)>,
    needed: Duration,
    transact: &mut dyn FnMut(&mut Runner<'r, 'a>, &Timer) -> Result<()>,
) -> Result<()> {
    limit_lock(
        runner,
        ("the rollback is not finished, because dropping a column", needed),
        transact,
        |runner, known| {
            let statements: Vec<String> = drops.into_iter().map(|(_, sql)| sql).collect();
            trial::sufficient_for_sql(runner, &statements, known)
        },
    )
}
