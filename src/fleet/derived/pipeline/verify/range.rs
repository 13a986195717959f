//! Verifies ranges of either kind of change, each in one short read snapshot.

use std::collections::HashSet;

use rusqlite::{Connection, params_from_iter};

use crate::db::{DbError, Doing, Position, Range, Sql, expr, is_row_error};
use crate::derived::kind::Subject;
use crate::derived::kind::column::Target;
use crate::derived::kind::column::read::scan_columns;
use crate::derived::kind::rows::{
    Checked, EXAMPLES, Evaluate, Flaws, Holds, RowChecks, ScanOptions, Seen,
};
use crate::exchange::digest::RangeDigest;
use crate::exchange::digest::tree::{Hashing, RowFacts, change_keys, hash};
use crate::job::error::{Result, RunError};

/// What the proof of one range found.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RangeProof {
    /// The digest of its rows.
    pub digest: RangeDigest,
    /// Cells that are not empty; of a set its adds.
    pub cells: u64,
    /// Rows whose cell is ours and differs from the derived value, and that nobody has noted.
    pub unverified: u64,
    /// Rows whose cell differs from the derived value, whoever's it is.
    pub differing: u64,
    /// Rows whose expression fails and is to be skipped; flawed elements of a set.
    pub skipped: u64,
    /// The keys of some of the unverified rows.
    pub examples: Vec<Position>,
    /// The unverified rows that exist, unlike the objects of stray adds.
    pub wrong: u64,
    /// The key of the first of those.
    pub first_wrong: Option<Position>,
    /// More, of a set: `unverified` also counts adds of ours without an object there.
    pub set: Flaws,
}

impl RangeProof {
    /// Adds the proof of another range.
    pub fn add(&mut self, other: Self) {
        self.digest += other.digest;
        self.cells += other.cells;
        self.unverified += other.unverified;
        self.wrong += other.wrong;
        self.first_wrong = self.first_wrong.take().or(other.first_wrong);
        self.differing += other.differing;
        self.skipped += other.skipped;
        let room = EXAMPLES.saturating_sub(self.examples.len());
        self.examples.extend(other.examples.into_iter().take(room));
        self.set.add(other.set);
    }

    /// Counts one row; the caller adds its hash. Returns false for a value without a row, which is not hashed.
    #[inline]
    fn count(&mut self, row: &Seen<'_>) -> bool {
        match row.held {
            Holds::Right => {}
            Holds::Refused => self.skipped += 1,
            Holds::Claimed => self.differing += 1,
            Holds::Wrong | Holds::Stray => {
                self.differing += 1;
                self.unverified += 1;
                if row.held == Holds::Wrong {
                    self.wrong += 1;
                    if self.first_wrong.is_none() {
                        self.first_wrong = Position::decode(&row.cell[..row.key]);
                    }
                }
                if self.examples.len() < EXAMPLES {
                    self.examples.extend(Position::decode(&row.cell[..row.key]));
                }
            }
        }
        if row.held == Holds::Stray {
            return false;
        }
        self.digest.rows += 1;
        self.cells += row.cells;
        true
    }

    /// Adds the hash of a row that was counted, and returns it.
    fn add_hash(&mut self, key: &[u8; 32], row: &Seen<'_>) -> u128 {
        let values = hash(key, row.cell);
        self.digest += RangeDigest { rows: 0, values };
        values
    }
}

/// Verifies a range of several columns of one table with one scan, inside the caller's transaction.
pub(crate) fn verify_columns(
    conn: &Connection,
    subjects: &[Subject],
    range: &Range,
) -> Result<Vec<RangeProof>> {
    let targets: Vec<&Target> = subjects.iter().filter_map(|one| one.as_column()).collect();
    let start =
        |one: &&Target| (RangeProof::default(), change_keys(&one.table.name, &one.column)[0]);
    let mut proofs: Vec<_> = targets.iter().map(start).collect();
    let options = ScanOptions { evaluate: Evaluate::All, with_sources: false };
    let scanned = scan_columns(conn, &targets, range, options, |number, row| {
        let (proof, key) = &mut proofs[number];
        if proof.count(row) {
            proof.add_hash(key, row);
        }
    });
    match scanned {
        // Each column's own scan tells which of them fails.
        Err(error) if error.is_row_error() => {
            subjects.iter().map(|one| Verifier::new(conn, one).verify_within(range)).collect()
        }
        scanned => Ok(scanned.map(|()| proofs.into_iter().map(|(proof, _)| proof).collect())?),
    }
}

/// Some leaves of a tree.
pub(crate) type LeafSet = HashSet<usize>;

/// Verifies ranges of one change through one connection.
#[derive(Debug)]
pub struct Verifier<'a> {
    conn: &'a Connection,
    subject: &'a Subject,
    keys: [[u8; 32]; 3],
    check: RowChecks,
    /// Whether the facts of each row are collected.
    pub(crate) facts: Option<Detail<'a>>,
    /// Those of the range that was verified last.
    #[doc(hidden, alias = "internal")]
    pub rows: Vec<RowFacts>,
}

impl<'a> Verifier<'a> {
    /// Verifies `subject` through `conn`.
    pub fn new(conn: &'a Connection, subject: &'a Subject) -> Self {
        let (keys, check) =
            (change_keys(&subject.table().name, subject.name()), RowChecks::default());
        Self { conn, subject, keys, check, facts: None, rows: Vec::new() }
    }

    /// Verifies one range. If `expected` is what readers derived from the same source values,
    /// and the rows hold just that, nothing is derived again (and no facts are collected).
    pub fn verify(&mut self, range: &Range, expected: Option<Checked>) -> Result<RangeProof> {
        let _snapshot = self.conn.unchecked_transaction().doing("begin a snapshot")?;
        if let Some(expected) = expected {
            let with_sources = expected.sources.is_some() || self.facts.is_some();
            let options = ScanOptions { evaluate: Evaluate::Nothing, with_sources };
            let mut found = self.scan_with(range, options)?;
            if self.check.finish_and_compare(&expected) {
                found.skipped += expected.flaws.skipped();
                found.set.add(expected.flaws);
                return Ok(found);
            }
        }
        self.verify_within(range)
    }

    /// Verifies a range again of which some rows were derived since: these, and those that were verified, are
    /// not evaluated again. What came without a note has no value.
    pub fn verify_derived(&mut self, range: &Range) -> Result<RangeProof> {
        let _snapshot = self.conn.unchecked_transaction().doing("begin a snapshot")?;
        self.compare(range, Evaluate::Empty)
    }

    /// Verifies one range inside the caller's transaction.
    pub fn verify_within(&mut self, range: &Range) -> Result<RangeProof> {
        self.compare(range, Evaluate::All)
    }

    /// Whether a range holds as many rows and values as when `proof` was made of it. Evaluates and
    /// hashes nothing.
    pub fn holds_as_many(&self, range: &Range, proof: &RangeProof) -> Result<bool, DbError> {
        let sql = self.subject.count_sql(range);
        let bounds = params_from_iter(range.parameters());
        let counted = self.conn.first("count rows that were verified", &sql, bounds, |row| {
            Ok((row.get::<_, u64>(0)?, row.get::<_, u64>(1)?))
        })?;
        Ok(counted == Some((proof.digest.rows, proof.cells)))
    }

    fn compare(&mut self, range: &Range, evaluate: Evaluate) -> Result<RangeProof> {
        self.rows.clear();
        match self.scan(range, evaluate) {
            Err(DbError::Sql { source, .. }) if is_row_error(&source) => self.row_by_row(range),
            other => Ok(other?),
        }
    }

    /// Reads the range, hashes it, and counts the rows that do not hold what they should.
    fn scan(&mut self, range: &Range, evaluate: Evaluate) -> Result<RangeProof, DbError> {
        self.scan_with(range, ScanOptions { evaluate, with_sources: self.facts.is_some() })
    }

    fn scan_with(&mut self, range: &Range, options: ScanOptions) -> Result<RangeProof, DbError> {
        let Self { conn, subject, keys: [of_values, of_sources, of_leaves], .. } = self;
        let (check, facts, rows) = (&mut self.check, self.facts, &mut self.rows);
        let (mut proof, mut source) = (RangeProof::default(), Vec::new());
        let mut see = |row: &Seen<'_>| {
            let (key, value) = row.cell.split_at(row.key);
            if options.evaluate == Evaluate::Nothing {
                check.sources.row().extend_from_slice(row.sources);
                // Adds that nobody has derived.
                check.add_value(if row.held == Holds::Stray { key } else { value });
            }
            if !proof.count(row) {
                return;
            }
            let values = proof.add_hash(of_values, row);
            let Some(Detail { leaves, wanted, hashing }) = facts else { return };
            let is_claimed = matches!(row.held, Holds::Claimed | Holds::Refused);
            source.clear();
            source.extend_from_slice(key);
            source.extend_from_slice(row.sources);
            source.push(u8::from(is_claimed));
            source.extend_from_slice(if is_claimed { value } else { &[] });
            let (leaf, sources) =
                (hashing.leaf(of_leaves, key, leaves), hashing.sources(of_sources, &source));
            let is_wanted = wanted.is_some_and(|leaves| leaves.contains(&leaf));
            let (key_bytes, key) = (key.len() as u64, is_wanted.then(|| key.into()));
            rows.push(RowFacts { leaf, sources, values, key_bytes, key });
        };
        let set = subject.scan_rows(conn, range, options, &mut see)?;
        Ok(RangeProof { skipped: proof.skipped + set.skipped(), set, ..proof })
    }

    /// Verifies a range in which some row's expression fails, one row at a time.
    fn row_by_row(&mut self, range: &Range) -> Result<RangeProof> {
        self.rows.clear();
        let (mut proof, table) = (RangeProof::default(), self.subject.table());
        for one in range.one_by_one(self.conn, table)? {
            let source = match self.scan(&one, Evaluate::All) {
                Err(DbError::Sql { source, .. }) if is_row_error(&source) => source,
                found => {
                    proof.add(found?);
                    continue;
                }
            };
            // Nothing says what it should hold. One that is ours may only be skipped.
            let found = self.scan(&one, Evaluate::Failing)?;
            let may_skip = self.subject.as_column().and_then(Target::skipping).is_some();
            if let (Some(key), false) = (found.examples.first(), may_skip) {
                return Err(RunError::Unverifiable {
                    table: table.name.to_string(),
                    key: key.to_string(),
                    message: expr::plain(&source),
                });
            }
            let RangeProof { digest, cells, .. } = found;
            proof.add(RangeProof { digest, cells, skipped: 1, ..RangeProof::default() });
        }
        Ok(proof)
    }
}

/// The facts of rows that a proof collects, for a digest tree.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Detail<'d> {
    /// Leaves of the tree.
    pub leaves: usize,
    /// Leaves whose rows' keys are kept.
    pub wanted: Option<&'d LeafSet>,
    pub hashing: Hashing,
}
