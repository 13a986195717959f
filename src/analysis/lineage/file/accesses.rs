//! Asks `SQLite` which tables and columns a statement can read and write.

use rusqlite::Connection;

use crate::analyse;
use crate::analyse::accesses::Accesses;
use crate::db::authorizer::list_accesses;
use crate::db::quote::ident;
use crate::db::{self, DbError, Doing};
use crate::migration::script::ParsedSql;
use crate::text::table::CreateVirtualTable;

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
        let Some(table) = CreateVirtualTable::parse(&definition) else { continue };
        let mut words = Vec::new();
        if matches!(table.module.as_str(), "fts3" | "fts4" | "fts5") {
            words.extend(table.content().map(str::to_owned));
        } else {
            for argument in &table.arguments {
                words.extend(ParsedSql::new(argument.text).names().map(String::from));
            }
        }
        for word in words {
            // A word that names no table or view does not compile.
            let all = format!("SELECT * FROM {}", ident(&word));
            let read = analyse::reads(scratch, &all).unwrap_or_default();
            waiting.extend(read.into_keys().filter(|one| accesses.reads.insert(one.clone())));
        }
    }
    Ok(())
}
