//! Runs an *own fill*: a file whose `UPDATE`s only compute the columns that it adds, each from its own row.
//!
//! 1. One transaction adds the columns under [reserved names](reservation), and begins to track the application's writes.
//! 2. The `UPDATE`s run in ordinary batches, which skip the rows that the application has written. They store the
//!    [hashes] of their rows instead of an undo log.
//! 3. The indexes are built, under reserved names too.
//! 4. The written rows [catch up](catch_up), including those that were written [without triggers](inputs). The
//!    transaction that finds no such row left is the *switch*: it gives the columns and the indexes the names and
//!    definitions that the file specifies, and runs the file's other statements.
//!
//! No statement counts as done before the switch, so each run checks the whole file again. A restart continues from the
//! counters of the `UPDATE`s, the indexes that exist, and the stored *marks* that say which rows the application has
//! written. If the file was edited, its fill is [dropped](crate::rollback::reserved).
//!
//! Terms in this file:
//!
//! - A *reserved* column or index is a new one that still has a temporary name, which hides it from the application.
//! - A statement's *counters* are its row in `_dotfill_changes`: how many rows it has visited and written, and its
//!   checkpoint.

mod backlog;
mod catch_up;
pub(crate) mod earlier;
mod effort;
mod fill;
pub(crate) mod hashes;
pub(crate) mod inputs;
pub(crate) mod one_pass;
pub(crate) mod onlookers;
pub(crate) mod reservation;

use rusqlite::Connection;

use self::inputs::Inputs;
use self::reservation::Reservation;
use super::{batches, plain};
use crate::analyse::rehearse::{Step, copy_schema, refused, statements};
use crate::connection::{read_clock, set_instant};
use crate::db::{self, schema::Object};
use crate::job::error::Result;
use crate::job::state::{self, ChangeRow};
use crate::locked;
use crate::locked::statement::failure_of_all;
use crate::migration::Migration;
use crate::migration::script::{Action, Ddl};
use crate::rollback::rowids;
use crate::runner::Runner;
use crate::runner::conflicts::lag::Lag;
use crate::runner::conflicts::needs::check_is_free;
use crate::runner::conflicts::rules::RowStates;
use crate::runner::conflicts::write_log::Role;
use crate::statement::history;
use crate::statement::ledger::Ledger;

/// The tokens by which a statement reads the clock.
const CLOCK_WORDS: &str = "'now' current_timestamp current_date current_time";

/// Runs or continues the fill. `steps` are all statements of the migration that are not done.
pub(crate) fn run(runner: &mut Runner<'_, '_>, steps: &[Step]) -> Result<()> {
    let reservation = Reservation::new(steps, runner.ledger.n);
    runner.route(false)?;
    if runner.ledger.own_fill().is_none() {
        begin(runner, steps, &reservation)?;
    }
    runner.forget_counters();
    let changes = ChangeRow::of(runner.job.conn(), runner.job.id())?;
    runner.lag = changes.iter().map(|change| change.rows_total).max().map(Lag::new);
    runner.marks = RowStates::all(runner.job.conn(), &runner.ledger)?;

    let (migration, options) = (runner.job.migration, runner.job.options);
    let mut scratch = copy_schema(runner.job.conn(), &runner.ledger.equipment(options))?;
    let updates = reservation
        .rename_updates(&mut scratch, &options.functions)
        .map_err(|refusal| refused(migration, &steps[0].statement, refusal))?;
    let mut inputs = Inputs::new(runner, &updates)?;
    run_batches(runner, &updates, &changes, &inputs)?;
    let names = reservation.indexes.iter();
    runner.job.pace.rename_indexes(
        names.map(|index| (index.working_name.clone(), index.name.to_owned())).collect(),
    );
    for index in &reservation.indexes {
        if Object::named(runner.job.conn(), &index.working_name)?.is_none() {
            plain::run_neighbours(runner, &[reservation.rename_index(index)])?;
        }
    }

    let count = steps.iter().rposition(|step| step.upkeep().is_none()).map_or(0, |last| last + 1);
    inputs.confirm(runner)?;
    catch_up::run(runner, &updates, inputs, &|conn, ledger| {
        switch(conn, ledger, migration, &steps[..count], &reservation)?;
        history::complete(conn, migration, options)
    })?;
    locked::afterwards::run(runner, steps)
}

/// Whether the existing reserved columns must be dropped before the run. That is so if they were filled for an earlier
/// text of the migration, or if a rollback has begun.
pub(crate) fn is_outdated(ledger: &Ledger, migration: &Migration) -> bool {
    let stored = ledger.own_fill().and_then(|fill| fill.digest.as_ref());
    stored.is_some_and(|digest| *digest != digest_file(migration))
}

/// Hashes the text of the migration. Comments and the case of words make no difference, except in a column's
/// definition, which the schema keeps as written.
fn digest_file(migration: &Migration) -> String {
    let mut hasher = blake3::Hasher::new();
    for statement in statements(migration) {
        hasher.update(statement.digest.as_bytes());
        if matches!(statement.action, Action::Schema(Ddl::AddColumn { .. })) {
            hasher.update(statement.text.as_bytes());
        }
    }
    hasher.finalize().to_hex()[..32].to_owned()
}

/// Adds the reserved columns, creates the triggers that record the application's writes to their tables, and gives each
/// `UPDATE` its counters.
fn begin(runner: &mut Runner<'_, '_>, steps: &[Step], reservation: &Reservation<'_>) -> Result<()> {
    let (id, migration) = (runner.job.id(), runner.job.migration);
    let mut changes = Vec::new();
    for step in steps {
        changes.extend(step.counters(runner.job.conn(), id)?);
    }
    let additions = reservation.list_additions();
    let tables: Vec<_> = reservation
        .columns
        .iter()
        .map(|column| (column.table.to_string(), Role::Written))
        .collect();
    let reads_clock =
        steps.iter().any(|step| step.batched().is_some() && step.sql.has_any(CLOCK_WORDS));

    runner.job.turn()?;
    db::fire_triggers(runner.job.conn(), true)?;
    let mut running = &steps[0];
    let begun = runner.transact(|conn, ledger| {
        // Check again under the lock: two migrations of one table may both have passed the check before their runs.
        // Whichever has not created its triggers yet is refused.
        check_is_free(conn, id, (ledger, steps), &|_| false)?;
        rowids::renew_witness(conn, ledger)?;
        ledger.renew_date(conn)?;
        ledger.begin_own_fill(digest_file(migration), reads_clock)?;
        if reads_clock {
            // Read the clock under the lock, so that every write after this instant is tracked.
            ledger.settings.now = read_clock(0);
        }
        locked::apply(conn, ledger, &additions, &mut |step, _| {
            running = step;
            Ok(())
        })?;
        ledger.track_writes(conn, &tables)?;
        ledger.anchor_written(conn, steps)?;
        for unbegun in
            ChangeRow::of(conn, id)?.iter().filter(|row| row.position >= steps[0].position)
        {
            unbegun.remove(conn)?;
        }
        for change in changes {
            ChangeRow { n: state::next_change_number(conn)?, ..change }.insert(conn)?;
        }
        Ok(())
    });
    runner
        .job
        .pace
        .after_commit(begun.map_err(|error| failure_of_all(migration, running, error))?, None);
    Ok(())
}

/// Runs the batches of each of `updates` that has not yet reached the end of its table, according to its counters in
/// `changes`.
fn run_batches(
    runner: &mut Runner<'_, '_>,
    updates: &[Step],
    changes: &[ChangeRow],
    inputs: &Inputs,
) -> Result<()> {
    let reads_clock = runner.ledger.own_fill().is_some_and(|fill| fill.reads_clock);
    if reads_clock {
        set_instant(runner.job.conn(), &runner.ledger.settings.now)?;
        runner.job.pace.readers.close_idle();
    }
    // A statement without counters is done: it has run together with an earlier statement in one pass over the table,
    // and the end of that pass has removed them.
    let is_done =
        |step: &&Step| changes.iter().all(|row| row.position != step.position || row.filled);
    let mut rest = &updates[updates.iter().take_while(is_done).count()..];
    while let Some(batched) = rest.first().and_then(Step::batched) {
        if !reads_clock {
            runner.ignore_unused_columns(rest, false)?;
        }
        let count = match one_pass::run(runner, rest, Some(inputs))? {
            Some(count) => count,
            None => batches::run(runner, rest, batched, None, Some(inputs)).map(|()| 1)?,
        };
        rest = &rest[count..];
    }
    Ok(())
}

/// Performs the switch inside the caller's transaction, which has found every row filled. Gives the reserved objects
/// their final names, and runs those of `steps` that have not run yet. The migration gives up its undo log.
fn switch(
    conn: &Connection,
    ledger: &mut Ledger,
    migration: &Migration,
    steps: &[Step],
    reservation: &Reservation<'_>,
) -> Result<()> {
    ledger.stop_tracking(conn)?;
    reservation.publish(conn)?;
    (ledger.settings.closes, ledger.settings.keeps_undo) = (true, false);
    db::fire_triggers(conn, true)?;
    for step in steps {
        if reservation.includes(step) {
            ledger.note_done(step);
        } else {
            locked::apply(conn, ledger, std::slice::from_ref(step), &mut |_, _| Ok(()))
                .map_err(|error| failure_of_all(migration, step, error))?;
        }
    }
    Ok(())
}
