//! The *short way* for SQL files on a small database, such as a new one. All files share one connection and one copy of
//! the schema, and each file runs in one transaction. The short way takes no lease. It leaves the same records as a
//! file that has run locked and was then *packed*, which moves its undo log into a table that all files share. The
//! *usual way*, by contrast, is a job with a lease.
//!
//! The files of a folder always try the short way. A single file tries it only in a command over many databases, and
//! still reports the way that it would have taken alone. The same holds for its [`rollback`] and its down migration.
//! The databases of one command also share their [`judgements`]: the results of checking a file and choosing its way.
//!
//! Files that depend on each other share one transaction, and still get a record each.
//!
//! If a file does not qualify, fails or takes too long, its transaction is rolled back. The file then runs in the usual
//! way, which reports any error.
//!
//! Another process may have the database open only in a command over many databases. Beside such a process, the files
//! hold the write lock for at most half of `--max-lock` at a time, and then leave a gap. They do the same on a database
//! that has tables and is not in WAL mode, where other processes cannot be seen. A commit cannot be interrupted, so a
//! slow disk can still make a writer wait longer.
//!
//! Terms in this file:
//!
//! - A *step* is one statement of the file, with what its analysis has found out.
//! - The *ledger* is the state that the database stores for the file.

mod basis;
mod cores;
mod judgements;
mod rollback;

use std::path::Path;
use std::time::{Duration, Instant};

use rusqlite::{Connection, Transaction, TransactionBehavior};

use self::cores::Core;
use self::judgements::Findings;
pub use self::judgements::Judgements;
pub use self::rollback::roll_back;
use super::check::{Turn, judge_knowing, judge_with_losses};
use super::locked::statement;
use super::rollback::rowids;
use super::way::{Decision, Recorded, Way};
use super::{application, locked, review};
use crate::analyse::rehearse::{Step, statements};
use crate::analyse::settings;
use crate::db::locks::LockWatch;
use crate::db::schema::Objects;
use crate::db::written::WriteMeter;
use crate::db::{self, DbError, Doing, Sql};
use crate::job::application::sqlite_version;
use crate::job::deadline::{Limit, Timer};
use crate::job::error::Result;
use crate::job::gap::Stretch;
use crate::job::journal::is_small;
use crate::job::monitor::Monitor;
use crate::job::options::RunOptions;
use crate::job::precondition;
use crate::job::report::{Outcome, RunReport};
use crate::job::session;
use crate::job::settings::Settings;
use crate::job::state::proof::Proof;
use crate::job::state::{self, ChangeRow, MigrationRow, Part, Phase};
use crate::job::throttle::SystemClock;
use crate::job::throttle::Tuning;
use crate::migration::Migration;
use crate::migration::script::Action;
use crate::runner::log::capture;
use crate::runner::log::orphans;
use crate::runner::replicated::Surveys;
use crate::statement::history;
use crate::statement::ledger::{Ledger, Records};
use crate::text::name::SqlName;
use crate::warning::{self, RunWarning};

/// How long a worker waits for the application's transaction to end. The usual way waits longer, because a signal can
/// interrupt its wait, but not this one.
const WAIT_MAX: Duration = Duration::from_millis(100);

/// A file with its options.
type File<'m> = (&'m Migration, RunOptions);

/// The ledger of a new file, and its steps.
type Judged = (Ledger, Vec<Step>);

/// The resources that a command over many databases provides to the short way for one of them.
pub struct Among<'a> {
    pub judgements: &'a Judgements,
    /// A write connection. Afterwards this holds the connection that has run the files, or `None` if a file needs the
    /// usual way.
    pub conn: &'a mut Option<Connection>,
    /// Whether the files share a transaction only to save work, and not because they depend on each other. That is
    /// allowed only if their judgement follows from the schema alone (`Findings::OfSchema`).
    pub joins_all: bool,
}

/// Runs a single file by the short way. Returns `None` if it needs the usual way. With `trusts_record`, a file that the
/// short way has already finished is reported from its record, without further checks.
pub fn run_single(
    db: &Path,
    (migration, options): File<'_>,
    among: Among<'_>,
    trusts_record: bool,
    monitor: &dyn Monitor,
) -> Result<Option<RunReport>> {
    let began = Instant::now();
    if options.sql.prove || statements(migration).is_empty() {
        return Ok(None);
    }
    if let Some(conn) = among.conn.as_ref().filter(|_| trusts_record)
        && let Ok(Some(report)) = report_earlier_run((conn, db), migration, &options)
    {
        make_durable(conn, db)?;
        return Ok(Some(report.timed(began)));
    }
    let mut files = std::iter::once(vec![(migration, options)]);
    Ok(run(db, &mut files, Some(among), monitor)?.pop())
}

/// The report of a file that is already finished and packed. Returns `None` if it is not, or if the options ask for
/// further work.
fn report_earlier_run(
    (conn, db): (&Connection, &Path),
    migration: &Migration,
    options: &RunOptions,
) -> Result<Option<RunReport>> {
    let (id, conn) =
        (migration.id.as_str(), &conn.unchecked_transaction().doing("begin a snapshot")?);
    let is_finished = |row: MigrationRow| {
        row.digest == migration.digest
            && (row.phase == Phase::Closed || row.phase == Phase::Following && !options.close)
    };
    let is_over = MigrationRow::read(conn, id)?.is_some_and(is_finished)
        && Ledger::read(conn, id)?
            .is_some_and(|ledger| ledger.is_packed() && ledger.settings.group.is_none())
        && options.sql.history.is_none()
        && !options.sql.repeats(migration)
        && !needs_job(options)
        && fits_among_many(db, Some(conn))
        && basis::is_plain(conn, options)?;
    if !is_over {
        return Ok(None);
    }
    let mut report = RunReport { outcome: Outcome::Complete, ..RunReport::new(id) };
    super::report(conn, migration, &mut report)?;
    report.script.iter_mut().for_each(|script| script.ran_earlier = true);
    Ok(Some(report))
}

/// Runs `files` in order until one needs the usual way, and returns their reports once all of them are durable. Each
/// item is a single file or a group.
pub fn run(
    db: &Path,
    files: &mut dyn Iterator<Item = Vec<File<'_>>>,
    mut among: Option<Among<'_>>,
    monitor: &dyn Monitor,
) -> Result<Vec<RunReport>> {
    let (mut shared, mut reports) = (None::<Shared<'_>>, Vec::<RunReport>::new());
    let (meter, mut counted) = (WriteMeter::start(), 0);
    let mut count_bytes = |report: &mut RunReport| {
        let before = std::mem::replace(&mut counted, meter.bytes());
        report.script.iter_mut().for_each(|script| script.bytes_written += counted - before);
    };
    let group_fits = |group: &Vec<File<'_>>| {
        group.iter().all(|(file, options)| !options.sql.repeats(file) && !needs_job(options))
    };
    let joins_all = among.as_ref().is_some_and(|among| among.joins_all);
    let judgements = among.as_ref().map(|among| among.judgements);
    let mut lent = among.as_mut().and_then(|among| among.conn.take());
    for group in files.take_while(group_fits) {
        let conn = shared.as_ref().map(|shared| &shared.conn).or(lent.as_ref());
        let db_fits = match among {
            Some(_) => fits_among_many(db, conn),
            None => fits_alone(db, conn),
        };
        if !db_fits {
            break;
        }
        if shared.is_none() {
            shared = Shared::open(db, lent.take(), judgements).ok();
        }
        let Some(shared) = &mut shared else { break };
        let done = shared.run(&group, joins_all, monitor);
        shared.gaps.iter_mut().for_each(Stretch::after_lock);
        let Ok(Some(mut done)) = done else {
            shared.gaps.iter_mut().for_each(Stretch::leave);
            among = None;
            break;
        };
        done.last_mut().into_iter().for_each(&mut count_bytes);
        reports.extend(done);
    }
    // An interrupted statement leaves behind the rows that temporary triggers have captured for its undo log, so they
    // are discarded here.
    capture::take_events();
    let kept = among.zip(shared.map(|shared| shared.conn));
    if let Some(last) = reports.last_mut() {
        match kept {
            Some((among, conn)) => make_durable(among.conn.insert(conn), db)?,
            None => db::make_durable(db)?,
        }
        // The bytes of the WAL checkpoint, which serves all files, are counted for the last file.
        count_bytes(last);
    }
    Ok(reports)
}

/// Like [`db::make_durable`], but while `conn` stays open. Closing `conn` afterwards does not change the database file.
fn make_durable(conn: &Connection, db: &Path) -> Result<(), DbError> {
    // A checkpoint syncs the WAL before it copies pages, and syncs the database once it has copied all of them.
    let is_copied = |row: &rusqlite::Row<'_>| {
        let (is_busy, pages, copied): (bool, i64, i64) = row.try_into()?;
        Ok(!is_busy && pages > 0 && copied == pages)
    };
    let copied = (!db::has_litestream(conn)?)
        .then(|| conn.first("copy the WAL", "PRAGMA main.wal_checkpoint(PASSIVE)", [], is_copied));
    if matches!(copied, Some(Ok(Some(true)))) { Ok(()) } else { db::make_durable(db) }
}

/// Whether nobody has paused the migration or set limits for it. Only a job obeys such requests.
fn has_no_requests(conn: &Connection, id: &str) -> Result<bool, DbError> {
    Ok(Settings::read(conn, id)?.in_force().0.is_empty())
}

/// Decides when the time `limit` applies to a transaction that only changes the schema, or whose worker may be slow only
/// because it waits for a core. Normally it applies only while another process has the database open, as in the locked
/// way. It always applies if the user has set `--max-lock`, or outside WAL mode, where other processes cannot be seen.
fn lock_limit(conn: &Connection, options: &RunOptions, limit: Duration) -> Result<Limit, DbError> {
    let sees_others = conn.setting::<String>("journal_mode")? == "wal";
    Ok(if sees_others && options.sql.max_lock.is_none() {
        Limit::BesideOthers(limit)
    } else {
        Limit::Total(limit)
    })
}

/// Whether the database is small and idle, and the options ask for nothing that needs the usual way.
fn fits(db: &Path, options: &RunOptions) -> bool {
    !needs_job(options) && fits_alone(db, None)
}

fn needs_job(options: &RunOptions) -> bool {
    let sql = &options.sql;
    options.tuning != Tuning { threads: options.tuning.threads, ..Tuning::default() }
        || options.follow
        || options.user_triggers_skipped
        || options.crsqlite.is_some()
        || sql.engine.tracks_writes
        || sql.prepare
        || sql.reversible
        || sql.in_place
        || sql.online_indexes
        || sql.bytes_written_max.is_some()
        || sql.effective_max_lock().is_zero()
}

/// Whether the database is small and idle.
fn fits_alone(db: &Path, conn: Option<&Connection>) -> bool {
    is_small(db, conn) && !LockWatch::new(db).is_in_use()
}

/// Whether the database is small, and either idle or open in WAL mode, where a transaction blocks no reader.
fn fits_among_many(db: &Path, conn: Option<&Connection>) -> bool {
    let locks = LockWatch::new(db);
    is_small(db, conn) && (!locks.is_in_use() || locks.neighbour().is_some())
}

/// The connection and the state that all files on one database share.
struct Shared<'s> {
    db: &'s Path,
    conn: Connection,
    judgements: Option<&'s Judgements>,
    /// A copy of the schema without rows, and the `schema_version` of the database that it matches.
    scratch: Option<Connection>,
    schema_version: Option<i64>,
    /// The `data_version` at which no other migration blocked new files. A file that has taken the short way blocks none.
    unblocked_at: Option<i64>,
    /// Leaves gaps between the transactions. It is set if an application has the database open, or could have it open
    /// unnoticed. The latter is the case for a database that has tables and is not in WAL mode.
    gaps: Option<Stretch>,
    /// Whether another process was seen to have the database open.
    is_live: bool,
}

impl<'s> Shared<'s> {
    fn open(
        db: &'s Path,
        lent: Option<Connection>,
        judgements: Option<&'s Judgements>,
    ) -> Result<Self, DbError> {
        let mut conn =
            session::equip(lent.map_or_else(|| session::open(db), session::adopt)?, None)?;
        db::checkpoint_automatically(&mut conn)?;
        conn.busy_timeout(Duration::ZERO).doing("configure the connection")?;
        // The default ledger has the number 0. Its tables are created in `temp`, and each file uses them in turn.
        Ledger::default().create_tables_in(&conn, "temp")?;
        let may_be_open =
            conn.setting::<String>("journal_mode")? != "wal" && Objects::of(&conn).exists()?;
        Ok(Self {
            db,
            conn,
            judgements,
            scratch: None,
            schema_version: None,
            unblocked_at: None,
            gaps: may_be_open.then(|| Stretch::new(SystemClock::real())),
            is_live: false,
        })
    }

    /// Checks whether an application has the database open. If so, the connection waits for that application's
    /// transactions from now on, for at most `max_lock`.
    fn notice_application(&mut self, max_lock: Duration) -> Result<(), DbError> {
        if !self.is_live && LockWatch::new(self.db).neighbour().is_some() {
            self.is_live = true;
            self.gaps.get_or_insert_with(|| Stretch::new(SystemClock::real()));
            self.conn.busy_timeout(max_lock.min(WAIT_MAX)).doing("configure the connection")?;
        }
        Ok(())
    }

    /// Runs `files` in one transaction. If this returns `None` or an error, nothing was written, and `self` must not be
    /// used again.
    fn run(
        &mut self,
        files: &[File<'_>],
        joins_all: bool,
        monitor: &dyn Monitor,
    ) -> Result<Option<Vec<RunReport>>> {
        let (began, options) = (Instant::now(), &files[0].1);
        let max_lock = options.sql.effective_max_lock();
        self.notice_application(max_lock)?;
        let conn = &self.conn;
        let lock = || {
            Transaction::new_unchecked(conn, TransactionBehavior::Immediate)
                .doing("begin a migration")
        };
        // If no other program can be waiting for the lock, it is taken now, because the checks are faster inside a
        // transaction.
        let early = self.gaps.is_none().then(lock).transpose()?;
        let data_version: i64 = conn.setting("data_version")?;
        let version: i64 = conn.setting("schema_version")?;
        if self.schema_version.is_some_and(|last_version| last_version != version)
            || self.unblocked_at != Some(data_version) && is_blocked(conn)?
            || !are_new(conn, files)?
        {
            return Ok(None);
        }
        self.unblocked_at = Some(data_version);
        let is_first = self.schema_version.is_none();
        let needs_basis = is_first || self.judgements.is_some();
        let basis = if needs_basis { basis::digest(conn, options)? } else { None };
        let findings = match self.judgements.zip(basis) {
            Some((known, basis)) => known.judge((conn, &basis), &mut self.scratch, files)?,
            // This database is replicated, or has other open migrations. Only the files of a folder take the short way
            // there, and only if the database is idle.
            None if options.sql.engine.folder.is_none() || joins_all || self.is_live => None,
            None => {
                let judge = |(position, file)| {
                    Ok(judge_new(conn, &mut self.scratch, (position, file))?
                        .map(|(judged, _)| judged))
                };
                files
                    .iter()
                    .enumerate()
                    .map(judge)
                    .collect::<Result<Option<_>>>()?
                    .map(Findings::Whole)
            }
        };
        let is_usable = |findings: &Findings| {
            !joins_all || files.len() == 1 || matches!(findings, Findings::OfSchema(_))
        };
        let Some(findings) = findings.filter(is_usable) else { return Ok(None) };

        let core = (self.judgements.is_some() && early.is_none()).then(Core::take);
        let limit = self.gaps.as_mut().map_or(max_lock, |gaps| gaps.before_lock(max_lock));
        let tx = early.map_or_else(|| db::sparing_transactions(lock), Ok)?;
        // A judgement that depends only on the schema stays valid after the application's writes, because the rows are
        // checked under the lock.
        let still_holds = || -> Result<bool> {
            Ok(matches!(findings, Findings::OfSchema(_))
                && conn.setting::<i64>("schema_version")? == version
                && basis::digest(conn, options)? == basis
                && !is_blocked(conn)?
                && are_new(conn, files)?)
        };
        if conn.setting::<i64>("data_version")? != data_version && !still_holds()? {
            return Ok(None);
        }
        if is_first {
            let sqlite = sqlite_version(conn, options)?;
            state::create_parts(conn, if basis.is_some() { &[] } else { &[Part::Job] })?;
            if options.keep_file_open() || basis.is_none() {
                state::create_events(conn)?;
            }
            db::application::record(conn, sqlite)?;
        }
        // If definitions alone take long, the schema is large or the machine is busy. The usual way is even slower then.
        let mut all = files.iter().flat_map(|(file, _)| statements(file));
        let only_defines = all.all(|statement| matches!(statement.action, Action::Schema(_)));
        let limit = if self.judgements.is_some() || only_defines {
            lock_limit(conn, options, limit)?
        } else {
            Limit::Total(limit)
        };
        let timer = Timer::new(limit, self.db);
        let applied = timer.run(conn, &options.cancel, || apply_all(conn, files, findings))?;
        drop(core);
        let Some((mut reports, warnings)) = applied else { return Ok(None) };
        self.schema_version = Some(conn.setting("schema_version")?);
        monitor.commit(false);
        tx.commit().doing("commit a migration")?;
        monitor.commit(true);

        for warning in &warnings {
            warning.send_to(monitor);
        }
        let last = reports.pop().map(|last| RunReport { batches: 1, ..last }.timed(began));
        reports.extend(last);
        Ok(Some(reports))
    }
}

/// Whether another migration blocks new files. A `--reversible` file that has not been closed blocks them, and so does a
/// repeating `DELETE` that still has its triggers; the usual way must end those first.
fn is_blocked(conn: &Connection) -> Result<bool, DbError> {
    let is_in_the_way = |ledger: &Ledger| {
        ledger.undo.way_back.is_some() || ledger.settings.repeats && ledger.holds_tables()
    };
    Ok(Ledger::unpacked(conn)?.iter().any(|(_, ledger)| is_in_the_way(ledger)))
}

fn are_new(conn: &Connection, files: &[File<'_>]) -> Result<bool> {
    for file in files {
        if !is_new(conn, file)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Whether the file has not begun here, is not in its tool's history, and has no pause or limit set for it.
fn is_new(conn: &Connection, (migration, options): &File<'_>) -> Result<bool> {
    let id = migration.id.as_str();
    let is_recorded = options.sql.history.as_ref().map(|row| row.is_present(conn)).transpose()?;
    if is_recorded.flatten() == Some(true) || Phase::of(conn, id)?.is_some() {
        return Ok(false);
    }
    history::members::check_runs_once(conn, migration)?;
    Ok(has_no_requests(conn, id)?)
}

/// Whether judging the file should include the warnings about what a table would lose if the file replaces it with a
/// new definition. The files of a folder skip them for empty tables: a new database has nothing to lose, and its
/// migrations may rebuild hundreds of tables.
fn weighs_losses(conn: &Connection, migration: &Migration, options: &RunOptions) -> bool {
    let has_rows = |table: &SqlName| {
        let sql = format!("SELECT 1 FROM main.{}", db::quote::ident(table));
        conn.has("look for a row", &sql, []).unwrap_or(false)
    };
    options.sql.engine.folder.is_none() || review::replaced_tables(migration).any(has_rows)
}

/// Checks a new file and chooses its way. `position` is the file's index among the files of its transaction. Returns
/// `None` if the file needs the usual way.
fn judge_new(
    conn: &Connection,
    scratch: &mut Option<Connection>,
    (position, (migration, options)): (usize, &File<'_>),
) -> Result<Option<(Judged, Decision)>> {
    let turn = if position == 0 { Turn::Next } else { Turn::Later };
    let judge =
        if weighs_losses(conn, migration, options) { judge_with_losses } else { judge_knowing };
    let (ledger, steps, decision) =
        judge(conn, (scratch, turn), migration, options, Surveys::default())?;
    let carried = decision.survey().map(|survey| survey.carried_columns(conn, migration, &steps));
    let fits = carried.transpose()?.is_none_or(|columns| columns.is_empty())
        && locked::can_run(conn, &ledger, &steps)?
        && !steps.iter().any(|step| step.upkeep().is_some() || step.attaches());
    Ok(fits.then_some(((ledger, steps), decision)))
}

/// Runs and records each file in the caller's transaction. Returns the reports and the warnings, or `None` if
/// a file needs the usual way.
fn apply_all(
    conn: &Connection,
    files: &[File<'_>],
    mut findings: Findings,
) -> Result<Option<(Vec<RunReport>, Vec<RunWarning>)>> {
    let (mut reports, mut warnings) = (Vec::new(), Vec::new());
    for (at, file @ (migration, options)) in files.iter().enumerate() {
        if at > 0 {
            db::foreign_keys::settle_deferred(conn).doing("check foreign keys")?;
        }
        let Some((mut ledger, steps)) = findings.take(conn, at, file)? else { return Ok(None) };

        let id = migration.id.as_str();
        precondition::check(conn, id, &options.sql.engine.preconditions)?;
        MigrationRow::insert(conn, id, &migration.digest, &migration.text, Phase::Filling)?;
        let Some(rows_written) = apply(conn, (migration, options), &mut ledger, &steps)? else {
            return Ok(None);
        };
        let report = if options.sql.engine.is_transient {
            leave_no_record(conn, id, options)?
        } else {
            complete(conn, (migration, options), &mut ledger)?
        };
        reports.push(RunReport { outcome: Outcome::Complete, rows_written, ..report });
        warnings.extend(application::warnings(migration, &steps));
        let unclosed =
            warning::unclosed_comment(migration).filter(warning::is_not_allowed(migration));
        let path = migration.path.display();
        warnings.extend(
            unclosed.map(|warning| RunWarning::at(&format!("{path}:{}", warning.line), &warning)),
        );
    }
    Ok(Some((reports, warnings)))
}

/// Runs the statements, and returns the number of rows that they write. Returns `None` if the file needs the usual way.
fn apply(
    conn: &Connection,
    (migration, options): (&Migration, &RunOptions),
    ledger: &mut Ledger,
    steps: &[Step],
) -> Result<Option<u64>> {
    ledger.settings.keeps_undo = !options.sql.no_undo && !ledger.will_close(options);
    if steps.is_empty() {
        return Ok(Some(0));
    }
    ledger.note_footprint(steps);
    let (id, equipment) = (migration.id.as_str(), ledger.equipment(options));
    equipment.equip(conn)?;
    equipment.register(conn).doing("register dotfill's functions")?;
    settings::delete_securely(conn, migration)?;
    db::fire_triggers(conn, true)?;
    if locked::can_roll_back_after(ledger, steps) {
        let keys = orphans::list_keys_to_search(conn, ledger, steps)?;
        ledger.undo.missing_parents = orphans::find_missing_parents(conn, &keys)?;
        if ledger
            .undo
            .missing_parents
            .values()
            .any(|parents| parents.len() > orphans::MISSING_IN_LEDGER_MAX)
        {
            return Ok(None);
        }
    }
    let mut changes = locked::counters(conn, id, steps)?;
    let _ = db::absent::has_compared();
    let written = locked::apply(conn, ledger, steps, &mut |step, ledger| {
        statement::check_drop(conn, (migration, options), ledger, step)
    });
    if db::absent::has_compared() || conn.is_autocommit() {
        return Ok(None);
    }
    Ok(Some(locked::record(conn, (id, steps), &mut changes, &written?)?))
}

/// Finishes a down migration, which keeps no record of its own. Runs the statement that updates the tool's history
/// table, and deletes dotfill's records of the down migration.
fn leave_no_record(conn: &Connection, id: &str, options: &RunOptions) -> Result<RunReport> {
    const WHAT: &str = "record the rollback";
    state::tidy::clearing(conn, || {
        options.sql.history.iter().try_for_each(|row| history::insert(conn, row))?;
        conn.run(WHAT, "DELETE FROM _dotfill_changes WHERE migration = ?1", [id])?;
        conn.run(WHAT, "DELETE FROM _dotfill_migrations WHERE id = ?1", [id])?;
        state::tidy::drop_unneeded(conn)
    })?;
    Ok(RunReport::new(id))
}

/// Records the file as verified and packed, writes its row in the migration tool's history table, and closes it if the
/// options say so.
fn complete(
    conn: &Connection,
    (migration, options): (&Migration, &RunOptions),
    ledger: &mut Ledger,
) -> Result<RunReport> {
    let (id, temporary) = (migration.id.as_str(), ledger.clone());
    let clear = format!("DELETE FROM {}", temporary.table("undo"));
    let digest = ledger.summarise_log(conn)?.0;
    if !ledger.settings.keeps_undo {
        conn.run("delete the undo log", &clear, [])?;
        ledger.verified = 0;
    }
    ledger.create_row(conn, id)?;
    let closes = ledger.will_close(options);
    if !closes {
        temporary.copy_to_shared(conn, ledger.n)?;
    }
    let keyless = rowids::list_named_by_rowid(conn, &temporary)?;
    conn.run("move the undo log", &clear, [])?;
    ledger.finish(if closes { Records::Bare(Vec::new()) } else { Records::Packed })?;
    rowids::date_indexes(conn, ledger, &keyless)?;
    if options.sql.engine.folder.is_some() {
        let reason = "the database is small";
        ledger.way = Some(Recorded::of_file(Way::Locked, reason));
    }
    ledger.save(conn)?;
    history::complete(conn, migration, options)?;
    let (phase, mut rows) = (if closes { Phase::Closed } else { Phase::Following }, 0);
    for change in ChangeRow::of(conn, id)? {
        rows += change.counters.rows_passed;
        ChangeRow { phase, ..change }.save(conn)?;
    }
    let detail = format!("{} statements done in one transaction", ledger.done.len());
    state::event(conn, id, "verified", &detail)?;
    Proof { rows, digest, ..Proof::default() }.save(conn, id, phase)?;
    if closes {
        crate::seal::seal_closed(conn, migration, options)?;
    }
    let mut report = RunReport::new(id);
    super::report(conn, migration, &mut report)?;
    Ok(report)
}
