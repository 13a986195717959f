//! Keeps the ids that `SQLite` has assigned, so that every slice gives a row the same one.
//!
//! Before the first copy, the file runs once on all rows, and the ids are stored as the statements that read them find them.
//! A slice changes its own ids to those just before such a statement. A row that the application has caused since gets the
//! next id.
//!
//! # Invariant
//! An id is stored no later than the first row of a copy that has it, and it is never given to another row.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use rusqlite::Connection;
use rusqlite::config::DbConfig;

use crate::cutover::analyse::plan::{CopyPlan, Plan};
use crate::cutover::pace;
use crate::cutover::slice::blame::compute_whole;
use crate::cutover::slice::{Slice, SliceRunner};
use crate::cutover::special::autoincrement::counter;
use crate::db::quote::{ident, list};
use crate::db::{self, DbError, Doing, Sql};
use crate::job::Job;
use crate::job::error::{Result, RunError};
use crate::lineage::index_types::ObjectId;
use crate::lineage::{Numbering, Use};

const WHAT: &str = "keep the ids of new rows";

/// The tables of a slice for the ids that are to be stored, and for the rows that get another id.
const FOUND: &str = "temp._dotfill_found";
const MOVES: &str = "temp._dotfill_moves";

/// The ids that one transaction reads or writes at most.
const BATCH_IDS: usize = 2048;
/// Near the highest integer `SQLite` assigns ids at random, and there is no room to move rows.
const ID_MAX: i64 = 1 << 61;

/// The number of a numbering, and the hash that identifies one of its rows.
type Name = (usize, [u8; 16]);
/// A row and an id.
type Named = (Name, i64);

/// A row of a slice, with the id that it has there.
struct Found {
    name: Name,
    own: i64,
    /// Whether the row before it has the same key, and so must have a lower id.
    follows: bool,
}

/// The table `(numbering, row, id)`. The empty `row` has the highest id; it is written last, when all others exist.
#[derive(Default)]
pub(crate) struct KeptIds {
    /// `None` if the file keeps no ids, or keeps them only in memory.
    pub table: Option<String>,
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    /// For each numbering that is stored, the highest id that was given out.
    highest: Vec<i64>,
    /// The ids that may not be committed yet.
    fresh: BTreeMap<Name, i64>,
}

impl KeptIds {
    pub fn new(plan: &Plan, table: String) -> Self {
        Self { table: (!plan.numberings.is_empty()).then_some(table), known: Mutex::default() }
    }

    pub fn create(&self) -> Option<String> {
        let table = self.table.as_ref()?;
        Some(format!(
            "CREATE TABLE {table} (numbering INTEGER, row BLOB, id INTEGER, PRIMARY KEY (numbering, row)) WITHOUT ROWID"
        ))
    }

    /// The highest id that was given out for `object`, if its ids are kept.
    pub fn highest(&self, plan: &Plan, object: ObjectId) -> Option<i64> {
        let at = plan.numberings.iter().position(|one| one.object == object)?;
        self.known.lock().highest.get(at).copied()
    }

    fn name(&self) -> &str {
        self.table.as_deref().unwrap_or_default()
    }

    fn read(
        &self,
        conn: &Connection,
        numbering: usize,
        row: &[u8],
    ) -> Result<Option<i64>, DbError> {
        let Some(table) = &self.table else { return Ok(None) };
        let sql = format!("SELECT id FROM {table} WHERE numbering = ?1 AND row = ?2");
        conn.first(WHAT, &sql, (numbering, row), |row| row.get(0))
    }

    fn write(&self, conn: &Connection, ids: &[Named]) -> Result<(), DbError> {
        let sql = format!("INSERT OR REPLACE INTO {} VALUES (?1, ?2, ?3)", self.name());
        for ((numbering, row), id) in ids {
            conn.run(WHAT, &sql, (numbering, &row[..], id))?;
        }
        for (numbering, id) in self.known.lock().highest.iter().enumerate() {
            conn.run(WHAT, &sql, (numbering, &[0_u8; 0][..], id))?;
        }
        Ok(())
    }

    fn fresh(&self) -> Vec<Named> {
        self.known.lock().fresh.iter().map(|(name, id)| (*name, *id)).collect()
    }

    /// Stores the new ids inside the caller's transaction, which may still be rolled back.
    pub fn save(&self, conn: &Connection) -> Result<(), DbError> {
        let fresh = self.fresh();
        if fresh.is_empty() { Ok(()) } else { self.write(conn, &fresh) }
    }

    /// Commits the ids that slices have given out. It must precede the storing of their rows.
    pub fn commit(&self, job: &mut Job<'_>) -> Result<()> {
        // Each of these ids is on another page.
        for ids in self.fresh().chunks(64) {
            job.commit(None, |conn| Ok(self.write(conn, ids)?))?;
            let fresh = &mut self.known.lock().fresh;
            for (name, id) in ids {
                if fresh.get(name) == Some(id) {
                    fresh.remove(name);
                }
            }
        }
        Ok(())
    }

    /// The kept id of each row. Ids up to `floor` belong to older rows.
    fn assign(&self, live: &Connection, rows: &[Found], floor: i64) -> Result<Vec<i64>> {
        // The snapshot begins under the lock, so it has every id that has left `fresh`.
        let mut known = self.known.lock();
        let snapshot = live.unchecked_transaction().doing(WHAT)?;
        let mut ids = Vec::with_capacity(rows.len());
        for Found { name, own, follows } in rows {
            let floor = ids.last().copied().filter(|_| *follows).unwrap_or(floor);
            let kept = match known.fresh.get(name) {
                Some(id) => Some(*id),
                None => self.read(&snapshot, name.0, &name.1)?,
            };
            ids.push(kept.filter(|id| *id > floor).unwrap_or_else(|| {
                let id = (known.highest[name.0] + 1).max(*own);
                known.highest[name.0] = id;
                known.fresh.insert(*name, id);
                id
            }));
        }
        Ok(ids)
    }
}

/// Hands the rows above `floor` of numbering number `at` to `take`, in batches. Rows with the same key stay together.
fn each_batch(
    slice: &Connection,
    at: usize,
    numbering: &Numbering,
    floor: i64,
    take: &mut dyn FnMut(&[Found]) -> Result<()>,
) -> Result<()> {
    let Numbering { rowid, key, .. } = numbering;
    let table = ident(&numbering.table);
    let exact = |column: &String| format!("{column} COLLATE BINARY");
    let key = list(key.iter().map(exact));
    let sql = format!(
        "SELECT {rowid}, row_number() OVER (PARTITION BY {key} ORDER BY {rowid}), {key} FROM main.{table} \
         WHERE {rowid} > ?1 ORDER BY {key}, {rowid}"
    );
    let mut select = slice.prepare(&sql).doing(WHAT)?;
    let (mut rows, mut batch, mut bytes) =
        (select.query([floor]).doing(WHAT)?, Vec::new(), Vec::new());
    while let Some(row) = rows.next().doing(WHAT)? {
        bytes.clear();
        for column in 1..numbering.key.len() + 2 {
            db::encode(row.get_ref(column).doing(WHAT)?, &mut bytes);
        }
        let mut hash = [0; 16];
        hash.copy_from_slice(&blake3::hash(&bytes).as_bytes()[..16]);
        let follows = row.get::<_, i64>(1).doing(WHAT)? > 1;
        if batch.len() >= BATCH_IDS && !follows {
            take(&std::mem::take(&mut batch))?;
        }
        batch.push(Found { name: (at, hash), own: row.get(0).doing(WHAT)?, follows });
    }
    take(&batch)
}

/// Gives the rows in [`MOVES`] their new ids. They first move above `highest`, so that none takes the id of another.
fn move_rows(slice: &Connection, numbering: &Numbering, highest: i64) -> Result<(), DbError> {
    let (table, rowid) = (ident(&numbering.table), &numbering.rowid);
    let update = |to: &str, from: &str| {
        format!(
            "UPDATE OR ABORT main.{table} AS moved SET {rowid} = {to} FROM {MOVES} AS moves WHERE moved.{rowid} = {from}"
        )
    };
    let aside = format!("moves.place + {highest}");
    slice.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY, false).doing(WHAT)?;
    slice.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, false).doing(WHAT)?;
    let (first, second) = (update(&aside, "moves.own"), update("moves.id", &aside));
    let sql = format!(
        "PRAGMA ignore_check_constraints = ON; {first}; PRAGMA ignore_check_constraints = OFF; {second}; DELETE FROM {MOVES}"
    );
    slice.execute_batch(&sql).doing(WHAT)?;
    db::fire_triggers(slice, true)
}

/// Does what a slice must do for its ids before operation number `at`. `floors` is what earlier calls have found.
/// Ids that are not stored yet are listed in [`FOUND`]. Returns false if the slice was only to list those, and has.
pub(super) fn apply_in_slice(
    slices: &SliceRunner<'_>,
    slice: &Connection,
    uses: &BTreeSet<&Use>,
    at: usize,
    floors: &mut BTreeMap<usize, i64>,
) -> Result<bool> {
    let (all, mut has_listed) = (slices.plan.numberings.iter().enumerate(), false);
    for (n, numbering) in all.filter(|(n, _)| uses.contains(&Use::Numbering(*n))) {
        if numbering.first == at {
            let floor: Option<i64> = slice.value(WHAT, &numbering.floor, [])?;
            floors.extend(floor.map(|floor| (n, floor)));
        }
        if numbering.reader != at {
            continue;
        }
        let sql = format!(
            "SELECT coalesce(max({}), 0) FROM main.{}",
            numbering.rowid,
            ident(&numbering.table)
        );
        let (highest, floor) =
            (slice.value(WHAT, &sql, [])?, floors.get(&n).copied().unwrap_or(i64::MIN));
        if highest > ID_MAX {
            let message = format!(
                "table {} has ids above {ID_MAX}, too high to be kept",
                ident(&numbering.table)
            );
            return Err(RunError::TakenBack { message });
        }
        if slices.kept_ids.known.lock().highest.len() <= n {
            list_ids(slice, n, numbering, floor)?;
            has_listed = true;
        } else {
            renumber(slices, slice, n, numbering, floor, highest)?;
        }
    }
    let is_last = slices.plan.numberings.iter().all(|one| one.reader <= at);
    Ok(!(has_listed && is_last && slices.only_lists_ids))
}

fn renumber(
    slices: &SliceRunner<'_>,
    slice: &Connection,
    n: usize,
    numbering: &Numbering,
    floor: i64,
    highest: i64,
) -> Result<()> {
    let sql = format!(
        "CREATE TABLE IF NOT EXISTS {MOVES} (place INTEGER PRIMARY KEY, own INTEGER, id INTEGER)"
    );
    slice.execute_batch(&sql).doing(WHAT)?;
    let (insert, mut highest) =
        (format!("INSERT INTO {MOVES} (own, id) VALUES (?1, ?2)"), highest.max(0));
    each_batch(slice, n, numbering, floor, &mut |rows| {
        let ids = slices.readers.read(|live| slices.kept_ids.assign(live, rows, floor))?;
        for (Found { own, .. }, id) in rows.iter().zip(ids).filter(|(row, id)| row.own != *id) {
            highest = highest.max(id);
            slice.run(WHAT, &insert, (own, id))?;
        }
        Ok(())
    })?;
    Ok(move_rows(slice, numbering, highest)?)
}

/// The empty `row` gets the counter of `AUTOINCREMENT`.
fn list_ids(slice: &Connection, n: usize, numbering: &Numbering, floor: i64) -> Result<()> {
    let create =
        format!("CREATE TABLE IF NOT EXISTS {FOUND} (numbering INTEGER, row BLOB, id INTEGER)");
    slice.execute_batch(&create).doing(WHAT)?;
    let sql = format!("INSERT INTO {FOUND} VALUES (?1, ?2, ?3)");
    let insert = |row: &[u8], id: i64| slice.run(WHAT, &sql, (n, row, id)).map(drop);
    insert(&[], counter(slice, &numbering.table)?)?;
    each_batch(slice, n, numbering, floor, &mut |rows| {
        Ok(rows.iter().try_for_each(|row| insert(&row.name.1, row.own))?)
    })
}

/// Stores the ids that `SQLite` assigns to the rows as they are now, unless an earlier run has.
///
/// If every copy `is_whole`, the file runs to its end for that. The result is then the slice from which to fill the copies.
pub(crate) fn keep(
    job: &mut Job<'_>,
    slices: &SliceRunner<'_>,
    is_whole: bool,
) -> Result<Option<Slice>> {
    let (kept_ids, plan) = (slices.kept_ids, slices.plan);
    let mut stored = 0;
    while stored < plan.numberings.len()
        && let Some(highest) = kept_ids.read(job.conn(), stored, &[])?
    {
        kept_ids.known.lock().highest.push(highest);
        stored += 1;
    }
    if stored == plan.numberings.len() {
        return Ok(None);
    }
    let sql = format!(
        "DELETE FROM {0} WHERE (numbering, row) IN (SELECT numbering, row FROM {0} WHERE numbering >= ?1 LIMIT {BATCH_IDS})",
        kept_ids.name()
    );
    while job.commit(None, |conn| Ok(conn.run(WHAT, &sql, [stored])?))? > 0 {}

    let is_numbered =
        |copy: &&CopyPlan| plan.numberings[stored..].iter().any(|one| one.object == copy.object);
    let copies: Vec<_> = plan.copies.iter().filter(|copy| is_whole || is_numbered(copy)).collect();
    let slices = if is_whole { slices.clone() } else { slices.only_listing_ids() };
    let slice = pace::read_long(job, |limit| compute_whole(&slices, &copies, limit))?;
    for n in stored..plan.numberings.len() {
        let highest = store_ids(job, kept_ids, n, &slice.conn)?;
        kept_ids.known.lock().highest.push(highest);
        job.commit(None, |conn| Ok(kept_ids.write(conn, &[])?))?;
    }
    Ok(is_whole.then_some(slice))
}

/// Stores the ids of [`FOUND`] in key order. Returns the highest, or the counter if that is higher.
fn store_ids(job: &mut Job<'_>, kept_ids: &KeptIds, n: usize, slice: &Connection) -> Result<i64> {
    let found = format!("{FOUND} WHERE numbering = {n}");
    let highest = slice.value(WHAT, &format!("SELECT max(max(id), 0) FROM {found}"), [])?;
    let sql = format!("SELECT row, id FROM {found} AND row <> x'' ORDER BY row");
    let mut select = slice.prepare(&sql).doing(WHAT)?;
    let mut ids = select.query_map([], |row| Ok(((n, row.get(0)?), row.get(1)?))).doing(WHAT)?;
    loop {
        let batch: Vec<Named> =
            ids.by_ref().take(BATCH_IDS / 2).collect::<rusqlite::Result<_>>().doing(WHAT)?;
        if batch.is_empty() {
            return Ok(highest);
        }
        job.commit(None, |conn| Ok(kept_ids.write(conn, &batch)?))?;
    }
}
