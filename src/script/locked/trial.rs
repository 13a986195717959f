//! Finds a `--max-lock` that suffices. A transaction that was rolled back does not show how long it needs, and the
//! estimate does not know the cost of expressions. So the statements are timed on a private view of a snapshot, which
//! blocks no writer.

use std::path::Path;
use std::time::{Duration, Instant};

use rusqlite::Connection;

use super::deadline;
use crate::analyse::rehearse::{Step, copy_schema_to, run_to_end};
use crate::analyse::{attached, settings};
use crate::db::schema::Objects;
use crate::db::{self, DbError, Doing, Overlay, Snapshot};
use crate::job::error::Result;
use crate::migration::script::Action;
use crate::runner::Runner;

const WHAT: &str = "time the statements on a snapshot";

/// The advice if the trial does not end.
const UNMEASURED: Duration = Duration::from_hours(1);

/// The value of `--max-lock` for `steps`, which have exceeded the time `known`, or are estimated to take it.
pub(crate) fn sufficient(runner: &mut Runner<'_, '_>, steps: &[Step], known: Duration) -> String {
    let bound = known.saturating_mul(20).min(known.saturating_mul(3) + Duration::from_secs(5));
    let can_run = !steps.iter().any(|step| step.calls_functions);
    match can_run.then(|| time(runner, steps, bound)) {
        // The real transaction also writes the WAL, and perhaps an undo log.
        Some(Ok(Some(took))) => super::sufficient(known.max(took * 2)),
        // The trial only improves the advice, so its failure must not replace the refusal. It cannot attach a database.
        Some(Err(_)) => super::sufficient(known),
        _ if bound < UNMEASURED => "1h".to_owned(),
        _ => super::sufficient(bound * 2),
    }
}

/// How long `steps` run; `None` if that is longer than `bound`.
fn time(runner: &mut Runner<'_, '_>, steps: &[Step], bound: Duration) -> Result<Option<Duration>> {
    let (live, options) = (runner.job.conn(), runner.job.options);
    let (overlay, conn) = Overlay::open(live)?;
    conn.execute_batch("PRAGMA journal_mode = OFF; PRAGMA cache_size = -32768; BEGIN")
        .doing(WHAT)?;
    copy_schema_to(live, &conn, &runner.ledger.equipment(options))?;
    conn.execute_batch("COMMIT").doing(WHAT)?;
    db::fire_triggers(&conn, true)?;
    overlay.limit(db::scratch::free_bytes(&db::scratch::folder()).unwrap_or(u64::MAX) / 2);

    let mut trees = list_trees(&conn)?;
    let stored = list_trees(live)?;
    trees.retain(|tree| stored.contains(tree));
    let reader = db::crdt::reader(Path::new(live.path().unwrap_or_default()))?;
    let snapshot = runner.job.session.transact(|_| Ok(Snapshot::begin(reader)?))?;
    overlay.attach(&conn, runner.job.pace.after_commit(snapshot, None), trees)?;

    let began = Instant::now();
    let (done, is_late) =
        deadline::within(&conn, Some(bound), &options.cancel, || run_plainly(&conn, steps));
    overlay.abandon();
    Ok(if is_late { None } else { done.map(|()| Some(began.elapsed()))? })
}

fn list_trees(conn: &Connection) -> Result<Vec<String>, DbError> {
    let objects = Objects::of(conn).all()?.into_iter();
    Ok(objects.filter(|object| object.root_page != 0).map(|object| object.name).collect())
}

/// Runs `steps` in a transaction that stays open. Maintenance counts only if it is all there is, because it has a lock
/// of its own.
fn run_plainly(conn: &Connection, steps: &[Step]) -> Result<(), DbError> {
    let only_maintains = steps.iter().all(|step| step.upkeep().is_some());
    conn.execute_batch("BEGIN").doing(WHAT)?;
    for step in steps.iter().map(Step::as_run) {
        match &step.statement.action {
            Action::Attach(attachment) => attached::attach(conn, attachment)?,
            Action::Detach(_) | Action::RolledBack(_) => {}
            Action::Afterwards(_) if !only_maintains => {}
            _ => settings::with(conn, &step.statement, || {
                run_to_end(conn, &step.whole_sql()).doing(WHAT)
            })?,
        }
    }
    Ok(())
}
