//! Joins the stages of a build: threads that sort, and the writer that loads, catches up and publishes each index in turn.
//!
//! `SQLite`'s plain statement builds the index of a small table, and one that reads the rowid,
//! needs a function or a collation that `SQLite` does not have, has an integer in a REAL column
//! that no REAL equals, or fails the sample. After a stop or a kill, the next run sorts again and
//! skips what is written.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crossbeam::channel::{Receiver, bounded};
use rusqlite::Connection;

use super::compare::{Expected, Flaw, compare, compare_at_once};
use super::connections::open_reader;
use super::definition::Definition;
use super::entry::Checksum;
use super::feed::Feed;
use super::holder::{Holder, Stage, is_building};
use super::layout::{Layout, close_imposters};
use super::load::{Inserter, last_key, load, load_at_once};
use super::locked::{estimate_statement, limit_statement};
use super::merge::{Chunk, MERGERS_MAX};
use super::schema::{self, Object};
use super::sort::{Sorted, Sorter, Task, Turn};
use super::write_log::{self, WriteLog};
use super::{Method, NewIndex, ValueGuard, Writers, batch, remove};
use crate::db::quote::ident;
use crate::db::{self, DbError, Doing, Sql, threads};
use crate::job::cancellable::run_cancellable;
use crate::job::error::{Result, RunError};
use crate::job::options::SqlOptions;
use crate::job::pace::Backlog;
use crate::job::panics::caught;
use crate::job::thresholds::thresholds;
use crate::job::{Job, monitor};
use crate::pages::Format;

const WHAT: &str = "build an index";

/// The pages of a table whose index is built by its statement, in about the time of a batch.
const SMALL_PAGES: u64 = 32;
/// The same for an index with NULLs, which may take some milliseconds; and the least `--max-lock` that allows them.
const NULL_INDEX_PAGES: u64 = 256;
pub(super) const NULL_INDEX_LOCK: Duration = Duration::from_millis(100);
/// The largest index with NULLs that a copy gets, or a table loses, in one transaction.
pub(super) const NULL_INDEX_BYTES: u64 = 4 << 20;
/// What `CREATE INDEX` takes for each row on a fast machine.
const ENTRY_TIME_MIN: Duration = Duration::from_micros(1);
/// Threads that sort or compare, at most. Each opens files of its own.
pub(super) const THREADS_MAX: usize = 32;
/// How often an index is built that turns out to differ from its table. The last time it is
/// built from rows, which `SQLite` orders itself.
const TRIES: u32 = 3;
/// How often the watch for writes without triggers catches up after one comparison.
const SWEEPS_MAX: u32 = 32;
/// How often an index is built in addition because the application's `REINDEX` has emptied its holder.
const REINDEXES_MAX: u32 = 10;
/// The forms of a log: with a primary key up to release 2026-12.6, and without one. Today's queries read both. An earlier
/// release would overlook the records of the second; it finds another digest, and begins the index again.
const KEYED_LOG: u8 = 1;
const KEYLESS_LOG: u8 = 2;
/// Why an index gets its statement, as clauses that follow "because".
const NEEDS_APPLICATION: &str =
    "it reads the rowid or needs a function or a collation that SQLite does not have";
const HAS_ROUNDED: &str = "a REAL column of it stores an integer that a query rounds";
const MISSES_ROWS: &str =
    "SQLite does not find every row in the order that dotfill has sorted (please report this)";

/// Runs in the transaction in which an index appears. It must call its second argument, which makes it appear.
pub(crate) type Record<'r> =
    &'r mut dyn FnMut(&Connection, &mut dyn FnMut() -> Result<()>) -> Result<()>;

/// Builds those of `indexes` that do not exist, and continues where an earlier run has stopped.
///
/// # Errors
/// [`RunError::Index`] naming rows that an index does not allow; nothing is left of the unfinished indexes then.
/// [`RunError::SchemaChanged`] if somebody else has changed the schema: accept it and call again, which loses no work.
pub fn build(job: &mut Job<'_>, indexes: &[NewIndex], writers: Writers) -> Result<()> {
    build_recorded(job, indexes, writers, &mut |_, create| create())
}

/// As [`build`], for a caller that records each index in the transaction that creates it.
pub fn build_recorded(
    job: &mut Job<'_>,
    indexes: &[NewIndex],
    writers: Writers,
    record: Record<'_>,
) -> Result<()> {
    let built = job.pace.wal.checkpointer().beside(|| {
        let built = build_until_equal(job, indexes, writers, record);
        if let Err(RunError::Index { .. }) = built {
            discard_unfinished(job, indexes)?;
        }
        built
    });
    close_imposters(job.conn())?;
    match built {
        // A reader may meet the new schema before the writer does.
        Err(RunError::Db(_)) if job.session.schema_changed()? => Err(RunError::SchemaChanged),
        built => built,
    }
}

fn discard_unfinished(job: &mut Job<'_>, indexes: &[NewIndex]) -> Result<()> {
    for index in indexes {
        remove::discard(job, &|holder| holder.name == index.name)?;
    }
    Ok(())
}

fn build_until_equal(
    job: &mut Job<'_>,
    indexes: &[NewIndex],
    writers: Writers,
    record: Record<'_>,
) -> Result<()> {
    let (mut attempt, mut reindexes) = (1, 0);
    loop {
        let mut pending = Vec::new();
        for index in indexes {
            pending.extend(begin(job, index, writers, record)?);
        }
        let (definitions, mut holders): (Vec<_>, Vec<_>) = pending.into_iter().unzip();
        if definitions.is_empty() {
            break;
        }
        let method = if attempt == TRIES {
            Method::Rows("the index has differed from its table twice")
        } else {
            Method::choose(job.conn(), &job.options.sql)?
        };
        if let Method::Rows(why) = method {
            job.monitor.note(&format!("entries of indexes are inserted row by row, because {why}"));
        }
        job.index_method = Some(method);
        let format = (method == Method::Pages).then(|| Format::of(job.conn())).transpose()?;
        let built = build_all(job, (&definitions, &mut holders), format, writers, record)?;
        let Some((flawed, flaw)) = built else { break };
        let index = &definitions[flawed];
        match flaw {
            Flaw::Rounded | Flaw::MissesRows => {
                let asked = indexes.iter().find(|one| one.name == index.name);
                let asked = asked.expect("each definition comes from one of the indexes");
                remove::discard(job, &|holder| holder.name.as_str() == index.name)?;
                let cause = if flaw == Flaw::Rounded { HAS_ROUNDED } else { MISSES_ROWS };
                let estimate = announce_lock(job, asked, cause)?;
                run_statement(job, asked, estimate, record)?;
                continue;
            }
            Flaw::Emptied if reindexes < REINDEXES_MAX => reindexes += 1,
            _ if attempt < TRIES => attempt += 1,
            _ => {
                let reindex = if flaw == Flaw::Emptied {
                    "the application keeps running REINDEX, or "
                } else {
                    ""
                };
                discard_unfinished(job, indexes)?;
                return Err(RunError::Blocked {
                    at: format!("index {} of table {}", index.name, index.table.name),
                    problem: format!(
                        "{reindex}the table is written without triggers, for example through BLOB handles; nothing was \
                         built: pause those writes, then repeat the command"
                    ),
                });
            }
        }
        job.monitor.note(&format!(
            "index {} differs from its table: it is built again",
            ident(&index.name)
        ));
        remove::discard(job, &|holder| holder.name.as_str() == index.name)?;
    }
    Ok(())
}

/// Returns the holder in which `index` is to be built; `None` if the index exists by then.
fn begin(
    job: &mut Job<'_>,
    index: &NewIndex,
    writers: Writers,
    record: Record<'_>,
) -> Result<Option<(Definition, Holder)>> {
    let is_its = |holder: &Holder| holder.name == index.name;
    if db::definition(job.conn(), "index", &index.name)?.is_some() {
        // The caller has not seen an index that somebody else has just created.
        if job.session.schema_changed()? {
            return Err(RunError::SchemaChanged);
        }
        return remove::discard(job, &is_its).map(|()| None);
    }
    let is_small = is_small(job.conn(), &index.table)?;
    if is_small || writers == Writers::Application && is_short_with_nulls(job, index)? {
        match run_statement(job, index, Duration::ZERO, record) {
            // The build in batches names the rows.
            Err(RunError::Db(error)) if error.is_row_error() => {}
            done => return done.and_then(|()| remove::discard(job, &is_its)).map(|()| None),
        }
    }
    let Some(mut definition) = define(job, index)? else {
        let estimate =
            if is_small { Duration::ZERO } else { announce_lock(job, index, NEEDS_APPLICATION)? };
        remove::discard(job, &is_its)?;
        return run_statement(job, index, estimate, record).map(|()| None);
    };
    definition.guard = ValueGuard::read(job, index)?;
    let former = digest(job.conn(), &definition, writers, KEYED_LOG)?;
    let digest = digest(job.conn(), &definition, writers, KEYLESS_LOG)?;
    for holder in Holder::all(job.conn(), job.id())? {
        if [&digest, &former].contains(&&holder.digest)
            && is_intact(job.conn(), (&definition, &holder), writers)?
        {
            return Ok(Some((definition, holder)));
        }
    }
    remove::discard(job, &is_its)?;
    let id = job.id();
    let holder = batch::transact(job, |conn, _| {
        let holder = Holder::insert(conn, id, (&definition.name, &digest), Stage::Loading)?;
        let mut statements =
            vec![definition.layout.table(&holder.table()), holder.index_sql(&definition.layout)];
        if writers == Writers::Application {
            statements.push(write_log::table(conn, &definition, &holder.write_log())?);
            statements.push(write_log::triggers(conn, &definition, &holder.write_log())?.sql());
        }
        statements.iter().try_for_each(|sql| conn.execute_batch(sql)).doing(WHAT)?;
        Ok(holder)
    })?;
    Ok(Some((definition, holder)))
}

fn is_small(conn: &Connection, table: &str) -> Result<bool, DbError> {
    let Some(table) = Object::named(conn, table)? else { return Ok(true) };
    Ok(batch::count_pages(conn, &table.name, SMALL_PAGES)? < SMALL_PAGES)
}

/// Whether `index` has NULLs, and its statement takes a small part of `--max-lock`. That statement spares the application
/// a holder that the integrity check of an older `SQLite` reports: see [`super::holder`].
fn is_short_with_nulls(job: &Job<'_>, index: &NewIndex) -> Result<bool> {
    let (conn, options) = (job.conn(), &job.options.sql);
    let table = Object::existing(conn, &index.table)?.name;
    if options.online_indexes
        || options.statement_lock() < NULL_INDEX_LOCK
        || batch::count_pages(conn, &table, NULL_INDEX_PAGES)? == NULL_INDEX_PAGES
    {
        return Ok(false);
    }
    let Some(definition) = define(job, index)? else { return Ok(false) };
    Ok(definition.table.count_rows(conn)? <= thresholds().null_index_rows
        && definition.has_null(conn)?)
}

/// Warns that `index` will be built by its statement, or refuses that if it cannot keep to the user's `--max-lock`.
/// Returns the estimate of its lock.
fn announce_lock(job: &Job<'_>, index: &NewIndex, cause: &str) -> Result<Duration> {
    let (at, options) = (format!("index {}", ident(&index.name)), &job.options.sql);
    let why = format!("cannot be built online, because {cause}");
    if options.binds_every_lock() {
        let count = format!("SELECT count(*) FROM main.{}", ident(&index.table));
        let rows: u64 = job.conn().value(WHAT, &count, [])?;
        let needed = ENTRY_TIME_MIN.saturating_mul(u32::try_from(rows).unwrap_or(u32::MAX));
        if needed > options.statement_lock() {
            let problem = format!(
                "it {why}, and would block other writers for longer than --max-lock allows; allow the pause with --max-lock {}s",
                (needed * 4).as_secs() + 1
            );
            return Err(RunError::Blocked { at, problem });
        }
    }
    job.monitor.warn(&format!("{at} {why}: other connections cannot write until it is built"));
    Ok(estimate_statement(job.conn(), index)?)
}

/// Whether an index whose statement would hold the write lock for `lock` is to be built online.
pub(crate) fn prefers_online(options: &SqlOptions, lock: Duration) -> bool {
    options.online_indexes || lock > options.effective_max_lock()
}

/// Whether a job builds `index` of an application's table by [`build`], and not by its statement. `lock` estimates how long
/// that would take.
pub fn takes_online_way(
    job: &Job<'_>,
    index: &NewIndex,
    lock: impl FnOnce() -> Result<Duration>,
) -> Result<bool> {
    if is_building(job.conn(), job.id(), &index.name)? {
        return Ok(true);
    }
    let options = &job.options.sql;
    if is_small(job.conn(), &index.table)?
        || !(options.online_indexes || prefers_online(options, lock()?))
    {
        return Ok(false);
    }
    let can_be_built = define(job, index)?.is_some();
    if !can_be_built {
        announce_lock(job, index, NEEDS_APPLICATION)?;
    }
    Ok(can_be_built)
}

fn run_statement(
    job: &mut Job<'_>,
    index: &NewIndex,
    estimate: Duration,
    record: Record<'_>,
) -> Result<()> {
    let what = format!("build index {}", ident(&index.name));
    let guard = ValueGuard::read(job, index)?;
    limit_statement(job, index, estimate, |job, timer| {
        batch::transact(job, |conn, _| {
            if let Some(guard) = &guard {
                guard.check(conn, None)?;
            }
            let create = || Ok(conn.execute_batch(&index.sql).doing(&what)?);
            record(conn, &mut || timer.run_uncancelled(conn, create))
        })
    })
}

pub(super) fn define(job: &Job<'_>, index: &NewIndex) -> Result<Option<Definition>> {
    let Some(definition) = Definition::read(job.conn(), index)? else { return Ok(None) };
    definition.equip(job.conn())?;
    let fits = job.pace.readers.read(|conn| {
        definition.equip(conn)?;
        Ok(definition.can_be_evaluated(conn)?)
    })?;
    Ok(fits.then_some(definition))
}

fn digest(
    conn: &Connection,
    index: &Definition,
    writers: Writers,
    log: u8,
) -> Result<String, DbError> {
    let table = db::definition(conn, "table", &index.table.name)?.unwrap_or_default();
    let log = if writers == Writers::Application { log } else { 0 };
    Ok(blake3::hash(format!("{table}\0{}\0{log}", index.sql).as_bytes()).to_hex().to_string())
}

/// Whether the objects of `holder` exist, and its triggers record every write.
fn is_intact(
    conn: &Connection,
    (index, holder): (&Definition, &Holder),
    writers: Writers,
) -> Result<bool, DbError> {
    let log = holder.write_log();
    let is_logged = || {
        Ok::<_, DbError>(
            db::has_table(conn, &log)?
                && write_log::triggers(conn, index, &log)?.lost(conn)?.is_empty(),
        )
    };
    Ok(holder.stage != Stage::Dropping
        && Object::named(conn, &holder.index())?.is_some()
        // VACUUM gives a legacy file the schema format in which DESC counts.
        && Layout::read(conn, &holder.table())?.as_ref() == Some(&index.layout)
        && (writers == Writers::Nobody || is_logged()?))
}

/// Builds the indexes in turn, while the next ones are sorted. Stops at one that has a flaw, and returns its place.
///
/// With a `format`, the entries are placed as finished pages.
fn build_all(
    job: &mut Job<'_>,
    (indexes, holders): (&[Definition], &mut [Holder]),
    format: Option<Format>,
    writers: Writers,
    record: Record<'_>,
) -> Result<Option<(usize, Flaw)>> {
    let (readers, db, leave) =
        (Arc::clone(&job.pace.readers), job.db.clone(), AtomicBool::new(false));
    let folder = &crate::db::scratch::folder_for_rows(&db);
    let yields = format.is_some() && job.workers_yield();
    let threads = if yields { job.threads() } else { job.threads_while_writing() }.min(THREADS_MAX);
    // One worker scans an index while the other merges the one before.
    let (workers, mut last_scan) = (threads.min(2), None);
    let sorter = Sorter { readers: &readers, folder, threads, format, leave: &leave };
    let data_version = job.session.data_version()?;
    let (mut tasks, mut receivers) = ([Vec::new(), Vec::new()], Vec::new());
    for (at, (index, holder)) in indexes.iter().zip(holders.iter()).enumerate() {
        let (out, sorted) = bounded(threads.clamp(2, MERGERS_MAX));
        if holder.stage == Stage::Loading {
            let (ends, scan) = bounded(0);
            let turn = Turn { previous: last_scan.replace(scan), ends };
            let loaded = last_key(job.conn(), index, holder)?;
            tasks[at % workers].push((Task { index, loaded, out }, turn));
        }
        receivers.push(sorted);
    }
    std::thread::scope(|scope| {
        let work = || {
            for tasks in tasks.into_iter().filter(|tasks| !tasks.is_empty()) {
                threads::spawn(scope, move || {
                    // The threads that this one starts inherit its priority.
                    if yields {
                        threads::yield_to_others();
                    }
                    for (task, turn) in tasks {
                        if let Err(error) = caught("sorting", || sorter.sort(&task, turn)) {
                            // Nobody listens if the writer has failed first.
                            let _ = sorter.send(&task.out, Err(error));
                        }
                    }
                })?;
            }
            for (at, (holder, sorted)) in holders.iter_mut().zip(receivers).enumerate() {
                let sort = Sort { sorted, data_version };
                if let Some(flaw) = build_one(job, (&indexes[at], holder), &sort, writers, record)?
                {
                    return Ok(Some((at, flaw)));
                }
            }
            Ok(None)
        };
        let done = caught("building an index", work);
        leave.store(true, Ordering::Relaxed);
        done
    })
}

/// The entries of an index, as they arrive.
struct Sort {
    sorted: Receiver<Result<Sorted>>,
    /// That of the session before the table was read.
    data_version: i64,
}

/// Publishes the index, unless it returns a flaw.
fn build_one(
    job: &mut Job<'_>,
    (index, holder): (&Definition, &mut Holder),
    sort: &Sort,
    writers: Writers,
    record: Record<'_>,
) -> Result<Option<Flaw>> {
    let mut log = (writers == Writers::Application).then(|| WriteLog::new(index, holder));
    if let Some(guard) = &index.guard {
        // The log has every later write.
        let leave = Arc::<AtomicBool>::default();
        let conn = open_reader(job, &leave)?;
        index.equip(&conn)?;
        run_cancellable(job, &leave, &mut |_| Ok(()), move |_| guard.check(&conn, None))?;
    }
    let mut scanned = None;
    if holder.stage == Stage::Loading {
        job.pace.stage_of_indexes(monitor::Stage::Building, &[&index.name]);
        let mut feed = Feed::new(&sort.sorted);
        if log.is_none()
            && let Some(chunks) = take_small_with_nulls(job, &mut feed)?
        {
            return build_at_once(job, (index, holder), &chunks, feed.checksum, record);
        }
        scanned = Some(load(job, index, holder, feed, log.is_some())?);
    }
    let mut inserter = Inserter::new(index);
    let mut backlog = Backlog::default();
    if let Some(log) = &log {
        while !batch::transact(job, |conn, budget| {
            inserter.open(conn, holder)?;
            log.apply(conn, holder, &mut inserter, budget, &mut backlog)
        })? {
            log.prepare_next(job, holder, backlog);
        }
    }
    for _ in 0..TRIES {
        let (entries, flaw) =
            compare_and_watch(job, (index, holder), log.as_mut(), scanned, sort.data_version)?;
        if flaw.is_some() {
            return Ok(flaw);
        }
        let mut last_steps = LastSteps {
            index,
            log: log.as_ref(),
            inserter: &mut inserter,
            backlog,
            had_entries: entries > 0,
        };
        match last_steps.run(job, holder, record)? {
            Ending::Published => return Ok(None),
            Ending::Flawed(flaw) => return Ok(Some(flaw)),
            Ending::Undecided => {}
        }
    }
    Err(RunError::Blocked {
        at: format!("index {}", ident(&index.name)),
        problem: "dotfill cannot tell whether its table is written without triggers, because the application writes \
                  too much, or the folder for temporary files is full; the entries are kept: free some disk or wait \
                  for fewer writes, then repeat the command"
            .to_owned(),
    })
}

/// Compares `holder` with its table, and gives `log` a new watch. The job had this `data_version` before its scan.
///
/// The watch begins at the very state that is compared, so a value cannot come and go between the two.
fn compare_and_watch(
    job: &mut Job<'_>,
    (index, holder): (&Definition, &Holder),
    log: Option<&mut WriteLog<'_>>,
    scanned: Option<Checksum>,
    data_version: i64,
) -> Result<(u64, Option<Flaw>)> {
    let Some(log) = log else {
        let expected =
            scanned.map_or(Expected::Table(None, None), |sum| Expected::Scanned(sum, None));
        return compare(job, index, holder, expected, &mut |_| Ok(()));
    };
    if let Some(scanned) = scanned {
        log.watch = log.begin_watch(job.conn(), &WriteLog::prepare_watch(job)?)?;
        if job.session.data_version()? == data_version {
            return compare(job, index, holder, Expected::Scanned(scanned, Some(log)), &mut |_| {
                Ok(())
            });
        }
    }
    log.watch = None;
    let (start, mut watch) = (WriteLog::prepare_watch(job)?, None);
    let expected = Expected::Table(scanned.map(|scanned| scanned.entries), Some(log));
    let compared = compare(job, index, holder, expected, &mut |conn| {
        log.begin_watch(conn, &start).map(|begun| watch = begun)
    });
    log.watch = watch;
    compared
}

/// What follows the comparison of a holder.
struct LastSteps<'s, 'i> {
    index: &'i Definition,
    log: Option<&'s WriteLog<'i>>,
    inserter: &'s mut Inserter<'i>,
    backlog: Backlog,
    had_entries: bool,
}

enum Ending {
    Published,
    Flawed(Flaw),
    /// The watch cannot tell whether the log has every write.
    Undecided,
}

impl LastSteps<'_, '_> {
    /// Catches up, and publishes the index in the transaction that finds no write left.
    fn run(
        &mut self,
        job: &mut Job<'_>,
        holder: &mut Holder,
        record: Record<'_>,
    ) -> Result<Ending> {
        let (watch, mut sweeps) = (self.log.and_then(|log| log.watch.as_ref()), 0);
        loop {
            match batch::transact(job, |conn, budget| {
                self.try_publish(conn, holder, budget, record)
            })? {
                Some(Ending::Undecided) if sweeps < SWEEPS_MAX => {
                    sweeps += 1;
                    // The rows that it returns may be in the log. The next check has them again.
                    if watch.map(|watch| watch.sweep(job)).transpose()?.flatten().is_none() {
                        return Ok(Ending::Undecided);
                    }
                }
                Some(ending) => return Ok(ending),
                None => self.log.iter().for_each(|log| log.prepare_next(job, holder, self.backlog)),
            }
        }
    }

    /// Returns `None` if the log has further records.
    fn try_publish(
        &mut self,
        conn: &Connection,
        holder: &mut Holder,
        budget: &mut batch::Budget,
        record: Record<'_>,
    ) -> Result<Option<Ending>> {
        self.inserter.open(conn, holder)?;
        let any = format!("SELECT 1 FROM {}", self.inserter.table);
        // REINDEX empties a holder with NULLs, and does not change the schema's version.
        if self.had_entries && !conn.has(WHAT, &any, [])? {
            return Ok(Some(Ending::Flawed(Flaw::Emptied)));
        }
        if let Some(log) = self.log {
            let is_empty = log.apply(conn, holder, self.inserter, budget, &mut self.backlog)?;
            self.had_entries = conn.has(WHAT, &any, [])?;
            if !is_empty {
                return Ok(None);
            }
            match log.watch.as_ref().map(|watch| watch.check(conn)).transpose()? {
                Some(None) => return Ok(Some(Ending::Undecided)),
                Some(Some(changed)) if changed.iter().any(|keys| !keys.is_empty()) => {
                    return Ok(Some(Ending::Flawed(Flaw::Differs)));
                }
                _ => {}
            }
        }
        record(conn, &mut || publish(conn, self.index, holder))?;
        Ok(Some(Ending::Published))
    }
}

/// Takes all chunks of an index that is to be [built at once](build_at_once), and none of any other.
fn take_small_with_nulls(job: &mut Job<'_>, feed: &mut Feed<'_>) -> Result<Option<Vec<Chunk>>> {
    if job.options.sql.statement_lock() < NULL_INDEX_LOCK {
        return Ok(None);
    }
    let bytes_max = NULL_INDEX_BYTES.min(job.pace.wal.batch_bytes());
    feed.take_small_with_nulls(job, thresholds().null_copy_entries, bytes_max)
}

/// Loads, compares and publishes a small index with NULLs in one transaction, so that no commit
/// shows a holder that an older `SQLite` reports: see [`super::holder`]. Nobody may write the table.
fn build_at_once(
    job: &mut Job<'_>,
    (index, holder): (&Definition, &mut Holder),
    chunks: &[Chunk],
    scanned: Checksum,
    record: Record<'_>,
) -> Result<Option<Flaw>> {
    batch::transact(job, |conn, _| {
        load_at_once(conn, index, holder, chunks)?;
        let flaw = compare_at_once(conn, index, holder, scanned)?;
        if flaw.is_none() {
            record(conn, &mut || publish(conn, index, holder))?;
        }
        Ok(flaw)
    })
}

/// Makes the holder's b-tree the index, inside the caller's transaction.
fn publish(conn: &Connection, index: &Definition, holder: &mut Holder) -> Result<()> {
    assert!(!conn.is_autocommit(), "the index appears as the holder disappears");
    assert_eq!(holder.stage, Stage::Loaded, "only a complete index is published");
    if let Some(other) = Object::named(conn, &index.name)? {
        return Err(index.problem(format!(
            "there is already a {} of that name; rename one of the two",
            other.kind
        )));
    }
    let held = Layout::read(conn, &holder.table())?;
    let [table, entries] = holder.with_entries_in_index(conn)?;
    let (name, sql) = (index.name.clone(), Some(index.sql.clone()));
    schema::write_last(
        conn,
        &[table, Object { name: name.into(), table: index.table.name.clone(), sql, ..entries }],
    )?;
    if Layout::read(conn, &index.name)? != held {
        return Err(index.problem(
            "SQLite orders it differently than expected; nothing was built: please report this"
                .to_owned(),
        ));
    }
    Ok(holder.remove(conn)?)
}
