//! Settings for all databases of the process.

#[allow(clippy::wildcard_imports, reason = "this crate also uses the internal items")]
pub(crate) use dotfill_storage::db::*;
#[doc(inline)]
pub use dotfill_storage::db::{
    ignore_reserved_bytes, without_memory_statistics, without_pausing_readers,
};
