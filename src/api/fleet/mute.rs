//! The triggers that *mute* a column: a node merges what others send of it, and sends nothing.
//! `service/rolling.rs` and `service/retiring.rs` decide when a node has them.
//!
//! # Invariants
//! - They can be created before the column exists, and act from the reload that adds it.
//! - They delete only a new clock row of this node. A merged one marks a user's value, and proves
//!   that its sender has stopped muting.
//! - A value would stay on this node, so a write of one is refused. An update of only that column
//!   would also take a version without a record, for which every other agent would wait forever.
//! - For the same reason the table needs another column, whose record carries an insert.

use std::fmt;

use rusqlite::Connection;
use serde::{Deserialize, Serialize};

use super::orders::{Order, new_id};
use super::retirement::has_begun_here;
use crate::db::crdt::crsqlite::column::declared_column;
use crate::db::crdt::crsqlite::{CrTable, misfit};
use crate::db::crdt::environment;
use crate::db::quote::{ident, text};
use crate::db::{Affinity, Column, Datum, DbError, Table, default_value, spelled_column};
use crate::job::error::RunError;
use crate::job::track::{self, Triggers};
use crate::migration::{Change, Migration, Strategy};

/// How the names of all these triggers begin. No state table knows them, so `forget` leaves them.
pub(crate) const PREFIX: &str = "_dotfill_mute_";

/// The condition that the application makes the write on this node.
const IS_LOCAL: &str = "crsql_internal_sync_bit() = 0";

/// The condition that a new clock row is a record of this node.
pub(super) const IS_LOCAL_RECORD: &str = "coalesce(NEW.site_id, 0) = 0 AND NEW.db_version > 0";

/// A column that an order names.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ColumnName {
    pub table: String,
    pub column: String,
}

impl ColumnName {
    pub(crate) fn exists(&self, conn: &Connection) -> Result<bool, DbError> {
        Ok(spelled_column(conn, &self.table, &self.column)?.is_some())
    }

    pub(crate) fn is(&self, table: &str, column: &str) -> bool {
        self.table.eq_ignore_ascii_case(table) && self.column.eq_ignore_ascii_case(column)
    }

    /// The condition, for a trigger on the clock table, that its row belongs to this column.
    pub(super) fn is_new_clock_row(&self) -> String {
        format!("NEW.col_name = {} COLLATE NOCASE", text(&self.column))
    }

    /// The column as `migration` would add it.
    fn declared_in(&self, migration: &Migration) -> Option<Column> {
        migration.changes.iter().enumerate().find_map(|(at, change)| match change {
            Change::Column(it) if self.is(&it.table, &it.column) => {
                let constraints = migration.column_constraints(at);
                let sql = format!("{} {}{constraints}", ident(&it.column), it.type_name);
                let mut column = declared_column(&sql)?;
                column.generated |= !it.writable || it.strategy == Strategy::Generated;
                Some(column)
            }
            _ => None,
        })
    }
}

impl fmt::Display for ColumnName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.table, self.column)
    }
}

/// How the names of one order's triggers begin.
pub(crate) fn prefix(id: &str) -> String {
    format!("{PREFIX}{}_", new_id(id))
}

/// Whether an insert into `table` still makes a record while the `muted` columns make none.
pub(super) fn keeps_a_record(table: &Table, muted: &[ColumnName]) -> bool {
    let is_muted = |column: &Column| muted.iter().any(|one| one.is(&table.name, &column.name));
    table.columns.iter().any(|one| one.key_position == 0 && !one.generated && !is_muted(one))
}

/// The triggers that mute the `columns` which `migration` adds.
pub(super) fn for_new_columns(
    conn: &Connection,
    id: &str,
    columns: &[ColumnName],
    migration: Option<&Migration>,
) -> Result<Triggers, DbError> {
    let mut triggers = Triggers::new(prefix(id));
    for (n, name) in columns.iter().enumerate() {
        let table = Table::read(conn, &name.table)?;
        let declared = migration.and_then(|migration| name.declared_in(migration));
        let why =
            format!("cannot be written until every node has it; see `dotfill fleet status {id}`");
        add_withholding(&mut triggers, n, (&table, name));
        add_refusals(&mut triggers, n, (&table, name), declared.as_ref(), &why);
    }
    Ok(triggers)
}

/// Adds the trigger that deletes this node's records of column number `n` of an order.
pub(super) fn add_withholding(
    triggers: &mut Triggers,
    n: usize,
    (table, name): (&Table, &ColumnName),
) {
    let clock = CrTable::named(&table.name).clock;
    let when = [&name.is_new_clock_row(), IS_LOCAL_RECORD];
    let delete =
        format!("  DELETE FROM {clock} WHERE key = NEW.key AND col_name = NEW.col_name;\n");
    triggers.add(&format!("{n}_clock"), "AFTER INSERT", &clock, &when, &delete);
}

/// Adds the triggers that refuse a value for it. `declared` stands for the column until the table
/// has it, and `why` follows its name in a refusal.
pub(super) fn add_refusals(
    triggers: &mut Triggers,
    n: usize,
    (table, name): (&Table, &ColumnName),
    declared: Option<&Column>,
    why: &str,
) {
    let (on, column) = (table.sql(), ident(&name.column));
    let message = text(&format!("dotfill: column {name} {why}"));
    let refusal = format!("  SELECT RAISE(ABORT, {message});\n");
    let update = format!("BEFORE UPDATE OF {column}");
    triggers.add(&format!("{n}_update"), &update, &on, &[IS_LOCAL], &refusal);

    let present = table.column(&name.column);
    // Its value is no user's, and it makes no record.
    if present.or(declared).is_some_and(|column| column.generated) {
        return;
    }
    let default = default_of(table, present.or(declared));
    let (event, has_value) = match present {
        Some(_) => ("BEFORE INSERT", format!("NEW.{column} COLLATE BINARY IS NOT {default}")),
        None => ("AFTER INSERT", has_value_once_added(table, &column, &default)),
    };
    triggers.add(&format!("{n}_insert"), event, &on, &[IS_LOCAL, &has_value], &refusal);
}

pub(super) fn constant_default(table: &Table, column: &Column) -> Option<Datum> {
    default_value(Affinity::of(&column.type_name, table.strict), column.default.as_deref())
}

pub(super) fn default_of(table: &Table, column: Option<&Column>) -> Datum {
    column.and_then(|column| constant_default(table, column)).unwrap_or(Datum::Null)
}

/// The condition that an inserted row has a value in a column that may not exist yet. Until then,
/// the name means the outer NULL. The schema files may give the column another default than the
/// migration does, and every other row shows that one.
fn has_value_once_added(table: &Table, column: &str, default: &Datum) -> String {
    let cell = |row: &str| {
        format!(
            "(SELECT (SELECT {column} FROM (SELECT * FROM {} AS stored WHERE {row} LIMIT 1)) \
             FROM (SELECT NULL AS {column}))",
            table.sql()
        )
    };
    let is_new = table.has_key_of("stored", &table.keys_of("NEW"));
    let (own, other) = (cell(&is_new), cell(&format!("NOT ({is_new})")));
    format!("{own} IS NOT NULL AND {own} IS NOT {default} AND {own} IS NOT {other}")
}

/// Whether the order `id` mutes anything on this node.
pub(crate) fn is_muting(conn: &Connection, id: &str) -> Result<bool, DbError> {
    Ok(!track::names(conn, &prefix(id))?.is_empty())
}

/// The columns that this node mutes until other nodes are ready, each with the id of its order.
pub(crate) fn list_muted(conn: &Connection) -> Result<Vec<(String, ColumnName)>, DbError> {
    let mut muted = Vec::new();
    for (id, Order { wanted, .. }) in Order::list_readable(conn)? {
        if is_muting(conn, &id)? && !has_begun_here(conn, &id)? {
            let columns = wanted.retire.map_or(wanted.rolling, |retirement| retirement.columns);
            muted.extend(columns.into_iter().map(|column| (id.clone(), column)));
        }
    }
    Ok(muted)
}

/// Refuses the order `id` if cr-sqlite may keep records where the triggers and the sweep miss them.
pub(super) fn check_layout(conn: &Connection, id: &str) -> Result<(), RunError> {
    misfit(conn, &environment(conn)?)?.map_or(Ok(()), |problem| {
        let problem =
            format!("the tables of cr-sqlite are neither those of 0.16 nor of 0.17: {problem}");
        Err(RunError::refused(id, problem, "use a release of dotfill that knows this version"))
    })
}

/// Whether the triggers of the order `id` are exactly the `wanted` ones.
pub(super) fn is_current(conn: &Connection, id: &str, wanted: &Triggers) -> Result<bool, DbError> {
    let stored = track::names(conn, &prefix(id))?;
    Ok(stored.iter().all(|name| wanted.has(name)) && wanted.lost(conn)?.is_empty())
}

/// Replaces the triggers of the order `id`. The caller holds a write transaction.
pub(super) fn replace(conn: &Connection, id: &str, wanted: &Triggers) -> Result<(), DbError> {
    track::drop_all(conn, &prefix(id))?;
    wanted.create(conn)
}
