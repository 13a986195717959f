//! Joins the stages of a cut-over: begins or continues it, and brings it to its switch.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rusqlite::{Connection, params_from_iter};

use super::analyse::flow::{Selection, is_indexed};
use super::analyse::lineage::Anchor;
use super::analyse::plan::CopyPlan;
use super::analyse::survey::{self, Survey, with_wal, without_wal};
use super::copy::RowFailure;
use super::index_types::SourceId;
use super::slice::SliceRunner;
use super::special::assigned_ids::kept::counter;
use super::state::{CopyProgress, Stage, State, VERSION};
use super::tables::CutoverTables;
use super::tables::skipped::Skipped;
use crate::db::quote::ident;
use crate::db::{self, Doing, Splitter, Sql};
use crate::job::btree::NewIndex;
use crate::job::error::{Result, RunError};
use crate::job::ordered::Ordered;
use crate::job::state::{self, ChangeRow};
use crate::job::thresholds::thresholds;
use crate::script::analyse::rehearse::{Step, place};
use crate::script::ledger::Ledger;
use crate::script::runner::Runner;

/// What a file that runs in place does around the switch of one of its rebuilds. It gets whether rows keep their keys, and
/// the switch; it returns false, and does not switch, if it must catch up first.
pub(crate) type Around<'f> = &'f dyn Fn(
    &Connection,
    &mut Ledger,
    bool,
    &mut dyn FnMut(&mut Ledger) -> Result<()>,
) -> Result<bool>;

/// How a cut-over has ended.
#[must_use]
pub(crate) enum Outcome {
    Switched,
    /// The application kept writing what the copies depend on. They are discarded.
    Overtaken,
}

/// A cut-over that is running.
pub(crate) struct Cutover<'c, 'r, 'a> {
    pub runner: &'c mut Runner<'r, 'a>,
    pub slices: &'c SliceRunner<'c>,
    pub tables: &'c CutoverTables<'c>,
    /// Whether an earlier run has computed rows, and this one has not read the answers of its functions.
    pub is_continued: bool,
    pub has_indexes: bool,
    pub has_helpers: bool,
    /// By how much the next round lengthens its holds.
    pub urgency: u32,
    /// The counters of the statements, each with the number of the copy whose progress it shows.
    pub changes: Vec<(usize, ChangeRow)>,
}

/// Runs `steps`, which are the ledger's next statements, as one cut-over.
///
/// # Errors
/// [`RunError::Stopped`] before the switch for `--prepare` and `--stage`.
pub(crate) fn run(
    runner: &mut Runner<'_, '_>,
    steps: &[Step],
    survey: &Survey,
    around: Option<Around<'_>>,
) -> Result<Outcome> {
    runner.job.pace.wal.checkpointer().beside(|| run_stages(runner, steps, survey, around))
}

fn run_stages(
    runner: &mut Runner<'_, '_>,
    steps: &[Step],
    survey: &Survey,
    around: Option<Around<'_>>,
) -> Result<Outcome> {
    let (plan, options) = (&survey.plan, runner.job.options);
    let equipment = runner.ledger.equipment(options);
    let inherits = survey::inherits(&runner.ledger, options);
    runner.route(false)?;
    let is_undoable =
        around.is_none() && crate::script::locked::can_roll_back_after(&runner.ledger, steps);
    let tables = CutoverTables::new(plan, &runner.ledger, is_undoable, inherits);
    let slices = SliceRunner {
        db: runner.job.db.clone(),
        readers: Arc::clone(&runner.job.pace.readers),
        checks_indexes: inherits,
        ..survey.slice_runner(
            runner.job.conn(),
            (runner.job.migration, steps),
            (&equipment, &tables.kept_ids),
            options,
        )?
    };
    let token = runner.job.session.token();
    let mut cutover = Cutover {
        runner,
        slices: &slices,
        tables: &tables,
        is_continued: false,
        has_indexes: false,
        has_helpers: false,
        urgency: 1,
        changes: Vec::new(),
    };
    let state = State {
        version: VERSION,
        is_part: around.is_some(),
        digest: plan.digest(steps, &equipment),
        sizes: survey.sizes.clone(),
        small: plan.small,
        waits: survey.waits,
        tables: plan.tables(),
        open_ids: Some(std::collections::BTreeSet::new()),
        is_undoable,
        inherits,
        preparing_token: options.sql.prepare.then_some(token),
        ..State::default()
    };
    let outcome = cutover.begin(state, survey).and_then(|()| {
        cutover.outdate_proof()?;
        cutover.announce_stage(false)?;
        cutover.runner.job.pace.store_progress_by(Some(tables.activity.progress_sql()));
        cutover.count_rows_of_copies();
        cutover.note_spent(&[])?;
        cutover.keep_ids()?;
        cutover.copy_all()?;
        cutover.load_indexes()?;
        cutover.index_references()?;
        cutover.verify_indexes()?;
        if !cutover.leaves_verification_to_proof() {
            cutover.verify_rows()?;
        }
        cutover.finish(around)
    });
    cutover.runner.job.pace.store_progress_by(None);
    if outcome.is_err() && slices.is_disinherited.load(Ordering::Relaxed) {
        let at = place(slices.migration, &steps[0].statement);
        let more = survey.room_for_inherited(cutover.runner.job.conn(), at)?;
        cutover
            .runner
            .job
            .monitor
            .note("an index does not fit the copy of its table: the indexes are built again");
        cutover.update(|state| {
            state.disinherit();
            state.disk_bytes = state.disk_bytes.map(|bytes| with_wal(without_wal(bytes) + more));
        })?;
        return run_stages(runner, steps, survey, around);
    }
    let outcome = outcome.map_err(|error| tables.name_index(&slices, error))?;
    match outcome {
        Outcome::Switched => super::clean_up::tidy(runner),
        Outcome::Overtaken => super::clean_up::discard(runner),
    }?;
    Ok(outcome)
}

impl Cutover<'_, '_, '_> {
    pub fn state(&self) -> &State {
        self.runner.ledger.cutover.as_ref().expect("a cut-over that has begun has a state")
    }

    /// Continues the cut-over that an earlier run has begun, if it is the same; else begins `state`.
    fn begin(&mut self, mut state: State, survey: &Survey) -> Result<()> {
        let (tables, id) = (self.tables, self.runner.job.id());
        if let Some(begun) = &self.runner.ledger.cutover {
            // Copies may have fingerprints that nobody needs any more, but not the other way round.
            let is_same = begun.is_open()
                && begun.digest == state.digest
                && begun.is_undoable >= state.is_undoable;
            let conn = self.runner.job.conn();
            if is_same && tables.is_intact(conn)? && !tables.has_drifted(conn, &begun.filled)? {
                let stored = ChangeRow::of(self.runner.job.conn(), id)?;
                let changes = self.counters(&state).into_iter();
                self.changes = changes
                    .filter_map(|(at, new)| {
                        Some((at, stored.iter().find(|one| one.position == new.position)?.clone()))
                    })
                    .collect();
                // The answers of the user's functions last as long as the survey.
                self.is_continued = !survey.has_begun.get();
                let version = self.runner.job.session.schema_version();
                self.update(|begun| {
                    super::verify::drift::distrust_after_change(begun, version);
                    begun.version = VERSION;
                    (begun.is_undoable, begun.preparing_token) =
                        (state.is_undoable, state.preparing_token);
                    if !state.inherits {
                        begun.disinherit();
                    }
                })?;
                if tables.activity.exists(self.runner.job.conn())? {
                    return Ok(());
                }
                self.paced(|conn| Ok(tables.activity.create(conn)?))?;
                return self.update(|_| {});
            }
            if begun.is_open() {
                self.runner
                    .job
                    .monitor
                    .note("the file or its tables have changed: the copy begins again");
            }
            super::clean_up::discard(self.runner)?;
        }
        tables
            .logs
            .iter()
            .try_for_each(|log| self.slices.check_keys(self.runner.job.conn(), log, false))?;
        state.copies = self
            .slices
            .plan
            .copies
            .iter()
            .map(|copy| self.survey_copy(copy))
            .collect::<Result<_>>()?;
        state.disk_bytes = Some(survey.disk_bytes(self.runner.job.conn())?);
        state.filled = tables.filled(self.runner.job.conn())?;
        let (mut changes, steps) = (self.counters(&state), self.slices.steps);
        let migration = self.slices.migration;
        self.runner.job.turn()?;
        let done = self.runner.transact(|conn, ledger| {
            crate::script::conflicts::checks::check_is_free(conn, migration, steps)?;
            tables.create(conn)?;
            for old in ChangeRow::of(conn, id)?
                .iter()
                .filter(|old| steps.iter().any(|step| step.position == old.position))
            {
                old.remove(conn)?;
                conn.run(
                    "begin the copies",
                    &format!("DELETE FROM {} WHERE position = ?1", ledger.table("left")),
                    [old.position],
                )?;
            }
            for (_, change) in &mut changes {
                change.n = state::next_change_number(conn)?;
                change.insert(conn)?;
            }
            state.filled.version = conn.setting("schema_version")?;
            ledger.cutover = Some(state);
            Ok(())
        })?;
        self.runner.job.pace.after_transaction(done, 0);
        self.changes = changes;
        survey.has_begun.set(true);
        Ok(())
    }

    /// Counts the rows of a copy, and decides whether ranges are the cheaper way to compute it.
    fn survey_copy(&self, copy: &CopyPlan) -> Result<CopyProgress> {
        let (conn, plan, flow) = (self.runner.job.conn(), self.slices.plan, &copy.flow);
        let count = |source: SourceId| plan.sources[source].table.count_rows(conn);
        let rows_total =
            flow.roots().map(|root| count(flow.nodes[root].source)).sum::<Result<u64, _>>()?;
        let mut by_ranges = flow.keeps_keys
            && flow.nodes.iter().all(|node| node.reach != super::analyse::lineage::Reach::Veto);
        for (source, terms, _) in flow.searches().iter().filter(|(source, _, is_forward)| {
            *is_forward && plan.sources[*source].rows > thresholds().shared_rows
        }) {
            by_ranges = by_ranges
                && !terms.is_empty()
                && is_indexed(conn, &plan.sources[*source].table.name, terms)?;
        }
        // Large groups are spread over all ranges, each of which would load them again.
        if by_ranges {
            let (roots, reached) = self.sample_reach(copy)?;
            for (source, loaded) in reached {
                by_ranges &= loaded <= 16 * roots
                    || loaded.saturating_mul(rows_total / roots) <= 8 * count(source)?;
            }
        }
        let spent_id = plan.counted_table(copy).map(|table| counter(conn, table)).transpose()?;
        Ok(CopyProgress { by_ranges, rows_total, spent_id, ..CopyProgress::default() })
    }

    /// How many rows the sample of a copy's root table has, and how many of each other source its slice would load.
    pub fn sample_reach(&self, copy: &CopyPlan) -> Result<(u64, Vec<(SourceId, u64)>)> {
        let (conn, flow, mut reached) = (self.runner.job.conn(), &copy.flow, Vec::new());
        let first = Splitter::new(self.slices.root_table(copy), 256, None).next_range(conn)?;
        let Some(range) = first else { return Ok((1, reached)) };
        for (at, node) in flow.nodes.iter().enumerate() {
            let rows =
                flow.rows(&self.slices.plan.sources, "main", at, Selection::Range(0, &range));
            let (Anchor::Node(_), Some(rows)) = (node.anchor, rows) else { continue };
            let mut counting =
                conn.prepare(&format!("SELECT count(*) FROM {rows}")).doing("count rows")?;
            let bounds = params_from_iter(range.parameters().take(counting.parameter_count()));
            reached.push((
                node.source,
                counting.query_row(bounds, |row| row.get(0)).unwrap_or(u64::MAX),
            ));
        }
        Ok((range.rows.max(1), reached))
    }

    pub fn advance(&mut self, at: usize, change: impl FnOnce(&mut CopyProgress)) -> Result<()> {
        let done = self.transact_copy(at, |_, _, tally| {
            change(&mut tally.progress);
            Ok(())
        })?;
        self.runner.job.pace.after_transaction(done, 0);
        Ok(())
    }

    /// Changes the stored state, unless that makes no difference.
    pub fn update(&mut self, change: impl FnOnce(&mut State)) -> Result<()> {
        let mut state = self.state().clone();
        change(&mut state);
        // Since `begin`, only this run has changed the schema that its session accepts.
        state.filled.version = self.runner.job.session.schema_version();
        if state != *self.state() {
            let done = self.runner.transact(|_, ledger| {
                ledger.cutover = Some(state);
                Ok(())
            })?;
            self.runner.job.pace.after_transaction(done, 0);
        }
        Ok(())
    }

    pub fn enter(&mut self, stage: Stage) -> Result<()> {
        self.update(|state| state.stage = stage)?;
        let is_proving = self.tables.activity.progress(self.runner.job.conn())?.is_proving;
        self.announce_stage(is_proving)
    }

    /// Waits for the job's turn. Returns how many rows the next transaction may have.
    pub fn turn(&mut self) -> Result<u64> {
        let share = self
            .runner
            .job
            .pace
            .tuning()
            .stage_percent
            .map(|_| (self.state().rows().1 / 100).max(1));
        Ok(self.runner.job.turn()?.min(share.unwrap_or(u64::MAX)))
    }

    /// Runs one small transaction at the job's pace.
    pub fn paced<T>(&mut self, body: impl FnOnce(&Connection) -> Result<T>) -> Result<T> {
        self.runner.job.turn()?;
        let done = self.runner.job.session.transact(body)?;
        Ok(self.runner.job.pace.after_transaction(done, 0))
    }

    pub fn count_passed(&mut self, rows: u64) {
        let (done, total) = self.state().rows();
        self.runner.job.pace.passed(rows);
        if self.is_staged() {
            self.runner.job.pace.end_after_stage(done, total);
        }
    }

    pub fn is_staged(&self) -> bool {
        self.runner.job.pace.is_staged()
    }

    /// Waits for the next of `results`, and hears the operator meanwhile.
    pub fn await_next<T>(&mut self, results: &mut Ordered<T>) -> Result<()> {
        while !results.is_ready_within(Duration::from_millis(50)) {
            self.runner.job.idle(Duration::from_millis(1))?;
        }
        self.runner.job.store_progress()?;
        self.runner.job.pace.asked_to_stop().map_or(Ok(()), |stop| Err(RunError::Stopped(stop)))
    }

    /// Those of `indexes` that do not exist.
    pub fn missing(&self, indexes: Vec<NewIndex>) -> Result<Vec<NewIndex>> {
        let mut missing = Vec::new();
        for index in indexes {
            missing.extend(
                db::definition(self.runner.job.conn(), "index", &index.name)?
                    .is_none()
                    .then_some(index),
            );
        }
        Ok(missing)
    }

    /// Refuses to skip a row if the file would then remove the only copy of its values.
    pub fn check_skipped(&self, skipped: &[Skipped]) -> Result<()> {
        let plan = self.slices.plan;
        let Some(RowFailure { at, table, key, message }) = skipped.first().map(|one| &one.failure)
        else {
            return Ok(());
        };
        let moves_rows = plan.copies.len() > 1
            && plan.objects.iter().any(|object| object.changes_rows && object.source.is_some());
        if !moves_rows && !plan.drops_data(self.slices.steps) {
            return Ok(());
        }
        let (table, key) = (ident(table), db::quote::shown(key.as_deref().unwrap_or_default()));
        let problem = format!(
            "table {table}, row ({key}): {message}; that row is not skipped, because the file would then remove its values; \
             the application's tables are unchanged: correct the row or the statement, and repeat the command"
        );
        Err(RunError::Blocked { at: at.clone(), problem })
    }
}
