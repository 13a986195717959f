//! What a purge writes in batches and by a copy, from a sample. Neither figure has the undo log.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::Chooser;
use super::screening::{has_fewer_matches, reads_earlier_writes};
use crate::analyse::Verb;
use crate::analyse::rehearse::{How, Step};
use crate::cutover::Survey;
use crate::db::{self, DbError, Sql, size};
use crate::in_place::purge::{count_matches, find_alternating};
use crate::job::deadline::is_cancelled;
use crate::job::error::Result;
use crate::job::report::planned::StatementPlan;
use crate::locked::estimate::ratio;
use crate::plan::disk::Footprint;
use crate::plan::sample::{Extent, Sample, TimeLimit};
use crate::plan::trial::{Counted, scaled, try_batched, try_plain};
use crate::plan::written::{Written, by_copy};
use crate::way::Pending;

/// Batches are wasteful only beyond these bytes, and beyond this multiple of their tables: the plain statement writes them at most twice.
const WASTEFUL_BYTES: u64 = 16 << 20;
const WASTEFUL_MULTIPLE: u64 = 4;
/// No copy is taken for at most one row in so many, as on an ordinary night.
const SPARSE: u64 = 32;
/// Smaller tables are done before an application that is absent now is likely to come.
pub(super) const IDLE_BYTES_MIN: u64 = 1 << 20;
/// How long the matching rows of a purge are counted.
const FULL_COUNT: Duration = Duration::from_secs(3);
/// A sample that keeps fewer rows still has a page in each b-tree, which stands for about so many.
const PAGE_ROWS: u64 = 40;
/// The size of the tables according to a good sample, over their real size. Their pages may be less full than its own.
const SIZE_ERROR: Range<f64> = 0.6..1.5;
/// After this time the statements on the sample are given up.
const TRIAL_TIME_MAX: Duration = Duration::from_secs(15);
/// What a cut-over writes whatever its rows are.
const FIXED_BYTES: u64 = 1 << 20;

/// Sizes in bytes.
pub(super) struct Estimate {
    /// The written tables, with their indexes.
    pub tables: u64,
    /// For each step of the file, what its batches write, if it has any.
    pub statements: Vec<Option<Written>>,
    /// Whether a statement deletes group by group, where neighbouring rows are in different groups.
    pub alternates: bool,
    /// As the file leaves it.
    sample: Sample,
    names: BTreeSet<String>,
}

/// What a whole cut-over needs, in bytes.
pub(super) struct CopyCost {
    pub bytes_written: u64,
    pub disk: u64,
}

impl Estimate {
    /// Returns `None` if the batches would not be wasteful even beside a writer.
    pub fn of_wasteful(chooser: &Chooser<'_>, seems_idle: bool) -> Result<Option<Self>> {
        let Pending { conn, migration, steps, options, .. } = *chooser.pending;
        let all: Vec<&Step> = steps.iter().collect();
        let writes = steps.iter().filter(|step| step.batched().is_some());
        let names: BTreeSet<String> =
            writes.flat_map(Step::written_tables).map(str::to_owned).collect();
        let mut trees = Vec::new();
        for name in &names {
            trees.extend(size::trees_of(conn, name)?);
        }
        // At worst, a row has a page of its own in each b-tree, and each page is written twice.
        let row_bytes = 2 * conn.setting::<u64>("page_size")? * trees.len().max(2) as u64;
        let writes_less = |bytes: u64| has_fewer_matches(conn, &all, bytes / row_bytes);
        if writes_less(WASTEFUL_BYTES) {
            return Ok(None);
        }
        let tables = size::estimated(conn, &trees)?.iter().sum();
        let wasteful = WASTEFUL_BYTES.max(WASTEFUL_MULTIPLE * tables);
        if seems_idle && tables < IDLE_BYTES_MIN || writes_less(wasteful) {
            return Ok(None);
        }
        let alternating = find_alternating(conn, steps, options.sql.repeats(migration));
        if trees.len() <= 1 && alternating.is_empty() {
            return Ok(None);
        }

        let mut sample = take_sample(chooser, &all, (&names, tables))?;
        let Some(statements) = try_steps(chooser.pending, &all, &alternating, &mut sample)? else {
            return Ok(None);
        };
        let estimate =
            Self { tables, statements, alternates: !alternating.is_empty(), sample, names };
        if estimate.beside_writers() < wasteful {
            return Ok(None);
        }
        // A copy has full pages. If this fails, its estimate is only too high.
        let _ = estimate.sample.conn.execute_batch("VACUUM");
        Ok(Some(estimate))
    }

    /// In place, without other users of the database.
    pub fn alone(&self) -> u64 {
        self.statements.iter().flatten().map(|written| written.alone).sum()
    }

    pub fn beside_writers(&self) -> u64 {
        self.statements.iter().flatten().map(|written| written.beside_writers).sum()
    }

    /// The position of the step that writes most in place.
    pub fn costliest(&self) -> usize {
        let bytes = |at: &usize| self.statements[*at].map(|written| written.alone);
        (0..self.statements.len()).max_by_key(bytes).unwrap_or_default()
    }

    /// The rows of the copies, and all indexes but the `inherited` ones.
    pub fn copy_bytes(&self, inherited: &[&str]) -> Result<u64, DbError> {
        self.names.iter().map(|name| by_copy(&self.sample, name, inherited, true)).sum()
    }

    /// Adds the proof, and the removal of the former rows.
    pub fn with_overhead(
        &self,
        pending: &Pending<'_>,
        survey: &Survey,
    ) -> Result<CopyCost, DbError> {
        let Pending { conn, ledger, steps, options, .. } = *pending;
        let proof = (!options.sql.no_proof)
            .then(|| survey.proof_cost(conn, steps, &ledger.equipment(options), options));
        let proof = proof.flatten().unwrap_or_default();
        let writes_freed_pages = options.sql.no_pages
            || crate::pages::obstacle(conn)?.is_some()
            || crate::analyse::settings::clears_freed_pages(
                conn,
                steps.iter().map(|step| &step.statement),
            )?;
        let freeing = if writes_freed_pages { 2 * self.tables } else { 0 };
        let copies = FIXED_BYTES + self.copy_bytes(&survey.inherited_indexes())?;
        Ok(CopyCost {
            bytes_written: copies + proof.bytes_written() + freeing,
            disk: copies + proof.scratch_bytes,
        })
    }
}

/// A sample for `steps`, whose statements end at a signal, or when their time is up. The written tables have these
/// `names`, and so many `bytes`.
fn take_sample(
    chooser: &Chooser<'_>,
    steps: &[&Step],
    (names, bytes): (&BTreeSet<String>, u64),
) -> Result<Sample> {
    let Pending { conn, ledger, options, .. } = *chooser.pending;
    let fires = steps.iter().filter_map(|step| step.effects()).any(|one| !one.triggers.is_empty());
    let extent = if fires { Extent::Balanced } else { Extent::Quick };
    let take = |extent| Sample::take(conn, chooser.db, steps, &ledger.equipment(options), extent);
    let mut sample = take(extent)?;
    // The search for large rows reads the whole table, so it needs a sign that there are some.
    if !fires && !SIZE_ERROR.contains(&ratio(bytes_of(&sample, names)?, bytes)) {
        sample = take(Extent::Balanced)?;
    }
    let (deadline, cancel) = (Instant::now() + TRIAL_TIME_MAX, Arc::clone(&options.cancel));
    let gives_up = move || Instant::now() > deadline || is_cancelled(&cancel);
    db::interrupt::when(&mut sample.conn, 10_000, gives_up)?;
    Ok(sample)
}

/// The size of the real tables with these `names` and of their indexes, according to `sample`.
fn bytes_of(sample: &Sample, names: &BTreeSet<String>) -> Result<u64, DbError> {
    let mut bytes = 0;
    for name in names {
        for tree in size::trees_of(&sample.conn, name)? {
            bytes += scaled(size::guessed(&sample.conn, &tree)?, sample.scale(name));
        }
    }
    Ok(bytes)
}

/// Runs `steps` on `sample`, whose rows then stand for those that stay. Returns what the batches of
/// each write. Those at the `alternating` positions go through their table in no order of its pages.
/// `None` if the purge is known to take only a [few](SPARSE) of its rows.
fn try_steps(
    pending: &Pending<'_>,
    steps: &[&Step],
    alternating: &[usize],
    sample: &mut Sample,
) -> Result<Option<Vec<Option<Written>>>> {
    let mut options = pending.options.clone();
    options.sql.no_undo = true;
    let (mut limit, mut all) = (TimeLimit(FULL_COUNT), vec![None; steps.len()]);
    let (repeats, mut is_sparse) = (options.sql.repeats(pending.migration), true);
    for (at, step) in steps.iter().enumerate() {
        let mut planned = StatementPlan::default();
        match &step.how {
            How::Batched { batched, create } => {
                let mut deleted = None;
                // The sample has runs of neighbours, so it rounds the share of the oldest rows up.
                if batched.verb == Verb::Delete && !reads_earlier_writes(steps, at) {
                    let count = |conn: &_| count_matches(conn, batched, u64::MAX);
                    let rows = batched.target.as_ref().map_or(Ok(0), |it| sample.real_rows(it))?;
                    deleted = limit.run_on_table((pending.conn, rows), count);
                }
                // Otherwise stand-ins make the estimate too rough to change the way.
                let is_grouped = alternating.contains(&step.position);
                let counted = Counted {
                    rows: deleted,
                    allows_stand_ins: is_grouped,
                    is_grouped,
                    ..Counted::default()
                };
                let statement = (&**batched, create.as_deref());
                let (written, _) = try_batched(sample, statement, counted, &options, &mut planned)?;
                if let Some((table, deleted)) = batched.target.as_ref().zip(deleted) {
                    let staying = planned.rows_total.saturating_sub(deleted);
                    let sampled = table.count_rows(&sample.conn)?.max(PAGE_ROWS);
                    sample.set_scale(&table.name, ratio(staying, sampled));
                }
                // A few parents may have most of the children.
                is_sparse &= batched.verb != Verb::Delete
                    || planned.rows_matching <= planned.rows_total / SPARSE
                        && (repeats || batched.writes().count() == 1);
                all[at] = Some(written);
            }
            How::Plain { .. } if step.ddl().is_some() || step.writes().next().is_some() => {
                try_plain(sample, step, &options, &mut planned, &mut Footprint::default())?;
            }
            How::Plain { .. } | How::Afterwards => {}
        }
    }
    Ok((!is_sparse).then_some(all))
}
