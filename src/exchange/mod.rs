//! What replicas exchange instead of change records: digests of rows, dots, and compressed segments.

#[doc(hidden)]
pub mod digest;
#[doc(hidden)]
pub mod segment;
