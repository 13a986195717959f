//! The commands that applications call. `run`, `verify`, `close` and `rollback` go to the migration's engine
//! (`choice`); the other commands are only named here.

mod attach;
mod attest;
mod choice;
mod close;
mod derived;
mod forget;
pub(crate) mod form;
pub(crate) mod group;
mod history;
mod member_names;
mod publish;
mod revert;
mod rollback;
mod run;
mod script;
pub(crate) mod switched;
mod way_back;

pub use crate::derived::pipeline::gone::problem;
pub use crate::job::progress::LookOptions;
pub use crate::job::settings::{Settings, ask, asked};
pub use crate::replica::compare::against::{Against, CompareOptions, Comparison, verify_against};
pub use crate::replica::compare::difference::{Difference, RowVerdict};
pub use crate::replica::compare::digest::digest;
pub use crate::replica::compare::verify::{ChangeVerdict, IndexVerdict, Verdict, VerifyReport};
pub use crate::replica::replicas::apply::ApplyReport;
pub use crate::replica::replicas::apply::{Deltas, apply};

#[doc(hidden)]
pub use crate::job::state::percent;
pub use crate::replica::replicas::export::{Destination, ExportOptions, ExportReport, export};
pub use crate::replica::replicas::snapshot::Counts as SnapshotCounts;
pub use crate::replica::replicas::snapshot::{SnapshotReport, SnapshotTo, snapshot};
pub(crate) use attest::distrust_recorded_verifications;
pub use attest::{Attested, attest};
pub(crate) use choice::run_at_once;
pub use choice::verify;
pub(crate) use choice::{check_options, check_runnable, plan};
pub(crate) use close::is_lease_abandoned;
pub use close::{CloseReport, close};
#[cfg(feature = "cli")]
pub(crate) use derived::run_exporting;
pub use derived::run_with_deltas;
pub(crate) use dotfill_fleet::commands::at_once::may_run_at_once;
pub(crate) use dotfill_fleet::commands::close::derive_dirty_rows;
pub use dotfill_fleet::commands::revert::failure;
pub use forget::{ForgetReport, forget, forget_with};
pub(crate) use history::record_as_applied;
pub(crate) use member_names::member_reports;
pub(crate) use publish::publish_as_agreed;
pub use publish::{PublishReport, publish};
pub(crate) use revert::file_reverted_by;
#[cfg(feature = "cli")]
pub(crate) use revert::is_being_undone;
#[cfg(feature = "cli")]
pub(crate) use rollback::roll_back_at_once;
pub(crate) use rollback::rollback_diagnosed;
pub use rollback::{KeptColumn, RollbackReport, rollback};
pub use run::run;
pub(crate) use run::run_diagnosed;
pub use switched::has_switched;

pub use crate::job::error::{RunError, Stop};
pub use crate::replica::epoch::Compaction;
pub use crate::replica::epoch::Condition;
pub use crate::replica::epoch::OutcomeCount;
pub use crate::replica::epoch::{Ack, AckOptions, AckReport, Readiness, acknowledge};
pub use crate::replica::epoch::{AdvanceOptions, AdvanceReport, BackReport, advance, roll_back_to};
pub use crate::replica::epoch::{HeldSettled, HeldVerdict, settle_held};
pub use crate::replica::epoch::{advance_objects, roll_back_keeping_guards};

pub use crate::derived::kind::contents::Held;
pub use crate::exchange::segment::SegmentSize;
pub use crate::job::options::{RunOptions, SqlOptions};
pub use crate::job::report::planned::{
    FleetCost, IndexWays, SampleRow, ScriptPlan, StatementPlan, Warning,
};
pub use crate::job::report::{ChangeReport, IndexReport, Outcome, RunReport, SetReport};
pub use crate::job::report::{CopyProof, FillMethod, RowsMatching, ScriptReport, StatementReport};
pub use crate::script::{LeftRow, plan as plan_script, rows_left};
