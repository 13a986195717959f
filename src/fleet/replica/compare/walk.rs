//! What differs between one change of two replicas at hand: each table is read once; then, of tables
//! that are stored in the order of the same key, the ranges whose sums differ; of others, all rows
//! once more, of which those in differing leaves are kept. Memory is bounded; what does not fit is
//! kept in a temporary database.

mod unmatched;

use self::unmatched::{Found, ROW_BYTES, Side, Unmatched};
use super::difference::{DiffFile, Difference, RowVerdict};
use super::replica::Replica;
use crate::db::{Datum, DbError, Position, Range, Splitter, Table, to_json};
use crate::derived::kind::Subject;
use crate::derived::pipeline::verify::range::{Detail, LeafSet};
use crate::derived::pipeline::verify::{Findings, RANGE_ROWS};
use crate::exchange::digest::compare::compare_leaves;
use crate::exchange::digest::tree::{Hashing, RowFacts};
use crate::job::error::Result;
use crate::job::ordered::{Cut, HandOut};
use crate::job::readers::Readers;

/// Differences of each kind that are shown.
const SHOWN: usize = 5;
/// Leaves of the trees of two replicas at hand, at least: rows of differing leaves are kept.
const LEAVES_MIN: u64 = 4096;
/// The same, at most: each takes 32 bytes.
const LEAVES_MAX: u64 = 1 << 16;
/// Rows of a leaf that are aimed at.
const LEAF_ROWS: u64 = 64;

/// What a walk over one change of two replicas found.
#[derive(Debug)]
pub(crate) struct Walked {
    pub here: Examined,
    pub there: Examined,
    pub in_flight: u64,
    pub diverged: u64,
    /// The first of each kind, diverged ones first.
    pub differences: Vec<Difference>,
}

/// What one of the replicas holds: what its proof found, and the sum of its source hashes.
#[derive(Debug)]
pub(crate) struct Examined {
    pub findings: Findings,
    pub sources: u128,
}

/// The rows of one change of two replicas.
pub(crate) struct Walk<'w> {
    pub here: &'w Replica<'w>,
    pub there: &'w Replica<'w>,
    pub index: usize,
    pub threads: usize,
    /// Bytes of differing rows that are kept in memory.
    pub bytes_max: u64,
}

/// The differences so far.
struct Differing<'d> {
    subject: &'d Subject,
    diff: Option<&'d mut DiffFile>,
    in_flight: u64,
    diverged: u64,
    shown: Vec<(Vec<Datum>, RowVerdict)>,
}

impl Differing<'_> {
    fn add(&mut self, (key, verdict, count): Found) -> Result<(), DbError> {
        match verdict {
            RowVerdict::Diverged => self.diverged += count,
            RowVerdict::InFlight => self.in_flight += count,
        }
        if let Some(diff) = self.diff.as_deref_mut() {
            diff.push(self.subject, &key, verdict)?;
        }
        if self.shown.iter().filter(|(_, v)| *v == verdict).count() < SHOWN {
            self.shown.push((key, verdict));
        }
        Ok(())
    }
}

impl Walk<'_> {
    /// Finds the rows that differ.
    pub(crate) fn run(&self, diff: Option<&mut DiffFile>) -> Result<Walked> {
        let subject = self.subject();
        let mut differing =
            Differing { subject, diff, in_flight: 0, diverged: 0, shown: Vec::new() };
        let (here, there) = if self.is_ordered() {
            self.by_ranges(&mut differing)?
        } else {
            self.by_leaves(&mut differing)?
        };
        let Differing { in_flight, diverged, mut shown, .. } = differing;
        shown.sort_by_key(|(_, verdict)| *verdict as usize);
        Ok(Walked { here, there, in_flight, diverged, differences: self.show(shown)? })
    }

    fn subject(&self) -> &Subject {
        &self.here.changes[self.index].subject
    }

    /// Whether both tables are stored in the order of their key, with the values in them.
    fn is_ordered(&self) -> bool {
        let (here, there) = (self.subject(), &self.there.changes[self.index].subject);
        let scan = &here.table().scan;
        here.store().is_none() && scan.stable && *scan == there.table().scan
    }

    fn by_ranges(&self, differing: &mut Differing<'_>) -> Result<(Examined, Examined)> {
        let (here, ours) = self.sums(self.here, None)?;
        let (readers, table) =
            (&self.there.readers, self.there.changes[self.index].subject.table());
        let (there, theirs) =
            self.sums(self.there, Some(&|to| cut_alike(readers, table, &ours, to)))?;
        let (mut theirs, mut group, mut bytes) = (theirs.into_iter(), [Vec::new(), Vec::new()], 0);
        // Last comes what the other one has behind our rows.
        for own in ours.into_iter().map(Some).chain([None]) {
            let (own, sum) = own.unzip();
            let (sum, mut other, mut parts) = (sum.unwrap_or_default(), Sum::default(), Vec::new());
            for (part, of_part) in theirs.by_ref() {
                let is_last = own.as_ref().is_some_and(|own| own.through == part.through);
                other = other.with(of_part);
                parts.push(part);
                if is_last {
                    break;
                }
            }
            let is_end = own.is_none();
            if sum != other {
                group[0].extend(own);
                group[1].extend(parts);
                bytes += sum.bytes + other.bytes;
            }
            // Few ranges at a time, so that their rows fit into memory.
            if bytes > 0 && (is_end || bytes >= self.bytes_max / 2) {
                let [a, b] = std::mem::take(&mut group).map(|ranges| {
                    move |to: HandOut<'_, Range>| {
                        ranges.iter().cloned().all(to);
                        Ok(())
                    }
                });
                let unmatched = self.unmatched([Some(&a), Some(&b)], 1, &LeafSet::from([0]))?;
                unmatched.finish(&mut |found| differing.add(found))?;
                bytes = 0;
            }
        }
        Ok((here, there))
    }

    /// Reads a table once, and adds up each of its ranges.
    fn sums(
        &self,
        replica: &Replica<'_>,
        cut: Option<Cut<'_, Range>>,
    ) -> Result<(Examined, Vec<(Range, Sum)>)> {
        let (mut sums, detail) =
            (Vec::new(), Some(Detail { leaves: 1, wanted: None, hashing: Hashing::Local }));
        let findings = replica.look(self.index, self.threads, cut, detail, &mut |rows| {
            sums.push(rows.iter().map(Sum::of).fold(Sum::default(), Sum::with));
            Ok(())
        })?;
        let sources = sums.iter().map(|sum| sum.sources).fold(0, u128::wrapping_add);
        let sums = findings.ranges.iter().map(|(range, _)| range.clone()).zip(sums).collect();
        Ok((Examined { findings, sources }, sums))
    }

    /// The rows of some leaves, in some ranges of each side or in all, that have no equal on the other side.
    fn unmatched(
        &self,
        [here, there]: [Option<Cut<'_, Range>>; 2],
        leaves: usize,
        wanted: &LeafSet,
    ) -> Result<Unmatched> {
        let mut unmatched = Unmatched::new(self.bytes_max);
        let detail = Some(Detail { leaves, wanted: Some(wanted), hashing: Hashing::Local });
        for (side, replica, cut) in
            [(Side::Here, self.here, here), (Side::There, self.there, there)]
        {
            replica.look(self.index, self.threads, cut, detail, &mut |rows| {
                Ok(unmatched.add(side, rows)?)
            })?;
        }
        Ok(unmatched)
    }

    fn by_leaves(&self, differing: &mut Differing<'_>) -> Result<(Examined, Examined)> {
        let (index, threads, leaves) = (self.index, self.threads, self.leaves());
        let (here, ours) = self.here.tree(index, threads, leaves, Hashing::Local)?;
        let (there, theirs) = self.there.tree(index, threads, leaves, Hashing::Local)?;
        let unlike = compare_leaves(&ours.leaves, &theirs.leaves).differing;
        let unlike: LeafSet = unlike.into_iter().collect();
        if !unlike.is_empty() {
            // Where rows were renumbered meanwhile, all of them are read again.
            let unmatched = self.here.retry_if_renumbered(index, || {
                self.there
                    .retry_if_renumbered(index, || self.unmatched([None, None], leaves, &unlike))
            })?;
            unmatched.finish(&mut |found| differing.add(found))?;
        }
        let verified = |findings, sources| Examined { findings, sources };
        Ok((verified(here, ours.sources), verified(there, theirs.sources)))
    }

    /// Leaves of the trees of both: a power of two.
    fn leaves(&self) -> usize {
        let rows = |replica: &Replica<'_>| replica.changes[self.index].rows_total;
        let rows = rows(self.here).max(rows(self.there));
        let leaves = (rows / LEAF_ROWS).clamp(LEAVES_MIN, LEAVES_MAX).next_power_of_two();
        usize::try_from(leaves).unwrap_or(1)
    }

    /// Looks up what each side holds.
    fn show(&self, rows: Vec<(Vec<Datum>, RowVerdict)>) -> Result<Vec<Difference>> {
        let held = |side: &Replica<'_>, key: &[Datum]| {
            side.changes[self.index].subject.contents(&side.conn, key)
        };
        let shown = rows.into_iter().map(|(key, verdict)| {
            Ok(Difference {
                table: self.subject().table().name.to_string(),
                column: self.subject().name().to_owned(),
                key: key.iter().map(to_json).collect(),
                verdict,
                here: held(self.here, &key)?,
                there: held(self.there, &key)?,
                key_sql: Position(key).to_string(),
            })
        });
        shown.collect()
    }
}

/// The rows of a range of one replica, added up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Sum {
    rows: u64,
    sources: u128,
    values: u128,
    bytes: u64,
}

impl Sum {
    fn of(row: &RowFacts) -> Self {
        Self { rows: 1, sources: row.sources, values: row.values, bytes: row.key_bytes + ROW_BYTES }
    }

    fn with(self, other: Self) -> Self {
        Self {
            rows: self.rows + other.rows,
            sources: self.sources.wrapping_add(other.sources),
            values: self.values.wrapping_add(other.values),
            bytes: self.bytes + other.bytes,
        }
    }
}

/// Cuts a table where the other one was cut, and finer where it has many more rows there.
fn cut_alike(
    readers: &Readers,
    table: &Table,
    cuts: &[(Range, Sum)],
    send: HandOut<'_, Range>,
) -> Result<()> {
    for (range, _) in cuts {
        let mut rest = Some(range.clone());
        while let Some(range) = rest.take() {
            let holds_few = range.integers().is_some_and(|(a, b)| a.abs_diff(b) <= RANGE_ROWS);
            let (first, more) = if holds_few {
                (range, None)
            } else {
                readers.read(|conn| Ok(range.cut(conn, table, RANGE_ROWS)?))?
            };
            rest = more.filter(|more| more.through != first.through);
            if !send(first) {
                return Ok(());
            }
        }
    }
    let after = cuts.last().map(|(range, _)| range.through.clone());
    readers.split(Splitter::new(table, RANGE_ROWS, after), send).map(drop)
}
