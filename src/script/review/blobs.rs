//! Warns of what a file does to the application's BLOB handles.

use std::collections::BTreeSet;

use rusqlite::Connection;

use crate::analyse::rehearse::Step;
use crate::cutover::blob_handles::{list_copied, may_hold_blobs};
use crate::db::quote::ident;
use crate::db::{Column, DbError, Table};
use crate::job::report::planned::Warning;
use crate::migration::script::Ddl;
use crate::warning::Concern;
use crate::way::Decision;

const REMEDY: &str = "see `dotfill guide limits`";

/// `schema` has the tables as the `steps` find them, and `live` has the rows.
pub(crate) fn warn_of_blob_handles(
    (live, schema): (&Connection, &Connection),
    steps: &[Step],
    decision: &Decision,
) -> Result<Vec<Warning>, DbError> {
    let copied_by = |step| Some((step, copied_table(step)?));
    let mut copied: Vec<(&Step, &str)> = steps.iter().filter_map(copied_by).collect();
    if let Decision::CutOver { survey, .. } = decision {
        for (at, name) in list_copied(survey) {
            if !copied.iter().any(|(_, known)| known.eq_ignore_ascii_case(name)) {
                copied.extend(steps.get(at).map(|step| (step, name)));
            }
        }
    }
    let mut found = BTreeSet::new();
    for (step, name) in copied {
        if let Ok(table) = Table::read_to_index(schema, name)
            && may_hold_blobs((live, schema), &table)?
        {
            let message =
                "a write through a BLOB handle (sqlite3_blob_write) during the copy can be lost";
            found.insert((step.statement.line, message.to_owned()));
        }
    }
    if matches!(decision, Decision::InPlace { .. }) {
        found.extend(list_blocked(schema, steps));
    }
    let warning = |(line, message)| Concern::ConcurrentWrite.warning(line, message, REMEDY);
    Ok(found.into_iter().map(warning).collect())
}

/// The table that `step` copies as a part of a rebuild, or as an online alter.
fn copied_table(step: &Step) -> Option<&str> {
    match &step.rebuild {
        Some(part) => part.copies.then_some(part.table.as_str()),
        None => step.online_alter.as_ref().and(step.ddl()).and_then(Ddl::changed_table),
    }
}

/// The lines and messages for tables that have no column for an anchor.
fn list_blocked(schema: &Connection, steps: &[Step]) -> Vec<(usize, String)> {
    let is_blocked = |name: &&str| {
        Table::read_to_index(schema, name).is_ok_and(|table| {
            table.is_keyless() && table.stored_columns().all(Column::is_declared_blob)
        })
    };
    let mut found = Vec::new();
    for step in steps.iter().filter(|step| step.batched().is_some() && step.rebuild.is_none()) {
        found.extend(step.written_tables().filter(is_blocked).map(|name| {
            let message = format!(
                "{} has no key and only BLOB columns, so a BLOB handle may be unable to write it until the file has finished",
                ident(name)
            );
            (step.statement.line, message)
        }));
    }
    found
}
