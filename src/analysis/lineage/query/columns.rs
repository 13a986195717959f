//! The result columns of a query: their names, and what a compound query makes of their values.

use sqlite3_parser::ast::{As, Expr, IndexedColumn, OneSelect, ResultColumn};

use super::super::context::{min_max_argument, terms_of_window};
use super::super::error::TraceError;
use super::super::model::{Class, Lineage, Part, Relation, ResultColumns, Scope, Value};
use super::super::syntax::{column_name, unquoted};
use super::QueryTracer;
use super::subquery::Usage;

impl<'a> QueryTracer<'_, 'a> {
    /// The names and values of an arm's result columns. `part` depends on the subqueries of all its later clauses.
    pub(super) fn trace_columns(
        &mut self,
        arm: &'a OneSelect<'a>,
        order: &[&'a Expr<'a>],
        scope: &mut Scope<'_>,
        part: &mut Part,
    ) -> Result<ResultColumns, TraceError> {
        let mut result = ResultColumns::default();
        let OneSelect::Select { columns, group_by, having, window_clause, .. } = arm else {
            return Ok(result);
        };
        // With one minimum or maximum, the other columns come from the row that has it.
        let has_one_extreme = self.functions.combining_calls(arm, order).extremes == 1;
        let mut aliases = Vec::new();
        for column in *columns {
            let ResultColumn::Expr(expr, alias) = column else {
                self.expand_star(column, scope, &mut result)?;
                continue;
            };
            let mut value = self.trace_value(expr, scope, part)?;
            if let Some(argument) = min_max_argument(expr).filter(|_| has_one_extreme) {
                let lineage = scope.value(argument).lineage;
                let has_numeric_affinity = Some(false);
                value.lineage =
                    lineage.map(|one| Lineage { is_pure: false, has_numeric_affinity, ..one });
            }
            result.names.push(match alias {
                Some(As::As(name) | As::Elided(name)) => {
                    aliases.push((unquoted(name.0), value.clone()));
                    unquoted(name.0)
                }
                None => column_name(expr),
            });
            result.values.push(value);
        }
        scope.aliases = aliases;
        let windows =
            window_clause.unwrap_or_default().iter().flat_map(|one| terms_of_window(&one.window));
        for term in group_by
            .unwrap_or_default()
            .iter()
            .chain(*having)
            .chain(windows)
            .chain(order.iter().copied())
        {
            self.link_expression(term, scope, part, Usage::Value)?;
        }
        Ok(result)
    }

    /// Adds the columns of `*` or `table.*`.
    fn expand_star(
        &mut self,
        star: &ResultColumn<'_>,
        scope: &Scope<'_>,
        ResultColumns { names, values }: &mut ResultColumns,
    ) -> Result<(), TraceError> {
        let table =
            if let ResultColumn::TableStar(table) = star { Some(unquoted(table.0)) } else { None };
        for binding in scope
            .bindings
            .iter()
            .filter(|one| table.as_ref().is_none_or(|table| table == one.alias))
        {
            for (at, name) in binding.names.iter().enumerate() {
                if table.is_some() || !binding.merged.contains(name) {
                    self.note_read(binding, at)?;
                    names.push(name.clone());
                    values.push(binding.values[at].clone());
                }
            }
        }
        Ok(())
    }
}

/// What is known of a column that has all of `values`: only how it compares.
pub(super) fn common_value<'v>(values: impl Iterator<Item = &'v Value>) -> Value {
    let collation = values.map(|one| one.collation.clone()).reduce(|all, one| all.or(&one));
    Value { collation: collation.unwrap_or_default(), ..Value::default() }
}

/// Makes `values` those of one column of a compound query. The affinity of one arm may convert the numbers of another.
pub(super) fn unite_values(values: &mut [&mut Value]) {
    let collation = common_value(values.iter().map(|one| &**one)).collation;
    let class = |value: &Value| value.lineage.as_ref().map(|one| one.class);
    let may_convert = |class: &Option<Class>| !matches!(class, Some(Class::Null | Class::Text));
    let classes: Vec<_> = values.iter().map(|one| class(one)).filter(may_convert).collect();
    let is_mixed = classes.iter().any(|one| *one != classes[0]);
    for value in values {
        let is_kept = !is_mixed || !may_convert(&class(value));
        value.lineage.take_if(|_| !is_kept);
        value.forget_affinity();
        value.collation = collation.clone();
        value.id_of.take_if(|id| !id.is_kept());
    }
}

pub(super) fn rename_columns(
    mut relation: Relation,
    columns: Option<&[IndexedColumn<'_>]>,
) -> Relation {
    if let Some(columns) = columns.filter(|columns| columns.len() == relation.names.len()) {
        relation.names = columns.iter().map(|column| unquoted(column.col_name.0)).collect();
    }
    relation
}
