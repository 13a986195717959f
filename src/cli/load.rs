//! Loads the migration that a command is about, and refuses commands and flags that are not for it.

use std::path::Path;

use super::args::{Command, Verb};
use super::name::is_id;
use super::{Context, Failure};
use crate::api::engine::{RunError, RunOptions, SqlOptions, check_options};
use crate::db::{self, Access};
use crate::derived::pipeline::check::check_has_changes;
use crate::job::state::MigrationRow;
use crate::migration::Migration;

impl Context {
    /// The migrations that the command is about, in their order.
    pub(super) fn migrations(&self) -> Result<Vec<Migration>, Failure> {
        match &self.part.sequence {
            Some(sequence) => Ok(sequence.migrations().cloned().collect()),
            None => Ok(vec![self.migration()?]),
        }
    }

    /// The migration; for an id, the file as it was when the database first ran it. A closed file that is no longer
    /// where it was has no statements.
    pub fn migration(&self) -> Result<Migration, Failure> {
        let migration = self.load_migration()?;
        let verb = self.args.verb;
        if self.is_named_by_id()
            && let Some(state) =
                crate::adapter::why_only_framework(&self.db, self.name(), verb.as_str())
        {
            return Err(Failure::refused(state));
        }
        let is_for_replicas = matches!(
            verb,
            Verb::Digest | Verb::Export | Verb::Advance | Verb::Ack | Verb::FleetStart
        );
        if is_for_replicas {
            check_has_changes(&migration)?;
        }
        // Among several files, a flag applies to those that have it.
        if let Some((problem, remedy)) = self.foreign_flag(&migration)
            && self.part.name.is_none()
        {
            return Err(RunError::refused(migration.id.as_str(), problem, remedy).into());
        }
        Ok(migration)
    }

    /// `options` for one migration. Among several files, the flags for SQL files apply to those alone.
    pub(super) fn narrowed(&self, migration: &Migration, mut options: RunOptions) -> RunOptions {
        options.sql.narrow_for(migration);
        if self.part.name.is_none() {
            return options;
        }
        let history = options.sql.history.clone().filter(|_| migration.is_translated());
        if migration.script().is_none() {
            options.sql = options.sql.for_toml_file_among_others();
        }
        options.sql.history = options.sql.history.or(history);
        options
    }

    /// Refuses flags for SQL files if none of several files is one.
    pub(super) fn check_flags_apply(&self) -> Result<(), RunError> {
        let Some(sequence) = &self.part.sequence else { return Ok(()) };
        let sql = literal!(SqlOptions { run_again: false, ..self.sql_options() });
        let options = RunOptions { sql, ..RunOptions::default() };
        let checks = sequence.migrations().map(|file| check_options(file, &options));
        checks.reduce(|first, next| if next.is_ok() { next } else { first }).unwrap_or(Ok(()))
    }

    fn load_migration(&self) -> Result<Migration, Failure> {
        if let Some(group) = &self.part.group {
            return Ok(Migration::clone(group));
        }
        let (name, path) = (self.name(), Path::new(self.name()));
        if !is_id(name) {
            return super::derive::translate_if_asked(self, self.part.sources.load(path)?);
        }
        let conn = db::open(&self.db, Access::Read)?;
        let row = MigrationRow::read(&conn, name)?;
        match row {
            Some(row) => Ok(Migration::parse(&row.text, path)?.with_statements()),
            None => Err(self.unknown(name)),
        }
    }

    /// The problem and the remedy, if the command was given a flag of the other engine.
    fn foreign_flag(&self, migration: &Migration) -> Option<(&'static str, &'static str)> {
        if migration.script().is_none() {
            return self.flags().left.is_some().then_some((
                "--left is for SQL files, and this is a TOML file",
                "leave the flag out; `dotfill verify` counts the rows that were kept",
            ));
        }
        matches!(&self.args.command, Command::Verify(verify) if verify.integrity).then_some((
            "--integrity is for TOML files, and this is a SQL file",
            "leave the flag out; `PRAGMA integrity_check` checks every index",
        ))
    }
}
