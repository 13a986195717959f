//! Goes through the undo log from its end. A record is deleted, or says how many of its entries are done, in the
//! transaction that undoes them; that transaction also keeps the entries that stay ([`crate::runner::log::kept`]).
//!
//! After an obstacle the rest of that statement is undone, and no earlier one: those may rely on what is missing.
//!
//! The log of an earlier release's cut-over is ordered by table, not by statement, so an entry may wait for one that is undone later: an inserted
//! parent for the update of its child. Such entries are kept, and tried again before the schema changes and at the end.

mod columns;
mod entries;
mod outline;
mod statement;
pub(super) mod whole;
mod write_logs;

use std::collections::{BTreeSet, HashSet};
use std::time::Duration;

use rusqlite::Connection;

use self::outline::Outline;
use self::statement::Meter;
use super::replaced::replacements;
use super::restore::{Cycles, Restorer};
use super::{relatives, unique};
use crate::alter;
use crate::analyse::rehearse::statements;
use crate::connection::set_foreign_keys;
use crate::cutover::Prepared;
use crate::db::quote::{ident, shown};
use crate::db::{self, DbError, Sql};
use crate::job::btree::{self, LargeIndexes};
use crate::job::error::{Result, RunError};
use crate::job::monitor::{Monitor, Stage};
use crate::job::pace::Batch;
use crate::job::state::{ChangeRow, MigrationRow, Phase};
use crate::migration::script::Statement;
use crate::runner::Runner;
use crate::runner::conflicts::left::LeftRow;
use crate::runner::derived::KnownOwners;
use crate::runner::log::block::Block;
use crate::runner::log::kept::KEPT;
use crate::runner::log::schema_undo::{Applied, Inverse};
use crate::runner::log::sets::describe_lost_sets;
use crate::runner::replicated::Route;
use crate::statement::ledger::note::Note;
use crate::statement::ledger::{Ledger, Record};

/// How often entries that wait for others are tried again, while that helps.
const RETRIES: u32 = 16;

/// The rows that one transaction takes off the list before such a retry.
const FORGET_ROWS: u64 = 2000;

/// Above this many rows, the user is warned of a rollback in one transaction.
const ROWS_UNNOTICED: u64 = 20_000;

/// How much of a block one transaction undoes.
#[derive(Clone, Copy)]
struct Limit {
    rows: u64,
    time: Duration,
    /// Whether it continues beyond these while an entry waits for others.
    may_wait: bool,
}

/// Whether it can help to try the kept records again.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Waiting {
    Nothing,
    /// An entry was kept because other rows were in its way.
    Kept,
    /// Rows have been restored since then.
    MayBeFree,
}

/// What the user has allowed with `--anyway`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Leeway {
    None,
    /// Rows may stay.
    Leave,
    /// The file is rolled back already, and the rows that may be new ones get the old values too.
    Overwrite,
}

/// One pass through the log.
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
struct Replay<'r> {
    id: &'r str,
    file: &'r [Statement],
    restorer: Restorer,
    owners: KnownOwners,
    /// The records that drop a replacement ([`super::replaced`]).
    replacements: HashSet<i64>,
    /// The records of added columns that the application is known to have written.
    written: HashSet<i64>,
    /// Whether the whole log is undone in one transaction.
    is_atomic: bool,
    /// Whether a replaced [`unique`] index returns before the rows.
    restores_indexes_first: bool,
    /// Whether rows may have exchanged unique values in a way that their entries do not show.
    hides_exchanges: bool,
    leeway: Leeway,
    /// The first obstacle that a row has met.
    obstacle: Option<String>,
    /// The tables that have got old values without a check of their foreign keys.
    unchecked: BTreeSet<String>,
    /// The tables that have got deleted rows back.
    refilled: BTreeSet<String>,
    large: LargeIndexes,
    waiting: Waiting,
    /// Whether an update was kept because other rows were in its way.
    may_have_cycles: bool,
    /// How often the kept records may still be tried again.
    retries: u32,
    /// The rows that the file has written.
    total: u64,
    outline: Outline,
    /// The tables, in lower case, that cannot be dropped [`whole`], nor their columns.
    undroppable: HashSet<String>,
    /// Set until the current statement has had its warning, if it may need one.
    meter: Option<Meter>,
}

/// Undoes the whole log, and adds the rows that it restores to `restored`.
pub(super) fn undo_all(
    runner: &mut Runner<'_, '_>,
    leeway: Leeway,
    restored: &mut u64,
) -> Result<()> {
    alter::records::check_none_owed(runner.job.id(), &runner.ledger)?;
    if runner.job.phase()? != Some(Phase::RollingBack) {
        alter::clean_up(runner)?;
    }
    let (id, conn) = (runner.job.id(), runner.job.conn());
    let inverses = Inverse::all(conn, &runner.ledger)?;
    let replacements = replacements(&inverses);
    let is_unchecked = unique::has_unchecked_state(conn, &runner.ledger, &inverses)?;
    let is_atomic = (!replacements.is_empty() || is_unchecked)
        && matches!(runner.route, Route::Local)
        && !runner.ledger.has_kept(conn)?;
    let file = statements(runner.job.migration);
    let restorer = Restorer::new(conn, &runner.ledger, file, leeway != Leeway::Overwrite)?;
    let total = ChangeRow::rows_written(conn, id)?;
    let indexes = inverses.iter().filter_map(|(_, inverse)| inverse.dropped_index());
    let owners = KnownOwners::read(conn, id, || runner.ledger.read_shapes(conn, &[], "1"))?;
    let large = LargeIndexes::find(runner.job, indexes)?;
    let mut replay = Replay {
        id,
        file,
        restorer,
        owners,
        replacements,
        written: HashSet::new(),
        is_atomic,
        restores_indexes_first: !is_unchecked,
        hides_exchanges: runner.ledger.has_had_cut_over()
            || inverses.iter().any(|(_, inverse)| unique::created_by(inverse).is_some()),
        leeway,
        obstacle: None,
        unchecked: BTreeSet::new(),
        refilled: BTreeSet::new(),
        large,
        waiting: Waiting::Nothing,
        may_have_cycles: false,
        retries: RETRIES,
        total,
        outline: Outline::default(),
        undroppable: HashSet::new(),
        meter: None,
    };
    let is_atomic = replay.is_atomic && replay.needs_one_lock(runner, &inverses)?;
    replay.is_atomic = is_atomic;
    runner.marks.clear();
    runner.job.pace.stage(Stage::Clearing, 0, total);
    runner.job.pace.wal.checkpointer().beside(|| {
        if is_atomic {
            *restored += replay.undo_at_once(runner, total)?;
        } else {
            // The writes of an agent would pass for the application's.
            let keeps_logs = matches!(runner.route, Route::Local);
            runner.transact(|conn, ledger| begin(conn, ledger, id, keeps_logs))?;
            relatives::hand_over(runner, leeway == Leeway::None)?;
            write_logs::drain(runner)?;
        }
        runner.empty_in_batches(&runner.ledger.table("staged"))?;
        crate::job::earlier::rebuilds::discard(runner.job)?;
        if !runner.ledger.is_altering() {
            btree::abandon(runner.job)?;
        }
        if !is_atomic {
            replay.undo_in_batches(runner, restored)?;
            write_logs::remove(runner)?;
        }
        alter::clean_up(runner)?;
        btree::finish_drops(runner.job)
    })?;
    for table in &replay.refilled {
        if let Some(warning) = describe_lost_sets(runner.job.conn(), table)? {
            runner.job.monitor.warn(&warning);
        }
    }
    let orphans = "SELECT count(*) FROM pragma_foreign_key_check(?1)";
    for table in &replay.unchecked {
        // The table may be gone, or have a foreign key that `SQLite` cannot check.
        if let Ok(rows @ 1..) =
            runner.job.conn().value::<u64>("check foreign keys", orphans, [table])
        {
            let table = shown(&ident(table));
            runner
                .job
                .monitor
                .warn(&format!("{rows} rows of {table} refer to rows that do not exist"));
        }
    }
    Ok(())
}

/// Ends the run, and forgets what an earlier pass has listed: the kept records will be tried again.
fn begin(conn: &Connection, ledger: &mut Ledger, id: &str, keeps_logs: bool) -> Result<()> {
    if keeps_logs {
        relatives::track(conn, ledger)?;
        write_logs::keep_usable(conn, ledger)?;
    } else {
        ledger.stop_tracking(conn)?;
    }
    (ledger.settings.follows, ledger.undo.is_blocked, ledger.undo.inherited_rows) =
        (false, false, 0);
    ledger.drop_pins(conn)?;
    crate::runner::replicated::drop_redirects(conn, ledger)?;
    Restorer::forget_stays(conn, ledger, u64::MAX)?;
    Ok(MigrationRow::set_phase(conn, id, Phase::RollingBack, None)?)
}

/// Moves the kept records back to the end of the log.
fn reinstate_in_batches(runner: &mut Runner<'_, '_>) -> Result<()> {
    while runner.ledger.has_kept(runner.job.conn())? {
        runner.commit(None, |conn, ledger| Ok(ledger.reinstate_one(conn)?))?;
    }
    Ok(())
}

fn forget_stays_in_batches(runner: &mut Runner<'_, '_>) -> Result<()> {
    loop {
        let forgotten = runner
            .commit(None, |conn, ledger| Ok(Restorer::forget_stays(conn, ledger, FORGET_ROWS)?))?;
        if forgotten < FORGET_ROWS {
            return Ok(());
        }
    }
}

/// Warns once of a cycle whose transaction the application may notice.
fn cycle_warning(monitor: &dyn Monitor) -> impl FnMut(u64) {
    let mut has_warned = false;
    move |rows| {
        if rows > ROWS_UNNOTICED && !std::mem::replace(&mut has_warned, true) {
            monitor.warn(&format!(
                "the file has exchanged the unique values of {rows} rows in a cycle, so they are rolled back in one \
                 transaction; the application cannot write meanwhile"
            ));
        }
    }
}

/// The last record that is not kept.
fn last_record(conn: &Connection, ledger: &Ledger) -> Result<Option<Record>, DbError> {
    ledger.record(conn, ledger.last_record(conn)?.max(0))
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

impl Replay<'_> {
    /// Whether the kept records are tried again before the `next` one. If so, forgets what it knows about them.
    fn begin_retry(
        &mut self,
        conn: &Connection,
        ledger: &Ledger,
        next: Option<&Record>,
    ) -> Result<bool, DbError> {
        let is_due = self.waiting == Waiting::MayBeFree
            && self.retries > 0
            && self.obstacle.is_none()
            && next.is_none_or(|record| !record.is_rows);
        if is_due {
            (self.waiting, self.retries) = (Waiting::Nothing, self.retries - 1);
            self.restorer =
                Restorer::new(conn, ledger, self.file, self.leeway != Leeway::Overwrite)?;
            self.outline = Outline::default();
            // The kept records get the ids of those that are undone.
            self.replacements.retain(|id| next.is_some_and(|record| *id <= record.id));
        }
        Ok(is_due)
    }

    /// The kept updates, if they are to be searched for cycles before the `next` record.
    fn cycles(
        &mut self,
        conn: &Connection,
        ledger: &Ledger,
        next: Option<&Record>,
    ) -> Result<Option<Cycles>, DbError> {
        let is_due = next.is_none_or(|record| !record.is_rows)
            && self.hides_exchanges
            && self.retries > 0
            && self.obstacle.is_none()
            && std::mem::take(&mut self.may_have_cycles);
        is_due.then(|| Cycles::read(conn, ledger, &self.restorer)).transpose()
    }

    fn restore_cycles(&mut self, runner: &mut Runner<'_, '_>, mut cycles: Cycles) -> Result<()> {
        let mut warn = cycle_warning(runner.job.monitor);
        while !cycles.is_finished() {
            runner.job.turn()?;
            let time = runner.job.pace.budget().time;
            match runner.transact(|conn, ledger| {
                Ok(cycles.restore((conn, ledger), &mut self.restorer, time, &mut warn)?)
            }) {
                Err(RunError::TakenBack { .. }) => cycles.abandon_path(),
                done => runner.job.pace.after_commit(done?, None),
            }
        }
        self.note_cycles(&cycles);
        Ok(())
    }

    fn note_cycles(&mut self, cycles: &Cycles) {
        if cycles.restored > 0 {
            self.waiting = Waiting::MayBeFree;
        }
    }

    fn undo_in_batches(&mut self, runner: &mut Runner<'_, '_>, restored: &mut u64) -> Result<()> {
        whole::remove_watch(runner)?;
        reinstate_in_batches(runner)?;
        let mut position = None;
        loop {
            let next = last_record(runner.job.conn(), &runner.ledger)?;
            if matches!(runner.route, Route::Local)
                && let Some(cycles) =
                    self.cycles(runner.job.conn(), &runner.ledger, next.as_ref())?
            {
                self.restore_cycles(runner, cycles)?;
            }
            if self.begin_retry(runner.job.conn(), &runner.ledger, next.as_ref())? {
                runner.route(false)?;
                forget_stays_in_batches(runner)?;
                reinstate_in_batches(runner)?;
                continue;
            }
            let Some(record) = next else { break };
            if self.obstacle.is_some() && (!record.is_rows || position != Some(record.position)) {
                break;
            }
            let is_next_statement = position.replace(record.position) != Some(record.position);
            if record.is_rows {
                if is_next_statement {
                    // That may delete or change the record.
                    if self.begin_statement(runner, &record, restored)? {
                        position = None;
                    }
                    continue;
                }
                // An interrupted rollback may have left the copy of an online alter.
                alter::clean_up(runner)?;
                let block = self.block(runner.job.conn(), &runner.ledger, &record)?;
                self.undo_block(runner, (&record, &block), restored)?;
            } else {
                runner.route(false)?;
                if !self.drop_large_columns(runner, restored)? {
                    self.undo_last_changes(runner)?;
                }
                position = None;
            }
        }
        self.obstacle.take().map_or(Ok(()), |obstacle| Err(self.blocked(&obstacle)))
    }

    /// Undoes the whole log in one transaction; returns the rows that were restored.
    fn undo_at_once(&mut self, runner: &mut Runner<'_, '_>, rows: u64) -> Result<u64> {
        if rows > ROWS_UNNOTICED {
            let cause = if self.replacements.is_empty() {
                "replaced a unique index"
            } else {
                "replaced a table or a column"
            };
            runner.job.monitor.warn(&format!(
                "the file has {cause}, so its {rows} rows are rolled back in one transaction; \
                 the application cannot write meanwhile"
            ));
        }
        runner.job.turn()?;
        let limit = Limit { rows: u64::MAX, time: Duration::MAX, may_wait: true };
        let done = runner.transact(|conn, ledger| {
            begin(conn, ledger, self.id, false)?;
            let mut restored = 0;
            loop {
                let next = last_record(conn, ledger)?;
                if let Some(mut cycles) = self.cycles(conn, ledger, next.as_ref())? {
                    cycles.restore((conn, ledger), &mut self.restorer, limit.time, &mut |_| {})?;
                    self.note_cycles(&cycles);
                }
                if self.begin_retry(conn, ledger, next.as_ref())? {
                    Restorer::forget_stays(conn, ledger, u64::MAX)?;
                    while ledger.reinstate_one(conn)? {}
                    continue;
                }
                let Some(record) = next else { break };
                if record.is_rows {
                    let block = self.block(conn, ledger, &record)?;
                    restored += self.undo_entries(
                        conn,
                        ledger,
                        (&record, &block, record.undone),
                        limit,
                        &mut 0,
                    )?;
                } else {
                    self.undo_schema(conn, ledger, 0, None)?;
                    self.restorer.read_schema_again(conn)?;
                }
                if let Some(obstacle) = self.obstacle.take() {
                    return Err(self.blocked(&obstacle));
                }
            }
            Ok(restored)
        });
        match done {
            Err(RunError::TakenBack { message }) => Err(self.blocked(&message)),
            done => Ok(runner.job.pace.after_commit(done?, Batch::rows(rows))),
        }
    }

    fn blocked(&self, obstacle: &str) -> RunError {
        let id = self.id;
        let end = if self.is_atomic {
            format!("close {id} --db FILE")
        } else {
            format!("forget {id} --db FILE --anyway")
        };
        RunError::Blocked {
            at: format!("migration {id}"),
            problem: format!(
                "the rollback cannot be completed: {}; the undo log keeps all that is not restored: remove the cause and repeat \
                 the command; to give those values up instead, `dotfill {end}`",
                shown(obstacle)
            ),
        }
    }

    fn damaged(&self, record: &Record) -> RunError {
        RunError::refused(
            self.id,
            format!("block {} of its undo log is damaged", record.id),
            "restore a backup",
        )
    }

    /// The entries of a record that are to be undone. Fails if a table or a column for their old values is missing.
    fn block(&mut self, conn: &Connection, ledger: &Ledger, record: &Record) -> Result<Block> {
        let mut block =
            record.data.as_deref().and_then(Block::decode).ok_or_else(|| self.damaged(record))?;
        let is_wanted: Vec<bool> = block
            .shapes
            .iter()
            .map(|shape| {
                !shape.is_witness()
                    && (record.position == KEPT || !ledger.is_discarded(&shape.table, record.id))
            })
            .collect();
        block.entries.retain(|entry| is_wanted[entry.shape]);
        // A kept record may be about a table or a column that the rollback itself has dropped since.
        for shape in block.used_shapes().filter(|_| record.position != KEPT) {
            if let Some(missing) = self.restorer.missing_for(conn, shape)? {
                return Err(self.blocked(&format!("{missing} was dropped or renamed")));
            }
        }
        if !self.enforces_foreign_keys(ledger, record, &block) {
            self.restorer.find_absent_parents(conn, ledger)?;
        }
        Ok(block)
    }

    /// Undoes the changes of the schema at the end of the log together, so that the application misses no table.
    /// Leaves the records before `first_id`.
    fn undo_schema(
        &self,
        conn: &Connection,
        ledger: &Ledger,
        first_id: i64,
        prepared: Option<&dyn Prepared>,
    ) -> Result<()> {
        let is_due = |record: &Record| !record.is_rows && record.id >= first_id;
        let undos = Inverse::all(conn, ledger)?;
        while let Some(record) = last_record(conn, ledger)?.filter(is_due) {
            let data = record.data.as_deref().unwrap_or_default();
            let inverse: Inverse =
                serde_json::from_slice(data).map_err(|_| self.damaged(&record))?;
            set_foreign_keys(conn, false)?;
            save(conn, ledger, &record, 0, 0)?;
            let mut former_indexes = Vec::new();
            if let Some(name) = inverse.dropped_index() {
                let replaced = unique::list_replaced(conn, &undos, record.id, name)?;
                let present = db::definition(conn, "index", name)?;
                if self.restores_indexes_first {
                    if replaced.iter().any(|former| Some(former.sql) == present.as_deref()) {
                        continue;
                    }
                    former_indexes.extend(replaced.iter().map(|former| former.sql.to_owned()));
                }
                self.large.take_entries(conn, self.id, name)?;
            }
            if let (Inverse::Execute(statements), Some(prepared)) = (&inverse, prepared) {
                statements.iter().try_for_each(|sql| prepared.adopt_index(sql))?;
            }
            let applied = match &inverse {
                Inverse::DropColumn { table, column } if self.written.contains(&record.id) => {
                    Applied::written_column(table, column)
                }
                _ => crate::runner::replicated::undo_schema(conn, &inverse)?,
            };
            for sql in former_indexes {
                // If the file's rows do not fit it, it is no constraint of both schemas, and returns after them.
                Inverse::Execute(vec![sql]).apply(conn)?;
            }
            match applied {
                Applied::Done => {
                    ledger.adapt_kept(conn, &inverse)?;
                    inverse.rename().map_or(Ok(()), |rename| ledger.rename_notes(conn, &rename))?;
                }
                Applied::Stays(why) if self.replacements.contains(&record.id) => {
                    return Err(RunError::Blocked {
                        at: format!("migration {}", self.id),
                        problem: format!(
                            "it is not rolled back, because the application has written to what replaces a renamed table or column, \
                             and those writes would disappear ({}); undo the file with a new one, which carries them over",
                            shown(&why)
                        ),
                    });
                }
                Applied::Failed(why) => return Err(self.blocked(&why)),
                Applied::Stays(reason) => {
                    let key = record.id.to_string();
                    let stays =
                        LeftRow { line: 0, table: String::new(), key, reason, matches: None };
                    ledger.note_row(conn, Note::Stays, &stays)?;
                    ledger.keep(conn, ("schema", false), data)?;
                }
            }
        }
        Ok(())
    }
}
