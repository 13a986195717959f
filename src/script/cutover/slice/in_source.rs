//! Finds the tables that a slice need not load, because its statements can search them in the application's database.
//!
//! A counter then reads the index of its children once, instead of copying and sorting their entries. The slice has no table
//! of that name, so `SQLite` finds the attached one. That is allowed only if
//! - the statements add columns to the root table and update it, and set no column of a key;
//! - no trigger, view or function of the user takes part;
//! - `SQLite`'s plan searches the other tables by their links to each row, with indexes of the application.

use std::collections::BTreeSet;

use rusqlite::Connection;

use super::input::SliceLimit;
use super::{Capacity, SliceRunner, WHAT};
use crate::db::{self, DbError, Doing, Sql};
use crate::migration::script::Ddl;
use crate::script::analyse::settings;
use crate::script::cutover::analyse::lineage::{Anchor, Node, Operation, Reach, Role, Use};
use crate::script::cutover::analyse::plan::{CopyPlan, Plan};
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
        && sets_no_key(plan, copy)
        && operations(plan, copy).all(is_allowed)
        && match has_only_searches(slices, copy) {
            // A statement that names `main`, or checks a foreign key, needs the table in the slice.
            Err(error) if error.is_row_error() => false,
            searches => searches?,
        };
    Ok(others.iter().filter(|_| applies).map(|node| node.source).collect())
}

/// The operations that a slice of `copy` may run.
pub(super) fn operations<'p>(
    plan: &'p Plan,
    copy: &CopyPlan,
) -> impl Iterator<Item = &'p Operation> {
    let tables = copy.flow.nodes.iter().map(|node| &plan.sources[node.source].table.name);
    let groups: BTreeSet<_> = tables.map(|name| plan.groups.of_name(name)).collect();
    let numbered = plan.operations.iter().enumerate();
    numbered
        .filter(move |(at, _)| groups.contains(&plan.groups.of_operation(*at)))
        .map(|(_, one)| one)
}

/// Whether the updates leave all unique keys as they are. No foreign key of another table can notice them then.
pub(super) fn sets_no_key(plan: &Plan, copy: &CopyPlan) -> bool {
    let object = &plan.objects[copy.object];
    let stays = |(at, _): &(usize, String)| {
        let column = &copy.shape.columns[*at];
        !column.is_generated
            && !object.updated.iter().any(|name| name.eq_ignore_ascii_case(&column.name))
    };
    !object.sets_key
        && copy
            .shape
            .unique_keys
            .iter()
            .all(|key| key.as_ref().is_some_and(|key| key.iter().all(stays)))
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
    for one in operations(plan, copy) {
        settings::set_up(&conn, &slices.steps[one.step].statement)?;
        match one.role {
            Role::Define { .. } => conn.execute_batch(&one.sql).doing(WHAT)?,
            Role::Rows(_) if !searches_by(&conn, &one.sql, &links)? => return Ok(false),
            _ => {}
        }
    }
    Ok(true)
}

/// Whether `sql` has one loop of its own, and each of its subqueries only searches by one of the columns `links`.
fn searches_by(conn: &Connection, sql: &str, links: &[&str]) -> Result<bool, DbError> {
    let lines: Vec<(i64, String)> =
        conn.all(WHAT, &format!("EXPLAIN QUERY PLAN {sql}"), [], |row| {
            Ok((row.get(1)?, row.get(3)?))
        })?;
    let is_search = |text: &str| {
        let mut terms = text.split(['(', ' ', ')']).filter_map(|term| term.strip_suffix("=?"));
        text.starts_with("SEARCH ")
            && !["AUTOMATIC", "ANY(", "_dotfill"].iter().any(|word| text.contains(word))
            && terms.any(|column| links.contains(&column))
    };
    let is_inner = |(parent, text): &(i64, String)| {
        text.starts_with("CORRELATED SCALAR SUBQUERY")
            || *parent != 0 && (is_search(text) || text.starts_with("USE TEMP B-TREE"))
    };
    Ok(lines.split_first().is_some_and(|((_, own), inner)| {
        (own.starts_with("SCAN ") || own.starts_with("SEARCH ")) && inner.iter().all(is_inner)
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_searches_by_a_link_are_allowed() {
        let conn = Connection::open_in_memory().expect("a database");
        let schema = "CREATE TABLE p (id INTEGER PRIMARY KEY, n); CREATE TABLE c (up INT, other INT, kind);
            CREATE INDEX by_up ON c (up); CREATE INDEX by_kind ON c (kind); CREATE INDEX _dotfill_helper ON c (other)";
        conn.execute_batch(schema).expect("a schema");
        for (rest, is_allowed) in [
            ("(SELECT count(*) FROM c WHERE up = p.id)", true),
            (
                "(SELECT kind FROM c WHERE up = p.id ORDER BY -other) + (SELECT kind FROM c WHERE rowid = n)",
                true,
            ),
            ("(SELECT count(*) FROM c WHERE +up = p.id)", false),
            ("(SELECT count(*) FROM c WHERE +up = p.id AND kind = 1)", false),
            ("(SELECT count(*) FROM c WHERE other = p.id)", false),
            ("1 WHERE id IN (SELECT up FROM c WHERE kind)", false),
            ("k FROM (SELECT up, count(*) AS k FROM c GROUP BY up) WHERE up = id", false),
        ] {
            let found =
                searches_by(&conn, &format!("UPDATE p SET n = {rest}"), &["up", "other", "rowid"]);
            assert_eq!(found.expect(rest), is_allowed, "{rest}");
        }
    }
}
