//! The sum of the keyed BLAKE3 hashes of many short messages, computed eight at a time.
//!
//! A row's key and value usually fit one 64-byte block. The `blake3` crate hashes such a message alone, and its vector
//! code only takes full blocks; that is up to a tenth of the processor time of a fill. This file applies the compression
//! function of the BLAKE3 specification to eight messages side by side, in loops that the compiler vectorises. Longer
//! messages go to the crate, and a test compares the two for every length.

use multiversion::multiversion;

use super::tree::hash;

const LANES: usize = 8;
const BLOCK_BYTES: usize = 64;

/// The first four words of the initialisation vector.
const IV: [u32; 4] = [0x6A09_E667, 0xBB67_AE85, 0x3C6E_F372, 0xA54F_F53A];
/// The flags of a keyed message of one block: `CHUNK_START`, `CHUNK_END`, `ROOT` and `KEYED_HASH`.
const FLAGS: u32 = 1 | 2 | 8 | 16;
/// How the words of a block are reordered after each round.
const PERMUTATION: [usize; 16] = [2, 6, 3, 10, 7, 0, 4, 13, 1, 11, 12, 5, 9, 14, 15, 8];

/// One word of each message.
type Words = [u32; LANES];

/// Adds up [`hash`] of messages, modulo 2^128.
#[derive(Debug)]
pub(crate) struct HashSum {
    key: [u8; 32],
    /// The messages that wait, padded with zeros, and their lengths.
    blocks: [[u8; BLOCK_BYTES]; LANES],
    lengths: Words,
    waiting: usize,
    sum: u128,
}

impl HashSum {
    pub(crate) fn new(key: [u8; 32]) -> Self {
        Self { key, blocks: [[0; BLOCK_BYTES]; LANES], lengths: [0; LANES], waiting: 0, sum: 0 }
    }

    #[inline]
    #[expect(clippy::cast_possible_truncation, reason = "the message fits a block")]
    pub(crate) fn add(&mut self, message: &[u8]) {
        let Some(block) = self.blocks[self.waiting].get_mut(..message.len()) else {
            self.sum = self.sum.wrapping_add(hash(&self.key, message));
            return;
        };
        block.copy_from_slice(message);
        self.lengths[self.waiting] = message.len() as u32;
        self.waiting += 1;
        if self.waiting == LANES {
            self.flush();
        }
    }

    pub(crate) fn finish(mut self) -> u128 {
        self.flush();
        self.sum
    }

    #[inline(never)]
    fn flush(&mut self) {
        let hashes = compress_with_widest_vectors(self);
        for lane in 0..std::mem::take(&mut self.waiting) {
            let hash = hashes.iter().rfold(0, |high, words| high << 32 | u128::from(words[lane]));
            self.sum = self.sum.wrapping_add(hash);
        }
        self.blocks = [[0; BLOCK_BYTES]; LANES];
    }

    /// The first four words of the hash of each block.
    #[inline(always)]
    #[expect(clippy::inline_always, reason = "it is compiled once for each set of instructions")]
    fn compress(&self) -> [Words; 4] {
        let mut hashes = [[0; LANES]; 4];
        let mut block = [[0; LANES]; 16];
        for (lane, bytes) in self.blocks.iter().enumerate() {
            for (words, word) in block.iter_mut().zip(bytes.as_chunks().0) {
                words[lane] = u32::from_le_bytes(*word);
            }
        }
        let key: [u32; 8] =
            std::array::from_fn(|at| u32::from_le_bytes(self.key.as_chunks().0[at]));
        for lane in 0..LANES {
            let mut state = [0; 16];
            state[..8].copy_from_slice(&key);
            state[8..12].copy_from_slice(&IV);
            (state[14], state[15]) = (self.lengths[lane], FLAGS);
            let mut words: [u32; 16] = std::array::from_fn(|at| block[at][lane]);
            // Seven rounds, written out so that the loop over lanes is the innermost one.
            round(&mut state, &mut words);
            round(&mut state, &mut words);
            round(&mut state, &mut words);
            round(&mut state, &mut words);
            round(&mut state, &mut words);
            round(&mut state, &mut words);
            round(&mut state, &mut words);
            for (at, words) in hashes.iter_mut().enumerate() {
                words[lane] = state[at] ^ state[at + 8];
            }
        }
        hashes
    }
}

#[multiversion(targets("x86_64+avx2"))]
fn compress_with_widest_vectors(sum: &HashSum) -> [Words; 4] {
    sum.compress()
}

#[inline(always)]
#[expect(clippy::inline_always, reason = "a loop with a call is not vectorised")]
fn round(state: &mut [u32; 16], words: &mut [u32; 16]) {
    mix(state, [0, 4, 8, 12], words[0], words[1]);
    mix(state, [1, 5, 9, 13], words[2], words[3]);
    mix(state, [2, 6, 10, 14], words[4], words[5]);
    mix(state, [3, 7, 11, 15], words[6], words[7]);
    mix(state, [0, 5, 10, 15], words[8], words[9]);
    mix(state, [1, 6, 11, 12], words[10], words[11]);
    mix(state, [2, 7, 8, 13], words[12], words[13]);
    mix(state, [3, 4, 9, 14], words[14], words[15]);
    let before = *words;
    for (word, from) in words.iter_mut().zip(PERMUTATION) {
        *word = before[from];
    }
}

/// The function G of the specification.
#[inline(always)]
#[expect(clippy::inline_always, reason = "a loop with a call is not vectorised")]
fn mix(state: &mut [u32; 16], [a, b, c, d]: [usize; 4], first: u32, second: u32) {
    state[a] = state[a].wrapping_add(state[b]).wrapping_add(first);
    state[d] = (state[d] ^ state[a]).rotate_right(16);
    state[c] = state[c].wrapping_add(state[d]);
    state[b] = (state[b] ^ state[c]).rotate_right(12);
    state[a] = state[a].wrapping_add(state[b]).wrapping_add(second);
    state[d] = (state[d] ^ state[a]).rotate_right(8);
    state[c] = state[c].wrapping_add(state[d]);
    state[b] = (state[b] ^ state[c]).rotate_right(7);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sum_is_that_of_the_blake3_crate_for_any_lengths_and_counts() {
        let mut bytes = [0; 400];
        blake3::Hasher::new().finalize_xof().fill(&mut bytes);
        for count in 0..140 {
            let key = *blake3::hash(&bytes[..count]).as_bytes();
            let (mut sum, mut expected) = (HashSum::new(key), 0_u128);
            for at in 0..count {
                let message = &bytes[at..at + (at * 37 + count) % 131];
                sum.add(message);
                expected = expected.wrapping_add(hash(&key, message));
            }
            assert_eq!(sum.finish(), expected, "{count} messages");
        }
    }
}
