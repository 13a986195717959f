//! The calls that one pass found without an answer, in the order in which it met them. A long list
//! goes to a temporary file.

use std::io::{self, BufReader, BufWriter, Read, Seek, Write};

use tempfile::SpooledTempFile;

/// The most that is held in memory, both of the list and of a part that is read back.
const MEMORY_BYTES_MAX: usize = 1 << 20;

pub(super) struct Pending {
    /// For each call, the length of its key and the key.
    file: BufWriter<SpooledTempFile>,
    count: u64,
}

impl Default for Pending {
    fn default() -> Self {
        let file = SpooledTempFile::new_in(MEMORY_BYTES_MAX, crate::db::scratch::folder());
        Self { file: BufWriter::new(file), count: 0 }
    }
}

impl Pending {
    pub fn push(&mut self, key: &[u8]) -> io::Result<()> {
        self.count += 1;
        self.file.write_all(&key.len().to_ne_bytes())?;
        self.file.write_all(key)
    }

    pub fn into_parts(self) -> io::Result<Parts> {
        let mut file = self.file.into_inner().map_err(io::IntoInnerError::into_error)?;
        file.rewind()?;
        Ok(Parts { file: BufReader::new(file), count: self.count, bytes: Vec::new() })
    }
}

pub(super) struct Parts {
    file: BufReader<SpooledTempFile>,
    count: u64,
    bytes: Vec<u8>,
}

impl Parts {
    /// The next keys; none at the end.
    pub fn read(&mut self) -> io::Result<Vec<&[u8]>> {
        self.bytes.clear();
        let mut places = Vec::new();
        while self.count > 0 && self.bytes.len() < MEMORY_BYTES_MAX {
            self.count -= 1;
            let mut length = [0; size_of::<usize>()];
            self.file.read_exact(&mut length)?;
            let place = self.bytes.len()..self.bytes.len() + usize::from_ne_bytes(length);
            self.bytes.resize(place.end, 0);
            self.file.read_exact(&mut self.bytes[place.clone()])?;
            places.push(place);
        }
        Ok(places.into_iter().map(|place| &self.bytes[place]).collect())
    }
}
