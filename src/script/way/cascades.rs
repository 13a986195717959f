//! A cut-over for a file that could run in place, chosen because it divides a large cascade.

use super::{Decision, Fallback, Pending, Reason};
use crate::compat::Release;
use crate::job::disk::space_for_rows;
use crate::job::error::Result;
use crate::script::analyse::Verb;
use crate::script::in_place::cascade::Cascade;

impl Pending<'_> {
    /// A cut-over, if deleting one row in place would exceed an explicit `--max-lock`. `None` unless
    /// the copies can catch up, and clearly fit on the disk.
    pub(super) fn cut_over_for_cascades(&self, cascades: &[Cascade]) -> Result<Option<Decision>> {
        let options = self.options;
        let is_too_long = |cascade: &&Cascade| {
            cascade.verb == Verb::Delete && cascade.lock > options.sql.statement_lock()
        };
        let longest = cascades.iter().filter(is_too_long).max_by_key(|cascade| cascade.lock);
        let Some(longest) = longest else { return Ok(None) };
        if options.sql.max_lock.is_none()
            || Release::Fifth.is_selected()
            || !self.ledger.done.is_empty()
            || options.tuning.stage_percent.is_some()
            || self.why_forced_in_place()?.is_some()
        {
            return Ok(None);
        }

        let reason = Reason::of_step(&self.steps[longest.at], &longest.to_string());
        // Whatever prevents a cut-over, the file can still run in place.
        let Ok(decision) = self.cut_over_if_possible(reason, Fallback::InPlace, None) else {
            return Ok(None);
        };
        let Decision::CutOver { survey, .. } = &decision else { return Ok(None) };
        let copies = &survey.plan.copies;
        // The proof and the undo log may need as much again.
        let needed = 2 * survey.disk_bytes(self.conn)?;
        let is_better = !copies.is_empty()
            && copies.iter().all(|copy| copy.why_whole.is_none())
            && space_for_rows(self.conn)?.is_none_or(|space| !space.lacks(needed));
        Ok(is_better.then_some(decision))
    }
}
