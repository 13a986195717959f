//! Adds the findings of a verification to the report of a run.

use rusqlite::Connection;

use super::verify::range::RangeProof;
use crate::db::{DbError, Position};
use crate::derived::kind::Subject;
use crate::derived::kind::rows::Flaws;
use crate::derived::kind::set::elements::Flaw;
use crate::job::report::{RunReport, SetReport};

pub(crate) fn set_report(found: &Flaws) -> SetReport {
    let named = |(flaw, count): (&Flaw, &u64)| (flaw.to_string(), *count);
    let example = |(key, flaw): &(Position, Flaw)| format!("{key}: {}", flaw.reason());
    SetReport {
        adds: found.adds,
        malformed: found.flaws.iter().map(named).collect(),
        malformed_examples: found.flawed.iter().map(example).collect(),
    }
}

/// Adds what verifying a change has found.
pub(crate) fn add_findings(
    report: &mut RunReport,
    conn: &Connection,
    subject: &Subject,
    proof: &RangeProof,
) -> Result<(), DbError> {
    let (users, overwritable) = match subject.as_column() {
        Some(column) => column.user_owned(conn, proof.differing)?,
        None => (0, 0),
    };
    report.rows_user_owned += users;
    report.rows_overwritable += overwritable;
    Ok(())
}
