//! What a model assumes of every row of a table. The switch cannot read those rows, so they are
//! read beforehand, and triggers log the exceptions that arise later.

use std::sync::Arc;
use std::time::Duration;

use rusqlite::{Connection, params_from_iter};

use crate::db::crdt::crsqlite::{CrTable, follow};
use crate::db::quote::ident;
use crate::db::{self, DbError, Doing, Range, Splitter, Sql, Table};
use crate::job::Job;
use crate::job::error::{Result, RunError};
use crate::job::monitor::Stage;
use crate::job::ordered::{HandOut, ordered};
use crate::job::track::{self, Triggers};

const WHAT: &str = "look for exceptional rows";

/// The rows that one snapshot reads.
const SNAPSHOT_ROWS: u64 = 1 << 16;

#[derive(Debug, thiserror::Error)]
#[error("a row contradicts what the copies assume")]
struct Contradiction;

pub(super) fn is_contradiction(error: &RunError) -> bool {
    matches!(error, RunError::Unwinding { 0: reason, .. } if reason.is::<Contradiction>())
}

fn require(holds: bool) -> Result<()> {
    if holds { Ok(()) } else { Err(RunError::unwinding(Contradiction)) }
}

pub(crate) struct Assumption {
    table: Table,
    claim: Claim,
}

enum Claim {
    /// It has no rows.
    Empty,
    /// This column holds its default.
    Unwritten(String),
    /// The rowids are between 1 and this.
    RowidsUpTo(u64),
    /// Of a clock table: no row has its only records in these columns.
    OtherRecords(Vec<String>),
}

impl Assumption {
    pub fn empty(table: Table) -> Self {
        Self { table, claim: Claim::Empty }
    }

    /// Every row holds the default in `column`.
    pub fn unwritten(table: Table, column: String) -> Self {
        Self { table, claim: Claim::Unwritten(column) }
    }

    pub(super) fn rowids_up_to(table: Table, highest: u64) -> Self {
        Self { table, claim: Claim::RowidsUpTo(highest) }
    }

    /// Dropping `columns` takes the last record of no row of `table`.
    pub(super) fn other_records(
        conn: &Connection,
        table: &str,
        columns: Vec<String>,
    ) -> Result<Self, DbError> {
        let table = Table::read_to_index(conn, &CrTable::clock_name(table))?;
        Ok(Self { table, claim: Claim::OtherRecords(columns) })
    }

    /// Reads the table, on several threads and in short snapshots.
    pub fn holds(&self, job: &mut Job<'_>) -> Result<bool> {
        let is_exception = self.exception_sql(&self.table.sql());
        let readers = &*Arc::clone(&job.pace.readers);
        let cut = |hand_out: HandOut<'_, Range>| {
            readers.split(Splitter::new(&self.table, SNAPSHOT_ROWS, None), hand_out).map(drop)
        };
        let check = |range: Range| {
            let sql = format!("SELECT 1 FROM {} AND {is_exception}", self.table.rows(&range));
            let bounds = params_from_iter(range.parameters());
            readers.read(|conn| Ok((conn.has(WHAT, &sql, bounds)?, range.rows)))
        };
        job.pace.stage(Stage::Preparing, 0, self.table.count_rows(job.conn())?);
        let threads = job.threads_beside_writers();
        std::thread::scope(|scope| {
            for checked in ordered(scope, (threads, 2 * threads), &cut, &check)? {
                job.idle(Duration::from_micros(1))?;
                let (has_exception, rows) = checked?;
                if has_exception {
                    return Ok(false);
                }
                job.pace.passed(rows);
            }
            Ok(true)
        })
    }

    /// Begins an empty `log` of exceptions, and then checks all rows.
    pub(super) fn establish(&self, job: &mut Job<'_>, log: &str) -> Result<()> {
        job.commit(None, |conn| {
            let create = track::declare_log(log, "unused");
            conn.execute_batch(&format!("DROP TABLE IF EXISTS {log}; {create}")).doing(WHAT)?;
            Ok(self.triggers(log).create(conn)?)
        })?;
        require(self.holds(job)?)
    }

    /// Fails if `log` has an exception. The caller holds the write lock.
    pub(super) fn confirm(conn: &Connection, log: &str) -> Result<()> {
        require(!conn.has(WHAT, &format!("SELECT 1 FROM {log}"), [])?)
    }

    /// The condition that `row` contradicts it.
    fn exception_sql(&self, row: &str) -> String {
        match &self.claim {
            Claim::Empty => "1".to_owned(),
            Claim::Unwritten(name) => {
                let Some(column) = self.table.column(name).filter(|one| !one.generated) else {
                    return "0".to_owned();
                };
                let affinity = self.table.affinity_of(&column.name);
                let default = db::default_value(affinity, column.default.as_deref());
                let default = default.unwrap_or(db::Datum::Null).to_string();
                let cell = format!("{row}.{}", ident(name));
                format!("NOT ({})", affinity.identical_sql(&cell, &default))
            }
            Claim::RowidsUpTo(highest) => {
                format!("{row}.{} NOT BETWEEN 1 AND {highest}", self.table.scan.columns())
            }
            Claim::OtherRecords(columns) => {
                follow::is_last_record_sql(&self.table.sql(), row, columns)
            }
        }
    }

    fn triggers(&self, log: &str) -> Triggers {
        let table = self.table.sql();
        let mut triggers = Triggers::new(format!("{log}_"));
        if let Claim::OtherRecords(_) = self.claim {
            // A row gets its records one by one, so it leaves the log again with its second one.
            let is_exception = self.exception_sql("own");
            let judge = |row: &str| {
                format!(
                    "DELETE FROM {log} WHERE rowid = {row}.key;\n\
                     INSERT INTO {log} (rowid) SELECT {row}.key WHERE EXISTS \
                     (SELECT 1 FROM {table} AS own WHERE own.key = {row}.key AND {is_exception});\n"
                )
            };
            triggers.add("insert", "AFTER INSERT", &table, &[], &judge("NEW"));
            triggers.add("update", "AFTER UPDATE", &table, &[], &judge("NEW"));
            triggers.add("move", "AFTER UPDATE OF key", &table, &[], &judge("OLD"));
            triggers.add("delete", "AFTER DELETE", &table, &[], &judge("OLD"));
        } else {
            let is_exception = self.exception_sql("NEW");
            let note = format!("DELETE FROM {log};\nINSERT INTO {log} VALUES (NULL);\n");
            triggers.add("insert", "AFTER INSERT", &table, &[&is_exception], &note);
            triggers.add("update", "AFTER UPDATE", &table, &[&is_exception], &note);
        }
        triggers
    }
}
