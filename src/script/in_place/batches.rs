//! Runs one statement in batches, from its checkpoint to its verified end: the threads, and the channels between them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use rusqlite::Connection;

use super::calls::Supply;
use super::feed::Feed;
use super::parents::Parents;
use super::pins::Pins;
use super::proposal::Piece;
use super::propose::{Evaluation, PIECE_BYTES};
use super::range_cost::{RangeCost, walk_or_stage};
use super::verify::verifying;
use super::write::{Source, Writer};
use super::{edits, recheck, staged, stragglers};
use crate::analyse::constants::constants;
use crate::analyse::rehearse::{Step, copy_schema, refused, run_to_end};
use crate::analyse::{Batched, Reads, Refusal, Verb, analyse};
use crate::connection::enforce_foreign_keys;
use crate::db::{Datum, DbError, Doing, KeyKind, Position, Range, Splitter, Sql, Table, WalMark};
use crate::function;
use crate::job::error::Result;
use crate::job::monitor::Stage;
use crate::job::ordered::{Cut, ordered};
use crate::job::state::{ChangeRow, Counters, Phase};
use crate::migration::script::ParsedSql;
use crate::pages::Tree;
use crate::runner::Runner;
use crate::runner::conflicts::rules::{Pass, RowStates};
use crate::runner::conflicts::write_log;
use crate::runner::log::capture;
use crate::runner::reading::Reading;
use crate::statement::key::Key;
use crate::statement::ledger::{Current, Ledger};

/// The rows of the first ranges, and of the largest.
const GRAIN_FIRST: u64 = 16;
const GRAIN_MAX: u64 = 6000;
/// The same for a statement that calls functions, whose answers for the ranges in flight are lost at a kill.
const GRAIN_MAX_WITH_CALLS: u64 = 2000;
/// How long a reader should take for one range.
const RANGE_TIME: Duration = Duration::from_millis(20);
/// Ranges that may wait for the writer, whatever the number of threads: bounds the memory.
const AHEAD_MAX: usize = 48;
/// How long the writer waits for the user's functions before it attends to other things.
const PATIENCE: Duration = Duration::from_millis(50);

/// Calls its last argument, which writes the rows of a statement, and may advise the user meanwhile.
pub(crate) type Advise =
    fn(&mut Runner<'_, '_>, (&Step, &Batched, &ChangeRow), Work<'_>) -> Result<()>;
pub(crate) type Work<'w> = &'w mut dyn FnMut(&mut Runner<'_, '_>) -> Result<()>;

/// Runs the first of `steps`, whose rehearsal is `rehearsed`.
pub(crate) fn run(
    runner: &mut Runner<'_, '_>,
    steps: &[Step],
    rehearsed: &Batched,
    create: Option<&str>,
    advise: Advise,
) -> Result<()> {
    let step = &steps[0];
    crate::analyse::settings::set_up(runner.job.conn(), &step.statement)?;
    let pins = Pins::of(runner.job.conn(), &runner.ledger, steps, rehearsed)?;
    let batched = begin(runner, steps, rehearsed, create, pins.needs_snapshot())?;
    batched.query.calls.register(runner.job.conn()).doing("register functions")?;
    let is_whole = runner.ledger.current.as_ref().is_some_and(|current| current.is_whole);
    let mut writer = Writer::new(
        runner,
        step,
        &batched,
        if is_whole { Source::Staged } else { Source::Ranges },
    )?;
    writer.pins = pins;
    writer.parents = Parents::of(runner.job.conn(), &batched)?;
    let reading = Reading::new(runner);
    let write = |runner: &mut Runner<'_, '_>, writer: &mut Writer<'_>| {
        if is_whole {
            staged::run(runner, writer, &reading)
        } else {
            walk_or_stage(runner, writer, &reading, walk)
        }?;
        stragglers::visit(runner, writer, &reading)
    };
    let mut had_parents = false;
    advise(runner, (step, &batched, &writer.change.clone()), &mut |runner| {
        ((), had_parents) =
            runner.job.pace.wal.checkpointer().beside(|| verifying(runner, &mut writer, write))?;
        Ok(())
    })?;
    capture::uninstall(runner.job.conn())?;
    stragglers::list_left(runner, &writer, &reading)?;
    let change = ChangeRow { filled: true, phase: Phase::Following, ..writer.change.clone() };
    runner.transact_drained(writer.pass.as_ref(), |conn, ledger| {
        Ok(record_done(conn, ledger, step, &change, had_parents)?)
    })
}

/// Records that `step` is done and verified.
pub(super) fn record_done(
    conn: &Connection,
    ledger: &mut Ledger,
    step: &Step,
    change: &ChangeRow,
    had_parents: bool,
) -> Result<(), DbError> {
    ledger.note_reads(&step.reads());
    ledger.had_parents.extend(i64::try_from(step.position).ok().filter(|_| had_parents));
    ledger.done.push(step.statement.digest.clone());
    (ledger.current, ledger.verified) = (None, ledger.last_record(conn)?);
    change.save(conn)
}

/// Does what the first of `steps` does to its table even if it writes no row.
pub(super) fn prepare_target(
    conn: &Connection,
    ledger: &mut Ledger,
    steps: &[Step],
    batched: &Batched,
    create: Option<&str>,
) -> Result<(), DbError> {
    let step = &steps[0];
    if let Some(create) = create {
        crate::locked::statement::change_schema(
            conn,
            ledger,
            step,
            Some(&batched.clauses.table),
            &|conn| run_to_end(conn, create),
        )?;
        ledger.track_writes(conn, &write_log::wanted(steps))?;
        ledger.anchor_written(conn, &steps[..1])?;
    }
    if batched.verb == Verb::Insert {
        crate::locked::statement::start_counter(conn, &batched.clauses.table)?;
    }
    crate::locked::statement::note_unrecorded(conn, ledger, step, &batched.clauses.table)
}

/// Fixes the text of a statement and decides how it is evaluated, unless an earlier run has.
fn begin(
    runner: &mut Runner<'_, '_>,
    steps: &[Step],
    rehearsed: &Batched,
    create: Option<&str>,
    needs_snapshot: bool,
) -> Result<Batched> {
    let (step, id) = (&steps[0], runner.job.id());
    let known = runner.ledger.current.clone();
    if let Some(known) = known.as_ref().filter(|known| known.digest == step.statement.digest) {
        let batched = reanalyse(runner, step, rehearsed, &ParsedSql::new(&known.sql), None)?;
        accept_correction(runner, step, &batched, known)?;
        return Ok(batched);
    }
    runner.job.pace.stage(Stage::Preparing, 0, 0);
    let sql = if needs_snapshot {
        step.sql.clone()
    } else {
        with_constants(runner, step, &rehearsed.clauses.with)?
    };
    let batched = reanalyse(runner, step, rehearsed, &sql, create)?;
    let driver = batched.driver().map(|driver| driver.name.clone());
    let is_whole = needs_snapshot || batched.why_whole(runner.job.conn())?.is_some();
    let (mut change, _) = runner.counters(step.position)?;
    if change.counters.rows_written == 0 {
        let rows_total = batched
            .driver()
            .map_or(Ok(0), |driver| count(runner.job.conn(), driver, change.rows_total))?;
        change =
            ChangeRow { checkpoint: None, counters: Counters::default(), rows_total, ..change };
    } else if known.as_ref().is_some_and(|known| {
        (known.verb, &known.driver, false) != (batched.verb, &driver, is_whole)
    }) {
        let problem = format!(
            "the corrected statement cannot continue where the old one failed, because it goes through other rows or reads what that \
             has written; {}, then run the file",
            runner.ledger.advise_undo(id)
        );
        return Err(refused(runner.job.migration, &step.statement, Refusal(problem)));
    }
    let mut others: Reads = rehearsed.other_reads.clone();
    others.retain(|table, _| Some(table) != driver.as_ref());
    let current = Current {
        digest: step.statement.digest.clone(),
        sql: sql.to_string(),
        verb: batched.verb,
        driver,
        is_whole,
        staged: None,
        failed_row: None,
        bottleneck: None,
        picks: None,
        virtual_rowids: None,
    };
    let pass = known.and_then(|_| Writer::pass(step, &batched, &change, None));
    runner.transact_drained(pass.as_ref(), |conn, ledger| {
        prepare_target(conn, ledger, steps, &batched, create)?;
        ledger.note_reads(&others);
        ledger.current = Some(current.clone());
        Ok(change.save(conn)?)
    })?;
    Ok(batched)
}

/// The rows of a table; `counted` unless that is 0, as it is for a table that the file has filled.
pub(super) fn count(conn: &Connection, table: &Table, counted: u64) -> Result<u64, DbError> {
    if counted > 0 { Ok(counted) } else { table.count_rows(conn) }
}

/// The text of a statement with the value of each uncorrelated subquery in its place. It begins with the clause `with`.
pub(super) fn with_constants(
    runner: &mut Runner<'_, '_>,
    step: &Step,
    with: &str,
) -> Result<ParsedSql> {
    if !step.sql.has_subquery() {
        return Ok(step.sql.clone());
    }
    let scratch = copy_schema(runner.job.conn(), &runner.ledger.equipment(runner.job.options))?;
    let (sql, calls) =
        crate::analyse::calls::find(&scratch, &runner.job.options.functions, &step.sql)
            .map_err(|refusal| refused(runner.job.migration, &step.statement, refusal))?;
    let tokens = sql.tokens();
    let constants = constants(&scratch, &tokens, with);
    let reading = Reading::new(runner);
    let mut resolver = calls.resolver(reading.ask_options());
    let edits = reading.resolve_long(runner, &mut resolver, &mut |_| Ok(()), |conn| {
        let mut edits = Vec::new();
        for constant in &constants {
            let (what, sql) = ("evaluate a subquery", &constant.select);
            match function::begin_query(conn, sql)
                .doing(what)
                .and_then(|()| conn.value::<Datum>(what, sql, []))
            {
                Ok(value) => edits.extend(constant.edit(&value)),
                // The statement may never need it. If it does, it fails there.
                Err(error) if error.is_row_error() => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(edits)
    })?;
    let sql = sql.edited(edits);
    Ok(if calls.is_empty() { sql } else { ParsedSql::new(function::restore_names(&sql)) })
}

/// The analysis of `sql`, which is the statement of `step` with its constants.
pub(super) fn reanalyse(
    runner: &Runner<'_, '_>,
    step: &Step,
    rehearsed: &Batched,
    sql: &ParsedSql,
    create: Option<&str>,
) -> Result<Batched> {
    if *sql == step.sql {
        return Ok(rehearsed.clone());
    }
    let mut scratch = copy_schema(runner.job.conn(), &runner.ledger.equipment(runner.job.options))?;
    enforce_foreign_keys(&scratch, step.statement.foreign_keys)?;
    create.map_or(Ok(()), |create| run_to_end(&scratch, create)).doing("copy the schema")?;
    let batched = analyse(&mut scratch, &runner.job.options.functions, sql)
        .map_err(|refusal| refused(runner.job.migration, &step.statement, refusal))?;
    Ok(batched.unwrap_or_else(|| rehearsed.clone()))
}

/// Has the row that failed judged by its present values: what was written to it since is its correction.
fn accept_correction(
    runner: &mut Runner<'_, '_>,
    step: &Step,
    batched: &Batched,
    known: &Current,
) -> Result<()> {
    let position = known.failed_row.as_deref().and_then(Position::from_text);
    let marks =
        known.driver.as_ref().and_then(|driver| RowStates::of(&runner.marks, driver)).cloned();
    let (Some(position), Some(marks), false) =
        (position, marks, known.is_whole || known.verb == Verb::Delete)
    else {
        return Ok(());
    };
    let change = ChangeRow::at(runner.job.conn(), runner.job.id(), step.position)?;
    let pass = change.and_then(|change| Writer::pass(step, batched, &change, None));
    runner.transact_drained(pass.as_ref(), |conn, ledger: &mut Ledger| {
        let key = Key::at(&position);
        if let Some(mark) = marks.get(conn, &key)? {
            marks.put(
                conn,
                &key,
                &crate::runner::conflicts::rules::RowState { is_held: false, hold: None, ..mark },
            )?;
        }
        ledger.current.iter_mut().for_each(|current| current.failed_row = None);
        Ok(())
    })
}

/// What the readers of a walk share.
struct Walk<'w> {
    batched: &'w Batched,
    pass: Pass,
    cost: &'w RangeCost,
    /// The parents that the statement looks up, and that no foreign key will check.
    parents: Option<Parents>,
    marks: Vec<RowStates>,
    feed: Option<Feed>,
    /// The table, if the readers draft its new leaves.
    tree: Option<Arc<Tree>>,
    /// The same table, if its ranges are cut by arithmetic although some hidden rowids are missing. A reader then counts
    /// the rows while it has their pages, which spares a further pass over the table.
    recounted: Option<&'w Table>,
    skips_errors: bool,
    keeps_undo: bool,
    /// If the statement calls the user's functions.
    supply: Option<Supply>,
    /// See [`Query::called_value`](crate::analyse::query::Query::called_value).
    called_value: Option<usize>,
    /// The rows of the next range, and their limit.
    grain: AtomicU64,
    grain_max: u64,
    /// The rows of a transaction.
    batch_rows: AtomicU64,
    /// The limit after a range without proposals: the size of a batch then says nothing about the next one.
    grain_max_empty: u64,
    was_empty: AtomicBool,
}

impl Walk<'_> {
    /// Proposes the changes of a range, and learns how large the next one should be.
    fn propose(&self, reading: &Reading, range: &Range) -> Result<Piece> {
        let (mut took, rows) = (Duration::ZERO, range.rows.max(1));
        let query = &self.batched.query;
        let mut evaluate = |conn: &Connection| {
            let began = Instant::now();
            let read_at = WalMark::before_snapshot(conn);
            let driver = RowStates::of_driver(&self.marks, self.batched);
            let last_write_id =
                driver.map_or(Ok((0, 0)), |marks| marks.write_log.last_notes(conn))?.1;
            let skipped = driver.map(|marks| marks.skipped(conn, &self.pass, range));
            let skipped = skipped.transpose()?.unwrap_or_default();
            let others_seen = recheck::others_seen(conn, self.batched, &self.marks)?;
            let evaluation = Evaluation { query, skipped: &skipped };
            let mut piece =
                self.cost.measure(|| evaluation.range(conn, range.clone(), self.skips_errors))?;
            if let Some((table, range)) = self.recounted.zip(piece.range.as_mut())
                && range.rows != piece.proposals.rows.len() as u64
            {
                range.rows = range.count(conn, table)?;
            }
            if let Some(parents) = &self.parents {
                piece.proposals.had_parents = parents.exist_for_all(conn, &piece.proposals)?;
            }
            if let (Some(tree), Some(Feed::Update(update))) = (&self.tree, &self.feed) {
                piece.edits = edits::draft((conn, read_at), (tree, update), &piece)?;
            }
            took = began.elapsed();
            Ok(Piece { last_write_id, others_seen, ..piece })
        };
        let mut answers = query.calls.resolver(reading.ask_options());
        let pass = || reading.snapshot(&mut evaluate);
        let mut piece = match self.called_value {
            Some(column) => answers.resolve_in_one_pass(
                usize::try_from(rows).unwrap_or(0),
                pass,
                |piece, values| piece.with_answers(query, column, values),
            ),
            None => answers.resolve(pass),
        }?;
        let read = piece.range.as_ref().map_or(rows, |range| range.rows.max(1));
        let by_time = u128::from(read) * RANGE_TIME.as_nanos() / took.as_nanos().max(1);
        let size = piece.proposals.size().max(piece.edits.as_ref().map_or(0, |it| it.size() / 2));
        let by_size = read * (PIECE_BYTES / 2) as u64 / (size as u64).max(1);
        let by_calls = self.supply.map_or(u64::MAX, |supply| supply.rows(rows, answers.work()));
        if recheck::needs_answers(self.batched, &self.marks) {
            piece.answers = answers.into();
        }
        self.was_empty.store(piece.waiting() == 0, Ordering::Relaxed);
        self.grain.store(
            u64::try_from(by_time)
                .unwrap_or(u64::MAX)
                .min(by_size)
                .min(by_calls)
                .clamp(1, 8 * rows),
            Ordering::Relaxed,
        );
        if let Some(feed) = &self.feed {
            let mut prepare = |conn: Option<&Connection>| {
                feed.prepare(conn, &mut piece, usize::MAX, self.keeps_undo)
            };
            if feed.reads_rows() {
                reading.snapshot(|conn| Ok(prepare(Some(conn))?))?;
            } else {
                prepare(None)?;
            }
        }
        Ok(piece)
    }

    fn grain(&self) -> u64 {
        let was_empty = self.was_empty.load(Ordering::Relaxed);
        let max = self.batch_rows.load(Ordering::Relaxed);
        let max = if was_empty { max.max(self.grain_max_empty) } else { max };
        let grain = self.grain.load(Ordering::Relaxed).min(self.grain_max);
        // Whole ranges fill a transaction of edits, so the writer need not cut one.
        let grain = if self.tree.is_some() { max / max.div_ceil(grain) } else { grain.min(max) };
        let batch_rows = self.batched.query.calls.batch_rows();
        (grain - grain % batch_rows).max(batch_rows)
    }
}

/// Goes through the driver range by range, from the checkpoint to the row that is the last now.
fn walk(
    runner: &mut Runner<'_, '_>,
    writer: &mut Writer<'_>,
    reading: &Reading,
    cost: &RangeCost,
) -> Result<()> {
    let (batched, Some(pass)) = (writer.batched, writer.pass.clone()) else { return Ok(()) };
    let Some(table) = batched.driver() else { return Ok(()) };
    let (start, rows_total) = (writer.change.checkpoint_position(), writer.change.rows_total);
    let has_calls = !batched.query.calls.is_empty();
    let supply = has_calls.then(|| Supply::new(&runner.job.options.functions));
    runner.job.options.functions.limit(runner.job.pace.tuning().rows_per_second);
    let grain_max = if has_calls { GRAIN_MAX_WITH_CALLS } else { GRAIN_MAX };
    // SQLite converts the text that a function returns to the database's encoding.
    let is_utf8 = runner.job.conn().setting::<String>("encoding")? == "UTF-8";
    let tree = edits::find_tree(runner, writer)?;
    if tree.is_some() {
        runner.job.start_yielding_readers();
    }
    let is_recounted = tree.is_some()
        && table.key_kind == KeyKind::Rowid
        && !table.has_every_rowid(runner.job.conn(), rows_total)?;
    let walk = &Walk {
        batched,
        pass,
        cost,
        parents: (!writer.step.statement.foreign_keys
            && !has_calls
            && writer.parents.are_looked_up_by(batched))
        .then(|| writer.parents.clone()),
        marks: runner.marks.clone(),
        feed: writer.feed.clone(),
        tree,
        recounted: is_recounted.then_some(table),
        skips_errors: runner.job.options.sql.skip_errors,
        keeps_undo: runner.ledger.keeps_undo,
        supply,
        called_value: batched.query.called_value().filter(|_| is_utf8),
        grain: supply.map_or(GRAIN_FIRST, |supply| supply.batches).into(),
        grain_max,
        batch_rows: writer.range_rows_max(runner, grain_max).into(),
        grain_max_empty: if has_calls { 0 } else { writer.range_rows_max(runner, grain_max) },
        was_empty: AtomicBool::new(false),
    };
    let cut: Cut<'_, Range> = &|hand_out| {
        let splitter = Splitter::new(table, GRAIN_FIRST, start.clone());
        let mut splitter = if is_recounted {
            splitter.estimating_rows()
        } else {
            reading.snapshot(|conn| Ok(splitter.knowing_rows(conn, rows_total)?))?
        };
        while !splitter.is_done()
            && !cost.ends_walk()
            && let Some(range) = reading.snapshot(|conn| {
                splitter.resize(walk.grain());
                Ok(splitter.next_range(conn)?)
            })?
            && hand_out(range)
        {}
        Ok(())
    };
    let cold_pages = writer.cold_pages.clone();
    let propose = |range: Range| {
        let piece = walk.propose(reading, &range)?;
        cold_pages.read(reading, &piece.proposals).map(|()| piece)
    };
    let threads = runner.job.threads();
    // A piece with drafts takes several times the memory.
    let ahead = if walk.tree.is_some() { 2 * threads + 4 } else { 8 * threads };
    let (threads, ahead) =
        supply.map_or((threads, ahead), |supply| (supply.readers, 2 * supply.readers));
    std::thread::scope(|scope| {
        let mut pieces =
            ordered(scope, (threads.min(AHEAD_MAX), ahead.min(AHEAD_MAX)), cut, &propose)?;
        let (mut rest, mut must_write) = (None, false);
        let done = writer.write_all(runner, &mut |rows| {
            // A range that fits into one transaction keeps the block that its reader has made.
            walk.batch_rows.store(rows.max(1), Ordering::Relaxed);
            // Answers are costly: the writer stores those that it has before anything is waited for or computed again.
            if std::mem::take(&mut must_write)
                || has_calls && rest.is_none() && !pieces.is_ready_within(PATIENCE)
            {
                return Ok(Some(Piece::default()));
            }
            let Some(piece) =
                rest.take().map_or_else(|| pieces.next(), |range| Some(propose(range)))
            else {
                return Ok(None);
            };
            let mut piece = piece?;
            rest = piece.rest.take();
            must_write = has_calls && rest.is_some();
            Ok(Some(piece))
        });
        reading.leave.store(done.is_err(), Ordering::Relaxed);
        done
    })
}
