//! The gate before a statement removes a name that the migration of an open set needs: its old
//! form, the key of its objects, or its new form. The set could not continue without one of them.
//!
//! A table may be rebuilt, if it keeps those columns.

use rusqlite::Connection;

use crate::analyse::Refusal;
use crate::analyse::rehearse::{Step, refused};
use crate::db::crdt::crsqlite::CrTable;
use crate::db::quote::ident;
use crate::db::{DbError, Table, spelled_column};
use crate::job::error::Result;
use crate::job::state::{ChangeKind, ChangeRow, Dependency, Phase, SetRow};
use crate::migration::Migration;
use crate::migration::script::Ddl;

/// A column that the set of `migration` needs.
struct Needed {
    migration: String,
    column: Dependency,
}

impl Needed {
    /// `drop_anyway` gives up the sets of plain tables, as it does their derived columns.
    fn list(conn: &Connection, drop_anyway: bool) -> Result<Vec<Self>, DbError> {
        let mut needed = Vec::new();
        for change in ChangeRow::all_of_kind(conn, ChangeKind::Set)? {
            let is_open = |phase: Phase| !matches!(phase, Phase::Closed | Phase::RolledBack);
            if !is_open(change.phase)
                || !Phase::of(conn, &change.migration)?.is_some_and(is_open)
                || drop_anyway && !CrTable::exists(conn, &change.table)?
            {
                continue;
            }
            let mut columns = change.reads.clone();
            let new_form = SetRow::read(conn, change.n)?.map(|set| [set.adds, set.removes]);
            for name in new_form.iter().flatten().chain([&change.table]) {
                let Ok(table) = Table::read(conn, name) else { continue };
                let keys: Vec<String> = table.key.into_iter().map(|key| key.name.into()).collect();
                columns.extend(Dependency::on(name, &keys));
            }
            // The application may have removed one. The set has nothing more to lose then.
            if columns.iter().all(|column| exists(conn, column).unwrap_or(true)) {
                let of_change = |column| Self { migration: change.migration.clone(), column };
                needed.extend(columns.into_iter().map(of_change));
            }
        }
        Ok(needed)
    }

    fn is_removed_by(&self, ddl: &Ddl) -> bool {
        matches!(ddl, Ddl::DropColumn { table, column } | Ddl::RenameColumn { table, from: column, .. }
            if self.column.is(table, column))
    }

    fn explain(&self) -> String {
        let Self { migration: id, column: Dependency { table, column } } = self;
        format!(
            "the set of migration {id} needs column {}.{}, and is not closed; first finish its \
             rollout and `dotfill close {id} --db FILE`, or undo it with `dotfill rollback {id} \
             --db FILE`",
            ident(table),
            ident(column)
        )
    }
}

fn exists(conn: &Connection, Dependency { table, column }: &Dependency) -> Result<bool, DbError> {
    Ok(spelled_column(conn, table, column)?.is_some())
}

/// Why `ddl` cannot run yet, with the steps that remain.
pub(super) fn why_needed(
    conn: &Connection,
    ddl: &Ddl,
    drop_anyway: bool,
) -> Result<Option<String>, DbError> {
    let needed = Needed::list(conn, drop_anyway)?;
    Ok(needed.iter().find(|one| one.is_removed_by(ddl)).map(Needed::explain))
}

/// Refuses a file that removes a needed column. `result` has the schema that `steps` leave.
pub(super) fn check(
    (conn, result): (&Connection, &Connection),
    migration: &Migration,
    steps: &[Step],
    drop_anyway: bool,
) -> Result<()> {
    if steps.iter().all(|step| step.ddl().is_none() && !step.is_locked_only()) {
        return Ok(());
    }
    for needed in Needed::list(conn, drop_anyway)? {
        let mut blamed =
            steps.iter().find(|it| it.ddl().is_some_and(|ddl| needed.is_removed_by(ddl)));
        if blamed.is_none() && !exists(result, &needed.column)? {
            let changes_table =
                |step: &&Step| step.ddl().is_some() && step.changes(&needed.column.table);
            blamed = steps.iter().find(changes_table).or(steps.last());
        }
        if let Some(step) = blamed {
            return Err(refused(migration, &step.statement, Refusal(needed.explain())));
        }
    }
    Ok(())
}
