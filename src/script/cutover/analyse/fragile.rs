//! Finds the writes with which the copies and the checks cannot catch up. `plan` warns of them, and a run looks for them
//! before it copies.
//!
//! The answer comes from the flows by which catching up finds its rows, and not from the form of a statement.

use std::cell::Cell;
use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use rusqlite::{Connection, params_from_iter};

use super::checks::Check;
use super::flow::Flow;
use super::matching::{KeySearch, filter};
use super::plan::{CopyPlan, Plan};
use crate::db::quote::{all, ident, list};
use crate::db::{self, DbError, Range, Splitter, Sql, Table};
use crate::job::deadline;
use crate::lineage::index_types::{SourceId, StepId};
use crate::lineage::{Anchor, Node, Reach};
use crate::warning::Concern;

/// The last round cannot compute so many rows again within its time.
pub(crate) const GROUP_ROWS_MAX: u64 = 10_000;
/// The groups of a larger table are counted in a sample: one in so many of its rows, within these bounds.
const SAMPLED_EVERY: u64 = 16;
const SAMPLE_ROWS: (u64, u64) = (48_000, 192_000);
/// The sample consists of so many runs of neighbouring rows.
const RUNS: u64 = 64;
/// The most frequent keys that are kept of each run.
const KEYS_OF_RUN: u64 = 16;
/// So many sampled rows of one group may be chance.
const CHANCE_ROWS: u64 = 8;
/// How long one question about the rows may take.
const SEARCH_TIME: Duration = Duration::from_millis(500);
/// The same for counting groups, which reads a bounded number of rows.
const COUNT_TIME: Duration = Duration::from_secs(5);

/// Why steady writes keep a file from switching.
pub(crate) struct Fragility {
    pub step: StepId,
    pub concern: Concern,
    /// A sentence about the statement.
    pub message: String,
}

/// Asks questions about the rows, and remembers whether one has failed or has taken too long.
struct Inquiry<'c> {
    conn: &'c Connection,
    is_undecided: Cell<bool>,
}

impl<'c> Inquiry<'c> {
    fn new(conn: &'c Connection) -> Self {
        Self { conn, is_undecided: Cell::new(false) }
    }

    /// Returns false for a question that has no answer within its `time`.
    fn ask(&self, time: Duration, question: impl FnOnce() -> Result<bool, DbError>) -> bool {
        let (answer, _) =
            deadline::within(self.conn, Some(time), &AtomicBool::new(false), question);
        self.is_undecided.update(|is_undecided| is_undecided || answer.is_err());
        answer.unwrap_or_default()
    }
}

impl Plan {
    /// The sources of `copy` of which one write is known to be able to have all of its rows computed again.
    pub(crate) fn list_invalidating_sources(
        &self,
        conn: &Connection,
        copy: &CopyPlan,
    ) -> BTreeSet<SourceId> {
        self.find_invalidating_sources(&Inquiry::new(conn), copy)
    }

    fn find_invalidating_sources(
        &self,
        inquiry: &Inquiry<'_>,
        copy: &CopyPlan,
    ) -> BTreeSet<SourceId> {
        let flow = &copy.flow;
        if copy.kept.is_some() || !self.reads_large_source(flow) {
            return BTreeSet::new();
        }
        // The plan has a veto on pairs of rows only if it has found no such pair, so a search that ends early leaves no doubt.
        let is_on_pairs = |node: &Node| node.reach == Reach::Veto && !node.keys.is_empty();
        let apart = Inquiry::new(inquiry.conn);
        let inquiry = if flow.nodes.iter().any(is_on_pairs) { &apart } else { inquiry };
        let is_whole = flow.is_whole()
            || inquiry.ask(SEARCH_TIME, || flow.is_vetoed(inquiry.conn, &self.sources));
        let reaches_all = |node: &&Node| {
            !matches!(node.reach, Reach::Any | Reach::Veto) && hangs_from_all_rows(flow, node)
        };
        let nodes = flow.nodes.iter().filter(|node| is_whole || reaches_all(node));
        nodes.map(|node| node.source).collect()
    }

    /// The sources of `check` of which one write can have it run with all rows, or with a large group.
    pub(crate) fn list_costly_sources(
        &self,
        conn: &Connection,
        check: &Check,
    ) -> BTreeSet<SourceId> {
        let mut sources = BTreeSet::new();
        for flow in check.flows.iter().filter(|flow| self.reads_large_source(flow)) {
            // The usual guard looks for rows that do not exist, and that the application does not write.
            let has_rows = |node: &&Node| {
                let (source, filter) = (&self.sources[node.source], filter(node, ""));
                let sql = format!("SELECT 1 FROM main.{} WHERE {filter}", source.table.sql());
                (node.anchor, node.reach) == (Anchor::Everywhere, Reach::Rows)
                    && source.is_large()
                    && Inquiry::new(conn).ask(SEARCH_TIME, || conn.has("look for rows", &sql, []))
            };
            let nodes = flow.nodes.iter().filter(|node| flow.is_whole() || has_rows(node));
            sources.extend(nodes.map(|node| node.source));
            if !flow.is_whole() {
                sources.extend(self.list_sources_of_large_groups(conn, flow));
            }
        }
        sources
    }

    /// What `plan` says about catching up: at most one fragility for each copy, and one for each check.
    pub(crate) fn list_fragilities(&self, conn: &Connection) -> Vec<Fragility> {
        let of_copies = self.copies.iter().filter_map(|copy| self.find_fragility(conn, copy));
        let mut all: Vec<Fragility> = of_copies.collect();
        for check in self.checks() {
            let step = self.operations[check.operation].step;
            if all.iter().all(|known| known.step != step)
                && !self.list_costly_sources(conn, check).is_empty()
            {
                let message = format!(
                    "only many rows together show whether this fails, so its check {} catch up, and runs in the switch \
                     if the application keeps writing them",
                    self.choose_verb(&check.flows)
                );
                all.push(Fragility { step, concern: Concern::CostlyWrite, message });
            }
        }
        all
    }

    fn find_fragility(&self, conn: &Connection, copy: &CopyPlan) -> Option<Fragility> {
        if let Some((step, why)) = copy.why_whole {
            let message = format!(
                "this cannot catch up row by row ({why}), so the file switches only if the application has not written what it reads"
            );
            return Some(Fragility { step, concern: Concern::ConcurrentWrite, message });
        }
        let inquiry = Inquiry::new(conn);
        let mut sources = self.find_invalidating_sources(&inquiry, copy);
        let rows = if sources.is_empty() && copy.kept.is_none() {
            sources = self.find_sources_of_large_groups(&inquiry, &copy.flow);
            format!("over {GROUP_ROWS_MAX}")
        } else {
            "all".to_owned()
        };
        let names = sources.iter().map(|source| ident(&self.sources[*source].table.name));
        let message = if !sources.is_empty() {
            format!(
                "this {} catch up with steady writes to table {}, because one write can have {rows} rows computed again",
                self.choose_verb(std::slice::from_ref(&copy.flow)),
                list(names)
            )
        } else if inquiry.is_undecided.get() {
            format!(
                "this may not catch up with steady writes: the query for whether one write can have {rows} rows computed \
                 again has failed, or has taken too long"
            )
        } else {
            return None;
        };
        Some(Fragility { step: self.last_step(copy), concern: Concern::CostlyWrite, message })
    }

    /// The sources of `flow` of which one write can affect a group that is too large for the last round.
    pub(crate) fn list_sources_of_large_groups(
        &self,
        conn: &Connection,
        flow: &Flow,
    ) -> BTreeSet<SourceId> {
        self.find_sources_of_large_groups(&Inquiry::new(conn), flow)
    }

    fn find_sources_of_large_groups(
        &self,
        inquiry: &Inquiry<'_>,
        flow: &Flow,
    ) -> BTreeSet<SourceId> {
        let (conn, mut sources, mut answers) = (inquiry.conn, BTreeSet::new(), HashMap::new());
        let mut is_large = |node: &Node, search: KeySearch<'_>| {
            let Some(groups) = Groups::of(self, node, search) else { return false };
            let sql = groups.sql("1");
            // A table or a column that earlier files have yet to create has no rows to judge.
            let count = || inquiry.ask(COUNT_TIME, || groups.have_large_one(conn));
            conn.prepare(&sql).is_ok() && *answers.entry((search.source, sql)).or_insert_with(count)
        };
        for (at, search) in flow.forward_searches() {
            let node = &flow.nodes[at];
            if node.reach == Reach::Rows
                && !sources.contains(&node.source)
                && is_large(node, search)
            {
                sources.insert(node.source);
            }
        }
        // Only the insert or the delete of a parent concerns the rows that merely refer to it.
        for (at, node) in flow.nodes.iter().enumerate() {
            let mut searches = flow.backward_searches(at);
            if node.reach == Reach::Rows
                && !sources.contains(&node.source)
                && searches.any(|(anchor, search)| is_large(&flow.nodes[anchor], search))
            {
                sources.insert(node.source);
            }
        }
        sources
    }

    /// How certain a warning about `flows` is. Unless the machine is busy, the last round computes a few thousand rows in time.
    fn choose_verb(&self, flows: &[Flow]) -> &'static str {
        let mut nodes = flows.iter().flat_map(|flow| &flow.nodes);
        let has_many_rows = nodes.any(|node| self.sources[node.source].rows > GROUP_ROWS_MAX);
        if has_many_rows { "cannot" } else { "may not" }
    }

    fn reads_large_source(&self, flow: &Flow) -> bool {
        flow.nodes.iter().any(|node| self.sources[node.source].is_large())
    }
}

/// The rows that one search finds for each value of its keys.
struct Groups<'p> {
    table: &'p Table,
    terms: Vec<String>,
    condition: String,
}

impl<'p> Groups<'p> {
    /// Those of `search` among the rows of `node`; `None` if none of them can be large.
    fn of(plan: &'p Plan, node: &Node, search: KeySearch<'_>) -> Option<Self> {
        let source = &plan.sources[search.source];
        let keys = || search.keys.iter().map(|key| (search.direction.sides(key).0, key));
        let known: Vec<String> =
            keys().filter(|(_, key)| !key.is_null_equal).map(|(sql, _)| sql.clone()).collect();
        if source.rows <= GROUP_ROWS_MAX || search.keys.is_empty() || source.is_named_by(&known) {
            return None;
        }
        let terms = keys().map(|(sql, key)| format!("({sql}) COLLATE {}", key.collation)).collect();
        let are_known = known.iter().map(|sql| format!("+({sql}) IS NOT NULL"));
        let condition = all(std::iter::once(filter(node, "+")).chain(are_known));
        Some(Self { table: &source.table, terms, condition })
    }

    /// The query for the largest groups among the rows `within` a range: the keys of each, and then its size.
    fn sql(&self, within: &str) -> String {
        let (terms, table, condition) = (self.terms.join(", "), self.table.sql(), &self.condition);
        let numbers = list((1..=self.terms.len()).map(|number| number.to_string()));
        format!(
            "SELECT {terms}, count(*) FROM main.{table} NOT INDEXED WHERE {within} AND {condition} \
             GROUP BY {numbers} ORDER BY count(*) DESC LIMIT {KEYS_OF_RUN}"
        )
    }

    /// Whether one has more than [`GROUP_ROWS_MAX`] rows, as far as a sample of a large table shows.
    fn have_large_one(&self, conn: &Connection) -> Result<bool, DbError> {
        let (table, width) = (self.table, self.terms.len());
        let (rows, mut runs) = (table.estimate_rows(conn)?, Vec::new());
        let sample_rows = (rows / SAMPLED_EVERY).clamp(SAMPLE_ROWS.0, SAMPLE_ROWS.1);
        if rows <= sample_rows {
            runs.push(Range { rows, ..Range::beyond(None) });
        } else {
            let run_rows = sample_rows / RUNS;
            for place in Range::dividing(conn, table, run_rows, RUNS)? {
                runs.extend(Splitter::new(table, run_rows, place.after).next_range(conn)?);
            }
        }

        // Each key has its rows in all runs, and the most in one of them.
        let mut sizes = HashMap::<Vec<u8>, (u64, u64)>::new();
        for run in &runs {
            let sql = self.sql(&table.scan.within(run));
            let bounds = params_from_iter(run.parameters());
            db::each_row(conn, ("count the rows of a group", &sql), bounds, &mut |row| {
                let (mut key, size) = (Vec::new(), row.get::<_, u64>(width)?);
                db::encode_row(row, width, &mut key)?;
                let (sum, most) = sizes.entry(key).or_default();
                (*sum, *most) = (*sum + size, size.max(*most));
                Ok(true)
            })?;
        }
        // The rows of one run may be all that a group has, so only the others count for the rest of the table.
        let sampled = runs.iter().map(|run| run.rows).sum::<u64>().max(1);
        Ok(sizes.into_values().any(|(sum, most)| {
            let spread = (sum - most).saturating_sub(CHANCE_ROWS).saturating_mul(rows) / sampled;
            sum.max(spread) > GROUP_ROWS_MAX
        }))
    }
}

/// Whether every row of the result depends on the rows of `node`.
fn hangs_from_all_rows(flow: &Flow, node: &Node) -> bool {
    match node.anchor {
        Anchor::Root => false,
        Anchor::Everywhere => true,
        Anchor::Node(anchor) => hangs_from_all_rows(flow, &flow.nodes[anchor]),
    }
}
