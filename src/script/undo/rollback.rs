//! Rolls a SQL file back: goes through its undo log from the end, in batches. A record is deleted, or says how many of
//! its entries are done, in the transaction that undoes them.

use std::time::{Duration, Instant};

use rusqlite::Connection;

use super::block::Block;
use super::restore::{ROLLBACK, Restored, Restorer};
use super::schema_undo::Inverse;
use crate::db::{self, DbError, Sql};
use crate::job::Job;
use crate::job::error::{Result, RunError};
use crate::job::monitor::Stage;
use crate::job::report::Cleared;
use crate::job::state::{self, ChangeRow, MigrationRow, Phase};
use crate::script::analyse::Verb;
use crate::script::analyse::connection::enforce_foreign_keys;
use crate::script::ledger::{Ledger, Record};
use crate::script::run::Runner;

/// The rows that stay which the result names; `--left` lists all.
const EXAMPLES: usize = 10;

/// How often entries that wait for others are tried again, while that helps.
const RETRIES: u32 = 16;

/// Why a file cannot be rolled back, if it cannot.
pub(crate) fn why_final(conn: &Connection, ledger: &Ledger) -> Result<Option<String>, DbError> {
    if let Some(line) = ledger.dropped_at {
        return Ok(Some(format!("its statement in line {line} has dropped a table or a column")));
    }
    if !ledger.keeps_undo {
        return Ok(Some("it ran with --no-undo".to_owned()));
    }
    if let Some(table) = ledger.missing_table(conn)? {
        return Ok(Some(format!("table {table} was dropped")));
    }
    let (mut restorer, mut position) = (Restorer::new(conn)?, None);
    // The blocks of one statement have the same shapes.
    let firsts = format!(
        "SELECT min(id) FROM {} WHERE kind = 'rows' GROUP BY position",
        ledger.table("undo")
    );
    for id in conn.all("read the undo log", &firsts, [], |row| row.get(0))? {
        let block = ledger.record(conn, id)?.and_then(|record| Block::decode(&record.data?));
        for shape in
            block.iter().flat_map(|block| &block.shapes).filter(|shape| shape.verb != Verb::Delete)
        {
            if let Some(table) = restorer.tables.fitting(conn, shape)?
                && ledger.was_renumbered(conn, table)?
            {
                position = Some(table.sql());
            }
        }
    }
    Ok(position.map(|table| {
        format!("a VACUUM or a restored dump may have renumbered the rows of {table}")
    }))
}

/// Rolls a file back under its lease, and says in `cleared` what it has done.
pub(crate) fn rollback(job: &mut Job<'_>, cleared: &mut Cleared) -> Result<()> {
    let id = job.id();
    let ledger = Ledger::read(job.conn(), id)?;
    let why = match (job.phase()?, &ledger) {
        (Some(Phase::RolledBack), Some(ledger)) => {
            return Ok(list_left(job.conn(), ledger, cleared)?);
        }
        (Some(Phase::Closed), _) => Some("it is closed".to_owned()),
        (_, Some(ledger)) => why_final(job.conn(), ledger)?,
        (_, None) => (!ChangeRow::of(job.conn(), id)?.is_empty())
            .then(|| "its undo log was dropped".to_owned()),
    };
    if let Some(why) = why {
        let remedy = format!(
            "restore a backup, or undo it with a new file; `dotfill forget {id} --db FILE` ends it and keeps the rows as they are"
        );
        return Err(RunError::refused(id, format!("it cannot be rolled back: {why}"), remedy));
    }
    if let Some(ledger) = ledger {
        let mut runner = Runner::new(job, ledger)?;
        // Refused before the first write if it cannot be replicated.
        runner.route(
            ChangeRow::of(runner.job.conn(), id)?
                .iter()
                .any(|change| change.counters.change_records_written > 0),
        )?;
        runner.retry_on_schema_change(|runner| undo_all(runner, cleared))?;
        list_left(runner.job.conn(), &runner.ledger, cleared)?;
    }
    let detail = [format!("{} rows restored", cleared.removed)]
        .into_iter()
        .chain(cleared.kept.clone())
        .collect::<Vec<_>>()
        .join("; ");
    job.session.transact_again(|conn| {
        ChangeRow::of(conn, id)?.iter().try_for_each(|change| change.remove(conn))?;
        MigrationRow::set_phase(conn, id, Phase::RolledBack, None)?;
        crate::script::history::roll_back(conn, id)?;
        Ok(state::event(conn, id, "rolled-back", &detail)?)
    })?;
    Ok(())
}

fn list_left(conn: &Connection, ledger: &Ledger, cleared: &mut Cleared) -> Result<(), DbError> {
    let (mut rows, mut named) = (ledger.count_left(conn, ROLLBACK)?.0, 0);
    ledger.each_left(conn, &mut |row| {
        if row.line == 0 && row.table.is_empty() {
            cleared.kept.push(row.reason);
        } else if row.line == 0 && named < EXAMPLES {
            cleared
                .kept
                .push(db::quote::shown(&format!("{} ({}): {}", row.table, row.key, row.reason)));
            (rows, named) = (rows - 1, named + 1);
        }
        row.line == 0
    })?;
    cleared.kept.extend((rows > 0).then(|| format!("{rows} more rows; --left FILE lists all")));
    Ok(())
}

fn undo_all(runner: &mut Runner<'_, '_>, cleared: &mut Cleared) -> Result<()> {
    let id = runner.job.id();
    runner.marks.clear();
    runner.transact(|conn, ledger| {
        ledger.follows = false;
        ledger.unwatch_all(conn)?;
        Ok(MigrationRow::set_phase(conn, id, Phase::RollingBack, None)?)
    })?;
    crate::script::end::empty_in_batches(runner, &runner.ledger.table("staged"))?;
    crate::script::copy::clean_up(runner.job, true)?;
    let total = ChangeRow::rows_written(runner.job.conn(), id)?;
    runner.job.pace.stage(Stage::Clearing, 0, total);
    let (db, kicked) = (runner.job.db.clone(), runner.job.pace.wal.kicked());
    crate::job::wal::checkpointing(&db, &kicked, || {
        let mut restorer = Restorer::new(runner.job.conn())?;
        while let Some(record) = runner
            .ledger
            .record(runner.job.conn(), runner.ledger.last_record(runner.job.conn())?)?
        {
            let damaged = || {
                RunError::refused(
                    id,
                    format!("block {} of its undo log is damaged", record.id),
                    "restore a backup",
                )
            };
            let data = record.data.as_deref().ok_or_else(damaged)?;
            if runner.job.conn().setting::<bool>("foreign_keys")? != record.foreign_keys {
                enforce_foreign_keys(runner.job.conn(), record.foreign_keys)?;
            }
            if record.is_rows {
                let mut block = Block::decode(data).ok_or_else(damaged)?;
                block.entries.retain(|entry| {
                    !runner.ledger.is_discarded(&block.shapes[entry.shape].table, record.id)
                });
                undo_block(runner, &mut restorer, (&record, &block), cleared)?;
            } else {
                undo_schema(
                    runner,
                    &record,
                    &serde_json::from_slice(data).map_err(|_| damaged())?,
                )?;
                restorer = Restorer::new(runner.job.conn())?;
            }
        }
        Ok(())
    })
}

/// Records that the last `undone` of a record's `entries` are dealt with.
fn save(
    conn: &Connection,
    ledger: &Ledger,
    record: &Record,
    undone: usize,
    entries: usize,
) -> Result<(), DbError> {
    let (what, log) = ("write the checkpoint", ledger.table("undo"));
    if undone < entries {
        return conn
            .run(what, &format!("UPDATE {log} SET undone = ?2 WHERE id = ?1"), (record.id, undone))
            .map(drop);
    }
    conn.run(what, &format!("DELETE FROM {log} WHERE id = ?1"), [record.id]).map(drop)
}

fn undo_schema(runner: &mut Runner<'_, '_>, record: &Record, inverse: &Inverse) -> Result<()> {
    runner.route(false)?;
    runner.job.turn()?;
    let done = runner.transact(|conn, ledger| {
        if let Some(reason) = inverse.apply(conn)? {
            let stays = crate::script::LeftRow {
                line: 0,
                table: String::new(),
                key: record.id.to_string(),
                reason,
                matches: None,
            };
            ledger.leave(conn, ROLLBACK, &stays)?;
        }
        Ok(save(conn, ledger, record, 0, 0)?)
    })?;
    runner.job.pace.after_share(done, 0);
    Ok(())
}

fn undo_block(
    runner: &mut Runner<'_, '_>,
    restorer: &mut Restorer,
    (record, block): (&Record, &Block),
    cleared: &mut Cleared,
) -> Result<()> {
    let (mut undone, mut suspects, mut refusal) = (record.undone, u64::MAX, None::<String>);
    let is_replicated = |shape: &super::block::Shape| {
        crate::db::crdt::crsqlite::CrTable::exists(runner.job.conn(), &shape.table).unwrap_or(true)
    };
    runner.route(block.shapes.iter().any(is_replicated))?;
    let records = block.shapes.iter().map(|shape| shape.columns.len() as u64).max().unwrap_or(1);
    loop {
        let rows = runner.job.turn()?.min(suspects).min(runner.route.rows_max(runner.job, records));
        let (ledger, time) = (&runner.ledger, runner.job.pace.share().time);
        let (mut tried, may_wait) = (0, suspects >= block.entries.len() as u64);
        let done = runner.route.transact(runner.job, ledger, |conn| {
            let rest = &block.entries[..block.entries.len().saturating_sub(undone)];
            let count = match refusal.take().zip(rest.last()) {
                Some((why, entry)) => restorer
                    .leave(conn, ledger, block, entry, why)
                    .map(|()| tried = 1)
                    .map(|()| 0)?,
                None => undo_entries(
                    conn,
                    (restorer, ledger),
                    (block, rest),
                    (rows, time, may_wait),
                    &mut tried,
                )?,
            };
            save(conn, ledger, record, undone + tried, block.entries.len())?;
            Ok(count)
        });
        match done {
            // A deferred constraint, or a trigger that rolls back, does not name its row.
            Err(RunError::TakenBack { message }) if tried <= 1 => refusal = Some(message),
            Err(RunError::TakenBack { .. }) => suspects = tried as u64 / 2,
            done => {
                let Some(done) = done? else { continue };
                cleared.removed += runner.job.pace.after_batch(done, tried as u64, 0);
                runner.job.pace.passed(tried as u64);
                (undone, suspects) = (undone + tried, suspects.saturating_mul(2));
                if undone >= block.entries.len() {
                    return Ok(());
                }
            }
        }
    }
}

/// Undoes the last of `entries`: `rows` of them, for about `time`. While an entry waits for others and `may_wait`, it continues
/// beyond that. Counts them in `tried`, and returns how many were restored.
fn undo_entries(
    conn: &Connection,
    (restorer, ledger): (&mut Restorer, &Ledger),
    (block, entries): (&Block, &[super::block::Entry]),
    (rows, time, may_wait): (u64, Duration, bool),
    tried: &mut usize,
) -> Result<u64, DbError> {
    let (began, mut count, mut waiting) = (Instant::now(), 0, Vec::new());
    let mut attempt = |entry, waiting: &mut Vec<_>| {
        match restorer.restore(conn, ledger, block, entry)? {
            Restored::Yes => count += 1,
            // The children of a deleted row whose unique key is taken must not be restored meanwhile.
            Restored::NotYet(why)
                if block.shapes[entry.shape].verb != Verb::Delete
                    || why.starts_with("FOREIGN KEY") =>
            {
                waiting.push((entry, why));
            }
            Restored::No(why) | Restored::NotYet(why) => {
                restorer.leave(conn, ledger, block, entry, why)?;
            }
        }
        Ok::<_, DbError>(())
    };
    for entry in entries.iter().rev() {
        let is_enough = *tried as u64 >= rows || *tried > 0 && began.elapsed() > time;
        if is_enough && (waiting.is_empty() || !may_wait) {
            break;
        }
        *tried += 1;
        attempt(entry, &mut waiting)?;
    }
    for _ in 0..RETRIES {
        let before = std::mem::take(&mut waiting);
        before.iter().rev().try_for_each(|(entry, _)| attempt(entry, &mut waiting))?;
        if waiting.len() == before.len() {
            break;
        }
    }
    waiting
        .into_iter()
        .try_for_each(|(entry, why)| restorer.leave(conn, ledger, block, entry, why))?;
    Ok(count)
}
