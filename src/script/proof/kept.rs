//! Checks that a copy has its source's values in the columns of the indexes that it takes over.
//!
//! The plain result cannot show that: it may have other hidden rowids, and has no such indexes.

use std::collections::BTreeMap;

use rusqlite::Connection;

use super::coverage::each_result;
use super::digest::Digest;
use super::subject::{Stored, Subject};
use super::{Candidate, KeptColumns};
use crate::db::DbError;
use crate::db::quote::{ident, list};

/// The digests of the kept columns, by the name of their table after the file.
pub(super) type KeptDigests = BTreeMap<String, Digest>;

fn claims(candidate: &Candidate) -> impl Iterator<Item = (&str, &KeptColumns)> {
    candidate.copies.iter().filter_map(|copy| Some((copy.table.as_str(), copy.kept.as_ref()?)))
}

/// The digests of those columns in the sources in `schema`, for the copies that are `wanted`.
pub(super) fn of_sources(
    conn: &Connection,
    schema: &str,
    candidate: &Candidate,
    wanted: &dyn Fn(&str) -> bool,
) -> Result<KeptDigests, DbError> {
    let mut digests = KeptDigests::new();
    for (table, kept) in claims(candidate).filter(|(table, _)| wanted(table)) {
        let columns = list(kept.columns.iter().map(|(source, _)| ident(source)));
        let (sql, mut digest) = (
            format!("SELECT {columns} FROM {schema}.{} NOT INDEXED", ident(&kept.source)),
            Digest::default(),
        );
        each_result(conn, &sql, &mut |row| {
            digest.add(row.bytes());
            true
        })?;
        digests.insert(table.to_owned(), digest);
    }
    Ok(digests)
}

/// The key of `subject` in [`KeptDigests`] and the places of its kept columns, if it has any.
pub(super) fn places<'c>(
    subject: &Subject,
    candidate: &'c Candidate,
) -> Option<(&'c str, Vec<usize>)> {
    let claim = claims(candidate).find(|(table, _)| subject.name.eq_ignore_ascii_case(table));
    let (table, kept) = claim.filter(|_| matches!(subject.stored, Stored::Copy { .. }))?;
    let columns = &subject.layout.columns;
    let is_kept =
        |at: &usize| kept.columns.iter().any(|(_, own)| own.eq_ignore_ascii_case(&columns[*at]));
    Some((table, (0..columns.len()).filter(is_kept).collect()))
}
