//! `CREATE INDEX` and `DROP INDEX` of a file that runs in place, where the statement would hold the write lock for long.

use crate::analyse::rehearse::{Step, place};
use crate::job::btree::{self, NewIndex, Writers};
use crate::job::error::{Result, RunError};
use crate::locked;
use crate::locked::statement::{change_schema, failure};
use crate::migration::script::Ddl;
use crate::runner::Runner;
use crate::runner::conflicts::rules::RowStates;
use crate::runner::conflicts::write_log;

/// Runs the first of `steps` if it creates an index that is to be built online. Returns whether it has.
pub(super) fn build_online(runner: &mut Runner<'_, '_>, steps: &[Step]) -> Result<bool> {
    let step = &steps[0];
    let (Some(Ddl::Create { name, .. }), Some(table), true) =
        (step.ddl(), step.indexed_table(), step.is_effective)
    else {
        return Ok(false);
    };
    // An earlier release may have left a copy of the table for this index.
    crate::job::earlier::rebuilds::discard(runner.job)?;
    let index = NewIndex { name: name.clone(), table, sql: step.sql.to_string() };
    let conn = runner.job.conn();
    let lock = || Ok(locked::estimate(conn, &steps[..1])?);
    if !btree::takes_online_way(runner.job, &index, lock)? {
        return Ok(false);
    }
    let (mut ledger, wanted) = (runner.ledger.clone(), write_log::wanted(steps));
    let built =
        btree::build_recorded(runner.job, &[index], Writers::Application, &mut |conn, create| {
            ledger.clone_from(&runner.ledger);
            // A unique index changes the triggers that look for the rows that REPLACE removes.
            ledger.write_logs.iter().try_for_each(|write_log| write_log.drop_triggers(conn))?;
            change_schema(conn, &mut ledger, step, None, &|_| Ok(()))?;
            create()?;
            ledger.note_done(step);
            ledger.verified = ledger.last_record(conn)?;
            ledger.track_writes(conn, &wanted)?;
            Ok(ledger.save(conn)?)
        });
    let migration = runner.job.migration;
    built.map_err(|error| match error {
        RunError::Index { .. } => RunError::Statement {
            at: place(migration, &step.statement),
            problem: error.to_string(),
        },
        error => failure(migration, step, error),
    })?;
    runner.marks = RowStates::all(runner.job.conn(), &ledger)?;
    runner.ledger = ledger;
    Ok(true)
}

/// The index that `step` drops.
pub(super) fn dropped_index(step: &Step) -> Option<&str> {
    match step.ddl() {
        Some(Ddl::Drop { kind, name }) if kind == "index" && step.is_effective => Some(name),
        _ => None,
    }
}
