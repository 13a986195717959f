//! The surveys of publications that the gate before a drop needs. Each reads a whole table, so one
//! check makes it only once.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use parking_lot::Mutex;
use rusqlite::Connection;

use crate::db::crdt::crsqlite::numbers::{KeySlice, slices};
use crate::db::crdt::crsqlite::publication::{CellSet, Publication, RANGE_ROWS, Survey};
use crate::db::crdt::reader;
use crate::db::locks::LockWatch;
use crate::db::threads::{expect_application, leave_headroom};
use crate::db::{DbError, Splitter};
use crate::job::error::{Result, RunError};
use crate::job::monitor::{Monitor, Progress, Stage};
use crate::job::options::RunOptions;
use crate::job::pool::share;
use crate::job::read_gaps::ReadGaps;
use crate::job::state::ChangeRow;
use crate::job::{publication, threads};

/// By the number of the change.
#[derive(Default)]
pub(crate) struct Surveys(BTreeMap<i64, Surveyed>);

#[derive(Default)]
pub(super) struct Surveyed {
    /// What the publication still lacks.
    pub lacking: Survey,
    /// The rows that still need their sources.
    pub sources: Survey,
}

fn publication_of(conn: &Connection, change: &ChangeRow) -> Result<Publication, DbError> {
    let mut column = publication::of_change(conn, change)?;
    // A record that an earlier release has published can be repeated without the sources.
    column.repeats = false;
    Ok(column)
}

impl Surveys {
    /// Surveys the columns of `changes` for the file `id`, on all threads and in short snapshots.
    pub fn read_ahead(
        db: &Path,
        id: &str,
        changes: &[ChangeRow],
        options: &RunOptions,
        monitor: &dyn Monitor,
    ) -> Result<Self> {
        let mut all = BTreeMap::new();
        for change in changes {
            all.insert(change.n, survey_in_parallel(db, id, change, options, monitor)?);
        }
        Ok(Self(all))
    }

    pub(super) fn get(
        &mut self,
        conn: &Connection,
        change: &ChangeRow,
    ) -> Result<&Surveyed, DbError> {
        Ok(match self.0.entry(change.n) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => new.insert(Surveyed {
                lacking: publication_of(conn, change)?.survey(conn)?,
                sources: publication::survey_sources(conn, change)?,
            }),
        })
    }
}

#[expect(clippy::cast_precision_loss, reason = "a rate for people")]
fn survey_in_parallel(
    db: &Path,
    id: &str,
    change: &ChangeRow,
    options: &RunOptions,
    monitor: &dyn Monitor,
) -> Result<Surveyed> {
    let conn = reader(db)?;
    let column = publication_of(&conn, change)?;
    let of_sources = publication::of_sources(&conn, change)?;
    let mut splitter = Splitter::new(&column.table, RANGE_ROWS, None);
    let mut ranges = Vec::new();
    while let Some(range) = splitter.next_range(&conn)? {
        ranges.push((range, Mutex::new(Surveyed::default())));
    }
    let progress = Mutex::new(Progress {
        migration: id.to_owned(),
        phase: Stage::Preparing,
        rows_total: ranges.iter().map(|(range, _)| range.rows).sum(),
        ..Progress::default()
    });

    let gaps = ReadGaps::new(db);
    if LockWatch::new(db).neighbour().is_some() {
        expect_application();
    }
    let began = Instant::now();
    let readers = |tasks: usize| -> Result<Vec<_>, DbError> {
        (0..threads(options.tuning.threads).min(tasks)).map(|_| reader(db)).collect()
    };
    let begin_read = || {
        if options.cancel.load(Ordering::Relaxed) {
            return Err(RunError::Interrupted { doing: "checking the file" });
        }
        leave_headroom();
        Ok(gaps.begin_read())
    };

    // The clock table is read in its own order, because each row would need a random page of it.
    let keys: Vec<KeySlice> = slices((0, column.cr.last_number(&conn)?)).collect();
    let recorded = Mutex::new(CellSet::default());
    share::<_, _, RunError>(readers(keys.len())?, &keys, &|conn, slice| {
        let _reading = begin_read()?;
        let cells = column.recorded_in(conn, *slice)?;
        recorded.lock().add_found(&cells);
        Ok(())
    })?;
    let recorded = Arc::new(recorded.into_inner());

    share::<_, _, RunError>(readers(ranges.len())?, &ranges, &|conn, (range, found)| {
        let _reading = begin_read()?;
        found.lock().lacking = column.survey_lacking(conn, range, Arc::clone(&recorded))?;
        if let Some((column, sources)) = &of_sources {
            found.lock().sources = column.survey_sources(conn, range, sources)?;
        }
        let mut progress = progress.lock();
        progress.rows_done += range.rows;
        progress.rows_per_second = progress.rows_done as f64 / began.elapsed().as_secs_f64();
        if progress.rows_done < progress.rows_total {
            monitor.progress(&progress);
        }
        Ok(())
    })?;

    // In the order of the rows, because a message names the first ones.
    let mut all = Surveyed::default();
    for (_, found) in ranges {
        let Surveyed { lacking, sources } = found.into_inner();
        all.lacking += lacking;
        all.sources += sources;
    }
    Ok(all)
}
