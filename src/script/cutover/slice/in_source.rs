//! Finds the tables that a slice need not load, because its statements can search them in the application's database.
//!
//! A counter then reads the index of its children once, instead of copying and sorting their entries. The slice has no table
//! of that name, so `SQLite` finds the attached one. That is allowed only if
//! - the statements add columns to the root table and update it, and set no column of a key;
//! - no trigger, view or function of the user takes part;
//! - `SQLite`'s plan searches the other tables by their links to each row, with indexes of the application.

use std::collections::BTreeSet;

use super::input::SliceLimit;
use super::{Capacity, SliceRunner, WHAT};
use crate::db::{self, DbError, Doing};
use crate::migration::script::Ddl;
use crate::script::analyse::lookups::Compiled;
use crate::script::analyse::settings;
use crate::script::cutover::analyse::lineage::{Anchor, Node, Operation, Reach, Role, Use};
use crate::script::cutover::analyse::plan::CopyPlan;
use crate::script::cutover::index_types::SourceId;

/// The tables that the ranges of `copy` search where they are: all but its root, or none.
pub(super) fn searched_tables(
    slices: &SliceRunner<'_>,
    copy: &CopyPlan,
) -> Result<BTreeSet<SourceId>, DbError> {
    let (plan, object) = (slices.plan, &slices.plan.objects[copy.object]);
    let (root, others) = (copy.flow.nodes[0].source, &copy.flow.nodes[1..]);
    let is_lookup = |node: &Node| {
        matches!((node.anchor, node.reach), (Anchor::Node(_), Reach::Rows | Reach::One))
            && node.source != root
    };
    let is_allowed = |one: &Operation| match &one.role {
        Role::Define { object, .. } => {
            *object == copy.object
                && matches!(slices.steps[one.step].ddl(), Some(Ddl::AddColumn { .. }))
        }
        Role::CreateIndex { object, is_unique, .. } => *object == copy.object && !is_unique,
        Role::Rows(rows) => {
            rows.writes.iter().eq([&copy.object]) && slices.steps[one.step].begins_with("update")
        }
        Role::Create(_) => true,
        _ => false,
    };
    let applies = others.iter().any(|node| plan.sources[node.source].is_large())
        && others.iter().all(is_lookup)
        && object.source == Some(root)
        && object.uses.iter().all(|used| matches!(used, Use::Operation(_)))
        && !slices.file().calls_functions(copy)
        && plan.sets_no_key(copy)
        && plan.operations_of(copy).all(is_allowed)
        && match has_only_searches(slices, copy) {
            // A statement that names `main`, or checks a foreign key, needs the table in the slice.
            Err(error) if error.is_row_error() => false,
            searches => searches?,
        };
    Ok(others.iter().filter(|_| applies).map(|node| node.source).collect())
}

/// Compiles the statements as a slice would.
fn has_only_searches(slices: &SliceRunner<'_>, copy: &CopyPlan) -> Result<bool, DbError> {
    let (plan, root) = (slices.plan, &slices.plan.root_table(copy).name);
    let mut conn = slices.open_empty(Capacity::SomeRows, &SliceLimit::default())?;
    for table in plan
        .definitions
        .iter()
        .filter(|one| one.kind == "table" && one.name.eq_ignore_ascii_case(root))
    {
        conn.execute_batch(&table.sql).doing(WHAT)?;
    }
    db::attach_to_read(&mut conn, &slices.db, "live")?;
    let keys = copy.flow.nodes[1..].iter().flat_map(|node| &node.keys);
    let links: Vec<&str> = keys.map(|key| key.to.trim_matches('"')).chain(["rowid"]).collect();
    for one in plan.operations_of(copy) {
        settings::set_up(&conn, &slices.steps[one.step].statement)?;
        match one.role {
            Role::Define { .. } => conn.execute_batch(&one.sql).doing(WHAT)?,
            Role::Rows(_) if !Compiled::read(&conn, &one.sql).doing(WHAT)?.searches_by(&links) => {
                return Ok(false);
            }
            _ => {}
        }
    }
    Ok(true)
}
