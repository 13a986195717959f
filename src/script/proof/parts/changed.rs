//! The *proof* checks a cut-over's table copies against a run of the file. This is the proof of copies that were
//! computed in *parts*, which are runs of the file on ranges of rows. The [`Memory`] holds hashes of what each part has
//! read and made, for each *chunk* of a few rows; a *span* is the chunks of one part. This proof runs the file again
//! only on the rows for which it may now give a different result.
//!
//! The proof reads every stored byte of the source and of the copy. A chunk counts as proven if three things hold:
//!
//! - Its source rows are those that its part read.
//! - Its rows in the copy are those that the part made.
//! - No page that the part looked up has changed.
//!
//! The unchanged file runs on all other chunks and on a sample of the proven ones, and `SQLite` reads both results. So
//! differing bytes only cost time, and the proof fails only if values differ.

use std::collections::{BTreeMap, HashSet};

use parking_lot::Mutex;
use rusqlite::Connection;
use xxhash_rust::xxh3::xxh3_128;

use super::memory::{ChunkSums, CopyMemory, Memory, Span};
use super::run::{PartRunner, Totals};
use super::template::{OverlayPages, Part, SplitTable};
use crate::db::quote::ident;
use crate::db::{self, DbError, Doing, Range};
use crate::job::btree::schema::Object;
use crate::job::pool::share;
use crate::job::thresholds::thresholds;
use crate::pages::{self, Format, Packer, PageSource};
use crate::proof::copies::{CopyReader, Digests};
use crate::proof::usage::TableId;
use crate::proof::{Halt, Proof, WHAT};

/// Sets the size of the sample: in one out of this many spans, the file runs again on the first chunk even if that
/// chunk has not changed.
const SAMPLED_SPAN_EVERY: usize = 8;
/// The approximate number of changed ranges on which the file runs again at once, in one part.
const RANGES_PER_TASK: usize = 128;

/// A copy for which the [`Memory`] knows what its parts have read and made.
pub(in crate::proof) struct Remembered<'r> {
    /// The copy's position in the list of tables that the proof compares (`PartRunner::subjects`).
    subject: usize,
    source: TableId,
    split: &'r SplitTable,
    stored_in: &'r str,
    memory: &'r CopyMemory,
}

/// The state that the threads of this proof share.
pub(in crate::proof) struct Recall<'r> {
    pub runner: &'r PartRunner<'r>,
    pub copies: Vec<Remembered<'r>>,
    pub threads: usize,
    pub format: Format,
    pub snapshot: OverlayPages,
}

/// The pages of the proof's snapshot, which each thread reads through its own connection.
struct SnapshotPages<'s> {
    overlay: &'s db::Overlay,
    live: &'s Connection,
}

impl PageSource for SnapshotPages<'_> {
    fn read(&mut self, page: u32, to: &mut [u8]) -> Result<(), DbError> {
        self.overlay.read_page_by(self.live, page, to)
    }
}

/// The results of the parts that ran again.
pub(in crate::proof) struct Repeated {
    pub digests: Digests,
    /// For each copy, the ranges of source rows on which the file ran again. The map's key is the copy's position in
    /// the list of tables that the proof compares.
    pub ranges: BTreeMap<usize, Vec<Range>>,
    pub rows: u64,
    /// For each copy, the number of source rows that were read, whether or not the file ran on them again.
    pub source_rows: Vec<u64>,
}

impl Proof<'_> {
    /// Looks up in `memory` each copy that the proof splits into parts. Returns `None` if any is missing, or if what
    /// `memory` holds is no longer valid.
    pub(in crate::proof) fn remembered<'r>(
        &self,
        runner: &PartRunner<'r>,
        memory: &'r Memory,
    ) -> Result<Option<Vec<Remembered<'r>>>, DbError> {
        let (division, trees) = (runner.division, self.shared_trees()?);
        let is_split = |(_, id): &(usize, TableId)| division.split.contains(id);
        let tables = runner
            .subjects
            .iter()
            .enumerate()
            .filter_map(|(number, subject)| Some((number, subject.table?)));
        let copies = tables.filter(is_split).map(|(subject, id)| {
            let name = &runner.subjects[subject].name;
            let (_, memory) =
                memory.copies.iter().find(|(copy_name, _)| copy_name.eq_ignore_ascii_case(name))?;
            let source = division.origins.get(&id)?.source;
            let is_same = self.sources.get(&source)?.name.eq_ignore_ascii_case(&memory.source);
            let stored_in = runner.candidate.copy_of(name)?;
            let split = &division.template.tables[&source];
            is_same.then_some(Remembered { subject, source, split, stored_in, memory })
        });
        // The file may fail for a row of any source table, so it must have run on each of them.
        let has_all_sources = |copies: &Vec<Remembered<'_>>| {
            let mut sources = division.split.iter().filter(|id| self.sources.contains_key(id));
            sources.all(|id| copies.iter().any(|copy| copy.source == *id))
        };
        let has_same_trees = memory.trees.iter().all(|tree| trees.contains(tree))
            && memory.shared_rows == self.hash_shared_rows(division)?;
        Ok(copies.collect::<Option<_>>().filter(has_all_sources).filter(|_| has_same_trees))
    }
}

impl Recall<'_> {
    /// Counts the rows of each source table with `SQLite`, in the snapshot of `reader`.
    pub fn count_sources(&self, reader: &Connection) -> Result<Vec<u64>, DbError> {
        let names = self.copies.iter().map(|copy| format!("live.{}", ident(&copy.memory.source)));
        names.map(|name| db::count_rows(reader, &name)).collect()
    }

    /// Runs the file again on the rows that need it. For the progress display, all sources together count as `progress`
    /// rows.
    pub fn repeat(&self, progress: u64) -> Result<Repeated, Halt> {
        let runner = self.runner;
        let totals = Totals::new(runner.subjects);
        runner.run_part(
            &|| runner.division.template.open(&Part::default()),
            &|at| self.copies.iter().all(|copy| copy.subject != at),
            &totals,
        )?;

        let mut ranges = BTreeMap::new();
        let mut rows = 0;
        let mut source_rows = Vec::new();
        for copy in &self.copies {
            let (due, unchanged) = self.find_due(copy, progress / self.copies.len() as u64)?;
            let tasks: Vec<&[Range]> =
                due.chunks(due.len().div_ceil(self.threads).clamp(1, RANGES_PER_TASK)).collect();
            let repeated = Mutex::new(0);
            share::<_, _, Halt>(vec![(); self.threads], &tasks, &|(), ranges| {
                let rows = self.run_again(copy, ranges, &totals)?;
                *repeated.lock() += rows;
                Ok(())
            })?;
            let repeated = repeated.into_inner();
            source_rows.push(unchanged + repeated);
            rows += repeated;
            ranges.insert(copy.subject, due);
        }

        let spans = self.copies.iter().flat_map(|copy| copy.memory.spans.values());
        if !spans
            .flat_map(|span| &span.counters)
            .all(|(name, counter)| totals.has_reached(name, *counter))
        {
            return Err(Halt::NotInParts("the rows with the highest ids have changed".to_owned()));
        }
        Ok(Repeated { digests: totals.into_digests(runner.subjects), ranges, rows, source_rows })
    }

    /// The ranges on which the file must run again, and the number of source rows outside them.
    fn find_due(&self, copy: &Remembered<'_>, progress: u64) -> Result<(Vec<Range>, u64), Halt> {
        let changed_pages = self.find_changed_pages(copy.memory);
        let spans: Vec<_> = copy.memory.spans.values().enumerate().collect();
        // Rowids ascend, so the final value of an `AUTOINCREMENT` counter comes from the last span that has raised it.
        let deciding: BTreeMap<&[u8], usize> = spans
            .iter()
            .flat_map(|(number, span)| span.counters.iter().map(|(name, _)| (&name[..], *number)))
            .collect();

        let found = Mutex::new((Vec::new(), 0));
        share::<_, _, Halt>(vec![(); self.threads], &spans, &|(), task| {
            let (at, span) = *task;
            let is_due = span.is_unproven
                || span.looked_up.iter().any(|page| changed_pages.contains(page))
                || deciding.values().any(|span_number| *span_number == at);
            let (due, unchanged) = if is_due {
                (vec![span.range()], 0)
            } else {
                self.compare_span(copy, span, at % SAMPLED_SPAN_EVERY == 0)?
            };
            self.runner.watch.pass(progress / spans.len() as u64);
            let mut found = found.lock();
            found.0.extend(due);
            found.1 += unchanged;
            Ok(())
        })?;

        let (mut due, unchanged) = found.into_inner();
        due.push(Range::beyond(spans.last().map(|(_, span)| span.through().clone())));
        due.sort_by_cached_key(|range| copy.split.order.start_of(range));
        Ok((due, unchanged))
    }

    fn find_changed_pages(&self, memory: &CopyMemory) -> HashSet<u32> {
        let mut snapshot = self.snapshot.clone();
        let mut bytes = vec![0; self.format.page_bytes];
        // A page that can no longer be read has changed too.
        let mut is_same = |page: u32, hash: Option<u128>| {
            snapshot.read(page, &mut bytes).is_ok() && hash == Some(xxh3_128(&bytes))
        };
        let changed = memory.pages.iter().filter(|(page, hash)| !is_same(**page, **hash));
        changed.map(|(page, _)| *page).collect()
    }

    /// The chunks of a span on which the file must run again, and the number of source rows in its other chunks.
    fn compare_span(
        &self,
        copy: &Remembered<'_>,
        span: &Span,
        is_sampled: bool,
    ) -> Result<(Vec<Range>, u64), Halt> {
        if self.runner.watch.wait() {
            return Err(Halt::NotInParts("it was interrupted".to_owned()));
        }
        let SplitTable { order, root, .. } = copy.split;
        let range = span.range();
        let add_up = |pages: &mut dyn PageSource, root: u32| {
            let mut sums = ChunkSums::new(order, &span.chunks);
            order.walk(pages, root, &range, |row| {
                sums.add(row);
                Ok(())
            })?;
            Ok::<_, DbError>(sums)
        };
        let (source, stored) = self.runner.readers.read(|conn| {
            let live = &conn.unchecked_transaction().doing(WHAT)?;
            let stored_root = Object::existing(live, copy.stored_in)?.root();
            let source = add_up(&mut SnapshotPages { overlay: &self.snapshot.0, live }, *root)?;
            Ok((source, add_up(&mut pages::pages_of(live)?, stored_root)?))
        })?;

        let mut due: Vec<Range> = Vec::new();
        let mut unchanged = 0;
        for (at, chunk) in span.chunks.iter().enumerate() {
            let is_same = (source.sums[at], stored.sums[at]) == (chunk.source, chunk.result);
            let after = span.before_chunk(at);
            match due.last_mut() {
                _ if is_same && (at > 0 || !is_sampled) => unchanged += source.rows[at],
                Some(last) if Some(&last.through) == after => last.through = chunk.through.clone(),
                _ => due.push(Range::between(after, &chunk.through)),
            }
        }
        Ok((due, unchanged))
    }

    /// Runs the file on the source rows in `ranges`, in as many parts as they need. Returns the number of those rows.
    fn run_again(
        &self,
        copy: &Remembered<'_>,
        ranges: &[Range],
        totals: &Totals,
    ) -> Result<u64, Halt> {
        let run = |packer: Packer| {
            let rows = packer.finish();
            let template = &self.runner.division.template;
            let open = || template.open_with_rows(copy.source, &rows, None).map(|part| part.conn);
            self.runner.run_part(&open, &|at| at == copy.subject, totals).map(drop)
        };
        let SplitTable { order, root, .. } = copy.split;
        let mut packer = order.new_packer();
        let mut rows = 0;
        let mut halt = None;
        for range in ranges {
            let walked = order.walk(&mut self.snapshot.clone(), *root, range, |row| {
                if (packer.bytes() + row.record.len()) as u64 > thresholds().part_bytes {
                    halt = run(std::mem::replace(&mut packer, order.new_packer())).err();
                }
                packer.push(row.rowid, row.record);
                rows += 1;
                if halt.is_some() {
                    Err(db::DbError::unusable("", "a part failed", ""))
                } else {
                    Ok(())
                }
            });
            halt.take().map_or(Ok(()), Err)?;
            walked?;
        }
        run(packer).map(|()| rows)
    }

    /// Hashes the rows that the copies hold in `repeated.ranges`. The caller compares the result with
    /// `repeated.digests`, the hashes of what the file has produced for those ranges.
    pub fn read_copies(&self, repeated: &Repeated) -> Result<Digests, Halt> {
        let PartRunner { file, candidate, watch, subjects, readers, .. } = *self.runner;
        let reader = CopyReader { file, candidate, readers, watch };
        Ok(reader.digest_ranges(subjects, &repeated.ranges, self.threads)?)
    }
}
