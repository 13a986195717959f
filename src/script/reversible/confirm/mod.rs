//! Has `SQLite` check a prepared rollback before it switches.
//!
//! The proof of the migration that goes back only shows that its copies equal that migration's
//! result. This check asks whether the result is right. It reads a snapshot, and notes each row that
//! fails as a stop.
//!
//! | file | what it does |
//! |---|---|
//! | [`gate`] | repeats the check for later writes, the last time in the transaction that switches |
//! | [`unlogged`] | refuses that transaction after a write that has fired no trigger |
//! | [`marks`], [`recent`] | find the writes and the few rows that such a repetition needs |
//! | [`limit`] | ends a check that holds the write lock or its snapshot for too long |
//! | [`trial`] | runs the migration that goes back, and the file again, in a private database |
//! | [`written`] | finds the rows and cells that the application has written |
//! | [`round_trip`] | compares those with the restored rows, and with the file's result on these |
//! | [`orphans`] | looks for new violations of foreign keys |
//! | [`search`] | looks for search indexes that do not fit their restored tables |

mod gate;
mod limit;
mod marks;
mod orphans;
mod recent;
mod round_trip;
mod search;
mod trial;
mod unlogged;
mod written;

use rusqlite::Connection;

pub(crate) use self::gate::Gate;
use self::orphans::KeyCheck;
use self::round_trip::RoundTrip;
use self::search::IndexCheck;
use self::trial::{Extent, Trial};
use super::Rollback;
use super::down::Down;
use super::flow::Rows;
use super::follow::Stop;
use super::log::Log;
use super::prepare::{interruptible, runner};
use super::related::RelatedRows;
use crate::db::foreign_keys::ForeignKey;
use crate::db::quote::text;
use crate::db::{self, DbError, Sql, Table};
use crate::job::Job;
use crate::job::error::{Result, RunError};
use crate::job::options::RunOptions;
use crate::statement::ledger::Ledger;
use crate::text::message::first_clause;

const WHAT: &str = "check the restored rows";

/// Checks `rollback`, which is prepared and has not switched.
///
/// # Errors
/// [`RunError::Blocked`] if a row fails or the check cannot decide, unless losses are accepted.
pub fn confirm(job: &mut Job<'_>, rollback: &Rollback) -> Result<()> {
    let options = job.options;
    let done = runner(job)?.retry_on_schema_change(|runner| {
        let (ledger, id) = (runner.ledger.clone(), runner.job.id());
        let subject = Subject::new(runner.job, id, &ledger, rollback, options)?;
        gate::check_once(runner, &subject)
    });
    interruptible(options, done)
}

/// The rollback that is checked.
struct Subject<'s> {
    down: Down<'s>,
    ledger: &'s Ledger,
    rollback: &'s Rollback,
    options: &'s RunOptions,
    /// A reader of the application's database, for the present definitions.
    live: Connection,
    /// What the migration that goes back knows of its rows, if it is a cut-over.
    related: Option<&'s dyn RelatedRows>,
}

impl<'s> Subject<'s> {
    fn new(
        job: &Job<'_>,
        id: &'s str,
        ledger: &'s Ledger,
        rollback: &'s Rollback,
        options: &'s RunOptions,
    ) -> Result<Self> {
        let mut down = Down::new(job.conn(), id, ledger, options)?;
        down.equipment.now.clone_from(&rollback.now);
        let live = db::crdt::reader(&job.db)?;
        down.equipment.equip(&live)?;
        Ok(Self { down, ledger, rollback, options, live, related: None })
    }
}

/// Why a file does not run in the private database. Any other error is returned as it is.
fn cause_of(error: RunError) -> Result<String> {
    match &error {
        RunError::Db(DbError::Sql { source, .. }) if db::is_statement_error(source) => {
            Ok(db::expr::plain(source))
        }
        RunError::Migration(refusal) => Ok(first_clause(&refusal.problem).to_owned()),
        _ => Err(error),
    }
}

struct Checks<'c> {
    rows: Vec<RoundTrip<'c>>,
    keys: Vec<KeyCheck>,
    indexes: Vec<IndexCheck>,
}

impl<'c> Checks<'c> {
    fn new(Subject { live, down, .. }: &'c Subject<'c>) -> Result<Self, DbError> {
        let (keys, indexes) = (KeyCheck::all(live, down)?, IndexCheck::all(live, down)?);
        Ok(Self { rows: RoundTrip::all(down), keys, indexes })
    }

    /// The comparisons of the tables that have writes to check.
    fn written<'w>(rows: &'w [RoundTrip<'c>], trial: &Trial<'_>) -> Vec<&'w RoundTrip<'c>> {
        let has_writes = |log: &Log| trial.has_entries(log) && trial.owns(&log.table.name);
        rows.iter().filter(|table| has_writes(table.written.log)).collect()
    }

    fn extent(&self, trial: &Trial<'_>) -> Result<Extent> {
        let down = trial.down;
        let mut runs_file = false;
        for table in Self::written(&self.rows, trial) {
            runs_file |= table.may_need_file(trial)?;
        }
        let combines_rows = down.up_flow.combines_rows || down.relies_on_cascade()?;

        Ok(if down.back_flow.combines_rows || combines_rows && runs_file {
            Extent::IndexedTables
        } else if self.keys.is_empty() && self.indexes.is_empty() {
            Extent::WrittenRows
        } else {
            Extent::Tables
        })
    }

    /// Checks the writes of a trial that has begun, and notes there what fails or is undecided.
    fn run(&mut self, trial: &mut Trial<'_>) -> Result<()> {
        let done =
            if trial.is_partial() { self.run_on_recent(trial) } else { self.run_on_all(trial) };
        done.or_else(|error| Ok(self.note_undecided(trial, &cause_of(error)?)?))
    }

    fn run_on_all(&mut self, trial: &mut Trial<'_>) -> Result<()> {
        let rows = Self::written(&self.rows, trial);
        rows.iter().try_for_each(|table| table.find_written(trial))?;
        trial.load(self.extent(trial)?, rows.iter().map(|table| &table.written))?;
        let mut indexes = Vec::new();
        for index in &self.indexes {
            indexes.extend(index.prepare(trial)?.then_some(index));
        }

        trial.go_back()?;
        self.keys.iter_mut().try_for_each(|key| key.run(trial))?;
        indexes.iter().try_for_each(|index| index.run(trial))?;
        round_trip::run(trial, &rows)
    }

    fn run_on_recent(&mut self, trial: &mut Trial<'_>) -> Result<()> {
        let rows = Self::written(&self.rows, trial);
        rows.iter().try_for_each(|table| table.find_written(trial))?;
        recent::load(trial)?;
        self.keys.iter_mut().try_for_each(|key| key.collect_written(trial))?;
        self.indexes.iter().try_for_each(|index| index.save_loaded_rows(trial))?;

        trial.go_back()?;
        self.keys.iter_mut().try_for_each(|key| key.collect_restored(trial))?;
        self.indexes.iter().try_for_each(|index| index.run(trial))?;
        round_trip::run(trial, &rows)
    }

    fn note_undecided(&self, trial: &Trial<'_>, cause: &str) -> Result<(), DbError> {
        let why = format!("it cannot be checked, because going back and up again fails: {cause}");
        let mut noted = 0;
        for table in Self::written(&self.rows, trial) {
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
    let Some(number) = down.old.iter().position(|old| old.table.name == table) else {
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

    // A later write can remove a row whose former reference is lost.
    let is_lost =
        |at: usize| lost.as_ref().is_some_and(|lost| lost.column(&format!("a{at}")).is_some());
    let keys = ForeignKey::all(&down.former_schema)?;
    let mut references = keys.iter().filter(|key| key.child == table).flat_map(|key| &key.columns);
    if references
        .any(|(own, _)| pairing.columns.iter().position(|name| name == own).is_some_and(is_lost))
    {
        return Ok(false);
    }

    let declared = columns.iter().filter_map(|name| pairing.table.column(name));
    let names: Vec<String> = declared.map(|column| column.name.to_string()).collect();
    let used = pairing.table.with_bases(&names);
    let mut stored = pairing.columns.iter().enumerate().filter(|(_, name)| used.contains(name));
    Ok(stored.all(|(at, name)| pairing.carried_in_heir(down, name).is_some() && !is_lost(at)))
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
