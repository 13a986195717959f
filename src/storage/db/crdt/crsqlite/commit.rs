//! What `crsql_commit_alter` does to cr-sqlite's tables, as plain SQL.
//!
//! It deletes the clock rows and keys that describe nothing any more. Then it *stamps* each value
//! without a clock row: that gets a record with the `db_version` of the moment.

use super::CrTable;
use crate::db::quote::{all, chain, ident, list, text};
use crate::db::{Affinity, Column, Table, default_value};

/// The statements that delete what `table` no longer has. Deleted rows keep their tombstones.
pub fn compaction_sql(table: &Table) -> [String; 2] {
    let CrTable { clock, pks, .. } = CrTable::named(&table.name);
    let columns = table.columns.iter().filter(|column| !column.generated);
    let names = list(columns.map(|column| text(&column.name)));
    [
        format!(
            "DELETE FROM {clock} WHERE col_name NOT IN ('-1', {names}) \
             OR (col_name <> '-1' OR col_version % 2 <> 0) AND NOT EXISTS \
             (SELECT 1 FROM {pks} AS known JOIN {} AS own ON {} \
             WHERE known.__crsql_key = {clock}.key)",
            table.sql(),
            same_key_sql(table, false)
        ),
        format!(
            "DELETE FROM {pks} WHERE NOT EXISTS \
             (SELECT 1 FROM {clock} AS cell WHERE cell.key = {pks}.__crsql_key)"
        ),
    ]
}

/// Selects 1 for each row of `table` that would be stamped after the compaction: it has no key
/// number, or a value that is not its column's default has no clock row.
pub fn stamped_rows_sql(table: &Table) -> String {
    let CrTable { clock, pks, .. } = CrTable::named(&table.name);
    let needs_record = |column: &Column| {
        let default = default_value(table.affinity_of(&column.name), column.default.as_deref());
        let cell = ident(&column.name);
        default.map_or_else(|| "1".to_owned(), |default| format!("(own.{cell} IS NOT {default})"))
    };
    let mut needed = vec!["0".to_owned()];
    let mut cases = vec!["WHEN '-1' THEN 0".to_owned()];
    for column in table.columns.iter().filter(|one| one.key_position == 0 && !one.generated) {
        let is_needed = needs_record(column);
        cases.push(format!("WHEN {} THEN {is_needed}", text(&column.name)));
        needed.push(is_needed);
    }
    // The sum is NULL for a row without any clock row.
    format!(
        "SELECT 1 FROM {} AS own WHERE ({}) IS NOT (SELECT sum(CASE cell.col_name {} ELSE 0 END) \
         FROM {pks} AS known JOIN {clock} AS cell ON cell.key = known.__crsql_key WHERE {})",
        table.sql(),
        chain(needed, " + "),
        cases.join(" "),
        same_key_sql(table, true)
    )
}

/// The condition that the row `own` has the key `known`: by its collation, unless it `is_exact`.
/// The keys have no type, so their index serves only a comparison without numeric affinity. A plus
/// sign would remove that too, but a cut-over cannot trace it, and would scan the keys to catch up.
fn same_key_sql(table: &Table, is_exact: bool) -> String {
    all(table.key.iter().map(|key| {
        let name = ident(&key.name);
        if is_exact || !matches!(table.affinity_of(&key.name), Affinity::Text | Affinity::Blob) {
            format!("own.{name} = known.{name} AND known.{name} = ifnull(own.{name}, own.{name})")
        } else {
            format!("own.{name} = known.{name}")
        }
    }))
}
