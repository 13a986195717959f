//! The cursor of a loop, and the SQL that moves it inside the framework's transaction.
//!
//! # Tables (version 3)
//! They have the names that `forget` removes for change `n`, and the key's columns. `notes.rs` has more.
//! - `_dotfill_frontier_<n>`: the last key that the loop has passed.
//! - `_dotfill_reship_<n>`: the keys of the running batch. It is empty at every commit, so a trigger
//!   that finds a row there has been fired by the loop's function, or for rowid 0 by a later loop's.
//! - `_dotfill_dirty_<n>`: rows that the application has written behind the cursor.
//! - `_dotfill_user_<n>`: rows ahead of the cursor that the first pass skips: the function has
//!   inserted them, or they were visited under another key.
//! - `_dotfill_refused_<n>`, up to version 2: the keys of repeated batches of which the query has
//!   omitted a row.
//!
//! Each batch reads the cursor under the write lock, so even two processes visit no row twice.

use std::collections::BTreeSet;

use rusqlite::Connection;

use super::notes::{Fact, Miss, Notes, key_text, name_text};
use super::undo::holds;
use crate::adapter::protocol::{Batch, Each};
use crate::db::keys::{key_index, same, side_declarations, side_keys};
use crate::db::quote::{ident, list, literals, text};
use crate::db::schema::Objects;
use crate::db::{self, DbError, Doing, Sql, Table};
use crate::ending::Failure;
use crate::job::Job;
use crate::job::error::RunError;
use crate::job::state::{self, ChangeRow};
use crate::job::track::{self, Triggers};

const FRONTIER: &str = "frontier";
const BATCH: &str = "reship";
const DIRTY: &str = "dirty";
const SKIPPED: &str = "user";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Pass {
    /// The rows ahead of the cursor.
    First,
    /// The dirty rows.
    Repeat,
    /// Some of each kind.
    Both,
    /// All that is left, and the end of the triggers.
    Last,
}

/// What the framework's connection has seen at the end of a batch.
pub(super) struct Report {
    /// The rows of the batch, whether or not the query has returned them.
    pub rows: u64,
    pub rows_passed: u64,
    pub has_dirty: bool,
    pub data_version: u64,
    /// Whether a later step would need the loop undone.
    pub has_missed: bool,
    /// After the last batch: the rows whose present values the function has not seen.
    pub rows_left: u64,
    pub examples: String,
    /// After the last batch: the tables with a missed write, and whether the code has looked it up.
    pub tables: Vec<(String, bool)>,
}

impl Report {
    pub fn parse(text: &str) -> Option<Self> {
        let mut parts = text.splitn(7, ' ');
        let mut number = || parts.next()?.parse::<u64>().ok();
        let (rows, rows_passed, has_dirty) = (number()?, number()?, number()? > 0);
        let (data_version, has_missed, rows_left) = (number()?, number()? > 0, number()?);
        let (tables, examples) = parts.next()?.split_once('\x1e')?;
        let tables = tables.split('\x1f').filter_map(|entry| entry.split_at_checked(1));
        Some(Self {
            rows,
            rows_passed,
            has_dirty,
            data_version,
            has_missed,
            rows_left,
            examples: examples.to_owned(),
            tables: tables.map(|(flag, table)| (table.to_owned(), flag == "1")).collect(),
        })
    }
}

pub(super) struct Cursor {
    /// As it was at the start of this command.
    pub change: ChangeRow,
    pub table: Table,
    pub notes: Notes,
    alias: String,
    adapter_key: Option<u64>,
    pub is_repeatable: bool,
}

impl Cursor {
    /// Refuses a table whose rows no key identifies.
    pub fn check_table(conn: &Connection, name: &str) -> Result<Table, Failure> {
        let table = Table::read(conn, name)?;
        match table.null_key(conn)? {
            None => Ok(table),
            Some(_) => Err(Failure::refused(format!(
                "`each` cannot visit {name}, because a row has NULL in its primary key; give it a key"
            ))),
        }
    }

    /// Continues the job's loop, or creates its tables and triggers, with an undo log if it `logs`.
    pub fn open(
        job: &mut Job<'_>,
        table: Table,
        request: &Each,
        logs: bool,
    ) -> Result<Self, RunError> {
        let id = job.id();
        let stored = ChangeRow::at(job.conn(), id, 0)?;
        let is_new = stored.is_none();
        let change = stored.unwrap_or_else(|| ChangeRow::for_statement(id, 0, &table.name, "each"));
        let (alias, notes) =
            (ident(request.alias.as_ref().unwrap_or(&table.name)), Notes::of(change.n));
        let mut cursor = Self {
            change,
            table,
            notes,
            alias,
            adapter_key: request.key,
            is_repeatable: request.repeatable,
        };

        if is_new {
            cursor.change.rows_total = cursor.table.count_rows(job.conn())?;
            job.session.transact_again(|conn| {
                // Another process may have finished the loop, and removed its record.
                cursor.change.filled = conn.has("read the history", &request.recorded_if, [])?;
                cursor.change.n = state::next_change_number(conn)?;
                cursor.notes = Notes::of(cursor.change.n);
                Ok(cursor.create(conn, logs && !cursor.change.filled)?)
            })?;
            return Ok(cursor);
        }

        let batch = &cursor.notes.batch;
        if job.conn().has("read a loop's batch", &format!("SELECT 1 FROM {batch}"), [])? {
            let problem = format!(
                "the function has committed part of a batch on the driver's connection; {batch} has \
                 the keys of that batch"
            );
            let remedy = "remove that commit, convert what is left of those rows and of the rows \
                          written since, and then empty that table";
            return Err(RunError::refused(id, problem, remedy));
        }
        if !cursor.change.filled && !cursor.triggers().lost(job.conn())?.is_empty() {
            // A last batch that finds a missed write removes them too.
            let has_notes = db::has_table(job.conn(), &cursor.notes.missed)?;
            if !has_notes || !holds(job.conn(), &cursor.missed_sql())? {
                let problem =
                    "its table was rebuilt, so the application's writes since are unknown";
                return Err(RunError::refused(
                    id,
                    problem,
                    "check the rows, and discard the cursor",
                ));
            }
            job.session.transact_again(|conn| Ok(cursor.triggers().create(conn)?))?;
        }
        Ok(cursor)
    }

    fn create(&self, conn: &Connection, logs: bool) -> Result<(), DbError> {
        self.change.insert(conn)?;
        let mut sql = [FRONTIER, BATCH, DIRTY, SKIPPED]
            .map(|kind| self.create_sql(&self.side(kind)))
            .concat();
        sql += &[DIRTY, SKIPPED].map(|kind| key_index(&self.table, &self.side(kind))).concat();
        sql.extend([self.notes.create_sql().as_str(), ";"]);
        if logs {
            sql.extend([key_index(&self.table, &self.notes.batch), self.notes.add(Fact::Logged)]);
        }
        conn.execute_batch(&sql).doing("create a loop's tables")?;
        self.triggers().create(conn)
    }

    /// Gives a loop of version 1 or 2 its notes. The caller holds a write transaction.
    pub fn upgrade(&self, conn: &Connection) -> Result<(), DbError> {
        let (notes, what) = (&self.notes, "upgrade the notes of a loop");
        if db::has_table(conn, &notes.missed)? {
            return Ok(());
        }
        let mut marks = Vec::new();
        if db::has_table(conn, &notes.facts)? {
            let sql = format!("SELECT name FROM {}", notes.facts);
            marks = conn.all(what, &sql, [], |row| row.get::<_, String>(0))?;
        }
        let (omitted, name) = (self.side("refused"), name_text(&self.table));
        let mut sql = vec![
            format!("DROP TABLE IF EXISTS {}", notes.facts),
            notes.create_sql(),
            notes.add(Fact::Earlier),
            format!("{} FROM {omitted}", notes.miss(&name, &self.side_key(), Miss::Omitted)),
            format!("DROP TABLE {omitted}"),
        ];
        for table in marks.iter().filter_map(|mark| String::from_utf8(db::unhex(mark)?).ok()) {
            sql.push(notes.miss(&text(&table), "NULL", Miss::LookedUp));
        }
        for trigger in Objects::triggers(conn).prefixed(&notes.trigger_prefix()).all()? {
            sql.push(format!("DROP TRIGGER {}", ident(&trigger.name)));
            let table = Table::read_to_index(conn, &trigger.table)?;
            sql.extend((table.name == self.table.name).then(|| notes.add(Fact::Shared)));
            if trigger.name.ends_with("INSERT") {
                let columns: Vec<_> = table.columns.iter().map(|one| one.name.clone()).collect();
                sql.extend(notes.watch_lookup(&table, &columns).into_iter().map(|(_, sql)| sql));
            }
        }
        sql.iter().try_for_each(|sql| conn.execute_batch(sql).doing(what))
    }

    pub fn trigger_prefix(&self) -> String {
        format!("_dotfill_{}_", self.change.n)
    }

    /// The condition that the function's result is outdated, and that no visit of single rows helps.
    pub fn missed_sql(&self) -> String {
        format!(
            "(EXISTS (SELECT 1 FROM {}) OR {} OR NOT {} AND EXISTS (SELECT 1 FROM {}))",
            self.notes.missed,
            self.notes.has(Fact::Undoing),
            self.follows_rows(),
            self.existing(DIRTY)
        )
    }

    fn follows_rows(&self) -> String {
        if self.is_repeatable { self.notes.follows_rows() } else { "0".to_owned() }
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

    /// The query for the keys of the dirty rows, as the notes have them.
    pub fn dirty_keys_sql(&self) -> String {
        format!("SELECT {} FROM {}", self.side_key(), self.existing(DIRTY))
    }

    /// The key in a row of a side table, as the notes have it.
    fn side_key(&self) -> String {
        literals(side_keys(&self.table))
    }

    /// The condition that a row is dirty, or ahead of the cursor.
    pub fn pending_sql(&self) -> String {
        format!("(EXISTS (SELECT 1 FROM {}) OR {})", self.existing(DIRTY), self.ahead_sql())
    }

    /// The condition that a row is ahead of the cursor.
    pub fn ahead_sql(&self) -> String {
        format!(
            "CASE WHEN EXISTS (SELECT 1 FROM {}) THEN EXISTS ({}) ELSE EXISTS ({}) END",
            self.side(FRONTIER),
            self.ahead(false),
            self.ahead(true)
        )
    }

    /// Notes the rows that the loop has yet to visit as missed.
    pub fn miss_pending_sql(&self) -> String {
        format!(
            "{} FROM {} AS t WHERE {} AND ({} OR NOT {})",
            self.notes.miss(&name_text(&self.table), &key_text(&self.table, "t"), Miss::Visited),
            self.table.sql(),
            self.pending_sql(),
            self.has(DIRTY, "t"),
            self.is_passed("t")
        )
    }

    pub fn filled_sql(&self) -> String {
        format!("UPDATE _dotfill_changes SET filled = 1 WHERE n = {}", self.change.n)
    }

    pub fn is_filled(&self, conn: &Connection) -> Result<bool, DbError> {
        let sql = "SELECT 1 FROM _dotfill_changes WHERE n = ?1 AND NOT filled";
        Ok(!db::has_table(conn, "_dotfill_changes")?
            || !conn.has("read a loop", sql, [self.change.n])?)
    }

    /// The condition that the first pass will not visit `row`.
    pub fn is_passed(&self, row: &str) -> String {
        format!(
            "(EXISTS (SELECT 1 FROM {} WHERE ({}) >= ({})) OR {})",
            self.side(FRONTIER),
            list(side_keys(&self.table)),
            list(self.table.keys_of(row)),
            self.has(SKIPPED, row)
        )
    }

    pub fn create_sql(&self, name: &str) -> String {
        track::declare_log(name, &side_declarations(&self.table, 'k')) + ";"
    }

    pub fn is_in_batch(&self, row: &str) -> String {
        self.has(BATCH, row)
    }

    fn side(&self, kind: &str) -> String {
        state::side_table(kind, self.change.n)
    }

    /// The key of `row`, compared as the primary key compares it.
    fn key(&self, row: &str) -> Vec<String> {
        let collations = self.table.key.iter().map(|key| self.table.collate(key));
        self.table.keys_of(row).into_iter().zip(collations).map(|(key, how)| key + &how).collect()
    }

    /// The condition that a side table has the key of `row`.
    fn has(&self, kind: &str, row: &str) -> String {
        let matches = same(&side_keys(&self.table), &self.table.keys_of(row));
        format!("EXISTS (SELECT 1 FROM {} WHERE {matches})", self.side(kind))
    }

    fn triggers(&self) -> Triggers {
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

    /// The keys ahead of the cursor, in order. Before the first batch there is no cursor to seek.
    fn ahead(&self, is_start: bool) -> String {
        let (key, frontier) = (list(self.key("t")), self.side(FRONTIER));
        let bound = if is_start {
            format!("NOT EXISTS (SELECT 1 FROM {frontier})")
        } else {
            // SQLite seeks a row value only if its columns have no COLLATE.
            let last = side_keys(&self.table).into_iter().zip(&self.table.key);
            let last = last.map(|(name, key)| {
                format!("(SELECT {name} FROM {frontier}){}", self.table.collate(key))
            });
            format!("({}) > ({})", list(self.table.keys_of("t")), list(last))
        };
        format!(
            "SELECT {key} FROM {} AS t WHERE {bound} AND NOT {} ORDER BY {key}",
            self.table.sql(),
            self.has(SKIPPED, "t")
        )
    }

    pub fn has_rows_ahead(&self, conn: &Connection, count: u64) -> Result<bool, DbError> {
        conn.has("look for new rows", &format!("{} LIMIT 1 OFFSET ?1", self.ahead(false)), [count])
    }

    /// A batch of at most `rows` rows. The last has no limit. The loops in `undone` first restore those
    /// columns in dirty rows. Unless the condition `may_visit` holds, it has no rows and ends no loop.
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
            let (keys, dirty) = (list(self.table.keys_of(&self.table.sql())), self.existing(DIRTY));
            let taken = format!("({keys}) IN (SELECT * FROM {dirty} ORDER BY rowid LIMIT {rows})");
            for (cursor, written) in undone {
                let visited = format!("{taken} AND {}", cursor.is_passed(&self.table.sql()));
                before.extend(cursor.notes.undo_visits(&self.table, &visited, written));
            }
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

    /// The keys of a side table whose rows still exist, as the end of a query.
    fn existing(&self, kind: &str) -> String {
        let keys: Vec<_> = side_keys(&self.table).iter().map(|name| format!("s.{name}")).collect();
        let matches = same(&keys, &self.table.keys_of("t"));
        format!(
            "{} AS s WHERE EXISTS (SELECT 1 FROM {} AS t WHERE {matches})",
            self.side(kind),
            self.table.sql()
        )
    }

    /// The query whose value [`Report::parse`] reads.
    fn report(&self, is_last: bool) -> String {
        let (missed, only_last) = (&self.notes.missed, u8::from(is_last));
        let left = if self.is_repeatable {
            format!("row_key AS k FROM {missed} WHERE cause = '{}'", Miss::Omitted.as_str())
        } else {
            format!("{} AS k FROM {}", self.side_key(), self.existing(DIRTY))
        };
        let left = format!("SELECT DISTINCT {left} AND {only_last}");
        let tables = format!(
            "SELECT DISTINCT (cause = '{}') || table_name AS entry FROM {missed} WHERE {only_last}",
            Miss::LookedUp.as_str()
        );
        let parts = [
            format!("(SELECT count(*) FROM {})", self.side(BATCH)),
            format!("(SELECT rows_passed FROM _dotfill_changes WHERE n = {})", self.change.n),
            format!("EXISTS (SELECT 1 FROM {})", self.side(DIRTY)),
            "(SELECT data_version & 0xffffffff FROM pragma_data_version)".to_owned(),
            self.missed_sql(),
            format!("(SELECT count(*) FROM ({left}))"),
            format!(
                "(SELECT coalesce(group_concat(entry, char(31)), '') FROM ({tables})) || char(30) || \
                 (SELECT coalesce(group_concat(k, ', '), '') FROM ({left} LIMIT 20))"
            ),
        ];
        format!("SELECT {} AS report", parts.join(" || ' ' || "))
    }
}
