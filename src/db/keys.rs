//! SQL over keys: the ranges of a table in its own order, and the keys of its rows, which our side tables
//! have in columns `k1, k2, ..`.

use super::quote::{all, ident, list};
use super::{ScanKey, ScanTerm, Table};

/// The condition that a row lies in a half-open range `(after, up to and including]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RangeSql {
    /// The quoted terms, in order.
    pub terms: Vec<String>,
    /// The condition `key > (?1..)`.
    after: String,
    /// The condition `key <= (?n..)`, with its parameters after those of `after`.
    through: String,
    /// The condition `key <= (?1..)` alone.
    through_first: String,
    /// The ORDER BY list that the b-tree has anyway.
    pub order: String,
}

impl RangeSql {
    /// The conditions for a table that is walked by `scan`.
    pub fn new(scan: &ScanKey) -> Self {
        let terms: Vec<String> = scan.terms.iter().map(|t| t.sql.clone()).collect();
        let order = scan
            .terms
            .iter()
            .map(|t| format!("{}{}", t.sql, if t.descending { " DESC" } else { "" }));
        Self {
            after: beyond(scan, 1, false),
            through: beyond(scan, terms.len() + 1, true),
            through_first: beyond(scan, 1, true),
            order: list(order),
            terms,
        }
    }

    /// The condition; parameters are the lower key (where `bounded`), then the upper key.
    pub fn within(&self, bounded: bool) -> String {
        if bounded {
            format!("{} AND {}", self.after, self.through)
        } else {
            self.through_first.clone()
        }
    }

    /// The condition for rows after a key, which is the parameters; all rows where not `bounded`.
    pub fn after(&self, bounded: bool) -> &str {
        if bounded { &self.after } else { "1" }
    }

    /// The first parameter number that is free.
    pub fn next_parameter(&self, bounded: bool) -> usize {
        if bounded { 2 * self.terms.len() + 1 } else { self.terms.len() + 1 }
    }

    /// Selects `columns` of the rows of a range of `table`, in order.
    pub fn select(&self, columns: &str, table: &Table, bounded: bool) -> String {
        let (table, within) = (table.sql(), self.within(bounded));
        format!("SELECT {columns} FROM {table} WHERE {within} ORDER BY {}", self.order)
    }
}

/// The condition that a row comes after the key in the parameters from `?first` on, in the b-tree's order; or,
/// for `through`, that it does not.
fn beyond(scan: &ScanKey, first: usize, through: bool) -> String {
    let terms = &scan.terms;
    let operator = |term: &ScanTerm| if term.descending == through { ">" } else { "<" };
    let parameter = |i: usize| format!("?{}", first + i);
    let (lead, equal) = (&terms[0], if through { "=" } else { "" });
    if terms.iter().all(|term| term.descending == lead.descending) {
        let names = list(terms.iter().map(|term| term.sql.clone()));
        let (values, operator) = (list((0..terms.len()).map(parameter)), operator(lead));
        return if terms.len() == 1 {
            format!("{names} {operator}{equal} {values}")
        } else {
            format!("({names}) {operator}{equal} ({values})")
        };
    }
    // Columns differ in direction: the comparison is spelled out. The condition on the first one alone is
    // implied, and is what the index search uses.
    let same = |n: usize| (0..n).map(|i| format!("{} = {}", terms[i].sql, parameter(i)));
    let mut ways: Vec<String> = Vec::new();
    for (i, term) in terms.iter().enumerate() {
        let beyond = format!("{} {} {}", term.sql, operator(term), parameter(i));
        ways.push(format!("({})", all(same(i).chain([beyond]))));
    }
    if through {
        ways.push(format!("({})", all(same(terms.len()))));
    }
    format!("{} {}= ?{first} AND ({})", lead.sql, operator(lead), ways.join(" OR "))
}

/// The columns of a side table that hold a key.
pub fn side_keys(table: &Table) -> Vec<String> {
    (1..=table.key.len()).map(|i| format!("k{i}")).collect()
}

/// The same, declared as the key itself is, so that look-ups use their index. `prefix` is `k`, or `o` for the
/// key that a row had before.
pub fn side_declarations(table: &Table, prefix: char) -> String {
    list(table.key.iter().zip(1..).map(|(key, i)| {
        format!("{prefix}{i} {} COLLATE {}", key.affinity.declaration(), key.collation)
    }))
}

/// The quoted, qualified key columns of a table.
pub fn row_keys(table: &Table) -> impl Iterator<Item = String> {
    let name = table.sql();
    table.key.iter().map(move |key| format!("{name}.{}", ident(&key.name)))
}

/// The condition that a row of `side` has the key of the table's current row.
pub fn has_row_key(side: &str, table: &Table) -> String {
    all(row_keys(table).zip(side_keys(table)).map(|(key, k)| format!("{side}.{k} IS {key}")))
}

/// The condition that these are the parameters from `?1` on; NULL is equal to NULL.
pub fn given(names: impl IntoIterator<Item = String>) -> String {
    all(names.into_iter().zip(1..).map(|(name, i)| format!("{name} IS ?{i}")))
}

/// Parameters from `?1` on.
pub fn parameters(count: usize) -> String {
    list((1..=count).map(|i| format!("?{i}")))
}

/// The condition that columns are pairwise equal.
pub fn same(left: &[String], right: &[String]) -> String {
    let pairs: Vec<String> = left.iter().zip(right).map(|(a, b)| format!("{a} = {b}")).collect();
    pairs.join(" AND ")
}

/// The statement that indexes a side table by its key.
pub fn key_index(table: &Table, name: &str) -> String {
    format!("CREATE INDEX IF NOT EXISTS {name}_key ON {name} ({});\n", list(side_keys(table)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scan(terms: &[(&str, bool)]) -> ScanKey {
        let terms = terms
            .iter()
            .map(|(sql, descending)| ScanTerm { sql: (*sql).to_owned(), descending: *descending })
            .collect();
        ScanKey { terms, stable: true }
    }

    #[test]
    fn one_column_is_compared_directly() {
        let range = RangeSql::new(&scan(&[("id", false)]));
        assert_eq!(range.within(true), "id > ?1 AND id <= ?2");
        assert_eq!(range.within(false), "id <= ?1");
        assert_eq!(range.next_parameter(true), 3);
    }

    #[test]
    fn equal_directions_are_a_row_value() {
        let range = RangeSql::new(&scan(&[("a", true), ("b", true)]));
        assert_eq!(range.within(true), "(a, b) < (?1, ?2) AND (a, b) >= (?3, ?4)");
        assert_eq!(range.order, "a DESC, b DESC");
    }

    #[test]
    fn mixed_directions_are_spelled_out() {
        let range = RangeSql::new(&scan(&[("a", false), ("b", true)]));
        assert_eq!(range.after(true), "a >= ?1 AND ((a > ?1) OR (a = ?1 AND b < ?2))");
        assert_eq!(
            range.within(false),
            "a <= ?1 AND ((a < ?1) OR (a = ?1 AND b > ?2) OR (a = ?1 AND b = ?2))"
        );
    }
}
