//! Checks the b-trees of a cut-over's table copies after dotfill has appended leaf pages to them directly, without SQL.
//! The check runs before any statement changes them.
//!
//! `SQLite` reads every record, and counts the rows. A walk of the pages also checks the order of the keys, and the
//! dividing keys in the interior pages. If only `SQLite` can compare the keys, it must instead find each row again by
//! its key.

use std::sync::Arc;

use rusqlite::{Connection, params_from_iter};

use crate::cutover::pace;
use crate::db::quote::{all, ident};
use crate::db::{DbError, Doing, KeyKind, Range, Splitter, Sql, Table, size, threads};
use crate::job::Job;
use crate::job::btree::order::RowOrder;
use crate::job::btree::schema::Object;
use crate::job::error::{Result, RunError};
use crate::job::ordered::{HandOut, ordered};
use crate::pages;

const WHAT: &str = "check the pages of a copy";
/// The size of a range of keys that one thread checks at a time. It is small enough that the walk of the pages still
/// finds them in the reader's cache after the query has read them. Smaller ranges would leave cores idle.
const RANGE_BYTES: u64 = 768 << 10;
const RANGE_ROWS: (u64, u64) = (256, 32_768);
/// How many checked ranges may queue up while the job's own thread waits for a core to collect their results.
const RANGES_AHEAD: usize = 32;

/// Checks the b-tree of dotfill's table `name`, by reading all of it on several threads. `rows` is its approximate
/// number of rows.
///
/// # Errors
/// [`RunError::Unverified`] if the table is damaged.
pub(crate) fn check(job: &mut Job<'_>, name: &str, rows: u64) -> Result<()> {
    let id = job.id().to_owned();
    let damaged = |problem: String| RunError::Unverified {
        migration: id.clone(),
        rows: 1,
        example: Some(format!("the pages of {name}: {problem}")),
        diverged: false,
        remedy: format!(
            "the application's tables are unchanged; check the disk and `PRAGMA integrity_check`, \
             then discard the copy with `dotfill rollback {id} --db FILE`, and run the file with \
             --no-pages"
        ),
    };
    match read_all(job, name, rows) {
        Ok(true) => Ok(()),
        Ok(false) => Err(damaged("its keys are out of order".to_owned())),
        Err(RunError::Db(error)) if pages::is_damage(&error) => Err(damaged(error.to_string())),
        Err(error) => Err(error),
    }
}

/// Whether all ranges of the table pass their checks. Together, the ranges cover all keys.
fn read_all(job: &mut Job<'_>, name: &str, rows: u64) -> Result<bool> {
    let readers = &*Arc::clone(&job.pace.readers);
    let table = Table::read_to_index(job.conn(), name)?;
    let has_rowids = table.key_kind != KeyKind::WithoutRowid;
    let check = RangeCheck { table: &table, order: RowOrder::of(job.conn(), &table)? };
    // In a table without rowids, only the total count shows that the ranges have covered all rows.
    let total = if has_rowids { None } else { Some(table.count_rows(job.conn())?) };
    let row_bytes = (size::guessed(job.conn(), name)? / rows.max(1)).max(1);
    let range_rows = (RANGE_BYTES / row_bytes).clamp(RANGE_ROWS.0, RANGE_ROWS.1);
    let cut = |hand_out: HandOut<'_, Range>| {
        let splitter = Splitter::new(&table, range_rows, None).estimating_rows();
        let end = readers.split(splitter, hand_out)?;
        hand_out(Range::beyond(end));
        Ok(())
    };
    let work = |range: Range| {
        threads::leave_headroom();
        readers.read(|conn| Ok(check.run(conn, &range)?))
    };
    let threads = job.threads_in_snapshot();
    std::thread::scope(|scope| {
        let mut results = ordered(scope, (threads, threads + RANGES_AHEAD), &cut, &work)?;
        let mut read = 0;
        loop {
            pace::await_next(job, &mut results)?;
            match results.next().transpose()? {
                None => return Ok(total.is_none_or(|total| total == read)),
                // Stop once the count exceeds the total, because keys that are out of order could make the code that
                // splits the table into ranges loop forever.
                Some(Some(rows)) if total.is_none_or(|total| read + rows <= total) => read += rows,
                Some(_) => return Ok(false),
            }
        }
    })
}

struct RangeCheck<'r> {
    table: &'r Table,
    order: Option<RowOrder>,
}

impl RangeCheck<'_> {
    /// Counts the rows in `range`. Returns `None` if they are out of order.
    fn run(&self, conn: &Connection, range: &Range) -> Result<Option<u64>, DbError> {
        let snapshot = conn.unchecked_transaction().doing(WHAT)?;
        let bounds = params_from_iter(range.parameters());
        let (read, found): (u64, u64) = snapshot
            .first(WHAT, &self.query(range), bounds, |row| row.try_into())?
            .unwrap_or_default();
        let Some(order) = &self.order else { return Ok((read == found).then_some(read)) };
        if order.start_of(range) >= order.sort_key(&range.through) {
            return Ok(None);
        }

        let mut walked = 0;
        let root = Object::existing(&snapshot, &self.table.name)?.root();
        order.walk(&mut pages::pages_of(conn)?, root, range, |_| {
            walked += 1;
            Ok(())
        })?;
        Ok((walked == read).then_some(read))
    }

    /// The query that reads the rows of `range`. It asks for the last column, because `SQLite` must then read the whole
    /// header of each record, and its overflow pages.
    fn query(&self, range: &Range) -> String {
        let table = self.table;
        let is_field = |column: &&crate::db::Column| {
            column.key_position == 0 || table.key_kind == KeyKind::Rowid
        };
        let last = table.stored_columns().filter(is_field).last();
        let last = last.map_or("NULL".to_owned(), |column| ident(&column.name));
        let found = if self.order.is_none() {
            let terms = table.scan.terms.iter();
            let is_same =
                all(terms.map(|term| format!("b.{0}{1} = a.{0}", term.sql, term.collate)));
            format!("count((SELECT 1 FROM {} AS b WHERE {is_same}))", table.sql())
        } else {
            "0".to_owned()
        };
        format!(
            "SELECT count({last} IS x'00' COLLATE BINARY), {found} FROM {} AS a NOT INDEXED WHERE {}",
            table.sql(),
            table.scan.within(range)
        )
    }
}
