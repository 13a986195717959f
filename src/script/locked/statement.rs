//! Runs one statement as it is written, with its undo records, inside the transaction of any way.

use rusqlite::Connection;

use crate::analyse::counts::{self, Counts};
use crate::analyse::creation::Creation;
use crate::analyse::references::check_dangling;
use crate::analyse::rehearse::{Step, place, run_to_end};
use crate::analyse::{Refusal, attached, queries, rolled_back, settings, strict};
use crate::db::quote::ident;
use crate::db::schema::Objects;
use crate::db::{self, DbError, Doing, Range, Sql};
use crate::job::diagnosis::{Class, Effect};
use crate::job::error::{Result, RunError};
use crate::job::options::RunOptions;
use crate::migration::Migration;
use crate::migration::script::{Action, Ddl, ParsedSql, Temporary};
use crate::runner::conflicts::rules::{RowState, RowStates};
use crate::runner::conflicts::virtual_tables;
use crate::runner::conflicts::write_log::label;
use crate::runner::log::capture::{self, Capture};
use crate::runner::log::schema_undo::Inverse;
use crate::statement::ledger::{Ledger, anchors};
use crate::text::clauses::Body;

/// Stops before `step` drops writes that the file has not seen, or a table to which rows refer.
pub(crate) fn check_drop(
    conn: &Connection,
    (migration, options): (&Migration, &RunOptions),
    ledger: &Ledger,
    step: &Step,
) -> Result<()> {
    if let Some(Refusal(problem)) = check_dangling(conn, step, |_| true)? {
        return Err(RunError::Blocked { at: place(migration, &step.statement), problem });
    }
    if !options.sql.drop_anyway {
        virtual_tables::check_unwritten(conn, migration, ledger, step)?;
    }
    let dropped = match step.ddl() {
        Some(Ddl::DropColumn { table, column }) => Some((table.as_str(), Some(column.as_str()))),
        _ => step.dropped_table().map(|table| (table.as_str(), None)),
    };
    match dropped.filter(|_| !options.sql.drop_anyway) {
        Some(dropped) => check_no_write_is_lost(conn, migration, ledger, step, dropped),
        None => Ok(()),
    }
}

/// Names the statement in an error that it has caused.
pub(crate) fn failure(migration: &Migration, step: &Step, error: RunError) -> RunError {
    name_statement(migration, step, error, "earlier statements are kept")
}

/// As [`failure`], where the statements share one transaction.
pub(crate) fn failure_of_all(migration: &Migration, step: &Step, error: RunError) -> RunError {
    name_statement(migration, step, error, "the transaction was rolled back")
}

fn name_statement(
    migration: &Migration,
    step: &Step,
    error: RunError,
    state: &'static str,
) -> RunError {
    let message = match error {
        RunError::TakenBack { message } => message,
        RunError::Db(DbError::Sql { source, .. }) if db::is_row_error(&source) => {
            step.explain_failure(db::expr::plain(&source))
        }
        other => return other,
    };
    let remedy = "correct the statement or the data, then repeat the command";
    Class::Statement
        .diagnose(place(migration, &step.statement), &message, remedy)
        .with_hint_for(&message)
        .with_effect(Effect::Other(state))
        .into()
}

/// Runs one statement as it is written, with its settings and its undo records, inside the caller's transaction.
pub(crate) fn run_one(conn: &Connection, ledger: &mut Ledger, step: &Step) -> Result<(), DbError> {
    run_whole(conn, ledger, step, (&mut Counts::default(), true)).map(drop)
}

/// As [`run_one`], for one of several statements. Rows get undo records if `keeps_undo`. Returns how many it has written.
pub(crate) fn run_whole(
    conn: &Connection,
    ledger: &mut Ledger,
    step: &Step,
    (counts, keeps_undo): (&mut Counts, bool),
) -> Result<u64, DbError> {
    let what = "run a statement";
    let run =
        |sql: &str| settings::with(conn, &step.statement, || run_to_end(conn, sql).doing(what));
    match &step.statement.action {
        Action::Rows => return write_rows(conn, ledger, step, (counts, keeps_undo)),
        Action::Afterwards(_) | Action::Detach(_) => {}
        Action::Attach(attachment) => attached::attach(conn, attachment)?,
        Action::RolledBack(marked) => {
            step.trial
                .iter()
                .try_for_each(|trial| rolled_back::run(conn, (marked, trial), counts))?;
        }
        Action::Other if queries::is_only_output(step) => {}
        Action::Header(field) => {
            let old = format!("PRAGMA {field} = {}", conn.setting::<i64>(field)?);
            run(&step.sql)?;
            record(conn, ledger, step, &Inverse::Execute(vec![old]))?;
        }
        Action::Schema(_) if step.ddl().is_some() => settings::with(conn, &step.statement, || {
            change_schema(conn, ledger, step, None, &|conn| run_to_end(conn, &step.sql))
        })?,
        Action::Schema(_) | Action::Other => run(&step.sql)?,
    }
    Ok(0)
}

fn write_rows(
    conn: &Connection,
    ledger: &mut Ledger,
    step: &Step,
    (counts, keeps_undo): (&mut Counts, bool),
) -> Result<u64, DbError> {
    let (what, table) = ("run a statement", &step.sql.clauses().table);
    let is_temporary = step.statement.temporary == Temporary::Target;
    let creation = Creation::of(&step.statement.text);
    let mut sql = step.whole_sql();
    if let Some(Creation { create, .. }) = &creation {
        if !step.is_effective {
            return Ok(0);
        }
        // Created empty and then filled, so that its rows get undo records.
        let created = (!is_temporary).then_some(table.as_str());
        settings::with(conn, &step.statement, || match created {
            Some(_) => change_schema(conn, ledger, step, created, &|conn| run_to_end(conn, create)),
            None => run_to_end(conn, create).doing(what),
        })?;
        sql = Creation::of(&sql).map_or(sql, |creation| creation.fill);
    }
    let mut run = || {
        settings::with(conn, &step.statement, || {
            counts.run(conn, &sql, creation.is_none()).doing(what).map(|()| conn.changes())
        })
    };
    if step.is_locked_only() {
        ledger.undo.dropped_at.get_or_insert(step.statement.line);
    }
    ledger.note_reads(&step.reads());
    let Some(effects) = step.effects().filter(|_| keeps_undo && !is_temporary) else {
        return run();
    };
    if let Some(why) = why_unrecorded(conn, step, table)? {
        let (line, table) = (step.statement.line, ident(table));
        let stays = format!("what line {line} has written to {table} stays: {why}");
        return record(conn, ledger, step, &Inverse::Impossible(stays)).and_then(|()| run());
    }
    // A rollback undoes one statement at a time, so it cannot enforce keys that held only after several.
    let enforces = step.statement.foreign_keys && !step.prefers_one_transaction;
    let (writes, may_replace) = match step.batched() {
        Some(batched) if enforces => (batched.recorded_writes(conn)?, batched.may_replace()),
        Some(batched) => (effects.direct.clone(), batched.may_replace()),
        None => (effects.direct.clone(), true),
    };
    let plan = || {
        let read = || Ok::<_, DbError>(capture::read_plan(conn, &sql));
        settings::with(conn, &step.statement, read)
    };
    let may_change_plan = matches!(step.sql.clauses().body, Body::Update { .. })
        && step.sql.has_subquery()
        && !step.sql.clauses().replaces()
        && effects.triggers.is_empty();
    let plain_plan = may_change_plan.then(plan).transpose()?;
    let capture = Capture::install(conn, &writes, may_replace.then_some(table).as_slice())?;
    let mut capture = capture.with_side_effects(conn, effects, &writes)?;
    capture.added_columns.clone_from(&ledger.undo.added_columns);
    let is_slowed = plain_plan.is_some() && plain_plan != Some(plan()?);
    let former = if is_slowed { capture.compare_instead(conn)? } else { None };
    let written = run()?;
    former.map_or(Ok(()), |former| former.report_changes(conn))?;
    let events = capture.settle(conn)?;
    for block in capture.blocks(conn, events, ledger.settings.keeps_undo)? {
        ledger.append(conn, (step.position, enforces), "rows", &block)?;
    }
    note_unrecorded(conn, ledger, step, table)?;
    capture::uninstall(conn).map(|()| written)
}

/// Why temporary triggers cannot record what `step` writes to `table`.
fn why_unrecorded(
    conn: &Connection,
    step: &Step,
    table: &str,
) -> Result<Option<&'static str>, DbError> {
    if step.statement.temporary == Temporary::Reads
        && Objects::temporary(conn).named(table).exists()?
    {
        return Ok(Some("a temporary table had the same name"));
    }
    // With a trigger on the table, SQLite computes all rows before it inserts the first.
    Ok(counts::reads_own_rowids(step)
        .then_some("an undo log would change what last_insert_rowid() returns"))
}

/// Gives an `AUTOINCREMENT` table its row in `sqlite_sequence`, as an `INSERT` does even if it finds no row to insert.
pub(crate) fn start_counter(conn: &Connection, table: &str) -> Result<(), DbError> {
    let Some([_, name, definition]) = db::relation(conn, table)? else { return Ok(()) };
    if ParsedSql::new(definition).has_any("autoincrement") {
        let sql = "INSERT INTO main.sqlite_sequence SELECT ?1, 0 WHERE ?1 NOT IN (SELECT name FROM main.sqlite_sequence)";
        conn.run("start a counter", sql, [name])?;
    }
    Ok(())
}

/// Records that writes to a view or a virtual table will not be rolled back, unless the file has created it.
pub(crate) fn note_unrecorded(
    conn: &Connection,
    ledger: &mut Ledger,
    step: &Step,
    table: &str,
) -> Result<(), DbError> {
    if ledger.created_mut(table).is_some() {
        return Ok(());
    }
    let Some([kind, name, _]) = db::relation(conn, table)?.filter(|[kind, ..]| kind != "table")
    else {
        return Ok(());
    };
    let kind = if kind == "view" { "view" } else { "virtual table" };
    let what = format!(
        "what line {} has written to the {kind} {} stays: it is not in the undo log",
        step.statement.line,
        ident(&name)
    );
    record(conn, ledger, step, &Inverse::Impossible(what))
}

pub(crate) fn record(
    conn: &Connection,
    ledger: &Ledger,
    step: &Step,
    inverse: &Inverse,
) -> Result<(), DbError> {
    let data = serde_json::to_vec(inverse).unwrap_or_default();
    ledger.append(conn, (step.position, false), "schema", &data).map(drop)
}

/// Has `run` change the schema as `step` says, or create the table `created`; records the way back, and has the write logs
/// follow.
pub(crate) fn change_schema(
    conn: &Connection,
    ledger: &mut Ledger,
    step: &Step,
    created: Option<&str>,
    run: &dyn Fn(&Connection) -> rusqlite::Result<()>,
) -> Result<(), DbError> {
    let created = created.map(|name| Ddl::Create { kind: "table".to_owned(), name: name.into() });
    let Some(ddl) = created.as_ref().or(step.ddl()) else { return Ok(()) };
    let mut inverse = match Inverse::of_constraint(conn, ddl, &step.sql)? {
        None => Inverse::of(conn, ddl)?,
        known => known,
    };
    if step.is_effective
        && ledger.note_schema_change(ddl, step.statement.line, ledger.last_record(conn)?)
    {
        inverse = step.dropped_table().map(|table| Inverse::creating(conn, table)).transpose()?;
    }
    if let Ddl::DropColumn { table, column } = ddl {
        crate::job::lasting::drop_refusals(conn, table, column)?;
        anchors::release_column(conn, table, column)?;
    }
    strict::sparing_rows(conn, step, || run(conn).doing("change the schema"))?;
    inverse.map_or(Ok(()), |inverse| record(conn, ledger, step, &inverse))?;
    let Some(at) = ddl
        .changed_table()
        .and_then(|table| ledger.write_logs.iter().position(|write_log| write_log.table == table))
    else {
        return Ok(());
    };
    match ddl {
        Ddl::Drop { .. } => ledger.write_logs.remove(at).remove(conn)?,
        Ddl::RenameTable { to, .. } => ledger.write_logs[at].table.clone_from(to),
        Ddl::RenameColumn { from, to, .. } => {
            RowStates::rename_column(conn, &mut ledger.write_logs[at], from, to)?;
        }
        _ => {}
    }
    Ok(())
}

/// Refuses to drop a table or a column that the file has read, if it holds something that the file has not seen.
pub(crate) fn check_no_write_is_lost(
    conn: &Connection,
    migration: &Migration,
    ledger: &Ledger,
    step: &Step,
    (table, column): (&str, Option<&str>),
) -> Result<()> {
    let all = RowStates::all(conn, ledger)?;
    let Some(marks) = RowStates::of(&all, table) else { return Ok(()) };
    if !marks
        .write_log
        .read
        .as_ref()
        .is_some_and(|read| column.is_none_or(|column| read.contains(&label(column))))
    {
        return Ok(());
    }
    let has_value = column.map(|column| {
        format!(
            "SELECT 1 FROM {} WHERE {} AND {} IS NOT NULL",
            marks.table.sql(),
            marks.table.scan.is_at(),
            ident(column)
        )
    });
    for (key, mark) in marks.within(conn, &Range::beyond(None), usize::MAX)? {
        let RowState { is_inserted, is_behind, is_gone, unread, .. } = mark;
        let is_lost = match column.zip(has_value.as_ref()) {
            None => is_behind || is_inserted,
            Some(_) if is_gone => false,
            Some((_, sql)) if is_inserted => {
                conn.has("look for a value", sql, rusqlite::params_from_iter(key.position().0))?
            }
            Some((column, _)) => unread.contains(&label(column)),
        };
        if is_lost {
            let what = column.map_or_else(
                || format!("table {}", ident(table)),
                |column| format!("column {}.{}", ident(table), ident(column)),
            );
            let key = db::quote::shown(&crate::runner::conflicts::left::shown(
                conn,
                Some(&marks.table),
                &key,
            )?);
            let id = migration.id.as_str();
            let again = if ledger.can_roll_back() {
                format!(
                    "stop what writes it, then `dotfill rollback {id} --db FILE` and run the file again; or "
                )
            } else {
                String::new()
            };
            return Err(RunError::Blocked {
                at: place(migration, &step.statement),
                problem: format!(
                    "{what} is not dropped: it holds writes that the file has not carried over, for example in row ({key}); {again}move the \
                     DROP into a later file that first carries those writes over; or add --drop-anyway to lose those writes"
                ),
            });
        }
    }
    Ok(())
}
