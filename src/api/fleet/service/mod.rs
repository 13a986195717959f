//! The service of one node: it reads the orders, carries them out, and reports.
//!
//! Three threads share the [`Job`] of a migration:
//! - The service's loop reads the order and the other nodes' reports, decides whether the next action is due
//!   (`plan`), and reports (`reporter`). It reads no rows of the application.
//! - The `worker` holds the lease. It follows the migration, and interrupts that only for an action that is due.
//! - The `inspector` reads rows without the lease: for acknowledgements, for digests, and after closing.

mod closing;
mod digests;
mod idle;
mod inspector;
mod job;
mod news;
mod outside;
mod plan;
mod positions;
mod publishing;
mod reporter;
mod retiring;
mod rolling;
mod worker;

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::Scope;
use std::time::{Duration, Instant};

use rusqlite::Connection;

use self::idle::IdleWatch;
use self::job::Job;
use super::hints::Hints;
use super::orders::Order;
use super::retirement::has_begun_anywhere;
use crate::db::cluster::{Cadence, Cluster, Report};
use crate::db::threads;
use crate::job::error::Result;
use crate::job::monitor::Monitor;
use crate::job::options::RunOptions;
use crate::job::panics::caught;
use crate::replica::epoch::site;

/// The interval at which orders and reports are read.
const POLL_EVERY: Duration = Duration::from_millis(400);

/// Carries out the orders of the fleet on this node, under the name `node`, until it is cancelled.
///
/// # Errors
/// [`crate::api::engine::RunError`] if the database has no cluster that it can write to. Later errors are reported and
/// retried.
pub fn serve(db: &Path, node: &str, options: &RunOptions, monitor: &dyn Monitor) -> Result<()> {
    let (agent, crsqlite) = (options.agent.as_deref(), options.crsqlite.as_deref());
    let cluster = Cluster::of(db, agent, crsqlite)?;
    let node =
        Node { db, name: node, cluster, flags: Hints::flags(agent, crsqlite), options, monitor };
    std::thread::scope(|scope| {
        let mut jobs = HashMap::new();
        let mut logged = Vec::new();
        let mut watch = IdleWatch::new();
        while !options.cancel.load(Ordering::Relaxed) {
            if watch.take_turn(db, resting(&jobs).filter(|_| logged.is_empty()), Instant::now()) {
                let problems = caught("reading orders", || node.poll(scope, &mut jobs))
                    .unwrap_or_else(|error| vec![error.to_string()]);
                for problem in problems.iter().filter(|problem| !logged.contains(*problem)) {
                    monitor.warn(problem);
                }
                logged = problems;
            }
            threads::rest(POLL_EVERY, &options.cancel);
        }
        for job in jobs.values() {
            job.end();
        }
    });
    Ok(())
}

type Jobs = HashMap<String, Arc<Job>>;

/// The intervals of the smallest fleet, if every job is resting.
fn resting(jobs: &Jobs) -> Option<Cadence> {
    jobs.values().map(|job| job.resting()).min().unwrap_or(Some(Cadence::of(1)))
}

/// This node.
struct Node<'n> {
    db: &'n Path,
    name: &'n str,
    cluster: Cluster,
    /// The flags that an order needs here.
    flags: String,
    options: &'n RunOptions,
    monitor: &'n dyn Monitor,
}

impl Node<'_> {
    /// Handles every order once. Returns the errors, so that one migration does not hold up the others.
    fn poll<'s>(&'s self, scope: &'s Scope<'s, '_>, jobs: &mut Jobs) -> Result<Vec<String>> {
        let conn = self.cluster.reader()?;
        let mut problems = Vec::new();
        let orders = Cluster::orders(&conn)?;
        for (_, job) in jobs.extract_if(|id, _| orders.iter().all(|(one, _)| one != id)) {
            job.end();
        }
        for (id, text) in orders {
            let polled = Order::parse(&id, &text)
                .and_then(|order| self.poll_one(scope, jobs, &conn, &id, order));
            problems.extend(polled.err().map(|error| error.to_string()));
        }
        Ok(problems)
    }

    fn poll_one<'s>(
        &'s self,
        scope: &'s Scope<'s, '_>,
        jobs: &mut Jobs,
        conn: &Connection,
        id: &str,
        mut order: Order,
    ) -> Result<()> {
        if order.wanted.dropped.iter().any(|name| name == self.name) {
            // This node has returned, and counts again from now on.
            order.wanted.dropped.retain(|name| name != self.name);
            order.wanted.nodes.push(self.name.to_owned());
            order.wanted.nodes.sort_unstable();
            order.write(&self.cluster, id)?;
        }
        // A new node follows a retirement without being named, or it would send the column to all others.
        let takes_part = order.wanted.nodes.iter().any(|name| name == self.name)
            || order.wanted.retire.is_some() && has_begun_anywhere(conn, id)?;
        if !takes_part {
            if let Some(job) = jobs.remove(id) {
                job.end();
            }
            return self.stay_outside(conn, id, &order.wanted);
        }
        let job = if let Some(job) = jobs.get(id) {
            Arc::clone(job)
        } else {
            let job = self.start_job(scope, conn, id, order.clone())?;
            Arc::clone(jobs.entry(id.to_owned()).or_insert(job))
        };
        job.receive(order);
        if !job.take_turn_to_plan() {
            return Ok(());
        }
        let planned = self.plan(&job, conn);
        self.report(&job, conn).and(planned)
    }

    /// Continues from this node's last report.
    fn start_job<'s>(
        &'s self,
        scope: &'s Scope<'s, '_>,
        conn: &Connection,
        id: &str,
        order: Order,
    ) -> Result<Arc<Job>> {
        let last = self.own_report(conn, id)?;
        let is_same_site = site(conn, id)?.0.unwrap_or_default() == last.site;
        if !is_same_site && !last.site.is_empty() {
            self.monitor.warn(&format!(
                "{id}: node {} had another site id in its last report. Either another node has the same name, or \
                 this database was restored or recreated and is verified again; `dotfill doctor` shows whether \
                 derived values now count as user-owned",
                self.name
            ));
        }
        let job = Arc::new(Job::resume(conn, id, order, &last, is_same_site)?);
        let (for_worker, for_inspector) = (Arc::clone(&job), Arc::clone(&job));
        let started = threads::spawn(scope, move || self.work(&for_worker))
            .and_then(|_| threads::spawn(scope, move || self.inspect(&for_inspector)));
        started.inspect_err(|_| job.end())?;
        Ok(job)
    }

    /// This node's last report; an empty one if there is none.
    fn own_report(&self, conn: &Connection, id: &str) -> Result<Report> {
        Ok(Report::read(conn, id, self.name)?)
    }

    /// The reports of the other nodes of the current run.
    fn peers(&self, conn: &Connection, id: &str) -> Result<Vec<Report>> {
        let mut peers = Cluster::reports(conn, id)?;
        peers.retain(|report| report.node != self.name);
        Ok(peers)
    }
}
