//! The variants in which a cut-over can be planned, and the search for a variant whose table copies can *catch up*:
//! follow the application's writes by computing only the affected rows again.
//!
//! Terms in this file:
//!
//! - *Seeded* random values are derived from a stored secret, so that computing a row again gives the same values. A
//!   copy is *repeatable* if all of its values are the same each time.
//! - The *proof* runs the file again independently, and compares that result with the copies.

use super::plan::{CopyPlan, Plan, PlanInput};
use crate::analyse::rehearse::Step;
use crate::cutover::shortcut::Shortcuts;
use crate::cutover::special::few_changes::Narrowed;
use crate::cutover::special::indexed_writes::{self, IndexedWrites};
use crate::cutover::special::row_counts;
use crate::db::Sql;
use crate::job::error::Result;
use crate::job::thresholds::Thresholds;
use crate::lineage::{Facts, IdPolicy, Node, Role, Seed};

/// How a plan differs from the usual one.
#[derive(Default)]
pub(super) struct Variant {
    pub ids: IdPolicy,
    pub seed: Option<Seed>,
    pub refills: bool,
    pub narrowed: Vec<Narrowed>,
    pub indexed: IndexedWrites,
}

impl Variant {
    /// A variant that does not preserve the ids that `SQLite` assigns to new rows. The search for a variant starts from
    /// it for two reasons. Only a plan that copies the table can preserve such ids. And preserved ids may differ from
    /// the ids in the proof, which would make the seeded random values differ too.
    pub fn without_kept_ids() -> Self {
        Self { ids: IdPolicy::ComputeWhole, ..Self::default() }
    }
}

/// The size of the largest tables that a plan must *compute whole*, that is, all rows at once. The variants are ordered
/// from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Whole {
    Nothing,
    SmallTables,
    LargeTables,
}

impl Plan {
    /// Looks for another plan of the same file that computes only smaller tables whole, or none at all.
    pub(super) fn find_online_variant(
        &self,
        input: &PlanInput<'_>,
        facts: &mut Facts,
    ) -> Result<Option<Self>> {
        if self.obstacle.is_some() || self.whole() == Whole::Nothing {
            return Ok(None);
        }
        for variant in [Self::with_seed, Self::with_row_counts, Self::with_indexed_writes] {
            let mut own_facts = facts.clone();
            if let Some(plan) = variant(self, input, &mut own_facts)?
                && plan.obstacle.is_none()
                && plan.whole() < self.whole()
            {
                *facts = own_facts;
                return Ok(Some(plan));
            }
        }
        Ok(None)
    }

    /// Returns a plan with seeded random values if that makes a large copy repeatable, and otherwise this plan. Only a
    /// repeatable copy is written as finished pages instead of by SQL, and proven range by range.
    pub(super) fn or_repeatable(
        self,
        input: &PlanInput<'_>,
        is_begun: bool,
        facts: &mut Facts,
    ) -> Result<Self> {
        // If an earlier run has begun the copies without a seed for random values, they must continue without one.
        let is_usual = (!is_begun || facts.seed.is_some())
            && self.obstacle.is_none()
            && self.numberings.is_empty()
            && !self.takes_shortcut()
            && self.operations.iter().all(|operation| operation.seeding().is_none());
        let mut own_facts = facts.clone();
        let varying = if is_usual { self.count_varying(input, &mut own_facts) } else { 0 };
        if varying > 0
            && let Some(plan) = self.with_seed(input, &mut own_facts)?
            && plan.obstacle.is_none()
            && plan.whole() <= self.whole()
            && plan.count_ranged() >= self.count_ranged()
            && plan.count_varying(input, &mut own_facts) < varying
        {
            *facts = own_facts;
            return Ok(plan);
        }
        Ok(self)
    }

    /// The number of copies that are computed range by range.
    fn count_ranged(&self) -> usize {
        self.copies.iter().filter(|copy| copy.flow.keeps_keys).count()
    }

    /// The number of copies that are computed range by range, have values that differ from run to run, and are large
    /// enough to be written as pages.
    fn count_varying(&self, input: &PlanInput<'_>, facts: &mut Facts) -> usize {
        let copies = self.copies.iter();
        let varying = copies.filter(|copy| copy.flow.keeps_keys && self.has_varying_values(copy));
        let is_large = |copy: &&CopyPlan| {
            let (table, rows) = (self.root_table(copy).sql(), Thresholds::USUAL.paged_rows);
            let sql = format!("SELECT 1 FROM main.{table} LIMIT 1 OFFSET {rows}");
            facts.may_find_row(sql, |sql| input.live.has("count rows", sql, []))
        };
        varying.filter(is_large).count()
    }

    fn whole(&self) -> Whole {
        let flows = self.copies.iter().map(|copy| &copy.flow).filter(|flow| flow.is_whole());
        let size = |node: &Node| {
            if self.sources[node.source].is_large() {
                Whole::LargeTables
            } else {
                Whole::SmallTables
            }
        };
        flows.flat_map(|flow| &flow.nodes).map(size).max().unwrap_or(Whole::Nothing)
    }

    /// Whether to look for a *shortcut*, which reads a table instead of copying it. Small tables need none, because the
    /// last transaction of catching up can compute all of their rows again.
    fn wants_shortcut(&self, input: &PlanInput<'_>) -> bool {
        input.shortcuts != Shortcuts::Forbidden && self.whole() == Whole::LargeTables
    }

    fn with_seed(&self, input: &PlanInput<'_>, facts: &mut Facts) -> Result<Option<Self>> {
        if !input.steps.iter().any(|step| step.sql.is_random()) {
            return Ok(None);
        }
        let seed = Some(Seed::read_or_draw(input.live, facts)?);
        Self::with(input, self.small, facts, Variant { seed, ..Variant::without_kept_ids() })
            .map(Some)
    }

    fn with_row_counts(&self, input: &PlanInput<'_>, facts: &mut Facts) -> Result<Option<Self>> {
        let queries = row_counts::find_queries(self, input.steps);
        if queries.is_empty() || !self.wants_shortcut(input) {
            return Ok(None);
        }
        let steps = &row_counts::with_seeks(self, &queries, input.steps);
        let mut plan = Self::with(
            &PlanInput { steps, ..*input },
            self.small,
            facts,
            Variant::without_kept_ids(),
        )?;
        // Find the queries that count rows again in the new plan, because each plan numbers its source tables
        // differently.
        plan.counted = row_counts::find_queries(&plan, input.steps);
        Ok((plan.computed.is_empty() && plan.counted.len() == queries.len()).then_some(plan))
    }

    fn with_indexed_writes(
        &self,
        input: &PlanInput<'_>,
        facts: &mut Facts,
    ) -> Result<Option<Self>> {
        if !self.wants_shortcut(input) || input.transaction_rows_max == 0 {
            return Ok(None);
        }
        let Some(indexed) = indexed_writes::find(self, input, facts) else { return Ok(None) };
        let plan = Self::with(
            input,
            self.small,
            facts,
            Variant { indexed, ..Variant::without_kept_ids() },
        )?;
        // This variant is usable only if the plan builds no other index in advance, because such an index could change
        // `SQLite`'s query plans.
        let is_alone = plan.prebuilt.is_empty() && plan.references.is_empty();
        Ok((plan.computed.is_empty() && is_alone).then_some(plan))
    }

    /// Rewrites `steps` so that their random values, and the results of the user's functions, are the same as in the
    /// copies. The proof can then compare those values too.
    pub(crate) fn seeded_steps(&self, steps: &[Step]) -> Vec<Step> {
        let mut steps = steps.to_vec();
        for operation in self.operations.iter().filter(|operation| self.is_computed(operation)) {
            let Role::Rows(rows) = &operation.role else { continue };
            let step = &mut steps[operation.step.index()];
            if let Some(seeding) = &rows.seeding {
                step.sql = seeding.apply(&step.sql);
            } else if let Some(sql) = &rows.step_with_rows {
                step.sql = sql.clone();
            }
        }
        steps
    }
}
