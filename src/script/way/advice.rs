//! Decides whether a refusal may name `--in-place`: following that advice must give a right result.

use super::why_not_in_place;
use crate::analyse::Verb;
use crate::analyse::rehearse::Step;
use crate::in_place::virtual_rows;
use crate::migration::script::{Action, Ddl};

/// Whether batches leave the rows of the plain file, whatever the application writes meanwhile. They do if only one
/// statement reads rows, and it either fills a table that the application does not know yet, or judges each row of a
/// virtual table at the moment at which it writes that row.
pub(super) fn ends_as_plain_file_in_place(steps: &[Step]) -> bool {
    let creates = |step: &Step, table: &str| matches!(step.schema_change(), Some(Ddl::Create { kind, name }) if step.is_effective && kind == "table" && name == table);
    let fills_new_table = |step: &Step| {
        let inserts = step
            .batched()
            .map_or(step.sql.inserts_values(), |batched| batched.verb == Verb::Insert);
        inserts && steps.iter().any(|other| creates(other, &step.sql.clauses().table))
    };
    let is_safe = |(at, step)| why_not_in_place(step, &steps[..at]).is_none();
    let writing = || steps.iter().filter(|step| step.statement.action == Action::Rows);
    let is_constant = |step: &&Step| fills_new_table(step) && step.reads().is_empty();
    steps.iter().enumerate().all(is_safe)
        && writing().filter(|step| !is_constant(step)).count() <= 1
        && writing().all(|step| fills_new_table(step) || virtual_rows::has_simple_form(step))
}

/// Whether a trigger follows a statement that writes rows. In place, a write between the two would reach neither, and
/// nothing would list it.
pub(crate) fn adds_trigger_after_rows(steps: &[Step]) -> bool {
    let adds_trigger =
        |step: &Step| matches!(step.ddl(), Some(Ddl::Create { kind, .. }) if kind == "trigger");
    // A rebuild creates the triggers of its table in its switch.
    let is_separate = |step: &&Step| step.rebuild.is_none();
    let mut rest = steps.iter().filter(is_separate);
    rest.any(|step| step.statement.action == Action::Rows) && rest.any(adds_trigger)
}
