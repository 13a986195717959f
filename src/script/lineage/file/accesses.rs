//! Asks `SQLite` which tables and columns a statement can read and write.

use std::collections::BTreeSet;
use std::sync::mpsc;

use rusqlite::Connection;
use rusqlite::hooks::{AuthAction, AuthContext, Authorization};

use crate::db::quote::ident;
use crate::db::{self, DbError, Doing};
use crate::migration::script::ParsedSql;
use crate::script::statement::analyse;
use crate::script::statement::analyse::joined::Joined;
use crate::text::tokens::Tokens;

const WHAT: &str = "rehearse a statement";

/// What a statement accesses, by name.
#[derive(Default)]
pub(super) struct Accesses {
    pub reads: BTreeSet<String>,
    pub writes: BTreeSet<String>,
    /// Tables, each with a column that is read.
    pub columns: BTreeSet<(String, String)>,
    /// Triggers, views and common table expressions.
    pub through: BTreeSet<String>,
}

/// Compiles the statement, with its triggers and foreign key actions.
pub(super) fn find_accesses(
    scratch: &mut Connection,
    sql: &ParsedSql,
) -> Result<Accesses, DbError> {
    let mut accesses = Accesses::default();

    // The first pass also connects virtual tables, which compile statements of their own.
    db::absent::naming_functions(scratch, || scratch.prepare(sql).map(drop)).doing(WHAT)?;
    let (sender, seen) = mpsc::channel();
    let authorizer = move |context: AuthContext<'_>| {
        let table = match context.action {
            AuthAction::Read { table_name, column_name } => {
                Some((table_name.to_owned(), Some(column_name.to_owned())))
            }
            AuthAction::Insert { table_name }
            | AuthAction::Delete { table_name }
            | AuthAction::Update { table_name, .. } => Some((table_name.to_owned(), None)),
            _ => None,
        };
        sender
            .send((table, context.accessor.map(str::to_owned)))
            .map_or(Authorization::Deny, |()| Authorization::Allow)
    };
    scratch.authorizer(Some(authorizer)).doing(WHAT)?;
    let compiled = scratch.prepare(sql).map(drop);
    scratch.authorizer(None::<fn(AuthContext<'_>) -> Authorization>).and(compiled).doing(WHAT)?;
    for (table, accessor) in seen.try_iter() {
        accesses.through.extend(accessor);
        match table {
            Some((table, Some(column))) => _ = accesses.columns.insert((table, column)),
            Some((table, None)) => _ = accesses.writes.insert(table),
            None => {}
        }
    }
    let joined = Joined::of(scratch, sql, &accesses.through)?;
    accesses.columns.extend(joined.reads);
    accesses.reads.extend(accesses.columns.iter().map(|(table, _)| table.clone()));
    accesses.through.extend(joined.through);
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
