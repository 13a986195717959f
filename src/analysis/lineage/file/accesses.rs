//! Asks `SQLite` which tables and columns a statement can read and write.

use rusqlite::Connection;

use crate::analyse;
use crate::analyse::accesses::Accesses;
use crate::db::authorizer::list_accesses;
use crate::db::quote::ident;
use crate::db::{self, DbError, Doing};
use crate::migration::script::ParsedSql;
use crate::text::tokens::Tokens;

const WHAT: &str = "rehearse a statement";

/// Compiles the statement, with its triggers and foreign key actions.
pub(super) fn find_accesses(
    scratch: &mut Connection,
    sql: &ParsedSql,
) -> Result<Accesses, DbError> {
    // The first pass also connects virtual tables, which compile statements of their own.
    db::absent::naming_functions(scratch, || scratch.prepare(sql).map(drop)).doing(WHAT)?;
    let reported = list_accesses(scratch, sql).doing(WHAT)?;
    let mut accesses = Accesses::new(scratch, sql, reported)?;
    add_contents(scratch, sql, &mut accesses)?;
    Ok(accesses)
}

/// Adds the tables that virtual ones read for a statement, such as the content of a search index. The authorizer does
/// not report those. Only a plain `INSERT` of rows needs none of them.
fn add_contents(
    scratch: &mut Connection,
    sql: &ParsedSql,
    accesses: &mut Accesses,
) -> Result<(), DbError> {
    let reads_content =
        sql.mentions(&["rebuild", "integrity-check", "replace", "update", "delete"]);
    let written = accesses.writes.iter().filter(|_| reads_content);
    let mut waiting: Vec<String> = accesses.reads.iter().chain(written).cloned().collect();
    while let Some(name) = waiting.pop() {
        let definition = db::definition(scratch, "table", &name)?.unwrap_or_default();
        let Ok(tokens) = Tokens::new(&definition) else { continue };
        let Some(using) = tokens.find(tokens.all(), "using").filter(|_| tokens.is(1, "virtual"))
        else {
            continue;
        };
        let is_index = tokens.is_any(using + 1, "fts3 fts4 fts5");
        // FTS5 accepts any beginning of an option's name.
        let is_content = |at: usize| "content".starts_with(&tokens.name(at).to_ascii_lowercase());
        let may_be_table = |at: &usize| !is_index || tokens.is(at - 1, "=") && is_content(at - 2);
        for at in (using + 2..tokens.all().end).filter(may_be_table) {
            // A word that names no table or view does not compile.
            let all = format!("SELECT * FROM {}", ident(&tokens.name(at)));
            let read = analyse::reads(scratch, &all).unwrap_or_default();
            waiting.extend(read.into_keys().filter(|one| accesses.reads.insert(one.clone())));
        }
    }
    Ok(())
}
