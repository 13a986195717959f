//! What a review compares before and after a file: the columns and constraints of a table, and what still compiles.

use std::collections::BTreeMap;

use rusqlite::Connection;

use crate::db::foreign_keys::ForeignKey;
use crate::db::quote::{ident, list};
use crate::db::schema::Objects;
use crate::db::{self, DbError, Sql};
use crate::text::name::SqlName;
use crate::text::table::CreateTable;
use crate::text::tokens::Tokens;

const WHAT: &str = "read the schema";

/// A table or a view.
#[derive(Debug)]
pub(super) struct Shape {
    pub name: SqlName,
    pub is_view: bool,
    pub columns: Vec<Column>,
    pub indexes: Vec<Index>,
    pub triggers: Vec<SqlName>,
    pub foreign_keys: Vec<ForeignKey>,
    /// The words of each `CHECK`, without quotes and in lower case.
    pub checks: Vec<Vec<String>>,
}

#[derive(Debug)]
pub(super) struct Column {
    pub name: SqlName,
    pub is_not_null: bool,
    /// Whether an `INSERT` that omits it fails.
    pub is_required: bool,
}

/// An index, or an `INTEGER PRIMARY KEY`.
#[derive(Debug)]
pub(super) struct Index {
    /// `None` if a constraint has made it.
    pub name: Option<SqlName>,
    pub is_unique: bool,
    pub is_partial: bool,
    /// In lower case; an expression is empty.
    pub columns: Vec<String>,
}

impl Shape {
    /// `None` if there is no such table or view.
    pub fn read(conn: &Connection, name: &str) -> Result<Option<Self>, DbError> {
        let Some([kind, name, definition]) = db::relation(conn, name)? else { return Ok(None) };
        let is_rowid = "SELECT c.name FROM pragma_table_info(?1) AS c WHERE c.pk \
                        AND NOT EXISTS (SELECT 1 FROM pragma_index_list(?1) WHERE origin = 'pk')";
        let columns = format!(
            "SELECT name, \"notnull\" AND name NOT IN ({is_rowid}), \
             NOT hidden AND coalesce(lower(dflt_value), 'null') = 'null' FROM pragma_table_xinfo(?1)"
        );
        let read_column = |row: &rusqlite::Row<'_>| {
            let (name, is_not_null, has_no_value): (_, bool, bool) = row.try_into()?;
            Ok(Column { name, is_not_null, is_required: is_not_null && has_no_value })
        };
        // A view that does not compile has no columns.
        let Ok(columns) = conn.all(WHAT, &columns, [&name], read_column) else { return Ok(None) };
        let indexes = format!(
            "SELECT iif(i.origin = 'c', i.name, NULL), i.\"unique\", i.partial, \
             (SELECT json_group_array(coalesce(lower(c.name), '')) FROM pragma_index_info(i.name) AS c) \
             FROM pragma_index_list(?1) AS i UNION ALL SELECT NULL, 1, 0, json_array(lower(name)) FROM ({is_rowid})"
        );
        let indexes = conn.all(WHAT, &indexes, [&name], |row| {
            let (name, is_unique, is_partial) = (row.get(0)?, row.get(1)?, row.get(2)?);
            Ok(Index { name, is_unique, is_partial, columns: db::json_column(row, 3)? })
        })?;
        let triggers = Objects::triggers(conn).on_table(&name).names()?;
        let triggers = triggers.into_iter().map(SqlName::from).collect();
        let (is_view, checks) = (kind == "view", checks(&definition));
        let foreign_keys = foreign_keys(conn, ("t.name", &name))?;
        Ok(Some(Self {
            name: name.into(),
            is_view,
            columns,
            indexes,
            triggers,
            foreign_keys,
            checks,
        }))
    }

    pub fn column(&self, name: &str) -> Option<&Column> {
        self.columns.iter().find(|column| column.name == name)
    }
}

/// The foreign keys that refer to `table`.
pub(super) fn children(conn: &Connection, table: &str) -> Result<Vec<ForeignKey>, DbError> {
    foreign_keys(conn, ("k.\"table\"", table))
}

/// The foreign keys whose `side` is `table`. Unlike [`ForeignKey::all`], this includes those whose parent is missing.
fn foreign_keys(
    conn: &Connection,
    (side, table): (&str, &str),
) -> Result<Vec<ForeignKey>, DbError> {
    let tables = Objects::tables(conn).subquery();
    let sql = format!(
        "SELECT t.name, k.\"table\", json_group_array(json_array(lower(k.\"from\"), lower(coalesce(k.\"to\", \
         (SELECT c.name FROM pragma_table_info(k.\"table\") AS c WHERE c.pk = k.seq + 1), '')))) \
         FROM {tables} AS t, pragma_foreign_key_list(t.name) AS k \
         WHERE {side} = ?1 COLLATE NOCASE GROUP BY t.name, k.id"
    );
    conn.all(WHAT, &sql, [table], |row| {
        let (child, parent, columns) = (row.get(0)?, row.get(1)?, db::json_column(row, 2)?);
        Ok(ForeignKey {
            child,
            parent,
            columns,
            on_update: crate::db::foreign_keys::Action::Check,
            on_delete: crate::db::foreign_keys::Action::Check,
        })
    })
}

fn checks(definition: &str) -> Vec<Vec<String>> {
    let words = |check: &str| {
        let Ok(tokens) = Tokens::new(check) else { return vec![check.to_owned()] };
        let word = |at: usize| match tokens.word(at) {
            text if tokens.is_literal(at) => text.to_owned(),
            _ => tokens.name(at).to_ascii_lowercase(),
        };
        // Some tools put the table's name before each column, and parentheses around everything.
        let matters = |at: &usize| !tokens.is_any(*at, "( ) .") && !tokens.is(at + 1, ".");
        tokens.all().filter(matters).map(word).collect()
    };
    CreateTable::parse(definition).map_or_default(|table| table.checks().map(words).collect())
}

/// For each view, and for the triggers of each table, why statements that use them do not compile; `None` if they do.
pub(super) fn dependents(conn: &Connection) -> Result<BTreeMap<String, Option<String>>, DbError> {
    let code = Objects::of(conn).kinds(&["view", "trigger"]).all()?;
    let owners: std::collections::BTreeSet<_> =
        code.into_iter().map(|object| (object.kind == "view", object.table.to_string())).collect();
    let mut found = BTreeMap::new();
    db::fire_triggers(conn, true)?;
    for (is_view, name) in owners {
        let table = ident(&name);
        let failure = |sql: &str| conn.prepare(sql).err().map(|error| db::expr::plain(&error));
        if is_view {
            found.insert(format!("view {table}"), failure(&format!("SELECT * FROM {table}")));
            continue;
        }
        let columns = "SELECT name FROM pragma_table_info(?1)";
        let columns = conn.all(WHAT, columns, [&name], |row| row.get::<_, String>(0));
        let sets =
            list(columns.unwrap_or_default().iter().map(|name| format!("{} = NULL", ident(name))));
        for (event, sql) in [
            ("INSERT", format!("INSERT INTO {table} DEFAULT VALUES")),
            ("UPDATE", format!("UPDATE {table} SET {sets}")),
            ("DELETE", format!("DELETE FROM {table}")),
        ] {
            found.insert(format!("a trigger for {event} on {table}"), failure(&sql));
        }
    }
    Ok(found)
}
