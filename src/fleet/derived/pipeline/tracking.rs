//! The side tables and triggers that a change needs while it is followed. They record the application's writes, or
//! refuse what a closed epoch does not allow. An application that rebuilds a table drops them, so the job checks them
//! before it relies on them.
//!
//! A row that was already dirty when the triggers were dropped is derived again: its former source
//! is gone, so a user's value looks like an outdated one. If the restoring run is interrupted, the
//! same holds for rows that become dirty before the next has compared them.

pub mod converted;

use rusqlite::Connection;

use super::prepare::Prepared;
use crate::db::DbError;
use crate::db::crdt::crsqlite::CrTable;
use crate::db::quote::ident;
use crate::derived::kind::Subject;
use crate::derived::kind::set::view::ViewStage;
use crate::job::Job;
use crate::job::earlier::triggers;
use crate::job::error::{Result, RunError};
use crate::job::standing;
use crate::job::state::{self, ChangeRow, Phase, is_followed, is_noted};
use crate::job::track;
use crate::migration::Migration;

/// The kind of the event that says that triggers were put back.
const LOST: &str = "triggers-lost";

/// Precedes a table's name in the result of [`lost`].
const CONVERTED: &str = "the ownership record of ";

/// The names of the triggers and side tables that a change lacks. A table that has become a CRR lacks a valid record
/// of which cells are managed.
pub(crate) fn lost(
    conn: &Connection,
    migration: &Migration,
    change: &ChangeRow,
    subject: &Subject,
) -> Result<Vec<String>, DbError> {
    if !is_followed(conn, change)? {
        return Ok(Vec::new());
    }
    if converted::is_converted(change, subject) {
        return Ok(vec![format!("{CONVERTED}{}", change.table)]);
    }
    if subject.is_replicated() && !CrTable::exists(conn, &subject.table().name)? {
        // `crsql_as_table` was called after the subject was resolved.
        return Ok(vec![CrTable::named(&subject.table().name).clock]);
    }
    let schema = subject.tracking_schema(conn, migration, change)?;
    let lost = standing::lost(conn, &schema)?;
    let names = lost.into_iter().map(|(name, _)| name.to_owned());
    Ok(names.filter(|name| !follows_indexes(name)).collect())
}

/// Whether a trigger notes the rows that REPLACE removes. Its text depends on the table's unique indexes,
/// which the application may change at any time; such a change has every row verified again anyway.
fn follows_indexes(name: &str) -> bool {
    name.contains("_replace_")
}

/// Makes the triggers that depend on unique indexes match `schema`.
fn update_for_indexes(job: &mut Job<'_>, schema: &str, n: i64) -> Result<()> {
    let mut stale = track::names(job.conn(), &format!("_dotfill_{n}_"))?;
    // A set that is being rolled back wants no triggers, and keeps those that it has until the end.
    stale.retain(|name| {
        follows_indexes(name) && schema.contains("CREATE TRIGGER") && !schema.contains(&ident(name))
    });
    let lost = standing::lost(job.conn(), schema)?;
    if stale.is_empty() && lost.is_empty() || lost.iter().any(|(name, _)| !follows_indexes(name)) {
        return Ok(());
    }
    job.session.transact_again(|conn| {
        track::drop_named(conn, &stale)?;
        if standing::lost(conn, schema)?.iter().all(|(name, _)| follows_indexes(name)) {
            standing::put_back(conn, schema)?;
        }
        Ok(())
    })?;
    Ok(())
}

/// Refuses what relies on our triggers while `lost` ones are gone.
pub fn require_intact(id: &str, lost: &[String]) -> Result<()> {
    if lost.is_empty() { Ok(()) } else { Err(refused(id, lost)) }
}

/// The refusal of whoever relies on triggers that are gone.
pub(crate) fn refused(id: &str, lost: &[String]) -> RunError {
    if let Some(table) = converted_table(lost) {
        return RunError::refused(id, converted::describe(table), converted::remedy(id));
    }
    RunError::refused(
        id,
        why(lost),
        format!("`dotfill run {id} --db FILE` restores them and verifies again"),
    )
}

fn converted_table(lost: &[String]) -> Option<&str> {
    lost.iter().find_map(|name| name.strip_prefix(CONVERTED))
}

/// True for the name of a side table or its index: a trigger's has the change's number first.
pub(crate) fn is_table(name: &str) -> bool {
    !name.trim_start_matches("_dotfill_").starts_with(|c: char| c.is_ascii_digit())
}

/// Why nothing is verified while triggers are gone.
pub(crate) fn why(lost: &[String]) -> String {
    if let Some(table) = converted_table(lost) {
        return converted::describe(table);
    }
    let more = match lost.len() {
        0 | 1 => String::new(),
        n => format!(" and {} more", n - 1),
    };
    format!(
        "the triggers that track the application's writes are gone or altered, probably after a \
         table rebuild ({}{more})",
        lost.first().map_or("", String::as_str)
    )
}

/// Refuses to continue with a change whose triggers are gone: whoever begins again puts them back.
pub(crate) fn check(job: &Job<'_>, subject: &Subject) -> Result<()> {
    let conn = job.conn();
    for change in ChangeRow::of(conn, job.id())?.iter().filter(|c| c.n == subject.n()) {
        if !lost(conn, job.migration, change, subject)?.is_empty() {
            return Err(RunError::altered(job.id(), &subject.table().sql()));
        }
    }
    Ok(())
}

/// Puts back what a change has lost, or what had ended, so that others' writes are noted again.
pub(crate) fn put_back(job: &mut Job<'_>, ready: &mut Prepared) -> Result<()> {
    restore_schema(job, ready)?;
    ready.subject.as_set().map_or(Ok(()), |set| super::missed_writes::search(job, set))
}

fn restore_schema(job: &mut Job<'_>, ready: &mut Prepared) -> Result<()> {
    let Prepared { subject, change } = ready;
    let schema = subject.tracking_schema(job.conn(), job.migration, change)?;
    if triggers::are_earlier(job.conn(), &schema)? {
        job.session.transact_again(|conn| {
            if standing::lost(conn, &schema)?.is_empty() {
                triggers::replace(conn, &schema, change.n)?;
            }
            // The view repeats how the old form is parsed, which can change with a release too.
            let is_open = change.phase == Phase::Following && subject.is_followed();
            if let Some(set) = subject.as_set().filter(|_| is_open) {
                set.update_view(conn, ViewStage::Following)?;
            }
            Ok(())
        })?;
    }
    update_for_indexes(job, &schema, change.n)?;
    if standing::lost(job.conn(), &schema)?.is_empty() {
        return Ok(());
    }
    let were_lost = is_noted(job.conn(), change.n)? || is_followed(job.conn(), change)?;
    let detail = were_lost.then(|| tell(job, &subject.table().sql()));
    super::seed::restore_triggers(job, subject.as_column(), change, |conn, change| {
        triggers::replace(conn, &schema, change.n)?;
        subject.after_triggers_restored(conn, change)?;
        change.was_plain |= !subject.is_replicated();
        if let Some(detail) = &detail {
            state::event(conn, &change.migration, LOST, detail)?;
        }
        Ok(change.save(conn)?)
    })
}

/// Says that the triggers of a table are put back, and what that means.
fn tell(job: &Job<'_>, table: &str) -> String {
    let detail = format!(
        "the triggers of {table} were gone or altered, probably after a rebuild, and have been \
         restored: writes made meanwhile were not tracked, so values that differ from the \
         derived ones are kept"
    );
    job.monitor.warn(&detail);
    detail
}
