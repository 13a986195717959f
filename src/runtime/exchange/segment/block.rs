//! One batch of rows as bytes. Pure: blocks are encoded and decoded on any thread.
//!
//! # Definitions
//! A block: u32 LE, its bytes, this field and the digest included; u32 LE, rows, 1 to [`ROWS_MAX`]; u16 LE,
//! columns; each of them as `bytes`, those of the key first, the value last; BLAKE3 of all bytes before.
//!
//! `column(c)`, for `n` values: a stream of the storage class of each (0 NULL, 1 INTEGER, 2 REAL, 3 TEXT,
//! 4 BLOB), then for each class but NULL that occurs, in the order of their codes, its values in order:
//! INTEGER `numbers`, REAL `numbers` of the bits of the doubles, TEXT and BLOB `texts`. If the shape says
//! that values are sets, the last column is `numbers` of how many elements each set has, then the `column`
//! of all elements, object by object, each object's in their order ([`crate::exchange::segment::set`]).
//!
//! `numbers(v)`: one byte, 0 if the words `x` are `v` itself, 1 if they are its differences `d` (the first to
//! 0) as `(d << 1) ^ (d >> 63)`; a stream of the lowest byte of each `x`, then the next one of each, up to the
//! eighth. All sums are modulo 2^64.
//!
//! `texts(v)`: one byte, then
//! - 0: `numbers` of the lengths, a stream of all bytes;
//! - 1, for texts of one length: a stream of the first byte of each, then the second one of each, and so on:
//!   what identifiers such as ULIDs have in common stands together;
//! - 2: the same as 0 of what is left of each text if a zero byte takes the place of each decimal number in
//!   it, at most 8 of them; then `numbers` of the first number of each text that has one, then of the second
//!   ones, and so on. A number is written without zeros before it;
//! - 3: `texts(v)` in one of the forms above. Elements of later lives must have this form, so that releases up to
//!   2026-12.6 refuse them.
//!
//! `stream(b)`: `varint` length of `b`, `varint` length of a zstd frame with it, the frame.
//!
//! A writer may choose any form that can hold the values.
//!
//! # Invariants
//! What is decoded equals what was encoded bit by bit, in storage class and order; the same key may come
//! twice, and the later one holds. Nothing is decompressed before the digest was compared. Decoding
//! allocates in proportion to its budget, whatever the bytes claim.

use std::cell::RefCell;
use std::io;

use rusqlite::types::ValueRef;
use zstd::bulk::{Compressor, Decompressor};
use zstd::zstd_safe::CParameter;

use super::cursor::{Cursor, encode_length, put_bytes, put_varint};
use super::file::seal;
use super::set::{LATER_LIFE, each_element};
use super::{CELL_BYTES, Column, DeltaError, Fault, ROWS_BYTES_MAX, ROWS_MAX, Rows, Shape};
use crate::db::encode;

/// Levels of compression. Texts repeat one another, and a higher level gains 1-2 % at half the speed; in the
/// n-th bytes of values there is little to search for.
const OF_TEXTS: i32 = 3;
const OF_BYTES: i32 = 1;
/// Values on which a writer tries how they are stored best.
const SAMPLE: usize = 512;

/// The form of numbers, and of texts, that can hold any.
const PLAIN: u8 = 0;
const DIFFERENCES: u8 = 1;
const BY_BYTE: u8 = 1;
const NUMBERS_APART: u8 = 2;
const WITH_LIVES: u8 = 3;

/// Numbers of one text that are stored as such, at most, and digits of one.
const NUMBERS_MAX: usize = 8;
const DIGITS_MAX: usize = 18;

/// A batch of rows as bytes, not yet part of a chain.
#[derive(Clone, Debug)]
pub struct EncodedBlock {
    /// What it is in a file.
    pub bytes: Vec<u8>,
    /// How many rows.
    pub rows: usize,
    /// Bytes that a reader has to do with: what [`crate::exchange::segment::SEGMENT_EXPANDED_MAX`] bounds.
    pub expanded: usize,
    /// The keys of its first and last row.
    pub(super) range: [Vec<u8>; 2],
}

/// Encodes one batch of the change that has this shape. Deterministic.
pub fn encode_block(shape: &Shape, rows: &Rows) -> Result<EncodedBlock, DeltaError> {
    let (n, columns, wanted) = (rows.len(), rows.keys.len(), shape.key.len());
    if n == 0 || columns != wanted || rows.keys.iter().any(|column| column.iter().len() != n) {
        return Err(DeltaError::Shape(format!("{n} rows by {columns} key columns, for {shape}")));
    }
    let (mut counts, mut elements) = (Vec::new(), Column::default());
    for set in rows.values.iter().filter(|_| shape.sets) {
        let set = set.as_blob().ok();
        let count = set.and_then(|set| each_element(set, |element| elements.push(element)));
        let problem = || DeltaError::Shape("a value that is not a set".to_owned());
        counts.push(count.ok_or_else(problem)? as u64);
    }
    let expanded = rows.byte_size() + elements.byte_size();
    DeltaError::limit("bytes of a batch of rows", expanded, ROWS_BYTES_MAX)?;
    DeltaError::limit("rows of a block", n, ROWS_MAX)?;
    let mut bytes = vec![0; 4];
    bytes.extend_from_slice(&encode_length(n));
    bytes.extend_from_slice(&u16::try_from(columns + 1).unwrap_or(u16::MAX).to_le_bytes());
    for column in &rows.keys {
        put_bytes(&put_column(column, Vec::new())?, &mut bytes);
    }
    let mut values = Vec::new();
    if shape.sets {
        put_numbers(&counts, &mut values)?;
    }
    let values = put_column(if shape.sets { &elements } else { &rows.values }, values)?;
    put_bytes(&values, &mut bytes);
    seal("bytes of an encoded block", &mut bytes, 0)?;
    let range = [0, n - 1].map(|i| rows.encoded_key(i));
    Ok(EncodedBlock { bytes, rows: n, expanded, range })
}

/// Reads past one block and compares its digest; returns its content without that, and its rows.
pub(super) fn skim<'a>(cursor: &mut Cursor<'a>) -> Result<(Cursor<'a>, usize), DeltaError> {
    let mut block = cursor.clone();
    let bytes = cursor.clone().length()?;
    let fits = (10 + blake3::OUT_LEN..=cursor.content.len() - cursor.at).contains(&bytes);
    if !fits {
        return Err(block.bad("a block does not fit into its file"));
    }
    let (content, digest) = cursor.take(bytes)?.split_at(bytes - blake3::OUT_LEN);
    if blake3::hash(content).as_bytes() != digest {
        return Err(block.bad("a block does not match its digest"));
    }
    block.content = &block.content[..cursor.at - blake3::OUT_LEN];
    block.take(4)?;
    Ok((block.clone(), block.length()?))
}

/// Decodes a block that was skimmed, within the budget of `block`, and charges that. Returns also the bytes of
/// each column.
pub(super) fn decode(
    block: &mut Cursor<'_>,
    shape: &Shape,
) -> Result<(Rows, Vec<u64>), DeltaError> {
    let start = block.clone();
    let (n, columns) = (block.length()?, usize::from(u16::from_le_bytes(block.array()?)));
    if columns != shape.key.len() + 1 {
        return Err(start.bad("a block does not have the columns of its table"));
    }
    if n == 0 || n > ROWS_MAX {
        return Err(start.bad("a block has no rows, or too many"));
    }
    let (mut decoded, mut sizes) = (Vec::new(), Vec::new());
    for i in 1..=columns {
        let size = block.length()?;
        let start = block.clone();
        let is_set = shape.sets && i == columns;
        decoded.push(if is_set { get_sets(block, n)? } else { get_column(block, n)? });
        if block.at != start.at + size {
            return Err(start.bad("a column does not have its declared length"));
        }
        sizes.push(size as u64);
    }
    if block.at < block.content.len() {
        return Err(block.bad("there is trailing data"));
    }
    Ok((Rows { values: decoded.pop().unwrap_or_default(), keys: decoded }, sizes))
}

/// Appends `column(c)`.
fn put_column(column: &Column, mut out: Vec<u8>) -> Result<Vec<u8>, DeltaError> {
    let (mut numbers, mut texts) = ([Vec::new(), Vec::new()], [Vec::new(), Vec::new()]);
    let classes: Vec<u8> = column.iter().map(|value| value.data_type() as u8).collect();
    for value in column.iter() {
        match value {
            ValueRef::Null => {}
            ValueRef::Integer(integer) => numbers[0].push(integer.cast_unsigned()),
            ValueRef::Real(real) => numbers[1].push(real.to_bits()),
            ValueRef::Text(text) => texts[0].push(text),
            ValueRef::Blob(blob) => texts[1].push(blob),
        }
    }
    put_stream(&classes, OF_BYTES, &mut out)?;
    for numbers in numbers.iter().filter(|numbers| !numbers.is_empty()) {
        put_numbers(numbers, &mut out)?;
    }
    for texts in texts.iter().filter(|texts| !texts.is_empty()) {
        put_texts(texts, &mut out)?;
    }
    Ok(out)
}

fn get_column(cursor: &mut Cursor<'_>, n: usize) -> Result<Column, DeltaError> {
    cursor.charge(n.saturating_mul(CELL_BYTES))?;
    let start = cursor.clone();
    let classes = get_stream(cursor, n)?;
    let mut counts = [0; 5];
    let mut count = |class: &u8| counts.get_mut(usize::from(*class)).map(|count| *count += 1);
    if !classes.iter().all(|class| count(class).is_some()) || classes.len() != n {
        return Err(start.bad("storage classes do not fit the rows"));
    }
    let mut numbers = |n| Ok::<_, DeltaError>(get_numbers(cursor, n)?.into_iter());
    let (mut integers, mut reals) = (numbers(counts[1])?, numbers(counts[2])?);
    let (texts, blobs) = (get_texts(cursor, counts[3])?, get_texts(cursor, counts[4])?);
    let (mut texts, mut blobs) = (texts.iter(), blobs.iter());
    let mut column = Column::default();
    for class in classes {
        let value = match class {
            1 => integers.next().map(|number| ValueRef::Integer(number.cast_signed())),
            2 => reals.next().map(|number| ValueRef::Real(f64::from_bits(number))),
            3 => texts.next().map(ValueRef::Text),
            4 => blobs.next().map(ValueRef::Blob),
            _ => None,
        };
        column.push(value.unwrap_or(ValueRef::Null));
    }
    Ok(column)
}

fn get_sets(cursor: &mut Cursor<'_>, n: usize) -> Result<Column, DeltaError> {
    cursor.charge(n.saturating_mul(CELL_BYTES))?;
    let start = cursor.clone();
    let (counts, sum) = get_sizes(cursor, n)?;
    let elements = get_column(cursor, sum)?;
    let (mut sets, mut set, mut elements) = (Column::default(), Vec::new(), elements.iter());
    for count in counts {
        set.clear();
        elements.by_ref().take(count).for_each(|element| encode(element, &mut set));
        // An element counts twice: once as a value of the column, once as the bytes of its set.
        cursor.charge(set.len())?;
        if each_element(&set, |_| {}).is_none() {
            return Err(start.bad("the elements of a set are not in their order"));
        }
        sets.push(ValueRef::Blob(&set));
    }
    Ok(sets)
}

/// The first byte of each text, then the second one of each, and so on: texts of one length.
fn by_byte(texts: &[&[u8]], size: usize) -> Vec<u8> {
    let mut bytes = vec![0; size * texts.len()];
    for (at, of_each) in bytes.chunks_exact_mut(texts.len()).enumerate() {
        for i in 0..texts.len() {
            of_each[i] = texts[i][at];
        }
    }
    bytes
}

/// What [`by_byte`] was made of: `n` texts, one after the other.
fn by_text(bytes: &[u8], n: usize) -> Vec<u8> {
    if n == 1 {
        return bytes.to_vec();
    }
    let mut texts = vec![0; bytes.len()];
    let size = (bytes.len() / n).max(1);
    for (at, of_each) in bytes.chunks_exact(n).enumerate() {
        for (i, byte) in of_each.iter().enumerate() {
            texts[i * size + at] = *byte;
        }
    }
    texts
}

fn put_numbers(numbers: &[u64], out: &mut Vec<u8>) -> Result<(), DeltaError> {
    put_shortest(DIFFERENCES, numbers, out, |form, numbers, out| {
        let (mut bytes, mut last) = (vec![0; 8 * numbers.len()], 0);
        for (mut at, n) in numbers.iter().enumerate() {
            let step = n.wrapping_sub(std::mem::replace(&mut last, *n)).cast_signed();
            let mut word =
                if form == PLAIN { *n } else { (step << 1 ^ step >> 63).cast_unsigned() };
            while word != 0 {
                bytes[at] = word.to_le_bytes()[0];
                (word, at) = (word >> 8, at + numbers.len());
            }
        }
        put_stream(&bytes, OF_BYTES, out)?;
        Ok(true)
    })
}

fn get_numbers(cursor: &mut Cursor<'_>, n: usize) -> Result<Vec<u64>, DeltaError> {
    if n == 0 {
        return Ok(Vec::new());
    }
    let start = cursor.clone();
    let [form] = cursor.array()?;
    let bytes = get_stream(cursor, n.saturating_mul(8))?;
    if form > DIFFERENCES || bytes.len() != n * 8 {
        return Err(start.bad("numbers do not fit the rows"));
    }
    let (mut words, mut last) = (vec![0_u64; n], 0_u64);
    for (at, of_each) in bytes.chunks_exact(n).enumerate() {
        for i in 0..n {
            words[i] |= u64::from(of_each[i]) << (8 * at);
        }
    }
    if form == DIFFERENCES {
        for word in &mut words {
            last = last.wrapping_add(*word >> 1 ^ (*word & 1).wrapping_neg());
            *word = last;
        }
    }
    Ok(words)
}

/// Numbers that are sizes of something in memory, and their sum.
fn get_sizes(cursor: &mut Cursor<'_>, n: usize) -> Result<(Vec<usize>, usize), DeltaError> {
    let start = cursor.clone();
    let numbers = get_numbers(cursor, n)?.into_iter();
    let sizes: Option<Vec<usize>> = numbers.map(|number| usize::try_from(number).ok()).collect();
    let sum =
        |sizes: &Vec<usize>| sizes.iter().try_fold(0_usize, |sum, size| sum.checked_add(*size));
    let sizes = sizes.and_then(|sizes| sum(&sizes).map(|sum| (sizes, sum)));
    sizes.ok_or_else(|| start.bad("the declared sizes overflow"))
}

/// Texts or blobs, one after the other.
#[derive(Default)]
struct Texts {
    bytes: Vec<u8>,
    /// How long each is: together as long as `bytes`.
    sizes: Vec<usize>,
}

impl Texts {
    fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = self.bytes.as_slice();
        self.sizes.iter().map(move |size| rest.split_off(..*size).unwrap_or_default())
    }
}

fn put_texts(texts: &[&[u8]], out: &mut Vec<u8>) -> Result<(), DeltaError> {
    if texts[0].starts_with(LATER_LIFE) {
        out.push(WITH_LIVES);
    }
    put_shortest(NUMBERS_APART, texts, out, |form, texts, out| {
        let mut numbers = [const { Vec::new() }; NUMBERS_MAX];
        let size = texts[0].len();
        let rest = match form {
            PLAIN => Some((texts.iter().map(|text| text.len() as u64).collect(), texts.concat())),
            BY_BYTE if texts.iter().any(|text| text.len() != size) => None,
            BY_BYTE => return put_stream(&by_byte(texts, size), OF_BYTES, out).map(|()| true),
            _ => take_apart(texts, &mut numbers),
        };
        let Some((sizes, bytes)) = rest else { return Ok(false) };
        put_numbers(&sizes, out)?;
        put_stream(&bytes, OF_TEXTS, out)?;
        let mut numbers = numbers.iter().take_while(|numbers| !numbers.is_empty());
        numbers.try_for_each(|numbers| put_numbers(numbers, out))?;
        Ok(true)
    })
}

/// The sizes and bytes of what is left of texts without their numbers, which are appended to the first, second.. ones;
/// `None` if a text cannot be told from them, or has too many.
fn take_apart(texts: &[&[u8]], numbers: &mut [Vec<u64>]) -> Option<(Vec<u64>, Vec<u8>)> {
    // No text grows, and the zero that stands for a number is there already.
    let mut rest = vec![0; texts.iter().map(|text| text.len()).sum()];
    let (mut sizes, mut end) = (Vec::with_capacity(texts.len()), 0);
    for mut text in texts.iter().copied() {
        let (start, mut numbers) = (end, numbers.iter_mut());
        loop {
            match text {
                [] => break,
                [0, ..] => return None,
                // Zeros before a number belong to the text.
                [b':'.. | ..b'0', ..] | [b'0', b'0'..=b'9', ..] => {
                    (rest[end], text) = (text[0], &text[1..]);
                }
                _ => numbers.next()?.push(take_number(&mut text)),
            }
            end += 1;
        }
        sizes.push((end - start) as u64);
    }
    rest.truncate(end);
    Some((sizes, rest))
}

/// Takes the number that a text begins with off it.
fn take_number(text: &mut &[u8]) -> u64 {
    let (mut number, mut count) = (0, 0);
    for byte in &text[..text.len().min(DIGITS_MAX)] {
        let digit @ 0..10 = u64::from(*byte).wrapping_sub(b'0'.into()) else { break };
        (number, count) = (number * 10 + digit, count + 1);
    }
    *text = &text[count..];
    number
}

fn get_texts(cursor: &mut Cursor<'_>, n: usize) -> Result<Texts, DeltaError> {
    if n == 0 {
        return Ok(Texts::default());
    }
    let start = cursor.clone();
    let [form] = match cursor.array()? {
        [WITH_LIVES] => cursor.array()?,
        form => form,
    };
    if form > NUMBERS_APART {
        return Err(start.fault(Fault::NEWER, format!("it has the form {form} of texts")));
    }
    let sizes = if form == BY_BYTE { None } else { Some(get_sizes(cursor, n)?) };
    let most = cursor.budget;
    let bytes = get_stream(cursor, most)?;
    let (sizes, sum) = sizes.unwrap_or_else(|| (vec![bytes.len() / n; n], bytes.len() / n * n));
    if sum != bytes.len() {
        return Err(start.bad("the lengths of texts do not add up"));
    }
    if form != NUMBERS_APART {
        cursor.charge(sum)?;
        let bytes = if form == BY_BYTE { by_text(&bytes, n) } else { bytes };
        return Ok(Texts { bytes, sizes });
    }
    let (texts, mut made) = (Texts { bytes, sizes }, Texts::default());
    let count = |text: &[u8]| text.split(|byte| *byte == 0).count() - 1;
    let counts: Vec<usize> = texts.iter().map(count).collect();
    let columns = counts.iter().copied().max().unwrap_or(0);
    if columns > NUMBERS_MAX {
        return Err(start.bad("a text has too many numbers"));
    }
    let mut numbers = Vec::new();
    for i in 0..columns {
        let having = counts.iter().filter(|count| **count > i).count();
        numbers.push(get_numbers(cursor, having)?.into_iter());
    }
    for text in texts.iter() {
        let (from, mut next) = (made.bytes.len(), numbers.iter_mut());
        for (i, part) in text.split(|byte| *byte == 0).enumerate() {
            if i > 0 {
                let number = next.next().and_then(Iterator::next).unwrap_or(0);
                made.bytes.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
            }
            made.bytes.extend_from_slice(part);
        }
        made.sizes.push(made.bytes.len() - from);
        cursor.charge(made.bytes.len() - from)?;
    }
    Ok(made)
}

/// Appends the form, up to `last`, that takes the first of `values` in the fewest bytes, and all of them in it.
/// `put` returns false if a form cannot hold them.
fn put_shortest<T>(
    last: u8,
    values: &[T],
    out: &mut Vec<u8>,
    put: impl Fn(u8, &[T], &mut Vec<u8>) -> Result<bool, DeltaError>,
) -> Result<(), DeltaError> {
    let (mut best, sample) = (Vec::new(), &values[..values.len().min(SAMPLE)]);
    for form in PLAIN..=last {
        let mut tried = vec![form];
        if put(form, sample, &mut tried)? && (form == PLAIN || tried.len() < best.len()) {
            best = tried;
        }
    }
    if sample.len() < values.len() {
        for form in [best[0], PLAIN] {
            best = vec![form];
            if put(form, values, &mut best)? {
                break;
            }
        }
    }
    out.append(&mut best);
    Ok(())
}

type Zstd = (Compressor<'static>, Decompressor<'static>);

thread_local! {
    // A context costs a megabyte to set up: each thread keeps its own.
    static ZSTD: RefCell<Option<Zstd>> = const { RefCell::new(None) };
}

fn with_zstd<T>(work: impl FnOnce(&mut Zstd) -> io::Result<T>) -> io::Result<T> {
    ZSTD.with_borrow_mut(|slot| match slot {
        Some(zstd) => work(zstd),
        None => work(slot.insert((Compressor::default(), Decompressor::new()?))),
    })
}

fn put_stream(bytes: &[u8], level: i32, out: &mut Vec<u8>) -> Result<(), DeltaError> {
    let frame = with_zstd(|(compressor, _)| {
        compressor.set_parameter(CParameter::CompressionLevel(level))?;
        compressor.compress(bytes)
    });
    let frame = frame.map_err(DeltaError::io("compress", "a block"))?;
    put_varint(bytes.len(), out);
    put_varint(frame.len(), out);
    out.extend_from_slice(&frame);
    Ok(())
}

/// Reads a stream of at most `limit` bytes, which is known from what was read before.
fn get_stream(cursor: &mut Cursor<'_>, limit: usize) -> Result<Vec<u8>, DeltaError> {
    let start = cursor.clone();
    let length = cursor.count(limit)?;
    let frame = cursor.count(cursor.content.len())?;
    let frame = cursor.take(frame)?;
    let bytes = with_zstd(|(_, expander)| expander.decompress(frame, length));
    let bytes = bytes.ok().filter(|bytes| bytes.len() == length);
    bytes.ok_or_else(|| start.bad("compressed data cannot be decompressed"))
}
