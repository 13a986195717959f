//! The rollback of SQL files in release 2026-12.2.

use super::Release;

/// Whether a rollback disregards later files, lists whatever meets an obstacle and continues, and recognises a row by
/// the written cells alone, even if they are empty.
pub(crate) fn is_lenient() -> bool {
    Release::Third.is_selected()
}
