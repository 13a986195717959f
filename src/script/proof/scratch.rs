//! The private database in which the file runs: the application's schema, and a snapshot of the tables that the file uses.
//!
//! It is an [`Overlay`], so the rows are as they are stored: with their hidden rowids and stored generated values, and
//! whether or not they satisfy their constraints. Nothing of it survives the process.

use std::collections::BTreeMap;

use rusqlite::Connection;

use super::usage::{TableId, Usage};
use super::{File, Halt, Measured, WHAT};
use crate::analyse::rehearse::copy_schema_to;
use crate::db::quote::ident;
use crate::db::{self, DbError, Doing, Overlay, Sql};

/// A table whose rows the file needs.
pub(super) struct Source {
    pub name: String,
    pub rows: u64,
    /// Its size without its indexes, about; set with the cost.
    pub bytes: u64,
}

/// An empty database with the schema of `live`.
pub(super) fn create(live: &Connection, file: &File<'_>) -> Result<(Overlay, Connection), DbError> {
    let ((overlay, conn), bare) = (Overlay::open(live)?, db::open_private(":memory:").doing(WHAT)?);
    conn.execute_batch("BEGIN").doing(WHAT)?;
    copy_schema_to(live, &conn, file.equipment)?;
    conn.execute_batch("COMMIT").doing(WHAT)?;
    // What only the application has must fail here, and not give another value.
    file.equipment.equip(&bare)?;
    db::absent::remove_stand_ins(&conn, &bare).doing(WHAT)?;
    db::absent::refuse_collations(&conn).doing(WHAT)?;
    db::fire_triggers(&conn, true)?;
    Ok((overlay, conn))
}

/// Drops the indexes that cannot affect the result, and counts the rows of the `wanted` tables that exist in `live`.
pub(super) fn choose_sources(
    conn: &Connection,
    live: &Connection,
    usage: &Usage,
    wanted: impl Iterator<Item = TableId>,
    measured: &mut Measured,
) -> Result<BTreeMap<TableId, Source>, Halt> {
    let sql = "SELECT name FROM main.sqlite_schema WHERE type = 'index' AND sql NOT NULL";
    for name in conn.all(WHAT, sql, [], |row| row.get::<_, String>(0))? {
        if !usage.indexes.contains(&name.to_ascii_lowercase()) {
            conn.execute_batch(&format!("DROP INDEX main.{}", ident(&name))).doing(WHAT)?;
        }
    }
    let mut sources = BTreeMap::new();
    for (id, table) in wanted.map(|id| (id, usage.table(id))) {
        let Some(name) = table.before.as_ref().filter(|name| !name.starts_with("sqlite_")) else {
            continue;
        };
        if table.module.is_none() {
            let rows = measured.count_rows(live, name)?;
            sources.insert(id, Source { name: name.clone(), rows, bytes: 0 });
            continue;
        }
        if db::definition(conn, "table", name)? != db::definition(live, "table", name)? {
            let why = format!("table {} needs code that only the application has", ident(name));
            return Err(Halt::Undecided(why));
        }
    }
    Ok(sources)
}

/// The b-trees that the scratch database shares with `live`.
pub(super) fn trees<'s>(
    conn: &Connection,
    live: &Connection,
    sources: impl Iterator<Item = &'s Source>,
) -> Result<Vec<String>, DbError> {
    let mut trees = Vec::new();
    for source in sources {
        trees.extend(db::size::trees_of(conn, &source.name)?);
    }
    // Dropping an index has also deleted its statistics, which tell the size of its table.
    for table in ["sqlite_sequence", "sqlite_stat1"] {
        if db::has_table(conn, table)? && db::has_table(live, table)? {
            trees.push(table.to_owned());
        }
    }
    Ok(trees)
}
