//! What can be seen of a database from outside, while a job runs or after it.

pub mod doctor;
pub(crate) mod standing;
pub mod status;
pub(crate) mod suggestion;
