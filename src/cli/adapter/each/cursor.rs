//! The cursor of a loop, and the SQL that moves it inside the framework's transaction.
//!
//! # Tables (version 2)
//! They have the names that `forget` removes for change `n`, and all but the last the key's columns.
//! - `_dotfill_frontier_<n>`: the last key that the loop has passed.
//! - `_dotfill_reship_<n>`: the keys of the running batch. It is empty at every commit, so a trigger
//!   that finds a row there has been fired by the loop's function.
//! - `_dotfill_dirty_<n>`: rows that the application has written behind the cursor.
//! - `_dotfill_user_<n>`: rows ahead of the cursor that the first pass skips: the function has
//!   inserted them, or they were visited under another key.
//! - `_dotfill_refused_<n>`: the keys of repeated batches of which the query has omitted a row.
//! - `_dotfill_pending_<n>`: in hexadecimal, the names of the tables with a write that no second visit
//!   can follow. The triggers `_dotfill_<n>_mark_*` fill it. Version 1 lacks both.
//!
//! Each batch reads the cursor under the write lock, so even two processes visit no row twice.

use std::collections::BTreeMap;

use rusqlite::Connection;

use crate::cli::Failure;
use crate::cli::adapter::protocol::{Batch, Each};
use crate::db::keys::{key_index, same, side_declarations, side_keys};
use crate::db::quote::{ident, list};
use crate::db::schema::Objects;
use crate::db::{self, DbError, Doing, Sql, Table};
use crate::job::Job;
use crate::job::error::RunError;
use crate::job::state::{self, ChangeRow};
use crate::job::track::{self, Triggers};

const FRONTIER: &str = "frontier";
const BATCH: &str = "reship";
const DIRTY: &str = "dirty";
const SKIPPED: &str = "user";
const OMITTED: &str = "refused";
const MARKS: &str = "pending";

const EVENTS: [&str; 3] = ["DELETE", "INSERT", "UPDATE"];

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

/// Which of the application's writes mark a table.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Marked {
    /// The deletion of a visited row of the loop's own table.
    Deletes,
    Writes,
}

/// What the framework's connection has seen at the end of a batch.
pub(super) struct Report {
    /// The rows of the batch, whether or not the query has returned them.
    pub rows: u64,
    pub rows_passed: u64,
    pub has_dirty: bool,
    pub data_version: u64,
    /// After the last batch: the rows whose present values the function has not seen.
    pub rows_left: u64,
    pub left_table: String,
    marks: String,
    pub examples: String,
}

impl Report {
    pub fn parse(text: &str) -> Option<Self> {
        let mut parts = text.splitn(8, ' ');
        let mut number = || parts.next()?.parse::<u64>().ok();
        Some(Self {
            rows: number()?,
            rows_passed: number()?,
            has_dirty: number()? > 0,
            data_version: number()?,
            rows_left: number()?,
            left_table: parts.next()?.to_owned(),
            marks: parts.next()?.to_owned(),
            examples: parts.next()?.to_owned(),
        })
    }

    pub fn has_mark(&self, table: &str) -> bool {
        self.marks.split(',').any(|mark| mark == db::hex(table.as_bytes()))
    }
}

pub(super) struct Cursor {
    /// As it was at the start of this command.
    pub change: ChangeRow,
    table: Table,
    alias: String,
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

    /// Continues the job's loop, or creates its tables and triggers.
    pub fn open(job: &mut Job<'_>, table: Table, request: &Each) -> Result<Self, RunError> {
        let id = job.id();
        let stored = ChangeRow::at(job.conn(), id, 0)?;
        let is_new = stored.is_none();
        let change = stored.unwrap_or_else(|| ChangeRow::for_statement(id, 0, &table.name, "each"));
        let alias = ident(request.alias.as_ref().unwrap_or(&table.name));
        let mut cursor = Self { change, table, alias, is_repeatable: request.repeatable };
        let batch = cursor.batch_table();

        if is_new {
            cursor.change.rows_total = cursor.table.count_rows(job.conn())?;
            job.session.transact_again(|conn| {
                // Another process may have finished the loop, and removed its record.
                cursor.change.filled = conn.has("read the history", &request.recorded_if, [])?;
                cursor.change.n = state::next_change_number(conn)?;
                Ok(cursor.create(conn)?)
            })?;
        } else if job.conn().has("read a loop's batch", &format!("SELECT 1 FROM {batch}"), [])? {
            let problem = format!(
                "the function has committed part of a batch on the driver's connection; {batch} has \
                 the keys of that batch"
            );
            let remedy = "remove that commit, convert what is left of those rows and of the rows \
                          written since, and then empty that table";
            return Err(RunError::refused(id, problem, remedy));
        } else if !cursor.change.filled && !cursor.triggers().lost(job.conn())?.is_empty() {
            let problem = "its table was rebuilt, so the application's writes since are unknown";
            return Err(RunError::refused(id, problem, "check the rows, and discard the cursor"));
        }
        if !db::has_table(job.conn(), &cursor.side(MARKS))? {
            job.session.transact_again(|conn| Ok(cursor.create_marks(conn)?))?;
        }
        Ok(cursor)
    }

    fn create(&self, conn: &Connection) -> Result<(), DbError> {
        self.change.insert(conn)?;
        let tables = [FRONTIER, BATCH, DIRTY, SKIPPED, OMITTED]
            .map(|kind| self.create_sql(&self.side(kind)));
        let indexes = [DIRTY, SKIPPED].map(|kind| key_index(&self.table, &self.side(kind)));
        conn.execute_batch(&(tables.concat() + &indexes.concat()))
            .doing("create a loop's tables")?;
        self.create_marks(conn)?;
        self.triggers().create(conn)
    }

    fn create_marks(&self, conn: &Connection) -> Result<(), DbError> {
        if db::has_table(conn, &self.side(MARKS))? {
            return Ok(());
        }
        let sql = track::declare_log(&self.side(MARKS), "name TEXT");
        conn.execute_batch(&sql).doing("create a loop's tables")
    }

    pub fn trigger_prefix(&self) -> String {
        format!("_dotfill_{}_", self.change.n)
    }

    fn mark_prefix(&self, table: &str) -> String {
        format!("{}mark_{}_", self.trigger_prefix(), db::hex(table.as_bytes()))
    }

    /// The tables that have the triggers of [`Self::mark_sql`].
    pub fn marked_tables(&self, conn: &Connection) -> Result<BTreeMap<String, Marked>, DbError> {
        let mut tables = BTreeMap::new();
        for trigger in Objects::triggers(conn).prefixed(&(self.trigger_prefix() + "mark_")).all()? {
            let marked =
                tables.entry(trigger.table.to_ascii_lowercase()).or_insert(Marked::Deletes);
            if !trigger.name.ends_with(EVENTS[0]) {
                *marked = Marked::Writes;
            }
        }
        Ok(tables)
    }

    /// Creates the triggers that mark `table` when the application writes it.
    pub fn mark_sql(&self, table: &str, marked: Marked) -> Vec<String> {
        let marks = self.side(MARKS);
        let name = db::hex(table.as_bytes());
        let only_deletes = marked == Marked::Deletes;
        let is_new = format!("NOT EXISTS (SELECT 1 FROM {marks} WHERE name = '{name}')");
        let is_theirs = format!("NOT EXISTS (SELECT 1 FROM {})", self.side(BATCH));
        let is_passed = if only_deletes { self.is_passed("OLD") } else { String::new() };

        let create = |event: &&str| {
            let mut trigger = Triggers::new(self.mark_prefix(table));
            let body = format!("INSERT INTO {marks} VALUES ('{name}');\n");
            let when = [is_new.as_str(), &is_theirs, &is_passed];
            trigger.add(event, &format!("AFTER {event}"), &ident(table), &when, &body);
            trigger.sql().trim_end().to_owned()
        };
        EVENTS[..if only_deletes { 1 } else { EVENTS.len() }].iter().map(create).collect()
    }

    pub fn unmark_sql(&self, table: &str) -> [String; 3] {
        EVENTS.map(|event| format!("DROP TRIGGER IF EXISTS {}{event}", self.mark_prefix(table)))
    }

    /// The condition that one of `tables` is marked, or that the query has omitted a written row.
    pub fn missed_sql<'t>(
        &self,
        tables: impl Iterator<Item = &'t String>,
        counts_omitted: bool,
    ) -> String {
        format!(
            "(EXISTS (SELECT 1 FROM {} WHERE name IN ({})) OR {} AND EXISTS (SELECT 1 FROM {}))",
            self.side(MARKS),
            list(tables.map(|table| format!("'{}'", db::hex(table.as_bytes())))),
            u8::from(counts_omitted),
            self.existing(OMITTED)
        )
    }

    /// If the loop has missed a write, these statements empty `tables`, and put the cursor before the
    /// first row.
    pub fn restart_sql(&self, tables: &[String]) -> Vec<String> {
        let marks = self.side(MARKS);
        let has_missed = format!("EXISTS (SELECT 1 FROM {marks})");
        let own = [FRONTIER, DIRTY, SKIPPED, OMITTED].map(|kind| self.side(kind));
        let emptied = tables.iter().map(|table| ident(table)).chain(own);

        let mut statements =
            vec![format!("INSERT INTO {marks} SELECT '' FROM {} LIMIT 1", self.existing(OMITTED))];
        statements.extend(emptied.map(|table| format!("DELETE FROM {table} WHERE {has_missed}")));
        statements.push(format!(
            "UPDATE _dotfill_changes SET rows_passed = 0 WHERE n = {} AND {has_missed}",
            self.change.n
        ));
        statements.push(format!("DELETE FROM {marks}"));
        statements
    }

    /// The condition that a row is dirty, or ahead of the cursor.
    pub fn pending_sql(&self) -> String {
        format!(
            "(EXISTS (SELECT 1 FROM {}) OR CASE WHEN EXISTS (SELECT 1 FROM {}) THEN EXISTS ({}) ELSE EXISTS ({}) END)",
            self.existing(DIRTY),
            self.side(FRONTIER),
            self.ahead(false),
            self.ahead(true)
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
    fn is_passed(&self, row: &str) -> String {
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

    pub fn batch_table(&self) -> String {
        self.side(BATCH)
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

    /// A batch of at most `rows` rows. The last has no limit.
    pub fn batch(&self, pass: Pass, rows: u64) -> Batch {
        let (n, batch) = (self.change.n, self.side(BATCH));
        let is_last = pass == Pass::Last;
        let rows = if is_last { "-1".to_owned() } else { rows.to_string() };
        let repeats = self.is_repeatable && pass != Pass::First;

        let mut before = if pass == Pass::Repeat { Vec::new() } else { self.advance(&rows) };
        if repeats {
            before.extend(self.take_dirty(&rows));
        }
        let mut after = vec![format!("DELETE FROM {batch}")];
        if is_last {
            after.extend(
                ["insert", "key", "source"]
                    .map(|event| format!("DROP TRIGGER IF EXISTS _dotfill_{n}_{event}")),
            );
            after.push(self.filled_sql());
        }

        let count = if repeats {
            // The query may have omitted a dirty row because the first visit has changed it.
            format!(
                "INSERT INTO {} SELECT * FROM {batch} WHERE rowid < 0 AND ? < (SELECT count(*) FROM {batch})",
                self.side(OMITTED)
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
                "INSERT INTO {batch} (rowid, {keys}) SELECT -rowid, * FROM {} ORDER BY rowid LIMIT {rows}",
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
    pub fn report(&self, is_last: bool) -> String {
        let kind = if self.is_repeatable { OMITTED } else { DIRTY };
        let key = side_keys(&self.table)
            .iter()
            .map(|name| format!("quote({name})"))
            .collect::<Vec<_>>()
            .join(" || '/' || ");
        let left = if is_last {
            format!("SELECT DISTINCT {key} AS k FROM {}", self.existing(kind))
        } else {
            "SELECT 0 AS k WHERE 0".to_owned()
        };
        let parts = [
            format!("(SELECT count(*) FROM {})", self.side(BATCH)),
            format!("(SELECT rows_passed FROM _dotfill_changes WHERE n = {})", self.change.n),
            format!("EXISTS (SELECT 1 FROM {})", self.side(DIRTY)),
            "(SELECT data_version & 0xffffffff FROM pragma_data_version)".to_owned(),
            format!("(SELECT count(*) FROM ({left}))"),
            format!("'{}'", self.side(kind)),
            format!("(SELECT coalesce(group_concat(name), '') FROM {})", self.side(MARKS)),
            format!("(SELECT coalesce(group_concat(k, ', '), '') FROM ({left} LIMIT 20))"),
        ];
        format!("SELECT {} AS report", parts.join(" || ' ' || "))
    }
}
