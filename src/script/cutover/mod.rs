//! The cut-over: every statement of a file takes effect in one short transaction.
//!
//! ```text
//! track writes -> copy -> load indexes -> verify -> catch up -> prove -> catch up -> switch -> drop the old rows
//!                 slices, on all cores               changed slices only
//! ```
//! | file | what it does |
//! |---|---|
//! | [`analyse::lineage`] | finds out on which source rows each row of the result depends |
//! | [`analyse::plan`], [`analyse::computed`], [`analyse::layout`], [`analyse::flow`] | decide which tables are copied, and how each is cut into slices |
//! | [`slice`], [`slice::load`], [`slice::table`], [`analyse::unused`] | run the author's statements on some rows and the columns that they need, in a private database |
//! | [`special::assigned_ids::kept`], [`special::assigned_ids::in_slice`], [`special::assigned_ids::spent`], [`special::autoincrement`] | keep the ids that `SQLite` assigns, so that all slices agree on them, and its counters |
//! | [`special::assigned_ids::order`], [`special::assigned_ids::placing`] | keep the order of assigned ids while the copies catch up |
//! | [`tables::copy_table`], [`tables::storage`] | the copies: tables of ours with the same b-trees, and no constraints |
//! | [`special::inherited_indexes::matching`] | the indexes that pass from a table to its copy |
//! | [`special::search_index`] | builds the index of an FTS5 copy in private, and loads its pages |
//! | [`tables::write_log`] | the triggers that record the application's writes |
//! | [`copy`], [`verify`], [`catch_up`], [`catch_up::last_round`], [`tables::unique`] | fill the copies, and keep them right |
//! | [`verify::prove`], [`verify::repair`], [`verify::answers`] | have [`super::proof`] compare the copies with the file in one go, and act on its verdict |
//! | [`mod@run`], [`tables`], [`tables::activity`], [`special::counters`], [`tables::skipped`], [`finish`] | join the stages, and keep their state |
//! | [`analyse::checks`], [`catch_up::checking`] | run the statements whose failure no copy would show |
//! | [`switch::dangling`], [`analyse::guards`] | check references to a dropped table, and find what a private database would misread |
//! | [`verify::drift`] | notices changes of the schema that leave its text as it was |
//! | [`special::utf16`] | refuses texts that a copy would change |
//! | [`slice::blame`], [`slice::orphans`] | name the row for which a statement fails, or that violates a deferred foreign key |
//! | [`switch`] | runs the file's DDL on empty tables, and gives them the b-trees of the copies |
//! | [`switch::former`] | tells the way back of a reversible file where the former rows are |
//! | [`undo`], [`clean_up`] | roll back, and remove what is ours |
//!
//! Until the switch no table of the application is written, and nothing of ours can make its statements fail.

mod analyse;
mod catch_up;
mod clean_up;
mod copy;
mod finish;
mod index_types;
mod run;
mod slice;
mod special;
mod switch;
mod tables;
mod undo;
mod verify;

use super::ledger::cutover as state;

pub(crate) use analyse::survey::Survey;
pub(crate) use clean_up::{discard, forget, tidy};
pub(crate) use run::{Outcome, run};
pub(crate) use state::{Stage, State};
pub(crate) use tables::activity::Activity;
pub(super) use tables::storage::Index;
pub(crate) use tables::write_log::backlog;
pub(crate) use undo::complete_log;
pub(super) use undo::{
    INSERTED, Moved, check_rows_are_known, complete_log_at_once, list_inserted, rollback_obstacle,
};
