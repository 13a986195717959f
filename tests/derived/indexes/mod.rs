//! Changes of kind `index`, on real databases, called as a library; one behaviour per file.

mod a_damaged_index_is_found;
mod a_long_build_keeps_its_lease;
mod an_index_counts_by_its_definition;
mod an_index_is_built_and_proven_on_every_key;
mod an_index_of_a_replicated_table_harms_nothing;
mod only_what_was_built_is_dropped;
pub mod scene;
mod several_changes_stop_at_the_first_that_is_not_proven;
mod what_stands_in_the_way_is_named_and_nothing_built;
