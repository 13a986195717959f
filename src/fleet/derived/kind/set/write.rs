//! Writing adds: appending what readers derived, and making those of single objects what they should be. Every method is
//! a part of the caller's transaction.
//!
//! # Invariants
//! Only clockless migrated adds are written or deleted: a user's add is never touched, and what is removed stays so, for
//! its dot is in the removes.

use std::collections::HashSet;

use rusqlite::config::DbConfig;
use rusqlite::types::ValueRef;
use rusqlite::{Connection, params_from_iter};

use super::SetTarget;
use super::elements::Element;
use super::read::DERIVED_BYTES_MAX;
use super::sql::SetStore;
use crate::db::feed::PackedRows;
use crate::db::quote::ident;
use crate::db::{
    Datum, DbError, Doing, Lending, Pick, Position, Range, Sql, decode, decode_all, encoded,
};
use crate::derived::kind::reship::Reship;
use crate::derived::kind::rows::{Drained, DrainedKeys, Input, Then, is_drained};
use crate::derived::kind::{Drain, Kind, Write};
use crate::exchange::digest::dot::Dot;
use crate::job::error::Result;
use crate::job::state::{ChangeRow, Counters};

const APPEND: &str = "append adds";

/// The adds of one statement. Few sizes keep its code in the processor's cache.
const ADDS_AT_ONCE: [usize; 2] = [32, 1];

/// How the adds of ours of an object differ from those that it should have.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Difference {
    pub surplus: Vec<(Datum, Dot)>,
    pub missing: Vec<(Datum, Dot)>,
}

impl SetStore<'_> {
    /// Appends what was derived for a range of objects. What is there already stays; a change of the old form since then
    /// is noted, and drained later.
    pub fn append(
        &self,
        conn: &Connection,
        input: &Input,
        drained: &DrainedKeys,
    ) -> Result<Counters> {
        let now;
        let (rows, epoch, rows_skipped) = match input {
            Input::Derived(batch) => (&batch.rows, batch.epoch, batch.skipped),
            Input::Range(range) => {
                let most = if input.is_divisible() { DERIVED_BYTES_MAX } else { u64::MAX };
                now = self.target.derive_adds(conn, range, most)?;
                (&now.rows, u64::MAX, now.flaws.skipped())
            }
        };
        let (range, current) = (input.range(), rows.filter(|key| !is_drained(drained, key, epoch)));
        let rows_written = self.append_rows(conn, range, &current)?;
        conn.run(APPEND, &self.target.frontier_sql(), params_from_iter(&range.through.0))?;
        Ok(Counters { rows_written, rows_skipped, ..Counters::default() })
    }

    /// Inserts the encoded adds of objects that lie in `range`. Returns how many were new.
    pub(super) fn append_rows(
        &self,
        conn: &Connection,
        range: &Range,
        rows: &PackedRows,
    ) -> Result<u64, DbError> {
        let adds = usize::try_from(rows.writes().sum::<u64>()).unwrap_or(0);
        let mut values = Vec::with_capacity(adds * (self.target.table.key.len() + 2));
        let mut key = Vec::new();
        for row in rows.iter() {
            key.clear();
            key.extend(decode_all(row.key));
            let mut adds = row.value.as_blob().unwrap_or_default();
            while let Some((element, rest)) = decode(adds) {
                let dot;
                (dot, adds) = rest.split_at(size_of::<Dot>());
                values.extend_from_slice(&key);
                values.extend([element, ValueRef::Blob(dot)]);
            }
        }
        let written = self.insert(conn, Pick::Range(range), &values)?;
        if self.may_supersede(conn)? {
            let mut keys = rows.iter().filter_map(|row| Position::decode(row.key));
            keys.try_for_each(|key| self.remove_superseded(conn, &key.0))?;
        }
        Ok(written)
    }

    /// Whether [`Self::remove_superseded`] may find anything.
    pub(super) fn may_supersede(&self, conn: &Connection) -> Result<bool, DbError> {
        let any = || format!("SELECT 1 FROM {}", ident(&self.target.removes));
        Ok(!self.target.is_replicated() && conn.has(APPEND, &any(), [])?)
    }

    /// Whether an add of these objects may have a clock row.
    pub(super) fn has_clocks(&self, conn: &Connection, pick: Pick<'_>) -> Result<bool, DbError> {
        let Some(cr) = self.target.layout.crsqlite() else { return Ok(false) };
        let sql = format!("SELECT 1 FROM {} WHERE {}", cr.pks, self.target.table.is_picked(pick));
        conn.has(APPEND, &sql, params_from_iter(pick.parameters()))
    }

    /// Inserts adds of some objects, and returns how many were new. `values` are the key, the element and the dot of each.
    fn insert(
        &self,
        conn: &Connection,
        objects: Pick<'_>,
        mut values: &[ValueRef<'_>],
    ) -> Result<u64, DbError> {
        let has_clocks = !values.is_empty() && self.has_clocks(conn, objects)?;
        let fires = conn.db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER).doing(APPEND)?;
        let mut written = 0;
        for at_once in ADDS_AT_ONCE.into_iter().filter(|adds| *adds == 1 || !has_clocks) {
            let parameters = at_once * (self.target.table.key.len() + 2);
            let runs = values.chunks_exact(parameters);
            values = runs.remainder();
            if runs.len() == 0 {
                continue;
            }
            let sql = if has_clocks {
                &self.sql().insert_unless_clocked
            } else {
                &self.target.insert_sql(at_once, at_once > 1 && !fires)
            };
            let mut insert = Lending::new(conn, sql, at_once > 1).doing(APPEND)?;
            for run in runs {
                insert.run(run.iter().copied()).doing(APPEND)?;
                written += conn.changes();
            }
        }
        if has_clocks {
            self.target.note_derived(conn, objects)?;
        }
        Ok(written)
    }

    /// What the old form of an object says; nothing if there is no such object.
    fn wanted(&self, conn: &Connection, key: &[Datum]) -> Result<Vec<Datum>> {
        let want = self.one_object(conn, key, |elements| match elements.flaws.first() {
            Some(flaw) if !self.target.skip_malformed => Err(self.target.malformed(key, *flaw)),
            _ => Ok(elements.sound.iter().map(Element::to_datum).collect()),
        })?;
        Ok(want.unwrap_or_default())
    }

    /// Pairs elements with their migration dots in the present life of an object.
    pub fn with_dots(
        &self,
        conn: &Connection,
        key: &[Datum],
        elements: Vec<Datum>,
    ) -> Result<Vec<(Datum, Dot)>, DbError> {
        let (lives, mut dots) = (self.target.lives(), self.target.dots.clone());
        let life = lives.read_one(conn, key)?;
        dots.object(key.iter().map(Datum::as_ref));
        let add = |element: Datum| {
            let dot = lives.dot_in(conn, life, dots.element(element.as_ref()))?;
            Ok((element, dot))
        };
        elements.into_iter().map(add).collect()
    }

    /// Makes the derived adds of an object those of a list. Returns how many were written.
    pub fn derive_from(
        &self,
        conn: &Connection,
        key: &[Datum],
        list: Vec<Datum>,
    ) -> Result<u64, DbError> {
        self.note_dropped(conn, key, &list)?;
        self.set(conn, key, &self.difference(conn, key, self.with_dots(conn, key, list)?)?)
    }

    /// Compares the adds of ours of an object with those that it should have.
    pub fn difference(
        &self,
        conn: &Connection,
        key: &[Datum],
        want: Vec<(Datum, Dot)>,
    ) -> Result<Difference, DbError> {
        let ours = self.ours_of(conn, &mut self.target.dots.clone(), key)?;
        if ours.is_empty() || ours == want {
            let missing = if ours.is_empty() { want } else { Vec::new() };
            return Ok(Difference { surplus: Vec::new(), missing });
        }
        let all = |adds: &[(Datum, Dot)]| adds.iter().map(|(_, dot)| *dot).collect::<HashSet<_>>();
        let (there, wanted) = (all(&ours), all(&want));
        let surplus = ours.into_iter().filter(|(_, dot)| !wanted.contains(dot));
        let missing = want.into_iter().filter(|(_, dot)| !there.contains(dot));
        Ok(Difference { surplus: surplus.collect(), missing: missing.collect() })
    }

    pub fn delete(
        &self,
        conn: &Connection,
        key: &[Datum],
        element: &Datum,
        dot: Dot,
    ) -> Result<(), DbError> {
        let dot = dot.into();
        conn.run(
            "delete an add",
            &self.sql().delete,
            params_from_iter(key.iter().chain([element, &dot])),
        )
        .map(drop)
    }

    /// Makes the adds of ours of an object what they should be; how many were written.
    pub fn set(
        &self,
        conn: &Connection,
        key: &[Datum],
        difference: &Difference,
    ) -> Result<u64, DbError> {
        for (element, dot) in &difference.surplus {
            self.delete(conn, key, element, *dot)?;
        }
        let mut values = Vec::new();
        for (element, dot) in &difference.missing {
            values.extend(key.iter().chain([element]).map(Datum::as_ref));
            values.push(ValueRef::Blob(&dot.0));
        }
        let written = self.insert(conn, Pick::One(key), &values)?;
        self.remove_superseded(conn, key)?;
        Ok(written)
    }
}

impl Drain for SetStore<'_> {
    fn drain(&self, conn: &Connection, limit: u64) -> Result<Drained> {
        let what = "read the dirty rows";
        let noted = conn.all(what, &self.sql().take, [limit], |row| {
            let key = (1..=self.target.table.key.len())
                .map(|i| row.get(i))
                .collect::<Result<Vec<Datum>, _>>()?;
            Ok((row.get::<_, i64>(0)?, key))
        })?;
        let mut drained = Drained { notes: noted.len() as u64, ..Drained::default() };
        let mut seen = HashSet::new();
        let reship = Reship::kept(conn, self.target.n, &self.target.table)?;
        for (_, key) in &noted {
            if key.contains(&Datum::Null) || !seen.insert(encoded(key)) {
                continue;
            }
            if let Some(reship) = &reship {
                // Even if nothing changes: while it was noted, it was not shipped.
                reship.add(conn, key)?;
            }
            if self.target.is_followed() {
                self.end_hidden_adds(conn, key)?;
                drained.counters.rows_written +=
                    self.derive_from(conn, key, self.wanted(conn, key)?)?;
            }
        }
        drained.keys = seen.into_iter().collect();
        if let Some((last, _)) = noted.last() {
            conn.run("remove the marks of derived rows", &self.sql().forget, [last])?;
        }
        Ok(drained)
    }
}

impl Write for SetTarget {
    fn fill(
        &self,
        conn: &Connection,
        _: &ChangeRow,
        input: &Input,
        drained: &DrainedKeys,
    ) -> Result<Counters> {
        SetStore::new(self).append(conn, input, drained)
    }

    fn drainer(&self, _: &str, then: Then) -> Option<Box<dyn Drain + '_>> {
        (then == Then::Derive && self.is_followed()).then(|| Box::new(SetStore::new(self)) as _)
    }

    fn note(&self, conn: &Connection, range: &Range) -> Result<u64, DbError> {
        let what = "note rows that verification found missing";
        range.run(conn, what, &self.note_sql(range))
    }

    fn clear(&self, conn: &Connection, range: &Range) -> Result<u64> {
        // An object may go beyond the end of its range of adds, and is cleared whole.
        let object = |add: &Position| Position(add.0[..self.table.key.len()].to_vec());
        let (after, through) = (range.after.as_ref().map(object), object(&range.through));
        let objects = Pick::Range(&Range { after, through, rows: range.rows });
        let (store, mut removed) = (SetStore::new(self), 0);
        for (key, surplus) in store.own_adds(conn, &mut self.dots.clone(), objects)? {
            removed += surplus.len() as u64;
            surplus
                .iter()
                .try_for_each(|(element, dot)| store.delete(conn, &key, element, *dot))?;
        }
        Ok(removed)
    }

    fn value_bytes(&self) -> u64 {
        40 + 16 * self.table.key.len() as u64
    }
}
