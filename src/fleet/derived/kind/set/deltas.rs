//! The adds of a set as deltas.
//!
//! # Invariants
//! What is shipped of an object are the elements of its adds whose dot is their migration dot and which have
//! no clock row: every other add travels by itself. It is read from the new form alone, in every mode. Each
//! element carries the life of its dot, so that stale deltas give a recreated object nothing.
//!
//! Our adds of an object become those that were shipped, and go if the object is not here. If its epoch is
//! closed *here* nothing is written: what a chain brings may be older than what was decided. A replica that
//! derives only notes what differs.

use rusqlite::types::ValueRef;
use rusqlite::{Connection, params_from_iter};

use super::SetTarget;
use super::epoch::{MERGING_SCHEMA, forget};
use super::mode::EpochSet;
use super::notes::set_note_schema;
use super::sql::SetStore;
use super::view::ViewStage;
use crate::db::crdt::crsqlite::CrTable;
use crate::db::keys::same;
use crate::db::quote::{all, ident};
use crate::db::{Datum, DbError, Doing, Pick, Position, Sql, decode_all, encode, scan_values};
use crate::derived::kind::deltas::{
    Applied, AppliedCount, Exported, ForRow, Overwrite, Ownership, Receiving, Verdict, key,
    refused_value, size,
};
use crate::derived::kind::resolve::At;
use crate::derived::kind::set::mode::add_columns;
use crate::derived::kind::set::write::Difference;
use crate::derived::kind::{Kind, Ship, Subject};
use crate::exchange::digest::dot::{Dot, Life};
use crate::exchange::segment::set::{each_element, join_life, split_life};
use crate::exchange::segment::{CELL_BYTES, ROWS_BYTES_MAX, set_elements, set_value};
use crate::job::error::Result;
use crate::job::standing::put_back;
use crate::job::state::{ChangeRow, ClosedObjects, Phase, any_dirty, is_noted};

/// Objects in order, each once for each of its adds without a clock row, or once: the key, whether it is
/// noted, element and dot, or NULL and NULL. `noted` if any object is, `clocks` if any add has a clock row.
pub(crate) fn shipped(target: &SetTarget, pick: Pick<'_>, noted: bool, clocks: bool) -> String {
    let (keys, dirty) = (target.keys_of("o"), target.dirty_table());
    let is_noted =
        format!("EXISTS (SELECT 1 FROM {dirty} WHERE {})", same(&target.side_keys(), &keys));
    let mut adds = format!("{} AS a ON {}", ident(&target.adds), same(&target.keys_of("a"), &keys));
    if let Some(CrTable { clock, pks, .. }) = target.layout.crsqlite().filter(|_| clocks) {
        // The plus takes the affinity off: the columns of the pks table have none.
        let add = all(add_columns(target).iter().map(|name| format!("p.{name} = +a.{name}")));
        adds = format!(
            "{adds} AND NOT EXISTS (SELECT 1 FROM {clock} AS c WHERE c.key = \
             (SELECT p.__crsql_key FROM {pks} AS p WHERE {add}))"
        );
    }
    target.joined(
        &format!("{}, a.element, a.dot", if noted { &is_noted } else { "0" }),
        &adds,
        pick,
    )
}

/// Bytes before those of an element in a set value, and of one as a value of its own.
const ELEMENT_BYTES: usize = 9 + CELL_BYTES;

impl Ship for SetTarget {
    fn for_export(&self, _: Phase, is_noted: bool, _: bool) -> (Subject, Ownership) {
        let ownership = if is_noted {
            Ownership::Marks { nulls: false }
        } else {
            Ownership::Clock { derived: false }
        };
        (self.boxed(), ownership)
    }

    fn export_sql(
        &self,
        conn: &Connection,
        ownership: Ownership,
        pick: Pick<'_>,
    ) -> Result<String, DbError> {
        let any = |sql: &str| conn.has("read the adds to ship", sql, []);
        let clocks = SetStore::new(self).sql().any_key.as_deref().map_or(Ok(false), any)?;
        let noted = matches!(ownership, Ownership::Marks { .. }) && any_dirty(conn, self.n)?;
        Ok(shipped(self, pick, noted, clocks))
    }

    fn export(
        &self,
        conn: &Connection,
        sql: &str,
        pick: Pick<'_>,
        found: &mut Exported,
    ) -> Result<Option<Position>, DbError> {
        let keys = self.table.key.len();
        let (mut object, mut dots, mut key) =
            (ObjectAdds::default(), self.dots.clone(), Vec::new());
        let mut full_at = None;
        scan_values(
            conn,
            ("read rows to export", sql),
            params_from_iter(pick.parameters()),
            &mut |row| {
                key.clear();
                row.encode(0..keys, &mut key)?;
                if key != object.key {
                    full_at = object.end(found);
                    if full_at.is_some() {
                        return Ok(false);
                    }
                    dots.encoded_object(keys, &key);
                    std::mem::swap(&mut object.key, &mut key);
                    object.is_noted = row.get(keys)? != ValueRef::Integer(0);
                }
                let (element, dot) = (row.get(keys + 1)?, row.get(keys + 2)?);
                let dot = Dot::stored(dot).filter(|_| !object.is_noted);
                match dot.and_then(|dot| dots.element(element).life_of(dot)) {
                    Some(Life::FIRST) => object.push(element),
                    Some(life) => object.push(join_life(element.into(), life).as_ref()),
                    None => {}
                }
                Ok(true)
            },
        )?;
        Ok(full_at.or_else(|| object.end(found)))
    }

    fn applier<'c>(
        &'c self,
        to: Receiving<'c>,
        _: &ChangeRow,
    ) -> Result<ForRow<'c, Option<AppliedCount>>> {
        let Receiving { conn, overwrite, .. } = to;
        let store = SetStore::new(self);
        Ok(Box::new(move |rows, i| {
            let key = key(rows, i);
            let Some(set) = rows.value(i).as_blob().ok().and_then(set_elements) else {
                return Err(refused_value(&self.table, rows, i, "it is no set".to_owned()));
            };
            let mut count = AppliedCount::default();
            let adds = self.shipped_adds(to, &key, set)?;
            let is_here = adds.is_some();
            if is_here && !self.is_followed() {
                return Ok(Some(count));
            }
            let difference = store.difference(conn, &key, adds.unwrap_or_default())?;
            if overwrite == Overwrite::Differing {
                count.values = store.set(conn, &key, &difference)?;
                count.written = u64::from(count.values > 0 || !difference.surplus.is_empty());
            } else if is_here && difference != Difference::default() {
                let what = "note an object that is to be derived again";
                if !conn.has(what, &store.sql().is_noted, params_from_iter(&key))? {
                    count.noted = conn.run(what, &store.sql().note, params_from_iter(&key))?;
                }
            }
            Ok(is_here.then_some(count))
        }))
    }

    fn finder<'c>(&'c self, to: Receiving<'c>) -> Result<ForRow<'c, Applied>> {
        let Receiving { conn, overwrite, .. } = to;
        let store = SetStore::new(self);
        Ok(Box::new(move |rows, i| {
            let key = key(rows, i);
            let set = rows.value(i).as_blob().ok().and_then(set_elements).unwrap_or_default();
            let Some(adds) = self.shipped_adds(to, &key, set)? else { return Ok(Applied::Absent) };
            if overwrite == Overwrite::Missing {
                // Its adds are those of its own old form, or it is noted.
                return Ok(Applied::Right);
            }
            if !self.is_followed() {
                return Ok(Applied::User);
            }
            let difference = store.difference(conn, &key, adds)?;
            let mut right = difference.surplus.is_empty();
            for (element, dot) in &difference.missing {
                // What others have written or deleted stays theirs.
                right &= store.is_clocked(conn, &key, (element.as_ref(), *dot))?;
            }
            Ok(if right { Applied::Right } else { Applied::Wrong })
        }))
    }

    fn start_deriving(&self, conn: &Connection, _: &mut ChangeRow) -> Result<()> {
        if !is_noted(conn, self.n)? {
            let what = "create the triggers that mark dirty rows";
            conn.execute_batch(&set_note_schema(self)).doing(what)?;
        }
        self.update_view(conn, ViewStage::Filling)
    }
}

impl SetTarget {
    /// Returns the adds of a shipped set, or `None` if its object, or that life of it, is not here.
    fn shipped_adds(
        &self,
        to: Receiving<'_>,
        key: &[Datum],
        set: Vec<Datum>,
    ) -> Result<Option<Vec<(Datum, Dot)>>, DbError> {
        let (mut dots, mut adds, mut newest) = (self.dots.clone(), Vec::new(), Life::FIRST);
        dots.object(key.iter().map(Datum::as_ref));
        for (element, life) in set.into_iter().map(split_life) {
            let dot = dots.element(element.as_ref()).in_life(life);
            adds.push((element, dot));
            newest = newest.max(life);
        }
        let lives = self.lives();
        let is_ahead =
            newest > Life::FIRST && lives.are_counted && newest > lives.read_one(to.conn, key)?;
        Ok((!is_ahead && to.has_row(key)?).then_some(adds))
    }

    /// Makes a replica that derives take its adds from deltas from now on.
    pub(crate) fn stop_deriving(&self, conn: &Connection) -> Result<()> {
        forget(conn, self.n)?;
        self.update_view(conn, ViewStage::Alone)
    }

    /// Gives a replica that was fed the view and the triggers of its deltas' epoch. Once that `is_closed`, the replica
    /// refuses old writes.
    pub(crate) fn guard_fed(
        &self,
        conn: &Connection,
        At(migration, position): At<'_>,
        is_closed: bool,
    ) -> Result<()> {
        let mut target = self.as_guarded(conn, migration.id.as_str())?;
        if is_closed || !target.is_followed() {
            target.closed = ClosedObjects::All;
            put_back(conn, MERGING_SCHEMA)?;
            if self.has_old_form(conn)?
                && let Some(set) = EpochSet::new(conn, migration, position, target.clone())?
            {
                put_back(conn, &set.fed_schema())?;
            }
        }
        if target.is_view_outdated(conn, ViewStage::Alone)? {
            target.update_view(conn, ViewStage::Alone)?;
        }
        Ok(())
    }
}

/// The object whose adds are being read. Its buffers serve the next one too.
#[derive(Default)]
struct ObjectAdds {
    /// Its encoded key; empty before the first object.
    key: Vec<u8>,
    is_noted: bool,
    /// Its encoded elements.
    set: Vec<u8>,
    /// What the elements weigh in a block.
    bytes: usize,
}

impl ObjectAdds {
    fn push(&mut self, element: ValueRef<'_>) {
        self.bytes = self.bytes.saturating_add(ELEMENT_BYTES + 2 * size(element));
        // What no delta can hold is not gathered.
        if self.bytes <= ROWS_BYTES_MAX {
            encode(element, &mut self.set);
        }
    }

    /// Moves it to `found`. Returns its key if that is full then.
    fn end(&mut self, found: &mut Exported) -> Option<Position> {
        if self.key.is_empty() {
            return None;
        }
        // The index of the adds usually has the order of a set value.
        if each_element(&self.set, |_| ()).is_none() {
            self.set = set_value(decode_all(&self.set).map(Datum::from).collect());
        }
        let key: Vec<_> = decode_all(&self.key).collect();
        let verdict = if self.is_noted { Verdict::Noted } else { Verdict::Ours };
        let bytes = std::mem::take(&mut self.bytes).saturating_add(CELL_BYTES);
        found.add(key.iter().copied(), verdict, ValueRef::Blob(&self.set), bytes);
        self.set.clear();
        found.is_full().then(|| Position(key.into_iter().map(Datum::from).collect()))
    }
}
