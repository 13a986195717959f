//! What the commands accept and print differently for each engine. [`front_of`] chooses, as `api/engine/choice.rs` does.

use std::path::PathBuf;

use super::outcome::Outcome;
use super::{Context, Failure, compare, end, plan, run, script, units};
use crate::api::engine::{CloseReport, RollbackReport, RunError, VerifyReport};
use crate::job::options::RunOptions;
use crate::migration::Migration;

/// A label and its text.
type Line = (&'static str, String);

/// The command line of one engine.
pub(super) trait Front {
    /// The problem and the remedy, if the command was given a flag of the other engine.
    fn foreign_flag(&self, context: &Context) -> Option<(&'static str, &'static str)>;

    /// `options` without those that only other files of a folder have.
    fn narrow(&self, options: RunOptions) -> RunOptions {
        options
    }

    /// Runs `plan`.
    fn plan(
        &self,
        context: &Context,
        migration: &Migration,
        options: &RunOptions,
    ) -> Result<Outcome, Failure>;

    /// Writes the rows that were left alone to the file of `--left`.
    fn list_left(&self, _: &Context, _: &str) -> Result<(), Failure> {
        Ok(())
    }

    /// The result of `verify`.
    fn verified(&self, report: &VerifyReport) -> String;

    /// The first line of the result of `close`, and what `forget` would do next.
    fn closed(&self, report: &CloseReport, migration: &Migration) -> (Line, &'static str);

    /// The result of `rollback`.
    fn rolled_back(
        &self,
        report: &RollbackReport,
        migration: &Migration,
        context: &Context,
    ) -> String;
}

pub(super) fn front_of(migration: &Migration) -> &'static dyn Front {
    if migration.script().is_some() { &ScriptFront } else { &DerivedFront }
}

struct ScriptFront;

impl Front for ScriptFront {
    fn foreign_flag(&self, context: &Context) -> Option<(&'static str, &'static str)> {
        context.flag("integrity").then_some((
            "--integrity is for TOML files, and this is a SQL file",
            "leave the flag out; `PRAGMA integrity_check` checks every index",
        ))
    }

    fn plan(
        &self,
        context: &Context,
        migration: &Migration,
        options: &RunOptions,
    ) -> Result<Outcome, Failure> {
        if context.get::<String>("deltas").is_some() {
            return Err(RunError::not_for_sql(migration.id.as_str()).into());
        }
        script::plan(context, migration, options)
    }

    fn list_left(&self, context: &Context, id: &str) -> Result<(), Failure> {
        script::list_left(context, id)
    }

    fn verified(&self, report: &VerifyReport) -> String {
        script::verified(report)
    }

    fn closed(&self, _: &CloseReport, migration: &Migration) -> (Line, &'static str) {
        let forget = if migration.members().is_empty() {
            "optional: removes its record, so that `run` would apply the file again"
        } else {
            "optional: removes that record; `run` applies a file again once its own is removed"
        };
        (("undo log", "deleted".to_owned()), forget)
    }

    fn rolled_back(&self, report: &RollbackReport, _: &Migration, context: &Context) -> String {
        script::rolled_back(report, context)
    }
}

struct DerivedFront;

impl Front for DerivedFront {
    fn foreign_flag(&self, context: &Context) -> Option<(&'static str, &'static str)> {
        context.get::<PathBuf>("left").is_some().then_some((
            "--left is for SQL files, and this is a TOML file",
            "leave the flag out; `dotfill verify` counts the rows that were kept",
        ))
    }

    fn narrow(&self, options: RunOptions) -> RunOptions {
        RunOptions { sql: options.sql.for_toml_files(), ..options }
    }

    fn plan(
        &self,
        context: &Context,
        migration: &Migration,
        options: &RunOptions,
    ) -> Result<Outcome, Failure> {
        plan::plan_derived(context, migration, options)
    }

    fn verified(&self, report: &VerifyReport) -> String {
        compare::render(report)
    }

    fn closed(&self, report: &CloseReport, migration: &Migration) -> (Line, &'static str) {
        let verified = format!("{} verified", units::count(report.rows_verified));
        (
            (run::unit(migration.changes.len()), verified),
            "removes dotfill's tables; the values stay",
        )
    }

    fn rolled_back(
        &self,
        report: &RollbackReport,
        migration: &Migration,
        context: &Context,
    ) -> String {
        end::rolled_back(report, migration, context)
    }
}
