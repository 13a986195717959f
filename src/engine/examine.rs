//! One replica whose proof is made again: what it has run, and each change's rows looked at with
//! several threads. Needs no lease and writes nothing.

use std::path::{Path, PathBuf};

use parking_lot::{Mutex, RwLock};
use rusqlite::Connection;

use super::epoch::ChainEpoch;
use super::index::{self, IndexProof};
use super::marks::{self, is_noted};
use super::proof::{Detail, Expected, Findings, Look, ROUNDS, Send, reader, split_all};
use super::watch::Watch;
use crate::db::{DbError, Sql};
use crate::error::{Result, RunError};
use crate::layout::or_set::SetTarget;
use crate::layout::{IndexTarget, Layout, Strategy, Subject};
use crate::migration::Migration;
use crate::plan::{ResolvedChange, resolve_change, resolve_shipped_change};
use crate::split::Range;
use crate::state::{self, ChangeRow, MigrationRow, Phase};
use crate::verify::{LeafSet, RangeProof, RowFacts, Tree};
use crate::write::rows_dirty;

/// Sends ranges to be looked at.
pub(super) type Cut<'c> = dyn Fn(Send<'_>) -> Result<(), DbError> + Sync + 'c;

/// A change that the replica has proven once.
pub(super) struct Known {
    /// Its position in the file.
    position: usize,
    /// What is filled or translated.
    pub subject: Subject,
    /// Rows of the table when it was proven.
    pub rows_total: u64,
    /// True while others' writes are noted.
    noted: bool,
}

impl Known {
    /// `None` of a change without values.
    fn new(
        conn: &Connection,
        position: usize,
        resolved: ResolvedChange,
        change: &ChangeRow,
        phase: Phase,
    ) -> Result<Option<Self>, DbError> {
        let mut noted = is_noted(conn, change.n)?;
        let subject = match resolved {
            ResolvedChange::OrSet(set) => {
                Subject::OrSet(Box::new(SetTarget { n: change.n, ..set.target }))
            }
            ResolvedChange::Column(column) => {
                let mut target = column.target;
                target.recorded(change);
                // A plain table that was fed goes on noting what others write.
                noted = target.strategy.writes_cells()
                    && phase != Phase::Closed
                    && (noted || phase != Phase::Applied);
                if !noted && target.strategy.writes_cells() {
                    // The notes are gone: the clock rows tell whose a cell is, if there are any.
                    if let Layout::CrSqlite(cr) = &mut target.layout {
                        cr.published = target.strategy == Strategy::Replicate;
                    }
                    target.strategy = Strategy::Default;
                }
                Subject::Column(Box::new(target))
            }
            ResolvedChange::Index(_) | ResolvedChange::Gone => return Ok(None),
        };
        Ok(Some(Self { position, subject, rows_total: change.rows_total, noted }))
    }
}

/// A replica on which a migration is open or closed.
pub(super) struct Replica<'w> {
    /// The database file.
    pub db: PathBuf,
    /// Whether the migration is closed, or was fed by deltas: sources are not followed.
    pub closed: bool,
    /// Its row in our tables.
    pub row: MigrationRow,
    /// Its changes that have values, in order.
    pub changes: Vec<Known>,
    /// Its indexes, in order: each replica has its own.
    pub indexes: Vec<IndexTarget>,
    /// Why it cannot derive, where it was fed because it cannot.
    pub cannot_derive: Option<String>,
    /// Triggers and side tables of ours that should be there and are not.
    pub lost: Vec<String>,
    /// Whether its cells are not held against what its rows derive.
    values_only: bool,
    conn: Connection,
    watch: &'w Watch<'w>,
}

impl<'w> Replica<'w> {
    /// Looks at what the database at `db` has run.
    ///
    /// # Errors
    /// [`RunError::Refused`] if the migration is not proven there.
    pub(super) fn open(db: &Path, migration: &Migration, watch: &'w Watch<'w>) -> Result<Self> {
        let mut conn = reader(db)?;
        let row = check_phase(&conn, db, migration)?;
        // What was fed by deltas is not followed either.
        let closed = matches!(row.phase, Phase::Closed | Phase::Applied);
        let (mut changes, mut indexes, mut cannot_derive) = (Vec::new(), Vec::new(), None);
        let known = ChangeRow::of(&conn, migration.id.as_str())?;
        let epoch = if closed { ChainEpoch::of_fed(&row) } else { None };
        let not_derived = epoch.and_then(ChainEpoch::why_not_derived);
        for (index, change) in known.iter().enumerate() {
            let resolved = match resolve_change(&mut conn, migration, index) {
                Err(RunError::Unfit { problem, .. }) if closed => {
                    cannot_derive.get_or_insert(problem);
                    resolve_shipped_change(&mut conn, migration, index)?
                }
                other => other?,
            };
            match (&resolved, not_derived) {
                (ResolvedChange::OrSet(_), Some(problem)) => {
                    cannot_derive.get_or_insert_with(|| problem.to_owned());
                }
                (ResolvedChange::Index(resolved), _) => {
                    watch.expect(change.rows_total);
                    indexes.push(resolved.target.clone());
                }
                _ => {}
            }
            changes.extend(Known::new(&conn, index, resolved, change, row.phase)?);
        }
        let mut lost = Vec::new();
        for Known { position, subject, .. } in &changes {
            lost.extend(marks::lost(&conn, migration, &known[*position], subject)?);
        }
        watch.guard(&mut conn)?;
        watch.expect(changes.iter().map(|change| change.rows_total).sum());
        let (db, values_only) = (db.to_owned(), false);
        Ok(Self {
            db,
            closed,
            row,
            changes,
            indexes,
            cannot_derive,
            lost,
            values_only,
            conn,
            watch,
        })
    }

    /// The same for a comparison of keys and cells alone.
    pub(super) fn by_values(mut self, migration: &Migration) -> Result<Self> {
        let known = ChangeRow::of(&self.conn, migration.id.as_str())?;
        for before in &mut self.changes {
            let index = before.position;
            let Some(change) = known.get(index) else { continue };
            let shipped = match resolve_shipped_change(&mut self.conn, migration, index)? {
                ResolvedChange::OrSet(mut set) => {
                    set.target = set.target.without_old_form();
                    ResolvedChange::OrSet(set)
                }
                other => other,
            };
            if let Some(known) = Known::new(&self.conn, index, shipped, change, self.row.phase)? {
                *before = known;
            }
        }
        Ok(Self { values_only: true, ..self })
    }

    /// Refuses a replica that cannot derive: nothing here says what its cells should hold.
    pub(super) fn must_derive(&self) -> Result<()> {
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
    pub(super) fn must_be_noted(&self) -> Result<()> {
        marks::must_stand(&self.row.id, &self.lost)
    }

    /// Refuses a migration of indexes alone: nothing of it can be held against another replica.
    pub(super) fn must_have_values(&self) -> Result<()> {
        if !self.changes.is_empty() {
            return Ok(());
        }
        Err(RunError::refused(
            &self.row.id,
            "it has only indexes, which each replica builds for itself: there are no values to \
             compare",
            "`dotfill verify MIGRATION --db FILE` on each replica verifies its own",
        ))
    }

    /// The proof of one index; `integrity` looks every row up in it.
    pub(super) fn prove_index(&self, target: &IndexTarget, integrity: bool) -> Result<IndexProof> {
        index::prove_on(&self.db, target, integrity, self.watch)
    }

    /// Keys that wait to be derived again.
    pub(super) fn pending(&self) -> Result<u64, DbError> {
        let noted = self.changes.iter().filter(|change| change.noted);
        noted.map(|change| rows_dirty(&self.conn, change.subject.n())).sum()
    }

    /// Old-format writes that wait for a decision.
    pub(super) fn undecided(&self) -> Result<u64, DbError> {
        crate::epoch::undecided(&self.conn, &self.row.id)
    }

    /// The `SQLite` that evaluated the expressions for the recorded proof.
    pub(super) fn verified_sqlite_version(&self) -> Option<String> {
        let proof: serde_json::Value =
            serde_json::from_str(self.row.proof.as_ref()?).unwrap_or_default();
        Some(proof.get("sqlite_version")?.as_str()?.to_owned())
    }

    /// The local proof of one change.
    pub(super) fn prove(&self, index: usize, threads: usize) -> Result<Findings> {
        self.steadily(index, || self.look_at_all(index, threads, None))
    }

    /// The local proof of one change and its digest tree.
    pub(super) fn tree(
        &self,
        index: usize,
        threads: usize,
        leaves: usize,
    ) -> Result<(Findings, Tree)> {
        self.steadily(index, || {
            let tree = Mutex::new(Tree::new(leaves));
            let sink = |_: &Range, rows: &[RowFacts]| tree.lock().add(rows);
            let detail = Detail { leaves, wanted: None, sink: &sink };
            let findings = self.look_at_all(index, threads, Some(&detail))?;
            Ok((findings, tree.into_inner()))
        })
    }

    /// Hands the facts of the rows of some leaves, with their keys, to `sink`.
    pub(super) fn rows_of(
        &self,
        index: usize,
        threads: usize,
        leaves: usize,
        wanted: &LeafSet,
        sink: &(dyn Fn(&Range, &[RowFacts]) + Sync),
    ) -> Result<()> {
        let detail = Detail { leaves, wanted: Some(wanted), sink };
        self.look_at_all(index, threads, Some(&detail))?;
        Ok(())
    }

    fn look_at_all(
        &self,
        index: usize,
        threads: usize,
        detail: Option<&Detail<'_>>,
    ) -> Result<Findings> {
        let (db, gate) = (&self.db, RwLock::new(()));
        let subject = &self.changes[index].subject;
        let cut = |send: Send<'_>| split_all(db, subject, None, &gate, send);
        self.look(index, threads, &cut, detail)
    }

    /// The local proof of the ranges that `cut` sends.
    pub(super) fn look(
        &self,
        index: usize,
        threads: usize,
        cut: &Cut<'_>,
        detail: Option<&Detail<'_>>,
    ) -> Result<Findings> {
        let Known { subject, noted, .. } = &self.changes[index];
        let threads = super::job::readers(&self.db, threads);
        let (watch, gate) = (Some(self.watch), RwLock::new(()));
        let look = Look { db: &self.db, subject, gate: &gate, detail, watch };
        let found = look.prove(threads, &|send| cut(&mut |range| send((range, Expected::Nothing))));
        let mut findings = self.watch.unless_cancelled(found)?;
        let proof = &mut findings.proof;
        if self.values_only {
            *proof = RangeProof { digest: proof.digest, ..RangeProof::default() };
        } else if let Subject::Column(target) = subject
            && self.closed
            && !noted
            && target.layout.is_plain()
        {
            proof.unproven = proof.differing;
        }
        Ok(findings)
    }

    /// Does `work` again where the table's rows may have been renumbered meanwhile.
    pub(super) fn steadily<T>(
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

/// The migration's row; refuses a migration that has no proof.
fn check_phase(conn: &Connection, db: &Path, migration: &Migration) -> Result<MigrationRow> {
    let id = migration.id.as_str();
    let row = if state::exists(conn)? { MigrationRow::read(conn, id)? } else { None };
    let Some(row) = row else {
        return Err(RunError::never_run(id, db));
    };
    if row.digest != migration.digest {
        return Err(RunError::refused(
            id,
            format!("{} has run another file under that id", db.display()),
            format!("`dotfill verify {id} --db FILE` verifies the one that was run"),
        ));
    }
    match row.phase {
        Phase::Following | Phase::Closed | Phase::Applied => Ok(row),
        phase => Err(RunError::not_verified(id, phase)),
    }
}
