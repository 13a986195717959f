//! Has `SQLite` check a prepared rollback before it switches.
//!
//! The proof of the migration that goes back only shows that its copies equal that migration's
//! result. This check asks whether the result is right. It reads one snapshot, and notes each row
//! that fails as a stop.
//!
//! | file | what it does |
//! |---|---|
//! | [`trial`] | runs the migration that goes back, and the file again, in a private database |
//! | [`written`] | finds the rows and cells that the application has written |
//! | [`round_trip`] | compares those with the restored rows, and with the file's result on these |
//! | [`orphans`] | looks for new violations of foreign keys |
//! | [`search`] | looks for search indexes that do not fit their restored tables |

mod orphans;
mod round_trip;
mod search;
mod trial;
mod written;

use rusqlite::Connection;

use self::orphans::KeyCheck;
use self::round_trip::RoundTrip;
use self::search::IndexCheck;
use self::trial::{Extent, Trial};
use super::down::Down;
use super::flow::Rows;
use super::follow::Stop;
use super::prepare::{interruptible, load, runner};
use super::switch::check_stops;
use super::{Rollback, is_same};
use crate::db::quote::text;
use crate::db::{self, DbError, Sql, Table};
use crate::job::Job;
use crate::job::error::{Result, RunError};
use crate::script::ledger::Ledger;
use crate::script::runner::Runner;

const WHAT: &str = "check the restored rows";

/// The writes since the switch of the file `id`, as long as it has its logs.
pub(crate) fn writes_logged(conn: &Connection, id: &str) -> Result<u64, DbError> {
    Ledger::read(conn, id)?.map_or(Ok(0), |ledger| super::end::count_writes(conn, &ledger))
}

/// Checks `rollback`, which is prepared and has not switched.
///
/// # Errors
/// [`RunError::Blocked`] if a row fails or the check cannot decide, unless losses are accepted.
pub(crate) fn confirm(job: &mut Job<'_>, rollback: &Rollback) -> Result<()> {
    let options = job.options;
    let done = runner(job)?.retry_on_schema_change(|runner| {
        runner.job.pace.wal.checkpointer().beside(|| check(runner, rollback))
    });
    interruptible(options, done)
}

fn check(runner: &mut Runner<'_, '_>, rollback: &Rollback) -> Result<()> {
    let (ledger, id, live) = (runner.ledger.clone(), runner.job.id(), runner.job.conn());
    let mut down = Down::new(live, id, &ledger, runner.job.options)?;
    down.equipment.now.clone_from(&rollback.now);

    // Without writes the former rows return, and only an index can have changed.
    let is_written = writes_logged(live, id)? > 0;
    let checks = Checks {
        rows: RoundTrip::all(live, &down)?,
        keys: if is_written { KeyCheck::all(live, &down)? } else { Vec::new() },
        indexes: IndexCheck::all(live, &down, is_written)?,
    };
    if !is_written && checks.indexes.is_empty() {
        return Ok(());
    }

    let mut trial = Trial::open(runner.job, &down, &ledger, rollback, checks.extent(&down)?)?;
    if let Err(error) = checks.run(&mut trial) {
        checks.note_undecided(&trial, &cause_of(error)?)?;
    }
    let scratch = trial.end()?;

    load(runner, &scratch, &down.names.work("stops"))?;
    check_stops(runner.job.conn(), id, down.names, rollback)
}

/// Why a file does not run in the private database. Any other error is returned as it is.
fn cause_of(error: RunError) -> Result<String> {
    match &error {
        RunError::Db(DbError::Sql { source, .. }) if db::is_row_error(source) => {
            Ok(db::expr::plain(source))
        }
        RunError::Migration(refusal) => {
            Ok(refusal.problem.split("; ").next().unwrap_or_default().to_owned())
        }
        _ => Err(error),
    }
}

struct Checks<'c> {
    rows: Vec<RoundTrip<'c>>,
    keys: Vec<KeyCheck>,
    indexes: Vec<IndexCheck>,
}

impl Checks<'_> {
    fn extent(&self, down: &Down<'_>) -> Result<Extent> {
        let runs_file = self.rows.iter().any(RoundTrip::may_need_file);
        let combines_rows = down.up_flow.combines_rows || down.relies_on_cascade()?;

        Ok(if down.back_flow.combines_rows || combines_rows && runs_file {
            Extent::IndexedTables
        } else if self.keys.is_empty() && self.indexes.is_empty() {
            Extent::WrittenRows
        } else {
            Extent::Tables
        })
    }

    fn run(&self, trial: &mut Trial<'_>) -> Result<()> {
        self.rows.iter().try_for_each(|table| table.written.find(trial))?;
        trial.load(self.rows.iter().map(|table| &table.written))?;
        let mut indexes = Vec::new();
        for index in &self.indexes {
            indexes.extend(index.prepare(trial)?.then_some(index));
        }

        trial.go_back()?;
        self.keys.iter().try_for_each(|key| key.run(trial))?;
        indexes.iter().try_for_each(|index| index.run(trial))?;
        round_trip::run(trial, &self.rows)
    }

    fn note_undecided(&self, trial: &Trial<'_>, cause: &str) -> Result<(), DbError> {
        let why = format!("it cannot be checked, because going back and up again fails: {cause}");
        let mut noted = 0;
        for table in &self.rows {
            noted += table.note_undecided(trial, &why)?;
        }
        if noted == 0 {
            let table = trial.down.old.first().map_or("", |pairing| pairing.table.name.as_str());
            trial.note(table, Stop::Row, &why, &format!("SELECT {} AS key", text("any")))?;
        }
        Ok(())
    }
}

/// Whether the rollback leaves a former table the rows that it has now, and their values in
/// `columns`. A constraint on these then holds afterwards as far as it holds now.
fn keeps_columns(
    live: &Connection,
    down: &Down<'_>,
    table: &str,
    columns: &[String],
) -> Result<bool, DbError> {
    let Some(number) = down.old.iter().position(|old| is_same(&old.table.name, table)) else {
        return Ok(true);
    };
    let pairing = &down.old[number];
    let [cells, rows] = ["cells", "rows"].map(|what| down.names.work(&format!("{what}{number}")));
    let has_same_rows = |source: &Table| down.back_flow.rows(&source.name) == Rows::Same;
    if !pairing.source.as_ref().is_some_and(has_same_rows) || db::has_table(live, &rows)? {
        return Ok(false);
    }

    let lost = db::has_table(live, &cells)?.then(|| Table::read_to_index(live, &cells));
    let lost = lost.transpose()?;
    if lost.is_some() && live.has(WHAT, &format!("SELECT 1 FROM {cells} WHERE fate"), [])? {
        return Ok(false);
    }

    let declared = columns.iter().filter_map(|name| pairing.table.column(name));
    let names: Vec<String> = declared.map(|column| column.name.clone()).collect();
    let used = pairing.table.with_bases(&names);
    let mut stored = pairing.columns.iter().enumerate().filter(|(_, name)| used.contains(name));
    Ok(stored.all(|(at, name)| {
        pairing.carried_in_heir(down, name).is_some()
            && lost.as_ref().is_none_or(|lost| lost.column(&format!("a{at}")).is_none())
    }))
}

/// The SQL for a text that is equal for equal rows. It ignores what an affinity changes, and the
/// last digits of a real number, which a conversion and its inverse need not keep.
fn image(values: impl Iterator<Item = String>) -> String {
    let parts = values.map(|value| {
        format!(
            ", CASE typeof({value}) WHEN 'null' THEN '-' \
             WHEN 'real' THEN hex(printf('%.14g', {value})) ELSE hex({value} || '') END || '.'"
        )
    });
    format!("concat(''{})", parts.collect::<Vec<_>>().concat())
}
