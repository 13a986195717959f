//! Rolls a cut-over back after its switch.
//!
//! Until the file is closed, the former rows of each table stay in the twin that got them in the switch, and a table of
//! fingerprints says what the switch has stored. The run therefore writes no undo records for copies. A rollback first
//! turns the difference into ordinary records, and then replays the log as it does for any file.
//!
//! A cut-over that closes its file in the switch keeps nothing. These need the module: one whose file has checks or
//! maintenance that can fail after the switch, one whose file stays open, and one that an earlier release has begun.
//!
//! # Why [`crate::reversible`] does not replace this
//! A reversible file uses none of this module. For any other file, the way back lacks its input and has another contract:
//!
//! - It rewinds a log of writes to get the rows that the switch has stored. Without `--reversible` no trigger stays, so
//!   there is no log, and a fingerprint does not give a value back. That needs [`fingerprints`], [`keys`], [`emptied`]
//!   and [`since`], which infer from the rows what the log would say.
//! - It restores all rows or none, and fires no trigger. This rollback must act like one in place: it fires triggers,
//!   restores what it can, and keeps the rest for another try. Only undo records can do that, which needs [`records`], and
//!   [`order`] and [`moved`] for their foreign keys.
//! - Statements in the switch, and those that are appended to the file later, have undo records anyway. One log orders them all.
//! - Release 2026-12.3 has stored these passes and fingerprints, and its files must still roll back.

mod cells;
mod emptied;
mod fingerprints;
mod inserted;
mod keys;
mod moved;
mod order;
mod records;
mod renumbering;
mod since;
mod successors;

use rusqlite::Connection;

pub(crate) use self::cells::Updates;
pub(crate) use self::fingerprints::Fingerprints;
pub(crate) use self::inserted::follow_inserted;
pub(crate) use self::moved::Moved;
pub(crate) use self::renumbering::{list_renumbered, realign};
pub(crate) use self::since::{check_rows_are_known, has_written_copies, list_inserted};
pub(crate) use self::successors::check_successors;
use super::analyse::file::PlannedFile;
use super::state::{Pass, Undo};
use super::tables::CutoverTables;
use crate::analyse::Verb;
use crate::analyse::query::guards;
use crate::db::quote::ident;
use crate::db::{self, DbError, KeyKind, Position, Sql, Table};
use crate::job::btree::schema::Object;
use crate::job::diagnosis::Class;
use crate::job::error::{Result, RunError};
use crate::job::state::Phase;
use crate::job::state::proof::Proof;
use crate::runner::Runner;
use crate::runner::log::block::Shape;
use crate::runner::log::later::LaterUpdates;
use crate::runner::log::schema_undo::Inverse;
use crate::statement::ledger::Ledger;

const WHAT: &str = "record what a cut-over has changed";

impl Undo {
    /// Called at the end of the switch. The undo log has the file's changes of the schema after record `first`.
    pub(super) fn new(
        conn: &Connection,
        ledger: &Ledger,
        tables: &CutoverTables<'_>,
        file: PlannedFile<'_>,
        first: i64,
    ) -> Result<Option<Self>, DbError> {
        let (plan, mut passes) = (file.plan, Vec::new());
        let mut copies: Vec<_> = tables
            .copies
            .iter()
            .filter_map(|copy_table| Some((copy_table.copy, copy_table.fingerprints.as_ref()?)))
            .collect();
        // What triggers have deleted returns last: it may refer to the other rows, or to those that triggers make again.
        copies.sort_by_key(|(copy, _)| {
            (plan.last_step(copy), plan.objects[copy.object].is_written_directly())
        });
        for (copy, prints) in copies {
            let (object, table) = (&plan.objects[copy.object], &copy.shape.table);
            let stored: Vec<String> =
                table.stored_columns().map(|column| column.name.clone()).collect();
            let former = object.source.map(|_| format!("{}old{}", tables.prefix, copy.object));
            let origin = |name: &String| {
                Some(
                    plan.sources[object.source?].columns
                        [object.origins[copy.shape.position(name)?]?]
                    .name
                    .clone(),
                )
            };
            let shapes = [
                (Verb::Delete, stored.clone(), Vec::new(), prints.changes_rows && former.is_some()),
                (
                    Verb::Update,
                    prints.updated.clone(),
                    guards(table, &prints.updated),
                    !prints.updated.is_empty(),
                ),
                (Verb::Insert, Vec::new(), stored, prints.changes_rows),
            ];
            for (verb, columns, guards, _) in shapes.into_iter().filter(|shape| shape.3) {
                let origins = guards.iter().chain(&columns).map(origin).collect();
                let (position, shape) = (
                    file.steps[plan.last_step(copy)].position,
                    Shape { table: copy.name.clone(), verb, columns, guards },
                );
                passes.push(Pass {
                    position,
                    shape,
                    fingerprints: prints.name.clone(),
                    former: former.clone(),
                    origins,
                    sets_key: verb == Verb::Update && object.sets_key && !copy.flow.keeps_keys,
                    moves_rows: since::may_move_rows(plan, copy),
                    // Earlier records need the former rowids back.
                    key: if first == 0 { plan.unchanged_key(copy) } else { Vec::new() },
                    renumbering: None,
                });
            }
        }
        order::sort(conn, plan, &mut passes)?;
        let sql = format!(
            "SELECT position, data FROM {} WHERE kind = 'schema' AND id > ?1 ORDER BY id",
            ledger.table("undo")
        );
        let records = conn.all(WHAT, &sql, [first], |row| <(usize, Vec<u8>)>::try_from(row))?;
        let created = records
            .into_iter()
            .filter_map(|(position, data)| Some((position, serde_json::from_slice(&data).ok()?)));
        let created = created.filter(|(_, inverse): &(usize, Inverse)| inverse.frees_rows());
        let has_former = passes.iter().any(|pass| pass.former.is_some());
        let needed =
            ledger.cutover().and_then(|state| state.disk_bytes).filter(|_| has_former).unwrap_or(0);
        let bytes = super::analyse::survey::without_wal(needed);
        let references = moved::small_references(conn, &passes)?;
        Ok((!passes.is_empty()).then(|| Self {
            bytes,
            references,
            passes,
            checkpoint: None,
            created: created.collect(),
        }))
    }

    /// The tables of ours that it needs.
    pub(super) fn tables(&self) -> Vec<&str> {
        self.passes
            .iter()
            .flat_map(|pass| {
                pass.former.iter().chain([&pass.fingerprints]).chain(&pass.renumbering)
            })
            .map(String::as_str)
            .collect()
    }
}

/// Makes the undo log complete, so that it can be replayed or that more statements can run; and removes all else that a
/// cut-over has, whether or not it has switched.
pub(crate) fn complete_log(runner: &mut Runner<'_, '_>) -> Result<()> {
    let id = runner.job.id();
    // The rollback of such a table needs the fingerprints, which go here.
    let moved = Moved::all(runner.job.conn(), id, &runner.ledger)?.pop().map(|one| one.table);
    successors::pair_remaining(runner)?;
    let later = runner.ledger.later_updates(runner.job.conn())?;
    while let Some(undo) = runner.ledger.cutover().and_then(|state| state.undo.clone()) {
        runner.job.turn()?;
        let next = Next::read(runner.job.conn(), id, &runner.ledger, undo, &later)?;
        let done = runner.transact(|conn, ledger| {
            ledger.undo.moved_parent = ledger.undo.moved_parent.take().or_else(|| moved.clone());
            next.append(conn, id, ledger)
        })?;
        runner.job.pace.after_commit(done, None);
    }
    super::clean_up::discard(runner)
}

/// Makes the undo log complete inside the caller's transaction.
pub(crate) fn complete_log_at_once(conn: &Connection, id: &str, ledger: &mut Ledger) -> Result<()> {
    let later = ledger.later_updates(conn)?;
    while let Some(undo) = ledger.cutover().and_then(|state| state.undo.clone()) {
        Next::read(conn, id, ledger, undo, &later)?.append(conn, id, ledger)?;
    }
    Ok(())
}

/// The next record for the undo log, with its position, and what remains to do after it.
struct Next {
    record: Option<(usize, Vec<u8>)>,
    undo: Undo,
}

impl Next {
    fn read(
        conn: &Connection,
        id: &str,
        ledger: &Ledger,
        mut undo: Undo,
        later: &LaterUpdates,
    ) -> Result<Self> {
        let mut record = None;
        if let Some(pass) = undo.passes.first() {
            check_usable(conn, id, ledger, pass)?;
            let after = undo.checkpoint.as_deref().and_then(Position::from_text);
            let updates = Updates::to_undo(conn, id, ledger, &pass.shape.table)?;
            let has_moves = !ledger.list_moved(conn, &pass.shape.table, 1)?.is_empty();
            let notes = has_moves.then_some(ledger);
            if let Some((mut block, through)) =
                pass.next_block(conn, after, later, &updates, notes)?
            {
                successors::add_replaced(conn, pass, &mut block)?;
                record = (!block.entries.is_empty())
                    .then(|| block.encode(true).map(|data| (pass.position, data)))
                    .transpose()?;
                undo.checkpoint = Some(through.to_text());
                // A `VACUUM` may have run since the first check.
                check_usable(conn, id, ledger, pass)?;
            } else {
                (undo.passes, undo.checkpoint) = (undo.passes[1..].to_vec(), None);
            }
        }
        Ok(Self { record, undo })
    }

    fn append(&self, conn: &Connection, id: &str, ledger: &mut Ledger) -> Result<()> {
        let undo = &self.undo;
        if let Some((position, data)) = &self.record {
            ledger.append(conn, (*position, false), "rows", data)?;
        }
        for (position, inverse) in undo.created.iter().filter(|_| undo.passes.is_empty()) {
            let data = serde_json::to_vec(inverse).unwrap_or_default();
            ledger.append(conn, (*position, false), "schema", &data)?;
        }
        ledger.verified = ledger.last_record(conn)?;
        if undo.passes.is_empty() && Phase::of(conn, id)? == Some(Phase::Following) {
            Proof { digest: ledger.summarise_log(conn)?.0, ..Proof::read(conn, id)? }.save(
                conn,
                id,
                Phase::Following,
            )?;
        }
        if let Some(state) = ledger.cutover_mut() {
            state.undo = Some(undo.clone()).filter(|undo| !undo.passes.is_empty());
        }
        Ok(())
    }
}

/// Why the switch of a file can no longer be rolled back, if its former rows are the cause. The rows of the tables
/// `realigned` will be found again.
pub(crate) fn rollback_obstacle(
    conn: &Connection,
    ledger: &Ledger,
    realigned: &[String],
) -> Result<Option<String>, DbError> {
    if let Some(table) = &ledger.undo.moved_parent {
        return Ok(Some(format!(
            "rows of {} may have keys that other rows had before, and the file has run more statements since",
            ident(table)
        )));
    }
    let undo = ledger.cutover().into_iter().filter_map(|state| state.undo.as_ref());
    undo.flat_map(|undo| &undo.passes)
        .find_map(|pass| {
            let is_realigned = realigned.contains(&pass.shape.table);
            if is_realigned { why_dropped(conn, pass) } else { why_lost(conn, ledger, pass) }
                .transpose()
        })
        .transpose()
}

/// Why the former rows of a pass cannot be matched with those of its table.
fn why_lost(conn: &Connection, ledger: &Ledger, pass: &Pass) -> Result<Option<String>, DbError> {
    why_dropped(conn, pass)?.map_or_else(|| why_renumbered(conn, ledger, pass), |why| Ok(Some(why)))
}

fn why_dropped(conn: &Connection, pass: &Pass) -> Result<Option<String>, DbError> {
    for table in pass.former.iter().chain([&pass.fingerprints]) {
        if !db::has_table(conn, table)? {
            return Ok(Some(format!("table {table} was dropped")));
        }
    }
    Ok(None)
}

/// Why the hidden rowids of a pass no longer tell which row is which.
fn why_renumbered(
    conn: &Connection,
    ledger: &Ledger,
    pass: &Pass,
) -> Result<Option<String>, DbError> {
    let is_anchored = ledger.keeps_rowids(conn, &pass.shape.table)?;
    Ok(is_renumbered(conn, ledger, pass, is_anchored)?
        .then(|| describe_renumbering(&pass.shape.table)))
}

pub(crate) fn describe_renumbering(table: &str) -> String {
    format!(
        "a rebuild, a VACUUM or a restored dump may have renumbered the rows of {}",
        ident(table)
    )
}

/// Whether the table of a pass, or its former rows, may have got other rowids.
fn is_renumbered(
    conn: &Connection,
    ledger: &Ledger,
    pass: &Pass,
    is_anchored: bool,
) -> Result<bool, DbError> {
    let table = Table::read_to_index(conn, &pass.shape.table).ok();
    let Some(table) = table.filter(|table| table.key_kind == KeyKind::Rowid) else {
        return Ok(false);
    };
    // The shape names the key that the table had at the switch. Another key may have been added after a `VACUUM`.
    let has_index = is_anchored || pass.shape.has_key_of(&table);
    if ledger.were_rowids_renumbered(conn, has_index)?
        || !has_index && ledger.was_rebuilt(conn, &table.name)?
    {
        return Ok(true);
    }
    let Some(former) = &pass.former else { return Ok(false) };
    ledger.were_rowids_renumbered(conn, Object::of_table(conn, former)?.len() > 1)
}

fn advise_on_loss(id: &str) -> String {
    format!(
        "restore a backup, or end it with `dotfill forget {id} --db FILE`, which keeps the rows as they are"
    )
}

/// The error for a renumbered `table`. `more` continues its cause.
fn refuse_renumbered(id: &str, table: &str, more: &str) -> RunError {
    Class::Blocked.no_rollback(id, &(describe_renumbering(table) + more), advise_on_loss(id))
}

/// Stops a rollback that cannot tell which row is which, because hidden rowids may have changed.
pub(crate) fn check_rowids(conn: &Connection, id: &str, ledger: &Ledger) -> Result<()> {
    for pass in moved::undo_of(ledger).iter().flat_map(|undo| &undo.passes) {
        if why_renumbered(conn, ledger, pass)?.is_some() {
            check_usable(conn, id, ledger, pass)?;
        }
    }
    Ok(())
}

fn check_usable(conn: &Connection, id: &str, ledger: &Ledger, pass: &Pass) -> Result<()> {
    if let Some(why) = why_dropped(conn, pass)? {
        return Err(Class::Refused.no_rollback(id, &why, advise_on_loss(id)));
    }
    if why_renumbered(conn, ledger, pass)?.is_some() {
        return Err(refuse_renumbered(id, &pass.shape.table, ""));
    }
    let name = &pass.shape.table;
    let has_columns =
        |table: Table| pass.shape.columns.iter().all(|column| table.column(column).is_some());
    if !Table::read_to_index(conn, name).is_ok_and(has_columns) {
        let problem = format!(
            "the rollback cannot begin: table {}, or a column of it, was dropped or renamed; undo that first",
            ident(name)
        );
        return Err(RunError::Blocked { at: format!("migration {id}"), problem });
    }
    Ok(())
}
