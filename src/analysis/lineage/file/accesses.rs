//! Asks `SQLite` which tables, columns and indexes a statement can read and write.

use std::collections::{BTreeSet, HashMap};

use rusqlite::Connection;

use crate::analyse;
use crate::analyse::accesses::Accesses;
use crate::db::authorizer::list_accesses;
use crate::db::explain::bytecode;
use crate::db::quote::ident;
use crate::db::schema::Objects;
use crate::db::{self, DbError, Doing};
use crate::migration::script::ParsedSql;
use crate::text::name::SqlName;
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

/// The indexes through which the statement, its triggers and its foreign keys find rows. An index that it only keeps
/// current is not among them.
pub(super) fn find_searched_indexes(
    scratch: &Connection,
    sql: &ParsedSql,
) -> Result<BTreeSet<SqlName>, DbError> {
    let (mut roots_of_cursors, mut roots) = (HashMap::new(), BTreeSet::new());
    for instruction in bytecode(scratch, sql).doing(WHAT)? {
        let (cursor, root) = (instruction.p1, instruction.p2);
        match instruction.opcode.as_str() {
            "OpenRead" | "ReopenIdx" => _ = roots.insert(root),
            "OpenWrite" => _ = roots_of_cursors.insert(cursor, root),
            "SeekGE" | "SeekGT" | "SeekLE" | "SeekLT" | "Rewind" | "Last" => {
                roots.extend(roots_of_cursors.get(&cursor));
            }
            // Each trigger has cursors of its own.
            "Init" => roots_of_cursors.clear(),
            _ => {}
        }
    }
    let indexes = Objects::indexes(scratch).trees()?.into_iter();
    Ok(indexes.filter(|index| roots.contains(&index.root_page)).map(|index| index.name).collect())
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
