//! What a job does with a change of any kind: fills it, derives dirty rows again, verifies it, takes it
//! back. Owns threads, transactions and pace; what a row should hold is for [`crate::kind`] to say.
//!
//! ```text
//! ranges -> [readers ->] writer -> verifiers
//!                        one transaction: rows + checkpoint + fencing token
//! ```

pub(crate) mod alarm;
pub(crate) mod ask;
pub(crate) mod cancellable;
pub(crate) mod change;
pub(crate) mod check;
pub(crate) mod claim;
pub(crate) mod drain;
pub(crate) mod fill;
pub(crate) mod firing;
pub(crate) mod gone;
pub(crate) mod index;
pub(crate) mod job;
pub(crate) mod journal;
pub(crate) mod marks;
pub(crate) mod options;
pub(crate) mod order;
pub(crate) mod ordered;
pub(crate) mod pace;
pub(crate) mod prepare;
pub(crate) mod progress;
pub(crate) mod read_ahead;
pub(crate) mod readers;
pub(crate) mod report;
pub(crate) mod rollback;
pub(crate) mod seed;
pub(crate) mod session;
pub(crate) mod settings;
pub(crate) mod share;
pub(crate) mod space;
pub(crate) mod together;
pub(crate) mod triggers;
pub(crate) mod verify;
pub(crate) mod wal;
pub(crate) mod writer;
