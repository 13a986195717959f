//! Catches up with the application's writes to one table.
//!
//! Rows are computed before a transaction, which stores each whose input is still the same. With the time that is left,
//! the transaction computes further rows itself. Its writes are in the undo log like those of a batch.

use std::collections::{HashSet, VecDeque};
use std::time::{Duration, Instant};

use rusqlite::Connection;

use super::Round;
use super::backlog::Backlog;
use super::effort::Allowance;
use super::scratch::{Computed, Row, Scratch};
use crate::analyse::Verb;
use crate::analyse::query::guards;
use crate::analyse::rehearse::Step;
use crate::db::quote::{ident, list};
use crate::db::violation::RowError;
use crate::db::{self, DbError, Doing, Sql};
use crate::function::AskOptions;
use crate::job::error::Result;
use crate::job::state::ChangeRow;
use crate::runner::Runner;
use crate::runner::conflicts::left::{LeftRow, shown};
use crate::runner::conflicts::rules::{RowState, RowStates};
use crate::runner::conflicts::write_log::label;
use crate::runner::log::block::{Block, Fingerprint, Shape, Tables};
use crate::runner::log::emptied::Defaults;
use crate::runner::reading::Reading;
use crate::statement::key::{Key, bind, values};
use crate::statement::ledger::Ledger;

/// The most rows that are computed together, their bytes, and their time unless they call functions.
const PART_ROWS: u64 = 256;
const PART_BYTES: usize = 1 << 20;
const PART_TIME: Duration = Duration::from_millis(2);
/// The memory of the rows that wait for a transaction, and about the work on them that a kill loses.
const READY_BYTES: usize = 4 << 20;
const READY_TIME: Duration = Duration::from_secs(1);

/// A row for which a statement has failed.
pub(super) struct Failure<'s> {
    pub step: &'s Step,
    pub key: Key,
    pub error: RowError,
}

/// A row that is due.
struct Due {
    row: Row,
    /// For each filled column, whether the application has set it.
    owned: Vec<bool>,
    /// `None` before it is computed, and if the application has set all of its cells.
    computed: Option<Computed>,
}

impl Due {
    fn needs_cells(&self) -> bool {
        self.owned.contains(&false)
    }

    fn size(&self) -> usize {
        let computed = self.computed.as_ref().map_or(0, |computed| computed.cells.len());
        self.row.input.len() + self.row.cells.len() + computed
    }
}

pub(super) struct Fill<'s> {
    marks: &'s RowStates,
    steps: Vec<&'s Step>,
    /// The columns that they set, and the labels of those.
    columns: Vec<String>,
    labels: Vec<String>,
    defaults: Defaults,
    scratch: Scratch<'s>,
    ask: AskOptions,
    backlog: Backlog<'s>,
    ready: VecDeque<Due>,
    /// The most rows of the next part; the rows of the last one, and their time.
    part_rows: u64,
    last_part: (u64, Duration),
    /// What the present transaction has to record: its blocks, and for each statement the rows that it has filled for the
    /// first time.
    blocks: Vec<Block>,
    filled: Vec<u64>,
    has_listed: bool,
}

impl<'s> Fill<'s> {
    /// For those of `steps` that write the table of `marks`, if any does.
    pub fn new(
        runner: &Runner<'_, '_>,
        marks: &'s RowStates,
        steps: &'s [Step],
    ) -> Result<Option<Self>> {
        let (conn, table) = (runner.job.conn(), &marks.table);
        let steps: Vec<&Step> = steps.iter().filter(|step| step.changes(&table.name)).collect();
        let Some(first) = steps.first() else { return Ok(None) };
        let statements: Vec<_> = steps.iter().copied().filter_map(Step::batched).collect();
        let mut columns: Vec<String> = table.columns.iter().map(|one| one.name.clone()).collect();
        columns.retain(|name| statements.iter().any(|one| one.query.sets.contains(name)));
        let defaults = Defaults::of(table, &columns);
        let end = runner.counters(first.position)?.0.checkpoint_position();
        let equipment = runner.ledger.equipment(runner.job.options);
        let scratch = Scratch::new((conn, &equipment), table, (&columns, &defaults), statements)?;
        Ok(Some(Self {
            backlog: Backlog::new(conn, marks, (&columns, &defaults), end)?,
            labels: columns.iter().map(|name| label(name)).collect(),
            ask: Reading::new(runner).ask_options(),
            ready: VecDeque::new(),
            part_rows: if scratch.calls_functions() { PART_ROWS } else { 8 },
            last_part: (0, Duration::ZERO),
            blocks: Vec::new(),
            filled: vec![0; steps.len()],
            has_listed: false,
            marks,
            steps,
            columns,
            defaults,
            scratch,
        }))
    }

    pub fn is_of(&self, table: &str) -> bool {
        self.marks.table.name == table
    }

    /// Takes the key of a row that the application has written.
    pub fn add(&mut self, key: Key) {
        self.backlog.add(key);
    }

    /// About the rows that are left; 0 only if none is.
    pub fn waiting(&self) -> u64 {
        self.backlog.waiting() + self.ready.len() as u64
    }

    /// Computes about so many `rows` outside the lock.
    pub fn prepare(&mut self, reading: &Reading, rows: u64) -> Result<()> {
        let (began, mut bytes) = (Instant::now(), self.ready.iter().map(Due::size).sum::<usize>());
        while (self.ready.len() as u64) < rows
            && self.backlog.waiting() > 0
            && bytes < READY_BYTES
            && began.elapsed() < READY_TIME
        {
            let mut part = reading.snapshot(|conn| {
                self.backlog.search_marks(conn)?;
                Ok(self.read_part(conn)?)
            })?;
            self.compute(&mut part)?;
            bytes += part.iter().map(Due::size).sum::<usize>();
            self.ready.extend(part);
        }
        Ok(())
    }

    /// Stores rows in the caller's transaction, which has drained all notes. Returns whether none is left.
    pub fn store(
        &mut self,
        conn: &Connection,
        ledger: &Ledger,
        (allowance, deadline): (Allowance, Instant),
        round: &mut Round<'s>,
    ) -> Result<bool> {
        while !self.backlog.search_end(conn)? {
            if Instant::now() > deadline {
                return Ok(false);
            }
        }
        let is_spent = |round: &Round<'_>| {
            round.failure.is_some()
                || round.taken >= allowance.budget.rows
                || round.taken > 0 && Instant::now() > deadline
        };
        while let Some(earlier) = self.ready.pop_front_if(|_| !is_spent(round)) {
            round.taken += 1;
            let Some(due) = self.read(conn, &earlier.row.key)? else { continue };
            let is_same = due.row.input == earlier.row.input && due.row.key == earlier.row.key;
            if !due.needs_cells() || is_same && earlier.computed.is_some() {
                self.store_row(conn, ledger, Due { computed: earlier.computed, ..due }, round)?;
            } else {
                self.backlog.add(due.row.key);
            }
        }
        while self.backlog.is_known() && self.backlog.waiting() > 0 && !is_spent(round) {
            let mut part = self.read_part(conn)?;
            round.taken += 1;
            if part.iter().any(Due::needs_cells) && !self.may_compute(part.len(), allowance) {
                for due in part {
                    self.backlog.add(due.row.key);
                }
                break;
            }
            self.compute(&mut part)?;
            round.taken += part.len().saturating_sub(1) as u64;
            for due in part {
                if round.failure.is_none() {
                    self.store_row(conn, ledger, due, round)?;
                }
            }
        }
        Ok(round.failure.is_none() && self.waiting() == 0)
    }

    /// Whether so many `rows` may be computed under the lock. Functions are called there only if they have been fast enough
    /// for all rows that are left.
    fn may_compute(&self, rows: usize, allowance: Allowance) -> bool {
        let (measured, took) = self.last_part;
        let parts = (rows as u64 + self.waiting()).div_ceil(measured.max(1));
        let needed = took.saturating_mul(u32::try_from(parts).unwrap_or(u32::MAX));
        let is_fast = measured > 0 && needed <= allowance.time_max;
        !self.scratch.calls_functions() || allowance.may_call && is_fast
    }

    /// The rows that are due among the next keys of the backlog.
    fn read_part(&mut self, conn: &Connection) -> Result<Vec<Due>, DbError> {
        let (mut part, mut keys, mut bytes) = (Vec::new(), HashSet::new(), 0);
        for _ in 0..self.part_rows {
            let Some(key) = self.backlog.take() else { break };
            // A collation can make two keys those of the same row.
            if let Some(due) = self.read(conn, &key)?.filter(|due| keys.insert(due.row.key.clone()))
            {
                bytes += due.size();
                part.push(due);
            }
            if bytes > PART_BYTES {
                break;
            }
        }
        Ok(part)
    }

    /// The row at `key`, if it is due.
    fn read(&self, conn: &Connection, key: &Key) -> Result<Option<Due>, DbError> {
        let mark = self.marks.get(conn, key)?.filter(|mark| self.marks.is_due(mark));
        let Some(mark) = mark.filter(|mark| !has_only_failed(mark)) else { return Ok(None) };
        let Some(row) = self.scratch.read(conn, key)? else { return Ok(None) };
        // No batch has written an inserted row, and an inserted default counts as omitted.
        let cells = values(&row.cells).zip(self.defaults.values()).zip(&self.labels);
        let owned = cells.map(|((cell, default), label)| {
            mark.changed.contains(label) || mark.is_inserted && cell != default.as_ref()
        });
        Ok(Some(Due { owned: owned.collect(), row, computed: None }))
    }

    /// Computes the rows of `part`, and learns how large the next one may be.
    fn compute(&mut self, part: &mut [Due]) -> Result<()> {
        let rows: Vec<&Row> =
            part.iter().filter(|due| due.needs_cells()).map(|due| &due.row).collect();
        if rows.is_empty() {
            self.part_rows = (2 * self.part_rows).min(PART_ROWS);
            return Ok(());
        }
        let (began, count) = (Instant::now(), rows.len() as u64);
        let results = self.scratch.compute(&rows, &self.ask)?;
        self.last_part = (count, began.elapsed());
        for (due, computed) in part.iter_mut().filter(|due| due.needs_cells()).zip(results) {
            due.computed = Some(computed);
        }
        let is_slow = self.last_part.1 > PART_TIME && !self.scratch.calls_functions();
        let is_large = part.iter().map(Due::size).sum::<usize>() > PART_BYTES;
        let next = if is_slow || is_large { count / 2 } else { 2 * self.part_rows };
        self.part_rows = next.clamp(1, PART_ROWS);
        Ok(())
    }

    /// Stores the cells that are not the application's, and settles the row's mark. A row at which the file stops stays due.
    fn store_row(
        &mut self,
        conn: &Connection,
        ledger: &Ledger,
        Due { row, owned, computed }: Due,
        round: &mut Round<'s>,
    ) -> Result<(), DbError> {
        let Computed { cells, matched, failure } = computed.unwrap_or_default();
        let mut failure = failure.filter(|(number, _)| self.sets_any_of_ours(*number, &owned));
        if failure.is_none() || self.ask.skip_errors {
            match self.write(conn, ledger, (&row, &owned), &cells) {
                Ok(true) => {
                    round.written += 1;
                    let first = matched.filter(|_| self.defaults.are_in(&row.cells));
                    if let Some(number) = first {
                        self.filled[number] += 1;
                    }
                }
                Ok(false) => {}
                Err(error) => failure = Some((matched.unwrap_or(0), RowError::of(error)?)),
            }
        }
        if self.ask.skip_errors {
            self.list_failure(conn, ledger, &row.key, failure)?;
        } else if let Some((number, error)) = failure {
            round.failure = Some(Failure { step: self.steps[number], key: row.key, error });
            return Ok(());
        }
        if !owned.contains(&true) {
            return self.marks.remove(conn, &row.key);
        }
        let labels = self.labels.iter().zip(owned).filter(|(_, is_owned)| *is_owned);
        let changed = labels.map(|(label, _)| label.clone()).collect();
        self.marks.put(conn, &row.key, &RowState { changed, follow_from: 1, ..RowState::default() })
    }

    /// Whether statement `number`, or a later one, sets a cell that is not `owned` by the application.
    fn sets_any_of_ours(&self, number: usize, owned: &[bool]) -> bool {
        let later = self.steps[number..].iter().filter_map(|step| step.batched());
        let is_ours = |name| self.columns.iter().zip(owned).any(|(own, is)| own == name && !is);
        later.flat_map(|one| &one.query.sets).any(is_ours)
    }

    /// Writes those of `cells` that differ from the row's, and are not `owned`. Returns whether there are any.
    fn write(
        &mut self,
        conn: &Connection,
        ledger: &Ledger,
        (row, owned): (&Row, &[bool]),
        cells: &[u8],
    ) -> Result<bool, DbError> {
        let (what, table) = ("store a row", &self.marks.table);
        let (mut columns, mut old, mut new) = (Vec::new(), Vec::new(), Vec::new());
        for (at, (present, wanted)) in values(&row.cells).zip(values(cells)).enumerate() {
            if !owned[at] && present != wanted {
                columns.push(self.columns[at].clone());
                db::encode(present, &mut old);
                db::encode(wanted, &mut new);
            }
        }
        if columns.is_empty() {
            return Ok(false);
        }
        let numbered = columns.iter().zip(table.scan.terms.len() + 1..);
        let sets = list(numbered.map(|(name, i)| format!("{} = ?{i}", ident(name))));
        let sql = format!("UPDATE main.{} SET {sets} WHERE {}", table.sql(), table.scan.is_at());
        let mut update =
            db::absent::naming_functions(conn, || conn.prepare_cached(&sql)).doing(what)?;
        let first = row.key.bind(&mut update).doing(what)?;
        bind(&mut update, first, &new).and_then(|_| update.raw_execute()).doing(what)?;

        if ledger.settings.keeps_undo {
            let mut block = self.blocks.pop_if(|last| !last.is_full()).unwrap_or_default();
            let (table, guards) = (table.name.clone(), guards(table, &columns));
            let shape = block.number_of(Shape { table, verb: Verb::Update, columns, guards });
            block.push(shape, (row.key.clone(), None), &old, Fingerprint::default());
            self.blocks.push(block);
        }
        Ok(true)
    }

    /// Has the list of skipped rows show the present `failure` of the row at `key`, and no earlier one.
    fn list_failure(
        &mut self,
        conn: &Connection,
        ledger: &Ledger,
        key: &Key,
        failure: Option<(usize, RowError)>,
    ) -> Result<(), DbError> {
        let (table, key) = (&self.marks.table.name, shown(conn, Some(&self.marks.table), key)?);
        let sql = format!(
            "DELETE FROM {} WHERE position = ?1 AND table_name = ?2 AND key = ?3",
            ledger.table("left")
        );
        for step in &self.steps {
            let listed = (step.position, table, &key);
            self.has_listed |= conn.run("update the list of skipped rows", &sql, listed)? > 0;
        }
        let Some((number, error)) = failure else { return Ok(()) };
        let (step, table) = (self.steps[number], table.clone());
        let row =
            LeftRow { line: step.statement.line, table, key, reason: error.message, matches: None };
        self.has_listed = true;
        ledger.leave(conn, step.position, &row)
    }

    /// Adds what the present transaction has done to the undo log, and to the counters of migration `id`.
    pub fn record(
        &mut self,
        conn: &Connection,
        ledger: &mut Ledger,
        id: &str,
    ) -> Result<(), DbError> {
        let last = self.steps[self.steps.len() - 1];
        for mut block in self.blocks.drain(..) {
            // Sealing reads the rows back.
            block.seal(conn, &mut Tables::default())?;
            let statement = (last.position, last.statement.foreign_keys);
            ledger.verified = ledger.append(conn, statement, "rows", &block.encode(true)?)?;
        }
        let has_listed = std::mem::take(&mut self.has_listed);
        // The first statement of a shared pass has the counters of all.
        let mut filled = 0;
        for (step, own) in self.steps.iter().zip(&mut self.filled).rev() {
            filled += std::mem::take(own);
            if (filled > 0 || has_listed)
                && let Some(mut change) = ChangeRow::at(conn, id, step.position)?
            {
                change.counters.rows_written += std::mem::take(&mut filled);
                if has_listed {
                    let left = ledger.table("left");
                    let sql = format!("SELECT count(*) FROM {left} WHERE position = ?1");
                    change.counters.rows_skipped =
                        conn.value("count the skipped rows", &sql, [step.position])?;
                }
                change.save(conn)?;
            }
        }
        Ok(())
    }
}

/// Whether a row has its mark only because a batch has skipped it for an error.
fn has_only_failed(mark: &RowState) -> bool {
    mark.is_held && mark.note == 0 && mark.changed.is_empty()
}
