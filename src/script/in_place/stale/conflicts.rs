//! Finds the rows for which the order of a statement's writes matters, and whose order the application has disturbed.

use std::collections::BTreeSet;

use super::list_marked;
use crate::analyse::Batched;
use crate::analyse::rehearse::Step;
use crate::db::replace::Collisions;
use crate::db::{self, DbError};
use crate::in_place::write::Writer;
use crate::job::error::Result;
use crate::migration::script::ParsedSql;
use crate::runner::Runner;
use crate::runner::conflicts::rules::RowStates;
use crate::runner::conflicts::write_log::label;
use crate::text::clauses::Body;

pub(super) const CONTESTED: &str =
    "stale: the application wrote it while several rows of the statement could compete for it";
const LATE: &str =
    "stale: the application changed it, so its triggers fired after those of later rows";

/// At the end of a statement whose rows compete, lists the rows of its target that the application has written. The
/// next row of the statement may have taken the place of such a row, or have begun its sum again.
pub(crate) fn list_contested(
    runner: &mut Runner<'_, '_>,
    step: &Step,
    batched: &Batched,
) -> Result<()> {
    let marks = RowStates::of(&runner.marks, &batched.clauses.table).cloned();
    let Some(marks) = marks.filter(|_| batched.rows_compete) else { return Ok(()) };
    let mut deciding = Collisions::all(runner.job.conn(), &marks.table)?.columns().to_vec();
    if let Body::Insert { upsert, .. } = &batched.clauses.body {
        let upsert = ParsedSql::new(upsert);
        let names = marks.table.columns.iter().map(|column| column.name.to_string());
        deciding.extend(names.filter(|name| upsert.mentions(&[name])));
    }
    let deciding: BTreeSet<String> =
        marks.table.with_bases(&deciding).iter().map(|name| label(name)).collect();
    list_marked(runner, (step, step.position..step.position + 1), &marks, &mut |_, _, mark| {
        let is_written = mark.is_gone || mark.is_inserted || !mark.changed.is_disjoint(&deciding);
        Ok(is_written.then_some((CONTESTED, false)))
    })
}

/// At the end of a roll-up that has added its groups in parts, lists the totals that the application has deleted.
pub(crate) fn list_deleted_totals(
    runner: &mut Runner<'_, '_>,
    step: &Step,
    batched: &Batched,
) -> Result<()> {
    let Some(marks) = RowStates::of(&runner.marks, &batched.clauses.table).cloned() else {
        return Ok(());
    };
    list_marked(runner, (step, step.position..step.position + 1), &marks, &mut |_, _, mark| {
        Ok(mark.is_gone.then_some((CONTESTED, false)))
    })
}

/// Lists the rows that the walk has passed over and is about to store, if their order may matter in another table.
pub(crate) fn list_late(runner: &mut Runner<'_, '_>, writer: &Writer<'_>) -> Result<()> {
    let (step, batched) = (writer.step, writer.batched);
    let marks = RowStates::of_driver(&runner.marks, batched).cloned();
    let Some((marks, pass)) = marks.zip(writer.pass.as_ref()) else { return Ok(()) };
    if marks.stragglers_sql(runner.job.conn(), pass)?.is_none()
        || !has_hidden_order(runner, batched)?
    {
        return Ok(());
    }
    list_marked(runner, (step, step.position..step.position + 1), &marks, &mut |_, _, mark| {
        let is_late = mark.todo_by == Some(pass.position) && pass.why_left(mark).is_none();
        Ok(is_late.then_some((LATE, false)))
    })
}

/// Whether a trigger writes an ordinary table other than the statement's own, or a virtual table resolves conflicts.
fn has_hidden_order(runner: &Runner<'_, '_>, batched: &Batched) -> Result<bool, DbError> {
    for (table, _) in batched.effects.triggers.values().flatten() {
        if table != batched.clauses.table
            && db::relation(runner.job.conn(), table)?.is_some_and(|[kind, ..]| kind == "table")
        {
            return Ok(true);
        }
    }
    let is_by_key =
        || batched.driver().is_some_and(|driver| batched.query.selects(&driver.key[0].name));
    Ok(batched.target.is_none() && batched.resolves_conflicts() && !is_by_key())
}
