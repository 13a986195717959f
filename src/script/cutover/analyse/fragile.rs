//! Finds the writes with which the copies cannot catch up. `plan` warns of them, and a run looks for them before it copies.
//!
//! The answer comes from the flows by which catching up finds its rows, and not from the form of a statement.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use rusqlite::Connection;

use super::flow::Flow;
use super::matching::{Direction, KeySearch, filter};
use super::plan::{CopyPlan, Plan};
use crate::db::quote::{ident, list};
use crate::db::{DbError, Sql};
use crate::lineage::index_types::{SourceId, StepId};
use crate::lineage::{Anchor, Node, Reach};
use crate::locked::deadline;
use crate::warning::Concern;

/// The last round cannot compute so many rows again within its time.
const GROUP_ROWS_MAX: u64 = 10_000;
/// The first rows of a table, among which the most frequent key is looked for.
const SAMPLED_ROWS: u64 = 10_000;
/// How long one question about the rows may take.
const QUESTION_TIME: Duration = Duration::from_millis(500);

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

    /// Returns false for a question without an answer.
    fn ask(&self, question: impl FnOnce(&Connection) -> Result<bool, DbError>) -> bool {
        let (conn, cancel) = (self.conn, AtomicBool::new(false));
        let (answer, _) = deadline::within(conn, Some(QUESTION_TIME), &cancel, || question(conn));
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
        let is_whole = flow.is_whole() || inquiry.ask(|conn| flow.is_vetoed(conn, &self.sources));
        let reaches_all = |node: &&Node| {
            !matches!(node.reach, Reach::Any | Reach::Veto) && hangs_from_all_rows(flow, node)
        };
        let nodes = flow.nodes.iter().filter(|node| is_whole || reaches_all(node));
        nodes.map(|node| node.source).collect()
    }

    /// What `plan` says about catching up: at most one fragility for each copy, and one for each check.
    pub(crate) fn list_fragilities(&self, conn: &Connection) -> Vec<Fragility> {
        let of_copies = self.copies.iter().filter_map(|copy| self.find_fragility(conn, copy));
        let is_whole = |flow: &Flow| flow.is_whole() && self.reads_large_source(flow);
        let checks = self.checks().filter(|check| check.flows.iter().any(is_whole));
        let mut all: Vec<Fragility> = of_copies.collect();
        for step in checks.map(|check| self.operations[check.operation].step) {
            if all.iter().all(|known| known.step != step) {
                let message = "only all rows together show whether this fails, so its check cannot catch up, and \
                               runs in the switch if the application keeps writing them";
                let (concern, message) = (Concern::CostlyWrite, message.to_owned());
                all.push(Fragility { step, concern, message });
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
        let rows = if sources.is_empty() {
            sources = self.list_sources_of_large_groups(&inquiry, copy);
            format!("over {GROUP_ROWS_MAX}")
        } else {
            "all".to_owned()
        };
        let names = sources.iter().map(|source| ident(&self.sources[*source].table.name));
        let message = if !sources.is_empty() {
            format!(
                "this cannot catch up with steady writes to table {}, because one write can have {rows} rows computed again",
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

    /// The sources of `copy` of which one write can affect a group that is too large for the last round.
    fn list_sources_of_large_groups(
        &self,
        inquiry: &Inquiry<'_>,
        copy: &CopyPlan,
    ) -> BTreeSet<SourceId> {
        let (flow, mut sources) = (&copy.flow, BTreeSet::new());
        if copy.kept.is_some() {
            return sources;
        }
        for (at, search) in flow.forward_searches() {
            let node = &flow.nodes[at];
            if node.reach == Reach::Rows && self.finds_large_group(inquiry, node, search) {
                sources.insert(node.source);
            }
        }
        // Only the insert or the delete of a parent concerns the rows that merely refer to it.
        for (at, node) in flow.nodes.iter().enumerate() {
            let is_large = |(anchor, search): (usize, KeySearch<'_>)| {
                self.finds_large_group(inquiry, &flow.nodes[anchor], search)
            };
            if node.reach == Reach::Rows && flow.backward_searches(at).any(is_large) {
                sources.insert(node.source);
            }
        }
        sources
    }

    /// Whether `search` finds too many rows of `node` for the key that is most frequent in its first rows.
    fn finds_large_group(&self, inquiry: &Inquiry<'_>, node: &Node, search: KeySearch<'_>) -> bool {
        let source = &self.sources[search.source];
        if source.rows <= GROUP_ROWS_MAX || search.keys.is_empty() {
            return false;
        }
        let terms = search.keys.iter().map(|key| {
            let side = match search.direction {
                Direction::Forward => &key.to,
                Direction::Backward => &key.from,
            };
            format!("({side}) COLLATE {}", key.collation)
        });
        let terms = list(terms);
        let rows = format!("main.{} WHERE {}", source.table.sql(), filter(node, ""));
        let numbers = list((1..=search.keys.len()).map(|number| number.to_string()));
        let equals = if search.keys.iter().all(|key| key.is_null_equal) { "IS" } else { "=" };
        let sql = format!(
            "SELECT 1 FROM {rows} AND ({terms}) {equals} (SELECT * FROM (SELECT {terms} FROM {rows} LIMIT {SAMPLED_ROWS}) \
             GROUP BY {numbers} HAVING count(*) > 1 ORDER BY count(*) DESC LIMIT 1) LIMIT 1 OFFSET {GROUP_ROWS_MAX}"
        );
        // A table or a column that earlier files have yet to create has no rows to judge.
        inquiry.conn.prepare(&sql).is_ok()
            && inquiry.ask(|conn| conn.has("count the rows of a group", &sql, []))
    }

    fn reads_large_source(&self, flow: &Flow) -> bool {
        flow.nodes.iter().any(|node| self.sources[node.source].is_large())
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
