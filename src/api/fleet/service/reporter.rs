//! A node's report: what it says, and when it is sent. Every report is a replicated write, so few are sent.

use std::time::{Duration, Instant};

use rusqlite::Connection;

use super::Node;
use super::closing::missing;
use super::job::{Job, Local, State, Trouble};
use super::plan::next_step;
use crate::api::fleet::orders::{End, REMOVED, refusing};
use crate::api::inspect::status::{MigrationStatus, StatusReader};
use crate::db::cluster::{Answer, FORMAT, Refusing, Report};
use crate::job::error::Result;
use crate::job::state::{ClosedObjects, Phase};
use crate::replica::epoch::site;

/// The intervals at which a node reports a new reason for waiting, its progress, and that it is alive.
const REASON_EVERY: Duration = Duration::from_secs(3);
const PROGRESS_EVERY: Duration = Duration::from_secs(30);
const IDLE_EVERY: Duration = Duration::from_mins(5);
/// A change of mode that takes less than this is reported only when it is done.
const MODE_GRACE: Duration = Duration::from_secs(3);
/// How long following must run again before its last error no longer counts.
const RECOVERED_AFTER: Duration = Duration::from_secs(3);

impl Node<'_> {
    /// Sends this node's report if the other nodes need it.
    pub(super) fn report(&self, job: &Job, conn: &Connection) -> Result<()> {
        let _reporting = job.reporting.lock();
        let state = job.snapshot();
        let (last, now) = (self.own_report(conn, &job.id)?, self.compose(job, conn, &state)?);
        if !is_due(&state, &last, &now) {
            return Ok(());
        }
        let sent = self.cluster.report(&job.id, self.name, &now.cells());
        let mut state = job.state.lock();
        if sent.is_ok() {
            state.reported_at = Some(Instant::now());
        } else {
            // Errors while the agent is down are not this node's failure.
            let attempt = &mut state.attempt;
            for trouble in attempt.action_trouble.iter_mut().chain(&mut attempt.follow_trouble) {
                trouble.since = Instant::now();
            }
        }
        Ok(sent?)
    }

    fn compose(&self, job: &Job, conn: &Connection, state: &State) -> Result<Report> {
        let local = state.local(conn, &job.id)?;
        let status = StatusReader::open(self.db)?.one(&job.id)?.filter(|_| local.is_some());
        let phase = phase(state, local.as_ref());
        let is_closed = phase == Phase::Closed.as_str();
        let failure = failure(state, local.as_ref(), status.as_ref());
        let is_sound = failure.is_none()
            && status.as_ref().is_none_or(|status| is_closed || status.problem.is_none());
        let done = is_sound && self.is_done(job, conn, state, local.as_ref())?;
        // A position counts only together with the phase in which it was taken.
        let closing =
            state.attempt.closing.as_ref().filter(|(taken_in, _)| taken_in.as_str() == phase);
        let refusing = state.refusing.as_ref().filter(|_| local.is_some()).map(
            |Refusing { round, position }| {
                position.reachable(conn).map(|position| Refusing { round: *round, position })
            },
        );
        let answer = Answer {
            format: FORMAT,
            order: state.order.stamp.order.clone(),
            run: state.held.run.clone(),
            file: state.held.file.clone(),
            phase: phase.to_owned(),
            done,
            failure: failure.clone(),
            refusing: refusing.transpose()?,
            closing: closing.map(|(_, position)| position.reachable(conn)).transpose()?,
            rows: state.rows.clone().filter(|_| local.is_some()),
            flags: self.flags.clone(),
        };
        #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "0 to 100")]
        Ok(Report {
            site: site(conn, &job.id)?.0.unwrap_or_default(),
            phase: phase.to_owned(),
            percent: status
                .as_ref()
                .map_or(if is_closed { 100 } else { 0 }, |status| status.percent as u8),
            digest: if answer.rows.is_some() { state.digest.clone() } else { String::new() },
            says: failure.unwrap_or_else(|| says(state, local.as_ref(), status.as_ref(), done)),
            updated_at: jiff::Timestamp::now().as_second(),
            answer: Some(answer),
            ..Report::default()
        })
    }

    fn is_done(
        &self,
        job: &Job,
        conn: &Connection,
        state: &State,
        local: Option<&Local>,
    ) -> Result<bool> {
        let (wanted, attempt) = (&state.order.wanted, &state.attempt);
        let Some(local) = local else {
            return Ok(wanted.end == Some(End::Remove) || state.stays_closed());
        };
        Ok(match (local.row.phase, wanted.end) {
            _ if state.removes() || attempt.may_reopen => false,
            (Phase::Closed, Some(End::Close)) => match &attempt.checked {
                Some((position, _)) => {
                    missing(position, &self.needed_after_closing(conn, &job.id, state)?).is_none()
                }
                None => attempt.was_done,
            },
            (Phase::Closed, _) => true,
            (Phase::Following, None) => {
                let has_sets =
                    state.migration.as_ref().is_some_and(|migration| migration.has_sets());
                // Waiting for the digest saves a report, and the first `fleet status` can compare the nodes.
                (state.rows.is_some() || attempt.was_done)
                    && !local.mode.is_closing
                    && next_step(state, local.mode).is_none()
                    && (!has_sets || self.current_ack(conn, &job.id, state, local.mode)?.is_some())
            }
            _ => false,
        })
    }
}

fn phase(state: &State, local: Option<&Local>) -> &'static str {
    match local {
        Some(local) if local.row.phase == Phase::Closed && state.attempt.may_reopen => {
            Phase::Filling.as_str()
        }
        Some(local) => local.row.phase.as_str(),
        None if state.order.wanted.end == Some(End::Remove) => REMOVED,
        None if state.stays_closed() => Phase::Closed.as_str(),
        None => "",
    }
}

/// The troubles that have not ended.
fn troubles(state: &State) -> impl Iterator<Item = &Trouble> {
    let attempt = &state.attempt;
    let has_recovered =
        attempt.follows_since.is_some_and(|since| since.elapsed() >= RECOVERED_AFTER);
    attempt.follow_trouble.iter().filter(move |_| !has_recovered).chain(&attempt.action_trouble)
}

fn failure(
    state: &State,
    local: Option<&Local>,
    status: Option<&MigrationStatus>,
) -> Option<String> {
    let closed = local.filter(|local| local.row.phase == Phase::Closed && !state.removes());
    let late_rows = closed.and_then(|_| state.attempt.checked.as_ref()?.1.clone());
    let stuck = closed.zip(state.order.wanted.mode).filter(|(local, to)| local.mode.mode != *to);
    let stuck = stuck.map(|(local, _)| {
        format!("it was closed on this node in {}, and keeps that mode", local.mode.mode)
    });
    let trouble =
        troubles(state).find(|trouble| trouble.is_failure()).map(|trouble| trouble.message.clone());
    let has_tried =
        state.attempt.has_retried && state.attempt.follows_since.is_none() && !state.removes();
    trouble.or(late_rows).or(stuck).or_else(|| status?.failure.clone().filter(|_| has_tried))
}

/// What a node that has not failed is doing or waiting for.
fn says(
    state: &State,
    local: Option<&Local>,
    status: Option<&MigrationStatus>,
    done: bool,
) -> String {
    let share = local
        .filter(|local| local.mode.closed() == ClosedObjects::Cohort)
        .map(|local| local.mode.cohort_percent);
    // A throttle that comes and goes while a node follows is no news.
    let is_paused = !done || state.order.wanted.limits.0.contains_key("paused");
    let reasons = [
        troubles(state).next().map(|trouble| trouble.message.clone()),
        status.and_then(|status| status.problem.clone()),
        state.inspector_error.clone(),
        status
            .and_then(|status| status.pause_reason.as_ref())
            .filter(|_| is_paused)
            .map(|reason| format!("paused: {reason}")),
        Some(state.attempt.waits_for.clone()).filter(|what| !what.is_empty() && !done),
        local
            .filter(|_| state.is_outdated())
            .map(|_| "removing the earlier migration with this id".to_owned()),
        share.filter(|share| Some(*share) == state.order.wanted.share()).map(refusing),
        status.filter(|status| status.phase == Phase::Filling).map(progress),
    ];
    reasons.into_iter().flatten().next().unwrap_or_default()
}

/// The rows that are filled, and the rate.
fn progress(status: &MigrationStatus) -> String {
    let rate = status.rows_per_second.map(|rate| format!(", {rate:.0} rows/s"));
    format!("{} of {} rows{}", status.rows_passed, status.rows_total, rate.unwrap_or_default())
}

/// Whether the report `now` is to replace the `last` one in the database.
fn is_due(state: &State, last: &Report, now: &Report) -> bool {
    let since_report = state.reported_at.map_or(Duration::MAX, |at| at.elapsed());
    if last.site != now.site {
        // Two nodes with the same name must not overwrite each other's report at every poll.
        return since_report >= REASON_EVERY;
    }
    if last.answer != now.answer {
        let (wanted, began) = (&state.order.wanted, state.attempt.began);
        let is_young = wanted.end.is_none()
            && wanted.mode.is_some()
            && began.is_some_and(|at| at.elapsed() < MODE_GRACE);
        let has_news =
            |answer: &Answer| answer.done || answer.failure.is_some() || answer.refusing.is_some();
        return !is_young
            || now.answer.as_ref().is_some_and(has_news)
            || last.answer_to(&state.order.stamp.order).is_some();
    }
    let is_progress = |report: &Report| report.says.starts_with(|c: char| c.is_ascii_digit());
    let every = if last.says != now.says && !(is_progress(last) && is_progress(now)) {
        REASON_EVERY
    } else if now.percent < 100 && now.answer.as_ref().is_some_and(|answer| !answer.done) {
        PROGRESS_EVERY
    } else {
        IDLE_EVERY
    };
    since_report >= every
}
