//! What the application writes while a file runs in place, and what that means for each row.

pub mod checks;
pub(crate) mod drain;
pub(crate) mod lag;
pub(crate) mod left;
pub(crate) mod needs;
pub(crate) mod rules;
mod unused;
pub mod virtual_tables;
pub(crate) mod write_log;
