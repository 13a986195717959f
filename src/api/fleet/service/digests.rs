//! Keeping a node's reported digests comparable with those of the others.
//!
//! Digests of different moments differ without meaning anything. A node therefore reads its rows again once they
//! have stopped changing, and until then reports that its digests are outdated.
//!
//! If more than eight sites have written the tables, nodes compare hashes of their last writes. A
//! node that has lost a site's last change record then stays `in flight`.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use rusqlite::Connection;

use super::Node;
use super::inspector::Pacer;
use super::job::{Job, Local};
use crate::api::engine;
use crate::api::fleet::view::DIGEST_DIGITS;
use crate::db::DbError;
use crate::db::cluster::{AtRest, Report, RowDigests};
use crate::db::crdt::crsqlite::CrTable;
use crate::db::crdt::environment;
use crate::db::crdt::positions::Position;
use crate::job::error::{Result, RunError};
use crate::job::monitor::Quiet;
use crate::job::state::proof::{Proof, recorded};
use crate::job::state::{ChangeRow, Phase, SetRow};
use crate::migration::Migration;
use crate::replica::epoch::rows_waiting;

/// How long rows must be unchanged before they are read again.
const QUIET_FOR: Duration = Duration::from_secs(1);
/// The same for a closed migration.
const QUIET_AFTER_CLOSING: Duration = Duration::from_secs(15);
/// How long a node tries to renew its digests before it reports them as outdated.
const OUTDATED_AFTER: Duration = Duration::from_secs(2);

/// Changes whenever the rows of a migration may have changed. Reading it costs a few seeks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ChangeStamp {
    written: Position,
    /// Changes when a version arrives after a later one.
    received: Position,
    rows_written: u64,
    has_waiting_rows: bool,
    verified_digest: String,
    /// Whether positions tell everything that was written to the tables.
    is_replicated: bool,
}

impl ChangeStamp {
    pub fn read(conn: &Connection, id: &str) -> Result<Self, DbError> {
        let changes = ChangeRow::of(conn, id)?;
        let (mut tables, mut is_replicated) = (Vec::new(), environment(conn)?.site_versions);
        for change in &changes {
            is_replicated &= CrTable::exists(conn, &change.table)?;
            tables.push(change.table.clone());
            if let Some(set) = SetRow::read(conn, change.n)? {
                // The old form may be a table of its own.
                tables.extend([change.column.clone(), set.adds]);
            }
        }
        let written = Position::written(conn, &tables)?;
        Ok(Self {
            received: Position::received(conn)?.capped_by(&written),
            written,
            rows_written: changes.iter().map(|change| change.counters.rows_written).sum(),
            has_waiting_rows: rows_waiting(conn, id)? > 0,
            verified_digest: Proof::read(conn, id)?.digest,
            is_replicated,
        })
    }
}

/// The last digests of a node.
pub(super) struct Digests {
    pacer: Pacer,
    last: Option<Reading>,
    /// The present mark, and since when it has been the same.
    seen: Option<(ChangeStamp, Instant)>,
    /// Since when `last` has been outdated.
    changed_at: Option<Instant>,
}

struct Reading {
    values: String,
    /// Empty if the values are those of the migration's own verification.
    sources: String,
    /// The mark before the rows were read.
    mark: ChangeStamp,
}

impl Digests {
    pub fn new() -> Self {
        Self {
            pacer: Pacer::new(Duration::from_secs(20), 10),
            last: None,
            seen: None,
            changed_at: None,
        }
    }
}

fn shorten(digest: &str) -> String {
    digest.chars().take(DIGEST_DIGITS).collect()
}

fn rows_of(report: &Report) -> Option<&RowDigests> {
    report.answer.as_ref()?.rows.as_ref()
}

/// Whether a node that has finished closing keeps its reported digests. It replaces only digests
/// that have not shown the nodes to be equal, and only once the application has stopped writing.
fn stays_silent(own: &Report, peers: &[Report], quiet_for: Duration) -> bool {
    let has_closed = own.answer.as_ref().is_some_and(|it| it.done && it.closing.is_some());
    rows_of(own).filter(|_| has_closed).is_some_and(|rows| {
        let is_equal = peers.iter().filter_map(rows_of).all(|theirs| theirs.values == rows.values);
        (is_equal && !rows.outdated) || quiet_for < QUIET_AFTER_CLOSING
    })
}

impl Node<'_> {
    pub(super) fn renew_digests(
        &self,
        job: &Job,
        conn: &Connection,
        migration: &Migration,
        local: &Local,
        digests: &mut Digests,
    ) -> Result<()> {
        let mark = ChangeStamp::read(conn, &job.id)?;
        digests.seen.take_if(|(seen, _)| *seen != mark);
        let quiet_for =
            digests.seen.get_or_insert_with(|| (mark.clone(), Instant::now())).1.elapsed();
        let (own, peers) = (self.own_report(conn, &job.id)?, self.peers(conn, &job.id)?);
        if local.row.phase == Phase::Closed && stays_silent(&own, &peers, quiet_for) {
            job.state.lock().keep_digests_of(&own);
            return Ok(());
        }
        let last = digests.last.get_or_insert_with(|| {
            let values = recorded(&local.row).map_or_default(|proof| proof.digest);
            Reading { values, sources: String::new(), mark: mark.clone() }
        });
        let values = shorten(&last.values);
        let is_disputed = peers.iter().filter_map(rows_of).any(|rows| rows.values != values);
        let has_changed = last.mark != mark;
        let is_wanted = has_changed || (is_disputed && last.sources.is_empty());
        let pause = job.state.lock().order.wanted.cadence().quiet_before_digests();
        let is_quiet =
            quiet_for >= QUIET_FOR && (last.mark.written == mark.written || quiet_for >= pause);
        if is_wanted && is_quiet && !mark.has_waiting_rows && digests.pacer.is_ready() {
            // The next poll reports the result, after it has checked that nothing was written meanwhile.
            let reading = digests.pacer.run(|| self.read_digests(job, migration, local, mark))?;
            (digests.last, digests.changed_at) = (reading.or(digests.last.take()), None);
            return Ok(());
        }
        digests.changed_at = has_changed.then(|| digests.changed_at.unwrap_or_else(Instant::now));
        let is_at_rest =
            is_disputed && !has_changed && !last.sources.is_empty() && mark.is_replicated;
        let rows = RowDigests {
            values,
            sources: shorten(&last.sources),
            outdated: digests.changed_at.is_some_and(|at| at.elapsed() >= OUTDATED_AFTER),
            at_rest: is_at_rest
                .then(|| at_rest(conn, &job.id, &mark, &peers))
                .transpose()?
                .flatten(),
        };
        let mut state = job.state.lock();
        state.rows = Some(rows);
        state.digest.clone_from(&last.values);
        Ok(())
    }

    /// Reads every row. Returns `None` for a migration without values, or one that no longer fits its tables.
    fn read_digests(
        &self,
        job: &Job,
        migration: &Migration,
        local: &Local,
        mark: ChangeStamp,
    ) -> Result<Option<Reading>> {
        let report = match engine::digest(self.db, migration, &Self::look_options(job), &Quiet) {
            Err(RunError::Refused { .. } | RunError::Unfit { .. }) => return Ok(None),
            report => report?,
        };
        if report.rows_different > 0 && local.row.phase == Phase::Following {
            // Values were changed behind the triggers' back. The worker verifies and corrects them when it restarts.
            let state = job.state.lock();
            job.wake.fetch_or(!state.attempt.is_due, Ordering::Relaxed);
        }
        Ok(Some(Reading { values: report.digest, sources: report.sources_digest, mark }))
    }
}

/// This node's position, if its tables still match `mark`.
fn at_rest(
    conn: &Connection,
    id: &str,
    mark: &ChangeStamp,
    peers: &[Report],
) -> Result<Option<AtRest>, DbError> {
    let mut relevant = mark.written.clone();
    for theirs in peers.iter().filter_map(|peer| rows_of(peer)?.at_rest.as_ref()) {
        relevant.extend(&theirs.written);
    }
    let received = Position::received(conn)?.capped_by(&relevant);
    if ChangeStamp::read(conn, id)? != *mark {
        return Ok(None);
    }

    let written = mark.written.clone();
    if written.is_short() && received.is_short() {
        return Ok(Some(AtRest { written, received }));
    }
    // Two nodes with the same last writes, and no gap before them, have each other's writes.
    let hashed = written.fingerprint();
    Ok(received.covers(&written).then(|| AtRest { written: hashed.clone(), received: hashed }))
}
