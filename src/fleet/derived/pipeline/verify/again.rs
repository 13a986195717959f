//! What a proof does not cover any more: rows that came, went or were derived again since.

use std::collections::BTreeSet;
use std::ops::Bound;

use rusqlite::{Connection, params_from_iter};

use super::range::RangeProof;
use super::{Expected, Findings, verify_cancellable, verify_table};
use crate::db::{Datum, DbError, Position, Range, Sql};
use crate::derived::kind::Subject;
use crate::derived::pipeline::DerivedJob;
use crate::derived::pipeline::prepare::Prepared;
use crate::job::error::Result;

/// Rows of one table that were derived again since they were verified.
#[derive(Debug, Default)]
pub(crate) struct Touched {
    ids: BTreeSet<i64>,
    /// Any row may be one: there are too many, or they are not told apart by an integer.
    any: bool,
}

impl Touched {
    /// Rows that are remembered one by one.
    const MOST: usize = 100_000;

    /// Adds rows by their encoded scan keys.
    pub fn add(&mut self, keys: &[Vec<u8>]) {
        for key in keys {
            match Datum::decode(key) {
                Some((Datum::Integer(id), [])) if !self.any && self.ids.len() < Self::MOST => {
                    self.ids.insert(id);
                }
                _ => *self = Self { ids: BTreeSet::new(), any: true },
            }
        }
    }

    fn is_empty(&self) -> bool {
        self.ids.is_empty() && !self.any
    }

    /// Whether some may lie in `range`.
    fn may_be_in(&self, range: &Range) -> bool {
        let id = |position: &Position| match position.0.as_slice() {
            [Datum::Integer(id)] => Some(*id),
            _ => None,
        };
        let after = range.after.as_ref().map_or(Some(i64::MIN), id);
        match (after, id(&range.through)) {
            _ if self.is_empty() => false,
            (Some(after), Some(through)) if after <= through && !self.any => {
                let from = match range.after {
                    Some(_) => Bound::Excluded(after),
                    None => Bound::Unbounded,
                };
                self.ids.range((from, Bound::Included(through))).next().is_some()
            }
            _ => true,
        }
    }
}

impl Findings {
    /// The ranges that have an end.
    fn closed(&self) -> impl Iterator<Item = &(Range, RangeProof)> {
        self.ranges.iter().filter(|(range, _)| !range.is_open())
    }

    /// The position behind which nothing was looked at, or only for adds without an object.
    fn end(&self) -> Option<Position> {
        self.closed().last().map(|(range, _)| range.through.clone())
    }

    /// Whether the table has rows behind those that were looked at.
    pub(crate) fn has_more(&self, conn: &Connection, subject: &Subject) -> Result<bool, DbError> {
        let rest = Range::beyond(self.end());
        let sql = format!("SELECT 1 FROM {} LIMIT 1", subject.table().rows(&rest));
        conn.has("look for rows that came since", &sql, params_from_iter(rest.parameters()))
    }
}

/// Brings the proof of a table up to what it holds now. Ranges in which no row was derived again are not read but
/// counted, which finds what a connection without triggers has inserted or deleted; if nobody has written at all,
/// nothing is done.
pub(crate) fn verify_rest(
    job: &mut DerivedJob<'_>,
    ready: &Prepared,
    found: Findings,
) -> Result<Findings> {
    let subject = &ready.subject;
    let touched = job.touched.remove(&subject.n()).unwrap_or_default();
    let seen = job.session.data_version()?;
    if found.proof.unverified == 0 && touched.is_empty() && found.seen == seen {
        return Ok(found);
    }
    let moved = |job: &DerivedJob<'_>| -> Result<bool, DbError> {
        let same = !job.session.schema_changed()? && job.session.schema_version() == found.schema;
        Ok(!subject.table().scan.stable && !same)
    };
    if moved(job)? {
        return verify_table(job, ready);
    }
    let findings = verify_cancellable(job, subject, |look, send| {
        for (range, proof) in found.closed() {
            let expected = match proof.unverified {
                0 if touched.may_be_in(range) => Expected::Touched,
                0 => Expected::Verified(proof.clone()),
                _ => Expected::Nothing,
            };
            if !send((range.clone(), expected)) {
                return Ok(());
            }
        }
        look.split(found.end(), send)
    })?;
    if moved(job)? {
        return verify_table(job, ready);
    }
    Ok(Findings { seen, schema: found.schema, ..findings })
}
