//! The engine for SQL files: runs their statements once, online.
//!
//! | part | what it does |
//! |---|---|
//! | [`analyse`] | runs the file on an empty copy of the schema, and finds out what each statement reads and writes |
//! | [`way`] | chooses how a file runs |
//! | [`cutover`] | builds the result beside the application's tables, and switches to it at one moment |
//! | [`in_place`] | runs a statement on the application's tables, in batches |
//! | [`locked`] | runs statements as written, in one transaction |
//! | [`afterwards`] | runs checks and maintenance once the file has taken effect |
//! | [`conflicts`] | records the application's writes meanwhile, and decides what they mean for each row |
//! | [`undo`] | the undo log, and `rollback` |
//! | [`history`] | the file's row in the history table of the application's own tool |
//! | [`at_once`] | runs many files on a small, idle database, each in one transaction |
//! | [`ledger`] | what the database keeps of a file |
//!
//! The lease, the pace, pauses and limits are those of [`crate::job::Job`].

mod analyse;
mod application;
pub(crate) mod at_once;
mod check;
mod conflicts;
mod connection;
mod cutover;
mod end;
pub(crate) mod history;
mod in_place;
mod ledger;
mod locked;
mod plan;
mod replicated;
mod rollback;
mod run;
mod status;
mod undo;
mod warning;
mod way;

pub(crate) use check::{Checked, check, check_unedited};
pub use conflicts::left::{LeftRow, rows_left};
pub(crate) use end::{close, forget, record_as_closed, why_only_forget};
pub(crate) use in_place::calls::bottleneck;
pub(crate) use in_place::follow::{has_pending_rows, is_followed};
pub(crate) use in_place::verify::verify_record;
pub use plan::plan;
pub(crate) use plan::plan_in_order;
pub(crate) use rollback::rollback;
pub(crate) use run::{report, run, take_over};
pub use status::WayStatus;
pub(crate) use undo::kept::has_kept_records;
pub(crate) use warning::Concern;
