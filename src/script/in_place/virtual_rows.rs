//! Runs a slow `UPDATE` or `DELETE` of a full-text table or an R-tree in batches of rowids.
//!
//! A virtual table has no triggers that could report the application's writes. So a reader only
//! finds the rowids, and each transaction runs the statement itself on some of them: every row is
//! judged once, by the values that it has at that moment.
//!
//! Rows beyond the last one that matched at the start are left alone.
//!
//! The statement is one transaction if batches could change its result, or would each repeat a
//! subquery. That is so if it sets the rowid, reads other rows of its table, uses `rank`, a prefix
//! query or `random()`, compares with `'now'`, or has `FROM` or a subquery that is not a lookup by
//! an index. With an explicit `--max-lock`, dotfill first times the search for the rows of such a
//! statement, and refuses the file before its first write if that takes twice the limit.

use std::time::{Duration, Instant};

use rusqlite::Connection;

use crate::analyse::rehearse::{How, Step};
use crate::analyse::{Verb, counts, settings};
use crate::db::explain::query_plan;
use crate::db::quote::{ident, list};
use crate::db::{self, DbError, Sql};
use crate::job::budget::rows_within;
use crate::job::deadline;
use crate::job::error::Result;
use crate::job::monitor::Stage;
use crate::job::options::RunOptions;
use crate::job::pace::{Batch, BatchKind};
use crate::job::state::{self, ChangeRow, Phase};
use crate::locked::statement::{failure, note_unrecorded};
use crate::migration::script::{Action, ParsedSql, Temporary};
use crate::runner::Runner;
use crate::runner::reading::Reading;
use crate::statement::ledger::{Current, Ledger};
use crate::text::clauses::Body;
use crate::text::name::SqlName;
use crate::text::table::CreateVirtualTable;

const WHAT: &str = "run a statement on a virtual table";
/// The rowids that are in memory at once.
const ROWS_READ: u64 = 200_000;
/// About how much text is indexed in a millisecond, and what a row counts besides its text.
const BYTES_PER_MS: u64 = 16 << 10;
const ROW_BYTES: usize = 128;

/// Marks those `steps` of a file in place that are slow, and whose rows do not depend on each other.
/// A step that refills a virtual table loses its batches instead.
pub(crate) fn mark(
    conn: &Connection,
    ledger: &Ledger,
    steps: &mut [Step],
    options: &RunOptions,
) -> Result<(), DbError> {
    for step in steps.iter_mut().skip(ledger.current().is_some().into()) {
        let is_refill = step.refilled_table().is_some() && !step.calls_functions;
        if let Some(batched) =
            step.batched().filter(|batched| is_refill && batched.target.is_none())
        {
            step.how = How::Plain { effects: batched.effects.clone(), reads: batched.reads() };
        }
    }

    // These statements rely on sharing a transaction with their neighbours.
    let needs_neighbours = |step: &Step| {
        step.dropped_table().is_some()
            || counts::are_read_by(step)
            || step.refilled_table().is_some() && step.batched().is_none()
    };
    for at in 0..steps.len() {
        let Some(walk) = Walk::of(&steps[at]) else { continue };
        // `conflicts::virtual_tables` compares such a table in the transaction that empties it.
        let is_table = |name: &String| name == walk.table;
        let copies = |step: &Step| step.reads().keys().any(is_table) && !step.changes(walk.table);
        steps[at].walks_virtual_table = at == 0 && ledger.virtual_rowids().is_some()
            || walk.can_divide_table(conn)?
                && walk.treats_each_row_alone(conn)?
                && !steps.iter().any(needs_neighbours)
                && !ledger.virtual_digests.keys().any(is_table)
                && !steps[..at].iter().any(copies)
                && walk.is_slow(conn, options);
    }
    Ok(())
}

/// Whether `step` runs as it is written, and is an `UPDATE` or a `DELETE` that [`mark`] may divide.
pub(crate) fn has_simple_form(step: &Step) -> bool {
    Walk::of(step).is_some()
}

/// The verb of a marked `step`, and the number of rows that it matches now.
pub(crate) fn count(conn: &Connection, step: &Step) -> Result<(Verb, u64), DbError> {
    let walk = Walk::of(step).expect("the step is marked");
    Ok((walk.verb, walk.survey(conn)?.0))
}

/// Runs a marked `step`, from its checkpoint.
pub(crate) fn run(runner: &mut Runner<'_, '_>, step: &Step) -> Result<()> {
    let walk = Walk::of(step).expect("the step is marked");
    let done = runner.job.pace.wal.checkpointer().beside(|| walk.run(runner));
    runner.forget_counters();
    done.map_err(|error| failure(runner.job.migration, step, error))
}

/// The first and the last of some rowids.
type Rowids = (i64, i64);

struct Walk<'s> {
    step: &'s Step,
    table: &'s SqlName,
    verb: Verb,
    condition: &'s str,
    /// The columns that it sets, with their values.
    sets: Vec<(&'s str, &'s str)>,
}

impl<'s> Walk<'s> {
    /// `None` unless `step` is a simple `UPDATE` or `DELETE` that would run as it is written.
    fn of(step: &'s Step) -> Option<Self> {
        if step.statement.action != Action::Rows || step.batched().is_some() {
            return None;
        }
        let clauses = step.sql.clauses();
        let (verb, filter, sets) = match &clauses.body {
            Body::Delete(filter) => (Verb::Delete, filter, &[][..]),
            Body::Update { sets, from: None, filter } => (Verb::Update, filter, &sets[..]),
            _ => return None,
        };
        let is_simple = filter.order.is_empty() && sets.iter().all(|set| set.columns.len() == 1);
        is_simple.then(|| Self {
            step,
            table: &clauses.table,
            verb,
            condition: filter.condition.as_deref().unwrap_or("1"),
            sets: sets.iter().map(|set| (set.columns[0].as_str(), set.value.as_str())).collect(),
        })
    }

    /// Whether the condition is a full-text query, which FTS5 also accepts as `table = 'query'`.
    fn searches(&self) -> bool {
        let condition = ParsedSql::new(self.condition);
        let tokens = condition.tokens();
        let is_table = |at: usize| tokens.name(at) == self.table && !tokens.is(at + 1, ".");
        tokens.all().any(|at| tokens.is(at, "match") || is_table(at))
    }

    /// Whether the table's module finds a row by its rowid, and accepts any value. An R-tree can
    /// refuse an update, and no undo log would restore the rows before that one.
    fn can_divide_table(&self, conn: &Connection) -> Result<bool, DbError> {
        let relation = db::relation(conn, self.table)?.filter(|[kind, ..]| kind == "virtual");
        let Some([.., definition]) = relation else { return Ok(false) };
        let definition = ParsedSql::new(definition);
        let table = CreateVirtualTable::parse(&definition);
        let uses = |module: &str| table.as_ref().is_some_and(|table| table.module == module);
        Ok(!definition.has_any("rowid languageid")
            && (uses("fts5")
                || (uses("fts3") || uses("fts4")) && !self.searches()
                || (uses("rtree") || uses("rtree_i32")) && self.verb == Verb::Delete))
    }

    /// Whether batches give the result of the whole statement, without repeating a subquery.
    fn treats_each_row_alone(&self, conn: &Connection) -> Result<bool, DbError> {
        let Step { sql, statement, compares_now, .. } = self.step;
        let is_key = |column: &str| {
            ["rowid", "_rowid_", "oid", "docid", self.table]
                .iter()
                .any(|key| key.eq_ignore_ascii_case(column))
        };
        if sql.is_random()
            || *compares_now
            // Each batch would collect all terms of a prefix again.
            || self.searches() && (sql.has_subquery() || self.condition.contains('*'))
            || sql.has_any("rank bm25 returning")
            || statement.temporary != Temporary::No
            || !statement.settings.pragmas.is_empty()
            || self.sets.iter().any(|(column, _)| is_key(column))
        {
            return Ok(false);
        }
        for table in self.step.reads().keys().filter(|_| sql.has_subquery()) {
            if db::relation(conn, table)?.is_some_and(|[kind, ..]| kind == "shadow") {
                return Ok(false);
            }
        }

        let looks_up = |line: &String| {
            ["CORRELATED", "SEARCH", "USING"].iter().any(|word| line.starts_with(word))
                && !line.contains("AUTOMATIC")
        };
        // The one other line is that of the table itself. The query may need an earlier statement.
        let plan = query_plan(conn, &format!("{} AND rowid = 1", self.select_values()), []);
        Ok(plan.is_ok_and(|plan| plan.iter().filter(|line| !looks_up(&line.text)).count() == 1))
    }

    /// Whether finding or writing its rows takes a good part of the limit for a lock.
    fn is_slow(&self, conn: &Connection, options: &RunOptions) -> bool {
        let time = options.sql.statement_lock() / 4;
        let rows_max = bytes_within(time) / ROW_BYTES as u64 + 1;
        let read = || self.read(conn, (i64::MIN, i64::MAX), rows_max);
        let (rows, is_late) = deadline::within(conn, Some(time), &options.cancel, read);
        rows.map_or(is_late, |rows| {
            rows.iter().map(|(_, bytes)| *bytes as u64).sum::<u64>() > bytes_within(time)
        })
    }

    fn select(&self, columns: &str) -> String {
        let (clauses, table, condition) =
            (self.step.sql.clauses(), ident(self.table), self.condition);
        let alias = ident(clauses.alias.as_deref().unwrap_or(self.table));
        format!(
            "{} SELECT {columns} FROM main.{table} AS {alias} WHERE ({condition}\n)",
            clauses.with
        )
    }

    fn select_values(&self) -> String {
        let values = self.sets.iter().map(|(_, value)| format!("({value}\n)"));
        self.select(&list(["rowid".to_owned()].into_iter().chain(values)))
    }

    /// Counts the matching rows. It also computes their values, so that an error comes before the first write.
    fn survey(&self, conn: &Connection) -> Result<(u64, Option<Rowids>), DbError> {
        let (mut rows, mut first, mut last) = (0, i64::MAX, i64::MIN);
        db::each_row(conn, (WHAT, &self.select_values()), [], &mut |row| {
            let rowid: i64 = row.get(0)?;
            (rows, first, last) = (rows + 1, rowid.min(first), rowid.max(last));
            Ok(true)
        })?;
        Ok((rows, (rows > 0).then_some((first, last))))
    }

    /// The rowid and the size of the first matching rows among `rowids`.
    fn read(
        &self,
        conn: &Connection,
        rowids: Rowids,
        limit: u64,
    ) -> Result<Vec<(i64, usize)>, DbError> {
        let sql = format!(
            "{} AND rowid BETWEEN ?1 AND ?2 ORDER BY rowid LIMIT {limit}",
            self.select("rowid, *")
        );
        conn.all(WHAT, &sql, rowids, |row| {
            let bytes = |at| Ok(row.get_ref(at)?.as_bytes().map_or(0, <[u8]>::len));
            let bytes: rusqlite::Result<usize> = (1..row.as_ref().column_count()).map(bytes).sum();
            Ok((row.get(0)?, ROW_BYTES + bytes?))
        })
    }

    /// Runs the statement on `rows`, and returns how many of them still matched.
    fn write(&self, conn: &Connection, rows: &[(i64, usize)]) -> Result<u64, DbError> {
        let tokens = self.step.sql.tokens();
        let head = tokens.text(0..tokens.find(tokens.all(), "where ;").unwrap_or(tokens.all().end));
        // A plus sign keeps the planner from finding the rows by that term.
        let (condition, listed) = (self.condition, "rowid IN (SELECT value FROM json_each(?1))");
        let sql = if self.searches() {
            let bounds = "rowid BETWEEN ?1 ->> '$[0]' AND ?1 ->> '$[#-1]'";
            format!("{head}\nWHERE ({condition}\n) AND {bounds} AND +{listed}")
        } else {
            format!("{head}\nWHERE +({condition}\n) AND {listed}")
        };
        let rowids = format!("[{}]", list(rows.iter().map(|(rowid, _)| rowid.to_string())));
        settings::with(conn, &self.step.statement, || conn.run(WHAT, &sql, [rowids]))
    }

    fn run(&self, runner: &mut Runner<'_, '_>) -> Result<()> {
        let (id, position, reading) = (runner.job.id(), self.step.position, Reading::new(runner));
        let begun =
            runner.ledger.virtual_rowids().zip(ChangeRow::at(runner.job.conn(), id, position)?);
        let (mut rest, mut change) = if let Some((rest, change)) = begun {
            (Some(rest), change)
        } else {
            let (rows_total, all) = reading.long_snapshot(runner, |conn| Ok(self.survey(conn)?))?;
            (
                all,
                ChangeRow {
                    rows_total,
                    ..ChangeRow::for_statement(id, position, self.table, self.verb.as_str())
                },
            )
        };
        runner.job.pace.stage(Stage::Filling, change.counters.rows_passed, change.rows_total);

        let (mut found, mut next) = (Vec::new(), 0);
        // The size of a row says nothing about the time of its subqueries, so that is measured.
        let mut rows_max = if self.step.sql.has_subquery() { 1 } else { usize::MAX };
        loop {
            if let Some(rowids) = rest.filter(|_| next == found.len()) {
                (found, next) = (
                    reading
                        .long_snapshot(runner, |conn| Ok(self.read(conn, rowids, ROWS_READ)?))?,
                    0,
                );
            }
            // Fewer rows would not shorten a transaction that merges the index, so only their size counts.
            runner.job.turn()?;
            let pace = &runner.job.pace;
            let granted = usize::try_from(pace.budget().rows).unwrap_or(usize::MAX).min(rows_max);
            let time = pace.budget().time;
            let bytes_max = bytes_within(time).min(pace.next_batch_bytes() / 4);
            let sizes = found[next..].iter().take(granted).map(|(_, bytes)| *bytes);
            let rows = &found[next..next + rows_within(bytes_max, sizes)];
            next += rows.len();
            rest = rest
                .zip(rows.last())
                .and_then(|((_, last), (done, _))| (*done < last).then(|| (done + 1, last)));

            let done = runner.transact(|conn, ledger| {
                let began = Instant::now();
                let written = if rows.is_empty() { 0 } else { self.write(conn, rows)? };
                if self.step.sql.has_subquery() {
                    let is_quick = began.elapsed() < time;
                    rows_max = if is_quick { rows.len() * 2 } else { rows.len() / 2 }.max(1);
                }
                change.counters.rows_passed += rows.len() as u64;
                change.counters.rows_written += written;
                self.save(conn, ledger, &mut change, rest)?;
                Ok(written)
            })?;
            let batch = Batch::new(BatchKind::Unsized, rows.len() as u64);
            runner.rows_written += runner.job.pace.after_commit(done, batch.passing(batch.rows));
            if rest.is_none() {
                return Ok(());
            }
            runner.job.pace.end_after_stage(change.counters.rows_passed, change.rows_total);
        }
    }

    /// Records that only `rest` is left.
    fn save(
        &self,
        conn: &Connection,
        ledger: &mut Ledger,
        change: &mut ChangeRow,
        rest: Option<Rowids>,
    ) -> Result<(), DbError> {
        if ledger.virtual_rowids().is_none() {
            // A statement that this one has replaced may have left its counters.
            ChangeRow::at(conn, &change.migration, change.position)?
                .map_or(Ok(()), |old| old.remove(conn))?;
            change.n = state::next_change_number(conn)?;
            change.insert(conn)?;
            note_unrecorded(conn, ledger, self.step, self.table)?;
            ledger.note_reads(&self.step.reads());
            ledger.verified = ledger.last_record(conn)?;
        }
        let digest = &self.step.statement.digest;
        let current = rest.map(|rest| Current {
            digest: digest.clone(),
            sql: self.step.sql.to_string(),
            verb: self.verb,
            driver: None,
            is_whole: true,
            staged: None,
            failed_row: None,
            bottleneck: None,
            picks: None,
            virtual_rowids: Some(rest),
        });
        if let Some(current) = current {
            ledger.begin_statement(current)?;
        } else {
            ledger.end_statement();
            ledger.done.push(digest.clone());
            (change.filled, change.phase) = (true, Phase::Following);
        }
        change.save(conn)
    }
}

fn bytes_within(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX).max(1).saturating_mul(BYTES_PER_MS)
}
