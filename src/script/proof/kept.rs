//! Checks that a copy has its source's values in the columns of the indexes that it takes over.
//!
//! The plain result cannot show that: it may have other hidden rowids, and has no such indexes.

use rusqlite::Connection;

use super::coverage::each_result;
use super::digest::Digest;
use super::subject::{References, Source, Stored, Subject, SwitchedRows};
use super::{Candidate, KeptColumns, WHAT};
use crate::db::quote::{ident, list};
use crate::db::{DbError, Doing};
use crate::job::error::Result;

fn claims(candidate: &Candidate) -> impl Iterator<Item = (&str, &KeptColumns)> {
    candidate.copies.iter().filter_map(|copy| Some((copy.table.as_str(), copy.kept.as_ref()?)))
}

/// The digests of those columns in the sources. Ends the snapshot that `conn` has of `live`.
pub(super) fn of_sources(conn: &Connection, candidate: &Candidate) -> Result<Vec<Digest>, DbError> {
    let mut digests = Vec::new();
    for (_, kept) in claims(candidate) {
        let columns = list(kept.columns.iter().map(|(source, _)| ident(source)));
        let (sql, mut digest) = (
            format!("SELECT {columns} FROM live.{} NOT INDEXED", ident(&kept.source)),
            Digest::default(),
        );
        each_result(conn, &sql, &mut |row| {
            digest.add(row.bytes());
            true
        })?;
        digests.push(digest);
    }
    conn.execute_batch("COMMIT").doing(WHAT).map(|()| digests)
}

/// The same digests in the copies.
pub(super) fn of_copies(
    copies: &SwitchedRows<'_>,
    subjects: &[Subject],
    candidate: &Candidate,
) -> Result<Vec<Digest>> {
    let mut digests = Vec::new();
    for (table, kept) in claims(candidate) {
        let Some(Subject { name, layout, stored: Stored::Copy { table, order }, .. }) =
            subjects.iter().find(|subject| subject.name.eq_ignore_ascii_case(table))
        else {
            continue;
        };
        let stored = Stored::Copy { table: table.clone(), order: order.clone() };
        let mut subject = Subject::new(None, name, layout.clone(), stored);
        let is_kept = |at: &usize| {
            kept.columns.iter().any(|(_, own)| own.eq_ignore_ascii_case(&layout.columns[*at]))
        };
        subject.open.extend((0..layout.columns.len()).filter(|at| !is_kept(at)));
        digests.push(copies.digest(&subject, &References::new())?);
    }
    Ok(digests)
}
