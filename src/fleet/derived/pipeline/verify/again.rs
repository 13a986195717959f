//! What a proof does not cover any more: rows that came, went or were derived again since.

use std::cmp::Ordering;
use std::collections::HashSet;

use rusqlite::{Connection, params_from_iter};

use super::range::RangeProof;
use super::{Expected, Findings, verify_cancellable, verify_table};
use crate::db::{Datum, DbError, Position, Range, ScanTerm, Sql, Table, order};
use crate::derived::kind::Subject;
use crate::derived::pipeline::DerivedJob;
use crate::derived::pipeline::prepare::Prepared;
use crate::job::error::Result;

/// Rows of one table that were derived again since they were verified.
#[derive(Debug, Default)]
pub(crate) struct Touched {
    /// Their encoded scan keys.
    keys: HashSet<Vec<u8>>,
    /// Any row may be one, because there are too many.
    any: bool,
}

impl Touched {
    /// Rows that are remembered one by one.
    const MOST: usize = 100_000;

    /// Adds rows by their encoded scan keys.
    pub fn add(&mut self, keys: &[Vec<u8>]) {
        if self.any || self.keys.len() + keys.len() > Self::MOST {
            *self = Self { keys: HashSet::new(), any: true };
        } else {
            self.keys.extend(keys.iter().cloned());
        }
    }

    fn is_empty(&self) -> bool {
        self.keys.is_empty() && !self.any
    }

    /// Their positions in the order of `table`; `None` if only `SQLite` knows that order.
    fn sorted(&self, conn: &Connection, table: &Table) -> Result<Option<Vec<Position>>, DbError> {
        if self.is_empty() {
            return Ok(Some(Vec::new()));
        }
        let is_plain = |term: &ScanTerm| {
            !term.descending && ["", " COLLATE BINARY"].contains(&term.collate.as_str())
        };
        let is_utf8 = conn.setting::<String>("encoding")? == "UTF-8";
        let has_order = !self.any
            && table.scan.terms.iter().all(is_plain)
            && (is_utf8 || table.scan.terms[0].collate.is_empty());
        let position = |key: &Vec<u8>| Position::decode(key).filter(is_comparable);
        let mut all: Option<Vec<Position>> = self.keys.iter().map(position).collect();
        if let Some(all) = &mut all {
            all.sort_by(compare);
        }
        Ok(all.filter(|_| has_order))
    }
}

/// A floating point number may equal an integer.
fn is_comparable(position: &Position) -> bool {
    !position.0.iter().any(|value| matches!(value, Datum::Real(_)))
}

fn compare(left: &Position, right: &Position) -> Ordering {
    let mut orders = left.0.iter().zip(&right.0).map(|(a, b)| order(a.as_ref(), b.as_ref()));
    orders.find(|order| order.is_ne()).unwrap_or(Ordering::Equal)
}

/// Whether one of the `sorted` positions may lie in `range`.
fn may_have_one(range: &Range, sorted: Option<&[Position]>) -> bool {
    let Some(sorted) = sorted else { return true };
    let count_through = |end: &Position| sorted.partition_point(|one| compare(one, end).is_le());
    let has_order = range.after.iter().chain([&range.through]).all(is_comparable);
    !sorted.is_empty()
        && (!has_order
            || range.after.as_ref().map_or(0, count_through) != count_through(&range.through))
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
    let touched = touched.sorted(job.conn(), subject.table())?;
    let findings = verify_cancellable(job, subject, |look, send| {
        for (range, proof) in found.closed() {
            let expected = match proof.unverified {
                0 if may_have_one(range, touched.as_deref()) => Expected::Touched,
                0 if found.keeps_counts => Expected::Kept(proof.clone()),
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::db::{encoded, open_in_memory};

    #[test]
    fn only_the_range_of_a_touched_row_is_verified_again_if_its_order_is_known() {
        let conn = open_in_memory().expect("a database");
        let text = |text: &str| Position(vec![Datum::Text(text.into())]);
        let mut touched = Touched::default();
        touched.add(&[encoded(&text("d").0)]);
        for (key, expected) in [("", [false, true, false]), ("COLLATE NOCASE", [true; 3])] {
            let schema = format!(
                "DROP TABLE IF EXISTS t; CREATE TABLE t (k TEXT {key} PRIMARY KEY) WITHOUT ROWID"
            );
            conn.execute_batch(&schema).expect("a table");
            let sorted = touched.sorted(&conn, &Table::read(&conn, "t").expect("a table"));
            let sorted = sorted.expect("an answer");
            let ranges = [(None, "b"), (Some(text("b")), "d"), (Some(text("d")), "f")];
            let found = ranges.map(|(after, through)| {
                may_have_one(&Range::between(after.as_ref(), &text(through)), sorted.as_deref())
            });
            assert_eq!(found, expected, "{key}");
        }
    }
}
