//! What a deploy needs to know of a whole group: whether it has an online way, and whether the
//! application has written its tables since the switch. [`separate`] takes its newest file out.
//!
//! Rolling a group back and running its earlier files again is refused if that could change a later
//! write: one to a cell that the group has set, to a new table or column, or to a table in which
//! the group has inserted or deleted rows. If the group has changed existing columns, an inserted
//! row counts too, and so does any write to that table while the application has the database open.

mod entries;
mod separate;

use std::collections::{HashMap, HashSet};
use std::path::Path;

use rusqlite::Connection;

pub use self::separate::Share;
use super::check::judge;
use super::cutover::has_written_copies;
use super::group::{self, Division};
use super::way::Way;
use crate::analyse::Verb;
use crate::analyse::rehearse::statements;
use crate::db::locks::LockWatch;
use crate::db::quote::ident;
use crate::db::{self, DbError, Position, Range, Sql};
use crate::job::error::{Result, RunError};
use crate::job::options::RunOptions;
use crate::migration::Migration;
use crate::migration::script::{Action, ParsedSql};
use crate::rollback::rollback_obstacle;
use crate::runner::log::block::{Block, Shape, Tables};
use crate::runner::log::schema_undo::{Inverse, is_written};
use crate::statement::ledger::Ledger;
use crate::text::clauses::Body;

const WHAT: &str = "look for writes since the switch";

/// Divides `files`, which are pending and in their order. Writes nothing.
///
/// # Errors
/// [`crate::job::error::RunError::Blocked`] if files depend on each other, and cannot be a group.
pub fn divide(db: &Path, files: &[&Migration], options: &RunOptions) -> Result<Division> {
    // A file that repeats joins no group, and must not separate files that would form one.
    let once = files.iter().take_while(|file| !options.sql.repeats(file)).count();
    let (files, rest) = files.split_at(once);
    if let Some(repeating) = rest.first() {
        super::check::check_may_repeat(repeating, options)?;
        if files.is_empty() {
            return Ok(Division {
                groups: Vec::new(),
                judged: 1,
                error_before_drop: None,
                warnings: Vec::new(),
            });
        }
        if !rest.iter().all(|file| options.sql.repeats(file)) {
            return Err(RunError::refused(
                repeating.id.as_str(),
                "it repeats, and stands between migrations that may have to take effect together",
                "run it with a command of its own",
            ));
        }
    }
    group::divide(db, files, options, |conn, mut schema, group, options| {
        let way = judge(conn, &mut schema, group, options).ok().and_then(|(ledger, ..)| ledger.way);
        way.is_some_and(|recorded| recorded.way != Way::Locked)
    })
}

/// Whether the application has made a write since the switch of `group` that a rollback and another
/// run of its files would change or fail on. `None` if the group has not run as a cut-over that its
/// undo log can roll back.
pub fn has_later_writes(conn: &Connection, group: &Migration) -> Result<Option<bool>, DbError> {
    let Some(ledger) = undoable_switch(conn, group)? else { return Ok(None) };
    let mut tables = Tables::default();
    for end in &ledger.undo.table_ends {
        let Some(table) = tables.get(conn, &end.table)? else { return Ok(Some(true)) };
        let range = Range::beyond(end.after.as_deref().and_then(Position::from_text));
        if table.keys() != end.key || !end.inserted_keys(conn, table, &range)?.is_empty() {
            return Ok(Some(true));
        }
    }
    let Some(logged) = count_logged_rows(conn, &ledger)? else { return Ok(Some(true)) };
    let is_idle = !LockWatch::new(Path::new(conn.path().unwrap_or_default())).is_in_use();
    Ok(Some(
        uses_new_objects(conn, &ledger, &logged)?
            || has_new_matches(conn, &ledger, group)?
            || has_written_copies(conn, &ledger, is_idle)?,
    ))
}

/// The ledger of `group`, if it has run as a cut-over that its undo log can roll back.
fn undoable_switch(conn: &Connection, group: &Migration) -> Result<Option<Ledger>, DbError> {
    let Some(ledger) = Ledger::read(conn, group.id.as_str())? else { return Ok(None) };
    let is_undoable = ledger.way() == Some(Way::CutOver)
        && !ledger.settings.is_reversible
        && rollback_obstacle(conn, &ledger)?.is_none();
    Ok(is_undoable.then_some(ledger))
}

/// How many rows of each table, in lower case, have an undo record. `None` if one of them no longer
/// has what its last record says.
fn count_logged_rows(
    conn: &Connection,
    ledger: &Ledger,
) -> Result<Option<HashMap<String, usize>>, DbError> {
    let mut tables = Tables::default();
    let mut seen = HashSet::new();
    let mut counts = HashMap::new();
    for id in (1..=ledger.last_record(conn)?).rev() {
        let record = ledger.record(conn, id)?.filter(|record| record.is_rows);
        let Some(block) = record.and_then(|record| Block::decode(&record.data?)) else { continue };
        for (entry, found) in block.entries.iter().zip(block.read_back(conn, &mut tables)?).rev() {
            let shape = &block.shapes[entry.shape];
            let expected = (shape.verb != Verb::Delete).then_some(entry.fingerprint);
            if !seen.insert((shape.table.clone(), entry.key.clone())) {
                continue;
            }
            if found != expected {
                return Ok(None);
            }
            *counts.entry(shape.table.to_ascii_lowercase()).or_default() +=
                usize::from(found.is_some());
        }
    }
    Ok(Some(counts))
}

/// Whether the application has values in a table or a column that the group has created. A rollback
/// keeps those, so the file that creates them could not run again.
fn uses_new_objects(
    conn: &Connection,
    ledger: &Ledger,
    logged: &HashMap<String, usize>,
) -> Result<bool, DbError> {
    let own_rows = |table: &str| logged.get(&table.to_ascii_lowercase()).copied().unwrap_or(0);
    for (_, inverse) in Inverse::all(conn, ledger)? {
        let is_used = match &inverse {
            Inverse::Drop { kind, name } if kind == "table" => {
                let is_ordinary =
                    db::relation(conn, name)?.is_some_and(|[kind, ..]| kind == "table");
                let sql = format!("SELECT 1 FROM {} LIMIT 1 OFFSET ?1", ident(name));
                is_ordinary
                    && copies_of(ledger, name).next().is_none()
                    && conn.has(WHAT, &sql, [own_rows(name)])?
            }
            Inverse::DropColumn { table, column } => {
                let is_filled =
                    |shape: &Shape| shape.verb != Verb::Update || shape.has_column(column);
                !copies_of(ledger, table).any(is_filled)
                    && is_written(conn, table, column, own_rows(table))? == Some(true)
            }
            _ => false,
        };
        if is_used {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether a statement that has left no matching row would now change one, in a table without a
/// copy. Only the rows that it has changed have records there.
fn has_new_matches(conn: &Connection, ledger: &Ledger, group: &Migration) -> Result<bool, DbError> {
    let earlier = group.members().iter().rev().skip(1);
    let all = earlier.flat_map(|member| statements(&member.file));
    for clauses in all.filter(|one| one.action == Action::Rows).map(|one| one.text.clauses()) {
        let condition = match &clauses.body {
            Body::Delete(filter) => Some(filter.condition.as_deref().unwrap_or("1")),
            Body::Update { sets, filter, from: None } => {
                let columns: Vec<&str> =
                    sets.iter().flat_map(|set| &set.columns).map(String::as_str).collect();
                filter.condition.as_deref().filter(|text| ParsedSql::new(*text).mentions(&columns))
            }
            _ => None,
        };
        let has_copy = copies_of(ledger, &clauses.table).next().is_some();
        let Some(condition) = condition.filter(|_| !has_copy) else { continue };
        let sql = format!(
            "{} SELECT 1 FROM main.{} AS {} WHERE ({condition}\n)",
            clauses.with,
            ident(&clauses.table),
            ident(clauses.alias.as_ref().unwrap_or(&clauses.table))
        );
        match conn.has(WHAT, &sql, []) {
            Ok(false) => {}
            Err(error) if !error.is_statement_error() => return Err(error),
            _ => return Ok(true),
        }
    }
    Ok(false)
}

fn copies_of<'l>(ledger: &'l Ledger, table: &'l str) -> impl Iterator<Item = &'l Shape> {
    ledger.copied_shapes().filter(move |shape| shape.table.eq_ignore_ascii_case(table))
}
