//! Indexes that pass from a table to its copy.

pub(crate) mod matching;
