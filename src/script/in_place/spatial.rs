//! Fills an empty R-Tree by building it aside.
//!
//! An R-Tree stores its rows both by their place and by their id, so in any order a batch dirties about a page for each
//! row. Instead, `SQLite` inserts the proposals of one snapshot into the same table of a private database. The inner
//! tables of that are copied in the order of their keys, and one transaction exchanges them for the empty ones.
//!
//! The statement then counts as [evaluated whole](super::staged), with all of its proposals written. Until then nothing
//! is recorded, so a stopped run begins again. If a row fails, or the application writes the R-Tree first, the batches
//! run as they do for any other table.

use std::sync::atomic::Ordering::Relaxed;

use rusqlite::Connection;
use rusqlite::types::ToSqlOutput;

use super::staged::{self, Evaluated, Spill};
use super::write::{Source, Writer};
use crate::analyse::rehearse::place;
use crate::analyse::{Batched, Verb};
use crate::db::effects::application_triggers;
use crate::db::keys::parameters;
use crate::db::quote::{ident, list};
use crate::db::schema::{Object, Objects};
use crate::db::violation::RowError;
use crate::db::{self, DbError, Doing, Sql};
use crate::job::btree;
use crate::job::cancellable::run_cancellable;
use crate::job::error::Result;
use crate::job::monitor::Stage;
use crate::job::state::Counters;
use crate::job::thresholds::thresholds;
use crate::migration::script::ParsedSql;
use crate::runner::reading::Reading;
use crate::runner::{Runner, aside};
use crate::statement::key::bind;
use crate::text::table::CreateVirtualTable;

const WHAT: &str = "build an R-Tree";
const MODULES: [&str; 3] = ["rtree", "rtree_i32", "geopoly"];
/// The suffixes of the inner tables. The first has one row for each row of the R-Tree.
const INNER: [&str; 3] = ["rowid", "node", "parent"];

/// Writes all rows of the statement if it is a large fill of an empty R-Tree. Returns whether it has.
pub(super) fn fill(
    runner: &mut Runner<'_, '_>,
    writer: &mut Writer<'_>,
    reading: &Reading,
) -> Result<bool> {
    if !may_build_aside(runner, writer) {
        return Ok(false);
    }
    let Some(tree) = Tree::find(runner.job.conn(), &writer.batched.clauses.table)? else {
        return Ok(false);
    };
    aside::discard(runner)?;
    let source = std::mem::replace(&mut writer.source, Source::Staged);
    let is_filled = tree.fill(runner, writer, reading);
    if !matches!(is_filled, Ok(true)) {
        writer.source = source;
    }
    let is_filled = is_filled?;
    aside::discard(runner).map(|()| is_filled)
}

/// Whether the statement is a large `INSERT` into a virtual table, has not begun, and need not stop midway.
fn may_build_aside(runner: &Runner<'_, '_>, writer: &Writer<'_>) -> bool {
    let (batched, remaining) = (writer.batched, runner.remaining());
    batched.verb == Verb::Insert
        && batched.target.is_none()
        && batched.query.calls.is_empty()
        && (batched.driver().is_none() || writer.change.rows_total > thresholds().paged_rows)
        && writer.change.counters.rows_passed == 0
        && runner.ledger.current().is_some_and(|current| current.staged.is_none())
        && !writer.pins.needs_snapshot()
        && !runner.ledger.settings.follows
        && !runner.job.pace.is_staged()
        && remaining.bytes.is_none()
        && remaining.time.is_none()
}

/// An R-Tree of the application.
struct Tree {
    name: String,
    definition: String,
}

impl Tree {
    /// Returns `None` unless `table` is an empty R-Tree that no trigger names, and whose inner tables have neither indexes
    /// nor triggers. A trigger that updates or deletes an entry during the build would not find it.
    fn find(conn: &Connection, table: &str) -> Result<Option<Self>, DbError> {
        let Some([_, name, definition]) = db::relation(conn, table)? else { return Ok(None) };
        let form = CreateVirtualTable::parse(&definition);
        if !form.is_some_and(|form| MODULES.contains(&form.module.as_str())) {
            return Ok(None);
        }
        let mut triggers = application_triggers(conn)?.into_iter();
        if triggers.any(|trigger| ParsedSql::new(trigger.sql.as_str()).mentions(&[&name])) {
            return Ok(None);
        }
        let tree = Self { name, definition };
        for suffix in INNER {
            if Objects::of(conn).on_table(&tree.inner_table(suffix)).names()?.len() != 1 {
                return Ok(None);
            }
        }
        Ok(tree.is_empty(conn)?.then_some(tree))
    }

    fn inner_table(&self, suffix: &str) -> String {
        format!("{}_{suffix}", self.name)
    }

    fn is_empty(&self, conn: &Connection) -> Result<bool, DbError> {
        let sql = format!("SELECT 1 FROM main.{}", ident(&self.inner_table(INNER[0])));
        Ok(!conn.has(WHAT, &sql, [])?)
    }

    fn fill(
        &self,
        runner: &mut Runner<'_, '_>,
        writer: &mut Writer<'_>,
        reading: &Reading,
    ) -> Result<bool> {
        // No note may become a mark between the snapshot and the exchange, which decides how those notes are judged.
        runner.transact_drained(writer.pass.as_ref(), |_, _| Ok(()))?;
        runner.job.pace.stage(Stage::Scanning, 0, 0);
        let (db, marks) = (runner.job.db.clone(), runner.marks.clone());
        let (batched, at) = (writer.batched, place(runner.job.migration, &writer.step.statement));
        let Evaluated { spill, seen, failures } = reading.long_snapshot(runner, |conn| {
            staged::evaluate(conn, (writer, &marks), (&db, false), (false, at))
        })?;
        if !failures.is_empty() {
            return Ok(false);
        }
        let page_size = runner.job.conn().setting("page_size")?;
        let built = run_cancellable(runner.job, &reading.leave, &mut |_| Ok(()), |_| {
            self.build(page_size, batched, spill, &|| reading.leave.load(Relaxed))
        })?;
        let Some((private, counters)) = built else { return Ok(false) };

        runner.job.pace.stage(Stage::Filling, 0, counters.rows_written);
        for suffix in INNER {
            self.copy_aside(runner, &private, suffix)?;
        }
        let mut change = writer.change.clone();
        (change.rows_total, change.counters) = (counters.rows_passed, counters);
        let is_filled = runner.commit(None, |conn, ledger| {
            if !self.is_empty(conn)? {
                return Ok(false);
            }
            let mut exchanged = Vec::new();
            for suffix in INNER {
                let mut own = Object::existing(conn, &self.inner_table(suffix))?;
                let mut built = Object::existing(conn, &aside::inner_table(ledger, suffix))?;
                std::mem::swap(&mut own.root_page, &mut built.root_page);
                exchanged.extend([own, built]);
            }
            btree::schema::write(conn, &exchanged)?;
            if let Some(current) = ledger.current_mut() {
                (current.is_whole, current.staged) = (true, Some(seen));
            }
            change.save(conn)?;
            Ok(true)
        })?;
        if is_filled {
            runner.rows_written += counters.rows_written;
            writer.pass = Writer::pass(writer.step, batched, &change, Some(seen));
            writer.change = change;
        }
        Ok(is_filled)
    }

    /// A private database whose R-Tree has the proposals of `spill`, and their counts. Returns `None` if one fails.
    fn build(
        &self,
        page_size: u32,
        batched: &Batched,
        spill: Spill,
        must_end: &dyn Fn() -> bool,
    ) -> Result<Option<(Connection, Counters)>> {
        let (conn, cache) = (db::open_private("").doing(WHAT)?, thresholds().whole_cache_kib);
        // The size of a page decides that of a node.
        let settings = format!(
            "PRAGMA page_size = {page_size}; PRAGMA journal_mode = OFF; PRAGMA cache_size = -{cache}; BEGIN"
        );
        conn.execute_batch(&settings).doing(WHAT)?;
        conn.execute_batch(&self.definition).doing(WHAT)?;

        let mut insert = conn.prepare(&batched.query.store_sql(&batched.clauses)).doing(WHAT)?;
        let mut counters = Counters::default();
        let is_complete = spill.read(&mut |proposals| {
            for row in &proposals.rows {
                bind(&mut insert, 1, proposals.new_values(row)).doing(WHAT)?;
                match insert.raw_execute().doing(WHAT) {
                    Ok(rows) => counters.rows_written += rows as u64,
                    Err(error) => return Ok(RowError::of(error).map(|_| false)?),
                }
            }
            counters.rows_passed += proposals.rows.len() as u64;
            Ok(!must_end())
        })?;
        drop(insert);
        Ok(is_complete.then_some((conn, counters)))
    }

    /// Copies the inner table with this `suffix` from the `private` database, at the job's pace.
    fn copy_aside(
        &self,
        runner: &mut Runner<'_, '_>,
        private: &Connection,
        suffix: &str,
    ) -> Result<()> {
        let select = format!("SELECT * FROM {} ORDER BY 1", ident(&self.inner_table(suffix)));
        let mut select = private.prepare(&select).doing(WHAT)?;
        let (width, copy) = (select.column_count(), aside::inner_table(&runner.ledger, suffix));
        let columns = list((1..width).map(|at| format!("c{at}")));
        let create = format!("CREATE TABLE main.{copy} (id INTEGER PRIMARY KEY, {columns})");
        runner.commit(None, |conn, _| Ok(conn.execute_batch(&create).doing(WHAT)?))?;

        let insert = format!("INSERT INTO main.{copy} VALUES ({})", parameters(width));
        let (mut rows, counted) = (select.raw_query(), u64::from(suffix == INNER[0]));
        let mut copy_some = |conn: &Connection, budget: &mut btree::Budget| {
            let mut insert = conn.prepare_cached(&insert)?;
            while let Some(row) = rows.next()? {
                let mut bytes = 0;
                for at in 0..width {
                    let value = row.get_ref(at)?;
                    bytes += value.as_bytes().map_or(size_of::<i64>(), <[u8]>::len) as u64;
                    insert.raw_bind_parameter(at + 1, ToSqlOutput::Borrowed(value))?;
                }
                insert.raw_execute()?;
                if !budget.spend(counted, bytes) {
                    return Ok(true);
                }
            }
            rusqlite::Result::Ok(false)
        };
        while btree::transact(runner.job, |conn, budget| Ok(copy_some(conn, budget).doing(WHAT)?))?
        {
        }
        Ok(())
    }
}
