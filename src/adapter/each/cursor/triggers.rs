//! The triggers that note the rows which are written behind the cursor, or moved across it.

use rusqlite::Connection;

use super::{BATCH, Cursor, DIRTY, SKIPPED};
use crate::adapter::each::notes::{Miss, name_text};
use crate::adapter::protocol::Batch;
use crate::db::keys::same;
use crate::db::quote::list;
use crate::db::{DbError, Doing};
use crate::job::track::Triggers;

impl Cursor {
    pub fn trigger_prefix(&self) -> String {
        format!("_dotfill_{}_", self.change.n)
    }

    pub(super) fn triggers(&self) -> Triggers {
        let [mut all, of_updates] = self.trigger_groups();
        all.append(of_updates);
        all
    }

    /// The triggers that the function's own writes have to fire too, and the one that they need not.
    fn trigger_groups(&self) -> [Triggers; 2] {
        let table = self.table.sql();
        let is_ours = format!("EXISTS (SELECT 1 FROM {})", self.side(BATCH));
        let is_passed = |row| self.is_passed(row);
        let note = |kind, when: &str| {
            let (side, key) = (self.side(kind), list(self.table.keys_of("NEW")));
            format!(
                "INSERT INTO {side} SELECT {key} WHERE {when} AND NOT {};\n",
                self.has(kind, "NEW")
            )
        };

        let mut triggers = Triggers::new(self.trigger_prefix());
        let mut of_updates = triggers.clone();
        let dirty = note(DIRTY, &format!("NOT {is_ours} AND {}", is_passed("NEW")));
        triggers.add("insert", "AFTER INSERT", &table, &[], &(note(SKIPPED, &is_ours) + &dirty));
        let has_moved = format!("NOT ({})", same(&self.key("OLD"), &self.key("NEW")));
        let event = format!("AFTER {}", self.table.update_of_key());
        triggers.add(
            "key",
            &event,
            &table,
            &[&has_moved],
            &(note(SKIPPED, &is_passed("OLD")) + &dirty),
        );
        of_updates.add("source", "AFTER UPDATE", &table, &[], &dirty);
        [triggers, of_updates]
    }

    /// Removes the trigger for updates within the batch's transaction. Compiling it doubles the
    /// time of a framework that prepares each statement anew. Every other connection would have to
    /// read the schema again after such a batch, so this is only for a loop that runs alone.
    pub fn spare_trigger(&self, batch: &mut Batch) {
        let [_, of_updates] = self.trigger_groups();
        batch.before.push(format!("DROP TRIGGER _dotfill_{}_source", self.change.n));
        batch.after.push(of_updates.sql().trim_end().to_owned());
    }

    /// Creates the triggers again, and moves the dirty rows that no visit can follow to the missed ones.
    pub fn keep_noting(&self, conn: &Connection) -> Result<(), DbError> {
        self.triggers().create(conn)?;
        let note = self.notes.miss(&name_text(&self.table), &self.side_key(), Miss::Visited);
        let (dirty, follows) = (self.side(DIRTY), self.follows_rows());
        let sql = format!(
            "{note} FROM {} AND NOT {follows}; DELETE FROM {dirty} WHERE NOT {follows}",
            self.existing(DIRTY)
        );
        conn.execute_batch(&sql).doing("keep the notes of a loop")
    }
}
