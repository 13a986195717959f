//! Finds the tables that cr-sqlite should replicate and cannot.

use rusqlite::Connection;

use super::CrTable;
use super::column::TRIGGERS;
use super::former::{self, Fate};
use crate::db::quote::{ident, text};
use crate::db::schema::Objects;
use crate::db::{DbError, Sql, Table, definition, has_table, relation};

const WHAT: &str = "read cr-sqlite's tables";

/// What is wrong with the replication of one table.
#[derive(Debug)]
pub struct Damage {
    pub problem: String,
    pub remedy: String,
}

impl Damage {
    fn needing_alter(table: &str, problem: String) -> Self {
        let table = text(table);
        let remedy = format!(
            "with the extension loaded: SELECT crsql_begin_alter({table}); \
             SELECT crsql_commit_alter({table})"
        );
        Self { problem, remedy }
    }
}

/// The tables that have a clock table, whether or not they still exist.
pub fn clocked_tables(conn: &Connection) -> Result<Vec<String>, DbError> {
    let clocks = Objects::tables(conn).matching("*__crsql_clock").names()?;
    Ok(clocks.iter().map(|name| name.trim_end_matches("__crsql_clock").to_owned()).collect())
}

/// Whether `table` has triggers of cr-sqlite, in whatever layout.
pub fn has_triggers(conn: &Connection, table: &str) -> Result<bool, DbError> {
    Objects::triggers(conn).on_table(table).matching("*__crsql_*").exists()
}

/// Describes a table or a setting that only versions after 0.17 have. 0.18 can keep a second set of
/// clock tables beside the first, and decide merges by it.
pub(super) fn later_layout(conn: &Connection) -> Result<Option<String>, DbError> {
    let is_known = |name: &String| name.ends_with("__crsql_clock") || name.ends_with("__crsql_pks");
    let tables = Objects::tables(conn).matching("?*__crsql_*").names()?;
    if let Some(name) = tables.iter().find(|name| !is_known(name)) {
        let what = if name.contains("__crsql_v2_") {
            "belongs to the second set of clock tables of 0.18"
        } else {
            "is unknown"
        };
        return Ok(Some(format!("table {name} {what}")));
    }

    let key = "config.metadata-write-version";
    let sql = "SELECT 1 FROM crsql_master WHERE key = ?1 AND value NOT IN (1, '1')";
    let is_later = has_table(conn, "crsql_master")? && conn.has(WHAT, sql, [key])?;
    Ok(is_later.then(|| format!("{key} in crsql_master asks for the __crsql_v2_ tables of 0.18")))
}

/// Describes a table that has cr-sqlite's triggers but no clock table of a known name.
pub(super) fn unknown_layout(conn: &Connection) -> Result<Option<String>, DbError> {
    let (known, triggers) =
        (clocked_tables(conn)?, Objects::triggers(conn).matching("*__crsql_*trig"));
    let mut tables = triggers.all()?.into_iter().map(|trigger| trigger.table);
    let table = tables.find(|table| !known.iter().any(|one| one == table));
    Ok(table.map(|table| {
        format!("{table} has cr-sqlite's triggers, but there is no table {table}__crsql_clock")
    }))
}

/// Why the writes to `table`, which has a clock table, are not all recorded. Reads only the schema.
pub fn unrecorded_writes(conn: &Connection, table: &str) -> Result<Option<Damage>, DbError> {
    let quoted = ident(table);
    let Some([_, table, _]) = relation(conn, table)? else {
        return Ok(Some(Damage {
            problem: format!("table {quoted} was dropped or renamed, but its clock table remains"),
            remedy: format!("with the extension loaded: SELECT crsql_as_table({})", text(table)),
        }));
    };

    let mut triggers = String::new();
    for suffix in TRIGGERS {
        let Some(sql) = definition(conn, "trigger", &format!("{table}__crsql_{suffix}"))? else {
            let problem = format!(
                "table {quoted} has lost cr-sqlite's triggers, so its writes are not replicated"
            );
            return Ok(Some(Damage::needing_alter(&table, problem)));
        };
        triggers += &sql;
    }

    let sql = "SELECT name FROM pragma_table_info(?1)";
    let columns: Vec<String> = conn.all(WHAT, sql, [&table], |row| row.get(0))?;
    let unknown = columns.iter().map(|name| ident(name)).find(|name| !triggers.contains(name));
    Ok(unknown.map(|column| {
        let problem = format!("cr-sqlite's triggers of table {quoted} lack its column {column}");
        Damage::needing_alter(&table, problem)
    }))
}

/// Finds a clock row of a column that `table` no longer has. Reads the whole clock table.
/// `find_fate` says what became of such a column.
pub fn stale_clock(
    conn: &Connection,
    table: &str,
    find_fate: &dyn Fn(&str) -> Result<Fate, DbError>,
) -> Result<Option<Damage>, DbError> {
    let sql = format!(
        "SELECT col_name FROM {} WHERE col_name <> '-1' \
         AND col_name NOT IN (SELECT name FROM pragma_table_info(?1))",
        CrTable::named(table).clock
    );
    let column: Option<String> = conn.first(WHAT, &sql, [table], |row| row.get(0))?;
    let Some(column) = column else { return Ok(None) };
    let problem = format!(
        "table {} has clock rows of the missing column {}, so reading crsql_changes fails",
        ident(table),
        ident(&column)
    );
    let (definition, fate) = (Table::read(conn, table)?, find_fate(&column)?);
    if fate == Fate::Unknown && former::is_whole_column(conn, &definition, &column)? {
        return Ok(Some(Damage::needing_alter(table, problem)));
    }
    let effect = if fate == Fate::Unknown {
        "; its present name is unknown, so the repair sends those rows again"
    } else {
        ""
    };
    let repair = former::repair_sql(conn, &definition, &column, &fate)?;
    let remedy = format!("with the extension loaded: {repair}");
    Ok(Some(Damage { problem: problem + effect, remedy }))
}

/// Finds a unique index of `table` besides its key.
pub fn unique_index(conn: &Connection, table: &str) -> Result<Option<Damage>, DbError> {
    let sql = "SELECT name FROM pragma_index_list(?1) WHERE \"unique\" AND origin <> 'pk'";
    let index: Option<String> = conn.first(WHAT, sql, [table], |row| row.get(0))?;
    Ok(index.map(|index| Damage {
        problem: format!("{} is a unique index: {UNIQUE_STOPS_MERGES}", ident(&index)),
        remedy: format!("on every replica: DROP INDEX {}", ident(&index)),
    }))
}

/// Why a replicated table should have no unique index.
pub const UNIQUE_STOPS_MERGES: &str =
    "if two replicas write the same value, merges fail and replication stops";
