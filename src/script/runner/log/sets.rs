//! What deleting objects means for the sets that a TOML migration has given them.
//!
//! The undo log restores a finished set in a plain table. It cannot restore any other: on cr-sqlite a restored row begins
//! a new life, and an open migration ends the set in transactions of its own.

use std::collections::BTreeSet;

use rusqlite::Connection;

use crate::db::DbError;
use crate::db::crdt::crsqlite::CrTable;
use crate::db::quote::ident;
use crate::db::schema::Objects;
use crate::job::standing::{LASTING, VIEW_MARKER};
use crate::script::statement::analyse::rehearse::Step;

/// Returns the definitions of the triggers that end a finished set when a row of `objects` is deleted.
pub(crate) fn read_set_endings(conn: &Connection, objects: &str) -> Result<Vec<String>, DbError> {
    Objects::triggers(conn).on_table(objects).matching(&format!("{LASTING}*_gone")).definitions()
}

fn count_sets(conn: &Connection, objects: &str) -> Result<usize, DbError> {
    let views = Objects::of(conn).kinds(&["view"]).mentioning(VIEW_MARKER);
    Ok(views.mentioning(&format!("FROM {} AS t JOIN", ident(objects))).names()?.len())
}

/// Returns a warning if rows of `objects` that a rollback restores do not get their sets back.
pub(crate) fn describe_lost_sets(
    conn: &Connection,
    objects: &str,
) -> Result<Option<String>, DbError> {
    let is_lost = count_sets(conn, objects)? > read_set_endings(conn, objects)?.len();
    Ok(is_lost.then(|| {
        format!(
            "a set ends with its object, so a rollback restores deleted rows of {} without their \
             sets: see `dotfill guide set-storage`",
            ident(objects)
        )
    }))
}

/// Returns the warnings about the sets of the objects that `steps` delete.
pub(crate) fn describe_deleted_sets(
    conn: &Connection,
    steps: &[Step],
    is_cut_over: bool,
    keeps_undo: bool,
) -> Result<Vec<String>, DbError> {
    let effects = steps.iter().filter_map(Step::effects);
    let writes = effects.flat_map(|one| one.direct.iter().chain(one.triggers.values().flatten()));
    let tables: BTreeSet<&String> =
        writes.filter(|(_, writes)| writes.deletes).map(|(table, _)| table).collect();
    let mut warnings = Vec::new();
    for table in tables {
        if is_cut_over && count_sets(conn, table)? > 0 && !CrTable::exists(conn, table)? {
            warnings.push(format!(
                "a cut-over does not end the sets of the rows that it deletes from {}: delete their \
                 adds too, or a new row with the same key inherits them",
                ident(table)
            ));
        } else if keeps_undo {
            warnings.extend(describe_lost_sets(conn, table)?);
        }
    }
    Ok(warnings)
}
