//! Decides which statements have counters, and which of those follow from the number of rows of a table.

use super::StatementCounters;
use crate::analyse::Verb;
use crate::analyse::rebuild::REBUILD;
use crate::analyse::rehearse::Step;
use crate::cutover::analyse::file::PlannedFile;
use crate::cutover::analyse::plan::{CopyPlan, Plan};
use crate::cutover::state::State;
use crate::db::Table;
use crate::job::state::ChangeRow;
use crate::lineage::index_types::{CopyId, ObjectId, StepId};
use crate::lineage::{Role, RowAccess, Use};
use crate::text::clauses::{Body, Filter};

/// A row of counters for each statement that a copy computes.
pub(super) fn list_counters(file: PlannedFile<'_>, state: &State) -> Vec<StatementCounters> {
    let (plan, mut all) = (file.plan, Vec::<StatementCounters>::new());
    // A statement counts the rows of its table, and not the entries of a search index on that.
    let mut copies: Vec<_> = plan.copies.iter_enumerated().collect();
    copies.sort_by_key(|(_, copy)| copy.is_refilled());
    for &(at, copy) in &copies {
        let object = &plan.objects[copy.object];
        for id in writers_of(plan, copy) {
            let step = &file.steps[id];
            // Nor does it count the rows that its triggers and cascades write in other tables.
            let has_own_copy = |(_, other): &(CopyId, &CopyPlan)| {
                is_target(step, other) && writers_of(plan, other).any(|writer| writer == id)
            };
            if !is_target(step, copy) && copies.iter().any(has_own_copy) {
                continue;
            }
            let replaces = object.source.is_none()
                && plan.roots_of(copy).iter().any(|root| *root == copy.name);
            let verb = step
                .batched()
                .map(|batched| batched.verb.as_str())
                .filter(|verb| *verb != "insert" || !replaces);
            let change = ChangeRow::for_statement(
                file.migration.id.as_str(),
                step.position,
                &copy.name,
                verb.unwrap_or(REBUILD),
            );
            let rows_total = state.copies.get(at).map_or(0, |progress| progress.rows_total);
            if all.iter().all(|other| other.row.position != step.position) {
                let follows_copy = writes_every_row(plan, file.steps, copy.object, step.position);
                all.push(StatementCounters {
                    copy: at,
                    step: id,
                    follows_copy,
                    row: ChangeRow { rows_total, ..change },
                });
            }
        }
    }
    all
}

/// The steps that compute `copy`; the last one may occur twice.
fn writers_of<'p>(plan: &'p Plan, copy: &CopyPlan) -> impl Iterator<Item = StepId> + use<'p> {
    let writing = plan.objects[copy.object].uses.iter().filter_map(|used| match used {
        Use::Operation(at) if plan.is_computed(&plan.operations[*at]) => {
            Some(plan.operations[*at].step)
        }
        _ => None,
    });
    writing.chain([plan.last_step(copy)])
}

/// Whether `step` names the table of `copy` as the one that it writes, before or after a rename.
fn is_target(step: &Step, copy: &CopyPlan) -> bool {
    let mut names = copy.former_name.iter().chain([&copy.name]);
    let target = step.batched().map(|batched| &batched.clauses.table);
    target.is_some_and(|target| names.any(|name| name == target))
}

/// Whether the statement at `position` writes as many rows as the file leaves in `object`: it updates all of them, or is
/// alone in filling a new table, and no later statement adds or removes any.
fn writes_every_row(plan: &Plan, steps: &[Step], object: ObjectId, position: usize) -> bool {
    let writers = plan.operations.iter().filter_map(|operation| match &operation.role {
        Role::Rows(rows) if rows.writes.contains(&object) => Some((&steps[operation.step], rows)),
        _ => None,
    });
    // The clauses of a statement whose target is `object`, and which replaces no rows.
    let clauses = |(step, rows): (_, &RowAccess)| {
        let batched = Step::batched(step).filter(|batched| batched.target.is_some());
        let clauses = batched
            .filter(|_| rows.writes.len() == 1 + rows.refilled.len())
            .map(|batched| &batched.clauses);
        clauses.filter(|clauses| clauses.conflict.as_deref() != Some("REPLACE"))
    };
    let mut from_here =
        writers.clone().skip_while(|(step, _)| step.position < position).map(clauses);
    let is_first = writers.clone().all(|(step, _)| step.position >= position);
    let writes_all = from_here.next().flatten().is_some_and(|clauses| match &clauses.body {
        Body::Update { from: None, filter, .. } => {
            *filter == Filter::default() && clauses.conflict.is_none()
        }
        Body::Insert { upsert, .. } => {
            upsert.is_empty() && is_first && plan.objects[object].source.is_none()
        }
        _ => false,
    });
    writes_all
        && writers.clone().any(|(step, _)| step.position == position)
        && from_here.all(|later| later.is_some_and(|one| matches!(one.body, Body::Update { .. })))
}

/// The application's table whose rows step number `step` deletes without a condition, if earlier steps only update them.
pub(super) fn emptied_table<'p>(plan: &'p Plan, steps: &[Step], step: StepId) -> Option<&'p Table> {
    let batched = steps[step].batched()?;
    if batched.clauses.body != Body::Delete(Filter::default()) {
        return None;
    }
    let name = &batched.target.as_ref()?.name;
    let only_updates = |earlier: &Step| {
        !earlier.changes(name)
            || earlier.batched().is_some_and(|one| one.verb == Verb::Update && !one.may_replace())
    };
    let mut sources = plan.sources.iter().map(|source| &source.table);
    sources
        .find(|table| table.name.as_str() == name.as_str())
        .filter(|_| steps[..step.index()].iter().all(only_updates))
}
