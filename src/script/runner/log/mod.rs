//! The undo log of a SQL file: what each transaction did. [`crate::rollback`] replays it.

pub mod block;
pub(crate) mod capture;
pub(crate) mod emptied;
pub(crate) mod kept;
pub(crate) mod later;
pub(crate) mod likeness;
pub(crate) mod moves;
pub mod orphans;
pub(crate) mod rebuilds;
pub(crate) mod row_query;
pub(crate) mod schema_undo;
pub mod sets;
mod written;
