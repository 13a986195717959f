//! The short way for a small file that nobody else has open: one connection and one transaction for all of
//! it. What is checked, written and verified is that of the long way, whose functions do it.
//!
//! Whatever does not fit (others have the file, a row fails, it takes too long) is rolled back and left to
//! the long way, which waits, and tells more.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rusqlite::config::DbConfig;
use rusqlite::{Connection, Transaction, TransactionBehavior};

use super::close::closed_proof;
use super::job::{Purpose, check, has_triggers};
use super::order::Order;
use super::run::finished;
use super::settings::Settings;
use super::{ChangeReport, Outcome, RunOptions, RunReport, attest, marks};
use crate::db::locks::LockWatch;
use crate::db::{self, DbError, Doing, Sql};
use crate::error::{Result, RunError};
use crate::layout::{Subject, note_schema_drop};
use crate::migration::{Change, Migration};
use crate::monitor::{Monitor, Quiet};
use crate::plan::ResolvedChange;
use crate::split::{Range, Splitter};
use crate::state::{self, ChangeRow, MigrationRow, Phase};
use crate::throttle::Tuning;
use crate::verify::{Proof, Prover, RangeDigest, RangeProof};
use crate::write::{ALL_ROWS, Prepared, Share, any_dirty, connect, fill_whole, watch};

/// The largest file that is worth a try.
const BYTES_MAX: u64 = 8 << 20;
/// How long others may find the file locked. Who has it open in rollback mode cannot be seen.
const HOLD: Duration = Duration::from_millis(50);

/// Runs `migration` at once; `None` if it has to go the long way, with nothing written.
pub(super) fn run(
    db: &Path,
    migration: &Migration,
    options: &RunOptions,
    monitor: &dyn Monitor,
) -> Result<Option<RunReport>> {
    options.check()?;
    if !fits(db, migration, options) {
        return Ok(None);
    }
    let began = Instant::now();
    let mut conn = connect(db, None)?;
    let known =
        state::exists(&conn)? && MigrationRow::read(&conn, migration.id.as_str())?.is_some();
    let schema = version(&conn)?;
    let fit = fit(&mut conn, db, migration, options)?;
    let (resolved, order) = &*fit;
    let plain = |change: &ResolvedChange| {
        change.column().is_some_and(|change| change.target.layout.is_plain())
    };
    if !resolved.iter().all(plain) {
        return Ok(None);
    }
    for change in resolved.iter().filter_map(ResolvedChange::column) {
        if change.target.table.count_rows(&conn)? > options.tuning.batch_rows_max {
            return Ok(None);
        }
    }
    let share = Share { rows: u64::MAX, time: HOLD / 4, pages: u64::MAX };
    if known {
        if options.close || Settings::read(&conn, migration.id.as_str())? != Settings::default() {
            return Ok(None);
        }
        let (verified, _) = watch(&mut conn, share, |conn| verify(conn, migration, resolved))?;
        return Ok(verified.unwrap_or(None).map(|report| timed(report, began)));
    }
    if order.is_read || has_triggers(resolved) {
        return Ok(None);
    }
    // Our own triggers are not to note what we write.
    conn.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, false)
        .doing("configure triggers")?;
    conn.busy_timeout(Duration::ZERO).doing("configure the connection")?;
    let _ = db::absent::has_compared();
    let (done, late) = watch(&mut conn, share, |conn| {
        let tx = Transaction::new_unchecked(conn, TransactionBehavior::Immediate)
            .doing("begin a migration")?;
        if version(&tx)? != schema {
            return Ok(None);
        }
        let done = fill(&tx, migration, &order.changes, resolved)?;
        let Some((mut report, digest)) = done else { return Ok(None) };
        record(&tx, options.close, &mut report, digest)?;
        if db::absent::has_compared() || tx.is_autocommit() {
            return Ok(None);
        }
        monitor.commit(false);
        tx.commit().doing("commit a migration")?;
        monitor.commit(true);
        Ok::<_, RunError>(Some(report))
    })?;
    let Ok(Some(report)) = done else { return Ok(None) };
    debug_assert!(!late, "what was interrupted is not committed");
    conn.close().map_err(|(_, source)| DbError::Sql { doing: "close it".to_owned(), source })?;
    db::make_closed_durable(db)?;
    Ok(Some(timed(report, began)))
}

fn timed(report: RunReport, began: Instant) -> RunReport {
    finished(RunReport { seconds: began.elapsed().as_secs_f64(), ..report })
}

/// The changes as they fit a database, and their order.
type Fit = Arc<(Vec<ResolvedChange>, Order)>;

/// What [`check`] finds. Most of many files have the same schema: it is looked into once.
fn fit(
    conn: &mut Connection,
    db: &Path,
    migration: &Migration,
    options: &RunOptions,
) -> Result<Fit> {
    static LAST: Mutex<Option<(blake3::Hash, Fit)>> = Mutex::new(None);
    let look =
        |conn: &mut Connection| Ok(Arc::new(check(conn, db, migration, Purpose::Derive, options)?));
    // What other migrations do here counts too.
    if state::exists(conn)? {
        return look(conn);
    }
    let schema = "SELECT coalesce(group_concat(type || ' ' || name || ' ' || coalesce(sql, ''), \
                  char(10)), '') FROM sqlite_schema";
    let schema: String = conn.value("read the schema", schema, [])?;
    let mut hasher = blake3::Hasher::new();
    hasher.update(&migration.digest).update(&[u8::from(options.user_triggers_allowed)]);
    let hash = hasher.update(schema.as_bytes()).finalize();
    if let Some((last, fit)) = &*LAST.lock()
        && *last == hash
    {
        return Ok(Arc::clone(fit));
    }
    let fit: Fit = look(conn)?;
    *LAST.lock() = Some((hash, Arc::clone(&fit)));
    Ok(fit)
}

/// Whether a file of that many bytes is small enough.
pub(crate) fn may_run_at_once(bytes: u64) -> bool {
    bytes <= BYTES_MAX
}

/// As [`super::run`], for callers who come back to the file if this is `None`: others have it open, or it
/// needs more than one transaction.
pub(crate) fn run_at_once(
    db: &Path,
    migration: &Migration,
    options: &RunOptions,
) -> Result<Option<RunReport>> {
    run(db, migration, options, &Quiet)
}

/// Whether the file and what is asked for are of the kind that the short way is for.
fn fits(db: &Path, migration: &Migration, options: &RunOptions) -> bool {
    let is_column = |change: &Change| matches!(change, Change::Column(_));
    let Tuning {
        hold_ms,
        rows_per_second,
        bytes_per_second,
        pause_when,
        window,
        stage_percent,
        ..
    } = &options.tuning;
    let is_limited = *hold_ms != Tuning::default().hold_ms
        || rows_per_second.is_some()
        || bytes_per_second.is_some()
        || pause_when.is_some()
        || window.is_some()
        || stage_percent.is_some();
    let is_small = std::fs::metadata(db).is_ok_and(|meta| may_run_at_once(meta.len()));
    is_small
        && !is_limited
        && !options.follow
        && options.crsqlite.is_none()
        && migration.changes.iter().all(is_column)
        && !LockWatch::new(db).is_in_use()
}

fn version(conn: &Connection) -> Result<i64, DbError> {
    conn.value("read the schema's version", "PRAGMA schema_version", [])
}

/// Fills and verifies every change inside the caller's transaction; `None` if a row does not hold what it
/// should, which the long way looks into.
fn fill(
    conn: &Connection,
    migration: &Migration,
    order: &[usize],
    resolved: &[ResolvedChange],
) -> Result<Option<(RunReport, RangeDigest)>> {
    let id = migration.id.as_str();
    state::create_parts(conn, &[])?;
    MigrationRow::insert(conn, id, &migration.digest, &migration.text, Phase::Filling)?;
    let mut sum = Sum::new(id);
    for &index in order {
        let Some(change) = resolved[index].column() else { return Ok(None) };
        let whole = fill_whole(conn, change.clone(), id, index)?;
        sum.report.rows_written += whole.prepared.change.counters.rows_written;
        if !sum.verify(conn, index, &whole.prepared, whole.rows.as_ref(), whole.users)? {
            return Ok(None);
        }
    }
    sum.report.batches = 1;
    Ok(Some(sum.finish()))
}

/// Verifies every row once more of a migration that was done before; `None` if there is anything to derive or
/// to mend. Writes nothing.
fn verify(
    conn: &Connection,
    migration: &Migration,
    resolved: &[ResolvedChange],
) -> Result<Option<RunReport>> {
    let conn = conn.unchecked_transaction().doing("begin a snapshot")?;
    let id = migration.id.as_str();
    let row = MigrationRow::read(&conn, id)?.filter(|row| row.phase == Phase::Following);
    let Some(proof) = row.as_ref().and_then(attest::recorded) else { return Ok(None) };
    if !attest::is_unchanged(&conn, id, &proof)? {
        return Ok(None);
    }
    let mut sum = Sum::new(id);
    for (index, (change, resolved)) in
        ChangeRow::of(&conn, id)?.into_iter().zip(resolved).enumerate()
    {
        let Some(resolved) = resolved.column() else { return Ok(None) };
        let (mut target, mut users) = (Box::new(resolved.target.clone()), 0);
        target.recorded(&change);
        let prepared = Prepared { subject: Subject::Column(target.clone()), change };
        if target.strategy.writes_cells() {
            let lost = marks::lost(&conn, migration, &prepared.change, &prepared.subject)?;
            if !lost.is_empty() || any_dirty(&conn, target.n)? {
                return Ok(None);
            }
            let sql = format!("SELECT count(*) FROM {}", target.user_table());
            users = conn.value("count user-owned cells", &sql, [])?;
        }
        let rows = Splitter::new(&conn, &target.table, ALL_ROWS, None).next_range()?;
        if !sum.verify(&conn, index, &prepared, rows.as_ref(), users)? {
            return Ok(None);
        }
    }
    sum.report.phase = Phase::Following.to_string();
    Ok(Some(sum.finish().0))
}

/// What all changes have come to.
struct Sum {
    report: RunReport,
    digest: RangeDigest,
    changes: Vec<(usize, ChangeReport)>,
}

impl Sum {
    fn new(id: &str) -> Self {
        let report = RunReport { outcome: Outcome::Complete, ..RunReport::new(id) };
        Self { report, digest: RangeDigest::default(), changes: Vec::new() }
    }

    /// Verifies `rows` of change number `index`, of whose cells users own so many; false if some do not hold
    /// what they should.
    fn verify(
        &mut self,
        conn: &Connection,
        index: usize,
        Prepared { subject, change }: &Prepared,
        rows: Option<&Range>,
        users: u64,
    ) -> Result<bool> {
        let Subject::Column(target) = subject else { return Ok(false) };
        let proof = match rows {
            Some(rows) => Prover::new(conn, subject).prove_within(rows)?,
            None => RangeProof::default(),
        };
        let users = if target.strategy.writes_cells() { users } else { proof.differing };
        self.report.rows_total += proof.digest.rows;
        self.report.rows_skipped += proof.skipped;
        self.report.rows_user_owned += users;
        self.report.rows_overwritable += if target.overwrite { 0 } else { users };
        self.digest += proof.digest;
        let writes = self.report.rows_written > 0 && target.strategy.writes_cells();
        let told = ChangeReport {
            table: change.table.clone(),
            column: change.column.clone(),
            strategy: change.strategy.clone(),
            evaluated_by: if writes { "writer" } else { "nobody" }.to_owned(),
            empty: target.empty_words(),
            column_added: writes && change.column_added,
            rows_verified: proof.digest.rows,
            digest: Some(proof.digest.to_hex()),
            ..ChangeReport::default()
        };
        self.changes.push((index, told));
        Ok(proof.unproven == 0)
    }

    fn finish(mut self) -> (RunReport, RangeDigest) {
        self.changes.sort_by_key(|(index, _)| *index);
        self.report.changes = self.changes.into_iter().map(|(_, change)| change).collect();
        self.report.digest = Some(self.digest.to_hex());
        self.report.sum_up();
        (self.report, self.digest)
    }
}

/// Records the proof, and ends the migration if that was asked for.
fn record(
    conn: &Connection,
    close: bool,
    report: &mut RunReport,
    digest: RangeDigest,
) -> Result<()> {
    let id = report.migration.clone();
    let found = Proof {
        rows: digest.rows,
        rows_skipped: report.rows_skipped,
        rows_user_owned: report.rows_user_owned,
        digest: digest.to_hex(),
        ..Proof::default()
    };
    let proof = attest::signed(found, conn, &id, 0)?;
    let text = serde_json::to_string(&proof).unwrap_or_default();
    MigrationRow::set_phase(conn, &id, Phase::Following, Some(&text))?;
    let mut phase = Phase::Following;
    if close {
        phase = Phase::Closed;
        for change in ChangeRow::of(conn, &id)? {
            conn.execute_batch(&note_schema_drop(change.n)).doing("drop dotfill's triggers")?;
            ChangeRow { phase, ..change }.save(conn)?;
        }
        let proof = closed_proof(conn, &id)?;
        MigrationRow::set_phase(conn, &id, phase, proof.as_deref())?;
    }
    report.phase = phase.to_string();
    Ok(())
}
