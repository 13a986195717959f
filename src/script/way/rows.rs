//! Explains why the rows that a file writes need a cut-over. Only two kinds of file need none: an *own fill*, which
//! computes its new columns from their own row, and a *purge*, which deletes rows.

use super::{Pending, Reason};
use crate::analyse::Verb;
use crate::analyse::rehearse::Step;
use crate::db::DbError;
use crate::db::quote::ident;
use crate::in_place::virtual_rows;
use crate::migration::script::Action;

impl Pending<'_> {
    pub(super) fn writing_steps(&self) -> impl Iterator<Item = &Step> {
        self.steps.iter().filter(|step| step.statement.action == Action::Rows)
    }

    /// Returns a reason that names the statement which would not give the result of the plain file if it ran in batches
    /// while an application writes. Returns `None` if there is no such statement.
    pub(super) fn first_needing_switch(&self) -> Option<Reason> {
        let first = self.writing_steps().next()?;
        if self.deletes_without_updates() {
            return self.why_no_purge();
        }
        if self.is_own_fill() {
            return None;
        }
        let blamed = self.writing_steps().find(|step| !self.sets_only_new_columns(step));
        let step = blamed.or_else(|| self.writing_steps().find(|step| leaves_its_row(step)));
        let step = step.unwrap_or(first);
        Some(Reason::of_step(step, &self.describe_write(step)))
    }

    fn describe_write(&self, step: &Step) -> String {
        let table = ident(&step.sql.clauses().table);
        let Some(batched) = step.batched() else { return format!("writes rows of {table}") };
        let table = ident(&batched.clauses.table);
        match batched.verb {
            Verb::Insert => format!("fills table {table}"),
            Verb::Delete => format!("deletes rows of {table} in a file that also updates rows"),
            Verb::Update if !self.sets_only_new_columns(step) => {
                "changes existing values".to_owned()
            }
            Verb::Update if !batched.other_reads.is_empty() => "looks up other rows".to_owned(),
            Verb::Update if !batched.effects.triggers.is_empty() => "fires a trigger".to_owned(),
            Verb::Update => "cannot catch up in place".to_owned(),
        }
    }

    /// The first statement that writes so many rows of a virtual table that `--in-place` would split it into batches. A
    /// virtual table cannot have triggers, so a copy of it could not catch up.
    pub(super) fn first_long_on_virtual_table(&self) -> Result<Option<&Step>, DbError> {
        if !self.steps.iter().any(virtual_rows::has_simple_form) {
            return Ok(None);
        }
        let mut marked = self.steps.to_vec();
        virtual_rows::mark(self.conn, self.ledger, &mut marked, self.options)?;
        Ok(marked
            .iter()
            .position(|step| step.walks_virtual_table)
            .map(|position| &self.steps[position]))
    }
}

/// Whether `step` reads other rows, or fires a trigger.
fn leaves_its_row(step: &Step) -> bool {
    step.batched().is_some_and(|batched| {
        !batched.other_reads.is_empty() || !batched.effects.triggers.is_empty()
    })
}
