//! The SQL of shipped values whose row is not here. The query plans are tested: none scans.

use crate::db::Table;
use crate::db::crdt::crsqlite::CrTable;
use crate::db::keys::{given, parameters, side_declarations, side_keys};
use crate::db::quote::{ident, list};
use crate::derived::kind::trigger::of;
use crate::job::state::side_table;

/// The statement that creates the table of values whose row has not arrived, if it is absent.
pub(crate) fn orphan_schema(n: i64, table: &Table) -> String {
    format!(
        "CREATE TABLE IF NOT EXISTS _dotfill_pending_{n} ({}, value, PRIMARY KEY ({})) \
         WITHOUT ROWID;\n",
        side_declarations(table, 'k'),
        list(side_keys(table))
    )
}

/// The statements on rows by their key, and on values whose row has not arrived. Parameters are the key columns, then
/// the value.
#[derive(Clone, Debug)]
pub(crate) struct OrphanSql {
    /// One row if the table has the key.
    pub exists: String,
    /// Remembers the value of a row that has not arrived.
    pub add: String,
    /// Forgets what was remembered for a key.
    pub remove: String,
    /// One row if a key is remembered.
    pub find: String,
    /// One row if a row has arrived whose value is remembered.
    pub any_arrived: String,
    /// Keys and values that are remembered, in order: the first, or those after a key; at most as many as the last
    /// parameter says.
    pub select: [String; 2],
    /// The causal length of the row in cr-sqlite, even if it was deleted.
    pub causal_length: Option<String>,
}

impl OrphanSql {
    /// Those of change `n`, for a table that is one of cr-sqlite if `cr` says so.
    pub fn new(n: i64, table: &Table, cr: Option<&CrTable>) -> Self {
        let (pending, rows, sides) = (side_table("pending", n), table.sql(), side_keys(table));
        let pairs = table.has_key_of("t", &of("p", &sides));
        let (side, is_side, is_key) = (list(sides.clone()), given(sides), table.key_match_sql());
        let (values, next) = (parameters(table.key.len()), table.key.len() + 1);
        Self {
            exists: format!("SELECT 1 FROM {rows} WHERE {is_key}"),
            add: format!(
                "INSERT OR REPLACE INTO {pending} ({side}, value) VALUES ({values}, ?{next})"
            ),
            remove: format!("DELETE FROM {pending} WHERE {is_side}"),
            find: format!("SELECT 1 FROM {pending} WHERE {is_side}"),
            any_arrived: format!(
                "SELECT 1 FROM {pending} AS p CROSS JOIN {rows} AS t ON {pairs} LIMIT 1"
            ),
            select: [false, true].map(|after| {
                let (within, limit) = following(&side, table, after);
                format!(
                    "SELECT {side}, value FROM {pending} WHERE {within} ORDER BY {side} LIMIT {limit}"
                )
            }),
            causal_length: cr.map(|cr| {
                let key = cr.key_of_parameters(table);
format!("SELECT col_version FROM {} WHERE col_name = '-1' AND key = {key}", cr.clock)}),
        }
    }
}

/// Keys of adds whose object is not here, in order: the first, or those after a key; at most as many as the last
/// parameter says.
pub(crate) fn adds_without_object(objects: &Table, adds: &str, after: bool) -> String {
    let (table, adds, keys) = (objects.sql(), ident(adds), list(objects.keys()));
    let pairs = objects.has_key_of("t", &objects.keys_of("a"));
    let (within, limit) = following(&keys, objects, after);
    format!(
        "SELECT {keys} FROM {adds} AS a WHERE {within} GROUP BY {keys} HAVING NOT EXISTS \
         (SELECT 1 FROM {table} AS t WHERE {pairs}) ORDER BY {keys} LIMIT {limit}"
    )
}

/// The condition that a row comes after a key, if there is one, and the parameter of a LIMIT.
fn following(names: &str, table: &Table, after: bool) -> (String, String) {
    let keys = table.key.len();
    if after {
        (format!("({names}) > ({})", parameters(keys)), format!("?{}", keys + 1))
    } else {
        ("1".to_owned(), "?1".to_owned())
    }
}
