//! `dotfill ensure` against a real `PostgreSQL`, which the tests start themselves; one behaviour
//! per file. A server that is not installed fails them, with what installs it.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on has failed")]
#![allow(clippy::pedantic, reason = "tests are written to be read, not to be called")]

#[path = "../common/mod.rs"]
#[allow(dead_code, unused_imports, reason = "shared by several suites")]
mod common;
mod database;
mod server;
mod sql;
mod standin;

mod a_build_begun_by_others_is_waited_for;
mod a_call_with_nothing_to_do_is_cheap;
mod a_killed_caller_loses_nothing;
mod a_lock_held_by_others_is_named;
mod a_mixed_file_gives_its_indexes_and_constraints;
mod a_panic_is_an_error;
mod a_partitioned_table_is_indexed_by_its_partitions;
mod a_pooler_that_shares_sessions_is_gone_around;
mod a_search_path_is_followed_or_refused;
mod a_signal_takes_back_what_was_begun;
mod a_sql_file_equals_its_toml_file;
mod a_stalled_process_holds_nobody_up;
mod a_standby_is_waited_for_until_it_is_promoted;
mod a_step_may_end_as_it_is_written;
mod a_table_that_is_to_come_is_waited_for;
mod a_unique_violation_is_told_to_all;
mod an_invalid_index_is_built_anew;
mod another_definition_is_refused;
mod cockroachdb_builds_and_verifies;
mod cockroachdb_jobs_and_leases_are_respected;
mod connections_are_as_the_url_says;
mod connections_are_those_of_psql;
mod constraints_are_validated;
mod eight_callers_build_once;
mod every_kind_of_index_is_built;
mod every_role_gets_the_same_verdict;
mod migrators_record_only_valid_steps;
mod no_output_has_a_password;
mod one_build_per_table_at_a_time;
mod other_releases_are_understood;
mod several_indexes_are_built_in_order;
mod status_says_what_is_there;
mod success_is_true_at_the_end;
mod the_lease_for_cockroachdb_works_on_postgresql;
mod timeouts_of_others_do_not_break_a_build;
mod what_cannot_be_built_is_refused;
mod writers_do_not_queue_behind_a_caller;
