//! Runs one change of any kind: fills it, derives dirty rows again, verifies it, and rolls it back. This part owns the
//! threads and transactions; [`crate::derived::kind`] says what a row should hold.
//!
//! ```text
//! ranges -> [readers ->] writer -> verifiers
//!                        one transaction: rows + checkpoint + fencing token
//! ```

pub(crate) mod application;
pub(crate) mod change;
pub(crate) mod check;
pub(crate) mod clocks;
pub(crate) mod drain;
pub(crate) mod fill;
pub(crate) mod gone;
pub(crate) mod index;
mod job;
pub(crate) mod order;
pub(crate) mod prepare;
pub(crate) mod read_ahead;
mod report;
pub(crate) mod rollback;
pub(crate) mod rule;
pub(crate) mod seed;
pub(crate) mod set_view;
mod slices;
pub(crate) mod sources;
mod space;
pub(crate) mod together;
pub(crate) mod tracking;
pub(crate) mod user_triggers;
pub(crate) mod verify;
pub(crate) mod wire;
pub(crate) mod writer;

pub(crate) use job::{DerivedJob, Planned};
