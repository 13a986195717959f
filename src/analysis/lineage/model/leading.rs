//! The few rows of a group that decide a lookup, as the newest child does for `ORDER BY at DESC LIMIT 1`.

/// Narrows a node to the first rows of each key, and to those that tie with them. The keys, the filter and the
/// `conditions` must select exactly what the query does: a further row could take the place of one that it needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leading {
    pub rows: u32,
    /// Without any term, it does not matter which rows these are.
    pub order: Vec<OrderTerm>,
    /// The conditions that are not safe enough for a filter.
    pub conditions: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OrderTerm {
    /// An expression that an index may have, with its `COLLATE`.
    pub sql: String,
    /// What follows it in an `ORDER BY`.
    pub direction: &'static str,
}
