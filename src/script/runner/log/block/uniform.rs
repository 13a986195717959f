//! Writes and checks the blocks of a plain `UPDATE` without an [`Entry`](super::Entry) for each row, which would cost a
//! tenth of a cheap fill. Such a block is *uniform*: its entries have one shape, and their rows keep their keys.

use std::borrow::Cow;

use rusqlite::Connection;

use super::format::{Header, Parts};
use super::rows::scan_rows;
use super::{DeclaredKey, Fingerprint, Shape, Tables, fingerprint};
use crate::analyse::Verb;
use crate::db::{DbError, Doing};
use crate::statement::key::Key;

/// Gives the same bytes as [`Block::encode`](super::Block::encode).
pub(crate) struct UniformWriter<'w> {
    shape: &'w Shape,
    declared_key: Option<&'w DeclaredKey>,
    last_rowid: i64,
    keys: Vec<u8>,
    old: Option<Vec<u8>>,
    declared: Vec<u8>,
    fingerprints: Vec<Fingerprint>,
}

impl<'w> UniformWriter<'w> {
    pub fn new(shape: &'w Shape, declared_key: Option<&'w DeclaredKey>, keeps_undo: bool) -> Self {
        Self {
            shape,
            declared_key: declared_key.filter(|_| keeps_undo),
            last_rowid: 0,
            keys: Vec::new(),
            old: keeps_undo.then(Vec::new),
            declared: Vec::new(),
            fingerprints: Vec::new(),
        }
    }

    /// Adds the row at `key`, with its encoded `old` values, and the guards and columns that are `written`.
    #[inline]
    pub fn push(&mut self, key: &Key, old: &[u8], written: &[u8]) {
        key.write(&mut self.last_rowid, &mut self.keys);
        self.fingerprints.push(fingerprint(written));
        if let Some(all) = &mut self.old {
            all.extend_from_slice(old);
        }
        if let Some(declared_key) = self.declared_key {
            declared_key.write(written, &mut self.declared);
        }
    }

    pub fn encode(&self) -> Result<Vec<u8>, DbError> {
        let is_empty = self.fingerprints.is_empty();
        let declared_key = self.declared_key.filter(|_| !is_empty);
        let parts = Parts {
            header: Header {
                shapes: Cow::Borrowed(std::slice::from_ref(self.shape)),
                unused: Vec::from_iter(is_empty.then_some(0)),
                key_columns: declared_key.iter().map(|key| (0, key.columns.clone())).collect(),
            },
            kinds: &vec![0; 2 * self.fingerprints.len()],
            keys: &self.keys,
            old: self.old.as_deref(),
            declared: &self.declared,
            fingerprints: self.fingerprints.as_flattened(),
            ..Parts::default()
        };
        parts.encode()
    }
}

/// A stored uniform block whose keys are rowids.
pub(crate) struct UniformReader {
    pub shape: Shape,
    rowids: Vec<i64>,
    fingerprints: Vec<Fingerprint>,
}

impl UniformReader {
    /// `None` for any other block.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut plain = Vec::new();
        let Parts { header, kinds, mut keys, fingerprints, .. } = Parts::decode(bytes, &mut plain)?;
        let (kinds, fingerprints) = (kinds.as_chunks().0, fingerprints.as_chunks().0.to_vec());
        let kind = kinds.first().filter(|first| kinds.iter().all(|kind| kind == *first))?;
        let kind = usize::from(u16::from_le_bytes(*kind));
        let shape =
            header.shapes.get(kind / 2).filter(|it| it.verb == Verb::Update && kind % 2 == 0)?;
        let (mut rowids, mut last) = (Vec::with_capacity(kinds.len()), 0);
        for _ in kinds {
            rowids.push(Key::read_integer(&mut last, &mut keys)?);
        }
        (rowids.len() == fingerprints.len()).then(|| Self {
            shape: shape.clone(),
            rowids,
            fingerprints,
        })
    }

    /// Whether one scan shows that every row holds what was written. Sparse rows give false.
    pub fn is_confirmed(&self, conn: &Connection, tables: &mut Tables) -> Result<bool, DbError> {
        let Some(table) = tables.fitting(conn, &self.shape)? else { return Ok(false) };
        let mut equal = 0;
        let see =
            |at: usize, row: &[u8]| equal += usize::from(fingerprint(row) == self.fingerprints[at]);
        scan_rows(conn, &table, &self.shape, &self.rowids, see).doing("read rows back")?;
        Ok(equal == self.rowids.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::db::{self, Datum, Table};
    use crate::runner::log::block::Block;

    #[test]
    fn a_uniform_block_equals_any_other_and_notices_each_changed_row() {
        let conn = db::open_in_memory().expect("a database");
        let schema = "CREATE TABLE t (k TEXT PRIMARY KEY, a); INSERT INTO t VALUES ('1', 1), ('2', 2), ('3', 3)";
        conn.execute_batch(schema).expect("a table");
        let table = Table::read(&conn, "t").expect("a table");
        let (columns, guards) = (vec!["a".into()], vec!["k".into()]);
        let shape = Shape { table: "t".into(), verb: Verb::Update, columns, guards };
        let declared_key = DeclaredKey::of(&table, &shape).expect("a key");
        let encode = |rows: i64, keeps_undo| {
            let mut uniform = UniformWriter::new(&shape, Some(&declared_key), keeps_undo);
            let mut block = Block { shapes: vec![shape.clone()], ..Block::default() };
            for (at, rowid) in (1..=rows).enumerate() {
                let row = [Datum::Text(rowid.to_string().into_bytes()), Datum::Integer(rowid)];
                let (old, written) = (db::encoded(&[Datum::Null]), db::encoded(&row));
                uniform.push(&Key::Integer(rowid), &old, &written);
                block.push(0, (Key::Integer(rowid), None), &old, fingerprint(&written));
                declared_key.record(&mut block, at, &written);
            }
            let bytes = uniform.encode().expect("bytes");
            assert_eq!(bytes, block.encode(keeps_undo).expect("bytes"));
            bytes
        };
        assert!(UniformReader::decode(&encode(0, true)).is_none());
        for keeps_undo in [true, false] {
            let stored = UniformReader::decode(&encode(3, keeps_undo)).expect("a block");
            for (write, holds) in [
                ("INSERT INTO t VALUES ('4', 4)", true),
                ("UPDATE t SET a = 0 WHERE a = 2", false),
                ("DELETE FROM t WHERE a = 3", false),
            ] {
                let transaction = conn.unchecked_transaction().expect("a transaction");
                transaction.execute_batch(write).expect("a write");
                let is_confirmed = stored.is_confirmed(&conn, &mut Tables::default());
                assert_eq!(is_confirmed.expect("an answer"), holds, "{write}");
            }
        }
    }
}
