//! Reads back what was stored, and compares it with the blocks that record it. Evaluates nothing of the statement.
//!
//! A run compares each block after its commit, on other threads; a row may differ only if the application has written
//! it since, or if the statement itself can write a row twice. Later, the triggers are gone and any row may have changed:
//! `verify` then checks that the record is whole, and counts the rows that no longer hold what was written.

use std::path::Path;
use std::sync::atomic::Ordering;

use rayon::prelude::*;
use rusqlite::Connection;

use super::batches::Reading;
use super::write::Writer;
use crate::db::threads;
use crate::db::{DbError, Doing};
use crate::job::error::{Result, RunError};
use crate::job::progress::LookOptions;
use crate::job::readers::Readers;
use crate::job::state::Phase;
use crate::job::state::proof::Proof;
use crate::migration::Migration;
use crate::script::analyse::Verb;
use crate::script::conflicts::left::shown;
use crate::script::conflicts::rules::RowStates;
use crate::script::ledger::{Ledger, Record};
use crate::script::run::Runner;
use crate::script::undo::block::{Block, Entry, Tables};

/// The entries of a block whose rows do not hold what it says, and whether each of these rows is missing.
fn differing<'b>(
    conn: &Connection,
    block: &'b Block,
    tables: &mut Tables,
) -> Result<Vec<(&'b Entry, bool)>, DbError> {
    let found = block.entries.iter().zip(block.read_back(conn, tables)?);
    let differs = |(entry, found): &(&Entry, Option<_>)| match block.shapes[entry.shape].verb {
        Verb::Delete => found.is_some(),
        Verb::Insert | Verb::Update => *found != Some(entry.fingerprint),
    };
    Ok(found.filter(differs).map(|(entry, found)| (entry, found.is_none())).collect())
}

/// The block of a record; `None` if it is missing or damaged.
fn block_of(record: Option<Record>) -> Option<Block> {
    let record = record?;
    if record.is_rows {
        Block::decode(&record.data?)
    } else {
        record.data.map(|_| Block::default())
    }
}

/// What verifiers know of the statement.
struct Verifier<'v> {
    id: &'v str,
    ledger: Ledger,
    marks: Vec<RowStates>,
    revisits_rows: bool,
}

impl Verifier<'_> {
    fn verify(&self, conn: &Connection, record: i64, tables: &mut Tables) -> Result<()> {
        let unverified = |example, remedy: String| RunError::Unverified {
            migration: self.id.to_owned(),
            rows: 1,
            example,
            diverged: true,
            remedy,
        };
        let Some(block) = block_of(self.ledger.record(conn, record)?) else {
            return Err(unverified(
                None,
                format!("block {record} of the undo log is damaged: restore a backup"),
            ));
        };
        for (entry, is_missing) in
            differing(conn, &block, tables)?.into_iter().filter(|_| !self.revisits_rows)
        {
            let name = &block.shapes[entry.shape].table;
            let Some(marks) = RowStates::of(&self.marks, name) else { continue };
            if !marks.was_written(conn, &entry.key, is_missing)? {
                return Err(unverified(
                    Some(format!("{name}: {}", shown(conn, Some(&marks.table), &entry.key)?)),
                    format!(
                        "a program has written it without firing triggers: stop that program, then `dotfill rollback {} --db FILE` and run the file again",
                        self.id
                    ),
                ));
            }
        }
        Ok(())
    }
}

/// Does `work` while other threads verify the blocks that it commits, and those that an earlier run has left unverified.
pub(crate) fn verifying<T>(
    runner: &mut Runner<'_, '_>,
    writer: &mut Writer<'_>,
    work: impl FnOnce(&mut Runner<'_, '_>, &mut Writer<'_>) -> Result<T>,
) -> Result<T> {
    let (ledger, reading) = (runner.ledger.clone(), Reading::new(runner));
    let (to_verify, records) = crossbeam::channel::unbounded();
    for record in ledger.verified + 1..=ledger.last_record(runner.job.conn())? {
        let _ = to_verify.send(record);
    }
    writer.to_verify = Some(to_verify);
    let revisits_rows =
        writer.batched.revisits_rows() || writer.source == super::write::Source::Followed;
    let verifier =
        Verifier { id: runner.job.id(), ledger, marks: runner.marks.clone(), revisits_rows };
    let verify_all = || {
        let mut tables = Tables::default();
        let wanted = records.iter().take_while(|_| !reading.leave.load(Ordering::Relaxed));
        wanted.into_iter().try_for_each(|record| {
            reading.snapshot(|conn| verifier.verify(conn, record, &mut tables))
        })
    };
    std::thread::scope(|scope| {
        let threads = (0..(runner.job.threads() / 2).clamp(1, 8))
            .filter_map(|_| threads::spawn(scope, verify_all).ok());
        let threads: Vec<_> = threads.collect();
        let done = work(runner, writer);
        writer.to_verify = None;
        runner.job.pace.wal.copy_now();
        reading.leave.store(done.is_err(), Ordering::Relaxed);
        let done = done.and_then(|value| verify_all().map(|()| value));
        reading.leave.store(done.is_err(), Ordering::Relaxed);
        let ended = threads
            .into_iter()
            .map(|thread| thread.join().unwrap_or(Err(RunError::Panicked { doing: "verifying" })));
        ended
            .collect::<Vec<_>>()
            .into_iter()
            .fold(done, |done, ended| done.and_then(|value| ended.map(|()| value)))
    })
}

/// What checking the record of a finished file has found.
#[derive(Clone, Debug, Default)]
pub(crate) struct Checked {
    pub proof: Proof,
    /// Rows that were read back, and how many of them have changed since they were written.
    pub rows: u64,
    pub rows_changed: u64,
    /// What is wrong with the record.
    pub damage: Option<String>,
}

/// Checks the record of a finished file.
pub(crate) fn verify_record(
    db: &Path,
    migration: &Migration,
    options: &LookOptions,
) -> Result<Checked> {
    let (id, readers) = (migration.id.as_str(), Readers::new(db));
    let (mut checked, log) = readers.read(|conn| {
        let conn = conn.unchecked_transaction().doing("begin a snapshot")?;
        let row = crate::job::state::MigrationRow::read(&conn, id)?
            .ok_or_else(|| RunError::never_run(id, db))?;
        crate::script::check_unedited(&row, migration)?;
        if !matches!(row.phase, Phase::Following | Phase::Closed) {
            return Err(RunError::not_verified(id, row.phase));
        }
        let mut checked = Checked { proof: Proof::read(&conn, id)?, ..Checked::default() };
        let ledger = Ledger::read(&conn, id)?;
        // Without an undo log, the proof of the run is all that is kept.
        if row.phase == Phase::Closed || ledger.as_ref().is_some_and(|ledger| !ledger.keeps_undo) {
            return Ok((checked, None));
        }
        let Some(ledger) =
            ledger.filter(|ledger| ledger.missing_table(&conn).is_ok_and(|table| table.is_none()))
        else {
            checked.damage = Some("a table of its undo log was dropped".to_owned());
            return Ok((checked, None));
        };
        let last = ledger.last_record(&conn)?.max(ledger.verified);
        Ok((checked, Some((ledger, last))))
    })?;
    let Some((ledger, last)) = log else { return Ok(checked) };
    let check = |tables: &mut Tables, record: i64| {
        if options.cancel.load(Ordering::Relaxed) {
            return Err(RunError::Interrupted { doing: "verifying" });
        }
        readers.read(|conn| {
            let Some(block) = block_of(ledger.record(conn, record)?) else {
                return Ok((0, 0, Some(record)));
            };
            Ok((block.entries.len() as u64, differing(conn, &block, tables)?.len() as u64, None))
        })
    };
    let add = |a: (u64, u64, Option<i64>), b: (u64, u64, Option<i64>)| {
        Ok((a.0 + b.0, a.1 + b.1, a.2.or(b.2)))
    };
    let found = match rayon::ThreadPoolBuilder::new()
        .num_threads(crate::job::readers(db, options.threads))
        .build()
    {
        Ok(pool) => pool.install(|| {
            (1..=last)
                .into_par_iter()
                .map_init(Tables::default, check)
                .try_reduce(Default::default, add)
        }),
        Err(_) => (1..=last)
            .try_fold((0, 0, None), |sum, record| add(sum, check(&mut Tables::default(), record)?)),
    };
    let damaged;
    (checked.rows, checked.rows_changed, damaged) = found?;
    checked.damage =
        damaged.map(|record| format!("block {record} of its undo log is missing or damaged"));
    Ok(checked)
}
