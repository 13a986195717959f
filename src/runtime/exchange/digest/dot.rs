//! Derives the unique ids of the elements that a migration moves into a replicated set.
//!
//! An *object* is a row that owns a set, and a *fact* is the statement that one object's set holds one element. The set
//! stores a fact as an *add*: a row with the element and an id, called its *dot*. The migration uses a hash of the fact
//! as the dot, so every replica derives the same one. To remove an element, a client removes its dots.
//!
//! # Definitions
//! `K = BLAKE3.derive_key("dotfill 2026-11 migration dot v1", field(migration id), field(table),
//! field(column))`, once per change; `dot = BLAKE3.keyed_hash(K, u32 LE(count of key columns),
//! value(key_i).., value(element))[0..16]`; `field(s)` = u64 LE length, bytes; `value` = tag byte
//! (0 NULL, 1 INTEGER, 2 REAL, 3 TEXT, 4 BLOB), then i64 LE, f64 bits LE, or u64 LE length and
//! bytes ([`crate::db::encode`]). Key bytes are those stored in the row.
//!
//! If an element is added again after its migration dot was removed, it gets a *fresh dot*. That is computed in the
//! same way, with one more value after the element. This value names the cause: the TEXT `op_id` of a replayed
//! operation.
//!
//! An object's *life* lasts from its insert to its delete. The definitions above give the dots of its first life. In a
//! later life, the last six bytes are replaced by `D0 7F` and the life, as u32 BE.
//!
//! # Invariants
//! Deriving a dot twice, on any machine, gives the same dot. Two facts that differ in migration,
//! table, column, key, element or cause have different inputs: every field carries its length or type.
//!
//! Test vectors for other implementations are in `tests/vectors/dots.json`.

use rusqlite::types::ValueRef;

use crate::db::{Datum, encode};

/// The id under which a set stores one migrated element of one row: 16 bytes of a hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Dot(pub [u8; 16]);

/// Identifies one life of an object, from its insert to its delete. The number is cr-sqlite's causal length: it begins
/// at 1, and grows by 2 each time the object is deleted and created again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Life(pub u32);

impl Life {
    pub const FIRST: Self = Self(1);
}

impl Dot {
    /// Given `self` as a fact's dot in the object's first life, returns the same fact's dot in `life`.
    #[doc(hidden, alias = "internal")]
    pub fn in_life(mut self, life: Life) -> Self {
        if life != Life::FIRST {
            self.0[10..12].copy_from_slice(&[0xD0, 0x7F]);
            self.0[12..].copy_from_slice(&life.0.to_be_bytes());
        }
        self
    }

    /// Returns this dot's *blocker*: the same bytes, with the first one inverted. Recording the blocker as removed
    /// cancels the add that the migration has derived with this dot. Unlike removing this dot itself, that does not
    /// hide an add with this dot that cr-sqlite replicates.
    #[doc(hidden, alias = "internal")]
    pub fn blocker(mut self) -> Self {
        self.0[0] = !self.0[0];
        self
    }

    /// Given `self` as a fact's dot in the first life, returns the life in which that fact has the dot `stored`.
    /// Returns `None` if `stored` belongs to another fact.
    #[doc(hidden, alias = "internal")]
    pub fn life_of(self, stored: Self) -> Option<Life> {
        let named = Life(u32::from_be_bytes(*stored.0.last_chunk()?));
        [Life::FIRST, named].into_iter().find(|life| self.in_life(*life) == stored)
    }

    /// Returns an SQL condition that is true if the SQL expression `dot` belongs to the life with the number `life`. It
    /// tests the last six bytes, so it does not work for the first life.
    #[doc(hidden, alias = "internal")]
    pub fn names_life_sql(dot: &str, life: &str) -> String {
        format!("substr(hex({dot}), 21) = printf('D07F%08X', {life})")
    }

    /// Parses the 32 hexadecimal digits that `Display` writes, in upper or lower case. Returns `None` for any other
    /// text.
    pub fn from_hex(digits: &str) -> Option<Self> {
        crate::db::unhex(digits)?.try_into().ok().map(Self)
    }

    /// Reads a stored value as a dot; `None` unless it is a BLOB of 16 bytes.
    pub fn stored(value: ValueRef<'_>) -> Option<Self> {
        let ValueRef::Blob(bytes) = value else { return None };
        bytes.try_into().ok().map(Self)
    }

    /// Whether a stored value is this dot.
    pub fn is(self, stored: &Datum) -> bool {
        Self::stored(stored.as_ref()) == Some(self)
    }
}

impl From<Dot> for Datum {
    fn from(dot: Dot) -> Self {
        Self::Blob(dot.0.to_vec())
    }
}

impl std::fmt::Display for Dot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

/// Derives the dots for one set of one migration. Keeps a buffer, so that a dot costs no allocation.
#[derive(Clone, Debug)]
pub struct DotDeriver {
    key: [u8; 32],
    input: Vec<u8>,
    /// The length of the prefix of `input` that encodes the row's key.
    object: usize,
}

impl DotDeriver {
    /// The deriver for one column (or other source) of one table in one migration.
    pub fn new(migration: &str, table: &str, column: &str) -> Self {
        let mut hasher = blake3::Hasher::new_derive_key("dotfill 2026-11 migration dot v1");
        for field in [migration, table, column] {
            hasher.update(&(field.len() as u64).to_le_bytes());
            hasher.update(field.as_bytes());
        }
        Self { key: *hasher.finalize().as_bytes(), input: Vec::new(), object: 0 }
    }

    /// The dot of the fact that the row with this key holds `element`.
    ///
    /// # Panics
    /// Never: a key has at most 2000 columns, the limit of `SQLite`.
    pub fn dot(&mut self, key: &[ValueRef<'_>], element: ValueRef<'_>) -> Dot {
        self.object(key.iter().copied());
        self.element(element)
    }

    /// The fresh dot of an element that is added again after its migration dot was removed. `cause` identifies the
    /// operation that adds it.
    pub fn fresh_dot(
        &mut self,
        key: &[ValueRef<'_>],
        element: ValueRef<'_>,
        cause: ValueRef<'_>,
    ) -> Dot {
        self.object(key.iter().copied());
        self.hash(&[element, cause])
    }

    /// Selects the row with this key, so that [`Self::element`] gives the dots of its elements.
    pub fn object<'v>(&mut self, key: impl ExactSizeIterator<Item = ValueRef<'v>>) {
        self.encoded_object(key.len(), &[]);
        key.for_each(|value| encode(value, &mut self.input));
        self.object = self.input.len();
    }

    /// Like [`Self::object`], for a `key` of this many `columns` whose values are already encoded.
    #[doc(hidden, alias = "internal")]
    pub fn encoded_object(&mut self, columns: usize, key: &[u8]) {
        self.input.clear();
        self.input.reserve(256);
        self.input.extend_from_slice(&u32::try_from(columns).unwrap_or(u32::MAX).to_le_bytes());
        self.input.extend_from_slice(key);
        self.object = self.input.len();
    }

    /// The dot of the fact that the row of the last [`Self::object`] holds `element`.
    pub fn element(&mut self, element: ValueRef<'_>) -> Dot {
        self.hash(&[element])
    }

    fn hash(&mut self, rest: &[ValueRef<'_>]) -> Dot {
        self.input.truncate(self.object);
        for value in rest {
            encode(*value, &mut self.input);
        }
        let hash = blake3::keyed_hash(&self.key, &self.input);
        let mut dot = [0; 16];
        dot.copy_from_slice(&hash.as_bytes()[..16]);
        Dot(dot)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dot_is_read_back() {
        let dot = DotDeriver::new("m", "t", "c").dot(&[], ValueRef::Null);
        assert_eq!(Dot::from_hex(&dot.to_string()), Some(dot));
        for wrong in ["", "0", &"0".repeat(31), &"0".repeat(33), &"g".repeat(32), &"+1".repeat(16)]
        {
            assert_eq!(Dot::from_hex(wrong), None);
        }
    }

    #[test]
    fn a_dot_depends_on_every_part_of_the_fact() {
        let mut deriver = DotDeriver::new("m", "t", "c");
        let key = [ValueRef::Integer(1)];
        let dot = deriver.dot(&key, ValueRef::Text(b"a"));
        deriver.object(key.into_iter());
        let _ = deriver.element(ValueRef::Text(b"other"));
        assert_eq!(deriver.element(ValueRef::Text(b"a")), dot);
        assert_eq!(dot, DotDeriver::new("m", "t", "c").dot(&key, ValueRef::Text(b"a")));
        let others = [
            deriver.dot(&key, ValueRef::Blob(b"a")),
            deriver.dot(&[ValueRef::Real(1.0)], ValueRef::Text(b"a")),
            deriver.dot(&[ValueRef::Integer(1), ValueRef::Null], ValueRef::Text(b"a")),
            DotDeriver::new("n", "t", "c").dot(&key, ValueRef::Text(b"a")),
            DotDeriver::new("m", "tc", "").dot(&key, ValueRef::Text(b"a")),
            deriver.fresh_dot(&key, ValueRef::Text(b"a"), ValueRef::Text(b"op")),
            deriver.fresh_dot(&key, ValueRef::Text(b"a"), ValueRef::Text(b"op2")),
            deriver.fresh_dot(&key, ValueRef::Text(b"a"), ValueRef::Null),
        ];
        assert!(others.iter().all(|other_dot| *other_dot != dot));
    }
}
