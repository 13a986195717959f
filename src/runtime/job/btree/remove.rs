//! Drops tables and indexes without a long lock.
//!
//! Deleting a table's rows dirties a page of each index for each row. So one short transaction turns every b-tree into a
//! holder of its own. Its pages then go to the freelist without being written; where that is not possible, it is emptied
//! from its first key on. `DROP` frees pages without writing them too, and is used as soon as it delays nobody.
//! A b-tree whose pages that first transaction can [free](super::free) needs no holder.

use std::sync::Arc;
use std::time::{Duration, Instant};

use rusqlite::{Connection, params_from_iter};

use super::batch::{self, count_pages};
use super::build::{NULL_INDEX_BYTES, NULL_INDEX_LOCK};
use super::free::{WholeTrees, free_in_steps, writes_freed_pages};
use super::holder::{Holder, Stage, has_orphans, remove_orphans};
use super::late_nulls::may_have_got_null;
use super::layout::{Field, Layout, close_imposters};
use super::schema::{self, Object};
use crate::db::crdt::reader;
use crate::db::quote::{all, chain, ident, list};
use crate::db::{self, Datum, DbError, Doing, Sql, WalMark};
use crate::job::Job;
use crate::job::cancellable::run_cancellable;
use crate::job::error::{Result, RunError};

const WHAT: &str = "drop a table or an index";

/// The bytes that one `DROP` may free while others use the database, for each millisecond of `--max-lock`. Their pages have
/// just been counted and so are cached, and the `DROP` takes a fraction of that time.
const DROP_BYTES_PER_MS: u64 = 160 << 10;
/// The bounds of `--max-lock` for that purpose, in milliseconds.
const DROP_MS: (u128, u128) = (4, 100);
/// The bytes that one `DROP` may free if it writes a page for each: `secure_delete` clears it, and `auto_vacuum = FULL` moves
/// a page from the end of the file into it.
const WRITING_DROP_BYTES: u64 = 256 << 10;
/// A `DROP` cannot be interrupted. In a database that is larger than this, the job therefore first works in batches for
/// some time, to see whether an application connects.
const LARGE_DATABASE_BYTES: u64 = 256 << 20;
const WATCH: Duration = Duration::from_secs(1);
/// After so many outdated plans to free whole b-trees, holders take them.
const WHOLE_PLANS_MAX: u32 = 3;
/// A smaller table is emptied as quickly by deleting its rows.
const FREED_BYTES_MIN: u64 = 1 << 20;
/// Tables with fewer pages may be dropped together.
const TINY_PAGES: u64 = 8;

/// Drops a table that only we use, if it exists. It may have indexes, but neither triggers nor foreign keys.
pub fn drop_table(job: &mut Job<'_>, name: &str) -> Result<()> {
    job.retry_after_schema_change(|job| drop_table_after(job, name, &mut |_| Ok(())))?;
    job.retry_after_schema_change(finish_drops)
}

/// Removes most rows of a table that only we use, by freeing its pages. Beside an application, deleting them takes far longer. It leaves a
/// small table alone, and one with an index.
pub fn free_most_rows(job: &mut Job<'_>, name: &str) -> Result<()> {
    // Within an enclosing transaction, no other thread could read the pages.
    if !job.conn().is_autocommit() || Object::of_table(job.conn(), name)?.len() != 1 {
        return Ok(());
    }
    match drop_pages_max(job)? {
        Some(pages) if db::size::guessed(job.conn(), name)? >= FREED_BYTES_MIN => {
            free_in_steps(job, name, usize::try_from(pages).unwrap_or(usize::MAX))
        }
        _ => Ok(()),
    }
}

/// Runs in the transaction that drops a table, before the statement. It must not read that table.
type BeforeDrop<'b> = &'b mut dyn FnMut(&Connection) -> Result<()>;

/// Drops a table in the transaction of `before`, which must leave it without triggers and turn foreign keys off. Leaves a
/// change of the schema to its caller, and the pages to [`finish_drops`].
pub fn drop_table_after(job: &mut Job<'_>, name: &str, before: BeforeDrop<'_>) -> Result<()> {
    // Only dotfill's own b-trees are freed where they are. Those of another table go to holders first.
    let plans_max = if name.starts_with("_dotfill_") { WHOLE_PLANS_MAX } else { 0 };
    let mut outdated = 0;
    while !try_drop_table(job, name, outdated < plans_max, before)? {
        outdated += 1;
    }
    Ok(())
}

/// As [`drop_table`] for each of `names`. Nearly empty ones share their transactions, and so their gaps.
pub fn drop_tables(job: &mut Job<'_>, names: &[String]) -> Result<()> {
    let (mut tiny, mut others) = (Vec::new(), Vec::new());
    for name in names {
        let trees = db::size::trees_of(job.conn(), name)?;
        let pages = trees.iter().map(|tree| count_pages(job.conn(), tree, TINY_PAGES));
        let is_tiny = pages.sum::<Result<u64, _>>()? < TINY_PAGES;
        if is_tiny { &mut tiny } else { &mut others }.push(name);
    }
    others.into_iter().try_for_each(|name| drop_table(job, name))?;
    while !tiny.is_empty() {
        let dropped = job.retry_after_schema_change(|job| {
            batch::transact(job, |conn, budget| {
                for (at, name) in tiny.iter().enumerate() {
                    conn.execute_batch(&format!("DROP TABLE IF EXISTS {}", ident(name)))
                        .doing(WHAT)?;
                    if !budget.spend(0, 0) {
                        return Ok(at + 1);
                    }
                }
                Ok(tiny.len())
            })
        })?;
        tiny.drain(..dropped);
    }
    Ok(())
}

/// Returns false, and changes nothing, if it has planned to free whole b-trees and that plan is outdated.
fn try_drop_table(
    job: &mut Job<'_>,
    name: &str,
    plans_whole_trees: bool,
    before: BeforeDrop<'_>,
) -> Result<bool> {
    let mut objects = Object::of_table(job.conn(), name)?;
    if objects.is_empty() {
        return Ok(true);
    }
    job.turn_without_gap()?;
    let mut whole = WholeTrees::default();
    let mut large = Vec::new();
    if let Some(pages) = fit_one_drop(job, objects.iter().map(|object| object.name.as_str()))? {
        if plans_whole_trees {
            whole = WholeTrees::plan(job, &objects, pages)?;
        }
        objects.retain(|object| !whole.has(object));
        large = Large::find(job, &objects)?;
    }
    let id = job.id();
    batch::transact(job, |conn, _| {
        if !whole.free(conn)? {
            return Ok(false);
        }
        before(conn)?;
        take_records(conn, id, &large)?;
        conn.execute_batch(&format!("DROP TABLE {}", ident(name))).doing(WHAT)?;
        Ok(true)
    })
}

/// Drops an index, if it exists.
pub fn drop_index(job: &mut Job<'_>, name: &str) -> Result<()> {
    job.retry_after_schema_change(|job| {
        let (id, large) = (job.id(), LargeIndexes::find(job, [name])?);
        batch::transact(job, |conn, _| {
            large.take_entries(conn, id, name)?;
            Ok(conn.execute_batch(&format!("DROP INDEX IF EXISTS {}", ident(name))).doing(WHAT)?)
        })
    })?;
    job.retry_after_schema_change(finish_drops)
}

/// Frees the pages of the b-trees that the job's migration has taken from dropped tables and indexes. As [`super::build`], it leaves a change of
/// the schema to its caller.
pub fn finish_drops(job: &mut Job<'_>) -> Result<()> {
    discard(job, &|holder| holder.stage == Stage::Dropping)
}

/// Removes the half-built and half-dropped b-trees of the job's migration.
pub fn abandon(job: &mut Job<'_>) -> Result<()> {
    job.retry_after_schema_change(|job| {
        if has_orphans(job.conn())? {
            batch::transact(job, |conn, _| Ok(remove_orphans(conn)?))?;
        }
        discard(job, &|_| true)
    })
}

/// Indexes whose `DROP INDEX` would hold the write lock for long.
pub struct LargeIndexes(Vec<Large>);

impl LargeIndexes {
    /// Those of `names` that are.
    pub fn find<'n>(job: &mut Job<'_>, names: impl IntoIterator<Item = &'n str>) -> Result<Self> {
        let mut found = Vec::new();
        for name in names {
            if let Some(index) = Object::named(job.conn(), name)?.filter(|one| one.kind == "index")
            {
                found.extend(Large::find(job, &[index])?);
            }
        }
        Ok(Self(found))
    }

    /// If the index `name` is one of them, gives its entries to a holder of the migration `id`. The caller's next statement
    /// must drop the index, which is empty by then, or else its transaction be rolled back. [`finish_drops`] frees the pages.
    pub fn take_entries(&self, conn: &Connection, id: &str, name: &str) -> Result<(), DbError> {
        let Some(index) = self.0.iter().find(|index| index.name.eq_ignore_ascii_case(name)) else {
            return Ok(());
        };
        // The transaction may have given the name to another index.
        let is_index = Object::named(conn, name)?.is_some_and(|now| now.kind == "index");
        if is_index && Layout::read(conn, name)?.as_ref() == Some(&index.layout) {
            let has_nulls =
                index.has_nulls || may_have_got_null(conn, name, &index.layout, index.mark)?;
            take_records(conn, id, &[Large { has_nulls, ..index.clone() }])?;
        }
        Ok(())
    }
}

/// A b-tree that is to be emptied in batches.
#[derive(Clone)]
struct Large {
    name: String,
    layout: Layout,
    has_nulls: bool,
    /// Precedes the search for NULLs.
    mark: WalMark,
}

impl Large {
    /// Returns none if one statement may drop all `objects`. Leaves out those whose keys only the application can compare.
    fn find(job: &mut Job<'_>, objects: &[Object]) -> Result<Vec<Self>> {
        job.turn()?;
        let mut found = Vec::new();
        if fit_one_drop(job, objects.iter().map(|object| object.name.as_str()))?.is_none() {
            return Ok(found);
        }
        // The statement drops small indexes with NULLs, whose holders an older SQLite would report.
        let may_wait = job.options.sql.effective_max_lock() >= NULL_INDEX_LOCK;
        let mut spare_pages = if may_wait {
            NULL_INDEX_BYTES.min(job.pace.wal.batch_bytes()) / job.pace.wal.bytes(1)
        } else {
            0
        };
        for Object { name, kind, .. } in objects {
            if let Some(layout) = Layout::read(job.conn(), name)? {
                let mark = WalMark::take(job.conn());
                let has_nulls = kind == "index" && has_nulls(job, name, &layout)?;
                let pages =
                    has_nulls.then(|| count_pages(job.conn(), name, spare_pages)).transpose()?;
                match pages.filter(|pages| *pages < spare_pages) {
                    Some(pages) => spare_pages -= pages,
                    None => found.push(Self { name: name.to_string(), layout, has_nulls, mark }),
                }
            }
        }
        Ok(found)
    }
}

/// Returns `None` if one transaction may drop these b-trees, and otherwise how many pages it may drop.
fn fit_one_drop<'n>(
    job: &Job<'_>,
    names: impl IntoIterator<Item = &'n str>,
) -> Result<Option<u64>, DbError> {
    let Some(limit) = drop_pages_max(job)? else { return Ok(None) };
    let mut left = limit;
    for name in names {
        // Counting reads each page. A guess that is too high only causes some more batches.
        if db::size::guessed(job.conn(), name)? > job.pace.wal.bytes(limit + limit / 2) {
            return Ok(Some(limit));
        }
        left -= count_pages(job.conn(), name, left)?;
    }
    Ok((left == 0).then_some(limit))
}

/// The pages that one transaction may drop now; `None` for any number.
fn drop_pages_max(job: &Job<'_>) -> Result<Option<u64>, DbError> {
    let (conn, writes_pages) = (job.conn(), writes_freed_pages(job)?);
    let is_watching = job.started.elapsed() < WATCH && db::used_bytes(conn)? > LARGE_DATABASE_BYTES;
    if !writes_pages && !is_watching && !job.pace.has_company() {
        return Ok(None);
    }
    let lock_ms = job.options.sql.effective_max_lock().as_millis().clamp(DROP_MS.0, DROP_MS.1);
    let bytes = DROP_BYTES_PER_MS * u64::try_from(lock_ms).unwrap_or(1);
    Ok(Some(if writes_pages { WRITING_DROP_BYTES } else { bytes } / job.pace.wal.bytes(1)))
}

fn has_nulls(job: &mut Job<'_>, index: &str, layout: &Layout) -> Result<bool> {
    let db = job.db.clone();
    run_cancellable(job, &Arc::default(), &mut |_| Ok(()), |read_progress| {
        let mut conn = reader(&db)?;
        read_progress.guard(&mut conn)?;
        let conn = conn.transaction().doing("begin a snapshot")?;
        let Some(index) = Object::named(&conn, index)? else { return Err(RunError::SchemaChanged) };
        let is_null = chain(layout.columns().map(|name| format!("+{name} IS NULL")), " OR ");
        let sql = format!("SELECT 1 FROM {} WHERE {is_null}", layout.open(&conn, index.root_page)?);
        Ok(conn.has(WHAT, &sql, [])?)
    })
}

/// Exchanges each b-tree with the empty one of a new holder.
fn take_records(conn: &Connection, id: &str, trees: &[Large]) -> Result<(), DbError> {
    let mut owners = Vec::new();
    for tree in trees {
        let holder = Holder {
            has_nulls: tree.has_nulls,
            ..Holder::insert(conn, id, ("", ""), Stage::Dropping)?
        };
        holder.save(conn)?;
        conn.execute_batch(&tree.layout.table(&holder.table())).doing(WHAT)?;
        if tree.has_nulls {
            conn.execute_batch(&holder.index_sql(&tree.layout)).doing(WHAT)?;
        }
        owners.push(holder.owner());
    }
    let mut rows = Vec::new();
    for (tree, owner) in trees.iter().zip(owners) {
        let (mut full, mut empty) =
            (Object::existing(conn, &tree.name)?, Object::existing(conn, &owner)?);
        assert!(full.root_page > 1 && empty.root_page > 1, "both have a b-tree of their own");
        std::mem::swap(&mut full.root_page, &mut empty.root_page);
        rows.extend([full, empty]);
    }
    if rows.is_empty() { Ok(()) } else { schema::write(conn, &rows) }
}

/// Empties and drops those holders of the job's migration that are `chosen`.
pub(super) fn discard(job: &mut Job<'_>, chosen: &dyn Fn(&Holder) -> bool) -> Result<()> {
    let mut holders = Holder::all(job.conn(), job.id())?;
    holders.retain(chosen);
    if holders.is_empty() {
        return Ok(());
    }
    batch::transact(job, |conn, _| {
        Ok(holders.iter_mut().try_for_each(|holder| holder.give_up(conn))?)
    })?;
    let discarded = job.pace.wal.checkpointer().beside(|| {
        holders.iter_mut().try_for_each(|holder| {
            let log = holder.write_log();
            shrink(job, &log, &Layout { key: Vec::new(), fields: 0 }, &|_| Ok(log.clone()))?;
            if let Some(layout) = Layout::read(job.conn(), &holder.table())? {
                shrink(job, &holder.owner(), &layout, &|conn| holder.open(conn, &layout))?;
            }
            batch::transact(job, |conn, _| Ok(holder.remove(conn)?))
        })
    });
    close_imposters(job.conn())?;
    discarded
}

/// Makes the b-tree of `owner` smaller until one transaction may drop the rest.
fn shrink(
    job: &mut Job<'_>,
    owner: &str,
    layout: &Layout,
    open: &dyn Fn(&Connection) -> Result<String, DbError>,
) -> Result<()> {
    let Some(pages_max) = fit_one_drop(job, [owner])? else { return Ok(()) };
    free_in_steps(job, owner, usize::try_from(pages_max).unwrap_or(usize::MAX))?;
    let (page_bytes, mut step) = (job.pace.wal.bytes(1), 1_u64);
    while let Some(limit) = fit_one_drop(job, [owner])? {
        // Counting pages costs about as much as emptying them. So they are counted again only when
        // half of those beyond the limit may be gone.
        let pages = db::size::guessed(job.conn(), owner)? / page_bytes;
        let (due, mut freed) = (pages.saturating_sub(limit).max(limit).div_ceil(2), 0);
        while freed < due && (freed < limit || drop_pages_max(job)?.is_some()) {
            let has_more = batch::transact(job, |conn, budget| {
                let table = open(conn)?;
                loop {
                    let (began, free) = (Instant::now(), conn.setting::<u64>("freelist_count")?);
                    if delete_first(conn, &table, layout, step)? == 0 {
                        return Ok(false);
                    }
                    let pages = conn.setting::<u64>("freelist_count")?.saturating_sub(free);
                    freed += pages;
                    let is_short = began.elapsed() < budget.time / 6 && pages < 32;
                    step = if is_short { step + step.div_ceil(2) } else { (step * 3 / 4).max(1) };
                    if !budget.spend(0, pages * page_bytes) {
                        return Ok(true);
                    }
                }
            })?;
            if !has_more {
                return Ok(());
            }
        }
    }
    Ok(())
}

/// Deletes the first `count` records of `table`. Returns how many it has deleted.
pub(super) fn delete_first(
    conn: &Connection,
    table: &str,
    layout: &Layout,
    count: u64,
) -> Result<u64, DbError> {
    if layout.key.is_empty() {
        let sql = format!("SELECT rowid FROM {table} ORDER BY rowid LIMIT 1 OFFSET ?1");
        return match conn.first(WHAT, &sql, [count], |row| row.get::<_, i64>(0))? {
            Some(bound) => {
                conn.run(WHAT, &format!("DELETE FROM {table} WHERE rowid < ?1"), [bound])
            }
            None => conn.run(WHAT, &format!("DELETE FROM {table}"), []),
        };
    }
    let sql = format!(
        "SELECT {} FROM {table} ORDER BY {} LIMIT 1 OFFSET ?1",
        list(layout.columns()),
        layout.order()
    );
    let Some(bound) = conn.first(WHAT, &sql, [count], db::cells)? else {
        return conn.run(WHAT, &format!("DELETE FROM {table}"), []);
    };
    let mut deleted = 0;
    for (at, (field, value)) in layout.key.iter().zip(&bound).enumerate() {
        for (precedes, takes_value) in preceding(*field, value) {
            let same = (0..at).map(|before| format!("c{before} IS ?"));
            let sql = format!(
                "DELETE FROM {table} WHERE {}",
                all(same.chain([format!("c{at} {precedes}")]))
            );
            deleted +=
                conn.run(WHAT, &sql, params_from_iter(&bound[..at + usize::from(*takes_value)]))?;
        }
    }
    Ok(deleted)
}

/// The conditions for the values of a field that come before `value`, each with whether it has a parameter. Every one is a
/// range of the b-tree. NULL is the smallest value, and minus infinity the next.
fn preceding(field: Field, value: &Datum) -> &'static [(&'static str, bool)] {
    match (field.descending, value) {
        (false, Datum::Null) => &[],
        (false, _) => &[("IS NULL", false), ("< ?", true)],
        (true, Datum::Null) => &[(">= -9e999", false)],
        (true, _) => &[("> ?", true)],
    }
}
