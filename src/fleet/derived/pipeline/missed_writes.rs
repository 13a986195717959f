//! Finds the old writes that a closed epoch has missed while its triggers were gone, and notes them
//! as if they had arrived by replication.
//!
//! The transaction that restores the triggers only notes that this search is due. That note counts
//! as an undecided write, and the next job repeats a search that was interrupted.

use rusqlite::params_from_iter;

use super::paced::write_each;
use crate::db::keys::given;
use crate::db::quote::{ident, list};
use crate::db::{Pick, Splitter, Sql, cells, has_table};
use crate::derived::kind::set::epoch::{SEARCH_DUE, WRITTEN};
use crate::derived::kind::set::view::{row_value, without_add};
use crate::derived::kind::set::{OldForm, SetTarget};
use crate::job::Job;
use crate::job::error::Result;
use crate::job::state::side_table;

const WHAT: &str = "look for old writes that nobody has refused";
/// The objects that are read in one snapshot.
const RANGE_OBJECTS: u64 = 4096;

/// Does nothing unless a search is due.
pub(super) fn search(job: &mut Job<'_>, set: &SetTarget) -> Result<()> {
    let notes = side_table("oldwrite", set.n);
    if !has_table(job.conn(), &notes)? {
        return Ok(());
    }
    let find_due = format!("SELECT rowid FROM {notes} WHERE written = {SEARCH_DUE}");
    let due: Vec<i64> = job.conn().all(WHAT, &find_due, [], |row| row.get(0))?;
    if due.is_empty() {
        return Ok(());
    }

    let keys = list(set.keys());
    let note = note_object_sql(set, &notes);
    let mut splitter = Splitter::new(&set.table, RANGE_OBJECTS, None);
    while let Some(range) = splitter.next_range(job.conn())? {
        let in_range = set.table.select(&keys, Pick::Range(&range));
        let condition = format!("{} IN ({in_range})", row_value(&set.keys_of("t")));
        let find = format!("SELECT DISTINCT {keys} FROM ({})", without_add(set, &condition));
        let objects = job.conn().all(WHAT, &find, params_from_iter(range.parameters()), cells)?;
        write_each(job, &objects, &mut 0, |conn, key| {
            conn.run(WHAT, &note, params_from_iter(key))
        })?;
    }
    let delete = format!("DELETE FROM {notes} WHERE rowid = ?1 AND written = {SEARCH_DUE}");
    write_each(job, &due, &mut 0, |conn, id| conn.run(WHAT, &delete, [id]))
}

/// Returns the statement that notes the missed writes of the object `?1..`.
fn note_object_sql(set: &SetTarget, notes: &str) -> String {
    let is_object = given(set.keys_of("t"));
    let written = match &set.old {
        OldForm::Column { column, .. } => format!(
            "SELECT {}, t.{} FROM {} AS t WHERE {is_object}",
            list(set.keys_of("t")),
            ident(column),
            set.table.sql()
        ),
        OldForm::Rows { .. } => without_add(set, &is_object),
    };
    let sides = list(set.side_keys());
    format!("INSERT INTO {notes} (written, {sides}, source) SELECT {WRITTEN}, * FROM ({written})")
}
