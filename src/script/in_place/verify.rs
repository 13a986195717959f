//! Reads the stored rows back, and compares them with their *blocks*: the records of the undo log, which have one
//! *entry* for each written row. An entry has the row's key, and a *fingerprint*, which is a hash of the written
//! values. This module evaluates none of the statement's expressions.
//!
//! A run compares each block after its commit, on other threads. A row may differ from its block for only two reasons:
//! the application has written it since, or a later record of the log has the same key and is compared instead. If any
//! other row differs, the statement fails. An own fill has no blocks, and compares its [hashes](super::own_fill::hashes) instead.
//!
//! After the run, the triggers are gone and any row may have changed. `dotfill verify` then checks that the undo log is
//! intact, and counts the rows that no longer hold what was written.

mod changed;

use std::cell::RefCell;
use std::collections::HashMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use crossbeam::channel::Sender;
use parking_lot::Mutex;
use rusqlite::Connection;
use rusqlite::types::ValueRef;

use self::changed::{Changed, Compared};
use super::write::Writer;
use crate::analyse::{Batched, Verb};
use crate::db::foreign_keys::ForeignKey;
use crate::db::{self, DbError, Doing};
use crate::job::error::{Result, RunError};
use crate::job::panics::caught;
use crate::job::pool::share;
use crate::job::progress::LookOptions;
use crate::job::readers::Readers;
use crate::job::state::Phase;
use crate::job::state::proof::Proof;
use crate::job::verifiers::Verifiers;
use crate::migration::Migration;
use crate::runner::Runner;
use crate::runner::conflicts::left::shown;
use crate::runner::conflicts::rules::RowStates;
use crate::runner::log::block::{Block, Entry, Tables, UniformReader};
use crate::runner::reading::Reading;
use crate::statement::key::{Key, values};
use crate::statement::ledger::phase::not_finished;
use crate::statement::ledger::{Ledger, Record};

/// How many differing rows a thread collects before it searches the undo log for later records of those rows.
const SUSPECTS_MAX: usize = 1 << 16;

/// Returns the entries of `block` whose rows no longer match them. The flag is true if the row is missing.
fn differing<'b>(
    conn: &Connection,
    block: &'b Block,
    tables: &mut Tables,
) -> Result<Vec<(&'b Entry, bool)>, DbError> {
    let found = block.entries.iter().zip(block.read_back(conn, tables)?);
    let differs = |(entry, fingerprint): &(&Entry, Option<_>)| match block.shapes[entry.shape].verb
    {
        Verb::Delete => fingerprint.is_some(),
        // A row that a trigger has deleted in the same transaction has the default fingerprint.
        Verb::Insert | Verb::Update => fingerprint.unwrap_or_default() != entry.fingerprint,
    };
    Ok(found.filter(differs).map(|(entry, fingerprint)| (entry, fingerprint.is_none())).collect())
}

/// Decodes the block of a record. Returns `None` if the record is missing or damaged.
fn block_of(record: Option<Record>) -> Option<Block> {
    let record = record?;
    if record.is_rows {
        Block::decode(&record.data?)
    } else {
        record.data.map(|_| Block::default())
    }
}

/// The block with the number `record` in the undo log of migration `id`.
fn read_block(conn: &Connection, (id, ledger): (&str, &Ledger), record: i64) -> Result<Block> {
    block_of(ledger.record(conn, record)?).ok_or_else(|| damaged_block(id, record))
}

/// The error of migration `id` for the damaged block with the number `record`.
fn damaged_block(id: &str, record: i64) -> RunError {
    unverified(id, None, format!("block {record} of the undo log is damaged: restore a backup"))
}

fn unverified(id: &str, example: Option<String>, remedy: String) -> RunError {
    RunError::Unverified { migration: id.to_owned(), rows: 1, example, diverged: true, remedy }
}

fn uniform_block_of(record: Option<&Record>) -> Option<UniformReader> {
    UniformReader::decode(record.filter(|record| record.is_rows)?.data.as_deref()?)
}

/// A row that differs from its record in the undo log, although the application has not written it.
struct Suspect {
    record: i64,
    is_deleted: bool,
    key: Key,
}

/// The suspect rows, indexed by their table and their [`folded`] key.
type Suspects = HashMap<(String, Key), Suspect>;

/// Normalises `key`, so that all keys that a built-in collation can treat as equal give the same result.
fn folded(key: &Key) -> Key {
    let Key::Encoded(bytes) = key else { return key.clone() };
    let mut folded = Vec::new();
    for value in values(bytes) {
        match value {
            ValueRef::Text(text) => {
                db::encode(
                    ValueRef::Text(&text.trim_ascii_end().to_ascii_lowercase()),
                    &mut folded,
                );
            }
            value => db::encode(value, &mut folded),
        }
    }
    Key::Encoded(folded.as_slice().into())
}

/// What the verifying threads know about the statements whose rows they read back.
struct Verifier<'v> {
    id: &'v str,
    statements: &'v [&'v Batched],
    ledger: Ledger,
    marks: Vec<RowStates>,
    /// The foreign keys of the tables that the statements write. The list is empty unless the undo log keeps old
    /// values, whose parent rows a rollback needs.
    foreign_keys: Vec<ForeignKey>,
    has_orphan: AtomicBool,
}

impl Verifier<'_> {
    /// Whether a quick scan shows that all rows of a record hold what the record says. The scan applies only to a plain
    /// `UPDATE` that sets no foreign key; any other record gives false.
    fn is_confirmed_by_scan(
        &self,
        conn: &Connection,
        stored: Option<&Record>,
        tables: &mut Tables,
    ) -> Result<bool, DbError> {
        let Some(block) = uniform_block_of(stored) else { return Ok(false) };
        let mut referring = self.foreign_keys.iter().flat_map(|key| &key.columns);
        Ok(!referring.any(|(column, _)| block.shape.has_column(column))
            && block.is_confirmed(conn, tables)?)
    }

    /// Compares a record with its rows, and adds those that differ to `suspects`.
    fn compare(
        &self,
        conn: &Connection,
        record: i64,
        tables: &mut Tables,
        suspects: &mut Suspects,
    ) -> Result<()> {
        let stored = self.ledger.record(conn, record)?;
        if self.is_confirmed_by_scan(conn, stored.as_ref(), tables)? {
            return Ok(());
        }
        let block = block_of(stored).ok_or_else(|| damaged_block(self.id, record))?;
        if !self.has_orphan.load(Ordering::Relaxed)
            && block.may_have_orphan(conn, &self.foreign_keys)?
        {
            self.has_orphan.store(true, Ordering::Relaxed);
        }
        for (entry, is_missing) in differing(conn, &block, tables)? {
            let shape = &block.shapes[entry.shape];
            let Some(marks) = RowStates::of(&self.marks, &shape.table) else { continue };
            // A `REPLACE` in a trigger deletes a row without firing a trigger for it.
            let mut by_triggers = self
                .statements
                .iter()
                .flat_map(|statement| statement.effects.triggers.values())
                .filter_map(|writes| writes.get(shape.table.as_str()));
            let may_be_replaced = is_missing && by_triggers.any(|writes| writes.inserts);
            if !may_be_replaced && !marks.was_written(conn, &entry.key, is_missing)? {
                let suspect = Suspect {
                    record,
                    is_deleted: shape.verb == Verb::Delete,
                    key: entry.key.clone(),
                };
                suspects.insert((shape.table.to_string(), folded(&entry.key)), suspect);
            }
        }
        Ok(())
    }

    /// Removes each of the `suspects` (rows that differ from their record) that the statement itself has written again
    /// later, and fails if any suspect remains. The later record of such a row gets its own comparison.
    fn clear(&self, conn: &Connection, suspects: &mut Suspects) -> Result<()> {
        let Some(first) = suspects.values().map(|suspect| suspect.record).min() else {
            return Ok(());
        };
        for record in first..=self.ledger.last_record(conn)? {
            let block = read_block(conn, (self.id, &self.ledger), record)?;
            for entry in &block.entries {
                let shape = &block.shapes[entry.shape];
                // Fingerprints are taken at the end of a transaction. So within one record, only the entry of a deleted
                // row can be outdated.
                let is_outdated = |suspect: &Suspect| {
                    suspect.record < record
                        || suspect.record == record
                            && suspect.is_deleted
                            && shape.verb != Verb::Delete
                };
                for key in entry.keys() {
                    let row = (shape.table.to_string(), folded(key));
                    if suspects.get(&row).is_some_and(is_outdated) {
                        suspects.remove(&row);
                    }
                }
            }
            if suspects.is_empty() {
                break;
            }
        }
        let earliest = suspects.iter().min_by_key(|(_, suspect)| suspect.record);
        let Some(((name, _), suspect)) = earliest else { return Ok(()) };
        let table = RowStates::of(&self.marks, name).map(|marks| &marks.table);
        Err(unverified(
            self.id,
            Some(format!("{name}: {}", shown(conn, table, &suspect.key)?)),
            format!(
                "a program has written it without firing triggers: stop that program, then {} and run the file again",
                self.ledger.advise_undo(self.id)
            ),
        ))
    }
}

/// Runs `work` while other threads verify the undo blocks that it commits, and any that an earlier run has left
/// unverified. The returned flag is true if the old values in those blocks include foreign keys, and all the parent
/// rows that they refer to exist.
pub(crate) fn verifying<T>(
    runner: &mut Runner<'_, '_>,
    writer: &mut Writer<'_>,
    work: impl FnOnce(&mut Runner<'_, '_>, &mut Writer<'_>) -> Result<T>,
) -> Result<(T, bool)> {
    verifying_all(runner, &[writer.batched], |runner, to_verify| {
        writer.to_verify = Some(to_verify);
        // Drop the sender even after a panic, because the verifiers end only once it is gone.
        let done = caught("writing rows", || work(runner, writer));
        writer.to_verify = None;
        done
    })
}

/// Like [`verifying`], for several `statements` that share their transactions. `work` must send the id of each block
/// that it commits.
pub(super) fn verifying_all<T>(
    runner: &mut Runner<'_, '_>,
    statements: &[&Batched],
    work: impl FnOnce(&mut Runner<'_, '_>, Sender<i64>) -> Result<T>,
) -> Result<(T, bool)> {
    let (ledger, reading) = (runner.ledger.clone(), Reading::new(runner));
    let unverified = ledger.verified + 1..=ledger.last_record(runner.job.conn())?;
    let (id, marks) = (runner.job.id(), runner.marks.clone());
    let mut foreign_keys = ForeignKey::all(runner.job.conn())?;
    foreign_keys.retain(|key| {
        ledger.keeps_old_values()
            && statements
                .iter()
                .flat_map(|statement| statement.writes())
                .any(|(table, _)| *table == key.child)
    });
    let verifier = Verifier {
        id,
        statements,
        ledger,
        marks,
        foreign_keys,
        has_orphan: AtomicBool::new(false),
    };
    let verify = |record, (tables, suspects): &mut (Tables, Suspects)| {
        reading.snapshot(|conn| verifier.compare(conn, record, tables, suspects))?;
        if suspects.len() >= SUSPECTS_MAX {
            reading.snapshot(|conn| verifier.clear(conn, suspects))?;
        }
        Ok(())
    };
    let threads = (runner.job.threads() / 2).clamp(1, 8);
    let verifiers = Verifiers { threads, queue: None, leave: &reading.leave };
    let (value, states) = verifiers.run(&verify, |to_verify| {
        unverified.for_each(|record| _ = to_verify.send(record));
        let done = caught("writing rows", || work(runner, to_verify));
        runner.job.pace.wal.copy_now();
        done
    })?;
    for (_, mut suspects) in states.into_iter().filter(|(_, suspects)| !suspects.is_empty()) {
        reading.snapshot(|conn| verifier.clear(conn, &mut suspects))?;
    }
    Ok((value, !verifier.foreign_keys.is_empty() && !verifier.has_orphan.load(Ordering::Relaxed)))
}

/// The result of checking the undo log of a finished file.
#[derive(Clone, Debug, Default)]
pub struct Checked {
    pub proof: Proof,
    /// The number of rows that were read back, and how many of them have changed since they were written.
    pub rows: u64,
    pub rows_changed: u64,
    /// What is wrong with the undo log, if anything.
    pub damage: Option<String>,
}

/// Checks that the undo log of a finished file is intact, and counts the rows that have changed since.
pub fn verify_record(db: &Path, migration: &Migration, options: &LookOptions) -> Result<Checked> {
    let (id, readers) = (migration.id.as_str(), Readers::new(db));
    let (mut checked, log) = readers.read(|conn| {
        let conn = conn.unchecked_transaction().doing("begin a snapshot")?;
        let row = crate::job::state::MigrationRow::read(&conn, id)?
            .ok_or_else(|| RunError::never_run(id, db))?;
        crate::job::known::check_unedited(&row, migration)?;
        if !matches!(row.phase, Phase::Following | Phase::Closed) {
            return Err(not_finished(&conn, id, row.phase)?);
        }
        let mut checked = Checked { proof: Proof::read(&conn, id)?, ..Checked::default() };
        let ledger = Ledger::read(&conn, id)?;
        // Without an undo log, only the stored summary of the run's own verification is left to report.
        if row.phase == Phase::Closed
            || ledger.as_ref().is_some_and(|ledger| !ledger.settings.keeps_undo)
        {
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
    let check_cancel = || {
        if options.cancel.load(Ordering::Relaxed) {
            return Err(RunError::Interrupted { doing: "verifying" });
        }
        Ok(())
    };
    let threads = crate::job::readers(db, options.threads);
    let tables: Vec<RefCell<Tables>> = (0..threads.max(1)).map(|_| RefCell::default()).collect();
    let records = Mutex::new(Vec::new());
    share(tables, &(1..=last).collect::<Vec<_>>(), &|tables, record| -> Result<()> {
        check_cancel()?;
        let compared = readers
            .read(|conn| Ok(Compared::read(conn, &ledger, *record, &mut tables.borrow_mut())?))?;
        records.lock().push(compared);
        Ok(())
    })?;
    let mut records = records.into_inner();
    records.sort_by_key(|block| block.record);
    checked.rows = records.iter().map(|block| block.entries).sum();
    checked.damage = records
        .iter()
        .find(|block| block.position.is_none())
        .map(|block| format!("block {} of its undo log is missing or damaged", block.record));
    // The statements of a purge share their batches, so their records are interleaved, and must be sorted to group them
    // by statement.
    records.sort_by_key(|block| block.position);
    for statement in records.chunk_by(|block, next_block| block.position == next_block.position) {
        let differing = statement.iter().map(|block| block.differing).sum();
        if !statement.iter().any(|block| block.may_repeat_keys) {
            checked.rows_changed += differing;
            continue;
        }
        for mut changed in Changed::shares(differing) {
            for compared in statement.iter().skip_while(|block| block.differing == 0) {
                check_cancel()?;
                readers.read(|conn| Ok(changed.add(conn, &ledger, compared.record)?))?;
            }
            checked.rows_changed += changed.count();
        }
    }
    Ok(checked)
}
