//! What every way needs to know of a file: what its statements read and write, and what the database keeps of them.

pub(super) mod analyse;
pub(super) mod connection;
pub mod history;
pub(super) mod key;
pub(super) mod ledger;
pub(super) mod warning;
