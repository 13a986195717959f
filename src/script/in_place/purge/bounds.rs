//! Finds the purges that short batches cannot hold, by the rows that would have to share a transaction.

use rusqlite::Connection;

use super::catalog::DEPTH_MAX;
use super::groups::Groups;
use super::plan::{Purge, Sweep};
use super::ties::Link;
use crate::db::Sql;
use crate::db::quote::ident;
use crate::script::statement::analyse::rehearse::Step;
use crate::script::statement::analyse::{Batched, Reads, Verb};

/// The most rows of a group that cannot be divided, and the most children of one row in one table.
const GROUP_ROWS_MAX: u64 = 10_000;
const CHILDREN_MAX: u64 = 5000;

impl<'p> Purge<'p> {
    /// As [`Self::find`]. If a row has too many children for one transaction, the first statement runs by itself.
    pub fn find_bounded(conn: &Connection, steps: &'p [Step]) -> Option<Self> {
        let purge = Self::find(conn, steps)?;
        let is_unbounded = purge.sweeps.iter().any(|sweep| purge.has_large_family(conn, sweep));
        if is_unbounded { Self::find(conn, &steps[..1]) } else { Some(purge) }
    }

    fn has_large_family(&self, conn: &Connection, sweep: &Sweep) -> bool {
        let (root, with) = (&sweep.selection, &self.statements[sweep.selecting].clauses.with);
        let is_large = |links: &[Link], last: &Link| {
            let (mut table, mut depth) = (&last.child[0], 0);
            let mut from = vec![format!("main.{} AS t0", ident(table))];
            let has_many = format!("SELECT 1 FROM {} LIMIT 1 OFFSET {CHILDREN_MAX}", from[0]);
            while depth < DEPTH_MAX
                && let Some(Link { child, parent }) =
                    links.iter().find(|link| link.child[0] == *table)
            {
                let [name, key, column] =
                    [&parent[0], &parent[1], &child[1]].map(|name| ident(name));
                from.push(format!(
                    "main.{name} AS t{0} ON t{0}.{key} = t{depth}.{column}",
                    depth + 1
                ));
                (table, depth) = (&parent[0], depth + 1);
            }
            let key = root.table.scan.qualified(&format!("t{depth}")).columns();
            let sql = format!(
                "{with} SELECT 1 FROM {} WHERE ({key}) IN ({}) GROUP BY {key} HAVING count(*) > {CHILDREN_MAX}",
                from.join(" JOIN "),
                root.keys_sql()
            );
            [has_many, sql].iter().all(|sql| conn.has("count children", sql, []).unwrap_or(false))
        };
        sweep.tied.iter().any(|tied| tied.links.iter().any(|link| is_large(&tied.links, link)))
    }

    /// Whether more than [`GROUP_ROWS_MAX`] rows of `sweep` must share a transaction.
    fn has_large_group(&self, conn: &Connection, sweep: &Sweep) -> bool {
        let Some(Groups { terms, divisible_at: None }) = &sweep.groups else { return false };
        let Sweep { selection, selecting, .. } = sweep;
        let sql = format!(
            "{} SELECT 1 FROM {} WHERE ({}) IN ({}) GROUP BY {} HAVING count(*) > {GROUP_ROWS_MAX}",
            self.statements[*selecting].clauses.with,
            selection.source(),
            selection.key(),
            selection.keys_sql(),
            terms.join(", ")
        );
        // The run reports a condition that fails.
        conn.has("count rows", &sql, []).unwrap_or(false)
    }
}

/// The first `DELETE` of a file without updates that cannot be split into short batches, and a predicate that says why.
pub(crate) fn first_unsplittable<'s>(
    conn: &Connection,
    steps: &'s [Step],
) -> Option<(&'s Step, String)> {
    if steps.iter().filter_map(Step::batched).any(|one| one.verb == Verb::Update) {
        return None;
    }
    let (mut at, mut copied) = (0, Reads::new());
    while let Some(step) = steps.get(at) {
        let Some(purge) = Purge::find(conn, &steps[at..]) else {
            // The marks of its table protect a copy that judges each row by itself.
            let copy = step.batched().filter(|one| !one.other_reads.is_empty());
            copied.extend(copy.map(Batched::reads).unwrap_or_default());
            at += 1;
            continue;
        };
        for sweep in &purge.sweeps {
            let table = &sweep.selection.table.name;
            let why = match () {
                () if copied.contains_key(table) => {
                    "that an earlier statement selects in another way"
                }
                () if sweep.is_entangled => "by a condition that its own deletes change",
                () if purge.has_large_group(conn, sweep) => "in groups too large for one batch",
                () if !purge.statements[0].other_reads.is_empty()
                    && purge.has_large_family(conn, sweep) =>
                {
                    "with too many children for one batch"
                }
                () => continue,
            };
            return Some((
                &purge.steps[sweep.deleting],
                format!("deletes rows of {} {why}", ident(table)),
            ));
        }
        at += purge.steps.len();
    }
    None
}
