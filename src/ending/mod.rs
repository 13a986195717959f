//! How a command ends, for the command line and for the frameworks' server.

pub(crate) mod failure;
pub mod outcome;

pub use self::failure::Failure;
