//! One replica whose proof is made again: what it has run, and each change's rows looked at with
//! several threads. Needs no lease and writes nothing.

use std::path::{Path, PathBuf};

use rusqlite::Connection;

use crate::db::crdt::reader;
use crate::db::{DbError, Range, Sql};
use crate::derived::kind::Subject;
use crate::derived::kind::index::IndexTarget;
use crate::derived::kind::resolve::{At, Origin, ResolvedChange};
use crate::derived::pipeline::check::check_verified;
use crate::derived::pipeline::index::{self, IndexProof};
use crate::derived::pipeline::tracking;
use crate::derived::pipeline::verify::range::{Detail, RangeProof};
use crate::derived::pipeline::verify::{Expected, Facts, Findings, Look, ROUNDS, Task};
use crate::exchange::digest::tree::{Hashing, Tree};
use crate::job::error::{Result, RunError};
use crate::job::ordered::Cut;
use crate::job::progress::ReadProgress;
use crate::job::readers::Readers;
use crate::job::state::{ChangeRow, MigrationRow, Phase, is_noted, proof, rows_dirty};
use crate::migration::Migration;
use crate::replica::epoch::chain::ChainEpoch;

/// A change that the replica has verified once.
pub(crate) struct Known {
    change: ChangeRow,
    /// What is filled or translated.
    pub subject: Subject,
    /// Rows of the table when it was verified.
    pub rows_total: u64,
    /// True while others' writes are noted.
    noted: bool,
}

impl Known {
    fn new(
        conn: &Connection,
        mut subject: Subject,
        change: &ChangeRow,
        phase: Phase,
    ) -> Result<Self> {
        subject.load_state(change);
        let (subject, noted) = subject.for_verification(phase, is_noted(conn, change.n)?);
        Ok(Self { change: change.clone(), subject, rows_total: change.rows_total, noted })
    }
}

/// A replica on which a migration is open or closed.
pub(crate) struct Replica<'w> {
    /// The database file.
    pub db: PathBuf,
    /// Whether the migration is closed, or was fed by deltas: sources are not followed.
    pub closed: bool,
    /// Its row in our tables.
    pub row: MigrationRow,
    /// Its changes that have values, in order.
    pub(crate) changes: Vec<Known>,
    /// Its indexes, in order: each replica has its own.
    pub indexes: Vec<IndexTarget>,
    /// Why it cannot derive, if it was fed because it cannot.
    pub cannot_derive: Option<String>,
    /// Triggers and side tables of ours that should be there and are not.
    pub lost: Vec<String>,
    /// Whether its cells are not held against what its rows derive.
    values_only: bool,
    pub readers: Readers,
    /// Dropped after them: it may be the one that has to remove the WAL.
    pub conn: Connection,
    read_progress: &'w ReadProgress<'w>,
}

impl<'w> Replica<'w> {
    /// Looks at what the database at `db` has run.
    ///
    /// # Errors
    /// [`RunError::Refused`] if the migration is not verified there.
    pub fn open(
        db: &Path,
        migration: &Migration,
        read_progress: &'w ReadProgress<'w>,
    ) -> Result<Self> {
        let mut conn = reader(db)?;
        let row = check_verified(&conn, db, migration)?;
        // What was fed by deltas is not followed either.
        let closed = matches!(row.phase, Phase::Closed | Phase::Applied);
        let (mut changes, mut indexes, mut cannot_derive) = (Vec::new(), Vec::new(), None);
        let known = ChangeRow::of(&conn, migration.id.as_str())?;
        let epoch = if closed { ChainEpoch::of_fed(&row) } else { None };
        let not_derived = epoch.and_then(ChainEpoch::why_not_derived);
        let mut lost = Vec::new();
        for change in &known {
            let (resolved, unfit) =
                At(migration, change.position).resolve_any(&mut conn, closed)?;
            if let Some(RunError::Unfit { problem, .. }) = unfit {
                cannot_derive.get_or_insert(problem);
            }
            match resolved {
                ResolvedChange::Values(subject) => {
                    let known = Known::new(&conn, subject, change, row.phase)?;
                    lost.extend(tracking::lost(&conn, migration, change, &known.subject)?);
                    changes.push(known);
                }
                ResolvedChange::Index(resolved) => {
                    read_progress.expect(change.rows_total);
                    indexes.push(resolved.target);
                }
                ResolvedChange::Gone => {}
            }
        }
        let cannot_derive = cannot_derive.or(not_derived.map(str::to_owned));
        read_progress.guard(&mut conn)?;
        read_progress.expect(changes.iter().map(|change| change.rows_total).sum());
        let (db, readers, values_only) = (db.to_owned(), Readers::new(db), false);
        Ok(Self {
            db,
            closed,
            row,
            changes,
            indexes,
            cannot_derive,
            lost,
            values_only,
            readers,
            conn,
            read_progress,
        })
    }

    /// The same for a comparison of keys and cells alone.
    pub(crate) fn by_values(mut self, migration: &Migration) -> Result<Self> {
        for before in &mut self.changes {
            let at = At(migration, before.change.position);
            let subject =
                at.values(&at.resolve(&mut self.conn, Origin::Deltas)?)?.without_sources();
            *before = Known::new(&self.conn, subject, &before.change, self.row.phase)?;
        }
        Ok(Self { values_only: true, ..self })
    }

    /// Refuses a replica that cannot derive: nothing here says what its cells should hold.
    pub(crate) fn must_derive(&self) -> Result<()> {
        let Some(problem) = &self.cannot_derive else { return Ok(()) };
        Err(RunError::refused(
            &self.row.id,
            format!("{} cannot derive values: {problem}", self.db.display()),
            "`dotfill apply` of all deltas looks for every value and writes what differs; \
             `dotfill verify --against` with the database file of a replica that derives compares \
             the two",
        ))
    }

    /// Refuses a replica on which nobody has noted what others wrote.
    pub(crate) fn require_tracking(&self) -> Result<()> {
        tracking::require_intact(&self.row.id, &self.lost)
    }

    /// Refuses a migration of indexes alone: nothing of it can be held against another replica.
    pub(crate) fn must_have_values(&self) -> Result<()> {
        if !self.changes.is_empty() {
            return Ok(());
        }
        Err(RunError::refused(
            &self.row.id,
            "it has only indexes, which each replica builds locally: there are no values to \
             compare",
            "`dotfill verify MIGRATION --db FILE` on each replica verifies its own",
        ))
    }

    /// The proof of one index; `integrity` looks every row up in it.
    pub(crate) fn verify_index(&self, target: &IndexTarget, integrity: bool) -> Result<IndexProof> {
        index::verify_on(&self.readers, target, integrity, self.read_progress)
    }

    /// Keys that wait to be derived again.
    pub fn rows_dirty(&self) -> Result<u64, DbError> {
        let mut rows = 0;
        for Known { subject, .. } in self.changes.iter().filter(|change| change.noted) {
            rows += rows_dirty(&self.conn, subject.n())?;
            if let Some(column) = subject.as_column().filter(|_| self.lost.is_empty()) {
                rows += column.find_recreated(&self.conn)?.len() as u64;
            }
        }
        Ok(rows)
    }

    /// Old-format writes that wait for a decision.
    pub fn undecided(&self) -> Result<u64, DbError> {
        crate::replica::epoch::undecided(&self.conn, &self.row.id)
    }

    /// The `SQLite` that evaluated the expressions for the recorded proof.
    pub(crate) fn verified_sqlite_version(&self) -> Option<String> {
        Some(proof::recorded(&self.row)?.sqlite_version).filter(|version| !version.is_empty())
    }

    /// The local proof of one change.
    pub fn verify(&self, index: usize, threads: usize) -> Result<Findings> {
        self.retry_if_renumbered(index, || self.look(index, threads, None, None, &mut |_| Ok(())))
    }

    /// The local proof of one change and its digest tree.
    pub fn tree(
        &self,
        index: usize,
        threads: usize,
        leaves: usize,
        hashing: Hashing,
    ) -> Result<(Findings, Tree)> {
        self.retry_if_renumbered(index, || {
            let (mut tree, detail) = (Tree::new(leaves), Detail { leaves, wanted: None, hashing });
            let findings = self.look(index, threads, None, Some(detail), &mut |rows| {
                tree.add(rows);
                Ok(())
            })?;
            Ok((findings, tree))
        })
    }

    /// The local proof of the ranges that `cut` hands out, or of all.
    pub(crate) fn look(
        &self,
        index: usize,
        threads: usize,
        cut: Option<Cut<'_, Range>>,
        detail: Option<Detail<'_>>,
        facts: Facts<'_>,
    ) -> Result<Findings> {
        let Known { subject, noted, .. } = &self.changes[index];
        let threads = crate::job::readers(&self.db, threads);
        let look = Look {
            readers: &self.readers,
            subject,
            detail,
            read_progress: Some(self.read_progress),
        };
        let cut: Cut<'_, Task> = &|to| match cut {
            Some(cut) => cut(&mut |range| to((range, Expected::Nothing))),
            None => look.split(None, to),
        };
        let found = look.verify_all(threads, cut, facts);
        let mut findings = self.read_progress.unless_cancelled(found)?;
        let proof = &mut findings.proof;
        if self.values_only {
            *proof = RangeProof { digest: proof.digest, ..RangeProof::default() };
        } else if self.closed && !noted && subject.as_column().is_some() && !subject.is_replicated()
        {
            // Nothing tells any more whose a cell of a plain table is.
            proof.unverified = proof.differing;
        }
        Ok(findings)
    }

    /// Does `work` again if the table's rows may have been renumbered meanwhile.
    pub(crate) fn retry_if_renumbered<T>(
        &self,
        index: usize,
        mut work: impl FnMut() -> Result<T>,
    ) -> Result<T> {
        let stable = self.changes[index].subject.table().scan.stable;
        for _ in 0..ROUNDS {
            let before = self.schema_version()?;
            let done = work()?;
            if stable || self.schema_version()? == before {
                return Ok(done);
            }
        }
        Err(RunError::SchemaChanged)
    }

    fn schema_version(&self) -> Result<i64, DbError> {
        self.conn.value("read the schema's version", "PRAGMA schema_version", [])
    }
}
