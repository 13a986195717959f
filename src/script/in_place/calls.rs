//! Statements that call the user's functions: keeping the workers busy, telling whether the workers
//! or the writer limit the pace, and saving the answers of a statement that is evaluated whole.

use std::sync::Arc;
use std::time::{Duration, Instant};

use rusqlite::Connection;

use crate::db::{self, DbError, Sql};
use crate::function::{AskOptions, Calls, Functions, Journal, Work};
use crate::job::Job;
use crate::job::error::Result;
use crate::job::monitor::Bottleneck;
use crate::runner::Runner;
use crate::runner::log::block::{compress, decompress};
use crate::runner::reading::Reading;
use crate::statement::ledger::Ledger;

/// The most readers of a statement with calls. They mostly wait, and each can keep many workers busy.
const READERS_MAX: usize = 8;
/// The time over which waiting is compared with writing.
const COMPARE_TIME: Duration = Duration::from_secs(1);

/// How ranges are cut so that no worker is idle, and little is computed ahead of the writer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Supply {
    pub readers: usize,
    /// The batches of calls that one range should have.
    pub batches: u64,
}

impl Supply {
    pub fn new(functions: &Functions) -> Self {
        let readers = (functions.workers() + 2).min(READERS_MAX);
        Self { readers, batches: 2 * functions.workers().div_ceil(readers) as u64 }
    }

    /// The rows of the next range, after one of `rows` rows has needed `work`.
    #[expect(
        clippy::cast_precision_loss,
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "an estimate; without calls it is the largest number"
    )]
    pub fn rows(self, rows: u64, work: Work) -> u64 {
        ((rows * self.batches) as f64 / work.batches).round() as u64
    }
}

/// Compares the time in which the writer waits for proposals with the time in which it stores them.
#[derive(Debug)]
pub(crate) struct Balance {
    since: Instant,
    pub waiting: Duration,
    pub writing: Duration,
}

impl Balance {
    pub fn new() -> Self {
        Self { since: Instant::now(), waiting: Duration::ZERO, writing: Duration::ZERO }
    }

    /// Reports the result now and then, and begins again.
    pub fn report(&mut self, runner: &mut Runner<'_, '_>) -> Result<()> {
        if self.since.elapsed() < COMPARE_TIME {
            return Ok(());
        }
        let Self { waiting, writing, .. } = std::mem::replace(self, Self::new());
        // A writer that is never idle still spends some time taking proposals.
        let waits = waiting > writing / 4;
        let is_limited = runner.job.pace.tuning().rows_per_second.is_some()
            && runner.job.options.functions.take_was_limited();
        let bottleneck = match (is_limited, waits) {
            (true, _) => Bottleneck::RateLimit,
            (false, true) => Bottleneck::Functions,
            (false, false) => Bottleneck::Writer,
        };
        record(runner, Some(bottleneck))
    }
}

/// Shows what limits the pace in the progress, and stores it for `status` if it has changed.
pub(crate) fn record(runner: &mut Runner<'_, '_>, bottleneck: Option<Bottleneck>) -> Result<()> {
    runner.job.pace.set_bottleneck(bottleneck);
    if runner.ledger.current().is_some_and(|current| current.bottleneck != bottleneck) {
        runner.transact(|_, ledger| {
            if let Some(current) = ledger.current_mut() {
                current.bottleneck = bottleneck;
            }
            Ok(())
        })?;
    }
    Ok(())
}

/// What last limited the pace of the statement that has begun, if it calls functions.
pub fn bottleneck(conn: &Connection, id: &str) -> Result<Option<Bottleneck>, DbError> {
    Ok(Ledger::read(conn, id)?.and_then(|ledger| ledger.current()?.bottleneck))
}

/// Evaluates the whole statement at `position` with `pass`. No row is stored before its last call, so the answers are
/// saved as they come, and those of an earlier run are used again.
pub(crate) fn evaluate_whole<T: Send>(
    runner: &mut Runner<'_, '_>,
    reading: &Reading,
    (position, calls): (usize, &Calls),
    pass: impl FnMut(&Connection) -> Result<T> + Send,
) -> Result<T> {
    let (table, journal) = (runner.ledger.table("answers"), Arc::new(Journal::default()));
    let options = AskOptions { journal: Some(Arc::clone(&journal)), ..reading.ask_options() };
    let mut resolver = calls.resolver(options);
    if !calls.is_empty() {
        record(runner, Some(Bottleneck::Functions))?;
        let sql = format!("SELECT data FROM {table} WHERE position = ?1");
        let restored = reading.long_snapshot(runner, |conn| {
            let mut restored = Ok(0);
            db::each_row(conn, ("read saved answers", &sql), [position], &mut |row| {
                let block = row.get_ref(0)?.as_blob().ok().and_then(decompress).unwrap_or_default();
                let before = *restored.as_ref().unwrap_or(&0);
                restored = resolver.restore(&block).map(|answers| before + answers);
                Ok(restored.is_ok())
            })?;
            Ok(restored?)
        })?;
        runner.job.pace.passed(restored);
    }
    let sql = format!("INSERT INTO {table} VALUES (?1, ?2)");
    let save = |job: &mut Job<'_>, keeps_pace: bool| {
        for _ in 0..journal.blocks() {
            if keeps_pace {
                job.turn()?;
            }
            let Some((block, answers)) = journal.take() else { break };
            let row = (position, compress(&block)?);
            let done = job
                .session
                .transact(|conn| Ok(conn.run("save answers", &sql, (row.0, &row.1))?))?;
            job.pace.after_commit(done, None);
            job.pace.passed(answers);
        }
        job.options.functions.limit(job.pace.tuning().rows_per_second);
        Ok(())
    };
    let evaluated = reading.resolve_long(runner, &mut resolver, &mut |job| save(job, true), pass);
    let saved = save(runner.job, false);
    evaluated.and_then(|value| saved.map(|()| value))
}

/// Deletes the answers that [`evaluate_whole`] has saved, once the statement's proposals are stored.
pub(crate) fn discard_answers(runner: &mut Runner<'_, '_>) -> Result<()> {
    runner.empty_in_batches(&runner.ledger.table("answers"))
}
