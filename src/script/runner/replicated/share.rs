//! This replica's share of a file: the statements that neither the Corrosion agent nor another
//! replica has made already.

use std::borrow::Cow;

use rusqlite::Connection;

use super::ReplicatedTables;
use super::once::{Claim, ForeignClaims};
use crate::db::crdt::crsqlite::column::declared_column;
use crate::db::crdt::environment;
use crate::db::index::named;
use crate::db::quote::text;
use crate::db::{self, DbError, Table};
use crate::job::options::RunOptions;
use crate::migration::Migration;
use crate::migration::script::crsql::Control;
use crate::migration::script::{Action, Ddl, ParsedSql, Statement};
use crate::statement::ledger::Ledger;

/// `migration`, in which each statement that others have made is a query that says so. Positions
/// and digests stay, so the ledger records the file as it is written.
pub fn local_share<'m>(
    conn: &Connection,
    migration: &'m Migration,
    options: &RunOptions,
) -> Result<Cow<'m, Migration>, DbError> {
    let environment = environment(conn)?;
    if !environment.crsqlite {
        return Ok(Cow::Borrowed(migration));
    }

    let claims = ForeignClaims::read(conn, migration, options)?;
    let ledger = Ledger::read(conn, migration.id.as_str())?;
    let begun = ledger.filter(|ledger| ledger.current().is_some()).map(|ledger| ledger.done.len());
    let (mut tables, mut position) = (ReplicatedTables::read(conn)?, 0);
    let mut dropped: Vec<String> = Vec::new();

    Ok(Cow::Owned(migration.retaining(|statement| {
        if let Action::Schema(Ddl::Drop { name, .. }) = &statement.action {
            dropped.push(name.to_ascii_lowercase());
        }
        if environment.corrosion && has_index(conn, &tables, &dropped, statement) {
            skip(statement, "this index exists");
        } else if environment.corrosion && is_made_by_agent(conn, &tables, statement) {
            skip(statement, "the Corrosion agent has made this change");
        } else if let Some(Claim { site, is_same_file: true, .. }) = claims.at(position)
            && statement.action == Action::Rows
            && tables.is_recording(&statement.text.clauses().table)
            && begun != Some(position)
        {
            skip(statement, &format!("replica {site} sends these"));
        }
        tables.follow(statement);
        position += 1;
        true
    })))
}

fn skip(statement: &mut Statement, why: &str) {
    statement.text = ParsedSql::new(format!("SELECT {}", text(&format!("skipped: {why}"))));
    statement.action = Action::Other;
}

/// Whether `statement` creates an index that a replicated table has with that definition, and that
/// no earlier statement has `dropped`.
fn has_index(
    conn: &Connection,
    tables: &ReplicatedTables,
    dropped: &[String],
    statement: &Statement,
) -> bool {
    let is_same = |name: &str| {
        let table = statement.text.owning_table().filter(|table| tables.contains(table))?;
        let scratch = db::open_in_memory().ok()?;
        db::absent::imitate(&scratch, &db::definition(conn, "table", &table).ok()??).ok()?;
        db::absent::imitate(&scratch, &statement.text).ok()?;
        Some(named(&scratch, name).ok()? == named(conn, name).ok()?)
    };
    matches!(&statement.action, Action::Schema(Ddl::Create { kind, name }) if kind == "index"
        && !dropped.contains(&name.to_ascii_lowercase())
        && is_same(name) == Some(true))
}

/// Whether the replicated schema has what `statement` would add to it.
fn is_made_by_agent(conn: &Connection, tables: &ReplicatedTables, statement: &Statement) -> bool {
    let live = |name: &str| Table::read(conn, name).ok().filter(|_| tables.contains(name));
    match &statement.action {
        Action::Schema(Ddl::AddColumn { table, .. }) => {
            let wanted = statement.added_column().and_then(declared_column);
            live(table).zip(wanted).is_some_and(|(table, wanted)| table.has_column_like(&wanted))
        }
        Action::Schema(Ddl::Create { kind, name }) if kind == "table" => {
            live(name).zip(declared_table(name, &statement.text)).is_some_and(|(table, wanted)| {
                wanted.columns.iter().all(|column| table.has_column_like(column))
            })
        }
        _ => {
            let calls = statement.control_calls();
            !calls.is_empty()
                && calls.iter().all(|call| match call.control {
                    Control::AsTable | Control::AsOrdered => false,
                    Control::Finalize => true,
                    _ => tables.contains(&call.table),
                })
        }
    }
}

fn declared_table(name: &str, create: &str) -> Option<Table> {
    let scratch = db::open_in_memory().ok()?;
    scratch.execute(create, []).ok()?;
    Table::read(&scratch, name).ok()
}
