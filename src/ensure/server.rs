//! One change on one server: looks at it, takes the build lock, runs statements and records verdicts.

use std::time::{Duration, Instant};

use super::cockroach::heartbeat::Heartbeat;
use super::cockroach::jobs::Job;
use super::cockroach::lease::Lease;
use super::postgres::Blocker;
use super::seen::{Found, Seen};
use super::session::{as_json, parsed};
use super::step::{Inspection, Lock, Step, Work};
use super::table::{Dialect, Place, Table, describe_missing};
use super::verdict::{Example, Verdict};
use super::wanted::{Learnt, Wanted};
use super::{Fault, Link, Nature, Session, cockroach, postgres};
use crate::job::monitor::IndexProgress;

/// Time until the next look at a build's progress if no session could be opened for it.
const RECONNECT_AFTER: Duration = Duration::from_secs(5);

/// Asked while the server works whether to continue: `false` cancels the work, and an error leaves it
/// running on the server.
pub(super) type ShouldContinue<'a> =
    &'a mut dyn FnMut(Option<&IndexProgress>) -> Result<bool, Fault>;

pub(super) struct Server<'a> {
    link: &'a Link,
    wanted: Wanted<'a>,
    pub dialect: Dialect,
    session: Option<Session>,
    /// Whether we hold the build lock.
    pub has_lock: bool,
    /// The build lock on `CockroachDB`, and its heartbeat while we hold it.
    lease: Option<Lease>,
    heartbeat: Option<Heartbeat>,
    table: Option<Table>,
    /// Known once the table could be read.
    learnt: Option<Learnt<'a>>,
    /// The OID of the table that is built on next: the table itself, or a partition.
    next: String,
}

impl<'a> Server<'a> {
    /// Connects to nothing yet.
    pub fn new(link: &'a Link, wanted: Wanted<'a>, dialect: Dialect) -> Self {
        let (session, lease, heartbeat, table, learnt) = (None, None, None, None, None);
        let (has_lock, next) = (false, String::new());
        Self { link, wanted, dialect, session, has_lock, lease, heartbeat, table, learnt, next }
    }

    fn place(&self) -> Result<Place<'_>, Fault> {
        let known = self.session.as_ref().zip(self.table.as_ref());
        let (session, table) =
            known.ok_or_else(|| Fault::lost("ask the server", "not connected"))?;
        Ok(Place { session, table, dialect: self.dialect })
    }

    fn learnt(&self) -> Result<&Learnt<'a>, Fault> {
        self.learnt.as_ref().ok_or_else(|| Fault::lost("read the catalog", "the table is locked"))
    }

    fn inspect(&self, work: Work) -> Result<Inspection, Fault> {
        self.learnt()?.inspect(self.place()?, work)
    }

    /// Looks at the object, its builder and its verdict; connects if needed. With `afresh`, the definition
    /// is learnt from the server again.
    pub fn look(&mut self, afresh: bool) -> Result<Seen, Fault> {
        let (wanted, dialect) = (self.wanted, self.dialect);
        let session = self.session.take().map_or_else(|| dialect.connect(self.link), Ok)?;
        let session = &*self.session.insert(session);
        let missing = |table: &str| {
            let problem = Some(describe_missing(session, table)?);
            Ok(Seen { no_table: true, problem, ..Seen::default() })
        };
        let index = if let Wanted::Index(index) = wanted { index.name.as_str() } else { "" };
        let Some(table) = dialect.find(session, wanted.table(), index)? else {
            return missing(wanted.table());
        };
        let referenced = match wanted.referenced_table() {
            Some(name) => match dialect.find(session, name, "")? {
                None => return missing(name),
                found => found,
            },
            None => None,
        };
        if afresh || self.table.as_ref().is_none_or(|known| known.oid != table.oid) {
            (self.learnt, self.next) = (None, table.oid.clone());
        }
        self.table = Some(table);
        let (mut seen, job) = self.look_at_builder()?;
        let place = self.place()?;
        if place.table.has_verdicts {
            seen.verdict = Verdict::read(place, &wanted.key(place.table))?;
        }
        if self.learnt.is_none() {
            self.learnt = match wanted.learn(place, referenced) {
                // Another session holds an exclusive lock on the table, and is waited for.
                Err(fault) if fault.is_busy() && seen.in_way.is_some() => return Ok(seen),
                learnt => Some(learnt?),
            };
        }
        let Inspection { found, next } = self.inspect(Work::Build)?;
        self.next = next.map_or(self.place()?.table.oid.clone(), |step| step.table);
        seen.found = found;
        match (job, &mut seen.found) {
            (Some(job), found) if job.is_stuck() && !found.as_ref().is_some_and(|f| f.whole) => {
                let problem =
                    format!("job {} failed, and the server could not roll it back", job.id);
                return Err(Fault::refused(problem));
            }
            // A constraint is in the catalog from the start of its job, which may still fail.
            (Some(job), Some(found)) if found.is_enforced => found.whole &= job.is_stuck(),
            _ => {}
        }
        Ok(seen)
    }

    /// Sees who else builds or holds the build lock, and on `CockroachDB` the job.
    fn look_at_builder(&mut self) -> Result<(Seen, Option<Job>), Fault> {
        let (Some(session), Some(table)) = (&self.session, &self.table) else {
            return Err(Fault::lost("ask the server", "not connected"));
        };
        let name = self.wanted.name();
        if self.dialect == Dialect::Postgres {
            let blocker = Blocker::find(session, table, &self.next, name)?;
            let (in_way, progress) = blocker.map(|one| (one.who, one.progress)).unzip();
            return Ok((Seen { in_way, progress: progress.flatten(), ..Seen::default() }, None));
        }
        let key = self.wanted.key(table);
        let lease = self.lease.get_or_insert_with(|| Lease::ours(&table.schema, &key));
        let (holder, job) = (lease.holder(session)?, Job::find(session, table, name)?);
        self.set_lock(holder == Some(None))?;
        let holder = holder.flatten().map(|who| format!("{who} has the build lock"));
        let in_way = holder.or_else(|| job.as_ref().map(|job| format!("job {} builds it", job.id)));
        let progress = job.as_ref().map(|job| job.progress(name));
        Ok((Seen { in_way, progress, ..Seen::default() }, job))
    }

    /// Takes the build lock if it is free; never waits for it.
    pub fn lock(&mut self) -> Result<bool, Fault> {
        let Place { session, table, .. } = self.place()?;
        if let Some(problem) = &table.forbidden {
            let noun = self.wanted.noun();
            return Err(Fault::refused(format!("build the {noun}: {problem} (42501)")));
        }
        let is_taken = match &self.lease {
            Some(lease) => lease.take(session)?,
            None => postgres::lock(session, table)?,
        };
        self.set_lock(is_taken)?;
        Ok(is_taken)
    }

    fn set_lock(&mut self, has_lock: bool) -> Result<(), Fault> {
        self.has_lock = has_lock;
        match &self.lease {
            Some(_) if has_lock && self.heartbeat.is_some() => {}
            Some(lease) if has_lock => self.heartbeat = Some(Heartbeat::start(self.link, lease)?),
            _ => self.heartbeat = None,
        }
        Ok(())
    }

    /// Runs the next statement of a build. The caller looks again afterwards.
    pub fn build(&self, should_continue: ShouldContinue<'_>) -> Result<(), Fault> {
        match self.inspect(Work::Build)? {
            Inspection { next: Some(step), .. } => self.run(&step, should_continue),
            // `PostgreSQL` validates the index of a partitioned table only when a part is attached, not when
            // the last partition without one is dropped.
            Inspection { found: Some(Found { whole: false, drop, .. }), .. } => {
                Err(Fault::refused(format!(
                    "it is INVALID although every partition has a part of it; remove it, then repeat \
                     the command: {drop}"
                )))
            }
            _ => Ok(()),
        }
    }

    /// Removes what a build has left. Returns what remains of a constraint.
    pub fn remove(
        &self,
        work: Work,
        should_continue: ShouldContinue<'_>,
    ) -> Result<Option<Found>, Fault> {
        loop {
            match self.inspect(work)? {
                Inspection { next: Some(step), .. } => self.run(&step, should_continue)?,
                Inspection { found, .. } => return Ok(found),
            }
        }
    }

    /// Runs a statement with the limits that its lock needs, and says what a failure means.
    fn run(&self, step: &Step, should_continue: ShouldContinue<'_>) -> Result<(), Fault> {
        let session = self.place()?.session;
        if let Lock::WhenIdle { tables, blocks_readers } = &step.lock {
            postgres::await_idle(session, tables, *blocks_readers, &mut || should_continue(None))?;
        }
        let is_brief = !matches!(step.lock, Lock::Concurrent);
        set_limits(session, if is_brief { ["1s", "10s"] } else { ["0", "0"] })?;
        let Err(fault) = self.run_while(step, should_continue) else { return Ok(()) };
        Err(match (&step.lock, self.wanted) {
            _ if fault.nature == Nature::Building => fault,
            (_, Wanted::Index(_)) if self.lease.is_some() => cockroach::judge(fault, "42P07"),
            _ if self.lease.is_some() => cockroach::judge(fault, "42710"),
            _ if is_brief && (fault.is_busy() || fault.is("40P01")) => Fault::queued(),
            (Lock::WhenIdle { .. }, _) if fault.nature == Nature::Definition => {
                Fault { nature: Nature::Refused, ..fault }
            }
            _ => fault,
        })
    }

    /// Runs a statement while a second session watches its progress. A concurrent statement that queues for
    /// the table's lock is cancelled, because other builds would wait for its snapshot.
    fn run_while(&self, step: &Step, should_continue: ShouldContinue<'_>) -> Result<(), Fault> {
        let Place { session, table, dialect } = self.place()?;
        let name = self.wanted.name();
        // Listing jobs is expensive.
        let every = Duration::from_millis(if dialect == Dialect::Postgres { 250 } else { 1000 });
        let (mut watcher, mut next) = (None, Instant::now());
        let (mut is_queued, mut is_cancelled) = (false, false);
        let mut observe = || {
            let session = watcher.take().map_or_else(|| dialect.connect(self.link), Ok)?;
            let seen = if dialect == Dialect::Postgres {
                let ours = Blocker::find(&session, table, &step.table, name)?;
                ours.map_or((None, false), |ours| (ours.progress, ours.queued))
            } else {
                (Job::find(&session, table, name)?.map(|job| job.progress(name)), false)
            };
            watcher = Some(session);
            Ok::<_, Fault>(seen)
        };
        let done = session.work(&step.sql, &mut || {
            let mut progress = None;
            if Instant::now() >= next {
                // The build continues unwatched if no session can be opened.
                let seen = observe();
                next = Instant::now() + if seen.is_ok() { every } else { RECONNECT_AFTER };
                (progress, is_queued) = seen.unwrap_or_default();
                is_queued &= matches!(step.lock, Lock::Concurrent);
            }
            is_cancelled = !should_continue(progress.as_ref())?;
            Ok(!is_cancelled && !is_queued)
        });
        match done {
            Err(fault) if fault.nature == Nature::Building => Err(fault),
            Err(_) if is_queued => Err(Fault::queued()),
            Err(fault) if is_cancelled && dialect == Dialect::Cockroach => {
                self.cancel_job(table).and(Err(fault))
            }
            done => done.map(drop),
        }
    }

    /// Cancelling a statement on `CockroachDB` does not end the job that it has started.
    fn cancel_job(&self, table: &Table) -> Result<(), Fault> {
        let cancelled = self.dialect.connect(self.link).and_then(|session| {
            let job = Job::find(&session, table, self.wanted.name())?;
            job.map_or(Ok(()), |job| job.cancel(&session))
        });
        let continues = |fault| format!("its job continues, as it could not be cancelled: {fault}");
        cancelled.map_err(|fault| Fault::new(Nature::Building, continues(fault)))
    }

    /// Records a verdict for the other callers, or removes the recorded one.
    pub fn record(&self, verdict: Option<&Verdict>) -> Result<(), Fault> {
        let place = self.place()?;
        self.dialect.configure(place.session)?;
        let key = self.wanted.key(place.table);
        verdict.map_or_else(|| Verdict::remove(place, &key), |verdict| verdict.write(place, &key))
    }

    /// Reads the table once for rows that made a build fail. Returns each example with its description.
    pub fn examples(
        &self,
        limit: u32,
        should_continue: &mut dyn FnMut() -> Result<bool, Fault>,
    ) -> Result<Vec<(Example, String)>, Fault> {
        let (place, learnt) = (self.place()?, self.learnt()?);
        let query = as_json(&learnt.examples_query(place, limit)?);
        set_limits(place.session, ["0", "0"])?;
        let examples: Vec<Example> = parsed(&place.session.work(&query, should_continue)?)?;
        Ok(examples.into_iter().map(|one| (one.clone(), learnt.describe(&one))).collect())
    }

    /// Closes the connection and releases the build lock.
    pub fn rest(&mut self) {
        (self.session, self.heartbeat, self.has_lock) = (None, None, false);
    }
}

/// Sets `lock_timeout` and `statement_timeout`.
fn set_limits(session: &Session, limits: [&str; 2]) -> Result<(), Fault> {
    let sql = "/* set the time limits */ SELECT set_config('lock_timeout', $1, false),
                 set_config('statement_timeout', $2, false)";
    session.run(sql, &limits).map(drop)
}
