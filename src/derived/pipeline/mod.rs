//! What a job does with a change of any kind: fills it, derives dirty rows again, verifies it, takes it
//! back. Owns threads, transactions and pace; what a row should hold is for [`crate::derived::kind`] to say.
//!
//! ```text
//! ranges -> [readers ->] writer -> verifiers
//!                        one transaction: rows + checkpoint + fencing token
//! ```

pub(crate) mod application;
pub(crate) mod change;
pub(crate) mod check;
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
pub(crate) mod seed;
mod space;
pub(crate) mod together;
pub(crate) mod tracking;
pub(crate) mod user_triggers;
pub(crate) mod verify;
pub(crate) mod writer;

pub(crate) use job::{DerivedJob, Planned};
