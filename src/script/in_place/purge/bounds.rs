//! Finds the purges that short batches cannot hold, by the rows that would have to share a transaction.
//!
//! Such a file cuts over, unless it has `--in-place`. With that flag, `run` warns that a row may stay without its
//! children if it has too many, or if an earlier statement selects the same rows without belonging to the purge.

use std::collections::BTreeSet;
use std::time::Duration;

use rusqlite::Connection;

use super::catalog::DEPTH_MAX;
use super::groups::Groups;
use super::plan::{Purge, Sweep};
use super::selection::Selection;
use super::ties::Link;
use crate::analyse::rehearse::{Step, place};
use crate::analyse::{Batched, Reads, Verb};
use crate::db::Sql;
use crate::db::explain::query_plan;
use crate::db::quote::{ident, list};
use crate::in_place::unindexed::ChildScan;
use crate::job::journal::is_small_and_idle;
use crate::job::options::RunOptions;
use crate::runner::Runner;
use crate::warning::OF_RESULT;

/// The most rows of a group that cannot be divided, and the most children of one row in one table.
const GROUP_ROWS_MAX: u64 = 10_000;
const CHILDREN_MAX: u64 = 5000;
/// The most time for the scans that the children of one row cause, by an estimate that errs on the slow side.
const SCANS_TIME_MAX: Duration = Duration::from_millis(200);
/// The most of either where a long lock is better than the other ways: with `--in-place`, and in a file that repeats.
const CHILDREN_IN_PLACE_MAX: u64 = 50_000;

impl<'p> Purge<'p> {
    /// As [`Self::find`]. If a row has too many children for one transaction, the first statement runs by itself.
    pub fn find_bounded(runner: &Runner<'_, '_>, steps: &'p [Step]) -> Option<Self> {
        let conn = runner.job.conn();
        let purge = Self::find(conn, steps)?;
        if runner.ledger.is_exact_purge {
            return Some(purge);
        }
        // Without a subquery, no write can save a parent whose children are gone.
        let can_be_saved = !purge.statements[0].other_reads.is_empty();
        let allows_long_lock = can_be_saved && runner.job.options.sql.max_lock.is_none();
        let most = if allows_long_lock { CHILDREN_IN_PLACE_MAX } else { CHILDREN_MAX };
        if !purge.sweeps.iter().any(|sweep| purge.has_large_family(conn, sweep, most)) {
            return Some(purge);
        }
        if can_be_saved {
            runner.job.monitor.warn_about(OF_RESULT, &format!(
                "{}: a row has over {most} children, too many for one transaction, so this statement runs by itself: \
                 a row that the application saves meanwhile may have lost its children; a run without --in-place avoids that",
                place(runner.job.migration, &steps[0].statement)
            ));
        }
        Self::find(conn, &steps[..1])
    }

    pub fn has_many_children(
        &self,
        conn: &Connection,
        (sweep, file): (&Sweep, &[Step]),
        allows_long_lock: bool,
    ) -> bool {
        if allows_long_lock {
            return self.has_large_family(conn, sweep, CHILDREN_IN_PLACE_MAX);
        }
        self.has_large_family(conn, sweep, self.count_affordable_children(conn, file))
    }

    /// The most children of one row that fit a short transaction. Deleting one may scan another table, for a foreign key
    /// that neither has an index nor gets one in `file`.
    fn count_affordable_children(&self, conn: &Connection, file: &[Step]) -> u64 {
        let is_child = |scan: &&ChildScan| {
            let position = file[scan.at].position;
            self.steps[..self.last()].iter().any(|step| step.position == position)
        };
        // The run reports a schema that cannot be read.
        let scans = ChildScan::all(conn, file).unwrap_or_default();
        let times =
            scans.iter().filter(is_child).map(|scan| scan.estimate(conn).unwrap_or_default());
        let affordable = SCANS_TIME_MAX.as_nanos() / times.sum::<Duration>().as_nanos().max(1);
        u64::try_from(affordable).unwrap_or(u64::MAX).clamp(1, CHILDREN_MAX)
    }

    /// Whether all earlier statements delete children by their reference alone. No write can then save their parents.
    pub fn may_delete_children_first(&self) -> bool {
        let Some((main, children)) = self.sweeps.split_last() else { return false };
        !main.tied.is_empty()
            && children.len() == main.tied.len()
            && main.tied.iter().all(|one| one.orphans.is_some())
            && self.statements.iter().all(|one| one.other_reads.is_empty())
    }

    /// Has the sweeps of orphans take all such children, if those of one parent may take long. A parent's own batch then
    /// finds only the children that have come since.
    pub fn delete_costly_children_first(&mut self, conn: &Connection) {
        let (last, main) = (self.last(), self.sweeps.len() - 1);
        let fires = || self.statements[..last].iter().any(|one| !one.effects.triggers.is_empty());
        let most = || self.count_affordable_children(conn, self.steps);
        if !self.may_delete_children_first()
            || !fires() && !self.has_large_family(conn, &self.sweeps[main], most())
        {
            return;
        }
        for sweep in &mut self.sweeps[..main] {
            // The last condition says that a child has no parent.
            sweep.selection.conditions.pop();
            sweep.reads.clear();
            sweep.siblings = None;
        }
    }

    fn has_large_family(&self, conn: &Connection, sweep: &Sweep, most: u64) -> bool {
        let (root, with) =
            (&self.without_calls(sweep), &self.statements[sweep.selecting].clauses.with);
        let is_large = |links: &[Link], last: &Link| {
            let (mut table, mut depth) = (&last.child[0], 0);
            let mut from = vec![format!("main.{} AS t0", ident(table))];
            let has_many = format!("SELECT 1 FROM {} LIMIT 1 OFFSET {most}", from[0]);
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
            let scan = root.table.scan.qualified(&format!("t{depth}"));
            let search_sql = |join: &str, sign: &str| {
                let key = list(scan.terms.iter().map(|term| format!("{sign}{}", term.sql)));
                format!(
                    "{with} SELECT 1 FROM {} WHERE ({key}) IN ({}) GROUP BY {key} HAVING count(*) > {most}",
                    from.join(join),
                    root.keys_sql()
                )
            };
            let mut sql = search_sql(" JOIN ", "");
            if scans_children(conn, &sql, depth) {
                // One scan of the children, each of which looks up its parent.
                sql = search_sql(" CROSS JOIN ", "+");
            }
            [has_many, sql].iter().all(|sql| conn.has("count children", sql, []).unwrap_or(false))
        };
        sweep.tied.iter().any(|tied| tied.links.iter().any(|link| is_large(&tied.links, link)))
    }

    /// The rows of `sweep`, and possibly more: counting them must not call the user's functions.
    fn without_calls(&self, sweep: &Sweep) -> Selection {
        let (mut selection, calls) =
            (sweep.selection.clone(), &self.statements[sweep.selecting].query.calls);
        if calls.occur_in(&selection.keys_sql()) {
            selection.conditions.retain(|term| !calls.occur_in(term));
            selection.limit.clear();
        }
        selection
    }

    /// Whether too many rows of `sweep` must share a transaction.
    pub fn has_large_group(
        &self,
        conn: &Connection,
        sweep: &Sweep,
        allows_long_lock: bool,
    ) -> bool {
        let Some(Groups { terms, divisible_at: None }) = &sweep.groups else { return false };
        let most = if allows_long_lock { CHILDREN_IN_PLACE_MAX } else { GROUP_ROWS_MAX };
        self.exceeds(conn, sweep, terms, most)
    }

    /// Whether `sweep` has more than `most` rows with the same `terms`.
    pub fn exceeds(&self, conn: &Connection, sweep: &Sweep, terms: &[String], most: u64) -> bool {
        let selection = self.without_calls(sweep);
        let sql = format!(
            "{} SELECT 1 FROM {} WHERE ({}) IN ({}) GROUP BY {} HAVING count(*) > {most}",
            self.statements[sweep.selecting].clauses.with,
            selection.source(),
            selection.key(),
            selection.keys_sql(),
            terms.join(", ")
        );
        // The run reports a condition that fails.
        conn.has("count rows", &sql, []).unwrap_or(false)
    }
}

/// Whether `query` scans one of the first `levels` of its tables `t0`, `t1`, and so on. `SQLite`
/// expects few parents, and may repeat that scan for each.
fn scans_children(conn: &Connection, query: &str, levels: usize) -> bool {
    let plan = query_plan(conn, query, []).unwrap_or_default();
    let mut scanned =
        plan.iter().filter(|line| line.is_scan()).filter_map(|line| line.text.split(' ').nth(1));
    scanned.any(|alias| (0..levels).any(|level| alias == format!("t{level}")))
}

/// Whether `earlier` deletes or updates rows of another table by what the condition of `delete` reads, as for children
/// or totals. A `DELETE` that only reads that other table, such as one of orphans, looks at the result instead.
pub(super) fn selects_same_rows(earlier: &Batched, delete: &Batched) -> bool {
    let (Some(own), mut reads) = (delete.driver(), delete.other_reads.clone()) else {
        return false;
    };
    let mut of_own = delete.reads();
    of_own.retain(|table, _| *table == own.name);
    if earlier.verb == Verb::Insert || earlier.reached(&of_own).is_some() {
        return false;
    }
    // Every DELETE reads the keys of its rows.
    let is_cell = |name: &&String| own.column(name).is_some_and(|one| one.key_position == 0);
    let cells = delete.own_reads.iter().filter(is_cell).cloned();
    reads.entry(own.name.to_string()).or_default().extend(cells);
    let is_read = |(table, columns): (&String, &BTreeSet<String>)| {
        earlier.other_reads.get(table).is_some_and(|read| read.is_superset(columns))
    };
    let mut changed = Reads::new();
    while let Some(table) = earlier.reached(&reads).cloned() {
        changed.extend(reads.remove_entry(&table));
    }
    // One column only links the rows, as in a test for orphans.
    let repeats_lookup = changed.iter().any(|lookup @ (_, columns)| {
        is_read(lookup)
            && (columns.len() > 1 || earlier.other_reads.contains_key(own.name.as_str()))
    });
    if repeats_lookup {
        reads.iter().all(|read @ (_, columns)| columns.is_empty() || is_read(read))
    } else {
        reads.values().any(|columns| !columns.is_empty()) && reads.iter().all(is_read)
    }
}

/// The first `DELETE` whose rows an earlier statement selects without belonging to its purge.
fn first_untied<'s>(conn: &Connection, steps: &'s [Step]) -> Option<&'s Step> {
    let is_untied = |earlier: &[Step], step: &Step| {
        let delete = step.batched().filter(|one| one.verb == Verb::Delete);
        let mut earlier = earlier.iter().filter_map(Step::batched);
        delete.is_some_and(|delete| earlier.any(|one| selects_same_rows(one, delete)))
    };
    // Most files have no candidate, and so need no plan.
    (0..steps.len()).find(|at| is_untied(&steps[..*at], &steps[*at]))?;
    let mut at = 0;
    while at < steps.len() {
        let end = at + Purge::find(conn, &steps[at..]).map_or(1, |purge| purge.steps.len());
        if let Some(step) = steps[at..end].iter().find(|step| is_untied(&steps[..at], step)) {
            return Some(step);
        }
        at = end;
    }
    None
}

/// Whether a purge is unlikely to meet a write: no application is connected, and it takes only a moment.
fn ends_before_a_write(conn: &Connection, options: &RunOptions) -> bool {
    let tuning = &options.tuning;
    tuning.rows_per_second.is_none() && tuning.bytes_per_second.is_none() && is_small_and_idle(conn)
}

/// Warns of an [untied](first_untied) `DELETE` in a file that runs in place beside an application.
pub(crate) fn warn_of_untied(runner: &Runner<'_, '_>, steps: &[Step]) {
    let conn = runner.job.conn();
    if runner.ledger.is_exact_purge || ends_before_a_write(conn, runner.job.options) {
        return;
    }
    if let Some(step) = first_untied(conn, steps) {
        runner.job.monitor.warn_about(OF_RESULT, &format!(
            "{}: an earlier statement selects these rows, and cannot share their batches, so a row that the application \
             saves meanwhile may have lost its children, or be counted already; put a DELETE of children directly before \
             this one, as `WHERE parent IN (SELECT id FROM .. WHERE the same condition)`, or leave out --in-place",
            place(runner.job.migration, &step.statement)
        ));
    }
}
