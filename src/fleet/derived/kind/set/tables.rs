//! The tables of adds and removes: what they must look like, and the statements that make them.

use rusqlite::Connection;

use super::SetTarget;
use crate::db::crdt::Layout;
use crate::db::crdt::crsqlite::CrTable;
use crate::db::quote::{ident, list};
use crate::db::{Affinity, DbError, Doing, Sql, Table};
use crate::job::error::Result;
use crate::job::state::SetRow;
use crate::migration::{OrSetChange, SetFormat, SetSource};

/// Which of the two tables are there already.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SetTables {
    /// The table of adds.
    pub adds: bool,
    /// The table of removes.
    pub removes: bool,
}

/// The statement that creates the table of adds for the objects of `table`. cr-sqlite wants a table
/// with rowids and key columns that are NOT NULL.
pub(crate) fn adds_schema(table: &Table, adds: &str, crsqlite: bool) -> String {
    let keys = table.key.iter().map(|key| {
        let column = table.column(&key.name).map_or("", |column| column.type_name.as_str());
        format!("  {} NOT NULL,\n", format!("{} {column}", ident(&key.name)).trim_end())
    });
    let names = table.key.iter().map(|key| ident(&key.name));
    format!(
        "CREATE TABLE {} (\n{}  element NOT NULL,\n  dot BLOB NOT NULL,\n  \
         PRIMARY KEY ({}, element, dot)\n){};\n",
        ident(adds),
        keys.collect::<String>(),
        list(names),
        ending(crsqlite)
    )
}

/// The statement that creates the table of removes.
pub(crate) fn removes_schema(removes: &str, crsqlite: bool) -> String {
    format!(
        "CREATE TABLE {} (\n  dot BLOB NOT NULL PRIMARY KEY\n){};\n",
        ident(removes),
        ending(crsqlite)
    )
}

fn ending(crsqlite: bool) -> &'static str {
    if crsqlite { "" } else { " WITHOUT ROWID" }
}

/// What is wrong with a table of adds that is there already.
pub(crate) fn check_adds(adds: &Table, table: &Table, change: &OrSetChange) -> Option<String> {
    let mut want: Vec<&str> = table.key.iter().map(|key| key.name.as_str()).collect();
    want.extend(["element", "dot"]);
    if let Some(problem) = check_columns(adds, &want) {
        return Some(problem);
    }
    for (key, copy) in table.key.iter().zip(&adds.key) {
        if key.affinity != copy.affinity {
            return Some(format!(
                "its column {} has affinity {:?}, that of table {} has {:?}",
                ident(&copy.name),
                copy.affinity,
                table.sql(),
                key.affinity
            ));
        }
    }
    let only_texts =
        matches!(&change.source, SetSource::Column { format, .. } if *format != SetFormat::Json);
    let element = &adds.key[table.key.len()];
    match element.affinity {
        Affinity::Blob => None,
        Affinity::Text if only_texts => None,
        _ => Some(format!(
            "its column \"element\" has affinity {:?}, which would change elements of another type",
            element.affinity
        )),
    }
}

/// What is wrong with a table of removes that is there already.
pub(crate) fn check_removes(removes: &Table) -> Option<String> {
    check_columns(removes, &["dot"])
}

/// All columns of `table` must be its primary key, with these names, in this order.
fn check_columns(table: &Table, want: &[&str]) -> Option<String> {
    let key: Vec<&str> = table.key.iter().map(|key| key.name.as_str()).collect();
    let same = table.key.iter().map(|key| &key.name).eq(want)
        && table.columns.len() == want.len()
        && table.columns.iter().all(|column| column.key_position > 0);
    if !same {
        return Some(format!(
            "its primary key is ({}) and it has {} columns; it needs a primary key of all its \
             columns, ({})",
            key.join(", "),
            table.columns.len(),
            want.join(", ")
        ));
    }
    let odd = table.key.iter().find(|key| key.collation != "BINARY")?;
    Some(format!("its column {} has the collation {}", ident(&odd.name), odd.collation))
}

pub(crate) fn make_tables(conn: &Connection, target: &SetTarget, made: &SetRow) -> Result<()> {
    let replicated = matches!(target.layout, Layout::CrSqlite(..));
    let adds = adds_schema(&target.table, &target.adds, replicated);
    let removes = removes_schema(&target.removes, replicated);
    for (name, schema, make) in
        [(&target.adds, adds, made.adds_made), (&target.removes, removes, made.removes_made)]
    {
        let what = format!("create table {}", ident(name));
        if make {
            conn.execute_batch(&schema).doing(&what)?;
        }
        if make && replicated {
            conn.query_row("SELECT crsql_as_crr(?1)", [name], |_| Ok(())).doing(&what)?;
        }
    }
    Ok(())
}

/// Drops the tables that we made and that are empty; says which are kept.
pub(crate) fn drop_tables(
    conn: &Connection,
    made: &SetRow,
    extension: bool,
) -> Result<Vec<String>, DbError> {
    let mut kept = Vec::new();
    for (name, ours) in [(&made.adds, made.adds_made), (&made.removes, made.removes_made)] {
        if !ours {
            continue;
        }
        let Ok(table) = Table::read(conn, name) else { continue };
        let replicated = CrTable::find(conn, &table)?;
        let history = replicated.as_ref().map_or(table.sql(), |cr| cr.clock.clone());
        let any = format!("SELECT 1 FROM {} UNION ALL SELECT 1 FROM {history}", table.sql());
        if conn.has("look for what users have written", &any, [])? {
            kept.push(format!("table {} is kept: it contains the application's rows", table.sql()));
            continue;
        }
        if replicated.is_some() && !extension {
            kept.push(format!("table {} is kept: dropping it needs --crsqlite", table.sql()));
            continue;
        }
        if replicated.is_some() {
            let end = format!("end the replication of {}", table.sql());
            conn.query_row("SELECT crsql_as_table(?1)", [name], |_| Ok(())).doing(end)?;
        }
        let drop = format!("DROP TABLE {}", ident(name));
        conn.execute_batch(&drop).doing("drop dotfill's tables")?;
    }
    Ok(kept)
}
