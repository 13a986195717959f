//! Runs statements as they are written: neighbours in one transaction, with the checkpoint and their undo records.

use rusqlite::Connection;

use super::batches::Reading;
use super::replicated::Route;
use crate::db::quote::ident;
use crate::db::{self, DbError, Doing, Range, Sql};
use crate::job::error::{Result, RunError};
use crate::job::monitor::Stage;
use crate::migration::Migration;
use crate::migration::script::{Action, Ddl};
use crate::script::analyse::connection::enforce_foreign_keys;
use crate::script::analyse::rehearse::{How, Step, cut, place, run_to_end, with_foreign_key_hint};
use crate::script::conflicts::rules::{RowState, RowStates};
use crate::script::conflicts::write_log::{self, label};
use crate::script::ledger::Ledger;
use crate::script::run::Runner;
use crate::script::undo::capture::{self, Capture};
use crate::script::undo::schema_undo::Inverse;

/// How many of the first `steps` share a transaction. An index takes long, so it gets its own, unless it belongs to a
/// table that has just been replaced: the application must not see that table without its constraints.
pub(crate) fn neighbours(steps: &[Step]) -> usize {
    let is_index =
        |step: &Step| matches!(step.ddl(), Some(Ddl::Create { kind, .. }) if kind == "index");
    let writes_rows = |step: &Step| {
        step.effects()
            .is_some_and(|effects| effects.direct.keys().any(|table| !table.starts_with("sqlite_")))
    };
    let mut has_dropped = false;
    for (count, step) in steps.iter().enumerate() {
        let differs = count > 0
            && (is_index(step)
                || is_index(&steps[count - 1])
                || step.statement.foreign_keys != steps[0].statement.foreign_keys);
        // A table is dropped with foreign keys off, which other statements may need.
        let needs_keys = has_dropped && writes_rows(step) && step.statement.foreign_keys;
        let ends_keys = step.dropped_table().is_some()
            && !has_dropped
            && steps[..count].iter().any(writes_rows);
        if !matches!(step.how, How::Plain { .. })
            || differs && !has_dropped
            || needs_keys
            || ends_keys
        {
            return count;
        }
        has_dropped |= step.dropped_table().is_some();
    }
    steps.len()
}

/// Runs the first of `steps` with its neighbours; returns how many these are.
pub(crate) fn run_neighbours(runner: &mut Runner<'_, '_>, steps: &[Step]) -> Result<usize> {
    if !matches!(runner.route, Route::Local) {
        return run_replicated(runner, &steps[0]).map(|()| 1);
    }
    let is_local = |step: &&Step| {
        step.rebuild.is_none()
            && super::replicated::written(runner.job.conn(), step)
                .is_ok_and(|table| table.is_none())
    };
    let local = 1 + steps[1..].iter().take_while(is_local).count();
    let (group, later) = steps.split_at(neighbours(&steps[..local]));
    let (migration, options) = (runner.job.migration, runner.job.options);
    let drops = group.iter().any(|step| step.dropped_table().is_some());
    let foreign_keys = group[0].statement.foreign_keys && !drops;
    let wanted = write_log::wanted(later);
    runner.job.turn()?;
    runner.job.pace.stage(Stage::Preparing, 0, 0);
    enforce_foreign_keys(runner.job.conn(), foreign_keys)?;
    db::fire_triggers(runner.job.conn(), true)?;
    let mut running = &group[0];
    let done = runner.transact_drained(None, |conn, ledger| {
        if group.iter().any(|step| step.ddl().is_some()) {
            ledger.watches.iter().try_for_each(|watch| watch.drop_triggers(conn))?;
        }
        for step in group {
            running = step;
            let dropped = match step.ddl() {
                Some(Ddl::DropColumn { table, column }) => Some((table.as_str(), Some(column))),
                _ => step.dropped_table().map(|table| (table, None)),
            };
            if let Some(dropped) = dropped.filter(|_| !options.sql.drop_anyway) {
                check_no_write_is_lost(conn, migration, ledger, step, dropped)?;
            }
            run_one(conn, ledger, step)?;
            ledger.done.push(step.statement.digest.clone());
        }
        ledger.verified = ledger.last_record(conn)?;
        Ok(ledger.watch_all(conn, &wanted)?)
    });
    runner
        .job
        .conn()
        .pragma_update(None, "legacy_alter_table", false)
        .doing("configure the connection")?;
    done.map(|()| group.len()).map_err(|error| failure(migration, running, error))
}

/// Runs one statement that writes a replicated table.
fn run_replicated(runner: &mut Runner<'_, '_>, step: &Step) -> Result<()> {
    db::fire_triggers(runner.job.conn(), true)?;
    loop {
        runner.job.turn()?;
        let mut ledger = runner.ledger.clone();
        let done = runner.route.transact(runner.job, &runner.ledger, |conn| {
            run_one(conn, &mut ledger, step)?;
            ledger.done.push(step.statement.digest.clone());
            ledger.verified = ledger.last_record(conn)?;
            Ok(ledger.save(conn)?)
        });
        if let Some(done) = done.map_err(|error| failure(runner.job.migration, step, error))? {
            runner.job.pace.after_share(done, 0);
            runner.marks = RowStates::all(runner.job.conn(), &ledger)?;
            runner.ledger = ledger;
            return Ok(());
        }
    }
}

/// Names the statement in an error that it has caused.
fn failure(migration: &Migration, step: &Step, error: RunError) -> RunError {
    let message = match error {
        RunError::TakenBack { message } => message,
        RunError::Db(DbError::Sql { source, .. }) if db::is_row_error(&source) => {
            db::expr::plain(&source)
        }
        other => return other,
    };
    let message = with_foreign_key_hint(&message);
    let problem = format!(
        "{message}; earlier statements are kept: correct the statement or the data, then repeat the command"
    );
    RunError::Statement { at: place(migration, &step.statement), problem }
}

pub(crate) fn run_one(conn: &Connection, ledger: &mut Ledger, step: &Step) -> Result<(), DbError> {
    let How::Plain { effects, reads } = &step.how else { return Ok(()) };
    let run = |conn: &Connection| run_to_end(conn, &step.sql);
    if step.ddl().is_some() {
        conn.pragma_update(None, "legacy_alter_table", step.statement.legacy_alter_table)
            .doing("configure the connection")?;
        return change_schema(conn, ledger, step, None, &run);
    }
    if step.statement.action != Action::Rows {
        return run(conn).doing("run a statement");
    }
    let table = cut(&step.sql).table;
    let mut capture = Capture::install(conn, &effects.direct, Some(&table))?;
    run(conn).doing("run a statement")?;
    let (events, statement) = (capture.settle(conn)?, (step.position, step.statement.foreign_keys));
    for block in capture.blocks(conn, events, ledger.keeps_undo)? {
        ledger.append(conn, statement, "rows", &block)?;
    }
    ledger.note_reads(reads);
    note_unrecorded(conn, ledger, step, &table)?;
    capture::uninstall(conn)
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

fn record(
    conn: &Connection,
    ledger: &Ledger,
    step: &Step,
    inverse: &Inverse,
) -> Result<(), DbError> {
    let data = serde_json::to_vec(inverse).unwrap_or_default();
    ledger.append(conn, (step.position, false), "schema", &data).map(drop)
}

/// Has `run` change the schema as `step` says, or create the table `created`; records the way back, and has the watches
/// follow.
pub(crate) fn change_schema(
    conn: &Connection,
    ledger: &mut Ledger,
    step: &Step,
    created: Option<&str>,
    run: &dyn Fn(&Connection) -> rusqlite::Result<()>,
) -> Result<(), DbError> {
    let created =
        created.map(|name| Ddl::Create { kind: "table".to_owned(), name: name.to_owned() });
    let Some(ddl) = created.as_ref().or(step.ddl()) else { return Ok(()) };
    let mut inverse = Inverse::of(conn, ddl)?;
    if step.is_effective
        && ledger.note_schema_change(ddl, step.statement.line, ledger.last_record(conn)?)
    {
        inverse = step.dropped_table().map(|table| Inverse::creating(conn, table)).transpose()?;
    }
    run(conn).doing("change the schema")?;
    inverse.map_or(Ok(()), |inverse| record(conn, ledger, step, &inverse))?;
    let Some(at) = ddl.changed_table().and_then(|table| {
        ledger.watches.iter().position(|watch| watch.table.eq_ignore_ascii_case(table))
    }) else {
        return Ok(());
    };
    match ddl {
        Ddl::Drop { .. } => ledger.watches.remove(at).remove(conn)?,
        Ddl::RenameTable { to, .. } => ledger.watches[at].table.clone_from(to),
        Ddl::RenameColumn { from, to, .. } => {
            RowStates::rename_column(conn, &mut ledger.watches[at], from, to)?;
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
    (table, column): (&str, Option<&String>),
) -> Result<()> {
    let all = RowStates::all(conn, ledger)?;
    let Some(marks) = RowStates::of(&all, table) else { return Ok(()) };
    if !marks
        .watch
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
            let key = db::quote::shown(&crate::script::conflicts::left::shown(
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

/// Runs `PRAGMA foreign_key_check` without the write lock. As in `SQLite`, a violation is reported and stops nothing.
pub(crate) fn check_foreign_keys(runner: &mut Runner<'_, '_>, step: &Step) -> Result<()> {
    let first = Reading::new(runner).long_snapshot(runner, |conn| {
        Ok(conn.first("check foreign keys", &step.sql, [], |row| {
            Ok((row.get::<_, String>(0)?, row.get::<_, String>(2)?))
        })?)
    })?;
    if let Some((child, parent)) = first {
        let at = place(runner.job.migration, &step.statement);
        runner.job.monitor.warn(&format!(
            "{at}: rows of {} refer to rows of {} that do not exist",
            ident(&child),
            ident(&parent)
        ));
    }
    runner.transact(|_, ledger| {
        ledger.done.push(step.statement.digest.clone());
        Ok(())
    })?;
    Ok(())
}
