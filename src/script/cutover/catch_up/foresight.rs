//! Notices before the first copy that the application keeps writing what a copy or a check cannot catch up with.
//!
//! After such a write, the file switches only if no other one comes while its rows are computed again. So the run watches
//! the logs for a few periods, and gives up if each has a write. One burst of writes does not end the run.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use rusqlite::Connection;

use super::checking::Checker;
use crate::cutover::analyse::checks::Check;
use crate::cutover::analyse::flow::{Dependents, Flow};
use crate::cutover::analyse::fragile::GROUP_ROWS_MAX;
use crate::cutover::analyse::matching::{Direction, filter, matching};
use crate::cutover::analyse::plan::{CopyPlan, Obstacle, Plan};
use crate::cutover::slice::SliceRunner;
use crate::cutover::tables::CutoverTables;
use crate::cutover::tables::write_log::{self, Dirty, Images, NoVeto, SourceLog};
use crate::cutover::{pace, state};
use crate::db::quote::{ident, list};
use crate::db::{DbError, Sql};
use crate::job::error::Result;
use crate::lineage::index_types::SourceId;
use crate::lineage::{Key, Node, Reach};
use crate::locked;
use crate::runner::Runner;

const WHAT: &str = "read the application's writes";

/// So many periods in a row must have a write.
const PERIODS: u32 = 3;
/// The bounds of a period. The first one delays every such copy beside an application.
const PERIOD_MIN: Duration = Duration::from_millis(300);
const PERIOD_MAX: Duration = Duration::from_secs(5);
/// How often the logs are read.
const LOOK_EVERY: Duration = Duration::from_millis(15);
/// A copy of fewer rows takes no longer than watching.
const ROWS_MIN: u64 = 10_000;
/// No machine computes more rows of a group again in a second.
const ROWS_PER_SECOND_MAX: u128 = 500_000;

/// What steady writes may overtake.
#[derive(Clone, Copy)]
enum Suspect<'p> {
    /// A write can have all rows of this copy computed again.
    Whole(&'p CopyPlan),
    /// A write can have a large group of it computed again.
    Group(&'p CopyPlan),
    Check(&'p Check),
}

/// The writes to the logs of one suspect.
struct Watched<'w> {
    suspect: Suspect<'w>,
    logs: Vec<&'w SourceLog<'w>>,
    /// The number of the newest image of each log.
    newest: Vec<i64>,
    /// The newest image of each look that has found new ones.
    seen: Vec<Images<'w>>,
    last_write: Instant,
    longest_pause: Duration,
}

impl Watched<'_> {
    fn look(&mut self, conn: &Connection) -> Result<(), DbError> {
        self.longest_pause = self.longest_pause.max(self.last_write.elapsed());
        for (&log, newest) in self.logs.iter().zip(&mut self.newest) {
            let images = log.first_images(conn, u32::MAX.into())?;
            if let Some(images) = images.filter(|images| images.last > *newest) {
                (*newest, self.last_write) = (images.last, Instant::now());
                self.seen.push(images);
            }
        }
        Ok(())
    }

    /// The first write, the last one, and one between them.
    fn sample(&self) -> [Images<'_>; 3] {
        [0, self.seen.len() / 2, self.seen.len() - 1].map(|at| self.seen[at])
    }

    /// The most rows that can be computed again between two writes, or in the last round.
    fn rows_in_pause(&self) -> u64 {
        let rows = self.longest_pause.as_millis() * ROWS_PER_SECOND_MAX / 1000;
        u64::try_from(rows).unwrap_or(u64::MAX).max(2 * GROUP_ROWS_MAX)
    }

    fn describe_tables(&self) -> String {
        list(self.logs.iter().map(|log| format!("table {}", ident(&log.source.table.name))))
    }
}

/// Whether the run is about to begin a large copy beside an application, and means to switch.
pub(crate) fn applies(runner: &Runner<'_, '_>, plan: &Plan) -> bool {
    let (rows_done, rows) = state::of(runner).rows();
    // The operator of a prepared or a staged file may stop the application before the switch.
    let switches = !runner.job.options.sql.prepare && !runner.job.pace.is_staged();
    let is_large = rows >= ROWS_MIN || plan.sources.iter().any(|source| source.rows >= ROWS_MIN);
    switches && rows_done == 0 && is_large && runner.job.pace.has_company()
}

/// The statement that the application would overtake, and why. Call it once the logs record writes.
pub(crate) fn find_overtaken(
    runner: &mut Runner<'_, '_>,
    slices: &SliceRunner<'_>,
    tables: &CutoverTables<'_>,
    checker: &Checker<'_>,
) -> Result<Option<Obstacle>> {
    let mut watched = Vec::new();
    for (suspect, sources) in list_suspects(runner, slices.plan, checker) {
        let logs: Vec<_> = tables.logs.iter().filter(|log| sources.contains(&log.number)).collect();
        let (newest, last_write) = (vec![0; logs.len()], Instant::now());
        let (seen, longest_pause) = (Vec::new(), Duration::ZERO);
        watched.push(Watched { suspect, logs, newest, seen, last_write, longest_pause });
    }
    watched.retain(|one| !one.logs.is_empty());
    if watched.is_empty() {
        return Ok(None);
    }
    // A table that is only looked up is rarely written, so the run does not wait long for that.
    let is_whole =
        |one: &Watched<'_>| matches!(one.suspect, Suspect::Whole(copy) if copy.why_whole.is_some());
    let period = if watched.iter().any(is_whole) {
        (locked::estimate(runner.job.conn(), slices.steps)? / 2).clamp(PERIOD_MIN, PERIOD_MAX)
    } else {
        PERIOD_MIN
    };
    watch(runner, &mut watched, period)?;
    for one in &watched {
        let obstacle = pace::read_long(runner.job, |limit| {
            slices.read_within(limit, |conn| Ok(judge(conn, slices.plan, checker, one)?))
        })?;
        if obstacle.is_some() {
            return Ok(obstacle);
        }
    }
    Ok(None)
}

/// Each suspect with the sources whose writes concern it.
fn list_suspects<'p>(
    runner: &Runner<'_, '_>,
    plan: &'p Plan,
    checker: &Checker<'_>,
) -> Vec<(Suspect<'p>, BTreeSet<SourceId>)> {
    let (conn, mut all) = (runner.job.conn(), Vec::new());
    for copy in &plan.copies {
        all.push((Suspect::Whole(copy), plan.list_invalidating_sources(conn, copy)));
        // The writes after the cut-off of a roll-up affect none of its groups.
        if !copy.flow.is_whole() && copy.kept.is_none() && copy.roll_up.is_none() {
            all.push((Suspect::Group(copy), plan.list_sources_of_large_groups(conn, &copy.flow)));
        }
    }
    if !checker.fits_into_switch(runner.job.options.sql.effective_max_lock()) {
        for check in plan.checks() {
            let sources = if checker.has_probed_rows(check) {
                check.sources.clone()
            } else {
                plan.list_costly_sources(conn, check)
            };
            all.push((Suspect::Check(check), sources));
        }
    }
    all
}

/// Keeps those of `watched` that get a write in each period.
fn watch(
    runner: &mut Runner<'_, '_>,
    watched: &mut Vec<Watched<'_>>,
    period: Duration,
) -> Result<()> {
    for one in watched.iter_mut() {
        one.look(runner.job.conn())?;
        (one.seen, one.last_write, one.longest_pause) =
            (Vec::new(), Instant::now(), Duration::ZERO);
    }
    for _ in 0..PERIODS {
        let began = Instant::now();
        while !watched.is_empty() && began.elapsed() < period {
            runner.job.idle(LOOK_EVERY)?;
            watched.iter_mut().try_for_each(|one| one.look(runner.job.conn()))?;
        }
        watched.retain(|one| one.last_write > began);
    }
    Ok(())
}

/// Why the writes so far would keep the file from switching, if they would.
fn judge(
    conn: &Connection,
    plan: &Plan,
    checker: &Checker<'_>,
    watched: &Watched<'_>,
) -> Result<Option<Obstacle>, DbError> {
    let rows = watched.rows_in_pause();
    let are_costly = |flows: &[Flow]| {
        let is_costly = |write: Images<'_>| {
            flows.iter().any(|flow| affects_more_rows(conn, plan, flow, write, rows))
        };
        watched.sample().into_iter().all(is_costly)
    };
    let computes = |copy: &CopyPlan, rows: &str| {
        let tables = watched.describe_tables();
        (plan.last_step(copy), format!("each write to {tables} has it compute {rows} rows again"))
    };
    Ok(match watched.suspect {
        Suspect::Whole(copy) if !must_be_computed_whole(conn, plan, copy, &watched.logs)? => None,
        Suspect::Whole(CopyPlan { why_whole: Some((step, why)), .. }) => {
            Some((*step, (*why).to_owned()))
        }
        Suspect::Whole(copy) => Some(computes(copy, "all")),
        Suspect::Group(copy) => are_costly(std::slice::from_ref(&copy.flow))
            .then(|| computes(copy, &format!("over {GROUP_ROWS_MAX}"))),
        Suspect::Check(check) => {
            let is_overtaken = checker.whole_time() > watched.longest_pause
                && (checker.has_probed_rows(check) || are_costly(&check.flows));
            let why = "only many rows together show whether this statement fails";
            is_overtaken.then(|| (plan.operations[check.operation].step, why.to_owned()))
        }
    })
}

/// What a round of catching up would decide for the writes so far.
fn must_be_computed_whole(
    conn: &Connection,
    plan: &Plan,
    copy: &CopyPlan,
    logs: &[&SourceLog<'_>],
) -> Result<bool, DbError> {
    let mut images = Vec::new();
    for log in logs {
        images.extend(log.first_images(conn, u32::MAX.into())?);
    }
    let dirty = write_log::dirty(conn, &plan.sources, &copy.flow, &images, &NoVeto::default())?;
    Ok(matches!(dirty, Dirty::All))
}

/// Whether the last image of `write` has a slice of `flow` load more than so many `rows`, or all of them. A search that
/// fails proves nothing.
fn affects_more_rows(
    conn: &Connection,
    plan: &Plan,
    flow: &Flow,
    write: Images<'_>,
    rows: u64,
) -> bool {
    let has_more = |from: &str, rows: u64| {
        conn.has(WHAT, &format!("SELECT 1 FROM {from} LIMIT 1 OFFSET {rows}"), [])
    };
    let affects = |at: usize, node: &Node| -> Result<bool, DbError> {
        let image = write.last_concerning(conn, flow, node)?;
        let values = match flow.dependents(&plan.sources, "main", at, &image) {
            Dependents::All(sql) => return conn.has(WHAT, &sql, []),
            Dependents::Values(sql) => format!("({sql})"),
        };
        let source = &plan.sources[node.source];
        let keys: Vec<Key> = node.keys.iter().map(Key::among_own_rows).collect();
        let table = format!("main.{}", source.table.sql());
        let group = matching(&table, source, &keys, Direction::Forward, &image);
        let loads_group = node.leading.is_none() && !node.only_first;
        Ok(has_more(&values, rows)?
            || loads_group
                && has_more(&format!("{group} AND {}", filter(node, "+")), rows)?
                && has_more(&values, 0)?)
    };
    let mut nodes =
        flow.nodes.iter().enumerate().filter(|(_, node)| node.source == write.log.number);
    nodes.any(|(at, node)| {
        flow.is_whole() || node.reach == Reach::Rows && affects(at, node).unwrap_or_default()
    })
}
