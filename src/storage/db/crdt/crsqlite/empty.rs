//! Tells the triggers on a clock table, which see no values, that an insert leaves a cell empty.
//!
//! That takes a trigger on the application's table, and a place for its mark. Neither may fail a
//! statement, so both last no longer than cr-sqlite's own objects:
//!
//! - The trigger is called `TABLE_KEY__crsql_utrig`. cr-sqlite no longer creates one of that name,
//!   but still drops it with its others, in `crsql_begin_alter` and `crsql_as_table`. There is one
//!   such name, so all columns of a table share the trigger.
//! - The mark is a row of `crsql_master`. `crsql_automigrate` would drop a table of dotfill's.
//!
//! The trigger covers the columns for which one on the clock table asks [`is_marked_sql`]. While it
//! is missing, no insert is marked.

use rusqlite::Connection;

use super::column::{TRIGGERS, trigger_name};
use super::damage::clocked_tables;
use super::publication::affinity_and_default;
use crate::db::marker::{COMMENT, RULE, RULE_FORMAT};
use crate::db::quote::{ident, text};
use crate::db::schema::Objects;
use crate::db::{Datum, DbError, Doing, Table, definition, has_table};

const WHAT: &str = "update the trigger that marks empty cells";

/// How the key of a mark begins. Its value tells NULL (1) from another default (0).
const PREFIX: &str = "dotfill.empty.";

/// The condition that the current insert leaves the default in `column`, or NULL if `null_counts`.
/// A mark stays until the next insert, so it means nothing without its trigger.
pub fn is_marked_sql(table: &Table, column: &str, null_counts: bool) -> String {
    let key = key_sql(table, column);
    format!(
        "EXISTS (SELECT 1 FROM crsql_master WHERE key = {key}{}) AND EXISTS (SELECT 1 FROM \
         sqlite_master WHERE tbl_name = {} COLLATE NOCASE AND instr(sql, {}))",
        if null_counts { "" } else { " AND NOT value" },
        text(&table.name),
        text(&key),
    )
}

/// Whether [`refresh`] would change the schema.
pub fn is_outdated(conn: &Connection) -> Result<bool, DbError> {
    Ok(stored(conn)? != wanted(conn)?)
}

/// Creates and drops the triggers as those on the clock tables need them, and deletes the marks. The
/// caller holds a write transaction.
pub fn refresh(conn: &Connection) -> Result<(), DbError> {
    if !has_table(conn, "crsql_master")? {
        return Ok(());
    }
    let (stored, wanted) = (stored(conn)?, wanted(conn)?);
    for (name, _) in stored.iter().filter(|one| !wanted.contains(one)) {
        conn.execute_batch(&format!("DROP TRIGGER {}", ident(name))).doing(WHAT)?;
    }
    for (_, sql) in wanted.iter().filter(|one| !stored.contains(one)) {
        conn.execute_batch(sql).doing(WHAT)?;
    }
    conn.execute_batch(&format!("DELETE FROM crsql_master WHERE key GLOB '{PREFIX}*'")).doing(WHAT)
}

fn key_sql(table: &Table, column: &str) -> String {
    text(&format!("{PREFIX}{}.{}", table.sql(), ident(column)).to_ascii_lowercase())
}

/// The names and texts of the triggers that exist, in order.
fn stored(conn: &Connection) -> Result<Vec<(String, String)>, DbError> {
    let triggers = Objects::triggers(conn).matching("*__crsql_utrig").mentioning(PREFIX);
    let mut triggers = triggers.named_definitions()?;
    triggers.sort();
    Ok(triggers)
}

/// As [`stored`], of those that should exist. A table in the middle of an alter gets none.
fn wanted(conn: &Connection) -> Result<Vec<(String, String)>, DbError> {
    let mut triggers = Vec::new();
    for table in clocked_tables(conn)? {
        let on_clock = Objects::triggers(conn).on_table(&format!("{table}__crsql_clock"));
        let readers = on_clock.mentioning(PREFIX).definitions()?.concat();
        let recorder = trigger_name(&table, TRIGGERS[0]);
        if !readers.is_empty() && definition(conn, "trigger", &recorder)?.is_some() {
            triggers.extend(build_trigger(conn, &Table::read(conn, &table)?, &readers)?);
        }
    }
    triggers.sort();
    triggers.dedup_by(|a, b| a.0.eq_ignore_ascii_case(&b.0));
    Ok(triggers)
}

/// Returns `None` if `readers` ask for no column, or the name belongs to another replicated table.
fn build_trigger(
    conn: &Connection,
    table: &Table,
    readers: &str,
) -> Result<Option<(String, String)>, DbError> {
    let columns = table.columns.iter().map(|column| &column.name);
    let columns = columns.filter(|column| readers.contains(&key_sql(table, column)));
    let body: String = columns.map(|column| mark_sql(table, column)).collect();
    let key = table.columns.iter().find(|column| column.key_position == 1);
    let Some(key) = key.filter(|_| !body.is_empty()) else { return Ok(None) };
    let stem = format!("{}_{}", table.name, key.name);
    if has_table(conn, &format!("{stem}__crsql_clock"))? {
        return Ok(None);
    }

    let name = trigger_name(&stem, TRIGGERS[1]);
    let sql = format!(
        "CREATE TRIGGER {} {COMMENT} BEFORE INSERT ON {} BEGIN\n{RULE}{RULE_FORMAT} */\n{body}END",
        ident(&name),
        table.sql()
    );
    Ok(Some((name, sql)))
}

fn mark_sql(table: &Table, column: &str) -> String {
    let (key, cell) = (key_sql(table, column), format!("NEW.{}", ident(column)));
    let default = affinity_and_default(table, column).1.unwrap_or(Datum::Null);
    format!(
        "  DELETE FROM crsql_master WHERE key = {key};\n  INSERT INTO crsql_master \
         SELECT {key}, {cell} IS NULL WHERE {cell} IS NULL OR {cell} COLLATE BINARY IS {default};\n"
    )
}
