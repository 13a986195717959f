//! The statements over objects and their adds. The query plan of each is tested: none scans.

use super::{OldForm, SetTarget};
use crate::crdt::Layout;
use crate::db::Pick;
use crate::db::keys::{RangeSql, given, parameters};
use crate::db::quote::{all, ident, list};

/// Parameters of a statement that inserts many adds, about.
const PARAMETERS: usize = 192;

/// The statements of one target.
#[derive(Clone, Debug)]
pub struct SetSql {
    keys: usize,
    sources: [String; 5],
    adds: [String; 5],
    counts: [String; 5],
    note_all: [String; 5],
    /// Adds a row: key, element, dot. Does nothing if it is there.
    pub insert: String,
    /// How many adds are inserted at once, and the statement: `SQLite` keeps its place in the table between them.
    pub insert_many: (usize, String),
    /// As `insert`, and nothing if cr-sqlite has a clock row for it: a user has deleted it.
    pub insert_unless_clocked: String,
    /// Deletes a row: key, element, dot.
    pub delete: String,
    /// One row if cr-sqlite has a clock row for an add: key, element, dot.
    pub is_clocked: Option<String>,
    /// One row if users have added anything.
    pub any_key: Option<String>,
    /// Notes the key `?1..`.
    pub note: String,
    /// The first `?1` notes: id, key.
    pub take: String,
    /// Removes the notes up to the id `?1`.
    pub forget: String,
    /// One row if the key `?1..` is noted.
    pub is_noted: String,
    /// Remembers the last key that the fill has passed.
    pub set_frontier: String,
}

impl SetSql {
    /// Builds them.
    pub fn new(target: &SetTarget) -> Self {
        let range = RangeSql::new(&target.table.scan);
        let (keys, names, sides) = (target.table.key.len(), target.keys(), target.side_keys());
        let within = [
            range.after(false).to_owned(),
            range.after(true).to_owned(),
            range.within(false),
            range.within(true),
            given(names.clone()),
        ];
        let (table, adds, dirty) = (target.table.sql(), ident(&target.adds), target.dirty_table());
        let columns = list(names.iter().cloned().chain(["element".into(), "dot".into()]));
        let of_add = given(names.iter().cloned().chain(["element".into(), "dot".into()]));
        let (is_clocked, any_key) = clock(target, &of_add);
        let values = parameters(keys + 2);
        let guard = is_clocked.as_ref().map_or("1".into(), |sql| format!("NOT EXISTS ({sql})"));
        let (side, key_values, names) = (list(sides.clone()), parameters(keys), list(names));
        let (row, many) =
            (format!("({})", vec!["?"; keys + 2].join(", ")), PARAMETERS.div_ceil(keys + 2));
        let insert = |rows| {
            let rows = vec![row.as_str(); rows].join(", ");
            format!("INSERT INTO {adds} ({columns}) VALUES {rows} ON CONFLICT DO NOTHING")
        };
        let each = |sql: &dyn Fn(&String) -> String| within.each_ref().map(sql);
        Self {
            keys,
            sources: each(&|within| sources(target, &range, within)),
            adds: each(&|within| {
                let order = &range.order;
                format!(
                    "SELECT {columns} FROM {adds} WHERE {within} ORDER BY {order}, element, dot"
                )
            }),
            counts: each(&|within| {
                format!(
                    "SELECT (SELECT count(*) FROM {table} WHERE {within}), \
                     (SELECT count(*) FROM {adds} WHERE {within})"
                )
            }),
            note_all: each(&|within| {
                format!(
                    "INSERT INTO {dirty} ({side}) SELECT {names} FROM {table} WHERE {within} \
                     UNION SELECT {names} FROM {adds} WHERE {within}"
                )
            }),
            insert: insert(1),
            insert_many: (many, insert(many)),
            insert_unless_clocked: format!(
                "INSERT INTO {adds} ({columns}) SELECT {values} WHERE {guard} ON CONFLICT DO NOTHING"
            ),
            delete: format!("DELETE FROM {adds} WHERE {of_add}"),
            note: format!("INSERT INTO {dirty} ({side}) VALUES ({key_values})"),
            take: format!("SELECT id, {side} FROM {dirty} ORDER BY id LIMIT ?1"),
            forget: format!("DELETE FROM {dirty} WHERE id <= ?1"),
            is_noted: format!("SELECT 1 FROM {dirty} WHERE {}", given(sides)),
            set_frontier: format!(
                "INSERT OR REPLACE INTO {} (one, {side}) VALUES (1, {key_values})",
                target.frontier_table()
            ),
            is_clocked,
            any_key,
        }
    }

    /// The columns of a key.
    pub fn keys(&self) -> usize {
        self.keys
    }

    /// The old form of objects, in order: the key, then the text; or the key, whether
    /// there is a row, and its element, for each row of a child table.
    pub fn sources(&self, pick: Pick<'_>) -> &str {
        &self.sources[pick.place()]
    }

    /// Adds, in the order of their keys: key, element, dot.
    pub fn adds(&self, pick: Pick<'_>) -> &str {
        &self.adds[pick.place()]
    }

    /// How many objects there are, and how many adds.
    pub fn counts(&self, pick: Pick<'_>) -> &str {
        &self.counts[pick.place()]
    }

    /// Notes every key, of the table and of the adds.
    pub fn note_all(&self, pick: Pick<'_>) -> &str {
        &self.note_all[pick.place()]
    }
}

fn sources(target: &SetTarget, range: &RangeSql, within: &str) -> String {
    let (table, keys) = (target.table.sql(), list(target.keys()));
    match &target.old {
        // It may be absent.
        _ if !target.compares => {
            format!("SELECT {keys}, 0, NULL FROM {table} WHERE {within} ORDER BY {}", range.order)
        }
        OldForm::Column { column, .. } => {
            let column = ident(column);
            format!("SELECT {keys}, {column} FROM {table} WHERE {within} ORDER BY {}", range.order)
        }
        OldForm::Rows { table: rows, element, key } => {
            let sides = target.side_keys();
            // The plus takes the object's affinity off, so that an index of the rows can be used.
            let on = key.iter().zip(&sides).map(|(k, s)| format!("c.{} = +o.{s}", ident(k)));
            format!(
                "SELECT {}, c.{} IS NOT NULL, c.{} FROM ({}) AS o LEFT JOIN {} AS c ON {} ORDER BY {}",
                list(sides.iter().map(|side| format!("o.{side}"))),
                ident(&key[0]),
                ident(element),
                objects(target, within),
                ident(rows),
                all(on),
                order_of_objects(target)
            )
        }
    }
}

/// The keys of objects as [`SetTarget::side_keys`] names them.
pub(crate) fn objects(target: &SetTarget, within: &str) -> String {
    let named = target.keys().into_iter().zip(target.side_keys());
    let named = list(named.map(|(key, side)| format!("{key} AS {side}")));
    format!("SELECT {named} FROM {} WHERE {within}", target.table.sql())
}

/// The order of the walk, over [`objects`] called `o`.
pub(crate) fn order_of_objects(target: &SetTarget) -> String {
    let (keys, sides) = (target.keys(), target.side_keys());
    list(target.table.scan.terms.iter().map(|term| {
        let at = keys.iter().position(|key| *key == term.sql).unwrap_or(0);
        format!("o.{}{}", sides[at], if term.descending { " DESC" } else { "" })
    }))
}

/// The look at the clock row of an add, and at whether there are any.
fn clock(target: &SetTarget, of_add: &str) -> (Option<String>, Option<String>) {
    match &target.layout {
        Layout::Plain => (None, None),
        Layout::CrSqlite(adds) => {
            let (clock, pks) = (&adds.clock, &adds.pks);
            let key = format!("(SELECT __crsql_key FROM {pks} WHERE {of_add})");
            (
                Some(format!("SELECT 1 FROM {clock} WHERE key = {key}")),
                Some(format!("SELECT 1 FROM {pks} LIMIT 1")),
            )
        }
    }
}
