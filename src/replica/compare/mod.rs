//! Rows against what they should hold, and replicas against one another. Takes no lease, and writes no
//! database.

pub(crate) mod against;
pub(crate) mod difference;
pub(crate) mod digest;
pub(crate) mod judge;
pub(crate) mod replica;
pub(crate) mod verify;
pub(crate) mod walk;
