//! The engine for SQL files: runs their statements once, online.
//!
//! The page `development` of the guide lists its parts, each of which uses only those before it. A file runs in one of
//! three ways, which [`way`] chooses: [`in_place`], by a [`cutover`], or [`locked`].
//!
//! The lease, the pace, pauses and limits are those of [`crate::job::Job`].

mod analyse;
mod application;
pub(crate) mod at_once;
mod check;
mod conflicts;
mod connection;
mod cutover;
mod deploy;
mod end;
pub(crate) mod group;
pub(crate) mod history;
mod in_place;
mod key;
mod ledger;
mod locked;
mod plan;
pub(crate) mod planned;
mod proof;
mod replicated;
mod review;
mod run;
mod runner;
mod status;
pub(crate) mod undo;
mod warning;
mod way;

pub(crate) use analyse::references::children_with_actions;
pub(crate) use check::{Checked, check, ways_back_in_the_way};
pub use conflicts::left::{LeftRow, rows_left};
pub(crate) use deploy::{Share, divide, has_later_writes};
pub(crate) use end::{close, forget, why_only_forget};
pub(crate) use in_place::calls::bottleneck;
pub(crate) use in_place::follow::has_pending_rows;
pub(crate) use in_place::verify::verify_record;
#[cfg(feature = "cli")]
pub(crate) use ledger::phase::has_begun_in_place;
pub(crate) use ledger::phase::{is_prepared, not_finished, shown_phase};
pub use plan::plan;
pub(crate) use plan::plan_in_order;
pub(crate) use replicated::{derive, local_share, release_forgotten};
pub(crate) use run::{report, run, take_over};
pub use status::WayStatus;
pub(crate) use status::stage_in_words;
pub(crate) use status::{SWITCHED_WITHOUT_PROOF, has_switched, why_unproven};
pub(crate) use undo::from_log::{NO_ROLLBACK, finish_way_back, rollback};
pub(crate) use undo::log::kept::has_kept_records;
pub(crate) use warning::Concern;
