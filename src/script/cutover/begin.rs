//! Creates the tables and triggers of a cut-over, or continues with those of an earlier run.
//!
//! The triggers log the application's writes, so that the table copies can *catch up* with them. If many logged writes
//! are waiting, and they cover over a third of the source rows, a run begins the copies again instead. A file that
//! calls the user's functions always catches up.

use std::collections::BTreeSet;

use rusqlite::Connection;

use super::analyse::file::PlannedFile;
use super::analyse::survey::Survey;
use super::special::counters::Counters;
use super::special::{assigned_ids, inherited_indexes, instant, utf16};
use super::state::{
    self, CopyProgress, Scope, State, UnchangedIndexes, VERSION, VERSION_WITHOUT_MARKS,
};
use super::tables::CutoverTables;
use super::verify::drift;
use super::{clean_up, copy};
use crate::analyse::rehearse::Step;
use crate::connection::{Equipment, read_clock, set_instant};
use crate::db::Sql;
use crate::job::error::Result;
use crate::job::pace::Batch;
use crate::proof::Measured;
use crate::runner::Runner;
use crate::runner::conflicts::needs::check_is_free;

/// If the logs hold fewer entries than this (each is one row before or after a write), a run always catches up instead
/// of copying again, however small the tables are.
const SHORT_BACKLOG: u64 = 20_000;

/// A cut-over whose tables exist, and whose triggers record the application's writes.
pub(super) struct Begun<'c> {
    pub counters: Counters<'c>,
    pub origin: Origin,
    pub measured: Measured,
}

/// Which run has begun the copies.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    ThisRun,
    EarlierRun,
}

/// The state with which this run would begin a new cut-over.
pub(super) fn initial_state(
    runner: &Runner<'_, '_>,
    survey: &Survey,
    steps: &[Step],
    equipment: &Equipment,
    scope: Scope,
) -> State {
    let (plan, options) = (&survey.plan, runner.job.options);
    State {
        version: if plan.unread.is_empty() { VERSION_WITHOUT_MARKS } else { VERSION },
        scope,
        digest: plan.digest(steps, equipment),
        facts: survey.facts.clone(),
        small: plan.small,
        waits: survey.waits,
        takes_shortcut: plan.takes_shortcut(),
        tables: plan.tables(),
        open_ids: Some(BTreeSet::new()),
        indexes: inherited_indexes::choose(&runner.ledger, options),
        preparing_token: options.sql.prepare.then(|| runner.job.session.token()),
        ..State::default()
    }
}

/// Continues the stored cut-over if it has the same plan and its copies are usable. Otherwise begins a new one, with
/// the state `initial`.
pub(super) fn begin_or_continue<'c>(
    runner: &mut Runner<'_, '_>,
    file: PlannedFile<'c>,
    survey: &Survey,
    tables: &CutoverTables<'_>,
    initial: State,
) -> Result<Begun<'c>> {
    if let Some(stored) = runner.ledger.cutover() {
        let is_same = stored.is_open() && stored.digest == initial.digest;
        let conn = runner.job.conn();
        let is_usable = is_same
            && tables.is_intact(conn)?
            && !drift::has_drifted(tables, conn, &stored.filled)?;
        if is_usable && !is_new_copy_cheaper(conn, file, tables)? {
            let counters = Counters::read(conn, file, stored)?;
            // If this run is repeating its stages, it still has the same `survey` (the cut-over's plan), which
            // remembers the answers of the user's functions.
            let origin = if survey.has_begun.get() { Origin::ThisRun } else { Origin::EarlierRun };
            continue_stored(runner, tables, &initial)?;
            return Ok(Begun { counters, origin, measured: Measured::default() });
        }
        if is_usable {
            runner.job.monitor.note("the application has written so many rows that catching up would take longer: the copy begins again");
        } else if stored.is_open() && stored.version < initial.version {
            runner.job.monitor.note("this release plans the file differently, or the file or its tables have changed: the copy begins again");
        } else if stored.is_open() {
            runner.job.monitor.note("the file or its tables have changed: the copy begins again");
        }
        clean_up::discard(runner)?;
    }
    let counters = begin_new(runner, file, survey, tables, initial)?;
    survey.has_begun.set(true);
    let bytes = survey.tree_bytes.get().cloned().unwrap_or_default();
    let measured = Measured { bytes, ..Measured::default() };
    Ok(Begun { counters, origin: Origin::ThisRun, measured })
}

/// Whether copying again is cheaper than catching up. That is so if the application has written over a third of the
/// source rows, because catching up with a row costs several times as much as copying it.
fn is_new_copy_cheaper(
    conn: &Connection,
    file: PlannedFile<'_>,
    tables: &CutoverTables<'_>,
) -> Result<bool> {
    // A call of the user's functions may cost more than copying a row or catching up with it, so such a file keeps its
    // copies.
    if tables.backlog(conn)? < SHORT_BACKLOG || file.steps.iter().any(|step| step.calls_functions) {
        return Ok(false);
    }
    let (mut written, mut rows) = (0, 0);
    for log in &tables.logs {
        written += log.written_rows(conn)?;
        rows += log.source.table.count_rows(conn)?;
    }
    Ok(3 * written > rows)
}

/// Updates the stored state for the options of this run, and upgrades what an earlier release has stored.
fn continue_stored(
    runner: &mut Runner<'_, '_>,
    tables: &CutoverTables<'_>,
    initial: &State,
) -> Result<()> {
    let version = runner.job.session.schema_version();
    state::update(runner, |stored| {
        drift::distrust_after_change(stored, version);
        (stored.has_fingerprints, stored.preparing_token) = (false, initial.preparing_token);
        if initial.indexes == UnchangedIndexes::Built {
            stored.disinherit();
        }
    })?;
    let has_activity = tables.activity.exists(runner.job.conn())?;
    if has_activity && state::of(runner).version >= initial.version {
        return Ok(());
    }
    runner.job.commit(None, |conn| {
        if !has_activity {
            tables.activity.create(conn)?;
        }
        tables.logs.iter().try_for_each(|log| log.triggers(conn)?.create(conn))?;
        Ok(tables.logs.iter().try_for_each(|log| log.create_rowid_trigger(conn))?)
    })?;
    // This update also stores the schema's new version, so that the next run does not mistake the schema change above
    // for the application's.
    state::update(runner, |stored| stored.version = initial.version)
}

fn begin_new<'c>(
    runner: &mut Runner<'_, '_>,
    file: PlannedFile<'c>,
    survey: &Survey,
    tables: &CutoverTables<'_>,
    mut state: State,
) -> Result<Counters<'c>> {
    let (conn, plan) = (runner.job.conn(), file.plan);
    for log in &tables.logs {
        utf16::check_keys(file, conn, log, utf16::Keys::All)?;
    }
    for copy in &plan.copies {
        let progress = copy::initial_progress(conn, plan, copy)?;
        let spent_id = assigned_ids::last_spent_id(conn, plan, copy)?;
        state.copies.push(CopyProgress { spent_id, ..progress });
    }
    state.disk_bytes = Some(survey.disk_bytes(conn)?);
    state.filled = drift::find_filled_columns(&tables.logs, conn)?;
    let mut counters = Counters::new(file, &state);
    runner.commit(Batch::BOOKKEEPING, |conn, ledger| {
        let is_way_back = crate::reversible::is_way_back(&file.migration.text);
        check_is_free(conn, file.migration.id.as_str(), (ledger, file.steps), &|_| is_way_back)?;
        ledger.renew_witnesses(conn)?;
        ledger.renew_date(conn)?;
        tables.create(conn)?;
        tables.logs.iter().try_for_each(|log| log.create_rowid_trigger(conn))?;
        counters.create(conn, ledger)?;
        state.filled.version = conn.setting("schema_version")?;
        ledger.begin_cut_over(state)?;
        if instant::is_compared(file.steps) {
            ledger.settings.now = read_clock(0);
        }
        Ok(())
    })?;
    if instant::is_compared(file.steps) {
        set_instant(runner.job.conn(), &runner.ledger.settings.now)?;
        runner.job.pace.readers.close_idle();
    }
    Ok(counters)
}
