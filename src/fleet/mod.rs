//! A fleet that steers itself. An operator writes down what is wanted of a migration; the cluster that replicates the
//! data carries that to every node (`cluster`), where `run --follow --node NAME` does it and reports.
//!
//! # Invariants
//! Nobody coordinates. Each node reads what is wanted in its own file, and judges the gates of sets from the reports of
//! the others. What a node does is what `run`, `advance`, `rollback`, `close` and `forget` do, so it can be killed at any
//! moment, and goes on from what the database says.

mod node;
mod orders;

pub use node::serve;
pub use orders::{End, Fleet, Wanted, look, not_started, order};
