//! The SQL of an export: rows with whose their cell is. Pure text; the query plan of each is tested: none scans.

use super::Target;
use super::owner::Filter;
use crate::db::keys::{RangeSql, given, row_keys};
use crate::db::quote::list;
use crate::kind::deltas::Ownership;

/// The statements of an export of one target, whose table is walked by its key. Each selects the key columns, a
/// `Verdict` and the cell.
#[derive(Clone, Debug)]
pub struct ExportSql {
    ranges: [String; 2],
    /// Of the one row whose key is the parameters.
    pub one: String,
}

impl ExportSql {
    /// The statements for `target`; `filter` says which side tables hold anything.
    pub fn new(target: &Target, ownership: Ownership, filter: Filter) -> Self {
        let (table, keys) = (&target.table, list(row_keys(&target.table)));
        let verdict = target.verdict(ownership, filter);
        let columns = format!("{keys}, {verdict}, {}", target.column_sql());
        let range = RangeSql::new(&table.scan);
        Self {
            ranges: [false, true].map(|bounded| range.select(&columns, table, bounded)),
            one: format!("SELECT {columns} FROM {} WHERE {}", table.sql(), given(row_keys(table))),
        }
    }

    /// Of the rows of a range, in order.
    pub fn range(&self, bounded: bool) -> &str {
        &self.ranges[usize::from(bounded)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kind::column::plans::places;

    #[test]
    fn no_statement_of_a_range_scans() {
        for mut place in places() {
            place.target.table.walk_by_key();
            let mut ways = vec![
                (Ownership::Marks { nulls: true }, Filter::ALL),
                (Ownership::Marks { nulls: false }, Filter::default()),
                (Ownership::Value, Filter::ALL),
            ];
            if !place.target.layout.is_plain() {
                let clocks = [true, false].map(|derived| Ownership::Clock { derived });
                ways.extend(clocks.map(|ownership| (ownership, Filter::ALL)));
            }
            for (ownership, filter) in ways {
                let sql = ExportSql::new(&place.target, ownership, filter);
                place.assert_seeks(&sql.one);
                for bounded in [false, true] {
                    place.assert_seeks(sql.range(bounded));
                    place.assert_takes_the_first(sql.range(bounded));
                }
            }
        }
    }
}
