//! Admission to one database: decides, remembers, buffers, and decides again what was buffered.
//!
//! # Invariants
//! An operation, its decision, its row in quarantine and what it waits for are written together.
//! What is returned to the caller is durable, and a decision for good stays, unless an operator
//! replays or drops the row in quarantine that it left. No transaction lasts longer than others
//! should wait, however much one operation releases.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rusqlite::{Connection, params_from_iter};
use serde_json::{Value, json};

use super::decide::{Circumstances, decide};
use super::object_epoch::{is_ahead, move_to_present_life};
use super::{Decision, Missing, Object, Operation, Reason, Registry, Rejection};
use crate::db::quote::ident;
use crate::db::{self, Access, DbError, Doing, Sql, Table, json_column};
use crate::job::monitor::Monitor;
use crate::job::panics::caught_or;
use crate::job::state::{self, QuarantineRow, QuarantineSource, QuarantineStatus, Refusal};

type Result<T, E = DbError> = std::result::Result<T, E>;

/// The message of an operation in quarantine that was held, not rejected.
pub const HELD: &str = "a write of the old form is held until an operator decides";

/// How much may wait, and how long others do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AdmitLimits {
    /// The most operations that are buffered at a time: 10,000. One more is rejected as retryable.
    pub buffered_operations_max: u64,
    /// The most that buffered operations may weigh ([`Operation::weight`]): 64 MiB.
    pub buffered_bytes_max: u64,
    /// How many operations are remembered, the newest ones: 1,000,000, some hundred bytes each. An
    /// older one is forgotten once its decision is for good, was handed on, and does not wait in
    /// quarantine; if it comes again, it is decided anew.
    pub remembered_operations_max: u64,
    /// How long a transaction goes on to another operation: 5 ms. As long as it has lasted others
    /// then have their turn: `SQLite` only polls for the lock, so what counts for them is how often
    /// it is free.
    pub hold: Duration,
}

impl Default for AdmitLimits {
    fn default() -> Self {
        Self {
            buffered_operations_max: 10_000,
            buffered_bytes_max: 64 << 20,
            remembered_operations_max: 1_000_000,
            hold: Duration::from_millis(5),
        }
    }
}

/// One operation and its decision.
#[derive(Clone, Debug, PartialEq)]
pub struct Admitted {
    /// The operation.
    pub op_id: String,
    /// The decision, as [`Decision::to_json`] gives it.
    pub decision: Value,
    /// The number under which it was decided again after it had waited; `None` for one that was
    /// fed. [`Admission::announced`] wants to know when it was handed on.
    pub readmitted: Option<i64>,
}

impl Admitted {
    /// `apply`, `translate`, `buffer` or `reject`.
    pub fn word(&self) -> &str {
        self.decision["decision"].as_str().unwrap_or_default()
    }
}

/// What has become of a row of the quarantine.
#[derive(Clone, Debug, PartialEq)]
pub enum Settled {
    /// It waits no more. The decisions that changed by that, its own first.
    Done(Vec<Admitted>),
    /// It waits as before: the operation is still not to be applied.
    StillRefused(Admitted),
    /// It was settled before.
    Before(QuarantineStatus),
    /// It cannot be replayed, and this is why.
    NotReplayable(&'static str),
    /// There is no operation in such a row.
    Unknown,
}

words! {
    /// Whether a decision is for good.
    enum State {
        /// It is.
        Decided = "decided",
        /// Until what is missing arrives.
        Buffered = "buffered",
        /// Until an operator says more.
        Held = "held",
    }
}

impl State {
    fn of(decision: &Decision) -> Self {
        match decision {
            Decision::Buffer { missing } if matches!(missing[..], [Missing::Approval { .. }]) => {
                Self::Held
            }
            Decision::Buffer { .. } => Self::Buffered,
            _ => Self::Decided,
        }
    }
}

/// What is remembered of an operation.
struct Known {
    fingerprint: Vec<u8>,
    state: State,
    decision: Value,
}

/// Admission to one database.
pub struct Admission<'m> {
    conn: Connection,
    path: PathBuf,
    cancel: Arc<AtomicBool>,
    monitor: &'m dyn Monitor,
    limits: AdmitLimits,
    registry: Registry,
    /// Whether the registry is the caller's, or is read again when others have written.
    is_given: bool,
    /// Whether the objects of a share count as being in the new epoch.
    counts_share: bool,
    /// `None` until the first transaction.
    data_version: Option<i64>,
    /// Whether something may have arrived that buffered operations wait for.
    due: bool,
    /// The number up to which this process has forgotten what is too old to be remembered.
    forgotten: i64,
    /// When the transaction at hand is to end, and how long others have their turn after the last
    /// one.
    until: Instant,
    gap: Duration,
    /// What this call has decided.
    out: Vec<Admitted>,
    /// Buffered operations that are to be decided again.
    left: BTreeSet<i64>,
}

impl<'m> Admission<'m> {
    /// Opens a database and reads its registry.
    ///
    /// # Errors
    /// [`DbError::Unusable`]: no migration of sets is known there; nothing was written then.
    pub fn open(path: &Path, limits: AdmitLimits, monitor: &'m dyn Monitor) -> Result<Self> {
        let admission = Self::new(path, None, limits, monitor)?;
        if admission.registry.sets.is_empty() {
            let db = path.display();
            return Err(DbError::unusable(
                path,
                "it has no set migration, so no operation can be decided",
                format!("`dotfill run MIGRATION --db {db}` first, with kind = \"or_set\""),
            ));
        }
        Ok(admission)
    }

    /// Opens a database for its quarantine; it may be without migrations of sets.
    pub fn of_quarantine(path: &Path, monitor: &'m dyn Monitor) -> Result<Self> {
        Self::new(path, None, AdmitLimits::default(), monitor)
    }

    /// As [`Admission::open`], with a registry of the caller's. It has to be given again, or a
    /// newer one, whenever the database is opened again.
    pub fn with_registry(
        path: &Path,
        registry: Registry,
        limits: AdmitLimits,
        monitor: &'m dyn Monitor,
    ) -> Result<Self> {
        Self::new(path, Some(registry), limits, monitor)
    }

    fn new(
        path: &Path,
        given: Option<Registry>,
        limits: AdmitLimits,
        monitor: &'m dyn Monitor,
    ) -> Result<Self> {
        let open = || {
            let conn = db::open(path, Access::Write)?;
            state::exists(&conn).map(|_| conn)
        };
        let conn = caught_or(open, || DbError::Panicked { doing: "opening the database" })?;
        Ok(Self {
            path: path.to_owned(),
            cancel: Arc::default(),
            monitor,
            limits,
            is_given: given.is_some(),
            registry: given.map_or_else(|| Registry::of_database(&conn), Ok)?,
            counts_share: false,
            data_version: None,
            due: true,
            forgotten: 0,
            until: Instant::now(),
            gap: Duration::ZERO,
            out: Vec::new(),
            left: BTreeSet::new(),
            conn,
        })
    }

    /// Makes everything end early as soon as `cancel` is set: what is not decided then is not
    /// returned, or is [`DbError::Interrupted`] while somebody else holds the write lock.
    pub fn set_cancel(&mut self, cancel: &Arc<AtomicBool>) {
        self.cancel = Arc::clone(cancel);
    }

    /// Lets `old_writes` decide the old operations of objects that have entered the new epoch with
    /// a share. It always does so once objects are named or guarded.
    pub fn decide_by_object(&mut self) {
        self.counts_share = true;
    }

    /// Decides some operations in their order; one that was decided before is decided as before. If
    /// others have changed the database, buffered operations are decided again first. Those that an
    /// operation releases follow it.
    ///
    /// # Errors
    /// The database failed: what was decided until then is decided the same when it comes again.
    pub fn batch(&mut self, operations: &[Operation]) -> Result<Vec<Admitted>> {
        self.guarded(|this| {
            this.out.clear();
            if this.due {
                this.decide_waiting()?;
            }
            let mut rest = operations.iter();
            while !rest.as_slice().is_empty() && !this.is_cancelled() {
                this.transact(|this| {
                    this.while_there_is_time(&mut rest, Self::feed)?;
                    if rest.as_slice().is_empty() { this.forget_old() } else { Ok(()) }
                })?;
                this.decide_left()?;
            }
            this.durable()
        })
    }

    /// As [`Admission::readmit`], if others have changed the database since the last time. To be
    /// called after the last batch.
    pub fn readmit_if_due(&mut self) -> Result<Vec<Admitted>> {
        if self.due { self.readmit() } else { Ok(Vec::new()) }
    }

    /// Decides again everything that is buffered, oldest first, and returns what is no longer;
    /// before it, what an earlier process decided again and did not hand on.
    pub fn readmit(&mut self) -> Result<Vec<Admitted>> {
        self.guarded(|this| {
            this.out.clear();
            this.decide_waiting()?;
            this.durable()
        })
    }

    /// To be called when these were handed on: until then, re-admitted ones are returned by every
    /// [`Admission::readmit`], of a later process too.
    pub fn announced(&mut self, handed_on: &[Admitted]) -> Result<()> {
        self.guarded(|this| {
            let sql = "UPDATE _dotfill_operations SET announced = 1 WHERE seq = ?1";
            let mut seqs = handed_on.iter().filter_map(|one| one.readmitted).peekable();
            while seqs.peek().is_some() {
                this.transact(|this| {
                    this.while_there_is_time(&mut seqs, |this, seq| {
                        this.conn.run("remember what was handed on", sql, [seq]).map(drop)
                    })
                })?;
            }
            Ok(())
        })
    }

    /// How many operations are buffered, and what they weigh ([`Operation::weight`]).
    pub fn buffered(&self) -> Result<(u64, u64)> {
        let measure = || {
            if state::knows_quarantine(&self.conn)? { self.load("true") } else { Ok((0, 0)) }
        };
        caught_or(measure, || DbError::Panicked { doing: "measuring the buffer" })
    }

    fn load(&self, condition: &str) -> Result<(u64, u64)> {
        let sql = format!(
            "SELECT count(*), coalesce(sum(bytes), 0) FROM _dotfill_operations AS o \
             WHERE state = 'buffered' AND {condition}"
        );
        let load =
            self.conn.first("measure the buffer", &sql, [], |r| Ok((r.get(0)?, r.get(1)?)))?;
        Ok(load.unwrap_or_default())
    }

    /// Decides the operation in row `id` of the quarantine again, with the operator's consent: a
    /// write of the old form is translated, whatever `old_writes` says. Under `quarantine` it gets
    /// its migration dots; under `reject` those were given up, and it gets dots that are derived
    /// from the operation. The caller makes the database durable before it tells of it.
    pub fn replay(&mut self, id: i64) -> Result<Settled> {
        self.settle(id, QuarantineStatus::Replayed)
    }

    /// Gives row `id` up, as [`Admission::replay`] replays it. An operation that was held is
    /// rejected by that.
    pub fn give_up(&mut self, id: i64) -> Result<Settled> {
        self.settle(id, QuarantineStatus::Dropped)
    }

    fn settle(&mut self, id: i64, status: QuarantineStatus) -> Result<Settled> {
        self.guarded(|this| {
            this.out.clear();
            let unchanged = this.transact(|this| this.settle_row(id, status))?;
            this.decide_left()?;
            Ok(unchanged.unwrap_or_else(|| Settled::Done(std::mem::take(&mut this.out))))
        })
    }

    /// Why the row stays as it is; `None` if it waits no more.
    fn settle_row(&mut self, id: i64, status: QuarantineStatus) -> Result<Option<Settled>> {
        let row = QuarantineRow::read(&self.conn, id)?;
        let row = match row.filter(|row| row.source == QuarantineSource::Operation) {
            None => return Ok(Some(Settled::Unknown)),
            Some(row) if row.status != QuarantineStatus::Waiting => {
                return Ok(Some(Settled::Before(row.status)));
            }
            Some(row) => row,
        };
        let operation = Operation::from_json(row.detail["operation"].clone()).unwrap_or_default();
        let known = self.find(&operation.op_id)?;
        let known = known.filter(|known| known.fingerprint == operation.fingerprint());
        let decision = match (status, &known) {
            (QuarantineStatus::Replayed, None) => {
                let why = "its id belongs to another operation: drop it";
                return Ok(Some(Settled::NotReplayable(why)));
            }
            (QuarantineStatus::Replayed, Some(_)) => self.decide(&operation, true)?,
            _ => dropped(),
        };
        if status == QuarantineStatus::Replayed && !decision.admits() {
            let (op_id, decision) = (operation.op_id, decision.to_json());
            let still = Admitted { op_id, decision, readmitted: None };
            return Ok(Some(Settled::StillRefused(still)));
        }
        QuarantineRow::settle(&self.conn, id, status)?;
        // What was rejected before stays so when it is dropped.
        if decision.admits() || known.is_some_and(|known| known.state == State::Held) {
            self.keep(&operation, &decision, true)?;
            self.decide_some_left()?;
        }
        Ok(None)
    }

    /// Gives up to `most` buffered operations up, oldest first: they are rejected, and listed in
    /// quarantine as dropped. Returns their decisions; none when nothing is buffered any more.
    pub fn give_up_buffered(&mut self, most: usize) -> Result<Vec<Admitted>> {
        self.guarded(|this| {
            this.out.clear();
            this.transact(|this| {
                let mut oldest = this.all_buffered()?.into_iter().take(most);
                this.while_there_is_time(&mut oldest, |this, seq| {
                    let Some((operation, ..)) = this.operation(seq)? else { return Ok(()) };
                    if let Some(id) = this.keep(&operation, &dropped(), true)? {
                        QuarantineRow::settle(&this.conn, id, QuarantineStatus::Dropped)?;
                    }
                    Ok(())
                })?;
                // What waited for them is given up too.
                this.left.clear();
                Ok(())
            })?;
            this.durable()
        })
    }

    fn is_cancelled(&self) -> bool {
        self.cancel.load(Ordering::Relaxed)
    }

    /// What was decided, once it is on the disk.
    fn durable(&mut self) -> Result<Vec<Admitted>> {
        if !self.out.is_empty() {
            db::make_durable(&self.path)?;
        }
        Ok(std::mem::take(&mut self.out))
    }

    /// A write transaction, after others have had their turn.
    fn transact<T>(&mut self, body: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        let what = "decide operations";
        std::thread::sleep(std::mem::take(&mut self.gap));
        let begin = || self.conn.execute_batch("BEGIN IMMEDIATE");
        db::until_free(&self.conn, what, &self.cancel, begin)?;
        let start = Instant::now();
        let done = self.look_around().and_then(|()| {
            self.until = Instant::now() + self.limits.hold;
            let value = body(self)?;
            self.monitor.commit(false);
            self.conn.execute_batch("COMMIT").doing(what)?;
            self.monitor.commit(true);
            Ok(value)
        });
        if done.is_err() {
            self.roll_back()?;
        }
        self.gap = start.elapsed();
        done
    }

    /// Turns a panic in `work` into an error. The connection outlives the call, so unwinding alone would keep the write lock.
    fn guarded<T>(&mut self, work: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        let done = caught_or(|| work(self), || DbError::Panicked { doing: "deciding operations" });
        if matches!(done, Err(DbError::Panicked { .. })) {
            // The panic may have come before a changed registry was read.
            self.data_version = None;
            self.roll_back()?;
        }
        done
    }

    fn roll_back(&mut self) -> Result<()> {
        // What was to be decided again is buffered still.
        self.left.clear();
        self.due = true;
        if self.conn.is_autocommit() {
            return Ok(());
        }
        self.conn.execute_batch("ROLLBACK").doing("decide operations")
    }

    /// Looks whether others have changed the database, and reads the registry again if so.
    fn look_around(&mut self) -> Result<()> {
        state::create(&self.conn)?;
        let now = self.conn.value("look whether others have written", "PRAGMA data_version", [])?;
        let before = self.data_version.replace(now);
        if before != Some(now) {
            if !self.is_given {
                self.registry = Registry::of_database(&self.conn)?;
            }
            self.due |= before.is_some();
        }
        Ok(())
    }

    /// Does something for each of `all` until the transaction has lasted long enough; at least
    /// once, so that there is progress on any machine.
    fn while_there_is_time<T>(
        &mut self,
        all: &mut impl Iterator<Item = T>,
        mut body: impl FnMut(&mut Self, T) -> Result<()>,
    ) -> Result<()> {
        for one in all {
            body(self, one)?;
            if Instant::now() >= self.until {
                break;
            }
        }
        Ok(())
    }

    /// Decides an operation that was fed.
    fn feed(&mut self, operation: &Operation) -> Result<()> {
        let decision = match self.find(&operation.op_id)? {
            Some(known) if known.fingerprint == operation.fingerprint() => known.decision,
            Some(_) => {
                let decision = Decision::reject(
                    Reason::OpIdReused,
                    format!("another operation has the id {:?}", operation.op_id),
                    "send it under an id of its own",
                );
                self.refuse(operation, &decision)?;
                decision.to_json()
            }
            None => {
                let decision = self.decide(operation, false)?;
                if State::of(&decision) != State::Buffered || self.has_room(operation, &decision)? {
                    self.keep(operation, &decision, false)?;
                    return self.decide_some_left();
                }
                let AdmitLimits { buffered_operations_max, buffered_bytes_max, .. } = self.limits;
                let message = format!(
                    "it must wait, and the buffer is full ({buffered_operations_max} operations \
                     or {buffered_bytes_max} bytes, at most half for unknown prerequisites); it \
                     was not decided"
                );
                let action = "send it again once buffered operations have been admitted";
                Decision::reject(Reason::BufferFull, message, action).to_json()
            }
        };
        self.out.push(Admitted { op_id: operation.op_id.clone(), decision, readmitted: None });
        Ok(())
    }

    /// Whether one more operation may be buffered. What may never arrive leaves half of the room to
    /// others.
    fn has_room(&self, operation: &Operation, decision: &Decision) -> Result<bool> {
        let unknown = "EXISTS (SELECT 1 FROM _dotfill_missing AS m WHERE m.seq = o.seq AND \
                       (m.what GLOB '{\"schema\"*' OR m.what GLOB '{\"field\"*' \
                       OR m.what GLOB '{\"epoch\"*'))";
        let limits = [("true", 1), (unknown, 2)];
        let limits = if decision.waits_for_unknown() { &limits[..] } else { &limits[..1] };
        for (which, share) in limits {
            let (operations, bytes) = self.load(which)?;
            let bytes = bytes + operation.weight() as u64;
            if operations >= self.limits.buffered_operations_max.div_ceil(*share)
                || bytes > self.limits.buffered_bytes_max.div_ceil(*share)
            {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// What the registry says; if that is to admit it, what it needs has to be here too.
    fn decide(&self, operation: &Operation, replayed: bool) -> Result<Decision> {
        let is_ahead = is_ahead(&self.conn, &self.registry, operation, self.counts_share)?;
        let known = Circumstances { is_replayed: replayed, is_ahead };
        let mut decision = decide(&self.registry, operation, known);
        if let Decision::Translate { operations, .. } = &mut decision {
            move_to_present_life(&self.conn, &self.registry, operations)?;
        }
        if !decision.admits() {
            return Ok(decision);
        }
        let mut missing = Vec::new();
        if operation.needs.object && !self.is_here(&operation.object)? {
            missing.push(Missing::Object(operation.object.clone()));
        }
        for op_id in &operation.needs.operations {
            match self.find(op_id)?.filter(|known| known.state == State::Decided) {
                None => missing.push(Missing::Operation(op_id.clone())),
                Some(known) if known.decision["decision"] == "reject" => {
                    return Ok(Decision::reject(
                        Reason::NeededRejected,
                        format!("operation {op_id:?}, which it needs, was rejected"),
                        "replay that one first, or send this one without the dependency",
                    ));
                }
                Some(_) => {}
            }
        }
        Ok(if missing.is_empty() { decision } else { Decision::Buffer { missing } })
    }

    /// Whether the object's row exists.
    fn is_here(&self, object: &Object) -> Result<bool> {
        let table = match Table::read(&self.conn, &object.table) {
            Err(DbError::Unusable { .. }) => return Ok(false),
            table => table?,
        };
        let keys = table.key.iter().map(|key| format!("{} IS ?", ident(&key.name)));
        let keys = keys.collect::<Vec<_>>().join(" AND ");
        let sql = format!("SELECT 1 FROM {} WHERE {keys}", table.sql());
        Ok(table.key.len() == object.key.len()
            && self.conn.has("look for the object", &sql, params_from_iter(&object.key))?)
    }

    /// Writes a decision down, with what follows from it. Returns its row in quarantine, if it has
    /// one.
    fn keep(
        &mut self,
        operation: &Operation,
        decision: &Decision,
        has_waited: bool,
    ) -> Result<Option<i64>> {
        let state = State::of(decision);
        let is_buffered = state == State::Buffered;
        let json = decision.to_json();
        let upsert = "INSERT INTO _dotfill_operations (op_id, fingerprint, migration, state, decision, \
                      operation, bytes, announced) VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8) \
                      ON CONFLICT (op_id) DO UPDATE SET migration = excluded.migration, \
                      state = excluded.state, decision = excluded.decision, \
                      operation = excluded.operation, bytes = excluded.bytes, \
                      announced = excluded.announced RETURNING seq";
        let row = (
            &operation.op_id,
            operation.fingerprint(),
            self.registry.migration(operation),
            state,
            json.to_string(),
            is_buffered.then(|| operation.to_json().to_string()),
            if is_buffered { operation.weight() } else { 0 },
            is_buffered || !has_waited,
        );
        let seq: i64 = self.conn.value("keep a decision", upsert, row)?;
        if is_buffered || has_waited {
            self.set_missing(seq, &json["missing"])?;
        }
        if !(is_buffered && has_waited) {
            let (op_id, readmitted) = (operation.op_id.clone(), has_waited.then_some(seq));
            self.out.push(Admitted { op_id, decision: json, readmitted });
        }
        if state == State::Decided {
            let what = json!(Missing::Operation(operation.op_id.clone())).to_string();
            let sql = "SELECT seq FROM _dotfill_missing WHERE what = ?1";
            let what =
                self.conn.all("look for what waits", sql, [what], |row| row.get::<_, i64>(0))?;
            self.left.extend(what);
        }
        let is_refused = state == State::Held || matches!(decision, Decision::Reject(_));
        is_refused.then(|| self.refuse(operation, decision)).transpose()
    }

    /// Replaces what an operation waits for. Of many things few arrive at a time: the others stay.
    fn set_missing(&self, seq: i64, missing: &Value) -> Result<()> {
        let missing = missing.as_array().into_iter().flatten().map(Value::to_string);
        let missing = json!(missing.collect::<Vec<_>>()).to_string();
        for sql in [
            "DELETE FROM _dotfill_missing WHERE seq = ?1 \
             AND what NOT IN (SELECT value FROM json_each(?2))",
            "INSERT OR IGNORE INTO _dotfill_missing (seq, what) SELECT ?1, value FROM json_each(?2)",
        ] {
            self.conn.run("keep what an operation waits for", sql, (seq, &missing))?;
        }
        Ok(())
    }

    /// Puts an operation into quarantine; returns its row.
    fn refuse(&self, operation: &Operation, decision: &Decision) -> Result<i64> {
        let (reason, message, action) = match decision {
            Decision::Reject(Rejection { reason, message, action, .. }) => {
                (*reason, message.as_str(), action.as_str())
            }
            _ => (
                Reason::OldWrite,
                HELD,
                "`dotfill quarantine replay` translates it, `dotfill quarantine drop` discards it",
            ),
        };
        let refusal = Refusal {
            migration: self.registry.migration(operation),
            change_n: None,
            source: QuarantineSource::Operation,
            identity: &format!("{}:{}", operation.op_id, db::hex(&operation.fingerprint())),
            object: &json!(operation.object),
            reason: reason.as_str(),
            detail: &json!({"operation": operation, "message": message, "action": action}),
        };
        refusal.insert(&self.conn)
    }

    /// Decides everything that is buffered again.
    fn decide_waiting(&mut self) -> Result<()> {
        // Whatever others commit from here on makes it due again.
        self.due = false;
        if !state::knows_quarantine(&self.conn)? {
            return Ok(());
        }
        // A process that ended in between has decided these, and has not handed them on.
        let what = "look for decisions that were not handed on";
        let sql =
            "SELECT seq, op_id, decision FROM _dotfill_operations WHERE announced = 0 ORDER BY seq";
        self.out.extend(self.conn.all(what, sql, [], |row| {
            let (op_id, decision) = (row.get(1)?, json_column(row, 2)?);
            Ok(Admitted { op_id, decision, readmitted: Some(row.get(0)?) })
        })?);
        self.left = self.all_buffered()?;
        self.decide_left()
    }

    /// Decides what is left of buffered operations, in as many transactions as that takes.
    fn decide_left(&mut self) -> Result<()> {
        while !self.left.is_empty() {
            if self.is_cancelled() {
                // They are buffered still.
                self.left.clear();
                self.due = true;
                break;
            }
            self.transact(Self::decide_some_left)?;
        }
        Ok(())
    }

    /// Decides buffered operations again, oldest first, and what that releases; at least one, and
    /// as many as there is time for.
    fn decide_some_left(&mut self) -> Result<()> {
        while let Some(seq) = self.left.pop_first() {
            let Some((operation, before, migration)) = self.operation(seq)? else { continue };
            let decision = self.decide(&operation, false)?;
            if before != decision.to_json()
                || migration.as_deref() != self.registry.migration(&operation)
            {
                self.keep(&operation, &decision, true)?;
            }
            if Instant::now() >= self.until {
                break;
            }
        }
        Ok(())
    }

    fn find(&self, op_id: &str) -> Result<Option<Known>> {
        let sql = "SELECT fingerprint, state, decision FROM _dotfill_operations WHERE op_id = ?1";
        self.conn.first("look an operation up", sql, [op_id], |row| {
            let (fingerprint, state, decision) = (row.get(0)?, row.get(1)?, json_column(row, 2)?);
            Ok(Known { fingerprint, state, decision })
        })
    }

    fn all_buffered(&self) -> Result<BTreeSet<i64>> {
        let sql = "SELECT seq FROM _dotfill_operations WHERE state = 'buffered'";
        Ok(self.conn.all("read the buffer", sql, [], |row| row.get(0))?.into_iter().collect())
    }

    /// A buffered operation, its decision, and by whose rules that is; `None` if it is not
    /// buffered.
    fn operation(&self, seq: i64) -> Result<Option<(Operation, Value, Option<String>)>> {
        let sql = "SELECT operation, decision, migration FROM _dotfill_operations \
                   WHERE seq = ?1 AND state = 'buffered'";
        self.conn.first("read a buffered operation", sql, [seq], |row| {
            Ok((json_column(row, 0)?, json_column(row, 1)?, row.get(2)?))
        })
    }

    /// Forgets operations that are not among the newest, unless something is still to be done with
    /// them; more at a time than a transaction adds.
    fn forget_old(&mut self) -> Result<()> {
        const AT_A_TIME: u32 = 2000;
        let what = "forget old operations";
        let keep = i64::try_from(self.limits.remembered_operations_max).unwrap_or(i64::MAX);
        let old = "SELECT max(seq) FROM (SELECT seq FROM _dotfill_operations WHERE seq > ?1 \
                   AND seq <= (SELECT max(seq) FROM _dotfill_operations) - ?2 ORDER BY seq LIMIT ?3)";
        let through: Option<i64> = self.conn.value(what, old, (self.forgotten, keep, AT_A_TIME))?;
        let Some(through) = through else { return Ok(()) };
        // The identity of a refusal is that of `refuse`.
        let sql = "DELETE FROM _dotfill_operations AS o WHERE o.seq > ?1 AND o.seq <= ?2 \
                   AND o.state = 'decided' AND o.announced = 1 AND NOT EXISTS (SELECT 1 \
                   FROM _dotfill_quarantine AS q WHERE q.source = 'operation' \
                   AND q.status = 'waiting' AND q.identity = o.op_id || ':' || lower(hex(o.fingerprint)))";
        self.conn.run(what, sql, (self.forgotten, through))?;
        self.forgotten = through;
        Ok(())
    }
}

fn dropped() -> Decision {
    Decision::reject(
        Reason::Dropped,
        "an operator dropped it",
        "upgrade the client that wrote it, and resync: `dotfill export --snapshot` writes a \
         snapshot for that",
    )
}
