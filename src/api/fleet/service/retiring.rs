//! Retiring columns on this node ([`crate::api::fleet::retirement`]).
//!
//! # Operations
//! 1. A node that was away or is restored closes the migrations that used the columns.
//! 2. It passes the gates of a drop by what it has received, and forgets those migrations.
//! 3. It mutes the columns, and empties them in batches.
//! 4. It repeats the sweep for whatever arrives later.

use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use rusqlite::{Connection, TransactionBehavior};

use super::Node;
use super::job::{Job, State};
use super::plan::Next;
use crate::api::engine::{self, RunOptions};
use crate::api::fleet::mute::{self, ColumnName};
use crate::api::fleet::orders::Order;
use crate::api::fleet::retirement::{Retirement, list_retired};
use crate::db::cluster::AgentStart;
use crate::db::{self, Doing, Table, threads};
use crate::job::error::{Result, RunError, Stop};
use crate::job::session::connect;
use crate::job::state::{MigrationRow, Phase};
use crate::job::throttle::Tuning;
use crate::migration::Migration;
use crate::script::why_column_is_needed;

/// The rows of the first batch. Later ones follow the time that the lock was held.
const ROWS_FIRST: u64 = 16;
/// After a batch, the application has the lock for this many times as long.
const REST_FACTOR: u32 = 3;

impl Node<'_> {
    pub(super) fn plan_retirement(
        job: &Job,
        conn: &Connection,
        state: &State,
        retirement: &Retirement,
    ) -> Result<Next> {
        if retirement.is_complete(conn, &job.id)? {
            job.update(state, |attempt| attempt.is_retired = true);
            return Ok(Next::Nothing);
        }
        let is_paused = state.order.wanted.limits.0.contains_key("paused");
        Ok(if is_paused { Next::WaitFor("paused: fleet pause".to_owned()) } else { Next::Act })
    }

    /// Returns the gate that does not hold yet, if there is one.
    pub(super) fn retire(&self, job: &Job, retirement: &Retirement) -> Result<Option<String>> {
        let conn = self.cluster.reader()?;
        let (columns, triggers) =
            (retirement.list_present(&conn)?, retirement.triggers(&conn, &job.id)?);
        if !mute::is_current(&conn, &job.id, &triggers)? {
            if let Some(why) = self.pass_gates(job, &conn, retirement)? {
                return Ok(Some(why));
            }
            self.change_schema(&conn, |tx| {
                mute::replace(tx, &job.id, &triggers)?;
                columns.iter().try_for_each(|column| column.begin_sweep(tx))
            })?;
        }
        columns.into_iter().try_for_each(|column| self.sweep(job, column)).map(|()| None)
    }

    /// Operations 1 and 2.
    fn pass_gates(
        &self,
        job: &Job,
        conn: &Connection,
        retirement: &Retirement,
    ) -> Result<Option<String>> {
        let options = RunOptions { follow: false, ..self.agreed_options(job) };
        let mut ended = Vec::new();
        for id in &retirement.ends {
            // A later order may have taken that id.
            if Order::read(conn, id)?.is_none() {
                // This node may have missed the end of a rolling add.
                self.unmute(conn, id)?;
                ended.extend(MigrationRow::read(conn, id)?);
            }
        }
        let is_open = |row: &&MigrationRow| !matches!(row.phase, Phase::Closed | Phase::RolledBack);
        for row in ended.iter().filter(is_open) {
            let migration = Migration::parse(&row.text, Path::new(&row.id))?;
            engine::run(self.db, &migration, &options, self.monitor)?;
            engine::close(self.db, &migration, &options, self.monitor)?;
        }

        let retired = list_retired(conn)?;
        for column in retirement.list_present(conn)? {
            if let Some(why) = why_column_is_needed(conn, &column.table, &column.column)? {
                return Ok(Some(format!(
                    "column {column} is kept here: {why}. If this node was restored, it may have \
                     derived from emptied cells: restore a newer backup instead"
                )));
            }
            if let Some(why) = column.why_kept(conn, &retired)? {
                return Ok(Some(format!("column {column} is kept here: {why}")));
            }
        }
        for row in ended {
            engine::forget_with(self.db, &row.id, &options)?;
        }
        Ok(None)
    }

    /// Empties a column until nothing is left, or the order is paused.
    fn sweep(&self, job: &Job, column: &ColumnName) -> Result<()> {
        let (mut conn, what) = (connect(self.db)?, "empty a retired column");
        let table = Table::read(&conn, &column.table)?;
        let agent_start = AgentStart::new(self.db, &conn)?;
        let mut rows = ROWS_FIRST;
        while !job.wake.load(Ordering::Relaxed) {
            let limits = job.state.lock().order.wanted.limits.clone();
            let tuning = limits.over(&Tuning::default())?;
            if tuning.paused.is_some() {
                return Ok(());
            }
            rows =
                rows.min(tuning.batch_rows_max).min(tuning.rows_per_second.unwrap_or(rows)).max(1);

            agent_start.wait();
            let tx = db::begin_unless(&mut conn, TransactionBehavior::Immediate, what, &job.wake)?;
            let began = Instant::now();
            let has_more = column.sweep(&tx, &table, rows)?;
            tx.commit().doing(what)?;
            let held = began.elapsed();
            if !has_more {
                return Ok(());
            }
            // It waits for nobody, and keeps the WAL short.
            conn.execute_batch("PRAGMA wal_checkpoint(PASSIVE)").doing(what)?;

            let paced = tuning.rows_per_second.map_or(0, |rate| rows * 1_000_000 / rate.max(1));
            threads::rest((held * REST_FACTOR).max(Duration::from_micros(paced)), &job.wake);
            let is_short = held < Duration::from_millis(tuning.hold_ms);
            rows = if is_short { rows + rows / 4 + 1 } else { (rows * 3 / 4).max(ROWS_FIRST) };
        }
        Err(RunError::Stopped(Stop::Interrupted))
    }
}
