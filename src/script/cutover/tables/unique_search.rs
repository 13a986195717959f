//! Searches the twin of a unique index for duplicates, in parts that threads can share.
//!
//! A part is an interval of the index's first term, so equal entries are always in the same one.
//! The intervals cover every value whatever their bounds are; those only decide how even they are.

use rusqlite::{Connection, params_from_iter};

use super::rows::RowBuffer;
use super::unique::{UniqueIndex, WHAT};
use crate::cutover::analyse::matching::indexed_by;
use crate::cutover::special::utf16;
use crate::db::quote::{all, ident, list};
use crate::db::{Datum, DbError, Range, Sql, Table};

/// The most duplicates that the search of one part returns.
pub(crate) const FOUND_MAX: usize = 64;

const PARTS_MAX: u64 = 64;
/// The rows of each range of the table in which a bound is looked for. A partial index may have
/// an entry for none of them.
const SAMPLED_ROWS: u64 = 64;

/// The entries whose first term is at least `from`, and less than `below`.
pub(crate) struct Part {
    from: Option<Datum>,
    below: Option<Datum>,
}

impl UniqueIndex<'_> {
    /// Divides the entries into parts of about `rows_min` or more.
    pub fn divide(&self, conn: &Connection, rows_min: u64) -> Result<Vec<Part>, DbError> {
        let bounds = self.sample_bounds(conn, rows_min)?.into_iter().map(Some);
        let pairs = [None].into_iter().chain(bounds.clone()).zip(bounds.chain([None]));
        Ok(pairs.map(|(from, below)| Part { from, below }).collect())
    }

    /// The first terms of rows from all over the table, in ascending order.
    fn sample_bounds(&self, conn: &Connection, rows_min: u64) -> Result<Vec<Datum>, DbError> {
        // Without the index, each part would read the whole table.
        if self.indexed_by(conn).is_empty() {
            return Ok(Vec::new());
        }
        let table = Table { name: self.stored_in.clone().into(), ..self.table.clone() };
        let (term, condition, mut bounds) = (&self.index.terms[0].0, self.condition(), Vec::new());
        for range in Range::dividing(conn, &table, rows_min, PARTS_MAX)?.iter().skip(1) {
            let sql = format!(
                "SELECT value FROM (SELECT iif({condition}, {term}, NULL) AS value FROM {} \
                 LIMIT {SAMPLED_ROWS}) WHERE value NOT NULL",
                table.rows(range)
            );
            let values = params_from_iter(range.parameters());
            bounds.extend(conn.first(WHAT, &sql, values, |row| row.get::<_, Datum>(0))?);
        }
        if bounds.is_empty() {
            return Ok(bounds);
        }

        let collation = term.rsplit(" COLLATE ").next().unwrap_or_default();
        let rows = list(bounds.iter().map(|_| "(?)".to_owned()));
        let sql = format!("SELECT * FROM (VALUES {rows}) ORDER BY 1 COLLATE {collation}");
        conn.all(WHAT, &sql, params_from_iter(bounds), |row| row.get(0))
    }

    fn indexed_by(&self, conn: &Connection) -> String {
        indexed_by(conn, &ident(&self.stored_in), &self.ours, &self.condition())
    }

    /// Some values of `part` that several rows have.
    pub fn search(&self, conn: &Connection, part: &Part) -> Result<RowBuffer, DbError> {
        let terms = utf16::select_exactly(conn, self.terms())?;
        let known = all(self.terms().map(|term| format!("{term} IS NOT NULL")));
        let first = &self.index.terms[0].0;
        let from = part.from.iter().map(|_| format!("{first} >= ?"));
        let below = part.below.iter().map(|_| format!("{first} < ?"));
        let within = all(from.chain(below).chain([self.condition()]));
        // A term that is an integer would be read as the number of a column.
        let numbers = list((1..=self.index.terms.len()).map(|n| n.to_string()));
        let sql = format!(
            "SELECT {terms} FROM {} {} WHERE {within} GROUP BY {numbers} \
             HAVING count(*) > 1 AND {known} LIMIT {FOUND_MAX}",
            ident(&self.stored_in),
            self.indexed_by(conn)
        );

        let mut found = RowBuffer::default();
        found.read(conn, &sql, params_from_iter(part.from.iter().chain(&part.below)))?;
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job::btree::twin::Index;
    use crate::lineage::index_types::StepId;

    /// Each value is in two rows, so a bound is always a duplicate too.
    const ROWS: &str = "WITH n(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n WHERE i < 99),
        m(i, k) AS (SELECT i, i * 7 % 50 FROM n)
        INSERT INTO t SELECT i, CASE k % 5 WHEN 0 THEN NULL WHEN 1 THEN iif(i < 50, k, k + 0.0)
            WHEN 2 THEN iif(i < 50, 'a', 'A') || k WHEN 3 THEN 'B' || k ELSE zeroblob(k) END, k FROM m";

    #[test]
    fn the_parts_together_find_each_duplicate_once() {
        for (options, terms, duplicates) in [
            ("", "(v)", 30),
            ("", "(v COLLATE NOCASE DESC, k)", 40),
            ("", "(k % 2, k)", 50),
            ("", "(v) WHERE k >= 25", 15),
            ("", "(json(iif(k < 5, '{', k))) WHERE k >= 5", 45),
            ("WITHOUT ROWID", "(v)", 30),
        ] {
            let conn = Connection::open_in_memory().expect("a database");
            let create = format!("CREATE TABLE t (id INTEGER PRIMARY KEY, v, k) {options}");
            conn.execute_batch(&format!("{create}; {ROWS}; CREATE INDEX i ON t {terms}"))
                .expect(terms);
            let index = Index::of_table(&conn, "t").expect("an index").remove(0);
            conn.execute_batch(&index.twin("ours", "t").sql).expect("its twin");
            let unique = UniqueIndex {
                index: &index,
                table: &Table::read(&conn, "t").expect("a table"),
                stored_in: "t".to_owned(),
                ours: "ours".to_owned(),
                step: StepId::FIRST,
            };

            for (rows_min, is_divided) in [(7, true), (1000, false)] {
                let parts = unique.divide(&conn, rows_min).expect("parts");
                let found = parts.iter().map(|part| unique.search(&conn, part).expect(terms).len());
                assert_eq!((parts.len() > 1, found.sum()), (is_divided, duplicates), "{terms}");
            }
        }
    }
}
