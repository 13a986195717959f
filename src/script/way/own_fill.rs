//! Decides which files may run as an [own fill](crate::in_place::own_fill), because that is known to give the result of
//! the plain SQL.
//!
//! Terms in this file:
//!
//! - An *own fill* computes the columns that the file adds, each from its own row, in batches on the table itself.
//! - Until the fill is complete, those columns have *reserved names*: temporary ones that hide them from the
//!   application.
//! - The *switch* is the one transaction in which the file takes effect.
//! - To *catch up* is to recompute the rows that the application has written during the fill.

use super::{Pending, why_not_in_place};
use crate::analyse::queries::is_only_output;
use crate::analyse::rehearse::{Step, copy_schema, statements};
use crate::analyse::{Batched, Refusal, Verb};
use crate::db::{self, Column, KeyKind, Sql, Table};
use crate::in_place::own_fill::onlookers;
use crate::in_place::own_fill::reservation::Reservation;
use crate::in_place::postponed::ROW_FUNCTIONS;
use crate::job::error::Result;
use crate::migration::script::{Action, Ddl, ParsedSql, Statement};
use crate::text::index::CreateIndex;

impl Pending<'_> {
    /// Whether the statements only add to the schema and fill new columns, and the application cannot notice those columns
    /// under reserved names.
    pub(crate) fn is_own_fill(&self) -> bool {
        self.only_fills_new_columns() && self.can_reserve_columns().unwrap_or(false)
    }

    /// Whether the statements only add to the schema, and fill new columns from their own row.
    fn only_fills_new_columns(&self) -> bool {
        let is_admitted = |step: &Step| match &step.statement.action {
            _ if why_not_in_place(step, &[]).is_some() => false,
            Action::Rows => self.sets_only_new_columns(step) && self.can_catch_up(step),
            // `SQLite` would check all rows against such a column's constraint, and would do so inside the switch.
            Action::Schema(Ddl::AddColumn { .. }) => {
                !(step.sql.checks_rows() && step.sql.has_phrase("not null"))
            }
            // A query that can fail serves as a check in the file, and would have to see the rows as they are at the
            // switch. So only a query that merely prints output is admitted.
            Action::Other => is_only_output(step),
            Action::Schema(_) | Action::Header(_) | Action::Afterwards(_) => true,
            Action::RolledBack(_) | Action::Attach(_) | Action::Detach(_) => false,
        };
        // In a UTF-16 database, an invalid text would change on its way through a batch.
        self.conn.setting::<String>("encoding").is_ok_and(|encoding| encoding == "UTF-8")
            && self.steps.iter().all(is_admitted)
    }

    /// Whether the columns can have reserved names, which is tried on a copy of the schema. An error means that a
    /// statement does not work with those names.
    fn can_reserve_columns(&self) -> Result<bool, Refusal> {
        // A reserved name includes the number under which the database stores the file. No file has the number 0, so
        // these names differ from those of a fill that has begun.
        let reservation = Reservation::new(self.steps, 0);
        let is_reserved = |step: &Step| {
            let table = &step.sql.clauses().table;
            reservation.columns.iter().any(|column| column.table == table)
        };
        if !self.writing_steps().all(is_reserved) || !reservation.constrains_no_write() {
            return Ok(false);
        }
        let equipment = self.ledger.equipment(self.options);
        let mut scratch = copy_schema(self.schema.unwrap_or(self.conn), &equipment)?;
        Ok(reservation.keeps_meaning(&mut scratch, &self.options.functions)?
            && !onlookers::exist(&mut scratch, &reservation)?)
    }

    /// Whether these statements, which are about to run in place, begin or continue an own fill. They do not if an
    /// option or an earlier run has asked for plain batches.
    pub(crate) fn runs_as_own_fill(&self) -> Result<bool> {
        Ok(self.ledger.has_reserved_columns()
            || self.writing_steps().next().is_some()
                && self.why_forced_in_place()?.is_none()
                && self.is_own_fill())
    }

    /// Refuses to continue an own fill that an [earlier](crate::in_place::own_fill::earlier) release has begun, if an
    /// edit of the file or of the schema keeps it from catching up.
    pub(super) fn check_own_fill_continues(&self) -> Result<()> {
        let Some((state, first)) = self.ledger.own_fill().zip(self.steps.first()) else {
            return Ok(());
        };
        let write = self.writing_steps().next();
        let can_catch_up =
            || self.only_fills_new_columns() && !(state.has_switched && write.is_some());
        if state.digest.is_some() || can_catch_up() {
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
        step.batched().filter(|batched| batched.verb == Verb::Update).is_some_and(|batched| {
            let mut sets = batched.query.sets.iter();
            sets.all(|name| self.find_addition(&batched.clauses.table, name).is_some())
        })
    }

    /// The statement that adds `column` to `table`. Statements that had already taken effect before this fill do not
    /// count.
    fn find_addition(&self, table: &str, column: &str) -> Option<&Statement> {
        let first = self.ledger.own_fill().map_or(self.ledger.done.len(), |state| state.first);
        statements(self.migration).iter().skip(first).find(|statement| {
            matches!(&statement.action, Action::Schema(Ddl::AddColumn { table: owner, column: name })
                if owner == table && name == column)
        })
    }

    /// Whether an `UPDATE` of new columns computes each row from that row alone, and has no other effect.
    fn can_catch_up(&self, step: &Step) -> bool {
        let Some(batched @ Batched { target: Some(table), query, clauses, .. }) = step.batched()
        else {
            return false;
        };
        let is_row_function = |name: &String| {
            ROW_FUNCTIONS.iter().any(|function| function.eq_ignore_ascii_case(name))
                && db::relation(self.schema.unwrap_or(self.conn), name)
                    .is_ok_and(|relation| relation.is_none())
        };
        // `SQLite` evaluates an uncorrelated subquery only once, so all rows would share its random value or function
        // result. Batches cannot reproduce that.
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
            && !self.computes_unguarded_index(table)
            && read.all(|column| self.is_tracked(table, column, &step.sql))
    }

    /// Whether the file creates an index on `table` for which [`crate::job::late_values`] cannot check the values that
    /// the application writes during a fill.
    fn computes_unguarded_index(&self, table: &Table) -> bool {
        let mut indexes =
            self.steps.iter().filter_map(|step| CreateIndex::parse(&step.statement.text));
        table.key_kind == KeyKind::WithoutRowid
            && indexes.any(|index| {
                index.table == table.name
                    && (index.condition.is_some()
                        || index.terms.iter().any(|term| term.column.is_none()))
            })
    }

    /// Whether the triggers that record the application's writes notice every change to `column` that can affect the
    /// result of `sql`.
    fn is_tracked(&self, table: &Table, column: &Column, sql: &ParsedSql) -> bool {
        // A write through a BLOB handle fires no trigger. It cannot change the value's length, though.
        !column.is_declared_blob()
            || table.key_kind == KeyKind::WithoutRowid
            || column.key_position > 0
            || self.find_addition(&table.name, &column.name).is_some()
            || is_only_measured(sql, &column.name)
    }
}

/// Whether `sql` names `column`, and only asks for its length or whether it is NULL.
fn is_only_measured(sql: &ParsedSql, column: &str) -> bool {
    let tokens = sql.tokens();
    let is_column =
        |position: &usize| !tokens.is_literal(*position) && tokens.name(*position) == column;
    let is_measured = |position: usize| {
        let is_argument = tokens.is(position + 1, ")")
            && position
                .checked_sub(2)
                .is_some_and(|call| tokens.calls_any(call, "length octet_length typeof"));
        let is_tested = tokens.is_any(position.wrapping_sub(1), "where and or when")
            && (tokens.is_any(position + 1, "isnull notnull")
                || tokens.is_any(position + 1, "is not")
                    && tokens.is(tokens.skip(position + 2, "not"), "null"));
        is_argument || is_tested
    };
    sql.mentions(&[column]) && tokens.all().filter(is_column).all(is_measured)
}
