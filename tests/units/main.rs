//! The unit tests of `dotfill-analysis` and `dotfill-script`.
//!
//! Cargo compiles a crate a second time for the tests within it. These two crates are large and have few, so their tests
//! link the build that exists.

mod appends;
mod cut_over_state;
mod damaged_cut_overs;
mod drain;
mod fingerprints;
mod lookup_indexes;
mod matching;
mod narrowed_proof;
mod prefetch;
mod proof_in_parts;
mod proof_without_indexes;
mod search_levels;
mod second_runs;
mod slices;
mod stored_facts;
mod tracing;
mod undo_blocks;
mod unique_search;

use dotfill_analysis::{analyse, lineage};
use dotfill_runtime::{connection, function, job, migration};
use dotfill_storage::{db, pages};
