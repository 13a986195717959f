//! The side tables of a change, by its number: how many rows wait in them, and how they go. What they hold
//! is described in [`super`].

use rusqlite::Connection;

use super::{ChangeKind, ChangeRow, MigrationRow, Phase};
use crate::db::crdt::crsqlite::{CrTable, empty};
use crate::db::{DbError, Doing, Sql, definition, has_table, rows_of};

/// How the names of the triggers end that keep the rule of ownership in a table of cr-sqlite. The
/// last three are those of earlier releases.
pub const RULE_TRIGGERS: [&str; 9] = [
    "raise_insert",
    "raise_update",
    "reset_replace",
    "reset_moved",
    "carry_move",
    "outdate",
    "reset_move",
    "move",
    "reset",
];

/// How many keys are noted and wait.
pub fn rows_dirty(conn: &Connection, n: i64) -> Result<u64, DbError> {
    rows_of(conn, &format!("_dotfill_dirty_{n}"))
}

/// Whether keys are noted and wait.
pub fn any_dirty(conn: &Connection, n: i64) -> Result<bool, DbError> {
    conn.has("look for dirty rows", &format!("SELECT 1 FROM _dotfill_dirty_{n} LIMIT 1"), [])
}

/// Whether a derived column still needs its sources: it is not filled yet, rows are dirty or were
/// not tracked, or rows may arrive from other replicas.
pub fn needs_sources(conn: &Connection, change: &ChangeRow) -> Result<bool, DbError> {
    let is_open = matches!(change.phase, Phase::Filling | Phase::Following | Phase::Failed);
    if !is_open || change.kind != ChangeKind::Column || !change.strategy.writes_cells() {
        return Ok(false);
    }
    Ok(!change.filled
        || CrTable::exists(conn, &change.table)?
        || !is_noted(conn, change.n)?
        || definition(conn, "trigger", &format!("_dotfill_{}_insert", change.n))?.is_none()
        || any_dirty(conn, change.n)?)
}

/// Whether triggers note what others write for change `n`.
pub fn is_noted(conn: &Connection, n: i64) -> Result<bool, DbError> {
    has_table(conn, &format!("_dotfill_dirty_{n}"))
}

/// True while what others write is noted, or refused, for a change.
pub fn is_followed(conn: &Connection, change: &ChangeRow) -> Result<bool, DbError> {
    let row = MigrationRow::read(conn, &change.migration)?;
    let fed_or_over =
        row.is_none_or(|row| matches!(row.phase, Phase::Applying | Phase::Applied | Phase::Closed));
    Ok(!fed_or_over && matches!(change.phase, Phase::Filling | Phase::Following))
}

/// How many values wait for their row; none if there is no table of them.
pub fn orphans(conn: &Connection, n: i64) -> Result<u64, DbError> {
    rows_of(conn, &format!("_dotfill_pending_{n}"))
}

/// The statements that drop the triggers of change `n`, of whatever kind, and what they note, whether or not they
/// exist. The [`RULE_TRIGGERS`] stay.
pub fn note_schema_drop(n: i64) -> String {
    trigger_names(n).map(|name| format!("DROP TRIGGER IF EXISTS {name};\n")).concat()
        + &["dirty", "user", "frontier", "ended", "listed"].map(|what| side_drop(what, n)).concat()
}

/// The statements that drop everything that dotfill has beside the table of change `n`, whether or not it exists.
pub fn all_sides_drop(n: i64) -> String {
    let tables = ["pending", "reship", "refused", "missed", "former", "excohort"]
        .map(|what| side_drop(what, n));
    note_schema_drop(n) + &rule_drop(n) + &tables.concat()
}

fn rule_drop(n: i64) -> String {
    RULE_TRIGGERS.map(|what| format!("DROP TRIGGER IF EXISTS _dotfill_{n}_{what};\n")).concat()
}

/// Drops those [`RULE_TRIGGERS`] of change `n` that exist, and stops marking its column's cells.
pub fn drop_rule(conn: &Connection, n: i64) -> Result<(), DbError> {
    conn.execute_batch(&rule_drop(n)).doing("drop dotfill's triggers")?;
    empty::refresh(conn)
}

/// The statement that drops one side table, whether or not it exists.
pub fn side_drop(what: &str, n: i64) -> String {
    format!("DROP TABLE IF EXISTS _dotfill_{what}_{n};\n")
}

/// The names of the triggers that change `n` may have: those of a column, and those of a set.
fn trigger_names(n: i64) -> [String; 15] {
    [
        "insert",
        "source",
        "target",
        "key",
        "delete",
        "rows_insert",
        "rows_update",
        "rows_delete",
        "same_value",
        "replace_insert",
        "replace_update",
        "rows_replace_insert",
        "rows_replace_update",
        "recreated",
        "rekeyed",
    ]
    .map(|what| format!("_dotfill_{n}_{what}"))
}

/// The name of a side table of change `n`.
pub fn side_table(what: &str, n: i64) -> String {
    format!("_dotfill_{what}_{n}")
}
