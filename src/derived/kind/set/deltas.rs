//! The adds of a set as deltas.
//!
//! # Invariants
//! What is shipped of an object are the elements of its adds whose dot is their migration dot and which have
//! no clock row: every other add travels by itself. It is read from the new form alone, in every mode.
//!
//! Our adds of an object become those that were shipped, and go if the object is not here. If its epoch is
//! closed *here* nothing is written: what a chain brings may be older than what was decided. A replica that
//! derives only notes what differs.

use rusqlite::types::ValueRef;
use rusqlite::{Connection, params_from_iter};

use super::SetTarget;
use super::epoch::forget;
use super::mode::EpochSet;
use super::notes::set_note_schema;
use super::sql::SetStore;
use super::view::ViewStage;
use crate::db::crdt::crsqlite::CrTable;
use crate::db::keys::same;
use crate::db::quote::{all, ident};
use crate::db::{Datum, DbError, Doing, Pick, Position, Sql};
use crate::derived::kind::deltas::{
    Applied, AppliedCount, Exported, ForRow, Overwrite, Ownership, Receiving, Verdict, key,
    refused_value, size,
};
use crate::derived::kind::set::mode::add_columns;
use crate::derived::kind::set::write::Difference;
use crate::derived::kind::{Kind, Ship, Subject};
use crate::exchange::segment::{CELL_BYTES, ROWS_BYTES_MAX, set_elements, set_value};
use crate::job::error::Result;
use crate::job::standing::put_back;
use crate::job::state::{ChangeRow, Phase, any_dirty, is_noted};
use crate::migration::Migration;

/// Objects in order, each once for each of its adds without a clock row, or once: the key, whether it is
/// noted, element and dot, or NULL and NULL. `noted` if any object is, `clocks` if any add has a clock row.
pub fn shipped(target: &SetTarget, pick: Pick<'_>, noted: bool, clocks: bool) -> String {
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
        let clocks = SetStore::new(self).any_key.as_deref().map_or(Ok(false), any)?;
        let noted = matches!(ownership, Ownership::Marks { .. }) && any_dirty(conn, self.n)?;
        Ok(shipped(self, pick, noted, clocks))
    }

    fn export(
        &self,
        mut rows: rusqlite::Rows<'_>,
        found: &mut Exported,
    ) -> rusqlite::Result<Option<Position>> {
        let keys = self.table.key.len();
        let (mut object, mut dots) = (None::<ObjectAdds>, self.dots.clone());
        while let Some(row) = rows.next()? {
            let key = Position::from_row(row, keys)?;
            if object.as_ref().is_none_or(|object| object.key != key) {
                if let Some(done) = object.take()
                    && let Some(at) = done.end(found)
                {
                    return Ok(Some(at));
                }
                dots.object(key.0.iter().map(Datum::as_ref));
                let verdict = if row.get(keys)? { Verdict::Noted } else { Verdict::Ours };
                object = Some(ObjectAdds { key, verdict, set: Vec::new(), bytes: CELL_BYTES });
            }
            let (element, dot) = (row.get_ref(keys + 1)?, row.get_ref(keys + 2)?);
            if let (Some(object), ValueRef::Blob(dot)) = (&mut object, dot)
                && object.verdict == Verdict::Ours
                && dots.element(element).0[..] == *dot
            {
                object.bytes = object.bytes.saturating_add(ELEMENT_BYTES + 2 * size(element));
                // What no delta can hold is not gathered.
                if object.bytes <= ROWS_BYTES_MAX {
                    object.set.push(element.into());
                }
            }
        }
        Ok(object.and_then(|last| last.end(found)))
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
            let Some(mut set) = rows.value(i).as_blob().ok().and_then(set_elements) else {
                return Err(refused_value(&self.table, rows, i, "it is no set".to_owned()));
            };
            let mut count = AppliedCount::default();
            let is_here = to.has_row(&key)?;
            if is_here && !self.is_followed() {
                return Ok(Some(count));
            }
            if !is_here {
                set.clear();
            }
            let difference = store.difference(conn, &key, set)?;
            if overwrite == Overwrite::Differing {
                count.values = store.set(conn, &key, &difference)?;
                count.written = u64::from(count.values > 0 || !difference.surplus.is_empty());
            } else if is_here && difference != Difference::default() {
                let what = "note an object that is to be derived again";
                if !conn.has(what, &store.is_noted, params_from_iter(&key))? {
                    count.noted = conn.run(what, &store.note, params_from_iter(&key))?;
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
            if !to.has_row(&key)? {
                return Ok(Applied::Absent);
            }
            if overwrite == Overwrite::Missing {
                // Its adds are those of its own old form, or it is noted.
                return Ok(Applied::Right);
            }
            if !self.is_followed() {
                return Ok(Applied::User);
            }
            let set = rows.value(i).as_blob().ok().and_then(set_elements).unwrap_or_default();
            let difference = store.difference(conn, &key, set)?;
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
    /// Makes a replica that derives take its adds from deltas from now on.
    pub fn stop_deriving(&self, conn: &Connection) -> Result<()> {
        forget(conn, self.n)?;
        self.update_view(conn, ViewStage::Alone)
    }

    /// Makes a replica refuse old writes, because its adds came from one where the epoch is closed.
    pub fn refuse_old_writes(
        &self,
        conn: &Connection,
        migration: &Migration,
        position: usize,
    ) -> Result<(), DbError> {
        match EpochSet::new(conn, migration, position, self.clone())? {
            Some(set) if self.has_old_form(conn)? => put_back(conn, &set.kept_schema()),
            _ => Ok(()),
        }
    }
}

/// An object whose adds are being read.
struct ObjectAdds {
    key: Position,
    verdict: Verdict,
    set: Vec<Datum>,
    bytes: usize,
}

impl ObjectAdds {
    /// Adds it; its key if there is enough then.
    fn end(self, found: &mut Exported) -> Option<Position> {
        let value = set_value(self.set);
        let key = self.key.0.iter().map(Datum::as_ref);
        found.add(key, self.verdict, ValueRef::Blob(&value), self.bytes);
        found.is_full().then_some(self.key)
    }
}
