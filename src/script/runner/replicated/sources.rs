//! The gate before a statement removes the source or the target of a derived column.
//!
//! On a replicated table, a source, the target or the table may go once the migration is closed and
//! published. Each replica judges by what it has received, so none drops a source before it has the
//! published values. A source also stays while a row's value is missing or outdated. It may be renamed before that, and is then guarded under its new name.
//! An `UPDATE` that empties a source counts as its drop. No file may rewrite a source before `close`: the column would follow, although
//! the plain SQL leaves it alone, and it may hold the only copy of the former values.
//!
//! On a plain table they stay while rows wait to be derived, and the target cannot be dropped
//! before the migration has ended.

use rusqlite::Connection;
use rusqlite::types::Value;

use super::surveys::{Surveyed, Surveys};
use crate::analyse::Refusal;
use crate::analyse::rehearse::{Step, refused, statements};
use crate::db::crdt::crsqlite::{CrTable, misfit};
use crate::db::crdt::environment;
use crate::db::quote::ident;
use crate::db::{DbError, Table, expr, spelled_column};
use crate::job::error::Result;
use crate::job::options::RunOptions;
use crate::job::publication;
use crate::job::state::{ChangeRow, Phase, Strategy, drop_rule, is_noted, needs_sources};
use crate::migration::Migration;
use crate::migration::script::{Action, Ddl, Statement};
use crate::statement::ledger::Ledger;
use crate::text::clauses::{Assignment, Body};
use crate::text::name::SqlName;
use crate::warning::Concern;

/// A name that a file takes away.
#[derive(Clone, Copy)]
struct Removal<'r> {
    table: &'r SqlName,
    /// `None` if the table itself is dropped, renamed or rebuilt.
    column: Option<&'r SqlName>,
    /// Whether a column is dropped by `ALTER TABLE`, which fails while a trigger names it.
    drops_column: bool,
    /// The new name of a column that is only renamed.
    renamed_to: Option<&'r SqlName>,
}

impl<'r> Removal<'r> {
    fn of(ddl: &'r Ddl) -> Option<Self> {
        let column = match ddl {
            Ddl::DropColumn { column, .. } | Ddl::RenameColumn { from: column, .. } => Some(column),
            _ => None,
        };
        Some(Self {
            table: ddl.removes_from()?,
            column,
            drops_column: matches!(ddl, Ddl::DropColumn { .. }),
            renamed_to: if let Ddl::RenameColumn { to, .. } = ddl { Some(to) } else { None },
        })
    }

    /// Gives a renamed source of `change` its new name. Returns whether there is one.
    fn rename_source(self, change: &mut ChangeRow) -> bool {
        let Some((from, to)) = self.column.zip(self.renamed_to) else { return false };
        let Some(source) = change.reads.iter_mut().find(|one| one.is(self.table, from)) else {
            return false;
        };
        source.column.clone_from(to);
        true
    }
}

/// The source of `change` that `statement` empties in a replicated table: by a constant for all
/// rows, or by NULL or the empty text for some.
fn emptied_source<'c>(
    conn: &Connection,
    statement: &Statement,
    change: &'c ChangeRow,
) -> Result<Option<&'c SqlName>, DbError> {
    if statement.action != Action::Rows {
        return Ok(None);
    }
    let clauses = statement.text.clauses();
    let Body::Update { sets, filter, .. } = &clauses.body else { return Ok(None) };
    if change.table != clauses.table || !CrTable::exists(conn, &change.table)? {
        return Ok(None);
    }

    let table = Table::read(conn, &change.table)?;
    let empties = |set: &&Assignment| {
        let constant = expr::judge(&table, "", &set.value).ok().and_then(|judged| judged.constant);
        constant.is_some_and(|value| {
            filter.condition.is_none() || value == Value::Null || value == String::new().into()
        })
    };
    let mut emptied = sets.iter().filter(empties).flat_map(|set| &set.columns);
    let source = emptied.find_map(|name| change.reads.iter().find(|one| one.is(&table.name, name)));
    Ok(source.map(|source| &source.column))
}

/// Whether the `UPDATE`s of `migration` are judged. Once it has begun, the sources that it has
/// emptied would pass for outdated ones.
fn guards_updates(conn: &Connection, migration: &Migration) -> Result<bool, DbError> {
    Ok(Phase::of(conn, migration.id.as_str())?.is_none_or(|phase| phase == Phase::RolledBack))
}

/// Refuses a statement that empties a source which could not be dropped.
fn check_empties_no_source(
    conn: &Connection,
    migration: &Migration,
    changes: &[ChangeRow],
    surveys: &mut Surveys,
) -> Result<()> {
    for statement in statements(migration) {
        for change in changes {
            let Some(source) = emptied_source(conn, statement, change)? else { continue };
            let (table, column) = (&change.table.as_str().into(), Some(source));
            let removal = Removal { table, column, drops_column: false, renamed_to: None };
            if let Some(why) =
                why_kept(conn, std::slice::from_ref(change), removal, false, surveys)?
            {
                let is_open = change.phase != Phase::Closed;
                let anyway = if is_open { ", or with --drop-anyway" } else { "" };
                let problem = format!("this empties a source: {why}{anyway}");
                return Err(refused(migration, statement, Refusal(problem)));
            }
        }
    }
    Ok(())
}

/// Why a later file may not write `column` of a replicated table yet. `migration` is that file's id.
pub(super) fn why_followed(
    conn: &Connection,
    changes: &[ChangeRow],
    migration: &str,
    (table, column): (&str, &str),
) -> Result<Option<String>, DbError> {
    for change in changes {
        if change.migration != migration
            && !matches!(change.phase, Phase::Closed | Phase::RolledBack)
            && change.strategy.writes_cells()
            && change.reads.iter().any(|source| source.is(table, column))
            && CrTable::exists(conn, &change.table)?
            && has_column(conn, &change.table, &change.column)?
        {
            let (id, target) = (&change.migration, ident(&change.column));
            return Ok(Some(format!(
                "this rewrites a source: migration {id} derives column {}.{target} from {}, and is not closed, so {target} would \
                 be computed again from the new values; first `dotfill close {id} --db FILE` on every replica",
                ident(&change.table),
                ident(column)
            )));
        }
    }
    Ok(None)
}

/// Refuses a statement that writes the source of an open column, also through a trigger or by replacing rows.
fn check_rewrites_no_source(
    conn: &Connection,
    migration: &Migration,
    changes: &[ChangeRow],
    steps: &[Step],
) -> Result<()> {
    for step in steps {
        let effects = step.effects().into_iter();
        let writes = effects.flat_map(|effects| effects.triggers.values().chain([&effects.direct]));
        for (table, rows) in writes.flatten() {
            let is_emptied = |other: &Step| {
                let direct = other.effects().and_then(|effects| effects.direct.get(table));
                direct.is_some_and(|rows| rows.deletes)
            };
            let replaces = rows.inserts
                && (step.sql.has_phrase("replace into") || steps.iter().any(is_emptied));
            let sources = changes.iter().flat_map(|change| &change.reads).filter(|_| replaces);
            for column in rows
                .updates
                .iter()
                .map(String::as_str)
                .chain(sources.map(|source| source.column.as_str()))
            {
                if let Some(why) =
                    why_followed(conn, changes, migration.id.as_str(), (table, column))?
                {
                    let problem = format!("{why}, or add --drop-anyway to lose its present values");
                    return Err(refused(migration, &step.statement, Refusal(problem)));
                }
            }
        }
    }
    Ok(())
}

/// The closed derived columns whose publication [`check`] is likely to survey.
pub(crate) fn list_surveyed(
    conn: &Connection,
    migration: &Migration,
) -> Result<Vec<ChangeRow>, DbError> {
    let mut surveyed = Vec::new();
    if !environment(conn)?.crsqlite {
        return Ok(surveyed);
    }
    let done = Ledger::read(conn, migration.id.as_str())?.map_or(0, |ledger| ledger.done.len());
    let removals = statements(migration).iter().skip(done).filter_map(|one| match &one.action {
        Action::Schema(ddl) => Removal::of(ddl),
        _ => None,
    });
    for change in ChangeRow::all_columns(conn)? {
        let concerns = |Removal { table, column, drops_column, .. }: Removal<'_>| {
            change.table == table
                && column.is_none_or(|name| {
                    name == change.column
                        || drops_column && change.reads.iter().any(|one| one.is(table, name))
                })
        };
        let mut is_concerned = removals.clone().any(concerns);
        if guards_updates(conn, migration)? {
            for statement in statements(migration) {
                is_concerned |= emptied_source(conn, statement, &change)?.is_some();
            }
        }
        if change.phase == Phase::Closed
            && publication::is_derived_column(&change)
            && is_concerned
            && CrTable::exists(conn, &change.table)?
            && has_column(conn, &change.table, &change.column)?
            && misfit(conn, &environment(conn)?)?.is_none()
        {
            surveyed.push(change);
        }
    }
    Ok(surveyed)
}

/// Refuses a file that removes what a derived column still needs. `result` has the schema that
/// `steps` leave. The changes that a cut-over has `carried` lose nothing when it rebuilds their table.
///
/// The statements show a column that is replaced by another one of its name. The result shows every
/// other loss, such as one by an edit of `sqlite_schema`.
pub(crate) fn check(
    conn: &Connection,
    result: &Connection,
    migration: &Migration,
    (steps, carried): (&mut [Step], &[i64]),
    options: &RunOptions,
    surveys: &mut Surveys,
) -> Result<()> {
    let check_removal =
        |changes: &[ChangeRow], step: &Step, removal: Removal<'_>, surveys: &mut Surveys| {
            let mut changes = changes.to_vec();
            changes.retain(|change| removal.column.is_some() || !carried.contains(&change.n));
            let why = why_kept(conn, &changes, removal, options.sql.drop_anyway, surveys)?;
            why.map_or(Ok(()), |why| Err(refused(migration, &step.statement, Refusal(why))))
        };
    let mut changes = ChangeRow::all_columns(conn)?;
    if !changes.is_empty() && !options.sql.drop_anyway && guards_updates(conn, migration)? {
        check_empties_no_source(conn, migration, &changes, surveys)?;
        check_rewrites_no_source(conn, migration, &changes, steps)?;
    }
    let stored = changes.clone();
    for step in steps.iter_mut().filter(|step| step.is_effective) {
        if let Some(removal) = step.ddl().and_then(Removal::of) {
            check_removal(&changes, step, removal, surveys)?;
            for change in changes.iter_mut().filter(|change| change.phase == Phase::Closed) {
                removal.rename_source(change);
            }
            let late = describe_late_rows(conn, removal, surveys)?;
            let (line, remedy) = (step.statement.line, "do that before their source is removed");
            step.warnings.extend(
                late.into_iter().map(|it| Concern::DroppedColumn.warning(line, it, remedy)),
            );
        }
    }

    let blamed = steps.iter().find(|step| step.is_locked_only()).or(steps.last());
    let Some(blamed) = blamed else { return Ok(()) };
    for (before, after) in stored.iter().zip(&changes) {
        let (table, target) = (&SqlName::from(before.table.as_str()), after.column.as_str().into());
        let sources = before
            .reads
            .iter()
            .zip(&after.reads)
            .map(|(old, new)| (old.column.as_str(), &new.column));
        for (old, new) in sources.chain([(before.column.as_str(), &target)]) {
            if has_column(conn, table, old)? && !has_column(result, table, new)? {
                let removal =
                    Removal { table, column: Some(new), drops_column: false, renamed_to: None };
                check_removal(&changes, blamed, removal, surveys)?;
            }
        }
    }
    Ok(())
}

/// Names the cells that an insert has left empty, and whose source is removed. The gate has
/// taken them for a user's, or `--drop-anyway` has given them up.
fn describe_late_rows(
    conn: &Connection,
    removal: Removal<'_>,
    surveys: &mut Surveys,
) -> Result<Vec<String>, DbError> {
    let Removal { table, column: Some(column), drops_column: true, .. } = removal else {
        return Ok(Vec::new());
    };
    let mut late = Vec::new();
    for change in
        ChangeRow::all_columns(conn)?.iter().filter(|it| publication::is_derived_column(it))
    {
        if change.reads.iter().any(|source| source.is(table, column))
            && CrTable::exists(conn, &change.table)?
            && has_column(conn, &change.table, &change.column)?
        {
            late.extend(surveys.get(conn, change)?.lacking.describe_inserted());
        }
    }
    Ok(late)
}

/// Why `ddl` cannot run yet, with the steps that remain.
pub(crate) fn why_needed(
    conn: &Connection,
    ddl: &Ddl,
    drop_anyway: bool,
) -> Result<Option<String>, DbError> {
    let changes = ChangeRow::all_columns(conn)?;
    Removal::of(ddl).map_or(Ok(None), |removal| {
        why_kept(conn, &changes, removal, drop_anyway, &mut Surveys::default())
    })
}

/// As [`why_needed`]. `drop_anyway` gives up the publication, or the values of rows that wait.
fn why_kept(
    conn: &Connection,
    changes: &[ChangeRow],
    removal: Removal<'_>,
    drop_anyway: bool,
    surveys: &mut Surveys,
) -> Result<Option<String>, DbError> {
    let Removal { table, column, drops_column, renamed_to } = removal;
    for change in changes {
        let is_source =
            column.is_some_and(|name| change.reads.iter().any(|one| one.is(table, name)));
        let is_target = column.is_none_or(|name| name == change.column);
        if change.table != table || !is_source && !is_target {
            continue;
        }
        // The application may have removed the target or the table.
        if !has_column(conn, table, &change.column)? {
            continue;
        }

        let steps = if CrTable::exists(conn, table)? {
            let loses_nothing = renamed_to.is_some() && !is_target;
            steps_on_replicas(
                conn,
                change,
                (is_source, column.is_none()),
                drop_anyway || loses_nothing,
                surveys,
            )?
        } else {
            steps_on_plain_table(conn, change, is_target && drops_column, drop_anyway)?
        };
        if let Some(steps) = steps {
            let target = format!("column {}.{}", ident(&change.table), ident(&change.column));
            let source = column.filter(|_| is_source).map(|name| format!(" from {}", ident(name)));
            let source = source.unwrap_or_default();
            return Ok(Some(format!(
                "migration {} derives {target}{source}, and {steps}",
                change.migration
            )));
        }
    }
    Ok(None)
}

fn has_column(conn: &Connection, table: &str, column: &str) -> Result<bool, DbError> {
    Ok(spelled_column(conn, table, column)?.is_some())
}

/// The state of `change` and the steps that remain, before one of its names may go.
fn steps_on_plain_table(
    conn: &Connection,
    change: &ChangeRow,
    drops_target: bool,
    drop_anyway: bool,
) -> Result<Option<String>, DbError> {
    let id = &change.migration;
    if drops_target && is_noted(conn, change.n)? {
        return Ok(Some(format!(
            "is not closed; first `dotfill close {id} --db FILE`, or `dotfill rollback {id} --db FILE`"
        )));
    }
    if drop_anyway || !needs_sources(conn, change)? {
        return Ok(None);
    }

    // Without one of its sources, the migration has no more values to lose.
    for source in &change.reads {
        if !has_column(conn, &source.table, &source.column)? {
            return Ok(None);
        }
    }
    Ok(Some(format!(
        "some rows are not derived yet; first `dotfill run {id} --db FILE --close`, or add \
         --drop-anyway to lose their values"
    )))
}

/// As [`steps_on_plain_table`]. Only the target goes unless it `is_source` or `is_table`.
fn steps_on_replicas(
    conn: &Connection,
    change: &ChangeRow,
    (is_source, is_table): (bool, bool),
    drop_anyway: bool,
    surveys: &mut Surveys,
) -> Result<Option<String>, DbError> {
    let command = |verb: &str| format!("`dotfill {verb} {} --db FILE`", change.migration);
    let is_derived = change.strategy == Strategy::Derive;
    let can_publish = is_derived && environment(conn)?.site_versions;
    let publish = format!("{} on one replica", command("publish"));

    if change.phase != Phase::Closed {
        let mut steps = vec![format!("{} on every replica", command("close"))];
        steps.extend(can_publish.then_some(publish));
        return Ok(Some(format!(
            "is not closed, so rows that arrive would stay empty; first {}; or give up the values \
             with {}",
            steps.join(", then "),
            command("rollback")
        )));
    }
    if !is_derived || drop_anyway {
        return Ok(None);
    }

    let Surveyed { lacking: survey, sources } = surveys.get(conn, change)?;
    let rows = survey.left();
    if rows == 0 {
        let needed = sources.describe_needed_sources().filter(|_| is_source);
        return Ok(needed.map(|why| format!("{why}; or add --drop-anyway to lose their sources")));
    }
    let missing = survey.describe_missing().map_or_default(|it| it + "; ");
    let first = if can_publish {
        format!("first {publish}, and wait until its records have arrived here; or ")
    } else {
        String::new()
    };
    let (effect, condition) = if is_source || is_table {
        ("could neither receive nor derive them", "get them from deltas or a copy")
    } else {
        ("could not receive them", "do not need them, or get them from a copy")
    };
    Ok(Some(format!(
        "{rows} of its values have no change record, so a new replica {effect}; \
         {missing}{first}add --drop-anyway if new replicas {condition}"
    )))
}

/// Drops the triggers that a closed migration keeps on the column which `ddl` is about to drop or
/// rename. They know the column by its name. Also records the new name of a source.
pub(crate) fn release_target(conn: &Connection, ddl: &Ddl) -> Result<(), DbError> {
    let Some(removal @ Removal { table, column: Some(column), .. }) = Removal::of(ddl) else {
        return Ok(());
    };
    for mut change in ChangeRow::all_columns(conn)? {
        if change.phase != Phase::Closed {
            continue;
        }
        if change.table == table && change.column == column {
            drop_rule(conn, change.n)?;
        } else if removal.rename_source(&mut change) {
            change.save_reads(conn)?;
        }
    }
    Ok(())
}
