//! SQL over keys: the ranges of a table in its own order, and the keys of its rows, which our side tables
//! have in columns `k1, k2, ..`.

use super::quote::{all, ident, list};
use super::{ScanKey, ScanTerm, Table};
use crate::db::{Pick, Range};

impl ScanKey {
    /// The columns of a position.
    pub fn columns(&self) -> String {
        list(self.terms.iter().map(|term| term.sql.clone()))
    }

    /// The same with `row` and a dot before each column.
    pub fn qualified(&self, row: &str) -> Self {
        let named =
            |term: &ScanTerm| ScanTerm { sql: format!("{row}.{}", term.sql), ..term.clone() };
        Self { terms: self.terms.iter().map(named).collect(), ..*self }
    }

    /// The same over the columns of a side table: `prefix` and a number from 1.
    pub fn over(&self, prefix: char) -> Self {
        let term = |(term, i): (&ScanTerm, usize)| ScanTerm {
            sql: format!("{prefix}{i}"),
            ..term.clone()
        };
        Self { terms: self.terms.iter().zip(1..).map(term).collect(), ..*self }
    }

    /// The ORDER BY list that the b-tree has anyway.
    pub fn order(&self) -> String {
        self.sorted("", false)
    }

    /// The same, or its reverse, with `prefix` before each column.
    pub fn sorted(&self, prefix: &str, backwards: bool) -> String {
        list(self.terms.iter().map(|ScanTerm { sql, collate, descending }| {
            format!("{prefix}{sql}{collate}{}", if *descending == backwards { "" } else { " DESC" })
        }))
    }

    /// The condition that a row lies in a range, whose bounds are the parameters.
    pub fn within(&self, range: &Range) -> String {
        let (after, through) = (|| beyond(self, 1, false), |first| beyond(self, first, true));
        match (&range.after, range.is_open()) {
            (None, true) => "1".to_owned(),
            (Some(_), true) => after(),
            (None, false) => through(1),
            (Some(_), false) => all([after(), through(self.terms.len() + 1)]),
        }
    }

    /// The condition that a row is not before the position that is the parameters. `None` if the
    /// columns differ in direction, so that a search could use only the first.
    #[doc(hidden, alias = "internal")]
    pub fn starts_at(&self) -> Option<String> {
        let descending = self.terms[0].descending;
        let values = self.terms.iter().zip(1..).map(|(term, i)| format!("?{i}{}", term.collate));
        let operator = if descending { "<=" } else { ">=" };
        let is_uniform = self.terms.iter().all(|term| term.descending == descending);
        is_uniform.then(|| format!("({}) {operator} ({})", self.columns(), list(values)))
    }

    /// As [`Self::starts_at`], and not after the position in the following parameters.
    #[doc(hidden, alias = "internal")]
    pub fn between(&self) -> Option<String> {
        Some(all([self.starts_at()?, beyond(self, self.terms.len() + 1, true)]))
    }

    /// The condition that a row is at the position that is the parameters.
    pub fn is_at(&self) -> String {
        given(self.terms.iter().map(|term| format!("{}{}", term.sql, term.collate)))
    }
}

impl Table {
    /// Declares the columns of a side table that hold a row's position.
    #[doc(hidden, alias = "internal")]
    pub fn scan_declarations(&self, prefix: char) -> String {
        if self.key_kind == super::KeyKind::WithoutRowid {
            side_declarations(self, prefix)
        } else {
            format!("{prefix}1 INT")
        }
    }

    /// The quoted key columns.
    #[doc(hidden, alias = "internal")]
    pub fn keys(&self) -> Vec<String> {
        self.key.iter().map(|key| ident(&key.name)).collect()
    }

    /// The key columns after `row` and a dot.
    #[doc(hidden, alias = "internal")]
    pub fn keys_of(&self, row: &str) -> Vec<String> {
        self.key.iter().map(|key| format!("{row}.{}", ident(&key.name))).collect()
    }

    /// Returns SQL that matches one row by its bound key.
    #[doc(hidden, alias = "internal")]
    pub fn key_match_sql(&self) -> String {
        given(self.key.iter().map(|key| ident(&key.name) + &self.collate(key)))
    }

    /// The condition that its `row` has these values as its key.
    #[doc(hidden, alias = "internal")]
    pub fn has_key_of(&self, row: &str, values: &[String]) -> String {
        let pairs = self.keys_of(row).into_iter().zip(values).zip(&self.key);
        all(pairs.map(|((name, value), key)| format!("{name} = {value}{}", self.collate(key))))
    }

    /// The condition that its row has the key of the current row of the side table `side`.
    #[doc(hidden, alias = "internal")]
    pub fn has_side_key(&self, side: &str) -> String {
        let pairs = row_keys(self).zip(side_keys(self)).zip(&self.key);
        all(pairs.map(|((name, k), key)| format!("{name} IS {side}.{k}{}", self.collate(key))))
    }

    /// The condition that a row is picked.
    #[doc(hidden, alias = "internal")]
    pub fn is_picked(&self, pick: Pick<'_>) -> String {
        match pick {
            Pick::Range(range) => self.scan.within(range),
            Pick::One(_) => self.key_match_sql(),
        }
    }

    /// The rows of a range: what follows FROM, up to further conditions.
    #[doc(hidden, alias = "internal")]
    pub fn rows(&self, range: &Range) -> String {
        format!("{} WHERE {}", self.sql(), self.scan.within(range))
    }

    /// Selects `columns` of rows, in order.
    #[doc(hidden, alias = "internal")]
    pub fn select(&self, columns: &str, pick: Pick<'_>) -> String {
        let (table, which, order) = (self.sql(), self.is_picked(pick), self.scan.order());
        format!("SELECT {columns} FROM {table} WHERE {which} ORDER BY {order}")
    }
}

/// The condition that a row comes after the key in the parameters from `?first` on, in the b-tree's order; or,
/// for `through`, that it does not.
fn beyond(scan: &ScanKey, first: usize, through: bool) -> String {
    let terms = &scan.terms;
    let operator = |term: &ScanTerm| if term.descending == through { ">" } else { "<" };
    let parameter = |i: usize| format!("?{}{}", first + i, terms[i].collate);
    let (lead, equal) = (&terms[0], if through { "=" } else { "" });
    if terms.iter().all(|term| term.descending == lead.descending) {
        let names = scan.columns();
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
    format!("{} {}= {} AND ({})", lead.sql, operator(lead), parameter(0), ways.join(" OR "))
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
    table.keys_of(&table.sql()).into_iter()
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
    all(left.iter().zip(right).map(|(a, b)| format!("{a} = {b}")))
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
            .map(|(sql, descending)| ScanTerm {
                sql: (*sql).to_owned(),
                collate: String::new(),
                descending: *descending,
            })
            .collect();
        ScanKey { terms, stable: true }
    }

    #[test]
    fn one_column_is_compared_directly() {
        let key = scan(&[("id", false)]);
        assert_eq!(key.within(&Range::example(&key, true)), "id > ?1 AND id <= ?2");
        assert_eq!(key.within(&Range::example(&key, false)), "id <= ?1");
        assert_eq!(key.within(&Range::beyond(None)), "1");
    }

    #[test]
    fn equal_directions_are_a_row_value() {
        let key = scan(&[("a", true), ("b", true)]);
        assert_eq!(
            key.within(&Range::example(&key, true)),
            "(a, b) < (?1, ?2) AND (a, b) >= (?3, ?4)"
        );
        assert_eq!(key.order(), "a DESC, b DESC");
    }

    #[test]
    fn mixed_directions_are_spelled_out() {
        let key = scan(&[("a", false), ("b", true)]);
        assert_eq!(
            key.within(&Range::beyond(Range::example(&key, true).after)),
            "a >= ?1 AND ((a > ?1) OR (a = ?1 AND b < ?2))"
        );
        assert_eq!(
            key.within(&Range::example(&key, false)),
            "a <= ?1 AND ((a < ?1) OR (a = ?1 AND b > ?2) OR (a = ?1 AND b = ?2))"
        );
    }
}
