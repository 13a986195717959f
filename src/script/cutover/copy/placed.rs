//! Checks the b-trees that have got finished pages, before any statement changes them.
//!
//! `SQLite` reads every record, and counts the rows. With rowids, a walk of the pages also checks
//! the order of the keys and the dividers above them. Without rowids, `SQLite` must find each row again by its key.

use parking_lot::Mutex;
use rusqlite::{Connection, params_from_iter};

use crate::db::quote::{all, ident};
use crate::db::{DbError, Doing, KeyKind, Range, Splitter, Sql, Table};
use crate::job::Job;
use crate::job::btree::schema::Object;
use crate::job::error::{Result, RunError};
use crate::job::ordered::{HandOut, ordered};
use crate::job::thresholds::thresholds;
use crate::pages::{self, Format};
use crate::script::cutover::pace;

const WHAT: &str = "check the pages of a copy";

/// Reads all of dotfill's table `name`, on several threads.
///
/// # Errors
/// [`RunError::Unverified`] if it is damaged.
pub(super) fn check(job: &mut Job<'_>, name: &str) -> Result<()> {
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
    match count_twice(job, name) {
        Ok([read, all]) if read == all => Ok(()),
        Ok([read, all]) => Err(damaged(format!("{read} of its {all} rows are in order"))),
        Err(RunError::Db(error)) if pages::is_damage(&error) => Err(damaged(error.to_string())),
        Err(error) => Err(error),
    }
}

/// The rows that pass the checks of all ranges, and all rows of the b-tree.
fn count_twice(job: &mut Job<'_>, name: &str) -> Result<[u64; 2]> {
    let readers = &*std::sync::Arc::clone(&job.pace.readers);
    let table = Table::read_to_index(job.conn(), name)?;
    let check = RangeCheck { table: &table, format: Format::of(job.conn())? };
    let total = Mutex::new(0);
    let cut = |hand_out: HandOut<'_, Range>| {
        let all = readers.read_long(|conn| Ok(table.count_rows(conn)?))?;
        *total.lock() = all;
        // Keys that are out of order could make the splitter go round in a circle.
        let mut left = all.saturating_mul(2) + thresholds().snapshot_rows * 256;
        let splitter = Splitter::new(&table, thresholds().snapshot_rows, None).estimating_rows();
        let mut counted = |range: Range| {
            left = left.saturating_sub(range.rows.max(1));
            left > 0 && hand_out(range)
        };
        readers.split(splitter, &mut counted).map(drop)
    };
    let work = |range: Range| readers.read(|conn| Ok(check.run(conn, &range)?));
    let threads = job.threads_in_snapshot();
    let read = std::thread::scope(|scope| {
        let mut results = ordered(scope, (threads, threads + 2), &cut, &work)?;
        let mut read = 0;
        loop {
            pace::await_next(job, &mut results)?;
            let Some(rows) = results.next().transpose()? else { return Ok::<_, RunError>(read) };
            read += rows;
        }
    })?;
    Ok([read, total.into_inner()])
}

struct RangeCheck<'r> {
    table: &'r Table,
    format: Format,
}

impl RangeCheck<'_> {
    /// How many rows of `range` are sound.
    fn run(&self, conn: &Connection, range: &Range) -> Result<u64, DbError> {
        let snapshot = conn.unchecked_transaction().doing(WHAT)?;
        let bounds = params_from_iter(range.parameters());
        let read: u64 = snapshot.value(WHAT, &self.query(range), bounds)?;
        let rowids = range.rowids().filter(|_| self.table.key_kind != KeyKind::WithoutRowid);
        let Some(rowids) = rowids else { return Ok(read) };

        let mut walked = 0;
        let root = Object::existing(&snapshot, &self.table.name)?.root();
        pages::walk(&mut pages::pages_of(conn)?, self.format, root, rowids, &mut |_, _| {
            walked += 1;
            Ok(())
        })?;
        Ok(if walked == read { read } else { 0 })
    }

    /// To reach the last column, `SQLite` reads the whole header of a record and its overflow pages.
    fn query(&self, range: &Range) -> String {
        let table = self.table;
        let is_field = |column: &&crate::db::Column| {
            column.key_position == 0 || table.key_kind == KeyKind::Rowid
        };
        let last = table.stored_columns().filter(is_field).last();
        let last = last.map_or("NULL".to_owned(), |column| ident(&column.name));
        let mut condition = table.scan.within(range);
        if table.key_kind == KeyKind::WithoutRowid {
            let terms = table.scan.terms.iter();
            let is_same =
                all(terms.map(|term| format!("b.{0}{1} = a.{0}", term.sql, term.collate)));
            condition =
                format!("{condition} AND (SELECT 1 FROM {} AS b WHERE {is_same})", table.sql());
        }
        format!(
            "SELECT count({last} IS x'00' COLLATE BINARY) FROM {} AS a NOT INDEXED WHERE {condition}",
            table.sql()
        )
    }
}
