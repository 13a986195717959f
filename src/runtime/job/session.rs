//! A *session* is the one connection through which a job writes, with the checks around each of its transactions.
//!
//! The *lease* is a row that says which process may run a migration. Its *fencing token* changes when another process
//! takes over, and its *heartbeat* is a time that the holder keeps updating to show that it is alive. A transaction's
//! *body* is the closure that does its work.

mod enclosed;
mod own_commits;

use std::cell::Cell;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use rusqlite::Connection;
use rusqlite::hooks::Wal;

use self::enclosed::Enclosure;
pub(crate) use self::own_commits::OwnCommits;
use super::alarm::Alarm;
use super::budget::TransactionBudget;
use super::edits::Editing;
use super::firing::Firing;
use super::gap::{Gap, Margin, until_next_try};
use super::late_values::WriteGuard;
use super::lock_wait;
pub(crate) use super::lock_wait::give_up_soon;
pub use super::lock_wait::without_waiting;
use super::throttle::SystemClock;
use crate::db::application::Definition;
use crate::db::application::matching::MatchGuard;
use crate::db::cluster::AgentStart;
use crate::db::crdt::crsqlite;
use crate::db::{self, Access, DbError, Doing, PagesWritten, Sql, WalMark};
use crate::job::error::{Result, RunError};
use crate::job::monitor::Monitor;
use crate::job::progress::listen;
use crate::job::state::lease::{Fence, Lease};
use crate::job::state::{ChangeKind, ChangeRow, Sample};

thread_local! {
    static WAL_PAGES: Cell<u64> = const { Cell::new(0) };
}

/// The shortest interval at which a transaction stores the job's progress so far, from which `status` computes its
/// speed.
const SAMPLE_EVERY: Duration = Duration::from_millis(200);
/// In a long job, progress is stored less often: the interval grows to the job's running time divided by this number.
const SAMPLE_SHARE: u32 = 100;

/// While others write, the job stores at most one heartbeat in this time. A heartbeat dirties an extra page, which is a
/// noticeable part of a short transaction.
const BEAT_EVERY: Duration = Duration::from_millis(20);

/// The number of pages in the WAL after this thread's last commit.
pub(crate) fn wal_pages() -> u64 {
    WAL_PAGES.get()
}

type Body<'b> = Box<dyn FnOnce(&Connection) -> Result<()> + 'b>;

/// The connection through which a job writes. A migration's session also holds its lease.
pub struct Session<'a> {
    conn: Connection,
    lease: Option<Lease>,
    monitor: &'a dyn Monitor,
    schema_version: i64,
    /// How often [`super::restart`] has started a step again because the schema had changed.
    pub(super) restarts: u64,
    data_version: i64,
    /// The time for which the lock must stay free after the last transaction of any kind. The pace only leaves such
    /// gaps after batches, so this one also spaces out the transactions that only write dotfill's own tables.
    gap: Gap,
    /// The gap that the pace has started after the last batch. Every transaction waits for its end.
    pub(super) paced_gap: Option<Gap>,
    /// Whether this session lets other writers go first when both are waiting for the lock. The pace decides that.
    pub(super) stands_back: bool,
    /// The last time that a transaction noticed a commit by another connection.
    writer_seen: Option<Instant>,
    /// The WAL's count of commits when the last transaction began.
    commits: Option<u32>,
    pub(super) own_commits: Arc<OwnCommits>,
    firing: Firing,
    matching: Option<MatchGuard>,
    pub(super) value_guard: Option<WriteGuard>,
    /// Set if the next transaction writes only one derived column. It is the number under which dotfill's tables record
    /// that column.
    writes_only: Option<i64>,
    throttle: Option<String>,
    /// When a transaction last updated the lease's heartbeat. That also stores `throttle`, the reason for which the job
    /// is paused.
    beaten: Option<Instant>,
    /// Whether cr-sqlite records a timestamp with each write on this connection. This is checked again at each
    /// heartbeat.
    has_timestamps: bool,
    began: Instant,
    /// When the job's progress was last sampled, and whether the job was paused then.
    sampled: Option<(Instant, bool)>,
    within: Option<TransactionBudget>,
    pub(super) editing: Editing,
    cancel: Arc<AtomicBool>,
    agent_start: AgentStart,
    /// Set while all of the session's transactions run inside one enclosing transaction (module `enclosed`).
    enclosure: Option<Enclosure>,
}

/// The result of a committed transaction, with its measurements.
#[derive(Clone, Copy, Debug)]
pub struct Committed<T> {
    /// What the body returned.
    pub value: T,
    /// How long the write lock was held.
    pub hold: Duration,
    /// How long the transaction has waited for another connection's lock.
    pub waited: Duration,
    /// The number of commits by other connections since the session's last transaction. If there were some but their
    /// number is unknown, this is 1.
    pub foreign_commits: u32,
    /// The number of pages that the transaction has written.
    pub pages: u64,
    /// Whether `dotfill stop` has asked the job to stop.
    pub stop: bool,
}

/// Opens a connection that can write the tables of this database.
pub fn connect(path: &Path) -> Result<Connection, DbError> {
    equip(open(path)?, None)
}

/// Opens a write connection on which no trigger fires. Call [`equip`] to finish its setup. Opening writes nothing,
/// except to repair dotfill's state tables if a schema tool has dropped some.
pub fn open(path: &Path) -> Result<Connection, DbError> {
    adopt(db::open(path, Access::Write)?)
}

/// Sets up an existing write connection as [`open`] would.
pub fn adopt(conn: Connection) -> Result<Connection, DbError> {
    // Triggers are turned off first, because that setting makes `SQLite` compile every statement again.
    db::fire_triggers(&conn, false)?;
    crate::job::state::repair(&conn)?;
    Ok(conn)
}

/// Finishes the setup of a connection from [`open`]. Loads cr-sqlite from the path `extension`, or else registers
/// dotfill's own substitutes for its SQL functions. Also replaces automatic checkpoints with a hook that records the
/// size of the WAL.
pub fn equip(mut conn: Connection, extension: Option<&Path>) -> Result<Connection, DbError> {
    match extension {
        Some(library) => crsqlite::load_extension(&conn, library)?,
        None => crsqlite::register(&conn)?,
    }
    conn.execute_batch("PRAGMA wal_autocheckpoint = 0;").doing("configure the connection")?;
    conn.wal_hook(Some(count_pages)).doing("watch the WAL")?;
    Ok(conn)
}

#[expect(clippy::unnecessary_wraps, reason = "the hook's signature")]
fn count_pages(_: &mut Wal, pages: std::ffi::c_int) -> rusqlite::Result<()> {
    WAL_PAGES.set(u64::try_from(pages).unwrap_or(0));
    own_commits::note_written();
    Ok(())
}

impl<T> Committed<T> {
    /// Converts the value, and keeps the measurements.
    pub fn map<U>(self, value: impl FnOnce(T) -> U) -> Committed<U> {
        let Self { value: before, hold, waited, foreign_commits, pages, stop } = self;
        Committed { value: value(before), hold, waited, foreign_commits, pages, stop }
    }

    /// Adds the measurements of an earlier transaction, `first`, to those of this one.
    pub fn after<U>(mut self, first: &Committed<U>) -> Self {
        self.hold += first.hold;
        self.waited += first.waited;
        self.foreign_commits += first.foreign_commits;
        self.pages += first.pages;
        self.stop |= first.stop;
        self
    }
}

/// Returns the error for a transaction that `SQLite` has rolled back by itself. `error` is what the transaction's body
/// returned; if it already names the failing row, it is returned unchanged.
fn taken_back(error: Option<RunError>) -> RunError {
    match error {
        // An error of the file, such as a full disk, is passed on, so that the caller does not search for a failing
        // row.
        Some(RunError::Db(error)) if error.is_of_file() => error.into(),
        // An interrupt is passed on unchanged, because the code that caused it knows the reason.
        Some(RunError::Db(DbError::Sql { source, .. }))
            if source.sqlite_error_code() != Some(rusqlite::ErrorCode::OperationInterrupted) =>
        {
            RunError::TakenBack { message: db::expr::plain(&source) }
        }
        Some(other) => other,
        None => RunError::TakenBack { message: "a trigger ended it".to_owned() },
    }
}

impl<'a> Session<'a> {
    /// Creates a session for the holder of `lease`, on a connection from [`connect`]. Once `cancel` is set, it no
    /// longer waits for locks.
    pub(crate) fn new(
        conn: Connection,
        lease: Lease,
        monitor: &'a dyn Monitor,
        cancel: &Arc<AtomicBool>,
    ) -> Result<Self, DbError> {
        Ok(Self { lease: Some(lease), ..Self::without_lease(conn, monitor, cancel)? })
    }

    /// A session for work that belongs to no migration, and needs none of dotfill's tables.
    pub(crate) fn without_lease(
        conn: Connection,
        monitor: &'a dyn Monitor,
        cancel: &Arc<AtomicBool>,
    ) -> Result<Self, DbError> {
        let mut session = Self {
            firing: Firing::new(&conn)?,
            matching: None,
            value_guard: None,
            writes_only: None,
            conn,
            lease: None,
            monitor,
            schema_version: 0,
            restarts: 0,
            data_version: 0,
            gap: Gap::new(SystemClock::real()),
            paced_gap: None,
            stands_back: false,
            writer_seen: None,
            commits: None,
            own_commits: Arc::default(),
            throttle: None,
            beaten: None,
            has_timestamps: false,
            began: Instant::now(),
            sampled: None,
            within: None,
            editing: Editing::None,
            cancel: Arc::clone(cancel),
            agent_start: AgentStart::default(),
            enclosure: None,
        };
        session.schema_version = session.conn.setting("schema_version")?;
        session.data_version = session.conn.setting("data_version")?;
        Ok(session)
    }

    /// Replaces the session's connection with `conn`, and keeps the lease.
    pub(super) fn replace_connection(&mut self, conn: Connection) -> Result<(), DbError> {
        let new = Self::without_lease(conn, self.monitor, &self.cancel)?;
        *self = Self {
            lease: self.lease.take(),
            value_guard: self.value_guard.take().map(WriteGuard::for_new_connection),
            paced_gap: self.paced_gap.take(),
            editing: std::mem::take(&mut self.editing),
            agent_start: self.agent_start.clone(),
            own_commits: Arc::clone(&self.own_commits),
            ..new
        };
        Ok(())
    }

    /// Makes this session's transactions wait while the database's Corrosion agent is starting.
    pub(crate) fn yield_to(&mut self, agent_start: AgentStart) {
        self.agent_start = agent_start;
    }

    /// The fencing token of the session's lease; 0 without a lease.
    pub fn token(&self) -> i64 {
        self.lease.as_ref().map_or(0, Lease::token)
    }

    pub(crate) fn has_lease(&self) -> bool {
        self.lease.is_some()
    }

    /// Chooses which triggers fire for the job's writes. Unless triggers are `needed`, none fire. Otherwise dotfill's
    /// own triggers fire, and so do the application's unless they are `skipped`.
    pub fn set_fire_triggers(&mut self, needed: bool, skipped: bool) -> Result<(), DbError> {
        self.firing.set(&self.conn, needed, skipped)
    }

    /// Lets the triggers that track writes for other migrations fire on this connection, even while it skips all other
    /// triggers. The tracking triggers of the SQL migration with the number `file` stay off.
    pub fn fire_only_other_migrations(&mut self, file: i64) {
        self.firing.fire_only_other_migrations(file);
    }

    /// From the next transaction on, fails any write that passes a BLOB to a `LIKE` or `GLOB` in an index, because the
    /// application's `SQLite` may compute another index entry for it. `expected` adds the definitions of indexes that
    /// do not exist yet. The check lasts until the connection is replaced.
    #[doc(hidden, alias = "internal")]
    pub(crate) fn guard_matching(&mut self, expected: &[Definition]) {
        self.matching.get_or_insert_default().expect(expected);
    }

    /// The connection, for reading.
    pub fn conn(&self) -> &Connection {
        &self.conn
    }

    /// The connection, to set its hooks.
    pub fn conn_mut(&mut self) -> &mut Connection {
        &mut self.conn
    }

    /// Sets the reason of a pause, which the next transaction stores for `status`.
    pub(crate) fn set_throttle(&mut self, reason: Option<String>) {
        (self.throttle, self.beaten) = (reason, None);
    }

    /// The reason of a pause that `status` shows.
    pub(crate) fn throttle(&self) -> Option<&str> {
        self.throttle.as_deref()
    }

    /// The schema version that this session works on.
    pub fn schema_version(&self) -> i64 {
        self.schema_version
    }

    /// Accepts the present schema, after the caller has checked it. Changes by the session's own transactions are
    /// accepted automatically.
    pub fn accept_schema(&mut self) -> Result<(), DbError> {
        self.schema_version = self.conn.setting("schema_version")?;
        Ok(())
    }

    /// Takes the application's current triggers as the expected ones, so that they no longer count as changed.
    #[doc(hidden, alias = "internal")]
    pub fn accept_triggers(&mut self) -> Result<(), DbError> {
        self.firing.accept(&self.conn)
    }

    /// Whether somebody has changed the schema since this session accepted it.
    pub fn schema_changed(&self) -> Result<bool, DbError> {
        Ok(self.conn.setting::<i64>("schema_version")? != self.schema_version)
    }

    /// Like [`Self::transact`], but accepts a changed schema and tries again. `body` must therefore be correct for any
    /// schema.
    pub fn transact_again<T>(
        &mut self,
        mut body: impl FnMut(&Connection) -> Result<T>,
    ) -> Result<Committed<T>> {
        const TRIES: u32 = 20;
        for _ in 0..TRIES {
            match self.transact(&mut body) {
                Err(RunError::SchemaChanged) => self.accept_schema()?,
                other => return other,
            }
        }
        Err(RunError::SchemaChanged)
    }

    /// Runs `body` in a write transaction that also saves `change`, the stored progress of one statement or derived
    /// value. `body` may update `change`; the caller sees those updates only if the transaction commits.
    pub fn transact_change<T>(
        &mut self,
        change: &mut ChangeRow,
        body: impl FnOnce(&Connection, &mut ChangeRow) -> Result<T>,
    ) -> Result<Committed<T>> {
        let mut after = change.clone();
        self.writes_only = (change.kind == ChangeKind::Column).then_some(change.n);
        let done = self.transact(|conn| {
            let value = body(conn, &mut after)?;
            after.save(conn)?;
            Ok(value)
        })?;
        *change = after;
        Ok(done)
    }

    /// A number that changes whenever another connection commits.
    pub fn data_version(&self) -> Result<i64, DbError> {
        self.conn.setting("data_version")
    }

    /// Sets up the triggers that are to fire in the next transaction.
    pub(super) fn prepare_triggers(&mut self) -> Result<()> {
        let migration = self.lease.as_ref().map_or("", Lease::migration);
        self.firing.prepare(&self.conn, self.schema_version, migration)
    }

    /// Whether the session has noticed another connection's commit within the last second.
    pub(crate) fn has_seen_writer(&self) -> bool {
        self.writer_seen.is_some_and(|moment| moment.elapsed().as_secs() < 1)
    }

    /// Limits the next transaction to the time and the pages in `budget`. If it exceeds that budget, it fails with
    /// [`RunError::TooMuch`].
    pub fn within(&mut self, budget: TransactionBudget) {
        self.within = Some(budget);
    }

    /// Runs `body` in one write transaction that also checks the fencing token and the schema.
    pub fn transact<T>(
        &mut self,
        body: impl FnOnce(&Connection) -> Result<T>,
    ) -> Result<Committed<T>> {
        // The body is boxed so that the compiler generates the transaction's code once, and not for each of some sixty
        // callers.
        let mut value = None;
        let done =
            self.transact_within_budget(Box::new(|conn| body(conn).map(|made| value = Some(made))));
        let done = self.editing.judge(done, self.monitor);
        Ok(done?.map(|()| value.expect("what was committed has a value")))
    }

    fn transact_within_budget(&mut self, body: Body<'_>) -> Result<Committed<()>> {
        if self.enclosure.is_some() {
            return self.transact_enclosed(body);
        }
        let Some(budget) = self.within.take() else { return self.transact_all(body) };
        let alarm = Alarm::set(&mut self.conn, budget)?;
        let result = self.transact_all(body);
        if alarm.end(&mut self.conn)? && result.is_err() { Err(RunError::TooMuch) } else { result }
    }

    fn prepare_guards(&mut self) -> Result<(), DbError> {
        if let Some(matching) = &mut self.matching {
            matching.prepare(&self.conn, self.schema_version)?;
        }
        let guard = self.value_guard.as_mut();
        guard.map_or(Ok(()), |guard| guard.prepare(&mut self.conn, self.schema_version))
    }

    fn transact_all(&mut self, body: Body<'_>) -> Result<Committed<()>> {
        let only = self.writes_only.take();
        self.prepare_triggers()?;
        self.prepare_guards()?;
        let lease = self.lease.as_ref();
        let migration = lease.map_or("", Lease::migration);
        let beats = !self.has_seen_writer()
            || self.beaten.is_none_or(|moment| moment.elapsed() >= BEAT_EVERY);
        if beats {
            self.has_timestamps = crsqlite::has_timestamps(&self.conn);
        }
        let by_sqlite = PagesWritten::of(&self.conn);
        let count_written = || by_sqlite.now() + db::count_appended_frames();
        let before = count_written();
        self.agent_start.wait();
        self.paced_gap.iter().for_each(Gap::finish);
        if self.has_seen_writer() {
            self.gap.finish();
        }
        let (tx, waited) =
            lock_wait::begin(&self.conn, &self.cancel, self.monitor, self.stands_back)?;
        let began = Instant::now();
        let conn: &Connection = &tx;
        let fence = match lease {
            Some(lease) if beats => lease.check(conn, self.throttle.as_deref())?,
            Some(lease) => lease.fence(conn)?,
            None => Fence::Ours,
        };
        if fence == Fence::Replaced {
            return Err(RunError::Replaced);
        }
        if conn.setting::<i64>("schema_version")? != self.schema_version {
            return Err(RunError::SchemaChanged);
        }
        let data_version = conn.setting("data_version")?;
        let commits = WalMark::take(conn).commits();
        let pauses = self.throttle.is_some();
        let every = SAMPLE_EVERY.max(self.began.elapsed() / SAMPLE_SHARE);
        if lease.is_some()
            && self
                .sampled
                .is_none_or(|(moment, paused)| paused != pauses || moment.elapsed() >= every)
        {
            Sample::take(conn, migration, self.throttle.as_deref())?;
            self.sampled = Some((began, pauses));
        }
        self.firing.mark(conn, migration, only)?;
        if self.has_timestamps {
            crsqlite::set_timestamp(conn)?;
        }
        let _ = db::absent::has_compared();
        let result = body(conn);
        if db::absent::has_compared() {
            return Err(RunError::TakenBack { message: db::absent::NEEDS_COLLATION.to_owned() });
        }
        if conn.is_autocommit() {
            return Err(taken_back(result.err()));
        }
        result?;
        self.firing.unmark(conn)?;
        let schema_version = conn.setting("schema_version")?;
        if let Some(guard) = &mut self.value_guard {
            guard.check(conn, schema_version)?;
        }
        if schema_version != self.schema_version {
            self.firing.accept(conn)?;
        }
        self.monitor.commit(false);
        // `Transaction::commit` would compile its statement under the lock each time.
        self.own_commits.count(|| conn.run("commit a batch", "COMMIT", [])).map_err(|error| {
            if error.is_row_error() { taken_back(Some(error.into())) } else { error.into() }
        })?;
        let hold = began.elapsed();
        self.monitor.commit(true);
        let foreign = data_version != self.data_version;
        let all_commits =
            commits.zip(self.commits).map_or(0, |(now, then)| now.saturating_sub(then));
        self.commits = commits;
        self.writer_seen = foreign.then_some(began).or(self.writer_seen);
        self.gap.begin(until_next_try(hold, Margin::Tight));
        self.beaten = beats.then_some(began).or(self.beaten);
        (self.data_version, self.schema_version) = (data_version, schema_version);
        Ok(Committed {
            value: (),
            hold,
            waited,
            foreign_commits: if foreign { all_commits.saturating_sub(1).max(1) } else { 0 },
            pages: count_written() - before,
            stop: fence == Fence::StopRequested,
        })
    }

    /// Like [`Self::transact`], for a `body` with one long statement. Cancelling the job, as with Ctrl-C, interrupts
    /// that statement at once, and nothing is written.
    pub fn transact_interruptible<T>(
        &mut self,
        body: impl FnOnce(&Connection) -> Result<T>,
    ) -> Result<Committed<T>> {
        listen(&mut self.conn, Some(&self.cancel))?;
        let result = self.transact(body);
        listen(&mut self.conn, None)?;
        result
    }

    /// Replaces the flag that ends its waits for the lock and its interruptible transactions. Returns the former one.
    pub fn replace_cancel(&mut self, cancel: Arc<AtomicBool>) -> Arc<AtomicBool> {
        std::mem::replace(&mut self.cancel, cancel)
    }

    /// Reads whether the session still holds its lease, and whether somebody has asked the job to stop.
    pub fn fence(&self) -> Result<Fence, DbError> {
        let Some(lease) = &self.lease else { return Ok(Fence::Ours) };
        Ok(Fence::of(lease.read(&self.conn)?.map(|holder| holder.stop)))
    }

    /// Gives the lease back.
    pub(crate) fn release(&self) -> Result<(), DbError> {
        self.agent_start.wait();
        self.lease.as_ref().map_or(Ok(()), |lease| lease.release(&self.conn))
    }
}
