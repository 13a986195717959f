//! Keeps the rows that one parent decides about in one batch, so that no write to that parent saves only some of them.

use rusqlite::Connection;

use super::catalog::Catalog;
use super::groups::{Groups, collect_selects};
use super::plan::{Purge, Sweep};
use super::selection::Selection;
use crate::analyse::rehearse::Step;
use crate::db::Sql;
use crate::db::quote::ident;
use crate::text::name::SqlName;
use crate::text::select::{ColumnName, Membership, Select, join_terms};
use crate::text::tokens::Tokens;

/// The most rows of one parent that share a transaction. A file that repeats does without groups much earlier.
const SIBLINGS_MAX: u64 = 5000;
const REPEATED_SIBLINGS_MAX: u64 = 1000;
/// The first rows of a table, which show whether its groups alternate, and the fewest groups for which that is costly.
const PROBED_ROWS: u64 = 1000;
const ALTERNATING_GROUPS_MIN: u64 = 4;

/// The rows that refer to the same rows of other tables, which the condition of `selection` reads.
pub(super) fn find(catalog: Catalog<'_>, selection: &Selection) -> Option<Groups> {
    let (table, condition, mut selects) =
        (&selection.table, join_terms(&selection.conditions), Vec::new());
    collect_selects(catalog, &condition, 0, &mut selects);
    let is_other = |select: &Select, column: &ColumnName| {
        catalog.locate(select, column).is_some_and(|(_, found)| found.name != table.name)
    };
    let is_own = |select: &Select, column: &ColumnName| match catalog.locate(select, column) {
        Some((_, found)) => found.name == table.name,
        None => column.fits(&selection.alias),
    };
    let mut names = Vec::new();
    for select in &selects {
        let terms = select.conditions.iter().chain(select.sources.iter().flat_map(|one| &one.on));
        for [a, b] in terms.filter_map(|term| ColumnName::parse_pair(term, "= == is")) {
            let link = [(&a, &b), (&b, &a)]
                .into_iter()
                .find(|(own, other)| is_own(select, own) && is_other(select, other));
            names.extend(link.map(|(own, _)| own.name.clone()));
        }
        if select.only_source(&table.name).is_some() {
            names.extend(listed_columns(&join_terms(&select.conditions), &table.name));
        }
    }
    names.extend(listed_columns(&condition, &table.name));
    // The rows that refer to a unique column are children.
    let columns = table
        .columns
        .iter()
        .map(|column| &column.name)
        .filter(|column| names.contains(column) && !catalog.is_unique(table, column));
    let terms: Vec<String> = columns.map(|column| ident(column)).collect();
    (!terms.is_empty()).then_some(Groups { terms, divisible_at: None })
}

/// The columns that `condition` looks for with `IN`, outside of its subqueries, in a query that does not read `table`.
fn listed_columns(condition: &str, table: &str) -> Vec<SqlName> {
    let Ok(tokens) = Tokens::new(condition) else { return Vec::new() };
    let is_in_subquery =
        |at: usize| (0..at).any(|open| tokens.is_subquery(open) && tokens.close(open) > at);
    let column = |at: usize| {
        let start = at.checked_sub(1 + usize::from(tokens.is(at.wrapping_sub(1), "not")))?;
        let term = start..tokens.close(at + 1) + 1;
        let is_other = |one: &Membership| {
            Select::parse(&one.query).is_none_or(|select| select.only_source(table).is_none())
        };
        Membership::parse(tokens.text(term)).filter(is_other).map(|one| one.column.name)
    };
    let operators = tokens.all().filter(|at| tokens.is(*at, "in") && !is_in_subquery(*at));
    operators.filter_map(column).collect()
}

impl Sweep {
    /// Its groups if siblings stay together too. `None` if its keys must come in another order.
    pub fn with_siblings(&self) -> Option<Groups> {
        let siblings = self.siblings.clone().filter(|_| self.ordered_sql.is_none())?;
        let groups = self.groups.clone().into_iter().fold(siblings, Groups::merge);
        let keeps_order = !self.tied.iter().any(|one| one.needs_group_order);
        (keeps_order && !groups.terms.is_empty()).then_some(groups)
    }
}

impl Purge<'_> {
    /// Has siblings share their batches where they fit into one. In a file that `repeats`, that must also be all rows of
    /// their parent: the rows of one night are neighbours, and another order would write their pages many times.
    pub fn keep_siblings_together(&mut self, conn: &Connection, repeats: bool) {
        for at in 0..self.sweeps.len() {
            let sweep = &self.sweeps[at];
            let groups = sweep.with_siblings().filter(|groups| {
                (!repeats || self.reads_only(sweep, groups))
                    && !self.has_many_siblings(conn, sweep, repeats)
            });
            if groups.is_some() {
                (self.sweeps[at].groups, self.sweeps[at].ranks_groups) = (groups, false);
            }
        }
    }

    /// Whether the condition of `sweep` reads only the terms of `groups` in its own row, besides the key.
    fn reads_only(&self, sweep: &Sweep, groups: &Groups) -> bool {
        self.statements[sweep.selecting].own_reads.iter().all(|name| {
            groups.terms.contains(&ident(name))
                || sweep.selection.table.column(name).is_none_or(|column| column.key_position > 0)
        })
    }

    pub fn has_many_siblings(&self, conn: &Connection, sweep: &Sweep, repeats: bool) -> bool {
        let most = if repeats { REPEATED_SIBLINGS_MAX } else { SIBLINGS_MAX };
        sweep.with_siblings().is_some_and(|groups| self.exceeds(conn, sweep, &groups.terms, most))
    }
}

/// The positions of the statements that delete group by group, in a table whose neighbouring rows are in different
/// groups. Their batches write its pages again and again.
pub(crate) fn find_alternating(conn: &Connection, steps: &[Step], repeats: bool) -> Vec<usize> {
    let alternates = |sweep: &&Sweep| {
        let Some(groups) = sweep.groups.as_ref().filter(|_| !sweep.ranks_groups) else {
            return false;
        };
        let sql = format!(
            "SELECT count(*) FROM (SELECT name, name IS NOT lag(name) OVER () AS differs \
               FROM (SELECT {} AS name FROM {} NOT INDEXED ORDER BY {} LIMIT {PROBED_ROWS})) \
             HAVING 2 * total(differs) > count(*) AND count(DISTINCT name) >= {ALTERNATING_GROUPS_MIN}",
            groups.name_sql(),
            sweep.selection.source(),
            sweep.selection.table.scan.order()
        );
        conn.has("look at the first rows", &sql, []).unwrap_or(false)
    };
    let (mut positions, mut at) = (Vec::new(), 0);
    while at < steps.len() {
        let Some(mut purge) = Purge::find(conn, &steps[at..]) else {
            at += 1;
            continue;
        };
        purge.keep_siblings_together(conn, repeats);
        let alternating = purge.sweeps.iter().filter(alternates);
        positions.extend(alternating.map(|sweep| purge.steps[sweep.deleting].position));
        at += purge.steps.len();
    }
    positions
}
