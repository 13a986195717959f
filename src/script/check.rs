//! What is refused of a SQL file before anything is written, and how a file begins or continues.

use std::path::Path;

use rusqlite::Connection;

use super::analyse::references::check_dangling;
use super::analyse::rehearse::{Step, place, refused, rehearse, scratch, statements};
use super::conflicts::rules::RowStates;
use super::conflicts::write_log::WriteLog;
use super::connection::Equipment;
use super::in_place::follow;
use super::ledger::Ledger;
use super::locked::deadline::until_cancelled;
use crate::db::application::Definition;
use crate::db::crdt::reader;
use crate::db::quote::ident;
use crate::db::{Doing, Sql};
use crate::function::Functions;
use crate::job::Job;
use crate::job::error::{Result, RunError};
use crate::job::known::rolled_back;
use crate::job::options::RunOptions;
use crate::job::progress::listen;
use crate::job::state::{self, ChangeRow, MigrationRow, Phase};
use crate::migration::Migration;

/// What the check before a run has found out.
#[derive(Default)]
pub(crate) struct Checked {
    pub warnings: Vec<String>,
    /// The plan of a cut-over, which the run need not make again.
    pub(super) survey: Option<super::cutover::Survey>,
}

/// Refuses a file that cannot run on this database, or cannot continue there. Writes nothing.
pub(crate) fn check(db: &Path, migration: &Migration, options: &RunOptions) -> Result<Checked> {
    let conn = reader(db)?;
    until_cancelled(&conn, &options.cancel, "checking the file", || {
        let snapshot = conn.unchecked_transaction().doing("begin a snapshot")?;
        let (_, steps, choice) = judge(&snapshot, &mut None, migration, options)?;
        let mut warnings = super::application::warnings(migration, &steps);
        warnings.extend(crate::job::application::litestream_warning(&snapshot)?);
        Ok(Checked { warnings, survey: choice.survey })
    })
}

/// Where a file stands, the statements that are left, and their way. `schema` is an empty database with the schema that earlier files
/// will leave, if there are any; afterwards it has the schema that this file leaves.
pub(super) fn judge(
    conn: &Connection,
    schema: &mut Option<Connection>,
    migration: &Migration,
    options: &RunOptions,
) -> Result<(Ledger, Vec<Step>, super::way::Choice)> {
    crate::compat::marker::check_triggers(conn)?;
    let ledger = continued(conn, migration, options)?;
    let mut ledger = ledger.map_or_else(|| Ledger::new(conn), Ok)?;
    ledger.adopt(conn, migration.id.as_str(), options)?;
    let equipment = ledger.equipment(options);
    let found = schema.as_ref().map(|schema| scratch(schema, &equipment)).transpose()?;
    let schema = match schema {
        Some(schema) => schema,
        None => schema.insert(exact_scratch(conn, &equipment)?),
    };
    listen(schema, Some(&options.cancel))?;
    let before = Definition::all(schema)?;
    let mut steps = rehearse(schema, migration, &ledger, options)?;
    check_is_free(conn, migration, &steps)?;
    check_statements(conn, migration, &steps, options)?;
    for step in &steps {
        super::replicated::check(conn, step, options)
            .map_err(|refusal| refused(migration, &step.statement, refusal))?;
    }
    if options.follows_rows() || ledger.follows {
        follow::check(migration)?;
    }
    let choice =
        super::way::choose((conn, found.as_ref()), migration, &ledger, &steps, options, None)?;
    if choice.way == super::way::Way::InPlace && found.is_none() {
        super::in_place::rebuild::check(conn, migration, &ledger, &steps, options)?;
    }
    super::application::check(conn, (&before, schema), migration, (&mut steps, &choice), options)?;
    ledger.way = Some(choice.recorded());
    Ok((ledger, steps, choice))
}

/// A copy of the schema on which a statement that needs a function or collation of the application
/// fails to compile, as it would in the run.
fn exact_scratch(conn: &Connection, equipment: &Equipment) -> Result<Connection> {
    let copy = scratch(conn, equipment)?;
    // `conn` is read-only, and an extension may write as it loads. Only virtual tables need one there.
    let sql = "SELECT 1 FROM sqlite_schema WHERE type = 'table' AND rootpage = 0";
    if conn.has("list virtual tables", sql, [])? {
        equipment.equip(conn)?;
    } else {
        Equipment { functions: Functions::default(), ..equipment.clone() }.equip(conn)?;
    }
    let equipped = crate::db::open_private(":memory:").doing("open a database in memory")?;
    equipment.equip(&equipped)?;
    crate::db::absent::remove_stand_ins(&copy, &equipped).doing("copy the schema")?;
    Ok(copy)
}

/// Refuses statements for what the database holds, or for the way that was asked for.
fn check_statements(
    conn: &Connection,
    migration: &Migration,
    steps: &[Step],
    options: &RunOptions,
) -> Result<()> {
    for (at, step) in steps.iter().enumerate() {
        let is_untouched = |table: &str| !steps[..at].iter().any(|earlier| earlier.changes(table));
        let refusal = check_dangling(conn, step, is_untouched)?;
        let not_in_place = step.not_in_place.clone().filter(|_| options.sql.in_place);
        if let Some(refusal) = refusal.or(not_in_place) {
            return Err(refused(migration, &step.statement, refusal));
        }
    }
    super::locked::afterwards::check(conn, migration, steps, options)
}

/// The ledger from which the file continues; `None` if it begins, also after a rollback.
fn continued(
    conn: &Connection,
    migration: &Migration,
    options: &RunOptions,
) -> Result<Option<Ledger>> {
    let id = migration.id.as_str();
    let known = MigrationRow::read(conn, id)?;
    if let Some(known) = &known {
        crate::job::known::check_same(known, migration)?;
    }
    let phase = known.map(|row| row.phase);
    if phase == Some(Phase::RollingBack) {
        return Err(rolled_back(id));
    }
    let Some(mut ledger) = Ledger::read(conn, id)?.filter(|_| phase != Some(Phase::RolledBack))
    else {
        if matches!(phase, Some(Phase::Following | Phase::Closed))
            || phase != Some(Phase::RolledBack) && !ChangeRow::of(conn, id)?.is_empty()
        {
            return Err(lost(id, "table _dotfill_scripts no longer says what it has done"));
        }
        check_is_new(conn, migration, options)?;
        return Ok(None);
    };
    if let Some(table) = ledger.missing_table(conn)? {
        return Err(lost(id, &format!("table {table} was dropped")));
    }
    check_edits(conn, migration, &mut ledger, phase)?;
    Ok(Some(ledger))
}

fn lost(id: &str, what: &str) -> RunError {
    let remedy = format!(
        "restore a backup, or end it with `dotfill forget {id} --db FILE`, which keeps the rows as they are"
    );
    RunError::refused(id, format!("it can neither continue nor be rolled back: {what}"), remedy)
}

/// Refuses the text of a file that has run under another name.
fn check_is_new(conn: &Connection, migration: &Migration, options: &RunOptions) -> Result<()> {
    let id = migration.id.as_str();
    // With a history row, the tool's history says what is new.
    if options.sql.run_again || options.sql.history.is_some() || statements(migration).is_empty() {
        return Ok(());
    }
    // A file that is still in the folder was not renamed.
    let is_gone = |other: &String| {
        other != id && options.sql.folder.as_ref().is_none_or(|ids| !ids.contains(other))
    };
    match MigrationRow::ids_with_digest(conn, &migration.digest)?.into_iter().find(is_gone) {
        Some(other) => Err(RunError::refused(
            id,
            format!(
                "the same statements have run here as migration {other}, and would change its rows a second time"
            ),
            "give the file its old name again, or pass --run-again if that is what you want",
        )),
        _ => Ok(()),
    }
}

/// Refuses edits of statements that have written rows. One that has failed may be corrected.
fn check_edits(
    conn: &Connection,
    migration: &Migration,
    ledger: &mut Ledger,
    phase: Option<Phase>,
) -> Result<()> {
    let (id, statements) = (migration.id.as_str(), statements(migration));
    let is_edited = |position: usize, digest: &String| {
        statements.get(position).is_none_or(|one| one.digest != *digest)
    };
    let mut edited = ledger
        .done
        .iter()
        .enumerate()
        .find(|(at, digest)| is_edited(*at, digest))
        .map(|(at, _)| at);
    let position = ledger.done.len();
    if phase == Some(Phase::Closed) && statements.len() > position {
        edited = edited.or(Some(position));
    }
    if let Some(current) =
        ledger.current.as_ref().filter(|current| is_edited(position, &current.digest))
    {
        let changes = ChangeRow::of(conn, id)?;
        let has_written = changes
            .iter()
            .any(|change| change.position == position && change.counters.rows_written > 0);
        let is_corrected = phase == Some(Phase::Failed) && !current.is_whole;
        if has_written && !is_corrected || position >= statements.len() {
            edited = edited.or(Some(position));
        }
    }
    let Some(position) = edited else { return Ok(()) };
    let what = match statements.get(position) {
        Some(statement) => format!(
            "the statement at {} is not the one that has run here",
            place(migration, statement)
        ),
        None => format!("statement {} has run here, and is no longer in the file", position + 1),
    };
    let remedy = if phase != Some(Phase::Closed) && ledger.can_roll_back() {
        format!(
            "to run the corrected file, first `dotfill rollback {id} --db FILE`; or restore the old text, and put the correction into a new file"
        )
    } else {
        "restore the old text, and put the correction into a new file".to_owned()
    };
    let remedy = match position {
        0 => format!(
            "{remedy}; if this is another migration whose name gives the same id, rename it"
        ),
        _ => remedy,
    };
    Err(RunError::refused(id, what, remedy))
}

/// Refuses a file whose statements are not those that the database has run.
pub(crate) fn check_unedited(known: &MigrationRow, migration: &Migration) -> Result<()> {
    if known.digest == migration.digest {
        return Ok(());
    }
    let remedy = format!(
        "`dotfill run MIGRATION --db FILE` runs statements that were added; the id {} names the file as it was run",
        known.id
    );
    Err(RunError::refused(
        &known.id,
        format!("{} has changed since it was run", migration.path.display()),
        remedy,
    ))
}

/// Refuses a file while another unfinished one writes its tables, or works on a table that this one writes. Two files may
/// start together, so this is repeated in the transaction that claims the tables.
pub(super) fn check_is_free(
    conn: &Connection,
    migration: &Migration,
    steps: &[Step],
) -> Result<()> {
    let mut used: Vec<String> =
        super::conflicts::write_log::wanted(steps).into_iter().map(|(table, _)| table).collect();
    let effects = steps.iter().filter_map(Step::effects);
    let written: Vec<String> = effects.flat_map(|effects| effects.direct.keys().cloned()).collect();
    used.extend(written.iter().cloned());
    for step in steps {
        used.extend(
            step.batched().into_iter().flat_map(|batched| batched.other_reads.keys().cloned()),
        );
        used.extend(step.ddl().and_then(|ddl| ddl.changed_table()).map(str::to_owned));
    }
    let others =
        Ledger::unpacked(conn)?.into_iter().filter(|(other, _)| other != migration.id.as_str());
    let others: Vec<(String, Ledger)> = others.collect();
    for table in &used {
        let copies = |(_, ledger): &&(String, Ledger)| {
            let open = ledger.cutover.iter().filter(|state| state.is_open());
            open.flat_map(|state| &state.tables).any(|other| other.eq_ignore_ascii_case(table))
        };
        let earlier =
            crate::compat::rebuilds::rebuilt_by_other(conn, migration.id.as_str(), table)?;
        if let Some(other) =
            earlier.or_else(|| others.iter().find(copies).map(|(id, _)| id.clone()))
        {
            return Err(RunError::refused(
                migration.id.as_str(),
                format!("migration {other} is rebuilding table {}", ident(table)),
                format!(
                    "finish it with `dotfill run {other} --db FILE`, or undo it with `dotfill rollback {other} --db FILE`"
                ),
            ));
        }
    }
    for (other, ledger) in others {
        let is_shared = |watch: &&WriteLog| {
            let is_same = |table: &String| table.eq_ignore_ascii_case(&watch.table);
            watch.is_written && used.iter().any(is_same) || written.iter().any(is_same)
        };
        if let Some(watch) = ledger.watches.iter().find(is_shared) {
            let verb = if watch.is_written { "writes" } else { "reads" };
            let end =
                if Phase::of(conn, &other)? == Some(Phase::Following) { "close" } else { "run" };
            return Err(RunError::refused(
                migration.id.as_str(),
                format!(
                    "migration {other} {verb} table {}, and is not finished",
                    ident(&watch.table)
                ),
                format!(
                    "finish it with `dotfill {end} {other} --db FILE`, or undo it with `dotfill rollback {other} --db FILE`"
                ),
            ));
        }
    }
    Ok(())
}

/// Refuses to continue if writes of the application may have gone unnoticed, or rows have got other numbers.
pub(super) fn check_intact(
    conn: &Connection,
    migration: &Migration,
    ledger: &Ledger,
) -> Result<()> {
    let id = migration.id.as_str();
    for watch in &ledger.watches {
        if !watch.is_intact(conn)? {
            return Err(RunError::refused(
                id,
                format!(
                    "table {} was dropped, renamed or rebuilt, or dotfill's triggers on it were removed, so the \
                     application's writes since then are unknown",
                    ident(&watch.table)
                ),
                format!(
                    "`dotfill rollback {id} --db FILE` restores what it can, then run the file again; `dotfill forget {id} --db FILE` keeps the rows as they are"
                ),
            ));
        }
    }
    let driver = ledger.current.as_ref().and_then(|current| current.driver.as_deref());
    for marks in RowStates::all(conn, ledger)? {
        let is_used = driver == Some(&marks.table.name)
            || marks.watch.last_notes(conn)?.0 > 0
            || marks.any(conn, "1")?;
        if is_used && ledger.was_renumbered(conn, &marks.table)? {
            let table = marks.table.sql();
            return Err(lost(
                id,
                &format!(
                    "a VACUUM or a restored dump may have renumbered the rows of {table}, which it walks by rowid"
                ),
            ));
        }
    }
    Ok(())
}

/// Records that the file begins or continues, with its present text. `None` if it is closed.
pub(super) fn start(job: &mut Job<'_>) -> Result<Option<Ledger>> {
    let (migration, options, id) = (job.migration, job.options, job.id());
    if job.phase()? == Some(Phase::Closed) {
        return Ok(None);
    }
    let started = job.session.transact_again(|conn| {
        let mut ledger = if let Some(ledger) = continued(conn, migration, options)? {
            ledger
        } else {
            let rolled_back = Ledger::read(conn, id)?;
            ChangeRow::of(conn, id)?.iter().try_for_each(|change| change.remove(conn))?;
            let mut ledger = Ledger::new(conn)?;
            ledger.adopt(conn, id, options)?;
            ledger.create(conn, id)?;
            if let Some(rolled_back) = rolled_back {
                ledger.inherit_kept(conn, &rolled_back)?;
                rolled_back.remove(conn)?;
            }
            state::event(
                conn,
                id,
                "started",
                &format!("{} statements", statements(migration).len()),
            )?;
            ledger
        };
        let is_finished = ledger.done.len() == statements(migration).len();
        // A file that is finished keeps its undo log.
        ledger.keeps_undo &= !options.sql.no_undo || is_finished;
        ledger.adopt(conn, id, options)?;
        ledger.follows |= options.follows_rows() && !ledger.is_cutting_over();
        ledger.save(conn)?;
        super::history::begin(conn, id, options)?;
        let sql = "UPDATE _dotfill_migrations SET digest = ?2, text = ?3 WHERE id = ?1";
        conn.run("record the file", sql, (id, migration.digest, &migration.text))?;
        if !is_finished {
            let sql = "UPDATE _dotfill_migrations SET phase = ?2, proof = NULL WHERE id = ?1";
            conn.run("record the file", sql, (id, Phase::Filling))?;
        }
        Ok(ledger)
    })?;
    Ok(Some(started.value))
}
