//! What `run`, `close` and `rollback` do for a TOML file. These join the pipeline with the deltas and modes of [`crate::replica`].

pub(crate) mod at_once;
pub(crate) mod close;
pub(crate) mod others;
pub(crate) mod preflight;
pub(crate) mod revert;
pub(crate) mod rollback;
pub(crate) mod run;
