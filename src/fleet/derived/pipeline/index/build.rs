//! Builds one index: online if that is asked for or the lock would be long, and otherwise in one announced transaction.

use std::fmt::Write;
use std::time::{Duration, Instant};

use super::PreparedIndex;
use super::look::{look, problem};
use crate::db::crdt::corrosion::schema::is_agents_table;
use crate::db::quote::ident;
use crate::db::{Doing, Sql};
use crate::derived::kind::index::resolve::Found;
use crate::derived::plan::rough_build_cost;
use crate::job::Job;
use crate::job::agent_indexes::{owned, record_build};
use crate::job::btree::{self, NewIndex, Writers};
use crate::job::deadline::Timer;
use crate::job::error::{Result, RunError, Stop};
use crate::job::monitor::Stage;
use crate::job::pace::Batch;
use crate::job::session::{Committed, Session};
use crate::job::state;
use crate::job::wal::syncing;

/// The longest gap that is left to others after the build.
const GAP_MAX: Duration = Duration::from_secs(1);

/// The page cache during the build. `SQLite` sorts runs of that size as linked lists, which is fastest while they fit
/// the processor's cache.
const SORTER_KIB: i64 = 1024;
/// Threads that sort runs.
const SORTER_THREADS_MAX: usize = 4;

/// How often the build begins again because others changed the schema or a row meanwhile.
const TRIES: u32 = 20;

/// Builds the index, unless it is there. Returns the seconds that the build took.
///
/// # Errors
/// [`RunError::Index`] naming what stands in the way; nothing was built then.
pub(crate) fn fill(job: &mut Job<'_>, ready: &mut PreparedIndex) -> Result<Option<f64>> {
    let mut last = None;
    let threads = format!("PRAGMA threads = {}", job.threads().min(SORTER_THREADS_MAX));
    job.conn().execute_batch(&threads).doing("configure the sorter")?;
    record_for_agent(job, ready)?;
    for _ in 0..TRIES {
        job.session.accept_schema()?;
        match Found::look(job.conn(), &ready.target)? {
            Found::Same => return adopt(job, ready),
            Found::Other(differences) => return Err(taken(job, ready, &differences)),
            Found::Absent => {}
        }
        let target = &ready.target;
        let index = NewIndex {
            name: target.name.clone().into(),
            table: target.table.name.clone(),
            sql: target.create(),
        };
        // Without an estimate, the lock may be long.
        let lock = || {
            let cost = rough_build_cost(job.conn(), target, target.table.count_rows(job.conn())?);
            Ok(cost.map_or(Duration::MAX, |cost| Duration::from_secs_f64(cost.lock_seconds)))
        };
        if btree::takes_online_way(job, &index, lock)? {
            match build_online(job, ready, index) {
                Err(RunError::SchemaChanged) => continue,
                built => return built.map(Some),
            }
        }
        // Alone on the database, a build that fails delays nobody: the rows are examined only after it has.
        let examine = last.is_some() || job.pace.has_neighbour();
        ready.change.rows_total = look(job, &ready.target, examine)?;
        let estimate = match announce(job, ready)? {
            Some(estimate) => estimate,
            None => btree::estimate_statement(job.conn(), &index)?,
        };
        job.turn()?;
        let rows = ready.change.rows_total;
        job.pace.stage(Stage::Building, 0, rows);
        let began = Instant::now();
        let built = btree::limit_statement(job, &index, estimate, |job, timer| {
            syncing(&job.db, || build_index(&mut job.session, ready, timer))
        });
        match built {
            Ok(done) => {
                // What others need after it is a turn, and no gap as long as the build.
                let done = Committed { hold: done.hold.min(GAP_MAX), ..done };
                *ready = job.pace.after_commit(done, Batch::rows(0).passing(rows));
                return Ok(Some(began.elapsed().as_secs_f64()));
            }
            Err(RunError::SchemaChanged) => {}
            Err(RunError::Db(error)) if error.is_interrupted_statement() => {
                return Err(RunError::Stopped(Stop::Interrupted));
            }
            // The next look names the row.
            Err(RunError::Db(error)) if error.is_row_error() => last = Some(error.to_string()),
            Err(error) => return Err(error),
        }
    }
    match last {
        Some(says) => Err(problem(
            &ready.target,
            &format!("the application keeps writing rows that violate it: {says}"),
        )),
        None => Err(RunError::SchemaChanged),
    }
}

/// Records an index that a Corrosion agent has yet to take over, or hides it from the agent.
fn record_for_agent(job: &mut Job<'_>, ready: &PreparedIndex) -> Result<()> {
    let (id, target) = (job.id(), &ready.target);
    if !is_agents_table(job.conn(), &target.table.name)? {
        return Ok(());
    }
    if target.is_owned && owned::can_be_hidden(job.conn(), &target.name)? {
        job.session.transact_again(|conn| Ok(owned::hide(conn, id, &target.name)?))?;
    }
    if Found::look(job.conn(), target)? == Found::Absent {
        job.session.transact_again(|conn| Ok(record_build(conn, id, &target.name)?))?;
    }
    Ok(())
}

/// Returns the seconds for which the transaction that made the index appear held the write lock.
fn build_online(job: &mut Job<'_>, ready: &mut PreparedIndex, index: NewIndex) -> Result<f64> {
    let (mut after, mut seconds) = (ready.clone(), 0.0);
    after.change.rows_total = ready.target.table.count_rows(job.conn())?;
    (after.change.filled, after.made.made) = (true, true);
    btree::build_recorded(job, &[index], Writers::Application, &mut |conn, create| {
        let began = Instant::now();
        create()?;
        after.made.save(conn)?;
        after.change.save(conn)?;
        seconds = began.elapsed().as_secs_f64();
        Ok(())
    })?;
    *ready = after;
    Ok(seconds)
}

/// One that is there with that definition is not built again; whose it is stays as it is recorded.
fn adopt(job: &mut Job<'_>, ready: &mut PreparedIndex) -> Result<Option<f64>> {
    if btree::is_building(job.conn(), job.id(), &ready.target.name)? {
        btree::abandon(job)?;
    }
    if !ready.change.filled {
        let mut after = ready.change.clone();
        after.filled = true;
        job.session.transact_again(|conn| Ok(after.save(conn)?))?;
        ready.change = after;
    }
    Ok(None)
}

fn taken(job: &Job<'_>, ready: &PreparedIndex, differences: &str) -> RunError {
    let name = ident(&ready.target.name);
    RunError::refused(
        job.id(),
        format!("another connection has created {name} with a different definition: {differences}"),
        format!(
            "`DROP INDEX {name}`, or give the migration's index another name, then repeat the \
                 command"
        ),
    )
}

/// Says how long nobody else will be able to write, and records it for whoever asks for the status. Returns that time,
/// if it is known.
fn announce(job: &mut Job<'_>, ready: &PreparedIndex) -> Result<Option<Duration>> {
    let rows = ready.change.rows_total;
    let (name, table) = (ident(&ready.target.name), ready.target.table.sql());
    let building = format!("building index {name} of {table} is one transaction");
    let cost = match rough_build_cost(job.conn(), &ready.target, rows) {
        Ok(cost) => cost,
        // The temporary folder is full: the build is as safe without the estimate.
        Err(error) => {
            job.monitor.warn(&format!("{building}, of an unknown length: {error}"));
            return Ok(None);
        }
    };
    let tuning = job.pace.tuning();
    let mut says = format!(
        "{building}: other connections cannot write for about {} (an estimate from {} rows), and \
         the WAL grows by about {}",
        seconds(cost.lock_seconds),
        cost.sample_rows,
        megabytes(cost.wal_bytes)
    );
    if cost.lock_seconds * 1000.0 > as_f64(tuning.hold_ms) {
        let _ = write!(says, "; --hold-ms {} does not apply to it", tuning.hold_ms);
    }
    if cost.wal_bytes > tuning.wal_bytes_max {
        let _ = write!(says, "; --wal-bytes-max {} does not apply to it", tuning.wal_bytes_max);
    }
    job.monitor.warn(&says);
    let id = job.id();
    job.session.transact_again(|conn| Ok(state::event(conn, id, "building", &says)?))?;
    Ok(Some(Duration::from_secs_f64(cost.lock_seconds)))
}

fn seconds(seconds: f64) -> String {
    if seconds < 1.0 {
        format!("{:.0} ms", (seconds * 1000.0).max(1.0))
    } else {
        format!("{seconds:.1} s")
    }
}

fn megabytes(bytes: u64) -> String {
    if bytes < 1 << 20 {
        format!("{bytes} bytes")
    } else {
        format!("{:.1} MiB", as_f64(bytes) / 1_048_576.0)
    }
}

#[expect(clippy::cast_precision_loss, reason = "for a comparison with an estimate")]
fn as_f64(n: u64) -> f64 {
    n as f64
}

/// Builds the index. Its build and the record that it is ours are one transaction: a kill at any
/// moment leaves both or neither. A signal ends the build, and leaves neither.
fn build_index(
    session: &mut Session<'_>,
    ready: &PreparedIndex,
    timer: &Timer,
) -> Result<Committed<PreparedIndex>> {
    let mut after = ready.clone();
    after.change.filled = true;
    after.made.made = true;
    let what = format!("build index {}", ident(&ready.target.name));
    let create = ready.target.create();
    let done = session.transact_interruptible(|conn| {
        let usual: i64 = conn.setting("cache_size")?;
        conn.pragma_update(None, "cache_size", -SORTER_KIB).doing(&what)?;
        let built = timer.run_uncancelled(conn, || Ok(conn.execute_batch(&create).doing(&what)?));
        let restored = conn.pragma_update(None, "cache_size", usual).doing(&what);
        built?;
        restored?;
        after.made.save(conn)?;
        Ok(after.change.save(conn)?)
    })?;
    Ok(done.map(|()| after))
}
