//! Decodes one column of a block of release 2026-11, within the budget of its cursor.
//!
//! # Definitions
//! `zigzag` is a signed number as the varint of `(i << 1) ^ (i >> 63)`. Sums are modulo 2^64.
//!
//! - `stream`: one byte, 0 stored or 1 zstd; varint length; the bytes, or varint length and frame.
//! - `column`: one byte, 1 if some value is NULL, and then a stream of presence bits; one byte, the
//!   class of the others (0 none, 1 INTEGER, 2 REAL, 3 TEXT, 4 BLOB, 5 a stream of classes follows);
//!   then the values of each class that occurs: `numbers`, a stream of byte planes, `texts`, `texts`.
//! - `numbers`: one byte, the layout, and a stream (none for no numbers): 0 `packed`; 1 the first as
//!   `zigzag`, then `packed` differences; 2 differences as `zigzag`; 3 the smallest as `zigzag`, a
//!   width in bytes, and each one's offset. `packed` is groups of 128: the change of the base as
//!   `zigzag`, a width in bits, and each one's offset.
//! - `texts`: one byte, the codec: 0 `plain`, which is `numbers` of lengths and a stream; 1 `numbers` of
//!   bytes shared with the previous text, and `plain` suffixes; 2 a varint count of `plain` entries,
//!   and `numbers` of indexes; 3 a template; 4 identifiers.

use rusqlite::types::ValueRef;

use super::Result;
use crate::exchange::segment::cursor::Cursor;
use crate::exchange::segment::{CELL_BYTES, Column};

const GROUP: usize = 128;
const ENTRIES_MAX: usize = 4096;
const FIELDS_MAX: usize = 8;
const DIGITS_MAX: usize = 18;

/// Reads `n` values.
pub(crate) fn column(cursor: &mut Cursor<'_>, n: usize) -> Result<Column> {
    cursor.charge(n.saturating_mul(CELL_BYTES))?;
    let classes = classes(cursor, n)?;
    let mut counts = [0; 5];
    for class in &classes {
        counts[usize::from(*class)] += 1;
    }
    let mut integers =
        if counts[1] > 0 { numbers(cursor, counts[1])? } else { Vec::new() }.into_iter();
    let planes = if counts[2] > 0 { exactly(cursor, counts[2] * 8)? } else { Vec::new() };
    let real = |i| f64::from_le_bytes(std::array::from_fn(|byte| planes[byte * counts[2] + i]));
    let mut reals = (0..counts[2]).map(real);
    let (texts, blobs) = (texts(cursor, counts[3])?, texts(cursor, counts[4])?);
    let (mut texts, mut blobs, mut column) = (texts.iter(), blobs.iter(), Column::default());
    for class in classes {
        let value = match class {
            1 => integers.next().map(|number| ValueRef::Integer(number.cast_signed())),
            2 => reals.next().map(ValueRef::Real),
            3 => texts.next().map(|text| ValueRef::Text(text)),
            4 => blobs.next().map(|blob| ValueRef::Blob(blob)),
            _ => None,
        };
        column.push(value.unwrap_or(ValueRef::Null));
    }
    Ok(column)
}

/// The storage class of each value, 0 to 4.
fn classes(cursor: &mut Cursor<'_>, n: usize) -> Result<Vec<u8>> {
    let start = cursor.clone();
    let bits = if cursor.array()? == [0] { None } else { Some(exactly(cursor, n.div_ceil(8))?) };
    let is_present = |i: usize| bits.as_ref().is_none_or(|bits| bits[i / 8] >> (i % 8) & 1 == 1);
    let present = (0..n).filter(|i| is_present(*i)).count();
    let codes = match cursor.array()? {
        [5] => exactly(cursor, present)?,
        [code] => vec![code; present],
    };
    if !codes.iter().all(|code| (1..=4).contains(code)) {
        return Err(start.bad("storage classes do not fit the rows"));
    }
    let mut codes = codes.into_iter();
    Ok((0..n).map(|i| is_present(i).then(|| codes.next()).flatten().unwrap_or(0)).collect())
}

fn stream(cursor: &mut Cursor<'_>, limit: usize) -> Result<Vec<u8>> {
    let start = cursor.clone();
    let ([method], length) = (cursor.array()?, cursor.count(limit)?);
    if method == 0 {
        return Ok(cursor.take(length)?.to_vec());
    }
    let frame = cursor.count(cursor.content.len())?;
    let bytes = zstd::bulk::decompress(cursor.take(frame)?, length).ok();
    let bytes = bytes.filter(|bytes| bytes.len() == length);
    bytes.ok_or_else(|| start.bad("a compressed run of bytes cannot be expanded"))
}

fn exactly(cursor: &mut Cursor<'_>, length: usize) -> Result<Vec<u8>> {
    let (start, bytes) = (cursor.clone(), stream(cursor, length)?);
    if bytes.len() == length { Ok(bytes) } else { Err(start.bad("a stream does not fit the rows")) }
}

fn numbers(cursor: &mut Cursor<'_>, n: usize) -> Result<Vec<u64>> {
    let (start, [layout]) = (cursor.clone(), cursor.array()?);
    if n == 0 {
        return Ok(Vec::new());
    }
    let bytes = stream(cursor, n * 10 + n.div_ceil(GROUP) * 11 + 11)?;
    expand(layout, &bytes, n).ok_or_else(|| start.bad("numbers do not fit the rows"))
}

fn expand(layout: u8, mut bytes: &[u8], n: usize) -> Option<Vec<u64>> {
    let (bytes, mut values) = (&mut bytes, Vec::with_capacity(n));
    match layout {
        0 | 1 => {
            if layout == 1 {
                values.push(zigzag(bytes)?);
            }
            let mut base = 0_u64;
            while values.len() < n {
                base = base.wrapping_add(zigzag(bytes)?);
                let (width, count) = (*bytes.split_off_first()?, GROUP.min(n - values.len()));
                values.extend(offsets(bytes, base, width.into(), count)?);
            }
        }
        2 => values = (0..n).map(|_| zigzag(bytes)).collect::<Option<_>>()?,
        3 => {
            let (base, width) = (zigzag(bytes)?, usize::from(*bytes.split_off_first()?));
            values.extend(offsets(bytes, base, width * 8, n)?);
        }
        _ => return None,
    }
    if matches!(layout, 1 | 2) {
        (1..n).for_each(|i| values[i] = values[i].wrapping_add(values[i - 1]));
    }
    bytes.is_empty().then_some(values)
}

/// `count` offsets from `base` of `width` bits each, least significant bit first.
fn offsets<'b>(
    bytes: &mut &'b [u8],
    base: u64,
    width: usize,
    count: usize,
) -> Option<impl Iterator<Item = u64> + use<'b>> {
    let packed = bytes.split_off(..(count * width).div_ceil(8)).filter(|_| width <= 64)?;
    Some((0..count).map(move |i| {
        let from = &packed[i * width / 8..];
        let window = from.iter().take(9).rev().fold(0, |word, byte| word << 8 | u128::from(*byte));
        let offset = window >> (i * width % 8) & ((1 << width) - 1);
        base.wrapping_add(u64::try_from(offset).unwrap_or_default())
    }))
}

fn zigzag(bytes: &mut &[u8]) -> Option<u64> {
    let mut word = 0_u64;
    for shift in (0..64).step_by(7) {
        let byte = *bytes.split_off_first()?;
        word |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(word >> 1 ^ (word & 1).wrapping_neg());
        }
    }
    None
}

/// `n` numbers, none of them larger than the budget.
pub(crate) fn sizes(cursor: &mut Cursor<'_>, n: usize) -> Result<Vec<usize>> {
    let start = cursor.clone();
    let size = |number| usize::try_from(number).ok().filter(|size| *size <= start.budget);
    let sizes: Option<_> = numbers(cursor, n)?.into_iter().map(size).collect();
    sizes.ok_or_else(|| start.bad("it would expand beyond the limit"))
}

fn plain(cursor: &mut Cursor<'_>, n: usize) -> Result<Vec<Vec<u8>>> {
    let (sizes, budget) = (sizes(cursor, n)?, cursor.budget);
    let length = sizes.iter().sum();
    if length > budget {
        return Err(cursor.bad("it would expand beyond the limit"));
    }
    let bytes = exactly(cursor, length)?;
    let mut rest = bytes.as_slice();
    Ok(sizes.iter().map(|size| rest.split_off(..*size).unwrap_or_default().to_vec()).collect())
}

/// Makes the text with an index, or finds that it cannot be made.
type Make<'c> = Box<dyn FnMut(usize) -> Option<Vec<u8>> + 'c>;

fn texts(cursor: &mut Cursor<'_>, n: usize) -> Result<Vec<Vec<u8>>> {
    if n == 0 {
        return Ok(Vec::new());
    }
    let start = cursor.clone();
    let mut make: Make<'_> = match cursor.array()? {
        [0] => {
            let mut texts = plain(cursor, n)?.into_iter();
            Box::new(move |_| texts.next())
        }
        [1] => {
            let (shared, suffixes, mut last) = (sizes(cursor, n)?, plain(cursor, n)?, Vec::new());
            Box::new(move |i| {
                last = [last.get(..shared[i])?, &suffixes[i]].concat();
                Some(last.clone())
            })
        }
        [2] => {
            let count = cursor.count(ENTRIES_MAX)?;
            let (entries, indexes) = (plain(cursor, count)?, numbers(cursor, n)?);
            Box::new(move |i| entries.get(usize::try_from(indexes[i]).ok()?).cloned())
        }
        [3] => template(cursor, n)?,
        [4] => identifiers(cursor, n)?,
        _ => return Err(start.bad("texts have an unknown codec")),
    };
    let one = |i| {
        let text = make(i).ok_or_else(|| start.bad("texts do not fit the rows"))?;
        cursor.charge(text.len()).map(|()| text)
    };
    (0..n).map(one).collect()
}

/// A varint count of fields; for each a literal and a width; the last literal; `numbers` of each field.
fn template<'c>(cursor: &mut Cursor<'c>, n: usize) -> Result<Make<'c>> {
    let literal = |cursor: &mut Cursor<'c>| {
        let length = cursor.count(cursor.content.len())?;
        cursor.take(length)
    };
    let mut fields = Vec::new();
    for _ in 0..cursor.count(FIELDS_MAX)? {
        fields.push((literal(cursor)?, cursor.count(DIGITS_MAX)?));
    }
    let last = literal(cursor)?;
    let values: Vec<_> = fields.iter().map(|_| numbers(cursor, n)).collect::<Result<_>>()?;
    Ok(Box::new(move |i| {
        let mut text = Vec::new();
        for ((literal, width), values) in fields.iter().zip(&values) {
            text.extend([literal, format!("{:0width$}", values[i]).as_bytes()].concat());
        }
        Some([&text, last].concat())
    }))
}

/// One byte, the form; `numbers` of bits 127-80, of bits 79-64 and of bits 63-0. The forms: ULID in
/// upper and lower case, UUID and 32 hexadecimal digits each in lower and upper case, 16 bytes.
fn identifiers<'c>(cursor: &mut Cursor<'c>, n: usize) -> Result<Make<'c>> {
    const BASE32: &[u8] = b"0123456789ABCDEFGHJKMNPQRSTVWXYZ";
    let [form] = cursor.array()?;
    let parts = [numbers(cursor, n)?, numbers(cursor, n)?, numbers(cursor, n)?];
    Ok(Box::new(move |i| {
        let [high, middle, low] = parts.each_ref().map(|part| u128::from(part[i]));
        let id = high << 80 | middle << 64 | low;
        let mut text = match form {
            0 | 1 => (0..26).rev().map(|at| BASE32[(id >> (5 * at) & 31) as usize]).collect(),
            2..=5 => format!("{id:032X}").into_bytes(),
            6 => return Some(id.to_be_bytes().to_vec()),
            _ => return None,
        };
        if matches!(form, 2 | 3) {
            for at in [20, 16, 12, 8] {
                text.insert(at, b'-');
            }
        }
        if matches!(form, 1 | 2 | 4) {
            text.make_ascii_lowercase();
        }
        Some(text)
    }))
}
