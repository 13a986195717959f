//! The engine for SQL files: runs their statements once, online.
//!
//! The page `development` of the guide lists its parts, each of which uses only those before it. A file runs in one of
//! three ways, which [`way`] chooses: [`in_place`], by a [`cutover`], or [`locked`].
//!
//! A finished file closes, and is then undone by a down migration or by dropping what it has [`added`]. A file that is unfinished
//! or has run with `--in-place` has an undo log, which [`mod@rollback`] replays; that cannot restore what the file has dropped.
//! A [`reversible`] run keeps the former tables instead, and its rollback is a migration of its own.
//!
//! The lease, the pace, pauses and limits are those of [`crate::job::Job`]. The crate may use `dotfill-storage`,
//! `dotfill-runtime` and `dotfill-analysis`, and not the engine for replicated data.
//!
//! This crate is internal to dotfill, and any release may change it. Applications use the crate `dotfill`.
#![allow(
    missing_docs,
    clippy::missing_panics_doc,
    reason = "most items are public only for the crates above"
)]
#![allow(rustdoc::private_intra_doc_links, reason = "its readers are contributors")]

#[macro_use]
extern crate dotfill_storage;

pub mod added;
mod alter;
mod application;
pub mod at_once;
mod check;
mod cutover;
mod deploy;
mod end;
pub mod group;
mod in_place;
mod locked;
mod plan;
mod proof;
mod repeating;
pub mod reversible;
mod review;
mod rollback;
mod run;
mod runner;
mod seal;
pub mod statement;
mod status;
mod way;

use dotfill_analysis::{analyse, lineage, warning};
use dotfill_runtime::{connection, function, job, migration};
use dotfill_storage::{db, pages, text};

pub use analyse::references::children_with_actions;
pub use check::{Checked, check, ways_back_in_the_way};
pub use cutover::LACK_OF_DISK;
pub use deploy::divide;
pub use end::{accepts_rollback, close, forget, release_undone, repack_after, why_only_forget};
pub use in_place::calls::bottleneck;
pub use in_place::follow::has_pending_rows;
pub use in_place::verify::verify_record;
pub use plan::plan;
pub use plan::plan_in_order;
pub use repeating::{make_way, may_forget_unfinished};
pub use rollback::unrestored::{check_discardable, describe_unrestored};
pub use rollback::{finish_way_back, rollback};
pub use run::{Tally, report, run, take_over};
pub use runner::conflicts::left::{LeftRow, rows_left};
pub use runner::conflicts::needs::is_unfinished_purge;
pub use runner::derived::list_unmarked;
pub use runner::log::kept::has_kept_records;
pub use runner::replicated::{
    check_copies_nothing, derive, is_derived_by_default, local_share, release_forgotten,
    stays_open, why_column_is_needed,
};
pub use seal::seal_closed;
pub use statement::ledger::phase::has_begun_in_place;
pub use statement::ledger::phase::{
    awaits_maintenance, awaits_packing, closes, has_no_effect, has_undo_data, is_bare, is_prepared,
    list_newest_first, not_finished, repeats, shown_phase, skip_maintenance,
};
pub use statement::ledger::stored::rewrite_ledgers;
pub use status::WayStatus;
pub use status::stage_in_words;
pub use status::{alter_rows, has_switched, why_unproven};
pub use warning::{Concern, OF_RESULT};
pub use way::describe_way;
