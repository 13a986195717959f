//! Verification: reading back what a job has stored, and comparing it with what the rows should hold.
//!
//! # When a row is evaluated, hashed or only counted
//! | situation | [`Expected`] | what the verifier does |
//! |---|---|---|
//! | the writer or an earlier run filled the range; `verify`, `close`, a later `run` | `Nothing` | evaluates every row again, and compares |
//! | readers evaluated the range | `Derived` | hashes the stored values, and the sources too if another connection has committed; evaluates only if the readers' hashes differ |
//! | dirty rows of a verified range were derived since | `Touched` | evaluates the empty cells |
//! | nothing in a verified range was marked dirty | `Verified` | counts rows and values; evaluates only if a count differs |
//! | the same, in a large table that was just counted | `Kept` | nothing |
//! | no other connection has committed since | | nothing |
//!
//! Every row that is read, and not only counted, also goes into the digest that replicas compare.
//!
//! # Where things are
//! - This file verifies a whole table on several threads ([`Look`]), sums the results ([`Findings`]), and derives
//!   the rows that are found missing ([`complete`]).
//! - [`range`] verifies one range in one snapshot, and yields a [`RangeProof`].
//! - [`trailing`] verifies behind the writer, during the fill.
//! - [`again`] brings findings up to date after later writes.
//! - [`index`] verifies an index.
//!
//! The callers: `engine::run` records the sum of all findings as a `state::proof::Proof`; `engine::attest` decides
//! whether that record still holds; `compare` verifies without a lease, for the `verify` and `digest` commands.

pub(crate) mod again;
pub mod index;
pub mod range;
pub(crate) mod trailing;

use std::sync::Arc;

use rusqlite::Connection;

use self::again::verify_rest;
use self::range::{Detail, RangeProof, Verifier};
use super::drain::drain_all;
use super::prepare::Prepared;
use crate::db::{Position, Range, Splitter};
use crate::derived::kind::Subject;
use crate::derived::kind::rows::Checked;
use crate::derived::pipeline::DerivedJob;
use crate::exchange::digest::tree::RowFacts;
use crate::job::Job;
use crate::job::cancellable::run_cancellable;
use crate::job::error::{Result, RunError};
use crate::job::monitor::Stage;
use crate::job::ordered::{Cut, HandOut, ordered};
use crate::job::pace::Batch;
use crate::job::progress::ReadProgress;
use crate::job::progress::interruptible;
use crate::job::read_gaps::ReadGaps;
use crate::job::readers::Readers;

/// Rows of one range to verify.
pub(crate) const RANGE_ROWS: u64 = 8192;
/// Objects of one, which have several adds each.
const RANGE_OBJECTS: u64 = 4096;
/// Rounds of deriving what a proof found missing.
pub(crate) const ROUNDS: u32 = 5;

/// What is known of a range that is to be verified.
#[derive(Debug)]
pub(crate) enum Expected {
    Nothing,
    /// What readers derived for it.
    Derived(Checked),
    /// It was verified, and rows that were noted have been derived again since.
    Touched,
    /// An earlier proof, which holds if there are as many rows and values as then.
    Verified(RangeProof),
    /// An earlier proof whose rows were counted a moment ago.
    Kept(RangeProof),
}

/// A range to verify.
pub(crate) type Task = (Range, Expected);

/// What the verifiers have found together.
#[derive(Debug, Default)]
pub struct Findings {
    /// The sum over all ranges.
    pub(crate) proof: RangeProof,
    /// Each range with what was found in it.
    pub(crate) ranges: Vec<(Range, RangeProof)>,
    /// The [`data_version`](crate::job::session::Session::data_version) before the first of them was looked at, and the schema's version.
    pub(crate) seen: i64,
    pub(crate) schema: i64,
    /// Whether the next update leaves the ranges unread in which nothing was marked dirty.
    pub(crate) keeps_counts: bool,
}

/// What is verified, and by whom.
#[derive(Clone, Copy)]
pub(crate) struct Look<'p> {
    pub readers: &'p Readers,
    pub subject: &'p Subject,
    /// Whether the rows' facts are collected.
    pub detail: Option<Detail<'p>>,
    /// Hears of it.
    pub read_progress: Option<&'p ReadProgress<'p>>,
}

/// A range, what was found in it, and the facts of its rows if these are collected.
pub(crate) type VerifiedRange = (Range, RangeProof, Vec<RowFacts>);
/// Takes the facts of the rows of each range, in order.
pub(crate) type Facts<'f> = &'f mut dyn FnMut(&[RowFacts]) -> Result<()>;

impl Findings {
    pub(crate) fn add(&mut self, (range, proof, _): VerifiedRange) {
        self.proof.add(proof.clone());
        self.ranges.push((range, proof));
    }
}

impl Look<'_> {
    /// Verifies the ranges that `cut` hands out, with `threads` readers.
    pub fn verify_all(
        self,
        threads: usize,
        cut: Cut<'_, Task>,
        facts: Facts<'_>,
    ) -> Result<Findings> {
        let gaps = ReadGaps::new(self.readers.db());
        let work = |task| {
            let _reading = gaps.begin_read();
            self.verify(task)
        };
        std::thread::scope(|scope| {
            let mut findings = Findings::default();
            // One reader is the thread that cuts.
            let workers = if threads > 1 { threads } else { 0 };
            for verified in ordered(scope, (workers, threads * 2), cut, &work)? {
                let verified = verified?;
                facts(&verified.2)?;
                findings.add(verified);
            }
            Ok(findings)
        })
    }

    /// Verifies one range.
    pub fn verify(self, task: Task) -> Result<VerifiedRange> {
        self.readers.read(|conn| match self.read_progress {
            Some(read_progress) => {
                interruptible(conn, &read_progress.cancel, |conn| self.verify_on(conn, task))
            }
            None => self.verify_on(conn, task),
        })
    }

    fn verify_on(self, conn: &Connection, (range, expected): Task) -> Result<VerifiedRange> {
        let mut verifier = Verifier::new(conn, self.subject);
        verifier.facts = self.detail;
        let proof = match expected {
            Expected::Verified(proof) if verifier.holds_as_many(&range, &proof)? => proof,
            Expected::Kept(proof) => proof,
            Expected::Nothing | Expected::Verified(_) => verifier.verify(&range, None)?,
            Expected::Touched => verifier.verify_derived(&range)?,
            Expected::Derived(checked) => verifier.verify(&range, Some(checked))?,
        };
        if let Some(read_progress) = self.read_progress {
            read_progress.passed(proof.digest.rows);
        }
        Ok((range, proof, verifier.rows))
    }

    /// Hands out the ranges after a position. If values are stored in another table, the last range has no
    /// end: some may lie behind the last row.
    pub fn split(self, after: Option<Position>, hand_out: HandOut<'_, Task>) -> Result<()> {
        let has_own_store = self.subject.store().is_some();
        let rows = if has_own_store { RANGE_OBJECTS } else { RANGE_ROWS };
        let hand_out = &mut |range| hand_out((range, Expected::Nothing));
        let splitter = Splitter::new(self.subject.table(), rows, after.clone());
        // A set is read in the order of its key, which need not be an integer.
        let splitter = if has_own_store { splitter } else { splitter.estimating_rows() };
        let end = self.readers.split(splitter, hand_out)?;
        if has_own_store {
            hand_out(Range::beyond(end.or(after)));
        }
        Ok(())
    }
}

/// Verifies every row of a table, with as many threads as the job may use; again if its rows may have been renumbered
/// meanwhile. Ends early if the operator says so.
pub(crate) fn verify_table(job: &mut DerivedJob<'_>, ready: &Prepared) -> Result<Findings> {
    let subject = &ready.subject;
    for _ in 0..ROUNDS {
        // Whoever is touched from now on is looked at again.
        job.touched.remove(&subject.n());
        let (seen, schema) = (job.session.data_version()?, job.session.schema_version());
        job.pace.stage(Stage::Verifying, 0, ready.change.rows_total);
        let found = verify_cancellable(job, subject, |look, send| look.split(None, send))?;
        if subject.table().scan.stable || !job.session.schema_changed()? {
            return Ok(Findings { seen, schema, ..found });
        }
        job.reload_schema(subject)?;
    }
    Err(RunError::SchemaChanged)
}

/// Verifies the ranges that `cut` sends on other threads, which end early if the job is to end.
pub(crate) fn verify_cancellable(
    job: &mut Job<'_>,
    subject: &Subject,
    cut: impl Fn(&Look<'_>, HandOut<'_, Task>) -> Result<()> + Sync + Send,
) -> Result<Findings> {
    let (threads, readers) = (job.threads(), &*Arc::clone(&job.pace.readers));
    run_cancellable(job, &Arc::default(), &mut |_| Ok(()), |read_progress| {
        let look = Look { readers, subject, detail: None, read_progress: Some(read_progress) };
        look.verify_all(threads, &|send| cut(&look, send), &mut |_| Ok(()))
    })
}

/// Derives what others have noted and what a proof found missing, and verifies what that leaves open, until every row that is
/// there holds what it must. Returns the proof as it is then.
pub(crate) fn complete(
    job: &mut DerivedJob<'_>,
    ready: &mut Prepared,
    mut findings: Findings,
) -> Result<Findings> {
    let derives = ready.subject.is_followed();
    for _ in 0..ROUNDS {
        if derives {
            for (range, _) in findings.ranges.iter().filter(|(_, proof)| proof.unverified > 0) {
                match job.session.transact(|conn| Ok(ready.subject.note(conn, range)?)) {
                    // The ranges may hold other rows now: the next round finds what is missing.
                    Err(RunError::SchemaChanged) => {
                        job.reload_schema(&ready.subject)?;
                        break;
                    }
                    done => _ = job.pace.after_commit(done?, Batch::rows(0)),
                }
            }
            drain_all(job, &ready.subject, &mut ready.change)?;
        }
        findings = verify_rest(job, ready, findings)?;
        if findings.proof.unverified == 0 {
            return Ok(findings);
        }
        if !derives {
            break;
        }
    }
    Err(RunError::StillDiffers {
        table: ready.subject.table().name.to_string(),
        rows: findings.proof.unverified,
        example: findings.proof.examples.first().map_or_default(ToString::to_string),
        rounds: ROUNDS,
    })
}
