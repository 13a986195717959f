//! How a file runs, as one value: `plan` describes it, and `run` carries it out.
//!
//! Terms in this file:
//!
//! - A *survey* is the plan of a cut-over, together with the facts about the database on which that plan rests.
//! - A file has an *online way* if it can run without blocking the application's writes for long. Otherwise it runs
//!   *locked*: in one transaction, which holds the write lock throughout.
//! - The *switch* is the one transaction in which the file takes effect.
//! - A *purge* is a file that deletes rows, and perhaps archives them first.

use std::time::Duration;

use crate::analyse::rehearse::Step;
use crate::cutover::Survey;
use crate::in_place::cascade::Cascade;
use crate::statement::ledger::way::{Cause, Recorded, Way};

/// The way of a file, with its plan and the reason for it.
pub(crate) enum Decision {
    /// The statements run one after another, in batches. `cascades` lists the large cascades of foreign keys that they
    /// cause, if those were counted.
    InPlace { reason: Reason, cascades: Vec<Cascade> },
    /// The statements only maintain the database, each under a lock of its own.
    Maintenance { reason: Reason },
    /// The statements take effect at one moment, as `survey` plans it.
    CutOver { reason: Reason, survey: Box<Survey>, fallback: Fallback },
    /// A cut-over that copies no table, so that all statements run in its switch. That transaction takes so long that
    /// the file is reported as locked.
    LongSwitch { reason: Reason, survey: Box<Survey> },
    /// The file has no online way.
    Locked { reason: Reason },
    /// The file runs locked only because an error has kept dotfill from planning its cut-over.
    Unplanned { reason: Reason },
}

/// How a file runs if the table copies of its cut-over cannot catch up with the application's writes.
#[derive(Clone, Copy)]
pub(crate) enum Fallback {
    /// The file runs under the lock, because its statements must take effect together.
    Locked,
    /// The file is a purge, and cuts over only because that writes less to disk. It returns to deleting in batches
    /// after any failure, or once the cut-over has written `bytes`, which is what the batches would write.
    Batches { bytes: u64 },
}

/// What has decided the way of a file.
pub(crate) struct Reason {
    pub cause: Cause,
    /// The line of the deciding statement. It is `None` if an option or an earlier run has decided.
    pub line: Option<usize>,
    /// The reason as a clause that can follow "because".
    pub text: String,
}

impl Reason {
    /// A reason that concerns the whole file.
    pub(super) fn of_file(text: &str) -> Self {
        Self { cause: Cause::File, line: None, text: text.to_owned() }
    }

    /// A reason that names `step`. `predicate` says what that statement does, as in "drops a column".
    pub(crate) fn of_step(step: &Step, predicate: &str) -> Self {
        let line = step.statement.line;
        Self { cause: Cause::Statement, line: Some(line), text: format!("line {line} {predicate}") }
    }

    /// The reason that `step` has no online way, which `why` explains.
    pub(super) fn not_online(step: &Step, why: &str) -> Self {
        Self::of_step(step, &format!("has no online way: {why}"))
    }

    /// The position of the deciding statement among `steps`, or 0 if no statement has decided.
    pub fn position_in(&self, steps: &[Step]) -> usize {
        steps.iter().position(|step| Some(step.statement.line) == self.line).unwrap_or_default()
    }

    pub(super) fn recorded(&self, way: Way) -> Recorded {
        Recorded { way, line: self.line, reason: self.text.clone(), cause: self.cause }
    }
}

impl Decision {
    pub(super) fn in_place(reason: Reason) -> Self {
        Self::InPlace { reason, cascades: Vec::new() }
    }

    /// Whether the file runs in place because nothing needs another way, and not because of an option or an earlier
    /// run.
    pub(super) fn is_ordinary(&self) -> bool {
        matches!(self, Self::InPlace { reason, .. } if reason.text == super::ORDINARY_REASON)
    }

    pub fn way(&self) -> Way {
        match self {
            Self::InPlace { .. } => Way::InPlace,
            Self::CutOver { .. } => Way::CutOver,
            Self::Maintenance { .. }
            | Self::LongSwitch { .. }
            | Self::Locked { .. }
            | Self::Unplanned { .. } => Way::Locked,
        }
    }

    /// An estimate of the longest time for which one batch holds the write lock because of a foreign key's cascade.
    pub fn cascade_lock(&self) -> Duration {
        let Self::InPlace { cascades, .. } = self else { return Duration::ZERO };
        cascades.iter().map(|cascade| cascade.lock).max().unwrap_or_default()
    }

    pub fn reason(&self) -> &Reason {
        match self {
            Self::InPlace { reason, .. }
            | Self::Maintenance { reason }
            | Self::CutOver { reason, .. }
            | Self::LongSwitch { reason, .. }
            | Self::Locked { reason }
            | Self::Unplanned { reason } => reason,
        }
    }

    /// The survey that plans the file's switch, if the file has a switch.
    pub fn survey(&self) -> Option<&Survey> {
        match self {
            Self::CutOver { survey, .. } | Self::LongSwitch { survey, .. } => Some(survey),
            _ => None,
        }
    }

    pub fn into_survey(self) -> Option<Survey> {
        match self {
            Self::CutOver { survey, .. } | Self::LongSwitch { survey, .. } => Some(*survey),
            _ => None,
        }
    }

    pub fn recorded(&self) -> Recorded {
        self.reason().recorded(self.way())
    }
}
