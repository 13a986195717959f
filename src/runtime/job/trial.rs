//! Finds a `--max-lock` that suffices. A transaction that was rolled back does not show how long it needs, and an
//! estimate does not know the cost of expressions. So its statements are timed on a private view of a snapshot, which
//! blocks no writer.

use std::path::Path;
use std::time::{Duration, Instant};

use rusqlite::Connection;

use super::{Job, deadline};
use crate::db::schema::Objects;
use crate::db::{self, DbError, Doing, Overlay, Snapshot};
use crate::job::error::Result;

const WHAT: &str = "time the statements on a snapshot";

/// The advice if the trial does not end.
const UNMEASURED: Duration = Duration::from_hours(1);

/// The statements that are timed.
#[derive(Clone, Copy)]
pub struct Trial<'t> {
    /// Gives an empty database, its second argument, what the statements need of the application's schema.
    pub define: &'t dyn Fn(&Connection, &Connection) -> Result<(), DbError>,
    /// Runs them in a transaction that stays open.
    pub run: &'t dyn Fn(&Connection) -> Result<(), DbError>,
}

/// A round value of `--max-lock` that leaves a margin over the estimate `needed`.
pub fn with_margin(needed: Duration) -> String {
    match (needed * 2).as_millis().div_ceil(100).max(1) {
        tenths @ ..10 => format!("{}ms", tenths * 100),
        tenths => format!("{}s", tenths.div_ceil(10)),
    }
}

/// The value of `--max-lock` for statements that have exceeded the time `known`, or are estimated to take it. They have
/// no `trial` if they must not run twice.
pub fn sufficient(job: &mut Job<'_>, trial: Option<Trial<'_>>, known: Duration) -> String {
    let bound = known.saturating_mul(20).min(known.saturating_mul(3) + Duration::from_secs(5));
    match trial.map(|trial| time(job, trial, bound)) {
        // The real transaction also writes the WAL, and perhaps an undo log.
        Some(Ok(Some(took))) => with_margin(known.max(took * 2)),
        // The trial only improves the advice, so its failure must not replace the refusal. It cannot attach a database.
        Some(Err(_)) => with_margin(known),
        _ if bound < UNMEASURED => "1h".to_owned(),
        _ => with_margin(bound * 2),
    }
}

/// How long the statements run; `None` if that is longer than `bound`.
fn time(job: &mut Job<'_>, trial: Trial<'_>, bound: Duration) -> Result<Option<Duration>> {
    let (live, options) = (job.conn(), job.options);
    let (overlay, conn) = Overlay::open(live)?;
    conn.execute_batch("PRAGMA journal_mode = OFF; PRAGMA cache_size = -32768; BEGIN")
        .doing(WHAT)?;
    (trial.define)(live, &conn)?;
    conn.execute_batch("COMMIT").doing(WHAT)?;
    db::fire_triggers(&conn, true)?;
    overlay.limit(db::scratch::free_bytes(&db::scratch::folder()).unwrap_or(u64::MAX) / 2);

    let mut trees = list_trees(&conn)?;
    let stored = list_trees(live)?;
    trees.retain(|tree| stored.contains(tree));
    let reader = db::crdt::reader(Path::new(live.path().unwrap_or_default()))?;
    let snapshot = job.session.transact(|_| Ok(Snapshot::begin(reader)?))?;
    overlay.attach(&conn, job.pace.after_commit(snapshot, None), trees)?;

    let began = Instant::now();
    let run = || conn.execute_batch("BEGIN").doing(WHAT).and_then(|()| (trial.run)(&conn));
    let (done, is_late) = deadline::within(&conn, Some(bound), &options.cancel, run);
    overlay.abandon();
    Ok(if is_late { None } else { done.map(|()| Some(began.elapsed()))? })
}

fn list_trees(conn: &Connection) -> Result<Vec<String>, DbError> {
    let objects = Objects::of(conn).all()?.into_iter();
    Ok(objects.filter(|object| object.root_page != 0).map(|object| object.name.into()).collect())
}
