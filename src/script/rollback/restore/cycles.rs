//! Restores updated rows whose unique values the file has exchanged, so that each waits for another.
//!
//! From a waiting row it goes to the row that holds its old value, and so on. A chain is restored from its end. In a cycle,
//! one row first gets a placeholder, which lasts only until the cycle is restored in the same transaction; if that fails, a
//! savepoint removes it. Triggers fire for the placeholder too, as they did for the file's own intermediate values.
//!
//! The kept records stay as they are: the next attempt finds their rows restored.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use rusqlite::{Connection, params_from_iter};

use super::row::Row;
use super::{Restored, Restorer, WHAT};
use crate::analyse::Verb;
use crate::connection::set_foreign_keys;
use crate::db::quote::{ident, list};
use crate::db::{DbError, Doing, Sql, Table};
use crate::runner::log::block::{Block, Entry};
use crate::statement::key::Key;
use crate::statement::ledger::Ledger;

/// The most kept rows that are held in memory. Later ones stay.
const ROWS_MAX: usize = 2_000_000;

/// Placeholders for a text and for a number `$`, and whether each may violate a `CHECK`. The update that replaces a
/// placeholder is checked as any other.
const PLACEHOLDERS: [(&str, &str, bool); 3] = [
    ("$ || '~'", "-1 - $", false),
    ("$ || hex(randomblob(8))", "1000000000 + abs(random() % 1000000000)", false),
    ("$ || hex(randomblob(8))", "1000000000 + abs(random() % 1000000000)", true),
];

/// The number of a block, and of an entry in it.
type Place = (usize, usize);

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Untried,
    /// It is at this depth of the path.
    Waiting(usize),
    Parked,
    Finished,
}

/// The kept updates, and how far they are restored.
#[derive(Default)]
pub(in crate::rollback) struct Cycles {
    blocks: Vec<Block>,
    /// The latest entry about each row of each table.
    rows: HashMap<String, HashMap<Key, (Place, State)>>,
    untried: Vec<Place>,
    /// Each of these waits for the next.
    path: Vec<Place>,
    /// The rows that have a placeholder. The savepoint is open while there are any.
    parked: usize,
    /// The rows that were restored since the savepoint began.
    uncommitted: u64,
    pub restored: u64,
}

impl Cycles {
    /// Reads the kept records. It skips the updates that need foreign key actions.
    pub fn read(conn: &Connection, ledger: &Ledger, restorer: &Restorer) -> Result<Self, DbError> {
        let sql = format!(
            "SELECT id, foreign_keys FROM {} WHERE id < 0 AND kind = 'rows' ORDER BY id DESC",
            ledger.table("undo")
        );
        let (mut all, mut count) = (Self::default(), 0);
        for (id, enforces) in conn.all(WHAT, &sql, [], |row| <(i64, bool)>::try_from(row))? {
            let block = ledger.record(conn, id)?.and_then(|record| Block::decode(&record.data?));
            let Some(block) = block.filter(|_| count < ROWS_MAX) else { break };
            for (at, entry) in block.entries.iter().enumerate().rev() {
                let (shape, place) = (&block.shapes[entry.shape], (all.blocks.len(), at));
                let needs_actions = enforces
                    && (restorer.changes_parent_key(shape) || restorer.writes_reference(shape));
                let is_update =
                    shape.verb == Verb::Update && entry.former_key.is_none() && !needs_actions;
                let state = if is_update { State::Untried } else { State::Finished };
                let rows = all.rows.entry(shape.table.to_string()).or_default();
                if rows.entry(entry.key.clone()).or_insert((place, state)).0 == place && is_update {
                    all.untried.push(place);
                }
            }
            count += block.entries.len();
            all.blocks.push(block);
        }
        Ok(all)
    }

    pub fn is_finished(&self) -> bool {
        self.path.is_empty() && self.untried.is_empty()
    }

    /// Restores rows for about `time`, and then until no row has a placeholder. `announce` gets the length of each cycle.
    pub fn restore(
        &mut self,
        (conn, ledger): (&Connection, &Ledger),
        restorer: &mut Restorer,
        time: Duration,
        announce: &mut dyn FnMut(u64),
    ) -> Result<(), DbError> {
        set_foreign_keys(conn, false)?;
        let began = Instant::now();
        loop {
            if let Some(&place) = self.path.last() {
                if !self.advance((conn, ledger), restorer, place, announce)? {
                    self.give_up(conn)?;
                }
            } else if let Some(place) = self.untried.pop() {
                self.visit(place);
            } else {
                return Ok(());
            }
            if self.parked == 0 && began.elapsed() > time {
                return Ok(());
            }
        }
    }

    fn entry(&self, (block, at): Place) -> (&Block, &Entry) {
        (&self.blocks[block], &self.blocks[block].entries[at])
    }

    /// Changes the state of an entry, and returns the one that it had.
    fn update(&mut self, (block, at): Place, change: impl Fn(State) -> State) -> State {
        let (block, entry) = (&self.blocks[block], &self.blocks[block].entries[at]);
        let rows = self.rows.get_mut(block.shapes[entry.shape].table.as_str());
        let row = rows.and_then(|rows| rows.get_mut(&entry.key));
        row.map_or(State::Finished, |(_, state)| std::mem::replace(state, change(*state)))
    }

    /// Appends an entry to the path, unless it was tried.
    fn visit(&mut self, place: Place) {
        let waiting = State::Waiting(self.path.len());
        if self.update(place, |state| if state == State::Untried { waiting } else { state })
            == State::Untried
        {
            self.path.push(place);
        }
    }

    /// Restores the last entry of the path, or deals with a row that is in its way. Returns false if it must stay.
    fn advance(
        &mut self,
        (conn, ledger): (&Connection, &Ledger),
        restorer: &mut Restorer,
        place: Place,
        announce: &mut dyn FnMut(u64),
    ) -> Result<bool, DbError> {
        let is_parked = self.update(place, |state| state) == State::Parked;
        let (block, entry) = self.entry(place);
        let (shape, old) = (&block.shapes[entry.shape], &block.old[entry.old.clone()]);
        let Some(statements) = restorer.statements_for(conn, shape)? else { return Ok(false) };
        let table = std::sync::Arc::clone(&statements.table);
        let done = if is_parked {
            let row = Row::new(conn, &statements, old, &[]);
            refused_as_none(conn, row.write_old(&entry.key))?
        } else {
            restorer.forget_table_ends();
            Some(restorer.restore(conn, ledger, block, entry)?)
        };
        match done {
            Some(Restored::Yes) => return self.finish(conn, place).map(|()| true),
            Some(Restored::No(_)) => return Ok(false),
            Some(Restored::NotYet(_)) | None => {}
        }
        let Some(holder) = restorer.holders.find(conn, (&table, shape), (&entry.key, old))?.pop()
        else {
            return Ok(false);
        };
        match self.rows.get(shape.table.as_str()).and_then(|rows| rows.get(&holder.key)).copied() {
            Some((next, State::Untried)) => self.visit(next),
            Some((first, State::Waiting(depth))) => {
                // The application may have written that row since an earlier transaction has looked at it.
                let (block, entry) = self.entry(first);
                restorer.forget_table_ends();
                if !matches!(restorer.restore(conn, ledger, block, entry)?, Restored::NotYet(_)) {
                    return Ok(false);
                }
                let own = &block.shapes[entry.shape];
                // Its row may have another rowid now.
                let Some(statements) = restorer.statements_for(conn, own)? else {
                    return Ok(false);
                };
                if !Row::new(conn, &statements, &[], &[]).is_unchanged(entry)? {
                    return Ok(false);
                }
                let mut columns = holder.columns;
                columns.retain(|name| {
                    own.has_column(name)
                        && table.scan.terms.iter().all(|term| term.sql != ident(name))
                });
                announce((self.path.len() - depth) as u64);
                if self.parked == 0 {
                    conn.run(WHAT, "SAVEPOINT cycle", [])?;
                }
                self.parked += 1;
                self.update(first, |_| State::Parked);
                return park(conn, &table, &holder.key, &columns);
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn finish(&mut self, conn: &Connection, place: Place) -> Result<(), DbError> {
        self.path.pop();
        self.uncommitted += 1;
        if self.update(place, |_| State::Finished) == State::Parked {
            self.parked -= 1;
            if self.parked == 0 {
                conn.run(WHAT, "RELEASE cycle", [])?;
            }
        }
        if self.parked == 0 {
            self.restored += std::mem::take(&mut self.uncommitted);
        }
        Ok(())
    }

    /// Leaves the rows of the path as they were.
    fn give_up(&mut self, conn: &Connection) -> Result<(), DbError> {
        if self.parked > 0 {
            conn.execute_batch("ROLLBACK TO cycle; RELEASE cycle").doing(WHAT)?;
        }
        self.abandon_path();
        Ok(())
    }

    /// Skips the rows of the path, after their transaction or savepoint was rolled back.
    pub fn abandon_path(&mut self) {
        (self.parked, self.uncommitted) = (0, 0);
        for place in std::mem::take(&mut self.path) {
            self.update(place, |_| State::Finished);
        }
    }
}

/// `None` if a constraint or a trigger has refused a write, and the transaction is still open.
pub(super) fn refused_as_none<T>(
    conn: &Connection,
    done: Result<T, DbError>,
) -> Result<Option<T>, DbError> {
    match done {
        Err(error) if error.is_row_error() && !conn.is_autocommit() => Ok(None),
        done => done.map(Some),
    }
}

/// Gives some columns of the row at `key` values that no other row has. Returns false if the table accepts none.
fn park(conn: &Connection, table: &Table, key: &Key, columns: &[String]) -> Result<bool, DbError> {
    for (text, number, skips_checks) in PLACEHOLDERS.into_iter().filter(|_| !columns.is_empty()) {
        let value = format!(
            "$ = CASE typeof($) WHEN 'null' THEN NULL WHEN 'text' THEN {text} WHEN 'blob' THEN randomblob(16) ELSE {number} END"
        );
        let sets = list(columns.iter().map(|name| value.replace('$', &ident(name))));
        let sql = format!("{} SET {sets} WHERE {}", table.update(), table.scan.is_at());
        let skip_checks = |is_on: bool| {
            if skips_checks {
                conn.pragma_update(None, "ignore_check_constraints", is_on).doing(WHAT)
            } else {
                Ok(())
            }
        };
        skip_checks(true)?;
        let done = conn.run(WHAT, &sql, params_from_iter(key.position().0));
        skip_checks(false)?;
        if refused_as_none(conn, done)? == Some(1) {
            return Ok(true);
        }
    }
    Ok(false)
}
