//! Finds the statements that only their place in the file keeps from sharing the batches of a `DELETE`.

use crate::analyse::Batched;
use crate::analyse::rehearse::Step;

/// The file with its statements in another order, which gives the same result.
pub(super) struct Reordering {
    pub steps: Vec<Step>,
    /// The lines of the statements that have moved.
    lines: Vec<usize>,
}

impl Reordering {
    /// Moves the earlier statements that `belong` to `delete` directly before it. `None` if that could change a result.
    pub fn of(
        steps: &[Step],
        delete: &Step,
        belong: &dyn Fn(&Batched, &Batched) -> bool,
    ) -> Option<Self> {
        let end = steps.iter().position(|step| step.position == delete.position)?;
        let (mut staying, mut moved) = (Vec::new(), Vec::<&Step>::new());
        for step in &steps[..end] {
            if step.batched().zip(delete.batched()).is_some_and(|(one, last)| belong(one, last)) {
                moved.push(step);
            } else if moved.iter().all(|earlier| are_independent(earlier, step)) {
                staying.push(step);
            } else {
                return None;
            }
        }
        let lines = moved.iter().map(|step| step.statement.line).collect();
        let steps = staying.into_iter().chain(moved).chain(&steps[end..]).cloned().collect();
        Some(Self { steps, lines })
    }
}

impl std::fmt::Display for Reordering {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let lines = self.lines.iter().map(usize::to_string).collect::<Vec<_>>().join(", ");
        let plural = if self.lines.len() == 1 { "" } else { "s" };
        write!(f, "move line{plural} {lines} directly before it")
    }
}

/// Whether both only write rows, and neither writes a table that the other reads or writes.
fn are_independent(first: &Step, second: &Step) -> bool {
    let is_unaffected = |step: &Step, by: &Step| {
        step.batched().is_some_and(|one| one.effects.triggers.is_empty())
            && !step.reads().keys().any(|table| by.changes(table))
            && !step.written_tables().any(|table| by.changes(table))
    };
    is_unaffected(first, second) && is_unaffected(second, first)
}
