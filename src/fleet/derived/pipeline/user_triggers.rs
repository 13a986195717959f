//! The policy for the application's triggers while values are derived.
//!
//! They fire for dotfill's writes as they would for any UPDATE, and the job names them before its
//! first write. A trigger that would destroy what the migration reads is refused. With
//! `--user-triggers skip` none of them fires: see [`crate::job::triggers`].

use rusqlite::{Connection, ffi};

use crate::db::effects::application_triggers;
use crate::db::quote::{ident, list};
use crate::db::{DbError, relation};
use crate::derived::kind::column::Target;
use crate::derived::kind::column::triggers::UserTrigger;
use crate::derived::kind::resolve::{At, ResolvedChange};
use crate::job::error::{Result, RunError};
use crate::job::monitor::Monitor;
use crate::migration::Migration;

const SKIP_HINT: &str = "`--user-triggers skip` writes without firing the application's triggers";

/// Removes the application's triggers from the changes, because they will not fire.
pub(crate) fn skip(resolved: &mut [ResolvedChange]) {
    for change in resolved {
        if let Some(target) = column(change) {
            let target = Target { triggers: Vec::new(), ..target.clone() };
            *change = ResolvedChange::Values(Box::new(target));
        }
    }
}

/// Refuses a trigger that cannot run here, or that writes a column which the migration reads.
pub(crate) fn check(migration: &Migration, resolved: &[ResolvedChange]) -> Result<()> {
    let values = || resolved.iter().filter_map(ResolvedChange::values);
    let sources: Vec<_> = values().flat_map(|subject| subject.reads()).collect();
    for (index, change) in resolved.iter().enumerate() {
        let Some(target) = column(change) else { continue };
        let (at, name) = (At(migration, index), format!("{}.{}", target.table.name, target.column));
        if let Some(error) = target.triggers.iter().find_map(|one| one.error.as_ref()) {
            let problem = format!(
                "column {name} cannot be written here, because of {}: {error}",
                names(&target.triggers.iter().collect::<Vec<_>>())
            );
            let remedy = format!("correct the trigger if it is broken; {SKIP_HINT}");
            return Err(at.refused("column", problem, remedy));
        }
        for trigger in &target.triggers {
            for written in &trigger.updates {
                if !sources.iter().any(|read| read.is(&written.table, &written.column)) {
                    continue;
                }
                let problem = format!(
                    "writing {name} fires trigger {}, and that updates {}.{}, which the \
                     migration reads: the backfill would overwrite its own source",
                    ident(&trigger.name),
                    written.table,
                    written.column
                );
                let remedy =
                    format!("{SKIP_HINT}; or limit the trigger to other columns with `UPDATE OF`");
                return Err(at.refused("column", problem, remedy));
            }
        }
    }
    Ok(())
}

/// Names each trigger that the job will fire, and what it writes.
pub(crate) fn announce(resolved: &[ResolvedChange], monitor: &dyn Monitor) {
    for trigger in fired(resolved) {
        monitor.warn(&format!(
            "trigger {} fires for each row that dotfill writes, and {}; {SKIP_HINT}",
            ident(&trigger.name),
            trigger.effect
        ));
    }
}

/// Adds to `error` the triggers that caused it, or may have. A job does this once, as it ends.
pub(crate) fn blame(
    conn: &Connection,
    resolved: &[ResolvedChange],
    mut error: RunError,
) -> RunError {
    let fired = fired(resolved);
    match &mut error {
        _ if fired.is_empty() => {}
        RunError::Row { message, .. }
        | RunError::Value { message, .. }
        | RunError::TakenBack { message } => {
            let cause = match culprits(conn, &fired, message) {
                found if found.is_empty() => format!("the write fires {}", names(&fired)),
                found => format!("from {}", names(&found)),
            };
            *message = format!("{message} ({cause}; {SKIP_HINT})");
        }
        RunError::StillDiffers { table, rows, .. } => {
            let fills = |trigger: &&UserTrigger| {
                let mut targets = resolved.iter().filter_map(column);
                targets.any(|t| trigger.updates.iter().any(|one| one.is(table, &t.column)))
            };
            let mut found = culprits(conn, &fired, "IGNORE");
            found.extend(fired.into_iter().filter(fills));
            if !found.is_empty() {
                let message = format!(
                    "{rows} rows of {table} differ from the derived value, because {} overwrites or ignores \
                     what dotfill writes; {SKIP_HINT}",
                    names(&found)
                );
                return RunError::Trigger { message, diverged: true };
            }
        }
        RunError::Db(DbError::Sql { source, .. })
            if source
                .sqlite_error()
                .is_some_and(|e| e.extended_code == ffi::SQLITE_CORRUPT_VTAB) =>
        {
            if let Some(message) = stale_search_table(conn, &fired) {
                return RunError::Trigger { message, diverged: false };
            }
        }
        _ => {}
    }
    error
}

/// The triggers that `SQLite`'s `message` points to: by the text of a RAISE, by a function that
/// they call, or by a table that they write.
fn culprits<'t>(
    conn: &Connection,
    fired: &[&'t UserTrigger],
    message: &str,
) -> Vec<&'t UserTrigger> {
    // The error at hand matters more than a failure to explain it.
    let all = application_triggers(conn).unwrap_or_default();
    let raised = message.replace('\'', "''").to_lowercase();
    let function = crate::db::absent::called_function(message);
    let is_culprit = |trigger: &&UserTrigger| {
        let sql = all.iter().find(|one| one.name == trigger.name).map_or("", |one| &one.sql);
        let is_written = |table: &String| {
            let mut updated = trigger.updates.iter().filter(|one| one.table == *table).peekable();
            match updated.peek() {
                None => message.contains(&format!(" {table}.")),
                Some(_) => updated.any(|one| message.contains(&format!(" {table}.{}", one.column))),
            }
        };
        sql.to_lowercase().contains(&raised)
            || function.is_some_and(|name| sql.contains(name))
            || trigger.writes.iter().any(is_written)
    };
    fired.iter().copied().filter(is_culprit).collect()
}

/// Explains a virtual table's claim that it is corrupt. An FTS table with external content makes
/// that claim when a trigger removes a row that it never had.
fn stale_search_table(conn: &Connection, fired: &[&UserTrigger]) -> Option<String> {
    let is_virtual = |table: &&String| {
        relation(conn, table).is_ok_and(|found| found.is_some_and(|[kind, ..]| kind == "virtual"))
    };
    let mut found = Vec::new();
    for trigger in fired {
        found
            .extend(trigger.writes.iter().filter(is_virtual).map(|table| (*trigger, ident(table))));
    }
    let (triggers, tables): (Vec<_>, Vec<_>) = found.into_iter().unzip();
    let rebuild = |table: &String| format!("`INSERT INTO {table}({table}) VALUES ('rebuild')`");
    (!tables.is_empty()).then(|| {
        format!(
            "{} failed to write {}: that search table does not match its content table. Rebuild it \
             with {}, then repeat the command; or {SKIP_HINT}",
            names(&triggers),
            tables.join(" or "),
            list(tables.iter().map(rebuild))
        )
    })
}

fn column(change: &ResolvedChange) -> Option<&Target> {
    change.values()?.as_column()
}

/// Each trigger that a change fires, once.
fn fired(resolved: &[ResolvedChange]) -> Vec<&UserTrigger> {
    let mut fired: Vec<_> = resolved.iter().filter_map(column).flat_map(|t| &t.triggers).collect();
    fired.sort_by_key(|trigger| &trigger.name);
    fired.dedup_by_key(|trigger| &trigger.name);
    fired
}

fn names(triggers: &[&UserTrigger]) -> String {
    let names: Vec<_> = triggers.iter().map(|trigger| ident(&trigger.name)).collect();
    format!("trigger {}", names.join(" or "))
}
