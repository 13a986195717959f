//! Which adds a set shows: those of their object's present life that nothing has removed or superseded.
//!
//! # Definitions
//! - The *life* of an object is cr-sqlite's causal length: 1 at first, and 2 more whenever it is deleted and created
//!   again. An add to a deleted object belongs to its next life, so a client may insert the two rows in any order.
//! - A *mark* gives a dot a life. It is a row of the removes: the blob `life HEX N`, with the dot in upper-case
//!   hexadecimal digits. Every sync layer of a set carries that table already, which would not hold for a third one.
//! - An add is *current* if it has the mark of the present life, or its dot names that life ([`Dot::in_life`]). In the
//!   first life, an add without any mark is current too.
//! - A derived add is *superseded* if its element has another current add, removed or not. A client that writes both
//!   forms can therefore remove its element on a replica that has not derived the list yet.
//!
//! Both facts of the clock tables are read from their copy, [`super::clocks`]. A table that was never replicated has
//! neither a causal length nor clock rows: see [`super::plain`].
//!
//! # Invariants
//! On cr-sqlite these conditions read only replicated rows and derived adds, so the order of arrival does not matter.

use std::collections::HashMap;

use rusqlite::{Connection, params_from_iter};

use super::SetTarget;
use crate::db::crdt::crsqlite::CrTable;
use crate::db::keys::{given, same};
use crate::db::quote::{ident, list};
use crate::db::{Datum, DbError, Pick, Position, Sql, Table, encoded};
use crate::derived::kind::Kind;
use crate::derived::kind::trigger::of;
use crate::exchange::digest::dot::{Dot, Life};
use crate::job::lasting::{LIFE, SetNames};

const WHAT: &str = "read the life of an object";

/// The condition that a row of the removes is a mark.
pub(crate) const IS_MARK: &str = "dot BETWEEN CAST('life ' AS BLOB) AND CAST('life!' AS BLOB)";

/// Returns SQL for the mark of a dot in a life, both given as SQL.
pub(crate) fn mark_sql(dot: &str, life: &str) -> String {
    format!("CAST('life ' || hex({dot}) || ' ' || {life} AS BLOB)")
}

/// The tables that decide which adds of a set are current.
#[derive(Clone, Copy)]
pub(crate) struct Lives<'t> {
    pub objects: &'t Table,
    pub adds: &'t str,
    pub removes: &'t str,
    /// Whether lives are counted. If not, every object is in its first one.
    pub are_counted: bool,
    /// The set's view, if the copy of the clock tables is read in their place.
    pub copy_of: Option<&'t str>,
}

impl SetTarget {
    pub(crate) fn lives(&self) -> Lives<'_> {
        Lives {
            objects: &self.table,
            adds: &self.adds,
            removes: &self.removes,
            are_counted: (self.is_replicated() || self.has_clock_copy) && !self.is_earlier,
            copy_of: self.has_clock_copy.then_some(&self.view),
        }
    }
}

/// Returns what follows SELECT for the clock rows `c` of the row of `table` whose `columns` have these values.
pub(crate) fn clock_rows(table: &str, columns: &[String], values: &[String]) -> String {
    let CrTable { clock, pks, .. } = CrTable::named(table);
    // The plus removes the affinity, which would keep SQLite from the index of these untyped columns.
    let values: Vec<_> = values.iter().map(|value| format!("+{value}")).collect();
    let is_key = same(&of("p", columns), &values);
    format!("FROM {pks} AS p CROSS JOIN {clock} AS c ON c.key = p.__crsql_key WHERE {is_key}")
}

impl Lives<'_> {
    /// Returns SQL for the life of the object whose key is given as SQL.
    pub fn life_sql(self, key: &[String]) -> String {
        if let Some(view) = self.copy_of {
            let key: Vec<_> = key.iter().map(|value| format!("+{value}")).collect();
            let (lives, is_key) =
                (SetNames::of(view).lives(), same(&self.objects.keys_of("l"), &key));
            return format!("coalesce((SELECT l.{LIFE} FROM {lives} AS l WHERE {is_key}), 1)");
        }
        let clocks = clock_rows(&self.objects.name, &self.objects.keys(), key);
        format!("coalesce((SELECT c.col_version | 1 {clocks} AND c.col_name = '-1'), 1)")
    }

    /// Returns the condition that the removes have this row.
    pub fn is_in_removes(self, dot: &str) -> String {
        format!("EXISTS (SELECT 1 FROM {} AS r WHERE r.dot = {dot})", ident(self.removes))
    }

    /// Returns the condition that the row `add` has the mark of any life.
    pub fn is_marked(self, add: &str) -> String {
        let [first, last] = ["''", "':'"].map(|life| mark_sql(&format!("{add}.dot"), life));
        let removes = ident(self.removes);
        // SQLite evaluates the first subquery once for a statement, and most sets have no mark at all.
        format!(
            "CASE WHEN EXISTS (SELECT 1 FROM {removes} WHERE {IS_MARK}) \
             THEN EXISTS (SELECT 1 FROM {removes} AS r WHERE r.dot BETWEEN {first} AND {last}) ELSE 0 END"
        )
    }

    /// Returns the condition that the row `add` belongs to the present life of its object.
    pub fn is_current(self, add: &str) -> String {
        if !self.are_counted {
            return format!("NOT {}", self.is_marked(add));
        }
        self.belongs_to(add, &self.life_sql(&self.objects.keys_of(add)))
    }

    /// Returns the condition that the row `add` belongs to a life, which is given as SQL.
    fn belongs_to(self, add: &str, life: &str) -> String {
        let dot = format!("{add}.dot");
        format!(
            "(CASE {life} WHEN 1 THEN NOT {}\n    ELSE {} END\n    OR {})",
            self.is_marked(add),
            Dot::names_life_sql(&dot, life),
            self.is_in_removes(&mark_sql(&dot, life))
        )
    }

    /// Returns the condition that the add `a` has a change record.
    pub fn has_record(self) -> String {
        let columns = [self.objects.keys(), vec!["element".to_owned(), "dot".to_owned()]].concat();
        format!("EXISTS (SELECT 1 {})", clock_rows(self.adds, &columns, &of("a", &columns)))
    }

    /// Returns the condition that the set shows the add `a`, if its object exists.
    pub fn is_visible(self) -> String {
        if !self.are_counted {
            return format!("NOT {}", self.is_in_removes("a.dot"));
        }
        self.is_visible_in(&self.life_sql(&self.objects.keys_of("a")))
    }

    /// As [`Self::is_visible`], for a life that is given as SQL.
    pub fn is_visible_in(self, life: &str) -> String {
        let may_be_superseded = match self.copy_of.map(SetNames::of) {
            Some(names) => format!("a.dot IN {}", names.contested()),
            None => format!("NOT {}", self.has_record()),
        };
        format!(
            "NOT {}\n  AND {}\n  AND NOT ({may_be_superseded} AND EXISTS (SELECT 1 FROM {} AS b WHERE {} \
             AND b.element = a.element AND b.dot <> a.dot AND {}))",
            self.is_in_removes("a.dot"),
            self.belongs_to("a", life),
            ident(self.adds),
            same(&self.objects.keys_of("b"), &self.objects.keys_of("a")),
            self.belongs_to("b", life)
        )
    }

    /// Returns a query for the key and the life of each recreated object that meets `condition`.
    pub fn recreated_sql(self, condition: &str) -> String {
        let keys = list(self.objects.keys_of("p"));
        if let Some(view) = self.copy_of {
            return format!(
                "SELECT {keys}, {LIFE} FROM {} AS p WHERE {condition} AND {}",
                SetNames::of(view).lives(),
                self.exists_sql("p")
            );
        }
        let CrTable { clock, pks, .. } = CrTable::named(&self.objects.name);
        format!(
            "SELECT {keys}, c.col_version AS {LIFE} FROM (SELECT * FROM {pks} WHERE {condition}) \
             AS p JOIN {clock} AS c ON c.key = p.__crsql_key \
             WHERE c.col_name = '-1' AND c.col_version > 1 AND c.col_version % 2 = 1"
        )
    }

    /// Returns the condition that an object has the key of `row`.
    pub fn exists_sql(self, row: &str) -> String {
        let is_key = same(&self.objects.keys_of("t"), &self.objects.keys_of(row));
        format!("EXISTS (SELECT 1 FROM {} AS t WHERE {is_key})", self.objects.sql())
    }

    /// Reads the lives of some objects.
    pub(crate) fn read(self, conn: &Connection, pick: Pick<'_>) -> Result<Recreated, DbError> {
        if !self.are_counted {
            return Ok(Recreated::default());
        }
        let (sql, keys) =
            (self.recreated_sql(&self.objects.is_picked(pick)), self.objects.key.len());
        let found = conn.all(WHAT, &sql, params_from_iter(pick.parameters()), |row| {
            Ok((encoded(&Position::from_row(row, keys)?.0), Life(row.get(keys)?)))
        })?;
        Ok(Recreated(found.into_iter().collect()))
    }

    /// Reads the life of one object.
    pub fn read_one(self, conn: &Connection, key: &[Datum]) -> Result<Life, DbError> {
        if !self.are_counted {
            return Ok(Life::FIRST);
        }
        let sql = format!("SELECT {}", self.life_sql(&vec!["?".to_owned(); key.len()]));
        conn.value(WHAT, &sql, params_from_iter(key)).map(Life)
    }

    /// Returns an element's migration dot in `life`, given that of the first life. Earlier releases used the first one
    /// in every life; where the upgrade has marked it, it stays.
    pub fn dot_in(self, conn: &Connection, life: Life, first: Dot) -> Result<Dot, DbError> {
        if life == Life::FIRST {
            return Ok(first);
        }
        let sql = format!("SELECT {}", self.is_in_removes(&mark_sql("?1", "?2")));
        let is_kept = conn.value(WHAT, &sql, (Datum::from(first), life.0))?;
        Ok(if is_kept { first } else { first.in_life(life) })
    }

    pub fn is_removed(self, conn: &Connection, dot: &Datum) -> Result<bool, DbError> {
        conn.value("look for a remove", &format!("SELECT {}", self.is_in_removes("?1")), [dot])
    }

    /// Looks for current adds of an element, apart from the one with its migration dot `dot`.
    pub fn find_others(
        self,
        conn: &Connection,
        key: &[Datum],
        element: &Datum,
        dot: Dot,
    ) -> Result<OtherAdds, DbError> {
        let sql = format!(
            "SELECT count(*) > 0, min({}) FILTER (WHERE a.dot <> ?{}) FROM {} AS a \
             WHERE {} AND a.dot <> ?{} AND {}",
            self.is_in_removes("a.dot"),
            key.len() + 3,
            ident(self.adds),
            given(self.objects.keys().into_iter().chain(["element".to_owned()])),
            key.len() + 2,
            self.is_current("a")
        );
        let [dot, blocker] = [dot, dot.blocker()].map(Datum::from);
        let add = params_from_iter(key.iter().chain([element, &dot, &blocker]));
        let what = "look for the adds of an element";
        let found = conn.first(what, &sql, add, |row| Ok((row.get(0)?, row.get(1)?)))?;
        let (has_any, are_removed) = found.unwrap_or_default();
        Ok(match are_removed {
            None if has_any => OtherAdds::Blocker,
            None => OtherAdds::None,
            Some(true) => OtherAdds::Removed,
            Some(false) => OtherAdds::Visible,
        })
    }
}

/// The adds that supersede an element's derived one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OtherAdds {
    None,
    /// Only that of [`Dot::blocker`], so no client has removed the element.
    Blocker,
    /// All of them were removed.
    Removed,
    Visible,
}

/// The lives of the recreated objects in a range, by encoded key.
#[derive(Default)]
pub(crate) struct Recreated(HashMap<Vec<u8>, Life>);

impl Recreated {
    pub fn life_of(&self, key: &[Datum]) -> Life {
        if self.0.is_empty() {
            return Life::FIRST;
        }
        self.0.get(&encoded(key)).copied().unwrap_or(Life::FIRST)
    }
}
