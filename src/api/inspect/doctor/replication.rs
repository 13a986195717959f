//! Whether cr-sqlite can still replicate each of its tables, and whether a Corrosion agent would
//! keep their indexes.

use std::path::Path;

use super::{Doctor, Finding, shell};
use crate::db::crdt::crsqlite::damage::{self, Damage};
use crate::db::crdt::crsqlite::former::Fate;
use crate::db::{DbError, spelled_column};
use crate::job::agent_indexes::{Pending, Step, list_gone, list_pending, schema_files};
use crate::job::state::MigrationRow;
use crate::migration::Migration;
use crate::migration::script::{Action, Ddl};

/// What the operator does next for an index of the database `db`.
pub(crate) fn describe_action(Pending { action, repair, .. }: &Pending, db: &Path) -> String {
    match repair.as_ref().map(|sql| shell::sqlite(db, sql)) {
        Some(command) if action.is_empty() => command,
        Some(command) => format!("{command} # then {action}"),
        None => action.clone(),
    }
}

impl Doctor<'_> {
    pub(super) fn replication(&mut self) -> Result<(), DbError> {
        if !self.knows_crsqlite {
            return Ok(());
        }

        for table in damage::clocked_tables(&self.conn)? {
            if let Some(Damage { problem, remedy }) = self.find_damage(&table)? {
                let what = format!("replication of {table}");
                self.findings.push(Finding::wrong(what, problem, remedy));
            }
        }
        if self.environment.corrosion { self.agent_schema() } else { Ok(()) }
    }

    /// Whether the agent can read its schema files, and keeps every index.
    fn agent_schema(&mut self) -> Result<(), DbError> {
        if let Some((problem, remedy)) = schema_files(&self.conn)?.and_then(|files| files.flaw) {
            self.findings.push(Finding::wrong("schema files", problem, remedy.to_owned()));
        }
        let steps = list_pending(&self.conn, None)?;
        for row in MigrationRow::all(&self.conn)? {
            for index in list_gone(&self.conn, &row.id)? {
                if !steps.iter().any(|one| one.index.name == index.name) {
                    let what = format!("index {} of {}", index.name, index.table);
                    let problem = "gone; if that was intended, close the migration or roll it back";
                    self.findings.push(Finding::wrong(what, problem, self.command("run", &row.id)));
                }
            }
        }
        for pending in steps {
            let what = format!("index {} of {}", pending.index.name, pending.index.table);
            let next = describe_action(&pending, self.db);
            self.findings.push(match pending.step {
                Step::Repair | Step::RemoveFromFiles => Finding::wrong(what, pending.problem, next),
                Step::Reload | Step::WriteToFiles | Step::Restart => {
                    Finding::owed(what, pending.problem, next)
                }
            });
        }
        Ok(())
    }

    fn find_damage(&self, table: &str) -> Result<Option<Damage>, DbError> {
        if let Some(damage) = damage::unrecorded_writes(&self.conn, table)? {
            return Ok(Some(damage));
        }
        let stale = damage::stale_clock(&self.conn, table, &|name| self.find_fate(table, name))?;
        // On Corrosion, a unique index needs more than its drop.
        if stale.is_some() || self.environment.corrosion {
            return Ok(stale);
        }
        damage::unique_index(&self.conn, table)
    }

    /// What the stored SQL files have made of the column `former`. A rollback may have undone each
    /// of their statements. A closed file counts only while it is unchanged at its path.
    fn find_fate(&self, table: &str, former: &str) -> Result<Fate, DbError> {
        let mut changes = Vec::new();
        for row in MigrationRow::all(&self.conn)? {
            let Ok(file) = Migration::parse(&row.text, Path::new(&row.id)) else { continue };
            let file = file.with_statements();
            for statement in file.script().into_iter().flat_map(|script| &script.statements) {
                if let Action::Schema(ddl) = &statement.action
                    && ddl.changed_table().is_some_and(|own| own == table)
                {
                    changes.push(ddl.clone());
                }
            }
        }

        let mut names = vec![former.to_ascii_lowercase()];
        let mut is_dropped = false;
        for ddl in changes.iter().cycle().take(changes.len().pow(2)) {
            match ddl {
                Ddl::RenameColumn { from, to, .. } => {
                    let pair = [from, to].map(|name| name.to_ascii_lowercase());
                    if pair.iter().any(|name| names.contains(name)) {
                        names.retain(|name| !pair.contains(name));
                        names.extend(pair);
                    }
                }
                Ddl::DropColumn { column, .. } | Ddl::AddColumn { column, .. } => {
                    is_dropped |= names.contains(&column.to_ascii_lowercase());
                }
                _ => {}
            }
        }
        let mut present = Vec::new();
        for name in &names {
            present.extend(spelled_column(&self.conn, table, name)?);
        }
        Ok(match &present[..] {
            [now] => Fate::Renamed(now.clone()),
            [] if is_dropped => Fate::Dropped,
            _ => Fate::Unknown,
        })
    }
}
