//! What a purge writes in place and by a copy, from a sample. The undo log is the same for both.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::analyse::Verb;
use crate::analyse::rehearse::{How, Step, run_to_end};
use crate::cutover::Survey;
use crate::db::{self, DbError, Doing, Sql, size};
use crate::in_place::purge::count_matches;
use crate::job::error::Result;
use crate::job::report::planned::StatementPlan;
use crate::locked::deadline::is_cancelled;
use crate::locked::estimate::ratio;
use crate::plan::sample::{Extent, Sample, TimeLimit};
use crate::plan::trial::{Counted, scaled, try_batched};
use crate::plan::written::by_copy;
use crate::way::Pending;

/// Batches are wasteful beyond this multiple of their tables, and these bytes. The plain statement
/// writes its tables at most twice.
const WASTEFUL_MULTIPLE: u64 = 4;
const WASTEFUL_BYTES: u64 = 16 << 20;
/// Smaller tables are purged before an application that is absent now is likely to come.
const IDLE_BYTES_MIN: u64 = 1 << 20;
/// How long matching rows are counted: to spare the sample, and where the sample cannot tell.
const QUICK_COUNT: Duration = Duration::from_millis(50);
const FULL_COUNT: Duration = Duration::from_secs(3);
/// After this time the statements on the sample are given up.
const TRIAL_TIME_MAX: Duration = Duration::from_secs(15);
/// What a cut-over writes whatever its rows are, and for the fingerprint of each row that stays.
const FIXED_BYTES: u64 = 1 << 20;
const FINGERPRINT_BYTES: u64 = 48;

/// Sizes in bytes.
#[derive(Default)]
pub(super) struct Estimate {
    /// The written tables, with their indexes.
    pub tables: u64,
    /// In place, without other users of the database and beside them.
    pub alone: u64,
    pub beside_writers: u64,
    pub by_copy: u64,
    undo: u64,
    /// The position of the step that writes most in place.
    pub costliest: usize,
}

/// What a whole cut-over needs, in bytes.
pub(super) struct CopyCost {
    pub bytes_written: u64,
    pub disk: u64,
}

impl Estimate {
    /// Returns `None` if the batches would not be wasteful even beside a writer.
    pub fn of_wasteful(pending: &Pending<'_>, db: &Path, seems_idle: bool) -> Result<Option<Self>> {
        let Pending { conn, ledger, steps, options, .. } = *pending;
        let writes = steps.iter().filter(|step| step.batched().is_some());
        let names: BTreeSet<&str> = writes.flat_map(Step::written_tables).collect();
        let mut trees = Vec::new();
        for name in &names {
            trees.extend(size::trees_of(conn, name)?);
        }
        // At worst, a row has a page of its own in each b-tree, and each page is written twice.
        let row_bytes = 2 * conn.setting::<u64>("page_size")? * trees.len() as u64;
        if trees.len() < 2 || has_fewer_matches(pending, WASTEFUL_BYTES / row_bytes) {
            return Ok(None);
        }
        let tables = size::estimated(conn, &trees)?.iter().sum();
        let wasteful = WASTEFUL_BYTES.max(WASTEFUL_MULTIPLE * tables);
        if seems_idle && tables < IDLE_BYTES_MIN || has_fewer_matches(pending, wasteful / row_bytes)
        {
            return Ok(None);
        }

        let fires = steps.iter().filter_map(Step::effects).any(|one| !one.triggers.is_empty());
        let extent = if fires { Extent::Balanced } else { Extent::Quick };
        let equipment = ledger.equipment(options);
        let mut sample = Sample::take(conn, db, &Vec::from_iter(steps), &equipment, extent)?;
        let deadline = Instant::now() + TRIAL_TIME_MAX;
        let cancel = Arc::clone(&options.cancel);
        let gives_up = move || Instant::now() > deadline || is_cancelled(&cancel);
        db::interrupt::when(&mut sample.conn, 10_000, gives_up)?;

        let mut estimate = Self { tables, ..Self::default() };
        let planned = try_steps(pending, &mut sample)?;
        let beside_writers = planned.iter().map(|one| one.bytes_written_beside_writers).sum();
        if beside_writers < wasteful {
            return Ok(None);
        }
        estimate.beside_writers = beside_writers;
        estimate.alone = planned.iter().map(|one| one.bytes_written).sum();
        estimate.costliest =
            (0..planned.len()).max_by_key(|at| planned[*at].bytes_written).unwrap_or_default();
        let keeps_undo = ledger.keeps_undo && !options.sql.no_undo;
        if keeps_undo {
            estimate.undo = planned.iter().map(|one| one.undo_bytes).sum();
        }
        // A copy has full pages. If this fails, its estimate is only too high.
        let _ = sample.conn.execute_batch("VACUUM");
        for name in names {
            estimate.by_copy += by_copy(&sample, name, &[], true)?;
            if keeps_undo {
                let rows = db::count_rows(&sample.conn, &db::quote::ident(name))?;
                estimate.by_copy += FINGERPRINT_BYTES * scaled(rows, sample.scale(name));
            }
        }
        Ok(Some(estimate))
    }

    /// Adds the proof, and the removal of the former rows.
    pub fn with_overhead(
        &self,
        pending: &Pending<'_>,
        survey: &Survey,
    ) -> Result<CopyCost, DbError> {
        let Pending { conn, ledger, steps, options, .. } = *pending;
        let proof = survey.proof_cost(conn, steps, &ledger.equipment(options), options);
        let proof = proof.unwrap_or_default();
        let writes_freed_pages = options.sql.no_pages
            || crate::pages::obstacle(conn)?.is_some()
            || steps.iter().any(|step| step.statement.settings.secure_delete);
        let freeing = if writes_freed_pages { 2 * self.tables } else { 0 };
        Ok(CopyCost {
            bytes_written: FIXED_BYTES + self.by_copy + proof.bytes_written() + freeing,
            disk: FIXED_BYTES + self.by_copy + proof.scratch_bytes.max(2 * self.undo),
        })
    }
}

/// Whether a quick count shows that the file writes fewer than `rows` rows, as on most nights.
fn has_fewer_matches(pending: &Pending<'_>, rows: u64) -> bool {
    let mut limit = TimeLimit(QUICK_COUNT);
    let mut matches = 0;
    let mut has_uncounted = false;
    for (at, step) in pending.steps.iter().enumerate() {
        let Some(batched) = step.batched().filter(|one| one.verb == Verb::Delete) else { continue };
        matches +=
            limit.run(pending.conn, |conn| count_matches(conn, batched, rows)).unwrap_or(rows);
        has_uncounted |= batched.writes().count() > 1 || reads_earlier_writes(pending.steps, at);
    }
    let inserts =
        pending.steps.iter().filter_map(Step::batched).any(|one| one.verb == Verb::Insert);
    if has_uncounted { matches == 0 && !inserts } else { matches < rows }
}

fn reads_earlier_writes(steps: &[Step], at: usize) -> bool {
    let is_written = |table: &String| {
        steps[..at].iter().any(|step| step.batched().is_some() && step.changes(table))
    };
    steps[at].reads().keys().any(is_written)
}

/// Runs the file on `sample`, whose rows then stand for those that stay.
fn try_steps(pending: &Pending<'_>, sample: &mut Sample) -> Result<Vec<StatementPlan>> {
    let mut options = pending.options.clone();
    options.sql.no_undo = true;
    let mut limit = TimeLimit(FULL_COUNT);
    let mut all = vec![StatementPlan::default(); pending.steps.len()];
    for (at, (step, planned)) in pending.steps.iter().zip(&mut all).enumerate() {
        let How::Batched { batched, create } = &step.how else {
            if step.ddl().is_some() {
                run_to_end(&sample.conn, &step.sql).doing("try a statement")?;
            }
            continue;
        };
        let needs_count = batched.verb == Verb::Delete
            && crate::plan::step::misses_rows(sample, step)
            && !reads_earlier_writes(pending.steps, at);
        let count = || limit.run(pending.conn, |conn| count_matches(conn, batched, u64::MAX));
        let counted = Counted { rows: needs_count.then(count).flatten(), cascade: None };
        try_batched(sample, (batched, create.as_deref()), counted, &options, planned)?;
        if let Some((table, deleted)) = batched.target.as_ref().zip(counted.rows) {
            let staying = planned.rows_total.saturating_sub(deleted);
            sample.set_scale(&table.name, ratio(staying, table.count_rows(&sample.conn)?));
        }
    }
    Ok(all)
}
