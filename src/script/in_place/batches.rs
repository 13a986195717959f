//! Runs one statement in batches, from its checkpoint to its verified end.

use rusqlite::Connection;

use super::advice::Advice;
use super::own_fill::inputs::Inputs;
use super::parents::Parents;
use super::pins::Pins;
use super::range_cost::walk_or_stage;
use super::stale::conflicts::list_contested;
use super::verify::verifying;
use super::walk::walk;
use super::write::{Source, Writer};
use super::{spatial, staged, stragglers};
use crate::analyse::constants::constants;
use crate::analyse::rehearse::{Step, copy_schema, refused, run_to_end};
use crate::analyse::{Batched, Reads, Refusal, Verb, analyse};
use crate::connection::enforce_foreign_keys;
use crate::db::{Datum, DbError, Doing, Position, Sql, Table};
use crate::function;
use crate::job::error::Result;
use crate::job::monitor::Stage;
use crate::job::state::{ChangeRow, Counters, Phase};
use crate::migration::script::ParsedSql;
use crate::runner::Runner;
use crate::runner::conflicts::rules::RowStates;
use crate::runner::conflicts::write_log;
use crate::runner::log::capture;
use crate::runner::reading::Reading;
use crate::statement::key::Key;
use crate::statement::ledger::{Current, Ledger};

/// Runs the first of `steps`, whose rehearsal is `rehearsed`. `inputs` are those of its own fill, if it belongs to one.
pub(crate) fn run(
    runner: &mut Runner<'_, '_>,
    steps: &[Step],
    rehearsed: &Batched,
    create: Option<&str>,
    inputs: Option<&Inputs>,
) -> Result<()> {
    let step = &steps[0];
    crate::analyse::settings::set_up(runner.job.conn(), &step.statement)?;
    let pins = Pins::of(runner.job.conn(), &runner.ledger, steps, rehearsed)?;
    let batched = begin(runner, steps, rehearsed, create, pins.needs_snapshot())?;
    batched.query.calls.register(runner.job.conn()).doing("register functions")?;
    let is_whole = runner.ledger.current().is_some_and(|current| current.is_whole);
    let mut writer = Writer::new(
        runner,
        step,
        &batched,
        if is_whole { Source::Staged } else { Source::Ranges },
    )?;
    writer.pins = pins;
    if let Some(inputs) = inputs {
        writer.hashes = Some(inputs.begin_pass(runner, &batched, &writer.change)?.into());
    }
    writer.parents = Parents::of(runner.job.conn(), &batched)?;
    writer.method.advice = Advice::find(runner, &batched, is_whole);
    runner.job.pace.known_cause = writer.method.advice.as_ref().map(Advice::to_string);
    let reading = Reading::new(runner);
    let catches_up = runner.ledger.own_fill().is_some();
    let write = |runner: &mut Runner<'_, '_>, writer: &mut Writer<'_>| {
        if spatial::fill(runner, writer, &reading)? || is_whole {
            staged::run(runner, writer, &reading)
        } else {
            walk_or_stage(runner, writer, &reading, walk)
        }?;
        if catches_up { Ok(()) } else { stragglers::visit(runner, writer, &reading) }
    };
    let ((), had_parents) =
        runner.job.pace.wal.checkpointer().beside(|| verifying(runner, &mut writer, write))?;
    runner.job.pace.known_cause = None;
    capture::uninstall(runner.job.conn())?;
    if batched.rows_compete {
        runner.transact_drained(writer.pass.as_ref(), |_, _| Ok(()))?;
    }
    if !catches_up && !runner.ledger.is_exact_purge {
        stragglers::list_left(runner, &writer, &reading)?;
        list_contested(runner, step, &batched)?;
    }
    let change = ChangeRow { filled: true, phase: Phase::Following, ..writer.change.clone() };
    runner.transact_drained(writer.pass.as_ref(), |conn, ledger| {
        record_done(conn, ledger, step, &change, had_parents)?;
        Ok(super::own_fill::one_pass::record_shared(conn, ledger, &change)?)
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
    ledger.undo.had_parents.extend(i64::try_from(step.position).ok().filter(|_| had_parents));
    ledger.push_done(step.statement.digest.clone());
    ledger.end_statement();
    ledger.verified = ledger.last_record(conn)?;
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
    let known = runner.ledger.current().cloned();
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
    let driver = batched.driver().map(|driver| driver.name.to_string());
    // Each row of an own fill depends only on itself.
    let is_whole = runner.ledger.own_fill().is_none()
        && (needs_snapshot || batched.why_whole(runner.job.conn())?.is_some());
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
        ledger.begin_statement(current.clone())?;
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
        if let Some(current) = ledger.current_mut() {
            current.failed_row = None;
        }
        Ok(())
    })
}
