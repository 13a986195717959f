//! The error type of `ensure::ensure` in release 2026-11, built from the details of a [`Fault`].

use serde::Deserialize;

use crate::ensure::verdict::{Cause, Example};
use crate::ensure::{Call, Fault, Nature};

#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum EnsureError {
    #[error("--url cannot be used: {problem}")]
    Url { problem: String },
    #[error("the server is {version:?}: {problem}")]
    Server { version: String, problem: String },
    #[error("{fault}")]
    Unreachable { fault: Fault, seconds: f64 },
    #[error("{at}: {index:?}: {problem}")]
    Refused { at: String, index: String, problem: String },
    #[error("{0}")]
    Different(Box<Difference>),
    #[error("index {index:?}: {}", verdict.message)]
    Failed { index: String, verdict: Box<Verdict>, earlier: bool },
    #[error("index {index:?} is not verified: {state}")]
    Held { index: String, state: String },
    #[error("index {index:?} is not verified after {seconds:.0} s: {state}")]
    Timeout { index: String, seconds: f64, state: String, building: bool },
    #[error("index {index:?} is not verified: interrupted by a signal; {state}")]
    Interrupted { index: String, state: String },
    #[error("index {index:?}: {fault}")]
    Answer { index: String, fault: Fault },
    #[error("{fault}")]
    Panicked { fault: Fault },
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize, thiserror::Error)]
#[error("{at}: index {index:?} exists with another definition; found: {found}; wanted: {wanted}")]
pub struct Difference {
    #[serde(default)]
    pub at: String,
    #[serde(default)]
    pub index: String,
    pub differences: Vec<String>,
    pub found: String,
    pub wanted: String,
    /// What follows `DROP INDEX CONCURRENTLY`.
    pub drop: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Verdict {
    pub round: String,
    pub definition: String,
    pub cause: Cause,
    #[serde(rename = "sqlstate")]
    pub code: String,
    #[serde(rename = "verdict")]
    pub message: String,
    pub examples: Vec<Example>,
}

/// So that `Target::parse(..)?` works in a function that returns this error.
impl From<Fault> for EnsureError {
    fn from(fault: Fault) -> Self {
        let problem =
            if fault.place().is_some() { &fault.text } else { fault.problem() }.to_owned();
        match fault.details["version"].as_str() {
            Some(version) => Self::Server { version: version.to_owned(), problem },
            None => Self::Url { problem },
        }
    }
}

impl EnsureError {
    pub(super) fn of(fault: Fault, call: &Call<'_>) -> Self {
        let (details, seconds) = (fault.details.clone(), call.began.elapsed().as_secs_f64());
        if details["panicked"] == true {
            return Self::Panicked { fault };
        }
        let text = |key: &str| details[key].as_str().map(str::to_owned);
        let Some(index) = text("index").or_else(|| text("constraint")) else {
            let is_refused = fault.nature == Nature::Refused;
            return if is_refused { fault.into() } else { Self::Unreachable { fault, seconds } };
        };
        if let Ok(verdict) = Verdict::deserialize(&details) {
            return Self::Failed {
                index,
                verdict: verdict.into(),
                earlier: details["earlier"] == true,
            };
        }
        match (text("state"), details["building"].as_bool()) {
            (Some(state), None) => return Self::Held { index, state },
            (Some(state), Some(building)) if call.is_over() => {
                return Self::Timeout { index, seconds, state, building };
            }
            (Some(state), Some(_)) => return Self::Interrupted { index, state },
            (None, _) => {}
        }
        let Some(at) = fault.place() else {
            return Self::Answer { index, fault };
        };
        let (at, problem) = (at.to_owned(), fault.problem().to_owned());
        match Difference::deserialize(&details) {
            Ok(found) if !found.differences.is_empty() => {
                let drop = found.drop.trim_start_matches("DROP INDEX ");
                let drop = drop.trim_start_matches("CONCURRENTLY ").to_owned();
                Self::Different(Box::new(Difference { at, index, drop, ..found }))
            }
            _ => Self::Refused { at, index, problem },
        }
    }
}
