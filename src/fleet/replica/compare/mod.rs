//! Rows against what they should hold, and replicas against one another. Takes no lease, and writes no
//! database.

pub mod against;
pub mod difference;
pub mod digest;
pub mod judge;
pub mod replica;
pub mod verify;
pub mod walk;
