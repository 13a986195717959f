//! Undoes a SQL file. There are two mechanisms, with different promises and stored formats.
//!
//! Every run writes an undo [`log`], which [`from_log`] replays; that cannot restore what the file has dropped.
//! A [`reversible`] run keeps the former tables instead, and its rollback is a migration of its own.

pub(super) mod from_log;
pub(super) mod log;
pub(crate) mod reversible;
