//! The variant of a plan in which an existing search index gets a copy, because the file fires its triggers for many rows.
//!
//! It counts as a shortcut: unless the proof shows that the index was current, the file has no online way after all.
//!
//! The triggers must keep one entry for each row, under its rowid. A table of at most 4,096 rows
//! runs locked instead, except with `--max-lock 0s` or `--prepare`.

use super::plan::{Obstacle, Plan, PlanInput};
use super::variant::Variant;
use crate::analyse::rehearse::Step;
use crate::cutover::shortcut::Shortcuts;
use crate::job::error::Result;
use crate::lineage::index_types::{ObjectId, StepId};
use crate::lineage::{Facts, Kind, Object, Operation, Role, why_not_copied};

impl Plan {
    /// That variant, if it removes the obstacle of this plan. Otherwise this plan, with the obstacle that remains.
    pub(super) fn or_with_refills(self, input: &PlanInput<'_>, facts: &mut Facts) -> Result<Self> {
        let is_begun = std::mem::take(&mut facts.has_refills);
        // `--prepare` may have proven the copies already.
        let can_be_proven = is_begun || !input.skips_proof;
        let rows = self.sources.iter().map(|source| source.rows).max().unwrap_or(0);
        let must_not_lock = input.waits || input.max_lock.is_zero();
        let is_wanted =
            input.shortcuts.allow(rows) || must_not_lock && input.shortcuts != Shortcuts::Forbidden;
        let is_virtual =
            |at: &ObjectId| matches!(self.objects[*at].kind, Kind::Foreign | Kind::Search(_));
        if self.obstacle.is_none() || !is_wanted || !self.computed.iter().any(is_virtual) {
            return Ok(self);
        }
        let variant = Variant { refills: true, ..Variant::without_kept_ids() };
        let plan = Self::with(input, self.small, facts, variant)?;
        let of_index = |at: &ObjectId| plan.obstacle_of_refill(*at, input.steps, can_be_proven);
        if let Some(obstacle) =
            plan.obstacle.clone().or_else(|| plan.computed.iter().find_map(of_index))
        {
            return Ok(Self { obstacle: Some(obstacle), ..self });
        }
        facts.has_refills = true;
        Ok(plan)
    }

    /// Whether `object` is a refilled index whose entries do not depend on the random values or the times that operation
    /// number `at` stores, such as an `updated_at`: nothing reads those. Its slices may then draw others than the table's.
    pub(super) fn ignores_varying_values(&self, object: ObjectId, at: usize) -> bool {
        let (Kind::Search(search), Role::Rows(rows)) =
            (&self.objects[object].kind, &self.operations[at].role)
        else {
            return false;
        };
        let is_unread = |name: &String| {
            self.operations[at..].iter().all(|one| match &one.role {
                Role::Rows(rows) => rows.columns.iter().all(|(_, read)| read != name),
                _ => !one.sql.mentions(&[name]),
            })
        };
        // The authorizer does not report what a generated column reads.
        let has_no_generated = |table: &ObjectId| {
            let Object { shape, source, .. } = &self.objects[*table];
            let former = source.iter().flat_map(|at| &self.sources[*at].columns);
            shape.iter().flat_map(|shape| &shape.columns).chain(former).all(|one| !one.is_generated)
        };
        search.mirror.is_some()
            && rows.inserted.is_empty()
            && rows.writes.difference(&rows.refilled).count() == 1
            && rows.writes.iter().all(has_no_generated)
            && rows.varying.as_ref().is_some_and(|columns| columns.iter().all(is_unread))
    }

    /// Why the rest of the file, or the lack of a proof, forbids the refill of `index`, if that has one.
    fn obstacle_of_refill(
        &self,
        index: ObjectId,
        steps: &[Step],
        can_be_proven: bool,
    ) -> Option<Obstacle> {
        let Object { name, is_altered, is_dropped, .. } = &self.objects[index];
        let fires = |one: &Operation| matches!(&one.role, Role::Rows(rows) if rows.refilled.contains(&index));
        let first = self.operations.iter().find(|one| fires(one))?.step;
        let is_known = |at: StepId, step: &Step| {
            let own = || self.operations.iter().filter(move |one| one.step == at);
            let writes = |one: &Operation| matches!(&one.role, Role::Rows(rows) if rows.writes.contains(&index));
            if own().any(writes) {
                step.sql.is_search_command() || own().any(fires)
            } else {
                // The switch would send a command to the former index, beside an empty table.
                step.ddl().is_some()
                    || step.merged_search_index().is_some()
                    || !step.sql.mentions(&[name])
            }
        };
        let other =
            StepId::enumerate(steps).find(|(at, step)| !is_known(*at, step)).map(|(at, _)| at);
        let why = if other.is_some() || *is_altered || *is_dropped {
            "the file also uses it without its triggers; do that in a file of its own"
        } else if !self.copies.iter().any(|copy| {
            copy.object == index && (copy.flow.keeps_keys || copy.flow.nodes.is_empty())
        }) {
            "the file changes rowids, reads its own random values or times, or makes each row depend on many others"
        } else if can_be_proven {
            return None;
        } else {
            "only the proof shows that a copy has all of its entries; leave out --no-proof"
        };
        Some((other.unwrap_or(first), why_not_copied(name, why)))
    }
}
