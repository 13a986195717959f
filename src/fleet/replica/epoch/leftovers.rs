//! Rows of a child table that an object finds when its life begins in a closed epoch.
//!
//! Such a *leftover* is no write to that object, so the set does not show it. A late replica has only the rows, and
//! would derive it. A record must therefore hide it there too.
//!
//! On cr-sqlite, that is the removed add of [`Dot::blocker`]. A remove of the migration dot would lose writes: the row's
//! delete may be on its way, after which a client can add the element, and a replica that received the row after the
//! object has translated it. A plain table's merges arrive in order, so a remove is right there.

use std::collections::HashMap;

use rusqlite::Connection;

use super::records::Records;
use crate::db::quote::list;
use crate::db::{Datum, DbError, Position, Sql, encoded};
use crate::derived::kind::Kind;
use crate::derived::kind::set::OldForm;
use crate::derived::kind::set::mode::EpochSet;
use crate::derived::kind::set::sql::SetStore;
use crate::exchange::digest::dot::Dot;
use crate::migration::OldWrites;

/// The number of notes that one query reads ahead.
const READ_AHEAD: u64 = 500;

/// Finds and hides the leftovers of one set, in one write transaction.
pub(super) struct Leftovers<'s> {
    conn: &'s Connection,
    set: &'s EpochSet,
    /// The last note of each encoded key, up to the note `read_to`. The notes have no index by key.
    last_notes: HashMap<Vec<u8>, i64>,
    read_to: i64,
}

impl<'s> Leftovers<'s> {
    /// Returns `None` if this replica publishes nothing for leftovers.
    pub fn new(conn: &'s Connection, set: &'s EpochSet) -> Option<Self> {
        // With `translate`, every plain replica keeps the adds that a late one derives and sends.
        let can_differ = set.target.is_replicated() || set.old_writes != OldWrites::Translate;
        (can_differ && !set.mode.is_late && matches!(set.target.old, OldForm::Rows { .. }))
            .then(|| Self { conn, set, last_notes: HashMap::new(), read_to: i64::MIN })
    }

    /// Hides those `elements` of an object that nothing has decided, unless a note after `note` may still do so.
    pub fn hide(
        &mut self,
        store: &SetStore<'_>,
        records: &mut Records<'_>,
        (note, key): (i64, &[Datum]),
        elements: impl Iterator<Item = Datum>,
    ) -> Result<(), DbError> {
        let object = encoded(key);
        // What an agent has yet to write looks undecided. The note is taken again afterwards.
        if !records.owed.is_empty() || self.knows_later_note(&object, note) {
            return Ok(());
        }
        let undecided = store.find_unaccounted(self.conn, key, elements.collect())?;
        if undecided.is_empty() || self.has_later_note(&object, note)? {
            return Ok(());
        }
        for (element, dot) in undecided {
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

    fn knows_later_note(&self, object: &[u8], note: i64) -> bool {
        self.last_notes.get(object).is_some_and(|last| *last > note)
    }

    fn has_later_note(&mut self, object: &[u8], note: i64) -> Result<bool, DbError> {
        let (sides, notes) = (self.set.target.side_keys(), self.set.side("oldwrite"));
        let (keys, sides) = (sides.len(), list(sides));
        let sql =
            format!("SELECT {sides}, rowid FROM {notes} WHERE rowid > ?1 ORDER BY rowid LIMIT ?2");
        while !self.knows_later_note(object, note) {
            let range = (self.read_to, READ_AHEAD);
            let next = self.conn.all("look for later old writes", &sql, range, |row| {
                Ok((encoded(&Position::from_row(row, keys)?.0), row.get::<_, i64>(keys)?))
            })?;
            let Some((_, last)) = next.last() else { return Ok(false) };
            self.read_to = *last;
            self.last_notes.extend(next);
        }
        Ok(true)
    }
}
