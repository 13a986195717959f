//! Says which source rows a slice has, and for how long it may run.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::cutover::analyse::checks::Check;
use crate::cutover::analyse::flow::{Flow, IdOrigin, Selection};
use crate::cutover::analyse::plan::{CopyPlan, Plan};
use crate::cutover::tables::rows::RowBuffer;
use crate::job::error::RunError;
use crate::job::throttle::Clock;

/// The source rows of a slice.
#[derive(Clone, Copy)]
pub(crate) enum SliceInput<'i> {
    /// The rows that a copy reaches from some roots. The rows have the values of the partition key, if that selects them.
    Part(&'i CopyPlan, Selection<'i>, &'i RowBuffer),
    /// The same for one flow of a check.
    Check(&'i Check, &'i Flow, Selection<'i>, &'i RowBuffer),
    /// All rows that these copies depend on.
    All(&'i [&'i CopyPlan]),
    /// All rows that the checks depend on.
    AllChecks,
}

impl<'i> SliceInput<'i> {
    pub fn copies(&self) -> &[&'i CopyPlan] {
        match self {
            Self::Part(copy, ..) => std::slice::from_ref(copy),
            Self::Check(..) | Self::AllChecks => &[],
            Self::All(copies) => copies,
        }
    }

    /// The flow of a slice that has only some rows, with its roots.
    pub fn part(self) -> Option<(&'i Flow, Selection<'i>, &'i RowBuffer)> {
        match self {
            Self::Part(CopyPlan { flow, .. }, selection, values)
            | Self::Check(_, flow, selection, values) => Some((flow, selection, values)),
            Self::All(_) | Self::AllChecks => None,
        }
    }

    pub fn checks(self, plan: &'i Plan) -> Vec<&'i Check> {
        match self {
            Self::Check(check, ..) => vec![check],
            Self::AllChecks => plan.checks().collect(),
            Self::Part(..) | Self::All(_) => Vec::new(),
        }
    }

    /// Whether statements may look up other rows, or their query plans decide the order of ids.
    pub fn searches(self) -> bool {
        !matches!(self, Self::Part(copy, ..) if copy.flow.nodes.len() == 1 && copy.flow.ids == IdOrigin::Given)
    }
}

/// What ends a slice early, apart from a signal.
#[derive(Clone, Default)]
pub(crate) struct SliceLimit {
    /// A clock, and the monotonic time on it at which the limit is over.
    deadline: Option<(Arc<dyn Clock>, Duration)>,
    pub leave: Arc<AtomicBool>,
}

impl SliceLimit {
    /// Ends statements once `time` has passed on `clock`.
    pub fn within(time: Duration, clock: Arc<dyn Clock>) -> Self {
        let end = clock.now().monotonic + time;
        Self { deadline: Some((clock, end)), ..Self::default() }
    }

    pub fn has_caused(&self, error: &RunError) -> bool {
        self.is_over() && matches!(error, RunError::Db(error) if error.is_interrupted_statement())
    }

    pub fn is_over(&self) -> bool {
        self.leave.load(Ordering::Relaxed)
            || self.deadline.as_ref().is_some_and(|(clock, end)| clock.now().monotonic > *end)
    }
}
