//! A private database in which the down file runs: on the rows as the switch has left them, or on a sample.

use std::collections::BTreeSet;

use rusqlite::Connection;

use super::down::{Down, NewTable, Pairing, drop_all};

use super::log::Log;
use super::rewind::rewind;
use super::schema::{definitions, was_renumbered};
use crate::analyse::rehearse::{Step, copy_schema_to, run_to_end};
use crate::analyse::settings;
use crate::db::quote::{ident, list};
use crate::db::{self, DbError, Doing, KeyKind, Sql, Table};
use crate::job::Job;
use crate::job::error::Result;
use crate::migration::script::Action;
use crate::proof::BulkWrite;
use crate::text::name::SqlName;

pub(super) const WHAT: &str = "compare the former rows with those of the down file";

/// The rows of each table in a sample.
const SAMPLE_ROWS: u64 = 100;

pub(super) struct Scratch<'s> {
    pub conn: Connection,
    pub down: &'s Down<'s>,
}

impl<'s> Scratch<'s> {
    /// The result of the down file on the rows as the switch has left them. The application's database is attached as `live`.
    /// Also returns, for each new table, whether each column that may have no old form had values then.
    pub fn after_down(job: &Job<'_>, down: &'s Down<'s>) -> Result<(Self, Vec<Vec<bool>>)> {
        let mut scratch = Self::open(job, down, "")?;
        scratch.execute("BEGIN")?;
        scratch.load(job.conn(), u64::MAX)?;
        for log in scratch.logs() {
            rewind(&scratch, log, was_renumbered(job.conn(), down.names)?)?;
        }
        db::commit_private(&scratch.conn).doing(WHAT)?;
        scratch.execute("DETACH live")?;
        for (at, pairing) in down.old.iter().enumerate().filter(|(_, one)| down.is_compared(one)) {
            scratch.copy_unchanged(at, pairing)?;
        }
        let filled = (0..down.new.len()).map(|at| scratch.filled(at)).collect::<Result<_, _>>()?;
        down.steps.iter().try_for_each(|step| scratch.run_checked(step))?;
        db::attach_to_read(&mut scratch.conn, &job.db, "live")?;
        Ok((scratch, filled))
    }

    /// Whether each column of new table number `new` that may have no old form holds anything but its default.
    fn filled(&self, new: usize) -> Result<Vec<bool>, DbError> {
        let log = &self.down.new[new].log;
        let is_filled = |at: usize| {
            let is_default = log.is_default(at, &ident(&log.columns[at]));
            let sql = format!("SELECT 1 FROM {} WHERE NOT {is_default}", log.table.sql());
            Ok(self.down.may_lack_old_form(new, at) && self.conn.has(WHAT, &sql, [])?)
        };
        (0..log.columns.len()).map(is_filled).collect()
    }

    /// The first rows of each table as it is now, before the down file.
    pub fn sample(job: &Job<'_>, down: &'s Down<'s>) -> Result<Self> {
        let scratch = Self::open(job, down, ":memory:")?;
        scratch.load(job.conn(), SAMPLE_ROWS)?;
        scratch.execute("DETACH live")?;
        Ok(scratch)
    }

    /// The present schema without rows, with the application's database attached as `live`.
    pub fn open(job: &Job<'_>, down: &'s Down<'s>, path: &str) -> Result<Self> {
        let mut conn = db::open_private(path).doing(WHAT)?;
        conn.pragma_update(None, "encoding", job.conn().setting::<String>("encoding")?)
            .doing(WHAT)?;
        copy_schema_to(job.conn(), &conn, &down.equipment)?;
        drop_all(&conn, &down.silenced)?;
        crate::job::progress::listen(&mut conn, Some(&job.options.cancel))?;
        // An index that the down file does not search stays empty. It keeps its name, so that the file can drop it.
        let is_plain = |one: &db::application::Definition| one.sql.starts_with("CREATE INDEX");
        for index in
            definitions(&conn)?.iter().filter(|one| is_plain(one) && !down.searches(&one.table))
        {
            let (name, table) = (ident(&index.name), ident(&index.table));
            conn.execute_batch(&format!(
                "DROP INDEX {name}; CREATE INDEX {name} ON {table} (0 + 0) WHERE 0"
            ))
            .doing(WHAT)?;
        }
        conn.execute_batch("PRAGMA foreign_keys = OFF; PRAGMA ignore_check_constraints = ON; PRAGMA cache_size = -32768")
            .doing(WHAT)?;
        db::attach_to_read(&mut conn, &job.db, "live")?;
        Ok(Self { conn, down })
    }

    pub fn execute(&self, sql: &str) -> Result<(), DbError> {
        self.conn.execute_batch(sql).doing(WHAT)
    }

    /// The logs of the tables whose rows are needed.
    fn logs(&self) -> impl Iterator<Item = &'s Log> + use<'s> {
        let down = self.down;
        let compared = down.old.iter().filter(|one| down.is_compared(one));
        let needed: BTreeSet<usize> =
            compared.flat_map(|one| [one.carrier, down.keeper_of(one)]).flatten().collect();
        let all = down.new.iter().enumerate();
        let is_needed = move |(at, new): &(usize, &NewTable)| {
            new.read.is_some()
                || needed.contains(at)
                || (0..new.log.columns.len()).any(|column| down.may_lack_old_form(*at, column))
        };
        all.filter(is_needed).map(|(_, new)| &new.log)
    }

    fn load(&self, live: &Connection, rows: u64) -> Result<(), DbError> {
        let limit = i64::try_from(rows).unwrap_or(-1);
        for name in self
            .logs()
            .map(|log| log.table.name.as_str())
            .chain(self.down.unlogged.iter().map(String::as_str))
        {
            let table = Table::read_to_index(live, name)?;
            self.copy_rows(&table, &format!("NOT INDEXED LIMIT {limit}"))?;
        }
        Ok(())
    }

    /// Copies the rows of a table of `live` that the `clauses` after its name select. Many rows get their indexes afterwards.
    pub fn copy_rows(&self, table: &Table, clauses: &str) -> Result<(), DbError> {
        let (name, columns) = (table.sql(), loaded_columns(table));
        let sql = format!(
            "INSERT INTO main.{name} ({columns}) SELECT {columns} FROM live.{name} {clauses}"
        );
        if self.is_large(&format!("live.{name} {clauses}"))? {
            BulkWrite::filling(&table.name).run(&self.conn, &sql)
        } else {
            self.execute(&sql)
        }
    }

    /// Whether the `rows` that follow `FROM` are worth building indexes again.
    fn is_large(&self, rows: &str) -> Result<bool, DbError> {
        let sql = format!("SELECT 1 FROM (SELECT 1 FROM {rows}) LIMIT 1 OFFSET ?1");
        self.conn.has(WHAT, &sql, [BulkWrite::rows_min()])
    }

    /// Runs a step whose tables may have all of their rows.
    pub fn run_in_bulk(&self, step: &Step) -> Result<(), DbError> {
        let sql = step.whole_sql();
        let is_plain = step.statement.action == Action::Rows
            && !step.calls_functions
            && ["insert", "delete"].iter().any(|word| step.begins_with(word));
        if !is_plain {
            return self.run(step);
        }
        settings::with(&self.conn, &step.statement, || {
            match BulkWrite::of_statement(&self.conn, &sql)? {
                Some(bulk) => bulk.run(&self.conn, &sql),
                None => run_to_end(&self.conn, &sql).doing(WHAT),
            }
        })
    }

    /// Sets the rows of a table aside that the file has left unchanged: they are its former rows.
    fn copy_unchanged(&self, at: usize, pairing: &Pairing<'_>) -> Result<(), DbError> {
        let (Some(keeper), Some(successor)) =
            (self.down.keeper_of(pairing), &pairing.old.successor)
        else {
            return Ok(());
        };
        let table = &self.down.new[keeper].log.table;
        let columns = list(pairing.columns.iter().map(|name| {
            let now = successor
                .columns
                .get(name)
                .map_or_else(|| table.scan.terms[0].sql.clone(), |now| ident(now));
            format!("{now} AS {}", ident(name))
        }));
        self.execute(&format!(
            "CREATE TABLE _dotfill_former{at} AS SELECT {columns} FROM {}",
            table.sql()
        ))
    }

    pub fn run(&self, step: &Step) -> Result<(), DbError> {
        settings::with(&self.conn, &step.statement, || {
            run_to_end(&self.conn, &step.whole_sql()).doing(WHAT)
        })
    }

    /// Runs a statement of the down file, and refuses it if it fails or lets `SQLite` assign an id.
    fn run_checked(&self, step: &Step) -> Result<()> {
        let may_insert = step.statement.action == Action::Rows
            && !["create", "update", "delete"].iter().any(|word| step.begins_with(word));
        let target = may_insert
            .then(|| Table::read_to_index(&self.conn, &step.sql.clauses().table).ok())
            .flatten();
        let numbered = target.filter(|table| table.key_kind == KeyKind::Integer);
        if let Some(table) = &numbered {
            self.execute(&format!(
                "CREATE TEMP TABLE _dotfill_assigned (x);
                 CREATE TEMP TRIGGER _dotfill_assigns BEFORE INSERT ON {} WHEN NEW.{} = -1
                 BEGIN INSERT INTO _dotfill_assigned VALUES (1); END",
                table.sql(),
                table.scan.terms[0].sql
            ))?;
        }
        match self.run_in_bulk(step) {
            Err(DbError::Sql { source, .. }) if db::is_row_error(&source) => {
                let problem = format!(
                    "it fails for the rows that the file has left: {}",
                    db::expr::plain(&source)
                );
                return Err(self.down.refusal(step, &problem, "correct the down file"));
            }
            done => done?,
        }
        let Some(table) = numbered else { return Ok(()) };
        // A BEFORE trigger sees -1 for an id that is still to be assigned. One row may really have that id.
        let (name, key) = (table.sql(), &table.scan.terms[0].sql);
        let sql = format!(
            "SELECT (SELECT count(*) FROM _dotfill_assigned) > (SELECT count(*) FROM {name} WHERE {key} = -1)"
        );
        if self.conn.value(WHAT, &sql, [])? {
            let problem = format!(
                "it lets SQLite assign the ids of table {name}, which would pass for writes of the application"
            );
            return Err(self.down.refusal(step, &problem, "compute each id from its row"));
        }
        Ok(self.execute("DROP TRIGGER _dotfill_assigns; DROP TABLE _dotfill_assigned")?)
    }
}

/// The columns that copy a row of `table`, with its hidden rowid.
pub(super) fn loaded_columns(table: &Table) -> String {
    let rowid = (table.key_kind == KeyKind::Rowid).then(|| table.scan.terms[0].sql.clone());
    list(table.stored_columns().map(|one| ident(&one.name)).chain(rowid))
}

impl Down<'_> {
    /// The new table that has the former rows of a table, if the file has left those unchanged.
    fn keeper_of(&self, pairing: &Pairing<'_>) -> Option<usize> {
        let successor = pairing.old.successor.as_ref().filter(|_| pairing.old.rows.is_none())?;
        self.new.iter().position(|new| new.log.table.name == successor.table)
    }

    /// Whether a column of new table number `new` does not last through the down file in a table that becomes a former one.
    fn may_lack_old_form(&self, new: usize, column: usize) -> bool {
        let NewTable { log, successor, .. } = &self.new[new];
        let name = &log.columns[column];
        let lasts = successor.as_ref().is_some_and(|one| one.columns.contains_key(name));
        !self.old.iter().any(|one| one.carrier == Some(new))
            || !lasts && log.table.column(name).is_some()
    }

    /// Whether the down file's result for a table may differ from its former rows.
    pub fn is_compared(&self, pairing: &Pairing<'_>) -> bool {
        let Some(keeper) = self.keeper_of(pairing).filter(|at| pairing.carrier == Some(*at)) else {
            return pairing.known_loss.is_none();
        };
        let (new, before) = (&self.new[keeper], pairing.old.successor.as_ref());
        let is_carried = |at: usize| {
            let between = before.and_then(|one| one.columns.get(&pairing.columns[at]));
            let after = between.and_then(|name| new.successor.as_ref()?.columns.get(name));
            after.is_some() && after == pairing.cells[at].as_ref()
        };
        new.is_written || !(0..pairing.declared()).all(is_carried)
    }

    /// Whether a statement of the down file may look rows of a table up.
    fn searches(&self, table: &SqlName) -> bool {
        self.steps.iter().any(|step| {
            let tokens = step.sql.tokens();
            let scans =
                tokens.all().filter(|at| tokens.is_any(*at, "select update delete join")).count();
            let reads = step.reads();
            (scans > 1 || reads.len() > 1) && reads.keys().any(|name| name == table)
        })
    }
}
