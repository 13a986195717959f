//! The jobs that applications call. `run`, `close`, `rollback` and `forget` are put together here, from the
//! pipeline, epochs and deltas; the others are only named.

mod at_once;
mod attach;
mod attest;
mod close;
mod forget;
mod preflight;
mod revert;
mod rollback;
mod run;
mod script;

pub use crate::compare::against::{Against, CompareOptions, Comparison, verify_against};
pub use crate::compare::difference::{Difference, RowVerdict};
pub use crate::compare::digest::digest;
pub use crate::compare::verify::{ChangeVerdict, IndexVerdict, Verdict, VerifyReport};
pub use crate::pipeline::gone::problem;
pub use crate::pipeline::progress::LookOptions;
pub use crate::pipeline::settings::{Settings, ask, asked};
pub use crate::replicas::apply::ApplyReport;
pub use crate::replicas::apply::{Deltas, apply};

pub use crate::replicas::export::{Destination, ExportOptions, ExportReport, export};
pub use crate::replicas::snapshot::Counts as SnapshotCounts;
pub use crate::replicas::snapshot::{SnapshotReport, SnapshotTo, snapshot};
#[doc(hidden)]
pub use crate::state::percent;
pub(crate) use at_once::{may_run_at_once, run as run_at_once};
pub use attest::{Attested, attest};
pub use close::{CloseReport, close};
pub use forget::{ForgetReport, forget, forget_with};
pub(crate) use preflight::check_runnable;
pub use revert::failure;
pub use rollback::{KeptColumn, RollbackReport, rollback};
pub use run::{run, run_with_deltas};
pub use script::verify;

pub use crate::epoch::Compaction;
pub use crate::epoch::Condition;
pub use crate::epoch::OutcomeCount;
pub use crate::epoch::{Ack, AckOptions, AckReport, Readiness, acknowledge};
pub use crate::epoch::{AdvanceOptions, AdvanceReport, BackReport, advance, roll_back_to};
pub use crate::epoch::{HeldSettled, HeldVerdict, settle_held};
pub use crate::error::{RunError, Stop};

pub use crate::kind::contents::Held;
pub use crate::pipeline::options::{RunOptions, SqlOptions};
pub use crate::pipeline::report::{ChangeReport, IndexReport, Outcome, RunReport, SetReport};
pub use crate::pipeline::report::{ScriptReport, StatementReport};
pub use crate::plan::{FleetCost, IndexWays, SampleRow, ScriptPlan, StatementPlan};
pub use crate::segment::SegmentSize;
pub use crate::statement::{LeftRow, plan as plan_script, rows_left};
