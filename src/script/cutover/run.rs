//! Joins the stages of a cut-over: begins or continues it, and brings it to its switch.

use std::sync::Arc;
use std::time::{Duration, Instant};

use rusqlite::{Connection, params_from_iter};

use super::catch_up::LAST_IMAGES;
use super::copy::Failure;
use super::flow::{Selection, is_indexed};
use super::lineage::{Anchor, Role, SHARED_ROWS_MAX, Use};
use super::plan::{Copy, Layout, Plan};
use super::shadow::Shadow;
use super::slice::Workshop;
use super::state::{Progress, Stage, State, VERSION, prefix};
use super::survey::Survey;
use super::undo::Fingerprints;
use super::unique::{Suspects, Unique};
use super::write_log::WriteLog;
use crate::db::quote::ident;
use crate::db::{self, DbError, Doing, Splitter, Sql};
use crate::job::btree::NewIndex;
use crate::job::error::{Result, RunError, Stop};
use crate::job::monitor;
use crate::job::ordered::Ordered;
use crate::job::session::Committed;
use crate::job::state::lease::Fence;
use crate::job::state::{self, ChangeKind, ChangeRow};
use crate::job::wal::checkpointing;
use crate::script::LeftRow;
use crate::script::analyse::rehearse::Step;
use crate::script::ledger::Ledger;
use crate::script::run::Runner;

/// How often all rows are computed again, and how often the switch is tried, before the cut-over gives up.
const WHOLE_ROUNDS_MAX: u32 = 3;
const SWITCHES_MAX: u32 = 100;
/// The backlog below which the switch is tried.
const NEARLY_THERE: u64 = 32;
/// For how long the backlog must grow before that is reported.
const FALLING: Duration = Duration::from_secs(5);
/// How often a prepared cut-over that follows catches up, and checks for duplicates.
const FOLLOW_EVERY: Duration = Duration::from_millis(20);
const SETTLE_EVERY: Duration = Duration::from_secs(5);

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

/// What a cut-over has in the database.
pub(super) struct Site<'p> {
    pub prefix: String,
    pub shadows: Vec<Shadow<'p>>,
    pub logs: Vec<WriteLog<'p>>,
    pub prebuilt: Vec<NewIndex>,
    pub uniques: Vec<Unique<'p>>,
    pub suspects: Suspects,
}

impl<'p> Site<'p> {
    fn new(plan: &'p Plan, prefix: String, is_undoable: bool) -> Self {
        let shadow = |(at, copy): (usize, &'p Copy)| {
            let fingerprints =
                is_undoable.then(|| Fingerprints::of(plan, copy, format!("{prefix}wrote{at}")));
            Shadow::new(copy, format!("{prefix}copy{at}"), fingerprints.flatten())
        };
        let shadows: Vec<Shadow<'p>> = plan.copies.iter().enumerate().map(shadow).collect();
        let log = |(at, columns)| {
            WriteLog::new(at, &plan.sources[at], format!("{prefix}log{at}"), columns)
        };
        let (mut prebuilt, mut uniques) = (Vec::new(), Vec::new());
        for one in &plan.prebuilt {
            let (table, step) =
                (&plan.sources[one.source].table, plan.operations[one.operation].step);
            let twin = one.index.twin(&format!("{prefix}index{}", one.operation), &table.name);
            let unique = Unique {
                index: &one.index,
                table,
                stored_in: table.name.clone(),
                ours: twin.name.clone(),
                step,
            };
            uniques.extend(one.index.is_unique.then_some(unique));
            prebuilt.push(twin);
        }
        for shadow in &shadows {
            let (copy, Layout::Table(storage)) = (shadow.copy, &shadow.copy.kind) else { continue };
            for (index, twin) in
                storage.indexes.iter().zip(shadow.indexes()).filter(|(index, _)| index.is_unique)
            {
                let creates = |role: &Role| matches!(role, Role::CreateIndex { name, .. } if name.eq_ignore_ascii_case(&index.name));
                let step = plan
                    .operations
                    .iter()
                    .rfind(|one| creates(&one.role))
                    .map_or_else(|| plan.last_step(copy), |one| one.step);
                uniques.push(Unique {
                    index,
                    table: &copy.shape.table,
                    stored_in: shadow.name.clone(),
                    ours: twin.name,
                    step,
                });
            }
        }
        let (logs, suspects) =
            (plan.tracked().into_iter().map(log).collect(), Suspects(format!("{prefix}suspects")));
        Self { prefix, shadows, logs, prebuilt, uniques, suspects }
    }

    fn create(&self, conn: &Connection) -> Result<(), DbError> {
        let what = "create the copies";
        let witness = format!(
            "CREATE TABLE {0}witness (x); INSERT INTO {0}witness (rowid) VALUES (2)",
            self.prefix
        );
        let mut tables =
            self.logs.iter().map(WriteLog::create).chain([self.suspects.create(), witness]);
        tables.try_for_each(|sql| conn.execute_batch(&sql)).doing(what)?;
        self.shadows.iter().try_for_each(|shadow| shadow.create(conn))?;
        self.logs.iter().try_for_each(|log| log.triggers(conn)?.create(conn))
    }

    /// Whether its tables exist, its triggers have recorded every write, and no rows have got other numbers.
    fn is_intact(&self, conn: &Connection) -> Result<bool, DbError> {
        let witness = format!("{}witness", self.prefix);
        let names =
            self.shadows.iter().map(|one| &one.name).chain(self.logs.iter().map(|log| &log.name));
        let fingerprints =
            self.shadows.iter().flat_map(|shadow| &shadow.fingerprints).map(|one| &one.name);
        for name in names.chain(fingerprints).chain([&self.suspects.0, &witness]) {
            if !db::has_table(conn, name)? {
                return Ok(false);
            }
        }
        for log in &self.logs {
            if !log.triggers(conn)?.lost(conn)?.is_empty() {
                return Ok(false);
            }
        }
        conn.has("look for a VACUUM", &format!("SELECT 1 FROM {witness} WHERE rowid = 2"), [])
    }
}

/// A cut-over that is running.
pub(super) struct Cutover<'c, 'r, 'a> {
    pub runner: &'c mut Runner<'r, 'a>,
    pub shop: &'c Workshop<'c>,
    pub site: &'c Site<'c>,
    pub has_indexes: bool,
    pub has_helpers: bool,
    /// By how much the next round lengthens its holds.
    pub urgency: u32,
    /// The counters of the statements, each with the number of the copy whose progress it shows.
    changes: Vec<(usize, ChangeRow)>,
}

/// What a transaction has done for one copy.
pub(super) struct Tally {
    pub progress: Progress,
    /// For each step, the rows that it has written since the last transaction; or in all.
    pub written: Vec<u64>,
    pub total_written: Option<Vec<u64>>,
    /// The position and the line of the statement under which skipped rows are listed.
    listed_under: (usize, usize),
    skipped: u64,
}

impl Tally {
    pub fn skip(
        &mut self,
        conn: &Connection,
        ledger: &Ledger,
        failure: &Failure,
    ) -> Result<(), DbError> {
        let line = failure
            .at
            .rsplit(':')
            .next()
            .and_then(|line| line.parse().ok())
            .unwrap_or(self.listed_under.1);
        let (table, key) = (failure.table.clone(), failure.key.clone().unwrap_or_default());
        let listed = format!(
            "SELECT 1 FROM {} WHERE (position, table_name, key) = (?1, ?2, ?3)",
            ledger.table("left")
        );
        self.skipped += u64::from(!conn.has(
            "list a skipped row",
            &listed,
            (self.listed_under.0, &table, &key),
        )?);
        ledger.leave(
            conn,
            self.listed_under.0,
            &LeftRow { line, table, key, reason: failure.message.clone(), matches: None },
        )
    }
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
    let (plan, options) = (&survey.plan, runner.job.options);
    let equipment = runner.ledger.equipment(options);
    let shop = Workshop {
        plan,
        steps,
        migration: runner.job.migration,
        db: runner.job.db.clone(),
        encoding: runner.job.conn().setting("encoding")?,
        equipment: &equipment,
        functions: &survey.functions,
        readers: Arc::clone(&runner.job.pace.readers),
        cancel: Arc::clone(&options.cancel),
    };
    runner.route(false)?;
    let is_undoable =
        around.is_none() && crate::script::locked::can_roll_back_after(&runner.ledger, steps);
    let site = Site::new(plan, prefix(runner.ledger.n), is_undoable);
    let (db, kicked, token) =
        (runner.job.db.clone(), runner.job.pace.wal.kicked(), runner.job.session.token());
    let mut cutover = Cutover {
        runner,
        shop: &shop,
        site: &site,
        has_indexes: false,
        has_helpers: false,
        urgency: 1,
        changes: Vec::new(),
    };
    let state = State {
        version: VERSION,
        is_part: around.is_some(),
        digest: plan.digest(),
        sizes: survey.sizes.clone(),
        small: plan.small,
        tables: plan.tables(),
        is_undoable,
        preparing_token: options.sql.prepare.then_some(token),
        ..State::default()
    };
    let outcome = checkpointing(&db, &kicked, || {
        cutover.begin(state, survey)?;
        cutover.copy_all()?;
        cutover.load_indexes()?;
        cutover.verify_all()?;
        cutover.finish(around)
    })?;
    match outcome {
        Outcome::Switched => super::end::tidy(runner),
        Outcome::Overtaken => super::end::discard(runner),
    }?;
    Ok(outcome)
}

impl Cutover<'_, '_, '_> {
    pub fn state(&self) -> &State {
        self.runner.ledger.cutover.as_ref().expect("a cut-over that has begun has a state")
    }

    /// Continues the cut-over that an earlier run has begun, if it is the same; else begins `state`.
    fn begin(&mut self, mut state: State, survey: &Survey) -> Result<()> {
        let (site, id) = (self.site, self.runner.job.id());
        if let Some(begun) = &self.runner.ledger.cutover {
            // Copies may have fingerprints that nobody needs any more, but not the other way round.
            let is_same = begun.is_open()
                && begun.digest == state.digest
                && begun.is_undoable >= state.is_undoable;
            if is_same && site.is_intact(self.runner.job.conn())? {
                let stored = ChangeRow::of(self.runner.job.conn(), id)?;
                let changes = self.counters(&state).into_iter();
                self.changes = changes
                    .filter_map(|(at, new)| {
                        Some((at, stored.iter().find(|one| one.position == new.position)?.clone()))
                    })
                    .collect();
                return self.update(|begun| {
                    (begun.is_undoable, begun.preparing_token) =
                        (state.is_undoable, state.preparing_token)
                });
            }
            if begun.is_open() {
                self.runner
                    .job
                    .monitor
                    .note("the file or its tables have changed: the copy begins again");
            }
            super::end::discard(self.runner)?;
        }
        state.copies = self
            .shop
            .plan
            .copies
            .iter()
            .map(|copy| self.survey_copy(copy))
            .collect::<Result<_>>()?;
        state.disk_bytes = Some(survey.disk_bytes(self.runner.job.conn())?);
        let (mut changes, steps) = (self.counters(&state), self.shop.steps);
        let migration = self.shop.migration;
        self.runner.job.turn()?;
        let done = self.runner.transact(|conn, ledger| {
            crate::script::check::check_is_free(conn, migration, steps)?;
            site.create(conn)?;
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
            ledger.cutover = Some(state);
            Ok(())
        })?;
        self.runner.job.pace.after_share(done, 0);
        self.changes = changes;
        Ok(())
    }

    /// Counts the rows of a copy, and decides whether ranges are the cheaper way to compute it.
    fn survey_copy(&self, copy: &Copy) -> Result<Progress> {
        let (conn, plan, flow) = (self.runner.job.conn(), self.shop.plan, &copy.flow);
        let count = |source: usize| plan.sources[source].table.count_rows(conn);
        let rows_total =
            flow.roots().map(|root| count(flow.nodes[root].source)).sum::<Result<u64, _>>()?;
        let mut by_ranges = flow.keeps_keys
            && flow.nodes.iter().all(|node| node.reach != super::lineage::Reach::Veto);
        for (source, terms, _) in flow.searches().iter().filter(|(source, _, is_forward)| {
            *is_forward && plan.sources[*source].rows > SHARED_ROWS_MAX
        }) {
            by_ranges = by_ranges
                && !terms.is_empty()
                && is_indexed(conn, &plan.sources[*source].table.name, terms)?;
        }
        // Large groups are spread over all ranges, each of which would load them again.
        let first = if by_ranges {
            Splitter::new(self.shop.root_table(copy), 256, None).next_range(conn)?
        } else {
            None
        };
        for (at, node) in
            flow.nodes.iter().enumerate().filter(|(_, node)| matches!(node.anchor, Anchor::Node(_)))
        {
            let Some((range, rows)) = first.as_ref().and_then(|range| {
                Some((range, flow.rows(&plan.sources, "main", at, Selection::Range(0, range))?))
            }) else {
                continue;
            };
            let mut counting =
                conn.prepare(&format!("SELECT count(*) FROM {rows}")).doing("count rows")?;
            let bounds = range.parameters().take(counting.parameter_count());
            let loaded: u64 =
                counting.query_row(params_from_iter(bounds), |row| row.get(0)).unwrap_or(u64::MAX);
            by_ranges &= loaded <= 16 * range.rows
                || loaded.saturating_mul(rows_total / range.rows.max(1)) <= 8 * count(node.source)?;
        }
        Ok(Progress { by_ranges, rows_total, ..Progress::default() })
    }

    /// A row of counters for each statement that a copy computes.
    fn counters(&self, state: &State) -> Vec<(usize, ChangeRow)> {
        let (plan, mut changes): (_, Vec<(usize, ChangeRow)>) = (self.shop.plan, Vec::new());
        for (at, copy) in plan.copies.iter().enumerate() {
            let object = &plan.objects[copy.object];
            let writing = object.uses.iter().filter_map(|used| match used {
                Use::Operation(at) if plan.is_computed(&plan.operations[*at]) => {
                    Some(plan.operations[*at].step)
                }
                _ => None,
            });
            for step in writing.chain([plan.last_step(copy)]).map(|step| &self.shop.steps[step]) {
                let replaces = object.source.is_none()
                    && plan.roots_of(copy).iter().any(|root| root.eq_ignore_ascii_case(&copy.name));
                let verb = step
                    .batched()
                    .map(|batched| batched.verb.as_str())
                    .filter(|verb| *verb != "insert" || !replaces);
                let change = ChangeRow::new(
                    0,
                    self.runner.job.id(),
                    step.position,
                    &copy.name,
                    verb.unwrap_or("rebuild"),
                );
                let rows_total = state.copies.get(at).map_or(0, |progress| progress.rows_total);
                if changes.iter().all(|(_, other)| other.position != step.position) {
                    changes.push((
                        at,
                        ChangeRow { kind: ChangeKind::Statement, rows_total, ..change },
                    ));
                }
            }
        }
        changes
    }

    /// Runs `body` in a transaction that also saves the progress of copy number `at` and the counters of its statements.
    pub fn transact_copy(
        &mut self,
        at: usize,
        body: impl FnOnce(&Connection, &Ledger, &mut Tally) -> Result<()>,
    ) -> Result<Committed<()>> {
        let (steps, mut changes) = (self.shop.steps, self.changes.clone());
        let last = &steps[self.shop.plan.last_step(&self.shop.plan.copies[at])];
        let progress = self.state().copies[at].clone();
        let mut tally = Tally {
            progress,
            written: Vec::new(),
            total_written: None,
            listed_under: (last.position, last.statement.line),
            skipped: 0,
        };
        let done = self.runner.transact(|conn, ledger| {
            body(conn, ledger, &mut tally)?;
            tally.progress.rows_total = tally.progress.rows_total.max(tally.progress.rows_done);
            for (_, change) in changes.iter_mut().filter(|(copy, _)| *copy == at) {
                let (step, counters) = (change.position - steps[0].position, &mut change.counters);
                counters.rows_written += tally.written.get(step).copied().unwrap_or(0);
                counters.rows_written =
                    tally.total_written.as_ref().map_or(counters.rows_written, |all| all[step]);
                counters.rows_skipped +=
                    if change.position == last.position { tally.skipped } else { 0 };
                (counters.rows_passed, change.rows_total) =
                    (tally.progress.rows_done, tally.progress.rows_total);
                change.save(conn)?;
            }
            ledger.cutover.iter_mut().for_each(|state| state.copies[at] = tally.progress.clone());
            Ok(())
        })?;
        let sum = |changes: &[(usize, ChangeRow)]| {
            changes.iter().map(|(_, one)| one.counters.rows_written).sum::<u64>()
        };
        self.runner.rows_written += sum(&changes).saturating_sub(sum(&self.changes));
        self.changes = changes;
        Ok(done)
    }

    pub fn advance(&mut self, at: usize, change: impl FnOnce(&mut Progress)) -> Result<()> {
        let done = self.transact_copy(at, |_, _, tally| Ok(change(&mut tally.progress)))?;
        self.runner.job.pace.after_share(done, 0);
        Ok(())
    }

    /// Changes the stored state, unless that makes no difference.
    pub fn update(&mut self, change: impl FnOnce(&mut State)) -> Result<()> {
        let mut state = self.state().clone();
        change(&mut state);
        if state != *self.state() {
            let done = self.runner.transact(|_, ledger| Ok(ledger.cutover = Some(state)))?;
            self.runner.job.pace.after_share(done, 0);
        }
        Ok(())
    }

    pub fn enter(&mut self, stage: Stage) -> Result<()> {
        self.update(|state| state.stage = stage)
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
        Ok(self.runner.job.pace.after_share(done, 0))
    }

    pub fn count_passed(&mut self, rows: u64) {
        let (done, total) = self.state().rows();
        self.runner.job.pace.passed(rows);
        if self.is_staged() {
            self.runner.job.pace.end_after_stage(done, total);
        }
    }

    fn is_staged(&self) -> bool {
        self.runner.job.pace.tuning().stage_percent.is_some_and(|percent| percent < 100.0)
    }

    /// Waits for the next of `results`, and hears the operator meanwhile.
    pub fn await_next<T>(&mut self, results: &mut Ordered<T>) -> Result<()> {
        while !results.is_ready_within(Duration::from_millis(50)) {
            self.runner.job.idle(Duration::from_millis(1))?;
        }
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
    pub fn check_skipped(&self, skipped: &[Failure]) -> Result<()> {
        let plan = self.shop.plan;
        let Some(Failure { at, table, key, message }) = skipped.first() else { return Ok(()) };
        let moves_rows = plan.copies.len() > 1
            && plan.objects.iter().any(|object| object.changes_rows && object.source.is_some());
        if !moves_rows && !plan.drops_data(self.shop.steps) {
            return Ok(());
        }
        let (table, key) = (ident(table), db::quote::shown(key.as_deref().unwrap_or_default()));
        let problem = format!(
            "table {table}, row ({key}): {message}; that row is not skipped, because the file would then remove its values; \
             the application's tables are unchanged: correct the row or the statement, and repeat the command"
        );
        Err(RunError::Blocked { at: at.clone(), problem })
    }

    /// Catches up until the switch succeeds; or, for `--prepare`, until it would.
    fn finish(&mut self, around: Option<Around<'_>>) -> Result<Outcome> {
        let prepares = self.runner.job.options.sql.prepare && around.is_none();
        if self.is_staged() && !prepares && around.is_none() {
            return Err(RunError::Stopped(Stop::Stage(
                "--stage stops before the switch".to_owned(),
            )));
        }
        if self.state().stage != Stage::Prepared || !prepares {
            self.enter(Stage::CatchingUp)?;
        }
        self.runner.job.pace.stage(monitor::Stage::Deriving, 0, 0);
        if prepares {
            self.build_helpers()?;
        }
        let mut is_settled = true;
        while !self.state().is_distinct && is_settled {
            let has_all = self.search_duplicates()?;
            self.update(|state| state.is_distinct = has_all)?;
            is_settled = has_all || self.converge(&mut Self::settle)?;
        }
        if prepares {
            return Err(self.stay_prepared()?);
        }
        let is_switched = is_settled && self.converge(&mut |this| this.switch(around))?;
        Ok(if is_switched { Outcome::Switched } else { Outcome::Overtaken })
    }

    /// Catches up, and makes an `attempt` whenever little is left, until one succeeds. Returns false if it gives up.
    fn converge(&mut self, attempt: &mut dyn FnMut(&mut Self) -> Result<bool>) -> Result<bool> {
        let (mut whole_rounds, mut attempts) = (0, 0);
        let mut least = (u64::MAX, Instant::now());
        while whole_rounds <= WHOLE_ROUNDS_MAX && attempts < SWITCHES_MAX {
            let round = self.round()?;
            whole_rounds += u32::from(round.was_whole);
            if round.backlog < least.0 || round.backlog <= LAST_IMAGES {
                least = (round.backlog, Instant::now());
            }
            self.report_falling(least.1.elapsed() > FALLING)?;
            // The switch is shortest once further rounds gain nothing.
            let left = self.site.backlog(self.runner.job.conn())?;
            if left <= NEARLY_THERE || left <= LAST_IMAGES && left * 2 > round.backlog {
                if attempt(self)? {
                    return Ok(true);
                }
                attempts += 1;
            }
        }
        Ok(false)
    }

    fn report_falling(&mut self, is_falling: bool) -> Result<()> {
        if is_falling && !self.state().is_falling_behind {
            self.runner.job.monitor.warn(
                "the application writes faster than the copy catches up; raise --hold-ms, or let the application write less for a while",
            );
        }
        self.update(|state| state.is_falling_behind = is_falling)
    }

    /// Takes every write into the copies, and fails for a row that the file would refuse now.
    fn settle(&mut self) -> Result<bool> {
        let (site, shop, skips) = (self.site, self.shop, self.runner.job.options.sql.skip_errors);
        self.paced(|conn| site.settle(conn, shop, skips))
    }

    /// Records that only the switch is left, and follows if that is asked for. Returns why the job stops.
    fn stay_prepared(&mut self) -> Result<RunError> {
        let mut seconds = None;
        // A file that cannot catch up is prepared all the same: the operator may stop the application first.
        self.converge(&mut |this| {
            seconds = this.rehearse_switch()?;
            Ok(seconds.is_some())
        })?;
        self.update(|state| (state.stage, state.switch_seconds) = (Stage::Prepared, seconds))?;
        if self.runner.job.options.follow {
            self.runner.job.monitor.note("prepared: catching up until `dotfill run` switches");
            self.runner.job.pace.stage(monitor::Stage::Following, 0, 0);
            self.follow()?;
        }
        Ok(RunError::Stopped(Stop::Stage(
            "prepared: the same command without --prepare switches".to_owned(),
        )))
    }

    /// Keeps catching up until another run asks for the lease.
    fn follow(&mut self) -> Result<()> {
        let (mut settled, mut least) = (Instant::now(), (u64::MAX, Instant::now()));
        while self.runner.job.session.fence()? == Fence::Ours {
            let (began, round) = (Instant::now(), self.round()?);
            if round.backlog < least.0 || round.backlog <= LAST_IMAGES || round.was_whole {
                least = (round.backlog, Instant::now());
            }
            self.report_falling(least.1.elapsed() > FALLING)?;
            if round.backlog > 0 && settled.elapsed() > SETTLE_EVERY && self.settle()? {
                settled = Instant::now();
            }
            let until =
                Instant::now() + if round.was_whole { began.elapsed() * 4 } else { Duration::ZERO };
            while round.backlog <= LAST_IMAGES || round.was_whole {
                self.runner.job.idle(FOLLOW_EVERY)?;
                if Instant::now() >= until || self.runner.job.session.fence()? != Fence::Ours {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Marks the counters as complete, inside the switch.
    pub fn completed_changes(&self) -> Vec<ChangeRow> {
        let complete = |(_, change): &(usize, ChangeRow)| ChangeRow {
            filled: true,
            phase: state::Phase::Following,
            ..change.clone()
        };
        self.changes.iter().map(complete).collect()
    }
}
