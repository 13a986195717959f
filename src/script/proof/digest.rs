//! Sums of the hashes of rows. A sum does not depend on the order of the rows, and counts equal rows.

use std::ops::Range;

use xxhash_rust::xxh3::{xxh3_128, xxh3_128_with_seed};

use crate::db::{self, Cells};

/// Rows are summed in so many buckets, so that only the few that differ need to be compared row by row.
const BUCKETS: usize = 1024;

/// The digest of a set of rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Digest {
    pub rows: u64,
    buckets: Vec<u128>,
}

impl Default for Digest {
    fn default() -> Self {
        Self { rows: 0, buckets: vec![0; BUCKETS] }
    }
}

impl Digest {
    pub fn add(&mut self, row: &[u8]) {
        let hash = xxh3_128(row);
        let sum = &mut self.buckets[bucket(hash)];
        (*sum, self.rows) = (sum.wrapping_add(hash), self.rows + 1);
    }

    /// Adds the rows of `other`.
    pub fn merge(&mut self, other: &Self) {
        self.rows += other.rows;
        for (sum, more) in self.buckets.iter_mut().zip(&other.buckets) {
            *sum = sum.wrapping_add(*more);
        }
    }

    /// The hash of `row`, if it may be one of those in which the two digests differ.
    pub fn suspects(&self, other: &Self, row: &[u8]) -> Option<u128> {
        Some(xxh3_128(row))
            .filter(|hash| self.buckets[bucket(*hash)] != other.buckets[bucket(*hash)])
    }
}

/// Adds some of the values of each row to a digest.
pub(super) struct Summing {
    pub digest: Digest,
    /// The places of those values, with neighbours joined.
    spans: Vec<Range<usize>>,
    buffer: Vec<u8>,
}

impl Summing {
    pub fn new(places: &[usize]) -> Self {
        let runs = places.chunk_by(|one, next| one + 1 == *next);
        let spans = runs.map(|run| run[0]..run[0] + run.len()).collect();
        Self { digest: Digest::default(), spans, buffer: Vec::new() }
    }

    pub fn add(&mut self, row: &Cells) {
        if let [span] = &self.spans[..] {
            return self.digest.add(row.span(span));
        }
        self.buffer.clear();
        for span in &self.spans {
            self.buffer.extend_from_slice(row.span(span));
        }
        self.digest.add(&self.buffer);
    }
}

/// A checksum of which row has which id. It can follow a shift of all ids.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct OrderSum {
    pub rows: u64,
    /// The hashes of the rows without their ids: their sum, and that of each times its id.
    hashes: u128,
    pub weighted: u128,
}

impl OrderSum {
    /// Adds a `row` whose id is at that `place`.
    pub fn add(&mut self, row: &Cells, place: usize) {
        let (before, after) = (row.span(&(0..place)), row.span(&(place + 1..row.len())));
        let hash = xxh3_128_with_seed(after, xxhash_rust::xxh3::xxh3_64(before));
        let id = row.value(place).as_i64().unwrap_or(0).cast_unsigned();
        self.rows += 1;
        self.hashes = self.hashes.wrapping_add(hash);
        self.weighted = self.weighted.wrapping_add(hash.wrapping_mul(id.into()));
    }

    /// Adds `later` rows, with ids that are higher by the number of its own.
    pub fn append(&mut self, later: &Self) {
        let shift = later.hashes.wrapping_mul(self.rows.into());
        self.rows += later.rows;
        self.hashes = self.hashes.wrapping_add(later.hashes);
        self.weighted = self.weighted.wrapping_add(later.weighted).wrapping_add(shift);
    }
}

fn bucket(hash: u128) -> usize {
    usize::from((hash >> 112) as u16) % BUCKETS
}

/// A digest of each column by itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Profile {
    pub rows: u64,
    pub columns: Vec<ColumnDigest>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ColumnDigest {
    pub values: u128,
    /// Of each value together with the key of its row.
    pub by_key: u128,
    pub has_integer: bool,
}

impl Profile {
    pub fn add(&mut self, row: &Cells, key: &[usize]) {
        let seed = xxhash_rust::xxh3::xxh3_64(row.pick(key, &mut Vec::new()));
        self.columns.resize_with(row.len(), ColumnDigest::default);
        for (at, column) in self.columns.iter_mut().enumerate() {
            let cell = row.get(at);
            column.values = column.values.wrapping_add(xxh3_128(cell));
            column.by_key = column.by_key.wrapping_add(xxh3_128_with_seed(cell, seed));
            column.has_integer |= db::decode(cell).is_some_and(|(value, _)| value.as_i64().is_ok());
        }
        self.rows += 1;
    }

    /// The places of the columns in which `part` differs between the two.
    pub fn differing(&self, other: &Self, part: fn(&ColumnDigest) -> u128) -> Vec<usize> {
        let of = |profile: &Self, at: usize| profile.columns.get(at).map(part);
        (0..self.columns.len().max(other.columns.len()))
            .filter(|at| of(self, *at) != of(other, *at))
            .collect()
    }
}
