//! The quick tests that spare most files a sample.

use std::time::Duration;

use rusqlite::Connection;

use crate::analyse::rehearse::Step;
use crate::analyse::{Batched, Verb};
use crate::db::effects::TableWrites;
use crate::db::quote::ident;
use crate::db::{KeyKind, Sql, Table};
use crate::in_place::bulk::InBulk;
use crate::in_place::purge::count_matches;
use crate::job::error::Result;
use crate::migration::script::Ddl;
use crate::plan::sample::TimeLimit;
use crate::plan::written::indexes;
use crate::runner::replicated;
use crate::way::Pending;

/// How long matching rows are counted.
const QUICK_COUNT: Duration = Duration::from_millis(50);

/// Whether the file only deletes and archives rows.
pub(super) fn is_purge(steps: &[Step]) -> bool {
    let is_part_of_purge = |step: &Step| match step.batched() {
        Some(one) => one.verb != Verb::Update && one.is_repeatable && !step.calls_functions,
        None => step.writes().next().is_none() || step.ddl().is_some(),
    };
    steps.iter().filter_map(Step::batched).any(|one| one.verb == Verb::Delete)
        && steps.iter().all(is_part_of_purge)
}

/// Whether a statement that has not begun changes a b-tree that may be in another order than its
/// rows. `earlier` are the steps of earlier files that have not run.
pub(super) fn may_scatter(pending: &Pending<'_>, earlier: &[&Step]) -> Result<bool> {
    let Pending { conn, ledger, steps, options, .. } = *pending;
    for (at, step) in steps.iter().enumerate().skip(ledger.running().len()) {
        let Some(batched) = copyable(conn, step)? else { continue };
        let in_bulk = InBulk::of((ledger, options), steps, at);
        let is_built =
            |step: &&Step| !step.given_name().is_some_and(|name| in_bulk.has_index(&name));
        for (name, writes) in batched.writes().filter(|_| !in_bulk.fills_table) {
            let mut before = earlier.iter().copied().chain(steps[..at].iter().filter(is_built));
            if before.any(|step| adds_tree(step, name)) || changes_index(conn, name, writes)? {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// The batches of `step`, if a copy could replace them. A replicated table is never copied.
pub(super) fn copyable<'s>(conn: &Connection, step: &'s Step) -> Result<Option<&'s Batched>> {
    let Some(batched) = step.batched().filter(|_| step.rebuild.is_none()) else { return Ok(None) };
    Ok(replicated::written(conn, step)?.is_none().then_some(batched))
}

/// Whether `step` creates `table`, or an index on it.
fn adds_tree(step: &Step, table: &str) -> bool {
    let created = match step.ddl() {
        Some(Ddl::Create { kind, name }) if kind == "table" => Some(name.clone()),
        _ => step.indexed_table(),
    };
    created.is_some_and(|name| name.eq_ignore_ascii_case(table))
}

fn changes_index(conn: &Connection, name: &str, writes: &TableWrites) -> Result<bool> {
    let Ok(table) = Table::read_to_index(conn, name) else { return Ok(false) };
    let updated: Vec<String> = writes.updates.iter().cloned().collect();
    let updated = (!writes.inserts && !writes.deletes).then_some(updated.as_slice());
    Ok(indexes(conn, &table, updated)?.iter().any(|(_, is_changed)| *is_changed)
        || writes.inserts && table.key_kind == KeyKind::WithoutRowid)
}

/// Whether a statement of `steps` goes through a table with more than `rows` rows.
pub(super) fn has_more_rows(conn: &Connection, steps: &[&Step], rows: u64) -> bool {
    let is_large = |table: &String| {
        let sql = format!("SELECT 1 FROM main.{} LIMIT 1 OFFSET {rows}", ident(table));
        // The file itself may create the table.
        conn.has("count rows", &sql, []).unwrap_or(false)
    };
    steps.iter().filter_map(|step| step.batched()).any(|batched| match batched.driver() {
        Some(driver) if batched.verb == Verb::Insert => is_large(&driver.name),
        Some(_) => batched.writes().any(|(table, _)| is_large(table)),
        None => batched.reads().keys().any(is_large),
    })
}

/// Whether a quick count shows that a purge writes fewer than `rows` rows, as on most nights.
pub(super) fn has_fewer_matches(conn: &Connection, steps: &[&Step], rows: u64) -> bool {
    let mut limit = TimeLimit(QUICK_COUNT);
    let mut matches = 0;
    let mut has_uncounted = false;
    for (at, step) in steps.iter().enumerate() {
        let Some(batched) = step.batched().filter(|one| one.verb == Verb::Delete) else { continue };
        matches += limit.run(conn, |conn| count_matches(conn, batched, rows)).unwrap_or(rows);
        has_uncounted |= batched.writes().count() > 1 || reads_earlier_writes(steps, at);
    }
    let inserts =
        steps.iter().filter_map(|step| step.batched()).any(|one| one.verb == Verb::Insert);
    if has_uncounted { matches == 0 && !inserts } else { matches < rows }
}

pub(super) fn reads_earlier_writes(steps: &[&Step], at: usize) -> bool {
    let is_written = |table: &String| {
        steps[..at].iter().any(|step| step.batched().is_some() && step.changes(table))
    };
    steps[at].reads().keys().any(is_written)
}
