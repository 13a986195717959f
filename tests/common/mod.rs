//! What the integration tests share: replicas with the real cr-sqlite, merging, and the binary.
//!
//! It owns no test. `job`, `steal` and `watch` call the library; the rest goes through the command line and the
//! database file.

mod command;
mod corrosion;
mod eventually;
mod extension;
#[allow(clippy::pedantic, reason = "tests are written to be read, not to be called")]
pub mod job;
pub mod kill;
mod merge;
pub mod own_time;
pub mod panic;
mod plain;
mod records;
mod replica;
mod rows;
pub mod scene;
mod shell;
pub mod steal;
mod stored_order;
mod unprivileged;
pub mod watch;

pub use command::{Output, Running, dotfill, dotfill_in, follow, migration_file, start};
pub use corrosion::{ACTOR, catch_up, corrosion_tables, miss, receive_part};
pub use eventually::{eventually, with_enough_time};
pub use extension::extension;
pub use merge::{apply, apply_to_restored, merge, merge_both_ways, try_apply};
pub use plain::{PlainDb, plain_db};
pub use records::{ChangeRecord, Records, versions};
pub use replica::{Client, Clock, Replica};
pub use rows::row_lines;
pub use scene::Scene;
pub use shell::sqlite_shell;
pub use stored_order::assert_order_is_as_recorded;
pub use unprivileged::{unprivileged, without_read_override};

/// A temporary folder for a test that syncs often. It is on the disk only if the system has no other.
pub fn folder_in_memory() -> tempfile::TempDir {
    tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).expect("a folder")
}

/// Whether this is `tools/test --long`.
pub fn is_long_run() -> bool {
    std::env::var_os("DOTFILL_TEST_LONG").is_some()
}

/// The environment in which dotfill sees two or four cores. With more than two, it paces a job differently.
/// The parity of the seed's bits decides, which is independent of whatever a test chooses by a remainder.
pub fn cores(seed: u64) -> [(&'static str, &'static str); 1] {
    [("DOTFILL_TEST_CORES", if seed.count_ones().is_multiple_of(2) { "2" } else { "4" })]
}
