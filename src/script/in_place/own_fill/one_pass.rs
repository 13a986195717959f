//! Runs consecutive `UPDATE`s of a large table as one statement, in one *pass* over the table, so that its pages are
//! written once.
//!
//! The result is known to be the same only under these conditions:
//!
//! - No expression can fail.
//! - No expression reads a column that one of the statements sets.
//! - No statement overwrites a value that its column might have refused.
//!
//! The first statement holds the checkpoint and the row counts (the *counters*) for all of them, and
//! [`Ledger::sharing`] holds the hashes of their texts until they are done.

use rusqlite::Connection;

use super::inputs::Inputs;
use crate::analyse::Batched;
use crate::analyse::fallible::calls_what_may_fail;
use crate::analyse::rehearse::{How, Step};
use crate::db::DbError;
use crate::db::quote::{chain, ident, list};
use crate::in_place::batches;
use crate::job::error::Result;
use crate::job::state::ChangeRow;
use crate::job::thresholds::thresholds;
use crate::migration::script::ParsedSql;
use crate::runner::Runner;
use crate::statement::ledger::Ledger;
use crate::text::clauses::{Assignment, Body};

/// The maximum number of statements in one pass.
const STATEMENTS_MAX: usize = 32;

/// An `UPDATE` that may share a pass.
struct Update<'s> {
    batched: &'s Batched,
    sets: &'s [Assignment],
    condition: Option<&'s str>,
}

impl<'s> Update<'s> {
    fn of(step: &'s Step) -> Option<Self> {
        let batched = step.batched()?;
        let Body::Update { sets, from: None, filter } = &batched.clauses.body else { return None };
        let is_plain = batched.is_repeatable
            && batched.clauses.with.is_empty()
            && sets.iter().all(|set| set.columns.len() == 1)
            && !(step.calls_functions || step.sql.has_subquery() || calls_what_may_fail(&step.sql));
        is_plain.then_some(Self { batched, sets, condition: filter.condition.as_deref() })
    }

    /// Whether this `UPDATE` names the same table in the same way as `other`, and reads no column that `other` sets.
    fn ignores(&self, other: &Self) -> bool {
        let (own, others) = (&self.batched.clauses, &other.batched.clauses);
        own.table == others.table
            && own.alias == others.alias
            && !other.batched.query.sets.iter().any(|name| self.reads(name))
    }

    /// Whether any expression of this `UPDATE` mentions `column`. Checking the names is enough, because no own fill
    /// reads a new column indirectly through a generated column.
    fn reads(&self, column: &str) -> bool {
        let mut expressions = self.sets.iter().map(|set| set.value.as_str()).chain(self.condition);
        expressions.any(|sql| ParsedSql::new(sql).mentions(&[column]))
    }
}

/// The longest run of `UPDATE`s at the beginning of `steps` that may share a pass.
fn list_updates(steps: &[Step]) -> Vec<Update<'_>> {
    let mut updates: Vec<Update<'_>> = Vec::new();
    for next in steps.iter().take(STATEMENTS_MAX).map_while(Update::of) {
        let fits = |earlier: &Update<'_>| earlier.ignores(&next) && next.ignores(earlier);
        if !next.ignores(&next) || !updates.iter().all(fits) {
            break;
        }
        updates.push(next);
    }
    updates
}

/// Whether the last of `updates` overwrites a value of an earlier one that the column might refuse. The plain file
/// would fail on that value, but a shared pass would never store it.
fn may_hide_failure(updates: &[Update<'_>]) -> bool {
    let Some((last, earlier)) = updates.split_last() else { return false };
    let Some(table) = &last.batched.target else { return true };
    let may_be_refused = |set: &Assignment| {
        let value = ParsedSql::new(set.value.as_str());
        let is_literal = value.tokens().all().len() == 1 && value.tokens().is_literal(0);
        table.strict
            || table.column(&set.columns[0]).is_none_or(|column| column.not_null && !is_literal)
    };
    let is_overwritten = |set: &&Assignment| {
        last.batched.query.sets.iter().any(|name| name.eq_ignore_ascii_case(&set.columns[0]))
    };
    earlier.iter().flat_map(|update| update.sets).filter(is_overwritten).any(may_be_refused)
}

/// Combines `updates` into one statement, which gives each cell the value of the last update that sets it.
fn join(updates: &[Update<'_>]) -> ParsedSql {
    let mut cases: Vec<(&String, Vec<String>)> = Vec::new();
    for update in updates.iter().rev() {
        for Assignment { columns, value, .. } in update.sets.iter().rev() {
            let case = format!("WHEN ({}) THEN ({value})", update.condition.unwrap_or("1"));
            match cases.iter_mut().find(|(name, _)| name.eq_ignore_ascii_case(&columns[0])) {
                Some((_, known)) => known.push(case),
                None => cases.push((&columns[0], vec![case])),
            }
        }
    }
    let sets =
        list(cases.iter().map(|(name, cases)| {
            format!("{0} = CASE {1} ELSE {0} END", ident(name), cases.join(" "))
        }));
    let conditions: Option<Vec<String>> =
        updates.iter().map(|update| Some(format!("({})", update.condition?))).collect();
    let filter =
        conditions.map_or_default(|conditions| format!("WHERE {}", chain(conditions, " OR ")));
    let clauses = &updates[0].batched.clauses;
    let alias = clauses.alias.as_ref().map_or_default(|name| format!("AS {}", ident(name)));
    ParsedSql::new(format!("UPDATE {} {alias} SET {sets} {filter}", ident(&clauses.table)))
}

/// Runs the first of `steps` in one pass with the `UPDATE`s that follow it. Returns the number of statements that it
/// has run, or `None` if the first statement should run alone.
pub(crate) fn run(
    runner: &mut Runner<'_, '_>,
    steps: &[Step],
    inputs: Option<&Inputs>,
) -> Result<Option<usize>> {
    let first = &steps[0];
    let Some(rehearsed) = first.batched().filter(|_| runner.ledger.own_fill().is_some()) else {
        return Ok(None);
    };
    let (change, _) = runner.counters(first.position)?;
    let mut updates = list_updates(steps);
    let count = match runner.ledger.current() {
        // No further statement can join a pass that has begun.
        Some(_) => runner.ledger.sharing().len(),
        None if runner.job.options.sql.skip_errors => 0,
        None if change.rows_total < thresholds().paged_rows => 0,
        None => {
            (1..updates.len())
                .take_while(|position| !may_hide_failure(&updates[..=*position]))
                .count()
                + 1
        }
    };
    updates.truncate(count);
    if updates.len() < 2 {
        return note_sharing(runner, &[], &change).map(|()| None);
    }

    let (sql, (shared, later)) = (join(&updates), steps.split_at(updates.len()));
    let batched = batches::reanalyse(runner, first, rehearsed, &sql, None)?;
    note_sharing(runner, shared, &change)?;
    let how = How::Batched { batched: Box::new(batched.clone()), create: None };
    let joined = Step { sql, how, ..first.clone() };
    batches::run(runner, &[&[joined], later].concat(), &batched, None, inputs)?;
    runner.forget_counters();
    Ok(Some(shared.len()))
}

/// Records in the file's stored state that the statements `shared` run as one statement, whose counters are `change`.
fn note_sharing(runner: &mut Runner<'_, '_>, shared: &[Step], change: &ChangeRow) -> Result<()> {
    let digests: Vec<String> = shared.iter().map(|step| step.statement.digest.clone()).collect();
    if digests == runner.ledger.sharing() {
        return Ok(());
    }
    runner.forget_counters();
    runner.commit(None, |conn, ledger| {
        ledger.begin_sharing(digests)?;
        ledger.end_statement();
        for step in shared.iter().skip(1) {
            if let Some(own) = ChangeRow::at(conn, &change.migration, step.position)? {
                ChangeRow { rows_total: 0, ..own }.save(conn)?;
            }
        }
        Ok(())
    })
}

/// Records the other statements of a shared pass as done, once its first statement is. `first` has that statement's
/// counters.
pub(crate) fn record_shared(
    conn: &Connection,
    ledger: &mut Ledger,
    first: &ChangeRow,
) -> Result<(), DbError> {
    let digests = ledger.end_sharing();
    if digests.is_empty() {
        return Ok(());
    }
    let mut later = ChangeRow::of(conn, &first.migration)?;
    later.retain(|change| change.position > first.position);
    for (digest, change) in digests.into_iter().skip(1).zip(later) {
        change.remove(conn)?;
        ledger.push_done(digest);
    }
    Ok(())
}
