//! Builds the index of an FTS5 copy in a private database, and loads its pages in short transactions.

use rusqlite::Connection;
use xxhash_rust::xxh3::Xxh3;

use super::WHAT;
use super::levels::{self, BUILT_LEVEL};
use crate::cutover::analyse::plan::CopyLayout;
use crate::cutover::pace;
use crate::cutover::slice::input::SliceLimit;
use crate::cutover::slice::{Capacity, SliceRunner};
use crate::cutover::state::{self, Stage};
use crate::cutover::tables::copy_table::{CopyTable, CopyTables};
use crate::cutover::tables::rows::{self, RowBuffer};
use crate::db::full_text::{FTS5_TABLES, fts5_tables};
use crate::db::{self, DbError, Doing, Splitter, Table};
use crate::job::btree::schema::{self, Object};
use crate::job::btree::twin::swapped;
use crate::job::btree::{self};
use crate::job::cancellable::run_cancellable;
use crate::job::error::{Result, RunError};
use crate::job::progress::ReadProgress;
use crate::job::thresholds::thresholds;
use crate::job::{Job, monitor};
use crate::lineage::Search;
use crate::runner::Runner;
use crate::statement::key::bind;

/// The name of the index in the private database.
const PRIVATE: &str = "search";

/// The bytes of one step of a transaction that loads pages, and the steps that are read ahead.
const STEP_BYTES: usize = 16 << 10;
const STEPS_AHEAD: usize = 256;

/// Sets the options of `search` on `table`. Only [`super::merge_segments`] merges, unless a level gets that many segments.
fn options_of_copy(search: &Search, table: &str) -> String {
    format!(
        "INSERT INTO {table} ({table}, rank) VALUES ('automerge', 0), ('crisismerge', 256); {}",
        search.configure(table)
    )
}

/// Gives every copy of an FTS5 table its index, unless it has one.
pub(crate) fn build_all(
    runner: &mut Runner<'_, '_>,
    slices: &SliceRunner<'_>,
    copies: &CopyTables<'_>,
) -> Result<()> {
    for copy_table in copies {
        let CopyLayout::Search(search) = &copy_table.copy.layout else { continue };
        if Object::existing(runner.job.conn(), &copy_table.name)?.root_page == 0 {
            continue;
        }
        state::enter(runner, Stage::Loading)?;
        runner.job.pace.stage_of_indexes(monitor::Stage::Building, &[&copy_table.copy.name]);
        let limit = SliceLimit::default();
        let build = |progress: &ReadProgress<'_>| {
            build_search(slices, copy_table, search, &limit, progress)
        };
        let private = run_cancellable(runner.job, &limit.leave, &mut |_| Ok(()), build)?;
        for inner in FTS5_TABLES {
            load_inner(runner.job, slices, &private, copy_table, inner)?;
        }
        runner.job.commit(None, |conn| Ok(assemble(conn, copy_table, search)?))?;
    }
    Ok(())
}

/// Copies one inner table of the private index, if it has that one, and reads it back.
fn load_inner(
    job: &mut Job<'_>,
    slices: &SliceRunner<'_>,
    private: &Connection,
    copy_table: &CopyTable<'_>,
    inner: &str,
) -> Result<()> {
    let (from, to) = (format!("{PRIVATE}_{inner}"), loaded(copy_table, inner));
    let Some(sql) = db::definition(private, "table", &from)? else { return Ok(()) };
    btree::drop_table(job, &to)?;
    job.commit(None, |conn| Ok(conn.execute_batch(&sql.replacen(&from, &to, 1)).doing(WHAT)?))?;
    let mut select = private.prepare(&format!("SELECT * FROM {from}")).doing(WHAT)?;
    let columns = select.column_count();
    let (inserts, mut all) =
        (rows::inserts(&format!("INSERT OR FAIL INTO {to}"), columns), select.raw_query());
    let (mut steps, mut hash, mut row) =
        (std::collections::VecDeque::new(), Xxh3::new(), Vec::new());
    loop {
        while steps.len() < STEPS_AHEAD {
            let (mut step, mut bytes) = (RowBuffer::default(), 0);
            while bytes < STEP_BYTES
                && let Some(next) = all.next().doing(WHAT)?
            {
                row.clear();
                db::encode_row(next, columns, &mut row).doing(WHAT)?;
                hash.update(&row);
                step.push(&row);
                // A small row costs more than its bytes.
                bytes += row.len().max(STEP_BYTES / 64);
            }
            if step.is_empty() {
                break;
            }
            steps.push_back((step, bytes as u64));
        }
        if steps.is_empty() {
            break;
        }
        btree::transact(job, |conn, budget| {
            while let Some((step, bytes)) = steps.pop_front() {
                inserts.run(conn, step.len(), step.values()).doing(WHAT)?;
                if !budget.spend(0, bytes) {
                    break;
                }
            }
            Ok(())
        })?;
    }
    let sql = format!("SELECT * FROM {to}");
    let read = |limit: &SliceLimit| slices.read_within(limit, |conn| Ok(rows::hash(conn, &sql)?));
    if pace::read_long(job, read)? == hash.digest128() {
        return Ok(());
    }
    Err(RunError::Unverified {
        migration: job.id().to_owned(),
        rows: 1,
        example: Some(format!("a page of the search index {}", copy_table.in_slice())),
        diverged: false,
        remedy: "the application's tables are unchanged; repeat the command".to_owned(),
    })
}

/// A private database with the index of the rows of a copy, in one segment.
fn build_search(
    slices: &SliceRunner<'_>,
    copy_table: &CopyTable<'_>,
    search: &Search,
    limit: &SliceLimit,
    progress: &ReadProgress<'_>,
) -> Result<Connection> {
    let private = slices.open_empty(Capacity::WholeTables, limit)?;
    let command = format!("INSERT INTO {PRIVATE} ({PRIVATE}");
    let (create, options) = (search.index(PRIVATE), options_of_copy(search, PRIVATE));
    private
        .execute_batch(&format!(
            "BEGIN; {create}; {options} {command}, rank) VALUES ('hashsize', 8388608)"
        ))
        .doing(WHAT)?;
    let table = slices.readers.read(|conn| Ok(Table::read_to_index(conn, &copy_table.name)?))?;
    let (mut ranges, insert) = (
        Splitter::new(&table, thresholds().snapshot_rows, None).weighing(8),
        copy_table.insert_into(PRIVATE),
    );
    let mut next = |conn: &mut Connection| {
        Ok(ranges
            .next_range(conn)?
            .map(|range| copy_table.read_range(conn, &copy_table.name, &range))
            .transpose()?)
    };
    while let Some(some) = slices.readers.read(&mut next)? {
        // FTS5 would write a segment for each statement with several rows.
        let mut insert = private.prepare_cached(&insert).doing(WHAT)?;
        for row in some.iter() {
            bind(&mut insert, 1, row).and_then(|_| insert.raw_execute()).doing(WHAT)?;
        }
        progress.passed(some.len() as u64);
    }
    private.execute_batch(&format!("{command}) VALUES ('optimize'); COMMIT")).doing(WHAT)?;
    levels::raise(&private, PRIVATE, BUILT_LEVEL)?;
    Ok(private)
}

/// The table that holds the rows of an inner table until the copy is assembled.
fn loaded(copy_table: &CopyTable<'_>, inner: &str) -> String {
    format!("{}new{inner}", copy_table.name)
}

/// Replaces the ordinary table of a copy with an FTS5 table that has its rows and the loaded index.
fn assemble(conn: &Connection, copy_table: &CopyTable<'_>, search: &Search) -> Result<(), DbError> {
    let (name, content) = (&copy_table.name, loaded(copy_table, "content"));
    let (sql, plain) = (Some(search.content(&content)), Object::existing(conn, name)?);
    schema::write(
        conn,
        &[Object { name: content.clone().into(), table: content.into(), sql, ..plain }],
    )?;
    let (create, options) = (search.copy(name), options_of_copy(search, name));
    conn.execute_batch(&format!("{create}; {options} SAVEPOINT flush; RELEASE flush"))
        .doing(WHAT)?;
    let (mut rows, mut drops) = (Vec::new(), Vec::new());
    for (inner, own) in fts5_tables(conn, name)? {
        let loaded = loaded(copy_table, inner);
        rows.extend(swapped(conn, &own, &loaded)?);
        drops.push(format!("DROP TABLE {loaded};"));
    }
    schema::write(conn, &rows)?;
    conn.execute_batch(&drops.concat()).doing(WHAT)
}
