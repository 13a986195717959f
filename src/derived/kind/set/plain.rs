//! The rules of [`super::lives`] in plain tables, where SQL cannot tell lives apart, nor a derived add from another.
//!
//! # Operations
//! - While lists still count, deleting an object must not remove its migration dots: the list of a recreated object may
//!   need them. A trigger copies the object's dots to `_dotfill_ended_<n>`, which hides them. The next job deletes the
//!   derived adds among them. It removes the others, and marks them with life 0, so that they supersede nothing.
//! - Once no list counts any more, the trigger removes all dots itself.
//! - With `recursive_triggers`, REPLACE fires delete triggers too. They end no set then: see [`detect_replace_sql`].
//! - When the application's adds of an element are all removed, dotfill removes the derived one too.

use rusqlite::{Connection, params_from_iter};

use super::SetTarget;
use super::epoch::moved;
use super::lives::{OtherAdds, mark_sql};
use super::mode::visible_adds;
use super::sql::SetStore;
use crate::db::keys::{given, same};
use crate::db::quote::{ident, list};
use crate::db::{Datum, DbError, Sql};
use crate::derived::kind::Kind;
use crate::job::state::side_table;
use crate::job::track::{Triggers, declare_log};

/// Continues the condition of a statement that follows [`detect_replace_sql`].
pub(super) const UNLESS_REPLACED: &str = " AND changes() = 0";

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

    /// Adds the triggers that end the set of a deleted object once its migration has finished.
    pub(super) fn end_sets(&self, triggers: &mut Triggers) {
        let (table, adds) = (self.table.sql(), ident(&self.adds));
        let of_object = format!("FROM {adds} WHERE {}", same(&self.keys(), &self.keys_of("OLD")));
        // No log is left to detect a REPLACE with, so it overwrites an add with itself.
        let detect = format!("  INSERT OR IGNORE INTO {adds} SELECT * {of_object} LIMIT 1;\n");
        let end = if self.is_followed() {
            // Other replicas may derive the same dots for a recreated object, so they must not be removed.
            format!("  DELETE {of_object}{UNLESS_REPLACED};\n")
        } else {
            let (event, end) = (self.table.update_of_key(), self.remove_adds_sql(""));
            triggers.add(
                "rekeyed",
                &format!("AFTER {event}"),
                &table,
                &[&moved(&self.keys())],
                &end,
            );
            self.remove_adds_sql(UNLESS_REPLACED)
        };
        triggers.add("gone", "AFTER DELETE", &table, &[], &(detect + &end));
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
        if target.is_replicated() || !conn.has(what, &self.any_removed, params_from_iter(key))? {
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
