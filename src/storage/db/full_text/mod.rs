//! Which ordinary tables belong to a full-text table.
//!
//! `SQLite` calls every table a shadow table whose name fits. But a full-text table with the option `content` has no table
//! `NAME_content`, and a table of that name is the application's. So the options decide, and never the name.

pub mod leaves;

use rusqlite::Connection;

use super::{DbError, Sql};
use crate::text::table::CreateVirtualTable;

/// The endings of the inner tables in which FTS5 can store its index and its content. Its options are in another.
pub const FTS5_TABLES: [&str; 4] = ["data", "idx", "docsize", "content"];

/// The module of the virtual table `name` in lower case, and the endings that its options leave to the application.
fn read(conn: &Connection, name: &str) -> Result<Option<(String, Vec<&'static str>)>, DbError> {
    let sql = "SELECT sql FROM sqlite_schema WHERE type = 'table' AND name = ?1 COLLATE NOCASE";
    let sql: Option<String> = conn.first("read the schema", sql, [name], |row| row.get(0))?;
    Ok(sql.and_then(|sql| {
        let CreateVirtualTable { module, arguments } = CreateVirtualTable::parse(&sql)?;
        let mut unused = Vec::new();
        for argument in arguments {
            let Some(value) = argument.value else { continue };
            let option = argument.name.to_ascii_lowercase();
            match module.as_str() {
                // FTS5 accepts any beginning of an option's name, and tries them in this order.
                "fts5" if "content".starts_with(&option) => unused.push("content"),
                "fts5" if "columnsize".starts_with(&option) => {
                    unused.retain(|ending| *ending != "docsize");
                    unused.extend((value == "0").then_some("docsize"));
                }
                "fts4" if option == "content" => unused.push("content"),
                _ => {}
            }
        }
        Some((module, unused))
    }))
}

/// Those of [`FTS5_TABLES`] that the table `name` has, each with its whole name; none unless it is an FTS5 table.
pub fn fts5_tables(conn: &Connection, name: &str) -> Result<Vec<(&'static str, String)>, DbError> {
    let Some((_, unused)) = read(conn, name)?.filter(|(module, _)| module == "fts5") else {
        return Ok(Vec::new());
    };
    let used = FTS5_TABLES.into_iter().filter(|ending| !unused.contains(ending));
    Ok(used.map(|ending| (ending, format!("{name}_{ending}"))).collect())
}

/// Where a full-text table has the values that it indexes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Content {
    Stored,
    /// In another table, or nowhere.
    Elsewhere,
}

/// `None` unless `name` is a full-text table.
pub fn content(conn: &Connection, name: &str) -> Result<Option<Content>, DbError> {
    let is_full_text = |module: &str| ["fts3", "fts4", "fts5"].contains(&module);
    let table = read(conn, name)?.filter(|(module, _)| is_full_text(module));
    Ok(table.map(
        |(_, unused)| {
            if unused.contains(&"content") { Content::Elsewhere } else { Content::Stored }
        },
    ))
}

/// Whether a table that `SQLite` calls a shadow table is the application's own.
pub fn is_namesake(conn: &Connection, table: &str) -> Result<bool, DbError> {
    let Some((owner, ending)) = table.rsplit_once('_') else { return Ok(false) };
    let unused = read(conn, owner)?.map_or_default(|(_, unused)| unused);
    Ok(unused.iter().any(|one| one.eq_ignore_ascii_case(ending)))
}
