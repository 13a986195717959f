//! The commands that export, inspect and compare.

mod a_restored_database_does_not_continue_newer_deltas;
mod a_run_streams_deltas;
mod inspect_needs_little_memory;
mod inspect_says_what_deltas_hold;
mod large_values_are_shipped_in_small_pieces;
mod replicas_are_compared;
mod some_rows_are_exported_once;
