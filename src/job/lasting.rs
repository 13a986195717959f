//! The names of what stays of a set after its migration is forgotten, and how a SQL file keeps it intact.
//!
//! The engine for TOML files creates these triggers and tables. The engine for SQL files has no migration to ask, so it
//! finds them by name.

use rusqlite::Connection;

use crate::db::quote::ident;
use crate::db::schema::{Object, Objects};
use crate::db::{DbError, Doing, definition, has_table};

/// How the names of the triggers begin that last as long as the view of a set. No migration id contains a colon.
pub(crate) const LASTING: &str = "_dotfill_kept_set:";

/// The marker in the text of the view of a set.
pub(crate) const VIEW_MARKER: &str = "/* set format 2 */ ";

/// The column of [`SetNames::lives`] with an object's life.
pub(crate) const LIFE: &str = "__crsql_life";

/// Setting this column to [`LIFE`] gives an object the set of its previous life.
pub(crate) const RESTORED: &str = "__crsql_restored";

/// Names the objects that belong to the view of one set. The names of its tables need no quotes.
pub(crate) struct SetNames(String);

impl SetNames {
    pub fn of(view: &str) -> Self {
        Self(blake3::hash(view.to_ascii_lowercase().as_bytes()).to_hex()[..8].to_owned())
    }

    pub fn trigger(&self, suffix: &str) -> String {
        format!("{LASTING}{}_{suffix}", self.0)
    }

    pub fn lives(&self) -> String {
        format!("crsql_set_{}_lives", self.0)
    }

    pub fn contested(&self) -> String {
        format!("crsql_set_{}_contested", self.0)
    }

    pub fn state(&self) -> String {
        format!("crsql_set_{}_state", self.0)
    }

    pub fn tables(&self) -> [String; 3] {
        [self.lives(), self.contested(), self.state()]
    }
}

/// Selects the views of sets.
pub(crate) fn set_views(conn: &Connection) -> Objects<'_> {
    Objects::of(conn).kinds(&["view"]).mentioning(VIEW_MARKER)
}

/// The views of all sets with their triggers, as they were before some statements.
pub(crate) struct LastingTriggers(Vec<(Object, Vec<Object>)>);

impl LastingTriggers {
    pub fn read(conn: &Connection) -> Result<Self, DbError> {
        let with_triggers = |view: Object| {
            let prefix = SetNames::of(&view.name).trigger("");
            Ok((view, Objects::triggers(conn).prefixed(&prefix).all()?))
        };
        let views = set_views(conn).all()?;
        views.into_iter().map(with_triggers).collect::<Result<_, _>>().map(Self)
    }

    /// Creates the triggers again that went with a rebuilt table. They name only what the view names, so they are valid
    /// if the view is unchanged and can be read. Those on a clock table stay lost, because its rows have begun anew.
    pub fn restore(self, conn: &Connection) -> Result<(), DbError> {
        for (view, triggers) in self.0 {
            let read = format!("SELECT 1 FROM main.{}", ident(&view.name));
            if definition(conn, "view", &view.name)? != view.sql || conn.prepare(&read).is_err() {
                continue;
            }
            for trigger in triggers {
                if definition(conn, "trigger", &trigger.name)?.is_none()
                    && !trigger.table.contains("__crsql_")
                    && has_table(conn, &trigger.table)?
                {
                    conn.execute_batch(trigger.definition()).doing("restore a set's triggers")?;
                }
            }
        }
        Ok(())
    }
}
