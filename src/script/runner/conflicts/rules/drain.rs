//! Turns the notes of the application's writes into marks.

use std::collections::BTreeSet;

use rusqlite::{Connection, params_from_iter};

use super::{Frontier, Hold, NOTES_PER_BATCH, Pass, RowState, RowStates};
use crate::db::{DbError, Range, Sql};
use crate::statement::analyse::Verb;
use crate::statement::key::Key;

/// One write of the application.
struct Note {
    id: i64,
    verb: Verb,
    changed: BTreeSet<String>,
    key: Key,
    former_key: Key,
    /// Whether the former key is not beyond the frontier.
    is_passed: bool,
}

impl RowStates {
    /// Turns notes into marks, inside the caller's write transaction. Returns whether none is left.
    pub fn drain(&self, conn: &Connection, pass: Option<&Pass>) -> Result<bool, DbError> {
        let (what, notes) = ("read the application's writes", self.write_log.notes());
        let number = self.write_log.note_number();
        let pass = pass.filter(|pass| pass.driver == self.table.name);
        let (former, width) = (self.table.scan.over('o'), self.scan.terms.len());
        let passed = match pass.map(|pass| &pass.frontier) {
            Some(Frontier::Through(Some(last))) => {
                Some(Range { after: None, through: last.clone(), rows: 0 })
            }
            _ => None,
        };
        let is_passed =
            passed.as_ref().map_or_else(|| "0".to_owned(), |range| former.within(range));
        let sql = format!(
            "SELECT {number}, verb, changed, {is_passed}, {}, {} FROM {notes} WHERE verb IS NOT NULL ORDER BY rowid LIMIT {}",
            self.scan.columns(),
            former.columns(),
            NOTES_PER_BATCH + 1
        );
        let mut found = conn.all(
            what,
            &sql,
            params_from_iter(passed.iter().flat_map(Range::parameters)),
            |row| {
                Ok(Note {
                    id: row.get(0)?,
                    verb: row.get(1)?,
                    changed: row
                        .get::<_, String>(2)?
                        .split_terminator(',')
                        .map(str::to_owned)
                        .collect(),
                    is_passed: row.get(3)?,
                    key: Key::in_row(row, 4..4 + width),
                    former_key: Key::in_row(row, 4 + width..4 + 2 * width),
                })
            },
        )?;
        let is_all = found.len() <= NOTES_PER_BATCH;
        found.truncate(NOTES_PER_BATCH);
        let Some(last) = found.last().map(|note| note.id) else { return Ok(true) };
        found.into_iter().try_for_each(|note| self.apply(conn, note, pass))?;
        let rowid: i64 =
            conn.value(what, &format!("SELECT rowid FROM {notes} WHERE {number} = ?1"), [last])?;
        conn.run(what, &format!("DELETE FROM {notes} WHERE rowid < ?1"), [rowid])?;
        conn.run(
            what,
            &format!("UPDATE {notes} SET verb = NULL, id = ?2 WHERE rowid = ?1"),
            [rowid, last],
        )?;
        Ok(is_all)
    }

    fn apply(&self, conn: &Connection, note: Note, pass: Option<&Pass>) -> Result<(), DbError> {
        let mut mark = self.get(conn, &note.former_key)?.unwrap_or_default();
        let is_read = pass.is_some_and(|pass| match pass.frontier {
            Frontier::Snapshot(last) => note.id > last,
            Frontier::Through(_) if mark.todo_by == Some(pass.position) => false,
            Frontier::Through(_) => note.is_passed || mark.done_by == Some(pass.position),
        });
        let is_behind = is_read || self.write_log.read.is_some();
        // A row that the application has inserted and deleted again was never read.
        let gone = RowState {
            is_gone: true,
            is_behind: is_behind && !mark.is_inserted,
            note: note.id,
            ..RowState::default()
        };
        match note.verb {
            Verb::Delete => return self.put(conn, &note.key, &gone),
            Verb::Insert => {
                return self.put(
                    conn,
                    &note.key,
                    &RowState { is_inserted: true, note: note.id, ..RowState::default() },
                );
            }
            Verb::Update => {}
        }
        let has_moved = note.key != note.former_key;
        let read_now = pass.filter(|_| is_read).map(|pass| &pass.reads);
        let read = self.write_log.read.iter().chain(read_now).flatten();
        let unread: Vec<String> =
            read.filter(|column| note.changed.contains(*column)).cloned().collect();
        if let Some(pass) = pass {
            if is_read && pass.why_left(&mark).is_none() {
                mark.done_by = Some(pass.position);
            } else if has_moved && !is_read && matches!(pass.frontier, Frontier::Through(_)) {
                mark.todo_by = Some(pass.position);
            }
            // A stored proposal no longer finds the row.
            if has_moved && is_read && matches!(pass.frontier, Frontier::Snapshot(_)) {
                mark.add_hold(None);
            }
        }
        let matters = |pass: &Pass| {
            !note.changed.is_disjoint(&pass.reads) || !note.changed.is_disjoint(&pass.sets)
        };
        if has_moved || !unread.is_empty() || pass.is_none_or(matters) {
            mark.note = note.id;
        }
        (mark.is_gone, mark.follow_from) = (false, 0);
        mark.is_behind |= is_behind;
        if !unread.is_empty() {
            mark.add_hold(Some(Hold::default()));
        }
        mark.unread.extend(unread);
        mark.changed.extend(note.changed);
        if has_moved {
            self.put(conn, &note.former_key, &RowState { has_moved, ..gone })?;
        }
        self.put(conn, &note.key, &mark)
    }
}
