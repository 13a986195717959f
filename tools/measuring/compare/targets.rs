//! What dotfill has to reach, and whether it does, computed from the results and nothing else.
//! Times are those of the whole process, its proof included.

use serde::Serialize;

use crate::results::Results;

/// One target and what was measured.
#[derive(Clone, Debug, Serialize)]
pub struct Target {
    /// What is asked for.
    pub text: String,
    /// What was measured, or why nothing was.
    pub measured: String,
    /// The verdict.
    pub state: State,
}

/// Whether a target is reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum State {
    /// It is.
    #[serde(rename = "met")]
    Met,
    /// It is not, or a contestant that it needs failed.
    #[serde(rename = "not met")]
    NotMet,
    /// Its part was not asked for.
    #[serde(rename = "not run")]
    NotRun,
}

impl State {
    /// For people.
    pub fn name(self) -> &'static str {
        match self {
            Self::Met => "met",
            Self::NotMet => "not met",
            Self::NotRun => "not run",
        }
    }
}

/// All targets that this program can judge.
pub fn targets(results: &Results) -> Vec<Target> {
    let mut targets = Vec::new();
    match &results.applications {
        Some(applications) => targets.extend(applications.targets()),
        None => targets.push(not_run("beside applications: against a hand-written loop")),
    }
    match &results.files {
        Some(files) => targets.extend(files.targets()),
        None => targets.push(not_run("many files: speed, syncs, growth")),
    }
    match &results.functions {
        Some(functions) => targets.extend(functions.targets()),
        None => targets.push(not_run("functions: speed, workers, latency, memory")),
    }
    match &results.deltas {
        Some(deltas) => targets.extend(deltas.targets()),
        None => targets.push(not_run("deltas: bytes per row, speed, repair")),
    }
    targets
}

/// A target that was judged.
pub fn target(text: impl Into<String>, measured: impl Into<String>, met: bool) -> Target {
    let state = if met { State::Met } else { State::NotMet };
    Target { text: text.into(), measured: measured.into(), state }
}

fn not_run(text: impl Into<String>) -> Target {
    Target { text: text.into(), measured: "part not asked for".into(), state: State::NotRun }
}
