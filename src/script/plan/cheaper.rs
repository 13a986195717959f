//! Compares the batches of a purge with a copy, and takes the copy where they would write far more.
//!
//! Each batch writes the index pages of its rows again, while a copy writes each row that stays once.

mod company;
mod estimate;
mod screening;

use std::path::Path;
use std::time::{Duration, Instant};

use self::company::Company;
use self::estimate::{CopyCost, Estimate, IDLE_BYTES_MIN};
use self::screening::is_purge;
use crate::analyse::rehearse::{Step, copy_schema};
use crate::check::judge;
use crate::cutover::{Survey, blob_handles};
use crate::db::schema::Objects;
use crate::db::{self, DbError, Table};
use crate::job::allowance::Remaining;
use crate::job::deadline::is_cancelled;
use crate::job::disk::space_for_rows;
use crate::job::error::Result;
use crate::job::journal::is_small_and_idle;
use crate::job::panics::caught;
use crate::job::report::planned::Warning;
use crate::job::throttle::Tuning;
use crate::statement::ledger::way::Cause;
use crate::warning::Concern;
use crate::way::{Decision, Fallback, Pending, Reason, Way};

/// Batches must write this multiple of a copy. The copy must also fit this often into the budget
/// and the window, so that an estimate may be wrong.
const MARGIN: u64 = 2;
/// How fast a copy is assumed to read its tables and to write, on a slow machine.
const BYTES_PER_SECOND: u64 = 8 << 20;
/// How long a preview searches for blobs. After that, it looks only at the ends of each table.
const PREVIEW_SEARCH_TIME: Duration = Duration::from_millis(500);

/// What follows if a copy would write far less than the batches of a purge.
pub(crate) enum Choice {
    Copy(Decision),
    Prevented(Warning),
}

/// A file that is about to run.
pub(crate) struct Chooser<'c> {
    pub pending: &'c Pending<'c>,
    pub db: &'c Path,
    /// In the plan of a folder, the steps of the files before it, which the database has not seen.
    pub earlier: &'c [&'c Step],
    pub remaining: Remaining,
    /// Whether nothing will be written, and the time matters more than the last doubt.
    pub is_preview: bool,
}

impl Chooser<'_> {
    /// `None` if the `decision` stays. So it does if the estimate fails: the batches report whatever fails for them too.
    pub fn choose(&self, decision: &Decision) -> Result<Option<Choice>> {
        Ok(self.may_copy(decision)?.then(|| self.compare()).flatten())
    }

    /// Whether the file is a purge that is free to take a copy, and has not given one up.
    fn may_copy(&self, decision: &Decision) -> Result<bool> {
        let (pending, options) = (self.pending, self.pending.options);
        let needs_batches = options.tuning.rows_per_second.is_some()
            || options.tuning.batch_rows_max < Tuning::default().batch_rows_max
            || options.sql.skip_errors
            || options.sql.no_proof;
        // After earlier files, a purge would find other rows than the database has now.
        Ok(matches!(decision, Decision::InPlace { .. })
            && !matches!(pending.ledger.choice(), Some((Way::InPlace, Cause::Writes)))
            && is_purge(pending.steps)
            && !needs_batches
            && self.earlier.is_empty()
            && pending.may_prefer_cut_over()?)
    }

    fn compare(&self) -> Option<Choice> {
        let company = Company::watch(self.db).ok()?;
        let is_small = is_small_and_idle(self.pending.conn);
        let estimate = caught("estimating", || Estimate::of_wasteful(self, is_small)).ok()??;
        self.weigh_copy(&estimate, (company, is_small)).ok()?
    }

    /// Replaces the advice to use `--atomic` among `warnings`, if the cut-over of the whole file would not work.
    pub(super) fn check_advice(&self, warnings: &mut [Warning]) {
        let is_advice = |one: &&mut Warning| one.name == Concern::WriteAmplification.as_str();
        let mut advice = warnings.iter_mut().filter(is_advice).peekable();
        // A statement that has begun must be rolled back first, so the rest of its file says nothing.
        if advice.peek().is_none() || self.pending.ledger.current().is_some() {
            return;
        }
        let reason = Reason::of_step(&self.pending.steps[0], "would write far more in place");
        let remedy = match self.pending.cut_over_if_possible(reason, Fallback::Locked, None) {
            Ok(Decision::CutOver { survey, .. }) if can_catch_up(&survey) => return,
            Ok(Decision::CutOver { .. }) => {
                "a copy (--atomic) could not catch up, so use one only while the application does not write these tables"
            }
            _ => {
                "these tables cannot be copied online now, so run the file when the application writes little"
            }
        };
        advice.for_each(|warning| remedy.clone_into(&mut warning.remedy));
    }

    /// `None` unless the copy writes far less. A database that `is_small` seems unused too.
    fn weigh_copy(
        &self,
        estimate: &Estimate,
        (company, is_small): (Company, bool),
    ) -> Result<Option<Choice>> {
        let pending = self.pending;
        let (alone, beside_writers) = (estimate.alone(), estimate.beside_writers());
        let rows_and_indexes = estimate.copy_bytes(&[])?;
        if beside_writers < MARGIN * rows_and_indexes {
            return Ok(None);
        }
        let step = &pending.steps[estimate.costliest()];
        let predicate = "deletes so many rows that a copy of the others writes far less";
        let reason = Reason { cause: Cause::Writes, ..Reason::of_step(step, predicate) };
        let mut decision = pending.cut_over_if_possible(reason, Fallback::Locked, None).ok();

        let (mut by_copy, mut obstacle) =
            (rows_and_indexes, Some("these tables cannot be copied now"));
        if let Some(Decision::CutOver { survey, .. }) = &decision {
            let cost = estimate.with_overhead(pending, survey)?;
            by_copy = cost.bytes_written;
            if beside_writers < MARGIN * by_copy {
                return Ok(None);
            }
            obstacle = self.find_obstacle(survey, (estimate, &cost))?;
        }
        // Each group would write even a small table again.
        let is_wasteful_alone = (!is_small || estimate.alternates) && alone >= MARGIN * by_copy;
        // Waiting for the application is only worth its time if that decides the way.
        let is_brief = is_small && estimate.tables < IDLE_BYTES_MIN;
        let is_open = obstacle.is_none() && !is_wasteful_alone && !is_brief;
        let saved_bytes = is_open.then(|| beside_writers - by_copy);
        let has_company = company.appears(saved_bytes, &pending.options.cancel)?;
        let bytes = if has_company { beside_writers } else { alone };
        if !has_company && !is_wasteful_alone || bytes < MARGIN * by_copy {
            return Ok(None);
        }
        let Some(why) = obstacle else {
            if let Some(Decision::CutOver { fallback, .. }) = &mut decision {
                *fallback = Fallback::Batches { bytes };
            }
            return Ok(decision.map(Choice::Copy));
        };
        let message = format!(
            "in place, this purge writes about {} MiB; a copy would write about {} MiB, but {why}",
            bytes >> 20,
            by_copy.div_ceil(1 << 20)
        );
        let remedy = "`plan --atomic` describes that copy";
        let mut warning = Concern::WriteAmplification.warning(step.statement.line, message, remedy);
        warning.is_rough = estimate.statements.iter().flatten().any(|written| written.is_rough);
        Ok(Some(Choice::Prevented(warning)))
    }

    /// Why the copy of `survey` may not be taken, although it writes less.
    fn find_obstacle(
        &self,
        survey: &Survey,
        (estimate, cost): (&Estimate, &CopyCost),
    ) -> Result<Option<&'static str>> {
        let (pending, copies) = (self.pending, &survey.plan.copies);
        let rate = pending.options.tuning.bytes_per_second.unwrap_or(BYTES_PER_SECOND);
        let seconds = estimate.tables / BYTES_PER_SECOND + cost.bytes_written / rate.max(1);
        let exceeds_budget =
            |left: Remaining| left.bytes.is_some_and(|left| left < MARGIN * cost.bytes_written);
        let exceeds_window = |left: Remaining| {
            left.time.is_some_and(|left| left <= Duration::from_secs(MARGIN * seconds))
        };
        Ok(Some(match () {
            () if copies.iter().any(|copy| copy.storage().is_none()) => {
                "it could miss a write to a search index"
            }
            () if copies.is_empty() || !can_catch_up(survey) => {
                "it could not catch up with the application's writes"
            }
            () if shares_tables(pending, survey)? => "another migration uses its tables",
            () if exceeds_budget(self.remaining) => "it needs over half of --bytes-written-max",
            () if exceeds_window(self.remaining) => "it may not finish within --window",
            () if space_for_rows(pending.conn)?.is_some_and(|space| space.lacks(cost.disk)) => {
                "the disk may be too small for it and its proof"
            }
            () if !suits_application(pending, self.db)? => {
                "its indexes may not suit the application's SQLite"
            }
            () if may_miss_blob_handle(pending, survey, self.is_preview)? => {
                "it could miss a write through a BLOB handle"
            }
            () => return Ok(None),
        }))
    }
}

fn can_catch_up(survey: &Survey) -> bool {
    survey.plan.copies.iter().all(|copy| copy.why_whole.is_none())
}

fn may_miss_blob_handle(
    pending: &Pending<'_>,
    survey: &Survey,
    is_preview: bool,
) -> Result<bool, DbError> {
    let began = Instant::now();
    let is_late = || is_preview && began.elapsed() >= PREVIEW_SEARCH_TIME;
    let must_end = || is_cancelled(&pending.options.cancel) || is_late();
    for name in &survey.replaced_tables() {
        if pending.schema.is_some() && !db::has_table(pending.conn, name)? {
            continue;
        }
        let table = Table::read_to_index(pending.conn, name)?;
        if blob_handles::may_write(pending.conn, (&table, &[]), &must_end)?
            && (!is_late() || blob_handles::may_hold_blobs((pending.conn, pending.conn), &table)?)
        {
            return Ok(true);
        }
    }
    Ok(false)
}

fn shares_tables(pending: &Pending<'_>, survey: &Survey) -> Result<bool, DbError> {
    let Pending { conn, ledger, .. } = *pending;
    for name in &survey.replaced_tables() {
        let ours = Objects::of(conn).on_table(name).prefixed("_dotfill_");
        let ours = ours.not_prefixed(&format!("_dotfill_watch_{}_", ledger.n));
        if ours.not_prefixed(&crate::cutover::prefix(ledger.n)).exists()? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether `--atomic` would be accepted without a doubt about the application's `SQLite`. A copy
/// computes the index entries of the rows that stay, which batches never touch.
fn suits_application(pending: &Pending<'_>, db: &Path) -> Result<bool> {
    let mut options = pending.options.clone();
    options.sql.atomic = true;
    let equipment = pending.ledger.equipment(&options);
    let mut schema = pending.schema.map(|schema| copy_schema(schema, &equipment)).transpose()?;
    let judged = judge(&db::crdt::reader(db)?, &mut schema, pending.migration, &options);
    Ok(judged.is_ok_and(|(_, steps, _)| {
        let mut warnings = steps.iter().flat_map(|step| &step.warnings);
        warnings.all(|warning| warning.name != Concern::ApplicationSqlite.as_str())
    }))
}
