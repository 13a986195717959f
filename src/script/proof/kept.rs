//! Checks that a copy has its source's values in the columns of the indexes that it takes over.
//!
//! The plain result cannot show that: it may have other hidden rowids, and has no such indexes.

use std::collections::BTreeMap;

use rusqlite::Connection;

use super::coverage::each_result;
use super::digest::{Digest, Summing};
use super::subject::{References, Source, Stored, Subject, SwitchedRows};
use super::{Candidate, KeptColumns, WHAT};
use crate::db::quote::{ident, list};
use crate::db::{DbError, Doing};
use crate::job::error::Result;

/// The digests of the kept columns, by the name of their table after the file.
pub(super) type KeptDigests = BTreeMap<String, Digest>;

fn claims(candidate: &Candidate) -> impl Iterator<Item = (&str, &KeptColumns)> {
    candidate.copies.iter().filter_map(|copy| Some((copy.table.as_str(), copy.kept.as_ref()?)))
}

/// The digests of those columns in the sources. Ends the snapshot that `conn` has of `live`.
pub(super) fn of_sources(conn: &Connection, candidate: &Candidate) -> Result<KeptDigests, DbError> {
    let mut digests = KeptDigests::new();
    for (table, kept) in claims(candidate) {
        let columns = list(kept.columns.iter().map(|(source, _)| ident(source)));
        let (sql, mut digest) = (
            format!("SELECT {columns} FROM live.{} NOT INDEXED", ident(&kept.source)),
            Digest::default(),
        );
        each_result(conn, &sql, &mut |row| {
            digest.add(row.bytes());
            true
        })?;
        digests.insert(table.to_owned(), digest);
    }
    conn.execute_batch("COMMIT").doing(WHAT).map(|()| digests)
}

/// The digests of all `subjects`, and from the same pass those of their kept columns.
pub(super) fn with_copies(
    copies: &SwitchedRows<'_>,
    subjects: &[Subject],
    candidate: &Candidate,
) -> Result<(Vec<Digest>, KeptDigests)> {
    let (mut whole, mut of_kept, none) = (Vec::new(), KeptDigests::new(), References::new());
    for subject in subjects {
        let claim = claims(candidate).find(|(table, _)| subject.name.eq_ignore_ascii_case(table));
        let (Some((table, kept)), Stored::Copy { .. }) = (claim, &subject.stored) else {
            whole.push(copies.digest(subject, &none)?);
            continue;
        };
        let columns = &subject.layout.columns;
        let is_kept = |at: &usize| {
            kept.columns.iter().any(|(_, own)| own.eq_ignore_ascii_case(&columns[*at]))
        };
        let mut all = Summing::new(&subject.compared(&none));
        let mut some = Summing::new(&(0..columns.len()).filter(is_kept).collect::<Vec<_>>());
        copies.read(subject, &none, &mut |row| {
            all.add(row);
            some.add(row);
            Ok(())
        })?;
        whole.push(all.digest);
        of_kept.insert(table.to_owned(), some.digest);
    }
    Ok((whole, of_kept))
}
