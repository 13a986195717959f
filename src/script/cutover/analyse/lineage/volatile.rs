//! Values that differ each time they are computed, such as those of `random()`.
//!
//! Each slice draws its own. That is right only if one row owns each value, which is known of the outermost values of a
//! statement or of a trigger's statement. A call anywhere else makes the statement run once for all rows.

use std::collections::BTreeSet;

use sqlite3_parser::ast::{
    CompoundOperator, Distinctness, Expr, InsertBody, OneSelect, ResultColumn, Select, Set, Stmt,
    TriggerCmd, Upsert, UpsertDo,
};

use super::Tracer;
use super::conflicts::ignores;
use super::part::{Opaque, Part};
use super::scope::{operands, unquoted};
use super::select::{arms, order_terms};
use super::write::Target;
use crate::db::{self, DbError};
use crate::migration::script::tokens::Tokens;
use crate::script::cutover::index_types::ObjectId;

fn set_values<'a>(sets: &'a [Set<'a>]) -> Vec<&'a Expr<'a>> {
    sets.iter().map(|set| &set.expr).collect()
}

impl<'a> Tracer<'a> {
    /// Whether the function `name` may give another value for the same arguments, whatever the time is.
    fn is_random(&self, name: &str) -> bool {
        let is_named = |other: &str| other.eq_ignore_ascii_case(name);
        let mut all = self.functions.iter().filter(|(other, ..)| is_named(other)).peekable();
        self.volatile_calls.iter().any(|other| is_named(other))
            || all.peek().is_some()
                && all.all(|(.., is_aggregate, is_steady)| !is_aggregate && !is_steady)
                && !db::clock::CLOCKS.iter().any(|(clock, ..)| is_named(clock))
    }

    fn count_random_calls(&self, sql: &str) -> usize {
        let Ok(tokens) = Tokens::new(sql) else { return usize::MAX };
        tokens.all().filter_map(|at| tokens.call(at)).filter(|name| self.is_random(name)).count()
    }

    /// Whether `sql` calls a function whose value may differ each time. `reads_clock` if its time is not fixed.
    pub(super) fn is_volatile(&self, sql: &str, reads_clock: bool) -> bool {
        let Ok(tokens) = Tokens::new(sql) else { return true };
        let is_now = |at: usize| {
            let name = tokens.call(at).unwrap_or_default();
            let clock = db::clock::CLOCKS.iter().find(|(clock, ..)| *clock == name);
            clock.is_some_and(|(_, time, _)| tokens.items(tokens.inside(at + 1)).len() == *time)
                || tokens.is_any(at, "'now' 'subsec' \"now\"")
        };
        self.count_random_calls(sql) > 0 || reads_clock && tokens.all().any(is_now)
    }

    /// Refuses `sql` unless all of its random calls are among `values`, outside of their subqueries.
    pub(super) fn check_random(
        &self,
        sql: &str,
        mut values: Vec<&'a Expr<'a>>,
    ) -> Result<(), Opaque> {
        let mut others = self.count_random_calls(sql);
        while let Some(expr) = values.pop().filter(|_| others > 0) {
            if let Expr::FunctionCall { name, .. } = expr {
                others -= usize::from(self.is_random(&unquoted(name.0)));
            }
            values.extend(operands(expr));
        }
        if others > 0 {
            Err(Opaque("several rows may share one of its random values"))
        } else {
            Ok(())
        }
    }

    pub(super) fn check_random_statement(&self, statement: &'a Stmt<'a>) -> Result<(), Opaque> {
        if !self.statement.is_volatile {
            return Ok(());
        }
        let values = match statement {
            Stmt::Insert { body: InsertBody::Select(select, upsert), .. } => {
                self.inserted_values(select, *upsert)
            }
            Stmt::Update { sets, .. } => set_values(sets),
            _ => Vec::new(),
        };
        self.check_random(&self.statement.sql, values)
    }

    /// Notes that the trigger with the text `sql` fires.
    pub(super) fn note_random_trigger(
        &mut self,
        sql: &str,
        commands: &'a [TriggerCmd<'a>],
    ) -> Result<(), Opaque> {
        self.statement.is_volatile |= self.is_volatile(sql, true);
        let values = commands.iter().flat_map(|command| match command {
            TriggerCmd::Insert { select, upsert, .. } => self.inserted_values(select, *upsert),
            TriggerCmd::Update { sets, .. } => set_values(sets),
            TriggerCmd::Delete { .. } | TriggerCmd::Select(_) => Vec::new(),
        });
        self.check_random(sql, values.collect())
    }

    /// The expressions that an `INSERT` evaluates once for each row that it writes.
    fn inserted_values(
        &self,
        select: &'a Select<'a>,
        upsert: Option<&'a Upsert<'a>>,
    ) -> Vec<&'a Expr<'a>> {
        let mut values = Vec::new();
        for clause in std::iter::successors(upsert, |clause| clause.next) {
            if let UpsertDo::Set { sets, .. } = &clause.do_clause {
                values.extend(set_values(sets));
            }
        }
        let mut operators = select.body.compounds.iter().flat_map(|all| all.iter());
        if select.limit.is_some() || operators.any(|one| one.operator != CompoundOperator::UnionAll)
        {
            return values;
        }
        for arm in arms(select) {
            let combining = self.combining_of(arm, &order_terms(select));
            match arm {
                OneSelect::Values(rows) => values.extend(rows.iter().flat_map(|row| row.iter())),
                OneSelect::Select { columns, group_by: None, distinctness, .. }
                    if *distinctness != Some(Distinctness::Distinct)
                        && !combining.has_aggregate
                        && combining.windows.is_empty() =>
                {
                    values.extend(columns.iter().filter_map(|column| match column {
                        ResultColumn::Expr(expr, _) => Some(expr),
                        _ => None,
                    }));
                }
                OneSelect::Select { .. } => {}
            }
        }
        values
    }

    /// Notes that other rows depend on the random values that earlier statements have given to `parts`.
    pub(super) fn share_volatile(&mut self, parts: &[Part]) {
        self.shared.extend(parts.iter().flat_map(|part| &part.volatile));
    }

    /// The same for the values of the `added` parts that several of a table's `parts` may have.
    pub(super) fn share_repeated(&mut self, added: &[Part], parts: &[Part]) {
        let is_repeated =
            |at: &&usize| parts.iter().filter(|part| part.volatile.contains(at)).count() > 1;
        self.shared.extend(added.iter().flat_map(|part| &part.volatile).filter(is_repeated));
    }

    /// Lets a statement that is not traced run once for all rows, if it can draw random values: by itself, in the views and
    /// triggers that it goes `through`, or in the defaults of the objects that it `writes`.
    pub(super) fn share_random_values(
        &mut self,
        writes: &BTreeSet<ObjectId>,
        through: &BTreeSet<String>,
    ) -> Result<(), DbError> {
        let shapes = writes.iter().filter_map(|at| self.objects[*at].shape.as_ref());
        let mut texts: Vec<String> =
            shapes.flat_map(|shape| &shape.columns).filter_map(|one| one.default.clone()).collect();
        for (name, kind) in through.iter().flat_map(|name| [(name, "view"), (name, "trigger")]) {
            texts.extend(db::definition(&self.scratch, kind, name)?);
        }
        if self.statement.is_volatile || texts.iter().any(|sql| self.is_volatile(sql, false)) {
            self.shared.insert(self.operations.len());
        }
        Ok(())
    }

    /// Notes that the statement stores defaults that differ each time in the columns `random`.
    pub(super) fn note_random_defaults(
        &mut self,
        target: &Target<'_>,
        random: &[usize],
        upsert: Option<&'a Upsert<'a>>,
    ) -> Result<(), Opaque> {
        if upsert.is_some_and(|one| !ignores(one)) {
            // `DO UPDATE` can read any column.
            self.unread.clear();
        }
        if random.is_empty() {
            return Ok(());
        }
        let name = self.objects[target.object].name.clone();
        let is_unread = !self.statement.is_volatile
            && target.fired.is_none()
            && upsert.is_none_or(ignores)
            && !target.shape.columns.iter().any(|column| column.is_generated)
            && !target.shape.unique_keys.iter().any(|key| {
                target.resolves_conflicts()
                    && key.as_ref().is_none_or(|key| key.iter().any(|(at, _)| random.contains(at)))
            })
            && self.stored_triggers(&name)?.is_empty();
        self.unread.extend(is_unread.then_some(self.operations.len()));
        self.statement.is_volatile = true;
        Ok(())
    }
}
