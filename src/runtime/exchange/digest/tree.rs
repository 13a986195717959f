//! The digest tree: what replicas compare. Rows are put into leaves by a hash of their key; a leaf
//! has a count, a sum of source hashes and a sum of value hashes. Owns the definitions and the
//! sums; reads no database, and compares nothing.
//!
//! # Definitions
//! `field(s)`: u64 LE length of `s`, then its bytes. `value(x)`: as [`crate::db::encode`] has it, a
//! tag byte (0 NULL, 1 INTEGER, 2 REAL, 3 TEXT, 4 BLOB), then i64 LE, f64 bits LE, or u64 LE length
//! and the bytes. `H(K, m)` is `BLAKE3.keyed_hash(K, m)`. For the context strings `"dotfill 2026-11
//! row digest v1"`, `".. row sources v1"` and `".. row leaf v1"`, three keys of a change are
//! `Kv, Ks, Kl = BLAKE3.derive_key(context, field(table) field(column))`, with names as the schema
//! spells them.
//!
//! For a row with key values `k..` (the key's columns in declared order; never a rowid that is not
//! itself the key), cell `c`, and source values `s..` (the columns that `value` and `where` of the
//! change read, in the order of their names' bytes):
//!
//! - `V = H(Kv, value(k).. value(c))[0..16]`, as u128 LE;
//! - `S = H(Ks, value(k).. value(s).. claim)[0..16]`, as u128 LE, where `claim` is the byte 0, or
//!   the byte 1 and `value(c)` for a cell that is *claimed*;
//! - `L = H(Kl, value(k)..)[0..8]`, as u64 BE. In a tree of `2^b` leaves the row belongs to leaf
//!   `L >> (64 - b)` (leaf 0 where `b` is 0), so that a tree of more leaves refines one of fewer.
//!
//! A cell is claimed when it differs from the derived value (or none can be derived), and a user
//! owns it, or the row is noted and not yet derived again, or it was published: its value is state
//! that the replicas share by other means and may still be on its way. A cell that equals the
//! derived value is not claimed, nor is one that is ours and differs: there equal sources with
//! different values are a divergence.
//!
//! A leaf is the number of its rows, the sum of `S` and the sum of `V`, both modulo 2^64. Nodes
//! above leaves are sums and are not stored. The digest of all changes is `BLAKE3(u64 LE rows, u128
//! LE sum V)`, that of their sources `BLAKE3(u64 LE rows, u128 LE sum S)`, with sums modulo 2^128
//! over all rows of all changes.
//!
//! The shape of a table is `BLAKE3.derive_key("dotfill 2026-11 table shape v1", field(table)
//! field(column) field(type) u64 LE count of key columns, per key column field(name)
//! field(affinity) field(collation), u64 LE count of sources, per source field(name))[0..8]`.
//!
//! A set has its `source` (the column, or the child table) for its column. The value of an object is its adds with
//! migration dots in order (`value(element)` and 16 bytes of dot each), in place of `value(c)`; its source is `value` of
//! the text, or `value` of each sound element in order for a child table. It is claimed if its adds are not those of
//! its old form, and it is noted, or clock rows say why: a user has deleted a migrated add, or one was published. In a
//! closed epoch nothing is derived: what differs is claimed. The shape of a set is `BLAKE3.derive_key("dotfill 2026-11
//! set shape v1", field(table) field(source) field(form), u64 LE count of key columns, per key column field(name)
//! field(affinity))[0..8]`, where `form` is the format, or `rows` for a child table.
//!
//! # Invariants
//! Sums do not depend on the order of rows. Trees of parts of a table add up to the table's.

use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use crate::db::Table;

/// Leaves of all changes of a migration together, in a digest that is sent to another replica.
const LEAVES: usize = 256;
/// The same, if there are so many changes that their names take the room.
const LEAVES_OF_MANY: usize = 128;
/// Changes up to which there is room for all leaves.
const FEW_CHANGES: usize = 16;

/// The leaves of each change of a migration that has `changes` changes: a power of two. The JSON
/// of a digest stays below 16 KiB for 40 changes whose names have 30 characters.
pub fn leaves_of(changes: usize) -> usize {
    let all = if changes > FEW_CHANGES { LEAVES_OF_MANY } else { LEAVES };
    let each = (all / changes.max(1)).max(1);
    1 << each.ilog2()
}

/// One leaf.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leaf {
    /// How many rows.
    pub rows: u64,
    /// The sum of their source hashes.
    pub sources: u64,
    /// The sum of their value hashes.
    pub values: u64,
}

/// What a tree is made of: the hashes of one row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowFacts {
    /// The leaf that it belongs to.
    pub leaf: usize,
    /// Its source hash.
    pub sources: u128,
    /// Its value hash.
    pub values: u128,
    /// Bytes of its encoded key.
    pub key_bytes: u64,
    /// Its encoded key, if that was asked for.
    pub key: Option<Box<[u8]>>,
}

/// The tree of one change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tree {
    /// Its leaves, a power of two.
    pub leaves: Vec<Leaf>,
    /// The sum of all source hashes.
    pub sources: u128,
}

impl Tree {
    /// A tree without rows.
    ///
    /// # Panics
    /// Where `leaves` is no power of two.
    pub fn new(leaves: usize) -> Self {
        assert!(leaves.is_power_of_two(), "a tree of {leaves} leaves");
        Self { leaves: vec![Leaf::default(); leaves], sources: 0 }
    }

    /// Adds rows.
    pub fn add(&mut self, rows: &[RowFacts]) {
        for row in rows {
            let leaf = &mut self.leaves[row.leaf];
            leaf.rows += 1;
            leaf.sources = leaf.sources.wrapping_add(low(row.sources));
            leaf.values = leaf.values.wrapping_add(low(row.values));

            self.sources = self.sources.wrapping_add(row.sources);
        }
    }
}

#[expect(clippy::cast_possible_truncation, reason = "sums are modulo 2^64")]
fn low(hash: u128) -> u64 {
    hash as u64
}

/// The digest of a sum over `rows` rows, as hexadecimal digits.
pub fn root(rows: u64, sum: u128) -> String {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&rows.to_le_bytes());
    hasher.update(&sum.to_le_bytes());
    hasher.finalize().to_hex().to_string()
}

/// The keys of a change: of values, of sources and of leaves.
pub fn change_keys(table: &str, column: &str) -> [[u8; 32]; 3] {
    ["digest", "sources", "leaf"].map(|what| {
        let mut hasher = blake3::Hasher::new_derive_key(&format!("dotfill 2026-11 row {what} v1"));
        field(&mut hasher, table);
        field(&mut hasher, column);
        *hasher.finalize().as_bytes()
    })
}

fn field(hasher: &mut blake3::Hasher, text: &str) {
    hasher.update(&(text.len() as u64).to_le_bytes());
    hasher.update(text.as_bytes());
}

/// The shape of a table, as hexadecimal digits: that for a column with these `sources`, or without any
/// that for a set.
pub fn shape(table: &Table, name: &str, form: &str, sources: Option<&[String]>) -> String {
    let what = if sources.is_some() { "table" } else { "set" };
    let mut hasher = blake3::Hasher::new_derive_key(&format!("dotfill 2026-11 {what} shape v1"));
    for text in [&table.name, name, form] {
        field(&mut hasher, text);
    }
    hasher.update(&(table.key.len() as u64).to_le_bytes());
    for key in &table.key {
        field(&mut hasher, &key.name);
        field(&mut hasher, key.affinity.declaration());
        if sources.is_some() {
            field(&mut hasher, &key.collation);
        }
    }
    if let Some(mut sources) = sources.map(<[String]>::to_vec) {
        sources.sort_unstable();
        hasher.update(&(sources.len() as u64).to_le_bytes());
        for name in &sources {
            field(&mut hasher, name);
        }
    }
    hasher.finalize().to_hex()[..16].to_owned()
}

/// How the leaf and the source hash of a row are computed. Its value hash is always BLAKE3.
#[derive(Clone, Copy, Debug)]
pub enum Hashing {
    /// By the definitions above, for a tree that is printed or compared with a printed one.
    Published,
    /// By XXH3, for two replicas that one process reads. It is much cheaper for long sources.
    Local,
}

impl Hashing {
    /// The leaf, of `leaves`, of the row with an encoded key.
    #[inline]
    pub fn leaf(self, leaf_key: &[u8; 32], key: &[u8], leaves: usize) -> usize {
        let first = match self {
            Self::Published => low(hash(leaf_key, key)).swap_bytes(),
            Self::Local => xxh3_64(key),
        };
        usize::try_from(first.checked_shr(64 - leaves.ilog2()).unwrap_or(0)).unwrap_or(0)
    }

    /// The source hash of a row.
    #[inline]
    pub fn sources(self, key: &[u8; 32], bytes: &[u8]) -> u128 {
        match self {
            Self::Published => hash(key, bytes),
            Self::Local => xxh3_128(bytes),
        }
    }
}

/// The first 16 bytes of a keyed hash, as u128 LE.
#[inline]
pub fn hash(key: &[u8; 32], bytes: &[u8]) -> u128 {
    let hash = blake3::keyed_hash(key, bytes);
    hash.as_bytes().first_chunk().map_or(0, |first| u128::from_le_bytes(*first))
}
