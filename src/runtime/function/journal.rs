//! Copies of answers on their way into the database. A statement that is evaluated whole stores no
//! row before its last call, so its answers are saved as they come, and a later run continues with
//! them.
//!
//! A block is a sequence of triples in the encoding of [`db::encode`]: the function's name, the
//! call's key, and its value.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use rusqlite::types::ValueRef;

use super::FunctionError;
use super::ask::AskOptions;
use crate::db::{self, Datum};

/// The size at which a block ends: one is stored in a short transaction.
const BLOCK_BYTES: usize = 64 << 10;
/// While more bytes wait to be stored, no answer is accepted.
const WAITING_BYTES_MAX: usize = 8 << 20;

#[derive(Debug, Default)]
pub struct Journal(Mutex<Waiting>);

#[derive(Debug, Default)]
struct Waiting {
    /// Each with the number of its answers.
    blocks: VecDeque<(Vec<u8>, u64)>,
    bytes: usize,
}

impl Journal {
    /// Takes the oldest block, with the number of its answers.
    pub fn take(&self) -> Option<(Vec<u8>, u64)> {
        let mut waiting = self.0.lock();
        let block = waiting.blocks.pop_front()?;
        waiting.bytes -= block.0.len();
        Some(block)
    }

    /// The number of blocks that wait.
    pub fn blocks(&self) -> usize {
        self.0.lock().blocks.len()
    }

    pub(super) fn add(
        &self,
        (function, key, value): (&str, &[u8], &Datum),
        options: &AskOptions,
    ) -> Result<(), FunctionError> {
        while self.0.lock().bytes > WAITING_BYTES_MAX {
            options.check_stop()?;
            std::thread::sleep(Duration::from_millis(10));
        }
        let mut waiting = self.0.lock();
        let last = waiting.blocks.pop_back_if(|(block, _)| block.len() < BLOCK_BYTES);
        let (mut block, answers) = last.unwrap_or_default();
        let before = block.len();
        for value in [function.into(), ValueRef::Blob(key), value.as_ref()] {
            db::encode(value, &mut block);
        }
        waiting.bytes += block.len() - before;
        waiting.blocks.push_back((block, answers + 1));
        Ok(())
    }
}

/// The answers in a block, up to the first that is damaged.
pub(super) fn read(mut block: &[u8]) -> impl Iterator<Item = (&str, &[u8], Datum)> {
    std::iter::from_fn(move || {
        let (function, rest) = db::decode(block)?;
        let (key, rest) = db::decode(rest)?;
        let (value, rest) = db::decode(rest)?;
        block = rest;
        match (function, key) {
            (ValueRef::Text(function), ValueRef::Blob(key)) => {
                Some((str::from_utf8(function).ok()?, key, value.into()))
            }
            _ => None,
        }
    })
}
