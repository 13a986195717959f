//! Lists the rows that the application has written after a statement had passed them, so that what
//! the statement has derived from them is out of date.

use std::collections::BTreeSet;
use std::time::Duration;

use rusqlite::{Connection, params_from_iter};

use super::{Finding, WHAT, list_marked};
use crate::analyse::rehearse::{Step, statements};
use crate::analyse::{Batched, Verb};
use crate::db::quote::{chain, ident};
use crate::db::threads::processor_time;
use crate::db::{DbError, Pick, Sql};
use crate::in_place::recheck::matching;
use crate::job::error::Result;
use crate::migration::script::Action;
use crate::runner::Runner;
use crate::runner::conflicts::rules::{RowState, RowStates};
use crate::runner::conflicts::write_log::label;
use crate::statement::key::Key;
use crate::text::clauses::{Assignment, Body};

const CHANGED: &str = "stale: the application changed it after the statement had read it";
const DELETED: &str = "stale: the application deleted it, and its copy may remain";
const INSERTED: &str = "inserted by the application after the statement had ended";
const MAY_BE_MISSED: &str =
    "stale: the application wrote it, perhaps after the statement had read its table";

/// Rows are no longer evaluated once they have taken a second beyond this time for each: every one
/// may compute a whole subquery.
const QUICK_ROW: Duration = Duration::from_millis(2);
const SLOW_TIME_MAX: Duration = Duration::from_secs(1);

pub(super) fn list(runner: &mut Runner<'_, '_>, step: &Step) -> Result<()> {
    // A follower applies an UPDATE again, and a DELETE derives nothing.
    let derives = |batched: &&Batched| {
        batched.verb == Verb::Insert
            || batched.verb == Verb::Update && !runner.ledger.settings.follows
    };
    let Some(batched) = step.batched().filter(derives) else { return Ok(()) };
    // A later DELETE lists the rows of a roll-up that it leaves.
    let later = &statements(runner.job.migration)[step.position..];
    let is_purged = |table: &str| {
        let mut writes =
            later.iter().filter(|one| one.action == Action::Rows).map(|one| one.text.clauses());
        writes.any(|one| matches!(one.body, Body::Delete(_)) && one.table == table)
    };
    for table in
        batched.sources.iter().filter(|table| batched.driver().is_some() || !is_purged(table))
    {
        if let Some(marks) = RowStates::of(&runner.marks, table).cloned() {
            let mut judge = Judge::new(runner, batched, &marks)?;
            let onward = step.position..runner.ledger.done.len();
            list_marked(runner, (step, onward), &marks, &mut |conn, key, mark| {
                judge.timed(|judge| judge.why_outdated(conn, key, mark))
            })?;
        }
    }
    Ok(())
}

/// Judges rows for one statement. What cannot be decided is listed.
pub(super) struct Judge<'j> {
    batched: &'j Batched,
    marks: &'j RowStates,
    /// Whether evaluating the statement for one row is cheap and harmless.
    can_evaluate: bool,
    slow_time: Duration,
}

impl<'j> Judge<'j> {
    pub fn new(
        runner: &Runner<'_, '_>,
        batched: &'j Batched,
        marks: &'j RowStates,
    ) -> Result<Self, DbError> {
        let can_evaluate = batched.is_repeatable
            && batched.query.calls.is_empty()
            && (batched.verb == Verb::Delete && !batched.query.is_ordered()
                || batched.why_whole(runner.job.conn())?.is_none());
        Ok(Self { batched, marks, can_evaluate, slow_time: Duration::ZERO })
    }

    pub fn under_lock(batched: &'j Batched, marks: &'j RowStates, can_evaluate: bool) -> Self {
        Self { batched, marks, can_evaluate, slow_time: Duration::ZERO }
    }

    /// Judges one row, and evaluates no further ones if that has proved slow.
    pub fn timed<T>(&mut self, judge: impl FnOnce(&Self) -> T) -> T {
        let began = processor_time();
        let verdict = judge(self);
        self.slow_time += processor_time().saturating_sub(began + QUICK_ROW);
        self.can_evaluate &= self.slow_time < SLOW_TIME_MAX;
        verdict
    }

    /// False if the statement is known not to select the row now.
    pub fn may_match(&self, conn: &Connection, key: &Key) -> Result<bool, DbError> {
        let (query, position) = (self.batched.query.keys_only(), key.position());
        Ok(!self.can_evaluate
            || matching(conn, &query, Pick::One(&position.0))?
                .is_none_or(|found| !found.is_empty()))
    }

    fn why_outdated(
        &self,
        conn: &Connection,
        key: &Key,
        mark: &RowState,
    ) -> Result<Option<Finding>, DbError> {
        let Batched { verb, query, own_reads, value_reads, join_keys, .. } = self.batched;
        if mark.is_gone {
            let was_copied = *verb == Verb::Insert && mark.is_behind && !mark.has_moved;
            return Ok(was_copied.then_some((DELETED, false)));
        }
        let is_unread = |columns: &BTreeSet<String>| {
            columns.iter().any(|name| mark.unread.contains(&label(name)))
        };
        if self.batched.driver().is_none() {
            let reads = self.batched.other_reads.get(self.marks.table.name.as_str());
            return Ok(
                (mark.is_inserted || reads.is_some_and(is_unread)).then_some((MAY_BE_MISSED, true))
            );
        }
        let is_overwritten = *verb == Verb::Update
            && query.sets.iter().all(|name| mark.changed.contains(&label(name)));
        if is_overwritten || !(mark.is_inserted || is_unread(own_reads) || is_unread(value_reads)) {
            return Ok(None);
        }

        let matches = self.may_match(conn, key)?;
        let reason = if mark.is_inserted { INSERTED } else { CHANGED };
        if *verb == Verb::Insert {
            return Ok((matches || !mark.is_inserted).then_some((reason, matches)));
        }

        // A converted row often no longer matches, as with `WHERE total IS NULL`.
        let has_other_source = is_unread(value_reads) || is_unread(join_keys);
        let is_concerned =
            matches || !mark.is_inserted && has_other_source && self.has_value(conn, key)?;
        Ok((is_concerned && self.may_differ(conn, key)?).then_some((reason, true)))
    }

    /// Whether the row has a value in a column that the `UPDATE` sets. Otherwise nothing of it can be out of date.
    pub fn has_value(&self, conn: &Connection, key: &Key) -> Result<bool, DbError> {
        let sets = self.batched.query.sets.iter();
        self.holds(conn, key, &chain(sets.map(|name| format!("{} NOT NULL", ident(name))), " OR "))
    }

    /// False if the row is known to have the values that the `UPDATE` would give it now.
    pub fn may_differ(&self, conn: &Connection, key: &Key) -> Result<bool, DbError> {
        self.holds(conn, key, self.differs_sql().as_deref().unwrap_or("1"))
    }

    /// The condition that the `UPDATE` would now give a row other values than it has.
    fn differs_sql(&self) -> Option<String> {
        let Body::Update { sets, from: None, .. } = &self.batched.clauses.body else { return None };
        let differs = |set: &Assignment| match &set.columns[..] {
            [name] if self.can_evaluate => {
                let affinity = self.marks.table.affinity_of(name);
                let value = format!("({}\n)", set.value);
                Some(format!("NOT ({})", affinity.identical_sql(&ident(name), &value)))
            }
            _ => None,
        };
        Some(chain(sets.iter().map(differs).collect::<Option<Vec<_>>>()?, " OR "))
    }

    /// Whether `condition` is true for the row at `key`, or fails for it.
    fn holds(&self, conn: &Connection, key: &Key, condition: &str) -> Result<bool, DbError> {
        let (table, clauses) = (&self.marks.table, &self.batched.clauses);
        let with = if self.can_evaluate { clauses.with.as_str() } else { "" };
        let alias = ident(clauses.alias.as_deref().unwrap_or(&table.name));
        let sql = format!(
            "{with} SELECT 1 FROM main.{} AS {alias} WHERE {} AND ({condition})",
            table.sql(),
            table.scan.is_at()
        );
        match conn.has(WHAT, &sql, params_from_iter(key.position().0)) {
            Err(error @ DbError::Sql { .. }) if !error.is_of_file() => Ok(true),
            found => found,
        }
    }
}
