//! Rows of a child table that an object finds when its life begins in a closed epoch.
//!
//! Such a *leftover* is no write to that object, so the set does not show it. A late replica has only the rows, and
//! would derive it. A record must therefore hide it there too.
//!
//! On cr-sqlite, that is the removed add of [`Dot::blocker`]. A remove of the migration dot would lose writes: the row's
//! delete may be on its way, after which a client can add the element, and a replica that received the row after the
//! object has translated it. A plain table's merges arrive in order, so a remove is right there.

use rusqlite::Connection;

use super::old_writes::has_later_note;
use super::records::Records;
use crate::db::{Datum, DbError};
use crate::derived::kind::Kind;
use crate::derived::kind::set::OldForm;
use crate::derived::kind::set::epoch::{GONE, SHIPPED, TOUCHED, WRITTEN};
use crate::derived::kind::set::mode::EpochSet;
use crate::derived::kind::set::sql::SetStore;
use crate::exchange::digest::dot::Dot;
use crate::migration::OldWrites;

/// Finds and hides the leftovers of one set, in one write transaction.
pub(super) struct Leftovers<'s> {
    conn: &'s Connection,
    set: &'s EpochSet,
}

impl<'s> Leftovers<'s> {
    /// Returns `None` if this replica publishes nothing for leftovers.
    pub fn new(conn: &'s Connection, set: &'s EpochSet) -> Option<Self> {
        // With `translate`, every plain replica keeps the adds that a late one derives and sends.
        let can_differ = set.target.is_replicated() || set.old_writes != OldWrites::Translate;
        (can_differ && !set.mode.is_late && matches!(set.target.old, OldForm::Rows { .. }))
            .then_some(Self { conn, set })
    }

    /// Hides those `elements` of an object that nothing has decided, unless a note after `note` may still do so.
    pub fn hide(
        &self,
        store: &SetStore<'_>,
        records: &mut Records<'_>,
        (note, key): (i64, &[Datum]),
        elements: impl Iterator<Item = Datum>,
    ) -> Result<(), DbError> {
        let reasons = [TOUCHED, WRITTEN, SHIPPED, GONE];
        // What an agent has yet to write looks undecided. The note is taken again afterwards.
        if !records.owed.is_empty() || has_later_note(self.conn, self.set, key, note, &reasons)? {
            return Ok(());
        }
        for (element, dot) in store.find_unaccounted(self.conn, key, elements.collect())? {
            if self.set.target.is_replicated() {
                let blocker = Dot::blocker(dot);
                records.remove(blocker.into())?;
                records.add(key, &element, blocker)?;
            } else {
                records.remove(dot.into())?;
            }
        }
        Ok(())
    }
}
