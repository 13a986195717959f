//! Gives a key number to each row that was written without cr-sqlite's triggers.
//!
//! Searching reads the table beside the index of its key numbers. A large table is spared that if the hashes of
//! its keys add up to those of the numbered keys that are not deleted. Counts would miss a changed key.
//! Nothing else works meanwhile, so all threads compare ranges of keys, each in a snapshot of its own.

use std::collections::BTreeMap;
use std::sync::Arc;

use rusqlite::{Connection, params_from_iter};
use xxhash_rust::xxh3::xxh3_64;

use crate::db::crdt::crsqlite::CrTable;
use crate::db::crdt::crsqlite::numbers::{MARKS_DELETED, SLICE_KEYS, json_array};
use crate::db::quote::list;
use crate::db::{self, Datum, DbError, Position, Range, Splitter, Sql, Table};
use crate::job::Job;
use crate::job::error::Result;
use crate::job::ordered::{Cut, ordered};

const WHAT: &str = "compare cr-sqlite's keys";
/// A table with more deleted rows is searched in any case.
const DELETED_MAX: usize = 1 << 20;
/// The most ranges in which keys are compared. Each reads the clock rows that are newer than the pass.
const RANGES_MAX: i64 = 64;
/// The keys that are sampled for each of them.
const SAMPLED_PER_RANGE: u8 = 8;

/// The key numbers of the deleted rows that a pass over the clock table meets, each in the snapshot of its slice.
pub(super) struct DeletedKeys {
    /// In ascending order; `None` once they are too many.
    keys: Option<Vec<i64>>,
    /// The condition that a clock row was written here after the pass began. It has an index.
    is_later: String,
}

impl DeletedKeys {
    pub fn before_pass(conn: &Connection, cr: &CrTable) -> Result<Self, DbError> {
        let is_local = if cr.has_site_versions { "site_id = 0" } else { "true" };
        let sql = format!("SELECT ifnull(max(db_version), 0) FROM {} WHERE {is_local}", cr.clock);
        let version: i64 = conn.value(WHAT, &sql, [])?;
        Ok(Self {
            keys: Some(Vec::new()),
            is_later: format!("{is_local} AND db_version > {version}"),
        })
    }

    /// Takes those of the next slice.
    pub fn extend(&mut self, keys: &[i64]) {
        self.keys.take_if(|all| all.len() + keys.len() > DELETED_MAX);
        if let Some(all) = &mut self.keys {
            all.extend(keys);
        }
    }

    /// The key numbers that were deleted or inserted here since the pass began, and whether each is
    /// deleted now. What another site has sent meanwhile may be missing.
    fn read_later(&self, conn: &Connection, cr: &CrTable) -> Result<BTreeMap<i64, bool>, DbError> {
        let (clock, is_later) = (&cr.clock, &self.is_later);
        let sql = format!(
            "SELECT key, {MARKS_DELETED} FROM {clock} WHERE {is_later} AND +col_name = '-1'"
        );
        Ok(conn.all(WHAT, &sql, [], |row| <(i64, bool)>::try_from(row))?.into_iter().collect())
    }

    /// Whether a `range` of `table` is known to have exactly the keys whose numbers are not deleted.
    fn has_same_keys(
        &self,
        conn: &Connection,
        cr: &CrTable,
        (table, range): (&Table, &Range),
    ) -> Result<bool, DbError> {
        let Some(deleted) = &self.keys else { return Ok(false) };
        let _snapshot = db::ensure_snapshot(conn)?;
        let (later, keys) = (self.read_later(conn, cr)?, list(table.keys()));
        let (within, bounds) = (table.scan.within(range), || params_from_iter(range.parameters()));

        let mut sum = 0_u64;
        let present = format!("SELECT {keys} FROM {} WHERE {within}", table.sql());
        db::scan(conn, (WHAT, &present), bounds(), &mut |row| {
            sum = sum.wrapping_add(xxh3_64(row.bytes()));
            Ok(true)
        })?;
        let numbered = format!("SELECT __crsql_key, {keys} FROM {} WHERE {within}", cr.pks);
        db::scan(conn, (WHAT, &numbered), bounds(), &mut |row| {
            let number = row.value(0).as_i64()?;
            let was_deleted = || deleted.binary_search(&number).is_ok();
            if !later.get(&number).copied().unwrap_or_else(was_deleted) {
                sum = sum.wrapping_sub(xxh3_64(row.span(&(1..row.len()))));
            }
            Ok(true)
        })?;
        Ok(sum == 0)
    }
}

/// Ranges of about equally many keys, which together have every row of a `table` that is walked by its key.
fn divide_keys(conn: &Connection, cr: &CrTable, table: &Table) -> Result<Vec<Range>, DbError> {
    let last = cr.last_number(conn)?;
    let count = (last / SLICE_KEYS).clamp(1, RANGES_MAX) * i64::from(SAMPLED_PER_RANGE);
    let numbers: Vec<i64> = (1..=count).map(|at| last / count * at).collect();
    let (keys, order) = (table.scan.columns(), table.scan.order());
    let sql = format!(
        "SELECT {keys} FROM (SELECT {}.* FROM {}) ORDER BY {order}",
        cr.pks,
        cr.keys_in_array()
    );
    let sampled = conn.all(WHAT, &sql, [json_array(&numbers)], db::cells)?;

    let (mut ranges, mut rest) = (Vec::new(), Range::beyond(None));
    for end in sampled.into_iter().step_by(SAMPLED_PER_RANGE.into()).skip(1) {
        // A comparison with NULL would leave rows in no range.
        if !end.contains(&Datum::Null) {
            let range;
            (range, rest) = rest.split_at(Position(end), 0);
            ranges.push(range);
        }
    }
    ranges.push(rest);
    Ok(ranges)
}

/// Whether each of `ranges` has the same keys in `table` as among the key numbers.
fn compare_keys(
    job: &mut Job<'_>,
    (cr, table): (&CrTable, &Table),
    ranges: &[Range],
    deleted: &DeletedKeys,
) -> Result<bool> {
    let (readers, threads) = (Arc::clone(&job.pace.readers), job.start_yielding_readers());
    let cut: Cut<'_, &Range> = &|to| {
        _ = ranges.iter().all(to);
        Ok(())
    };
    let compare = |range: &Range| {
        readers.read_long(|conn| Ok(deleted.has_same_keys(conn, cr, (table, range))?))
    };
    std::thread::scope(|scope| {
        for is_same in ordered(scope, (threads, 2 * threads), cut, &compare)? {
            job.turn()?;
            if !is_same? {
                return Ok(false);
            }
        }
        Ok(true)
    })
}

/// Numbers those rows, and returns whether there was one.
pub(super) fn number_keys(
    job: &mut Job<'_>,
    cr: &CrTable,
    table: &Table,
    deleted: &DeletedKeys,
) -> Result<bool> {
    let rows = SLICE_KEYS.unsigned_abs();
    // In the order of its key, the table is read beside the index of the key numbers.
    let mut by_key = table.clone();
    let has_order =
        table.key.iter().all(|key| key.collation == "BINARY" && !table.may_be_null(&key.name))
            && job.conn().setting::<String>("encoding")? == "UTF-8";
    if has_order {
        by_key.walk_by_key();
    }
    let table = &by_key;
    if table.count_rows_up_to(job.conn(), rows + 1)? > rows {
        let ranges =
            if has_order { divide_keys(job.conn(), cr, table)? } else { vec![Range::beyond(None)] };
        if compare_keys(job, (cr, table), &ranges, deleted)? {
            return Ok(false);
        }
    }
    let (readers, threads) = (Arc::clone(&job.pace.readers), job.start_yielding_readers());
    let cut: Cut<'_, Range> = &|to| readers.split(Splitter::new(table, rows, None), to).map(drop);
    let read = |range: Range| {
        let (what, sql) =
            ("look for rows without a key number", cr.merge_without_key(table, &range));
        let has_one = readers
            .read(|conn| Ok(conn.has(what, &sql, params_from_iter(range.parameters()))?))?;
        Ok(has_one.then_some(range))
    };
    std::thread::scope(|scope| {
        let mut has_numbered = false;
        for range in ordered(scope, (threads, 2 * threads), cut, &read)? {
            job.turn()?;
            let Some(range) = range? else { continue };
            let sql = cr.create_keys(table, &range);
            let done = job.session.transact(|conn| Ok(range.run(conn, "number keys", &sql)?))?;
            job.pace.after_commit(done, None);
            has_numbered = true;
        }
        Ok(has_numbered)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Rows 1 and 2 were deleted before the pass. `writes` come after it.
    fn is_explained(has_site_versions: bool, writes: &str) -> bool {
        let conn = Connection::open_in_memory().expect("a database");
        conn.execute_batch(
            "CREATE TABLE t (id INTEGER PRIMARY KEY); CREATE TABLE t__crsql_pks (__crsql_key INTEGER PRIMARY KEY, id);
             CREATE TABLE t__crsql_clock (key, col_name, col_version, db_version, site_id, PRIMARY KEY (key, col_name));
             WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 15000) INSERT INTO t__crsql_pks SELECT i, i FROM n;
             INSERT INTO t SELECT id FROM t__crsql_pks WHERE rowid > 2;
             INSERT INTO t__crsql_clock VALUES (1, '-1', 2, 7, 0), (2, '-1', 2, 5, 1)",
        )
        .expect("a replica");
        let cr = CrTable { has_site_versions, ..CrTable::named("t") };
        let mut deleted = DeletedKeys::before_pass(&conn, &cr).expect("a version");
        deleted.extend(&[1, 2]);
        conn.execute_batch(writes).expect(writes);
        let table = Table::read_to_index(&conn, "t").expect("a table");
        let ranges = divide_keys(&conn, &cr, &table).expect("ranges");
        assert_eq!(ranges.len(), 3);
        ranges.iter().all(|range| deleted.has_same_keys(&conn, &cr, (&table, range)).expect("one"))
    }

    #[test]
    fn too_many_deleted_rows_are_not_kept() {
        let mut deleted = DeletedKeys { keys: Some(Vec::new()), is_later: String::new() };
        deleted.extend(&(0..).take(DELETED_MAX).collect::<Vec<i64>>());
        assert_eq!(deleted.keys.as_ref().map(Vec::len), Some(DELETED_MAX));
        for later in [&[i64::MAX][..], &[]] {
            deleted.extend(later);
            assert_eq!(deleted.keys, None);
        }
    }

    #[test]
    fn no_write_of_the_application_hides_or_feigns_a_row_without_a_key_number() {
        let writes = [
            "",
            "INSERT INTO t VALUES (16000); INSERT INTO t__crsql_pks VALUES (15001, 16000)",
            "DELETE FROM t WHERE id = 9; INSERT INTO t__crsql_clock VALUES (9, '-1', 2, 8, 0)",
            "INSERT INTO t VALUES (2); REPLACE INTO t__crsql_clock VALUES (2, '-1', 3, 8, 0)",
            "REPLACE INTO t__crsql_clock VALUES (1, '-1', 4, 8, 0), (3, 'cell', 2, 9, 0)",
        ];
        for has_site_versions in [false, true] {
            for writes in writes {
                assert!(is_explained(has_site_versions, writes), "{writes}");
                for unseen in [
                    "INSERT INTO t VALUES (17000)",
                    "INSERT INTO t VALUES (-1)",
                    "UPDATE t SET id = 17000 WHERE id = 7",
                    "UPDATE t SET id = 17000 WHERE id = 14000",
                ] {
                    let writes = format!("{unseen}; {writes}");
                    assert!(!is_explained(has_site_versions, &writes), "{writes}");
                }
            }
        }
    }
}
