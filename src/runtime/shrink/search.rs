//! Removes the entries of deleted rows from FTS5 indexes, which keep them until their segments merge.

use rusqlite::Connection;

use super::MERGING;
use crate::db::schema::Objects;
use crate::db::{DbError, full_text};
use crate::job::error::Result;
use crate::job::search_merge::{SearchMerge, Segments};
use crate::job::upkeep::Upkeep;

/// The application's indexes that are worth merging.
pub(super) fn find_indexes(conn: &Connection) -> Result<Vec<String>, DbError> {
    list_indexes(conn).map_err(|error| Objects::virtual_tables(conn).explain(error))
}

fn list_indexes(conn: &Connection) -> Result<Vec<String>, DbError> {
    let mut found = Vec::new();
    for name in Objects::virtual_tables(conn).not_prefixed("_dotfill").names()? {
        if is_fts5(conn, &name)? && Segments::read(conn, &name)?.is_worth_merging() {
            found.push(name);
        }
    }
    Ok(found)
}

fn is_fts5(conn: &Connection, table: &str) -> Result<bool, DbError> {
    Ok(!full_text::fts5_tables(conn, table)?.is_empty())
}

/// Merges the segments of `table` into one. An unfinished merge is completed first, so that a budget
/// loses no work.
pub(super) fn optimize(job: &mut Upkeep<'_>, table: &str) -> Result<()> {
    merge(job, table, false)?;
    merge(job, table, true)
}

fn merge(job: &mut Upkeep<'_>, table: &str, mut begins: bool) -> Result<()> {
    let conn = job.session.conn();
    if !is_fts5(conn, table)? {
        return Ok(());
    }
    let segments = Segments::read(conn, table)?;
    let mut has_work = if begins { segments.is_worth_merging() } else { segments.is_merging };
    let (mut merge, mut pages_left) = (SearchMerge::new(table), segments.pages);
    job.pace.stage(MERGING, 0, pages_left);

    while has_work {
        job.pace.before_batch(&mut job.session)?;
        let budget = job.pace.budget();
        let done = job.session.transact_again(|conn| {
            // The application may have dropped the table.
            let exists = is_fts5(conn, table)?;
            Ok(if exists { merge.step(conn, begins, budget)? } else { Segments::default() })
        })?;
        let segments = job.pace.after_commit(done, None);
        let passed = pages_left.saturating_sub(segments.pages - segments.oldest_pages);
        job.pace.passed(passed);
        (pages_left, has_work, begins) = (pages_left - passed, segments.is_merging, false);
    }
    Ok(())
}
