//! How a file runs, as one value: `plan` describes it, and `run` carries it out.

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
    /// A cut-over without copies. Its only transaction takes so long that the file counts as locked.
    LongSwitch { reason: Reason, survey: Box<Survey> },
    /// The file has no online way.
    Locked { reason: Reason },
    /// The file needs the lock only because planning its copies has failed.
    Unplanned { reason: Reason },
}

/// How a file runs if its copies cannot catch up.
#[derive(Clone, Copy)]
pub(crate) enum Fallback {
    /// The file runs under the lock, because its statements must take effect together.
    Locked,
    /// The file is a purge, and cuts over only to save writes. It returns to batches after any failure, or once the
    /// copies have written `bytes`, which is what the batches would write.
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

    /// The estimated time for which the file's longest cascade holds the lock in a batch.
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
