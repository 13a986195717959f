//! Lets another table than the largest drive a join, if the file then catches up better.
//!
//! A copy is partitioned by columns of the driving table. If the result has none of them, it is computed whole; and if
//! they have few values, each write affects many rows.

use std::collections::BTreeSet;

use rusqlite::Connection;

use super::flow::Flow;
use super::plan::{Plan, PlanInput};
use crate::db::Sql;
use crate::db::quote::list;
use crate::job::error::Result;
use crate::lineage::{DriverChoice, Facts, Node, Reach};

/// The most other plans that are made for one file.
const TRIES_MAX: usize = 16;
/// The average number of root rows in a partition above which it counts as coarse.
const PARTITION_ROWS_MAX: u64 = 10;
/// The rows of a root from which that average is taken.
const SAMPLE_ROWS: u64 = 2000;

/// How many results of a plan catch up badly. The worse kind decides first.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Cost {
    whole: usize,
    coarse: usize,
}

/// A plan that is yet to be made.
#[derive(Clone)]
struct Candidate {
    choices: BTreeSet<DriverChoice>,
    /// The cost of the plan that it extends. The least is tried first.
    cost_before: Cost,
}

impl Plan {
    /// The best of this plan and those with other drivers. `facts` then records the choice.
    pub(super) fn or_with_other_drivers(
        mut self,
        input: &PlanInput<'_>,
        is_begun: bool,
        facts: &mut Facts,
    ) -> Result<Self> {
        // If it follows any choices, an earlier run has made them, and they stand.
        if self.other_drivers.is_empty() || !self.drivers.is_empty() || self.obstacle.is_some() {
            return Ok(self);
        }
        // A sample may differ by now, and copies that have begun must not begin again for that.
        let sampled = (!is_begun).then_some(input.live);
        let (first_facts, mut least) = (facts.clone(), self.cost(sampled));
        let mut waiting: Vec<Candidate> = self.candidates(least).collect();
        let mut tried = BTreeSet::new();
        for _ in 0..TRIES_MAX {
            let next = waiting.iter().min_by_key(|one| one.cost_before).cloned();
            let Some(Candidate { choices, .. }) = next.filter(|_| least != Cost::default()) else {
                break;
            };
            let mut own_facts = first_facts.clone();
            own_facts.drivers.extend(choices.iter().cloned());
            tried.insert(choices);
            let plan = Self::best_variant(input, self.small, &mut own_facts)?;
            if plan.obstacle.is_none() {
                let cost = plan.cost(sampled);
                // Also after no gain: joins that fill one table, or read each other's rows, may only gain together.
                waiting.extend(plan.candidates(cost));
                if cost < least {
                    (self, *facts, least) = (plan, own_facts, cost);
                }
            }
            waiting.retain(|one| !tried.contains(&one.choices));
        }
        Ok(self)
    }

    /// The plans with one choice more than this one, which has that cost.
    fn candidates(&self, cost_before: Cost) -> impl Iterator<Item = Candidate> {
        self.other_drivers.iter().map(move |other| Candidate {
            choices: self.drivers.iter().chain([other]).cloned().collect(),
            cost_before,
        })
    }

    /// Without a database to sample, no partitions count as coarse.
    fn cost(&self, sampled: Option<&Connection>) -> Cost {
        let reads_large =
            |flow: &&Flow| flow.nodes.iter().any(|node| self.sources[node.source].is_large());
        let copies = self.copies.iter().map(|copy| &copy.flow).filter(reads_large);
        let checks = self.checks().flat_map(|check| &check.flows).filter(reads_large);
        let is_coarse = |flow: &&Flow| {
            let mut roots = flow.roots().map(|root| &flow.nodes[root]);
            !flow.is_whole()
                && sampled.is_some_and(|live| roots.any(|root| self.has_few_values(live, root)))
        };
        Cost {
            whole: copies.clone().chain(checks).filter(|flow| flow.is_whole()).count(),
            coarse: copies.filter(is_coarse).count(),
        }
    }

    /// Whether the first rows of a root have few values of the partition key. A tiny table always has: each of its rows may
    /// join many. A sample that fails, as for a column that an earlier file would add, gives no reason to try another plan.
    fn has_few_values(&self, live: &Connection, root: &Node) -> bool {
        let table = self.sources[root.source].table.sql();
        let values = list(root.keys.iter().map(|key| key.to.clone()));
        let sql = format!(
            "SELECT count(*) FROM (SELECT DISTINCT * FROM (SELECT {values} FROM main.{table} NOT INDEXED LIMIT {SAMPLE_ROWS}))"
        );
        root.reach == Reach::Rows
            && root.keys.iter().all(|key| key.is_safe)
            && live
                .value("sample a table", &sql, [])
                .is_ok_and(|values: u64| values * PARTITION_ROWS_MAX < SAMPLE_ROWS)
    }
}
