//! Which files are known to end as the plain SQL does if they fill their own columns in place, and then
//! [catch up](crate::in_place::own_fill).

use super::{Pending, why_not_in_place};
use crate::analyse::queries::is_only_output;
use crate::analyse::rehearse::{Step, statements};
use crate::analyse::{Batched, Verb};
use crate::db::{self, Column, KeyKind, Sql, Table};
use crate::in_place::postponed::ROW_FUNCTIONS;
use crate::job::error::Result;
use crate::migration::script::{Action, Ddl, ParsedSql, Statement};

impl Pending<'_> {
    /// Whether the statements only add to the schema, and fill new columns from their own row.
    pub(super) fn is_own_fill(&self) -> bool {
        let last_write = self.steps.iter().rposition(|step| step.statement.action == Action::Rows);
        let is_admitted = |(at, step): (usize, &Step)| match &step.statement.action {
            _ if why_not_in_place(step, &[]).is_some() => false,
            Action::Rows => self.sets_only_new_columns(step) && self.can_catch_up(step),
            // A generated column would be checked in rows that are not filled yet.
            Action::Schema(Ddl::AddColumn { .. }) => {
                !(step.sql.checks_rows() && step.sql.has_phrase("not null"))
            }
            // The application may take a version number for the sign that the file is done.
            Action::Header(_) => Some(at) > last_write,
            // A query that can fail is a check, which must see the rows of the switch.
            Action::Other => is_only_output(step),
            Action::Schema(_) | Action::Afterwards(_) => true,
            Action::RolledBack(_) | Action::Attach(_) | Action::Detach(_) => false,
        };
        // In UTF-16, a text that is not valid would change on its way through a batch.
        self.conn.setting::<String>("encoding").is_ok_and(|encoding| encoding == "UTF-8")
            && self.steps.iter().enumerate().all(is_admitted)
    }

    /// Whether statements that are about to run in place begin an own fill. An option, or an earlier run, may have asked
    /// for plain batches.
    pub(crate) fn begins_own_fill(&self) -> Result<bool> {
        Ok(self.writing_steps().next().is_some()
            && self.why_forced_in_place()?.is_none()
            && self.is_own_fill())
    }

    /// Refuses an own fill that has begun, if an edit of the file or of the schema keeps it from catching up.
    pub(super) fn check_own_fill_continues(&self) -> Result<()> {
        let Some((state, first)) = self.ledger.own_fill().zip(self.steps.first()) else {
            return Ok(());
        };
        let write = self.writing_steps().next();
        if self.is_own_fill() && !(state.has_switched && write.is_some()) {
            return Ok(());
        }
        let problem = format!(
            "the file has begun to fill its new columns in place, and what is left of it now needs a cut-over; {}, then \
             run the file again",
            self.ledger.advise_undo(self.migration.id.as_str())
        );
        Err(self.refusal(write.unwrap_or(first), problem))
    }

    /// Whether `step` is an `UPDATE` of columns that the file adds.
    pub(super) fn sets_only_new_columns(&self, step: &Step) -> bool {
        step.batched().filter(|one| one.verb == Verb::Update).is_some_and(|batched| {
            let mut sets = batched.query.sets.iter();
            sets.all(|name| self.find_addition(&batched.clauses.table, name).is_some())
        })
    }

    /// The statement that adds a column, unless the file had taken effect with it before this fill.
    fn find_addition(&self, table: &str, column: &str) -> Option<&Statement> {
        let first = self.ledger.own_fill().map_or(self.ledger.done.len(), |state| state.first);
        statements(self.migration).iter().skip(first).find(|statement| {
            matches!(&statement.action, Action::Schema(Ddl::AddColumn { table: owner, column: name })
                if owner.eq_ignore_ascii_case(table) && name.eq_ignore_ascii_case(column))
        })
    }

    /// Whether an `UPDATE` of new columns gives each row a result that depends on nothing else, and has no other effect.
    fn can_catch_up(&self, step: &Step) -> bool {
        let Some(batched @ Batched { target: Some(table), query, clauses, .. }) = step.batched()
        else {
            return false;
        };
        let is_row_function = |name: &String| {
            ROW_FUNCTIONS.iter().any(|function| function.eq_ignore_ascii_case(name))
                && db::relation(self.schema.unwrap_or(self.conn), name).is_ok_and(|it| it.is_none())
        };
        // SQLite evaluates a subquery without a reference to the row once, for all rows.
        let may_share_chance =
            step.sql.has_subquery() && (step.calls_functions || !batched.is_repeatable);
        let mut read = batched.own_reads.iter().filter_map(|name| table.column(name));
        batched.other_reads.keys().all(is_row_function)
            && batched.effects.triggers.is_empty()
            && clauses.conflict.is_none()
            && !batched.revisits_rows()
            && !(query.is_ordered() || query.keeps_last || query.follows_plan)
            && !(step.compares_now || may_share_chance || step.sql.has_phrase("indexed by"))
            && step.doubts.is_empty()
            && query.sets.iter().all(|name| self.is_independent(table, name))
            && read.all(|column| self.is_tracked(table, column, &step.sql))
    }

    /// Whether a new column has the same default in all rows, and refers to no other row.
    fn is_independent(&self, table: &Table, name: &str) -> bool {
        let default = table.column(name).and_then(|column| column.default.as_deref());
        db::default_value(table.affinity_of(name), default).is_some()
            && self
                .find_addition(&table.name, name)
                .is_some_and(|it| !it.text.has_any("references"))
    }

    /// Whether the triggers notice each change of what `sql` reads of `column`, and a copy of the cell stays true while
    /// the new columns are filled.
    fn is_tracked(&self, table: &Table, column: &Column, sql: &ParsedSql) -> bool {
        let mut bases = table.with_bases(std::slice::from_ref(&column.name)).into_iter();
        let is_of_new_column =
            column.generated && bases.any(|base| self.is_filled(&table.name, &base));
        // A write through a BLOB handle fires no trigger, and keeps the length.
        let may_be_overwritten = column.is_declared_blob()
            && table.key_kind != KeyKind::WithoutRowid
            && column.key_position == 0
            && self.find_addition(&table.name, &column.name).is_none()
            && !is_only_measured(sql, &column.name);
        !is_of_new_column && !may_be_overwritten
    }

    /// Whether the file adds this column, and it is not generated.
    fn is_filled(&self, table: &str, column: &str) -> bool {
        self.find_addition(table, column).is_some_and(|addition| !addition.text.checks_rows())
    }
}

/// Whether `sql` names `column`, and only asks for its length or whether it is NULL.
fn is_only_measured(sql: &ParsedSql, column: &str) -> bool {
    let tokens = sql.tokens();
    let is_column =
        |at: &usize| !tokens.is_literal(*at) && tokens.name(*at).eq_ignore_ascii_case(column);
    let is_measured = |at: usize| {
        let is_argument = tokens.is(at + 1, ")")
            && at
                .checked_sub(2)
                .is_some_and(|call| tokens.calls_any(call, "length octet_length typeof"));
        let is_tested = tokens.is_any(at.wrapping_sub(1), "where and or when")
            && (tokens.is_any(at + 1, "isnull notnull")
                || tokens.is_any(at + 1, "is not")
                    && tokens.is(tokens.skip(at + 2, "not"), "null"));
        is_argument || is_tested
    };
    sql.mentions(&[column]) && tokens.all().filter(is_column).all(is_measured)
}
