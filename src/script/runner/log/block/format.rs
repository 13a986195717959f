//! How a block is stored.
//!
//! # Version 3
//! A block is the byte 3, its [`Header`] as JSON, a zstd frame, and the fingerprints. The header and the frame each follow
//! their length (u32 LE). The frame holds values in the encoding of [`crate::db::encode`]:
//! 1. blob: for each entry a u16 LE, twice the number of its shape, plus 1 if the row's key has changed;
//! 2. blob: for each entry its key, then its former key if it has one (see [`Key::write`]);
//! 3. blob: for each entry the old values of its shape's columns; NULL if the file keeps no undo log;
//! 4. blob: for each row that an insert has replaced, the number of the insert's entry and the row's key, both as keys;
//! 5. blob: for each entry whose shape has key columns in the header, their values; NULL for unknown ones.
//!
//! A block with updates may have two more values:
//!
//! 6. text: its [`Likeness`](crate::runner::log::likeness::Likeness)es, as a JSON list;
//! 7. blob: for each entry whose shape has one, its [description](crate::runner::log::likeness).
//!
//! # Earlier versions
//! These have no header and no fifth value. Their frame begins with the [`Shape`]s, as a JSON list. Version 1 also lacks
//! the fourth value.

use std::borrow::Cow;
use std::cell::RefCell;
use std::io;

use rusqlite::types::ValueRef;
use serde::{Deserialize, Serialize};

use super::{Block, Entry, Fingerprint, Shape};
use crate::analyse::Verb;
use crate::db::{self, DbError};
use crate::statement::key::{Key, take};

const VERSION: u8 = 3;

thread_local! {
    static COMPRESSOR: RefCell<zstd::zstd_safe::CCtx<'static>> = RefCell::default();
}

/// What a block is about. It is not compressed, so that a whole log can be surveyed cheaply.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Header<'h> {
    pub shapes: Cow<'h, [Shape]>,
    /// The numbers of the shapes that have no entries.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unused: Vec<usize>,
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    pub key_columns: Cow<'h, [(usize, Vec<String>)]>,
}

/// The sections of a stored block, with the values of its frame.
#[derive(Default)]
pub(super) struct Parts<'p> {
    pub header: Header<'p>,
    pub kinds: &'p [u8],
    pub keys: &'p [u8],
    pub old: Option<&'p [u8]>,
    pub replaced: &'p [u8],
    pub declared: &'p [u8],
    /// The likenesses, and the descriptions.
    pub described: Option<(&'p [u8], &'p [u8])>,
    pub fingerprints: &'p [u8],
}

impl<'p> Parts<'p> {
    pub fn encode(&self) -> Result<Vec<u8>, DbError> {
        let blob = ValueRef::Blob;
        let old = self.old.map_or(ValueRef::Null, blob);
        let sizes = [self.kinds, self.keys, self.old.unwrap_or_default(), self.declared];
        let mut plain = Vec::with_capacity(sizes.map(<[u8]>::len).iter().sum::<usize>() + 256);
        for part in
            [blob(self.kinds), blob(self.keys), old, blob(self.replaced), blob(self.declared)]
        {
            db::encode(part, &mut plain);
        }
        if let Some((likenesses, descriptions)) = self.described {
            db::encode(ValueRef::Text(likenesses), &mut plain);
            db::encode(blob(descriptions), &mut plain);
        }
        let (header, frame) =
            (serde_json::to_vec(&self.header).unwrap_or_default(), compress(&plain)?);
        let (header_length, frame_length) = (length_of(&header), length_of(&frame));
        Ok([&[VERSION][..], &header_length, &header, &frame_length, &frame, self.fingerprints]
            .concat())
    }

    /// Reads a block of any version; `None` if it is something else. `plain` gets the content of its frame.
    pub fn decode(bytes: &'p [u8], plain: &'p mut Vec<u8>) -> Option<Self> {
        let (&version, mut rest) =
            bytes.split_first().filter(|(it, _)| (1..=VERSION).contains(*it))?;
        let mut header = Header::default();
        if version == VERSION {
            header = serde_json::from_slice(take_section(&mut rest)?).ok()?;
        }
        *plain = decompress(take_section(&mut rest)?)?;
        let mut unread = plain.as_slice();
        let mut part = || take(&mut unread)?.as_bytes_or_null().ok();
        if version < VERSION {
            header.shapes = serde_json::from_slice(part()??).ok()?;
        }
        Some(Self {
            header,
            kinds: part()??,
            keys: part()??,
            old: part()?,
            replaced: if version > 1 { part()?? } else { &[] },
            declared: if version == VERSION { part()?? } else { &[] },
            described: part().flatten().zip(part().flatten()),
            fingerprints: rest,
        })
    }
}

fn length_of(bytes: &[u8]) -> [u8; 4] {
    u32::try_from(bytes.len()).unwrap_or(u32::MAX).to_le_bytes()
}

/// Takes a length, and so many bytes, from the beginning of `bytes`.
fn take_section<'b>(bytes: &mut &'b [u8]) -> Option<&'b [u8]> {
    let (length, rest) = bytes.split_first_chunk::<4>()?;
    let section;
    (section, *bytes) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    Some(section)
}

impl Block {
    /// The bytes to store; without the old values and the declared keys unless `keeps_undo`.
    pub fn encode(&self, keeps_undo: bool) -> Result<Vec<u8>, DbError> {
        let [mut kinds, mut keys, mut fingerprints] = [2, 9, size_of::<Fingerprint>()]
            .map(|bytes| Vec::with_capacity(bytes * self.entries.len()));
        let (mut previous, mut are_used) = (0, vec![false; self.shapes.len()]);
        for entry in &self.entries {
            let kind = 2 * entry.shape + usize::from(entry.former_key.is_some());
            kinds.extend_from_slice(&kind.to_le_bytes()[..2]);
            for key in entry.keys() {
                key.write(&mut previous, &mut keys);
            }
            if self.shapes[entry.shape].verb != Verb::Delete {
                fingerprints.extend_from_slice(&entry.fingerprint);
            }
            are_used[entry.shape] = true;
        }
        let declared = if keeps_undo { self.encode_declared_keys() } else { Vec::new() };
        let described = (!self.likenesses.is_empty()).then(|| {
            (serde_json::to_vec(&self.likenesses).unwrap_or_default(), self.encode_descriptions())
        });
        let parts = Parts {
            header: Header {
                shapes: Cow::Borrowed(&self.shapes),
                unused: (0..are_used.len()).filter(|number| !are_used[*number]).collect(),
                key_columns: Cow::Borrowed(if keeps_undo { &self.key_columns } else { &[] }),
            },
            kinds: &kinds,
            keys: &keys,
            old: keeps_undo.then_some(&self.old),
            replaced: &self.encode_replaced(),
            declared: &declared,
            described: described.as_ref().map(|(list, rows)| (list.as_slice(), rows.as_slice())),
            fingerprints: &fingerprints,
        };
        parts.encode()
    }

    fn encode_replaced(&self) -> Vec<u8> {
        let (mut bytes, mut last_number, mut last_key) = (Vec::new(), 0, 0);
        for (entry, number) in self.entries.iter().zip(0..) {
            for key in &entry.replaced {
                Key::Integer(number).write(&mut last_number, &mut bytes);
                key.write(&mut last_key, &mut bytes);
            }
        }
        bytes
    }

    fn decode_replaced(&mut self, mut bytes: &[u8]) -> Option<()> {
        let (mut last_number, mut last_key) = (0, 0);
        while !bytes.is_empty() {
            let Key::Integer(number) = Key::read(&mut last_number, &mut bytes)? else {
                return None;
            };
            let key = Key::read(&mut last_key, &mut bytes)?;
            let entry = self.entries.get_mut(usize::try_from(number).ok()?)?;
            entry.replaced = std::mem::take(&mut entry.replaced).into_iter().chain([key]).collect();
        }
        Some(())
    }

    /// Reads what [`Self::encode`] wrote; `None` if it is something else.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut plain = Vec::new();
        let parts = Parts::decode(bytes, &mut plain)?;
        let mut block = Self {
            shapes: parts.header.shapes.into_owned(),
            key_columns: parts.header.key_columns.into_owned(),
            ..Self::default()
        };
        block.decode_entries(parts.kinds, parts.keys, parts.old, parts.fingerprints)?;
        block.decode_replaced(parts.replaced)?;
        block.decode_declared_keys(parts.declared)?;
        if let Some((likenesses, descriptions)) = parts.described {
            block.likenesses = serde_json::from_slice(likenesses).ok()?;
            block.decode_descriptions(descriptions)?;
        }
        Some(block)
    }

    fn decode_entries(
        &mut self,
        kinds: &[u8],
        mut keys: &[u8],
        old: Option<&[u8]>,
        mut fingerprints: &[u8],
    ) -> Option<()> {
        let (old, has_old) = (old.unwrap_or_default(), old.is_some());
        let (mut unread, mut previous) = (old, 0);
        self.entries.reserve(kinds.len() / 2);
        for kind in
            kinds.as_chunks::<2>().0.iter().map(|kind| usize::from(u16::from_le_bytes(*kind)))
        {
            let shape = self.shapes.get(kind / 2)?;
            let key = Key::read(&mut previous, &mut keys)?;
            let former_key = if kind % 2 == 1 {
                Some(Key::read(&mut previous, &mut keys)?.into())
            } else {
                None
            };
            let start = old.len() - unread.len();
            for _ in shape.columns.iter().filter(|_| has_old) {
                take(&mut unread)?;
            }
            let mut fingerprint = Fingerprint::default();
            if shape.verb != Verb::Delete {
                let (first, rest) = fingerprints.split_first_chunk()?;
                (fingerprint, fingerprints) = (*first, rest);
            }
            self.entries.push(Entry {
                shape: kind / 2,
                key,
                former_key,
                old: start..old.len() - unread.len(),
                fingerprint,
                description: None,
                declared_key: None,
                replaced: Box::default(),
            });
        }
        self.old = old.to_vec();
        Some(())
    }

    /// The shapes that have entries in a stored block; `None` if it is something else.
    pub fn decode_used_shapes(bytes: &[u8]) -> Option<Vec<Shape>> {
        let Some(mut rest) = bytes.strip_prefix(&[VERSION]) else {
            return Some(Self::decode(bytes)?.used_shapes().cloned().collect());
        };
        let Header { shapes, unused, .. } =
            serde_json::from_slice(take_section(&mut rest)?).ok()?;
        let numbered = shapes.into_owned().into_iter().enumerate();
        Some(numbered.filter(|(number, _)| !unused.contains(number)).map(|(_, it)| it).collect())
    }
}

pub(crate) fn compress(plain: &[u8]) -> Result<Vec<u8>, DbError> {
    let mut frame = Vec::with_capacity(zstd::zstd_safe::compress_bound(plain.len()));
    COMPRESSOR.with_borrow_mut(|context| context.compress(&mut frame, plain, 1)).map_err(
        |code| {
            let source = io::Error::other(zstd::zstd_safe::get_error_name(code));
            DbError::Io { path: "the undo log".into(), doing: "compress a block", source }
        },
    )?;
    Ok(frame)
}

pub(crate) fn decompress(frame: &[u8]) -> Option<Vec<u8>> {
    let length = zstd::zstd_safe::get_frame_content_size(frame).ok()??;
    zstd::bulk::decompress(frame, u32::try_from(length).ok()? as usize).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::db::{Datum, Table};
    use crate::runner::log::block::DeclaredKey;

    #[test]
    fn a_block_is_read_back_and_no_part_of_it_panics() {
        let conn = db::open_in_memory().expect("a database");
        conn.execute_batch("CREATE TABLE t (k TEXT PRIMARY KEY, a)").expect("a table");
        let table = Table::read(&conn, "t").expect("a table");
        let shape = |verb| Shape {
            table: "t".into(),
            verb,
            columns: vec!["a".into()],
            guards: vec!["k".into()],
        };
        let shapes = [Verb::Update, Verb::Delete, Verb::Insert].map(shape).to_vec();
        let mut block = Block { shapes, ..Block::default() };
        let key = vec![Datum::Text(b"old".to_vec())];
        let old = db::encoded(&key);
        block.push(0, (Key::Integer(i64::MIN), Some(Key::Integer(7))), &old, [1; 5]);
        block.push(1, (Key::Encoded(old.as_slice().into()), None), &old, [0; 5]);
        DeclaredKey::of(&table, &block.shapes[0]).expect("a key").record(&mut block, 0, &old);

        let bytes = block.encode(true).expect("bytes");
        let read = Block::decode(&bytes).expect("a block");
        assert_eq!(format!("{read:?}"), format!("{block:?}"));
        assert_eq!(read.declared_key(&read.entries[0], &table).map(|it| it.0), Some(key));
        assert_eq!(Block::decode_used_shapes(&bytes).as_deref(), Some(&block.shapes[..2]));
        assert!((0..bytes.len()).all(|length| Block::decode(&bytes[..length]).is_none()));
        let bare = Block::decode(&block.encode(false).expect("bytes")).expect("a block");
        assert!(bare.old.is_empty() && bare.declared_keys.is_empty());
    }
}
