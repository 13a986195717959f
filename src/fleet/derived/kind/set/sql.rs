//! The statements over objects and their adds. The query plan of each is tested: none scans.

use std::sync::OnceLock;

use super::lives::IS_MARK;
use super::{OldForm, SetTarget};
use crate::db::crdt::crsqlite::CrTable;
use crate::db::keys::{given, parameters, same};
use crate::db::quote::{ident, list};
use crate::db::{Pick, Range};
use crate::derived::kind::set::mode::add_columns;

/// The objects of one set and their adds, with the statements about single ones. They are read in
/// [`super::read`] and written in [`super::write`], inside the caller's transaction.
#[derive(Clone, Debug)]
pub(crate) struct SetStore<'t> {
    pub target: &'t SetTarget,
    /// A batch of the backfill needs none of them, and would compose them under the lock.
    sql: OnceLock<ObjectSql>,
    /// Whether the table of [`super::listed`] exists, once that was needed.
    pub(super) has_listed: OnceLock<bool>,
}

/// The statements about single objects and adds.
#[derive(Clone, Debug)]
pub(crate) struct ObjectSql {
    /// [`SetTarget::sources_sql`] of one object.
    pub source: String,
    /// [`SetTarget::adds_sql`] of one object.
    pub adds: String,
    /// Adds one, unless cr-sqlite has a clock row for it: a user has deleted it.
    pub insert_unless_clocked: String,
    /// Deletes a row: key, element, dot.
    pub delete: String,
    /// One row if cr-sqlite has a clock row for an add: key, element, dot.
    pub is_clocked: Option<String>,
    /// One row if users have added anything.
    pub any_key: Option<String>,
    /// One row if an add of the object `?1..` was removed.
    pub any_removed: String,
    /// Notes the key `?1..`.
    pub note: String,
    /// The first `?1` notes: id, key.
    pub take: String,
    /// Removes the notes up to the id `?1`.
    pub forget: String,
    /// One row if the key `?1..` is noted.
    pub is_noted: String,
}

impl<'t> SetStore<'t> {
    pub fn new(target: &'t SetTarget) -> Self {
        Self { target, sql: OnceLock::new(), has_listed: OnceLock::new() }
    }

    pub fn sql(&self) -> &ObjectSql {
        self.sql.get_or_init(|| ObjectSql::new(self.target))
    }
}

impl ObjectSql {
    fn new(target: &SetTarget) -> Self {
        let (keys, sides) = (target.table.key.len(), target.side_keys());
        let (adds, dirty) = (ident(&target.adds), target.dirty_table());
        let (columns, of_add) = (list(add_columns(target)), given(add_columns(target)));
        let cr = target.layout.crsqlite();
        let is_clocked = cr.map(|CrTable { clock, pks, .. }| {
            let key = format!("(SELECT __crsql_key FROM {pks} WHERE {of_add})");
            format!("SELECT 1 FROM {clock} WHERE key = {key}")
        });
        let values = parameters(keys + 2);
        let guard = is_clocked.as_ref().map_or("1".into(), |sql| format!("NOT EXISTS ({sql})"));
        let (side, key_values) = (list(sides.clone()), parameters(keys));
        Self {
            source: target.sources_sql(Pick::One(&[])),
            adds: target.adds_sql(Pick::One(&[])),
            insert_unless_clocked: format!(
                "INSERT INTO {adds} ({columns}) SELECT {values} WHERE {guard} ON CONFLICT DO NOTHING"
            ),
            delete: format!("DELETE FROM {adds} WHERE {of_add}"),
            note: format!("INSERT INTO {dirty} ({side}) VALUES ({key_values})"),
            take: format!("SELECT rowid, {side} FROM {dirty} ORDER BY rowid LIMIT ?1"),
            forget: format!("DELETE FROM {dirty} WHERE rowid <= ?1"),
            is_noted: format!("SELECT 1 FROM {dirty} WHERE {}", given(sides)),
            any_removed: format!(
                "SELECT 1 FROM {adds} AS a WHERE {} AND {}",
                given(target.keys()),
                target.lives().is_in_removes("a.dot")
            ),
            is_clocked,
            any_key: cr.map(|cr| format!("SELECT 1 FROM {} LIMIT 1", cr.pks)),
        }
    }
}

impl SetTarget {
    /// Adds so many rows, as far as they are absent: key, element, dot. `SQLite` keeps its place in the table between
    /// the rows of one statement. It needs no statement journal if it `may_fail` halfway, but that also overrides
    /// the conflict clauses of triggers.
    pub(crate) fn insert_sql(&self, rows: usize, may_fail: bool) -> String {
        let row = format!(",(?,?{})", ",?".repeat(self.table.key.len()));
        format!(
            "INSERT {}INTO {} ({}) VALUES {} ON CONFLICT DO NOTHING",
            if may_fail { "OR FAIL " } else { "" },
            ident(&self.adds),
            list(add_columns(self)),
            &row.repeat(rows)[1..],
        )
    }

    /// Remembers the last key that the fill has passed.
    pub(crate) fn frontier_sql(&self) -> String {
        let (side, values) = (list(self.side_keys()), parameters(self.table.key.len()));
        format!(
            "INSERT OR REPLACE INTO {} (one, {side}) VALUES (1, {values})",
            self.frontier_table()
        )
    }

    /// The old form of objects, in order: the key, then the text; or the key, whether there is a row, and its
    /// element, for each row of a child table.
    pub(crate) fn sources_sql(&self, pick: Pick<'_>) -> String {
        match &self.old {
            // It may be absent.
            _ if !self.compares => self.keys_sql(pick),
            OldForm::Column { column, .. } => {
                self.table.select(&format!("{}, {}", list(self.keys()), ident(column)), pick)
            }
            OldForm::Rows { table, element, key } => {
                let key: Vec<_> = key.iter().map(|name| format!("c.{}", ident(name))).collect();
                // The plus takes the object's affinity off, so that an index of the rows can be used.
                let rows = format!("{} AS c ON {}", ident(table), same(&key, &self.keys_of("+o")));
                self.joined(&format!("{} IS NOT NULL, c.{}", key[0], ident(element)), &rows, pick)
            }
        }
    }

    /// As [`Self::sources_sql`], without the old form. The index of the key suffices for it.
    pub(super) fn keys_sql(&self, pick: Pick<'_>) -> String {
        self.table.select(&format!("{}, 0, NULL", list(self.keys())), pick)
    }

    /// Adds, in the order of their keys: key, element, dot.
    pub(crate) fn adds_sql(&self, pick: Pick<'_>) -> String {
        let (columns, adds) = (list(add_columns(self)), ident(&self.adds));
        let (which, order) = (self.table.is_picked(pick), self.table.scan.order());
        format!("SELECT {columns} FROM {adds} WHERE {which} ORDER BY {order}, element, dot")
    }

    /// The objects of a range and their adds, as what follows FROM.
    pub(crate) fn rows_and_adds(&self, range: &Range) -> [String; 2] {
        let adds = format!("{} WHERE {}", ident(&self.adds), self.table.scan.within(range));
        [self.table.rows(range), adds]
    }

    /// Notes every key of a range, of the table and of the adds.
    pub(crate) fn note_sql(&self, range: &Range) -> String {
        let (sides, keys) = (list(self.side_keys()), list(self.keys()));
        let [rows, adds] =
            self.rows_and_adds(range).map(|from| format!("SELECT {keys} FROM {from}"));
        format!("INSERT INTO {} ({sides}) {rows} UNION {adds}", self.dirty_table())
    }

    /// Selects the key of objects `o` and `columns`, in order: once for each of the rows that `other` joins, or
    /// once if there is none.
    pub(crate) fn joined(&self, columns: &str, other: &str, pick: Pick<'_>) -> String {
        let (keys, which) = (list(self.keys()), self.table.is_picked(pick));
        let objects = format!("SELECT {keys} FROM {} WHERE {which}", self.table.sql());
        let (keys, order) = (list(self.keys_of("o")), self.table.scan.sorted("o.", false));
        format!("SELECT {keys}, {columns} FROM ({objects}) AS o LEFT JOIN {other} ORDER BY {order}")
    }

    /// The visible adds of all objects, in order; one row without an add if an object has none.
    pub(crate) fn visible_sql(&self) -> String {
        let of_object = same(&self.keys_of("a"), &self.keys_of("o"));
        let adds =
            format!("{} AS a ON {of_object} AND {}", ident(&self.adds), self.lives().is_visible());
        let all = self.joined("a.element, a.dot", &adds, Pick::Range(&Range::beyond(None)));
        all + ", a.element, a.dot"
    }

    /// All removes, in order.
    pub(crate) fn removes_sql(&self) -> String {
        format!("SELECT dot FROM {} WHERE NOT {IS_MARK} ORDER BY dot", ident(&self.removes))
    }
}
