//! After an online `crsql_as_crr`: turns the new clock rows into change records, at the job's pace.
//! The clock table shows what is left, so there is no checkpoint.

use crate::db::crdt::crsqlite::{CrTable, stamp};
use crate::db::quote::ident;
use crate::db::{self, Table};
use crate::job::error::{Result, RunError};
use crate::job::monitor::Stage;
use crate::job::pace::Batch;
use crate::job::throttle::ASK_EVERY;
use crate::runner::Runner;
use crate::runner::replicated::{self, RECORD_BYTES};
use crate::statement::ledger::Ledger;

/// Makes all records that the file still owes.
pub(crate) fn publish(runner: &mut Runner<'_, '_>) -> Result<()> {
    while let Some(table) = runner.ledger.owed.unpublished.first().cloned() {
        // The application may have ended its replication since.
        if CrTable::exists(runner.job.conn(), &table)? {
            if !replicated::has_extension(runner.job.options)? {
                check_none_owed(runner.job.id(), &runner.ledger)?;
            }
            let checkpointer = runner.job.pace.wal.checkpointer();
            checkpointer.beside(|| publish_table(runner, &table))?;
        }
        runner.transact(|_, ledger| {
            ledger.owed.records_made = None;
            Ok(ledger.owed.unpublished.remove(0))
        })?;
    }
    Ok(())
}

/// Refuses to end a file that owes records: other replicas would never get those rows.
pub(crate) fn check_none_owed(id: &str, ledger: &Ledger) -> Result<()> {
    let Some(table) = ledger.owed.unpublished.first() else { return Ok(()) };
    let problem = format!(
        "table {} is replicated now, but some rows have no change record yet",
        ident(table)
    );
    let remedy = format!("first finish that with `dotfill run {id} --db FILE --crsqlite PATH`");
    Err(RunError::refused(id, problem, remedy))
}

fn publish_table(runner: &mut Runner<'_, '_>, name: &str) -> Result<()> {
    let job = &mut *runner.job;
    let cr = CrTable::named(name);
    let table = Table::read_to_index(job.conn(), name)?;
    let cells = table.count_rows(job.conn())? * stamp::column_names(&table).len() as u64;
    let table_bytes: u64 = db::size::estimated(job.conn(), &[table.name.into()])?.iter().sum();
    let record_bytes = RECORD_BYTES + table_bytes / cells.max(1);
    let mut sent = cells.saturating_sub(stamp::count_unpublished(job.conn(), &cr)?);
    job.pace.forget_speed();
    job.pace.stage(Stage::Exporting, sent, cells);

    // The last answer of the query is from before the switch, and records cannot be taken back.
    if job.pace.tuning().pause_when.is_some() {
        job.idle(ASK_EVERY)?;
    }

    let mut first_key = None;
    loop {
        let job = &mut *runner.job;
        let allowed = job.turn()?.min(job.pace.tuning().records_per_transaction).max(1);
        let batch = stamp::next_unpublished(job.conn(), &cr, first_key, allowed)?;
        if batch.is_empty() && first_key.is_none() {
            return Ok(());
        }
        // A new primary key moves clock rows, so the last search begins at the start again.
        first_key = batch.last().map(|cell| cell.key);
        if !batch.is_empty() {
            let done = runner.transact(|conn, ledger| {
                let records = stamp::publish(conn, &cr, &batch)?;
                ledger.owed.records_made = Some((cells.min(sent + records), cells));
                Ok(records)
            })?;
            let (job, paced) =
                (&mut *runner.job, Batch::rows(batch.len() as u64).passing(done.value));
            sent +=
                job.pace.after_commit(done, Batch { bytes: done.value * record_bytes, ..paced });
            if job.pace.is_staged() {
                job.pace.end_after_stage(sent, cells);
            }
        }
    }
}
