//! Runs one statement on the sample, and scales its rows and bytes to the real tables.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rusqlite::{Connection, params_from_iter};

use super::dependents::Dependent;
use super::disk::Footprint;
use super::fill::Fill;
use super::sample::{Sample, TimeLimit};
use super::timing::{Measured, Scales, Stopwatch, scale_of_repeated_scans, sorting_factor};
use super::written::{self, Layout, Trial, Written};
use crate::analyse::creation::Creation;
use crate::analyse::crsql::with_stand_ins;
use crate::analyse::query::Rows;
use crate::analyse::rehearse::{Step, run_to_end};
use crate::analyse::{Batched, Verb, attached, queries};
use crate::db::expr::row_error;
use crate::db::quote::ident;
use crate::db::{self, Datum, DbError, Doing, Range, Sql, used_bytes};
use crate::function::AskOptions;
use crate::in_place::advice::advise_indexes;
use crate::in_place::cascade::Cascade;
use crate::in_place::feed::Feed;
use crate::in_place::proposal::{Proposal, Proposals};
use crate::in_place::propose::Evaluation;
use crate::in_place::staged::failing_rows;
use crate::job::error::Result;
use crate::job::options::RunOptions;
use crate::job::report::planned::{IndexWays, SampleRow, StatementPlan};
use crate::job::thresholds::thresholds;
use crate::locked::estimate::ratio;
use crate::migration::script::{Action, Ddl, Temporary};
use crate::runner::conflicts::left::shown;
use crate::runner::log::capture::{self, Capture};
use crate::statement::key::{Key, bind, values};
use crate::statement::ledger::AddedColumn;
use crate::text::name::SqlName;

/// The rows that are shown of each statement.
const SHOWN: usize = 3;
/// How long a statement is evaluated on the sample.
const EVALUATION_TIME: Duration = Duration::from_secs(2);
/// How often each call of the user's functions in a statement is made at most: calls may be slow, or cost money.
const CALLS_MAX: u64 = 32;
/// Chance alone seldom leaves the sample with less than half of its share of the counted rows.
const SPARSE_FACTOR: f64 = 2.0;

pub(super) fn try_plain(
    sample: &mut Sample,
    step: &Step,
    options: &RunOptions,
    planned: &mut StatementPlan,
    footprint: &mut Footprint,
) -> Result<(), DbError> {
    match &step.statement.action {
        Action::Attach(attachment) => return attached::attach(&sample.conn, attachment),
        Action::Detach(_) | Action::RolledBack(_) => return Ok(()),
        _ if queries::is_only_output(step) => return Ok(()),
        _ if !step.statement.control_calls().is_empty() => return Ok(()),
        // An attached database has no sample, and may not fit into memory.
        _ if step.reads_attached && !sample.is_whole || step.statement.needs_crsqlite() => {
            sample.is_faithful = false;
            let creation = Creation::of(&step.sql);
            return with_stand_ins(&mut sample.conn, &step.statement, |conn| {
                let created = creation.map(|creation| run_to_end(conn, &creation.create));
                created.unwrap_or(Ok(())).doing("try a statement")
            });
        }
        _ => {}
    }
    if step.calls_functions {
        // Only a statement that runs in batches is tried with the user's functions.
        sample.is_faithful = false;
        return Ok(());
    }
    let (before, began) = (used_bytes(&sample.conn)?, Stopwatch::start());
    tolerating_search_index(run_to_end(&sample.conn, &step.sql), ()).doing("try a statement")?;
    if let Some(ddl) = step.ddl() {
        AddedColumn::follow(&mut sample.added_columns, ddl);
    }
    sample.unseen.follow_schema(step);
    // These go through every row of their table.
    let table = match step.ddl() {
        Some(Ddl::DropColumn { table, .. } | Ddl::Alter { table }) => Some(table.clone()),
        Some(Ddl::RenameTable { from, to }) => {
            sample.set_scale(to, sample.scale(from));
            None
        }
        _ => step.indexed_table().or(step.dropped_table().cloned()),
    };
    let seconds = began.seconds();
    let widest = step.reads().keys().map(|table| sample.scale(table)).fold(1.0, f64::max);
    let scale = table.map_or(widest, |table| sample.scale(&table));
    if step.statement.temporary == Temporary::Target && step.statement.action == Action::Rows {
        let table = &step.sql.clauses().table;
        sample.set_scale(table, scale.max(sample.scale(table)));
    }
    let sorting = step.indexed_table().map_or(1.0, |table| sorting_factor(sample, &table));
    planned.seconds = seconds * scale * sorting;
    planned.lock_seconds = planned.seconds;
    let mut index_bytes = scaled(used_bytes(&sample.conn)?.saturating_sub(before), scale);
    if let Some(Ddl::Create { name, .. }) = step.ddl().filter(|_| step.is_effective)
        && let Some(table) = step.indexed_table()
    {
        index_bytes += sample.unseen.bytes_in_index(&sample.conn, &table, name)?;
    }
    let rewritten = match step.ddl() {
        Some(Ddl::DropColumn { table, .. }) => Some(table.as_str()),
        _ => None,
    };
    planned.bytes_written = written::at_once(sample, index_bytes, rewritten)?;
    planned.bytes_written_beside_writers = planned.bytes_written;
    let dirtied = planned.bytes_written / 2;
    *footprint = Footprint {
        grown: index_bytes,
        dirtied,
        logged: dirtied,
        indivisible: dirtied,
        ..Footprint::default()
    };
    if step.rebuild.is_some() || step.online_alter.is_some() {
        // In the swap it runs on an empty table.
        (planned.lock_seconds, planned.copy_bytes) = (seconds.min(0.01), index_bytes);
    } else if step.is_effective && step.indexed_table().is_some() {
        let ways = IndexWays::estimate(planned.seconds, index_bytes, options);
        if ways.is_online {
            (planned.seconds, planned.lock_seconds) = (ways.online_seconds, seconds.min(0.01));
            *footprint = Footprint { dirtied, ..Footprint::of_copy(index_bytes, index_bytes) };
            // The sorted entries are written once more.
            planned.bytes_written += index_bytes;
            planned.bytes_written_beside_writers = planned.bytes_written;
        }
        planned.index_ways = Some(ways);
    }
    Ok(())
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    clippy::cast_precision_loss,
    reason = "an estimate"
)]
pub(super) fn scaled(count: u64, scale: f64) -> u64 {
    (count as f64 * scale).round() as u64
}

/// What has been counted for a statement in the real tables.
#[derive(Clone, Copy, Default)]
pub(super) struct Counted<'c> {
    pub rows: Option<u64>,
    /// Whether other rows of the sample may stand in for those, which makes the estimate rough.
    pub allows_stand_ins: bool,
    /// Whether it is known to go group by group, and so in the order of no b-tree.
    pub is_grouped: bool,
    pub cascade: Option<&'c Cascade>,
    /// The indexes that are built after it, if it runs in place.
    pub postponed: &'c [SqlName],
    /// How it stores its rows, if it is an `UPDATE` in place.
    pub fill: Option<&'c Fill>,
}

/// Returns what the statement writes, and the seconds that computing its rows takes without storing them.
pub(super) fn try_batched(
    sample: &mut Sample,
    (batched, create): (&Batched, Option<&str>),
    counted: Counted<'_>,
    options: &RunOptions,
    planned: &mut StatementPlan,
) -> Result<(Written, f64)> {
    let conn = &sample.conn;
    let limit = if sample.is_whole { Duration::MAX } else { EVALUATION_TIME };
    planned.verb = Some(batched.verb.to_string());
    create.map_or(Ok(()), |create| run_to_end(conn, create)).doing("try a statement")?;
    planned.evaluated_whole = batched.why_whole(conn)?.map(str::to_owned);
    let indexes = advise_indexes(conn, batched, options)?;
    let scanned = scale_of_repeated_scans(sample, batched, &indexes)?;
    planned.indexes_advised = indexes.into_iter().map(|index| index.create).collect();
    let stop = vec![Arc::clone(&options.cancel)];
    let ask = AskOptions { stop, calls_max: Some(CALLS_MAX), ..AskOptions::default() };
    let mut resolver = batched.query.calls.resolver(ask);
    let Tried { mut proposals, is_all, failure, evaluating, until_first_row } =
        resolver.resolve(|| try_evaluating(conn, batched, limit))?;
    planned.failure = failure;
    let widest = batched.reads().keys().map(|table| sample.scale(table)).fold(1.0, f64::max);
    let mut scale = batched.driver().map_or(widest, |driver| sample.scale(&driver.name));
    if !is_all
        && batched.driver().is_none()
        && planned.failure.is_none()
        && batched.query.calls.is_empty()
    {
        scale *= ratio(result_rows(conn, batched), proposals.rows.len() as u64).max(1.0);
    }
    let sampled = batched
        .driver()
        .map_or(Ok(proposals.rows.len() as u64), |driver| driver.count_rows(conn))?;
    planned.rows_total = scaled(sampled, scale);
    if let Some((driver, last)) = batched.driver().zip(proposals.rows.last()).filter(|_| !is_all) {
        let range = Range { after: None, through: last.key.position(), rows: 0 };
        let sql = format!("SELECT count(*) FROM {}", driver.rows(&range));
        scale *=
            ratio(sampled, conn.value("count rows", &sql, params_from_iter(range.parameters()))?);
    }
    let is_unscaled = |table: &String| (sample.scale(table) - 1.0).abs() < f64::EPSILON;
    planned.is_exact = is_all && batched.reads().keys().all(is_unscaled);
    planned.sample = shown_rows(conn, batched, &proposals)?;
    let found = scaled(proposals.rows.len() as u64, scale);
    let rows = counted.rows.filter(|_| counted.allows_stand_ins);
    let stand_ins = pick_stand_ins(conn, batched, (found, rows, planned.rows_total))?;
    let (is_grouped, real_failure) = (stand_ins.is_some(), planned.failure.clone());
    proposals = stand_ins.unwrap_or(proposals);
    let (proposed, scan_scale) = (proposals.rows.len() as u64, scale);
    let matching = counted.rows.unwrap_or(scaled(proposed, scale));
    let scale = counted.rows.map_or(scale, |rows| ratio(rows, proposed));
    planned.rows_matching = proposed;
    let mut editing = None;
    if let Some(fill) = counted.fill {
        (planned.fill, editing) = fill.try_on(sample, batched, &proposals, planned.rows_total)?;
    }
    let dependents =
        &Dependent::all(sample, batched, counted.cascade, (matching, planned.rows_total))?;
    // The sample lacks the partners of most rows, so that each of the others stands for far more than usual.
    let is_sparse = scale > SPARSE_FACTOR * scan_scale;
    let mut before = Layout::read(conn, batched, dependents, is_sparse)?;
    if matching >= thresholds().postponing_rows {
        before.leave_out(counted.postponed);
    }
    let (writing, blocks) = try_storing(sample, batched, &proposals, planned)?;
    if is_grouped {
        planned.failure = real_failure;
    }
    let after = Layout::read(conn, batched, dependents, is_sparse)?;
    let mut trial =
        Trial { batched, before, after, blocks: &blocks, dependents, scale, is_grouped };
    trial.is_grouped |= counted.is_grouped;
    let mut written = trial.estimate(sample, &options.tuning, !options.sql.no_undo);
    if planned.evaluated_whole.is_some() {
        // Its proposals are sorted and staged before its first write, which then reuses their pages.
        let staged = scaled(proposals.size() as u64, scale);
        written.footprint.temporary = staged.saturating_sub(written.footprint.grown);
    }
    let lacks_all = proposed == 0 && matching > planned.rows_total / 100;
    planned.may_miss_rows |= lacks_all || scale > 1.0 && trial.merges_own_rows(proposed);
    written.is_rough = is_grouped || planned.may_miss_rows;
    planned.rows_matching =
        matching.saturating_sub(scaled(proposed - planned.rows_matching, scale));
    let share = ratio(planned.rows_matching, planned.rows_total).min(1.0);
    let taken = sample.unseen.follow_rows(&sample.conn, batched, share);
    written.add_unseen(&taken, sample.unseen.bytes_in_table(&batched.clauses.table), options);
    planned.undo_bytes = trial.undo_bytes() + taken.undo;
    (planned.bytes_written, planned.bytes_written_beside_writers) =
        (written.alone, written.beside_writers);
    let calling = resolver.work().seconds;
    let measured = Measured { evaluating, until_first_row, calling, editing, writing };
    let scales =
        Scales { scan: scan_scale, scanned, written: scale, rows: is_sparse.then_some(matching) };
    let is_whole = planned.evaluated_whole.is_some();
    let (computing, storing) = measured.scale((sample, batched, is_whole), scales, options);
    planned.seconds = computing + storing;
    let hold = Duration::from_millis(options.tuning.hold_ms).as_secs_f64();
    planned.lock_seconds = hold.max(writing * ratio(1, proposals.rows.len() as u64));
    sample.is_faithful &= is_all;
    dependents.iter().try_for_each(|dependent| dependent.rescale(sample, batched))?;
    if batched.verb == Verb::Insert {
        sample.set_scale(&batched.clauses.table, scale.max(sample.scale(&batched.clauses.table)));
    }
    Ok((written, computing))
}

/// Evenly spread rows of the sample, if a `DELETE` has `found` far fewer there than were `counted` among the `total`.
/// That happens to duplicates, whose twins the sample lacks. Below a percent, the sample may simply have missed them.
fn pick_stand_ins(
    conn: &Connection,
    batched: &Batched,
    (found, counted, total): (u64, Option<u64>, u64),
) -> Result<Option<Proposals>, DbError> {
    let is_missed =
        |rows: &u64| batched.verb == Verb::Delete && *rows > (4 * found).max(total / 100);
    let Some((rows, table)) = counted.filter(is_missed).zip(batched.driver()) else {
        return Ok(None);
    };
    let (scan, mut stand_ins, mut due) = (&table.scan, Proposals::default(), 0);
    let sql = format!("SELECT {} FROM {} ORDER BY {}", scan.columns(), table.sql(), scan.order());
    db::each_row(conn, ("read the sample", &sql), [], &mut |row| {
        due += rows;
        if due >= total {
            due -= total;
            stand_ins.push_empty(Key::in_row(row, 0..scan.terms.len()));
        }
        Ok(true)
    })?;
    Ok(Some(stand_ins))
}

/// The rows of a query that has taken too long to evaluate. If counting them does too, those of its largest table.
fn result_rows(conn: &Connection, batched: &Batched) -> u64 {
    // What it reads may be a view that is as slow as the query.
    let count = |from: String| {
        let sql = format!("SELECT count(*) FROM {from}");
        TimeLimit(EVALUATION_TIME).run(conn, |conn| conn.value("count rows", &sql, []))
    };
    let largest = || batched.reads().keys().filter_map(|table| count(ident(table))).max();
    count(format!("({}\n)", batched.query.sql(Rows::All, false))).or_else(largest).unwrap_or(0)
}

/// What a statement proposes for the sample.
struct Tried {
    proposals: Proposals,
    /// Whether it came to the end of the sample.
    is_all: bool,
    failure: Option<String>,
    evaluating: f64,
    /// The part of these seconds before its first proposal; 0 if it has fewer than two.
    until_first_row: f64,
}

fn try_evaluating(conn: &Connection, batched: &Batched, limit: Duration) -> Result<Tried> {
    let (began, mut proposals, mut failure) = (Instant::now(), Proposals::default(), None);
    let stopwatch = Stopwatch::start();
    let evaluation = Evaluation { query: &batched.query, skipped: &HashSet::new() };
    let mut until_first_row = None;
    let done = evaluation.run(conn, Rows::All, &mut proposals, &mut |_| {
        until_first_row.get_or_insert_with(|| stopwatch.seconds());
        Ok(began.elapsed() < limit)
    });
    let is_all = match (done, batched.driver()) {
        (Err(error), Some(driver)) if error.is_row_error() => {
            let failed = failing_rows(conn, evaluation, None, false).unwrap_or_default().pop();
            let failed = failed
                .map(|(key, why)| Ok(format!("row ({}): {why}", shown(conn, Some(driver), &key)?)));
            failure = Some(failed.unwrap_or_else(|| row_error(error))?);
            false
        }
        // The functions have been called as often as a plan may.
        (Err(error), _) if error.is_interrupted_statement() => false,
        (done, _) => done?,
    };
    let (evaluating, until_first_row) = (stopwatch.seconds(), until_first_row.unwrap_or(0.0));
    Ok(Tried { proposals, is_all, failure, evaluating, until_first_row })
}

fn shown_rows(
    conn: &Connection,
    batched: &Batched,
    proposals: &Proposals,
) -> Result<Vec<SampleRow>, DbError> {
    let changes = |row: &&Proposal| {
        proposals.old(row) != proposals.new_values(row) || batched.verb == Verb::Delete
    };
    let rows: Vec<_> = proposals.rows.iter().filter(changes).take(SHOWN).collect();
    let mut sample = Vec::new();
    for row in rows {
        let mut one = literal!(SampleRow {
            key: batched.driver().map(|driver| shown(conn, Some(driver), &row.key)).transpose()?,
            columns: batched.query.sets.clone(),
            before: values(proposals.old(row)).map(Datum::from).collect(),
            after: values(proposals.new_values(row)).map(Datum::from).collect(),
        });
        if let Some(table) = batched.driver().filter(|_| batched.verb == Verb::Delete) {
            let sql = format!("SELECT * FROM {} WHERE {}", table.sql(), table.scan.is_at());
            one.columns = table.columns.iter().map(|column| column.name.to_string()).collect();
            one.before = conn
                .first("read a row", &sql, params_from_iter(row.key.position().0), db::cells)?
                .unwrap_or_default();
        }
        sample.push(one);
    }
    Ok(sample)
}

/// Stores the proposals in the sample, so that later statements see them. Returns the seconds, and the undo log.
fn try_storing(
    sample: &Sample,
    batched: &Batched,
    proposals: &Proposals,
    planned: &mut StatementPlan,
) -> Result<(f64, Vec<Vec<u8>>), DbError> {
    let (what, conn, added) = ("try a statement", &sample.conn, &sample.added_columns);
    let feed = match Feed::of(batched) {
        Some(Feed::Update(mut feed)) if !proposals.is_inexact => {
            feed.add_likenesses(conn, added)?;
            Some(feed)
        }
        _ => None,
    };
    let colliding = batched.may_replace().then_some(&batched.clauses.table);
    let mut capture = feed
        .is_none()
        .then(|| Capture::install(conn, &batched.effects.direct, colliding.as_slice()))
        .transpose()?;
    if let Some(capture) = &mut capture {
        capture.added_columns.clone_from(added);
    }
    let (began, mut events) = (Stopwatch::start(), Vec::new());
    conn.execute_batch("BEGIN").doing(what)?;
    let mut statement = conn.prepare(&batched.query.store_sql(&batched.clauses)).doing(what)?;
    for row in &proposals.rows {
        let first = if batched.verb == Verb::Insert { Ok(1) } else { row.key.bind(&mut statement) };
        let stored = first
            .and_then(|first| bind(&mut statement, first, proposals.new_values(row)))
            .and_then(|_| statement.raw_execute());
        let stored = tolerating_search_index(stored, 1);
        // A conflict clause or a trigger ignores the row.
        planned.rows_matching -= u64::from(stored == Ok(0));
        if let Err(error) = stored.doing(what) {
            let failure = format!(
                "row ({}): {}",
                shown(conn, batched.driver(), &row.key)?,
                row_error(error)?
            );
            planned.failure.get_or_insert(failure);
        }
        events.extend(capture.as_mut().map_or(Ok(Vec::new()), |capture| capture.settle(conn))?);
    }
    let blocks = match (&feed, &mut capture) {
        (Some(feed), _) => {
            vec![feed.block(Some(conn), proposals, 0..proposals.rows.len(), true)?]
        }
        (None, capture) => {
            capture.as_mut().map_or(Ok(Vec::new()), |capture| capture.blocks(conn, events, true))?
        }
    };
    if !conn.is_autocommit() {
        conn.execute_batch("COMMIT").doing(what)?;
    }
    capture::uninstall(conn)?;
    Ok((began.seconds(), blocks))
}

/// Takes `instead` for the error of a full-text index that is told to delete a row which it lacks: the index of the sample
/// may be empty, although the real one is sound.
fn tolerating_search_index<T>(result: rusqlite::Result<T>, instead: T) -> rusqlite::Result<T> {
    match result {
        Err(error)
            if error.sqlite_extended_error_code() == Some(rusqlite::ffi::SQLITE_CORRUPT_VTAB) =>
        {
            Ok(instead)
        }
        result => result,
    }
}
