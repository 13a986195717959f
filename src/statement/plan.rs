//! What a SQL file will do and cost: runs it on a [`Sample`] of the rows, and scales the result. Writes nothing.

use std::collections::HashSet;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rusqlite::{Connection, ErrorCode, params_from_iter};

use super::analyse::{Batched, Verb};
use super::capture::{self, Capture};
use super::feed::Feed;
use super::left::shown;
use super::proposal::{Proposals, bind, values};
use super::propose::{Evaluation, row_error};
use super::query::Rows;
use super::rehearse::{How, Step, cut, run_to_end};
use super::replicated;
use super::sample::{Sample, indexed_table, ratio};
use crate::crdt::reader;
use crate::db::effects::describe_writes;
use crate::db::quote::ident;
use crate::db::{self, Datum, DbError, Doing, Range, Sql, used_bytes};
use crate::error::{Result, RunError};
use crate::function::AskOptions;
use crate::migration::Migration;
use crate::migration::script::{Action, Ddl};
use crate::pipeline::options::RunOptions;
use crate::plan::{IndexWays, SampleRow, ScriptPlan, StatementPlan};
use crate::rebuild::{Rebuild, try_copy};

/// The rows that are shown of each statement.
const SHOWN: usize = 3;
/// How long a statement is evaluated on the sample.
const EVALUATION_TIME: Duration = Duration::from_secs(2);
/// How often each call of the user's functions in a statement is made at most: calls may be slow, or cost money.
const CALLS_MAX: u64 = 32;

/// Shows what a SQL file will do. Refuses what `run` would refuse. With `is_exact`, works on a copy of all rows.
///
/// # Errors
/// [`crate::engine::RunError`] if the file cannot run on this database.
pub fn plan(
    db: &Path,
    migration: &Migration,
    options: &RunOptions,
    is_exact: bool,
) -> Result<ScriptPlan> {
    let conn = reader(db)?;
    let (ledger, steps) = super::check::judge(&conn, migration, options)?;
    let mut sample = Sample::take(&conn, db, &steps, &ledger.equipment(options), is_exact)?;
    let mut plan = ScriptPlan {
        migration: migration.id.to_string(),
        database: db.display().to_string(),
        statements_done: ledger.done.len(),
        point_of_no_return: ledger.dropped_at,
        switches_to_wal: !db::is_in_wal_mode(db),
        ..ScriptPlan::default()
    };
    for step in &steps {
        let dropped = step
            .dropped_table()
            .map(|table| db::relation(&sample.conn, table))
            .transpose()?
            .flatten();
        if dropped.is_some() || matches!(step.ddl(), Some(Ddl::DropColumn { .. })) {
            plan.point_of_no_return.get_or_insert(step.statement.line);
        }
        let mut planned = describe(step);
        planned.warnings = warnings(&conn, &steps, step)?;
        let limit = if is_exact { Duration::MAX } else { EVALUATION_TIME };
        let before = used_bytes(&sample.conn)?;
        let tried = match &step.how {
            How::Batched { batched, create } => {
                try_batched(&mut sample, (batched, create.as_deref()), options, limit, &mut planned)
            }
            How::Plain { .. } => {
                try_plain(&mut sample, step, options, &mut planned).map_err(RunError::from)
            }
            How::CheckForeignKeys => Ok(()),
        };
        match tried {
            Err(RunError::Db(error)) => drop(planned.failure.get_or_insert(row_error(error)?)),
            other => other?,
        }
        planned.rebuilds = step.rebuild.as_ref().map(|part| part.table.clone());
        if let Some(batched) = step.batched() {
            if step.rebuild.is_some() {
                let grown = used_bytes(&sample.conn)?.saturating_sub(before);
                (planned.undo_bytes, planned.copy_bytes) =
                    (0, scaled(grown, sample.scale(&batched.clauses.table)));
                planned.evaluated_whole = None;
            }
            if replicated::written(&conn, step)?.is_some() {
                planned.fleet = Some(replicated::cost(
                    batched,
                    planned.rows_matching,
                    row_bytes(&planned.sample),
                ));
            }
        }
        plan.seconds += planned.seconds;
        plan.lock_seconds = plan.lock_seconds.max(planned.lock_seconds);
        plan.undo_bytes += planned.undo_bytes;
        plan.statements.push(planned);
    }
    Ok(plan)
}

/// What a user would not expect of `step`.
fn warnings(conn: &Connection, steps: &[Step], step: &Step) -> Result<Vec<String>, DbError> {
    let mut warnings = Vec::new();
    if step.statement.action == Action::Rows
        && let Some([kind, name, _]) = db::relation(conn, &cut(&step.sql).table)?
        && kind != "table"
    {
        warnings.push(format!(
            "`rollback` does not undo writes to {}, which is not an ordinary table",
            ident(&name)
        ));
    }
    if let Some(table) = step.dropped_table().filter(|_| step.rebuild.is_none())
        && db::relation(conn, table)?.is_some()
    {
        let earlier = steps.iter().filter(|earlier| earlier.position < step.position);
        let mut read =
            earlier.filter_map(Step::batched).flat_map(|batched| batched.reads().into_keys());
        warnings.extend(read.any(|name| name.eq_ignore_ascii_case(table)).then(|| {
            format!(
                "this is not an online rebuild (see `dotfill guide rebuilds`): the run stops here if the application writes rows of {} that were already read",
                ident(table)
            )
        }));
    }
    Ok(warnings)
}

/// The mean bytes of a key and of the new values, among some rows.
fn row_bytes(rows: &[SampleRow]) -> (u64, u64) {
    let mean = |bytes: fn(&SampleRow) -> usize| {
        (rows.iter().map(bytes).sum::<usize>() / rows.len().max(1)) as u64
    };
    (mean(|row| row.key.as_ref().map_or(0, String::len)), mean(|row| db::encoded(&row.after).len()))
}

fn describe(step: &Step) -> StatementPlan {
    let mut planned = StatementPlan {
        line: step.statement.line,
        sql: step.statement.summary(),
        is_exact: true,
        ..StatementPlan::default()
    };
    let Some(effects) = step.effects() else { return planned };
    planned.triggers = effects
        .triggers
        .iter()
        .map(|(name, writes)| format!("{name} {}", describe_writes(writes)))
        .collect();
    if let Some(batched) = step.batched() {
        let mut cascades = effects.direct.clone();
        cascades.retain(|table, _| !table.eq_ignore_ascii_case(&batched.clauses.table));
        planned.cascades.extend((!cascades.is_empty()).then(|| describe_writes(&cascades)));
    }
    planned
}

fn try_plain(
    sample: &mut Sample,
    step: &Step,
    options: &RunOptions,
    planned: &mut StatementPlan,
) -> Result<(), DbError> {
    sample
        .conn
        .pragma_update(None, "legacy_alter_table", step.statement.legacy_alter_table)
        .doing("try a statement")?;
    let online = match (indexed_table(step).filter(|_| step.is_effective), step.ddl()) {
        (Some(table), Some(Ddl::Create { name, .. })) => {
            let rebuild = Rebuild::adding_index(&sample.conn, &table, name, &step.sql);
            rebuild.and_then(|rebuild| try_copy(&sample.conn, rebuild)).ok()
        }
        _ => None,
    };
    let (before, began) = (used_bytes(&sample.conn)?, Instant::now());
    run_to_end(&sample.conn, &step.sql).doing("try a statement")?;
    // These go through every row of their table.
    let table = match step.ddl() {
        Some(Ddl::DropColumn { table, .. } | Ddl::Alter { table }) => Some(table.clone()),
        Some(Ddl::RenameTable { from, to }) => {
            sample.set_scale(to, sample.scale(from));
            None
        }
        _ => indexed_table(step).or(step.dropped_table().map(str::to_owned)),
    };
    let (seconds, scale) =
        (began.elapsed().as_secs_f64(), table.map_or(1.0, |table| sample.scale(&table)));
    planned.seconds = seconds * scale;
    planned.lock_seconds = planned.seconds;
    let index_bytes = scaled(used_bytes(&sample.conn)?.saturating_sub(before), scale);
    let ways = online.map(|(online_seconds, bytes)| IndexWays {
        locking_seconds: planned.seconds,
        index_bytes,
        online_seconds: online_seconds * scale,
        online_bytes: scaled(bytes, scale),
        online_wal_bytes: options.tuning.wal_bytes_max.min(scaled(bytes, scale)),
    });
    match &step.rebuild {
        None => planned.index_ways = ways,
        // In the swap it runs on an empty table.
        Some(part) => {
            (planned.lock_seconds, planned.copy_bytes) = (seconds.min(0.01), index_bytes);
            if let Some(ways) = ways.filter(|_| part.copies) {
                (planned.seconds, planned.copy_bytes) = (ways.online_seconds, ways.online_bytes);
            }
        }
    }
    Ok(())
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    clippy::cast_precision_loss,
    reason = "an estimate"
)]
fn scaled(count: u64, scale: f64) -> u64 {
    (count as f64 * scale).round() as u64
}

fn try_batched(
    sample: &mut Sample,
    (batched, create): (&Batched, Option<&str>),
    options: &RunOptions,
    limit: Duration,
    planned: &mut StatementPlan,
) -> Result<()> {
    let conn = &sample.conn;
    planned.verb = Some(batched.verb.to_string());
    create.map_or(Ok(()), |create| run_to_end(conn, create)).doing("try a statement")?;
    planned.evaluated_whole = batched.why_whole(conn)?.map(str::to_owned);
    planned.indexes_advised = advise_indexes(conn, batched, options)?;
    let stop = vec![Arc::clone(&options.cancel)];
    let ask = AskOptions { stop, calls_max: Some(CALLS_MAX), ..AskOptions::default() };
    let mut resolver = batched.query.calls.resolver(ask);
    let Tried { proposals, is_all, failure, evaluating } =
        resolver.resolve(|| try_evaluating(conn, batched, limit))?;
    planned.failure = failure;
    let widest = batched.reads().keys().map(|table| sample.scale(table)).fold(1.0, f64::max);
    let mut scale = batched.driver().map_or(widest, |driver| sample.scale(&driver.name));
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
    planned.is_exact = is_all && widest <= 1.0;
    planned.rows_matching = proposals.rows.len() as u64;
    planned.sample = shown_rows(conn, batched, &proposals)?;
    let (writing, undo_bytes) = try_storing(conn, batched, &proposals, planned)?;
    planned.rows_matching = scaled(planned.rows_matching, scale);
    let readers = if planned.evaluated_whole.is_some() {
        1
    } else {
        crate::pipeline::job::threads(options.tuning.threads)
    };
    let calling = resolver.work().seconds * ratio(1, options.functions.workers() as u64);
    planned.seconds = scale * (writing + calling + evaluating * ratio(1, readers as u64));
    planned.undo_bytes = scaled(undo_bytes, scale);
    let hold = Duration::from_millis(options.tuning.hold_ms).as_secs_f64();
    planned.lock_seconds = hold.max(writing * ratio(1, proposals.rows.len() as u64));
    if batched.verb == Verb::Insert {
        sample.set_scale(&batched.clauses.table, scale.max(sample.scale(&batched.clauses.table)));
    }
    Ok(())
}

/// What a statement proposes for the sample.
struct Tried {
    proposals: Proposals,
    /// Whether it came to the end of the sample.
    is_all: bool,
    failure: Option<String>,
    evaluating: f64,
}

fn try_evaluating(conn: &Connection, batched: &Batched, limit: Duration) -> Result<Tried> {
    let (began, mut proposals, mut failure) = (Instant::now(), Proposals::default(), None);
    let evaluation = Evaluation { query: &batched.query, skipped: &HashSet::new() };
    let done =
        evaluation.run(conn, Rows::All, &mut proposals, &mut |_| Ok(began.elapsed() < limit));
    let is_all = match (done, batched.driver()) {
        (Err(error), Some(driver)) if error.is_row_error() => {
            let failed =
                super::staged::failing_rows(conn, evaluation, false).unwrap_or_default().pop();
            let failed = failed
                .map(|(key, why)| Ok(format!("row ({}): {why}", shown(conn, Some(driver), &key)?)));
            failure = Some(failed.unwrap_or_else(|| row_error(error))?);
            false
        }
        // The functions have been called as often as a plan may.
        (Err(DbError::Sql { source, .. }), _)
            if source.sqlite_error_code() == Some(ErrorCode::OperationInterrupted) =>
        {
            false
        }
        (done, _) => done?,
    };
    Ok(Tried { proposals, is_all, failure, evaluating: began.elapsed().as_secs_f64() })
}

fn shown_rows(
    conn: &Connection,
    batched: &Batched,
    proposals: &Proposals,
) -> Result<Vec<SampleRow>, DbError> {
    let changes = |row: &&super::proposal::Proposal| {
        proposals.old(row) != proposals.new_values(row) || batched.verb == Verb::Delete
    };
    let rows: Vec<_> = proposals.rows.iter().filter(changes).take(SHOWN).collect();
    let mut sample = Vec::new();
    for row in rows {
        let mut one = SampleRow {
            key: batched.driver().map(|driver| shown(conn, Some(driver), &row.key)).transpose()?,
            columns: batched.query.sets.clone(),
            before: values(proposals.old(row)).map(Datum::from).collect(),
            after: values(proposals.new_values(row)).map(Datum::from).collect(),
        };
        if let Some(table) = batched.driver().filter(|_| batched.verb == Verb::Delete) {
            let sql = format!("SELECT * FROM {} WHERE {}", table.sql(), table.scan.is_at());
            one.columns = table.columns.iter().map(|column| column.name.clone()).collect();
            one.before = conn
                .first("read a row", &sql, params_from_iter(row.key.position().0), db::cells)?
                .unwrap_or_default();
        }
        sample.push(one);
    }
    Ok(sample)
}

/// Stores the proposals in the sample, so that later statements see them. Returns the seconds, and the bytes of undo log.
fn try_storing(
    conn: &Connection,
    batched: &Batched,
    proposals: &Proposals,
    planned: &mut StatementPlan,
) -> Result<(f64, u64), DbError> {
    let what = "try a statement";
    let feed = Feed::of(batched).filter(|_| !proposals.is_inexact);
    let colliding = batched.may_replace().then_some(batched.clauses.table.as_str());
    let mut capture = feed
        .is_none()
        .then(|| Capture::install(conn, &batched.effects.direct, colliding))
        .transpose()?;
    let (began, mut events) = (Instant::now(), Vec::new());
    conn.execute_batch("BEGIN").doing(what)?;
    let mut statement = conn.prepare(&batched.query.store_sql(&batched.clauses)).doing(what)?;
    for row in &proposals.rows {
        let first = if batched.verb == Verb::Insert { Ok(1) } else { row.key.bind(&mut statement) };
        let stored = first
            .and_then(|first| bind(&mut statement, first, proposals.new_values(row)))
            .and_then(|_| statement.raw_execute());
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
        (Some(feed), _) => vec![feed.block(proposals, 0..proposals.rows.len(), true)?],
        (None, capture) => {
            capture.as_mut().map_or(Ok(Vec::new()), |capture| capture.blocks(conn, events, true))?
        }
    };
    if !conn.is_autocommit() {
        conn.execute_batch("COMMIT").doing(what)?;
    }
    capture::uninstall(conn)?;
    Ok((began.elapsed().as_secs_f64(), blocks.iter().map(|block| block.len() as u64).sum()))
}

/// The indexes on one column that turn a scan, which is repeated for each row, into a search.
fn advise_indexes(
    conn: &Connection,
    batched: &Batched,
    options: &RunOptions,
) -> Result<Vec<String>, DbError> {
    let Some(driver) = batched.driver() else { return Ok(Vec::new()) };
    let scans = |batched: &Batched, conn: &Connection| {
        let is_scan = |step: &str| {
            step.starts_with("SCAN") && !step.contains("VIRTUAL TABLE")
                || step.contains("AUTOMATIC")
        };
        batched
            .query_plan(conn)
            .map(|steps| steps.iter().filter(|(.., step)| is_scan(step)).count())
    };
    let mut left = scans(batched, conn)?;
    let mut advised = Vec::new();
    if left == 0 {
        return Ok(advised);
    }
    // The sample may read a table in place, where nothing can be indexed.
    let equipment =
        super::connection::Equipment { functions: options.functions.clone(), ..Default::default() };
    let trial = super::rehearse::scratch(conn, &equipment)?;
    let attached = "SELECT sql FROM _dotfill_source.sqlite_schema WHERE type IN ('table', 'index') AND sql IS NOT NULL";
    for sql in
        conn.all("copy the schema", attached, [], |row| row.get::<_, String>(0)).unwrap_or_default()
    {
        let _ = db::absent::imitate(&trial, &sql);
    }
    for (table, column) in batched
        .other_reads
        .iter()
        .flat_map(|(table, columns)| columns.iter().map(move |column| (table, column)))
    {
        let create = format!(
            "CREATE INDEX {} ON {}({})",
            ident(&format!("{table}_{column}")),
            ident(table),
            ident(column)
        );
        trial.execute_batch("SAVEPOINT trial").doing("try an index")?;
        let with = trial.execute_batch(&create).ok().and_then(|()| scans(batched, &trial).ok());
        if let Some(fewer) = with
            .filter(|with| *with < left && (driver.name != *table || batched.verb != Verb::Delete))
        {
            left = fewer;
            advised.push(create);
        } else {
            trial.execute_batch("ROLLBACK TO trial").doing("try an index")?;
        }
    }
    Ok(advised)
}
