//! Rolls a SQL file back: decides whether that is possible, and reports what stays. [`replay`] does the work.

mod copies;
mod dependents;
mod guard;
mod indexes;
mod long_drop;
mod records;
pub(super) mod relatives;
mod replaced;
mod replay;
pub(super) mod reserved;
mod restore;
pub(super) mod rowids;
mod triggers;
mod unique;
pub(super) mod unrestored;

use rusqlite::Connection;

use self::replay::Leeway;
use crate::analyse::Verb;
use crate::cutover::earlier;
use crate::db::{self, DbError};
use crate::job::Job;
use crate::job::diagnosis::Class;
use crate::job::error::Result;
use crate::job::report::Cleared;
use crate::job::sharing::{self, Need, Needs};
use crate::job::state::{self, ChangeRow, MigrationRow, Phase};
use crate::migration::script::sealed::is_sealed;
use crate::runner::Runner;
use crate::runner::conflicts::needs::find_conflicts;
use crate::runner::log::block::Tables;
use crate::runner::log::kept::KEPT;
use crate::runner::log::orphans::forget_missing_parents;
use crate::runner::log::schema_undo::Inverse;
use crate::runner::replicated::Route;
use crate::runner::replicated::{removal, warn_of_stale_connections};
use crate::seal::seal_rolled_back;
use crate::statement::ledger::Ledger;
use crate::statement::ledger::note::Note;

/// The rows that stay which the result names; `--left` lists all.
const EXAMPLES: usize = 10;

/// Why a file cannot be rolled back, if it cannot.
pub(crate) fn rollback_obstacle(
    conn: &Connection,
    ledger: &Ledger,
) -> Result<Option<String>, DbError> {
    if let Some(line) = ledger.undo.dropped_at {
        return Ok(Some(format!(
            "its statement in line {line} has dropped a table or a column, or edited sqlite_schema"
        )));
    }
    if !ledger.settings.keeps_undo {
        let why = if ledger.has_had_cut_over() {
            "it has taken effect, and keeps no old values"
        } else {
            "it ran with --no-undo"
        };
        return Ok(Some(why.to_owned()));
    }
    if let Some(table) = ledger.missing_table(conn)? {
        return Ok(Some(format!("table {table} was dropped")));
    }
    why_renumbered(conn, ledger)?
        .map_or_else(|| earlier::rollback_obstacle(conn, ledger), |why| Ok(Some(why)))
}

/// Why the rowids in the undo log no longer tell which row is which.
fn why_renumbered(conn: &Connection, ledger: &Ledger) -> Result<Option<String>, DbError> {
    let mut tables = Tables::default();
    for shape in ledger.logged_shapes(conn)?.iter().filter(|shape| shape.verb != Verb::Delete) {
        if let Some(table) = tables.fitting(conn, shape)?
            && rowids::was_renumbered(conn, ledger, shape, &table)?
        {
            return Ok(Some(format!(
                "a rebuild, a VACUUM or a restored dump may have renumbered the rows of {}",
                db::quote::ident(&table.name)
            )));
        }
    }
    Ok(None)
}

/// Refuses a rollback that is impossible, or that would falsify the results of a later file.
fn check(conn: &Connection, id: &str, phase: Option<Phase>, ledger: Option<&Ledger>) -> Result<()> {
    let why = match (phase, ledger) {
        (Some(Phase::Closed), _) => Some("it is closed".to_owned()),
        (_, Some(ledger))
            if ledger.has_only_reserved_columns() && ledger.missing_table(conn)?.is_none() =>
        {
            let conflicts = find_conflicts(conn, id, &reserved::list_needs(conn, ledger)?)?;
            return sharing::refuse_first(conn, id, &conflicts);
        }
        (_, Some(ledger))
            if ledger.has_only_copies()
                && ledger.missing_table(conn)?.is_none()
                && !ledger.settings.keeps_undo =>
        {
            None
        }
        (_, Some(ledger)) => rollback_obstacle(conn, ledger)?,
        (_, None) => {
            (!ChangeRow::of(conn, id)?.is_empty()).then(|| "its undo log was dropped".to_owned())
        }
    };
    if let Some(why) = why {
        let remedy = format!(
            "restore a backup, or undo it with a new file; `dotfill forget {id} --db FILE` ends it and keeps the rows as they are"
        );
        return Err(Class::Refused.no_rollback(id, &why, remedy));
    }
    let Some(ledger) = ledger else {
        return Ok(());
    };
    let (shapes, inverses) = (ledger.logged_shapes(conn)?, Inverse::all(conn, ledger)?);
    let mut conflicts = Vec::from_iter(dependents::find(conn, ledger, &shapes, &inverses)?);
    conflicts.extend(find_conflicts(conn, id, &list_needs(&inverses))?);
    sharing::refuse_first(conn, id, &conflicts)
}

/// The tables that lose a name by `inverses`. A rollback writes rows as the application does.
fn list_needs(inverses: &[(i64, Inverse)]) -> Needs {
    let tables = inverses.iter().filter_map(|(_, inverse)| match inverse {
        Inverse::Drop { kind, name } if kind == "table" => Some(name.clone()),
        Inverse::DropColumn { table, .. } => Some(table.clone()),
        _ => inverse.rename().map(|rename| rename.table.unwrap_or(rename.from)),
    });
    tables.map(|table| (Need::Remove, table.into())).collect()
}

/// Ends the purges that are in the way of these needs.
type MakeWay = fn(&mut Job<'_>, &[(Need, String)]) -> Result<bool>;

/// Rolls a file back under its lease, and says in `cleared` what it has done. If it was rolled back earlier, tries again
/// to restore what stayed.
pub fn rollback(job: &mut Job<'_>, make_way: MakeWay, cleared: &mut Cleared) -> Result<()> {
    let (id, phase) = (job.id(), job.phase()?);
    let ledger = Ledger::read(job.conn(), id)?;
    if let Some(ledger) = ledger.as_ref().filter(|_| phase == Some(Phase::RolledBack))
        && !ledger.has_kept(job.conn())?
    {
        // An earlier release, or a command that was killed, may have left the text.
        if MigrationRow::read(job.conn(), id)?.is_some_and(|row| !is_sealed(&row.text)) {
            let file = (job.migration, job.options);
            job.session.transact_again(|conn| Ok(seal_rolled_back(conn, file)?))?;
        }
        return Ok(list_left(job.conn(), ledger, cleared)?);
    }
    check(job.conn(), id, phase, ledger.as_ref())?;
    crate::statement::history::check_roll_back(job)?;
    if let Some(ledger) = ledger {
        if !job.options.sql.drop_anyway {
            crate::runner::log::sets::check_restores_sets(job.conn(), id, &ledger)?;
        }
        // What stayed after an earlier rollback has been accepted.
        let is_strict = !job.options.sql.anyway && phase != Some(Phase::RolledBack);
        if is_strict {
            unrestored::check_recorded(job.conn(), id, &ledger)?;
            triggers::check(job, &ledger)?;
        }
        earlier::check_rows_are_known(job.conn(), id, &ledger)?;
        let mut runner = Runner::new(job, ledger)?;
        if is_strict {
            relatives::check(&mut runner)?;
        }
        runner.retry_on_schema_change(crate::runner::aside::discard)?;
        if runner.ledger.has_reserved_columns() {
            let needs = reserved::list_needs(runner.job.conn(), &runner.ledger)?;
            make_way(runner.job, &needs)?;
            runner.retry_on_schema_change(reserved::discard)?;
        }
        indexes::check(&mut runner)?;
        rowids::with_anchors(&mut runner, |runner| replay_log(runner, phase, make_way, cleared))?;
        if is_strict {
            unrestored::check_none(&mut runner)?;
        }
        list_left(runner.job.conn(), &runner.ledger, cleared)?;
    }
    crate::runner::replicated::release(job)?;
    let (detail, file) =
        (format!("{} rows restored", cleared.removed), (job.migration, job.options));
    job.session.transact_again(|conn| {
        ChangeRow::of(conn, id)?.iter().try_for_each(|change| change.remove(conn))?;
        MigrationRow::set_phase(conn, id, Phase::RolledBack, None)?;
        crate::statement::history::roll_back(conn, id)?;
        seal_rolled_back(conn, file)?;
        Ok(state::event(conn, id, "rolled-back", &detail)?)
    })?;
    Ok(())
}

/// Completes the undo log of a file that was in this `phase`, and replays it.
fn replay_log(
    runner: &mut Runner<'_, '_>,
    phase: Option<Phase>,
    make_way: MakeWay,
    cleared: &mut Cleared,
) -> Result<()> {
    let id = runner.job.id();
    let is_replicated = ChangeRow::of(runner.job.conn(), id)?
        .iter()
        .any(|change| change.counters.change_records_written > 0);
    if phase == Some(Phase::RolledBack) {
        runner
            .transact(|conn, ledger| Ok(ledger.forget_notes(conn, &[Note::Inserted], None)?))?;
    }
    let continues_alter = phase == Some(Phase::RollingBack) && runner.ledger.is_altering();
    if runner.ledger.cutover().is_some() && !continues_alter {
        runner.retry_on_schema_change(|runner| {
            earlier::list_inserted(runner)?;
            earlier::complete_log(runner)?;
            crate::cutover::discard(runner)
        })?;
        check(runner.job.conn(), id, phase, Some(&runner.ledger))?;
    }
    // Refused before the first write if it cannot be replicated.
    runner.route(is_replicated)?;
    if matches!(runner.route, Route::Agent(_)) {
        // A transaction that goes through the agent can create no table.
        let ledger = &runner.ledger;
        runner.job.session.transact_again(|conn| Ok(ledger.create_notes_table(conn)?))?;
    }
    records::warn(runner)?;
    let inverses = Inverse::all(runner.job.conn(), &runner.ledger)?;
    let removals: Vec<_> = inverses.iter().filter_map(|(_, inverse)| removal(inverse)).collect();
    let leeway = match (phase == Some(Phase::RolledBack), runner.job.options.sql.anyway) {
        (false, false) => Leeway::None,
        (true, true) => Leeway::Overwrite,
        _ => Leeway::Leave,
    };
    let mut is_retry = false;
    let done = runner.retry_on_schema_change(|runner| {
        let needs = list_needs(&Inverse::all(runner.job.conn(), &runner.ledger)?);
        is_retry |= make_way(runner.job, &needs)?;
        // The change of the schema may have been a `VACUUM`.
        if std::mem::replace(&mut is_retry, true) {
            check(runner.job.conn(), id, phase, Some(&runner.ledger))?;
        }
        replay::undo_all(runner, leeway, &mut cleared.removed)
    });
    match done {
        Err(error) if error.is_blocked() => return Err(unrestored::record_blocked(runner, error)),
        done => done?,
    }
    warn_of_stale_connections(runner.job, removals.iter())?;
    crate::cutover::discard(runner)
}

/// Completes the rollback of a reversible file after it has switched back: frees what was kept, and reports what is lost.
pub fn finish_way_back(job: &mut Job<'_>, cleared: &mut Cleared) -> Result<()> {
    let mut runner = crate::reversible::runner(job)?;
    runner.retry_on_schema_change(|runner| {
        crate::reversible::finish(runner, cleared)?;
        purge_log(runner)
    })?;
    let file = (runner.job.migration, runner.job.options);
    runner.job.session.transact_again(|conn| Ok(seal_rolled_back(conn, file)?))?;
    Ok(list_left(runner.job.conn(), &runner.ledger, cleared)?)
}

fn list_left(conn: &Connection, ledger: &Ledger, cleared: &mut Cleared) -> Result<(), DbError> {
    let mut rows = ledger.count_noted_rows(conn, Note::Stays)?
        + ledger.count_noted_rows(conn, Note::Inserted)?;
    let mut named = 0;
    ledger.each_left(conn, &mut |row| {
        if row.line == 0 && row.table.is_empty() {
            cleared.kept.push(row.reason);
        } else if row.line == 0 && named < EXAMPLES {
            cleared
                .kept
                .push(db::quote::shown(&format!("{} ({}): {}", row.table, row.key, row.reason)));
            rows -= 1;
            named += 1;
        }
        row.line == 0
    })?;
    cleared.kept.extend((rows > 0).then(|| format!("{rows} more rows; --left FILE lists all")));
    Ok(())
}

/// Deletes the undo log and the former rows of a cut-over, after which no rollback is possible. The rows that an earlier
/// rollback has not restored stay, unless the command has `--anyway`.
pub(crate) fn purge_log(runner: &mut Runner<'_, '_>) -> Result<()> {
    replay::whole::remove_watch(runner)?;
    crate::reversible::release(runner)?;
    crate::cutover::discard(runner)?;
    rowids::release(runner)?;
    let inherited_rows =
        if runner.job.options.sql.anyway { 0 } else { runner.ledger.undo.inherited_rows };
    let condition = if inherited_rows > 0 { format!("position <> {KEPT}") } else { "1".to_owned() };
    let [staged, undo] = ["staged", "undo"].map(|name| runner.ledger.table(name));
    crate::job::btree::free_most_rows(runner.job, &staged)?;
    runner.empty_in_batches(&staged)?;
    if inherited_rows == 0 {
        crate::job::btree::free_most_rows(runner.job, &undo)?;
    }
    runner.delete_in_batches(&undo, &condition)?;
    runner.transact(|conn, ledger| {
        ledger.verified = if inherited_rows > 0 { ledger.last_record(conn)? } else { 0 };
        (ledger.undo.inherited_rows, ledger.undo.relatives) = (inherited_rows, None);
        forget_missing_parents(conn, ledger)?;
        Ok(ledger.drop_index_date(conn)?)
    })?;
    Ok(())
}
