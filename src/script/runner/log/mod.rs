//! The undo log of a SQL file: what each transaction did. [`crate::script::rollback`] replays it.

pub(crate) mod block;
pub(crate) mod capture;
pub(crate) mod emptied;
mod ends;
pub(crate) mod kept;
pub(crate) mod later;
pub(crate) mod likeness;
pub(crate) mod orphans;
pub(crate) mod schema_undo;
pub(crate) mod sets;
