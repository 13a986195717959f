//! Runs a statement on the application's own tables, batch by batch.

pub(crate) mod batches;
pub(crate) mod calls;
pub(crate) mod cascade;
pub(crate) mod crsql;
pub(crate) mod fan_out;
pub(crate) mod feed;
pub(crate) mod follow;
pub(crate) mod index;
pub(super) mod overtaken;
mod parents;
pub(crate) mod pins;
pub(crate) mod plain;
pub(crate) mod proposal;
pub(crate) mod propose;
pub(crate) mod purge;
pub(crate) mod rebuild;
pub(crate) mod recheck;
pub(crate) mod rewrites;
pub(crate) mod staged;
pub(crate) mod stale;
pub(crate) mod store;
pub(crate) mod stragglers;
mod subqueries;
pub(crate) mod unindexed;
pub(crate) mod verify;
pub(crate) mod virtual_rows;
pub(crate) mod write;
