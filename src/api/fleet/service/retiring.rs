//! Retiring columns on this node ([`crate::api::fleet::retirement`]).
//!
//! # Operations
//! 1. A node checks its schema and the other orders, and reports that it is *ready*.
//! 2. Once all are ready, and no live node is outside the order, it mutes the columns. It reports
//!    its own last version: no value that it has accepted lies beyond.
//! 3. Once it has those versions of all nodes, it checks every row, and *agrees*.
//! 4. Once all have agreed, it ends the migrations that used the columns, and *begins*. Until one
//!    node has begun, the order can be removed.
//! 5. It empties the columns in batches, and repeats that for whatever arrives later.
//!
//! A *late* node finds that another one has begun. It mutes at once, waits for the versions of
//! step 2, and continues with step 4. It may have derived from emptied cells, so it rolls back a
//! migration that is still open: the publication has every value.
//!
//! # Invariants
//! A node starts no migration on a column whose retirement it knows, and does not agree while it
//! knows such a migration. Of two such orders that meet, at most one proceeds.

use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use rusqlite::{Connection, TransactionBehavior};

use super::Node;
use super::closing::names;
use super::job::{Job, State};
use super::plan::Next;
use crate::api::engine::{self, Outcome};
use crate::api::fleet::orders::{End, Order};
use crate::api::fleet::retirement::{self, Derivation, Retirement, Sweep, has_agreed, has_begun};
use crate::api::fleet::view::name_some;
use crate::api::fleet::{mute, outside, says};
use crate::db::cluster::{AgentStart, Report, Retiring};
use crate::db::crdt::positions::Position;
use crate::db::quote::{list, text};
use crate::db::{self, Doing, Sql, threads};
use crate::job::error::{Result, RunError, Stop};
use crate::job::publication;
use crate::job::session::connect;
use crate::job::state::{MigrationRow, Phase};
use crate::job::throttle::Tuning;
use crate::migration::Migration;
use crate::replica::epoch::site;

const WHAT: &str = "empty a retired column";

/// The rows of the first batch. Later ones follow the time that the lock was held.
const ROWS_FIRST: u64 = 16;
/// A batch also writes a few pages that its neighbours write again. From this size on they matter
/// little, so a smaller batch may hold the lock for [`SMALL_HOLD`].
const ROWS_THRIFTY: u64 = 256;
const SMALL_HOLD: Duration = Duration::from_millis(10);
/// A checkpoint writes those pages once for so many batches.
const BATCHES_PER_CHECKPOINT: u64 = 8;
/// After a batch, the application has the lock for this many times as long.
const REST_FACTOR: u32 = 3;

/// The next of the operations above.
enum Step {
    Check,
    Mute { is_late: bool },
    Agree,
    Begin { is_late: bool },
    Sweep,
    WaitFor(String),
}

impl Node<'_> {
    pub(super) fn plan_retirement(
        &self,
        job: &Job,
        conn: &Connection,
        state: &State,
        retirement: &Retirement,
    ) -> Result<Next> {
        let id = &job.id;
        let begun = retirement::has_begun_here(conn, id)?;
        let is_absent = retirement.is_absent(conn)?;
        if begun || state.attempt.retiring.is_some() && mute::is_muting(conn, id)? || is_absent {
            let version = Position::received(conn)?.of(&site(conn, id)?.0.unwrap_or_default());
            job.update(state, |attempt| {
                let own = attempt.retiring.get_or_insert_default();
                own.muted_at.get_or_insert(version);
                own.agreed |= is_absent;
                own.begun = begun;
            });
        }
        if state.order.wanted.end == Some(End::Remove) {
            return self.cancel_retirement(job, conn, state).map(|()| Next::Nothing);
        }

        if is_absent && !retirement::has_begun_anywhere(conn, id)? {
            return Ok(Next::WaitFor(says::waiting("for the nodes that have the column")));
        }
        let is_swept = retirement.is_swept(conn, id)?;
        let has_kept = retirement.has_kept_rows(conn)?;
        let is_complete = is_swept && !has_kept;
        // Records that arrive later are emptied without another report.
        job.update(state, |it| it.is_retired = is_complete || it.is_retired && !has_kept);
        if is_complete {
            return Ok(Next::Nothing);
        }
        Ok(match self.next_retirement_step(job, conn, &job.snapshot())? {
            Step::WaitFor(what) => Next::WaitFor(what),
            _ => Next::Act,
        })
    }

    fn cancel_retirement(&self, job: &Job, conn: &Connection, state: &State) -> Result<()> {
        let id = &job.id;
        if retirement::has_begun_anywhere(conn, id)? {
            return Err(RunError::refused(
                id,
                "a node had begun to empty the column before the removal reached it",
                "repeat `fleet start --retire` to complete the retirement",
            ));
        }
        self.unmute(conn, id)?;
        let is_muted = mute::is_muting(conn, id)?;
        job.update(state, |attempt| attempt.has_leftovers = is_muted);
        Ok(())
    }

    fn next_retirement_step(&self, job: &Job, conn: &Connection, state: &State) -> Result<Step> {
        let (id, Order { wanted, stamp }) = (&job.id, &state.order);
        let (all, peers) = (Report::all(conn, id)?, self.peers(conn, id)?);
        let is_muted = mute::is_muting(conn, id)?;
        let is_late = all.iter().any(has_begun);
        if is_late && !is_muted {
            return Ok(Step::Mute { is_late });
        }
        if wanted.limits.0.contains_key("paused") {
            return Ok(Step::WaitFor("paused: fleet pause".to_owned()));
        }
        if retirement::has_begun_here(conn, id)? {
            return Ok(Step::Sweep);
        }
        let own = state.attempt.retiring.as_ref();
        let has_agreed = own.is_some_and(|own| own.agreed);
        if is_late {
            let begin = Step::Begin { is_late: !has_agreed };
            return Ok(missing_writes(conn, &peers)?.map_or(begin, Step::WaitFor));
        }
        let Some(own) = own else { return Ok(Step::Check) };

        let wait =
            |names: &str, what: &str| Step::WaitFor(says::waiting(&format!("for {names} {what}")));
        let behind = |has_reached: fn(&Retiring) -> bool| {
            let theirs = |peer: &Report| peer.answer_to(&stamp.order)?.retiring.clone();
            names(&peers, |peer| !theirs(peer).is_some_and(|it| has_reached(&it)))
        };
        if let Some(names) = behind(|_| true) {
            return Ok(wait(&names, "to be ready; no cell is emptied yet"));
        }
        let mut unnamed = outside::list_strangers(conn, &peers)?;
        unnamed.extend(outside::filter_reports(&all, wanted).into_iter().map(|it| it.node));
        if !unnamed.is_empty() {
            let names = name_some(&unnamed.iter().map(String::as_str).collect::<Vec<_>>());
            return Ok(wait(&names, "to be named in --nodes, or to leave the cluster"));
        }
        Ok(if !is_muted {
            // The agent stores its members only once a minute, so other services get time to report.
            let is_early =
                state.attempt.began.is_some_and(|at| at.elapsed() < wanted.cadence().grace());
            if is_early { wait("other nodes", "to report") } else { Step::Mute { is_late } }
        } else if let Some(names) = behind(|it| it.muted_at.is_some()) {
            wait(&names, "to mute the column")
        } else if !own.agreed {
            missing_writes(conn, &peers)?.map_or(Step::Agree, Step::WaitFor)
        } else if let Some(names) = behind(|it| it.agreed) {
            wait(&names, "to agree; no cell is emptied yet")
        } else {
            Step::Begin { is_late }
        })
    }

    /// Takes the next step. Returns the gate that does not hold yet, if there is one.
    pub(super) fn retire(
        &self,
        job: &Job,
        state: &State,
        retirement: &Retirement,
    ) -> Result<Option<String>> {
        let (id, conn) = (&job.id, self.cluster.reader()?);
        let derivations = state.order.wanted.derivations.as_deref().unwrap_or_default();
        if state.order.wanted.end == Some(End::Remove) {
            return Ok(None);
        }
        mute::check_layout(&conn, id)?;
        let step = self.next_retirement_step(job, &conn, state)?;
        let why = match step {
            Step::Mute { is_late: true } => {
                // This node may have missed the end of a rolling add.
                retirement.list_ended(&conn)?.iter().try_for_each(|it| self.unmute(&conn, it))?;
                retirement.why_not_muted(&conn)?
            }
            Step::Check | Step::Mute { .. } => retirement.why_not_ready(&conn)?,
            Step::Agree => retirement.why_not_agreed(&conn, derivations)?,
            Step::Begin { is_late } => self.end_migrations(job, &conn, retirement, is_late)?,
            Step::Sweep | Step::WaitFor(_) => None,
        };
        if why.is_some() {
            return Ok(why);
        }

        match step {
            Step::Check => job.update(state, |it| it.retiring = Some(Retiring::default())),
            Step::Mute { is_late } => {
                let triggers = retirement.muting_triggers(&conn, id, is_late)?;
                self.change_for_order(&conn, job, state, |tx| mute::replace(tx, id, &triggers))?;
            }
            Step::Agree => {
                job.update(state, |it| it.retiring.get_or_insert_default().agreed = true);
            }
            Step::Begin { .. } | Step::Sweep => {
                if !mute::is_current(&conn, id, &retirement.triggers(&conn, id)?)? {
                    self.change_for_order(&conn, job, state, |tx| retirement.begin(tx, id))?;
                }
                let mut kept = None;
                for mut sweep in retirement.list_sweeps(&conn, derivations)? {
                    self.sweep(job, retirement, derivations, &mut sweep)?;
                    kept = kept.or(sweep.why_kept(&conn)?);
                }
                return Ok(kept);
            }
            Step::WaitFor(_) => {}
        }
        Ok(None)
    }

    /// Changes the schema, unless the database has received another order than that of `state`.
    fn change_for_order(
        &self,
        conn: &Connection,
        job: &Job,
        state: &State,
        change: impl FnOnce(&Connection) -> Result<(), db::DbError>,
    ) -> Result<()> {
        self.change_schema(conn, |tx| {
            mute::check_layout(tx, &job.id)?;
            if Order::read(tx, &job.id)?
                .is_none_or(|now| now.stamp.order != state.order.stamp.order)
            {
                return Err(RunError::Stopped(Stop::Interrupted));
            }
            Ok(change(tx)?)
        })
    }

    /// Operation 4, up to the beginning. Returns the gate that does not hold.
    fn end_migrations(
        &self,
        job: &Job,
        conn: &Connection,
        retirement: &Retirement,
        is_late: bool,
    ) -> Result<Option<String>> {
        let ended = retirement.list_ended(conn)?;
        let ids = list(ended.iter().map(|id| text(id)));
        let rows = format!("FROM dotfill_migrations WHERE id IN ({ids})");
        if conn.has(WHAT, &format!("SELECT 1 {rows}"), [])? {
            self.cluster.write(&[format!("DELETE {rows}")])?;
        }

        let options = engine::RunOptions { follow: false, ..self.agreed_options(job) };
        for id in &ended {
            self.unmute(conn, id)?;
            let Some(row) = MigrationRow::read(conn, id)? else { continue };
            let file = Migration::parse(&row.text, Path::new(id))?;
            if !retirement.is_used_by(&file) {
                continue;
            }
            if row.phase != Phase::Closed {
                if engine::rollback(self.db, &file, &options, self.monitor)?.outcome
                    != Outcome::Complete
                {
                    return Err(RunError::Stopped(Stop::Interrupted));
                }
            } else if is_late
                && let Some(survey) =
                    publication::survey(conn, id)?.filter(|it| it.pending.count > 0)
            {
                return Ok(Some(format!(
                    "the column is kept here: {} values of migration {id} exist only on this \
                     node, and may be derived from emptied cells; do not publish them; UPDATE \
                     those cells, or restore a newer backup",
                    survey.pending.count
                )));
            }
            engine::forget_with(self.db, id, &options)?;
        }
        Ok(retirement.why_in_use(conn)?)
    }

    /// Empties the columns of a table until nothing is left, or the order is paused.
    fn sweep(
        &self,
        job: &Job,
        retirement: &Retirement,
        derivations: &[Derivation],
        sweep: &mut Sweep,
    ) -> Result<()> {
        let mut conn = connect(self.db)?;
        let agent_start = AgentStart::new(self.db, &conn)?;
        let (mut rows, mut checked_schema) = (ROWS_FIRST, None);
        for batch in (1..u64::MAX).take_while(|_| !job.wake.load(Ordering::Relaxed)) {
            let limits = job.state.lock().order.wanted.limits.clone();
            let tuning = limits.over(&Tuning::default())?;
            if tuning.paused.is_some() {
                return Ok(());
            }
            rows =
                rows.min(tuning.batch_rows_max).min(tuning.rows_per_second.unwrap_or(rows)).max(1);

            agent_start.wait();
            let tx = db::begin_unless(&mut conn, TransactionBehavior::Immediate, WHAT, &job.wake)?;
            let began = Instant::now();
            // Another layout, a new migration and another retirement all change the schema.
            let schema: i64 = tx.setting("schema_version")?;
            if checked_schema.replace(schema) != Some(schema) {
                mute::check_layout(&tx, &job.id)?;
                if let Some(why) = retirement.why_followed(&tx)? {
                    return Err(RunError::refused(&job.id, "it cannot continue", why));
                }
                sweep.guard(&tx, derivations)?;
            }
            let has_more = sweep.next_batch(&tx, rows)?;
            tx.commit().doing(WHAT)?;
            let held = began.elapsed();
            if !has_more || batch.is_multiple_of(BATCHES_PER_CHECKPOINT) {
                // It waits for nobody, and keeps the WAL short.
                conn.execute_batch("PRAGMA wal_checkpoint(PASSIVE)").doing(WHAT)?;
            }
            if !has_more {
                return Ok(());
            }

            let paced = tuning.rows_per_second.map_or(0, |rate| rows * 1_000_000 / rate.max(1));
            threads::rest((held * REST_FACTOR).max(Duration::from_micros(paced)), &job.wake);
            let allowed = Duration::from_millis(tuning.hold_ms);
            let is_short =
                held < if rows < ROWS_THRIFTY { allowed.max(SMALL_HOLD) } else { allowed };
            rows = if is_short { rows + rows / 4 + 1 } else { (rows * 3 / 4).max(ROWS_FIRST) };
        }
        Err(RunError::Stopped(Stop::Interrupted))
    }

    /// Refuses to start migration `id` on a column that is retired, or about to be.
    pub(super) fn check_may_start(conn: &Connection, id: &str, file: &Migration) -> Result<()> {
        for (other, Order { wanted, .. }) in Order::list_readable(conn)? {
            let Some(retirement) = &wanted.retire else { continue };
            let Some(column) = retirement.columns.iter().find(|it| it.is_used_by(file)) else {
                continue;
            };
            let is_decided = retirement::has_begun_anywhere(conn, &other)?;
            // A migration that the retirement will end may still derive its late rows.
            let is_expected = retirement.ends.iter().any(|end| end == id)
                && !Report::all(conn, &other)?.iter().any(has_agreed);
            if is_decided || wanted.end != Some(End::Remove) && !is_expected {
                return Err(retirement::refuse_use(id, column, &other, is_decided));
            }
        }
        Ok(())
    }
}

/// What this node lacks of the writes that its peers made before they muted the columns.
fn missing_writes(conn: &Connection, peers: &[Report]) -> Result<Option<String>> {
    let received = Position::received(conn)?;
    Ok(peers.iter().find_map(|Report { node, site, answer, .. }| {
        let version = answer.as_ref()?.retiring.as_ref()?.muted_at?;
        (received.of(site) < version).then(|| {
            says::waiting_for_writes(node, &format!("site {site} up to version {version}"))
        })
    }))
}
