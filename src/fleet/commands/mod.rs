//! What `run`, `close` and `rollback` do for a TOML file. These join the pipeline with the deltas and modes of [`crate::replica`].

pub mod at_once;
pub mod close;
pub mod others;
pub mod preflight;
pub mod revert;
pub mod rollback;
pub mod run;
