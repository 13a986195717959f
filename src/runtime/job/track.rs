//! The triggers with which an engine tracks the application's writes, and the logs that they fill: their text, and
//! creating, checking and dropping the triggers. What a trigger records is the engine's business.
//!
//! An application that rebuilds a table drops our triggers with it, and `SQLite` rewrites them when a table or a column
//! is renamed. So a trigger counts as intact only if its stored text is the generated one. **That makes the text a stored
//! format**: a change needs a new version in [`crate::db::marker`].
//!
//! While a table has any trigger, `SQLite` checks its foreign keys at the end of each statement, by
//! counting violations. If the database already has orphans, an `INSERT` that lacks its parent then
//! succeeds if it also gives an orphan its parent, and a `REPLACE` can fail.

use rusqlite::Connection;

use crate::db::marker::{self, COMMENT};
use crate::db::quote::ident;
use crate::db::schema::Objects;
use crate::db::sql_tokens::tokens;
use crate::db::{self, DbError, Doing};

/// The first column of a log of notes, with the version of that table's form. It is unused: notes are ordered by their rowid.
pub(super) const NOTE_ID: &str = "/* notes 2 */ id INTEGER,";

/// Returns the statement that creates a log, which is any table that our triggers write on the application's connection.
///
/// A log has no primary key, so that `SQLite`'s session extension ignores it. A session of the application would
/// otherwise record it, and fail once the table is dropped.
pub fn declare_log(name: &str, columns: &str) -> String {
    let has_key =
        tokens(columns).windows(2).any(|pair| pair[0].0 == "primary" && pair[1].0 == "key");
    assert!(!has_key, "the log {name} has a primary key");
    format!("CREATE TABLE {name} ({columns})")
}

/// As [`declare_log`], with [`NOTE_ID`] before the `columns`. Earlier releases had a primary key in its place.
pub fn declare_notes(name: &str, columns: &str) -> String {
    declare_log(name, &format!("{NOTE_ID} {columns}"))
}

/// A group of triggers whose names begin alike.
#[derive(Clone, Debug)]
pub struct Triggers {
    prefix: String,
    marker: &'static str,
    /// The name and the `CREATE TRIGGER` statement of each.
    list: Vec<(String, String)>,
}

impl Triggers {
    /// An empty group, whose triggers carry the version marker.
    pub fn new(prefix: String) -> Self {
        Self { prefix, marker: COMMENT, list: Vec::new() }
    }

    /// An empty group for an open migration of a set.
    pub fn of_set(prefix: String) -> Self {
        Self { marker: marker::SET_COMMENT, ..Self::new(prefix) }
    }

    /// Gives another marker to the triggers that are added from now on.
    pub(super) fn with_marker(self, marker: &'static str) -> Self {
        Self { marker, ..self }
    }

    /// Adds a trigger that runs `body` if every condition of `when` holds. Empty conditions are ignored. `table` is
    /// quoted, and every statement of `body` ends in a semicolon.
    pub fn add(&mut self, suffix: &str, event: &str, table: &str, when: &[&str], body: &str) {
        let when: Vec<&str> = when.iter().copied().filter(|part| !part.is_empty()).collect();
        let when = if when.is_empty() {
            String::new()
        } else {
            format!("WHEN {} ", when.join("\n  AND "))
        };
        let name = format!("{}{suffix}", self.prefix);
        let sql = format!(
            "CREATE TRIGGER {} {} {event} ON {table} {when}BEGIN\n{body}END",
            ident(&name),
            self.marker
        );
        self.list.push((name, sql));
    }

    /// If `table` has a hidden rowid, adds a trigger that runs `{insert} SELECT {values}` for the
    /// row that `UPDATE OR REPLACE` may remove through it.
    pub fn add_for_replaced_rowid(&mut self, table: &db::Table, insert: &str, values: &str) {
        if table.key_kind == db::KeyKind::Rowid {
            let (on, rowid) = (table.sql(), &table.scan.terms[0].sql);
            let event = format!("BEFORE UPDATE OF {}", db::ROWID.join(", "));
            let body = format!("{insert} SELECT {values} FROM {on} WHERE {rowid} = NEW.{rowid};\n");
            self.add(
                "replace_rowid",
                &event,
                &on,
                &[&format!("OLD.{rowid} <> NEW.{rowid}")],
                &body,
            );
        }
    }

    /// Adds the triggers of another group.
    pub fn append(&mut self, mut other: Self) {
        self.list.append(&mut other.list);
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.list.iter().map(|(name, _)| name.as_str())
    }

    /// Whether one of them has this name.
    pub fn has(&self, name: &str) -> bool {
        self.list.iter().any(|(own, _)| own == name)
    }

    /// The statements that create the triggers.
    pub fn sql(&self) -> String {
        self.list.iter().flat_map(|(_, sql)| [sql, ";\n"]).collect()
    }

    /// The names of the triggers that are missing or have another text. Refuses a trigger of a later release.
    pub fn lost(&self, conn: &Connection) -> Result<Vec<&str>, DbError> {
        let mut lost = Vec::new();
        for (name, sql) in &self.list {
            if !is_stored(conn, name, sql)? {
                lost.push(name.as_str());
            }
        }
        Ok(lost)
    }

    /// Creates each trigger that is missing or has another text. The caller holds a write transaction.
    pub fn create(&self, conn: &Connection) -> Result<(), DbError> {
        for (name, sql) in &self.list {
            if !is_stored(conn, name, sql)? {
                drop_named(conn, [name])?;
                conn.execute_batch(sql).doing("create dotfill's triggers")?;
            }
        }
        Ok(())
    }
}

fn is_stored(conn: &Connection, name: &str, sql: &str) -> Result<bool, DbError> {
    let Some(stored) = db::definition(conn, "trigger", name)? else { return Ok(false) };
    marker::check(conn, &format!("trigger {name}"), marker::of_trigger(&stored))?;
    Ok(stored == sql)
}

/// The names of the stored triggers that begin with `prefix`, in order.
pub fn names(conn: &Connection, prefix: &str) -> Result<Vec<String>, DbError> {
    let mut names = Objects::triggers(conn).prefixed(prefix).names()?;
    names.sort();
    Ok(names)
}

/// Drops the triggers whose names begin with `prefix`.
pub fn drop_all(conn: &Connection, prefix: &str) -> Result<(), DbError> {
    drop_named(conn, names(conn, prefix)?)
}

/// Drops those of the named triggers that exist.
pub fn drop_named(
    conn: &Connection,
    names: impl IntoIterator<Item = impl AsRef<str>>,
) -> Result<(), DbError> {
    names.into_iter().try_for_each(|name| {
        let drop = format!("DROP TRIGGER IF EXISTS {}", ident(name.as_ref()));
        conn.execute_batch(&drop).doing("drop dotfill's triggers")
    })
}

/// Drops triggers of ours whose table somebody has dropped: no write that fires them can be prepared.
pub fn drop_broken(conn: &Connection) -> Result<(), DbError> {
    let find = |conn: &Connection| {
        Ok(Some(crate::job::standing::broken(conn)?).filter(|names| !names.is_empty()))
    };
    db::repair_found(conn, "drop dotfill's triggers", find, drop_named)
}
