//! The undo log of a SQL file: what each transaction did, and how `rollback` reverses it.

pub(crate) mod block;
pub(crate) mod capture;
pub(crate) mod restore;
pub(crate) mod rollback;
pub(crate) mod schema_undo;
