//! What deleting objects means for the sets that a TOML migration has given them.
//!
//! A rollback restores a finished set with its object. In a plain table, the undo log has what the set's trigger did. On
//! cr-sqlite the restored row begins another life, which is given the adds of the one before. An open migration derives
//! the set from the restored list, unless its epoch is closed: then the set ends in transactions of its own.

use std::collections::BTreeSet;

use rusqlite::{Connection, params_from_iter};

use crate::analyse::Verb;
use crate::analyse::rehearse::Step;
use crate::db::quote::ident;
use crate::db::schema::Objects;
use crate::db::{DbError, Position, Sql, Table};
use crate::job::error::RunError;
use crate::job::lasting::{LASTING, LIFE, RESTORED, SetNames, WATCH, set_views};
use crate::migration::script::{Ddl, ParsedSql};
use crate::statement::ledger::Ledger;
use crate::text::name::SqlName;

/// The names of the triggers that a table of objects has while old writes are refused.
const EPOCH_GUARDS: &str = "_dotfill_[0-9]*_epoch_key";

/// Returns the definitions of the triggers that end a finished set when a row of `objects` is deleted.
pub(crate) fn read_set_endings(conn: &Connection, objects: &str) -> Result<Vec<String>, DbError> {
    Objects::triggers(conn).on_table(objects).matching(&format!("{LASTING}*_gone")).definitions()
}

/// The tables with the lives of objects whose sets can be restored, each with the name of the objects' table.
#[derive(Debug)]
pub(crate) struct RestorableSets(Vec<(SqlName, SqlName)>);

impl RestorableSets {
    pub fn read(conn: &Connection) -> Result<Self, DbError> {
        let mut sets = Vec::new();
        for view in set_views(conn).names()? {
            let find = |suffix| Objects::triggers(conn).named(&SetNames::of(&view).trigger(suffix));
            if let (Some(on_objects), Some(on_lives)) =
                (find("collides").first()?, find("restore").first()?)
            {
                sets.push((on_objects.table, on_lives.table));
            }
        }
        Ok(Self(sets))
    }

    /// Gives an object that was just inserted again the sets that its key had last.
    pub fn restore(
        &self,
        conn: &Connection,
        objects: &Table,
        key: impl Fn() -> Option<Position>,
    ) -> Result<(), DbError> {
        for (_, lives) in self.0.iter().filter(|(name, _)| name == objects.name) {
            let sql =
                format!("UPDATE {lives} SET {RESTORED} = {LIFE} WHERE {}", objects.key_match_sql());
            if let Some(Position(key)) = key() {
                conn.run("restore the set of an object", &sql, params_from_iter(key))?;
            }
        }
        Ok(())
    }
}

/// Returns a warning if rows of `objects` that a rollback restores do not get their sets back.
pub(crate) fn describe_lost_sets(
    conn: &Connection,
    objects: &str,
) -> Result<Option<String>, DbError> {
    let guards = Objects::triggers(conn).on_table(objects).matching(EPOCH_GUARDS);
    let is_lost = guards.exists()?;
    Ok(is_lost.then(|| {
        format!(
            "a set ends with its object, and a rollback cannot restore it while its migration refuses \
             old writes to {}: close that migration first, or see `dotfill guide set-storage`",
            ident(objects)
        )
    }))
}

/// Refuses a rollback that would restore objects without their sets.
pub(crate) fn check_restores_sets(
    conn: &Connection,
    id: &str,
    ledger: &Ledger,
) -> Result<(), RunError> {
    if !Objects::triggers(conn).matching(EPOCH_GUARDS).exists()? {
        return Ok(());
    }
    for shape in ledger.logged_shapes(conn)?.iter().filter(|it| it.verb == Verb::Delete) {
        if describe_lost_sets(conn, &shape.table)?.is_some() {
            let problem = format!(
                "it has deleted rows of {}, whose sets have ended with them and cannot be restored \
                 while old writes are refused",
                ident(&shape.table)
            );
            let remedy =
                "add --drop-anyway to restore the rows with empty sets, or `close` the file";
            return Err(RunError::refused(id, problem, remedy));
        }
    }
    Ok(())
}

/// Returns the tables from which `step` can delete rows.
fn shrunk_tables(step: &Step) -> impl Iterator<Item = &String> {
    step.writes().filter(|(_, writes)| writes.deletes).map(|(table, _)| table)
}

/// Returns the tables in which a `step` of `file` must end a finished set.
/// Only a statement on the table itself fires that trigger.
pub(crate) fn find_ended_sets<'s>(
    conn: &Connection,
    step: &'s Step,
    file: &[Step],
) -> Result<Vec<&'s str>, DbError> {
    let mut tables: Vec<_> = shrunk_tables(step).map(String::as_str).collect();
    if let Some(batched) = step.batched().filter(|one| one.may_replace()) {
        let table = batched.clauses.table.as_str();
        let watchers = Objects::triggers(conn).on_table(table);
        tables
            .extend(watchers.matching(&format!("{LASTING}*_{WATCH}*")).exists()?.then_some(table));
    }
    let mut found = Vec::new();
    for table in tables {
        if !read_set_endings(conn, table)?.is_empty() && !never_reuses_keys(conn, table, file)? {
            found.push(table);
        }
    }
    Ok(found)
}

/// Whether no later object gets the key of one that `steps` delete from `table`. Its adds can then
/// stay, because the view shows only those of existing objects.
fn never_reuses_keys(conn: &Connection, table: &str, steps: &[Step]) -> Result<bool, DbError> {
    let create = crate::db::definition(conn, "table", table)?.unwrap_or_default();
    if !ParsedSql::new(&create).has_any("autoincrement") {
        return Ok(false);
    }
    let key = Table::read(conn, table)?.key;
    let is_key =
        |name: &String| name == "ROWID" || key.iter().any(|column| column.name.as_str() == *name);
    let assigns_keys = steps.iter().flat_map(Step::writes).any(|(name, writes)| {
        name.eq_ignore_ascii_case(table) && (writes.inserts || writes.updates.iter().any(is_key))
    });
    let resets_counter = |step: &Step| match step.ddl() {
        Some(Ddl::Drop { name, .. } | Ddl::RenameTable { from: name, .. }) => name == table,
        _ => step.sql.mentions(&["sqlite_sequence"]),
    };
    Ok(!assigns_keys && !steps.iter().any(resets_counter))
}

/// Returns the warnings about the sets that a rollback of `steps` would not restore.
pub(crate) fn describe_deleted_sets(
    conn: &Connection,
    steps: &[Step],
) -> Result<Vec<String>, DbError> {
    let tables: BTreeSet<&String> = steps.iter().flat_map(shrunk_tables).collect();
    tables.into_iter().filter_map(|table| describe_lost_sets(conn, table).transpose()).collect()
}
