//! Admission of operations over a database: what it remembers, what waits, what was refused, and
//! the commands, as a user types them.
#![allow(clippy::pedantic, reason = "tests are written to be read, not to be called")]

mod a_decision_is_remembered;
mod a_full_buffer_refuses_and_says_so;
mod a_kill_at_any_commit_loses_no_decision;
mod a_migration_that_was_taken_back_says_nothing;
mod duplicates_in_any_order_end_equal;
mod lines_are_answered_one_by_one;
mod old_decisions_are_forgotten;
mod others_have_their_turn;
pub mod projects;
mod refusals_wait_for_an_operator;
mod what_waits_is_admitted_when_it_arrives;
