//! The rules by which the application's writes win over a file that runs in place. They say what each write since the
//! start of the file means for its row.
//!
//! Triggers record each single write as a *note*. The writer turns the notes into one *mark* for each row. It does so
//! at the beginning of each of its transactions, before the checkpoint moves, so every note is compared with the
//! checkpoint as it was at the time of the write. A row without a mark has not been written by the application.
//!
//! A statement *leaves a row alone*, which means that it skips the row and lists it for the user, if the application
//! - has inserted it, or has changed a cell that the statement sets;
//! - has changed a cell after an earlier statement read that cell; for a `DELETE`, any cell of a row that was read;
//! - has changed a cell that the statement reads, if the statement compares with `'now'`;
//! - has made an earlier statement leave it alone;
//! - has changed or moved it so that it could only be stored out of order, if rows compete for a unique key.
//!
//! In the second and the fourth case, a statement still visits the row if it uses none of the cells concerned. It then
//! gives the same values as if the write had come after the file.
//!
//! An [own fill](crate::in_place::own_fill) does not list these rows as left alone. It catches up with them at its end.

mod drain;

use std::collections::{BTreeSet, HashSet};

use rusqlite::{Connection, params_from_iter};
use serde::{Deserialize, Serialize};

use super::write_log::{WriteLog, label};
use crate::analyse::rehearse::Step;
use crate::analyse::{Batched, Verb};
use crate::db::keys::parameters;
use crate::db::{self, Datum, DbError, Position, Range, ScanKey, Sql, Table};
use crate::statement::key::Key;
use crate::statement::ledger::Ledger;

/// The mark of one row: what the application has done to it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(crate) struct RowState {
    #[serde(skip_serializing_if = "is_default")]
    pub is_inserted: bool,
    /// No row has this key any more.
    #[serde(skip_serializing_if = "is_default")]
    pub is_gone: bool,
    /// The row that had this key has another key now.
    #[serde(skip_serializing_if = "is_default")]
    pub has_moved: bool,
    /// The declared key of a deleted row, as SQL literals. It is set only if the table is walked by a hidden rowid.
    #[serde(skip_serializing_if = "is_default")]
    pub deleted_key: Option<String>,
    /// The columns that the application has changed.
    #[serde(skip_serializing_if = "is_default")]
    pub changed: BTreeSet<String>,
    /// The columns that a statement reads, but whose current value it has not seen, because it has read them before the
    /// application's write or has left the row alone.
    #[serde(skip_serializing_if = "is_default")]
    pub unread: BTreeSet<String>,
    /// The application has written the row after a statement read it, or has made a statement leave the row alone.
    #[serde(skip_serializing_if = "is_default")]
    pub is_behind: bool,
    /// Later statements leave the row alone.
    #[serde(skip_serializing_if = "is_default")]
    pub is_held: bool,
    /// If this is set, `is_held` applies only to the later statements that use the columns in it. The JSON key needs no
    /// new format version, because ignoring it is safe: without it, or in an earlier release, all later statements
    /// leave the row alone.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hold: Option<Hold>,
    /// The position of the statement that has finished with the row, even if the row's key has changed since.
    #[serde(skip_serializing_if = "is_default")]
    pub done_by: Option<usize>,
    /// The position of the statement that has yet to visit the row, although its checkpoint may have passed the row.
    #[serde(skip_serializing_if = "is_default")]
    pub todo_by: Option<usize>,
    /// The number of the latest note about this row that outdates any new values which were computed for the row before
    /// it.
    #[serde(skip_serializing_if = "is_default")]
    pub note: i64,
    /// With `--follow`: the position of the first statement that must be applied to the row again. An own fill that an
    /// earlier release has begun stores 1 here once it has recomputed a row in which the application has set new
    /// columns.
    #[serde(skip_serializing_if = "is_default")]
    pub follow_from: usize,
}

/// Whether `value` is its type's default. A stored mark omits such values, so that more marks fit on a page.
fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// The columns that are set and read by the `UPDATE`s that have left a row alone. A later statement that uses none of
/// them may still change the row.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hold {
    sets: BTreeSet<String>,
    reads: BTreeSet<String>,
}

impl RowState {
    /// Records that a statement that was applied again (`--follow`) has written these columns. Their values no longer
    /// come from the application, and later statements have not read them yet.
    pub fn note_followed(&mut self, columns: &[String]) {
        for column in columns.iter().map(|name| label(name)) {
            self.changed.remove(&column);
            self.unread.insert(column);
        }
    }

    /// Makes later statements leave the row alone: those that use the columns in `hold`, or all of them if it is
    /// `None`.
    pub fn add_hold(&mut self, hold: Option<Hold>) {
        let earlier = if self.is_held { self.hold.take() } else { Some(Hold::default()) };
        self.hold = earlier.zip(hold).map(|(earlier, hold)| Hold {
            sets: &earlier.sets | &hold.sets,
            reads: &earlier.reads | &hold.reads,
        });
        self.is_held = true;
    }
}

/// How far a statement has read its *driver*, which is the table whose rows it goes through.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Frontier {
    /// The statement has read up to this row, or no row yet if this is `None`.
    Through(Option<Position>),
    /// The statement has read all rows in one snapshot. This is the number of the last note in that snapshot.
    Snapshot(i64),
}

/// One statement's pass through its table: what the rules need to know about that statement and its progress.
#[derive(Clone, Debug)]
pub(crate) struct Pass {
    pub position: usize,
    verb: Verb,
    driver: String,
    reads: BTreeSet<String>,
    sets: BTreeSet<String>,
    compares_now: bool,
    rows_compete: bool,
    /// Whether the statement only sets cells or inserts rows, and causes no other write.
    is_plain: bool,
    pub frontier: Frontier,
}

impl Pass {
    /// Describes `step` for the rules. Returns `None` for a statement that does not go through the rows of a table.
    pub fn new(step: &Step, batched: &Batched, frontier: Frontier) -> Option<Self> {
        let driver = batched.driver()?.name.clone();
        let reads = batched
            .reads()
            .remove(driver.as_str())
            .unwrap_or_default()
            .iter()
            .map(|name| label(name))
            .collect();
        let sets = batched.query.sets.iter().map(|name| label(name)).collect();
        let Step { position, compares_now, .. } = *step;
        let Batched { verb, rows_compete, .. } = *batched;
        let is_plain = verb != Verb::Delete
            && batched.effects.triggers.is_empty()
            && batched.writes().count() == 1
            && !batched.may_replace();
        Some(Self {
            position,
            verb,
            driver: driver.into(),
            reads,
            sets,
            compares_now,
            rows_compete,
            is_plain,
            frontier,
        })
    }

    /// Why the statement leaves the row with this `mark` alone. Returns `None` if it does not.
    pub fn why_left(&self, mark: &RowState) -> Option<&'static str> {
        if mark.is_gone {
            None
        } else if mark.is_inserted {
            Some("inserted by the application")
        } else if !mark.changed.is_disjoint(&self.sets) {
            Some("the application changed a cell that the statement sets")
        } else if self.compares_now && !mark.changed.is_disjoint(&self.reads) {
            Some("the application changed it after the instant that 'now' is")
        } else if self.is_kept_from(mark) || self.verb == Verb::Delete && mark.is_behind {
            Some("changed after an earlier statement read it, or left alone by one")
        } else if self.rows_compete && mark.todo_by == Some(self.position) {
            Some("changed after the statement read it, and the order of the rows decides conflicts")
        } else {
            None
        }
    }

    /// Whether this statement must leave the row alone because earlier statements have done so. That is the case if it
    /// reads a value that they have not seen or not written, or overwrites a value that they still need.
    fn is_kept_from(&self, mark: &RowState) -> bool {
        let is_unaffected = |hold: &Hold| {
            self.reads.is_disjoint(&(&mark.unread & &mark.changed))
                && self.reads.is_disjoint(&hold.sets)
                && self.sets.is_disjoint(&hold.sets)
                && self.sets.is_disjoint(&hold.reads)
        };
        mark.is_held && !(self.is_plain && mark.hold.as_ref().is_some_and(is_unaffected))
    }

    /// Whether the statement's walk through its table skips the row with this `mark`.
    pub fn skips(&self, mark: &RowState) -> bool {
        self.why_left(mark).is_some() || [mark.done_by, mark.todo_by].contains(&Some(self.position))
    }

    /// Records that the statement has left a row alone.
    pub fn leave(&self, mark: &mut RowState) {
        let missed =
            self.reads.iter().filter(|column| mark.is_held || mark.changed.contains(*column));
        mark.unread.extend(missed.cloned().collect::<Vec<_>>());
        let is_for_cells = self.is_plain
            && self.verb == Verb::Update
            && (!mark.changed.is_disjoint(&self.sets) || self.is_kept_from(mark));
        let cells = Hold { sets: self.sets.clone(), reads: self.reads.clone() };
        mark.add_hold(is_for_cells.then_some(cells));
        mark.is_behind = true;
        (mark.done_by, mark.todo_by) = (Some(self.position), None);
    }
}

/// The marks of one table.
#[derive(Clone, Debug)]
pub(crate) struct RowStates {
    pub write_log: WriteLog,
    pub table: Table,
    /// In an own fill, the names of the columns that the file has added, in the hexadecimal form that marks use.
    added: Option<BTreeSet<String>>,
    /// Whether the own fill uses the current time, copied from
    /// [`OwnFill::reads_clock`](crate::statement::ledger::forms::OwnFill::reads_clock).
    reads_clock: bool,
    scan: ScanKey,
    get_sql: String,
    put_sql: String,
}

impl RowStates {
    /// The marks of every table that a file tracks.
    pub fn all(conn: &Connection, ledger: &Ledger) -> Result<Vec<Self>, DbError> {
        let open = |write_log: &WriteLog| -> Result<Self, DbError> {
            let table = Table::read_to_index(conn, &write_log.table)?;
            let scan = table.scan.over('k');
            let marks = write_log.marks();
            let get_sql = format!("SELECT mark FROM {marks} WHERE {}", scan.is_at());
            let values = parameters(scan.terms.len() + 4);
            let put_sql = format!("INSERT OR REPLACE INTO {marks} VALUES ({values})");
            let added = ledger.own_fill().map(|_| {
                let names = table.columns.iter().map(|column| column.name.as_str());
                let is_added = |name: &&str| {
                    ledger.undo.added_columns.iter().any(|added| added.is(&table.name, name))
                };
                names.filter(is_added).map(label).collect()
            });
            let reads_clock = ledger.own_fill().is_some_and(|fill| fill.reads_clock);
            Ok(Self {
                write_log: write_log.clone(),
                table,
                added,
                reads_clock,
                scan,
                get_sql,
                put_sql,
            })
        };
        let mut all = Vec::new();
        for write_log in &ledger.write_logs {
            if !write_log.is_only_looked_up || write_log.is_intact(conn)? {
                all.push(open(write_log)?);
            }
        }
        Ok(all)
    }

    /// Finds the marks of `table` among `all`.
    pub fn of<'m>(all: &'m [Self], table: &str) -> Option<&'m Self> {
        all.iter().find(|marks| marks.table.name == table)
    }

    /// Finds the marks of the table whose rows a statement goes through.
    pub fn of_driver<'m>(all: &'m [Self], batched: &Batched) -> Option<&'m Self> {
        Self::of(all, &batched.driver()?.name)
    }

    /// At most `limit` marks for which `condition` holds, in the order of the table's keys.
    pub fn select(
        &self,
        conn: &Connection,
        condition: &str,
        values: impl rusqlite::Params,
        limit: usize,
    ) -> Result<Vec<(Key, RowState)>, DbError> {
        let (keys, marks, order) = (self.scan.columns(), self.write_log.marks(), self.scan.order());
        let limit = i64::try_from(limit).unwrap_or(-1);
        let sql = format!(
            "SELECT mark, {keys} FROM {marks} WHERE {condition} ORDER BY {order} LIMIT {limit}"
        );
        conn.all("read the application's writes", &sql, values, |row| {
            Ok((Key::in_row(row, 1..1 + self.scan.terms.len()), db::json_column(row, 0)?))
        })
    }

    pub fn within(
        &self,
        conn: &Connection,
        range: &Range,
        limit: usize,
    ) -> Result<Vec<(Key, RowState)>, DbError> {
        self.select(conn, &self.scan.within(range), params_from_iter(range.parameters()), limit)
    }

    pub fn get(&self, conn: &Connection, key: &Key) -> Result<Option<RowState>, DbError> {
        let key = params_from_iter(key.position().0);
        conn.first("read the application's writes", &self.get_sql, key, |row| {
            db::json_column(row, 0)
        })
    }

    /// The key of the last mark.
    pub fn last_key(&self, conn: &Connection) -> Result<Option<Key>, DbError> {
        let (keys, backwards) = (self.scan.columns(), self.scan.sorted("", true));
        let sql =
            format!("SELECT {keys} FROM {} ORDER BY {backwards} LIMIT 1", self.write_log.marks());
        conn.first("read the application's writes", &sql, [], |row| {
            Ok(Key::in_row(row, 0..self.scan.terms.len()))
        })
    }

    pub fn any(&self, conn: &Connection, condition: &str) -> Result<bool, DbError> {
        let sql = format!("SELECT 1 FROM {} WHERE {condition}", self.write_log.marks());
        conn.has("read the application's writes", &sql, [])
    }

    /// The keys in `range` of the rows that the statement of `pass` skips because of their marks.
    pub fn skipped(
        &self,
        conn: &Connection,
        pass: &Pass,
        range: &Range,
    ) -> Result<HashSet<Key>, DbError> {
        let marks = self.within(conn, range, usize::MAX)?;
        Ok(marks
            .into_iter()
            .filter(|(_, mark)| self.skips(pass, mark))
            .map(|(key, _)| key)
            .collect())
    }

    /// Whether the statement of `pass` skips the row with this `mark` as it goes through its table.
    pub fn skips(&self, pass: &Pass, mark: &RowState) -> bool {
        pass.skips(mark) || self.is_due(mark)
    }

    /// Whether the row with this `mark` is *due*: an own fill must compute it again when it catches up. It is not due
    /// if the application has only changed existing columns before any statement read them, because the batches then
    /// compute the row correctly.
    pub fn is_due(&self, mark: &RowState) -> bool {
        self.added.as_ref().is_some_and(|added| {
            let is_missed = mark.is_inserted || mark.is_behind || mark.todo_by.is_some();
            !mark.is_gone
                && mark.follow_from == 0
                && (is_missed || self.reads_clock || !mark.changed.is_disjoint(added))
        })
    }

    /// Marks the row at `key` so that an own fill computes it again. The new mark differs from every mark that the fill
    /// has seen for that row.
    pub fn make_due(&self, conn: &Connection, key: &Key) -> Result<(), DbError> {
        let note = self.get(conn, key)?.map_or(0, |mark| mark.note) + 1;
        self.put(conn, key, &RowState { is_behind: true, note, ..RowState::default() })
    }

    pub fn put(&self, conn: &Connection, key: &Key, mark: &RowState) -> Result<(), DbError> {
        let number = |position: usize| Datum::Integer(i64::try_from(position).unwrap_or(i64::MAX));
        let mut values = key.position().0;
        values.extend([
            Datum::Text(serde_json::to_vec(mark).unwrap_or_default()),
            Datum::Integer(i64::from(mark.is_behind || mark.is_inserted)),
            mark.todo_by.map_or(Datum::Null, number),
            number(mark.follow_from),
        ]);
        conn.run("record the application's writes", &self.put_sql, params_from_iter(values))
            .map(drop)
    }

    pub fn remove(&self, conn: &Connection, key: &Key) -> Result<(), DbError> {
        let sql = format!("DELETE FROM {} WHERE {}", self.write_log.marks(), self.scan.is_at());
        conn.run("record the application's writes", &sql, params_from_iter(key.position().0))
            .map(drop)
    }

    /// Whether the application may have written the row at `key`. If the row is missing, any write counts, because a
    /// `REPLACE` of another row can delete it without leaving a note for it.
    pub fn was_written(
        &self,
        conn: &Connection,
        key: &Key,
        is_missing: bool,
    ) -> Result<bool, DbError> {
        let (new, former) = (self.scan.is_at(), self.table.scan.over('o').is_at());
        let sql = format!(
            "SELECT 1 FROM {} WHERE ({new}) OR ({former}) OR {}",
            self.write_log.notes(),
            u8::from(is_missing)
        );
        Ok(self.get(conn, key)?.is_some()
            || conn.has(
                "read the application's writes",
                &sql,
                params_from_iter(key.position().0),
            )?)
    }

    /// Whether a note that has not yet been turned into a mark records a change of a row's key.
    pub fn has_unread_move(&self, conn: &Connection) -> Result<bool, DbError> {
        let (key, former) = (self.scan.columns(), self.table.scan.over('o').columns());
        let sql = format!(
            "SELECT 1 FROM {} WHERE verb IS NOT NULL AND ({key}) <> ({former})",
            self.write_log.notes()
        );
        conn.has("read the application's writes", &sql, [])
    }

    /// Returns the query for the keys of the *stragglers*: the rows that `pass` must still visit, although its
    /// checkpoint may have passed them. Returns `None` if there are no such rows.
    pub fn stragglers_sql(
        &self,
        conn: &Connection,
        pass: &Pass,
    ) -> Result<Option<String>, DbError> {
        let (key, marks) = (self.scan.columns(), self.write_log.marks());
        let is_due = format!("todo = {}", pass.position);
        Ok(self.any(conn, &is_due)?.then(|| format!("SELECT {key} FROM {marks} WHERE {is_due}")))
    }

    /// Whether the row at `key` has a note that has not yet been turned into a mark.
    pub fn has_note(&self, conn: &Connection, key: &Key) -> Result<bool, DbError> {
        let sql = format!(
            "SELECT 1 FROM {} WHERE verb IS NOT NULL AND {}",
            self.write_log.notes(),
            self.scan.is_at()
        );
        conn.has("read the application's writes", &sql, params_from_iter(key.position().0))
    }

    /// Updates the marks for a column that the file renames.
    pub fn rename_column(
        conn: &Connection,
        write_log: &mut WriteLog,
        from: &str,
        to: &str,
    ) -> Result<(), DbError> {
        let (from, to) = (label(from), label(to));
        let sql = format!("UPDATE {} SET mark = replace(mark, ?1, ?2)", write_log.marks());
        conn.run(
            "record the application's writes",
            &sql,
            [format!("\"{from}\""), format!("\"{to}\"")],
        )?;
        if let Some(read) = &mut write_log.read
            && read.remove(&from)
        {
            read.insert(to);
        }
        Ok(())
    }
}
