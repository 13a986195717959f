//! Finds the rows whose *inputs*, the key and the cells that the `UPDATE`s read, or whose new cells were written without
//! triggers. That also verifies what the batches have stored.
//!
//! 1. The batches store the [hashes](super::hashes) of their rows, which outlast the process.
//! 2. After the batches, [`Inputs::confirm`] begins a [`CellWatch`], and then marks each row that lacks its hash.
//! 3. The watch finds the later writes to the inputs and to the new cells, until the switch.
//!
//! No hash describes a row that has caught up. So its key is stored, and if step 2 is repeated, it catches up again. Each row
//! with a negative number in the ledger's table `staged` has some of those keys, encoded. The numbers of a table fall from the
//! complement of its number among the write logs, shifted by [`RANGE_BITS`].

use rusqlite::Connection;

use super::hashes::{Hashes, PassHashes, RANGE_BITS, Series};
use crate::analyse::rehearse::Step;
use crate::analyse::{Batched, Verb};
use crate::db::{self, DbError, Doing, Position, Range, Sql};
use crate::job::error::{Result, RunError};
use crate::job::monitor::Stage;
use crate::job::ordered::{Cut, ordered};
use crate::job::state::ChangeRow;
use crate::job::unlogged::{CellWatch, Changed, LoggedTable};
use crate::runner::Runner;
use crate::runner::conflicts::rules::RowStates;
use crate::runner::log::block::{Shape, read_rows};
use crate::runner::reading::Reading;
use crate::statement::key::Key;
use crate::statement::ledger::reserved::is_reserved;

const WHAT: &str = "look for writes without triggers";
/// The most marks that one transaction writes.
const BATCH_MARKS: usize = 512;
/// The ranges of hashes that are compared in one snapshot. Each snapshot may cost a step of the watch.
const SNAPSHOT_RANGES: usize = 4;
/// How often the tables are compared with their hashes. Each failure of the watch needs a further comparison, and then
/// the run ends.
const CONFIRMATIONS_MAX: u32 = 3;

/// The inputs of one table.
struct Source {
    marks: RowStates,
    /// The positions of the table's `UPDATE`s.
    positions: Vec<usize>,
    /// The stored columns that the `UPDATE`s read, apart from the new ones.
    columns: Vec<String>,
    filled: Vec<String>,
    /// The ledger's table with the hashes and the keys.
    staged: String,
    /// The lowest and the highest number under which the keys of rows that have caught up may be stored.
    key_numbers: [i64; 2],
}

/// The inputs of all filled tables. The default value watches nothing.
#[derive(Default)]
pub(crate) struct Inputs {
    sources: Vec<Source>,
    watch: Option<CellWatch>,
    confirmations: u32,
}

impl Inputs {
    /// Describes the tables that `updates` write. If the fill reads the clock, this also stores the hashes of their present
    /// rows, because a row that changes before its batch must not get the `'now'` of the batches.
    pub(super) fn new(runner: &mut Runner<'_, '_>, updates: &[Step]) -> Result<Self> {
        let staged = runner.ledger.table("staged");
        let tables = runner.marks.iter().zip(0..);
        let sources: Vec<_> = tables
            .filter_map(|(marks, number)| Source::new(marks, updates, (&staged, number)))
            .collect();
        for source in &sources {
            if let Some(series) = source.find_start(runner) {
                source.open_hashes(runner)?.record(runner, series)?;
            }
        }
        Ok(Self { sources, ..Self::default() })
    }

    /// Prepares the hashes for the batches of `batched`, which has the counters `change`.
    pub fn begin_pass(
        &self,
        runner: &mut Runner<'_, '_>,
        batched: &Batched,
        change: &ChangeRow,
    ) -> Result<PassHashes> {
        let is_written = |source: &&Source| source.positions.contains(&change.position);
        let source = self.sources.iter().find(is_written).expect("each UPDATE has its source");
        let (hashes, own) = (source.open_hashes(runner)?, Series::after(change.position));
        if change.checkpoint.is_none() {
            hashes.discard(runner, own)?;
        }
        let previous = source.find_series(runner, change.position)?;
        Ok(PassHashes::new(hashes, (previous, own), &batched.query))
    }

    /// Begins to watch the tables, and marks the rows that have changed until now.
    pub(super) fn confirm(&mut self, runner: &mut Runner<'_, '_>) -> Result<()> {
        self.confirmations += 1;
        if self.confirmations > CONFIRMATIONS_MAX {
            let problem = "dotfill cannot tell whether the application has written rows without triggers; make room in \
                           the folder for temporary files, then repeat the command, which continues";
            let at = format!("migration {}", runner.job.id());
            return Err(RunError::Blocked { at, problem: problem.to_owned() });
        }
        let tables = self.sources.iter().map(Source::watched).collect();
        let equipment = runner.ledger.equipment(runner.job.options);
        self.watch = CellWatch::begin_before_scan(runner.job, &equipment, tables)?;
        let rows = self.sources.iter().map(|source| source.find_last_pass(runner, usize::MAX));
        let rows = rows.map(|pass| Ok(pass?.map_or(0, |pass| pass.counters.rows_passed)));
        let rows = rows.sum::<Result<u64>>()?;
        runner.job.pace.stage(Stage::Verifying, 0, rows);
        self.sources.iter().try_for_each(|source| source.confirm(runner, self.watch.as_ref()))
    }

    /// Reads the latest writes without the lock, so that the next check under the lock is short. If too many rows have
    /// changed for one check, this marks them, and returns true.
    pub(super) fn sweep(&mut self, runner: &mut Runner<'_, '_>) -> Result<bool> {
        let Some(watch) = &self.watch else { return Ok(false) };
        let Some(changed) = watch.sweep(runner.job)? else {
            return self.confirm(runner).map(|()| true);
        };
        if !is_too_much(&changed) {
            return Ok(false);
        }
        for (source, positions) in self.sources.iter().zip(changed) {
            source.mark_in_batches(runner, &positions.iter().map(Key::at).collect::<Vec<_>>())?;
        }
        Ok(true)
    }

    /// Marks the rows that have changed since they were noted, and calls `see` with the table and the key of each.
    /// Returns false if a sweep must come first. The caller holds the write lock, has drained all notes, and has
    /// written no row yet.
    pub(super) fn check(&self, conn: &Connection, see: &mut dyn FnMut(&str, Key)) -> Result<bool> {
        let Some(watch) = &self.watch else { return Ok(true) };
        let Some(changed) = watch.check(conn)?.filter(|changed| !is_too_much(changed)) else {
            return Ok(false);
        };
        for (source, positions) in self.sources.iter().zip(changed) {
            for key in positions.iter().map(Key::at) {
                source.marks.make_due(conn, &key)?;
                see(&source.marks.table.name, key);
            }
        }
        Ok(true)
    }

    /// The watched cells of the row of `table` at `key`; none if it does not exist, or if nothing is watched.
    pub(super) fn read_cells(
        &self,
        conn: &Connection,
        table: &str,
        key: &Key,
    ) -> Result<Vec<u8>, DbError> {
        let mut cells = Vec::new();
        if let Some(source) = self.sources.iter().find(|source| source.marks.table.name == table) {
            let (columns, guards) = (source.list_watched(), Vec::new());
            let shape = Shape { table: table.into(), verb: Verb::Update, columns, guards };
            let keep = &mut |_, found: &[u8]| cells = found.to_vec();
            read_rows(conn, &source.marks.table, &shape, &[key], keep).doing(WHAT)?;
        }
        Ok(cells)
    }

    /// Records that the rows of `table` at `keys` have just caught up. It stores their keys for a later run, and tells
    /// the watch that their present cells need no further catching up.
    pub(super) fn note(
        &self,
        conn: &Connection,
        table: &str,
        keys: Vec<Position>,
    ) -> Result<(), DbError> {
        let at = self.sources.iter().position(|source| source.marks.table.name == table);
        let Some(at) = at.filter(|_| !keys.is_empty()) else { return Ok(()) };
        let source @ Source { staged, .. } = &self.sources[at];
        let [lowest, highest] = source.key_numbers;
        let sql = format!(
            "INSERT INTO {staged} SELECT coalesce(min(first) - 1, ?2), ?3 FROM {staged} WHERE first BETWEEN ?1 AND ?2"
        );
        let data: Vec<u8> = keys.iter().flat_map(|key| db::encoded(&key.0)).collect();
        conn.run(WHAT, &sql, (lowest, highest, data))?;
        self.watch.as_ref().map_or(Ok(()), |watch| watch.note(conn, at, keys))
    }
}

fn is_too_much(changed: &Changed) -> bool {
    changed.iter().map(Vec::len).sum::<usize>() > BATCH_MARKS
}

impl Source {
    /// Describes the table of `marks`, unless none of `updates` writes it. `number` is that of its write log.
    fn new(marks: &RowStates, updates: &[Step], (staged, number): (&str, i64)) -> Option<Self> {
        let own = updates.iter().filter(|step| step.changes(&marks.table.name));
        let (positions, statements): (Vec<_>, Vec<_>) =
            own.filter_map(|step| Some((step.position, step.batched()?))).unzip();
        let read: Vec<_> =
            statements.iter().flat_map(|batched| &batched.own_reads).cloned().collect();
        let bases = marks.table.with_bases(&read);
        let stored = marks.table.stored_columns().map(|column| column.name.to_string());
        let (filled, mut columns): (Vec<_>, Vec<_>) = stored.partition(|name| is_reserved(name));
        columns.retain(|name| bases.contains(name));
        (!positions.is_empty()).then(|| Self {
            marks: marks.clone(),
            positions,
            columns,
            filled,
            staged: staged.to_owned(),
            key_numbers: [-((number + 1) << RANGE_BITS), !(number << RANGE_BITS)],
        })
    }

    fn list_watched(&self) -> Vec<String> {
        [&self.columns[..], &self.filled].concat()
    }

    fn watched(&self) -> LoggedTable {
        LoggedTable::of_cells(&self.marks.table, &self.list_watched())
    }

    fn open_hashes(&self, runner: &Runner<'_, '_>) -> Result<Hashes, DbError> {
        Hashes::new(
            runner.job.conn(),
            &self.staged,
            &self.marks.table,
            [&self.columns, &self.filled],
        )
    }

    /// The series with the hashes from before the first batch, which exists only if the fill reads the clock.
    fn find_start(&self, runner: &Runner<'_, '_>) -> Option<Series> {
        let reads_clock = runner.ledger.own_fill().is_some_and(|fill| fill.reads_clock);
        reads_clock.then(|| Series::before(self.positions[0]))
    }

    /// The counters of the table's last pass before the statement at position `end`. Of the statements that have shared a
    /// pass, only the first keeps its counters.
    fn find_last_pass(&self, runner: &Runner<'_, '_>, end: usize) -> Result<Option<ChangeRow>> {
        let changes = ChangeRow::of(runner.job.conn(), runner.job.id())?.into_iter();
        let own = changes
            .filter(|change| change.position < end && self.positions.contains(&change.position));
        Ok(own.max_by_key(|change| change.position))
    }

    /// The series whose hashes the rows must have before the statement at position `end`.
    fn find_series(&self, runner: &Runner<'_, '_>, end: usize) -> Result<Option<Series>> {
        let pass = self.find_last_pass(runner, end)?;
        Ok(pass.map(|pass| Series::after(pass.position)).or_else(|| self.find_start(runner)))
    }

    /// Marks the rows that lack the hashes of the last pass. It shows its snapshots to `watch`, because a row may have its
    /// hash only in one of those.
    fn confirm(&self, runner: &mut Runner<'_, '_>, watch: Option<&CellWatch>) -> Result<()> {
        self.mark_caught_up(runner)?;
        let (hashes, reading) = (self.open_hashes(runner)?, Reading::new(runner));
        let series = self.find_series(runner, usize::MAX)?;
        let series = series.unwrap_or(Series::after(self.positions[0]));
        let cut: Cut<'_, Vec<(Range, Option<i64>)>> = &|hand_out| {
            let mut ranges = Vec::new();
            hashes.list_ranges(&reading, series, &mut |range| {
                ranges.push(range);
                ranges.len() < SNAPSHOT_RANGES || hand_out(std::mem::take(&mut ranges))
            })?;
            hand_out(ranges);
            Ok(())
        };
        let compare = |ranges: Vec<(Range, Option<i64>)>| {
            reading.snapshot(|conn| {
                watch.map_or(Ok(()), |watch| watch.observe(conn))?;
                let (mut rows, mut keys) = (0, Vec::new());
                for (range, number) in ranges {
                    let (read, changed) = hashes.find_changed(conn, &range, number)?;
                    rows += read;
                    keys.extend(changed);
                }
                Ok((rows, self.without_due(conn, keys)?))
            })
        };
        let threads = runner.job.threads();
        std::thread::scope(|scope| {
            let mut changed = Vec::new();
            for compared in ordered(scope, (threads, 3 * threads), cut, &compare)? {
                let (rows, keys) = compared?;
                changed.extend(keys);
                runner.job.pace.passed(rows);
                runner.job.wait_while_paused()?;
                if changed.len() >= BATCH_MARKS {
                    self.mark_in_batches(runner, &std::mem::take(&mut changed))?;
                }
            }
            self.mark_in_batches(runner, &changed)
        })
    }

    /// Marks the rows that have caught up so far, and removes their stored keys.
    fn mark_caught_up(&self, runner: &mut Runner<'_, '_>) -> Result<()> {
        let (staged, numbers) = (&self.staged, self.key_numbers);
        let lists = format!("FROM {staged} WHERE first BETWEEN ?1 AND ?2");
        let take = format!(
            "DELETE FROM {staged} WHERE first = (SELECT min(first) {lists}) RETURNING data"
        );
        while runner.job.conn().has(WHAT, &format!("SELECT 1 {lists}"), numbers)? {
            runner.job.turn()?;
            runner.transact_drained(None, |conn, _| {
                let mut marked = 0;
                while marked < BATCH_MARKS
                    && let Some(data) =
                        conn.first(WHAT, &take, numbers, |row| row.get::<_, Vec<u8>>(0))?
                {
                    for key in
                        Position::of_encoded(&data).0.chunks(self.marks.table.scan.terms.len())
                    {
                        self.marks.make_due(conn, &Key::at(&Position(key.to_vec())))?;
                        marked += 1;
                    }
                }
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Returns `keys` without the rows whose marks make them catch up anyway.
    fn without_due(&self, conn: &Connection, keys: Vec<Key>) -> Result<Vec<Key>> {
        let mut changed = Vec::new();
        for key in keys {
            let mark = self.marks.get(conn, &key)?;
            if !mark.is_some_and(|mark| self.marks.is_due(&mark) && mark.note > 0) {
                changed.push(key);
            }
        }
        Ok(changed)
    }

    fn mark_in_batches(&self, runner: &mut Runner<'_, '_>, keys: &[Key]) -> Result<()> {
        for batch in keys.chunks(BATCH_MARKS) {
            runner.job.turn()?;
            runner.transact_drained(None, |conn, _| {
                Ok(batch.iter().try_for_each(|key| self.marks.make_due(conn, key))?)
            })?;
        }
        Ok(())
    }
}
