//! `rollback`: what dotfill derived is taken back, and its traces with it.

use std::path::Path;

use rusqlite::{Connection, params_from_iter};
use serde::Serialize;

use super::job::{Job, Purpose};
use super::marks::{is_noted, put_back};
use super::proof::reader;
use super::ready::Ready;
use super::{Outcome, RunOptions, gone, seed};
use crate::db::quote::ident;
use crate::db::{self, Column, DbError, Doing, Sql, Table};
use crate::epoch;
use crate::error::{Result, RunError, Stop, apart};
use crate::layout::crsqlite::CrTable;
use crate::layout::or_set::{SetTarget, ViewStage, view_schema_drop};
use crate::layout::{FillSql, Strategy, Subject, Target, all_sides_drop};
use crate::migration::Migration;
use crate::monitor::{Monitor, Stage};
use crate::plan::ResolvedChange;
use crate::split::{Position, Range, Splitter};
use crate::state::{self, AppliedRow, ChangeRow, MigrationRow, Phase, SetRow, ShippedRow};
use crate::throttle::SystemClock;
use crate::write::or_set::SetWriter;
use crate::write::{Drainer, Prepared, Then, any_dirty, replace_view};

/// Notes that one transaction takes.
const LAST_NOTES: u64 = 500;
/// Rows, or adds, that one transaction clears at most.
const RANGE_ROWS: u64 = 1000;

/// What was taken back.
#[derive(Debug, Default)]
pub(super) struct Cleared {
    /// Cells that were emptied, and adds that were deleted.
    pub removed: u64,
    /// What was kept, and why.
    pub kept: Vec<String>,
}

/// What rolling back did.
#[derive(Clone, Debug, Serialize)]
pub struct RollbackReport {
    /// The migration.
    #[serde(skip)]
    pub migration: String,
    /// How it ended.
    #[serde(skip)]
    pub outcome: Outcome,
    /// Why it ended early, if it did.
    #[serde(skip)]
    pub reason: Option<String>,
    /// Cells that are empty again (NULL, or the default), and adds of ours that were deleted.
    pub rows_cleared: u64,
    /// Tables of ours that were kept, and why; and what became of indexes.
    pub kept: Vec<String>,
    /// Seconds in all.
    pub seconds: f64,
}

/// Refuses a migration that this database has never run; writes nothing.
pub(crate) fn check_known(db: &Path, migration: &Migration) -> Result<()> {
    let conn = db::open(db, db::Access::Read)?;
    let id = migration.id.as_str();
    let known = state::exists(&conn)? && MigrationRow::read(&conn, id)?.is_some();
    if known {
        return Ok(());
    }
    Err(RunError::never_run(id, db))
}

/// Rolls a migration back that is not closed yet: our cells emptied, users' cells kept, the
/// columns kept, our triggers dropped.
///
/// # Errors
/// [`RunError`]; the same call continues.
pub fn rollback(
    db: &Path,
    migration: &Migration,
    options: &RunOptions,
    monitor: &dyn Monitor,
) -> Result<RollbackReport> {
    check_known(db, migration)?;
    let clock = SystemClock::new();
    let mut job = Job::begin_for(Purpose::TakeBack, db, migration, options, &clock, monitor)?;
    let mut cleared = Cleared::default();
    let result = apart(roll_back(&mut job, &mut cleared));
    job.end()?;
    let stop = result?.err();
    Ok(RollbackReport {
        migration: migration.id.to_string(),
        outcome: if stop.is_some() { Outcome::Interrupted } else { Outcome::Complete },
        reason: stop.as_ref().map(Stop::reason),
        rows_cleared: cleared.removed,
        kept: cleared.kept,
        seconds: job.started.elapsed().as_secs_f64(),
    })
}

fn roll_back(job: &mut Job<'_>, cleared: &mut Cleared) -> Result<()> {
    let id = job.id().to_owned();
    match MigrationRow::read(job.session.conn(), &id)?.map(|row| row.phase) {
        Some(Phase::RolledBack) => return Ok(()),
        Some(Phase::Closed)
            if job.resolved.iter().all(|change| matches!(change, ResolvedChange::Index(_))) =>
        {
            return Err(RunError::refused(
                &id,
                "it is closed, and its indexes stay",
                "`DROP INDEX` those that nobody needs",
            ));
        }
        Some(Phase::Closed) => {
            return Err(RunError::refused(
                &id,
                "it is closed, and dotfill no longer knows which cells it may write",
                "write the old values as a user, or restore a backup",
            ));
        }
        _ => {}
    }
    epoch::check_may_end(job, epoch::Ending::RollBack)?;
    let known = ChangeRow::of(job.session.conn(), &id)?;
    if let Some(change) = known.iter().find(|c| c.counters.change_records_written > 0) {
        return Err(RunError::refused(
            &id,
            format!(
                "{} change records were published, and the replicas that have merged them keep \
                 them",
                change.counters.change_records_written
            ),
            "write the old values as a user",
        ));
    }
    job.session
        .transact_again(|conn| Ok(MigrationRow::set_phase(conn, &id, Phase::RollingBack, None)?))?;
    for index in (0..known.len().min(job.resolved.len())).rev() {
        // A set that is rolled back has nothing left to be made ready.
        if known[index].phase == Phase::RolledBack {
            continue;
        }
        if matches!(job.resolved[index], ResolvedChange::Gone) {
            cleared.kept.push(gone::give_up(job, &known[index])?);
            continue;
        }
        match Ready::prepare(job, index)? {
            Ready::Values(mut ready) => take_back(job, &mut ready, cleared)?,
            Ready::Index(mut ready) => super::index::roll_back(job, &mut ready, cleared)?,
        }
    }
    finish_rollback(job, cleared)
}

/// Records that a migration was rolled back, and what became of it.
fn finish_rollback(job: &mut Job<'_>, cleared: &Cleared) -> Result<()> {
    let id = job.id().to_owned();
    let sets = job.resolved.iter().any(|change| matches!(change, ResolvedChange::OrSet(_)));
    let what = if sets { "cells emptied, or adds deleted" } else { "cells emptied" };
    let what = [format!("{} {what}", cleared.removed)].into_iter().chain(cleared.kept.clone());
    let what = what.collect::<Vec<_>>().join("; ");
    job.session.transact_again(|conn| {
        MigrationRow::set_phase(conn, &id, Phase::RolledBack, None)?;
        AppliedRow::remove(conn, &id)?;
        ShippedRow::remove(conn, &id)?;
        Ok(state::event(conn, &id, "rolled-back", &what)?)
    })?;
    Ok(())
}

/// Takes back what was derived for a change, and drops what we have beside its table.
pub(super) fn take_back(
    job: &mut Job<'_>,
    ready: &mut Prepared,
    cleared: &mut Cleared,
) -> Result<()> {
    match &mut ready.subject {
        Subject::Column(target) => {
            // Whatever a value was derived from, it goes; one that was shipped has no trigger there.
            target.sources.clear();
            let (keeps, writes) = (keeps_values(target), target.strategy.writes_cells());
            put_back(job, ready)?;
            if writes && keeps.is_none() {
                seed::seed(job, ready)?;
                clear(job, ready, cleared)?;
            }
            cleared.kept.extend(keeps.filter(|_| writes));
            drop_column_change(job, ready)
        }
        Subject::OrSet(target) => {
            // A set that was fed has no frontier, and may lack the old form: its adds just go.
            if is_noted(job.session.conn(), target.n)? {
                // While adds go, the view shows the old form of every object.
                let forget = format!("DELETE FROM {}", target.frontier_table());
                job.session.transact_again(|conn| {
                    conn.execute_batch(&forget).doing("begin to roll back")?;
                    replace_view(conn, target, ViewStage::Filling)
                })?;
            }
            clear(job, ready, cleared)?;
            drop_set_change(job, ready, cleared)
        }
    }
}

/// Says why no value of a column is taken back, if none is.
pub(super) fn keeps_values(target: &Target) -> Option<String> {
    let Target { column, table, .. } = target;
    target.emptied().is_none().then(|| {
        format!(
            "column {column} of table {} keeps its values: what it held before is not known",
            table.name
        )
    })
}

/// Clears what is ours, from the first row on; again if rows may have been renumbered meanwhile.
fn clear(job: &mut Job<'_>, ready: &mut Prepared, cleared: &mut Cleared) -> Result<()> {
    let Prepared { subject, change } = ready;
    loop {
        let done = match &*subject {
            Subject::Column(target) => clear_cells(job, subject, target, change, cleared),
            Subject::OrSet(target) => clear_adds(job, target, cleared),
        };
        match done {
            Err(RunError::SchemaChanged) => job.look_again(subject)?,
            other => return other,
        };
    }
}

fn clear_cells(
    job: &mut Job<'_>,
    subject: &Subject,
    target: &Target,
    change: &mut ChangeRow,
    cleared: &mut Cleared,
) -> Result<()> {
    let drainer = Drainer::new(subject, job.migration.id.as_str(), Then::Clear);
    job.pace.stage(Stage::Clearing, 0, change.rows_total);
    let conn = reader(&job.db)?;
    let rows = job.pace.tuning().batch_rows_max.min(RANGE_ROWS);
    let mut splitter = Splitter::new(&conn, &target.table, rows, None);
    let mut left = splitter.next_range()?;
    while let Some(range) = left.take() {
        let rows = job.pace.before_batch(&mut job.session)?;
        if any_dirty(job.session.conn(), target.n)? {
            let done = drainer.drain(&mut job.session, change, job.pace.share())?;
            job.pace.after_share(done, 0);
        }
        let (mut range, rest) =
            if range.rows > rows { range.cut(&conn, &target.table, rows)? } else { (range, None) };
        if range.rows > 1 {
            job.session.within(job.pace.share());
        }
        match job.session.transact(|conn| Ok(empty_cells(conn, target, &range)?)) {
            Err(RunError::TooMuch) => {
                job.pace.was_too_much(range.rows);
                if let Some(rest) = rest {
                    range.join(rest);
                }
                left = Some(range);
            }
            done => {
                cleared.removed += job.pace.after_batch(done?, range.rows, 0);
                job.pace.passed(range.rows);
                left = if rest.is_some() { rest } else { splitter.next_range()? };
            }
        }
    }
    Ok(())
}

fn empty_cells(conn: &Connection, target: &Target, range: &Range) -> Result<u64, DbError> {
    let (sql, bounded) = (FillSql::new(target), range.bounded());
    let run = |statement: &str| {
        let what = "empty the cells that dotfill filled";
        conn.run(what, statement, params_from_iter(range.parameters()))
    };
    let cells = run(&sql.clear(bounded))?;
    let derives = target.strategy == Strategy::Derive;
    if let Some(cr) = target.layout.crsqlite().filter(|_| derives) {
        sql.give_back(cr, bounded).iter().try_for_each(|statement| run(statement).map(drop))?;
    }
    Ok(cells)
}

fn clear_adds(job: &mut Job<'_>, target: &SetTarget, cleared: &mut Cleared) -> Result<()> {
    let writer = SetWriter::new(target);
    job.pace.stage(Stage::Clearing, 0, 0);
    let conn = reader(&job.db)?;
    let mut adds = Table::read(&conn, &target.adds)?;
    adds.walk_by_key();
    let mut splitter = Splitter::new(&conn, &adds, RANGE_ROWS, None).light(&adds);
    let (keys, mut after) = (target.table.key.len(), None);
    while let Some(range) = splitter.next_range()? {
        job.pace.before_batch(&mut job.session)?;
        // An object may go beyond the end of its range of adds, and is cleared whole.
        let through = Position(range.through.0[..keys].to_vec());
        let objects = Range { after: after.replace(through.clone()), through, rows: range.rows };
        let done = job.session.transact(|conn| writer.clear(conn, &objects))?;
        cleared.removed += job.pace.after_batch(done, range.rows, 0);
        job.pace.passed(range.rows);
    }
    Ok(())
}

/// Drops what we added for a column: triggers and side tables, and a generated column of ours, which holds nothing. Rows that
/// are noted still were passed over, and are cleared first; the last of them in the transaction that drops the triggers.
fn drop_column_change(job: &mut Job<'_>, ready: &mut Prepared) -> Result<()> {
    let Prepared { subject, change } = ready;
    let Subject::Column(target) = &*subject else { return Ok(()) };
    let drainer = Drainer::new(subject, job.migration.id.as_str(), Then::Clear);
    // A table that was built anew may have an ordinary column in its place.
    let is_ours = |column: &Column| column.generated;
    let generated = target.strategy == Strategy::Generated
        && change.column_added
        && target.table.column(&target.column).is_some_and(is_ours);
    let column = format!("ALTER TABLE {} DROP COLUMN {}", target.table.sql(), target.column_sql());
    let after = ChangeRow { phase: Phase::RolledBack, ..change.clone() };
    loop {
        job.pace.before_batch(&mut job.session)?;
        let done = job.session.transact_again(|conn| {
            if target.strategy.writes_cells() {
                drainer.drain_in(conn, LAST_NOTES)?;
                if any_dirty(conn, target.n)? {
                    return Ok(false);
                }
            }
            conn.execute_batch(&all_sides_drop(after.n)).doing("drop dotfill's triggers")?;
            if generated {
                conn.execute_batch(&column).doing("drop dotfill's generated column")?;
            }
            after.save(conn)?;
            Ok(true)
        })?;
        if job.pace.after_batch(done, 0, 0) {
            *change = after;
            return Ok(());
        }
    }
}

/// Drops the view of a set, what we have beside its tables, and those tables that we made, unless they hold something of a
/// user's.
fn drop_set_change(job: &mut Job<'_>, ready: &mut Prepared, cleared: &mut Cleared) -> Result<()> {
    let Prepared { subject, change } = ready;
    let Subject::OrSet(target) = &*subject else { return Ok(()) };
    let extension = job.options.crsqlite.is_some();
    let after = ChangeRow { phase: Phase::RolledBack, ..change.clone() };
    let done = job.session.transact_again(|conn| {
        let sql = view_schema_drop(target) + &all_sides_drop(target.n);
        conn.execute_batch(&sql).doing("drop dotfill's view and triggers")?;
        epoch::accept_again(conn, &after.migration)?;
        let kept = match SetRow::read(conn, target.n)? {
            Some(made) => drop_tables(conn, &made, extension)?,
            None => Vec::new(),
        };
        SetRow::remove(conn, target.n)?;
        after.save(conn)?;
        Ok(kept)
    })?;
    cleared.kept.extend(job.pace.after_batch(done, 0, 0));
    *change = after;
    Ok(())
}

/// Drops the tables that we made and that are empty; says which are kept.
fn drop_tables(conn: &Connection, made: &SetRow, extension: bool) -> Result<Vec<String>, DbError> {
    let mut kept = Vec::new();
    for (name, ours) in [(&made.adds, made.adds_made), (&made.removes, made.removes_made)] {
        if !ours {
            continue;
        }
        let Ok(table) = Table::read(conn, name) else { continue };
        let replicated = CrTable::find(conn, &table)?;
        let history = replicated.as_ref().map_or(table.sql(), |cr| cr.clock.clone());
        let any = format!("SELECT 1 FROM {} UNION ALL SELECT 1 FROM {history}", table.sql());
        if conn.has("look for what users have written", &any, [])? {
            kept.push(format!("table {} is kept: it holds what users wrote", table.sql()));
            continue;
        }
        if replicated.is_some() && !extension {
            kept.push(format!("table {} is kept: dropping it needs --crsqlite", table.sql()));
            continue;
        }
        if replicated.is_some() {
            let end = format!("end the replication of {}", table.sql());
            conn.query_row("SELECT crsql_as_table(?1)", [name], |_| Ok(())).doing(end)?;
        }
        let drop = format!("DROP TABLE {}", ident(name));
        conn.execute_batch(&drop).doing("drop dotfill's tables")?;
    }
    Ok(kept)
}
