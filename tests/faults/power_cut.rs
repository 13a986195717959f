//! What a power cut leaves of a recorded file: all that was synced, and of each later write any of its sectors.

use crate::shim::Recorded;

const SECTOR: usize = 512;

/// Which of the sectors that are not synced reach the disk.
#[derive(Clone, Copy, Debug)]
pub enum Kept {
    All,
    None,
    /// All but one in so many, chosen by a seed.
    AllBut(u64, u64),
}

impl Kept {
    fn keeps_next(&mut self) -> bool {
        let Self::AllBut(one_in, seed) = self else { return matches!(self, Self::All) };
        *seed =
            seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (*seed >> 33) % *one_in != 0
    }
}

/// What the file `name`, which held `bytes`, holds after a cut that follows `done`.
pub fn after_cut(name: &str, mut bytes: Vec<u8>, done: &[Recorded], mut kept: Kept) -> Vec<u8> {
    let own: Vec<&Recorded> = done.iter().filter(|one| one.path.ends_with(name)).collect();
    let synced = own.iter().rposition(|one| one.name == "fsync").unwrap_or(0);
    for (at, one) in own.into_iter().enumerate() {
        let mut is_kept = || at < synced || kept.keeps_next();
        match one.name.as_str() {
            "unlink" => bytes.clear(),
            "ftruncate" if is_kept() => bytes.resize(one.offset, 0),
            _ => {}
        }
        let mut start = one.offset;
        while start < one.offset + one.data.len() {
            let end = (start + 1).next_multiple_of(SECTOR).min(one.offset + one.data.len());
            if is_kept() {
                // Unoptimised, `resize` would write one byte at a time.
                bytes.extend_from_slice(&vec![0; end.saturating_sub(bytes.len())]);
                bytes[start..end].copy_from_slice(&one.data[start - one.offset..end - one.offset]);
            }
            start = end;
        }
    }
    bytes
}
