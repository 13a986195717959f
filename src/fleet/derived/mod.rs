//! The engine for TOML migrations: columns, sets and indexes whose values each replica derives from its own rows.

pub mod kind;
pub mod pipeline;
pub mod plan;
