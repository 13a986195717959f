//! Marks the old writes that count, because this replica has reported them while its epoch was
//! being closed. They are marked in order, so the marked notes always precede the others.

use rusqlite::Connection;

use super::forms::Forms;
use super::old_writes::has_elements;
use super::settle::OBJECTS_MAX;
use crate::db::quote::list;
use crate::db::{Datum, DbError, Sql, cells};
use crate::derived::kind::set::epoch::GONE;
use crate::derived::kind::set::mode::EpochSet;
use crate::derived::kind::set::sql::SetStore;
use crate::derived::pipeline::paced::write_each;
use crate::exchange::digest::dot::Dot;
use crate::job::Job;
use crate::job::error::Result;

const WHAT: &str = "mark old writes that count";

/// Returns the last note of each set.
pub(super) fn last_notes(conn: &Connection, sets: &[EpochSet]) -> Result<Vec<i64>, DbError> {
    let _snapshot = crate::db::ensure_snapshot(conn)?;
    let last = |set: &EpochSet| {
        let sql = format!("SELECT coalesce(max(rowid), 0) FROM {}", set.side("oldwrite"));
        conn.value(WHAT, &sql, [])
    };
    sets.iter().map(last).collect()
}

pub(super) fn are_all_marked(conn: &Connection, sets: &[EpochSet]) -> Result<bool, DbError> {
    for set in sets {
        let sql = format!("SELECT 1 FROM {} WHERE counts IS NULL", set.side("oldwrite"));
        if conn.has(WHAT, &sql, [])? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Marks the notes that exist now.
pub(super) fn mark_all(job: &mut Job<'_>, sets: &[EpochSet]) -> Result<()> {
    let last = last_notes(job.conn(), sets)?;
    mark_through(job, sets, &last)
}

/// Marks the notes of each set up to its entry in `last`.
pub(super) fn mark_through(job: &mut Job<'_>, sets: &[EpochSet], last: &[i64]) -> Result<()> {
    for (set, last) in sets.iter().zip(last) {
        let notes = set.side("oldwrite");
        let find = format!(
            "SELECT rowid FROM {notes} WHERE rowid > ?1 AND rowid <= ?2 AND counts IS NULL \
             ORDER BY rowid LIMIT {OBJECTS_MAX}"
        );
        let mark = format!("UPDATE {notes} SET counts = 1 WHERE rowid = ?1");
        let mut after = 0;
        loop {
            let ids: Vec<i64> = job.conn().all(WHAT, &find, (after, last), |row| row.get(0))?;
            let Some(&end) = ids.last() else { break };
            write_each(job, &ids, &mut 0, |conn, id| conn.run(WHAT, &mark, [id]))?;
            after = end;
        }
    }
    Ok(())
}

/// Returns the last notes, if those since `before` cannot have changed the digest of the old form.
///
/// The digest of a large table takes longer than the application ever goes without an insert.
pub(super) fn last_notes_if_unchanged(
    conn: &Connection,
    sets: &[EpochSet],
    before: &[i64],
) -> Result<Option<Vec<i64>>> {
    let _snapshot = crate::db::ensure_snapshot(conn)?;
    for (set, before) in sets.iter().zip(before) {
        if !are_empty_objects(conn, set, *before)? {
            return Ok(None);
        }
    }
    Ok(Some(last_notes(conn, sets)?))
}

/// Whether the notes `after` one are all about objects whose old form was empty, and has stayed so.
fn are_empty_objects(conn: &Connection, set: &EpochSet, mut after: i64) -> Result<bool> {
    let notes = set.side("oldwrite");
    let keys = list(set.target.side_keys());
    let may_have_changed = format!(
        "SELECT 1 FROM {notes} WHERE rowid > ?1 AND (written = {GONE} OR {} \
         OR ({keys}) IN (SELECT {keys} FROM {notes} WHERE rowid <= ?1))",
        has_elements(set, "source")
    );
    if conn.has(WHAT, &may_have_changed, [after])? {
        return Ok(false);
    }

    let page = format!(
        "SELECT rowid, {keys} FROM {notes} WHERE rowid > ?1 ORDER BY rowid LIMIT {OBJECTS_MAX}"
    );
    let forms = Forms::new(set, true);
    let store = SetStore::new(&set.target);
    let mut dots = set.target.dots.clone();
    loop {
        let rows: Vec<Vec<Datum>> = conn.all(WHAT, &page, [after], cells)?;
        for row in &rows {
            let key = &row[1..];
            dots.object(key.iter().map(Datum::as_ref));
            // A list that was emptied has left its adds.
            let is_migrated = |(element, dot): &(Datum, Datum)| {
                let first = dots.element(element.as_ref());
                Dot::stored(dot.as_ref()).is_some_and(|dot| first.life_of(dot).is_some())
            };
            if forms.old_form(conn, key)?.is_none_or(|old| !old.is_empty())
                || store.adds(conn, key)?.iter().any(is_migrated)
            {
                return Ok(false);
            }
        }
        let Some([Datum::Integer(end), ..]) = rows.last().map(Vec::as_slice) else {
            return Ok(true);
        };
        after = *end;
    }
}
