//! A table that became a CRR after dotfill had begun to fill it as a plain table.
//!
//! `crsql_as_crr` gives every cell a clock row at version 1, so derived values look like users' values from then on,
//! here and on every replica that receives them. Only the operator knows whether they were sent yet. Until the
//! operator decides, nothing is derived or verified, and the record of which cells are managed is kept.

use rusqlite::{Connection, params_from_iter};

use crate::db::crdt::crsqlite::CrTable;
use crate::db::keys::{has_row_key, same};
use crate::db::quote::{ident, list, text};
use crate::db::{Datum, DbError, Range, Splitter, Sql, cells};
use crate::derived::kind::Subject;
use crate::derived::kind::column::Target;
use crate::derived::kind::column::notes::NoteKind;
use crate::derived::kind::set::SetTarget;
use crate::derived::kind::set::mode::add_columns;
use crate::derived::pipeline::prepare::Prepared;
use crate::job::Job;
use crate::job::error::{Result, RunError};
use crate::job::pace::Batch;
use crate::job::state::{self, ChangeRow};

/// The rows whose clock rows one transaction corrects.
const RANGE_ROWS: u64 = 1000;
const WHAT: &str = "make derived values managed again";

/// Whether the table of a followed change has become a CRR, and the operator has not decided yet.
pub(crate) fn is_converted(change: &ChangeRow, subject: &Subject) -> bool {
    change.was_plain && subject.is_followed() && subject.is_replicated()
}

/// The problem, for messages.
pub fn describe(table: &str) -> String {
    format!(
        "table {} became a CRR after it was filled, so cr-sqlite replicates its derived values as if users had \
         written them, and they would no longer follow their sources",
        ident(table)
    )
}

/// The operator's two choices.
pub fn remedy(id: &str) -> String {
    format!(
        "if no other replica has received them yet, `dotfill run {id} --db FILE --retry` makes them derived values \
         again; otherwise `dotfill close {id} --db FILE` keeps them as ordinary data"
    )
}

/// Carries out the operator's decision about a converted table, or refuses to continue without one.
pub(crate) fn resolve(
    job: &mut Job<'_>,
    Prepared { subject, change }: &mut Prepared,
) -> Result<()> {
    if !is_converted(change, subject) {
        return Ok(());
    }
    let outcome = if job.options.retry {
        let mut splitter = Splitter::new(subject.table(), RANGE_ROWS, None);
        // Before the ownership scan has ended, nothing is filled.
        while let Some(range) = splitter.next_range(job.conn())?.filter(|_| change.seeded) {
            job.turn()?;
            let done = job.session.transact_again(|conn| {
                subject.as_column().map_or(Ok(()), |column| reclaim_cells(conn, column, &range))?;
                Ok(subject.as_set().map_or(Ok(()), |set| reclaim_adds(conn, set, &range))?)
            })?;
            job.pace.after_commit(done, Batch { rows_written: 0, ..Batch::rows(range.rows) });
        }
        "its derived values are managed again"
    } else if job.options.close {
        "its values stay as they are, as ordinary data"
    } else {
        return Err(RunError::refused(job.id(), describe(&change.table), remedy(job.id())));
    };
    let detail =
        format!("table {} became a CRR after it was filled: {outcome}", ident(&change.table));
    job.monitor.warn(&detail);
    change.was_plain = false;
    job.session.transact_again(|conn| {
        subject.as_column().map_or(Ok(()), |column| column.install_rule(conn))?;
        state::event(conn, &change.migration, "became-crr", &detail)?;
        Ok(change.save(conn)?)
    })?;
    Ok(())
}

/// Sets the clock rows of a range's managed cells to version 0. A cell that no longer holds its derived value, and
/// whose source was not written, is left to the user who may have written it.
fn reclaim_cells(conn: &Connection, column: &Target, range: &Range) -> Result<(), DbError> {
    let (table, Some(cr)) = (&column.table, column.layout.crsqlite()) else { return Ok(()) };
    let (user, dirty) = (column.user_table(), column.dirty_table());
    let is_noted = |kinds: &[NoteKind]| {
        let kinds = list(kinds.iter().map(|kind| kind.code().to_string()));
        format!(
            "EXISTS (SELECT 1 FROM {dirty} WHERE {} AND kind IN ({kinds}))",
            has_row_key(&dirty, table)
        )
    };
    let by_user =
        [NoteKind::Target { same: false }, NoteKind::Insert { unwritten: false }, NoteKind::Key];
    let sql = format!(
        "UPDATE {} SET col_version = 0 WHERE col_name = {} AND col_version = 1 AND coalesce(site_id, 0) = 0 \
         AND key IN (SELECT {} FROM {} AND CASE WHEN {} OR {} OR EXISTS (SELECT 1 FROM {user} WHERE {}) THEN 0 \
         WHEN {} THEN 1 ELSE NOT ({}) END)",
        cr.clock,
        text(&column.column),
        cr.key_of_row(table),
        table.rows(range),
        column.is_unwritten(&column.column_sql()),
        is_noted(&by_user),
        has_row_key(&user, table),
        is_noted(&[NoteKind::Source]),
        column.differs_from(&column.derived())
    );
    range.run(conn, WHAT, &sql).map(drop)
}

/// Deletes the clock rows of a range's migrated adds.
fn reclaim_adds(conn: &Connection, set: &SetTarget, range: &Range) -> Result<(), DbError> {
    let CrTable { clock, pks, .. } = CrTable::named(&set.adds);
    let columns = add_columns(set);
    let parameters: Vec<String> = (1..=columns.len()).map(|i| format!("?{i}")).collect();
    let delete = format!(
        "DELETE FROM {clock} WHERE col_version = 1 AND coalesce(site_id, 0) = 0 \
         AND key = (SELECT __crsql_key FROM {pks} WHERE {})",
        same(&columns, &parameters)
    );
    let select = set.adds_sql(crate::db::Pick::Range(range));
    let mut dots = set.dots.clone();
    for add in conn.all(WHAT, &select, params_from_iter(range.parameters()), cells)? {
        let [key @ .., element, dot] = &add[..] else { continue };
        dots.object(key.iter().map(Datum::as_ref));
        if *dot == dots.element(element.as_ref()).into() {
            conn.run(WHAT, &delete, params_from_iter(&add))?;
        }
    }
    Ok(())
}
