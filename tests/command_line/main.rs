//! The command line as a script sees it: exit codes, messages, JSON, and what the file holds after.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

#[path = "../common/mod.rs"]
#[allow(dead_code, unused_imports, reason = "shared with tests that need more of it")]
mod common;

mod a_database_stays_tidy;
mod a_folder_never_runs_what_its_tool_would_not;
mod a_release_installs_without_rust;
mod a_rollback_undoes_what_its_tool_would;
mod a_way_down_never_runs;
mod commands;
mod deltas;
mod demo;
mod folders_use_only_those_before_them;
mod functions_of_the_user;
mod functions_take_batches_and_return_vectors;
mod help_is_as_recorded;
mod many;
mod odd_names_and_schemas_are_understood;
mod processes;
mod teams_keep_their_migration_tool;
mod text;
mod the_python_package_works_with_django_and_alembic;

use common::scene;
