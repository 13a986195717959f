//! The rules of [`super::lives`] in plain tables, where SQL cannot tell lives apart, nor a derived add from another.
//!
//! After `close`, only the `UNIQUE` constraints of the table's definition let a `REPLACE` through
//! another key end a set: a trigger that named the columns of a separate index would make
//! `DROP COLUMN` fail.
//!
//! # Operations
//! - While lists still count, deleting an object must not remove its migration dots: the list of a recreated object may
//!   need them. A trigger copies the object's dots to `_dotfill_ended_<n>`, which hides them. The next job deletes the
//!   derived adds among them. It removes the others, and marks them with life 0, so that they supersede nothing.
//! - Once no list counts any more, the trigger removes all dots itself.
//! - With `recursive_triggers`, REPLACE fires delete triggers too. They end no set then: see [`detect_replace_sql`].
//! - A REPLACE through another unique key fires no such trigger, but ends the set: see [`SetTarget::end_replaced_sets`].
//! - When the application's adds of an element are all removed, dotfill removes the derived one too.

use rusqlite::{Connection, params_from_iter};

use super::SetTarget;
use super::epoch::moved;
use super::lives::{OtherAdds, mark_sql};
use super::mode::visible_adds;
use super::sql::SetStore;
use super::view::ViewStage;
use crate::db::keys::{given, same};
use crate::db::quote::{ident, list};
use crate::db::replace::Collisions;
use crate::db::{Datum, DbError, Doing, Sql, has_table};
use crate::derived::kind::Kind;
use crate::job::state::side_table;
use crate::job::track::{Triggers, declare_log};

/// Continues the condition of a statement that follows [`detect_replace_sql`].
pub(super) const UNLESS_REPLACED: &str = " AND changes() = 0";

/// The name of the trigger that ends the set of a replaced object, after its prefix.
pub(super) const ENDS_REPLACED: &str = "replaced";

/// Returns a delete trigger's statement that overwrites the last note in `log` if a REPLACE has fired the trigger, and
/// changes no row otherwise: only then does `SQLite` override its conflict clause.
pub(super) fn detect_replace_sql(log: &str, columns: &str, values: &str) -> String {
    format!(
        "  INSERT OR IGNORE INTO {log} (rowid, {columns}) VALUES (last_insert_rowid(), {values});\n"
    )
}

impl SetTarget {
    /// Returns the statements that create the table of ended dots, if the set needs one.
    pub(super) fn ended_schema(&self) -> String {
        if self.is_replicated() {
            return String::new();
        }
        let ended = side_table("ended", self.n);
        let (declared, sides) = (self.side_declarations(), list(self.side_keys()));
        let table = declare_log(&ended, &format!("{declared}, dot"));
        format!("{table};\nCREATE INDEX {ended}_key ON {ended} ({sides}, dot);\n")
    }

    /// Returns a trigger's statement that hides the adds of the object `OLD`. `and` continues its condition.
    pub(super) fn hide_adds_sql(&self, and: &str) -> String {
        format!(
            "  INSERT INTO {} SELECT {}, a.dot FROM {} AS a WHERE {}{and};\n",
            side_table("ended", self.n),
            list(self.keys_of("a")),
            ident(&self.adds),
            same(&self.keys_of("a"), &self.keys_of("OLD"))
        )
    }

    /// As [`Self::hide_adds_sql`], for a statement that removes them.
    pub(super) fn remove_adds_sql(&self, and: &str) -> String {
        let (removes, adds) = (ident(&self.removes), visible_adds(self, &self.keys_of("OLD")));
        format!("  INSERT INTO {removes} (dot) SELECT DISTINCT a.dot {adds}{and};\n")
    }

    /// Returns what follows a verb for the adds of the object `OLD`.
    fn old_adds_sql(&self) -> String {
        format!("FROM {} WHERE {}", ident(&self.adds), same(&self.keys(), &self.keys_of("OLD")))
    }

    /// As [`Self::hide_adds_sql`], for a statement that ends the set without the help of a job.
    fn end_adds_sql(&self, and: &str) -> String {
        if self.is_followed() {
            // Other replicas may derive the same dots for a recreated object, so they must not be removed.
            format!("  DELETE {}{and};\n", self.old_adds_sql())
        } else {
            self.remove_adds_sql(and)
        }
    }

    /// Adds the triggers that end the set of a deleted object once its migration has finished.
    pub(super) fn end_sets(&self, triggers: &mut Triggers) {
        let (table, adds) = (self.table.sql(), ident(&self.adds));
        if !self.is_followed() {
            let event = format!("AFTER {}", self.table.update_of_key());
            let end = self.end_adds_sql("");
            triggers.add("rekeyed", &event, &table, &[&moved(&self.keys())], &end);
        }
        // No log is left to detect a REPLACE with, so it overwrites an add with itself.
        let detect =
            format!("  INSERT OR IGNORE INTO {adds} SELECT * {} LIMIT 1;\n", self.old_adds_sql());
        let body = detect + &self.end_adds_sql(UNLESS_REPLACED);
        triggers.add("gone", "AFTER DELETE", &table, &[], &body);
    }

    /// Adds the triggers that end the set of an object which a REPLACE removes through another unique key.
    ///
    /// They name the columns of that key, which `SQLite` then refuses to drop. A finished set therefore watches only the
    /// table's own constraints, whose columns cannot be dropped anyway.
    pub(super) fn end_replaced_sets(
        &self,
        conn: &Connection,
        triggers: &mut Triggers,
        stage: ViewStage,
    ) -> Result<(), DbError> {
        let collisions = if stage == ViewStage::Alone {
            Collisions::declared_besides_key(conn, &self.table)?
        } else {
            Collisions::besides_key(conn, &self.table)?
        };
        if collisions != Collisions::default() {
            let end = if stage != ViewStage::Alone && self.is_followed() {
                self.hide_adds_sql("")
            } else {
                self.end_adds_sql("")
            };
            triggers.append(self.names().watch_replace(&self.table, &collisions));
            triggers.add(ENDS_REPLACED, "AFTER UPDATE", &self.names().replaced(), &[], &end);
        }
        Ok(())
    }

    /// Creates the log of those triggers, or drops it.
    pub(super) fn keep_replaced_log(
        &self,
        conn: &Connection,
        is_needed: bool,
    ) -> Result<(), DbError> {
        let log = self.names().replaced();
        let sql = match (has_table(conn, &log)?, is_needed) {
            (false, true) => declare_log(&log, &list(self.keys())),
            (true, false) => format!("DROP TABLE {log}"),
            _ => return Ok(()),
        };
        conn.execute_batch(&sql).doing("prepare the log of replaced objects")
    }
}

impl SetStore<'_> {
    /// Ends the adds that a trigger hid when their object was deleted.
    pub fn end_hidden_adds(&self, conn: &Connection, key: &[Datum]) -> Result<(), DbError> {
        let (what, target) = ("end the set of a deleted object", self.target);
        let ended = side_table("ended", target.n);
        if target.is_replicated() || !conn.has(what, &format!("SELECT 1 FROM {ended}"), [])? {
            return Ok(());
        }
        let unhide =
            format!("DELETE FROM {ended} WHERE {} RETURNING dot", given(target.side_keys()));
        let hidden: Vec<Datum> =
            conn.all(what, &unhide, params_from_iter(key), |row| row.get(0))?;
        let remove = format!("{}, ({})", self.remove_sql(), mark_sql("?1", "0"));
        let derived = self.ours_of(conn, &mut target.dots.clone(), key)?;
        for (element, dot) in self.adds(conn, key)? {
            if !hidden.contains(&dot) {
                continue;
            }
            match derived.iter().find(|(_, own)| own.is(&dot)) {
                Some((_, own)) => self.delete(conn, key, &element, *own)?,
                None => drop(conn.run(what, &remove, [&dot])?),
            }
        }
        Ok(())
    }

    /// Removes the derived adds of the elements that the application has added and removed.
    pub fn remove_superseded(&self, conn: &Connection, key: &[Datum]) -> Result<(), DbError> {
        let (what, target) = ("remove a superseded add", self.target);
        if target.is_replicated()
            || !conn.has(what, &self.sql().any_removed, params_from_iter(key))?
        {
            return Ok(());
        }
        for (element, dot) in self.ours_of(conn, &mut target.dots.clone(), key)? {
            if target.lives().find_others(conn, key, &element, dot)? == OtherAdds::Removed {
                conn.run(what, &self.remove_sql(), [Datum::from(dot)])?;
            }
        }
        Ok(())
    }

    fn remove_sql(&self) -> String {
        format!("INSERT OR IGNORE INTO {} (dot) VALUES (?1)", ident(&self.target.removes))
    }
}
