//! Undoes a finished SQL file for which nothing was kept, by a migration of its own: the file's down migration, or else one that
//! drops what the file has added. What the file has dropped stays lost.
//!
//! That migration has the id `ID-reverted`. The transaction in which it takes effect records the file as rolled back, and
//! deletes its history row. Its record is then removed.

use std::path::Path;

use rusqlite::Connection;

use super::RollbackReport;
use super::choice::Call;
use super::history::write;
use crate::db::crdt::environment;
use crate::db::quote::text;
use crate::db::schema::Objects;
use crate::db::{self, Access, DbError};
use crate::job::claim::held_by;
use crate::job::diagnosis::Class;
use crate::job::error::{Result, RunError};
use crate::job::known::check_unedited;
use crate::job::options::{RunOptions, SqlOptions};
use crate::job::precondition::Precondition;
use crate::job::report::{Cleared, Outcome, RunReport};
use crate::job::state::{MigrationRow, Phase};
use crate::migration::script::Action;
use crate::migration::script::MARKER;
use crate::migration::tools::ForeignKeys;
use crate::migration::{HistoryRow, Migration, MigrationId};
use crate::script::added::{Additions, Guard, adopt_settings, can_leave_open_group};
use crate::script::statement::history::members::{StoredGroup, has_taken_effect};
use crate::script::statement::history::{self, REVERTED};
use crate::script::{self, reversible};

const SUFFIX: &str = "-reverted";

/// The id under which the way down of the file `id` runs.
fn own_id(id: &str) -> Option<MigrationId> {
    crate::migration::script::id(Path::new(&format!("{id}{SUFFIX}.sql"))).ok()
}

/// The file that the migration `id` undoes, if it is a way down.
pub(crate) fn file_reverted_by<'i>(
    conn: &Connection,
    id: &'i str,
) -> Result<Option<&'i str>, DbError> {
    let Some(file) = id.strip_suffix(SUFFIX) else { return Ok(None) };
    Ok(Phase::of(conn, file)?.map(|_| file))
}

/// Refuses to `run` a way down that drops additions. Only `rollback` looks for the values that it would lose.
pub(super) fn check_is_guarded(db: &Path, id: &str, options: &RunOptions) -> Result<()> {
    match id.strip_suffix(SUFFIX).filter(|_| !options.sql.engine.is_transient) {
        Some(file) if Guard::of(file).exists(&db::open(db, Access::Read)?)? => {
            let remedy = format!("`dotfill rollback {file} --db FILE` continues it");
            Err(RunError::refused(id, format!("it is part of the rollback of {file}"), remedy))
        }
        _ => Ok(()),
    }
}

fn has_begun(conn: &Connection, id: &str) -> Result<bool, DbError> {
    let own = own_id(id).map(|own| Phase::of(conn, own.as_str())).transpose()?.flatten();
    Ok(own.is_some_and(|phase| phase != Phase::RolledBack))
}

/// Whether a command has begun to undo the file `id`, and has not cleaned up.
#[cfg(feature = "cli")]
pub(crate) fn is_being_undone(conn: &Connection, id: &str) -> Result<bool, DbError> {
    Ok(has_begun(conn, id)?
        || Phase::of(conn, id)? == Some(Phase::RolledBack) && reversible::is_kept(conn, id)?)
}

/// The history row of one of the call's files.
fn history_row(
    conn: &Connection,
    call: &Call<'_>,
    file: &Migration,
) -> Result<Option<HistoryRow>, DbError> {
    let sql = &call.options.sql;
    let given = sql.engine.member_history.get(file.id.as_str()).or(sql.history.as_ref());
    given.map_or_else(|| history::written_row(conn, file.id.as_str()), |row| Ok(Some(row.clone())))
}

/// Whether the call's migration is finished and has no undo data, or its down migration is asked for in place of that.
fn needs_way_down(conn: &Connection, call: &Call<'_>) -> Result<bool> {
    let files = call.migration.files();
    let last = files[files.len() - 1];
    let mut id = call.migration.id.to_string();
    if Phase::of(conn, &id)?.is_none() {
        id = last.id.to_string();
    }
    let id = StoredGroup::of_member(conn, &id)?.map_or(id, |group| group.id);
    Ok(match Phase::of(conn, &id)? {
        // The application's own tool may have applied it.
        None | Some(Phase::RolledBack) if call.options.sql.engine.folder.is_some() => {
            let row = history_row(conn, call, last)?;
            row.map(|row| row.is_present(conn)).transpose()?.flatten() == Some(true)
        }
        Some(Phase::Closed) => true,
        Some(Phase::Following) if call.options.sql.down.is_some() => {
            !reversible::is_kept(conn, &id)?
        }
        Some(Phase::Following) => {
            !script::has_undo_data(conn, &id)?
                || can_leave_open_group(conn, call.migration.id.as_str())?
        }
        _ => false,
    })
}

/// Undoes the call's migration. Returns `None` if it is unfinished, or has undo data for that.
pub(super) fn revert(call: &Call<'_>, cleared: &mut Cleared) -> Result<Option<RollbackReport>> {
    let (id, sql) = (call.migration.id.as_str(), &call.options.sql);
    if call.migration.script().is_none() || sql.engine.is_transient || sql.engine.expected.is_some()
    {
        return Ok(None);
    }
    let conn = db::crdt::reader(call.db)?;
    let own = own_id(id).ok_or_else(|| RunError::never_run(id, call.db))?;
    let mut report = None;
    if has_begun(&conn, id)? && has_taken_effect(&conn, own.as_str())? {
        let ran =
            run_way_down(call, &stored(&conn, call, own.as_str())?, &own_options(&conn, call)?)?;
        report = Some(to_report(id, ran));
    } else if script::closes(&conn, id)?
        && (script::has_switched(&conn, id)? || script::awaits_maintenance(&conn, call.migration)?)
        && !script::has_undo_data(&conn, id)?
        && Phase::of(&conn, id)? != Some(Phase::Closed)
        && !script::repeats(&conn, id)?
    {
        // Its run has ended between the switch and the close.
        let options = RunOptions { sql: sql.for_toml_files(), ..call.options.clone() };
        let file = stored(&conn, call, id)?;
        write(call.db, call.options, |conn| Ok(script::skip_maintenance(conn, &file)?))?;
        let ran = super::run_diagnosed(call.db, &file, &options, call.monitor)?.report;
        report = (ran.outcome != Outcome::Complete).then(|| to_report(id, ran));
    }
    let has_stopped = report.as_ref().is_some_and(|report| report.outcome != Outcome::Complete);
    if has_stopped || !needs_way_down(&conn, call)? {
        return Ok(report);
    }

    let migration = &call.migration.clone().with_statements();
    let (call, guard) = (&Call { migration, ..*call }, Guard::of(id));
    let mut options = own_options(&conn, call)?;
    let done = prepare(&conn, call, Watch::Triggers, &mut options, cleared).and_then(|mut down| {
        down.id = own.clone();
        run_way_down(call, &down, &options)
    });
    if let Err(error) = &done
        && !matches!(error, RunError::Held { .. } | RunError::Replaced)
        && let Err(error) = give_up(&conn, call, own.as_str(), &guard)
    {
        call.monitor
            .warn(&format!("what the rollback has begun stays until the next one: {error}"));
    }
    let has_failed = options.sql.engine.preconditions.iter().any(Precondition::has_failed);
    match done {
        // Another process has rolled it back meanwhile.
        Err(_) if !has_begun(&conn, id)? && !needs_way_down(&conn, call)? => {
            Ok(Some(to_report(id, RunReport { outcome: Outcome::Complete, ..RunReport::new(id) })))
        }
        Err(_) if has_failed => {
            Err(would_lose(id, "the application has just written what it has added"))
        }
        done => done.map(|ran| {
            cleared.is_prepared = ran.script.as_ref().is_some_and(|script| script.prepared);
            Some(to_report(id, ran))
        }),
    }
}

/// Undoes a closed file in one transaction, on a small database among many. Returns `None` if that needs a job, or is
/// refused; nothing is written then.
#[cfg(feature = "cli")]
pub(super) fn revert_at_once(
    call: &Call<'_>,
    among: script::at_once::Among<'_>,
    cleared: &mut Cleared,
) -> Result<Option<RollbackReport>> {
    let id = call.migration.id.as_str();
    let (Some(conn), Some(own)) = (among.conn.as_ref(), own_id(id)) else { return Ok(None) };
    let migration = &call.migration.clone().with_statements();
    let mut choose = || -> Result<Option<(Migration, RunOptions)>> {
        let is_single = migration.roster().is_none() && StoredGroup::of_member(conn, id)?.is_none();
        if !is_single || !script::is_bare(conn, id)? || has_begun(conn, id)? {
            return Ok(None);
        }
        let mut options = own_options(conn, call)?;
        let commits = Precondition::read(conn, "PRAGMA data_version".to_owned())?;
        options.sql.engine.preconditions.push(commits);
        let call = &Call { migration, ..*call };
        let mut down = prepare(conn, call, Watch::Commits, &mut options, cleared)?;
        down.id = own.clone();
        Ok(Some((down, options)))
    };
    let Ok(Some((down, options))) = choose() else { return Ok(None) };
    let ran = script::at_once::run_single(call.db, (&down, options), among, false, call.monitor)?;
    Ok(ran.map(|ran| to_report(id, ran)))
}

/// How a value is noticed that the application writes between the search for a loss and the drop.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Watch {
    /// By a [`Guard`].
    Triggers,
    /// The caller gives up after any commit of another connection.
    #[cfg(feature = "cli")]
    Commits,
}

fn stored(conn: &Connection, call: &Call<'_>, id: &str) -> Result<Migration> {
    let row = MigrationRow::read(conn, id)?.ok_or_else(|| RunError::never_run(id, call.db))?;
    Ok(Migration::parse(&row.text, Path::new(id))?)
}

/// The options of the way down. It takes effect at one moment, unless replication rules that out.
fn own_options(conn: &Connection, call: &Call<'_>) -> Result<RunOptions> {
    let (given, is_replicated) = (&call.options.sql, environment(conn)?.crsqlite);
    let mut sql = literal!(SqlOptions {
        atomic: !is_replicated,
        drop_anyway: given.drop_anyway && is_replicated,
        run_again: true,
        prepare: given.prepare,
        replicate: given.replicate,
        foreign_keys: given.foreign_keys,
        double_quoted_text: given.double_quoted_text,
        allow_attach: given.allow_attach,
        ..given.for_toml_files()
    });
    sql.engine.is_transient = true;
    sql.engine.foreign_keys_doubt = given.engine.foreign_keys_doubt;
    let mut options = RunOptions { sql, close: true, follow: false, ..call.options.clone() };
    adopt_settings(conn, call.migration.files()[0].id.as_str(), &mut options)?;
    // A setting that the user has chosen for the file also holds for its way down.
    if let Some(keys) = given.engine.down_rules.foreign_keys {
        let is_on = keys == ForeignKeys::On;
        let is_of_tool = *options.sql.foreign_keys.get_or_insert(is_on) == is_on;
        options.sql.engine.foreign_keys_doubt =
            (is_of_tool && keys.doubt().is_some()).then_some(keys);
    }
    Ok(options)
}

/// Chooses the way down, and adds to its `options` what it must record and what must hold until then.
fn prepare(
    conn: &Connection,
    call: &Call<'_>,
    watch: Watch,
    options: &mut RunOptions,
    cleared: &mut Cleared,
) -> Result<Migration> {
    let (whole, files) = (call.migration, call.migration.files());
    let (mut record, mut rows) = (Vec::new(), Vec::new());
    for file in files.iter().rev() {
        let (id, row) = (file.id.as_str(), history_row(conn, call, file)?);
        let known = MigrationRow::read(conn, id)?.filter(|known| known.phase != Phase::RolledBack);
        if let Some(known) = known.as_ref().filter(|_| call.options.sql.down.is_none()) {
            check_unedited(known, file)?;
        }
        let is_gone =
            row.as_ref().map(|row| row.is_present(conn)).transpose()?.flatten() == Some(false);
        if is_gone && history::is_written(conn, id)? {
            return Err(RunError::refused(id, REVERTED.0, REVERTED.1));
        }
        if known.is_none() && (is_gone || row.is_none()) {
            return Err(RunError::refused(
                whole.id.as_str(),
                format!("{id} is already rolled back"),
                "roll back the other files by their names",
            ));
        }
        let is_applied = match (&known, row.as_ref().and_then(|row| row.exists.clone())) {
            (None, Some(exists)) => exists,
            _ => format!(
                "SELECT 1 FROM _dotfill_migrations WHERE id = {} AND phase = {}",
                text(id),
                text(Phase::RolledBack.as_str())
            ),
        };
        options.sql.engine.preconditions.push(Precondition::read(conn, is_applied)?);
        record.push(history::sql_to_revert(conn, id, row.as_ref())?);
        rows.extend(row.map(|row| (id, row)));
    }
    if whole.roster().is_some() {
        record.push(history::sql_to_revert(conn, whole.id.as_str(), None)?);
    }
    options.sql.history = Some(HistoryRow::new(record.join(";\n")));

    let given = call.options.sql.down.clone();
    let down = given.map_or_else(|| find_down_migration(whole), |down| Ok(Some(down)))?;
    if let Some(down) = &down {
        follow_tool(call, down, options)?;
        if call.options.sql.down.is_none() {
            check_is_on_top(conn, call)?;
        }
        cleared.note_down(down);
    }
    let additions = if down.is_none() { Some(find_additions(conn, call)?) } else { None };
    if let Some((id, row)) = rows.first() {
        write(call.db, call.options, |conn| history::check_can_delete(conn, id, row))?;
    }
    let Some(additions) = additions else {
        cleared.way = Some("by its down migration");
        return down.ok_or_else(|| RunError::never_run(whole.id.as_str(), call.db));
    };
    cleared.way = Some("by dropping what it had added");
    write_drops(conn, call, &additions, watch, options)
}

/// Refuses a `down` migration that only its tool can run, and has the run check a pragma that the tool ignores.
fn follow_tool(call: &Call<'_>, down: &Migration, options: &mut RunOptions) -> Result<()> {
    let rules = &call.options.sql.engine.down_rules;
    if let Some(obstacle) = &rules.obstacle {
        return Err(obstacle.clone().into());
    }
    if rules.ignores_key_pragma && rules.foreign_keys.is_some() {
        let members = down.members().iter().map(|member| member.file.id.clone());
        let ids = members.chain(own_id(call.migration.id.as_str()));
        options.sql.engine.ignored_key_pragmas = ids.map(|id| id.to_string()).collect();
    }
    Ok(())
}

/// Refuses to run a down migration unasked below a later file that may use the same tables. It was written for the
/// state that its own file leaves.
fn check_is_on_top(conn: &Connection, call: &Call<'_>) -> Result<()> {
    let uses = |file: &Migration, table: &str| {
        let mut statements = file.script().into_iter().flat_map(|script| &script.statements);
        statements.any(|statement| statement.text.mentions(&[table]))
    };
    let mut tables = Objects::tables(conn).of_application().names()?;
    tables.retain(|table| uses(call.migration, table));
    let builds_on_it =
        |later: &Migration| later.is_sealed() || tables.iter().any(|table| uses(later, table));
    let Some(why) = find_later(conn, call, builds_on_it)? else { return Ok(()) };
    let remedy = "roll that one back first, or add --down to run the down migration regardless";
    Err(RunError::refused(
        call.migration.id.as_str(),
        format!("it cannot be rolled back: {why}"),
        remedy,
    ))
}

/// Describes the newest migration that dotfill has begun after the call's, that is still applied, and that `builds_on_it`.
fn find_later(
    conn: &Connection,
    call: &Call<'_>,
    builds_on_it: impl Fn(&Migration) -> bool,
) -> Result<Option<String>> {
    let files = call.migration.files();
    let is_own = |other: &str| files.iter().any(|file| file.id.as_str() == other);
    let all = script::list_newest_first(conn)?;
    // A file that its tool has applied has no place among them.
    let is_known = Phase::of(conn, files[files.len() - 1].id.as_str())?
        .is_some_and(|phase| phase != Phase::RolledBack);
    let place = all.iter().position(|(other, _)| is_own(other)).filter(|_| is_known);
    for (other, _) in &all[..place.unwrap_or(0)] {
        // The members of a finished group are listed themselves, and may have gone back one by one.
        let is_finished_group = StoredGroup::read(conn, other)?
            .is_some_and(|group| matches!(group.phase, Phase::Following | Phase::Closed));
        if is_finished_group
            || Phase::of(conn, other)? == Some(Phase::RolledBack)
            || history::is_reverted(conn, other)?
            || script::repeats(conn, other)?
            || other.ends_with(SUFFIX)
        {
            continue;
        }
        if builds_on_it(&stored(conn, call, other)?.with_statements()) {
            return Ok(Some(format!("the later migration {other} may build on it")));
        }
    }
    Ok(None)
}

/// The down migration of a file, or those of all members of a group with the last one first.
fn find_down_migration(migration: &Migration) -> Result<Option<Migration>> {
    let files = migration.files().into_iter().rev();
    let downs = files.map(|file| if file.is_sealed() { None } else { file.own_way_down() });
    let Some(downs) = downs.collect::<Option<Vec<_>>>() else { return Ok(None) };
    Ok(Migration::join_ways_down(downs.into_iter().collect::<Result<_, _>>()?)?)
}

/// What the call's migration has created. Refuses one that has done more, or of which that is not known.
fn find_additions<'m>(conn: &Connection, call: &Call<'m>) -> Result<Additions<'m>> {
    let (whole, id) = (call.migration, call.migration.id.as_str());
    let refuse = |why: &str, remedy: &str| Class::Refused.no_rollback(id, why, remedy.to_owned());
    let down = "write a down migration and pass it with --down FILE, or restore a backup; a run with --reversible keeps a way back";
    if whole.is_sealed() {
        let why = "it is closed, so the database keeps none of its statements, and its file is gone or has changed";
        return Err(refuse(
            why,
            "name the file in place of the id, or pass a down migration with --down FILE",
        ));
    }
    for file in whole.files() {
        if Phase::of(conn, file.id.as_str())?.is_none_or(|phase| phase == Phase::RolledBack) {
            return Err(refuse("it was applied without dotfill, and has no down migration", down));
        }
    }
    let additions = Additions::read(conn, whole)?.map_err(|line| {
        let state = if Phase::of(conn, id).is_ok_and(|phase| phase == Some(Phase::Following)) {
            "it has dropped something, has copied a table or ran with --no-undo"
        } else {
            "it is closed"
        };
        let lacks = if whole.roster().is_some() { "a file lacks a" } else { "it has no" };
        refuse(&format!("{state}, {lacks} down migration, and line {line} may have changed what existed before"), down)
    })?;
    if let Some(why) = additions.find_cascade(conn, call.options)? {
        return Err(refuse(&why, down));
    }
    let redefines = |later: &Migration| {
        let mut statements = later.script().into_iter().flat_map(|script| &script.statements);
        statements.any(|statement| {
            matches!(statement.action, Action::Schema(_)) && additions.is_named_in(&statement.text)
        })
    };
    match additions.find_obstacle(conn)?.or(find_later(conn, call, redefines)?) {
        Some(why) => Err(refuse(
            &why,
            "roll back the later migrations first, or pass a down migration with --down FILE",
        )),
        None => Ok(additions),
    }
}

/// The migration that drops the `additions`. Refuses if that would lose a value.
fn write_drops(
    conn: &Connection,
    call: &Call<'_>,
    additions: &Additions<'_>,
    watch: Watch,
    options: &mut RunOptions,
) -> Result<Migration> {
    let (id, guard) = (call.migration.id.as_str(), Guard::of(call.migration.id.as_str()));
    if !call.options.sql.drop_anyway {
        if let Some(why) = additions.find_doubt(conn)? {
            return Err(would_lose(id, &why));
        }
        if watch == Watch::Triggers {
            write(call.db, call.options, |conn| {
                call.options.functions.load_extensions(conn)?;
                let conditions = guard.install(conn, additions);
                options
                    .sql
                    .engine
                    .preconditions
                    .extend(conditions.map_err(|error| name_extension(id, error))?);
                Ok(())
            })?;
        }
        if !can_leave_open_group(conn, id)?
            && let Some(why) = additions.find_loss((conn, call.db), call.options)?
        {
            return Err(would_lose(id, &why));
        }
    }
    // The file's own setting also holds for the pages of its additions.
    let statements = call.migration.script().into_iter().flat_map(|script| &script.statements);
    let clears = statements.filter_map(|one| one.settings.secure_delete).max();
    let pragma = clears.map(|is_on| format!("PRAGMA secure_delete = {}", u8::from(is_on)));
    let sql =
        [Vec::from_iter(pragma), guard.drop_statements(conn)?, additions.drop_statements(conn)?]
            .concat();
    (options.sql.foreign_keys, options.sql.engine.foreign_keys_doubt) = (Some(false), None);
    Ok(Migration::parse(
        &format!("{MARKER}{}", sql.join(";\n")),
        Path::new(&format!("{id}{SUFFIX}.sql")),
    )?)
}

/// Names the remedy if `error` says that a virtual table of the file `id` lacks its extension.
fn name_extension(id: &str, error: DbError) -> RunError {
    let DbError::Sql { source, .. } = &error else { return error.into() };
    let cause = db::expr::plain(source);
    if !cause.starts_with("no such module") && !cause.starts_with("no such tokenizer") {
        return error.into();
    }
    let problem = format!("it has created a table that needs an extension ({cause})");
    RunError::refused(id, problem, "load it with --load-extension PATH")
}

fn would_lose(id: &str, why: &str) -> RunError {
    let remedy = "--drop-anyway drops what it has added regardless; or pass a down migration with --down FILE";
    Class::Blocked.no_rollback(id, why, remedy.to_owned())
}

/// Runs the way `down`, and then removes its record and what is left of the call's migration.
fn run_way_down(call: &Call<'_>, down: &Migration, options: &RunOptions) -> Result<RunReport> {
    let report = super::run_diagnosed(call.db, down, options, call.monitor)?.report;
    if report.outcome != Outcome::Complete {
        return Ok(report);
    }
    let (conn, id) = (db::open(call.db, Access::Read)?, call.migration.id.as_str());
    let has_remains = !script::is_bare(&conn, id)? || environment(&conn)?.crsqlite;
    if has_remains && Phase::of(&conn, id)? == Some(Phase::RolledBack) {
        let plain = &RunOptions { sql: options.sql.for_toml_files(), ..options.clone() };
        let mut job = super::script::claim_known(&Call { options: plain, ..*call })?;
        let released = script::release_undone(&mut job);
        job.end(released)?;
    }
    let guard = Guard::of(id);
    if guard.exists(&conn)? {
        write(call.db, options, |conn| Ok(guard.remove(conn)?))?;
    }
    match super::forget_with(call.db, down.id.as_str(), options) {
        // Another process has run the same command.
        Err(_) if Phase::of(&conn, down.id.as_str())?.is_none() => Ok(report),
        forgotten => forgotten.map(|_| report),
    }
}

/// Removes what the way down `own` has begun, unless it has taken effect or another process runs it.
fn give_up(conn: &Connection, call: &Call<'_>, own: &str, guard: &Guard) -> Result<()> {
    if has_taken_effect(conn, own)? || held_by(conn, own)?.is_some() {
        return Ok(());
    }
    let mut sql = call.options.sql.for_toml_files();
    sql.engine.is_transient = true;
    let options = RunOptions { sql, cancel: std::sync::Arc::default(), ..call.options.clone() };
    let has_record = Phase::of(conn, own)?.is_some();
    if has_record {
        super::rollback(call.db, &stored(conn, call, own)?, &options, call.monitor)?;
    }
    if guard.exists(conn)? {
        write(call.db, &options, |conn| Ok(guard.remove(conn)?))?;
    }
    if has_record {
        super::forget_with(call.db, own, &options)?;
    }
    Ok(())
}

fn to_report(id: &str, ran: RunReport) -> RollbackReport {
    RollbackReport {
        migration: id.to_owned(),
        outcome: ran.outcome,
        reason: ran.reason,
        rows_cleared: ran.rows_written,
        kept: Vec::new(),
        columns_kept: Vec::new(),
        seconds: ran.seconds,
    }
}
