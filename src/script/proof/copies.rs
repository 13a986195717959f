//! Computes the digests of what the switch would leave, on several threads.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use rusqlite::Connection;

use super::digest::{Digest, OrderSum, Summing};
use super::kept::{self, KeptDigests};
use super::subject::{References, Stored, Subject, SwitchedRows, open_reader};
use super::{Candidate, File, Watch};
use crate::db::{Range, Table};
use crate::job::error::Result;
use crate::job::pool::share;
use crate::job::readers::Readers;
use crate::job::thresholds::thresholds;

/// Rowids may have gaps, so each thread gets several ranges of a copy.
const RANGES_PER_THREAD: u64 = 8;

/// One side of the comparison.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Digests {
    /// In the order of the subjects.
    pub subjects: Vec<Digest>,
    pub kept: KeptDigests,
    /// The sum of [`OrderSum::weighted`] of the subjects that are numbered.
    pub order: u128,
}

impl Digests {
    pub fn empty(subjects: &[Subject]) -> Self {
        let subjects = vec![Digest::default(); subjects.len()];
        Self { subjects, kept: KeptDigests::new(), order: 0 }
    }

    pub fn merge(&mut self, other: Self) {
        for (own, more) in self.subjects.iter_mut().zip(&other.subjects) {
            own.merge(more);
        }
        for (table, more) in other.kept {
            self.kept.entry(table).or_default().merge(&more);
        }
    }
}

pub(super) struct CopyReader<'c> {
    pub file: &'c File<'c>,
    pub candidate: &'c Candidate,
    pub readers: &'c Readers,
    pub watch: &'c Watch,
}

impl CopyReader<'_> {
    /// The digests of all `subjects`, and from the same pass those of their kept columns.
    pub fn digest(&self, subjects: &[Subject], threads: usize) -> Result<Digests> {
        self.digest_ranges(subjects, &BTreeMap::new(), threads)
    }

    /// The same with `only` some ranges of some subjects, by their places. Each has at least one.
    pub fn digest_ranges(
        &self,
        subjects: &[Subject],
        only: &BTreeMap<usize, Vec<Range>>,
        threads: usize,
    ) -> Result<Digests> {
        let mut tasks = Vec::new();
        for (at, subject) in subjects.iter().enumerate() {
            let ranges =
                only.get(&at).cloned().map_or_else(|| self.divide(subject, threads), Ok)?;
            tasks.extend(ranges.into_iter().map(|range| (at, range)));
        }
        // Each connection reads the schema, which takes longer than a small table.
        let threads = threads.min(tasks.len() - subjects.len() + 1);
        let connections = (0..threads).map(|_| self.connect()).collect::<Result<_>>()?;

        let (digests, none) = (Mutex::new(Digests::empty(subjects)), References::new());
        let read = |conn: &Connection, (at, range): &(usize, Range)| -> Result<()> {
            let subject = &subjects[*at];
            let mut all = Summing::new(&subject.compared(&none));
            let mut kept = kept::places(subject, self.candidate)
                .map(|(table, places)| (table, Summing::new(&places)));
            let mut order = OrderSum::default();
            let rows = SwitchedRows { conn, readers: self.readers, watch: self.watch };
            rows.read_range(subject, &none, range, &mut |row| {
                all.add(row);
                if let Some(id) = subject.numbered {
                    order.add(row, id);
                }
                if let Some((_, kept)) = &mut kept {
                    kept.add(row);
                }
                Ok(())
            })?;

            let mut digests = digests.lock();
            digests.subjects[*at].merge(&all.digest);
            digests.order = digests.order.wrapping_add(order.weighted);
            if let Some((table, kept)) = kept {
                digests.kept.entry(table.to_owned()).or_default().merge(&kept.digest);
            }
            Ok(())
        };
        share(connections, &tasks, &read)?;
        Ok(digests.into_inner())
    }

    fn divide(&self, subject: &Subject, threads: usize) -> Result<Vec<Range>> {
        let copy = self.candidate.copy_of(&subject.name);
        let (Stored::Copy { .. }, Some(copy)) = (&subject.stored, copy) else {
            return Ok(vec![Range::beyond(None)]);
        };
        let (rows_min, ranges_max) =
            (thresholds().snapshot_rows, threads as u64 * RANGES_PER_THREAD);
        self.readers.read(|live| {
            Ok(Range::dividing(live, &Table::read_to_index(live, copy)?, rows_min, ranges_max)?)
        })
    }

    fn connect(&self) -> Result<Connection> {
        let mut conn = self.readers.read(|live| open_reader(live, self.file))?;
        self.watch.end_with(&mut conn)?;
        Ok(conn)
    }
}
