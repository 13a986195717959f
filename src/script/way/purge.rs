//! Decides which files are *purges*: files that delete rows, and perhaps archive them first. A purge runs in batches,
//! and each batch has the effect of the whole file on its own keys.
//!
//! Terms in this file:
//!
//! - A file *repeats* if each command runs it anew, as with a nightly deletion of old rows.

use super::{Decision, Fallback, Pending, Reason};
use crate::analyse::Verb;
use crate::analyse::rehearse::Step;
use crate::in_place::cascade::Cascade;
use crate::in_place::no_match;
use crate::in_place::purge::Purges;
use crate::statement::ledger::way::Way;

impl Pending<'_> {
    /// Whether the file deletes rows and updates none. Only such a file can be a purge.
    pub(super) fn deletes_without_updates(&self) -> bool {
        let has =
            |verb| self.steps.iter().filter_map(Step::batched).any(|batched| batched.verb == verb);
        has(Verb::Delete) && !has(Verb::Update)
    }

    /// Why a file that only deletes rows cannot run in batches. This may read whole tables.
    pub(super) fn why_no_purge(&self) -> Option<Reason> {
        let (schema, repeats) = (self.schema.unwrap_or(self.conn), self.repeats());
        let (step, predicate) = match Purges::of(schema, self.steps, repeats) {
            Ok(purges) => purges.first_too_large(self.conn, &self.options.sql)?,
            Err((step, why)) => match Purges::advise_order(schema, (self.steps, step), repeats) {
                Some(remedy) => (step, format!("{why}; {remedy}")),
                None => (step, why),
            },
        };
        // If a repeating file matches no row this time, it needs no copy.
        let is_idle =
            repeats && no_match::matches_nothing(self.conn, self.steps, &self.options.cancel);
        (!is_idle).then(|| Reason::of_step(step, &predicate))
    }

    fn repeats(&self) -> bool {
        self.options.sql.repeats(self.migration)
    }

    /// Whether the file, which runs by `decision`, is an *exact purge*: its batches treat rows that the application
    /// writes as the plain file would. In any other purge, the application's writes win, as with `--in-place`. A job
    /// that has begun keeps the rules with which it began.
    pub(crate) fn purges_exactly(&self, decision: &Decision) -> bool {
        let (ledger, options) = (self.ledger, self.options);
        let asks_for_in_place =
            options.sql.in_place || options.sql.drop_anyway || options.follows_rows();
        let has_begun =
            !ledger.done.is_empty() || ledger.current().is_some() || !ledger.write_logs.is_empty();
        // Check here that the rows which must be deleted in one transaction are few enough. A file that writes a
        // replicated table stays in place however many those are, so running in place does not prove it.
        let fits = |purges: Purges<'_>| {
            has_begun
                || decision.reason().line.is_none()
                || purges.first_too_large(self.conn, &options.sql).is_none()
        };
        decision.way() == Way::InPlace
            && if has_begun { ledger.is_exact_purge } else { !asks_for_in_place }
            && self.deletes_without_updates()
            && Purges::of(self.conn, self.steps, self.repeats()).is_ok_and(fits)
    }

    /// Whether a repeating file that is not an exact purge stays in place only because it has matched no row.
    pub(crate) fn must_match_nothing(&self, decision: &Decision) -> bool {
        decision.is_ordinary()
            && self.repeats()
            && self.ledger.done.is_empty()
            && self.deletes_without_updates()
    }

    /// Returns a cut-over if that suits the purge better than batches. That is so if one of `cascades` would exceed
    /// `--max-lock` in a batch, or if the purge's condition compares duplicate rows, which a cut-over compares at one
    /// moment. The cut-over's table copies must be able to catch up with the application's writes. A file that repeats
    /// cuts over only to stay within a `--max-lock` that the user has given.
    pub(super) fn prefer_cut_over(&self, cascades: &[Cascade]) -> Option<Decision> {
        let (sql, repeats) = (&self.options.sql, self.repeats());
        if !self.deletes_without_updates() || !self.may_prefer_cut_over().ok()? {
            return None;
        }
        let is_too_long = |cascade: &&Cascade| {
            cascade.lock > sql.statement_lock() && (!repeats || sql.max_lock.is_some())
        };
        let reason = match cascades.iter().filter(is_too_long).max_by_key(|cascade| cascade.lock) {
            Some(longest) => Reason::of_step(&self.steps[longest.at], &longest.to_string()),
            None if repeats => return None,
            None => {
                let purges = Purges::of(self.conn, self.steps, repeats).ok()?;
                let (step, predicate) = purges.first_comparing_twins()?;
                Reason::of_step(step, &predicate)
            }
        };
        // Batches are correct too, so the purge keeps them if anything prevents the cut-over.
        let decision = self.cut_over_if_possible(reason, Fallback::Locked, None).ok()?;
        let Decision::CutOver { survey, .. } = &decision else { return None };
        let copies = &survey.plan.copies;
        (!copies.is_empty() && copies.iter().all(|copy| copy.why_whole.is_none()))
            .then_some(decision)
    }
}
