//! The progress of the copies, saved with their rows, and the counters of the statements that `status` shows.

use std::sync::OnceLock;

use rusqlite::Connection;

use crate::db::{DbError, Sql, Table};
use crate::job::error::Result;
use crate::job::session::Committed;
use crate::job::state::{self, ChangeRow};
use crate::migration::script::clauses::{Body, Filter};
use crate::script::analyse::Verb;
use crate::script::analyse::rebuild::REBUILD;
use crate::script::analyse::rehearse::Step;
use crate::script::cutover::analyse::lineage::{Role, RowAccess, Use};
use crate::script::cutover::analyse::plan::Plan;
use crate::script::cutover::index_types::ObjectId;
use crate::script::cutover::run::Cutover;
use crate::script::cutover::state::{CopyProgress, State};
use crate::script::cutover::tables::CutoverTables;
use crate::script::cutover::tables::copy_table::Applied;
use crate::script::cutover::tables::rows::RowChange;
use crate::script::cutover::tables::skipped::Heading;
use crate::script::ledger::Ledger;

/// What a transaction has done for one copy.
pub(crate) struct Tally {
    pub progress: CopyProgress,
    /// For each step, the rows that it has written since the last transaction; or in all.
    pub written: Vec<u64>,
    pub total_written: Option<Vec<u64>>,
    pub heading: Heading,
}

impl Cutover<'_, '_, '_> {
    /// A row of counters for each statement that a copy computes.
    pub fn counters(&self, state: &State) -> Vec<(usize, ChangeRow)> {
        let (plan, mut changes): (_, Vec<(usize, ChangeRow)>) = (self.slices.plan, Vec::new());
        for (at, copy) in plan.copies.iter().enumerate() {
            let object = &plan.objects[copy.object];
            let writing = object.uses.iter().filter_map(|used| match used {
                Use::Operation(at) if plan.is_computed(&plan.operations[*at]) => {
                    Some(plan.operations[*at].step)
                }
                _ => None,
            });
            for step in writing.chain([plan.last_step(copy)]).map(|step| &self.slices.steps[step]) {
                let replaces = object.source.is_none()
                    && plan.roots_of(copy).iter().any(|root| root.eq_ignore_ascii_case(&copy.name));
                let verb = step
                    .batched()
                    .map(|batched| batched.verb.as_str())
                    .filter(|verb| *verb != "insert" || !replaces);
                let change = ChangeRow::for_statement(
                    self.runner.job.id(),
                    step.position,
                    &copy.name,
                    verb.unwrap_or(REBUILD),
                );
                let rows_total = state.copies.get(at).map_or(0, |progress| progress.rows_total);
                if changes.iter().all(|(_, other)| other.position != step.position) {
                    changes.push((at, ChangeRow { rows_total, ..change }));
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
        let (plan, steps, mut changes) =
            (self.slices.plan, self.slices.steps, self.changes.clone());
        let last = &steps[self.slices.plan.last_step(&self.slices.plan.copies[at])];
        let progress = self.state().copies[at].clone();
        let counters =
            changes.iter().find(|(_, one)| one.position == last.position).map(|(_, one)| one.n);
        let mut tally = Tally {
            progress,
            written: Vec::new(),
            total_written: None,
            heading: Heading { position: last.position, line: last.statement.line, counters },
        };
        let done = self.runner.transact(|conn, ledger| {
            body(conn, ledger, &mut tally)?;
            tally.progress.rows_total = tally.progress.rows_total.max(tally.progress.rows_done);
            for (_, change) in changes.iter_mut().filter(|(copy, _)| *copy == at) {
                read_stored(conn, change)?;
                let (step, counters) = (change.position - steps[0].position, &mut change.counters);
                counters.rows_written += tally.written.get(step).copied().unwrap_or(0);
                let total = tally
                    .total_written
                    .as_ref()
                    .filter(|_| emptied_table(plan, steps, step).is_none());
                counters.rows_written = total.map_or(counters.rows_written, |all| all[step]);

                (counters.rows_passed, change.rows_total) =
                    (tally.progress.rows_done, tally.progress.rows_total);
                change.save(conn)?;
            }
            ledger.cutover.iter_mut().for_each(|state| state.copies[at] = tally.progress.clone());
            Ok(())
        })?;
        self.adopt_counters(changes);
        Ok(done)
    }

    /// Continues with `changes`, which are committed.
    pub fn adopt_counters(&mut self, changes: Vec<(usize, ChangeRow)>) {
        let sum = |changes: &[(usize, ChangeRow)]| {
            changes.iter().map(|(_, one)| one.counters.rows_written).sum::<u64>()
        };
        self.runner.rows_written =
            (self.runner.rows_written + sum(&changes)).saturating_sub(sum(&self.changes));
        self.changes = changes;
    }

    /// Records what each step has `written` when copy number `at` was computed whole once more, which skips no row.
    pub fn recount(&mut self, at: usize, written: &[u64]) -> Result<()> {
        let skipped = &self.tables.skipped;
        let done = self.transact_copy(at, |conn, _, tally| {
            tally.total_written = Some(written.to_vec());
            skipped.remove(conn, at, None)?;
            Ok(())
        })?;
        self.runner.job.pace.after_transaction(done, 0);
        Ok(())
    }

    /// Counts the rows of each table that a `DELETE` empties. No slice loads them, so none has counted them.
    pub fn count_emptied_tables(&mut self) -> Result<()> {
        let (plan, steps) = (self.slices.plan, self.slices.steps);
        for (at, change) in self.changes.clone() {
            let step = change.position - steps[0].position;
            let Some(table) = emptied_table(plan, steps, step) else { continue };
            if change.counters.rows_written == 0 {
                let rows = table.count_rows(self.runner.job.conn())?;
                let done = self.transact_copy(at, |_, _, tally| {
                    tally.written = vec![0; steps.len()];
                    tally.written[step] = rows;
                    Ok(())
                })?;
                self.runner.job.pace.after_transaction(done, 0);
            }
        }
        Ok(())
    }

    /// From now on, keeps the counters current of the statements that write each row of a copy once.
    pub fn count_rows_of_copies(&self) {
        let (plan, steps) = (self.slices.plan, self.slices.steps);
        let counted = self.changes.iter().filter(|(at, change)| {
            writes_every_row(plan, steps, plan.copies[*at].object, change.position)
        });
        self.tables.row_counts.0.get_or_init(|| counted.map(|(at, one)| (*at, one.n)).collect());
    }
}

/// The counters that equal the number of rows of a copy: the number of the copy, and that of the row of counters.
#[derive(Default)]
pub(crate) struct RowCounts(OnceLock<Vec<(usize, i64)>>);

impl RowCounts {
    /// Counts a change to copy number `at`, in the transaction that has `applied` it.
    pub fn adjust(
        &self,
        conn: &Connection,
        at: usize,
        change: &RowChange,
        applied: &Applied<'_>,
    ) -> Result<(), DbError> {
        let rows = match (change, applied) {
            (RowChange::Insert(_), Applied::Stored(_)) => 1,
            (RowChange::Delete(_), _) => -1,
            _ => return Ok(()),
        };
        self.add(conn, at, rows)
    }

    fn add(&self, conn: &Connection, at: usize, rows: i64) -> Result<(), DbError> {
        let sql =
            "UPDATE _dotfill_changes SET rows_written = max(rows_written + ?2, 0) WHERE n = ?1";
        let mut counters = self.0.get().into_iter().flatten().filter(|(copy, _)| *copy == at);
        counters.try_for_each(|(_, n)| conn.run("count a row", sql, (n, rows)).map(drop))
    }
}

impl CutoverTables<'_> {
    /// Takes the rows with `keys`, or else all rows, of copy number `at` off the list of skipped rows.
    pub fn unskip(
        &self,
        conn: &Connection,
        at: usize,
        keys: Option<&crate::script::cutover::tables::rows::RowBuffer>,
    ) -> Result<(), DbError> {
        let rows = self.skipped.remove(conn, at, keys)?;
        self.count_skipped(conn, at, -rows)
    }

    /// Corrects [`RowCounts`] for so many more skipped rows. Those of a table that is updated stay in its copy, unwritten.
    pub fn count_skipped(&self, conn: &Connection, at: usize, rows: i64) -> Result<(), DbError> {
        let stays = rows != 0 && self.copies[at].copy.former_name.is_some();
        if stays { self.row_counts.add(conn, at, -rows) } else { Ok(()) }
    }
}

/// Whether the statement at `position` writes as many rows as the file leaves in `object`: it updates all of them, or is
/// alone in filling a new table, and no later statement adds or removes any.
fn writes_every_row(plan: &Plan, steps: &[Step], object: ObjectId, position: usize) -> bool {
    let writers = plan.operations.iter().filter_map(|operation| match &operation.role {
        Role::Rows(rows) if rows.writes.contains(&object) => Some((&steps[operation.step], rows)),
        _ => None,
    });
    // The clauses of a statement whose target is `object`, and which replaces no rows.
    let clauses = |(step, rows): (_, &RowAccess)| {
        let batched = Step::batched(step).filter(|batched| batched.target.is_some());
        let clauses = batched.filter(|_| rows.writes.len() == 1).map(|batched| &batched.clauses);
        clauses.filter(|clauses| clauses.conflict.as_deref() != Some("REPLACE"))
    };
    let mut from_here =
        writers.clone().skip_while(|(step, _)| step.position < position).map(clauses);
    let is_first = writers.clone().all(|(step, _)| step.position >= position);
    let writes_all = from_here.next().flatten().is_some_and(|clauses| match &clauses.body {
        Body::Update { from: None, filter, .. } => {
            *filter == Filter::default() && clauses.conflict.is_none()
        }
        Body::Insert { upsert, .. } => {
            upsert.is_empty() && is_first && plan.objects[object].source.is_none()
        }
        _ => false,
    });
    writes_all
        && writers.clone().any(|(step, _)| step.position == position)
        && from_here.all(|later| later.is_some_and(|one| matches!(one.body, Body::Update { .. })))
}

/// The application's table whose rows step number `step` deletes without a condition, if earlier steps only update them.
fn emptied_table<'p>(plan: &'p Plan, steps: &[Step], step: usize) -> Option<&'p Table> {
    let batched = steps[step].batched()?;
    if batched.clauses.body != Body::Delete(Filter::default()) {
        return None;
    }
    let name = &batched.target.as_ref()?.name;
    let only_updates = |earlier: &Step| {
        !earlier.changes(name)
            || earlier.batched().is_some_and(|one| one.verb == Verb::Update && !one.may_replace())
    };
    let mut sources = plan.sources.iter().map(|source| &source.table);
    sources.find(|table| table.name == *name).filter(|_| steps[..step].iter().all(only_updates))
}

/// Reads the rows that a statement has written and skipped, which the last round counts only in the database.
fn read_stored(conn: &Connection, change: &mut ChangeRow) -> Result<(), DbError> {
    let sql = "SELECT rows_written, rows_skipped FROM _dotfill_changes WHERE n = ?1";
    if let Some(stored) =
        conn.first("read the checkpoint", sql, [change.n], |row| row.try_into())?
    {
        (change.counters.rows_written, change.counters.rows_skipped) = stored;
    }
    Ok(())
}

/// Marks the counters as complete, inside the switch.
pub(crate) fn complete(
    conn: &Connection,
    changes: &mut [(usize, ChangeRow)],
) -> Result<(), DbError> {
    for (_, change) in changes {
        (change.filled, change.phase) = (true, state::Phase::Following);
        read_stored(conn, change)?;
        change.save(conn)?;
    }
    Ok(())
}
