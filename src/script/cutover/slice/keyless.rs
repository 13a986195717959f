//! Finds the tables that the slices of a first copy can create without their keys.
//!
//! The index of a random key takes up to half of a slice's time, and decides nothing if no statement can collide with it,
//! or if a collision can only fail: the search for duplicates in the whole copy finds that too. So keys are left out if
//! - each row derives from one source row alone, keeps its rowid, and no row is skipped;
//! - the statements only update other columns or delete; or one plain `INSERT` fills a new table;
//! - no trigger, foreign key or conflict clause takes part.
//!
//! A slice that fails runs again with its keys.

use super::SliceRunner;
use super::failure::OnFailure;
use super::in_source::{operations, sets_no_key};
use crate::db::KeyKind;
use crate::job::thresholds::thresholds;
use crate::migration::script::{Ddl, ParsedSql};
use crate::script::analyse::keyless::without_keys;
use crate::script::cutover::analyse::lineage::{Operation, Role, Use};
use crate::script::cutover::analyse::plan::CopyPlan;

/// Statements that create tables, each with the one that replaces it.
#[derive(Clone, Default)]
pub(super) struct Keyless(Vec<(String, String)>);

impl Keyless {
    pub fn find(slices: &SliceRunner<'_>, copy: &CopyPlan) -> Self {
        Self(replacements(slices, copy).unwrap_or_default())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// What a slice runs for `sql`.
    pub fn replace<'s>(&'s self, sql: &'s str) -> &'s str {
        self.0.iter().find(|(own, _)| own == sql).map_or(sql, |(_, other)| other)
    }
}

fn replacements(slices: &SliceRunner<'_>, copy: &CopyPlan) -> Option<Vec<(String, String)>> {
    let (plan, object) = (slices.plan, &slices.plan.objects[copy.object]);
    let [root] = &copy.flow.nodes[..] else { return None };
    let (source, is_new) = (&plan.sources[root.source], object.source.is_none());
    let group = plan.groups.of_name(&source.table.name);
    let tables = || {
        plan.definitions
            .iter()
            .filter(|one| one.kind == "table" && plan.groups.of_name(&one.name) == group)
    };
    let is_plain = |sql: &ParsedSql| !sql.has_any("references conflict strict");
    let is_allowed = |one: &Operation| {
        let step = &slices.steps[one.step];
        match &one.role {
            Role::Rows(rows) => {
                let verbs: &[&str] = if is_new { &["insert"] } else { &["update", "delete"] };
                rows.writes.iter().eq([&copy.object])
                    && verbs.iter().any(|verb| step.begins_with(verb))
                    && !one.sql.tokens().is(1, "or")
                    && !one.sql.has_subquery()
            }
            Role::Define { .. } => matches!(
                step.ddl(),
                Some(
                    Ddl::Create { .. }
                        | Ddl::AddColumn { .. }
                        | Ddl::DropColumn { .. }
                        | Ddl::RenameTable { .. }
                )
            ),
            _ => true,
        }
    };
    let applies = slices.on_failure == OnFailure::Stop
        && source.rows > thresholds().slice_rows
        && [source.table.key_kind, copy.shape.table.key_kind] == [KeyKind::Rowid; 2]
        && copy.storage().is_some()
        && copy.kept.is_none()
        && !slices.file().calls_functions(copy)
        && object.uses.iter().all(|used| matches!(used, Use::Operation(_)))
        && sets_no_key(plan, copy)
        && tables().all(|one| is_plain(&one.sql))
        && operations(plan, copy).all(|one| is_plain(&one.sql) && is_allowed(one));
    let defines =
        |one: &&Operation| matches!(one.role, Role::Define { object, .. } if object == copy.object);
    let old = tables().find(|one| applies && one.name.eq_ignore_ascii_case(&source.table.name))?;
    let new = operations(plan, copy).find(defines).filter(|_| is_new).map(|one| &one.sql);
    let replaced = |sql: &ParsedSql| Some((sql.to_string(), without_keys(sql, KeyKind::Rowid)?));
    [&old.sql].into_iter().chain(new).map(replaced).collect()
}
