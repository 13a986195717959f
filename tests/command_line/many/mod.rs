//! Many databases, and many migrations.

mod a_folder_of_migrations_runs_in_order;
pub mod many_files_are_done_side_by_side;
mod no_database_is_left_out;
