//! What the application writes while a file runs in place, and what that means for each row.

pub(crate) mod checks;
pub(crate) mod left;
pub(crate) mod rules;
pub(crate) mod virtual_tables;
pub(crate) mod write_log;
