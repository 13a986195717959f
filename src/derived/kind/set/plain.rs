//! The rules of [`super::lives`] in plain tables, where SQL cannot tell lives apart, nor a derived add from another.
//!
//! # Operations
//! - While lists still count, deleting an object must not remove its migration dots: the list of a recreated object may
//!   need them. A trigger copies the object's dots to `_dotfill_ended_<n>`, which hides them. The next job deletes the
//!   derived adds among them. It removes the others, and marks them with life 0, so that they supersede nothing.
//! - Once no list counts any more, the trigger removes all dots itself.
//! - When the application's adds of an element are all removed, dotfill removes the derived one too.

use rusqlite::{Connection, params_from_iter};

use super::SetTarget;
use super::lives::{OtherAdds, mark_sql};
use super::mode::visible_adds;
use super::sql::SetStore;
use crate::db::keys::{given, same};
use crate::db::quote::{ident, list};
use crate::db::{Datum, DbError, Sql};
use crate::derived::kind::Kind;
use crate::job::state::side_table;
use crate::job::track::declare_log;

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

    /// Returns a trigger's statement that hides the adds of the object `OLD`.
    pub(super) fn hide_adds_sql(&self) -> String {
        format!(
            "  INSERT INTO {} SELECT {}, a.dot FROM {} AS a WHERE {};\n",
            side_table("ended", self.n),
            list(self.keys_of("a")),
            ident(&self.adds),
            same(&self.keys_of("a"), &self.keys_of("OLD"))
        )
    }

    /// Returns a trigger's statement that removes the adds of the object `OLD`.
    pub(super) fn remove_adds_sql(&self) -> String {
        let (removes, adds) = (ident(&self.removes), visible_adds(self, &self.keys_of("OLD")));
        format!("  INSERT INTO {removes} (dot) SELECT DISTINCT a.dot {adds};\n")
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
