//! Keeps the rollback of a `--reversible` file from taking effect (its *switch*) if the application has written without
//! firing triggers since that rollback was prepared. Triggers record all other writes in a *log* for each table, from
//! which the rollback replays them.
//!
//! The checksums in [`sums`] show whether there was such a write before a snapshot. A [`CellWatch`], which finds
//! changed rows by comparing the pages that the WAL names, observes that snapshot, and lasts until the switch.
//! The entries in the logs must add up to each change that the watch finds. Otherwise the checksums are computed again,
//! and they decide whether the rollback may continue.

use rusqlite::Connection;

use super::Subject;
use crate::db::quote::{ident, list, shown};
use crate::job::error::{Result, RunError};
use crate::reversible::log::{Log, Side};
use crate::reversible::{blocked, sums};
use crate::runner::Runner;
use crate::runner::unlogged::{self, CellWatch, Changed, LoggedTable};

/// How often the watch may begin (`BEGINNINGS_MAX`), and how often it may refuse the switch (`REFUSALS_MAX`), before
/// the rollback stops.
const BEGINNINGS_MAX: u32 = 4;
const REFUSALS_MAX: u32 = 100;

pub(super) struct Watch<'w> {
    subject: &'w Subject<'w>,
    /// The logs of the watched tables, each with the positions of the columns to watch.
    tables: Vec<(&'w Log, Vec<usize>)>,
    cells: Option<CellWatch>,
    beginnings: u32,
    refusals: u32,
}

impl<'w> Watch<'w> {
    pub fn begin(runner: &mut Runner<'_, '_>, subject: &'w Subject<'w>) -> Result<Self> {
        let Subject { down, rollback, .. } = subject;
        let is_patched = |log: &Log| {
            let mut former =
                down.old.iter().filter(|pairing| pairing.carrier == down.logged(&log.table.name));
            former.any(|pairing| {
                rollback.patched.iter().any(|patch| patch.table == pairing.table.name)
            })
        };
        let mut tables = Vec::new();
        for log in sums::list_changed(down.kept, down.new.iter().map(|new_table| &new_table.log)) {
            // The rollback may *patch* a table from before the file, by applying the logged writes to it, instead of
            // computing a copy. Watch every column then: the patched rows would lack a write without triggers, while
            // the indexes that the table takes over would include it.
            if is_patched(log) {
                tables.push((log, (0..log.table.stored_columns().count()).collect()));
            } else if !rollback.accepts_loss {
                tables.push((log, sums::list_exposed(down, log)));
            }
        }
        let mut watch = Self { subject, tables, cells: None, beginnings: 0, refusals: 0 };
        watch.begin_again(runner).map(|()| watch)
    }

    fn begin_again(&mut self, runner: &mut Runner<'_, '_>) -> Result<()> {
        let Subject { down, rollback, .. } = self.subject;
        self.cells = None;
        let watched = self.tables.iter().map(|(log, columns)| describe(log, columns));
        self.cells = CellWatch::begin(runner.job, &down.equipment, watched.collect())?;

        let logs: Vec<&Log> = self.tables.iter().map(|(log, _)| *log).collect();
        let present = sums::read(runner, down.names, &logs, self.cells.as_ref())?;
        let write = self.tables.iter().find_map(|(log, columns)| {
            sums::describe_write(log, columns, [rollback.sums.as_ref()?, &present])
        });
        if let Some(write) = write {
            let problem = format!(
                "during the rollback, {} with triggers off or through a BLOB handle",
                shown(&write)
            );
            return Err(blocked(down.id, problem, "end such writes, and repeat the command"));
        }
        self.beginnings += 1;
        if self.beginnings > BEGINNINGS_MAX { Err(self.undecided()) } else { Ok(()) }
    }

    /// Reads the latest writes without the lock, so that [`Self::admits`] is short.
    pub fn catch_up(&mut self, runner: &mut Runner<'_, '_>) -> Result<()> {
        let Some(cells) = &self.cells else { return Ok(()) };
        if is_explained(cells.sweep(runner.job)?) { Ok(()) } else { self.begin_again(runner) }
    }

    /// Whether the logs have all writes since the last [`Self::catch_up`], so that the rollback may
    /// switch. If not, the caller must call `catch_up` again. The caller holds the write lock.
    pub fn admits(&mut self, conn: &Connection) -> Result<bool> {
        let Some(cells) = &self.cells else { return Ok(true) };
        if is_explained(cells.check(conn)?) {
            return Ok(true);
        }
        self.refusals += 1;
        if self.refusals > REFUSALS_MAX { Err(self.undecided()) } else { Ok(false) }
    }

    fn undecided(&self) -> RunError {
        let problem =
            "dotfill cannot tell whether all of the latest writes have fired its triggers";
        blocked(
            self.subject.down.id,
            problem,
            "repeat the command while the application writes less",
        )
    }
}

/// Describes the watch of the `columns` with these numbers in the table of `log`.
fn describe(log: &Log, columns: &[usize]) -> LoggedTable {
    let names: Vec<String> = columns.iter().map(|column| log.columns[*column].clone()).collect();
    let cells = LoggedTable::of_cells(&log.table, &names);
    let linking =
        (0..log.columns.len()).filter(|at| cells.linking.contains(&ident(&log.columns[*at])));
    let image: Vec<usize> = log.scan_columns().into_iter().chain(linking).collect();
    let images =
        list([Side::Old, Side::New].map(|side| list(image.iter().map(|at| side.column(*at)))));
    LoggedTable { log: unlogged::Log::Values { name: log.name.clone(), images }, ..cells }
}

fn is_explained(changed: Option<Changed>) -> bool {
    changed.is_some_and(|tables| tables.iter().all(Vec::is_empty))
}
