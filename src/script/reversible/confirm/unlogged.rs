//! Keeps the rollback of a `--reversible` file from taking effect (its *switch*) if the application has written without
//! firing triggers since that rollback was prepared. Triggers record all other writes in a *log* for each table, from
//! which the rollback replays them.
//!
//! The checksums in [`sums`] show whether there was such a write before a snapshot. A [`CellWatch`], which finds
//! changed rows by comparing the pages that the WAL names, begins before that snapshot, and lasts until the switch.
//! Each changed row that the watch finds must have an entry in its table's log. If one has none, the checksums are
//! computed again, and they decide whether the rollback may continue.

use std::collections::HashSet;

use rusqlite::Connection;

use super::{Subject, WHAT};
use crate::db::quote::{list, shown};
use crate::db::{DbError, Sql};
use crate::job::error::{Result, RunError};
use crate::reversible::log::{Log, Side};
use crate::reversible::{blocked, is_same, sums};
use crate::runner::Runner;
use crate::runner::unlogged::{CellWatch, Changed, LoggedTable};
use crate::statement::key::Key;

/// How often the watch may begin (`BEGINNINGS_MAX`), and how often it may refuse the switch (`REFUSALS_MAX`), before
/// the rollback stops.
const BEGINNINGS_MAX: u32 = 4;
const REFUSALS_MAX: u32 = 100;

pub(super) struct Watch<'w> {
    subject: &'w Subject<'w>,
    /// The logs of the watched tables, each with the positions of the columns to watch.
    tables: Vec<(&'w Log, Vec<usize>)>,
    cells: Option<CellWatch>,
    /// For each log, the rowid of its last entry before `cells` last read the tables' state. Later entries must explain
    /// the changes that it finds.
    ends: Vec<i64>,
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
                rollback.patched.iter().any(|patch| is_same(&patch.table, &pairing.table.name))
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
        let mut watch =
            Self { subject, tables, cells: None, ends: Vec::new(), beginnings: 0, refusals: 0 };
        watch.begin_again(runner).map(|()| watch)
    }

    fn begin_again(&mut self, runner: &mut Runner<'_, '_>) -> Result<()> {
        let Subject { down, rollback, .. } = self.subject;
        (self.cells, self.ends) = (None, self.read_ends(runner.job.conn())?);
        let watched = self.tables.iter().map(|(log, columns)| {
            let names: Vec<String> =
                columns.iter().map(|column| log.columns[*column].clone()).collect();
            LoggedTable::of_cells(&log.table, &names)
        });
        self.cells = CellWatch::begin(runner.job, &down.equipment, watched.collect())?;

        let logs: Vec<&Log> = self.tables.iter().map(|(log, _)| *log).collect();
        let present = sums::read(runner, down.names, &logs)?;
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
        let ends = self.read_ends(runner.job.conn())?;
        match cells.sweep(runner.job)? {
            Some(changed) if self.are_logged(runner.job.conn(), &changed)? => {
                for (at, keys) in changed.into_iter().enumerate() {
                    cells.note(runner.job.conn(), at, keys)?;
                }
                self.ends = ends;
                Ok(())
            }
            _ => self.begin_again(runner),
        }
    }

    /// Whether the logs have all rows that were written since the last [`Self::catch_up`], so that the rollback may
    /// switch. If not, the caller must call `catch_up` again. The caller holds the write lock.
    pub fn admits(&mut self, conn: &Connection) -> Result<bool> {
        let Some(cells) = &self.cells else { return Ok(true) };
        if cells.check(conn)?.map_or(Ok(false), |changed| self.are_logged(conn, &changed))? {
            return Ok(true);
        }
        self.refusals += 1;
        if self.refusals > REFUSALS_MAX { Err(self.undecided()) } else { Ok(false) }
    }

    fn read_ends(&self, conn: &Connection) -> Result<Vec<i64>, DbError> {
        let last = |log: &Log| format!("SELECT coalesce(max(rowid), 0) FROM main.{}", log.name);
        self.tables.iter().map(|(log, _)| conn.value(WHAT, &last(log), [])).collect()
    }

    fn are_logged(&self, conn: &Connection, changed: &Changed) -> Result<bool, DbError> {
        for (((log, _), end), keys) in self.tables.iter().zip(&self.ends).zip(changed) {
            if keys.is_empty() {
                continue;
            }
            let columns = log.scan_columns();
            let [old, new] = [Side::Old, Side::New].map(|side| {
                let position = list(columns.iter().map(|column| side.column(*column)));
                format!("SELECT {position} FROM main.{} WHERE rowid > ?1", log.name)
            });
            let logged = conn.all(WHAT, &format!("{old} UNION ALL {new}"), [end], |row| {
                Ok(Key::in_row(row, 0..columns.len()))
            })?;
            let logged: HashSet<Key> = logged.into_iter().collect();
            if !keys.iter().all(|key| logged.contains(&Key::at(key))) {
                return Ok(false);
            }
        }
        Ok(true)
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
