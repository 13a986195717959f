//! The service of one node: it hears what is wanted, does it, and reports.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::Scope;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rusqlite::Connection;

use super::orders::{REMOVED, order, refusing};
use super::{End, Wanted};
use crate::cluster::{Cluster, Report};
use crate::db::{Datum, DbError};
use crate::epoch::{Ack, AckOptions, AdvanceOptions, site};
use crate::error::{Result, RunError, Stop};
use crate::migration::Migration;
use crate::monitor::Monitor;
use crate::pipeline::options::RunOptions;
use crate::pipeline::report::Outcome;
use crate::state::{FleetRow, Mode, Phase};
use crate::watch::status::{MigrationStatus, StatusReader};
use crate::{engine, threads};

/// How often it is looked at what is wanted.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// How often a node reports that goes on, and one that has nothing to do. A change is reported at
/// once.
const PROGRESS_EVERY: Duration = Duration::from_secs(30);
const IDLE_EVERY: Duration = Duration::from_mins(5);
/// How soon what has failed is tried again.
const AGAIN_AFTER: Duration = Duration::from_secs(30);
/// How soon a gate is tried again that did not hold, and how many times as long as trying it has
/// taken.
const GATE_AFTER: Duration = Duration::from_secs(1);
const GATE_SHARE: u32 = 10;

/// Carries out on this node what operators want of its fleet, under the name `node`, until it is
/// cancelled.
///
/// # Errors
/// [`RunError`] if the database has no cluster that it can write to. What fails later is reported,
/// and tried again.
pub fn serve(db: &Path, node: &str, options: &RunOptions, monitor: &dyn Monitor) -> Result<()> {
    let cluster = Cluster::of(db, options.agent.as_deref(), options.crsqlite.as_deref())?;
    let node = Node { db, name: node, cluster, options, monitor };
    std::thread::scope(|scope| {
        let mut jobs = HashMap::new();
        let mut told = String::new();
        while !options.cancel.load(Ordering::Relaxed) {
            let heard = node.hear(scope, &mut jobs);
            let problem = heard.err().map(|error| error.to_string()).unwrap_or_default();
            if problem != told && !problem.is_empty() {
                monitor.warn(&problem);
            }
            told = problem;
            threads::rest(LOOK_EVERY, &options.cancel);
        }
        for job in jobs.values() {
            job.end();
        }
    });
    Ok(())
}

struct Node<'n> {
    db: &'n Path,
    name: &'n str,
    cluster: Cluster,
    options: &'n RunOptions,
    monitor: &'n dyn Monitor,
}

/// One migration on this node: a thread works on it, the service tells it what is wanted.
#[derive(Debug, Default)]
struct Job {
    id: String,
    state: Mutex<State>,
    /// Ends what is being done, so that it is looked again at what is wanted.
    wake: Arc<AtomicBool>,
    is_over: AtomicBool,
    acknowledges: AtomicBool,
}

#[derive(Debug, Default)]
struct State {
    wanted: Wanted,
    /// Whether that is new to whoever works on it.
    is_new: bool,
    /// What it waits for or has failed with.
    says: String,
    /// When a gate may be tried again.
    rests: Option<Instant>,
    /// What was reported last, and when.
    told: Option<(Report, Instant)>,
}

impl Job {
    fn end(&self) {
        self.is_over.store(true, Ordering::Relaxed);
        self.wake.store(true, Ordering::Relaxed);
    }

    /// What belongs to trying a gate has lasted since `began`.
    fn rest_after(&self, began: Instant) {
        let until = Instant::now() + GATE_AFTER.max(began.elapsed() * GATE_SHARE);
        let mut state = self.state.lock();
        state.rests = state.rests.max(Some(until));
    }

    fn say(&self, what: String) {
        self.state.lock().says = what;
    }
}

impl Node<'_> {
    /// Looks at everything that is wanted here, and reports how far it is.
    fn hear<'s>(
        &'s self,
        scope: &'s Scope<'s, '_>,
        jobs: &mut HashMap<String, Arc<Job>>,
    ) -> Result<()> {
        let conn = self.cluster.reader()?;
        for (id, text) in Cluster::orders(&conn)? {
            let wanted = Wanted::parse(&id, &text)?;
            if wanted.dropped.iter().any(|name| name == self.name) {
                // It has returned: from now on it counts again.
                order(&self.cluster, &id, |wanted| {
                    wanted.dropped.retain(|name| name != self.name);
                    wanted.nodes.push(self.name.to_owned());
                    Ok(())
                })?;
            }
            if !wanted.nodes.iter().any(|name| name == self.name) {
                if let Some(job) = jobs.remove(&id) {
                    job.end();
                }
                continue;
            }
            let job = if let Some(job) = jobs.get(&id) {
                Arc::clone(job)
            } else {
                self.recognise(&conn, &id)?;
                let state = State { wanted: wanted.clone(), is_new: true, ..State::default() };
                let job = Job { id: id.clone(), state: Mutex::new(state), ..Job::default() };
                let job = Arc::new(job);
                let working = Arc::clone(&job);
                threads::spawn(scope, move || self.work(&working))?;
                Arc::clone(jobs.entry(id.clone()).or_insert(job))
            };
            self.tell(&job, &wanted)?;
            let status = self.status(&job)?;
            if let Some(status) = &status {
                self.acknowledge(scope, &job, status, &conn)?;
            }
            self.report(&job, status.as_ref(), &conn)?;
        }
        Ok(())
    }

    /// Notices a database that is not the one of the last report: every row is verified now, as
    /// whenever a service begins, and what is missing is derived.
    fn recognise(&self, conn: &Connection, id: &str) -> Result<()> {
        let reports = Cluster::reports(conn, id)?;
        let before = reports.into_iter().find(|report| report.node == self.name);
        let now = site(conn, id)?.0.unwrap_or_default();
        if before.is_some_and(|before| !before.site.is_empty() && before.site != now) {
            self.monitor.warn(&format!(
                "{id}: node {} had another site id when it reported last: its database was restored or made \
                 anew, and is verified again; `dotfill doctor` says if derived values count as users' now. \
                 Or another node has the same name",
                self.name
            ));
        }
        Ok(())
    }

    fn status(&self, job: &Job) -> Result<Option<MigrationStatus>, DbError> {
        StatusReader::open(self.db)?.one(&job.id)
    }

    /// Has whoever works on it know what is wanted. Limits are kept to at once; for the rest it
    /// looks again.
    fn tell(&self, job: &Job, wanted: &Wanted) -> Result<()> {
        let known = job.state.lock().wanted.clone();
        if known == *wanted {
            return Ok(());
        }
        if known.limits != wanted.limits && self.status(job)?.is_some() {
            engine::ask(self.db, &job.id, |settings, _| settings.asked = wanted.limits.clone())?;
        }
        let limits_only = known
            == Wanted { limits: known.limits.clone(), by: known.by.clone(), ..wanted.clone() };
        let mut state = job.state.lock();
        (state.wanted, state.is_new) = (wanted.clone(), !limits_only);
        if !limits_only {
            job.wake.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    fn work(&self, job: &Job) {
        while !job.is_over.load(Ordering::Relaxed) {
            job.wake.store(false, Ordering::Relaxed);
            let (wanted, is_new) = {
                let mut state = job.state.lock();
                (state.wanted.clone(), std::mem::take(&mut state.is_new))
            };
            match self.carry_out(job, &wanted, is_new) {
                Ok(()) if wanted.end.is_some() => job.say(String::new()),
                Ok(()) | Err(RunError::Stopped(Stop::Interrupted)) => {}
                Err(error) => {
                    self.monitor.warn(&error.to_string());
                    job.say(error.to_string());
                }
            }
            threads::rest(AGAIN_AFTER, &job.wake);
        }
    }

    /// Does what is wanted, and goes on following until it is woken.
    fn carry_out(&self, job: &Job, wanted: &Wanted, is_new: bool) -> Result<()> {
        let migration = wanted.migration(&job.id)?;
        let status = self.status(job)?;
        let phase = status.as_ref().map(|status| status.phase);
        let options = RunOptions {
            cancel: Arc::clone(&job.wake),
            asked: Some(wanted.limits.clone()),
            follow: wanted.end.is_none(),
            close: wanted.end == Some(End::Close),
            retry: is_new,
            ..self.options.clone()
        };
        match (wanted.end, phase) {
            (Some(End::Remove), None) | (Some(End::Close) | None, Some(Phase::Closed)) => {
                return Ok(());
            }
            (Some(End::Remove), Some(phase)) => {
                if !matches!(phase, Phase::Closed | Phase::RolledBack) {
                    engine::rollback(self.db, &migration, &options, self.monitor)?;
                }
                return engine::forget_with(self.db, &job.id, &options).map(drop);
            }
            (Some(End::Close) | None, _) => {}
        }
        let waits = match &status {
            Some(status) if status.phase == Phase::Following && wanted.end.is_none() => {
                self.step(job, wanted, status, &migration, &options)?
            }
            _ => None,
        };
        job.say(waits.unwrap_or_default());
        let report = engine::run(self.db, &migration, &options, self.monitor)?;
        if report.outcome != Outcome::Complete
            && !job.wake.load(Ordering::Relaxed)
            && let Some(reason) = report.reason
        {
            job.say(reason);
        }
        Ok(())
    }

    /// Takes the next step to the mode that is wanted, if its gate holds. Returns what it waits
    /// for.
    fn step(
        &self,
        job: &Job,
        wanted: &Wanted,
        status: &MigrationStatus,
        migration: &Migration,
        options: &RunOptions,
    ) -> Result<Option<String>> {
        let (Some(now), Some(to)) = (status.mode, wanted.mode) else { return Ok(None) };
        if now == to || share_reached(wanted, status).is_some() {
            return Ok(None);
        }
        let began = Instant::now();
        let (to, conditions) = if now.is_after(to) {
            let report = engine::roll_back_to(self.db, migration, to, options, self.monitor)?;
            (to, report.conditions)
        } else {
            let to = now.next().unwrap_or(to);
            let asked = AdvanceOptions {
                to,
                fleet: Some(PathBuf::from(self.cluster.place())),
                alone: false,
                percent: wanted.share().filter(|_| to == Mode::ReadNewWriteNew),
                export: wanted.export.clone().filter(|_| to == Mode::CompactOld),
                no_export: to == Mode::CompactOld && wanted.export.is_none(),
            };
            let report = engine::advance(self.db, migration, &asked, options, self.monitor)?;
            (to, report.conditions)
        };
        job.rest_after(began);
        let failed = conditions.into_iter().find(|one| !one.holds);
        Ok(failed.map(|one| format!("{to} waits: {}", one.evidence)))
    }

    /// Acknowledges where a set stands, for the gates of the others; wakes whoever works on it once
    /// the next gate may hold.
    fn acknowledge<'s>(
        &'s self,
        scope: &'s Scope<'s, '_>,
        job: &Arc<Job>,
        status: &MigrationStatus,
        conn: &Connection,
    ) -> Result<()> {
        let (Some(mode), Phase::Following) = (status.mode, status.phase) else { return Ok(()) };
        let (wanted, rests) = {
            let state = job.state.lock();
            (state.wanted.clone(), state.rests.is_some_and(|until| Instant::now() < until))
        };
        let reports = Cluster::reports(conn, &job.id)?;
        let of = |name: &str| reports.iter().find(|report| report.node == name);
        let ack = of(self.name).and_then(|own| serde_json::from_str::<Ack>(&own.ack).ok());
        let is_known = ack.is_some_and(|ack| {
            let says = (ack.mode, &ack.oldest_client, ack.readiness);
            says == (mode, &wanted.oldest_client, wanted.readiness) && ack.verified
        });
        // A copy of another node's database has its name.
        let fleet = FleetRow::read(conn, &job.id)?;
        let is_known = is_known && fleet.is_some_and(|fleet| fleet.replica == self.name);
        // A share is not a mode: until all have reached it, their gates need what is true now.
        let in_share = share_reached(&wanted, status).is_some();
        let is_done = |name: &String| of(name).is_some_and(|report| wanted.is_done(report));
        let is_there = wanted.mode.is_none_or(|to| to == mode)
            || (in_share && wanted.nodes.iter().all(is_done));
        if (is_there && is_known) || rests || job.acknowledges.swap(true, Ordering::Relaxed) {
            return Ok(());
        }
        let follows = |name: &String| {
            let theirs = of(name).and_then(|report| Mode::named(&report.mode));
            theirs.is_some_and(|theirs| theirs == mode || theirs.is_after(mode))
        };
        let is_back = wanted.mode.is_some_and(|to| mode.is_after(to));
        let may_go = !is_there && !in_share && (is_back || wanted.nodes.iter().all(follows));
        let job = Arc::clone(job);
        threads::spawn(scope, move || {
            let began = Instant::now();
            match self.acknowledge_now(&job, &wanted) {
                Ok(()) if may_go => job.wake.store(true, Ordering::Relaxed),
                Ok(()) => {}
                Err(error) => job.say(error.to_string()),
            }
            job.rest_after(began);
            job.acknowledges.store(false, Ordering::Relaxed);
        })?;
        Ok(())
    }

    fn acknowledge_now(&self, job: &Job, wanted: &Wanted) -> Result<()> {
        let asked = AckOptions {
            fleet: PathBuf::from(self.cluster.place()),
            replica: Some(self.name.to_owned()),
            oldest_client: wanted.oldest_client.clone(),
            readiness: wanted.readiness,
        };
        let migration = wanted.migration(&job.id)?;
        engine::acknowledge(self.db, &migration, &asked, &self.options.cancel).map(drop)
    }

    /// Reports how far a migration is here, if the others do not know that.
    fn report(&self, job: &Job, status: Option<&MigrationStatus>, conn: &Connection) -> Result<()> {
        let (says, end, share, told) = {
            let state = job.state.lock();
            let share = status.and_then(|status| share_reached(&state.wanted, status));
            (state.says.clone(), state.wanted.end, share.map(refusing), state.told.clone())
        };
        let pause = status.and_then(|status| status.pause_reason.as_ref());
        let pause = pause.map(|reason| format!("paused: {reason}"));
        let digest = status.and_then(|status| status.verified.as_ref()?["digest"].as_str());
        #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "0 to 100")]
        let now = Report {
            site: site(conn, &job.id)?.0.unwrap_or_default(),
            phase: match status {
                Some(status) => status.phase.to_string(),
                None if end == Some(End::Remove) => REMOVED.to_owned(),
                None => String::new(),
            },
            percent: status.map_or(0, |status| status.percent as u8),
            digest: digest.unwrap_or_default().to_owned(),
            says: if says.is_empty() { pause.or(share).unwrap_or_default() } else { says },
            ..Report::default()
        };
        let is_busy = status.is_some_and(|status| !status.is_verified());
        let every = if is_busy { PROGRESS_EVERY } else { IDLE_EVERY };
        if let Some((then, at)) = told
            && at.elapsed() < every
            && then == (Report { percent: then.percent, ..now.clone() })
        {
            return Ok(());
        }
        let filling = status.filter(|status| status.phase == Phase::Filling && now.says.is_empty());
        let says = filling.map_or_else(|| now.says.clone(), progress);
        let text = |text: &str| Datum::Text(text.into());
        let cells = [
            ("node_site", text(&now.site)),
            ("phase", text(&now.phase)),
            ("percent", Datum::Integer(now.percent.into())),
            ("digest", text(&now.digest)),
            ("says", text(&says)),
            ("updated_at", Datum::Integer(jiff::Timestamp::now().as_second())),
        ];
        self.cluster.report(&job.id, self.name, &cells)?;
        job.state.lock().told = Some((now, Instant::now()));
        Ok(())
    }
}

/// How many rows are filled, and how fast.
fn progress(status: &MigrationStatus) -> String {
    let rate = status.rows_per_second.map(|rate| format!(", {rate:.0} rows/s"));
    format!("{} of {} rows{}", status.rows_passed, status.rows_total, rate.unwrap_or_default())
}

/// The share of the objects that is wanted, if this node refuses old writes of them.
fn share_reached(wanted: &Wanted, status: &MigrationStatus) -> Option<u8> {
    let is_before = status.mode == Some(Mode::ReadNewWriteBoth);
    wanted.share().filter(|share| is_before && *share == status.cohort_percent)
}
