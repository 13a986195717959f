//! Makes the rollback of one statement cheap, and warns if it is not.

use std::sync::Arc;

use rusqlite::Connection;

use super::Replay;
use super::outline::{Summary, has_name, list_own_indexes};
use super::whole::{delete_records, is_large};
use crate::analyse::Verb;
use crate::connection::set_foreign_keys;
use crate::db::crdt::crsqlite::CrTable;
use crate::db::effects::application_triggers;
use crate::db::foreign_keys::ForeignKey;
use crate::db::quote::{ident, shown};
use crate::db::schema::Object;
use crate::db::{self, DbError, Doing, KeyKind, Sql};
use crate::job::error::Result;
use crate::job::thresholds::thresholds;
use crate::job::{Job, btree};
use crate::runner::Runner;
use crate::runner::log::block::{Shape, Tables};
use crate::runner::log::kept::KEPT;
use crate::runner::wasteful::wasteful_bytes;
use crate::statement::ledger::Record;
use crate::text::name::SqlName;

/// So many rows, in at least so many batches, show what the remaining ones will write.
const MEASURED_ROWS: u64 = 2000;
const MEASURED_BATCHES: u64 = 8;

/// Projects what the rollback of a statement writes from its latest batches. The undo log has no
/// statement that a trial on a sample could run.
pub(super) struct Meter {
    table: String,
    /// With its indexes.
    table_bytes: u64,
    rows_left: u64,
    bytes_written: u64,
    /// The batches, rows and bytes since the last projection.
    latest: (u64, u64, u64),
}

impl Meter {
    /// Counts a batch. Returns a warning if the statement's rollback is wasteful.
    fn add_batch(&mut self, rows: u64, page_bytes: u64) -> Option<String> {
        // Each page is written to the WAL, and by a checkpoint.
        let bytes = 2 * page_bytes;
        self.rows_left = self.rows_left.saturating_sub(rows);
        self.bytes_written += bytes;
        self.latest = (self.latest.0 + 1, self.latest.1 + rows, self.latest.2 + bytes);
        if self.latest.0 < MEASURED_BATCHES || self.latest.1 < MEASURED_ROWS {
            return None;
        }
        let (_, rows, bytes) = std::mem::take(&mut self.latest);
        let all = self.bytes_written + bytes / rows * self.rows_left;
        (all > wasteful_bytes(self.table_bytes)).then(|| {
            format!(
                "the rollback of table {} writes about {} MiB, {} times that table, because each batch changes index \
                 pages all over the file; with --reversible, a file is rolled back by a copy",
                shown(&ident(&self.table)),
                all >> 20,
                all / self.table_bytes.max(1)
            )
        })
    }
}

impl Replay<'_> {
    /// Prepares to undo the statement whose last record is `last`. Returns true if its records
    /// are gone, because what they have filled is dropped.
    pub(super) fn begin_statement(
        &mut self,
        runner: &mut Runner<'_, '_>,
        last: &Record,
        restored: &mut u64,
    ) -> Result<bool> {
        self.meter = None;
        if last.position == KEPT {
            return Ok(false);
        }
        let (mut records, mut shapes) = (Vec::<Arc<Summary>>::new(), Vec::<Shape>::new());
        for id in (1..=last.id).rev() {
            let summary = self.outline.summarise(runner.job.conn(), &runner.ledger, id)?;
            let Some(summary) = summary.filter(|one| one.position == last.position) else { break };
            for shape in summary.shapes.iter() {
                if !shapes.contains(shape) {
                    shapes.push(shape.clone());
                }
            }
            records.push(summary);
        }
        let Some(first) = records.last() else { return Ok(false) };
        let Some(table) = shapes.first().map(|shape| shape.table.clone()) else {
            // What these records have filled is gone.
            return delete_records(runner, first.id).map(|()| true);
        };
        let rows: u64 = records.iter().map(|record| record.entries).sum();
        if rows < thresholds().dropped_rows && !is_large(runner.job.conn(), &table)? {
            return Ok(false);
        }

        if self.drop_whole(runner, &table, &[], restored)? {
            return Ok(true);
        }
        self.drop_own_indexes(runner, &shapes)?;
        self.meter = find_meter(runner.job.conn(), &shapes, rows)?;
        Ok(false)
    }

    /// Counts a batch of the statement, and warns once if its rollback is wasteful.
    pub(super) fn measure_batch(&mut self, job: &Job<'_>, rows: u64, pages: u64) {
        let bytes = job.pace.wal.bytes(pages);
        if let Some(warning) = self.meter.as_mut().and_then(|meter| meter.add_batch(rows, bytes)) {
            job.monitor.warn(&warning);
            self.meter = None;
        }
    }

    /// Drops the file's indexes that restoring entries of these `shapes` would change. Their records
    /// stay, and later find nothing to do.
    fn drop_own_indexes(&mut self, runner: &mut Runner<'_, '_>, shapes: &[Shape]) -> Result<()> {
        for shape in shapes {
            let (conn, ledger) = (runner.job.conn(), &runner.ledger);
            let undos = self.outline.list_undos(conn, ledger)?;
            let mut indexes = list_own_indexes(conn, &undos, &shape.table)?;
            indexes.retain(|index| changes_index(shape, index));
            if indexes.is_empty() || CrTable::exists(conn, &shape.table)? {
                continue;
            }
            let logged = ledger.read_shapes(conn, &[], "1")?;
            for index in indexes {
                if may_be_searched(runner.job.conn(), &index, &logged)? {
                    continue;
                }
                crate::alter::clean_up(runner)?;
                btree::transact(runner.job, |conn, _| {
                    set_foreign_keys(conn, false)?;
                    self.large.take_entries(conn, self.id, &index.name)?;
                    let sql = format!("DROP INDEX {}", ident(&index.name));
                    Ok(conn.execute_batch(&sql).doing("roll back a change of the schema")?)
                })?;
                self.restorer.read_schema_again(runner.job.conn())?;
            }
        }
        Ok(())
    }
}

fn changes_index(shape: &Shape, index: &Object) -> bool {
    // The columns of an automatic index are not in its definition.
    index.kind == "index"
        && (shape.verb != Verb::Update
            || index.sql.is_none()
            || shape.columns.iter().any(|column| has_name(index.definition(), column)))
}

/// Whether a foreign key or a trigger may need `index` while the rollback undoes the `logged` shapes.
/// Each of their searches would read the whole table otherwise.
fn may_be_searched(conn: &Connection, index: &Object, logged: &[Shape]) -> Result<bool, DbError> {
    let sql = "SELECT name FROM pragma_index_info(?1) WHERE name NOT NULL";
    let columns: Vec<String> = conn.all("read the schema", sql, [&index.name], |row| row.get(0))?;
    let is_first = |name: &SqlName| columns.first().is_some_and(|it| it == name);
    let is_logged = |table: &str| logged.iter().any(|shape| shape.table == table);
    let searches = |key: &ForeignKey| {
        key.parent == index.table && key.columns.iter().any(|(_, parent)| is_first(parent))
            || key.child == index.table
                && is_logged(&key.parent)
                && key.columns.iter().any(|(child, _)| is_first(child))
    };
    let may_search = |sql: &str| {
        has_name(sql, &index.table)
            && (has_name(sql, &index.name) || columns.first().is_none_or(|it| has_name(sql, it)))
    };
    Ok(ForeignKey::all(conn)?.iter().any(searches)
        || application_triggers(conn)?.iter().any(|trigger| may_search(&trigger.sql)))
}

/// A meter for `rows` entries of `shapes`, if they change a b-tree that may be in another order.
fn find_meter(conn: &Connection, shapes: &[Shape], rows: u64) -> Result<Option<Meter>, DbError> {
    let (mut tables, mut trees, mut scattered) = (Tables::default(), Vec::new(), None);
    for shape in shapes {
        let objects = Object::of_table(conn, &shape.table)?;
        let is_ordered_by_key =
            tables.get(conn, &shape.table)?.is_some_and(|it| it.key_kind == KeyKind::WithoutRowid);
        if objects.iter().any(|index| changes_index(shape, index))
            || is_ordered_by_key && shape.verb != Verb::Update
        {
            scattered.get_or_insert_with(|| shape.table.clone());
        }
        trees.extend(objects.into_iter().map(|object| object.name.to_string()));
    }
    let Some(table) = scattered.filter(|_| rows >= MEASURED_ROWS) else { return Ok(None) };
    trees.sort_unstable();
    trees.dedup();
    let table_bytes = db::size::estimated(conn, &trees)?.iter().sum();
    Ok(Some(Meter {
        table: table.into(),
        table_bytes,
        rows_left: rows,
        bytes_written: 0,
        latest: (0, 0, 0),
    }))
}
