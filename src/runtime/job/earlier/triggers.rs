//! Triggers and side tables that an earlier release created.
//!
//! Today's triggers carry a version marker and must match their expected text exactly. A change that
//! has a trigger without its marker was begun by an earlier release. Its triggers count as intact if
//! all that every release created still exist, on the same tables, and name no table or column that
//! today's triggers do not name. That detects a rebuilt table and a renamed table or column without
//! keeping each release's text. The next job replaces them in one transaction; no write goes
//! unnoticed, so ownership is not scanned again.

use rusqlite::Connection;

use super::rows;
use super::state::rebuild;
use crate::db::marker;
use crate::db::quote::ident;
use crate::db::schema::Objects;
use crate::db::{DbError, Doing, Sql, definition};
use crate::job::standing::{Statement, put_back, statements};
use crate::job::state::side_table;
use crate::job::track::NOTE_ID;

/// Triggers that every release created if today's release does, without their prefix.
const ALWAYS: [&str; 17] = [
    "insert",
    "update",
    "target",
    "key",
    "source",
    "rows_insert",
    "rows_update",
    "rows_delete",
    "epoch_insert",
    "epoch_update",
    "epoch_delete",
    "epoch_arrived_insert",
    "epoch_arrived_update",
    "epoch_arrived_delete",
    "epoch_made",
    "epoch_rekeyed",
    "epoch_gone",
];

/// The same for side tables.
const ALWAYS_TABLES: [&str; 6] = ["dirty", "user", "frontier", "cohort", "oldwrite", "merging"];

/// Side tables that 2026-11 created in modes that no longer have them.
const SURPLUS_TABLES: [&str; 2] = ["oldwrite", "cohort"];

/// Side tables whose rows changed their form: the table, a text that only its old definition
/// contains, and the query for today's rows, where `{}` is the table.
const CONVERSIONS: &[(&str, &str, &str)] =
    &[("oldwrite", " kind INTEGER", "(SELECT *, kind <> 1 AS written FROM {})")];

const WHAT: &str = "replace the triggers of an earlier release";

/// The text that releases up to 2026-12.2 gave an object whose text is `sql` today, if that differs. Their tables of notes
/// had a primary key. Today's queries work on both forms, so these objects stay until they are put back.
pub(crate) fn with_keyed_notes(sql: &str) -> Option<String> {
    let keyed = sql.replace(NOTE_ID, "id INTEGER PRIMARY KEY,").replace(
        "rowid = (SELECT max(rowid) FROM _dotfill_dirty_",
        "id = (SELECT max(id) FROM _dotfill_dirty_",
    );
    (keyed != sql).then_some(keyed)
}

/// Whether any change in this database has triggers that wait to be replaced.
pub fn any_earlier(conn: &Connection) -> Result<bool, DbError> {
    let texts = Objects::triggers(conn).matching("_dotfill_[0-9]*").definitions()?;
    Ok(texts.iter().any(|sql| marker::of_trigger(sql).is_none()))
}

/// Whether `schema`, all that a change needs, has triggers, and an earlier release created them.
pub fn are_earlier(conn: &Connection, schema: &str) -> Result<bool, DbError> {
    Ok(has_triggers(schema) && Earlier::find(conn, schema)?.is_some())
}

/// Creates what is missing of `schema`, all that change `n` needs, and replaces what an earlier release
/// created. The caller holds a write transaction.
pub fn replace(conn: &Connection, schema: &str, n: i64) -> Result<(), DbError> {
    // A set that is rolled back needs its side tables alone; its triggers stay until the end.
    let earlier = Earlier::find(conn, schema)?.filter(|_| has_triggers(schema));
    put_back(conn, schema)?;
    let Some(earlier) = earlier else { return Ok(()) };
    earlier.correct_notes(conn, n)?;
    earlier.drop_surplus(conn, n)?;
    super::self_view::drop_if_unused(conn)
}

/// Whether a stored trigger lacks the marker that those of `schema` have.
fn is_earlier(stored: &str, schema: &str) -> bool {
    marker::of_trigger(stored).is_none()
        || schema.contains(marker::SET_COMMENT) && !stored.contains(marker::SET_COMMENT)
}

fn has_triggers(schema: &str) -> bool {
    statements(schema).any(|one| one.kind == "TRIGGER")
}

/// The triggers without a marker among those that a schema of ours is about.
pub(crate) struct Earlier<'s> {
    schema: &'s str,
    /// What the names of the triggers begin with.
    prefix: String,
    /// Name and text of each.
    triggers: Vec<(String, String)>,
}

impl<'s> Earlier<'s> {
    /// Finds them; `None` if there are none. Refuses the triggers of a later release.
    pub fn find(conn: &Connection, schema: &'s str) -> Result<Option<Self>, DbError> {
        let Some(prefix) = statements(schema).find_map(|one| prefix(one.name)) else {
            return Ok(None);
        };
        let mut triggers = Objects::triggers(conn).prefixed(&prefix).named_definitions()?;
        for (name, sql) in &triggers {
            marker::check(conn, &format!("trigger {name}"), marker::of_trigger(sql))?;
        }
        triggers.retain(|(_, sql)| is_earlier(sql, schema));
        Ok((!triggers.is_empty()).then_some(Self { schema, prefix, triggers }))
    }

    /// Whether the earlier release's object does the work of `wanted`, or that release had none.
    pub fn covers(&self, conn: &Connection, wanted: Statement<'_>) -> Result<bool, DbError> {
        let found = definition(conn, wanted.kind, wanted.name)?;
        let what = wanted.name.strip_prefix(&self.prefix).unwrap_or_default();
        let is_of_column = self.schema.contains(&format!("{}target\"", self.prefix));
        let is_needed = ALWAYS.contains(&what) || what == "delete" && !is_of_column;
        Ok(match (wanted.kind, found) {
            ("TABLE", None) => !ALWAYS_TABLES.contains(&role(wanted.name)),
            ("TABLE", Some(_)) => true,
            ("INDEX", None) => role(wanted.name) == "ended",
            ("TRIGGER", None) => !is_needed,
            ("TRIGGER", Some(found)) => {
                is_earlier(&found, self.schema) && (!is_needed || self.is_intact(wanted, &found))
            }
            _ => false,
        })
    }

    fn is_intact(&self, wanted: Statement<'_>, found: &str) -> bool {
        let table = |sql: &str| {
            let (_, rest) = sql.split_once(" ON ")?;
            rest.split_once(" WHEN ").map(|(table, _)| table.to_owned())
        };
        let mut names = found.split('"').skip(1).step_by(2);
        table(found).is_some_and(|found| Some(found) == table(wanted.sql))
            && names.all(|name| self.schema.contains(&format!("\"{name}\"")))
    }

    /// Gives a side table today's definition and keeps its rows; false if it does not exist.
    pub fn convert(conn: &Connection, wanted: Statement<'_>) -> Result<bool, DbError> {
        let found = definition(conn, "table", wanted.name)?;
        let Some(found) = found.filter(|_| wanted.kind == "TABLE") else { return Ok(false) };
        let mut conversions = CONVERSIONS.iter();
        let source = conversions
            .find(|(what, old, _)| *what == role(wanted.name) && found.contains(old))
            .map_or(wanted.name.to_owned(), |(.., select)| select.replace("{}", wanted.name));
        rebuild(conn, wanted.name, &source, wanted.sql).map(|()| true)
    }

    /// Corrects the notes that the old triggers of change `n` made.
    fn correct_notes(&self, conn: &Connection, n: i64) -> Result<(), DbError> {
        // 2026-11 noted every NULL as an empty cell and applied `fill_null = false` when it drained.
        let tests_null = |sql: &str| sql.contains("3 * (NEW.") && sql.contains("\" IS NULL");
        let name = format!("{}insert", self.prefix);
        let now = statements(self.schema).find(|one| one.name == name);
        if self.triggers.iter().any(|(old, sql)| *old == name && tests_null(sql))
            && now.is_some_and(|now| !now.sql.contains("IS NULL"))
        {
            let dirty = side_table("dirty", n);
            conn.run(WHAT, &format!("UPDATE {dirty} SET kind = kind - 3 WHERE kind >= 4"), [])?;
        }
        if !self.has(&side_table("oldwrite", n)) {
            rows::follow_cohort(conn, n)?;
        }
        Ok(())
    }

    /// Drops the triggers and side tables of change `n` that today's release does not have.
    fn drop_surplus(&self, conn: &Connection, n: i64) -> Result<(), DbError> {
        let triggers = self.triggers.iter().map(|(name, _)| ("TRIGGER", name.clone()));
        let tables = SURPLUS_TABLES.map(|what| ("TABLE", side_table(what, n)));
        for (kind, name) in triggers.chain(tables).filter(|(_, name)| !self.has(name)) {
            conn.execute_batch(&format!("DROP {kind} IF EXISTS {}", ident(&name))).doing(WHAT)?;
        }
        Ok(())
    }

    fn has(&self, name: &str) -> bool {
        statements(self.schema).any(|one| one.name == name)
    }
}

/// What a side table is for: `dirty` of `_dotfill_dirty_1`.
fn role(table: &str) -> &str {
    table.split('_').nth(2).unwrap_or_default()
}

/// What the names of the triggers begin with that belong with the object `name`.
fn prefix(name: &str) -> Option<String> {
    let rest = name.strip_prefix("_dotfill_")?;
    if rest.starts_with("kept_") {
        return name.rsplit_once('_').map(|(prefix, _)| format!("{prefix}_"));
    }
    rest.split('_').find(|part| part.parse::<u64>().is_ok()).map(|n| format!("_dotfill_{n}_"))
}
