//! A cut-over for a file that could run in place, chosen because it divides a large cascade or purge, or
//! converts rows that the statements in place would have to leave alone.
//!
//! If a file computes other cells from a column that it has converted, a write to that column would
//! leave those cells unfilled in place. Such a file still runs in place on a small idle database,
//! if the copy cannot catch up or does not fit on the disk, and with `--in-place`, `--stage` or
//! `--skip-errors`. A cascade that exceeds an explicit `--max-lock` likewise stays in place without
//! disk for twice the copies, and for an `UPDATE` of the parent's key.

use super::{Decision, Fallback, Pending, Reason};
use crate::analyse::Verb;
use crate::compat::Release;
use crate::db::quote::ident;
use crate::in_place::cascade::Cascade;
use crate::in_place::{no_match, purge};
use crate::job::disk::space_for_rows;
use crate::job::error::Result;
use crate::job::journal::is_small_and_idle;
use crate::migration::script::Ddl;
use crate::statement::ledger::way::Cause;

impl Pending<'_> {
    /// The cascade of a deleted row that would exceed an explicit `--max-lock` in place.
    fn long_cascade(&self, cascades: &[Cascade]) -> Option<Reason> {
        let options = self.options;
        let is_too_long = |cascade: &&Cascade| {
            cascade.verb == Verb::Delete && cascade.lock > options.sql.statement_lock()
        };
        let longest = cascades.iter().filter(is_too_long).max_by_key(|cascade| cascade.lock)?;
        (options.sql.max_lock.is_some() && !Release::Fifth.is_selected())
            .then(|| Reason::of_step(&self.steps[longest.at], &longest.to_string()))
    }

    /// The first update that computes other cells from a column which an earlier one has converted.
    /// In place, a value that the application writes there meanwhile may be in either form.
    /// `None` if no such write is expected: the column is new, or the database is small and idle.
    fn first_reading_mixed_values(&self) -> Option<Reason> {
        if Release::Sixth.is_selected() || self.options.sql.skip_errors {
            return None;
        }
        let mut converted = Vec::new();
        for step in self.steps {
            let Some(batched) = step.batched().filter(|one| one.verb == Verb::Update) else {
                continue;
            };
            let Some(table) = &batched.target else { continue };
            for column in batched.own_reads.iter().filter(|name| !self.creates(&table.name, name)) {
                let name = format!("{}.{}", table.sql(), ident(column));
                if batched.query.sets.contains(column) {
                    converted.extend(batched.value_reads.contains(column).then_some(name));
                } else if converted.contains(&name) {
                    let predicate = format!("computes from column {name}, which the file converts");
                    let reason =
                        Reason { cause: Cause::MixedValues, ..Reason::of_step(step, &predicate) };
                    return (!is_small_and_idle(self.conn)).then_some(reason);
                }
            }
        }
        None
    }

    /// The first `DELETE` that short batches cannot give the effect of the plain file beside an application.
    fn first_unsplittable_purge(&self) -> Option<Reason> {
        let deletes =
            self.steps.iter().filter_map(|step| step.batched()).any(|one| one.verb == Verb::Delete);
        if !deletes
            || Release::Seventh.is_selected()
            || self.options.sql.skip_errors
            || purge::ends_before_a_write(self.conn, self.options)
        {
            return None;
        }
        let (step, predicate) = purge::first_unsplittable(self.conn, self.steps)?;
        // A night without a match needs no copy.
        let is_idle = self.options.sql.repeats(self.migration)
            && no_match::matches_nothing(self.conn, self.steps, &self.options.cancel);
        (!is_idle).then(|| Reason::of_step(step, &predicate))
    }

    /// Whether the file adds this column, or its table.
    fn creates(&self, table: &str, column: &str) -> bool {
        self.steps.iter().filter(|step| step.is_effective).any(|step| match step.ddl() {
            Some(Ddl::AddColumn { table: owner, column: name }) => {
                owner.eq_ignore_ascii_case(table) && name.eq_ignore_ascii_case(column)
            }
            Some(Ddl::Create { kind, name }) => kind == "table" && name.eq_ignore_ascii_case(table),
            _ => false,
        })
    }

    /// Whether neither a flag nor an earlier run keeps the file in place.
    pub(crate) fn is_free_to_cut_over(&self) -> Result<bool> {
        Ok(self.ledger.done.is_empty() && self.why_forced_in_place()?.is_none())
    }

    /// The same for a cut-over that nobody has asked for: `--stage` is then meant to change some rows.
    pub(crate) fn may_prefer_cut_over(&self) -> Result<bool> {
        Ok(self.options.tuning.stage_percent.is_none() && self.is_free_to_cut_over()?)
    }

    /// The cut-over for one of these reasons. `None` unless its copies can catch up, and clearly fit on the
    /// disk.
    pub(super) fn preferred_cut_over(&self, cascades: &[Cascade]) -> Result<Option<Decision>> {
        if !self.may_prefer_cut_over()? {
            return Ok(None);
        }

        let reason = self.long_cascade(cascades).or_else(|| self.first_reading_mixed_values());
        // Only a purge is also better off if the switch runs it without a copy.
        let needs_copy = reason.is_some();
        let Some(reason) = reason.or_else(|| self.first_unsplittable_purge()) else {
            return Ok(None);
        };

        // Whatever prevents a cut-over, the file can still run in place.
        let Ok(decision) = self.cut_over_if_possible(reason, Fallback::InPlace, None) else {
            return Ok(None);
        };
        let Decision::CutOver { survey, .. } = &decision else { return Ok(None) };
        let copies = &survey.plan.copies;
        // The proof and the undo log may need as much again.
        let needed = 2 * survey.disk_bytes(self.conn)?;
        let is_better = !(needs_copy && copies.is_empty())
            && copies.iter().all(|copy| copy.why_whole.is_none())
            && space_for_rows(self.conn)?.is_none_or(|space| !space.lacks(needed));
        Ok(is_better.then_some(decision))
    }
}
