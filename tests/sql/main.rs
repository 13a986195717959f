//! SQL files: the eight promises, against `SQLite` running the same file in one go and against a model.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

#[path = "../common/mod.rs"]
#[allow(dead_code, unused_imports, reason = "each test program uses a part of it")]
mod common;

mod a_copy_is_made_of_pages;
mod a_copy_takes_indexes_over;
mod a_cut_over_checks_and_counts;
mod a_cut_over_fails_as_in_one_go;
mod a_cut_over_is_rolled_back;
mod a_deploy_loses_no_write;
mod a_failure_keeps_the_work;
mod a_file_cuts_over;
mod a_file_is_followed;
mod a_file_repeats;
mod a_file_rolls_back_and_attaches;
mod a_join_catches_up_at_any_size;
mod a_missing_name_is_no_internal_error;
mod a_prepared_file_meets_changes;
mod a_purge_takes_each_row_at_one_moment;
mod a_purge_through_an_agent_is_guarded;
mod a_purge_writes_what_it_must;
mod a_rebuild_keeps_its_records;
mod a_replaced_runner_reports_its_successors_result;
mod a_replicated_table_gets_change_records;
mod a_reused_key_gets_no_old_value;
mod a_reversible_file_goes_back;
mod a_rollback_keeps_later_writes;
mod a_rollback_loses_nothing;
mod a_search_index_catches_up;
mod a_search_index_is_cheap_to_write;
mod a_search_index_is_optimized_in_steps;
mod a_search_index_leaves_its_namesakes;
mod a_session_of_the_application_survives;
mod a_shortcut_changes_no_row;
mod a_slice_has_what_its_rows_read;
mod a_table_is_rebuilt_online;
mod an_index_is_built_online;
mod assigned_ids_keep_their_order;
mod b_trees_are_placed_and_freed_as_pages;
mod bad_files_are_refused;
mod batches_give_the_plain_result;
mod bytes_written_are_counted_and_limited;
mod catching_up_keeps_ids_apart;
mod copies_are_verified_again;
mod dotfill_leaves_no_trace;
mod errors_counters_and_locks_are_exact;
mod every_command_takes_a_sql_file;
mod every_function_runs_in_each_way;
mod every_option_works_or_is_refused;
mod few_changes_run_in_the_switch;
mod files_run_as_in_sqlite;
mod former_rows_return_without_a_copy;
mod in_place_is_honest;
mod invalid_utf16_is_never_changed;
mod json_from_a_subquery_is_nested;
mod later_writes_are_kept_or_reported;
mod locks_keep_their_promise;
mod long_files_and_folders;
mod many_tables_switch_at_once;
mod no_unchecked_write_goes_back;
mod no_write_is_lost;
mod older;
mod plain_rows_are_stored_by_sets;
mod plan_reviews_a_file;
#[path = "../faults/power_cut.rs"]
mod power_cut;
mod program;
mod random_comparisons_use_their_collation;
mod random_deploys_take_effect_at_one_moment;
mod random_files_end_as_in_one_go;
mod random_files_keep_assigned_ids;
mod random_files_meet_foreign_keys;
mod random_files_meet_real_schemas;
mod random_files_take_effect_at_one_moment;
mod random_files_take_shortcuts;
mod random_rollbacks_lose_no_value;
mod random_writes_reach_a_rebuilt_table;
mod random_writes_survive_the_way_back;
mod real_files_catch_up;
mod results_say_what_happened;
mod rows_that_share_values_catch_up;
mod scene;
#[path = "../faults/shim.rs"]
#[allow(dead_code, reason = "shared with the fault tests")]
mod shim;
mod sqlite_confirms_each_cut_over;
mod sqlite_judges_every_index;
mod statements_end_as_in_one_go;
mod text_that_versions_read_differently_is_imitated_or_noticed;
mod the_application_wins;
mod the_applications_sqlite_is_respected;
mod the_way_back_is_checked;
mod unusual_tables_run_in_every_way;
mod upkeep_harms_no_file;
mod values_that_builds_treat_differently_are_noticed;
