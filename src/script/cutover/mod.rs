//! The cut-over: every statement of a file takes effect in one short transaction.
//!
//! ```text
//! track writes -> copy -> load indexes -> verify -> catch up -> prove -> catch up -> switch -> drop the old rows
//!                 slices, on all cores               changed slices only
//! ```
//! | file | what it does |
//! |---|---|
//! | [`lineage`] | finds out on which source rows each row of the result depends |
//! | [`plan`], [`computed`], [`layout`], [`flow`] | decide which tables are copied, and how each is cut into slices |
//! | [`slice`], [`slice_load`], [`slice_table`], [`unused`] | run the author's statements on some rows and the columns that they need, in a private database |
//! | [`numbers`], [`new_ids`], [`spent_ids`], [`sequence`] | keep the ids that `SQLite` assigns, so that all slices agree on them, and its counters |
//! | [`id_order`], [`placing`] | keep the order of assigned ids while the copies catch up |
//! | [`shadow`], [`storage`] | the copies: tables of ours with the same b-trees, and no constraints |
//! | [`inherit`] | the indexes that pass from a table to its copy |
//! | [`search_index`] | builds the index of an FTS5 copy in private, and loads its pages |
//! | [`write_log`] | the triggers that record the application's writes |
//! | [`copy`], [`verify`], [`catch_up`], [`last_round`], [`unique`] | fill the copies, and keep them right |
//! | [`prove`], [`repair`], [`answers`] | have [`super::proof`] compare the copies with the file in one go, and act on its verdict |
//! | [`mod@run`], [`site`], [`activity`], [`counters`], [`skipped`], [`finish`] | join the stages, and keep their state |
//! | [`checks`], [`checking`] | run the statements whose failure no copy would show |
//! | [`dangling`], [`guards`] | check references to a dropped table, and find what a private database would misread |
//! | [`drift`] | notices changes of the schema that leave its text as it was |
//! | [`utf16`] | refuses texts that a copy would change |
//! | [`blame`], [`orphans`] | name the row for which a statement fails, or that violates a deferred foreign key |
//! | [`switch`] | runs the file's DDL on empty tables, and gives them the b-trees of the copies |
//! | [`former`] | tells the way back of a reversible file where the former rows are |
//! | [`undo`], [`end`] | roll back, and remove what is ours |
//!
//! Until the switch no table of the application is written, and nothing of ours can make its statements fail.

mod activity;
mod answers;
mod blame;
mod catch_up;
mod checking;
mod checks;
mod computed;
mod copy;
mod counters;
mod dangling;
mod drift;
mod end;
mod finish;
mod flow;
mod former;
mod guards;
mod id_order;
mod inherit;
mod last_round;
mod layout;
mod lineage;
mod new_ids;
mod numbers;
mod orphans;
mod placing;
mod plan;
mod prove;
mod repair;
mod rows;
mod run;
mod search_index;
mod search_levels;
mod sequence;
mod shadow;
mod site;
mod skipped;
mod slice;
mod slice_load;
mod slice_table;
mod spent_ids;
mod storage;
mod survey;
mod switch;
mod undo;
mod unique;
mod unused;
mod utf16;
mod verify;
mod write_log;

use super::ledger::cutover as state;

pub(crate) use activity::Activity;
pub(crate) use end::{discard, forget, tidy};
pub(crate) use run::{Outcome, run};
pub(crate) use state::{Stage, State};
pub(super) use storage::Index;
pub(crate) use survey::Survey;
pub(crate) use undo::complete_log;
pub(super) use undo::{
    INSERTED, Moved, check_rows_are_known, complete_log_at_once, list_inserted, why_final,
};
pub(crate) use write_log::backlog;
