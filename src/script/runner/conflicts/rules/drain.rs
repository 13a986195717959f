//! Turns the notes of the application's writes into marks.

use std::collections::BTreeSet;

use rusqlite::{Connection, params_from_iter};

use super::{Frontier, Hold, Pass, RowState, RowStates};
use crate::analyse::Verb;
use crate::db::{self, DbError, Range, Sql};
use crate::statement::key::Key;

/// One write of the application.
struct Note {
    id: i64,
    verb: Verb,
    changed: BTreeSet<String>,
    deleted_key: Option<String>,
    key: Key,
    former_key: Key,
    /// Whether the former key is not beyond the frontier.
    is_passed: bool,
}

/// How many notes were taken, and how many of them have written a mark.
#[derive(Default)]
pub(crate) struct Drained {
    pub notes: u64,
    pub marks: u64,
    /// The keys of the written rows. A row that has moved has two.
    pub writes: Vec<Key>,
}

impl RowStates {
    /// Turns the oldest `limit` notes into marks, inside the caller's write transaction. An update
    /// that has changed only `unused` columns gets none.
    pub fn drain(
        &self,
        conn: &Connection,
        pass: Option<&Pass>,
        unused: Option<&BTreeSet<String>>,
        limit: u64,
    ) -> Result<Drained, DbError> {
        let (what, notes) = ("read the application's writes", self.write_log.notes());
        let number = self.write_log.note_number();
        let pass = pass.filter(|pass| pass.driver == self.table.name.as_str());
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
            "SELECT rowid, {number}, verb, changed, {is_passed}, {}, {} FROM {notes} \
             WHERE verb IS NOT NULL ORDER BY rowid LIMIT {limit}",
            self.scan.columns(),
            former.columns()
        );
        let is_unused = |column: &str| unused.is_some_and(|unused| unused.contains(column));
        let mut found = Vec::new();
        let mut drained = Drained::default();
        let mut last = None;
        let bounds = params_from_iter(passed.iter().flat_map(Range::parameters));
        db::each_row(conn, (what, &sql), bounds, &mut |row| {
            let id = row.get(1)?;
            let verb = row.get(2)?;
            let text = String::from_utf8_lossy(row.get_ref(3)?.as_bytes()?);
            let (labels, deleted_key) = match verb {
                Verb::Delete => ("", (!text.is_empty()).then(|| text.to_string())),
                Verb::Insert | Verb::Update => (&*text, None),
            };
            let changed = labels.split_terminator(',');
            let key = Key::in_row(row, 5..5 + width);
            let former_key = Key::in_row(row, 5 + width..5 + 2 * width);
            let keys =
                std::iter::once(&former_key).chain(Some(&key).filter(|key| **key != former_key));
            drained.writes.extend(keys.cloned());
            if verb != Verb::Update || key != former_key || !changed.clone().all(is_unused) {
                let changed = changed.map(str::to_owned).collect();
                let is_passed = row.get(4)?;
                found.push(Note { id, verb, changed, deleted_key, key, former_key, is_passed });
            }
            drained.notes += 1;
            last = Some((row.get::<_, i64>(0)?, id));
            Ok(true)
        })?;
        let Some((rowid, id)) = last else { return Ok(drained) };
        drained.marks = found.len() as u64;
        found.into_iter().try_for_each(|note| self.apply(conn, note, pass))?;
        conn.run(what, &format!("DELETE FROM {notes} WHERE rowid < ?1"), [rowid])?;
        let keep_number = format!("UPDATE {notes} SET verb = NULL, id = ?2 WHERE rowid = ?1");
        conn.run(what, &keep_number, [rowid, id])?;
        Ok(drained)
    }

    fn apply(&self, conn: &Connection, note: Note, pass: Option<&Pass>) -> Result<(), DbError> {
        if note.verb == Verb::Insert {
            let inserted = RowState { is_inserted: true, note: note.id, ..RowState::default() };
            return self.put(conn, &note.key, &inserted);
        }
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
            deleted_key: note.deleted_key,
            is_behind: is_behind && !mark.is_inserted,
            note: note.id,
            ..RowState::default()
        };
        if note.verb == Verb::Delete {
            return self.put(conn, &note.key, &gone);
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
        (mark.is_gone, mark.deleted_key, mark.follow_from) = (false, None, 0);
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
