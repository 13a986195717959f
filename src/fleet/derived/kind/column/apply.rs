//! The SQL for the shipped rows that a range leaves over ([`super::sorted`]): each is found by its key. Pure text;
//! the query plan of each is tested: none scans.

use super::Target;
use super::notes::NoteKind;
use super::owner::Filter;
use crate::db::keys::{row_keys, side_keys};
use crate::db::quote::list;
use crate::derived::kind::deltas::Overwrite;

/// Builds the statements of one target. Parameters are the key columns, then the value.
#[derive(Clone, Debug)]
pub(crate) struct ApplySql<'a> {
    target: &'a Target,
    row_is: String,
    /// The value that was shipped.
    value: String,
    /// The condition that the cell is to be written if it is ours.
    open: String,
}

impl<'a> ApplySql<'a> {
    /// The statements for `target`.
    pub fn new(target: &'a Target, overwrite: Overwrite) -> Self {
        let value = format!("?{}", target.table.key.len() + 1);
        let differs = target.differs_from(&value);
        let open = match overwrite {
            Overwrite::Differing => differs,
            Overwrite::Missing => {
                format!("{} AND {differs}", target.is_empty(&target.column_sql()))
            }
        };
        Self { target, row_is: target.table.key_match_sql(), value, open }
    }

    /// Writes one cell, if it is ours and open.
    pub fn update(&self, filter: Filter) -> String {
        let Self { target, row_is, value, open } = self;
        target.set(value, &format!("{row_is} AND {open}{}", target.unclaimed(filter)))
    }

    /// What became of one row: NULL if its cell holds what it should, 1 if it is ours and does not, 2 if somebody else
    /// claims it. No row if there is none with the key.
    pub fn look(&self) -> String {
        let Self { target, row_is, open, .. } = self;
        format!(
            "SELECT CASE WHEN NOT ({open}) THEN NULL WHEN 1{} THEN 1 ELSE 2 END FROM {} WHERE {row_is}",
            target.unclaimed(Filter::ALL),
            target.table.sql(),
        )
    }

    /// Notes the row with the key to be derived again, if its cell holds another value than the one that was shipped,
    /// is not a user's, and is not noted already.
    pub fn note_differing(&self) -> String {
        let Self { target, row_is, value, .. } = self;
        format!(
            "INSERT INTO {} (kind, {}) SELECT {}, {} FROM {} WHERE {row_is} AND {}{}",
            target.dirty_table(),
            list(side_keys(&target.table)),
            NoteKind::Source.code(),
            list(row_keys(&target.table)),
            target.table.sql(),
            target.differs_from(value),
            target.unclaimed(Filter::ALL),
        )
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::derived::kind::column::plans::places;
    use crate::derived::kind::orphans::{OrphanSql, orphan_schema};

    #[test]
    fn statements_per_row_seek() {
        for place in places() {
            let (n, table) = (place.target.n, &place.target.table);
            place.conn.execute_batch(&orphan_schema(n, table)).expect("a side table");
            for overwrite in [Overwrite::Differing, Overwrite::Missing] {
                let sql = ApplySql::new(&place.target, overwrite);
                for (user, dirty) in [(false, false), (true, false), (false, true), (true, true)] {
                    place.assert_seeks(&sql.update(Filter { dirty, user }));
                }
                place.assert_seeks(&sql.look());
                place.assert_seeks(&sql.note_differing());
            }
            let sql = OrphanSql::new(n, table, place.target.layout.crsqlite());
            for sql in [&sql.exists, &sql.add, &sql.remove, &sql.find] {
                place.assert_seeks(sql);
            }
            sql.causal_length.iter().for_each(|sql| place.assert_seeks(sql));
            sql.select.iter().for_each(|sql| place.assert_takes_the_first(sql));
        }
    }
}
