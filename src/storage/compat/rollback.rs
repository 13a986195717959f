//! The rollback of SQL files in earlier releases.

use super::Release;

/// Whether a rollback disregards later files, lists whatever meets an obstacle and continues, and recognises a row by
/// the written cells alone, even if they are empty.
pub fn is_lenient() -> bool {
    Release::Third.is_selected()
}

/// Whether a rollback uses the hashes in the undo log to leave a row that looks like a new one under a reused key.
pub fn compares_other_cells() -> bool {
    !Release::Fourth.is_selected()
}
