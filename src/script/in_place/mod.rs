//! Runs a statement on the application's own tables, batch by batch.
//!
//! Without `ORDER BY`, rows go in the order in which their table stores them, or in the order of
//! `SQLite`'s own plan where that decides new ids or conflicts.

pub(crate) mod advice;
pub(crate) mod batches;
pub(crate) mod calls;
pub(crate) mod cascade;
mod cold_pages;
pub(crate) mod crsql;
mod deleted;
pub(crate) mod edits;
mod every_row;
pub(crate) mod fan_out;
pub(crate) mod feed;
pub(crate) mod follow;
pub mod index;
pub(crate) mod method;
pub(super) mod no_match;
pub(crate) mod own_fill;
mod parents;
pub(crate) mod pins;
pub mod plain;
pub(crate) mod postponed;
pub(crate) mod proposal;
pub(crate) mod propose;
pub(crate) mod purge;
mod range_cost;
pub(crate) mod rebuild;
pub(crate) mod recheck;
pub(crate) mod rewrites;
mod scanning;
mod spatial;
pub(crate) mod staged;
pub(crate) mod stale;
pub(crate) mod store;
pub(crate) mod stragglers;
mod subqueries;
pub(crate) mod unindexed;
mod vanished;
pub mod verify;
pub(crate) mod virtual_rows;
mod walk;
pub mod write;
