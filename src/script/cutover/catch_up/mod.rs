//! Brings the copies up to date: computes again the slices that the application's writes affect.
//!
//! A round removes its images from the log only after it has stored all that they affect, and storing a slice twice does
//! no harm. So a kill at any moment only repeats work.

pub(crate) mod checking;
pub(crate) mod last_round;

use std::collections::BTreeSet;
use std::time::Instant;

use rusqlite::Connection;

use self::last_round::LAST_IMAGES;
use super::analyse::flow::{Flow, IdOrigin, Selection, is_indexed};
use super::analyse::plan::CopyPlan;
use super::copy::RowFailure;
use super::index_types::SourceId;
use super::run::Cutover;
use super::slice::{Slice, SliceInput, SliceLimit, SliceRunner};
use super::special::assigned_ids::spent::Spent;
use super::state::prefix;
use super::tables::CutoverTables;
use super::tables::copy_table::{Applied, CopyTable};
use super::tables::rows::{self, RowBuffer, RowChange};
use super::tables::skipped::Skipped;
use super::tables::unique::FOUND_MAX;
use super::tables::write_log::{self, Dirty, SourceLog};
use crate::db::quote::ident;
use crate::db::{self, Doing, Sql};
use crate::job::btree::{self, NewIndex, Writers};
use crate::job::cancellable::run_cancellable;
use crate::job::error::{Result, RunError};
use crate::job::thresholds::thresholds;

/// How far a slice follows the look-ups of the rows that it looks up, and how many values it may then have.
const CLOSURE_LEVELS: usize = 64;
const CLOSURE_VALUES: usize = 16_384;
/// The transactions after which a search index merges the segments that they have added.
const SEGMENTS_BEFORE_MERGE: u32 = 8;
/// By how much the holds of a round may exceed their target while it does not gain on the application.
const URGENCY_MAX: u32 = 16;

/// What one round has done.
#[derive(Default)]
pub(crate) struct Round {
    /// The images that the logs had when it began.
    pub backlog: u64,
    /// Whether it has computed a copy whole.
    pub was_whole: bool,
}

/// The first images of each log that has any, the ids that were spent, and what those affect in each copy.
type Affected<'s, 'p> = (Vec<(&'s SourceLog<'p>, i64)>, Vec<Spent>, Vec<Dirty>);

impl<'p> CutoverTables<'p> {
    pub fn backlog(&self, conn: &Connection) -> Result<u64> {
        Ok(self.logs.iter().map(|log| log.backlog(conn)).sum::<Result<u64, _>>()?)
    }

    pub fn affected(
        &self,
        conn: &Connection,
        slices: &SliceRunner<'_>,
        limit: u64,
    ) -> Result<Affected<'_, 'p>> {
        let mut logs = Vec::new();
        for log in &self.logs {
            slices.check_keys(conn, log, true)?;
            logs.extend(log.last_of_first(conn, limit)?.map(|last| (log, last)));
        }
        let dirty = self.copies.iter().map(|copy_table| {
            write_log::dirty(conn, &slices.plan.sources, &copy_table.copy.flow, &logs)
        });
        let mut dirty = dirty.collect::<Result<Vec<_>, _>>()?;
        let spent = self.spent(conn)?;
        self.add_spent(conn, &spent, &mut dirty)?;
        // Copies that can only be computed whole may share random values, so they are always computed together.
        if self.copies.iter().zip(&dirty).any(|(copy_table, dirty)| {
            copy_table.copy.flow.is_whole() && matches!(dirty, Dirty::All)
        }) {
            self.copies
                .iter()
                .zip(&mut dirty)
                .filter(|(copy_table, _)| copy_table.copy.flow.is_whole())
                .for_each(|(_, one)| *one = Dirty::All);
        }
        Ok((logs, spent, dirty))
    }

    /// Applies one change to a copy, and notes what may be a duplicate now.
    pub fn apply(
        &self,
        conn: &Connection,
        at: usize,
        change: &RowChange,
        has_indexes: bool,
    ) -> Result<()> {
        let copy_table = &self.copies[at];
        let applied =
            copy_table.apply(conn, change).map_err(|error| copy_table.blame(change, error))?;
        self.row_counts.adjust(conn, at, change, &applied)?;
        match applied {
            Applied::Stored(key) if has_indexes => self.probe(conn, &copy_table.name, &key),
            Applied::Collides(row) => {
                Ok(self.suspects.add_collision(conn, at, &copy_table.partition_of(row))?)
            }
            Applied::Stored(_) | Applied::Deleted => Ok(()),
        }
    }

    fn probe(&self, conn: &Connection, table: &str, key: &[u8]) -> Result<()> {
        for (number, unique) in
            self.uniques.iter().enumerate().filter(|(_, unique)| unique.stored_in == table)
        {
            if let Some(values) = unique.probe(conn, key)? {
                self.suspects.add_duplicate(conn, number, &values)?;
            }
        }
        Ok(())
    }

    /// Removes at most `limit` images that a round has dealt with. Returns whether any of those is left.
    pub fn remove_images(
        &self,
        conn: &Connection,
        (log, last): (&SourceLog<'_>, i64),
        limit: u64,
    ) -> Result<bool> {
        let keys = log.remove(conn, last, limit)?;
        self.activity.count(conn, keys.iter().collect::<BTreeSet<_>>().len())?;
        keys.iter().try_for_each(|key| self.probe(conn, &log.source.table.name, key))?;
        // Once the log is empty, its numbers begin again.
        Ok(log.last_of_first(conn, 1)?.is_some_and(|first| first <= last))
    }
}

/// The rows of a copy for some values of its partition key.
#[derive(Default)]
pub(crate) struct Computed {
    rows: RowBuffer,
    pub skipped: Vec<Skipped>,
}

impl Computed {
    pub fn changes(
        &self,
        conn: &Connection,
        copy_table: &CopyTable<'_>,
        values: &RowBuffer,
    ) -> Result<Vec<RowChange>> {
        let old = copy_table.read_matching(conn, &copy_table.name, values)?;
        Ok(rows::difference(&old, &self.rows, copy_table.key))
    }
}

impl SliceRunner<'_> {
    /// Reads in one snapshot, until `limit`.
    pub fn read_within<T>(
        &self,
        limit: &SliceLimit,
        work: impl FnOnce(&Connection) -> Result<T>,
    ) -> Result<T> {
        self.readers.read_long(|conn| {
            self.equipment.equip(conn)?;
            self.limit(conn, limit)?;
            let done = work(&*conn.unchecked_transaction().doing("begin a snapshot")?)?;
            conn.progress_handler(0, None::<fn() -> bool>).doing("configure the connection")?;
            Ok(done)
        })
    }

    /// Computes the rows for some values of a partition key. `None` if only all rows together can tell whether they fail.
    pub fn compute_partitions(
        &self,
        copy_table: &CopyTable<'_>,
        values: &RowBuffer,
        skips: bool,
        limit: &SliceLimit,
    ) -> Result<Option<Computed>> {
        let (copy, mut computed, mut waiting) =
            (copy_table.copy, Computed::default(), vec![values.clone()]);
        while let Some(values) = waiting.pop().filter(|values| !values.is_empty()) {
            let input = SliceInput::Part(copy, Selection::Values, &values);
            let slice = match self.compute(input, false, limit) {
                Err(RunError::Statement { .. }) if self.may_fail_falsely(copy) && !skips => {
                    let Some(slice) = self.compute_closed(copy, &values, limit)? else {
                        return Ok(None);
                    };
                    slice
                }
                Err(RunError::Statement { .. }) if values.len() > 1 => {
                    waiting.extend([
                        values.iter().skip(values.len() / 2).collect(),
                        values.iter().take(values.len() / 2).collect(),
                    ]);
                    continue;
                }
                Err(RunError::Statement { at, problem }) => {
                    let (table, key) = if copy.flow.keeps_keys {
                        let table = self.root_table(copy);
                        (&table.name, self.shown(table, &rows::position(values.get(0)))?)
                    } else {
                        (&copy.name, describe_partition(copy, values.get(0)))
                    };
                    let failure =
                        RowFailure { at, table: table.clone(), key: Some(key), message: problem };
                    if !self.is_caused_by_a_root(copy, &failure, limit)? {
                        return Ok(None);
                    }
                    if !skips || !copy.flow.keeps_keys {
                        return Err(failure.into());
                    }
                    computed.skipped.push(Skipped { key: values.get(0).to_vec(), failure });
                    self.compute(input, true, limit)?
                }
                slice => slice?,
            };
            let rows = copy_table.read_matching(&slice.conn, &copy_table.in_slice(), &values)?;
            if has_strays(&slice, copy_table, self.plan.objects[copy.object].parts.len(), &rows)? {
                return Ok(None);
            }
            rows.iter().for_each(|row| computed.rows.push(row));
        }
        Ok(Some(computed))
    }

    /// Computes a slice in which the rows that `values` look up have their own look-ups too, and so on. `None` if those
    /// are too many, or if it still fails.
    pub fn compute_closed(
        &self,
        copy: &CopyPlan,
        values: &RowBuffer,
        limit: &SliceLimit,
    ) -> Result<Option<Slice>> {
        let mut all: BTreeSet<Vec<u8>> = values.iter().map(<[u8]>::to_vec).collect();
        let mut newest = values.clone();
        for level in 0..CLOSURE_LEVELS {
            let loaded =
                self.prepare(SliceInput::Part(copy, Selection::Values, &newest), false, limit)?.0;
            let found = copy.flow.root_values(&loaded.conn, &self.plan.sources)?;
            newest = found.iter().filter(|value| all.insert(value.to_vec())).collect();
            if all.len() > CLOSURE_VALUES || newest.is_empty() && level == 0 {
                break;
            }
            if newest.is_empty() {
                let all = all.iter().map(Vec::as_slice).collect();
                return match self.compute(
                    SliceInput::Part(copy, Selection::Values, &all),
                    false,
                    limit,
                ) {
                    Err(RunError::Statement { .. }) => Ok(None),
                    slice => slice.map(Some),
                };
            }
        }
        Ok(None)
    }
}

/// Whether the result in a slice has more than the `rows` that its values find. Without look-ups every row has one of the
/// values, so those others would be lost.
fn has_strays(
    slice: &Slice,
    copy_table: &CopyTable<'_>,
    parts: usize,
    rows: &RowBuffer,
) -> Result<bool> {
    let is_alone = parts == 1 && copy_table.copy.flow.nodes.len() == 1;
    let sql = format!("SELECT count(*) FROM main.{}", copy_table.in_slice());
    Ok(is_alone && slice.conn.value::<usize>("count rows", &sql, [])? != rows.len())
}

/// A value of a partition key, for people.
pub(crate) fn describe_partition(copy: &CopyPlan, value: &[u8]) -> String {
    let values = rows::position(value).0.into_iter().map(|one| db::Position(vec![one]));
    let pairs = copy.flow.partition_key.iter().zip(values);
    db::quote::list(pairs.map(|(at, value)| format!("{} = {value}", copy.shape.columns[*at].name)))
}

impl Cutover<'_, '_, '_> {
    /// Deals with the first images of each log.
    pub fn round(&mut self) -> Result<Round> {
        let (tables, slices) = (self.tables, self.slices);
        // The verification may have given out ids, which the switch should not have to store.
        self.save_ids()?;
        self.read_open_ids();
        let mut round =
            Round { backlog: tables.backlog(self.runner.job.conn())?, was_whole: false };
        if round.backlog == 0 && tables.spent(self.runner.job.conn())?.is_empty() {
            return self.check_again().map(|()| round);
        }
        self.build_helpers()?;
        let takes_all = tables.copies.iter().map(|copy_table| &copy_table.copy.flow).any(|flow| {
            flow.is_whole() && !flow.nodes.is_empty() || flow.passes_ids(&slices.plan.sources)
        });
        let images = if takes_all { round.backlog } else { thresholds().round_images };
        let (logs, spent, dirty) = slices
            .read_within(&SliceLimit::default(), |conn| tables.affected(conn, slices, images))?;
        let mut whole = Vec::new();
        for (at, dirty) in dirty.iter().enumerate() {
            if tables.opens_kept_ids(slices.plan, at, dirty) {
                self.open_ids(at)?;
            }
            if !matches!(dirty, Dirty::Values(values) if self.try_recompute(at, values)?) {
                whole.push(at);
            }
        }
        if !whole.is_empty() {
            round.was_whole = true;
            self.copy_again(&whole)?;
        }
        self.note_spent(&spent)?;
        self.check_writes(&logs)?;
        for log in logs {
            let is_probed =
                tables.uniques.iter().any(|unique| unique.stored_in == log.0.source.table.name);
            while self
                .paced(|conn| tables.remove_images(conn, log, if is_probed { 64 } else { 1024 }))?
            {
            }
        }
        // Longer holds are the only way to gain on a writer that is as fast as the rounds are.
        let left = tables.backlog(self.runner.job.conn())?;
        let is_losing = left > LAST_IMAGES
            && left > round.backlog.saturating_sub(images.min(round.backlog) / 3);
        self.urgency =
            if is_losing { (self.urgency * 2).min(URGENCY_MAX) } else { self.urgency.div_ceil(2) };
        if round.backlog <= images {
            self.check_again()?;
        }
        Ok(round)
    }

    /// Computes the rows of a copy for some values of its partition key again, or else all of its rows.
    pub fn recompute(&mut self, at: usize, values: &RowBuffer) -> Result<()> {
        if self.try_recompute(at, values)? { Ok(()) } else { self.copy_again(&[at]) }
    }

    fn try_recompute(&mut self, at: usize, values: &RowBuffer) -> Result<bool> {
        let (copy_table, skips) =
            (&self.tables.copies[at], self.runner.job.options.sql.skip_errors);
        if copy_table.copy.flow.ids != IdOrigin::Given {
            return self.try_place(at, values);
        }
        for first in (0..values.len()).step_by(thresholds().slice_values) {
            let values: RowBuffer =
                values.iter().skip(first).take(thresholds().slice_values).collect();
            let Some(computed) = self.slices.compute_partitions(
                copy_table,
                &values,
                skips,
                &SliceLimit::default(),
            )?
            else {
                return Ok(false);
            };
            self.check_skipped(&computed.skipped)?;
            let changes = computed.changes(self.runner.job.conn(), copy_table, &values)?;
            self.store(at, &changes, false)?;
            let (tables, skipped) = (self.tables, &self.tables.skipped);
            if !computed.skipped.is_empty() || skipped.has(self.runner.job.conn(), at, &values)? {
                self.transact_copy(at, |conn, ledger, tally| {
                    tables.unskip(conn, at, Some(&values))?;
                    tables.count_skipped(
                        conn,
                        at,
                        computed.skipped.len().try_into().unwrap_or(0),
                    )?;
                    Ok(skipped.add((conn, ledger), at, tally.heading, &computed.skipped)?)
                })?;
            }
            // Other copies may have rows that wait for their keys, or that have moved.
            if !changes.is_empty() && copy_table.copy.flow.keeps_keys {
                super::verify::check_same(
                    self.runner.job.id(),
                    copy_table,
                    &computed.changes(self.runner.job.conn(), copy_table, &values)?,
                )?;
            }
        }
        Ok(true)
    }

    /// Applies changes to a copy at the job's pace. Only a first copy counts against a limit on rows.
    pub fn store(&mut self, at: usize, mut changes: &[RowChange], is_first: bool) -> Result<()> {
        let (tables, has_indexes, mut stored) = (self.tables, self.has_indexes, 0);
        self.save_ids()?;
        while !changes.is_empty() {
            let rows = usize::try_from(self.turn()?).unwrap_or(usize::MAX).min(changes.len());
            let fresh = |change: &RowChange| {
                if let RowChange::Insert(row) = change { Some(row.clone()) } else { None }
            };
            let time = self.runner.job.pace.budget().time / 2 * self.urgency;
            let done = self.runner.job.session.transact(|conn| {
                if let Some(rows) = changes[..rows]
                    .iter()
                    .map(fresh)
                    .collect::<Option<Vec<_>>>()
                    .filter(|_| is_first && !has_indexes)
                {
                    tables.copies[at].append(conn, rows.iter().map(Vec::as_slice))?;
                    return Ok(rows.len());
                }
                let (began, mut count) = (Instant::now(), 0);
                while count < changes.len()
                    && (count == 0 || began.elapsed() < time)
                    && (!is_first || count < rows)
                {
                    tables.apply(conn, at, &changes[count], has_indexes)?;
                    count += 1;
                }
                Ok(count)
            })?;
            let (count, pace) = (done.value, &mut self.runner.job.pace);
            changes = &changes[if is_first {
                pace.after_batch(done, count as u64, 0)
            } else {
                pace.after_transaction(done, 0)
            }..];
            stored += 1;
            if changes.is_empty() || stored % SEGMENTS_BEFORE_MERGE == 0 {
                self.merge_segments(&tables.copies[at])?;
            }
        }
        Ok(())
    }

    /// Builds the indexes without which each round would scan a large table. Nothing needs them until somebody writes.
    pub fn build_helpers(&mut self) -> Result<()> {
        if std::mem::replace(&mut self.has_helpers, true) {
            return Ok(());
        }
        let sources = &self.slices.plan.sources;
        let is_large = |source: SourceId| sources[source].rows > thresholds().shared_rows;
        for copy_table in
            self.tables.copies.iter().filter(|copy_table| !copy_table.copy.flow.is_whole())
        {
            let flow = &copy_table.copy.flow;
            self.build_search_helpers(flow)?;
            if flow.partition_key != copy_table.copy.shape.key()
                && flow.nodes.iter().any(|node| is_large(node.source))
            {
                let table = copy_table.finder.as_ref().unwrap_or(&copy_table.name);
                self.build_helper(table, &copy_table.partition_key(), Writers::Nobody)?;
            }
        }
        let checked = self.slices.plan.checks().flat_map(|check| &check.flows);
        checked.filter(|flow| !flow.is_whole()).try_for_each(|flow| self.build_search_helpers(flow))
    }

    fn build_search_helpers(&mut self, flow: &Flow) -> Result<()> {
        for (source, terms, _) in flow.searches() {
            let source = &self.slices.plan.sources[source];
            if source.rows > thresholds().shared_rows {
                self.build_helper(&source.table.name, &terms, Writers::Application)?;
            }
        }
        Ok(())
    }

    fn build_helper(&mut self, table: &str, terms: &[String], writers: Writers) -> Result<()> {
        if terms.is_empty() || is_indexed(self.runner.job.conn(), table, terms)? {
            return Ok(());
        }
        let on = format!("{} ({})", ident(table), terms.join(", "));
        let name = format!(
            "{}helper_{}",
            prefix(self.runner.ledger.n),
            &blake3::hash(on.as_bytes()).to_hex()[..12]
        );
        let sql = format!("CREATE INDEX {name} ON {on}");
        btree::build(self.runner.job, &[NewIndex { name, table: table.to_owned(), sql }], writers)
    }

    /// Searches every unique index for duplicates. Returns whether it has found all of them.
    pub fn search_duplicates(&mut self) -> Result<bool> {
        let (tables, slices, limit) = (self.tables, self.slices, SliceLimit::default());
        let mut has_all = true;
        for (number, unique) in tables.uniques.iter().enumerate() {
            let search = |_: &crate::job::progress::ReadProgress<'_>| {
                slices.read_within(&limit, |conn| Ok(unique.search(conn)?))
            };
            let found = run_cancellable(self.runner.job, &limit.leave, &mut |_| Ok(()), search)?;
            has_all &= found.len() < FOUND_MAX;
            if !found.is_empty() {
                self.paced(|conn| {
                    Ok(found.iter().try_for_each(|values| {
                        tables.suspects.add_duplicate(conn, number, values)
                    })?)
                })?;
            }
        }
        Ok(has_all)
    }
}
