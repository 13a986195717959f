//! Statements that check the database instead of converting it, and others that a private database would misread.

use std::collections::BTreeSet;

use super::plan::{Obstacle, Plan};
use crate::analyse::rehearse::Step;
use crate::db::quote::ident;
use crate::lineage::index_types::{ObjectId, StepId};
use crate::lineage::{Kind, Operation, Role};

/// The pragmas whose tables read the rows of the application's tables.
const CHECKS: [&str; 3] =
    ["pragma_foreign_key_check", "pragma_integrity_check", "pragma_quick_check"];

/// The pragmas that `step` reads as tables, in lower case.
fn pragma_tables(step: &Step) -> impl Iterator<Item = String> {
    let names = step.reads().into_keys().map(|name| name.to_ascii_lowercase());
    names.filter(|name| name.starts_with("pragma_"))
}

impl Plan {
    /// Keeps the operations that read a pragma out of private databases, whose schema and header are not the real ones.
    /// A statement that is traced has a constant in place of each such query.
    pub(crate) fn mark_pragma_readers(&mut self, steps: &[Step]) {
        let is_table =
            |name: &String| self.objects.iter().any(|one| one.name.eq_ignore_ascii_case(name));
        for Operation { step, role, .. } in &mut self.operations {
            if let Role::Rows(rows) = role
                && rows.opaque.is_some()
                && let Some(name) = pragma_tables(&steps[*step]).find(|name| !is_table(name))
            {
                rows.obstacle = Some(format!("it reads {name}, which describes the real database"));
            }
        }
    }

    /// The first of the steps that the file rolls back which the switch cannot run: it has only the rows of tables that are
    /// not copied, and time only for small ones.
    pub(crate) fn trial_without_rows(
        &self,
        trials: &[(StepId, Option<BTreeSet<ObjectId>>)],
    ) -> Option<Obstacle> {
        let is_at_hand = |at: &ObjectId| {
            !matches!(self.objects[*at].kind, Kind::Foreign | Kind::Search(_))
                && !self.computed.contains(at)
                && self.is_small(*at)
        };
        let (step, _) = trials
            .iter()
            .find(|(_, used)| used.as_ref().is_none_or(|all| !all.iter().all(is_at_hand)))?;
        Some((
            *step,
            "the file rolls it back, and only the real rows show whether it fails".to_owned(),
        ))
    }

    /// The first step that would have another meaning in the switch.
    pub(crate) fn misread_step(&self, steps: &[Step]) -> Option<Obstacle> {
        StepId::enumerate(steps).find_map(|(at, step)| {
            let hides = step.hides.first().map(|name| {
                format!("a temporary object has the same name as the ordinary {}", ident(name))
            });
            let check = pragma_tables(step.as_run()).find(|name| CHECKS.contains(&name.as_str()));
            let checks = check.filter(|_| !self.is_trivial()).map(|name| {
                format!(
                    "it reads {name}, which needs all rows as the earlier statements leave them"
                )
            });
            Some((at, hides.or(checks)?))
        })
    }
}
