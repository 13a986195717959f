//! Ids that `SQLite` assigns.

pub(crate) mod in_slice;
pub(crate) mod kept;
pub(crate) mod order;
pub(crate) mod placing;
pub(crate) mod spent;
