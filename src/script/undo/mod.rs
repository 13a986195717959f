//! The undo log of a SQL file: what each transaction did, and how `rollback` reverses it.

pub(crate) mod block;
pub(crate) mod capture;
mod copies;
mod dependents;
pub(crate) mod emptied;
mod guard;
pub(crate) mod kept;
pub(crate) mod orphans;
mod replaced;
mod replay;
pub(crate) mod restore;
pub(crate) mod rollback;
pub(crate) mod schema_undo;
