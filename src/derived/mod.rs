//! The engine for TOML migrations: columns, sets and indexes whose values each replica derives from its own rows.

pub(crate) mod commands;
pub(crate) mod kind;
pub(crate) mod pipeline;
#[doc(hidden)]
pub mod plan;
