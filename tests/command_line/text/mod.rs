//! What the commands read and print.

mod a_pipe_is_read_or_refused;
mod a_refusal_names_what_is_wrong_and_changes_nothing;
mod every_command_ends_in_the_same_way;
mod every_hint_can_be_pasted;
mod input_is_read_as_people_save_it;
mod no_output_takes_the_place_of_something_else;
mod output_goes_where_it_belongs;
mod text_of_others_is_escaped;
