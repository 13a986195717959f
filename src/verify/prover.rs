//! Proves ranges of either kind of change, each in one short read snapshot.

use std::collections::HashSet;

use rusqlite::types::ValueRef;
use rusqlite::{Connection, params_from_iter};

use super::set::{SetFound, see_objects};
use super::tree::{change_keys, hash, leaf_of};
use super::{Checked, RangeCheck, RangeDigest, RowFacts};
use crate::db::{Datum, DbError, Doing, Sql, encode, expr, has_table, is_row_error};
use crate::error::{Result, RunError};
use crate::layout::or_set::SetSql;
use crate::layout::{Evaluate, FillSql, Subject, Target};
use crate::split::{Pick, Position, Range};

/// Keys of unproven rows that are kept.
pub(super) const EXAMPLES: usize = 5;

/// What the proof of one range found.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RangeProof {
    /// The digest of its rows.
    pub digest: RangeDigest,
    /// Cells that are not empty; of a set its adds.
    pub cells: u64,
    /// Rows whose cell is ours and differs from the derived value, and that nobody has noted.
    pub unproven: u64,
    /// Rows whose cell differs from the derived value, whoever's it is.
    pub differing: u64,
    /// Rows whose expression fails and is to be skipped; flawed elements of a set.
    pub skipped: u64,
    /// The keys of some of the unproven rows.
    pub examples: Vec<Position>,
    /// More, of a set: `unproven` also counts adds of ours without an object there.
    pub set: SetFound,
}

impl RangeProof {
    /// Adds the proof of another range.
    pub fn add(&mut self, other: Self) {
        self.digest += other.digest;
        self.cells += other.cells;
        self.unproven += other.unproven;
        self.differing += other.differing;
        self.skipped += other.skipped;
        let room = EXAMPLES.saturating_sub(self.examples.len());
        self.examples.extend(other.examples.into_iter().take(room));
        self.set.add(other.set);
    }
}

/// What a row holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Held {
    /// What it should.
    Right,
    /// Something else, though it is managed and nobody has noted it.
    Wrong,
    /// Something else that is a user's, or was noted.
    Claimed,
    /// Something else, because the table has refused the derived value.
    Refused,
    /// Adds of ours, and there is no such row.
    Orphan,
}

/// A row as it is looked at. Its key and its value are encoded, one after the other, in `cell`.
pub(super) struct Seen<'s> {
    pub cell: &'s [u8],
    /// Where the key ends.
    pub key: usize,
    pub sources: &'s [u8],
    pub cells: u64,
    pub held: Held,
}

/// Takes the rows of a range, in order.
pub(super) type See<'s> = dyn FnMut(&Seen<'_>) + 's;

/// Some leaves of a tree.
pub type LeafSet = HashSet<usize>;

/// Proves ranges of one change through one connection.
#[derive(Debug)]
pub struct Prover<'a> {
    conn: &'a Connection,
    subject: &'a Subject,
    keys: [[u8; 32]; 3],
    check: RangeCheck,
    /// If facts are collected: the leaves of their tree, and those whose rows' keys are kept.
    facts: Option<(usize, Option<&'a LeafSet>)>,
    rows: Vec<RowFacts>,
}

impl<'a> Prover<'a> {
    /// Proves `subject` through `conn`.
    pub fn new(conn: &'a Connection, subject: &'a Subject) -> Self {
        let (keys, check) = (change_keys(subject), RangeCheck::default());
        Self { conn, subject, keys, check, facts: None, rows: Vec::new() }
    }

    /// Has the facts of each row collected, for a tree of `leaves` leaves; keys are kept of the
    /// rows of the leaves in `wanted`.
    pub fn with_facts(self, leaves: usize, wanted: Option<&'a LeafSet>) -> Self {
        Self { facts: Some((leaves, wanted)), ..self }
    }

    /// The facts of the rows of the range that was proven last.
    pub fn facts(&self) -> &[RowFacts] {
        &self.rows
    }

    /// Proves one range. If `expected` is what readers derived from the same source values,
    /// and the rows hold just that, nothing is derived again (and no facts are collected).
    pub fn prove(&mut self, range: &Range, expected: Option<Checked>) -> Result<RangeProof> {
        let _snapshot = self.conn.unchecked_transaction().doing("begin a snapshot")?;
        if let Some(Checked { hash, flaws }) = expected {
            let mut found = self.scan(range, Evaluate::Nothing)?;
            if self.check.finish() == hash {
                found.skipped += flaws.skipped();
                found.set.add(flaws);
                return Ok(found);
            }
        }
        self.prove_within(range)
    }

    /// Proves a range again of which some rows were derived since: these, and those that were proven, are
    /// not evaluated again. What came without a note has no value.
    pub fn prove_derived(&mut self, range: &Range) -> Result<RangeProof> {
        let _snapshot = self.conn.unchecked_transaction().doing("begin a snapshot")?;
        self.compare(range, Evaluate::Empty)
    }

    /// Proves one range inside the caller's transaction.
    pub fn prove_within(&mut self, range: &Range) -> Result<RangeProof> {
        self.compare(range, Evaluate::All)
    }

    /// Whether a range holds as many rows and values as when `proof` was made of it. Evaluates and
    /// hashes nothing.
    pub fn holds_as_many(&self, range: &Range, proof: &RangeProof) -> Result<bool, DbError> {
        let sql = match self.subject {
            Subject::Column(target) => FillSql::new(target).count(range.bounded()),
            Subject::OrSet(target) => SetSql::new(target).counts(Pick::Range(range)).to_owned(),
        };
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
        let Self { conn, subject, keys: [of_values, of_sources, of_leaves], .. } = self;
        let (check, facts, rows) = (&mut self.check, self.facts, &mut self.rows);
        let (mut proof, mut source) = (RangeProof::default(), Vec::new());
        let mut see = |row: &Seen<'_>| {
            let (key, value) = row.cell.split_at(row.key);
            if evaluate == Evaluate::Nothing {
                let checked = check.row();
                checked.extend_from_slice(row.sources);
                // Adds that nobody has derived.
                checked.extend_from_slice(if row.held == Held::Orphan { key } else { value });
            }
            match row.held {
                Held::Right => {}
                Held::Refused => proof.skipped += 1,
                Held::Claimed => proof.differing += 1,
                Held::Wrong | Held::Orphan => {
                    proof.differing += 1;
                    proof.unproven += 1;
                    if proof.examples.len() < EXAMPLES {
                        proof.examples.extend(Position::decode(key));
                    }
                }
            }
            if row.held == Held::Orphan {
                return;
            }
            let values = hash(of_values, row.cell);
            proof.digest += RangeDigest { rows: 1, values };
            proof.cells += row.cells;
            let Some((leaves, wanted)) = facts else { return };
            let is_claimed = matches!(row.held, Held::Claimed | Held::Refused);
            source.clear();
            source.extend_from_slice(key);
            source.extend_from_slice(row.sources);
            source.push(u8::from(is_claimed));
            source.extend_from_slice(if is_claimed { value } else { &[] });
            let (leaf, sources) = (leaf_of(of_leaves, key, leaves), hash(of_sources, &source));
            let is_wanted = wanted.is_some_and(|leaves| leaves.contains(&leaf));
            let (key_bytes, key) = (key.len() as u64, is_wanted.then(|| key.into()));
            rows.push(RowFacts { leaf, sources, values, key_bytes, key });
        };
        match subject {
            Subject::Column(target) => {
                let with_sources = evaluate == Evaluate::Nothing || facts.is_some();
                see_cells(conn, target, range, (evaluate, with_sources), &mut see)?;
            }
            Subject::OrSet(target) => {
                let set = see_objects(conn, target, range, evaluate, &mut see)?;
                proof.skipped += set.skipped();
                proof.set = set;
            }
        }
        Ok(proof)
    }

    /// Proves a range in which some row's expression fails, one row at a time.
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
            let may_skip = matches!(self.subject, Subject::Column(target) if target.skip_errors);
            if let (Some(key), false) = (found.examples.first(), may_skip) {
                return Err(RunError::Unverifiable {
                    table: table.name.clone(),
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

/// Shows the cells of a column in a range of rows.
fn see_cells(
    conn: &Connection,
    target: &Target,
    range: &Range,
    (evaluate, with_sources): (Evaluate, bool),
    see: &mut See<'_>,
) -> Result<(), DbError> {
    const HELD: [Held; 4] = [Held::Right, Held::Wrong, Held::Claimed, Held::Refused];
    let what = format!("verify rows up to {}", range.through);
    let refused = target.skip_errors
        && evaluate != Evaluate::Nothing
        && has_table(conn, &target.refused_table())?;
    let sql = FillSql::new(target).select_proof(range.bounded(), evaluate, (with_sources, refused));
    let keys = target.table.key.len();
    let cell_at = keys + if with_sources { target.sources.len() } else { 0 };
    let default = target.default.as_ref().map(Datum::as_ref);
    let mut statement = conn.prepare_cached(&sql).doing(&what)?;
    let mut rows = statement.query(params_from_iter(range.parameters())).doing(&what)?;
    let (mut cell, mut sources) = (Vec::new(), Vec::new());
    while let Some(row) = rows.next().doing(&what)? {
        cell.clear();
        sources.clear();
        for i in 0..keys {
            encode(row.get_ref(i).doing(&what)?, &mut cell);
        }
        for i in keys..cell_at {
            encode(row.get_ref(i).doing(&what)?, &mut sources);
        }
        let (key, value) = (cell.len(), row.get_ref(cell_at).doing(&what)?);
        encode(value, &mut cell);
        let held: usize = row.get(cell_at + 1).doing(&what)?;
        let (cells, held) = (value != ValueRef::Null && Some(value) != default, HELD[held]);
        see(&Seen { cell: &cell, key, sources: &sources, cells: u64::from(cells), held });
    }
    Ok(())
}
