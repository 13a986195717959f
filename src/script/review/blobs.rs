//! Warns of what a file does to the application's BLOB handles.

use rusqlite::Connection;

use crate::analyse::rehearse::Step;
use crate::cutover::blob_handles::{list_copied, may_hold_blobs};
use crate::db::quote::ident;
use crate::db::{Column, DbError, Table};
use crate::job::report::planned::Warning;
use crate::migration::script::Ddl;
use crate::text::name::SqlName;
use crate::warning::Concern;
use crate::way::Decision;

const DELAYS: &str =
    "a write through a BLOB handle (sqlite3_blob_write) during the copy can prevent the switch";
const REMEDY: &str = "see `dotfill guide limits`";

/// `schema` has the tables as the `steps` find them, and `live` has the rows.
pub(crate) fn warn_of_blob_handles(
    (live, schema): (&Connection, &Connection),
    steps: &[Step],
    decision: &Decision,
) -> Result<Vec<Warning>, DbError> {
    let copied_by = |step| Some((step, copied_table(step)?));
    let mut copied: Vec<(&Step, &SqlName)> = steps.iter().filter_map(copied_by).collect();
    if let Decision::CutOver { survey, .. } = decision {
        for (at, name) in list_copied(survey) {
            if !copied.iter().any(|(_, known)| *known == name) {
                copied.extend(steps.get(at).map(|step| (step, name)));
            }
        }
    }
    let mut found = Vec::new();
    for (step, name) in copied {
        let Ok(table) = Table::read_to_index(schema, name) else { continue };
        // Files allow and deny this case by the name that it has had since before the others.
        let concern = if step.rebuild.is_some() && table.has_blobs() {
            Concern::ConcurrentWrite
        } else if may_hold_blobs((live, schema), &table)? {
            Concern::BlobHandle
        } else {
            continue;
        };
        found.push(concern.warning(step.statement.line, DELAYS.to_owned(), REMEDY));
    }
    if matches!(decision, Decision::InPlace { .. }) {
        found.extend(warn_of_blocked(schema, steps));
    }
    found.dedup_by_key(|warning| (warning.line, warning.to_string()));
    Ok(found)
}

/// The table that `step` copies as a part of a rebuild, or as an online alter.
fn copied_table(step: &Step) -> Option<&SqlName> {
    match &step.rebuild {
        Some(part) => part.copies.then_some(&part.table),
        None => step.online_alter.as_ref().and(step.ddl()).and_then(Ddl::changed_table),
    }
}

/// The warnings for tables that have no column for an anchor.
fn warn_of_blocked(schema: &Connection, steps: &[Step]) -> Vec<Warning> {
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
            Concern::BlobHandle.warning(step.statement.line, message, REMEDY)
        }));
    }
    found
}
