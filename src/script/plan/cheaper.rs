//! Chooses a copy for a purge whose batches would write far more.
//!
//! Each batch writes the index pages of its rows again, while a copy writes the rows that stay
//! once. Nobody has asked for that copy, so it is taken only where it is known to give the same
//! result.

mod company;
mod estimate;

use std::path::Path;
use std::time::Duration;

use self::company::Company;
use self::estimate::{CopyCost, Estimate};
use crate::analyse::Verb;
use crate::analyse::rehearse::Step;
use crate::check::judge;
use crate::compat::Release;
use crate::cutover::{Survey, blob_handles};
use crate::db::schema::Objects;
use crate::db::{self, DbError, Table};
use crate::in_place::purge;
use crate::job::allowance::Remaining;
use crate::job::disk::space_for_rows;
use crate::job::error::Result;
use crate::job::journal::is_small_and_idle;
use crate::job::report::planned::Warning;
use crate::job::throttle::Tuning;
use crate::locked::deadline::is_cancelled;
use crate::statement::ledger::way::Cause;
use crate::warning::Concern;
use crate::way::{Decision, Fallback, Pending, Reason, Way};

/// Batches must write this multiple of a copy. The copy must also fit this often into the budget
/// and the window, so that an estimate may be wrong.
const MARGIN: u64 = 2;
/// How fast a copy is assumed to read its tables and to write, on a slow machine.
const BYTES_PER_SECOND: u64 = 8 << 20;

/// The result of comparing the batches of a purge with a copy.
pub(crate) enum Choice {
    InPlace,
    Copy(Decision),
    /// A copy would write far less, but may not be taken.
    Wasteful(Warning),
}

/// Returns `None` unless the file is a purge that is free to leave its `decision` to run in place.
pub(crate) fn choose(
    pending: &Pending<'_>,
    db: &Path,
    decision: &Decision,
    remaining: Remaining,
) -> Result<Option<Choice>> {
    if pending.ledger.way_for_fewer_writes() == Some(Way::InPlace) {
        return Ok(Some(Choice::InPlace));
    }
    if !matches!(decision, Decision::InPlace { .. }) || !is_candidate(pending)? {
        return Ok(None);
    }
    // The batches report whatever fails for them too.
    Ok(compare(pending, db, remaining).unwrap_or(Some(Choice::InPlace)))
}

/// Whether the file only deletes and archives rows, and no flag asks for its batches.
fn is_candidate(pending: &Pending<'_>) -> Result<bool> {
    let Pending { steps, options, .. } = *pending;
    let is_part_of_purge = |step: &Step| match step.batched() {
        Some(one) => one.verb != Verb::Update && one.is_repeatable && !step.calls_functions,
        None => step.writes().next().is_none() || step.ddl().is_some(),
    };
    Ok(steps.iter().filter_map(Step::batched).any(|one| one.verb == Verb::Delete)
        && steps.iter().all(is_part_of_purge)
        && options.tuning.rows_per_second.is_none()
        && options.tuning.batch_rows_max >= Tuning::default().batch_rows_max
        && !options.sql.skip_errors
        && !options.sql.no_proof
        && !Release::Eighth.is_selected()
        && pending.may_prefer_cut_over()?)
}

/// Returns `None` for a small database that nobody seems to use: its batches are large.
fn compare(pending: &Pending<'_>, db: &Path, remaining: Remaining) -> Result<Option<Choice>> {
    let company = Company::watch(db)?;
    let is_small = is_small_and_idle(pending.conn);
    let in_place = || (!is_small).then_some(Choice::InPlace);
    let Some(estimate) = Estimate::of_wasteful(pending, db, is_small)? else {
        return Ok(in_place());
    };
    if estimate.beside_writers < MARGIN * estimate.by_copy {
        return Ok(in_place());
    }
    let step = &pending.steps[estimate.costliest];
    let predicate = "deletes so many rows that a copy of the others writes far less";
    let reason = Reason { cause: Cause::Writes, ..Reason::of_step(step, predicate) };
    let mut decision = pending.cut_over_if_possible(reason, Fallback::InPlace, None).ok();

    let (mut by_copy, mut obstacle) = (estimate.by_copy, Some("these tables cannot be copied now"));
    if let Some(Decision::CutOver { survey, .. }) = &decision {
        let cost = estimate.with_overhead(pending, survey)?;
        by_copy = cost.bytes_written;
        if estimate.beside_writers < MARGIN * by_copy {
            return Ok(in_place());
        }
        obstacle = find_obstacle(pending, (db, survey), (&estimate, &cost), remaining)?;
    }
    let is_wasteful_alone = !is_small && estimate.alone >= MARGIN * by_copy;
    // Waiting for the application is only worth its time if that decides the way.
    let is_open = obstacle.is_none() && !is_wasteful_alone;
    let saved_bytes = is_open.then(|| estimate.beside_writers - by_copy);
    let has_company = company.appears(saved_bytes, &pending.options.cancel)?;
    if !has_company && !is_wasteful_alone {
        return Ok(in_place());
    }
    let bytes = if has_company { estimate.beside_writers } else { estimate.alone };
    let Some(why) = obstacle else {
        if let Some(Decision::CutOver { fallback, .. }) = &mut decision {
            *fallback = Fallback::Batches { bytes };
        }
        return Ok(decision.map(Choice::Copy));
    };
    let message = format!(
        "in place, this purge writes about {} MiB; a copy would write about {} MiB, but {why}",
        bytes >> 20,
        estimate.by_copy.div_ceil(1 << 20)
    );
    let remedy = "`plan --atomic` describes that copy";
    let warning = Concern::WriteAmplification.warning(step.statement.line, message, remedy);
    Ok(Some(Choice::Wasteful(warning)))
}

/// Why the copy of `survey` may not be taken, although it writes less.
fn find_obstacle(
    pending: &Pending<'_>,
    (db, survey): (&Path, &Survey),
    (estimate, cost): (&Estimate, &CopyCost),
    remaining: Remaining,
) -> Result<Option<&'static str>> {
    let rate = pending.options.tuning.bytes_per_second.unwrap_or(BYTES_PER_SECOND);
    let seconds = estimate.tables / BYTES_PER_SECOND + cost.bytes_written / rate.max(1);
    Ok(match why_results_differ(pending, survey)? {
        Some(why) => Some(why),
        None if remaining.bytes.is_some_and(|left| left < MARGIN * cost.bytes_written) => {
            Some("it needs over half of --bytes-written-max")
        }
        None if remaining
            .time
            .is_some_and(|left| left <= Duration::from_secs(MARGIN * seconds)) =>
        {
            Some("it may not finish within --window")
        }
        None if space_for_rows(pending.conn)?.is_some_and(|space| space.lacks(cost.disk)) => {
            Some("the disk may be too small for it and its proof")
        }
        None if !suits_application(pending, db)? => {
            Some("its indexes may not suit the application's SQLite")
        }
        None if may_miss_blob_handle(pending, survey)? => {
            Some("it could miss a write through a BLOB handle")
        }
        None => None,
    })
}

fn may_miss_blob_handle(pending: &Pending<'_>, survey: &Survey) -> Result<bool, DbError> {
    let must_end = || is_cancelled(&pending.options.cancel);
    for name in survey.replaced_tables() {
        let table = Table::read_to_index(pending.conn, name)?;
        if blob_handles::may_write(pending.conn, &table, &must_end)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Why the rows or the rollback may not be those of the batches.
fn why_results_differ(
    pending: &Pending<'_>,
    survey: &Survey,
) -> Result<Option<&'static str>, DbError> {
    let Pending { conn, ledger, steps, options, .. } = *pending;
    let copies = &survey.plan.copies;
    if copies.iter().any(|copy| copy.storage().is_none()) {
        return Ok(Some("it could miss a write to a search index"));
    }
    if copies.is_empty() || copies.iter().any(|copy| copy.why_whole.is_some()) {
        return Ok(Some("it could not catch up with the application's writes"));
    }
    let only_deletes = steps.iter().filter_map(Step::batched).all(|one| {
        one.effects.triggers.is_empty()
            && one.writes().all(|(_, writes)| !writes.inserts && writes.updates.is_empty())
    });
    if !only_deletes && ledger.keeps_undo && !options.sql.no_undo && !options.close {
        return Ok(Some("its rollback would differ, which does not matter with --no-undo"));
    }
    if !purge::has_every_insert(conn, steps) {
        return Ok(Some("its INSERT would also take the rows that the application adds"));
    }
    for name in survey.replaced_tables() {
        let ours = Objects::of(conn).on_table(name).prefixed("_dotfill_");
        let ours = ours.not_prefixed(&format!("_dotfill_watch_{}_", ledger.n));
        if ours.not_prefixed(&crate::cutover::prefix(ledger.n)).exists()? {
            return Ok(Some("another migration uses its tables"));
        }
    }
    Ok(None)
}

/// Whether `--atomic` would be accepted without a doubt about the application's `SQLite`. A copy
/// computes the index entries of the rows that stay, which batches never touch.
fn suits_application(pending: &Pending<'_>, db: &Path) -> Result<bool> {
    let mut options = pending.options.clone();
    options.sql.atomic = true;
    let judged = judge(&db::crdt::reader(db)?, &mut None, pending.migration, &options);
    Ok(judged.is_ok_and(|(_, steps, _)| {
        let mut warnings = steps.iter().flat_map(|step| &step.warnings);
        warnings.all(|warning| warning.name != Concern::ApplicationSqlite.as_str())
    }))
}
