//! A plan together with the statements to which it refers.

use std::collections::BTreeSet;

use super::plan::{CopyPlan, Plan};
use crate::analyse::rehearse::{Step, place};
use crate::lineage::index_types::StepId;
use crate::lineage::{Role, Use};
use crate::migration::Migration;

#[derive(Clone, Copy)]
pub(crate) struct PlannedFile<'f> {
    pub plan: &'f Plan,
    pub steps: &'f [Step],
    pub migration: &'f Migration,
}

impl<'f> PlannedFile<'f> {
    /// The file name and the line of a step, for messages.
    pub fn place(self, step: StepId) -> String {
        place(self.migration, &self.steps[step].statement)
    }

    /// Whether computing a copy again would pay for calls that an earlier run has made.
    pub fn calls_functions(self, copy: &CopyPlan) -> bool {
        let plan = self.plan;
        let calls = |at: &usize| self.steps[plan.operations[*at].step].calls_functions;
        plan.objects[copy.object]
            .uses
            .iter()
            .any(|used| matches!(used, Use::Operation(at) if calls(at)))
    }

    /// If only the clock varies the values of a copy, the columns in lower case that its triggers set from that.
    pub fn stamped_columns(self, copy: &CopyPlan) -> Option<BTreeSet<&'f str>> {
        let (plan, mut all) = (self.plan, BTreeSet::new());
        for at in plan.volatile.iter().copied() {
            if plan.objects[copy.object].uses.contains(&Use::Operation(at)) {
                let Role::Rows(rows) = &plan.operations[at].role else { return None };
                all.extend(
                    rows.varying.as_ref().filter(|_| !rows.is_random)?.iter().map(String::as_str),
                );
            }
        }
        (!all.is_empty() && !self.calls_functions(copy)).then_some(all)
    }

    /// Whether computing a copy again costs no calls, and gives the same rows.
    pub fn is_repeatable(self, copy: &CopyPlan) -> bool {
        !self.calls_functions(copy) && !self.plan.has_varying_values(copy)
    }
}
