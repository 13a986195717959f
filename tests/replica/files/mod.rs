//! SQL files on real cr-sqlite replicas.

mod a_file_is_derived;
mod a_file_says_that_it_is_derived;
mod a_finished_migration_fails_no_statement;
mod a_publication_delivers_every_value;
mod an_agent_takes_over_an_index;
mod an_alter_keeps_the_sync_running;
mod an_online_alter_meets_others;
mod clock_rows_are_written_in_order;
mod derived_values_are_published;
mod half_a_row_waits;
mod later_versions_are_refused;
mod no_record_is_made_or_lost_in_silence;
mod nothing_destroys_the_only_copy;
mod other_writes_run_once;
mod publications_of_2026_12_6_continue;
mod random_alters_equal_a_locked_twin;
mod random_derived_files_end_equal;
mod random_writes_keep_their_owner;
mod scene;
mod schema_changes_keep_replication;
mod schema_changes_make_the_planned_records;
mod the_fleet_demo_passes;
mod the_version_names_the_writer;
mod version;
