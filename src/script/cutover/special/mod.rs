//! The special cases, each behind a small interface.

pub(crate) mod assigned_ids;
pub(crate) mod autoincrement;
pub(crate) mod counters;
pub(crate) mod inherited_indexes;
pub(crate) mod search_index;
pub(crate) mod utf16;
