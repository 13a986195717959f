//! Counts, before a run, the rows that a statement writes by foreign key actions and triggers.

use std::time::Duration;

use rusqlite::Connection;

use super::unindexed::is_indexed;
use crate::analyse::rehearse::Step;
use crate::analyse::{Batched, Verb};
use crate::db::foreign_keys::{Action, ForeignKey};
use crate::db::quote::{ident, list};
use crate::db::schema::Objects;
use crate::db::{self, DbError, Sql};
use crate::job::deadline;
use crate::job::options::RunOptions;
use crate::locked::estimate;
use crate::migration::script::ParsedSql;
use crate::text::clauses::Body;
use crate::text::name::SqlName;
use crate::text::trigger::{CreateTrigger, Event};

/// A shorter lock is not worth a word.
const LOCK_MIN: Duration = Duration::from_millis(15);
/// How long dependent rows are counted, and through how many levels.
const COUNT_TIME: Duration = Duration::from_secs(1);
const DEPTH_MAX: usize = 3;

const WHAT: &str = "count children";

/// Which foreign keys are followed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Search {
    /// Those with an index, so that a run begins soon.
    Quick,
    /// The same, and one from a table to itself through any number of levels.
    Indexed,
    /// Also those without an index.
    Thorough,
}

/// What the rows of a statement write by foreign key actions and triggers.
pub(crate) struct Cascade {
    /// The number of the statement among the steps.
    pub at: usize,
    pub verb: Verb,
    /// The time of the slowest row, which is the one with the most to write.
    pub lock: Duration,
    pub branches: Vec<Branch>,
    /// How many of the statement's rows were counted, if [`COUNT_TIME`] did not suffice for all.
    pub cut_short_at: Option<u64>,
    /// The `WITH` clause, and the `FROM` clause that gives the statement's rows as `old`.
    with: String,
    parents: String,
    /// The number of the slowest row among them.
    slowest: u64,
}

/// The rows of one table that a chain of foreign keys, or a statement in a trigger, writes.
#[derive(Default)]
pub(crate) struct Branch {
    pub table: String,
    pub deletes: bool,
    /// Its rows for all counted rows of the statement, and for the slowest.
    pub rows: u64,
    pub rows_of_slowest: u64,
    /// The clauses that select them for the row `old`, and the name that `table` has there.
    from: String,
    condition: String,
    alias: String,
}

impl Branch {
    fn count(&self, what: &str) -> String {
        format!("(SELECT count({what}) FROM {} WHERE {}\n)", self.from, self.condition)
    }
}

impl Cascade {
    /// One for each of `steps` that has a row with many dependent ones.
    pub fn all(
        conn: &Connection,
        steps: &[Step],
        options: &RunOptions,
    ) -> Result<Vec<Self>, DbError> {
        let mut all = Vec::new();
        for at in 0..steps.len() {
            all.extend(
                Self::count(conn, (steps, at), Search::Quick, options)?.filter(Self::is_long),
            );
        }
        Ok(all)
    }

    pub fn is_long(&self) -> bool {
        self.lock >= LOCK_MIN
    }

    /// The rows of a `branch` for all `rows` of the statement, also if only some of these were counted.
    pub fn rows_for_all(&self, branch: &Branch, rows: u64) -> u64 {
        let counted = self.cut_short_at.unwrap_or(rows).clamp(1, rows.max(1));
        branch.rows.saturating_mul(rows.max(1)) / counted
    }

    /// The slowest row's share of all counted dependent rows.
    pub fn share_of_slowest(&self) -> f64 {
        let sum = |rows: fn(&Branch) -> u64| self.branches.iter().map(rows).sum();
        estimate::ratio(sum(|branch| branch.rows_of_slowest), sum(|branch| branch.rows))
    }

    /// That of step number `at`, unless it has no dependent rows that can be counted now.
    pub fn count(
        conn: &Connection,
        (steps, at): (&[Step], usize),
        search: Search,
        options: &RunOptions,
    ) -> Result<Option<Self>, DbError> {
        let step = &steps[at];
        let batched =
            step.batched().filter(|batched| batched.verb != Verb::Insert && !step.calls_functions);
        let Some(batched) = batched else { return Ok(None) };
        let has_actions =
            step.statement.foreign_keys && (batched.verb == Verb::Delete || batched.has_actions());
        let keys = if has_actions { ForeignKey::all(conn)? } else { Vec::new() };
        let clauses = &batched.clauses;
        let (Body::Delete(filter) | Body::Update { filter, from: None, .. }) = &clauses.body else {
            return Ok(None);
        };
        let dependents = Dependents { conn, batched, earlier: &steps[..at], keys: &keys, search };
        let mut branches = dependents.by_keys(&clauses.table, "old", 0, None);
        branches.extend(dependents.by_triggers()?);
        if branches.is_empty() {
            return Ok(None);
        }

        let parents = format!(
            "(SELECT * FROM main.{} AS {} WHERE ({}\n) {}\n) AS old",
            ident(&clauses.table),
            ident(clauses.alias.as_deref().unwrap_or(&clauses.table)),
            filter.condition.as_deref().unwrap_or("1"),
            filter.order
        );
        let (verb, with, lock) = (batched.verb, clauses.with.clone(), Duration::ZERO);
        let mut cascade =
            Self { at, verb, lock, branches, cut_short_at: None, with, parents, slowest: 0 };
        cascade.scan(conn, options);
        // The condition may need an earlier statement. `fan_out::Watch` finds the rows that this misses.
        Ok((cascade.cut_short_at != Some(0)).then_some(cascade))
    }

    fn scan(&mut self, conn: &Connection, options: &RunOptions) {
        // A table that cannot be measured counts as empty; `fan_out::Watch` still sees its rows.
        let row_time = |branch: &Branch| estimate::row(conn, &branch.table).unwrap_or_default();
        let row_times: Vec<Duration> = self.branches.iter().map(row_time).collect();
        let sql = self.select(&list(self.branches.iter().map(|branch| branch.count("*"))));

        let mut counted = 0;
        let (scanned, _) = deadline::within(conn, Some(COUNT_TIME), &options.cancel, || {
            db::each_row(conn, (WHAT, &sql), [], &mut |row| {
                let mut lock = Duration::ZERO;
                for (at, branch) in self.branches.iter_mut().enumerate() {
                    let rows: u32 = row.get(at)?;
                    branch.rows += u64::from(rows);
                    lock += row_times[at] * rows;
                }
                if lock > self.lock {
                    (self.lock, self.slowest) = (lock, counted);
                    for (at, branch) in self.branches.iter_mut().enumerate() {
                        branch.rows_of_slowest = row.get(at)?;
                    }
                }
                counted += 1;
                Ok(true)
            })
        });
        self.cut_short_at = scanned.is_err().then_some(counted);
    }

    fn select(&self, columns: &str) -> String {
        format!("{} SELECT {columns} FROM {}", self.with, self.parents)
    }

    /// Divides the rowids of a branch's table into equal `parts`, and counts those in which the slowest row writes.
    /// `None` for a table without rowids.
    pub fn parts_of_slowest(
        &self,
        conn: &Connection,
        branch: &Branch,
        parts: u64,
        options: &RunOptions,
    ) -> Option<u64> {
        let end = |which: &str| {
            format!("(SELECT {which}(own._rowid_) FROM main.{} AS own)", ident(&branch.table))
        };
        let (first, last) = (end("min"), end("max"));
        let part = format!(
            "DISTINCT CAST({}._rowid_ / (1.0 + {last} - {first}) * {parts} AS INTEGER)",
            branch.alias
        );
        let sql = format!("{} LIMIT 1 OFFSET {}", self.select(&branch.count(&part)), self.slowest);
        deadline::within(conn, Some(COUNT_TIME), &options.cancel, || conn.value(WHAT, &sql, []))
            .0
            .ok()
    }
}

impl std::fmt::Display for Cascade {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let rows: u64 = self.branches.iter().map(|branch| branch.rows_of_slowest).sum();
        write!(f, "{}s a row that cascades to {rows} others", self.verb)
    }
}

/// The condition that `row` refers to `ancestor` through any number of levels of one table.
/// `UNION` ends at a cycle.
fn is_descendant(key: &ForeignKey, ancestor: &str, row: &str) -> String {
    let referred =
        |row: &str| list(key.columns.iter().map(|(_, to)| format!("{row}.{0} AS {0}", ident(to))));
    format!(
        "({}) IN (WITH RECURSIVE _dotfill_tree AS (SELECT {} UNION \
         SELECT {} FROM _dotfill_tree, main.{} AS node WHERE {}) SELECT * FROM _dotfill_tree)",
        list(key.columns.iter().map(|(from, _)| format!("{row}.{}", ident(from)))),
        referred(ancestor),
        referred("node"),
        ident(&key.child),
        key.refers("node", "_dotfill_tree")
    )
}

/// Finds the branches of a statement.
struct Dependents<'d> {
    conn: &'d Connection,
    batched: &'d Batched,
    earlier: &'d [Step],
    keys: &'d [ForeignKey],
    search: Search,
}

impl Dependents<'_> {
    fn is_unchanged(&self, table: &str) -> bool {
        !self.earlier.iter().any(|step| step.changes(table))
    }

    /// One for each foreign key that acts on the descendants of `row`, a row of `parent`, except for the key
    /// that has been `followed` to its end.
    fn by_keys(
        &self,
        parent: &str,
        row: &str,
        depth: usize,
        followed: Option<&ForeignKey>,
    ) -> Vec<Branch> {
        let deletes = self.batched.verb == Verb::Delete;
        let is_set = |column: &SqlName| self.batched.query.sets.iter().any(|set| set == column);
        let acts = |key: &&ForeignKey| {
            let action = if deletes { key.on_delete } else { key.on_update };
            action != Action::Check
                && key.parent == parent
                && (deletes || key.columns.iter().any(|(_, to)| is_set(to)))
                && self.is_unchanged(&key.child)
                && (self.search == Search::Thorough || is_indexed(self.conn, key))
                && followed.is_none_or(|followed| !std::ptr::eq(followed, *key))
        };
        let branches = |key: &ForeignKey| {
            let (table, alias) = (key.child.clone(), format!("level{depth}"));
            let from = format!("main.{} AS {alias}", ident(&table));
            let deletes = deletes && key.on_delete == Action::Cascade;
            let is_tree = deletes && self.search != Search::Quick && table == parent;
            let condition =
                if is_tree { is_descendant(key, row, &alias) } else { key.refers(&alias, row) };
            let descends = deletes && depth + 1 < DEPTH_MAX;
            let mut branches = if descends {
                self.by_keys(&table, &alias, depth + 1, is_tree.then_some(key))
            } else {
                Vec::new()
            };
            for deeper in &mut branches {
                deeper.from = format!("{from} CROSS JOIN {}", deeper.from);
                deeper.condition = format!("{condition} AND {}", deeper.condition);
            }
            branches.push(Branch {
                table: table.into(),
                deletes,
                from,
                condition,
                alias,
                ..Branch::default()
            });
            branches
        };
        self.keys.iter().filter(acts).flat_map(branches).collect()
    }

    /// One for each `UPDATE` and `DELETE` in the triggers that every deleted row fires.
    fn by_triggers(&self) -> Result<Vec<Branch>, DbError> {
        let (Batched { verb, clauses, effects, .. }, mut branches) = (self.batched, Vec::new());
        for name in effects.triggers.keys().filter(|_| *verb == Verb::Delete) {
            let sql = db::definition(self.conn, "trigger", name)?.unwrap_or_default();
            let Some(trigger) = CreateTrigger::parse(&sql) else { continue };
            let always_fires = trigger.event == Event::Delete
                && trigger.when.is_none()
                && trigger.table == clauses.table;
            for statement in trigger.writes().filter(|_| always_fires) {
                branches.extend(self.by_statement(statement)?);
            }
        }
        Ok(branches)
    }

    fn by_statement(&self, sql: &ParsedSql) -> Result<Option<Branch>, DbError> {
        let (table, body) = (&sql.clauses().table, &sql.clauses().body);
        let (Body::Delete(filter) | Body::Update { filter, from: None, .. }) = body else {
            return Ok(None);
        };
        let branch = Branch {
            table: table.to_string(),
            deletes: matches!(body, Body::Delete(_)),
            from: format!("main.{}", ident(table)),
            condition: filter.condition.as_deref().unwrap_or("1").to_owned(),
            alias: ident(table),
            ..Branch::default()
        };
        let (count, parent) = (branch.count("*"), ident(&self.batched.clauses.table));
        let is_countable = self.is_unchanged(table)
            && !Objects::virtual_tables(self.conn).named(table).exists()?
            && self
                .conn
                .prepare(&format!("SELECT {count} FROM (SELECT * FROM main.{parent}) AS old"))
                .is_ok();
        Ok(is_countable.then_some(branch))
    }
}
