//! Statements that check the database instead of converting it, and others that a private database would misread.

use std::collections::BTreeSet;

use rusqlite::Connection;

use super::plan::{Obstacle, Plan};
use crate::analyse::rehearse::Step;
use crate::db::quote::ident;
use crate::db::{self, DbError, Doing, Sql};
use crate::lineage::index_types::{ObjectId, StepId};
use crate::lineage::{Kind, Operation, Role};
use crate::text::name::SqlName;

/// The pragmas whose tables read the rows of the application's tables.
const CHECKS: [&str; 3] =
    ["pragma_foreign_key_check", "pragma_integrity_check", "pragma_quick_check"];

/// The pragmas that `step` reads as tables, in lower case.
fn pragma_tables(step: &Step) -> impl Iterator<Item = String> {
    let names = step.reads().into_keys().map(|name| name.to_ascii_lowercase());
    names.filter(|name| name.starts_with("pragma_"))
}

/// The functions that extensions have added to `equipped`, without declaring them deterministic or innocuous.
fn list_effectful_functions(equipped: &Connection) -> Result<Vec<SqlName>, DbError> {
    let what = "list functions";
    let sql =
        "SELECT DISTINCT name FROM pragma_function_list WHERE type = 's' AND NOT flags & 0x200800";
    let list = |conn: &Connection| conn.all(what, sql, [], |row| row.get::<_, SqlName>(0));
    let (mut added, own) = (list(equipped)?, list(&db::open_private(":memory:").doing(what)?)?);
    added.retain(|name| !own.contains(name));
    Ok(added)
}

impl Plan {
    /// Keeps the operations out of private databases whose triggers call a function that may write elsewhere, as those of
    /// a sync extension do. `equipped` has the functions that a slice would have.
    pub(crate) fn mark_effectful_triggers(
        &mut self,
        steps: &[Step],
        equipped: &Connection,
    ) -> Result<(), DbError> {
        let fired = |step: &Step| step.effects().map_or_default(|all| all.triggers.clone());
        if steps.iter().all(|step| fired(step).is_empty()) {
            return Ok(());
        }
        let functions = list_effectful_functions(equipped)?;
        let stored = self.definitions.iter().filter(|one| one.kind == "trigger");
        let created = steps.iter().filter(|step| step.ddl().is_some()).map(|step| step.sql.clone());
        let texts: Vec<_> = stored.map(|one| one.sql.clone()).chain(created).collect();
        let find_call = |trigger: &String| {
            texts.iter().filter(|sql| sql.mentions(&[trigger])).find_map(|sql| {
                let tokens = sql.tokens();
                let mut called = tokens.all().filter_map(|at| tokens.call(at));
                called.find_map(|name| functions.iter().find(|it| **it == name))
            })
        };
        for Operation { step, role, .. } in &mut self.operations {
            if let Role::Rows(rows) = role
                && let Some(name) = fired(&steps[*step]).keys().find_map(find_call)
            {
                rows.obstacle =
                    Some(format!("a trigger calls {name}(), whose effects a copy would lose"));
            }
        }
        Ok(())
    }

    /// Keeps the operations that read a pragma out of private databases, whose schema and header are not the real ones.
    /// A statement that is traced has a constant in place of each such query.
    pub(crate) fn mark_pragma_readers(&mut self, steps: &[Step]) {
        let is_table = |name: &String| self.objects.iter().any(|one| one.name == name);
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
            let hides = describe_hidden_name(step);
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

/// Why `step` has no online way, if a temporary object hides an ordinary one from it.
pub(crate) fn describe_hidden_name(step: &Step) -> Option<String> {
    let name = ident(step.hides.first()?);
    Some(format!("a temporary object has the same name as the ordinary {name}"))
}
