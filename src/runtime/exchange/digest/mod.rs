//! Digests of rows that do not depend on the order in which rows are read.
//!
//! # Definitions
//! For a row with key values `k..` and cell `c`, with `value` as in [`crate::db::encode`] and a key
//! `K` derived from table and column: `V = BLAKE3.keyed_hash(K, value(k).., value(c))[0..16]`, as
//! u128 LE. A range's digest is its row count and the sum of `V` modulo 2^128, so digests of ranges
//! add up to that of the table. The table's digest is `BLAKE3(u64 LE count, sum V)`: replicas with
//! the same rows and cells have the same, in whatever order and by whatever rowids they are stored.
//!
//! Equal sums over different rows are not feared from chance; a digest is no defence against
//! somebody who can choose the rows.
//!
//! A [`RangeCheck`] is something else: one hash over all sources or all values of a range, in
//! order. Readers and verifiers compare theirs, so that nothing has to be evaluated twice.

pub mod cohort;
pub mod compare;
pub mod dot;
pub mod report;
pub mod tree;

pub use report::{ChangeDigest, DigestProblem, DigestReport};
pub use tree::Leaf;

use self::tree::root;

/// The digest of a set of rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RangeDigest {
    /// How many rows.
    pub rows: u64,
    /// Of keys and cells.
    pub values: u128,
}

impl std::ops::AddAssign for RangeDigest {
    fn add_assign(&mut self, other: Self) {
        self.rows += other.rows;
        self.values = self.values.wrapping_add(other.values);
    }
}

impl RangeDigest {
    /// The table's digest, as hexadecimal digits.
    pub fn to_hex(self) -> String {
        root(self.rows, self.values)
    }
}

/// A hash over the rows of a range, in order.
#[derive(Debug, Default)]
pub struct RangeCheck {
    hasher: blake3::Hasher,
    buffer: Vec<u8>,
}

impl RangeCheck {
    /// Bytes that are hashed at once: many blocks side by side are several times as fast as one.
    const CHUNK: usize = 64 << 10;

    /// Takes the encoded sources or the value of the next row.
    pub fn row(&mut self) -> &mut Vec<u8> {
        if self.buffer.len() >= Self::CHUNK {
            self.hasher.update(&self.buffer);
            self.buffer.clear();
        }
        &mut self.buffer
    }

    /// The hash of all rows since the beginning; begins anew.
    pub fn finish(&mut self) -> blake3::Hash {
        self.hasher.update(&self.buffer);
        self.buffer.clear();
        let hash = self.hasher.finalize();
        self.hasher.reset();
        hash
    }
}
