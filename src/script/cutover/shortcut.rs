//! What the shortcuts share. A *shortcut* lets a cut-over read a table where it would otherwise copy it.
//!
//! The plan proposes one, but only the rows show whether it applies. If it does not, the cut-over begins again with copies.

use std::sync::OnceLock;
use std::sync::atomic::Ordering::Relaxed;

use super::slice::SliceRunner;
use super::slice::input::SliceLimit;
use super::tables::rows::RowBuffer;
use super::{pace, state};
use crate::compat::Release;
use crate::db::{Position, Range, Splitter, Table};
use crate::job::error::{Result, RunError};
use crate::job::options::RunOptions;
use crate::job::ordered::{HandOut, ordered};
use crate::job::session::Committed;
use crate::job::thresholds::thresholds;
use crate::script::ledger::Ledger;
use crate::script::runner::Runner;

/// Whether a plan may take a shortcut.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shortcuts {
    ForLargeTables,
    /// An earlier run has taken one.
    Begun,
    Forbidden,
}

impl Shortcuts {
    /// The way back and skipped rows need copies, and a cut-over that has begun with copies keeps them.
    pub fn of_file(ledger: &Ledger, options: &RunOptions) -> Self {
        let begun = ledger.cutover.as_ref().filter(|state| state.is_open());
        match begun {
            _ if ledger.is_reversible || options.sql.skip_errors || !ledger.done.is_empty() => {
                Self::Forbidden
            }
            Some(state) if state.takes_shortcut => Self::Begun,
            None if !Release::Fourth.is_selected() => Self::ForLargeTables,
            _ => Self::Forbidden,
        }
    }

    /// Whether a table of `rows` rows may take one.
    pub fn allow(self, rows: u64) -> bool {
        match self {
            Self::ForLargeTables => rows > thresholds().copied_rows,
            Self::Begun => true,
            Self::Forbidden => false,
        }
    }
}

/// Remembers why the shortcut of a plan does not apply.
#[derive(Debug, Default)]
pub(crate) struct Verdict(OnceLock<&'static str>);

impl Verdict {
    /// Returns an error that ends the stages. `why` follows "because".
    pub fn abandon(&self, why: &'static str) -> RunError {
        self.0.get_or_init(|| why);
        RunError::SchemaChanged
    }

    pub fn why_abandoned(&self) -> Option<&'static str> {
        self.0.get().copied()
    }
}

/// The rows of a table that are still to be read.
pub(super) struct Ranges<'t> {
    pub table: &'t Table,
    pub after: Option<Position>,
    pub rows_max: u64,
}

type Search<'f> = &'f (dyn Fn(&Range, &SliceLimit) -> Result<RowBuffer> + Sync);
type Save<'f> = &'f mut dyn FnMut(&mut Runner<'_, '_>, &Range, &RowBuffer) -> Result<Committed<()>>;

impl Ranges<'_> {
    /// Runs `search` for each range on all cores, and has `save` commit its result in key order. The rows count against
    /// `--stage` and `--rows-per-second` like copied ones.
    pub fn scan(
        &self,
        runner: &mut Runner<'_, '_>,
        slices: &SliceRunner<'_>,
        search: Search<'_>,
        save: Save<'_>,
    ) -> Result<()> {
        let (tuning, limit) = (runner.job.pace.tuning(), SliceLimit::default());
        let percent = tuning.stage_percent.map(|_| state::of(runner).rows().1 / 100);
        let bounds = [percent, tuning.rows_per_second.map(|rows| rows / 10)];
        let rows = bounds.into_iter().flatten().fold(self.rows_max, u64::min).max(1);
        let cut = |hand_out: HandOut<'_, Range>| {
            let splitter = Splitter::new(self.table, rows, self.after.clone()).weighing(8);
            slices.readers.split(splitter, hand_out).map(drop)
        };
        let work = |range: Range| {
            // The splitter may only have estimated them.
            let rows = slices.readers.read(|conn| Ok(range.count(conn, self.table)?))?;
            search(&range, &limit).map(|found| (Range { rows, ..range }, found))
        };
        let threads = runner.job.threads_beside_writers();
        std::thread::scope(|scope| {
            let mut results = ordered(scope, (threads, threads + 2), &cut, &work)?;
            let saved = (|| loop {
                pace::await_next(runner.job, &mut results)?;
                let Some((range, found)) = results.next().transpose()? else { return Ok(()) };
                runner.job.turn()?;
                let committed = save(runner, &range, &found)?;
                runner.job.pace.after_transaction(committed, range.rows);
                super::copy::count_passed(runner, range.rows);
            })();
            limit.leave.store(true, Relaxed);
            saved
        })
    }
}
