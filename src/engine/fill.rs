//! Filling one change from its checkpoint to its end, beginning again if the schema changed.

use super::ChangeReport;
use super::job::Job;
use super::pipeline::{Mode, Pipeline};
use super::proof::Findings;
use crate::db::DbError;
use crate::error::{Result, RunError};
use crate::layout::or_set::ViewStage;
use crate::layout::{Strategy, Subject};
use crate::monitor::Stage;
use crate::plan::expression_cost;
use crate::split::Position;
use crate::state::ChangeRow;
use crate::write::{Prepared, replace_view};

/// From about this cost of the expression per row on, parallel readers pay off (measured, see
/// DESIGN): the writer's own UPDATE evaluates anything cheaper.
const READERS_FROM_NS: u64 = 700;
/// How often the fill begins again because the schema changed under it.
const RESTARTS: u32 = 100;

/// Fills a change from its checkpoint, and records how far it came. Returns what was found if the whole table was proven on
/// the way.
pub(super) fn fill(
    job: &mut Job<'_>,
    ready: &mut Prepared,
    report: &mut ChangeReport,
) -> Result<Option<Findings>> {
    let Prepared { subject, change } = ready;
    let filled = fill_all(job, subject, change, report);
    if !matches!(filled, Ok(_) | Err(RunError::Stopped(_))) {
        return filled;
    }
    change.filled = filled.is_ok();
    job.session.transact_again(|conn| {
        if let (Subject::OrSet(target), true) = (&*subject, change.filled) {
            replace_view(conn, target, ViewStage::Following)?;
        }
        Ok(change.save(conn)?)
    })?;
    filled
}

fn fill_all(
    job: &mut Job<'_>,
    subject: &Subject,
    change: &mut ChangeRow,
    report: &mut ChangeReport,
) -> Result<Option<Findings>> {
    let mode = choose(job, subject, report)?;
    for _ in 0..RESTARTS {
        let start = start(job, subject, change);
        let from_start = start.is_none();
        if from_start {
            change.counters.rows_passed = 0;
        }
        let (done, total) = (change.counters.rows_passed, change.rows_total);
        job.pace.stage(Stage::Filling, done, total);
        job.touched.remove(&change.n);
        let (seen, schema) = (job.session.data_version()?, job.session.schema_version());
        let pipeline = Pipeline { subject, mode, start, prove: from_start };
        match pipeline.run(job, change) {
            Ok(findings) => {
                // Rows that were renumbered meanwhile may have slipped past the provers.
                let sound = subject.table().scan.stable || !job.session.schema_changed()?;
                let findings = findings.map(|found| Findings { seen, schema, ..found });
                return Ok(findings.filter(|_| from_start && sound));
            }
            Err(RunError::SchemaChanged) => {
                job.monitor.note("the schema changed: reading it again");
                if job.look_again(subject)? {
                    change.checkpoint = None;
                }
            }
            Err(error) => return Err(error),
        }
    }
    Err(RunError::SchemaChanged)
}

/// Where to begin: the checkpoint, unless rows may have been renumbered since it was written.
fn start(job: &Job<'_>, subject: &Subject, change: &ChangeRow) -> Option<Position> {
    let (scan, schema) = (&subject.table().scan, job.session.schema_version());
    let position = change.checkpoint.as_deref().and_then(Position::from_text)?;
    let holds = scan.stable || change.checkpoint_schema == Some(schema);
    (position.0.len() == scan.terms.len() && holds).then_some(position)
}

/// Measures the expression and decides who evaluates it. What a set is derived from, readers decode.
fn choose(job: &Job<'_>, subject: &Subject, report: &mut ChangeReport) -> Result<Mode, DbError> {
    let mode = match subject {
        Subject::OrSet(_) => Mode::Readers,
        Subject::Column(target) => {
            let cost = expression_cost(job.session.conn(), target, None)?;
            let ns = u64::try_from(cost.as_nanos()).unwrap_or(u64::MAX);
            report.expression_ns_per_row = Some(ns);
            let ranged = target.strategy == Strategy::Replicate || job.threads() < 2;
            if ns >= READERS_FROM_NS && !ranged { Mode::Readers } else { Mode::Writer }
        }
    };
    let who = match mode {
        Mode::Writer => "writer",
        Mode::Readers => "readers",
    };
    who.clone_into(&mut report.evaluated_by);
    Ok(mode)
}
