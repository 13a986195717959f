//! `digest`: what the rows of a replica hold, small enough to be sent to another one.

use std::path::Path;

use super::replica::Replica;
use crate::db::make_durable;
use crate::derived::pipeline::verify::Findings;
use crate::exchange::digest::tree::{Hashing, leaves_of, root};
use crate::exchange::digest::{ChangeDigest, DigestReport, Leaf, RangeDigest};
use crate::job::error::Result;
use crate::job::monitor::{Monitor, Stage};
use crate::job::panics::caught;
use crate::job::progress::{LookOptions, ReadProgress};
use crate::migration::Migration;

/// The digest tree of every change of a verified migration. Writes nothing and needs no lease.
///
/// # Errors
/// [`crate::job::error::RunError::Refused`] if the migration is not verified yet; [`crate::job::error::RunError::Interrupted`]; else when
/// rows cannot be read.
pub fn digest(
    db: &Path,
    migration: &Migration,
    options: &LookOptions,
    monitor: &dyn Monitor,
) -> Result<DigestReport> {
    caught("computing a digest, which writes nothing", || {
        crate::db::unlocked::repeat_if_changed(db, || digest_once(db, migration, options, monitor))
    })
}

fn digest_once(
    db: &Path,
    migration: &Migration,
    options: &LookOptions,
    monitor: &dyn Monitor,
) -> Result<DigestReport> {
    let read_progress =
        ReadProgress::new(Stage::Verifying, "reading rows", &options.cancel, monitor);
    let replica = Replica::open(db, migration, &read_progress)?;
    replica.must_derive()?;
    replica.must_have_values()?;
    let mut sums = Sums::new(&replica, migration)?;
    let leaves = leaves_of(replica.changes.len());
    for index in 0..replica.changes.len() {
        let (findings, tree) = replica.tree(index, options.threads, leaves, Hashing::Published)?;
        sums.add(&replica, index, &findings, tree.sources, tree.leaves);
    }
    read_progress.end();
    make_durable(db)?;
    Ok(sums.finish())
}

/// A digest as it grows, change by change.
pub(crate) struct Sums {
    report: DigestReport,
    values: RangeDigest,
    sources: u128,
}

impl Sums {
    pub fn new(replica: &Replica<'_>, migration: &Migration) -> Result<Self> {
        let report = DigestReport {
            format: DigestReport::format(),
            migration: migration.id.to_string(),
            migration_digest: blake3::Hash::from(migration.digest).to_hex().to_string(),
            phase: replica.row.phase.to_string(),
            rows: 0,
            rows_dirty: replica.rows_dirty()?,
            rows_different: 0,
            rows_skipped: 0,
            digest: String::new(),
            sources_digest: String::new(),
            dotfill_version: env!("CARGO_PKG_VERSION").to_owned(),
            sqlite_version: rusqlite::version().to_owned(),
            verified_sqlite_version: replica.verified_sqlite_version(),
            changes: Vec::new(),
        };
        Ok(Self { report, values: RangeDigest::default(), sources: 0 })
    }

    /// Adds what was found of a change, with the sum of source hashes, and the leaves to keep.
    pub fn add(
        &mut self,
        replica: &Replica<'_>,
        index: usize,
        found: &Findings,
        sources: u128,
        leaves: Vec<Leaf>,
    ) {
        let subject = &replica.changes[index].subject;
        let proof = &found.proof;
        self.report.rows += proof.digest.rows;
        self.report.rows_different += proof.unverified;
        self.report.rows_skipped += proof.skipped;
        self.values += proof.digest;
        self.sources = self.sources.wrapping_add(sources);
        self.report.changes.push(ChangeDigest {
            table: subject.table().name.to_string(),
            column: subject.name().to_owned(),
            shape: subject.shape(),
            rows: proof.digest.rows,
            digest: proof.digest.to_hex(),
            high: (high(proof.digest.values), high(sources)),
            leaves,
        });
    }

    /// The digest of the migration's meaning, as hexadecimal digits.
    pub(crate) fn migration_digest(&self) -> &str {
        &self.report.migration_digest
    }

    pub fn finish(mut self) -> DigestReport {
        self.report.digest = self.values.to_hex();
        self.report.sources_digest = root(self.values.rows, self.sources);
        self.report
    }
}

fn high(sum: u128) -> u64 {
    (sum >> 64) as u64
}
