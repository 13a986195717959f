//! What a file writes in place and by a copy, from a sample. Neither figure has the undo log.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::screening::{copyable, has_fewer_matches, has_more_rows};
use super::screening::{is_purge, reads_earlier_writes};
use super::{Chooser, Remedy};
use crate::analyse::Verb;
use crate::analyse::rehearse::{How, Step};
use crate::cutover::Survey;
use crate::db::{self, DbError, Sql, size};
use crate::in_place::bulk::InBulk;
use crate::in_place::purge::count_matches;
use crate::job::error::Result;
use crate::job::report::planned::StatementPlan;
use crate::locked::deadline::is_cancelled;
use crate::locked::estimate::ratio;
use crate::plan::disk::Footprint;
use crate::plan::matches::Live;
use crate::plan::sample::{Extent, Sample, TimeLimit};
use crate::plan::step::misses_rows;
use crate::plan::trial::{Counted, scaled, try_batched, try_plain};
use crate::plan::written::{Written, by_copy};
use crate::way::Pending;

/// Batches are wasteful only beyond these bytes. Those of a purge must also exceed this multiple of
/// their tables, unless the user has allowed a copy: the plain statement writes them at most twice.
const WASTEFUL_BYTES: u64 = 16 << 20;
const WASTEFUL_MULTIPLE: u64 = 4;
/// Smaller tables are done before an application that is absent now is likely to come.
pub(super) const IDLE_BYTES_MIN: u64 = 1 << 20;
/// With fewer rows, the estimate for a warning costs about as much as the statement.
const WARNED_ROWS_MIN: u64 = 10_000;
/// How long the matching rows of a purge are counted.
const FULL_COUNT: Duration = Duration::from_secs(3);
/// A sample that keeps fewer rows still has a page in each b-tree, which stands for about so many.
const PAGE_ROWS: u64 = 40;
/// The size of the tables according to a good sample, over their real size. Their pages may be less full than its own.
const SIZE_ERROR: Range<f64> = 0.6..1.5;
/// After these times the statements on the sample are given up: for a copy, and for a warning.
const TRIAL_TIME_MAX: Duration = Duration::from_secs(15);
const WARNING_TIME_MAX: Duration = Duration::from_secs(3);
/// What a cut-over writes whatever its rows are, and for the fingerprint of each row that stays.
const FIXED_BYTES: u64 = 1 << 20;
const FINGERPRINT_BYTES: u64 = 48;

/// Sizes in bytes.
pub(super) struct Estimate {
    /// The written tables, with their indexes.
    pub tables: u64,
    /// For each step of the file, what its batches write, if a copy could replace them.
    pub statements: Vec<Option<Written>>,
    /// `None` if the file keeps no undo log.
    undo: Option<u64>,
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
    pub fn of_wasteful(
        chooser: &Chooser<'_>,
        remedy: Remedy,
        seems_idle: bool,
    ) -> Result<Option<Self>> {
        let Pending { conn, ledger, steps, options, .. } = *chooser.pending;
        let all: Vec<&Step> = chooser.earlier.iter().copied().chain(steps).collect();
        let writes = steps.iter().filter(|step| step.batched().is_some());
        let names: BTreeSet<String> =
            writes.flat_map(Step::written_tables).map(str::to_owned).collect();
        let mut trees = Vec::new();
        for name in &names {
            trees.extend(size::trees_of(conn, name)?);
        }
        // At worst, a row has a page of its own in each b-tree, and each page is written twice.
        let row_bytes = 2 * conn.setting::<u64>("page_size")? * trees.len().max(2) as u64;
        let is_counted = is_purge(steps) && chooser.earlier.is_empty();
        let writes_less =
            |bytes: u64| is_counted && has_fewer_matches(conn, &all, bytes / row_bytes);
        let may_be_wasteful = match remedy {
            Remedy::CutOver => has_more_rows(conn, &all, WASTEFUL_BYTES / row_bytes),
            Remedy::PurgeByCopy => trees.len() > 1,
            Remedy::Warning => has_more_rows(conn, &all, WARNED_ROWS_MIN - 1),
        };
        if !may_be_wasteful || writes_less(WASTEFUL_BYTES) {
            return Ok(None);
        }
        let tables = size::estimated(conn, &trees)?.iter().sum();
        let mut wasteful = WASTEFUL_BYTES;
        if remedy == Remedy::PurgeByCopy {
            wasteful = wasteful.max(WASTEFUL_MULTIPLE * tables);
            if seems_idle && tables < IDLE_BYTES_MIN || writes_less(wasteful) {
                return Ok(None);
            }
        }

        let mut sample = take_sample(chooser, &all, remedy, (&names, tables))?;
        let (mut statements, mut undo) = (Vec::new(), 0);
        let tried = try_steps(chooser.pending, &all, remedy, &mut sample)?;
        for (step, tried) in steps.iter().zip(&tried[chooser.earlier.len()..]) {
            let is_copyable = copyable(conn, step)?.is_some();
            statements.push(tried.map(|(written, _)| written).filter(|_| is_copyable));
            undo += tried.map_or(0, |(_, undo_bytes)| undo_bytes);
        }
        let undo = (ledger.keeps_undo && !options.sql.no_undo).then_some(undo);
        let estimate = Self { tables, statements, undo, sample, names };
        if estimate.beside_writers() < wasteful {
            return Ok(None);
        }
        if remedy != Remedy::Warning {
            // A copy has full pages. If this fails, its estimate is only too high.
            let _ = estimate.sample.conn.execute_batch("VACUUM");
        }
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

    /// The rows of the copies, their fingerprints, and all indexes but the `inherited` ones.
    pub fn copy_bytes(&self, inherited: &[&str]) -> Result<u64, DbError> {
        let (sample, mut bytes) = (&self.sample, 0);
        for name in &self.names {
            bytes += by_copy(sample, name, inherited, true)?;
            if self.undo.is_some() {
                let rows = db::count_rows(&sample.conn, &db::quote::ident(name))?;
                bytes += FINGERPRINT_BYTES * scaled(rows, sample.scale(name));
            }
        }
        Ok(bytes)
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
            || steps.iter().any(|step| step.statement.settings.secure_delete);
        let freeing = if writes_freed_pages { 2 * self.tables } else { 0 };
        let copies = FIXED_BYTES + self.copy_bytes(&survey.inherited_indexes())?;
        Ok(CopyCost {
            bytes_written: copies + proof.bytes_written() + freeing,
            disk: copies + proof.scratch_bytes.max(2 * self.undo.unwrap_or(0)),
        })
    }
}

/// A sample for `steps`, whose statements end at a signal, or when their time is up. The written tables have these
/// `names`, and so many `bytes`.
fn take_sample(
    chooser: &Chooser<'_>,
    steps: &[&Step],
    remedy: Remedy,
    (names, bytes): (&BTreeSet<String>, u64),
) -> Result<Sample> {
    let Pending { conn, ledger, options, .. } = *chooser.pending;
    let fires = steps.iter().filter_map(|step| step.effects()).any(|one| !one.triggers.is_empty());
    let (extent, time) = match remedy {
        Remedy::Warning => (Extent::Quick, WARNING_TIME_MAX),
        _ if fires => (Extent::Balanced, TRIAL_TIME_MAX),
        _ => (Extent::Quick, TRIAL_TIME_MAX),
    };
    let take = |extent| Sample::take(conn, chooser.db, steps, &ledger.equipment(options), extent);
    let mut sample = take(extent)?;
    // The search for large rows reads the whole table, so it needs a sign that there are some.
    if !fires && !SIZE_ERROR.contains(&ratio(bytes_of(&sample, names)?, bytes)) {
        sample = take(Extent::Balanced)?;
    }
    let (deadline, cancel) = (Instant::now() + time, Arc::clone(&options.cancel));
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
/// each write, and the size of their undo log.
fn try_steps(
    pending: &Pending<'_>,
    steps: &[&Step],
    remedy: Remedy,
    sample: &mut Sample,
) -> Result<Vec<Option<(Written, u64)>>> {
    let mut options = pending.options.clone();
    options.sql.no_undo = true;
    let (mut live, mut limit) = (Live::new(pending.conn), TimeLimit(FULL_COUNT));
    let mut all = vec![None; steps.len()];
    for (at, step) in steps.iter().enumerate() {
        let mut planned = StatementPlan::default();
        match &step.how {
            // A call of the user's functions may cost money, which a warning is not worth.
            How::Batched { .. } if step.calls_functions && remedy == Remedy::Warning => {}
            How::Batched { batched, create } => {
                let (mut deleted, mut matches) = (None, None);
                // The sample has runs of neighbours, so it rounds the share of the oldest rows up.
                if remedy != Remedy::Warning
                    && batched.verb == Verb::Delete
                    && !step.calls_functions
                {
                    let count = |conn: &_| count_matches(conn, batched, u64::MAX);
                    let is_current = !reads_earlier_writes(steps, at);
                    let rows = batched.target.as_ref().map_or(Ok(0), |it| sample.real_rows(it))?;
                    let table = (pending.conn, rows);
                    deleted = is_current.then(|| limit.run_on_table(table, count)).flatten();
                } else if remedy == Remedy::CutOver && misses_rows(sample, step) {
                    matches = live.count(sample, step);
                }
                let rows = deleted.or(matches.as_ref().map(|found| found.rows));
                // The steps of earlier files come first.
                let own = (at + pending.steps.len()).checked_sub(steps.len());
                let file = (pending.ledger, pending.options);
                let in_bulk = own.map(|own| InBulk::of(file, pending.steps, own));
                // A rough estimate must not change the way unless the user has asked for the cheaper one.
                let allows_stand_ins = remedy == Remedy::CutOver;
                let counted = Counted {
                    rows,
                    allows_stand_ins,
                    cascade: None,
                    in_bulk: in_bulk.as_ref(),
                    fill: None,
                };
                let statement = (&**batched, create.as_deref());
                let (written, _) =
                    live.with_matches(sample, batched, matches.as_ref(), |sample| {
                        try_batched(sample, statement, counted, &options, &mut planned)
                    })??;
                if let Some((table, deleted)) = batched.target.as_ref().zip(deleted) {
                    let staying = planned.rows_total.saturating_sub(deleted);
                    let sampled = table.count_rows(&sample.conn)?.max(PAGE_ROWS);
                    sample.set_scale(&table.name, ratio(staying, sampled));
                }
                all[at] = Some((written, planned.undo_bytes));
            }
            How::Plain { .. } if step.ddl().is_some() || step.writes().next().is_some() => {
                try_plain(sample, step, &options, &mut planned, &mut Footprint::default())?;
            }
            How::Plain { .. } | How::Afterwards => {}
        }
        live.pass(step);
    }
    Ok(all)
}
