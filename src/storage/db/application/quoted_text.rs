//! Text in double quotes, which most builds of `SQLite` accept where the word is no column.
//!
//! An existing schema may have it anywhere. In a statement of a migration it is refused, because a
//! misspelt column would be written into every row. Tables, indexes and triggers need nothing from
//! this module: connections accept it in definitions, and whenever triggers fire. A view is compiled
//! as a part of the statement that reads it, so that connection has to accept it everywhere, and the
//! statement is protected by [`with_strict_names`] instead.

use rusqlite::Connection;
use rusqlite::config::DbConfig::SQLITE_DBCONFIG_DQS_DML;

use super::settings::Choice;
use crate::db::quote::ident;
use crate::db::{DbError, Doing, Sql};
use crate::text::parsed::ParsedSql;

const WHAT: &str = "look for double-quoted text in views";

/// Accepts double-quoted text in the statements of `conn` from now on if a view has some, and else
/// leaves the connection as it is.
pub fn accept_for_views(conn: &Connection) -> Result<(), DbError> {
    let sql = "SELECT name FROM sqlite_schema WHERE type = 'view' AND instr(sql, '\"')";
    let views = conn.all(WHAT, sql, [], |row| row.get::<_, String>(0))?;
    if views.is_empty() {
        return Ok(());
    }
    let was_accepted = conn.db_config(SQLITE_DBCONFIG_DQS_DML).doing(WHAT)?;
    conn.set_db_config(SQLITE_DBCONFIG_DQS_DML, false).doing(WHAT)?;
    let has_text = views.iter().any(|view| {
        let compiled = conn.prepare(&format!("SELECT * FROM main.{}", ident(view)));
        compiled.is_err_and(|error| error.to_string().contains("no such column: \""))
    });
    if has_text {
        Choice::ReadQuotedText.make(conn)?;
    }
    conn.set_db_config(SQLITE_DBCONFIG_DQS_DML, has_text || was_accepted).map(drop).doing(WHAT)
}

/// `sql` for `conn`: if that accepts double-quoted text, with backticks, which always quote a name.
pub fn with_strict_names(conn: &Connection, sql: &ParsedSql) -> ParsedSql {
    if !Choice::ReadQuotedText.is_made(conn) {
        return sql.clone();
    }
    let tokens = sql.tokens();
    let quoted = tokens.all().filter(|at| tokens.word(*at).starts_with('"'));
    let edit =
        |at| (tokens.bytes(&(at..at + 1)), format!("`{}`", tokens.name(at).replace('`', "``")));
    sql.edited(quoted.map(edit).collect())
}
