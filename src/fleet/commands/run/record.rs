//! Recording what a run has verified, once that is what is there.

use super::Run;
use crate::derived::pipeline::change::{Ready, Verified};
use crate::derived::pipeline::drain::ENOUGH;
use crate::derived::pipeline::report::{add_findings, set_report};
use crate::exchange::digest::RangeDigest;
use crate::job::error::{Result, RunError};
use crate::job::report::ChangeReport;
use crate::job::state::proof::Proof;
use crate::job::state::{self, Counters, Phase};

/// Counting more rows takes so long that an application would write again meanwhile, in every round.
const RECOUNTED_ROWS_MAX: u64 = 100_000;

/// The rows that a change is about. Of a set the elements are counted, flawed ones too; an index has
/// none of its own.
pub(super) fn rows_total(report: &ChangeReport, ready: &Ready) -> u64 {
    match (&report.set, ready) {
        (Some(set), _) => set.adds + ready.change().counters.rows_skipped,
        (None, Ready::Index(_)) => 0,
        (None, _) => ready.change().rows_total,
    }
}

impl Run<'_, '_> {
    /// Brings the proofs up to what is there until nothing has come since the last look, or it is clear
    /// that others are faster: what they note is derived again by the next run.
    pub(super) fn verify_until_open(&mut self, prepared: &mut [Ready]) -> Result<()> {
        const ROUNDS: u32 = 3;
        for round in 0..=ROUNDS {
            if round > 0 || prepared.len() > 1 {
                self.verify_again(prepared, round > 0)?;
            }
            let last = round == ROUNDS || self.report.rows_dirty > ENOUGH;
            if self.open(prepared, last)? {
                break;
            }
        }
        Ok(())
    }

    /// While later changes were worked on, others may have written to the tables of earlier ones, and
    /// so have we where a value is derived from another: the proofs are brought up to what is there now.
    /// The rows of a large table that `are_counted` are not counted again.
    fn verify_again(&mut self, prepared: &mut [Ready], are_counted: bool) -> Result<()> {
        let verified = std::mem::take(&mut self.verified);
        self.report.rows_total = 0;
        (self.report.rows_user_owned, self.report.rows_dirty) = (0, 0);
        self.report.rows_overwritable = 0;
        for (index, (ready, verified)) in prepared.iter_mut().zip(verified).enumerate() {
            let before = ready.change().counters;
            let known = match verified {
                Verified::Values(mut found) => {
                    found.keeps_counts =
                        are_counted && found.proof.digest.rows > RECOUNTED_ROWS_MAX;
                    Some(found)
                }
                Verified::Index(_) => None,
            };
            let verified = ready.verify(self.job, known)?;
            let mut report = std::mem::take(&mut self.report.changes[index]);
            self.record_proof(ready, verified, &mut report)?;
            self.count(before, ready.change().counters);
            self.report.rows_total += rows_total(&report, ready);
            self.report.changes[index] = report;
        }
        Ok(())
    }

    pub(super) fn count(&mut self, before: Counters, after: Counters) {
        self.report.rows_written += after.rows_written - before.rows_written;
        self.report.rows_skipped += after.rows_skipped.saturating_sub(before.rows_skipped);
        self.report.change_records_written +=
            after.change_records_written - before.change_records_written;
    }

    pub(super) fn record_proof(
        &mut self,
        ready: &mut Ready,
        verified: Verified,
        report: &mut ChangeReport,
    ) -> Result<()> {
        report.rows_verified = verified.rows();
        report.digest = verified.digest().map(RangeDigest::to_hex);
        let change = ready.change_mut();
        change.rows_total = verified.rows();
        change.phase = Phase::Following;
        match &verified {
            Verified::Index(found) => {
                report.index.get_or_insert_default().entries = found.entries;
            }
            Verified::Values(found) => change.counters.rows_skipped = found.proof.skipped,
        }
        let change = change.clone();
        self.job.session.transact_again(|conn| Ok(change.save(conn)?))?;
        let conn = self.job.conn();
        if let (Some(subject), Verified::Values(found)) = (ready.subject(), &verified) {
            report.set = subject.as_set().map(|_| set_report(&found.proof.set));
            add_findings(&mut self.report, conn, subject, &found.proof)?;
        }
        self.report.rows_dirty += ready.notes(conn)?;
        self.verified.push(verified);
        Ok(())
    }

    /// Every change is verified: the migration is open from now on. False, with nothing changed, if rows
    /// have come since they were counted; `last` does not ask.
    pub(super) fn open(&mut self, prepared: &[Ready], last: bool) -> Result<bool> {
        let id = self.job.id();
        let token = self.job.session.token();
        let mut digest = RangeDigest::default();
        self.verified.iter().filter_map(Verified::digest).for_each(|found| digest += found);
        let mut found = Proof {
            token,
            rows: self.verified.iter().map(Verified::rows).sum(),
            rows_skipped: prepared.iter().map(|p| p.change().counters.rows_skipped).sum(),
            rows_user_owned: self.report.rows_user_owned,
            rows_dirty: self.report.rows_dirty,
            digest: digest.to_hex(),
            ..Proof::default()
        };
        let (migration, verified) = (self.job.migration, &self.verified);
        let done = self.job.session.transact_again(|conn| {
            for (ready, verified) in prepared.iter().zip(verified) {
                if !ready.is_tracking_intact(conn, migration)? {
                    return Err(RunError::altered(id, &ready.change().table));
                }
                if !last && ready.has_more(conn, verified)? {
                    return Ok(false);
                }
            }
            found.save(conn, id, Phase::Following)?;
            // Without the token, so that a repeated proof is a repeated event.
            let text = Proof { token: 0, ..found.clone() }.to_json();
            state::event(conn, id, "verified", &text)?;
            Ok(true)
        })?;
        self.report.digest = Some(found.digest);
        Ok(done.value)
    }
}
