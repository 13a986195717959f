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
pub(crate) use at_once::{may_run_at_once, run as run_at_once};
pub use attest::{Attested, attest};
pub use close::{CloseReport, close};
pub use forget::{ForgetReport, forget, forget_with};
pub(crate) use preflight::{check_options, check_runnable};
pub use revert::failure;
pub use rollback::{KeptColumn, RollbackReport, rollback};
pub use run::{run, run_with_deltas};
pub use script::verify;

pub use crate::job::error::{RunError, Stop};
pub use crate::replica::epoch::Compaction;
pub use crate::replica::epoch::Condition;
pub use crate::replica::epoch::OutcomeCount;
pub use crate::replica::epoch::{Ack, AckOptions, AckReport, Readiness, acknowledge};
pub use crate::replica::epoch::{AdvanceOptions, AdvanceReport, BackReport, advance, roll_back_to};
pub use crate::replica::epoch::{HeldSettled, HeldVerdict, settle_held};

pub use crate::derived::kind::contents::Held;
pub use crate::derived::plan::{FleetCost, IndexWays, SampleRow, ScriptPlan, StatementPlan};
pub use crate::exchange::segment::SegmentSize;
pub use crate::job::options::{RunOptions, SqlOptions};
pub use crate::job::report::{ChangeReport, IndexReport, Outcome, RunReport, SetReport};
pub use crate::job::report::{ScriptReport, StatementReport};
pub use crate::script::{LeftRow, plan as plan_script, rows_left};
