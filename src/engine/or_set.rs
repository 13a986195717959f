//! What is refused of a set before anything is written.

use rusqlite::Connection;

use crate::db::quote::ident;
use crate::epoch::standing;
use crate::error::{Result, RunError};
use crate::layout::or_set::{SetTarget, ViewStage, view_schema};
use crate::migration::Migration;
use crate::plan::{ResolvedChange, ResolvedSet};
use crate::state::{self, ChangeRow, Phase, SetRow};

/// Refuses sets whose tables are gone or cannot be made by this process, and whose view somebody else
/// has made, before anything is written.
pub(super) fn check(
    conn: &Connection,
    migration: &Migration,
    resolved: &[ResolvedChange],
    extension: bool,
) -> Result<()> {
    let known = state::exists(conn)?;
    let known = if known { ChangeRow::of(conn, migration.id.as_str())? } else { Vec::new() };
    for (index, change) in resolved.iter().enumerate() {
        let ResolvedChange::OrSet(set) = change else { continue };
        let case = Case { migration, index, set };
        match known.get(index).map(|change| change.phase) {
            None => {
                case.check_not_over(conn)?;
                case.check_tables(extension)?;
                case.check_view()?;
            }
            Some(Phase::RolledBack) => {}
            Some(_) => case.check_lost()?,
        }
    }
    Ok(())
}

/// A set that is looked at before anything is written.
struct Case<'c> {
    migration: &'c Migration,
    index: usize,
    set: &'c ResolvedSet,
}

impl Case<'_> {
    fn refused(&self, key: &str, problem: String, remedy: String) -> RunError {
        RunError::unfit(self.migration.at(self.index, key), problem, remedy)
    }

    /// The table that is not there: its key in the file, and its name.
    fn missing(&self) -> Option<(&'static str, String)> {
        let (there, target) = (self.set.tables, &self.set.target);
        [("adds", there.adds, &target.adds), ("removes", there.removes, &target.removes)]
            .into_iter()
            .find(|(_, there, _)| !there)
            .map(|(key, _, name)| (key, ident(name)))
    }

    /// Tables of cr-sqlite are made by its extension, or by a Corrosion agent.
    fn check_tables(&self, extension: bool) -> Result<()> {
        let corrosion = self.set.environment.corrosion;
        let Some((key, name)) = self.missing() else { return Ok(()) };
        if !self.set.replicated || (extension && !corrosion) {
            return Ok(());
        }
        let file = self.migration.path.display();
        let schema = format!("`dotfill schema {file} --db FILE` prints the SQL");
        let remedy = if corrosion {
            format!("add it to the schema files of every node and reload every agent; {schema}")
        } else {
            format!("make it with --crsqlite PATH, or by hand on every replica; {schema}")
        };
        let table = self.set.target.table.sql();
        let problem =
            format!("table {name} is not there, and must be one of cr-sqlite, as table {table} is");
        Err(self.refused(key, problem, remedy))
    }

    /// Where its closed epoch has ended here, the old form is no truth any more: deriving the adds from
    /// it again would delete them.
    fn check_not_over(&self, conn: &Connection) -> Result<()> {
        let stand = standing(conn, self.migration.id.as_str())?;
        if stand.is_empty() {
            return Ok(());
        }
        Err(self.refused(
            "source",
            format!(
                "its epoch was closed and ended here ({} still refuse old writes): the old form was \
                 removed, and deriving from it would delete what the new form holds",
                stand.join(", ")
            ),
            "there is nothing left to do; a further migration needs an id of its own".to_owned(),
        ))
    }

    /// Only a view that an earlier run has left is replaced.
    fn check_view(&self) -> Result<()> {
        let left = view_schema(&self.set.target, ViewStage::Alone);
        let ours = |sql: &String| sql.trim() == left.trim().trim_end_matches(';');
        if self.set.view.as_ref().is_none_or(ours) {
            return Ok(());
        }
        let view = ident(&self.set.target.view);
        Err(self.refused(
            "view",
            format!("view {view} is there already, and is not one that dotfill has left"),
            format!("DROP VIEW {view}, or give the new one a name of its own"),
        ))
    }

    /// A table that was there when the migration began here.
    fn check_lost(&self) -> Result<()> {
        let Some((key, name)) = self.missing() else { return Ok(()) };
        Err(self.refused(
            key,
            format!("table {name} is gone, and with it what users wrote there"),
            format!(
                "restore it from a backup or a replica; `dotfill doctor --db FILE` says more; or \
                 `dotfill forget {} --db FILE` ends the migration without it",
                self.migration.id
            ),
        ))
    }
}

/// The name that a set shares with one of another migration here.
pub(super) fn shared_name<'t>(target: &'t SetTarget, other: &SetRow) -> Option<&'t str> {
    let names = [&target.adds, &target.removes, &target.view];
    let theirs = [&other.adds, &other.removes, &other.view];
    names
        .into_iter()
        .find(|name| theirs.iter().any(|their| their.eq_ignore_ascii_case(name)))
        .map(String::as_str)
}
