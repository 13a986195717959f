//! Tries a schema change on an in-memory copy of the definitions, to learn what it would break.
//!
//! `SQLite` accepts `ADD COLUMN` even if a view or trigger no longer compiles afterwards, and the application only
//! finds out at its next statement. The copy has the table, the application's views and triggers that depend on it, and
//! whatever those refer to. It has no rows. Stand-ins replace the functions and collations that only the application
//! has.

use std::collections::BTreeMap;

use rusqlite::Connection;

use super::{Effects, is_application_trigger};
use crate::db::authorizer::{Action, list_accesses};
use crate::db::expr::plain;
use crate::db::quote::{ident, list};
use crate::db::sql_tokens::tokens;
use crate::db::{DbError, Doing, Sql, absent};
use crate::text::name::SqlName;

const WHAT: &str = "try the change on a copy of the schema";

/// One row of `sqlite_schema`.
#[derive(Clone, Debug)]
struct SchemaRow {
    kind: String,
    name: SqlName,
    table: SqlName,
    sql: String,
    /// `sql` in lower case.
    text: String,
}

impl SchemaRow {
    /// Whether the object is a view or a trigger. `SQLite` compiles these only when a statement uses them.
    fn is_code(&self) -> bool {
        self.kind == "view" || self.kind == "trigger"
    }

    /// Whether the object's text may refer to `name`. A false positive only makes the copy larger.
    fn mentions(&self, name: &str) -> bool {
        let name = name.to_ascii_lowercase();
        name.split(['"', '\'', '`']).all(|part| self.text.contains(part))
    }
}

/// The result of compiling a statement: how often it reads each `(table, column)`, or else `SQLite`'s error message.
type Compiled = Result<BTreeMap<(String, String), usize>, String>;

/// A copy of one table's definition, with the objects that depend on it.
pub struct SchemaCopy {
    conn: Connection,
    table: String,
    /// The copied views and triggers.
    code: Vec<SchemaRow>,
}

impl SchemaCopy {
    /// Copies the definition of `table`, with the objects that depend on it. Returns `None` if no view or trigger of
    /// the application mentions the table.
    pub fn around(conn: &Connection, table: &str) -> Result<Option<Self>, DbError> {
        let objects = relevant(conn, table)?;
        if objects.is_empty() {
            return Ok(None);
        }
        let copy = crate::db::open_in_memory().doing(WHAT)?;
        copy.execute_batch("PRAGMA foreign_keys = OFF").doing(WHAT)?;
        for object in objects.iter().filter(|object| object.kind != "trigger") {
            let created = absent::imitate(&copy, &object.sql);
            // Only `table` itself must be created. Another object may fail, as a virtual table does if it needs a
            // module of the application. Whatever uses that object then fails before the change too, and so is not
            // reported.
            if object.name.as_str() == table {
                created.doing(WHAT)?;
            }
        }
        let code = objects.into_iter().filter(SchemaRow::is_code).collect();
        Ok(Some(Self { conn: copy, table: table.to_owned(), code }))
    }

    /// Applies the schema change `ddl` to the copy, and returns what `statement` would then write, also through
    /// triggers.
    pub fn effects(mut self, ddl: &str, statement: &str) -> Result<Effects, DbError> {
        for trigger in self.code.iter().filter(|object| object.kind == "trigger") {
            self.conn.execute_batch(&trigger.sql).doing(WHAT)?;
        }
        self.conn.execute_batch(ddl).doing(WHAT)?;
        Effects::of(&mut self.conn, statement)
    }

    /// Describes each view and trigger that works now, and would fail or change its meaning after
    /// `ddl`, which adds columns to the table.
    pub fn broken_by(mut self, ddl: &str) -> Result<Vec<String>, DbError> {
        let code = std::mem::take(&mut self.code);
        let is_view =
            |name: &str| code.iter().any(|object| object.kind == "view" && object.name == name);
        // `INSTEAD OF` triggers stay installed, because other triggers may write to their views.
        let is_instead_of = |object: &SchemaRow| object.kind == "trigger" && is_view(&object.table);
        for trigger in code.iter().filter(|object| is_instead_of(object)) {
            self.conn.execute_batch(&trigger.sql).doing(WHAT)?;
        }
        let compile_all = |copy: &mut Self| -> Result<Vec<_>, DbError> {
            code.iter().map(|object| copy.compile(object, is_instead_of(object))).collect()
        };
        let (columns, before) = (self.columns(&self.table), compile_all(&mut self)?);
        self.conn.execute_batch(ddl).doing(WHAT)?;
        let mut added = self.columns(&self.table);
        added.retain(|name| !columns.contains(name));
        let after = compile_all(&mut self)?;
        let mut broken = Vec::new();
        for ((object, before), after) in code.iter().zip(before).zip(after) {
            let why = before.iter().zip(&after).find_map(|(before, after)| damage(before, after));
            let why = why.or_else(|| self.joins_naturally(object, &added));
            broken
                .extend(why.map(|why| format!("{} {} ({why})", object.kind, ident(&object.name))));
        }
        Ok(broken)
    }

    /// Compiles statements that use the view or trigger `object`: a `SELECT` from a view, or an `INSERT`, `UPDATE` and
    /// `DELETE` on a trigger's table. Unless it `is_installed` already, the trigger is created just for this, so that
    /// any failure comes from that trigger.
    fn compile(
        &mut self,
        object: &SchemaRow,
        is_installed: bool,
    ) -> Result<Vec<Compiled>, DbError> {
        let table = ident(&object.table);
        if object.kind == "view" {
            return Ok(vec![self.reads(&format!("SELECT * FROM {table}"))?]);
        }
        if !is_installed && self.conn.execute_batch(&object.sql).is_err() {
            return Ok(Vec::new());
        }
        let columns = self.columns(&object.table);
        let set = list(columns.iter().map(|name| format!("{} = NULL", ident(name))));
        let statements = [
            format!("INSERT INTO {table} DEFAULT VALUES"),
            format!("UPDATE {table} SET {set}"),
            format!("DELETE FROM {table}"),
        ];
        let compiled = statements.iter().map(|sql| self.reads(sql)).collect();
        if !is_installed {
            self.conn
                .execute_batch(&format!("DROP TRIGGER {}", ident(&object.name)))
                .doing(WHAT)?;
        }
        compiled
    }

    fn reads(&mut self, sql: &str) -> Result<Compiled, DbError> {
        // Compile the statement once beforehand, which registers stand-ins for missing functions and connects virtual
        // tables.
        if let Err(error) =
            absent::naming_functions(&self.conn, || self.conn.prepare(sql).map(drop))
        {
            return Ok(Err(plain(&error)));
        }
        let mut reads = BTreeMap::new();
        for access in list_accesses(&mut self.conn, sql).doing(WHAT)? {
            if let Action::Read { table, column } = access.action
                && !column.is_empty()
            {
                *reads.entry((table, column)).or_default() += 1;
            }
        }
        Ok(Ok(reads))
    }

    /// The writable columns of `table`. The list is empty for a view that does not compile.
    fn columns(&self, table: &str) -> Vec<SqlName> {
        let sql = "SELECT name FROM pragma_table_info(?1)";
        self.conn.all(WHAT, sql, [table], |row| row.get(0)).unwrap_or_default()
    }

    /// Explains how a NATURAL JOIN in `object` would begin to compare one of the `added` columns.
    fn joins_naturally(&self, object: &SchemaRow, added: &[SqlName]) -> Option<String> {
        if !object.mentions(&self.table)
            || !tokens(&object.sql).iter().any(|(token, _)| token == "natural")
        {
            return None;
        }
        let sql = "SELECT name FROM sqlite_schema WHERE type = 'table' AND name <> ?1";
        let others: Vec<String> = self.conn.all(WHAT, sql, [&self.table], |row| row.get(0)).ok()?;
        let mut theirs = others
            .iter()
            .filter(|name| object.mentions(name))
            .flat_map(|table| self.columns(table));
        let shared = theirs.find(|name| added.contains(name))?;
        Some(format!("its NATURAL JOIN would also compare {shared}"))
    }
}

/// If a statement compiled `before` the change, and fails or reads another column `after` it, explains how.
fn damage(before: &Compiled, after: &Compiled) -> Option<String> {
    let before = before.as_ref().ok()?;
    let after = match after {
        Ok(after) => after,
        Err(why) => return Some(why.clone()),
    };
    let ((table, column), _) =
        before.iter().find(|(read, times)| after.get(read).is_none_or(|now| now < times))?;
    Some(format!("it would read the new column instead of {table}.{column}"))
}

/// Returns the objects that the copy needs, in the order of their creation.
fn relevant(conn: &Connection, table: &str) -> Result<Vec<SchemaRow>, DbError> {
    let sql = "SELECT type, name, tbl_name, sql FROM sqlite_schema WHERE sql IS NOT NULL \
               AND name NOT GLOB 'sqlite_*' ORDER BY type = 'index', rowid";
    let mut all = conn.all("read the schema", sql, [], |row| {
        let (kind, name, table, sql): (_, _, _, String) = row.try_into()?;
        Ok(SchemaRow { kind, name, table, text: sql.to_ascii_lowercase(), sql })
    })?;
    all.retain(|object| object.kind != "trigger" || is_application_trigger(&object.name));
    let mut chosen = vec![false; all.len()];
    // First choose the views and triggers that depend on the table, directly or through views.
    let mut names = vec![table];
    while let Some(name) = names.pop() {
        for (at, object) in all.iter().enumerate() {
            if !chosen[at] && object.is_code() && object.mentions(name) {
                chosen[at] = true;
                names.extend((object.kind == "view").then_some(object.name.as_str()));
            }
        }
    }
    // Then choose every table and view that the chosen objects mention, with its indexes and triggers.
    let mut pending: Vec<usize> = (0..all.len()).filter(|position| chosen[*position]).collect();
    while let Some(user) = pending.pop() {
        for (at, object) in all.iter().enumerate() {
            if !chosen[at] && all[user].mentions(&object.table) {
                chosen[at] = true;
                pending.extend(object.is_code().then_some(at));
            }
        }
    }
    Ok(all
        .into_iter()
        .zip(chosen)
        .filter_map(|(object, is_chosen)| is_chosen.then_some(object))
        .collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn broken(code: &str) -> Vec<String> {
        let conn = Connection::open_in_memory().expect("memory");
        conn.execute_batch(
            "CREATE TABLE t (id, a); CREATE TABLE old (id, a); CREATE TABLE o (id, c)",
        )
        .and_then(|()| conn.execute_batch(code))
        .expect(code);
        let copy = SchemaCopy::around(&conn, "t").expect("a schema").expect("code");
        copy.broken_by("ALTER TABLE t ADD c").expect("a copy")
    }

    #[test]
    fn what_a_new_column_breaks_is_named() {
        for (code, says) in [
            ("CREATE VIEW x AS SELECT c FROM t JOIN o USING (id)", "ambiguous column name: c"),
            ("CREATE VIEW x (p, q) AS SELECT * FROM t", "expected 2 columns"),
            ("CREATE VIEW x AS SELECT * FROM t UNION SELECT * FROM old", "UNION"),
            ("CREATE VIEW x AS SELECT (SELECT a FROM t WHERE id = c) FROM o", "instead of o.c"),
            ("CREATE VIEW x AS SELECT a FROM t NATURAL JOIN o", "NATURAL JOIN"),
            (
                "CREATE TRIGGER x AFTER INSERT ON o BEGIN INSERT INTO t VALUES (own(1), 2); END",
                "3 columns but 2 values",
            ),
            (
                "CREATE VIEW v AS SELECT * FROM t;
                 CREATE TRIGGER fine AFTER DELETE ON o BEGIN DELETE FROM t; END;
                 CREATE TRIGGER x AFTER DELETE ON o BEGIN INSERT INTO old SELECT * FROM v; END",
                "2 columns but 3 values",
            ),
        ] {
            let broken = broken(code);
            assert!(
                matches!(&broken[..], [x] if x.contains("\"x\"") && x.contains(says)),
                "{broken:?}"
            );
        }
    }

    #[test]
    fn what_keeps_working_or_was_broken_before_is_not_named() {
        let code = "CREATE VIEW v AS SELECT t.*, o.c FROM t JOIN o USING (id);
                    CREATE VIEW n AS SELECT count(*) FROM t;
                    CREATE VIEW stale AS SELECT gone FROM t;
                    CREATE TRIGGER x AFTER UPDATE ON t BEGIN INSERT INTO old VALUES (OLD.id, OLD.a); END";
        assert_eq!(broken(code), [] as [String; 0]);
    }
}
