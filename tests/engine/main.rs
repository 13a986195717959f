//! What the engine does to real databases, called as a library; one behaviour per file.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on has failed")]
#![allow(clippy::pedantic, reason = "tests are written to be read, not to be called")]

mod applications;
#[path = "../common/mod.rs"]
#[allow(dead_code, unused_imports, reason = "shared with tests that call the binary")]
mod common;
mod deltas;
mod job;
mod kinds;
mod steal;
mod watch;

mod a_comparison_beside_writers_finds_no_false_divergence;
mod a_comparison_reads_little_more_than_what_differs;
mod a_damaged_or_foreign_chain_is_refused_and_writes_nothing;
mod a_digest_does_not_depend_on_where_rows_are_stored;
mod a_fed_replica_lives_on;
mod a_kill_at_any_commit_is_resumed;
mod a_kill_while_deltas_are_shipped_is_resumed;
mod a_long_text_stays_out_of_the_schema;
mod a_migration_ends_whatever_became_of_its_table;
mod a_refused_value_is_the_failure_of_its_row;
mod a_replaced_runner_writes_nothing;
mod a_rollback_finds_changes_that_began_out_of_order;
mod a_schema_change_by_others_is_met_at_every_commit;
mod a_table_that_is_built_anew_is_followed_again;
mod a_value_is_compared_as_it_is_stored;
mod a_write_is_noticed_by_whatever_name_it_is_made;
mod an_expression_that_fails_names_the_row;
mod apply_follows_a_chain_that_grows;
mod claims_follow_the_rows;
mod columns_of_one_table_share_a_pass;
mod concurrent_writers_end_right;
mod deltas_are_shipped_while_a_run_fills;
mod deltas_meet_users_and_missing_rows;
mod deltas_of_several_changes_and_beside_triggers;
mod digests_are_those_of_an_independent_implementation;
mod dots_are_those_of_an_independent_implementation;
mod every_key_kind_is_filled_and_followed;
mod gathered_wal_writes_lose_nothing;
mod generated_and_default_write_no_row;
mod heavy_sets_are_verified_in_parts;
mod limits_hold;
mod no_name_of_a_user_is_taken_for_a_word_of_ours;
mod odd_definitions_are_read_as_sqlite_reads_them;
mod pages_that_were_read_ahead_are_never_stale;
mod random_histories_agree_with_a_model;
mod random_histories_of_two_replicas_end_equal;
mod random_pairs_of_replicas_are_compared_as_a_model_says;
mod refused_values_are_skipped_by_all;
mod replicas_of_every_key_kind_are_compared;
mod rows_that_come_meanwhile_are_proven;
mod rows_that_share_a_null_key_are_told_apart;
mod schemas_that_people_have_are_filled_and_indexed;
mod the_root_functions_succeed_only_when_verified;
mod triggers_of_the_application_fire_or_are_asked_for;
mod values_that_are_derived_from_others_follow_them;
mod what_cannot_be_filled_is_refused_and_unchanged;
mod what_is_empty_is_filled;
mod what_others_make_first_is_used;
mod what_others_wrote_unnoticed_is_mended;
