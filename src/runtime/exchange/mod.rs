//! What replicas exchange instead of change records: digests of rows, dots, and compressed segments.

pub mod digest;
pub mod segment;
