//! Counts in the messages about sets.

/// The count, followed by the words for one or for any other number.
pub(crate) fn counted(n: u64, one: &str, other: &str) -> String {
    format!("{n} {}", if n == 1 { one } else { other })
}

pub(super) fn object_count(n: u64) -> String {
    counted(n, "object", "objects")
}

/// `2 old writes have arrived and are not decided yet`.
pub fn not_decided(n: u64) -> String {
    counted(n, "old write has arrived and is", "old writes have arrived and are")
        + " not decided yet"
}
