//! Continues an own fill that release 2027-01.5 has begun.
//!
//! In such a fill, the new columns already have their final names, and the statements count as done one by one. The
//! application may have stored values in those columns, and those values are kept.

use rusqlite::{Connection, params_from_iter};

use super::catch_up;
use super::inputs::Inputs;
use crate::analyse::Refusal;
use crate::analyse::rehearse::{Step, copy_schema, refused, statements};
use crate::db::quote::ident;
use crate::db::{Datum, DbError, Sql};
use crate::in_place::follow::analyse_again;
use crate::in_place::plain;
use crate::job::error::Result;
use crate::migration::script::Action;
use crate::runner::Runner;
use crate::runner::conflicts::rules::{RowState, RowStates};
use crate::runner::conflicts::write_log::label;
use crate::statement::key::Key;

/// Recomputes the rows that the application has written, and ends the fill, unless the first of the `later` statements
/// should run before that. An index is built first, so that rows which arrive during its build are filled too. A pragma
/// that sets a version number, and a check, run after the fill has ended.
pub(crate) fn switch_before(runner: &mut Runner<'_, '_>, later: &[Step]) -> Result<()> {
    let Some(state) = runner.ledger.own_fill().cloned() else { return Ok(()) };
    let follows_switch =
        |step: &Step| matches!(step.statement.action, Action::Header(_) | Action::Afterwards(_));
    let mut next = later.iter().take(plain::neighbours(later).max(1));
    let is_time = later.is_empty()
        || next.any(follows_switch) && later.iter().all(|step| step.batched().is_none());
    if !is_time {
        return Ok(());
    }
    let updates =
        if state.has_switched { Vec::new() } else { analyse_updates(runner, state.first)? };
    if updates.is_empty() {
        return runner.commit(None, |conn, ledger| Ok(ledger.stop_tracking(conn)?));
    }
    catch_up::run(runner, &updates, Inputs::default(), &|conn, ledger| {
        Ok(ledger.stop_tracking(conn)?)
    })
}

/// Analyses the finished `UPDATE`s from position `first` on again, against the current schema.
fn analyse_updates(runner: &Runner<'_, '_>, first: usize) -> Result<Vec<Step>> {
    let migration = runner.job.migration;
    let mut schema = copy_schema(runner.job.conn(), &runner.ledger.equipment(runner.job.options))?;
    let done = statements(migration).iter().enumerate().take(runner.ledger.done.len());
    let mut steps = Vec::new();
    for (position, statement) in
        done.skip(first).filter(|(_, statement)| statement.action == Action::Rows)
    {
        let step = analyse_again(runner, &mut schema, position)?;
        let step =
            step.filter(|step| step.effects().is_some_and(|effects| effects.triggers.is_empty()));
        steps.push(step.ok_or_else(|| {
            let problem = format!(
                "this statement now fires a trigger, so it cannot catch up with the application's writes; {}, then \
                 run the file again",
                runner.ledger.advise_undo(runner.job.id())
            );
            refused(migration, statement, Refusal(problem))
        })?);
    }
    Ok(steps)
}

/// The values that the application has stored in the new columns of one row. The transaction that computes the row must
/// restore them.
#[derive(Default)]
pub(super) struct OwnCells(Vec<(String, Datum)>);

impl OwnCells {
    /// Reads the application's values from the row at `key`, whose `mark` records what the application has written. If
    /// an inserted row holds a column's default, the application is taken to have omitted that column.
    pub fn read(
        conn: &Connection,
        marks: &RowStates,
        key: &Key,
        mark: &RowState,
        defaults: &[(String, Datum)],
    ) -> Result<Self, DbError> {
        let (table, mut cells) = (&marks.table, Vec::new());
        for (column, default) in defaults {
            let (name, is_at) = (ident(column), table.scan.is_at());
            let sql = format!("SELECT {name} FROM main.{} WHERE {is_at}", table.sql());
            let value: Datum =
                conn.value("read a row", &sql, params_from_iter(key.position().0))?;
            if mark.changed.contains(&label(column)) || mark.is_inserted && value != *default {
                cells.push((column.clone(), value));
            }
        }
        Ok(Self(cells))
    }

    pub fn count(&self) -> usize {
        self.0.len()
    }

    pub fn restore(&self, conn: &Connection, marks: &RowStates, key: &Key) -> Result<(), DbError> {
        let (table, parameter) = (&marks.table, marks.table.scan.terms.len() + 1);
        for (column, value) in &self.0 {
            let (name, is_at) = (ident(column), table.scan.is_at());
            let sql =
                format!("UPDATE main.{} SET {name} = ?{parameter} WHERE {is_at}", table.sql());
            let values = key.position().0.into_iter().chain([value.clone()]);
            conn.run("store a row", &sql, params_from_iter(values))?;
        }
        Ok(())
    }

    /// Returns the record of the application's writes (the mark) that the row keeps after it was computed again. It
    /// lists the columns that the application has set. Returns `None` if there are no such columns.
    pub fn to_mark(&self) -> Option<RowState> {
        let changed = self.0.iter().map(|(column, _)| label(column)).collect();
        (!self.0.is_empty()).then(|| RowState { changed, follow_from: 1, ..RowState::default() })
    }
}
