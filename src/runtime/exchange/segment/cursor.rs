//! Reading and writing the small fields of a file. Knows where it is, so that every fault has an offset;
//! never reads past its end, never allocates more than its budget.
//!
//! # Definitions
//! `varint(u)`: a u64 in groups of seven bits, least significant first, each in a byte whose top
//! bit says that another follows; at most ten bytes. `bytes(b)`: u32 LE length, then the bytes.

use super::{DeltaError, Fault};

/// A place in a file.
#[derive(Clone, Debug)]
pub(crate) struct Cursor<'a> {
    /// The file, for messages.
    pub file: &'a str,
    /// The file up to where reading has to end.
    pub content: &'a [u8],
    pub at: usize,
    /// Bytes that decoding may still produce, as [`Column::byte_size`](crate::exchange::segment::Column::byte_size) counts them.
    pub budget: usize,
}

impl<'a> Cursor<'a> {
    /// Something that does not fit begins here.
    pub fn fault(&self, fault: Fault, problem: impl Into<String>) -> DeltaError {
        let (file, offset) = (self.file.to_owned(), self.at as u64);
        DeltaError::File { file, offset, fault, problem: problem.into() }
    }

    /// Damage begins here.
    pub fn bad(&self, problem: &str) -> DeltaError {
        self.fault(Fault::DAMAGED, problem)
    }

    /// The next `n` bytes.
    pub fn take(&mut self, n: usize) -> Result<&'a [u8], DeltaError> {
        let taken = self.content[self.at..].get(..n).ok_or_else(|| self.bad("it ends here"))?;
        self.at += n;
        Ok(taken)
    }

    /// The next `N` bytes.
    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], DeltaError> {
        let mut array = [0; N];
        array.copy_from_slice(self.take(N)?);
        Ok(array)
    }

    /// u32 LE, as a length.
    pub fn length(&mut self) -> Result<usize, DeltaError> {
        Ok(u32::from_le_bytes(self.array()?) as usize)
    }

    /// A `varint` that is the length of something in memory, at most `limit`.
    pub fn count(&mut self, limit: usize) -> Result<usize, DeltaError> {
        let (start, mut value) = (self.clone(), 0);
        for shift in (0..63).step_by(7) {
            let [byte] = self.array()?;
            value |= usize::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                if value <= limit {
                    return Ok(value);
                }
                break;
            }
        }
        Err(start.bad("it would expand beyond the limit"))
    }

    /// `bytes(b)`.
    pub fn bytes(&mut self) -> Result<&'a [u8], DeltaError> {
        let length = self.length()?;
        self.take(length)
    }

    /// Takes what is to be produced from the budget.
    pub fn charge(&mut self, bytes: usize) -> Result<(), DeltaError> {
        let left = self.budget.checked_sub(bytes);
        self.budget = left.ok_or_else(|| self.bad("it would expand beyond the limit"))?;
        Ok(())
    }
}

/// Appends `varint(value)`.
pub(super) fn put_varint(mut value: usize, out: &mut Vec<u8>) {
    while value >= 0x80 {
        out.push(value.to_le_bytes()[0] | 0x80);
        value >>= 7;
    }
    out.push(value.to_le_bytes()[0]);
}

/// Appends `bytes(bytes)`.
pub(super) fn put_bytes(bytes: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(&encode_length(bytes.len()));
    out.extend_from_slice(bytes);
}

/// Encodes a length. It saturates; the size check rejects such a file.
pub(super) fn encode_length(n: usize) -> [u8; 4] {
    u32::try_from(n).unwrap_or(u32::MAX).to_le_bytes()
}
