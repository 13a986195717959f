//! `verify`: the proof of a whole migration, made again without a lease and without a write.

use std::path::Path;
use std::time::Instant;

use serde::Serialize;

use super::against::Comparison;
use super::replica::Replica;
use crate::db::make_durable;
use crate::db::unlocked::repeat_if_changed;
use crate::derived::kind::Subject;
use crate::derived::kind::index::IndexTarget;
use crate::derived::pipeline::index::IndexProof;
use crate::derived::pipeline::report::set_report;
use crate::derived::pipeline::tracking;
use crate::derived::pipeline::verify::Findings;
use crate::exchange::digest::RangeDigest;
use crate::job::error::Result;
use crate::job::monitor::{Monitor, Stage};
use crate::job::progress::{LookOptions, ReadProgress};
use crate::job::report::SetReport;
use crate::job::state::Phase;
use crate::migration::Migration;
use crate::replica::epoch::wording::counted;

words! {
    /// What a proof says.
    #[derive(Default)]
    pub enum Verdict {
        /// Every cell that is ours holds the derived value; and both replicas hold the same.
        Equal = "equal",
        /// Some cell that is ours holds something else, or replicas with equal sources hold different
        /// values.
        Diverged = "diverged",
        /// Cells differ, and dotfill may not know which cells it manages; or changes are on their way
        /// between the replicas.
        #[default]
        Inconclusive = "inconclusive",
    }
}

/// What a verification found, also the JSON of `verify --json`.
#[derive(Clone, Debug, Default, Serialize)]
pub struct VerifyReport {
    /// The migration.
    #[serde(skip)]
    pub migration: String,
    /// The result.
    pub verdict: Verdict,
    /// Why it is not equal, or why that cannot be said.
    #[serde(skip)]
    pub reason: Option<String>,
    /// Rows that were compared.
    pub rows_compared: u64,
    /// Rows that are not dirty and whose managed cell differs from the derived value.
    pub rows_different: u64,
    /// Rows whose expression fails and is skipped.
    pub rows_skipped: u64,
    /// Dirty rows: changed by others since, to be derived again. They are not judged.
    pub rows_dirty: u64,
    /// Triggers and tables of dotfill that are gone: without them it does not notice what others
    /// write.
    pub lost: Vec<String>,
    /// `TABLE: KEY` of some of the rows that differ.
    pub examples: Vec<String>,
    /// The digest of all tables' rows.
    pub digest: String,
    /// The `SQLite` that evaluated the expressions.
    pub sqlite_version: String,
    /// Seconds in all.
    pub seconds: f64,
    /// The changes, one by one.
    pub changes: Vec<ChangeVerdict>,
    /// What the comparison with another replica found, if there was one.
    #[serde(flatten)]
    pub comparison: Option<Comparison>,
}

/// What a verification found for one change.
#[derive(Clone, Debug, Serialize)]
pub struct ChangeVerdict {
    /// The table.
    pub table: String,
    /// The column, or the name of the index.
    pub column: String,
    /// Rows that were compared.
    pub rows_compared: u64,
    /// Rows that differ.
    pub rows_different: u64,
    /// The digest of the table's rows; empty for an index.
    pub digest: String,
    /// The keys of some of the rows that differ.
    pub examples: Vec<String>,
    /// More about a set; absent for a column.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub set: Option<SetReport>,
    /// More about an index; absent for a column.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub index: Option<IndexVerdict>,
}

/// What a verification found for an index.
#[derive(Clone, Debug, Serialize)]
pub struct IndexVerdict {
    /// Entries that it has.
    pub entries: u64,
    /// Whether every row was looked up in it; otherwise entries were only counted.
    pub integrity: bool,
    /// What is wrong with it, if anything.
    pub problem: Option<String>,
}

/// Compares every row with what it should hold. Writes nothing; a run may go on at the same time.
///
/// # Errors
/// [`crate::job::error::RunError::Refused`] if the migration is not filled yet; [`crate::job::error::RunError::Interrupted`]; otherwise
/// if rows cannot be read.
pub fn verify(
    db: &Path,
    migration: &Migration,
    options: &LookOptions,
    monitor: &dyn Monitor,
) -> Result<VerifyReport> {
    repeat_if_changed(db, || {
        let read_progress =
            ReadProgress::new(Stage::Verifying, "verifying", &options.cancel, monitor);
        let replica = Replica::open(db, migration, &read_progress)?;
        replica.must_derive()?;
        verify_replica(&replica, migration, options, &read_progress, |_| ())
    })
}

/// As [`verify`], of a replica that was fed; `None` if it cannot derive. The adds of deleted
/// objects are no difference: no chain tells of them, and no reader sees them.
pub(crate) fn verify_fed(
    db: &Path,
    migration: &Migration,
    options: &LookOptions,
    monitor: &dyn Monitor,
) -> Result<Option<VerifyReport>> {
    let read_progress = ReadProgress::new(Stage::Verifying, "verifying", &options.cancel, monitor);
    let replica = Replica::open(db, migration, &read_progress)?;
    if replica.cannot_derive.is_some() {
        return Ok(None);
    }
    let omit_strays = |Findings { proof, .. }: &mut Findings| {
        proof.unverified = proof.wrong;
        proof.examples = proof.first_wrong.take().into_iter().collect();
    };
    verify_replica(&replica, migration, options, &read_progress, omit_strays).map(Some)
}

fn verify_replica(
    replica: &Replica<'_>,
    migration: &Migration,
    options: &LookOptions,
    read_progress: &ReadProgress<'_>,
    adjust: fn(&mut Findings),
) -> Result<VerifyReport> {
    let began = Instant::now();
    let mut report = VerifyReport::new(migration);
    if replica.lost.iter().any(|name| tracking::is_table(name)) {
        // Nothing tells whose a cell is.
        replica.require_tracking()?;
    }
    report.lost.clone_from(&replica.lost);
    report.rows_dirty = replica.rows_dirty()?;
    let mut digest = RangeDigest::default();
    for (index, change) in replica.changes.iter().enumerate() {
        let mut findings = replica.verify(index, options.threads)?;
        adjust(&mut findings);
        digest += findings.proof.digest;
        report.add(&change.subject, &findings);
    }
    for target in &replica.indexes {
        let proof = replica.verify_index(target, options.integrity)?;
        report.add_index(target, &proof, options.integrity);
    }
    report.digest = digest.to_hex();
    report.judge(replica.row.phase);
    report.judge_indexes();
    report.wait_for(replica.undecided()?);
    report.judge_marks();
    read_progress.end();
    make_durable(&replica.db)?;
    report.seconds = began.elapsed().as_secs_f64();
    Ok(report)
}

impl VerifyReport {
    #[doc(hidden, alias = "internal")]
    pub fn new(migration: &Migration) -> Self {
        Self {
            migration: migration.id.to_string(),
            sqlite_version: rusqlite::version().to_owned(),
            ..Self::default()
        }
    }

    #[doc(hidden, alias = "internal")]
    pub fn add(&mut self, subject: &Subject, findings: &Findings) {
        let proof = &findings.proof;
        let table = &subject.table().name;
        let examples: Vec<String> = proof.examples.iter().map(ToString::to_string).collect();
        self.rows_compared += proof.digest.rows;
        self.rows_different += proof.unverified;
        self.rows_skipped += proof.skipped;
        self.examples.extend(examples.iter().map(|key| format!("{table}: {key}")));
        self.changes.push(ChangeVerdict {
            table: table.to_string(),
            column: subject.name().to_owned(),
            rows_compared: proof.digest.rows,
            rows_different: proof.unverified,
            digest: proof.digest.to_hex(),
            examples,
            set: subject.as_set().map(|_| set_report(&proof.set)),
            index: None,
        });
    }

    fn add_index(&mut self, target: &IndexTarget, proof: &IndexProof, integrity: bool) {
        let table = &target.table.name;
        let examples: Vec<String> = proof.examples.iter().map(ToString::to_string).collect();
        self.rows_compared += proof.rows;
        self.rows_different += proof.unverified();
        self.examples.extend(examples.iter().map(|key| format!("{table}: {key}")));
        let problem = proof.problem(target);
        let index = IndexVerdict { entries: proof.entries, integrity, problem };
        self.changes.push(ChangeVerdict {
            table: table.to_string(),
            column: target.name.clone(),
            rows_compared: proof.rows,
            rows_different: proof.unverified(),
            digest: String::new(),
            examples,
            set: None,
            index: Some(index),
        });
    }

    /// An index is followed by `SQLite` itself, in every phase: what is wrong with it is no matter of
    /// time.
    fn judge_indexes(&mut self) {
        let indexes = self.changes.iter().filter_map(|change| change.index.as_ref());
        let problems: Vec<String> = indexes.filter_map(|index| index.problem.clone()).collect();
        if !problems.is_empty() {
            self.verdict = Verdict::Diverged;
            self.reason = Some(problems.join("; "));
        }
    }

    /// Nothing is verified while old-format writes wait for a decision: another replica may have
    /// decided them.
    #[doc(hidden, alias = "internal")]
    pub fn wait_for(&mut self, undecided: u64) {
        if undecided > 0 && self.verdict == Verdict::Equal {
            self.verdict = Verdict::Inconclusive;
            let writes = counted(undecided, "old write is", "old writes are");
            self.reason = Some(format!(
                "{writes} undecided or in quarantine: `dotfill run {} --db FILE` \
                 and `dotfill quarantine` decide them",
                self.migration
            ));
        }
    }

    /// Whose a cell is cannot be told while nobody notes what others write.
    fn judge_marks(&mut self) {
        if !self.lost.is_empty() {
            let why = tracking::why(&self.lost);
            self.reason =
                Some(format!("{why}; `dotfill run {} --db FILE` restores them", self.migration));
            if self.verdict == Verdict::Equal {
                self.verdict = Verdict::Inconclusive;
            }
        }
    }

    #[doc(hidden, alias = "internal")]
    pub fn judge(&mut self, phase: Phase) {
        let unsure = match phase {
            Phase::Closed => Some(
                "the migration is closed, so this need not be a fault: the rows that differ may \
                 hold the application's own values, or their sources may have changed since",
            ),
            Phase::Applied => Some(
                "the values came from deltas, and sources are not followed: one may have changed \
                 since; `dotfill run MIGRATION --db FILE` derives them, `dotfill apply` takes newer deltas",
            ),
            Phase::Filling
            | Phase::Following
            | Phase::Applying
            | Phase::RollingBack
            | Phase::RolledBack
            | Phase::Failed => None,
        };
        self.verdict = match (self.rows_different, unsure) {
            (0, _) => Verdict::Equal,
            (_, None) => Verdict::Diverged,
            (_, Some(reason)) => {
                self.reason = Some(reason.to_owned());
                Verdict::Inconclusive
            }
        };
    }
}
