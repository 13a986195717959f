//! Finds a write that has fired no trigger in a column that the file sets. The rollback would replace it by the former value.
//!
//! The file runs again on the former rows, range by range. A present cell that differs from the result must be in the log.
//! That needs a file which computes each row from itself, and always gives the same values; any other is not checked.

use std::collections::BTreeSet;

use rusqlite::{Connection, params_from_iter};

use super::down::{Down, Pairing, rehearse_plainly};
use super::flow::Value;
use super::follow::key_text;
use super::log::{Log, Side};
use super::loss::differs;
use super::schema::{is_ordinary_table, was_renumbered};
use super::scratch::Scratch;
use super::untouched::refuse_unlogged;
use crate::analyse::rehearse::{Step, statements};
use crate::db::quote::{all, ident, list};
use crate::db::{self, DbError, Doing, KeyKind, Splitter, Sql, Table};
use crate::job::Job;
use crate::job::error::{Result, RunError};
use crate::migration::script::Action;
use crate::statement::ledger::Ledger;
use crate::text::message::table_row;

const WHAT: &str = "look for writes without triggers";

/// The rows on which the file runs at a time.
const RANGE_ROWS: u64 = 20_000;

/// The names by which a statement can read the clock, or the state of its connection.
const UNREPEATABLE: &str = "current_time current_date current_timestamp date time datetime julianday \
    unixepoch strftime timediff changes total_changes last_insert_rowid";

/// Stops the rollback if a converted cell has neither the file's value nor a logged one.
pub(super) fn check(job: &Job<'_>, ledger: &Ledger, down: &Down<'_>) -> Result<()> {
    let mut writes =
        statements(&down.up).iter().filter(|statement| statement.action == Action::Rows);
    let was_renumbered = was_renumbered(job.conn(), down.names)?;
    let mut tables: Vec<_> = down.old.iter().filter_map(|old| Converted::of(down, old)).collect();
    tables.retain(|table| !was_renumbered || table.pairing.table.key_kind != KeyKind::Rowid);
    if tables.is_empty()
        || down.up_flow.combines_rows
        || writes.any(|write| write.text.is_random() || write.text.has_any(UNREPEATABLE))
    {
        return Ok(());
    }
    // The file may need a function, an extension or an attached database that this command lacks.
    let steps = match rehearse_plainly(&mut open_former(job, down)?, &down.up, ledger, job.options)
    {
        Err(RunError::Db(error)) if !error.is_statement_error() => return Err(error.into()),
        Ok(steps) if steps.iter().all(|step| !step.calls_functions && !step.attaches()) => steps,
        _ => return Ok(()),
    };

    let mut scratch = Scratch { conn: open_former(job, down)?, down };
    db::attach_to_read(&mut scratch.conn, &job.db, "live")?;
    for table in tables {
        match table.find_unlogged(job.conn(), &scratch, &steps) {
            Ok(None) => {}
            Ok(Some((key, at))) => {
                let row = table_row(&table.log.table.sql(), &key);
                let what = format!("{row}: column {} was written", ident(&table.log.columns[at]));
                return Err(refuse_unlogged(down.id, &what));
            }
            // The run has skipped the row for which the file fails.
            Err(error) if error.is_row_error() => return Ok(()),
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// An empty private database with the former tables, indexes and views.
fn open_former(job: &Job<'_>, down: &Down<'_>) -> Result<Connection> {
    let mut conn = db::open_private("").doing(WHAT)?;
    let encoding: String = job.conn().setting("encoding")?;
    conn.pragma_update(None, "encoding", encoding).doing(WHAT)?;
    down.equipment.equip(&conn)?;
    crate::job::progress::listen(&mut conn, Some(&job.options.cancel))?;
    let tables = down.target.iter().filter(|object| is_ordinary_table(object));
    let others = down.target.iter().filter(|object| ["index", "view"].contains(&&*object.kind));
    for object in tables.chain(others) {
        // An object that the application has added since need not fit the former tables.
        let _ = db::absent::imitate(&conn, &object.sql);
    }
    conn.execute_batch("PRAGMA foreign_keys = OFF; PRAGMA ignore_check_constraints = ON")
        .doing(WHAT)?;
    Ok(conn)
}

/// A former table whose rows have kept their keys, and in which the file has set columns.
struct Converted<'c> {
    pairing: &'c Pairing<'c>,
    former_rows: &'c str,
    log: &'c Log,
    /// The numbers in the log of those columns.
    columns: Vec<usize>,
}

/// The text of a row's key, and the number of a column in the log.
type Cell = (String, usize);

impl<'c> Converted<'c> {
    fn of(down: &'c Down<'c>, pairing: &'c Pairing<'c>) -> Option<Self> {
        let heir = pairing.heir.filter(|_| pairing.untouched.keeps_rows)?;
        let log = &down.new[heir].log;
        let is_set = |at: &usize| {
            let value = down.meaning(heir, *at).value;
            !matches!(value, Value::Unset | Value::Copy(_) | Value::Arbitrary(_))
        };
        let columns: Vec<usize> = (0..log.table.stored_columns().count()).filter(is_set).collect();
        let former_rows = pairing.old.rows.as_deref().filter(|_| !columns.is_empty())?;
        Some(Self { pairing, former_rows, log, columns })
    }

    fn find_unlogged(
        &self,
        live: &Connection,
        scratch: &Scratch<'_>,
        steps: &[Step],
    ) -> Result<Option<Cell>, DbError> {
        let (table, former) = (&self.pairing.table, Table::read_to_index(live, self.former_rows)?);
        let has_both = table.key_kind == KeyKind::Rowid && !table.is_keyless();
        let names = self.pairing.columns.iter().map(|name| ident(name));
        let names = list(names.chain(has_both.then(|| table.scan.columns())));
        let values = (0..self.pairing.columns.len()).map(|at| self.pairing.former_cell(at));
        let values = list(values.chain(has_both.then(|| former.scan.qualified("a").columns())));

        let mut cells = BTreeSet::new();
        let mut ranges = Splitter::new(&former, RANGE_ROWS, None);
        while let Some(range) = ranges.next_range(live)? {
            let load = format!(
                "INSERT INTO main.{} ({names}) SELECT {values} FROM live.{} AS a WHERE {}",
                table.sql(),
                former.sql(),
                former.scan.qualified("a").within(&range)
            );
            scratch.execute("BEGIN")?;
            scratch.conn.run(WHAT, &load, params_from_iter(range.parameters()))?;
            steps.iter().try_for_each(|step| scratch.run(step))?;
            self.add_differences(&scratch.conn, &mut cells)?;
            scratch.execute("ROLLBACK")?;
        }
        if cells.is_empty() {
            return Ok(None);
        }
        // The log only grows, so it has every write that those comparisons have seen.
        for &at in &self.columns {
            let sql = format!(
                "SELECT {} FROM {} AS NEW WHERE {} OR {}",
                self.log.key_text(Side::New),
                self.log.name,
                Log::writes(at),
                self.log.is_moved()
            );
            db::each_row(live, (WHAT, &sql), [], &mut |row| {
                cells.remove(&(row.get(0)?, at));
                Ok(true)
            })?;
        }
        Ok(cells.pop_first())
    }

    /// Adds the cells in which the present rows differ from the file's result in `main`.
    fn add_differences(
        &self,
        conn: &Connection,
        cells: &mut BTreeSet<Cell>,
    ) -> Result<(), DbError> {
        let (log, name) = (self.log, self.log.table.sql());
        let cell = |row: &str, at: usize| format!("{row}.{}", ident(&log.columns[at]));
        let is_identified = all(log.key.iter().map(|at| format!("{} NOT NULL", cell("b", *at))));
        let differences = self.columns.iter().map(|at| differs(&cell("b", *at), &cell("d", *at)));
        let sql = format!(
            "SELECT {}, {} FROM main.{name} AS b CROSS JOIN live.{name} AS d ON {} \
             WHERE {is_identified} AND 1 IN ({1})",
            key_text(log.key.iter().map(|at| cell("d", *at))),
            list(differences),
            log.has_key("d.", &|at| cell("b", at))
        );
        db::each_row(conn, (WHAT, &sql), [], &mut |row| {
            for (number, at) in self.columns.iter().enumerate() {
                if row.get(number + 1)? {
                    cells.insert((row.get(0)?, *at));
                }
            }
            Ok(true)
        })
    }
}
