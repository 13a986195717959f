//! Everything that dotfill knows about earlier releases: what they stored, and what their users
//! wrote. No other part of the source names an old form; it calls into this folder instead.
//!
//! | release | state version |
//! |---|---|
//! | 2026-11 | 3 |
//! | 2026-12 | 6 |
//! | 2026-12.2 | 7 |
//!
//! The guide's page `upgrading` describes the result for users.

#[cfg(feature = "cli")]
pub(crate) mod adapters;
#[cfg(feature = "cli")]
pub(crate) mod cli;
pub(crate) mod deltas;
pub(crate) mod documents;
#[cfg(feature = "postgres")]
pub(crate) mod ensure;
pub(crate) mod file;
pub(crate) mod library;
pub(crate) mod marker;
#[cfg(feature = "postgres")]
pub(crate) mod notes;
pub(crate) mod options;
pub(crate) mod paths;
pub(crate) mod rebuilds;
mod release;
pub(crate) mod rollback;
mod rows;
pub(crate) mod self_view;
pub(crate) mod state;
pub(crate) mod triggers;

pub(crate) use release::Release;
