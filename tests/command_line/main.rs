//! The command line as a script sees it: exit codes, messages, JSON, and what the file holds after.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

#[path = "../common/mod.rs"]
#[allow(dead_code, unused_imports, reason = "shared with tests that need more of it")]
mod common;
mod folders_use_only_those_before_them;
mod tool;

mod a_database_stays_tidy;
mod a_failed_row_is_told_to_everyone_who_waits;
mod a_folder_of_migrations_runs_in_order;
mod a_job_can_be_looked_at;
mod a_job_that_pauses_writes_nothing;
mod a_look_can_be_interrupted;
mod a_look_leaves_nothing_behind;
mod a_migration_lives_from_run_to_forget;
mod a_pipe_is_read_or_refused;
mod a_read_only_file_can_be_looked_at;
mod a_refusal_names_what_is_wrong_and_changes_nothing;
mod a_release_installs_without_rust;
mod a_restored_database_does_not_continue_newer_deltas;
mod a_run_can_be_stopped_and_continued;
mod a_run_says_what_it_kept;
mod a_run_streams_deltas;
mod a_signal_is_heard_while_others_hold_the_lock;
mod a_way_down_never_runs;
mod every_command_ends_in_the_same_way;
mod every_hint_can_be_pasted;
mod every_journal_mode_is_waited_for;
mod few_threads_are_no_panic;
mod functions_of_the_user;
mod functions_take_batches_and_return_vectors;
mod help_is_as_recorded;
mod init_leads_to_a_filled_column;
mod input_is_read_as_people_save_it;
mod inspect_needs_little_memory;
mod inspect_says_what_deltas_hold;
mod large_values_are_shipped_in_small_pieces;
mod locks_and_the_wal_suit_the_application;
mod many_files_are_done_side_by_side;
mod many_processes_do_the_work_once;
mod no_database_is_left_out;
mod no_output_takes_the_place_of_something_else;
mod others_open_and_close_the_database_meanwhile;
mod output_goes_where_it_belongs;
mod processes_wait_for_one_proof;
mod replicas_are_compared;
mod some_rows_are_exported_once;
mod success_is_told_of_the_file_that_bears_the_name;
mod teams_keep_their_migration_tool;
mod text_of_others_is_escaped;
mod the_python_package_works_with_django_and_alembic;
mod triggers_orms_and_schema_tools_keep_working;
mod verify_finds_what_differs;
mod what_fails_for_good_is_taken_back;
