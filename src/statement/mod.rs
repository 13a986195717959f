//! Runs the statements of a SQL file once, online: propose, write, record.
//!
//! ```text
//! statement -> ranges -> readers: (key, old, new) -> writer: store if unchanged -> verifiers
//!                        no lock, all cores          one transaction: rows + block + checkpoint
//! ```
//!
//! - [`rehearse`] runs the file on an empty copy of the schema, so that `SQLite` judges every statement before the
//!   first write. [`analyse`] turns a statement that writes rows into a [`query`] that proposes its changes.
//! - [`propose`] evaluates that query for a range of keys. A statement that cannot be cut into ranges, or whose writes
//!   can reach what it reads, is evaluated whole and [`staged`] before its first write.
//! - [`write`] stores proposals, by [`feed`] if nothing else can happen to them and else row by row under
//!   [`capture`]. Either way it records a [`block`]: the undo log, and what [`verify`] compares with.
//! - [`watch`] triggers record the keys that the application writes. [`marks`] decides what that means for each row.
//! - [`plain`] runs all other statements as they are written. [`ledger`] is what the database keeps of a file.
//! - [`rebuild`] recognises the statements that replace a table. [`replicated`] and [`relay`] are for tables that
//!   cr-sqlite or Corrosion replicates.
//!
//! The lease, the pace, pauses and limits are those of [`crate::pipeline::job::Job`].

mod analyse;
mod batches;
mod block;
mod calls;
mod capture;
mod check;
mod connection;
mod constants;
mod end;
mod explain;
mod feed;
mod follow;
mod ledger;
mod left;
mod marks;
mod order;
mod plain;
mod plan;
mod proposal;
mod propose;
mod query;
mod rebuild;
mod recheck;
mod rehearse;
mod relay;
mod replicated;
mod restore;
mod rollback;
mod run;
mod sample;
mod schema_undo;
mod selection;
mod staged;
mod store;
mod stragglers;
mod verify;
mod watch;
mod write;

pub(crate) use calls::bottleneck;
pub(crate) use check::{check, check_unedited};
pub(crate) use end::{close, forget, why_only_forget};
pub(crate) use follow::has_pending_rows;
pub use left::{LeftRow, rows_left};
pub use plan::plan;
pub(crate) use plan::plan_in_order;
pub(crate) use rollback::rollback;
pub(crate) use run::{report, run};
pub(crate) use verify::verify_record;
