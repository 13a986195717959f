//! Runs one change of any kind: fills it, derives dirty rows again, verifies it, and rolls it back. This part owns the
//! threads and transactions; [`crate::derived::kind`] says what a row should hold.
//!
//! ```text
//! ranges -> [readers ->] writer -> verifiers
//!                        one transaction: rows + checkpoint + fencing token
//! ```

pub mod application;
pub mod change;
pub mod check;
pub(crate) mod clock_pages;
mod clock_scan;
pub(crate) mod clocks;
pub(crate) mod drain;
pub mod fill;
pub mod gone;
pub mod index;
mod job;
mod key_numbers;
mod missed_writes;
pub mod order;
pub(crate) mod paced;
pub mod prepare;
pub(crate) mod read_ahead;
pub mod report;
pub mod rollback;
pub mod rule;
pub(crate) mod seed;
pub(crate) mod set_view;
mod slices;
pub mod sources;
mod space;
pub(crate) mod together;
pub mod tracking;
pub(crate) mod user_triggers;
pub mod verify;
pub(crate) mod wire;
pub(crate) mod writer;

pub(crate) use job::DerivedJob;
pub use job::Planned;
