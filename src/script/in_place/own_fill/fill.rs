//! Recomputes an own fill's new columns for the rows of one table that the application has written during the fill.
//!
//! The written rows are recomputed in *parts*, which are groups of up to `PART_ROWS` rows. First their new cells are
//! reset to the defaults. Then each statement is evaluated and its values are stored, on the table itself. One
//! transaction does all of that, unless a statement calls the user's functions. Such a statement is evaluated between
//! two transactions, and the second transaction removes from the part any rows that were written meanwhile. A row keeps
//! its *mark*, which records that the application has written it, until the last statement has run.
//!
//! Terms in this file:
//!
//! - The *backlog* is the list of written rows that still wait to be computed again.
//! - A *proposal* is one row's key, with its old values and the new values that the statement has computed.
//! - The *user's functions* are SQL functions that the user has supplied to dotfill. They may be slow or costly.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use rusqlite::{Connection, params_from_iter};

use super::backlog::Backlog;
use super::catch_up::Round;
use super::earlier::OwnCells;
use super::effort::Allowance;
use super::inputs::Inputs;
use crate::analyse::Batched;
use crate::analyse::rehearse::Step;
use crate::connection::{read_clock, set_instant};
use crate::db::quote::{all, ident, list};
use crate::db::violation::RowError;
use crate::db::{self, Datum, DbError, Doing, Sql};
use crate::function::AskOptions;
use crate::in_place::proposal::{Piece, Verdict};
use crate::in_place::propose::Evaluation;
use crate::job::error::{Result, RunError};
use crate::job::state::ChangeRow;
use crate::runner::Runner;
use crate::runner::conflicts::left::{LeftRow, shown};
use crate::runner::conflicts::rules::{RowState, RowStates};
use crate::runner::log::emptied::Defaults;
use crate::runner::reading::Reading;
use crate::statement::key::{Key, bind};
use crate::statement::ledger::{Ledger, reserved};

const WHAT: &str = "fill a row that the application has written";
/// The maximum number of rows in a part, and the time that a part should take under the lock.
const PART_ROWS: usize = 256;
const PART_TIME: Duration = Duration::from_millis(2);

/// A row for which a statement has failed.
pub(super) struct Failure<'s> {
    pub step: &'s Step,
    pub key: Key,
    pub error: RowError,
}

/// A row that is being computed. Its fields refer to statements by their index in [`Fill::statements`].
struct Row {
    key: Key,
    /// The row's key as the application has spelled it. A collation may allow several spellings.
    written: Key,
    /// The row's mark when its part began. Any later write that fires triggers changes the mark, and is detected by
    /// that.
    mark: RowState,
    /// Whether the row's new cells had only their defaults when its part began.
    was_empty: bool,
    own_cells: OwnCells,
    /// The values of the cells that the row is computed from, as they were at the end of the last transaction, if its
    /// part spans several transactions. Comparing them detects a write that fired no trigger.
    cells: Vec<u8>,
    /// The last statement whose condition has matched the row.
    matched: Option<usize>,
    /// The statement that has failed for the row, with its error. Later statements skip the row.
    failure: Option<(usize, RowError)>,
}

#[derive(Default)]
struct Part {
    rows: Vec<Row>,
    /// The index of the next statement to run, and that statement's proposals if it was evaluated outside the lock.
    next: usize,
    proposed: Option<Piece>,
    /// The value of `'now'` for these rows, if the migration reads the clock. It is no earlier than the application's
    /// last write to any of them.
    instant: Option<String>,
}

pub(super) struct Fill<'s> {
    marks: &'s RowStates,
    statements: Vec<(&'s Step, &'s Batched)>,
    /// The new columns with their defaults. `reset_sql` stores those defaults in one row.
    defaults: Vec<(String, Datum)>,
    reset_sql: String,
    /// Whether the new columns have their final names, because an [earlier](super::earlier) release has begun the fill.
    /// Each part must then be finished within one transaction.
    is_visible: bool,
    ask: AskOptions,
    backlog: Backlog<'s>,
    /// An unfinished part whose next statement calls the user's functions, and so is evaluated outside the lock.
    part: Option<Part>,
    /// The maximum number of rows in the next part.
    part_rows: usize,
    /// The number of rows for which functions were last called, and how long those calls took.
    last_calls: (usize, Duration),
    /// For each statement, the number of rows that the present transaction has filled for the first time, and must add
    /// to that statement's count of written rows.
    filled: Vec<u64>,
    has_listed: bool,
}

impl<'s> Fill<'s> {
    /// Prepares to catch up with the table of `marks`. It will apply those of `updates` that write that table.
    pub fn new(runner: &Runner<'_, '_>, marks: &'s RowStates, updates: &'s [Step]) -> Result<Self> {
        let table = &marks.table;
        let own = updates.iter().filter(|step| step.changes(&table.name));
        let statements: Vec<_> = own.filter_map(|step| Some((step, step.batched()?))).collect();
        let mut columns: Vec<String> =
            table.columns.iter().map(|column| column.name.to_string()).collect();
        columns.retain(|name| {
            reserved::is_reserved(name)
                || statements.iter().any(|(_, batched)| batched.query.sets.contains(name))
        });
        let values = Defaults::of(table, &columns).values().to_vec();
        let defaults: Vec<_> = columns.into_iter().zip(values).collect();
        let sets = list(defaults.iter().map(|(name, value)| format!("{} = {value}", ident(name))));
        let is_empty = all(defaults.iter().map(|(name, value)| {
            table.affinity_of(name).identical_sql(&ident(name), &value.to_string())
        }));
        let (name, is_at) = (table.sql(), table.scan.is_at());
        Ok(Self {
            backlog: Backlog::new(runner.job.conn(), marks)?,
            reset_sql: format!("UPDATE main.{name} SET {sets} WHERE {is_at} AND NOT ({is_empty})"),
            is_visible: !runner.ledger.has_reserved_columns(),
            ask: Reading::new(runner).ask_options(),
            part: None,
            part_rows: 4,
            last_calls: (0, Duration::ZERO),
            filled: vec![0; statements.len()],
            has_listed: false,
            marks,
            statements,
            defaults,
        })
    }

    pub fn is_of(&self, table: &str) -> bool {
        self.marks.table.name.as_str() == table
    }

    /// Adds a row that the application has written to the backlog.
    pub fn add(&mut self, key: Key) {
        self.backlog.add(key);
    }

    /// Rebuilds the backlog from the marks. Call this after adding marks whose keys were not passed to `add`.
    pub fn search_again(&mut self, conn: &Connection) -> Result<(), DbError> {
        self.backlog = Backlog::new(conn, self.marks)?;
        Ok(())
    }

    /// Estimates the number of rows that are left. The result is 0 only if no row is left.
    pub fn waiting(&self) -> u64 {
        self.backlog.waiting() + self.part.as_ref().map_or(0, |part| part.rows.len() as u64)
    }

    /// Evaluates the next statement of the unfinished part, if there is one. That calls the user's functions, so `conn`
    /// must be outside a transaction.
    pub fn call_functions(&mut self, conn: &Connection) -> Result<()> {
        let Some(mut part) = self.part.take() else { return Ok(()) };
        if part.proposed.is_none() {
            part.proposed = Some(self.evaluate(conn, &mut part)?);
        }
        self.part = Some(part);
        Ok(())
    }

    /// Fills rows in the caller's transaction, which must already have turned all writes that the triggers have
    /// recorded into marks. Returns true if no row is left.
    pub fn store(
        &mut self,
        conn: &Connection,
        ledger: &Ledger,
        inputs: &Inputs,
        allowance: Allowance,
        deadline: Instant,
        round: &mut Round<'s>,
    ) -> Result<bool> {
        // The check that admitted this own fill has shown that its statements fire none of the application's triggers.
        // That check has not examined a table that no statement updates, so triggers stay off for such a table.
        db::fire_triggers(conn, !self.statements.is_empty())?;
        while self.waiting() > 0
            && round.failure.is_none()
            && round.taken < allowance.budget.rows
            && (round.taken == 0 || Instant::now() <= deadline)
        {
            let began = Instant::now();
            let mut part = match self.part.take() {
                Some(part) => self.drop_written_rows(conn, inputs, part)?,
                None => self.begin_part(conn, ledger, inputs, round)?,
            };
            let is_done = self.run_statements(conn, &mut part, allowance)?;
            let table = &self.marks.table.name;
            inputs.note(
                conn,
                table,
                part.rows.iter().map(|row| row.written.position()).collect(),
            )?;
            if !is_done {
                for row in &mut part.rows {
                    row.cells = inputs.read_cells(conn, table, &row.key)?;
                }
                // The next part gets the full size, so that the user's functions have enough rows to work on.
                (self.part, self.part_rows) = (Some(part), PART_ROWS);
                break;
            }
            let is_slow = began.elapsed() > PART_TIME && !part.rows.is_empty();
            let rows = if is_slow { part.rows.len() / 2 } else { 2 * self.part_rows };
            let calls_outside = self.last_calls.0 > 0 && !self.is_visible;
            self.part_rows = if calls_outside { PART_ROWS } else { rows.clamp(1, PART_ROWS) };
            part.rows.into_iter().try_for_each(|row| self.end_row(conn, ledger, row, round))?;
        }
        Ok(round.failure.is_none() && self.waiting() == 0)
    }

    /// Takes the next keys from the backlog. The rows that must be computed again (those that are *due*) are reset to
    /// their defaults, and form the part. The marks of the other rows are removed.
    fn begin_part(
        &mut self,
        conn: &Connection,
        ledger: &Ledger,
        inputs: &Inputs,
        round: &mut Round<'s>,
    ) -> Result<Part, DbError> {
        let table = &self.marks.table;
        let (columns, is_at) = (table.scan.columns(), table.scan.is_at());
        let find_sql = format!("SELECT {columns} FROM main.{} WHERE {is_at}", table.sql());
        let (mut part, mut keys, mut settled) = (Part::default(), HashSet::new(), Vec::new());
        for _ in 0..self.part_rows {
            let Some(written) = self.backlog.take(conn)? else { break };
            let Some(mark) = self.marks.get(conn, &written)? else { continue };
            // The row's own spelling of its key is used, because a collation can make two different keys find the same
            // row.
            let key =
                conn.first(WHAT, &find_sql, params_from_iter(written.position().0), |row| {
                    Ok(Key::in_row(row, 0..table.scan.terms.len()))
                })?;
            let is_due = self.marks.is_due(&mark) && !has_only_failed(&mark);
            settled.extend(key.is_none().then(|| written.position()));
            let Some(key) = key.filter(|_| is_due) else {
                round.taken += 1;
                if mark.follow_from == 0 {
                    self.marks.remove(conn, &written)?;
                }
                continue;
            };
            if keys.insert(key.clone()) {
                let defaults = if self.is_visible { &self.defaults[..] } else { &[] };
                let own_cells = OwnCells::read(conn, self.marks, &key, &mark, defaults)?;
                let was_empty =
                    conn.run(WHAT, &self.reset_sql, params_from_iter(key.position().0))? == 0;
                let (cells, matched, failure) = Default::default();
                part.rows.push(Row {
                    key,
                    written,
                    mark,
                    was_empty,
                    own_cells,
                    cells,
                    matched,
                    failure,
                });
            } else {
                settled.push(written.position());
            }
        }
        inputs.note(conn, &table.name, settled)?;
        let reads_clock = ledger.own_fill().is_some_and(|fill| fill.reads_clock);
        Ok(Part { instant: reads_clock.then(|| read_clock(0)), ..part })
    }

    /// Removes the rows from `part` that the application has written since the last transaction. Those rows are back in
    /// the backlog, and will be computed in a later part.
    fn drop_written_rows(
        &mut self,
        conn: &Connection,
        inputs: &Inputs,
        mut part: Part,
    ) -> Result<Part, DbError> {
        for row in std::mem::take(&mut part.rows) {
            if self.marks.get(conn, &row.key)?.as_ref() != Some(&row.mark) {
                continue;
            }
            if inputs.read_cells(conn, &self.marks.table.name, &row.key)? == row.cells {
                part.rows.push(row);
            } else {
                // The cells have changed but the mark has not, so the write has fired no trigger.
                self.backlog.add(row.key);
            }
        }
        Ok(part)
    }

    /// Applies the remaining statements to `part` under the lock. Returns false if it has stopped at a statement that
    /// must be evaluated outside the lock.
    fn run_statements(
        &mut self,
        conn: &Connection,
        part: &mut Part,
        allowance: Allowance,
    ) -> Result<bool> {
        while part.next < self.statements.len() && !part.rows.is_empty() {
            let batched = self.statements[part.next].1;
            let piece = match part.proposed.take() {
                Some(piece) => piece,
                None if batched.query.calls.is_empty() || self.may_call(part, allowance) => {
                    self.evaluate(conn, part)?
                }
                None => return Ok(false),
            };
            store_proposals(conn, batched, piece, part)?;
            part.next += 1;
        }
        Ok(true)
    }

    /// Whether the user's functions may be called under the lock. At the speed of their last calls, all remaining rows
    /// must fit into the transaction's time.
    fn may_call(&self, part: &Part, allowance: Allowance) -> bool {
        let (measured, took) = self.last_calls;
        let parts = (part.rows.len() as u64 + self.waiting()).div_ceil(measured.max(1) as u64);
        let needed = took.saturating_mul(u32::try_from(parts).unwrap_or(u32::MAX));
        self.is_visible || allowance.may_call && measured > 0 && needed <= allowance.time_max
    }

    /// Evaluates the next statement for the rows of `part`. If the proposals grow too large to hold at once, the
    /// remaining rows return to the backlog.
    fn evaluate(&mut self, conn: &Connection, part: &mut Part) -> Result<Piece> {
        let (query, began) = (&self.statements[part.next].1.query, Instant::now());
        part.instant.iter().try_for_each(|instant| set_instant(conn, instant))?;
        let rows = part.rows.iter().filter(|row| row.failure.is_none());
        let keys: Vec<Key> = rows.map(|row| row.key.clone()).collect();
        let evaluation = Evaluation { query, skipped: &HashSet::new() };
        let pass = || Ok(evaluation.keys(conn, &keys)?);
        let (piece, done) = query.calls.resolver(self.ask.clone()).resolve::<_, RunError>(pass)?;
        for row in part.rows.extract_if(.., |row| keys[done..].contains(&row.key)) {
            row.own_cells.restore(conn, self.marks, &row.key)?;
            self.backlog.add(row.key);
        }
        if !query.calls.is_empty() {
            self.last_calls = (done, began.elapsed());
        }
        Ok(piece)
    }

    /// Updates or removes the mark of a row on which all statements have run. If the row has failed and that stops the
    /// migration, it keeps its mark, so the next run computes it again.
    fn end_row(
        &mut self,
        conn: &Connection,
        ledger: &Ledger,
        Row { key, was_empty, own_cells, matched, failure, .. }: Row,
        round: &mut Round<'s>,
    ) -> Result<(), DbError> {
        round.taken += 1;
        own_cells.restore(conn, self.marks, &key)?;
        let failure = failure.filter(|_| own_cells.count() < self.defaults.len());
        if self.ask.skip_errors {
            self.list_failure(conn, ledger, &key, failure)?;
        } else if let Some((number, error)) = failure {
            round.failure.get_or_insert(Failure { step: self.statements[number].0, key, error });
            return Ok(());
        }
        if let Some(number) = matched {
            round.written += 1;
            self.filled[number] += u64::from(was_empty);
        }
        match own_cells.to_mark() {
            Some(mark) => self.marks.put(conn, &key, &mark),
            None => self.marks.remove(conn, &key),
        }
    }

    /// Updates the list of skipped rows for the row at `key`: removes its earlier entries, and adds `failure` if there
    /// is one.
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
        for (step, _) in &self.statements {
            let listed = (step.position, table, &key);
            self.has_listed |= conn.run("update the list of skipped rows", &sql, listed)? > 0;
        }
        let Some((number, error)) = failure else { return Ok(()) };
        let (step, table) = (self.statements[number].0, table.clone());
        let reason = reserved::with_file_names(&error.message);
        let row =
            LeftRow { line: step.statement.line, table: table.into(), key, reason, matches: None };
        self.has_listed = true;
        ledger.leave(conn, step.position, &row)
    }

    /// Adds what the present transaction has done to the stored counts of written and skipped rows of migration `id`.
    pub fn record(&mut self, conn: &Connection, ledger: &Ledger, id: &str) -> Result<(), DbError> {
        let has_listed = std::mem::take(&mut self.has_listed);
        // If several statements share one pass over the table, the first of them holds the counts for all.
        let mut filled = 0;
        for ((step, _), own) in self.statements.iter().zip(&mut self.filled).rev() {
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

/// Stores the proposals in `piece` for the rows that are still in `part`. `batched` is the part's next statement.
fn store_proposals(
    conn: &Connection,
    batched: &Batched,
    mut piece: Piece,
    part: &mut Part,
) -> Result<(), DbError> {
    let sql = batched.query.store_sql(&batched.clauses);
    let mut store = db::absent::naming_functions(conn, || conn.prepare_cached(&sql)).doing(WHAT)?;
    for proposal in &piece.proposals.rows {
        let Some(row) = part.rows.iter_mut().find(|row| row.key == proposal.key) else { continue };
        let error = if let Some(Verdict::Failed(error)) = piece.verdicts.remove(&row.key) {
            Some(error)
        } else {
            let first = row.key.bind(&mut store).doing(WHAT)?;
            bind(&mut store, first, piece.proposals.new_values(proposal)).doing(WHAT)?;
            store.raw_execute().doing(WHAT).err().map(RowError::of).transpose()?
        };
        match error {
            Some(error) => row.failure = Some((part.next, error)),
            None => row.matched = Some(part.next),
        }
    }
    Ok(())
}

/// Whether a row has its mark only because a batch has skipped it for an error.
fn has_only_failed(mark: &RowState) -> bool {
    mark.is_held && mark.note == 0 && mark.changed.is_empty()
}
