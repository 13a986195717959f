//! The inner items that `tests/units` tests. No other code may use this module.

pub use crate::check::judge;
pub use crate::cutover::analyse::file::PlannedFile;
pub use crate::cutover::analyse::matching::{Direction, matching};
pub use crate::cutover::analyse::plan::Plan;
pub use crate::cutover::slice::SliceRunner;
pub use crate::cutover::slice::input::{SliceInput, SliceLimit};
pub use crate::cutover::special::search_index::levels::raised;
pub use crate::cutover::tables::CutoverTables;
pub use crate::cutover::tables::appends::Appends;
pub use crate::cutover::tables::rows::RowBuffer;
pub use crate::cutover::tables::unique::UniqueIndex;
pub use crate::cutover::tables::unreached::ReadOrder;
pub use crate::cutover::tables::write_log::{Images, SourceLog};
pub use crate::cutover::undo::fingerprints::Fingerprints;
pub use crate::proof::layout::Layout;
pub use crate::proof::narrowed::{NarrowedStep, is_unique_already};
pub use crate::proof::parts::memory::Span;
pub use crate::proof::plain::execute;
pub use crate::proof::unindexed::BulkWrite;
pub use crate::proof::usage::explain;
pub use crate::proof::{
    Candidate, CopiedTable, File, Halt, Ids, Memory, Method, Proof, Resources, Rewrites, Verdict,
};
pub use crate::runner::conflicts::drain::Drain;
pub use crate::runner::log::block::{Block, Shape};
pub use crate::runner::prefetch::Prefetch;
pub use crate::runner::replicated::second_run::is_safe_to_repeat;
pub use crate::statement::key::Key;
pub use crate::statement::ledger::Ledger;
pub use crate::statement::ledger::cutover::{
    Rollback, Scope, State, UnchangedIndexes, Verification, Work,
};
pub use crate::way::Decision;
