//! The cut-over: every statement of a file takes effect in one short transaction.
//!
//! [`mod@run`] joins these stages. The design page of the guide has an example, and explains the terms.
//!
//! | stage | what it does |
//! |---|---|
//! | [`analyse`] | decides which tables are copied, and on which source rows each row depends |
//! | [`begin`], [`copy`] | create the copies and the triggers that log the application's writes; fill and index the copies |
//! | [`catch_up`] | computes the rows again that logged writes affect |
//! | [`verify`] | compares the copies with the file in one go, or else with a second computation |
//! | [`switch`] | runs the file's schema statements on empty tables, and gives those the b-trees of the copies |
//! | [`clean_up`] | removes the former rows |
//!
//! | shared by the stages | what it does |
//! |---|---|
//! | [`mod@slice`] | runs the author's statements on some rows, in a private database |
//! | [`tables`] | reads and writes the copies and the logs |
//! | [`state`], [`pace`] | store how far the cut-over is, and obey the job's limits |
//! | [`related`] | tells the check of a way back which source rows belong together |
//! | [`shortcut`] | says when a table may be read instead of copied |
//! | [`setback`] | says why the stages must begin again |
//! | [`earlier`] | rolls back the open cut-overs of earlier releases |
//! | [`special`] | assigned ids, counters, inherited indexes, search indexes and UTF-16 |
//!
//! Until the switch no table of the application is written, and no constraint of the file can make its statements fail.

mod analyse;
mod begin;
pub(crate) mod blob_handles;
mod catch_up;
mod clean_up;
mod copy;
pub(crate) mod earlier;
mod pace;
mod related;
mod run;
mod setback;
mod shortcut;
mod slice;
mod special;
mod state;
mod switch;
mod tables;
mod verify;

pub(crate) use self::state::prefix;
pub use analyse::disk::LACK_OF_DISK;
pub(crate) use analyse::guards::describe_hidden_name;
pub(crate) use analyse::survey::Survey;
pub(crate) use analyse::survey::with_wal;
pub(crate) use clean_up::abandon;
pub(crate) use clean_up::{discard, forget, tidy};
pub(crate) use copy::needs_small_batches;
pub(crate) use run::run_with;
pub(crate) use run::{Outcome, run};
pub(crate) use shortcut::Shortcuts;
pub(crate) use state::{Stage, State};
pub(crate) use switch::substitute::{Prepared, Substitute, while_empty};
pub(crate) use tables::activity::Activity;
pub(crate) use tables::write_log::backlog;
