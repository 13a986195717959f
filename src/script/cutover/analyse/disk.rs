//! Refuses a cut-over whose copies clearly do not fit on the disk. One that may fit begins, and
//! stops by the job's disk rule if it does not.

use std::collections::BTreeMap;

use rusqlite::Connection;

use super::plan::Plan;
use crate::analyse::Verb;
use crate::analyse::rehearse::Step;
use crate::db::free_space::in_mib;
use crate::db::{self, DbError, Table};
use crate::job::disk::space_for_rows;

/// The rows by which the columns of a table are weighed.
const ROWS_WEIGHED: u64 = 256;

/// Whether the copies may have far fewer rows than their sources.
pub(super) fn may_drop_rows(steps: &[Step]) -> bool {
    steps.iter().any(|step| match step.batched().map(|batched| batched.verb) {
        Some(Verb::Delete) => true,
        Some(Verb::Insert) => step.sql.has_any("where group distinct limit ignore replace"),
        _ => false,
    })
}

/// Why the disk is too small for copies that keep all rows, with the remedy.
pub(super) fn why_too_small(conn: &Connection, plan: &Plan) -> Result<Option<String>, DbError> {
    let used = db::used_bytes(conn)?;
    let Some(space) = space_for_rows(conn)?.filter(|space| space.lacks(used)) else {
        return Ok(None);
    };

    let mut copied = BTreeMap::new();
    for copy in plan.copies.iter().filter(|copy| copy.kept.is_none() && copy.storage().is_some()) {
        for root in plan.roots_of(copy) {
            copied.insert(root, bytes_in_copy(conn, root, &copy.shape.table)?);
        }
    }
    let needed = copied.values().sum();
    Ok(space.lacks(needed).then(|| {
        format!(
            "its copies need about {} of disk, without their indexes; {space}; free some space, or \
             `close` earlier migrations, whose pages are then reused",
            in_mib(needed)
        )
    }))
}

/// The bytes of those columns of table `source` that `copy` has too.
fn bytes_in_copy(conn: &Connection, source: &str, copy: &Table) -> Result<u64, DbError> {
    // An earlier file may have yet to create it.
    let Ok(table) = Table::read_to_index(conn, source) else { return Ok(0) };
    let is_kept =
        |name: &str| copy.stored_columns().any(|kept| kept.name.eq_ignore_ascii_case(name));
    let kept_columns: Vec<bool> =
        table.stored_columns().map(|column| is_kept(&column.name)).collect();

    let (mut kept, mut all) = (0, 1);
    for lengths in table.sample_lengths(conn, ROWS_WEIGHED)? {
        for (length, is_kept) in lengths.iter().zip(&kept_columns) {
            (kept, all) = (kept + u64::from(*is_kept) * (1 + length), all + 1 + length);
        }
    }
    Ok(db::size::packed(conn, &table.name)? * (1000 * kept / all) / 1000)
}
