//! The names of what stays of a set after its migration is forgotten, and how a SQL file keeps it intact.
//!
//! The engine for TOML files creates these triggers and tables. The engine for SQL files has no migration to ask, so it
//! finds them by name.

mod replace;

use rusqlite::Connection;

use super::track::Triggers;
use crate::db::keys::same;
use crate::db::quote::{ident, list};
use crate::db::replace::Collisions;
use crate::db::schema::{Object, Objects};
use crate::db::{DbError, Doing, Sql, Table, definition, has_table};
use crate::text::name::SqlName;

/// How the names of the triggers begin that last as long as the view of a set. No migration id contains a colon.
pub const LASTING: &str = "_dotfill_kept_set:";

/// The marker in the text of the view of a set.
pub const VIEW_MARKER: &str = "/* set format 2 */ ";

/// The column of [`SetNames::lives`] with an object's life.
pub const LIFE: &str = "__crsql_life";

/// Setting this column to [`LIFE`] gives an object the set of its previous life.
pub const RESTORED: &str = "__crsql_restored";

/// How the names of the triggers of [`SetNames::watch_replace`] continue after their prefix.
pub const WATCH: &str = "watch_";

/// Names the objects that belong to the view of one set. The names of its tables need no quotes.
pub struct SetNames(String);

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

    /// The log of [`Self::watch_replace`], which has the key columns of the objects.
    pub fn replaced(&self) -> String {
        format!("_dotfill_kept_set_{}_replaced", self.0)
    }

    /// Returns the triggers that notice when a REPLACE removes one of `objects` through one of `collisions`, which fires
    /// no delete trigger. They log the colliding objects before each write, and afterwards update the rows of those that
    /// are gone. A trigger on the log can then end their sets.
    pub fn watch_replace(&self, objects: &Table, collisions: &Collisions) -> Triggers {
        let (log, table, keys) = (self.replaced(), objects.sql(), objects.keys());
        let clear = format!("  DELETE FROM {log};\n");
        let confirm = format!(
            "  UPDATE {log} SET {0} = {0} WHERE NOT EXISTS (SELECT 1 FROM {table} AS t WHERE {1});\n{clear}",
            keys[0],
            same(&objects.keys_of("t"), &objects.keys_of(&format!("+{log}")))
        );
        let mut triggers = Triggers::new(self.trigger(WATCH));
        for one in collisions.triggers(objects, &format!("INSERT INTO {log}"), &list(keys)) {
            let after = one.event.replacen("BEFORE", "AFTER", 1);
            triggers.add(one.name, &one.event, &table, &[], &(clear.clone() + &one.body));
            triggers.add(&format!("{}_done", one.name), &after, &table, &[], &confirm);
        }
        triggers
    }

    /// Returns SQL for the [`describe_write_sql`] of an insert that has met an existing key.
    pub fn insert_state_sql(&self) -> String {
        format!("(SELECT value FROM {} WHERE name = 'insert')", self.state())
    }
}

/// Returns SQL for a verb, followed by the key of `row`.
pub fn describe_write_sql(verb: &str, objects: &Table, row: &str) -> String {
    let key: Vec<_> = objects.keys_of(row).iter().map(|key| format!("quote({key})")).collect();
    format!("'{verb} ' || {}", key.join(" || ',' || "))
}

/// Selects the views of sets.
pub fn set_views(conn: &Connection) -> Objects<'_> {
    Objects::of(conn).kinds(&["view"]).mentioning(VIEW_MARKER)
}

/// Drops the triggers with which a finished set refuses writes to `column`, its former list. Call
/// it in the transaction that drops the column, so that no old client can write a list in between.
pub fn drop_refusals(conn: &Connection, table: &str, column: &str) -> Result<(), DbError> {
    let kept = Objects::triggers(conn).on_table(table).prefixed("_dotfill_kept_");
    let refusals = kept.not_prefixed(LASTING).mentioning(&format!("NEW.{}", ident(column)));
    super::track::drop_named(conn, refusals.names()?)
}

/// The old form of a finished set, as the triggers show that refuse its writes. They outlast `forget`.
pub struct FormerList {
    pub table: SqlName,
    pub column: SqlName,
    /// Whether each row of that table is one element.
    pub is_child_table: bool,
}

impl FormerList {
    pub fn all(conn: &Connection) -> Result<Vec<Self>, DbError> {
        let kept =
            Objects::triggers(conn).prefixed("_dotfill_kept_").not_prefixed(LASTING).all()?;
        let mut lists = Vec::new();
        for trigger in &kept {
            let Some(prefix) = trigger.name.strip_suffix("_update") else { continue };
            let is_child_table = kept.iter().any(|other| other.name == format!("{prefix}_delete"));
            let insert = kept.iter().find(|other| other.name == format!("{prefix}_insert"));
            let Some(insert) = insert else { continue };
            // Both forms of that trigger test whether the new list is empty.
            let is_tested = |name: &SqlName| {
                insert.definition().contains(&format!("NEW.{} COLLATE BINARY IN (", ident(name)))
            };
            let sql = "SELECT name FROM pragma_table_info(?1, 'main')";
            let columns = conn.all("list columns", sql, [&trigger.table], |row| row.get(0))?;
            let former = |column| Self { table: trigger.table.clone(), column, is_child_table };
            lists.extend(columns.into_iter().find(is_tested).map(former));
        }
        Ok(lists)
    }

    pub fn is(&self, table: &str, column: &str) -> bool {
        self.table == table && self.column == column
    }
}

/// The views of all sets with their triggers, as they were before some statements.
pub struct LastingTriggers(Vec<(Object, Vec<Object>)>);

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
    /// Those that watch for a REPLACE are written for the constraints that the table has now.
    pub fn restore(self, conn: &Connection) -> Result<(), DbError> {
        for (view, triggers) in self.0 {
            let read = format!("SELECT 1 FROM main.{}", ident(&view.name));
            if definition(conn, "view", &view.name)? != view.sql || conn.prepare(&read).is_err() {
                continue;
            }
            let names = SetNames::of(&view.name);
            for trigger in triggers {
                if definition(conn, "trigger", &trigger.name)?.is_some()
                    || trigger.table.contains("__crsql_")
                    || !has_table(conn, &trigger.table)?
                {
                    continue;
                }
                if trigger.name.starts_with(&names.trigger(WATCH)) {
                    let objects = Table::read(conn, &trigger.table)?;
                    let collisions = Collisions::declared_besides_key(conn, &objects)?;
                    names.watch_replace(&objects, &collisions).create(conn)?;
                } else {
                    conn.execute_batch(trigger.definition()).doing("restore a set's triggers")?;
                }
            }
        }
        Ok(())
    }
}
