//! The signal `corrosion`: the job pauses while the Corrosion agent of this database is behind with
//! what other nodes sent it. On by itself where there is an agent.
//!
//! Owns what a backlog means; [`Backlog`] is read by the engine.
//!
//! # Definitions
//! Live traffic makes backlogs of some milliseconds all the time; one is *busy* once it was there
//! at every reading of the last second. One that returns to the same state a minute later is
//! *stuck*: the agent does nothing about it, waiting does not help it, and deriving does not make
//! it worse. A stuck backlog is said once and does not pause; what comes on top of it may.

use std::time::Duration;

use crate::db::crdt::corrosion::Backlog;

/// How long a backlog is there before it pauses the job: an agent that keeps up has none for that
/// long, and the job adds nothing to the agent's queues in the meantime.
const BUSY_AFTER: Duration = Duration::from_secs(1);
/// How long a backlog is unchanged before it counts as stuck. The agent applies what it has whole in
/// one transaction, which it ends by itself after `perf.sql_tx_timeout`, by default this long.
const STUCK_AFTER: Duration = Duration::from_mins(1);
/// States of a backlog that are remembered. A stuck one is seen again between those of the
/// traffic around it, and what was not seen for longest is forgotten.
const STATES_MAX: usize = 16;

/// Pauses a job while the agent is behind, for as long as that helps.
#[derive(Clone, Debug, Default)]
pub(super) struct Corrosion {
    /// Since when there has been a backlog that is not stuck.
    behind_since: Option<Duration>,
    /// States of the backlog and when each was first seen. Last seen comes last.
    states: Vec<(String, Duration)>,
    told_stuck: bool,
    told_unknown: bool,
    /// What the operator is to hear, once for each job.
    pub warnings: Vec<String>,
}

impl Corrosion {
    /// Why the job pauses now.
    pub fn judge(&mut self, now: Duration, backlog: Result<Backlog, String>) -> Option<String> {
        let backlog = match backlog {
            Ok(backlog) => backlog,
            Err(error) => return Some(format!("the agent's backlog cannot be read: {error}")),
        };
        if !backlog.unknown.is_empty() && !std::mem::replace(&mut self.told_unknown, true) {
            self.warnings.push(format!(
                "corrosion: this release of the agent lacks {}, or has a different one: a \
                 backlog there does not pause the job; --pause-when can watch it",
                backlog.unknown.join(", no ")
            ));
        }
        if backlog.is_empty() {
            self.states.clear();
            self.behind_since = None;
            return None;
        }
        if now.saturating_sub(self.first_seen(now, &backlog.mark)) < STUCK_AFTER {
            let since = *self.behind_since.get_or_insert(now);
            return (now.saturating_sub(since) >= BUSY_AFTER).then(|| backlog.to_string());
        }
        self.behind_since = None;
        if !std::mem::replace(&mut self.told_stuck, true) {
            self.warnings.push(format!(
                "corrosion: {backlog} unchanged for {} s: the agent is stuck, not busy, so the \
                 job continues; `dotfill doctor --db FILE` shows what is stuck and how to fix it",
                STUCK_AFTER.as_secs()
            ));
        }
        None
    }

    /// When this state was seen first; it is the last seen from now on.
    fn first_seen(&mut self, now: Duration, mark: &str) -> Duration {
        let known = self.states.iter().position(|(state, _)| state == mark);
        let since = known.map_or(now, |at| self.states.remove(at).1);
        if self.states.len() == STATES_MAX {
            self.states.remove(0);
        }
        self.states.push((mark.to_owned(), since));
        since
    }
}
