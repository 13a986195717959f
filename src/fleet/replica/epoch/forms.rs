//! Comparing the two forms of a set, object by object: the elements of the old one, and those that
//! the new one shows. Reads one range of objects at a time, so no snapshot outlives its range.
//!
//! In `read-new-write-both`, where applications write both forms, every object that anybody touches
//! is noted, and compared again once its old form is derived. What differs is listed until it
//! agrees again.
//!
//! # Definitions
//! The digest of a form is the sum modulo 2^128 of the dots of its elements ([`crate::exchange::digest::dot`]). So it
//! does not depend on the order of rows, nor on objects without elements. Malformed elements of the old
//! form are left out. A recreated object with a list also adds its life. An object of the cohort is not compared,
//! and enters both digests with its old form: closing the epoch freezes its list too.
//!
//! While a job follows the set, a dirty object is *in flight*: its new form is about to be derived, so it counts as
//! if it showed its old form. Under steady writes some object is always dirty.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use rusqlite::{Connection, params_from_iter};

use super::cohort::Cohort;
use super::{parameters, removed_dots};
use crate::db::keys::same;
use crate::db::quote::list;
use crate::db::{Datum, DbError, Doing, Pick, Splitter, Sql, cells, rows_of};
use crate::derived::kind::Kind;
use crate::derived::kind::set::elements::{Element, Elements};
use crate::derived::kind::set::mode::{EpochSet, visible_adds};
use crate::derived::kind::set::sql::SetStore;
use crate::exchange::digest::dot::{DotDeriver, Life};
use crate::job::error::{Result, RunError, Stop};
use crate::job::read_gaps::ReadGaps;
use crate::job::state::{ClosedObjects, CohortRule, side_table};

/// Objects that are compared in one snapshot.
const RANGE_OBJECTS: u64 = 4096;
/// Examples that are kept.
const EXAMPLES_MAX: usize = 5;

/// What a comparison has found.
#[derive(Clone, Debug, Default)]
pub(super) struct Agreement {
    pub objects: u64,
    /// Objects whose forms differ.
    pub differ: u64,
    /// Of those, objects whose old form has an element that the new one does not show: a remove
    /// that the old form cannot express.
    pub removed: u64,
    /// Of those, objects that show an element that the old form lacks.
    pub added: u64,
    /// Malformed elements of the old form.
    pub flaws: u64,
    /// In a closed epoch, elements of the old form that were never added and never removed here. Writes of the new
    /// form cannot change this number, so it can be judged at any moment.
    pub unaccounted: u64,
    /// Objects that were deleted and created again.
    pub recreated: u64,
    /// Objects of the cohort that were not compared.
    pub left_out: u64,
    /// How the first objects differ.
    pub examples: Vec<String>,
    old: u128,
    new: u128,
}

impl Agreement {
    /// The digests of the old form, and of what the new one shows.
    pub fn digests(&self) -> [String; 2] {
        [self.old, self.new].map(|sum| format!("{sum:032x}"))
    }

    fn add_to_digests(&mut self, mut dots: DotDeriver, key: &[Datum], elements: &[Datum]) {
        let sum = sum_dots(&mut dots, key, elements);
        (self.old, self.new) = (self.old.wrapping_add(sum), self.new.wrapping_add(sum));
    }

    /// Adds an object of `table`: the elements of its two forms, in order.
    pub fn add(
        &mut self,
        table: &str,
        mut dots: DotDeriver,
        key: &[Datum],
        old: &[Datum],
        new: &[Datum],
    ) {
        let of_old = sum_dots(&mut dots, key, old);
        let of_new = if old == new { of_old } else { sum_dots(&mut dots, key, new) };
        self.objects += 1;
        self.old = self.old.wrapping_add(of_old);
        self.new = self.new.wrapping_add(of_new);
        if old == new {
            return;
        }
        let without = |these: &[Datum], those: &[Datum]| {
            list(these.iter().filter(|one| !those.contains(one)).map(ToString::to_string))
        };
        let only = [without(old, new), without(new, old)];
        self.differ += 1;
        self.removed += u64::from(!only[0].is_empty());
        self.added += u64::from(!only[1].is_empty());
        if self.examples.len() < EXAMPLES_MAX {
            let key = list(key.iter().map(ToString::to_string));
            let sides =
                ["old", "new"].iter().zip(&only).filter(|(_, elements)| !elements.is_empty());
            let sides =
                sides.map(|(form, elements)| format!("only the {form} form has {elements}"));
            self.examples.push(format!("{table} ({key}): {}", list(sides)));
        }
    }
}

fn sum_dots(dots: &mut DotDeriver, key: &[Datum], elements: &[Datum]) -> u128 {
    dots.object(key.iter().map(Datum::as_ref));
    let dots = elements.iter().map(|element| u128::from_le_bytes(dots.element(element.as_ref()).0));
    dots.fold(0, u128::wrapping_add)
}

/// Compares the forms of one set.
pub(super) struct Forms<'s> {
    set: &'s EpochSet,
    store: SetStore<'s>,
    /// What the new form shows of the object `?1..`.
    visible: String,
    /// The cohort, if its objects are left out.
    left_out: Option<Cohort>,
    /// Whether dirty objects are in flight.
    dirty_is_in_flight: bool,
}

impl<'s> Forms<'s> {
    /// Leaves out the objects whose old form nobody may write any more, unless `all` are to be compared.
    pub fn new(set: &'s EpochSet, all: bool) -> Self {
        let target = &set.target;
        let key = parameters(target.table.key.len());
        let is_cohort = target.closed == ClosedObjects::Cohort && !all;
        let left_out = is_cohort.then(|| Cohort::of(target));
        let visible =
            format!("SELECT DISTINCT element {} ORDER BY element", visible_adds(target, &key));
        Self { set, store: SetStore::new(target), visible, left_out, dirty_is_in_flight: false }
    }

    /// The elements that the new form of an object shows, in order.
    pub fn new_form(&self, conn: &Connection, key: &[Datum]) -> Result<Vec<Datum>, DbError> {
        conn.all("read the new form", &self.visible, params_from_iter(key), |row| row.get(0))
    }

    /// The elements of an object's old form, in order; `None` if there is no such object.
    pub fn old_form(&self, conn: &Connection, key: &[Datum]) -> Result<Option<Vec<Datum>>> {
        self.store
            .one_object(conn, key, |old| Ok(old.sound.iter().map(Element::to_datum).collect()))
    }

    /// Keeps an object in the cohort if and only if its forms differ.
    fn update_guard(&self, conn: &Connection, cohort: &Cohort, key: &[Datum]) -> Result<()> {
        let new = self.new_form(conn, key)?;
        if self.old_form(conn, key)?.is_some_and(|old| old != new) {
            cohort.insert(conn, key)?;
        } else {
            cohort.remove(conn, key)?;
        }
        Ok(())
    }

    fn object(
        &self,
        conn: &Connection,
        key: &[Datum],
        life: Life,
        elements: &Elements<'_>,
        found: &mut Agreement,
    ) -> Result<()> {
        let key_is = || params_from_iter(key);
        let target = &self.set.target;
        let old: Vec<Datum> = elements.sound.iter().map(Element::to_datum).collect();
        found.recreated += u64::from(life != Life::FIRST);
        if life != Life::FIRST && !old.is_empty() {
            // No element is a blob.
            found.add_to_digests(
                target.dots.clone(),
                key,
                &[Datum::Blob(life.0.to_be_bytes().to_vec())],
            );
        }
        if let Some(left_out) = &self.left_out
            && left_out.contains(conn, key)?
        {
            found.left_out += 1;
            found.add_to_digests(target.dots.clone(), key, &old);
            return Ok(());
        }
        let mut new = self.new_form(conn, key)?;
        if old != new {
            if !self.set.target.is_followed() {
                let hidden = old.iter().filter(|element| !new.contains(element)).cloned().collect();
                found.unaccounted += self.store.find_unaccounted(conn, key, hidden)?.len() as u64;
            } else if self.dirty_is_in_flight
                && conn.has("look for a dirty object", &self.store.sql().is_noted, key_is())?
            {
                new.clone_from(&old);
            }
        }
        found.flaws += elements.flaws.len() as u64;
        found.add(&target.table.name, target.dots.clone(), key, &old, &new);
        Ok(())
    }

    /// Compares the objects of at most `limit` notes again, and lists those that differ; returns
    /// how many notes are done. An object that is dirty stays noted. The caller holds a write
    /// transaction. The notes after `last` are left, and so are those from the first remove on
    /// whose object is unknown.
    pub fn compare_touched(&self, conn: &Connection, limit: u64, last: i64) -> Result<u64> {
        let (what, target) = ("compare changed objects", &self.set.target);
        let (touched, listed) = (self.set.side("touched"), self.set.side("disagree"));
        let (sides, values) = (target.side_keys(), parameters(target.table.key.len()));
        let side = list(sides.iter().cloned());
        let unknown = removed_dots::first_unknown(conn, self.set, limit)?;
        let last = unknown.map_or(last, |id| last.min(id - 1));
        let notes = format!(
            "SELECT count(*), coalesce(max(id), 0) \
             FROM (SELECT rowid AS id FROM {touched} WHERE rowid <= ?2 ORDER BY rowid LIMIT ?1)"
        );
        let row = conn.first(what, &notes, (limit, last), |row| Ok((row.get(0)?, row.get(1)?)))?;
        let (notes, last): (u64, i64) = row.unwrap_or_default();
        let objects = format!("SELECT DISTINCT {side} FROM {touched} WHERE rowid <= ?1");
        let objects = conn.all(what, &objects, [last], cells)?;
        conn.run(what, &format!("DELETE FROM {touched} WHERE rowid <= ?1"), [last])?;
        let unlist = format!("DELETE FROM {listed} WHERE {}", same(&sides, &values));
        let values = list(values);
        let relist = format!("INSERT INTO {listed} VALUES ({values}, ?{})", sides.len() + 1);
        let note = format!("INSERT INTO {touched} ({side}) VALUES ({values})");
        let keeps_guards = CohortRule::read(conn, &self.set.migration)?.keeps_guards;
        let mut dirty = 0;
        for key in objects.iter().filter(|key| !key.contains(&Datum::Null)) {
            let key_is = || params_from_iter(key);
            if target.is_followed() && conn.has(what, &self.store.sql().is_noted, key_is())? {
                dirty += conn.run(what, &note, key_is())?;
                continue;
            }
            self.store.remove_superseded(conn, key)?;
            if let Some(cohort) = self.left_out.as_ref().filter(|_| keeps_guards) {
                self.update_guard(conn, cohort, key)?;
            }
            let mut found = Agreement::default();
            let life = target.lives().read_one(conn, key)?;
            self.store.one_object(conn, key, |elements| {
                self.object(conn, key, life, elements, &mut found)
            })?;
            conn.run(what, &unlist, key_is())?;
            if let Some(how) = found.examples.pop() {
                let row = key.iter().cloned().chain([Datum::Text(how.into_bytes())]);
                conn.run(what, &relist, params_from_iter(row))?;
            }
        }
        Ok(notes.saturating_sub(dirty))
    }
}

/// Compares the forms of every object. `has_follower` says whether a job derives dirty objects now.
pub(super) fn compare(
    conn: &Connection,
    db: &Path,
    sets: &[EpochSet],
    all: bool,
    has_follower: bool,
    cancel: &AtomicBool,
) -> Result<Agreement> {
    let mut found = Agreement::default();
    let gaps = ReadGaps::new(db);
    for set in sets {
        let forms = Forms { dirty_is_in_flight: has_follower, ..Forms::new(set, all) };
        let mut splitter = Splitter::new(&set.target.table, RANGE_OBJECTS, None);
        while let Some(range) = splitter.next_range(conn)? {
            if cancel.load(Ordering::Relaxed) {
                return Err(RunError::Stopped(Stop::Interrupted));
            }
            let _reading = gaps.begin_read();
            let _snapshot = conn.unchecked_transaction().doing("begin a snapshot")?;
            let recreated = set.target.lives().read(conn, Pick::Range(&range))?;
            forms.store.each_object(conn, Pick::Range(&range), &mut |key, old| {
                forms.object(conn, key, recreated.life_of(key), &old.elements(), &mut found)
            })?;
        }
    }
    Ok(found)
}

/// How many objects of change `n` are listed because their forms differ.
pub fn disagreements(conn: &Connection, n: i64) -> Result<u64, DbError> {
    rows_of(conn, &side_table("disagree", n))
}
