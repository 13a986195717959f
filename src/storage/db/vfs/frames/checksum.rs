//! The checksum of a WAL's frames, which reads words in the byte order of this machine.
//!
//! Each word's sum needs the one before it, so a processor computes one at a time. But the checksum is linear. So the
//! quarters of a page are summed side by side from zero, and their sums are then joined.

type Sum = [u32; 2];

const LANES: usize = 4;

#[inline]
fn add_pair([first, second]: Sum, [even, odd]: [[u8; 4]; 2]) -> Sum {
    let first = first.wrapping_add(u32::from_ne_bytes(even)).wrapping_add(second);
    [first, second.wrapping_add(u32::from_ne_bytes(odd)).wrapping_add(first)]
}

#[inline]
fn pairs(bytes: &[u8]) -> &[[[u8; 4]; 2]] {
    bytes.as_chunks().0.as_chunks().0
}

/// Continues `sum` over `bytes`.
pub(super) fn extend(sum: Sum, bytes: &[u8]) -> Sum {
    pairs(bytes).iter().copied().fold(sum, add_pair)
}

/// Computes the same as [`extend`] for whole pages, in less time.
pub(super) struct PageSummer {
    /// What the sums `[1, 0]` and `[0, 1]` become over a quarter of a page of zeros.
    shifted: [Sum; 2],
}

impl PageSummer {
    pub fn new(page_bytes: usize) -> Self {
        let zeros = || std::iter::repeat_n([[0; 4]; 2], page_bytes / 8 / LANES);
        Self { shifted: [[1, 0], [0, 1]].map(|sum| zeros().fold(sum, add_pair)) }
    }

    pub fn extend(&self, sum: Sum, page: &[u8]) -> Sum {
        let (all, mut sums) = (pairs(page), [[0; 2]; LANES]);
        let length = all.len() / LANES;
        let lanes: [_; LANES] = std::array::from_fn(|lane| &all[lane * length..][..length]);
        for at in 0..length {
            for (sum, lane) in sums.iter_mut().zip(lanes) {
                *sum = add_pair(*sum, lane[at]);
            }
        }
        sums.into_iter().fold(sum, |before, own| self.join(before, own))
    }

    /// The sum after a quarter, from the sum `before` it and its `own` sum from zero.
    fn join(&self, before: Sum, own: Sum) -> Sum {
        std::array::from_fn(|word| {
            let carried = |from: usize| before[from].wrapping_mul(self.shifted[from][word]);
            own[word].wrapping_add(carried(0)).wrapping_add(carried(1))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quarters_give_the_sum_of_the_whole_page() {
        for page_bytes in (9..=16).map(|bits| 1 << bits) {
            let mut page = vec![0; page_bytes];
            blake3::Hasher::new().finalize_xof().fill(&mut page);
            let before = [0xdead_beef, 0x8000_0001];
            assert_eq!(PageSummer::new(page_bytes).extend(before, &page), extend(before, &page));
        }
    }
}
