//! The engine for SQL files: runs their statements once, online.
//!
//! The page `development` of the guide lists its parts, each of which uses only those before it. A file runs in one of
//! three ways, which [`way`] chooses: [`in_place`], by a [`cutover`], or [`locked`].
//!
//! Two mechanisms undo a file, with different promises and stored formats. Every run writes an undo log, which [`mod@rollback`]
//! replays; that cannot restore what the file has dropped. A [`reversible`] run keeps the former tables instead, and its rollback
//! is a migration of its own.
//!
//! The lease, the pace, pauses and limits are those of [`crate::job::Job`].

mod application;
pub(crate) mod at_once;
mod check;
mod cutover;
mod deploy;
mod end;
pub(crate) mod group;
mod in_place;
mod lineage;
mod locked;
mod plan;
mod proof;
pub(crate) mod reversible;
mod review;
mod rollback;
mod run;
mod runner;
pub(crate) mod statement;
mod status;
mod way;

pub(crate) use check::{Checked, check, ways_back_in_the_way};
pub(crate) use deploy::{Share, divide, has_later_writes};
pub(crate) use end::{close, forget, why_only_forget};
pub(crate) use in_place::calls::bottleneck;
pub(crate) use in_place::follow::has_pending_rows;
pub(crate) use in_place::verify::verify_record;
pub use plan::plan;
pub(crate) use plan::plan_in_order;
pub(crate) use rollback::{finish_way_back, rollback};
pub(crate) use run::{report, run, take_over};
pub use runner::conflicts::left::{LeftRow, rows_left};
pub(crate) use runner::log::kept::has_kept_records;
pub(crate) use runner::replicated::{derive, local_share, release_forgotten};
pub(crate) use statement::analyse::references::children_with_actions;
#[cfg(feature = "cli")]
pub(crate) use statement::ledger::phase::has_begun_in_place;
pub(crate) use statement::ledger::phase::{has_no_effect, is_prepared, not_finished, shown_phase};
pub(crate) use statement::warning::Concern;
pub use status::WayStatus;
pub(crate) use status::stage_in_words;
pub(crate) use status::{has_switched, why_unproven};
