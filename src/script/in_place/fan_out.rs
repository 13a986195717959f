//! Rows whose one write causes many others, by foreign key actions or triggers.
//!
//! Those writes share a transaction: if the children went first, and the application then changed
//! their parent so that it stays, they would be lost. So dotfill warns of such a row, and refuses
//! it if the user has given a `--max-lock` that it exceeds.

use std::time::Duration;

use rusqlite::Connection;

use super::unindexed::is_indexed;
use crate::db::foreign_keys::{Action, ForeignKey};
use crate::db::quote::{all, chain, ident};
use crate::db::{self, DbError};
use crate::job::error::{Result, RunError};
use crate::job::options::RunOptions;
use crate::migration::Migration;
use crate::migration::script::clauses::Body;
use crate::script::analyse::rehearse::{Step, place};
use crate::script::locked::{self, Limit, deadline};
use crate::script::runner::Runner;
use crate::script::warning::Concern;

/// What one dependent row is assumed to take.
const ROW_TIME: Duration = Duration::from_micros(3);
/// Fewer dependent rows are not worth a word.
const ROWS_MIN: u32 = 5000;
/// How long children are counted before a run, and through how many levels.
const COUNT_TIME: Duration = Duration::from_secs(1);
const DEPTH_MAX: usize = 3;
/// How often a single row must exceed the limit, since the machine may only have been busy.
const OVERRUNS_MAX: u32 = 3;

const REMEDY: &str =
    "change the dependent rows first, with a statement of their own, or pass --atomic";

/// The most children that go with one parent.
pub(crate) struct Cascade(u32);

impl Cascade {
    /// Counts the children of the rows that step number `at` deletes. `None` if they are few.
    pub fn find(
        conn: &Connection,
        steps: &[Step],
        at: usize,
        options: &RunOptions,
    ) -> Result<Option<Self>, DbError> {
        let step = &steps[at];
        let batched =
            step.batched().filter(|_| step.statement.foreign_keys && !step.calls_functions);
        let Some(clauses) = batched.map(|batched| &batched.clauses) else { return Ok(None) };
        let Body::Delete(filter) = &clauses.body else { return Ok(None) };

        let is_changed = |table: &str| steps[..at].iter().any(|earlier| earlier.changes(table));
        let mut keys = ForeignKey::all(conn)?;
        keys.retain(|key| key.on_delete != Action::Check && !is_changed(&key.child));
        let Some(children) = count_children(conn, &keys, &clauses.table, 0) else {
            return Ok(None);
        };

        let sql = format!(
            "{} SELECT {children} FROM (SELECT * FROM main.{} AS {} WHERE ({}\n) {}\n) AS level0",
            clauses.with,
            ident(&clauses.table),
            ident(clauses.alias.as_ref().unwrap_or(&clauses.table)),
            filter.condition.as_deref().unwrap_or("1"),
            filter.order
        );
        let mut most = 0;
        // The condition may need an earlier statement. `Watch` finds the rows that this misses.
        let _ = deadline::within(conn, Some(COUNT_TIME), &options.cancel, || {
            db::each_row(conn, ("count children", &sql), [], &mut |row| {
                most = row.get::<_, u32>(0)?.max(most);
                Ok(true)
            })
        });
        Ok((most >= ROWS_MIN).then_some(Self(most)))
    }

    pub fn lock(&self) -> Duration {
        ROW_TIME * self.0
    }
}

/// An expression that counts the descendants of the row `level<depth>` of `parent`.
fn count_children(
    conn: &Connection,
    keys: &[ForeignKey],
    parent: &str,
    depth: usize,
) -> Option<String> {
    let refers = |key: &&ForeignKey| {
        depth < DEPTH_MAX && key.parent.eq_ignore_ascii_case(parent) && is_indexed(conn, key)
    };
    let count = |key: &ForeignKey| {
        let (child, level) = (ident(&key.child), depth + 1);
        let is_child = all(key.columns.iter().map(|(from, to)| {
            format!("level{depth}.{} = level{level}.{}", ident(to), ident(from))
        }));
        let below = (key.on_delete == Action::Cascade)
            .then(|| count_children(conn, keys, &key.child, level));
        let below = below.flatten().unwrap_or_else(|| "0".to_owned());
        format!(
            "(SELECT coalesce(sum(1 + {below}), 0) FROM main.{child} AS level{level} WHERE {is_child})"
        )
    };
    let counts: Vec<String> = keys.iter().filter(refers).map(count).collect();
    (!counts.is_empty()).then(|| chain(counts, " + "))
}

/// Before the first write: warns of each large cascade, or refuses it.
pub(crate) fn check(
    conn: &Connection,
    migration: &Migration,
    steps: &mut [Step],
    options: &RunOptions,
) -> Result<()> {
    let limit = options.sql.statement_lock();
    for at in 0..steps.len() {
        let found = Cascade::find(conn, steps, at, options)?;
        let Some(cascade) = found.filter(|cascade| cascade.lock() > limit / 4) else { continue };
        let (step, lock) = (&mut steps[at], cascade.lock());
        let problem = format!(
            "deleting one row cascades to {} others in the same transaction, which blocks writers \
             for about {} ms",
            cascade.0,
            lock.as_millis()
        );

        if options.sql.binds_every_lock() && lock >= limit * 2 {
            return Err(refusal(migration, step, &problem, lock));
        }
        step.warnings.push(Concern::BlocksWriters.warning(step.statement.line, problem, REMEDY));
    }
    Ok(())
}

fn refusal(migration: &Migration, step: &Step, problem: &str, needed: Duration) -> RunError {
    let allow = format!("allow the pause with --max-lock {}", locked::sufficient(needed));
    RunError::Blocked {
        at: place(migration, &step.statement),
        problem: format!("{problem}; {allow}, {REMEDY}"),
    }
}

/// Watches the transactions of a running statement.
#[derive(Default)]
pub(super) struct Watch {
    overruns: u32,
    has_warned: bool,
}

impl Watch {
    /// The time after which a transaction of `step` is rolled back.
    pub fn limit(step: &Step, options: &RunOptions) -> Limit {
        let fans_out = step.batched().is_some_and(|batched| {
            let effects = &batched.effects;
            effects.direct.len() > 1 || !effects.triggers.is_empty() || batched.defers_foreign_keys
        });
        if fans_out && options.sql.binds_every_lock() {
            Limit::Total(options.sql.statement_lock())
        } else {
            Limit::None
        }
    }

    /// After a transaction that has reached that time. The caller tries again with a single row.
    pub fn overran(&mut self, runner: &mut Runner<'_, '_>, step: &Step) -> Result<()> {
        self.overruns += 1;
        if self.overruns <= OVERRUNS_MAX {
            return runner.job.idle(db::busy_handler::SLEEP_MAX);
        }
        let problem = "the cascades and triggers of one row block writers for longer than \
                       --max-lock allows; the rows before it are done";
        Err(refusal(
            runner.job.migration,
            step,
            problem,
            runner.job.options.sql.statement_lock() * 4,
        ))
    }

    /// After a transaction that has written `dependent` rows besides the statement's own.
    pub fn committed(
        &mut self,
        runner: &Runner<'_, '_>,
        step: &Step,
        dependent: u64,
        hold: Duration,
    ) {
        self.overruns = 0;
        let is_long =
            dependent >= ROWS_MIN.into() && hold > runner.job.options.sql.statement_lock();
        if is_long && !std::mem::replace(&mut self.has_warned, true) {
            runner.job.monitor.warn(&format!(
                "{}: cascades and triggers wrote {dependent} rows in one transaction, which blocked \
                 writers for {} ms; an explicit --max-lock refuses that",
                place(runner.job.migration, &step.statement),
                hold.as_millis()
            ));
        }
    }
}
