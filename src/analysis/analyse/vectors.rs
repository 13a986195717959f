//! Vectors on their way into a table of sqlite-vec.
//!
//! sqlite-vec tells `int8` and `bit` vectors from floats by a value's subtype, which lasts only within one statement.
//! Rows are read by one statement and stored by another, so each BLOB gets the subtype that its column declares.

use rusqlite::Connection;

use crate::db::schema::Objects;
use crate::db::sql_tokens::{Token, items, tokens};
use crate::db::{DbError, Sql};
use crate::text::clauses::{Body, Clauses};

/// For each value of an `INSERT`, the function that restores its subtype. Empty for other tables and statements.
pub(super) fn subtypes(
    scratch: &Connection,
    clauses: &Clauses,
) -> Result<Vec<Option<&'static str>>, DbError> {
    let Body::Insert { columns, .. } = &clauses.body else { return Ok(Vec::new()) };
    let (what, table) = ("read a virtual table's columns", [&clauses.table]);
    let definition =
        tokens(&Objects::virtual_tables(scratch).named(&clauses.table).definitions()?.concat());
    let is_module = |pair: &[Token]| matches!(pair, [(using, _), (name, _)] if using == "using" && name == "vec0");
    let Some(module) = definition.windows(2).position(is_module) else { return Ok(Vec::new()) };
    let declared = items(&definition[module..]).0;
    let mut names: Vec<String> =
        items(&tokens(columns)).0.iter().filter_map(|name| Some(name.first()?.0.clone())).collect();
    if columns.is_empty() {
        names =
            scratch.all(what, "SELECT lower(name) FROM pragma_table_info(?1)", table, |row| {
                row.get(0)
            })?;
    }
    let function = |name: &String| {
        declared.iter().find_map(|column| match column {
            [(own, _), (kind, _), _, ..] if own == name => match kind.as_str() {
                "bit" => Some("vec_bit"),
                "int8" | "i8" => Some("vec_int8"),
                _ => None,
            },
            _ => None,
        })
    };
    Ok(names.iter().map(function).collect())
}
