//! The library functions `ensure::ensure` and `ensure::survey` of release 2026-11, with their types, on top
//! of the current implementation.
#![expect(missing_docs, reason = "hidden; kept for programs written against that release")]

mod error;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

pub use error::{Difference, EnsureError};
use serde::Serialize;

use crate::ensure::report::{self, Item};
use crate::ensure::verdict::Example;
use crate::ensure::{Call, Changes, How, Limits, Target};
use crate::job::monitor::{IndexProgress, Monitor};
use crate::migration::Migration;

#[derive(Clone, Debug)]
pub struct EnsureOptions {
    pub timeout: Option<Duration>,
    pub wait: bool,
    pub retry: bool,
    pub attempts_max: u32,
    pub connect_max: Duration,
    pub reconnect_max: Duration,
    pub look_every: Duration,
    pub cancel: Arc<AtomicBool>,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Report {
    pub migration: String,
    pub outcome: &'static str,
    pub url: String,
    pub server: String,
    pub attached: bool,
    pub seconds: f64,
    pub indexes: Vec<IndexReport>,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct IndexReport {
    pub index: String,
    pub table: String,
    pub how: How,
    pub attempts: u32,
    pub seconds: f64,
    pub definition: String,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Survey {
    pub id: String,
    pub phase: State,
    pub url: String,
    pub server: String,
    pub indexes: Vec<IndexStatus>,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct IndexStatus {
    pub index: String,
    pub table: String,
    pub state: State,
    pub builder: Option<String>,
    pub progress: Option<IndexProgress>,
    pub reason: Option<String>,
    pub examples: Vec<Example>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum State {
    Proven,
    Building,
    Invalid,
    Missing,
    Different,
    Refused,
    Failed,
}

/// Does what `dotfill ensure` does. Constraints are reported among the indexes.
pub fn ensure(
    migration: &Migration,
    target: &Target,
    options: &EnsureOptions,
    monitor: &dyn Monitor,
) -> Result<Report, EnsureError> {
    let call = options.call(monitor);
    let report = Changes::of(migration)
        .and_then(|changes| crate::ensure::apply(&changes, target, &call))
        .map_err(|fault| EnsureError::of(fault, &call))?;
    let index = |item: Item| IndexReport {
        index: item.name.as_str().to_owned(),
        table: item.table,
        how: item.how.unwrap_or(How::Found),
        attempts: item.attempts.try_into().unwrap_or(u32::MAX),
        seconds: item.seconds,
        definition: item.definition.unwrap_or_default(),
    };
    Ok(Report {
        migration: migration.id.to_string(),
        outcome: "complete",
        attached: report.has_attached(),
        url: report.url,
        server: report.server,
        seconds: call.began.elapsed().as_secs_f64(),
        indexes: report.items.into_iter().map(index).collect(),
    })
}

/// Does what `dotfill status --url` does.
pub fn survey(
    migration: &Migration,
    target: &Target,
    options: &EnsureOptions,
    monitor: &dyn Monitor,
) -> Result<Survey, EnsureError> {
    let call = options.call(monitor);
    let report = Changes::of(migration)
        .and_then(|changes| crate::ensure::inspect(&changes, target, &call))
        .map_err(|fault| EnsureError::of(fault, &call))?;
    let index = |item: Item| IndexStatus {
        index: item.name.as_str().to_owned(),
        table: item.table,
        state: State::of(item.state),
        builder: item.builder,
        progress: item.progress,
        reason: item.reason,
        examples: item.examples,
    };
    Ok(Survey {
        id: migration.id.to_string(),
        phase: State::of(report.state()),
        url: report.url,
        server: report.server,
        indexes: report.items.into_iter().map(index).collect(),
    })
}

impl EnsureOptions {
    fn call<'a>(&'a self, monitor: &'a dyn Monitor) -> Call<'a> {
        static NEVER: AtomicBool = AtomicBool::new(false);
        let Self { timeout, retry, attempts_max, connect_max, reconnect_max, look_every, .. } =
            *self;
        Call {
            timeout,
            no_wait: !self.wait,
            retry,
            keep_partitions: false,
            limits: Limits { attempts_max, connect_max, reconnect_max, look_every },
            cancel: &self.cancel,
            terminate: &NEVER,
            monitor,
            began: Instant::now(),
        }
    }
}

impl Default for EnsureOptions {
    fn default() -> Self {
        let Limits { attempts_max, connect_max, reconnect_max, look_every } = Limits::default();
        let (timeout, wait, retry, cancel) = (None, true, false, Arc::default());
        Self { timeout, wait, retry, attempts_max, connect_max, reconnect_max, look_every, cancel }
    }
}

impl State {
    fn of(state: report::State) -> Self {
        match state {
            report::State::Verified => Self::Proven,
            report::State::Building | report::State::Locked => Self::Building,
            report::State::Invalid => Self::Invalid,
            report::State::Missing => Self::Missing,
            report::State::Different => Self::Different,
            report::State::Refused => Self::Refused,
            report::State::Failed => Self::Failed,
        }
    }
}
