//! The SQL that chooses the rows of a batch, and moves the cursor inside the framework's transaction.

use std::collections::BTreeSet;

use super::{BATCH, Cursor, DIRTY, FRONTIER};
use crate::adapter::each::notes::{Miss, key_text, name_text};
use crate::adapter::protocol::Batch;
use crate::db::keys::side_keys;
use crate::db::quote::list;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::adapter::each) enum Pass {
    /// The rows ahead of the cursor.
    First,
    /// The dirty rows.
    Repeat,
    /// Some of each kind.
    Both,
    /// All that is left, and the end of the triggers.
    Last,
}

impl Cursor {
    /// A batch of at most `rows` rows. The last has no limit. The loops in `undone` first restore those
    /// columns in dirty rows. Unless the condition `may_visit` holds, it changes nothing.
    pub fn batch(
        &self,
        pass: Pass,
        rows: u64,
        undone: &[(&Self, &BTreeSet<String>)],
        may_visit: &str,
    ) -> Batch {
        let (n, batch) = (self.change.n, self.side(BATCH));
        let is_last = pass == Pass::Last;
        let rows = if is_last { "-1".to_owned() } else { rows.to_string() };
        let repeats = self.is_repeatable && pass != Pass::First;
        let limit = format!("{rows} * {may_visit}");

        let mut before = Vec::new();
        if repeats {
            before.extend(self.undo_dirty(&limit, undone));
        }
        if pass != Pass::Repeat {
            before.extend(self.advance(&limit));
        }
        if repeats {
            before.extend(self.take_dirty(&limit));
        }
        let mut after = vec![format!("DELETE FROM {batch}")];
        if is_last {
            after.extend(
                ["insert", "key", "source"]
                    .map(|event| format!("DROP TRIGGER IF EXISTS _dotfill_{n}_{event}")),
            );
            after.push(format!("{} AND {may_visit}", self.filled_sql()));
        }

        let count = if repeats {
            // Without an undo, the query may omit a dirty row because the first visit has changed it.
            format!(
                "{} FROM {batch} WHERE rowid < 0 AND ? < (SELECT count(*) FROM {batch}) AND NOT {}",
                self.notes.miss(&name_text(&self.table), &self.side_key(), Miss::Omitted),
                self.notes.undoes_rows()
            )
        } else {
            format!("UPDATE _dotfill_changes SET rows_written = rows_written + ? WHERE n = {n}")
        };
        let condition =
            format!("({}) IN (SELECT * FROM {batch})", list(self.table.keys_of(&self.alias)));
        Batch {
            before,
            condition,
            count,
            report: self.report(is_last),
            after,
            is_last,
            ends_loop: is_last,
            key: self.adapter_key,
        }
    }

    /// Notes the rows that the loop has yet to visit as missed, and leaves them out from now on.
    pub fn skip_pending_sql(&self) -> String {
        let emptied = [DIRTY, BATCH].map(|kind| format!("DELETE FROM {}", self.side(kind)));
        [vec![self.miss_pending_sql()], self.advance("-1"), emptied.into()].concat().join(";")
    }

    /// Has each of `loops`, the latest first, undo its visits of the next `rows` dirty rows.
    ///
    /// A loop would take a cell that a later loop has left for the application's, and forget its former
    /// value. So each statement evaluates `rows` again, and a row that a later loop misses is missed.
    fn undo_dirty(&self, rows: &str, loops: &[(&Self, &BTreeSet<String>)]) -> Vec<String> {
        let table = self.table.sql();
        let name = name_text(&self.table);
        let key = key_text(&self.table, &table);
        let taken = format!(
            "({}) IN (SELECT * FROM {} ORDER BY rowid LIMIT (SELECT {rows}))",
            list(self.table.keys_of(&table)),
            self.existing(DIRTY)
        );

        let mut statements = Vec::new();
        for (at, (cursor, written)) in loops.iter().enumerate() {
            let visited = format!("{taken} AND {}", cursor.is_passed(&table));
            if let Some((later, _)) = loops[..at].last() {
                statements.push(format!(
                    "{} FROM {table} WHERE {visited} \
                     AND {key} IN (SELECT row_key FROM {} WHERE table_name = {name})",
                    cursor.notes.miss(&name, &key, Miss::Visited),
                    later.notes.missed
                ));
            }
            statements.extend(cursor.notes.undo_visits(&self.table, &visited, written));
        }
        statements
    }

    /// Puts the next `rows` keys into the batch, and moves the cursor behind them.
    fn advance(&self, rows: &str) -> Vec<String> {
        let (n, batch, frontier) = (self.change.n, self.side(BATCH), self.side(FRONTIER));
        let take = |is_start| {
            let limit =
                format!("{rows} * (NOT filled AND (rows_passed = 0) = {})", u8::from(is_start));
            format!(
                "INSERT INTO {batch} {} LIMIT (SELECT {limit} FROM _dotfill_changes WHERE n = {n})",
                self.ahead(is_start)
            )
        };
        let keys = list(side_keys(&self.table));
        vec![
            take(true),
            take(false),
            format!(
                "REPLACE INTO {frontier} (rowid, {keys}) SELECT 1, * FROM {batch} ORDER BY rowid DESC LIMIT 1"
            ),
            format!(
                "UPDATE _dotfill_changes SET rows_passed = rows_passed + (SELECT count(*) FROM {batch}) WHERE n = {n}"
            ),
        ]
    }

    /// Moves `rows` dirty keys into the batch, where they get negative rowids.
    fn take_dirty(&self, rows: &str) -> [String; 2] {
        let (batch, dirty, keys) =
            (self.side(BATCH), self.side(DIRTY), list(side_keys(&self.table)));
        [
            format!(
                "INSERT INTO {batch} (rowid, {keys}) SELECT -rowid, * FROM {} ORDER BY rowid LIMIT (SELECT {rows})",
                self.existing(DIRTY)
            ),
            format!("DELETE FROM {dirty} WHERE rowid <= -(SELECT min(rowid) FROM {batch})"),
        ]
    }
}
