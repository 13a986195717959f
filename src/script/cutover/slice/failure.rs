//! The failure of a statement, with the row that has caused it.
//!
//! For a deferred foreign key, the row may have the table and key that it gets from the file. An
//! `UPDATE` that assigns a unique value which a later row still holds fails as in `SQLite`, unless
//! it calls `random()` or the user's functions. An `INSERT` that only serves as a check fails the
//! file even with `--skip-errors`.

use crate::analyse::explain::remedy_for_missing;
use crate::cutover::analyse::file::PlannedFile;
use crate::cutover::analyse::plan::CopyPlan;
use crate::db::quote::{ident, shown};
use crate::db::violation::Violation;
use crate::db::{self, DbError, Position, Table};
use crate::job::diagnosis::{Class, Effect, Kind, Remedy};
use crate::job::error::{Result, RunError};
use crate::job::readers::Readers;
use crate::lineage::index_types::StepId;
use crate::migration::script::ParsedSql;
use crate::text::message::{split_failed_call, table_row};

/// A row for which a statement fails.
#[derive(Clone, Debug)]
pub(crate) struct RowFailure {
    /// File and line.
    pub at: String,
    pub table: String,
    /// The row's declared key, if one row is to blame.
    pub key: Option<String>,
    pub message: String,
}

impl RowFailure {
    /// A failure whose row is not known yet.
    pub fn without_row(at: String, message: String) -> Self {
        Self { at, table: String::new(), key: None, message }
    }
}

impl From<RowFailure> for RunError {
    fn from(RowFailure { at, table, key, message }: RowFailure) -> Self {
        let missing = remedy_for_missing(&message);
        let key = key.filter(|_| missing.is_none());
        let row = key.map_or(String::new(), |key| table_row(&ident(&table), &shown(&key)) + ": ");
        let (cause, traceback) = split_failed_call(&message).unzip();
        let traceback = traceback.map(str::to_owned);
        let correct_row =
            Remedy::CorrectRow { may_be_random: false, keeps_copies: true, traceback };
        let remedy = missing.map_or(correct_row, Remedy::from);
        Class::Statement
            .diagnose(at, row + cause.unwrap_or(&message), remedy)
            .of_kind(Kind::Slice)
            .with_hint_for(&message)
            .with_effect(Effect::Other("the application's tables are unchanged"))
            .into()
    }
}

/// Adds the remedy for a [`RowFailure`] that a random value may have caused. The next run would meet the same value: the seed
/// gives it again, or a copy holds the duplicate.
pub(crate) fn advise_on_random_values(file: PlannedFile<'_>, mut error: RunError) -> RunError {
    let is_seeded = file.plan.operations.iter().any(|one| one.seeding().is_some());
    let definitions = file.plan.definitions.iter().map(|one| &one.sql);
    let mut texts = file.steps.iter().map(|step| &step.sql).chain(definitions);
    if let RunError::Diagnosed { 0: diagnosis, .. } = &mut error
        && let Remedy::CorrectRow { may_be_random, .. } = &mut diagnosis.remedy
    {
        *may_be_random = is_seeded
            || Violation::named_in(&diagnosis.cause) == Some(Violation::Unique)
                && !file.plan.volatile.is_empty()
                && texts.any(ParsedSql::is_random);
    }
    error
}

/// What happens to a row for which a statement fails.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnFailure {
    Stop,
    Skip,
}

/// Names the row of a `failure` in the `error` with which a schema statement has refused that row as it is.
pub(super) fn name_unskippable(failure: &RowFailure, error: RunError) -> RunError {
    let RunError::Statement { at, problem } = error else { return error };
    let mut error = RunError::from(RowFailure { at, message: problem, ..failure.clone() });
    if let RunError::Diagnosed { 0: diagnosis, .. } = &mut error {
        diagnosis.facts.push("--skip-errors cannot keep a row that the new schema refuses");
    }
    error
}

/// Names the statement in an error that its rows have caused.
pub(crate) fn name_statement(file: PlannedFile<'_>, step: StepId, error: RunError) -> RunError {
    let problem = match error {
        RunError::Db(DbError::Sql { source, .. }) if db::is_row_error(&source) => {
            db::expr::plain(&source)
        }
        RunError::TakenBack { message } => message,
        other => return other,
    };
    RunError::Statement { at: file.place(step), problem: file.steps[step].explain_failure(problem) }
}

/// The key of the row at `position`, for messages.
pub(crate) fn describe_key(
    readers: &Readers,
    table: &Table,
    position: &Position,
) -> Result<String> {
    readers.read(|conn| Ok(position.key(conn, table)?.to_string()))
}

/// A value of a partition key, for messages.
pub(crate) fn describe_partition(copy: &CopyPlan, value: &[u8]) -> String {
    let values = Position::of_encoded(value).0.into_iter().map(|one| Position(vec![one]));
    let pairs = copy.flow.partition_key.iter().zip(values);
    db::quote::list(pairs.map(|(at, value)| format!("{} = {value}", copy.shape.columns[*at].name)))
}
