//! Values that differ each time they are computed, such as those of `random()`.
//!
//! Each slice draws its own. That is right only if one row owns each value, which is known of the outermost values of a
//! statement or of a trigger's statement. A call anywhere else makes the statement run once for all rows.

use std::collections::BTreeSet;

use sqlite3_parser::ast::{
    CompoundOperator, Distinctness, Expr, InsertBody, OneSelect, ResultColumn, Select, Set, Stmt,
    TriggerCmd, Upsert, UpsertDo,
};

use super::context::{Catalog, Functions, StatementState};
use super::error::{Opaque, TraceError};
use super::model::{Part, TableShape, Target};
use super::syntax::{arms, ignores, operands, order_terms, unquoted};
use crate::db::{self, DbError};
use crate::migration::script::ParsedSql;
use crate::text::clauses::{Body, Clauses};
use crate::text::trigger::CreateTrigger;

/// The operations with such values. [`super::Trace`] explains the three sets.
#[derive(Default)]
pub(crate) struct Volatility {
    pub volatile: BTreeSet<usize>,
    pub shared: BTreeSet<usize>,
    pub unread: BTreeSet<usize>,
}

impl Volatility {
    /// Notes that other rows depend on the random values that earlier statements have given to `parts`.
    pub fn share_values_of(&mut self, parts: &[Part]) {
        self.shared.extend(parts.iter().flat_map(|part| &part.volatile));
    }

    /// Notes the random values of the `added` parts that several of a table's `parts` have.
    pub fn share_repeated(&mut self, added: &[Part], parts: &[Part]) {
        let is_repeated =
            |at: &&usize| parts.iter().filter(|part| part.volatile.contains(at)).count() > 1;
        self.shared.extend(added.iter().flat_map(|part| &part.volatile).filter(is_repeated));
    }

    /// Lets a statement that is not traced run once for all rows, if it can draw random values: by itself, in the views and
    /// triggers that it goes `through`, or in the defaults of the objects that it writes.
    pub fn share_untraced(
        &mut self,
        catalog: &Catalog<'_>,
        functions: &Functions,
        statement: &StatementState<'_>,

        through: &BTreeSet<String>,
    ) -> Result<(), DbError> {
        let shapes =
            statement.will_write.iter().filter_map(|at| catalog.objects[*at].shape.as_ref());
        let mut texts: Vec<String> =
            shapes.flat_map(|shape| &shape.columns).filter_map(|one| one.default.clone()).collect();
        for (name, kind) in through.iter().flat_map(|name| [(name, "view"), (name, "trigger")]) {
            texts.extend(db::definition(&catalog.scratch, kind, name)?);
        }
        if statement.is_volatile
            || texts.into_iter().any(|sql| functions.calls_random(&ParsedSql::new(sql)))
        {
            self.shared.insert(statement.operation);
        }
        Ok(())
    }

    /// Notes that the statement stores defaults that differ each time in the columns `random`.
    pub fn note_random_defaults<'a>(
        &mut self,
        catalog: &Catalog<'_>,
        statement: &mut StatementState<'_>,
        target: &Target<'_>,
        random: &[usize],
        upsert: Option<&'a Upsert<'a>>,
    ) -> Result<(), TraceError> {
        if upsert.is_some_and(|one| !ignores(one)) {
            // `DO UPDATE` can read any column.
            self.unread.clear();
        }
        if random.is_empty() {
            return Ok(());
        }
        let name = catalog.objects[target.object].name.clone();
        let is_unread = !statement.is_volatile
            && target.fired.is_none()
            && upsert.is_none_or(ignores)
            && !target.shape.columns.iter().any(|column| column.is_generated)
            && !target.shape.unique_keys.iter().any(|key| {
                target.resolves_conflicts()
                    && key.as_ref().is_none_or(|key| key.iter().any(|(at, _)| random.contains(at)))
            })
            && catalog.stored_triggers(&name)?.is_empty();
        self.unread.extend(is_unread.then_some(statement.operation));
        statement.is_volatile = true;
        Ok(())
    }
}

/// The columns, in lower case, to which the `UPDATE` in `sql` gives such values: by itself, or by the triggers that it goes
/// `through`. `None` unless those values decide nothing else there.
pub(crate) fn varying_columns(
    catalog: &Catalog<'_>,
    functions: &Functions,
    sql: &ParsedSql,
    through: &BTreeSet<String>,
) -> Option<BTreeSet<String>> {
    let varies = |sql: &str| functions.calls_random_or_clock(&ParsedSql::new(sql));
    let of_update = |sql: &ParsedSql| {
        let Clauses {
            with, conflict: None, body: Body::Update { sets, from: None, filter }, ..
        } = sql.clauses()
        else {
            return None;
        };
        let chooses_rows = filter.condition.iter().chain([with]).any(|sql| varies(sql));
        let columns = sets.iter().filter(|set| varies(&set.value)).flat_map(|set| &set.columns);
        (!chooses_rows).then(|| columns.map(|name| name.to_ascii_lowercase()).collect())
    };
    let mut all: BTreeSet<String> = of_update(sql)?;
    for name in through {
        let trigger = catalog.definition("trigger", name).ok()??;
        if !varies(&trigger) {
            continue;
        }
        let CreateTrigger { when, statements, .. } = CreateTrigger::parse(&trigger)?;
        let [only] = &statements[..] else { return None };
        if when.is_some_and(|when| varies(&when)) {
            return None;
        }
        all.extend(of_update(only)?);
    }
    Some(all)
}

/// Whether more than the clock may vary the values of `sql`, or of the triggers that it goes `through`.
pub(crate) fn is_random(
    catalog: &Catalog<'_>,
    functions: &Functions,
    sql: &ParsedSql,
    through: &BTreeSet<String>,
) -> bool {
    let mut triggers =
        through.iter().map(|name| catalog.definition("trigger", name).ok().flatten());
    functions.calls_random(sql)
        || triggers.any(|trigger| trigger.is_none_or(|sql| functions.calls_random(&sql)))
}

/// The columns, apart from the `given` ones, whose defaults differ each time.
pub(crate) fn random_defaults(
    functions: &Functions,
    shape: &TableShape,
    given: &[usize],
) -> Vec<usize> {
    let is_random = |at: &usize| {
        let default = shape.columns[*at].default.as_ref();
        default.is_some_and(|sql| functions.calls_random_or_clock(&ParsedSql::new(sql)))
    };
    (0..shape.columns.len()).filter(|at| !given.contains(at)).filter(is_random).collect()
}

/// Refuses `sql` unless all of its random calls are among `values`, outside of their subqueries.
pub(crate) fn check_random<'a>(
    functions: &Functions,
    sql: &ParsedSql,
    mut values: Vec<&'a Expr<'a>>,
) -> Result<(), TraceError> {
    let mut others = functions.count_random_calls(sql);
    while let Some(expr) = values.pop().filter(|_| others > 0) {
        if let Expr::FunctionCall { name, .. } = expr {
            others -= usize::from(functions.is_random(&unquoted(name.0)));
        }
        values.extend(operands(expr));
    }
    if others > 0 { Err(Opaque("several rows may share one of its random values")) } else { Ok(()) }
}

/// Refuses a statement with a random call outside of the values that it inserts or sets.
pub(crate) fn check_random_statement<'a>(
    functions: &Functions,
    statement: &StatementState<'_>,
    tree: &'a Stmt<'a>,
) -> Result<(), TraceError> {
    if !statement.is_volatile {
        return Ok(());
    }
    check_random(functions, &statement.sql, outermost_values(functions, tree))
}

/// The expressions that a statement evaluates once for each row that it writes.
pub(crate) fn outermost_values<'a>(functions: &Functions, tree: &'a Stmt<'a>) -> Vec<&'a Expr<'a>> {
    match tree {
        Stmt::Insert { body: InsertBody::Select(select, upsert), .. } => {
            let values = inserted_values(functions, select, *upsert);
            let is_one_row = upsert.is_none()
                && arms(select)
                    .all(|arm| matches!(arm, OneSelect::Values(rows) if rows.len() == 1));
            if is_one_row { values.into_iter().map(without_subquery).collect() } else { values }
        }
        Stmt::Update { sets, .. } => set_values(sets),
        _ => Vec::new(),
    }
}

/// The `x` of `(SELECT x)`; else `expr` itself. Such a subquery runs once, so both are the same only for a single row.
fn without_subquery<'a>(expr: &'a Expr<'a>) -> &'a Expr<'a> {
    if let Expr::Subquery(select) = expr
        && select.body.compounds.is_none()
        && let OneSelect::Select { columns, from: None, .. } = &select.body.select
        && let [ResultColumn::Expr(inner, _)] = &columns[..]
    {
        return inner;
    }
    expr
}

/// Notes that the trigger with the text `sql` fires.
pub(crate) fn note_random_trigger<'a>(
    functions: &Functions,
    statement: &mut StatementState<'_>,
    sql: &ParsedSql,
    commands: &'a [TriggerCmd<'a>],
) -> Result<(), TraceError> {
    statement.is_volatile |= functions.calls_random_or_clock(sql);
    let values = commands.iter().flat_map(|command| match command {
        TriggerCmd::Insert { select, upsert, .. } => inserted_values(functions, select, *upsert),
        TriggerCmd::Update { sets, .. } => set_values(sets),
        TriggerCmd::Delete { .. } | TriggerCmd::Select(_) => Vec::new(),
    });
    check_random(functions, sql, values.collect())
}

/// The expressions that an `INSERT` evaluates once for each row that it writes.
fn inserted_values<'a>(
    functions: &Functions,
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
    if select.limit.is_some() || operators.any(|one| one.operator != CompoundOperator::UnionAll) {
        return values;
    }
    for arm in arms(select) {
        let combining = functions.combining_calls(arm, &order_terms(select));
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

fn set_values<'a>(sets: &'a [Set<'a>]) -> Vec<&'a Expr<'a>> {
    sets.iter().map(|set| &set.expr).collect()
}
