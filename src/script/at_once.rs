//! The short way for the files of a folder on a small database that no other process has open, such as a new one: one
//! connection and one copy of the schema for all files, and one transaction for each. It takes no lease, and leaves the
//! same records as the locked way does for a packed file.
//!
//! Files that depend on each other share one transaction, and still get a record each.
//!
//! A file that does not fit, fails or takes too long is rolled back and left to the usual way, which says why.
//!
//! Outside WAL mode, the files of a database with tables get half of `--max-lock` at a time, and
//! then leave a gap. A commit cannot be interrupted, so a slow disk can still make a writer wait
//! longer.

use std::path::Path;
use std::time::{Duration, Instant};

use rusqlite::{Connection, Transaction, TransactionBehavior};

use super::check::{judge, judge_with_losses};
use super::locked::statement;
use super::rollback::rowids;
use super::way::{Recorded, Way};
use super::{application, locked, review};
use crate::analyse::rehearse::Step;
use crate::analyse::settings;
use crate::db::locks::LockWatch;
use crate::db::schema::Objects;
use crate::db::written::WriteMeter;
use crate::db::{self, DbError, Doing, Sql};
use crate::job::application::sqlite_version;
use crate::job::error::Result;
use crate::job::gap::Stretch;
use crate::job::journal::SMALL_BYTES_MAX;
use crate::job::monitor::Monitor;
use crate::job::options::RunOptions;
use crate::job::report::{Outcome, RunReport};
use crate::job::session;
use crate::job::state::proof::Proof;
use crate::job::state::{self, ChangeRow, MigrationRow, Part, Phase};
use crate::job::throttle::SystemClock;
use crate::job::throttle::Tuning;
use crate::migration::Migration;
use crate::runner::log::capture;
use crate::runner::log::orphans;
use crate::runner::replicated::Surveys;
use crate::statement::history;
use crate::statement::ledger::Ledger;

/// A file with its options.
type File<'m> = (&'m Migration, RunOptions);

/// Runs the first of `files`, as many as fit this way, and returns their reports once all of them are durable.
/// Each item is a single file or a group.
pub fn run(
    db: &Path,
    files: &mut dyn Iterator<Item = Vec<File<'_>>>,
    monitor: &dyn Monitor,
) -> Result<Vec<RunReport>> {
    let (mut shared, mut reports) = (None, Vec::<RunReport>::new());
    let (meter, mut counted) = (WriteMeter::start(), 0);
    let mut count_bytes = |report: &mut RunReport| {
        let before = std::mem::replace(&mut counted, meter.bytes());
        report.script.iter_mut().for_each(|script| script.bytes_written += counted - before);
    };
    let file_fits = |(file, options): &File<'_>| !options.sql.repeats(file) && fits(db, options);
    for group in files.take_while(|group| group.iter().all(file_fits)) {
        if shared.is_none() {
            shared = Shared::open(db).ok();
        }
        let Some(shared) = &mut shared else { break };
        let done = shared.run(&group, monitor);
        shared.gaps.iter_mut().for_each(Stretch::after_lock);
        let Ok(Some(mut done)) = done else {
            shared.gaps.iter_mut().for_each(Stretch::leave);
            break;
        };
        done.last_mut().into_iter().for_each(&mut count_bytes);
        reports.extend(done);
    }
    // An interrupted statement leaves its rows there.
    capture::take_events();
    drop(shared);
    if let Some(last) = reports.last_mut() {
        db::make_durable(db)?;
        // The checkpoint that all files share counts for the last one.
        count_bytes(last);
    }
    Ok(reports)
}

/// Whether the database is small and idle, and the options ask for nothing that needs a job.
fn fits(db: &Path, options: &RunOptions) -> bool {
    let sql = &options.sql;
    let asks_for_a_job = options.tuning
        != Tuning { threads: options.tuning.threads, ..Tuning::default() }
        || options.follow
        || options.user_triggers_skipped
        || options.crsqlite.is_some()
        || sql.tracks_writes
        || sql.prepare
        || sql.reversible
        || sql.in_place
        || sql.online_indexes
        || sql.bytes_written_max.is_some()
        || sql.effective_max_lock().is_zero()
        || crate::job::earlier::options::given().steers()
        || crate::compat::Release::Third.is_selected();
    !asks_for_a_job
        && std::fs::metadata(db).is_ok_and(|meta| meta.len() <= SMALL_BYTES_MAX)
        && !LockWatch::new(db).is_in_use()
}

/// What all files use.
struct Shared {
    conn: Connection,
    /// The schema without rows, and the version of the database's schema that it equals.
    scratch: Option<Connection>,
    schema_version: Option<i64>,
    /// If an application may have the database open unseen: it has tables, and is not in WAL mode.
    gaps: Option<Stretch>,
}

impl Shared {
    fn open(db: &Path) -> Result<Self, DbError> {
        let mut conn = session::connect(db)?;
        db::checkpoint_automatically(&mut conn)?;
        conn.busy_timeout(Duration::ZERO).doing("configure the connection")?;
        // A ledger that has no row yet has the number 0. Temporary tables serve all files in turn.
        Ledger::default().create_tables_in(&conn, "temp")?;
        let may_be_open =
            conn.setting::<String>("journal_mode")? != "wal" && Objects::of(&conn).exists()?;
        Ok(Self {
            conn,
            scratch: None,
            schema_version: None,
            gaps: may_be_open.then(|| Stretch::new(SystemClock::real())),
        })
    }

    /// Runs `files` in one transaction. After `None` or an error nothing is written, and `self` is of no further use.
    fn run(&mut self, files: &[File<'_>], monitor: &dyn Monitor) -> Result<Option<Vec<RunReport>>> {
        let (began, options) = (Instant::now(), &files[0].1);
        // The usual way closes a reversible file that is in the way, and ends a purge.
        let is_in_the_way =
            |one: &Ledger| one.way_back.is_some() || one.repeats && one.holds_tables();
        if Ledger::unpacked(&self.conn)?.iter().any(|(_, other)| is_in_the_way(other)) {
            return Ok(None);
        }
        let conn = &self.conn;
        let lock = || {
            Transaction::new_unchecked(conn, TransactionBehavior::Immediate)
                .doing("begin a migration")
        };
        // Where nobody can wait for the lock, the checks are faster under it.
        let early = self.gaps.is_none().then(lock).transpose()?;
        let data_version: i64 = conn.setting("data_version")?;
        let version: i64 = conn.setting("schema_version")?;
        if self.schema_version.is_some_and(|known| known != version) {
            return Ok(None);
        }
        let judged = files.iter().map(|file| judge_new(conn, &mut self.scratch, file));
        let Some(mut judged) = judged.collect::<Result<Option<Vec<_>>>>()? else { return Ok(None) };

        let max_lock = options.sql.effective_max_lock();
        let limit = self.gaps.as_mut().map_or(max_lock, |gaps| gaps.before_lock(max_lock));
        let tx = early.map_or_else(lock, Ok)?;
        if conn.setting::<i64>("data_version")? != data_version {
            return Ok(None);
        }
        if self.schema_version.is_none() {
            let sqlite = sqlite_version(conn, options)?;
            state::create_parts(conn, &[Part::Job])?;
            db::application::record(conn, sqlite)?;
        }
        let Some(mut reports) = apply_all(conn, files, &mut judged, limit)? else {
            return Ok(None);
        };
        self.schema_version = Some(conn.setting("schema_version")?);
        monitor.commit(false);
        tx.commit().doing("commit a migration")?;
        monitor.commit(true);

        for ((migration, _), (_, steps)) in files.iter().zip(&judged) {
            for warning in &application::warnings(migration, steps) {
                warning.send_to(monitor);
            }
        }
        let last = reports.pop().map(|last| RunReport { batches: 1, ..last }.timed(began));
        reports.extend(last);
        Ok(Some(reports))
    }
}

/// The ledger and the steps of a file; `None` if it has begun, or does not fit this way.
fn judge_new(
    conn: &Connection,
    scratch: &mut Option<Connection>,
    (migration, options): &File<'_>,
) -> Result<Option<(Ledger, Vec<Step>)>> {
    let is_recorded = options.sql.history.as_ref().map(|row| row.is_present(conn)).transpose()?;
    if is_recorded.flatten() == Some(true) || Phase::of(conn, migration.id.as_str())?.is_some() {
        return Ok(None);
    }
    history::members::check_runs_once(conn, migration)?;

    // A new database has nothing to lose, and its history may rebuild hundreds of tables.
    let has_rows = |table: &String| {
        let sql = format!("SELECT 1 FROM main.{}", db::quote::ident(table));
        conn.has("look for a row", &sql, []).unwrap_or(false)
    };
    let (ledger, steps, decision) = if review::replaced_tables(migration).any(has_rows) {
        judge_with_losses(conn, scratch, migration, options, Surveys::default())?
    } else {
        judge(conn, scratch, migration, options)?
    };
    let carried = decision.survey().map(|survey| survey.carried_columns(conn, migration, &steps));
    let fits = carried.transpose()?.is_none_or(|columns| columns.is_empty())
        && locked::can_run(conn, &ledger, &steps)?
        && !steps.iter().any(|step| step.upkeep().is_some() || step.attaches());
    Ok(fits.then_some((ledger, steps)))
}

/// Runs and records each file in the caller's transaction; `None` if that takes longer than `limit`.
fn apply_all(
    conn: &Connection,
    files: &[File<'_>],
    judged: &mut [(Ledger, Vec<Step>)],
    limit: Duration,
) -> Result<Option<Vec<RunReport>>> {
    let (began, mut reports) = (Instant::now(), Vec::new());
    for ((migration, options), (ledger, steps)) in files.iter().zip(judged) {
        let (id, left) = (migration.id.as_str(), limit.saturating_sub(began.elapsed()));
        if !reports.is_empty() {
            db::foreign_keys::settle_deferred(conn).doing("check foreign keys")?;
        }

        MigrationRow::insert(conn, id, &migration.digest, &migration.text, Phase::Filling)?;
        let Some(rows_written) = apply(conn, (migration, options), ledger, steps, left)? else {
            return Ok(None);
        };
        let report = complete(conn, (migration, options), ledger)?;
        reports.push(RunReport { outcome: Outcome::Complete, rows_written, ..report });
    }
    Ok(Some(reports))
}

/// Runs the statements, and counts the rows that they write; `None` if that takes longer than `limit`.
fn apply(
    conn: &Connection,
    (migration, options): (&Migration, &RunOptions),
    ledger: &mut Ledger,
    steps: &[Step],
    limit: Duration,
) -> Result<Option<u64>> {
    if steps.is_empty() {
        return Ok(Some(0));
    }
    let (id, equipment) = (migration.id.as_str(), ledger.equipment(options));
    equipment.equip(conn)?;
    equipment.register(conn).doing("register dotfill's functions")?;
    settings::delete_securely(conn, migration)?;
    db::fire_triggers(conn, true)?;
    ledger.keeps_undo = !options.sql.no_undo && !options.close;
    if locked::can_roll_back_after(ledger, steps) {
        let keys = orphans::list_keys_to_search(conn, ledger, steps)?;
        ledger.missing_parents = orphans::find_missing_parents(conn, &keys)?;
        if ledger.missing_parents.values().any(|all| all.len() > orphans::MISSING_IN_LEDGER_MAX) {
            return Ok(None);
        }
    }
    let mut changes = locked::counters(conn, id, steps)?;
    let _ = db::absent::has_compared();
    let (written, is_late) = locked::deadline::within(conn, Some(limit), &options.cancel, || {
        locked::apply(conn, ledger, steps, &mut |step, ledger| {
            statement::check_drop(conn, (migration, options), ledger, step)
        })
    });
    let is_cancelled = locked::deadline::is_cancelled(&options.cancel);
    if is_late || is_cancelled || db::absent::has_compared() || conn.is_autocommit() {
        return Ok(None);
    }
    Ok(Some(locked::record(conn, (id, steps), &mut changes, &written?)?))
}

/// Records the file as verified and packed, writes its history row, and closes it if the options say so.
fn complete(
    conn: &Connection,
    (migration, options): (&Migration, &RunOptions),
    ledger: &mut Ledger,
) -> Result<RunReport> {
    let (id, temporary) = (migration.id.as_str(), ledger.clone());
    let clear = format!("DELETE FROM {}", temporary.table("undo"));
    let digest = ledger.summarise_log(conn)?.0;
    if !ledger.keeps_undo {
        conn.run("delete the undo log", &clear, [])?;
        ledger.verified = 0;
    }
    ledger.create_row(conn, id)?;
    temporary.copy_to_shared(conn, ledger.n)?;
    let keyless = rowids::list_named_by_rowid(conn, &temporary)?;
    conn.run("move the undo log", &clear, [])?;
    ledger.is_packed = true;
    rowids::date_indexes(conn, ledger, &keyless)?;
    let reason = "the database is small, and no other program was using it";
    ledger.way = Some(Recorded::of_file(Way::Locked, reason));
    ledger.save(conn)?;
    history::complete(conn, migration, options)?;
    let (phase, mut rows) = (if options.close { Phase::Closed } else { Phase::Following }, 0);
    for change in ChangeRow::of(conn, id)? {
        rows += change.counters.rows_passed;
        ChangeRow { phase, ..change }.save(conn)?;
    }
    let detail = format!("{} statements done in one transaction", ledger.done.len());
    state::event(conn, id, "verified", &detail)?;
    Proof { rows, digest, ..Proof::default() }.save(conn, id, phase)?;
    let mut report = RunReport::new(id);
    super::report(conn, migration, &mut report)?;
    Ok(report)
}
