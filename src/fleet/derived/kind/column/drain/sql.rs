//! The statements of a drain of cells: each finds what it touches by key. Their query plans are tested.

use crate::db::keys::{given, side_keys};
use crate::db::quote::list;
use crate::derived::kind::column::Target;
use crate::derived::kind::column::notes::add_key;

/// The statements for one target.
#[derive(Debug)]
pub(crate) struct DrainSql {
    pub take: String,
    pub remove: String,
    pub waiting: String,
    pub rows: String,
    pub held: String,
    pub value: String,
    pub emptied: String,
    pub set: String,
    pub is_user: String,
    pub add_user: String,
    pub remove_user: String,
    pub add_refused: String,
    pub remove_refused: String,
}

impl DrainSql {
    pub fn new(target: &Target) -> Self {
        let (dirty, user) = (target.dirty_table(), target.user_table());
        let (refused, column) = (target.refused_table(), target.column_sql());
        let (table, keys) = (target.table.sql(), side_keys(&target.table));
        let (side_is, row_is) = (given(keys.clone()), target.table.key_match_sql());
        let olds = list((1..=keys.len()).map(|i| format!("o{i}")));
        let (last, keys) = (format!("?{}", keys.len() + 1), list(keys));
        // Keys that hold a NULL may be shared: one row is found again by its place.
        let scan = &target.table.scan;
        let (at, value) = (scan.is_at(), format!("?{}", scan.terms.len() + 1));
        Self {
            take: format!(
                "SELECT rowid, kind, {keys}, {olds} FROM {dirty} ORDER BY rowid LIMIT ?1"
            ),
            remove: format!("DELETE FROM {dirty} WHERE rowid <= ?1"),
            waiting: format!("SELECT 1 FROM {dirty} WHERE {side_is} AND rowid > {last}"),
            rows: format!("SELECT {column}, {} FROM {table} WHERE {row_is}", scan.columns()),
            held: format!("SELECT 1 FROM {table} WHERE {row_is} AND {}", target.is_users()),
            value: format!("SELECT {} FROM {table} WHERE {at}", target.derived()),
            emptied: format!(
                "SELECT CASE WHEN {} THEN {column} ELSE {} END FROM {table} WHERE {at}",
                target.is_empty(&column),
                target.emptied().unwrap_or_else(|| column.clone())
            ),
            set: target.set(&value, &format!("{at} AND {}", target.differs_from(&value))),
            is_user: format!("SELECT 1 FROM {user} WHERE {side_is}"),
            add_user: add_key(target, &user),
            remove_user: format!("DELETE FROM {user} WHERE {side_is}"),
            add_refused: add_key(target, &refused),
            remove_refused: format!("DELETE FROM {refused} WHERE {side_is}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::derived::kind::column::plans::places;

    #[test]
    fn statements_per_key_seek() {
        for place in places() {
            let sql = DrainSql::new(&place.target);
            for sql in [
                &sql.remove,
                &sql.waiting,
                &sql.rows,
                &sql.held,
                &sql.value,
                &sql.emptied,
                &sql.set,
                &sql.is_user,
                &sql.add_user,
                &sql.remove_user,
            ] {
                place.assert_seeks(sql);
            }
            place.assert_takes_the_first(&sql.take);
        }
    }
}
