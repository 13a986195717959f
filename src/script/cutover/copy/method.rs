//! Decides whether the copies are written as finished pages, or row by row.
//!
//! Rows are written:
//! - if all copies are small, where pages would gain nothing;
//! - with a limit that needs smaller batches than one of pages;
//! - for a search index;
//! - for a copy that is computed whole, unless a proof will compare it: rows are read back instead;
//! - for random values that have no seed, and the user's functions: nothing can compute them again,
//!   so each batch is read back. A trigger that reads the clock counts only without a proof;
//! - with used reserved bytes or a schema format from before `SQLite` 3.3, whose structures dotfill
//!   does not maintain;
//! - for a copy without rowids if an extension replaces a collation, and without `sqlite_dbpage`.
//!
//! A later run may use the other method, and continues the same copy.

use rusqlite::Connection;

use crate::cutover::analyse::file::PlannedFile;
use crate::cutover::analyse::plan::CopyPlan;
use crate::cutover::state::CopyProgress;
use crate::db::KeyKind;
use crate::job::error::Result;
use crate::job::options::RunOptions;
use crate::job::thresholds::thresholds;
use crate::job::throttle::Tuning;
use crate::pages;

/// A transaction of pages has whole leaves, so it cannot keep to a lower `--batch-rows-max`.
const BATCH_ROWS_MIN: u64 = 8192;

pub(super) const COMPUTED_WHOLE: &str = "the copy is computed from all rows at once";

/// Whether a limit needs smaller batches than one of pages.
pub(crate) fn needs_small_batches(tuning: &Tuning) -> bool {
    tuning.rows_per_second.is_some()
        || tuning.bytes_per_second.is_some()
        || tuning.stage_percent.is_some_and(|percent| percent < 100.0)
        || tuning.batch_rows_max < BATCH_ROWS_MIN
}

/// Why no copy of a file is written as pages, as a clause that follows "because"; `None` if those
/// are for which [`why_copy_has_rows`] has no reason. `copies` has the progress of each.
pub(crate) fn why_rows(
    conn: &Connection,
    file: PlannedFile<'_>,
    copies: &[CopyProgress],
    options: &RunOptions,
    tuning: &Tuning,
) -> Result<Option<&'static str>> {
    if options.sql.no_pages {
        return Ok(Some("--no-pages asks for that"));
    }
    let pairs = file.plan.copies.iter().zip(copies);
    let large = pairs.filter(|(_, progress)| progress.rows_total > thresholds().paged_rows);
    let reasons: Vec<_> =
        large.map(|(copy, progress)| why_copy_has_rows(file, copy, progress, options)).collect();
    if !reasons.contains(&None) {
        return Ok(reasons.first().copied().unwrap_or(Some("the tables are small")));
    }
    if needs_small_batches(tuning) {
        return Ok(Some("a rate, --stage or --batch-rows-max needs small batches"));
    }
    let has_sorted_keys =
        file.plan.copies.iter().any(|copy| copy.shape.table.key_kind == KeyKind::WithoutRowid);
    if has_sorted_keys && options.functions.replaces_collations() {
        return Ok(Some("an extension replaces a collation, and a copy has no rowids"));
    }
    Ok(pages::obstacle(conn)?)
}

/// The same for one copy.
pub(super) fn why_copy_has_rows(
    file: PlannedFile<'_>,
    copy: &CopyPlan,
    progress: &CopyProgress,
    options: &RunOptions,
) -> Option<&'static str> {
    let is_proven = !options.sql.no_proof && !options.sql.skip_errors;
    match () {
        () if copy.storage().is_none() => Some("the copy is a search index"),
        () if !progress.by_ranges => {
            (!is_proven || !file.is_repeatable(copy)).then_some(COMPUTED_WHOLE)
        }
        () if is_proven && file.stamped_columns(copy).is_some() => None,
        // No second computation can check such rows, so each batch of them is read back.
        () if !file.is_repeatable(copy) => {
            Some("the copy has random values, or calls your functions")
        }
        () => None,
    }
}
