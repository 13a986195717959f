//! Checks a SQL file before anything is written: whether it must be refused, and whether it begins or continues.
//!
//! Terms in this file:
//!
//! - A *step* is one statement of the file, with what its analysis has found out.
//! - The *ledger* is the state that the database stores for the file.
//! - To *judge* a file is to check that it can run, and to choose its way: in place, by a cut-over, or locked.
//! - To *rehearse* a file is to run it on an empty copy of the schema.
//! - A *group* is several migration files, its *members*, that run as one file.
//! - A file *repeats* if each command runs it anew, as with a nightly deletion of old rows.

mod offer;
mod purge_edits;
mod stated_keys;

use std::borrow::Cow;
use std::path::Path;

use rusqlite::Connection;

use super::application::FormerSchema;
use super::in_place::{follow, own_fill};
use super::review;
use super::way::{Decision, Occasion, Pending};
use crate::db::Doing;
use crate::db::crdt::reader;
use crate::db::foreign_keys::ForeignKey;
use crate::db::schema::Objects;
use crate::function::Functions;
use crate::job::deadline::until_cancelled;
use crate::job::error::{Result, RunError};
use crate::job::monitor::Monitor;
use crate::job::options::RunOptions;
use crate::job::progress::listen;
use crate::job::report::planned::Warning;
use crate::job::sharing::{self, Hold};
use crate::job::state::{ChangeRow, MigrationRow, Phase};
use crate::migration::Migration;
use crate::migration::tools::ForeignKeys;
use crate::reversible::is_way_back;
use crate::runner::conflicts::checks::lost;
use crate::runner::conflicts::needs::{self, check_is_free};
use crate::runner::replicated::{Surveys, check_sources, list_surveyed};

use crate::analyse::Refusal;
use crate::analyse::attached::check_is_other;
use crate::analyse::references::{check_dangling, check_independent_of_keys};
use crate::analyse::rehearse::{Step, copy_schema, place, refused, rehearse, statements};
use crate::connection::Equipment;
use crate::statement::history::members::StoredGroup;
use crate::statement::ledger::phase::has_no_effect;
use crate::statement::ledger::{Current, Ledger};
use crate::warning::{Concern, RunWarning};

/// What the check before a run has found out.
#[derive(Default)]
pub struct Checked {
    pub warnings: Vec<RunWarning>,
    /// The file's way. The run reuses it, and so need not repeat the slow parts of that decision.
    pub(super) decision: Option<Decision>,
}

/// Whether the database already has the schema that a file will find when it runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Turn {
    /// All earlier files have run, so judging this file needs no further copy of the schema.
    Next,
    /// Some earlier files may have been rehearsed without having run.
    Later,
}

/// Refuses a file that cannot run on this database, or cannot continue there. Writes nothing.
pub fn check(
    db: &Path,
    migration: &Migration,
    options: &RunOptions,
    monitor: &dyn Monitor,
) -> Result<Checked> {
    let conn = reader(db)?;
    // Read these tables before the snapshot begins, because the WAL would grow for as long as the snapshot is open.
    let surveyed = list_surveyed(&conn, migration)?;
    let surveys = Surveys::read_ahead(db, migration.id.as_str(), &surveyed, options, monitor)?;
    until_cancelled(&conn, &options.cancel, "checking the file", || {
        let snapshot = conn.unchecked_transaction().doing("begin a snapshot")?;
        let (_, steps, decision) =
            judge_with_losses(&snapshot, (&mut None, Turn::Next), migration, options, surveys)?;
        let mut warnings = super::application::warnings(migration, &steps);
        let allowed = crate::warning::allowed(migration);
        let states = if options.sql.in_place { intermediate_states(&steps) } else { Vec::new() };
        let of_blobs = review::warn_of_blob_handles((&snapshot, &snapshot), &steps, &decision)?;
        let others = of_blobs.into_iter().chain(crate::warning::unclosed_comment(migration));
        for warning in states.into_iter().take(1).chain(others) {
            if !allowed.contains(&warning.name.as_str()) {
                let place = format!("{}:{}", migration.path.display(), warning.line);
                warnings.push(RunWarning::at(&place, &warning));
            }
        }
        warnings.extend(super::in_place::unindexed::warn_of_time(
            &snapshot, migration, &steps, options,
        )?);
        let litestream = crate::job::application::litestream_warning(&snapshot)?;
        warnings.extend(litestream.map(|text| RunWarning {
            concern: None,
            is_of_result: false,
            text,
        }));
        Ok(Checked { warnings, decision: Some(decision) })
    })
}

/// The ids of the reversible files in the same folder that must be closed before this file can run. Fails as [`check`]
/// does.
pub fn ways_back_in_the_way(
    db: &Path,
    migration: &Migration,
    options: &RunOptions,
) -> Result<Vec<String>> {
    let conn = reader(db)?;
    let is_other = |(id, ledger): &(String, Ledger)| {
        id != migration.id.as_str() && ledger.undo.way_back.is_some()
    };
    if options.sql.engine.folder.is_none() || !Ledger::unpacked(&conn)?.iter().any(is_other) {
        return Ok(Vec::new());
    }
    let id = migration.id.as_str();
    let needs = if migration.script().is_some() {
        let (ledger, steps, _) = judge(&conn, &mut None, migration, options)?;
        needs::of_file(&ledger, &steps)
    } else {
        sharing::needs_of_new_columns(&conn, migration)?
    };
    let own = ids_of_folder(&conn, options)?;
    let (closable, others): (Vec<_>, Vec<_>) = needs::find_conflicts(&conn, id, &needs)?
        .into_iter()
        .partition(|claim| claim.hold == Hold::WayBack && own.contains(&claim.migration));
    sharing::refuse_first(&conn, id, &others)?;
    let mut ids: Vec<String> = closable.into_iter().map(|claim| claim.migration).collect();
    ids.dedup();
    Ok(ids)
}

/// Warns of each statement that, in place, shows the application a state that the file's author did not intend.
pub(super) fn intermediate_states(steps: &[Step]) -> Vec<Warning> {
    if steps.iter().filter(|step| step.upkeep().is_none()).count() < 2 {
        return Vec::new();
    }
    // The statements that rebuild a table (create a new one, fill it, and replace the old one) take effect together in
    // any case.
    let single =
        steps.iter().enumerate().filter(|(_, step)| step.rebuild.is_none() && step.trial.is_none());
    let warning = |(position, step): (usize, &Step)| {
        let why = super::way::why_not_in_place(step, &steps[..position])?;
        let message = format!(
            "this {why} at another moment than the file's other statements take effect, so the application sees and writes a state in between"
        );
        let remedy = "run the file without --in-place, or while the application is stopped";
        Some(Concern::IntermediateState.warning(step.statement.line, message, remedy))
    };
    single.filter_map(warning).collect()
}

/// Like [`judge`], but also adds to the steps the warnings that `plan` gives if the file replaces a table with a new
/// definition that lacks something of the old one.
pub(super) fn judge_with_losses(
    conn: &Connection,
    (schema, turn): (&mut Option<Connection>, Turn),
    migration: &Migration,
    options: &RunOptions,
    surveys: Surveys,
) -> Result<(Ledger, Vec<Step>, Decision)> {
    if review::replaced_tables(migration).next().is_none() {
        return judge_knowing(conn, (schema, turn), migration, options, surveys);
    }
    let equipment = Ledger::new(conn)?.equipment(options);
    let earlier = schema.as_ref().map(|schema| copy_schema(schema, &equipment)).transpose()?;
    let (ledger, mut steps, decision) =
        judge_knowing(conn, (schema, turn), migration, options, surveys)?;
    let mut before = earlier.map_or_else(|| copy_schema(conn, &equipment), Ok)?;
    listen(&mut before, Some(&options.cancel))?;

    let losses = review::losses(&before, &steps)?;
    for warning in losses.into_iter().filter(crate::warning::is_not_allowed(migration)) {
        if let Some(step) = steps.iter_mut().find(|step| step.statement.line == warning.line) {
            step.warnings.push(warning);
        }
    }
    Ok((ledger, steps, decision))
}

/// *Judges* a file: checks that it can run, and chooses its way. Returns the file's ledger, its remaining statements,
/// and the decision.
///
/// If earlier files are still to run, `schema` is an empty database with the schema that they will leave. Afterwards it
/// has the schema that this file leaves.
pub(super) fn judge(
    conn: &Connection,
    schema: &mut Option<Connection>,
    migration: &Migration,
    options: &RunOptions,
) -> Result<(Ledger, Vec<Step>, Decision)> {
    judge_knowing(conn, (schema, Turn::Later), migration, options, Surveys::default())
}

pub(super) fn judge_knowing(
    conn: &Connection,
    (schema, turn): (&mut Option<Connection>, Turn),
    migration: &Migration,
    options: &RunOptions,
    surveys: Surveys,
) -> Result<(Ledger, Vec<Step>, Decision)> {
    // After a refusal, the file is judged again with other options, to see whether `--in-place` would help. Judging
    // changes `schema`, so that is possible only if the file starts from the database's own schema.
    let can_repeat = schema.is_none();
    judge_once(conn, (schema, turn), migration, options, surveys).map_err(|refusal| {
        let again = |changed_options: &RunOptions| {
            let judged =
                judge_once(conn, (&mut None, turn), migration, changed_options, Surveys::default());
            judged.is_ok_and(|(_, steps, _)| !super::way::adds_trigger_after_rows(&steps))
        };
        if can_repeat { offer::offer_in_place(refusal, options, again) } else { refusal }
    })
}

fn judge_once(
    conn: &Connection,
    (schema, turn): (&mut Option<Connection>, Turn),
    migration: &Migration,
    options: &RunOptions,
    mut surveys: Surveys,
) -> Result<(Ledger, Vec<Step>, Decision)> {
    crate::db::marker::check_triggers(conn)?;
    check_may_repeat(migration, options)?;
    let migration = &*crate::runner::replicated::local_share(conn, migration, options)?;
    let ledger = continued(conn, migration, options)?;
    let mut ledger = ledger.map_or_else(|| Ledger::new(conn), Ok)?;
    ledger.adopt(conn, migration.id.as_str(), options)?;
    ledger.settings.closes &=
        ledger.n > 0 || !crate::runner::replicated::stays_open(conn, migration)?;
    ledger.settings.repeats |= options.sql.repeats(migration);
    let equipment = ledger.equipment(options);
    let is_current = turn == Turn::Next && !own_fill::is_outdated(&ledger, migration);
    if own_fill::is_outdated(&ledger, migration) {
        // The file has an unfinished own fill that cannot continue. The run will first drop that fill's columns, so
        // they are dropped from the copy of the schema too.
        let copy = match schema.take() {
            Some(schema) => schema,
            None => copy_schema_exactly(conn, &equipment)?,
        };
        crate::rollback::reserved::forget(schema.insert(copy), &ledger)?;
        ledger.forget_own_fill();
    }
    let earlier = schema.as_ref().filter(|_| !is_current);
    let copy = earlier.map(|schema| copy_schema(schema, &equipment)).transpose()?;
    let found = schema.is_some().then(|| copy.as_ref().unwrap_or(conn));
    let schema = match schema {
        Some(schema) => schema,
        None => schema.insert(copy_schema_exactly(conn, &equipment)?),
    };
    listen(schema, Some(&options.cancel))?;
    let former = FormerSchema::read(schema, migration)?;
    let mut steps = rehearse(schema, migration, ledger.start(), options)?;
    crate::reversible::check_reversible(conn, migration, &ledger, &steps)?;
    let closable = ids_of_folder(conn, options)?;
    let may_end = |id: &String| closable.contains(id) || is_way_back(&migration.text);
    check_is_free(conn, migration.id.as_str(), (&ledger, &steps), &may_end)?;
    check_statements(conn, migration, &steps, options)?;
    check_assumed_keys(conn, &|| Ok(ForeignKey::all(schema)?), migration, &mut steps, options)?;
    if let Err(refusal) =
        check_sources(conn, schema, migration, (&mut steps, &[]), options, &mut surveys)
    {
        let pending =
            Pending { conn, schema: found, migration, ledger: &ledger, steps: &steps, options };
        let carried = list_carried(&pending).ok_or(refusal)?;
        check_sources(conn, schema, migration, (&mut steps, &carried), options, &mut surveys)?;
    }
    crate::runner::replicated::check((conn, found), migration, &mut steps, options)?;
    super::in_place::crsql::check_locks(conn, migration, &ledger, &mut steps, options)?;
    if options.follows_rows() || ledger.settings.follows {
        follow::check(migration)?;
    }
    let pending =
        Pending { conn, schema: found, migration, ledger: &ledger, steps: &steps, options };
    let decision = pending.decide(Occasion::Check)?;
    purge_edits::check_still_purges(&pending, &decision)?;
    if let Decision::InPlace { cascades, .. } = &decision {
        if found.is_none() {
            super::in_place::rebuild::check(conn, migration, &ledger, &steps, options)?;
        }
        super::in_place::fan_out::check(cascades, migration, &mut steps, options)?;
        super::in_place::virtual_rows::mark(conn, &ledger, &mut steps, options)?;
        super::in_place::unindexed::warn(conn, &mut steps, options)?;
    }
    super::way::check_long_locks(conn, migration, &mut steps, &decision, options)?;
    super::application::check(conn, (former, schema), migration, (&mut steps, &decision), options)?;
    ledger.way = Some(decision.recorded());
    Ok((ledger, steps, decision))
}

/// Lists the derived columns of other migrations that are on tables which this file's cut-over replaces, and whose
/// outdated rows can still be computed afterwards. Each is given by its number in `_dotfill_changes`. Returns `None` if
/// the file has no cut-over.
fn list_carried(pending: &Pending<'_>) -> Option<Vec<i64>> {
    let Pending { conn, migration, steps, .. } = *pending;
    let decision = pending.decide(Occasion::Check).ok()?;
    let mut carried = decision.survey()?.carried_columns(conn, migration, steps).ok()?;
    carried.retain(|column| !column.is_stale || is_way_back(&migration.text));
    Some(carried.iter().map(|column| column.change).collect())
}

/// The ids of the files in the folder of this run, and of their groups.
fn ids_of_folder<'o>(conn: &Connection, options: &'o RunOptions) -> Result<Cow<'o, [String]>> {
    let mut ids = Cow::from(options.sql.engine.folder.as_deref().unwrap_or_default());
    for group in StoredGroup::all(conn)? {
        if group.roster.members.iter().all(|member| ids.contains(&member.id)) {
            ids.to_mut().push(group.id);
        }
    }
    Ok(ids)
}

/// Copies the schema into an empty database. An ordinary copy has dummies for the functions and collations that only
/// the application has; this one has none. A statement that needs one then fails to compile, as it would in the run.
fn copy_schema_exactly(conn: &Connection, equipment: &Equipment) -> Result<Connection> {
    let copy = copy_schema(conn, equipment)?;
    equipment.functions.load_collations(conn)?;
    // `conn` is read-only, and an extension may write as it loads. So extensions are loaded there only if virtual
    // tables need them.
    if Objects::virtual_tables(conn).exists()? {
        equipment.equip(conn)?;
    } else {
        Equipment { functions: Functions::default(), ..equipment.clone() }.equip(conn)?;
    }
    let equipped = crate::db::open_private(":memory:").doing("open a database in memory")?;
    equipment.equip(&equipped)?;
    crate::db::absent::remove_stand_ins(&copy, &equipped).doing("copy the schema")?;
    Ok(copy)
}

/// Refuses a statement that cannot run on the rows and objects of this database, or in the way that the options ask
/// for.
pub(super) fn check_statements(
    conn: &Connection,
    migration: &Migration,
    steps: &[Step],
    options: &RunOptions,
) -> Result<()> {
    for (at, step) in steps.iter().enumerate() {
        let is_untouched = |table: &str| !steps[..at].iter().any(|earlier| earlier.changes(table));
        // The step drops a table that a foreign key refers to. If the file renames the referring table, that table is
        // checked only when the `DROP` runs. Users' scripts expect exit code 6 in that case, which a refusal here would
        // not give.
        let keeps_name = |table: &str| step.dangling.iter().any(|key| key.child.as_str() == table);
        let refusal = check_dangling(conn, step, |table| is_untouched(table) && keeps_name(table))?;
        let refusal = refusal.or_else(|| check_is_other(conn, &step.statement));
        let not_in_place = step.not_in_place.clone().filter(|_| options.sql.in_place);
        if let Some(refusal) = refusal.or(not_in_place) {
            return Err(refused(migration, &step.statement, refusal));
        }
    }
    super::locked::afterwards::check(conn, migration, steps, options)
}

/// Checks a file whose result depends on whether foreign keys are on. Refuses the file if its own migration tool may
/// have them on, and warns if dotfill only assumes that they are off. `later_keys` returns the foreign keys of the
/// schema after the file.
pub(super) fn check_assumed_keys(
    conn: &Connection,
    later_keys: &dyn Fn() -> Result<Vec<ForeignKey>>,
    migration: &Migration,
    steps: &mut [Step],
    options: &RunOptions,
) -> Result<()> {
    let assumed = options.sql.engine.foreign_keys_doubt;
    if assumed.is_none() && !stated_keys::is_due(steps, options) {
        return Ok(());
    }
    let mut keys = ForeignKey::all(conn)?;
    keys.extend(later_keys()?);
    // A table that neither exists nor is filled by the file has no rows to lose.
    for key in std::mem::take(&mut keys) {
        let is_filled = |step: &Step| step.ddl().is_none() && step.changes(&key.child);
        if crate::db::has_table(conn, &key.child)? || steps.iter().any(is_filled) {
            keys.push(key);
        }
    }
    stated_keys::check(conn, &keys, (migration, steps), options)?;
    let Some(doubt) = assumed.and_then(ForeignKeys::doubt) else { return Ok(()) };
    let remedy = "pass --foreign-keys on or --foreign-keys off";
    for at in 0..steps.len() {
        let Some(problem) = check_independent_of_keys(conn, steps, at, &keys, doubt) else {
            continue;
        };
        let step = &mut steps[at];
        if assumed != Some(ForeignKeys::AssumedOff(doubt)) {
            return Err(refused(
                migration,
                &step.statement,
                Refusal(format!("{problem}; {remedy}")),
            ));
        }
        let problem = format!("{problem}. The file runs without them");
        step.warnings.push(Concern::AssumedForeignKeys.warning(
            step.statement.line,
            problem,
            remedy,
        ));
    }
    Ok(())
}

/// Refuses a repeatable file if another option of the command requires it to run only once.
pub(super) fn check_may_repeat(migration: &Migration, options: &RunOptions) -> Result<()> {
    let sql = &options.sql;
    let (problem, remedy) = match () {
        () if !sql.repeats(migration) => return Ok(()),
        () if sql.history.is_some() => (
            "a migration tool's history records it as applied once",
            "run it by its own path, outside of the tool's folder and without --record",
        ),
        () if sql.together || migration.roster().is_some() => (
            "it is part of a group",
            "leave out --together; if the group has run, close and forget that first",
        ),
        () if options.follows_rows() || sql.prepare || sql.reversible => {
            ("--follow, --prepare and --reversible keep a single run open", "leave that flag out")
        }
        () => return Ok(()),
    };
    let problem = format!("it cannot repeat, because {problem}");
    Err(RunError::refused(migration.id.as_str(), problem, remedy))
}

/// Whether the file repeats, and has no interrupted run that must be finished first.
pub(super) fn starts_afresh(
    conn: &Connection,
    migration: &Migration,
    options: &RunOptions,
) -> Result<bool> {
    let id = migration.id.as_str();
    Ok(options.sql.repeats(migration)
        && match Phase::of(conn, id)? {
            Some(Phase::Filling | Phase::Failed) => {
                has_no_effect(conn, id)? || crate::repeating::ends_at_stop(conn, id)?
            }
            phase => phase != Some(Phase::RollingBack),
        })
}

/// The ledger from which the file continues. Returns `None` if the file starts from the beginning: it is new, was
/// rolled back, or repeats.
pub(super) fn continued(
    conn: &Connection,
    migration: &Migration,
    options: &RunOptions,
) -> Result<Option<Ledger>> {
    let id = migration.id.as_str();
    if migration.is_sealed() {
        let problem = "the database keeps no statement of a closed or rolled-back file, and the \
                       file is gone or has changed";
        return Err(RunError::refused(id, problem, "name the file in place of the id"));
    }
    let known = MigrationRow::read(conn, id)?;
    if let Some(known) = &known {
        crate::job::known::check_same(known, migration)?;
    }
    let phase = known.as_ref().map(|row| row.phase);
    if phase == Some(Phase::RollingBack) {
        return Err(RunError::not_verified(id, Phase::RollingBack));
    }
    if starts_afresh(conn, migration, options)? {
        known.map_or(Ok(()), |row| {
            purge_edits::check_failed_night(conn, migration, &row, options)
        })?;
        return Ok(None);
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
    check_edits(conn, migration, &mut ledger, phase, options)?;
    Ok(Some(ledger))
}

/// Refuses a file whose text has already run under another name.
fn check_is_new(conn: &Connection, migration: &Migration, options: &RunOptions) -> Result<()> {
    let id = migration.id.as_str();
    if let members @ [_, ..] = migration.recorded_members() {
        return members.iter().try_for_each(|member| check_is_new(conn, &member.file, options));
    }
    // If the caller has asked to record this single file in its migration tool's history table, that table decides
    // whether the file is new.
    let is_recorded = options.sql.history.is_some() && options.sql.engine.folder.is_none();
    if options.sql.run_again || is_recorded || statements(migration).is_empty() {
        return Ok(());
    }
    // If the other migration's file is still in the folder, this file is not a renamed version of it.
    let is_gone = |other_id: &String| {
        other_id != id
            && options.sql.engine.folder.as_ref().is_none_or(|ids| !ids.contains(other_id))
    };
    for other in MigrationRow::ids_with_digest(conn, &migration.digest)?.into_iter().filter(is_gone)
    {
        if !crate::statement::history::is_reverted(conn, &other)? {
            return Err(RunError::refused(
                id,
                format!(
                    "the same statements have run here as migration {other}, and would change its rows a second time"
                ),
                "give the file its old name again, or pass --run-again if that is what you want",
            ));
        }
    }
    Ok(())
}

/// Refuses a file in which a statement was edited after it had written rows. A failed statement may be corrected,
/// unless it has deleted rows.
fn check_edits(
    conn: &Connection,
    migration: &Migration,
    ledger: &mut Ledger,
    phase: Option<Phase>,
    options: &RunOptions,
) -> Result<()> {
    let (id, statements) = (migration.id.as_str(), statements(migration));
    let is_edited = |position: usize, digest: &String| {
        statements.get(position).is_none_or(|statement| statement.digest != *digest)
    };
    let mut edited = ledger
        .done
        .to_vec()
        .iter()
        .enumerate()
        .find(|(index, digest)| is_edited(*index, digest))
        .map(|(index, _)| index);
    let position = ledger.done.len();
    if phase == Some(Phase::Closed) && statements.len() > position {
        edited = edited.or(Some(position));
    }
    let running = position..position + ledger.running().len();
    let first_edited =
        running.clone().zip(ledger.running()).find(|(index, digest)| is_edited(*index, digest));
    if let Some((current, (position, _))) = ledger.current().zip(first_edited) {
        let changes = ChangeRow::of(conn, id)?;
        let has_written = current.virtual_rowids.is_some()
            || changes.iter().any(|change| {
                running.contains(&change.position) && change.counters.rows_written > 0
            });
        let is_corrected = phase == Some(Phase::Failed)
            && !current.is_whole
            && ledger.own_fill().is_none()
            && (options.sql.in_place || !current.deletes());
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
    let is_deleting = running.contains(&position) && ledger.current().is_some_and(Current::deletes);
    if (ledger.settings.repeats || is_deleting)
        && matches!(phase, Some(Phase::Filling | Phase::Failed))
    {
        // Do not advise finishing with the old text, which may delete rows that the new text keeps.
        let end = if ledger.can_roll_back() {
            format!("undo it with `dotfill rollback {id} --db FILE`")
        } else {
            format!("`dotfill forget {id} --db FILE` ends it, and keeps what it has written")
        };
        let then = if ledger.settings.repeats || ledger.can_roll_back() || ledger.done.is_empty() {
            "repeat the command"
        } else {
            "put its unfinished statements into a new file"
        };
        let remedy = format!("its last run is half done; {end}; then {then}");
        return Err(RunError::refused(id, what, remedy));
    }
    let can_roll_back = ledger.can_roll_back() || ledger.undo.way_back.is_some();
    let remedy = if phase != Some(Phase::Closed) && can_roll_back {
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
