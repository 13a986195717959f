//! Records what the application writes to a table whose index is being built, and applies that to the holder.
//!
//! A record has a row's key and, unless the row is new, the old values of the columns that the index reads. The triggers
//! evaluate nothing of the index, so they cannot fail. Applying a record deletes the entry of the old values, and inserts
//! that of the row as it is now. Whichever version of a row the scan has seen, it is either current or in a record.
//!
//! The comparison with the table finds the writes without triggers that came before it, and a [`CellWatch`] the later ones.

use std::ffi::CStr;

use rusqlite::types::ToSqlOutput;
use rusqlite::{Connection, params_from_iter};

use super::batch::Budget;
use super::definition::Definition;
use super::entry;
use super::holder::Holder;
use super::layout::Collation;
use super::load::Inserter;
use crate::connection::Equipment;
use crate::db::quote::{all, ident, list};
use crate::db::replace::Collisions;
use crate::db::{self, Affinity, DbError, Doing, KeyKind, Position, Sql};
use crate::job::Job;
use crate::job::error::Result;
use crate::job::pace::Backlog;
use crate::job::track::{self, Triggers};
use crate::job::unlogged::{CellWatch, Log, LoggedTable, Start};

const WHAT: &str = "apply the application's writes to an index";

/// What one record is taken to write: a page for the old entry and one for the new.
const RECORD_BYTES: u64 = 8 << 10;

/// The records that are prefetched beyond the number that the last transaction has applied.
const PREFETCH_MARGIN: u64 = 16;

/// The statement that creates the table `log`. Its columns compare as those of the index's table do.
pub(super) fn table(conn: &Connection, index: &Definition, log: &str) -> Result<String, DbError> {
    let table = &index.table;
    let mut columns = vec![table.scan_declarations('k')];
    for (at, name) in index.reads.iter().enumerate() {
        let (_, collation, ..) =
            conn.column_metadata(Some("main"), table.name.as_str(), name.as_str()).doing(WHAT)?;
        let collation = collation
            .as_deref()
            .map(CStr::to_string_lossy)
            .and_then(|name| Collation::known(&name));
        let type_name = table.column(name).map_or("", |column| &column.type_name);
        let affinity = Affinity::of(type_name, table.strict).declaration();
        columns
            .push(format!("v{at} {affinity} COLLATE {}", collation.unwrap_or(Collation::Binary)));
    }
    Ok(track::declare_notes(log, &format!("is_old, {}", list(columns))))
}

/// The triggers that fill `log`.
pub(super) fn triggers(
    conn: &Connection,
    index: &Definition,
    log: &str,
) -> Result<Triggers, DbError> {
    let (table, keys) = (&index.table, index.table.scan.over('k').columns());
    let of_row = |row: &str| {
        let key = table.scan.terms.iter().map(|term| term.sql.clone());
        list(
            key.chain(index.reads.iter().map(|name| ident(name)))
                .map(|name| format!("{row}{name}")),
        )
    };
    let old = format!("INSERT INTO {log} VALUES (NULL, 1, {});", of_row("OLD."));
    let new =
        format!("INSERT INTO {log} ({keys}) SELECT {}", table.scan.qualified("NEW").columns());
    let stays = all(table
        .scan
        .terms
        .iter()
        .map(|term| format!("OLD.{0} IS NEW.{0}{1}", term.sql, term.collate)));
    let has_hidden_key = table.key_kind == KeyKind::Rowid;
    let key = table.key.iter().map(|key| key.name.to_string()).filter(|_| !has_hidden_key);
    let update = table.update_of(&index.reads.iter().cloned().chain(key).collect::<Vec<_>>());
    // A statement may also set a hidden rowid.
    let with_rowid = |event: &str| match event.split_once("UPDATE OF ").filter(|_| has_hidden_key) {
        Some((when, columns)) => {
            let names = db::ROWID.into_iter().chain((!columns.is_empty()).then_some(columns));
            format!("{when}UPDATE OF {}", list(names.map(str::to_owned)))
        }
        None => event.to_owned(),
    };
    let (mut triggers, on) = (Triggers::new(format!("{log}_")), table.sql());
    triggers.add("insert", "AFTER INSERT", &on, &[], &format!("{new};"));
    let both = format!("{old} {new} WHERE NOT ({stays});");
    triggers.add("update", &with_rowid(&format!("AFTER {update}")), &on, &[], &both);
    triggers.add("delete", "AFTER DELETE", &on, &[], &old);
    let (insert, values) = (format!("INSERT INTO {log}"), format!("NULL, 1, {}", of_row("")));
    for trigger in Collisions::all(conn, table)?.triggers(table, &insert, &values) {
        triggers.add(trigger.name, &with_rowid(&trigger.event), &on, &[], &trigger.body);
    }
    Ok(triggers)
}

/// The records of one index.
pub(super) struct WriteLog<'l> {
    index: &'l Definition,
    name: String,
    /// Select the entry of a record's old values, and that of its row now.
    old: String,
    current: String,
    /// From the comparison on. Every applied record is noted there.
    pub watch: Option<CellWatch>,
}

/// The old entry and the current one, where there is one.
pub(super) type Entries = [Option<Vec<u8>>; 2];

impl<'l> WriteLog<'l> {
    pub fn new(index: &'l Definition, holder: &Holder) -> Self {
        let (name, table) = (holder.write_log(), &index.table);
        let key = (1..).map(|at| format!("k{at}"));
        let record = format!("{name} WHERE {name}.rowid = ?1 AND is_old");
        let old = index.select_over(&record, key.clone(), |at, _| format!("v{at}"));
        let is_at = all(table.scan.terms.iter().zip(key).map(|(term, key)| {
            format!("{}{} = (SELECT {key} FROM {name} WHERE rowid = ?1)", term.sql, term.collate)
        }));
        Self { index, old, current: index.select(&table.sql(), &is_at), name, watch: None }
    }

    /// Prepares [`Self::begin_watch`].
    pub fn prepare_watch(job: &Job<'_>) -> Result<Start, DbError> {
        let equipment =
            Equipment { functions: job.options.functions.clone(), ..Equipment::default() };
        Ok(Start::new(job, &equipment, 0)?.before_scan(job))
    }

    /// Begins to watch the columns that the index reads. `conn` is the job's connection.
    pub fn begin_watch(&self, conn: &Connection, start: &Start) -> Result<Option<CellWatch>> {
        let cells = LoggedTable::of_cells(&self.index.table, &self.index.reads);
        CellWatch::begin_at(conn, start, vec![LoggedTable { log: Log::OldCells, ..cells }])
    }

    /// Tells the watch that the records up to number `last` are applied.
    fn note_applied(&self, conn: &Connection, last: i64) -> Result<(), DbError> {
        let Some(watch) = self.watch.as_ref().filter(|_| last > 0) else { return Ok(()) };
        let Definition { table, reads, .. } = self.index;
        let applied = format!("FROM {} WHERE rowid <= {last}", self.name);
        let key = table.scan.over('k').columns();
        let old = table.stored_columns().filter_map(|column| {
            reads.iter().position(|name| *name == column.name.as_str()).map(|at| format!("v{at}"))
        });
        let image = list([key.clone()].into_iter().chain(old));
        watch.note_removed(conn, 0, &format!("SELECT {image} {applied} AND is_old"))?;
        let keys = format!("SELECT {key} {applied}");
        watch.note(conn, 0, conn.all(WHAT, &keys, [], |row| db::cells(row).map(Position))?)
    }

    /// The first record after number `after`.
    pub fn next(&self, conn: &Connection, after: i64) -> Result<Option<(i64, Entries)>> {
        let sql = format!(
            "SELECT rowid, {} FROM {} WHERE rowid > ?1 ORDER BY rowid LIMIT 1",
            self.index.table.scan.over('k').columns(),
            self.name
        );
        let record = conn.first(WHAT, &sql, [after], |row| {
            Ok((row.get::<_, i64>(0)?, db::cells(row)?.split_off(1)))
        })?;
        let Some((id, key)) = record else { return Ok(None) };
        let old = match self.index.first(conn, &self.old, [id]) {
            // Values for which an expression fails never had an entry.
            Err(error) if error.is_row_error() => None,
            old => old?,
        };
        let row = Position(key);
        let current = self.index.first(conn, &self.current, [id]);
        let current = current.map_err(|error| self.index.blame_row(conn, &row, error))?;
        Ok(Some((id, [old, current])))
    }

    /// Reports a transaction's `backlog` to the pace. Then it reads the rows and the entries of the
    /// next one, so that it need not wait for the disk.
    pub fn prepare_next(&self, job: &mut Job<'_>, holder: &Holder, backlog: Backlog) {
        job.pace.report_backlog(backlog.until_empty());
        let conn = job.conn();
        let read = || -> Result<()> {
            let snapshot = conn.unchecked_transaction().doing(WHAT)?;
            let table = holder.open(conn, &self.index.layout)?;
            let is_entry = self.index.has_fields(self.index.layout.fields);
            let sql = format!("SELECT 1 FROM {table} WHERE {is_entry}");
            let mut last = 0;
            for _ in 0..backlog.taken + PREFETCH_MARGIN {
                let Some((id, entries)) = self.next(conn, last)? else { break };
                for entry in entries.iter().flatten() {
                    let fields = entry::values(entry).map(ToSqlOutput::Borrowed);
                    conn.has(WHAT, &sql, params_from_iter(fields))?;
                }
                last = id;
            }
            Ok(snapshot.commit().doing(WHAT)?)
        };
        // A log that does not shrink needs all the time. The transaction reports any error.
        if !job.pace.is_behind() {
            let _ = read();
        }
    }

    /// Applies records until `budget` is spent. Returns whether none is left.
    ///
    /// # Errors
    /// [`crate::job::error::RunError::Index`] naming rows that the index does not allow.
    pub fn apply(
        &self,
        conn: &Connection,
        holder: &mut Holder,
        inserter: &mut Inserter<'_>,
        budget: &mut Budget,
        backlog: &mut Backlog,
    ) -> Result<bool> {
        // The pages of records are scattered, so the commit takes as long as the statements.
        budget.time = budget.time * 2 / 3;
        let mut taken = 0;
        let (mut last, mut fits) = (0, true);
        while fits && let Some((id, [old, current])) = self.next(conn, last)? {
            if let Some(old) = old.filter(|old| Some(old) != current.as_ref()) {
                let sql = format!(
                    "DELETE FROM {} WHERE {}",
                    inserter.table,
                    self.index.has_fields(self.index.layout.fields)
                );
                conn.run(
                    WHAT,
                    &sql,
                    params_from_iter(entry::values(&old).map(ToSqlOutput::Borrowed)),
                )?;
            }
            if let Some(current) = current {
                inserter.insert(conn, holder, (&current, 1, entry::has_null(&current)))?;
                self.check_unique(conn, &inserter.table, &current)?;
            }
            taken += 1;
            (last, fits) = (id, budget.spend(0, RECORD_BYTES));
        }
        if let Some(guard) = self.index.guard.as_ref().filter(|_| last > 0) {
            let key = self.index.table.scan.over('k').columns();
            guard.check(
                conn,
                Some(&format!("SELECT {key} FROM {} WHERE rowid <= {last}", self.name)),
            )?;
        }
        self.note_applied(conn, last)?;
        conn.run(WHAT, &format!("DELETE FROM {} WHERE rowid <= ?1", self.name), [last])?;
        let sql = format!("SELECT coalesce(max(rowid) - ?1, 0) FROM {}", self.name);
        let left = conn.value(WHAT, &sql, [last])?;
        *backlog = Backlog { before: backlog.left, taken, left };
        Ok(left == 0)
    }

    /// An equal entry that is not current has a record still to come, which checks its row again.
    fn check_unique(&self, conn: &Connection, imposter: &str, current: &[u8]) -> Result<()> {
        let index = self.index;
        if !index.must_be_unique(current) {
            return Ok(());
        }
        let sql =
            format!("{} WHERE {}", index.select_held(imposter), index.has_fields(index.unique));
        let terms = entry::values(current).take(index.unique).map(ToSqlOutput::Borrowed);
        let equal = conn.all(WHAT, &sql, params_from_iter(terms), |row| {
            let mut other = Vec::new();
            db::encode_row(row, index.layout.fields, &mut other).map(|()| other)
        })?;
        for other in equal.iter().filter(|other| *other != current) {
            if index.is_current(conn, other)? {
                return Err(index.duplicate(conn, other, current)?);
            }
        }
        Ok(())
    }
}
