//! Writing and verifying what another replica has derived, each batch in one transaction. Sorted rows go by ranges; those
//! that a range leaves over, orphans among them, go by their key. Derives nothing.
//!
//! A closed migration takes differing values except in user-owned cells. A closed plain table has
//! no record of those, so it keeps every value, and fills every empty cell.
//!
//! # Invariants
//! A cell is written only if it is ours, as `drain` decides it: what others have noted is settled in the transaction that
//! writes, or left to the drain if the replica derives; there a cell that holds another value is noted, and never
//! overwritten. A value whose row is not here is remembered in that transaction too, unless cr-sqlite knows that the row
//! was deleted. A proof reads the data, and never repairs anything.

use std::collections::HashSet;
use std::ops::Range;
use std::sync::Arc;

use rusqlite::types::ValueRef;
use rusqlite::{Connection, params_from_iter};

use crate::db::crdt::crsqlite::CrTable;
use crate::db::feed::PackedRows;
use crate::db::{self, Datum, DbError, Doing, Position, Sql, cells};
use crate::derived::kind::Subject;
use crate::derived::kind::column::edits::CellEdits;
use crate::derived::kind::deltas::{Applied, AppliedCount, Overwrite, Receiving, key};
use crate::derived::kind::orphans::{OrphanSql, adds_without_object};
use crate::derived::kind::rows::Then;
use crate::derived::kind::sorted::ROWS_PER_SHIPPED_MAX;
use crate::exchange::segment::{Rows, set_value};
use crate::job::ReadInGap;
use crate::job::edits::{PlannedEdits, Planner};
use crate::job::error::Result;
use crate::job::session::{Committed, Session};
use crate::job::state::{ChangeRow, any_dirty};
use crate::pages::{Edited, Splice};

/// Notes that the transaction of a batch settles at most; if there are more, it writes nothing else.
const NOTES: u64 = 500;

/// The most positions in [`Shortcuts::touched`].
const TOUCHED_MAX: usize = 1 << 16;

/// Shipped rows of one change.
pub(crate) struct Chunk {
    /// The number of the change among the columns and sets.
    pub change: usize,
    pub rows: Rows,
    /// The same rows as a range stores them, if they are sorted. Otherwise it is empty.
    pub packed: PackedRows,
    /// The edits for those, if their leaves are drafted.
    pub edits: Option<Arc<CellEdits>>,
}

impl Chunk {
    /// Rows in any order.
    pub fn by_key(change: usize, rows: Rows) -> Self {
        Self { change, rows, packed: PackedRows::default(), edits: None }
    }
}

/// The rows of a chunk that are written or verified together.
#[derive(Clone)]
pub(crate) struct Batch {
    pub chunk: Arc<Chunk>,
    pub part: Range<usize>,
}

impl Batch {
    pub fn all_of(chunk: Chunk) -> Self {
        Self { part: 0..chunk.rows.len(), chunk: Arc::new(chunk) }
    }

    pub fn with_part(&self, part: Range<usize>) -> Self {
        Self { chunk: Arc::clone(&self.chunk), part }
    }

    /// For each row, how many rows of the database may be written for it.
    pub fn weights(&self) -> impl Iterator<Item = u64> {
        let packed = self.chunk.packed.writes().skip(self.part.start);
        packed.chain(std::iter::repeat(1)).take(self.part.len())
    }

    /// The rows in its range. A range begins after a row, so none has the first row of a chunk.
    pub(super) fn ranged(&self) -> Range<usize> {
        let end = self.part.end.min(self.chunk.packed.len());
        self.part.start.max(1).min(end)..end
    }
}

/// The range by which a batch is written.
pub(crate) struct ChosenRange {
    range: db::Range,
    is_vacant: bool,
}

/// How a batch is written, as it was decided before its transaction.
pub(crate) enum Way {
    Pages(PlannedEdits),
    /// Without a range, each row goes by its key.
    Statements(ReadInGap<Option<ChosenRange>>),
}

/// What the writer knows of one change, and what spares a sorted row its look-ups.
#[derive(Default)]
pub(crate) struct Shortcuts {
    /// Whether none of the coming rows can be among the orphans.
    pub has_no_orphans: bool,
    /// The schema version at which the coming rows had the clock rows that they need.
    clocks_schema: Option<i64>,
    /// The encoded positions of the rows that the application has written since then.
    touched: HashSet<Vec<u8>>,
}

impl Shortcuts {
    /// Notes that the coming rows have their clock rows while the schema has this version, or with `None` that they may not.
    pub fn set_clocks_prepared(&mut self, schema: Option<i64>) {
        (self.clocks_schema, self.touched) = (schema, HashSet::new());
    }

    fn touch(&mut self, positions: Vec<Vec<u8>>) {
        self.touched.extend(positions);
        if self.touched.len() > TOUCHED_MAX {
            self.set_clocks_prepared(None);
        }
    }
}

/// What a proof of many rows found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShippedProof {
    /// Rows that hold what was shipped.
    pub(crate) right: u64,
    /// Rows of others.
    pub(crate) user: u64,
    /// Rows that are not here and not remembered: deleted.
    pub(crate) deleted: u64,
    /// The numbers of those that are ours and hold something else.
    pub(crate) wrong: Vec<usize>,
}

/// Writes and verifies shipped rows of one change.
pub(crate) struct Applier {
    subject: Subject,
    migration: String,
    overwrite: Overwrite,
    sql: OrphanSql,
}

impl Applier {
    /// Writes the rows of `subject` that are ours, as far as `overwrite` says; its table is one of cr-sqlite if `cr` says
    /// so.
    pub fn new(
        subject: &Subject,
        migration: &str,
        overwrite: Overwrite,
        cr: Option<&CrTable>,
    ) -> Self {
        let sql = OrphanSql::new(subject.n(), subject.table(), cr);
        Self { subject: subject.clone(), migration: migration.to_owned(), overwrite, sql }
    }

    /// The range of the table in which a batch lies, if it is sorted.
    fn range_of(&self, batch: &Batch) -> Option<db::Range> {
        let ranged = Some(batch.ranged()).filter(|ranged| !ranged.is_empty())?;
        let (after, through) =
            (self.position(batch, ranged.start - 1), self.position(batch, ranged.end - 1));
        Some(db::Range { after: Some(after), through, rows: ranged.len() as u64 })
    }

    fn position(&self, batch: &Batch, i: usize) -> Position {
        let values = db::decode_all(batch.chunk.packed.get(i).key);
        Position(values.take(self.subject.table().scan.terms.len()).map(Datum::from).collect())
    }

    /// Plans the pages that store a batch. Returns `None` unless its leaves are drafted, and its
    /// rows need neither a clock row nor a look at orphans.
    pub fn plan_pages(
        &self,
        conn: &Connection,
        batch: &Batch,
        (shortcuts, change): (&Shortcuts, &ChangeRow),
        planner: Planner,
    ) -> Result<Option<Splice>, DbError> {
        let (Some(column), Some(range)) = (self.subject.as_column(), self.range_of(batch)) else {
            return Ok(None);
        };
        let _snapshot = db::ensure_snapshot(conn)?;
        let needs_clocks = column.kept_clocks(change).is_some();
        if batch.chunk.edits.is_none()
            || !shortcuts.has_no_orphans
            || change.null_clocks
                && !column.is_unwritten_value(&column.default.clone().unwrap_or(Datum::Null))
            || self.overwrite == Overwrite::Differing && change.filled
            || needs_clocks && shortcuts.clocks_schema != Some(conn.setting("schema_version")?)
        {
            return Ok(None);
        }
        let touched = shortcuts.touched.iter().filter(|_| needs_clocks).map(Vec::as_slice);
        batch.plan_edits(conn, (column, &range), touched, planner)
    }

    /// The range by which a batch is to be written, unless it has too many other rows. Call it outside the transaction, which
    /// then finds the pages of a column in the cache, and reports any error.
    pub fn choose_range(&self, conn: &Connection, batch: &Batch) -> Option<ChosenRange> {
        let range = self.range_of(batch)?;
        if self.subject.store().is_some() {
            let rows = batch.chunk.packed.pick(batch.ranged());
            let ship = self.subject.ship().filter(|_| self.overwrite != Overwrite::Missing);
            let is_vacant =
                ship.is_some_and(|it| it.is_vacant(conn, &range, &rows).unwrap_or(false));
            return Some(ChosenRange { range, is_vacant });
        }
        let (rows, next) = (self.subject.table().rows(&range), range.next_parameter());
        let sql = format!("SELECT 1 FROM {rows} LIMIT 1 OFFSET ?{next}");
        let most = ROWS_PER_SHIPPED_MAX * range.rows;
        let parameters = params_from_iter(range.parameters().chain([&most as _]));
        let is_sparse = conn.has("count rows", &sql, parameters).unwrap_or(true);
        (!is_sparse).then_some(ChosenRange { range, is_vacant: false })
    }

    /// Writes a batch, with the counters of `change`; `None` if it came to nothing but settling what others have noted,
    /// or if its pages no longer apply.
    pub fn write(
        &self,
        session: &mut Session<'_>,
        (batch, way): (&Batch, Way),
        shortcuts: &mut Shortcuts,
        change: &mut ChangeRow,
    ) -> Result<Committed<Option<(AppliedCount, Edited)>>> {
        if shortcuts.clocks_schema != Some(session.schema_version()) {
            shortcuts.set_clocks_prepared(None);
        }
        session.transact_change(change, |conn, change| {
            if !self.settle(conn, shortcuts, change)? {
                return Ok(None);
            }
            let (mut count, mut is_done) = (AppliedCount::default(), vec![false; batch.part.len()]);
            let mut edited = Edited::default();
            if let Way::Pages(planned) = way {
                let planner = planned.into_planner(conn);
                let Some(splice) = self.plan_pages(conn, batch, (shortcuts, change), planner)?
                else {
                    return Ok(None);
                };
                count = batch.write_edits(conn, &splice, &mut is_done)?;
                edited = splice.edited();
            } else if let Way::Statements(chosen) = way
                && let Some(ChosenRange { range, is_vacant }) = &chosen.found
            {
                let is_vacant = *is_vacant && chosen.is_current(conn)?;
                let usual = self.usual_rows(conn, batch, shortcuts, change)?;
                if !usual.is_empty() {
                    let (ship, done) = (self.subject.require_ship(conn)?, &mut is_done);
                    let rows = batch.chunk.packed.pick(usual.iter().copied());
                    let stored =
                        ship.store_range(self.to(conn), change, range, &rows, is_vacant)?;
                    count = stored.0;
                    usual.iter().zip(stored.1).for_each(|(i, is)| done[i - batch.part.start] = is);
                }
            }
            if is_done.contains(&false) {
                let rest = batch.part.clone().filter(|i| !is_done[i - batch.part.start]);
                count += self.write_by_key(conn, &batch.chunk.rows, rest, change)?;
            }
            change.counters.rows_written += count.values;
            Ok(Some((count, edited)))
        })
    }

    /// The rows of a batch that its range may store: those that need no clock row, and have no orphan to replace.
    fn usual_rows(
        &self,
        conn: &Connection,
        batch: &Batch,
        shortcuts: &Shortcuts,
        change: &ChangeRow,
    ) -> Result<Vec<usize>, DbError> {
        let needs_clocks = self.subject.as_column().and_then(|it| it.kept_clocks(change)).is_some();
        if needs_clocks && shortcuts.clocks_schema.is_none() {
            return Ok(Vec::new());
        }
        let mut usual = Vec::with_capacity(batch.part.len());
        for i in batch.ranged() {
            let is_touched = needs_clocks
                && !shortcuts.touched.is_empty()
                && shortcuts.touched.contains(&db::encoded(&self.position(batch, i).0));
            let may_be_orphan = !shortcuts.has_no_orphans;
            if !(is_touched || may_be_orphan && self.is_orphan(conn, &batch.chunk.rows, i)?) {
                usual.push(i);
            }
        }
        Ok(usual)
    }

    /// Settles whose the cells are, as others have noted it; false if there is more to be settled.
    fn settle(
        &self,
        conn: &Connection,
        shortcuts: &mut Shortcuts,
        change: &mut ChangeRow,
    ) -> Result<bool> {
        if self.overwrite == Overwrite::Missing {
            // It derives, and drains by itself.
            return Ok(true);
        }
        if self.subject.as_column().is_none() || !any_dirty(conn, change.n)? {
            return Ok(true);
        }
        let Some(drainer) = self.subject.drainer(&self.migration, Then::Leave) else {
            return Ok(true);
        };
        let settled = drainer.drain(conn, NOTES)?;
        change.null_clocks |= settled.null_clocks;
        shortcuts.touch(settled.keys);
        Ok(settled.notes < NOTES)
    }

    fn write_by_key(
        &self,
        conn: &Connection,
        rows: &Rows,
        numbers: impl Iterator<Item = usize>,
        change: &ChangeRow,
    ) -> Result<AppliedCount> {
        let mut count = AppliedCount::default();
        let mut write = self.subject.require_ship(conn)?.applier(self.to(conn), change)?;
        let mut any_orphan = self.has_orphans(conn)?;
        for i in numbers {
            let here = write(rows, i)?;
            count += here.unwrap_or_default();
            if here.is_none() {
                let mut key = key(rows, i);
                if !self.is_deleted(conn, &key)? {
                    key.push(rows.value(i).into());
                    let what = "remember a value whose row has not arrived";
                    conn.run(what, &self.sql.add, params_from_iter(key))?;
                    any_orphan = true;
                    continue;
                }
                count.deleted += 1;
            }
            if any_orphan {
                let what = "forget a value whose row has arrived";
                let known = conn.run(what, &self.sql.remove, params_from_iter(key(rows, i)))?;
                count.arrived += u64::from(known > 0 && here.is_some_and(|here| here.written > 0));
            }
        }
        Ok(count)
    }

    /// Whether any value waits for its row.
    pub fn has_orphans(&self, conn: &Connection) -> Result<bool, DbError> {
        let any = format!("SELECT 1 FROM _dotfill_pending_{} LIMIT 1", self.subject.n());
        conn.has("look for orphans", &any, [])
    }

    fn is_orphan(&self, conn: &Connection, rows: &Rows, i: usize) -> Result<bool, DbError> {
        conn.has("look for orphans", &self.sql.find, params_from_iter(key(rows, i)))
    }

    /// Whether cr-sqlite knows the row, and that it was deleted: an even causal length.
    fn is_deleted(&self, conn: &Connection, key: &[Datum]) -> Result<bool, DbError> {
        let Some(sql) = &self.sql.causal_length else { return Ok(false) };
        let read = |row: &rusqlite::Row<'_>| row.get::<_, i64>(0);
        let length = conn.first("look for a deleted row", sql, params_from_iter(key), read)?;
        Ok(length.is_some_and(|length| length % 2 == 0))
    }

    /// Verifies a batch from the data, in one short snapshot, and adds to `proof` what it finds.
    pub fn verify(&self, conn: &Connection, batch: &Batch, proof: &mut ShippedProof) -> Result<()> {
        // Ends when it is dropped.
        let _snapshot = conn.unchecked_transaction().doing("begin a snapshot")?;
        let (ship, rows) = (self.subject.require_ship(conn)?, &batch.chunk.rows);
        let ranged = batch.ranged();
        let is_right = match self.range_of(batch) {
            Some(range) => {
                ship.find_in_range(conn, &range, &batch.chunk.packed.pick(ranged.clone()))?
            }
            None => Vec::new(),
        };
        let mut look = ship.finder(self.to(conn))?;
        for i in batch.part.clone() {
            let is_found = ranged.contains(&i) && is_right[i - ranged.start];
            match if is_found { Applied::Right } else { look(rows, i)? } {
                Applied::Right => proof.right += 1,
                Applied::User => proof.user += 1,
                Applied::Wrong => proof.wrong.push(i),
                Applied::Absent => proof.deleted += u64::from(!self.is_orphan(conn, rows, i)?),
            }
        }
        Ok(())
    }

    /// At most `limit` remembered rows after the key `after`, in order.
    pub fn orphans(
        &self,
        conn: &Connection,
        after: Option<&[Datum]>,
        limit: u64,
    ) -> Result<Rows, DbError> {
        let keys = self.subject.table().key.len();
        let mut rows = Rows::new(keys);
        let sql = &self.sql.select[usize::from(after.is_some())];
        for row in keys_after(conn, ("read the orphans", sql), after, limit)? {
            rows.push(row[..keys].iter().map(Datum::as_ref), row[keys].as_ref());
        }
        Ok(rows)
    }

    /// Whether a row has arrived whose value is remembered.
    pub fn has_arrived(&self, conn: &Connection) -> Result<bool, DbError> {
        conn.has("look for rows that have arrived", &self.sql.any_arrived, [])
    }

    /// At most `limit` keys of adds after the key `after` whose object is not here.
    pub fn adds_without_object(
        &self,
        conn: &Connection,
        after: Option<&[Datum]>,
        limit: u64,
    ) -> Result<Vec<Vec<Datum>>, DbError> {
        let Some(adds) = self.subject.store() else { return Ok(Vec::new()) };
        let sql = adds_without_object(self.subject.table(), adds, after.is_some());
        keys_after(conn, ("look for adds without an object", &sql), after, limit)
    }

    /// Deletes the adds of ours of these objects, as far as they are still not here.
    pub fn clear_adds(
        &self,
        conn: &Connection,
        change: &ChangeRow,
        keys: &[Vec<Datum>],
    ) -> Result<()> {
        let mut write = self.subject.require_ship(conn)?.applier(self.to(conn), change)?;
        let (mut rows, empty) = (Rows::new(self.subject.table().key.len()), set_value(Vec::new()));
        for key in keys {
            if !self.to(conn).has_row(key)? {
                rows.push(key.iter().map(Datum::as_ref), ValueRef::Blob(&empty));
                write(&rows, rows.len() - 1)?;
            }
        }
        Ok(())
    }

    fn to<'c>(&'c self, conn: &'c Connection) -> Receiving<'c> {
        Receiving { conn, overwrite: self.overwrite, exists: &self.sql.exists }
    }
}

/// What a statement selects after a key, at most `limit` rows.
fn keys_after(
    conn: &Connection,
    (what, sql): (&str, &str),
    after: Option<&[Datum]>,
    limit: u64,
) -> Result<Vec<Vec<Datum>>, DbError> {
    let limit = Datum::Integer(limit.cast_signed());
    let parameters = params_from_iter(after.unwrap_or_default().iter().chain([&limit]));
    conn.all(what, sql, parameters, cells)
}
