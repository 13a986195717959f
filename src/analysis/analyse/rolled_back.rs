//! Statements that a file rolls back itself. Each runs as written, inside the file's savepoints, because it may be there
//! to fail. No other part of a run sees what it does.
//!
//! `plan` only compiles such statements. If they use only small tables that are not copied, they
//! run in the switch of a cut-over.
//!
//! - Savepoints nest, at most 100 deep, and their names compare without case.
//! - In a file with a `ROLLBACK`, every transaction must end, because tools differ in whether they
//!   keep an unfinished one.
//! - Such statements cannot call the user's functions or write `sqlite_schema`. Checks and
//!   maintenance among them, such as `PRAGMA foreign_key_check`, are skipped.

use std::collections::BTreeSet;

use rusqlite::Connection;

use super::counts::Counts;
use super::rehearse::Start;
use super::rehearse::{How, Step, prepared, refused, run_to_end};
use super::{Refusal, queries, reads, settings};
use crate::db::schema::Objects;
use crate::db::{self, DbError, Doing};
use crate::job::error::Result;
use crate::job::options::RunOptions;
use crate::migration::Migration;
use crate::migration::script::{Action, Ddl, RolledBack, Statement};
use crate::text::name::SqlName;

const WHAT: &str = "run a statement";

/// What a statement does before the file rolls it back.
#[derive(Clone, Debug)]
pub struct Trial {
    pub step: Step,
    /// The tables that it reads, writes or alters, also by triggers and foreign keys; `None` if they are not known.
    pub(crate) tables: Option<BTreeSet<String>>,
}

/// Has `judge` rehearse a statement that the file rolls back, inside the same savepoints as in a run.
pub(super) fn rehearse(
    scratch: &mut Connection,
    (migration, statement, marked): (&Migration, &Statement, &RolledBack),
    (start, options): (Start, &RunOptions),
    judge: &mut dyn FnMut(&mut Connection, &Statement) -> Result<Step>,
) -> Result<Step> {
    let (action, temporary) = (marked.action.clone(), marked.temporary);
    let inner = [Statement { action, temporary, ..statement.clone() }];
    let inner = prepared(scratch, (&inner, 0), start, options)?;
    open(scratch, marked)?;
    let owner = owner(scratch, &inner.action)?;
    let step = judge(scratch, &inner)?;
    if step.calls_functions || step.is_locked_only() {
        let what = if step.calls_functions { "call your functions" } else { "write sqlite_schema" };
        let problem = format!("a statement that the file rolls back cannot {what}; remove it");
        return Err(refused(migration, statement, Refusal(problem)));
    }
    let outer = Step::new(step.position, statement.clone(), step.sql.clone(), How::default());
    let trial = Some(Box::new(Trial::new(scratch, step, owner)?));
    close(scratch, marked)?;
    Ok(Step { trial, is_effective: false, ..outer })
}

/// Begins the savepoints that come before a statement.
fn open(conn: &Connection, marked: &RolledBack) -> Result<(), DbError> {
    conn.execute_batch(&"SAVEPOINT _dotfill_trial;".repeat(marked.opens)).doing(WHAT)
}

/// Rolls back to the savepoints that end after a statement.
fn close(conn: &Connection, marked: &RolledBack) -> Result<(), DbError> {
    let end = "ROLLBACK TO _dotfill_trial; RELEASE _dotfill_trial;";
    conn.execute_batch(&end.repeat(marked.closes)).doing(WHAT)
}

/// Runs a statement inside the caller's transaction, which must also run the others up to its rollback.
pub fn run(
    conn: &Connection,
    (marked, Trial { step, .. }): (&RolledBack, &Trial),
    counts: &mut Counts,
) -> Result<(), DbError> {
    open(conn, marked)?;
    settings::with(conn, &step.statement, || {
        match &step.statement.action {
            Action::Afterwards(_) => Ok(()),
            Action::Other if queries::is_only_output(step) => Ok(()),
            Action::Rows => counts.run(conn, &step.whole_sql(), !step.begins_with("create")),
            _ => run_to_end(conn, &step.sql),
        }
        .doing(WHAT)
    })?;
    close(conn, marked)
}

/// The table of the index or the trigger that `action` is about to drop.
fn owner(scratch: &Connection, action: &Action) -> Result<Option<SqlName>, DbError> {
    let Action::Schema(Ddl::Drop { kind, name }) = action else { return Ok(None) };
    Ok(Objects::of(scratch).kinds(&[kind]).named(name).first()?.map(|object| object.table))
}

impl Trial {
    /// `step` has just been rehearsed on `scratch`. `owner` is what [`owner`] has found before that.
    fn new(scratch: &mut Connection, step: Step, owner: Option<SqlName>) -> Result<Self, DbError> {
        let mut read = Some(step.reads());
        if step.statement.action == Action::Rows && !step.begins_with("create") {
            db::fire_triggers(scratch, true)?;
            read = reads(scratch, &step.whole_sql()).ok();
        }
        let effects = step.effects().into_iter();
        let written = effects.flat_map(|all| all.triggers.values().chain([&all.direct])).flatten();
        let altered = step.ddl().and_then(Ddl::changed_table).cloned();
        let named = [owner, altered, step.indexed_table()].into_iter().flatten();
        let changed = written.map(|(table, _)| table.clone()).chain(named.map(String::from));
        let tables = read.map(|read| read.into_keys().chain(changed).collect());
        Ok(Self { step, tables })
    }
}
