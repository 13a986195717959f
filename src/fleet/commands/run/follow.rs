//! Following an open migration: what others note is derived or settled until the job is stopped.

use std::time::{Duration, Instant};

use super::Run;
use crate::derived::pipeline::change::Ready;
use crate::derived::pipeline::seed::mark_recreated;
use crate::derived::pipeline::wire::WireMeter;
use crate::derived::pipeline::writer::over_budget;
use crate::job::error::{Result, RunError, Stop};
use crate::job::monitor::Stage;
use crate::job::state::Counters;
use crate::replica::epoch::Follower;

/// How long a follower waits when nothing is noted.
const FOLLOW_IDLE: Duration = Duration::from_millis(200);
/// After a search for recreated rows, so many times its duration passes before the next.
const SEARCH_PAUSE: u32 = 20;

impl Run<'_, '_> {
    /// Settles what was noted between two modes; returns how many notes were taken.
    pub(super) fn settle(&mut self, follower: &mut Follower, wire: &WireMeter) -> Result<u64> {
        let settled = follower.settle(self.job);
        if let Ok(settled) = &settled {
            self.report.change_records_written += settled.records;
        }
        let counters = Counters {
            rows_passed: self.report.rows_total,
            change_records_written: self.report.change_records_written,
            ..Counters::default()
        };
        match (settled, over_budget(self.job, &counters, wire)) {
            (Ok(_), Some(why)) if counters.change_records_written > 0 => {
                Err(RunError::Stopped(Stop::Budget(why)))
            }
            (settled, _) => Ok(settled?.notes),
        }
    }

    /// Drains until told to stop, which is how it ends.
    pub(super) fn follow(&mut self, prepared: &mut [Ready], follower: &mut Follower) -> Result<()> {
        self.job.monitor.note("verified; following until stopped");
        self.job.pace.stage(Stage::Following, 0, 0);
        let mut some = true;
        let (mut wire, mut next_search) = (WireMeter::default(), Instant::now());
        loop {
            let mut notes = 0;
            if let Some(ship) = self.ship.as_mut().filter(|_| some) {
                ship.again(self.job)?;
            }
            // Nothing is noted, and so nothing is looked at, where a table was rebuilt.
            if self.job.session.schema_changed()? {
                self.job.session.accept_schema()?;
                for ready in prepared.iter() {
                    if !ready.is_tracking_intact(self.job.conn(), self.job.migration)? {
                        return Err(RunError::altered(self.job.id(), &ready.change().table));
                    }
                }
            }
            let began = Instant::now();
            if began >= next_search {
                for subject in prepared.iter().filter_map(Ready::subject) {
                    mark_recreated(self.job, subject)?;
                }
                next_search = began + began.elapsed() * SEARCH_PAUSE;
            }
            for ready in prepared.iter_mut().filter(|ready| ready.is_followed()) {
                let drained = ready.drain_batch(self.job)?;
                notes += drained.notes.saturating_sub(drained.postponed);
                self.report.rows_written += drained.counters.rows_written;
                self.report.change_records_written += drained.counters.change_records_written;
                if let Some(subject) = ready.subject().filter(|_| drained.notes > 0) {
                    wire.measure(self.job, subject)?;
                }
            }
            notes += self.settle(follower, &wire)?;
            some = notes > 0;
            if notes == 0 {
                self.job.idle(FOLLOW_IDLE)?;
            }
        }
    }
}
