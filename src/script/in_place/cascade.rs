//! Finds, before a run, the row of a statement whose dependent rows take longest to write.

use std::time::Duration;

use rusqlite::Connection;

use super::unindexed::is_indexed;
use crate::db::foreign_keys::{Action, ForeignKey};
use crate::db::quote::{all, chain, ident};
use crate::db::schema::Objects;
use crate::db::{self, DbError};
use crate::job::options::RunOptions;
use crate::migration::script::ParsedSql;
use crate::migration::script::clauses::Body;
use crate::script::analyse::rehearse::Step;
use crate::script::analyse::{Batched, Verb};
use crate::script::locked::{deadline, estimate};

/// A shorter lock is not worth a word.
const LOCK_MIN: Duration = Duration::from_millis(15);
/// How long dependent rows are counted, and through how many levels.
const COUNT_TIME: Duration = Duration::from_secs(1);
const DEPTH_MAX: usize = 3;

/// The most that one row of a statement writes by foreign key actions and triggers.
pub(crate) struct Cascade {
    /// The number of the statement among the steps.
    pub at: usize,
    pub verb: Verb,
    pub lock: Duration,
    rows: u64,
}

impl Cascade {
    /// One for each of `steps` that has a row with many dependent ones.
    pub fn all(
        conn: &Connection,
        steps: &[Step],
        options: &RunOptions,
    ) -> Result<Vec<Self>, DbError> {
        (0..steps.len()).filter_map(|at| Self::find(conn, steps, at, options).transpose()).collect()
    }

    fn find(
        conn: &Connection,
        steps: &[Step],
        at: usize,
        options: &RunOptions,
    ) -> Result<Option<Self>, DbError> {
        let step = &steps[at];
        let batched =
            step.batched().filter(|batched| batched.verb != Verb::Insert && !step.calls_functions);
        let Some(batched) = batched else { return Ok(None) };
        let has_actions =
            step.statement.foreign_keys && (batched.verb == Verb::Delete || batched.has_actions());
        let keys = if has_actions { ForeignKey::all(conn)? } else { Vec::new() };
        let most = |weight: &dyn Fn(&str) -> u128| {
            Dependents { conn, batched, earlier: &steps[..at], keys: &keys, weight }.most(options)
        };

        // A table that cannot be measured counts as empty; `fan_out::Watch` still sees its rows.
        let nanoseconds = |table: &str| estimate::row(conn, table).unwrap_or_default().as_nanos();
        let lock = Duration::from_nanos(most(&nanoseconds)?);
        if lock < LOCK_MIN {
            return Ok(None);
        }
        Ok(Some(Self { at, verb: batched.verb, lock, rows: most(&|_| 1)? }))
    }
}

impl std::fmt::Display for Cascade {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}s a row that cascades to {} others", self.verb, self.rows)
    }
}

/// Sums a `weight` for each table over the rows that depend on one row of a statement.
struct Dependents<'d> {
    conn: &'d Connection,
    batched: &'d Batched,
    earlier: &'d [Step],
    keys: &'d [ForeignKey],
    weight: &'d dyn Fn(&str) -> u128,
}

impl Dependents<'_> {
    /// The largest sum among the rows that it reaches in [`COUNT_TIME`].
    fn most(&self, options: &RunOptions) -> Result<u64, DbError> {
        let clauses = &self.batched.clauses;
        let (Body::Delete(filter) | Body::Update { filter, from: None, .. }) = &clauses.body else {
            return Ok(0);
        };
        let mut sums = self.by_keys(&clauses.table, "old", 0);
        sums.extend(self.by_triggers()?);
        if sums.is_empty() {
            return Ok(0);
        }

        let sql = format!(
            "{} SELECT {} FROM (SELECT * FROM main.{} AS {} WHERE ({}\n) {}\n) AS old",
            clauses.with,
            chain(sums, " + "),
            ident(&clauses.table),
            ident(clauses.alias.as_ref().unwrap_or(&clauses.table)),
            filter.condition.as_deref().unwrap_or("1"),
            filter.order
        );
        let mut most = 0;
        // The condition may need an earlier statement. `fan_out::Watch` finds the rows that this misses.
        let _ = deadline::within(self.conn, Some(COUNT_TIME), &options.cancel, || {
            db::each_row(self.conn, ("count children", &sql), [], &mut |row| {
                most = row.get::<_, u64>(0)?.max(most);
                Ok(true)
            })
        });
        Ok(most)
    }

    fn is_unchanged(&self, table: &str) -> bool {
        !self.earlier.iter().any(|step| step.changes(table))
    }

    /// An expression for each foreign key that acts on the children of `row`, a row of `parent`.
    fn by_keys(&self, parent: &str, row: &str, depth: usize) -> Vec<String> {
        let deletes = self.batched.verb == Verb::Delete;
        let is_set = |column: &str| {
            self.batched.query.sets.iter().any(|set| set.eq_ignore_ascii_case(column))
        };
        let acts = |key: &&ForeignKey| {
            let action = if deletes { key.on_delete } else { key.on_update };
            action != Action::Check
                && key.parent.eq_ignore_ascii_case(parent)
                && (deletes || key.columns.iter().any(|(_, to)| is_set(to)))
                && self.is_unchanged(&key.child)
                && is_indexed(self.conn, key)
        };
        let sum = |key: &ForeignKey| {
            let (table, child) = (ident(&key.child), format!("level{depth}"));
            let is_child = all(key
                .columns
                .iter()
                .map(|(from, to)| format!("{row}.{} = {child}.{}", ident(to), ident(from))));
            let mut terms = vec![(self.weight)(&key.child).to_string()];
            if deletes && key.on_delete == Action::Cascade && depth + 1 < DEPTH_MAX {
                terms.extend(self.by_keys(&key.child, &child, depth + 1));
            }
            let terms = chain(terms, " + ");
            format!(
                "(SELECT coalesce(sum({terms}), 0) FROM main.{table} AS {child} WHERE {is_child})"
            )
        };
        self.keys.iter().filter(acts).map(sum).collect()
    }

    /// An expression for each `UPDATE` and `DELETE` in the triggers that every deleted row fires.
    fn by_triggers(&self) -> Result<Vec<String>, DbError> {
        let (Batched { verb, clauses, effects, .. }, mut sums) = (self.batched, Vec::new());
        for name in effects.triggers.keys().filter(|_| *verb == Verb::Delete) {
            let sql =
                ParsedSql::new(db::definition(self.conn, "trigger", name)?.unwrap_or_default());
            let tokens = sql.tokens();
            let Some(mut start) = tokens.find(tokens.all(), "begin") else { continue };
            let always_fires = tokens.find(0..start, "delete").is_some()
                && tokens.find(0..start, "when").is_none()
                && sql
                    .owning_table()
                    .is_some_and(|table| table.eq_ignore_ascii_case(&clauses.table));
            while always_fires && let Some(end) = tokens.find(start + 1..tokens.all().end, ";") {
                if tokens.is_any(start + 1, "update delete") {
                    sums.extend(self.by_statement(&ParsedSql::new(tokens.text(start + 1..end)))?);
                }
                start = end;
            }
        }
        Ok(sums)
    }

    fn by_statement(&self, sql: &ParsedSql) -> Result<Option<String>, DbError> {
        let (table, body) = (&sql.clauses().table, &sql.clauses().body);
        let (Body::Delete(filter) | Body::Update { filter, from: None, .. }) = body else {
            return Ok(None);
        };
        let sum = format!(
            "(SELECT count(*) * {} FROM main.{} WHERE {}\n)",
            (self.weight)(table),
            ident(table),
            filter.condition.as_deref().unwrap_or("1")
        );
        let parent = ident(&self.batched.clauses.table);
        let is_countable = self.is_unchanged(table)
            && !Objects::virtual_tables(self.conn).named(table).exists()?
            && self
                .conn
                .prepare(&format!("SELECT {sum} FROM (SELECT * FROM main.{parent}) AS old"))
                .is_ok();
        Ok(is_countable.then_some(sum))
    }
}
